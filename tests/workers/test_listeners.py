"""Connections of clients that vanish: the kernel asks for a sign of life."""

import socket

import pytest

from nodedb_node.host.ports import enable_tcp_keepalive


@pytest.mark.parametrize(("idle_s", "options"), [(300, (1, 300, 100)), (1, (1, 1, 1)), (0, (0, None, None))])
def test_accepted_connections_have_the_keepalive_of_their_port(idle_s, options) -> None:
    with socket.socket() as listening:
        enable_tcp_keepalive(listening, idle_s)
        listening.bind(("127.0.0.1", 0))
        listening.listen()
        with socket.create_connection(listening.getsockname()), listening.accept()[0] as accepted:
            assert accepted.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE) == options[0]
            if idle_s:
                assert accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == options[1]
                assert accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL) == options[2]
