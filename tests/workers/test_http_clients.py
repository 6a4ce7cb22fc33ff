"""Clients that came by HTTP, at the worker's end of the door."""

import asyncio
import gc
import os
import socket
from types import SimpleNamespace

import pytest

from nodedb_node.acl.messages import HttpLoginRequest, encode
from workers.engines.sql.errors import SqlError
from workers.engines.sql.wire import Authenticate, AuthResult
from workers.frontend.http_clients import HttpClients


@pytest.mark.parametrize("refused", [False, True])
def test_one_that_gave_up_before_the_worker_served_harms_nobody(refused: bool) -> None:
    """A worker stops at an error that nobody takes, and would meet the next such visitor when it has started again."""
    errors, adopted, seen = list[object](), list[int](), asyncio.Event()

    def adopt(fd: int) -> tuple[int, int]:
        adopted.append(fd)
        assert not os.get_inheritable(fd)
        return 1, 1

    async def enter(client: Authenticate) -> AuthResult:
        seen.set()
        if refused:
            raise SqlError("28P01", "password authentication failed")
        return AuthResult(client.user)

    async def meet() -> None:
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda _, context: errors.append(context))
        outside, inside = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
        here, there = socket.socketpair()
        with outside, inside:
            with here, there:
                socket.send_fds(
                    outside, [encode(HttpLoginRequest("default", None, "127.0.0.1", True))], [there.fileno()]
                )
            boot, engine = SimpleNamespace(door_fds=[-1, inside.fileno()]), SimpleNamespace(adopt=adopt)
            access = SimpleNamespace(mark_authenticated=lambda *_: None)
            http_clients = HttpClients(boot, engine, access, enter, loop)
            await asyncio.wait_for(seen.wait(), 60)
            while http_clients._tasks:
                await asyncio.sleep(0)
            gc.collect()
            await asyncio.sleep(0)
            http_clients.close()

    asyncio.run(meet())
    assert errors == []
    for fd in adopted:
        os.close(fd)  # it is the engine's, and open still
    assert len(adopted) == (not refused)
