"""A turn hands only so many commands to Python (csrc/turn/turn.h), and the others must follow by themselves."""

import os
import signal
import socket
from contextlib import ExitStack

import pytest

from tests.process.node import Node
from tools.support.node import HOST
from tools.support.wire import encode

pytestmark = pytest.mark.process


def test_many_commands_that_arrive_in_one_turn_are_all_answered(tmp_path):
    with Node(tmp_path, workers=1) as node, ExitStack() as stack:
        address = HOST, node.start().port
        clients = [stack.enter_context(socket.create_connection(address, 30)) for _ in range(200)]
        for client in clients:
            client.sendall(encode("PING"))
            assert client.recv(100) == b"+PONG\r\n"
        before, worker = node.metric("python_commands_total"), node.pids()["worker-0"]
        os.kill(worker, signal.SIGSTOP)
        for client in clients:
            client.sendall(encode("SELECT", "0"))
        os.kill(worker, signal.SIGCONT)
        assert [client.recv(100) for client in clients] == [b"+OK\r\n"] * len(clients)
        assert node.metric("python_commands_total") >= before + len(clients)
