"""Delivers the pending updates of compaction rules to target series in other vShards, and then clears them.

csrc/commands/series/outbox.h describes how they are recorded. Invariant: a record is deleted only after the target's
leader has replied. Does I/O: the event loop.
"""

import asyncio
import struct
from collections.abc import Awaitable, Callable, Iterator
from typing import NamedTuple

from nodedb_node.native.engine import Engine
from nodedb_node.partition import worker_of_vshard

AGAIN_S = 0.5


class PendingUpdate(NamedTuple):
    """The changed buckets of one compaction rule, waiting for delivery."""

    source_vshard: int
    target_vshard: int
    source: bytes
    target: bytes
    samples: bytes
    note: bytes


def decode_updates(data: bytes) -> Iterator[PendingUpdate]:
    """Decodes the pending updates that `series_outbox` returns."""
    at = 0
    while at < len(data):
        vshards = struct.unpack_from("<HH", data, at)
        at += 4
        texts = []
        for _ in range(4):
            (size,) = struct.unpack_from("<I", data, at)
            texts.append(data[at + 4 : at + 4 + size])
            at += 4 + size
        yield PendingUpdate(*vshards, *texts)


class OutboxSender:
    """Delivers one worker's pending compaction updates. call: runs a command in the worker that has the vShard, here or
    on another node."""

    def __init__(
        self, engine: Engine, call: Callable[[int, int, list[bytes]], Awaitable[bytes]], groups: int, workers: int
    ) -> None:
        self._engine, self._call = engine, call
        self._groups, self._workers = groups, workers
        self._paying: asyncio.Task[None] | None = None
        self.leaves = False  # set at shutdown; undelivered updates stay in the outbox

    def deliver_pending(self) -> None:
        """Starts delivery if the outbox has updates and no delivery is running."""
        if not self.leaves and (self._paying is None or self._paying.done()):
            owed = self._engine.series_updates()
            if owed:
                self._paying = asyncio.ensure_future(self._deliver_all(owed))

    async def _deliver_all(self, owed: bytes) -> None:
        while owed and not self.leaves:
            if not all(await asyncio.gather(*map(self._deliver_one, decode_updates(owed)))):
                await asyncio.sleep(AGAIN_S)  # a leader is missing, or the clock went back across a restart
            owed = self._engine.series_updates()

    async def _deliver_one(self, debt: PendingUpdate) -> bool:
        """Delivers one update. Returns True if it was delivered or is obsolete; otherwise it stays in the outbox."""
        taken = await self._run_command(debt.target_vshard, [b"nd.ts.fill", debt.target, debt.source, debt.samples])
        if not taken.startswith((b":0", b":1")):
            return False
        paid = [b"nd.ts.paid", debt.source, debt.target, debt.note, taken[1:2]]
        return (await self._run_command(debt.source_vshard, paid)).startswith(b":")

    async def _run_command(self, vshard: int, argv: list[bytes]) -> bytes:
        worker = worker_of_vshard(vshard, self._groups, self._workers)
        return await self._call(int(worker), vshard, argv)
