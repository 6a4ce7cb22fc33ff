"""When a worker begins to accept clients, and how it notices those that vanish."""

import asyncio
import os
import socket
from functools import partial
from unittest.mock import Mock

import pytest

from nodedb_node.clocks.system import now_us
from nodedb_node.host import inboxes
from nodedb_node.host.ports import enable_tcp_keepalive
from nodedb_node.ids import CONTROL
from nodedb_node.native import shm
from nodedb_node.native.engine import PORT_SHARED, PORT_WORKER
from workers.frontend.listeners import Listeners
from workers.worker import Worker

OTHER_WORKER = 2  # its number in the process table


@pytest.fixture
def memory():
    """The shared memory of a node with two workers."""
    descriptor = shm.create(3, shm.lib.ND_RING_BYTES_MIN)
    mapping = shm.SharedMemory(descriptor)
    mapping.metrics(OTHER_WORKER).heartbeat_us = now_us() + 3_600_000_000  # it never counts as silent
    yield mapping
    mapping.unmap()
    os.close(descriptor)


@pytest.mark.parametrize(("earlier", "later"), [(CONTROL, OTHER_WORKER), (OTHER_WORKER, CONTROL)])
def test_the_shared_port_opens_when_the_last_process_is_ready(memory, monkeypatch, earlier, later):
    monkeypatch.setattr(inboxes, "START_WAIT_S", 60)
    monkeypatch.setattr(inboxes, "START_LOOK_S", 0)
    ports = Mock(clients_host="127.0.0.1", clients=0, workers=[0, 0], tls_workers=[])
    boot = Mock(worker=0, workers=2, generation=1, ports=ports, inboxes={})
    boot.config.clients = Mock(tls="off", tls_cert="", tls_key="", tls_ca="", tls_crl="", keepalive_s=0)
    opened = []

    def listen(descriptor, kind):
        os.close(descriptor)
        opened.append(kind)

    async def make_ready(process):
        memory.started(process, os.getpid())
        memory.ready(process, [0] * len(memory.info(process).ports))
        for _ in range(5):  # turns of the loop, in each of which the worker looks at the process table
            await asyncio.sleep(0)

    async def start():
        listeners = Listeners(boot, Mock(listen=listen), None, asyncio.get_running_loop())
        listeners.listen(partial(Worker._are_other_processes_running, Mock(shm=memory, boot=boot)))
        await make_ready(earlier)
        assert opened == [PORT_WORKER]
        await make_ready(later)
        assert opened == [PORT_WORKER, PORT_SHARED]

    asyncio.run(start())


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
