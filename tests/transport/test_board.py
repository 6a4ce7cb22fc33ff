"""The lanes that a process publishes are read completely or not at all."""

import os
from collections.abc import Iterator

import msgspec
import pytest

from nodedb_node.host import syscalls
from nodedb_node.transport import board

SHOWN = board.TransportStatus(
    pid=7, generation=3, host="::", port=6500, insecure=False, carrier="ngtcp2", datagram_bytes=1200, lanes=()
)


@pytest.fixture
def descriptor() -> Iterator[int]:
    made = syscalls.memfd_create("board")
    yield made
    os.close(made)


def test_the_board_shows_the_latest_write(descriptor: int) -> None:
    assert board.read_transport_status(descriptor) is None
    board.publish_transport_status(
        descriptor, msgspec.structs.replace(SHOWN, host="a much longer name than the next one has")
    )
    board.publish_transport_status(descriptor, SHOWN)
    assert board.read_transport_status(descriptor) == SHOWN


@pytest.mark.parametrize("at", [0, 4, 8, 20])
def test_a_torn_write_is_not_shown(descriptor: int, at: int) -> None:
    board.publish_transport_status(descriptor, SHOWN)
    byte = os.pread(descriptor, 1, at)[0]
    os.pwrite(descriptor, bytes((byte ^ 1,)), at)
    assert board.read_transport_status(descriptor) is None
