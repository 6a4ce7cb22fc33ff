"""A running worker's part in `nodedb-node check`. Worker 0 routes control's requests to the worker of each slice.

Invariant: a slice reads this node's replica, whoever leads its group; a repair is a command in the group's log, which
every replica applies to its own copy. Only the index of expiry times, which is each store's own, is repaired in place.
Does I/O: tasks of the event loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Protocol

from nodedb_node import log
from nodedb_node.host.boot import BootParams
from nodedb_node.ids import GroupId
from nodedb_node.native.check import EXPIRY, MALFORMED, repair
from nodedb_node.native.engine import Engine
from nodedb_node.native.store import Store
from nodedb_node.partition import ranges, worker_of_vshard
from nodedb_node.rpc.orders import CheckCollections, CheckReply, ResumeHaltedGroups, Scrub, ScrubState
from nodedb_node.storage.check import check_for_time_slice, is_repairable
from workers import resp

WHY = "it has a damaged key; run nodedb-node check --repair"


class WorkerCalls(Protocol):
    """Sends commands and requests to the node's workers."""

    def call(self, worker: int, vshard: int, argv: list[bytes]) -> Awaitable[bytes]: ...
    def ask(self, workers: Iterable[int], question: Any, answer: Any) -> Awaitable[list[Any]]: ...


def slice_end_vshard(boot: BootParams, vshard: int) -> int:
    """Returns the exclusive upper bound for a slice that starts at `vshard`, so that it stays within one store."""
    return next(run.stop for run in ranges(boot.groups, boot.bound_splits).values() if vshard in run)


class IntegrityChecker:
    """Runs checks and repairs in one worker. boot: returns the worker's current BootParams."""

    def __init__(
        self,
        boot: Callable[[], BootParams],
        store: Store,
        engine: Engine,
        workers: WorkerCalls,
        groups: Callable[[], list[range]],
    ) -> None:
        """groups: returns the vShards of each group of the node."""
        self._groups = groups
        self._boot, self._store, self._engine, self._workers = boot, store, engine, workers
        self._damaged: dict[GroupId, str] = {}

    def check_local_slice(self, order: CheckCollections) -> CheckReply:
        """Checks a slice of one of this worker's groups."""
        checked = check_for_time_slice(self._store, order.cursor, slice_end_vshard(self._boot(), order.cursor.vshard))
        for found in checked.findings if order.repair else ():
            if found.part == EXPIRY:
                repair(self._store, found, 0)
        return checked

    async def handle_request(self, order: CheckCollections | ResumeHaltedGroups | Scrub) -> CheckReply | str:
        """Executes a request from control. Returns the result, or an error message."""
        try:
            if isinstance(order, Scrub):
                return CheckReply(scrubs=await self._workers.ask(range(self._boot().workers), order, ScrubState))
            return await (self._resume_groups() if isinstance(order, ResumeHaltedGroups) else self._run_check(order))
        except resp.ReplyError as error:
            return f"the node could not finish it ({error}); run the command again"

    async def _run_check(self, order: CheckCollections) -> CheckReply | str:
        worker = self._worker_of_vshard(order.cursor.vshard)
        checked: CheckReply = (await self._workers.ask([worker], order, CheckReply))[0]
        for found in filter(is_repairable, checked.findings) if order.repair else ():
            if found.part == EXPIRY:
                continue
            if not found.damage & MALFORMED:
                await self._write_repair(found.vshard, [b"nd.repair", b"%d" % found.part, found.key])
            else:
                await self._write_repair(found.vshard, [b"nd.purge", found.key])
        return checked

    async def _resume_groups(self) -> CheckReply:
        await asyncio.gather(*(self._write_repair(group.start, [b"nd.resume"]) for group in self._groups()))
        return CheckReply()

    async def _write_repair(self, vshard: int, argv: list[bytes]) -> None:
        reply = await self._workers.call(self._worker_of_vshard(vshard), vshard, argv)
        if reply.startswith(b"-"):
            raise resp.ReplyError(reply[1:].decode(errors="replace").strip())

    def _worker_of_vshard(self, vshard: int) -> int:
        boot = self._boot()
        return worker_of_vshard(vshard, boot.groups, boot.workers)

    def damaged_groups(self) -> dict[GroupId, str]:
        """Returns the groups that are halted here because of damage, with the reason, and logs what has changed."""
        before, self._damaged = self._damaged, {GroupId(group): WHY for group in self._engine.damaged_groups()}
        for group in self._damaged.keys() - before.keys():
            log.error("group halted", group=group, why=WHY)
        for group in before.keys() - self._damaged.keys():
            log.info("group serves again", group=group)
        return self._damaged
