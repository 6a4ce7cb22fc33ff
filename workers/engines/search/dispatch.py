"""Chooses the copy of an index that answers a client's query.

A node that has a replica of every group answers by itself, so each node adds throughput. Otherwise the leaders answer.
They also share a scan of a large index, which then runs on the cores of all nodes. A copy that is being built or does
not reply refuses at once, and the next one is tried. Does I/O: it waits, with a clock.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from itertools import pairwise
from typing import Protocol

from nodedb_node._native import lib
from nodedb_node.clocks.system import now_us
from nodedb_node.host.boot import BootParams
from nodedb_node.membership.placement import planned_replica_nodes
from nodedb_node.partition import VSHARDS, bounds
from workers import resp
from workers.engines.search.wire import RunQuery
from workers.sidecar.copies import QUERY_BYTES_MAX, checked_reply, has_other_copies, other_nodes, require_live_workers
from workers.sidecar.link import Refused, decode
from workers.sidecar.manager import MOVED_S, OwningWorker
from workers.sidecar.moments import RETRIED, ReadHistory
from workers.sidecar.router import ClusterClient
from workers.sidecar.wire import Share

LATE = "DEADLINE the index did not answer in time: narrow the query, or try again"


class LocalIndexes(Protocol):
    """The part of SearchService that the dispatcher needs."""

    async def run(self, number: int, argv: list[bytes], version: int, shares: list[Share], since_us: int) -> bytes: ...
    def numbers_to_try(self, number: int, argv: list[bytes]) -> list[int]: ...
    def is_large_scan(self, number: int, argv: list[bytes]) -> bool: ...


def worker_shares(boot: BootParams) -> list[Share]:
    """The vShards of each of this node's workers."""
    ranges = pairwise((*bounds(boot.groups, boot.workers)[: boot.workers], VSHARDS))
    bitmaps = (((1 << end) - (1 << first)).to_bytes(VSHARDS // 8, "little") for first, end in ranges)
    return [Share(boot.node_number, worker, vshards) for worker, vshards in enumerate(bitmaps)]


class QueryDispatcher:
    """Runs the queries of one worker's clients."""

    def __init__(self, host: OwningWorker, peers: ClusterClient, local: LocalIndexes) -> None:
        self._host, self._peers, self._local = host, peers, local
        self._boot: BootParams | None = None  # from which _replicas was computed
        self._replicas = list[Share]()
        self._turn = 0
        self._local_reads = ReadHistory(self._count_slices)

    async def command(self, number: int, argv: list[bytes], version: int) -> bytes:
        """Returns a command's reply. It waits out temporary failures, such as a change of leader. Raises ReplyError."""
        loop, timeouts = self._host.loop, self._host.engine.timeouts
        until, pause_s = loop.time() + timeouts.retry_ms / 1000, MOVED_S / 8
        while True:
            errors = list[str]()
            for index in self._local.numbers_to_try(number, argv):
                for attempt in self._attempts(index, argv):
                    try:
                        async with asyncio.timeout(timeouts.command_ms / 1000):
                            return await attempt(index, argv, version)
                    except TimeoutError:
                        raise Refused(LATE) from None
                    except resp.ReplyError as error:
                        if str(error).startswith("DEADLINE") or loop.time() > until:
                            raise
                        errors += [str(error)] if index == number else []
            if lasting := [error for error in errors if not error.startswith(RETRIED)]:
                raise Refused(lasting[0])
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, MOVED_S)

    async def answer(self, asked: RunQuery) -> bytes:
        """Runs a command that another node has passed on."""
        require_live_workers(self._host.boot, self._host.shm, now_us())
        run = self._on_replicas if self._replica_shares() else self._on_leaders
        return checked_reply(await run(asked.index, asked.argv, asked.resp))

    def _attempts(
        self, number: int, argv: list[bytes]
    ) -> Iterator[Callable[[int, list[bytes], int], Awaitable[bytes]]]:
        boot, has_replicas = self._host.boot, bool(self._replica_shares())
        prefers_leaders = not has_replicas or self._local.is_large_scan(number, argv)
        if prefers_leaders:
            yield self._on_leaders
        if has_replicas:
            yield self._on_replicas
        if has_other_copies(boot) and sum(map(len, argv)) < QUERY_BYTES_MAX:
            self._turn += 1
            yield from (partial(self._on_node, share) for share in other_nodes(boot, self._peers, self._turn))
        if not prefers_leaders:
            yield self._on_leaders

    def _replica_shares(self) -> list[Share]:
        """The shares of this node's workers if they have a replica of every group, and otherwise none."""
        if (boot := self._host.boot) is not self._boot:
            self._boot, self._replicas, cluster = boot, [], boot.cluster
            if cluster is not None and has_other_copies(boot):
                holders = [planned_replica_nodes(cluster, group) for group in range(cluster.count)]
                if all(boot.node_number in one for one in (*holders, *(move.before.holders for move in cluster.moves))):
                    self._replicas = worker_shares(boot)
        return self._replicas

    def _on_replicas(self, number: int, argv: list[bytes], version: int) -> Awaitable[bytes]:
        def run() -> Awaitable[bytes]:
            return self._local.run(number, argv, version, self._replicas, now_us())

        return self._peers.moments.read(run, self._local_reads)

    def _on_leaders(self, number: int, argv: list[bytes], version: int) -> Awaitable[bytes]:
        def run() -> Awaitable[bytes]:
            return self._local.run(number, argv, version, self._peers.shares(), 0)

        return self._peers.moments.read(run, None if self._host.boot.others else self._local_reads)

    async def _count_slices(self) -> object:
        """Counts the parts of distributed transactions that have changed this node's documents. So a query of these
        needs no message, and other transactions do not concern it."""
        shm, processes = self._host.shm, range(1, self._host.boot.workers + 1)
        return [(shm.info(number).pid, shm.metrics(number).feeds[lib.ND_FEED_SEARCH].slices) for number in processes]

    async def _on_node(self, share: Share, number: int, argv: list[bytes], version: int) -> bytes:
        return bytes(decode(await self._peers.ask(share.worker, RunQuery(number, argv, version, share)), bytes))
