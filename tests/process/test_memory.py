"""A node whose processes may have little memory, and clients that ask for much of it at once."""

import contextlib
import socket
import sys
import threading
from pathlib import Path

import pytest

from tests.process.node import Node, retried, wait_for

pytestmark = pytest.mark.process

MIB = 1 << 20
VALUE = b"x" * (16 * MIB)
LITTLE = """
import os, resource, sys
resource.setrlimit(resource.RLIMIT_DATA, (int(sys.argv[1]),) * 2)
os.execv(sys.argv[2], sys.argv[2:])
"""
SETTINGS = {"store.memory_bytes_max": 64 * MIB, "store.dirty_bytes_max": 16 * MIB}


def little(directory: Path, deadline_ms: int) -> Node:
    argv = ("-c", LITTLE, str(500 * MIB), sys.executable, "-m", "nodedb_node")
    return Node(directory, SETTINGS | {"clients.deadline_ms": deadline_ms}, program=argv)


def own_bytes(pid: int) -> int:
    """Memory that is this process's alone."""
    lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
    return next(int(line.split()[1]) << 10 for line in lines if line.startswith("Pss_Anon:"))


# Proves: S22d
def test_many_half_commands_are_refused_and_the_worker_lives_on(tmp_path: Path) -> None:
    with little(tmp_path, 1_000) as one, contextlib.ExitStack() as held:
        before = one.start().pids()
        for _ in range(40):
            client = held.enter_context(socket.create_connection(("127.0.0.1", one.port), timeout=10))
            client.sendall(b"*3\r\n$3\r\nSET\r\n$4\r\nhalf\r\n$%d\r\n" % len(VALUE) + VALUE[: 12 * MIB])
        assert retried(lambda: one.client().set("whole", VALUE))
        assert retried(lambda: one.client().get("whole")) == VALUE
        client.sendall(VALUE[12 * MIB :] + b"\r\nPING\r\n")
        with client.makefile("rb") as replies:
            reply = replies.readline()
            assert reply.startswith((b"+OK", b"-OVERLOAD retry_ms=", b"-UNKNOWN"))  # the last: a slow sync
            assert replies.readline() in (b"+PONG\r\n", b"+PONG\r\n" if reply == b"+OK\r\n" else b"")
        assert one.pids() == before


# Proves: S22d
def test_memory_of_large_replies_is_given_back(tmp_path: Path) -> None:
    with little(tmp_path, 60_000) as one:  # they wait for each other
        pids = one.start().pids()
        worker = pids["worker-0"]
        one.client().set("large", VALUE)
        before, read = own_bytes(worker), []

        def get() -> None:
            read.append(one.client().get("large") == VALUE)

        for _ in range(3):
            readers = [threading.Thread(target=get) for _ in range(20)]
            for reader in readers:
                reader.start()
            for reader in readers:
                reader.join()
        assert read == [True] * 60
        wait_for(lambda: own_bytes(worker) < before + 32 * MIB, "the worker to give memory back")
        assert one.pids() == pids
