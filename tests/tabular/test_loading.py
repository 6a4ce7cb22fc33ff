"""The loader's encoding of rows, and the retries that all imports share."""

import pytest

from nodedb_node import client
from nodedb_node.client import Busy, Refused, command, retry_while_busy
from nodedb_node.tabular.loading import _encode_hsets


def test_rows_are_encoded_as_single_commands_are():
    encoded = _encode_hsets([b"a", b"bb"], ["größe", "n", ""], [["ü", None, ""], ["x\r\n", "5", "y"]])
    assert encoded == [
        command(b"HSET", b"a", "größe".encode(), "ü".encode(), b"", b""),
        command(b"HSET", b"bb", "größe".encode(), b"x\r\n", b"n", b"5", b"", b"y"),
    ]


def test_only_a_busy_node_is_asked_again(monkeypatch):
    monkeypatch.setattr(client, "PAUSE_S", 0)
    errors = [Busy("first"), Busy("second"), Refused("final"), Busy("late")]

    def work():
        if errors:
            raise errors.pop(0)
        return "done"

    with pytest.raises(Refused, match="final"):
        retry_while_busy(work)
    with pytest.raises(Refused, match="late"):
        retry_while_busy(work, patience_s=-1)
    errors.append(Busy("once more"))
    assert retry_while_busy(work) == "done"
