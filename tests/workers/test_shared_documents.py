"""A worker does not say that an index, table or function is missing before its node's replica has caught up."""

import asyncio
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from nodedb_node.native.timeouts import derive_timeouts
from workers import resp
from workers.engines.registry import EngineCatalog
from workers.frontend.requests import GetSharedDocument
from workers.frontend.shared_documents import SharedDocument


class Joiner:
    """Worker 0 of a node whose replica is empty, and which cannot reach the leader yet."""

    def __init__(self, deadline_ms: int) -> None:
        self.leader_reply, self.holder = b"-TRYAGAIN no leader\r\n", Mock(version=0)
        self.behind = asyncio.Event()
        cluster = SimpleNamespace(nodes=(1, 2))
        boot = SimpleNamespace(worker=0, others=[1], cluster=cluster)
        host = Mock(boot=boot, engine=Mock(timeouts=derive_timeouts(deadline_ms)))
        host.documents.copies.document = lambda _: (0, b"")
        self.shared = SharedDocument(4, EngineCatalog, self.holder, host, self)

    async def call(self, worker: int, vshard: int, argv: list[bytes]) -> bytes:
        self.behind.set()
        return self.leader_reply

    async def ask(self, workers: Any, request: GetSharedDocument, answer: Any) -> list[Any]:
        return [self.shared.document()]


def test_a_new_node_waits_for_the_declarations() -> None:
    async def join() -> None:
        node = Joiner(60_000)
        await node.shared.load_at_start()
        waiting = asyncio.ensure_future(node.shared.wait_until_loaded())
        await node.behind.wait()
        assert not waiting.done()
        node.leader_reply = b"*2\r\n:3\r\n$7\r\nindexes\r\n"
        await waiting
        node.holder.adopt.assert_called_with(3, b"indexes")

    asyncio.run(join())


def test_a_node_that_stays_behind_answers_tryagain() -> None:
    async def join() -> None:
        node = Joiner(20)
        await node.shared.load_at_start()
        await node.shared.wait_until_loaded()

    with pytest.raises(resp.ReplyError, match="TRYAGAIN"):
        asyncio.run(join())
