"""Control's side of its rings to the workers, when it runs late and finds several things waiting."""

import os
from unittest.mock import MagicMock

import msgspec
import pytest

from nodedb_node.acl import messages
from nodedb_node.control import usersync
from nodedb_node.control.documents import NOT_NOW
from nodedb_node.membership import documents
from nodedb_node.native import shm
from nodedb_node.native.ringset import Message, PeerEvent


def started(monkeypatch, catalog=None):
    rings, memory, catalog = MagicMock(), MagicMock(), catalog or MagicMock()
    rings.event.return_value = rings.next.return_value = None
    monkeypatch.setattr(usersync, "NativeRingSet", lambda *_: rings)
    memory.shared.info.return_value.state = shm.READY
    catalog.users.return_value = {}, 0
    catalog.user_state.return_value = None
    catalog.documents.return_value = {}
    return usersync.UserSync(MagicMock(workers=2, cluster=None, cluster_id="c" * 32), memory, catalog), rings


@pytest.mark.parametrize(("state", "generation"), [(shm.DOWN, 1), (shm.STARTING, 2), (shm.READY, 2)])
def test_a_request_fails_although_control_sees_only_the_restarted_worker(monkeypatch, state, generation):
    """Events give a worker's latest state, so a busy control process can miss that it was down."""
    sync, rings = started(monkeypatch)
    ends = []
    sync.documents.replace(documents.USERS, documents.UsersDocument({}), ends.append)
    assert not ends
    rings.event.side_effect = [PeerEvent(usersync.WORKER_0, state, generation, 1), None]
    sync.process_worker_messages()
    assert ends == [NOT_NOW]


def test_the_acl_log_has_a_refusal_that_still_waits_in_another_ring(monkeypatch):
    sync, rings = started(monkeypatch)
    denial = messages.AclLogEntry("auth", "toplevel", b"AUTH", b"shop", "", 1)
    rings.next.side_effect = [
        Message(2, 1, messages.READ_LOG, 7, messages.encode(messages.ReadAclLog(10))),
        Message(1, 1, messages.DENIED, 0, messages.encode(denial)),
        None,
    ]
    sync.process_worker_messages()
    *head, entries = rings.push.call_args.args
    assert head == [2, messages.LOG, 7] and len(msgspec.msgpack.decode(entries)) == 1


def test_waiting_versions_of_a_document_cost_one_write_and_precede_the_reply(monkeypatch):
    catalog, versions_at_reply = MagicMock(), []
    sync, rings = started(monkeypatch, catalog)
    number = documents.SECURITY
    sync.documents.replace(
        number, documents.SecurityDocument({}), lambda _: versions_at_reply.append(sync.documents.version(number))
    )
    first, *later = (
        Message(1, 1, documents.DOCUMENT, 0, messages.encode(documents.MetadataDocument(number, version)))
        for version in (*range(1, 51), 7)  # a restarted worker reports an old version
    )
    reply = Message(1, 1, documents.REPLACED, 1, messages.encode(documents.ReplaceDocumentReply(True)))
    rings.next.side_effect = [first, reply, *later, None]
    sync.process_worker_messages()
    catalog.put_documents.assert_called_once_with({number: 50})
    assert versions_at_reply == [50]


def test_other_work_gets_a_turn_while_messages_keep_arriving(monkeypatch):
    sync, rings = started(monkeypatch)
    sync.bell = os.eventfd(0, os.EFD_NONBLOCK)
    try:
        rings.sleep.side_effect = [False]  # more has arrived; a second turn raises StopIteration
        sync.process_worker_messages()
        assert os.eventfd_read(sync.bell) == 1
    finally:
        os.close(sync.bell)
