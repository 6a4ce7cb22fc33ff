"""The way of an SQL process's calls to the lock table, over real sockets."""

import asyncio
import os
import socket

import pytest

from nodedb_node.host.inboxes import create_inbox
from workers.engines.sql.locks.leases import LockCall, LockReply
from workers.engines.sql.locks.shortcut import LockRoute, ShortcutServer
from workers.sidecar.link import Link, Refused

CALL = LockCall(1, (1, 1), 0, 0)
OWN_WORKER, WORKER_0 = (LockReply(registration, 0, []) for registration in (1, 2))


@pytest.fixture
def inbox():
    yield (inbox := create_inbox())
    for fd in inbox:
        os.close(fd)


async def route_with_own_worker(inbox, answer):
    links = [Link(lambda _: answer(), print, lambda: None) for _ in range(2)]
    for link, stream in zip(links, socket.socketpair(), strict=True):
        await asyncio.get_running_loop().create_unix_connection(lambda link=link: link, sock=stream)
    route = LockRoute(links[0])
    route.inbox = inbox
    return route


async def call_until(route, wanted):
    async with asyncio.timeout(60):
        while await route.call(CALL) != wanted:
            await asyncio.sleep(0)


def test_only_the_own_worker_can_say_that_there_is_no_lock_table(inbox):
    def answer_at_worker_0(_):
        if isinstance(replies["worker 0"], Refused):
            raise replies["worker 0"]
        return replies["worker 0"]

    async def main():
        ShortcutServer(asyncio.get_running_loop(), inbox, answer_at_worker_0)
        route = await route_with_own_worker(inbox, lambda: replies["own"])
        assert [await route.call(CALL) for _ in range(20)] == [None] * 20
        replies["own"] = OWN_WORKER
        await call_until(route, WORKER_0)
        for replies["worker 0"] in (None, Refused("TRYAGAIN")):
            assert await route.call(CALL) == OWN_WORKER

    replies = {"own": None, "worker 0": WORKER_0}
    asyncio.run(main())


def test_calls_go_on_when_worker_0_dies_and_reach_its_successor(inbox):
    async def main():
        route = await route_with_own_worker(inbox, lambda: OWN_WORKER)
        async with asyncio.timeout(60):
            assert await route.call(CALL) == OWN_WORKER
            while not inbox.waiting:
                await asyncio.sleep(0)
        for stream in inbox.receive_all():  # as the supervisor does
            stream.close()
        assert await route.call(CALL) == OWN_WORKER
        ShortcutServer(asyncio.get_running_loop(), inbox, lambda _: WORKER_0)
        await call_until(route, WORKER_0)

    asyncio.run(main())
