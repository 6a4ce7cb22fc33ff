"""A worker does not say that an index, table or function is missing before its node's replica has caught up."""

import asyncio
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from nodedb_node.membership import levels
from nodedb_node.native.timeouts import derive_timeouts
from workers import resp
from workers.engines.registry import EngineCatalog
from workers.frontend.requests import GetSharedDocument
from workers.frontend.shared_documents import SharedDocument


class Joiner:
    """Worker 0 of a node whose replica is empty, while the leader has applied 40 entries."""

    def __init__(self, deadline_ms: int) -> None:
        self.applied, self.stored, self.holder = 0, (0, b""), Mock()
        self.behind = asyncio.Event()
        cluster = SimpleNamespace(level=levels.MANY_NODES - 1, nodes=(1, 2))
        boot = SimpleNamespace(worker=0, others=[1], cluster=cluster)
        host = Mock(boot=boot, engine=Mock(applied=lambda _: (self.applied, 1), timeouts=derive_timeouts(deadline_ms)))
        host.documents.copies.document = lambda _: self.stored
        self.shared = SharedDocument(4, EngineCatalog, self.holder, host, self)

    async def call(self, worker: int, vshard: int, argv: list[bytes]) -> bytes:
        return b"*1\r\n:40\r\n"

    async def ask(self, workers: Any, request: GetSharedDocument, answer: Any) -> list[Any]:
        if request.applied > self.applied:
            self.behind.set()
        return [self.shared.document(request.applied)]


def test_a_new_node_waits_for_the_declarations() -> None:
    async def join() -> None:
        node = Joiner(60_000)
        await node.shared.load_at_start()
        waiting = asyncio.ensure_future(node.shared.wait_until_loaded())
        await node.behind.wait()
        assert not waiting.done()
        node.applied, node.stored = 40, (3, b"indexes")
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
