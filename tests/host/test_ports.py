"""Ports that the supervisor holds: its own alone, whatever else the machine has them for."""

import socket

import pytest

from nodedb_node.host.ports import _bind, open_listening_socket


def test_a_port_that_somebody_holds_without_listening_is_in_use() -> None:
    """With SO_REUSEADDR it lets us in at first."""
    with socket.socket() as other:
        other.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        other.bind(("127.0.0.1", 0))
        port = other.getsockname()[1]
        assert _bind("127.0.0.1", port) is None
    held = _bind("127.0.0.1", port)
    assert held is not None
    held.close()


@pytest.mark.parametrize("host", ["127.0.0.1", "0.0.0.0"])
def test_a_port_is_taken_as_soon_as_another_server_has_stopped_on_it(host: str) -> None:
    with socket.create_server((host, 0)) as server:
        port = server.getsockname()[1]
        with socket.create_connection(("127.0.0.1", port)) as client:
            server.accept()[0].close()  # the side that closes first stays in TIME_WAIT
            assert client.recv(1) == b""
        assert _bind("127.0.0.1", port) is None
    with socket.create_server((host, port), reuse_port=True):
        assert _bind("127.0.0.1", port) is None
    held = _bind("127.0.0.1", port)
    assert held is not None
    with held:
        assert _bind("127.0.0.1", port) is None
        with socket.socket() as other, pytest.raises(OSError, match="in use"):
            other.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            other.bind((host, port))
        open_listening_socket("127.0.0.1", port).close()
