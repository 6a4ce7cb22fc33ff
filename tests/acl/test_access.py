"""What a worker tells control about refused clients."""

from unittest.mock import Mock

from nodedb_node.acl import messages
from nodedb_node.config import Config
from workers.acl.access import AccessControl


def test_a_refusal_outside_a_turn_is_sent_without_waiting_for_the_next_turn():
    """Clients of the Sentinel, PostgreSQL and HTTP ports are refused by tasks of the event loop."""
    engine, loop, flush = Mock(), Mock(), Mock()
    access = AccessControl(engine, Mock(), Config().clients, "c", True, loop, lambda: 1, flush, Mock(), Mock(), Mock())
    access.note_denial("key", b"secret", b"shop", "addr=127.0.0.1")
    assert engine.send.call_args.args[0] == messages.DENIED
    loop.call_soon.assert_called_with(flush)
