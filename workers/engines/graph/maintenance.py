"""Periodic maintenance of the graphs whose home vShard this worker leads: reports their sizes, and cleans up.

It runs only while the worker holds rows of graphs, and needs the graph process only to sweep a deleted graph, to
take back an abandoned write, or for deferred work (deferred.py). Does I/O: it waits.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

from nodedb_node import log
from nodedb_node.native.costs import CommandCosts
from nodedb_node.native.metrics import GraphRow, publish_graph_metrics
from workers import resp
from workers.engines.graph import registry, wire
from workers.engines.graph.storage import layout
from workers.engines.graph.storage.layout import Anchor, GraphKeys
from workers.sidecar.link import Link
from workers.sidecar.manager import OwningWorker
from workers.sidecar.on_demand import OnDemandSidecar
from workers.sidecar.router import ClusterClient

PAUSE_S = 1.0  # The minimum pause between two passes. It grows with the number of graphs.
PAUSE_S_PER_CALL = 0.01
FAILED_S = 5.0
IDLE_S = 60.0  # A graph that has not changed for so long needs no journal, and has no writer.
ABANDONED_S = 5.0  # A staged write is rolled back after this idle time if memory is limited or searches wait for it.
JOURNAL_BYTES = 128 << 20
JOURNAL_SHARE = 16  # Together, the journals of a node aim at this fraction of maxmemory.


class ObservedVersion(NamedTuple):
    version: int
    since: float
    tidy: bool = False
    trimmed_bytes: int = 0  # The anchor's journal_bytes when maintenance last emptied the journal.


class GraphMaintenance:
    def __init__(
        self,
        host: OwningWorker,
        peers: ClusterClient,
        process: OnDemandSidecar,
        ready: Callable[[], Awaitable[Link]],
        maxmemory: Callable[[], int],
    ) -> None:
        self._host, self._peers, self._process = host, peers, process
        self._ready, self._maxmemory = ready, maxmemory
        self._busy = 0  # The number of graphs whose journals are in use.
        self._task: asyncio.Task[None] | None = None
        self._seen: dict[bytes, ObservedVersion] = {}  # The last observed state of each graph, by uid.
        self._calls = 0

    @property
    def journal_bytes_max(self) -> int:
        """The size limit of each graph's journal. It is a small share of maxmemory, since journals cannot be
        evicted."""
        share = self._maxmemory() // (JOURNAL_SHARE * self._host.boot.workers * max(1, self._busy))
        return min(share, JOURNAL_BYTES) if self._maxmemory() else JOURNAL_BYTES

    def start_if_due(self, metrics: Any) -> None:
        """Starts the next maintenance pass if it is due."""
        wanted = metrics.store_hidden_rows or metrics.graphs or metrics.graph_cache_bytes or self._process.link
        if wanted and (self._task is None or self._task.done()):
            self._task = asyncio.ensure_future(self._run(metrics))

    async def _run(self, metrics: Any) -> None:
        self._calls = 0
        try:
            await self._collect_metrics(metrics)
            living, dead = await self._find_graphs() if metrics.store_hidden_rows else ({}, [])
            rows = [GraphRow(name.decode(errors="replace"), one.nodes, one.edges) for name, one in living.items()]
            metrics.graphs = len(rows)
            metrics.graph_nodes, metrics.graph_edges = sum(row.nodes for row in rows), sum(row.edges for row in rows)
            publish_graph_metrics(metrics, sorted(rows, key=lambda row: -row.nodes - row.edges))
            metrics.graph_ghosts = sum(anchor.ghosts for anchor in living.values())
            metrics.graph_ghost_references = sum(anchor.ghost_references for anchor in living.values())
            await self._clean_idle_graphs(living)
            for name, anchor in living.items():
                if anchor.ghosts or anchor.unfilled_indexes:
                    await (await self._ready()).call(wire.RunDeferred(name), None)
            for sweep in dead:
                await (await self._ready()).call(sweep, None)
        except resp.ReplyError as error:  # For example, a leader has changed. The next pass retries.
            log.debug("a survey of the graphs has failed", why=str(error))
            await asyncio.sleep(FAILED_S)
        await asyncio.sleep(max(PAUSE_S, PAUSE_S_PER_CALL * self._calls))

    async def _collect_metrics(self, metrics: Any) -> None:
        link = self._process.link
        figures = await link.call(wire.Measure(), wire.ProcessMetrics) if link else wire.ProcessMetrics(0, 0, 0)
        metrics.graph_commits += figures.commits
        metrics.graph_conflicts += figures.conflicts
        metrics.graph_cache_bytes = figures.cache_bytes
        for vshard, ns in figures.write_ns.items():
            CommandCosts(self._host.engine).charge_sidecar_time(vshard, ns)

    async def _call_vshard(self, vshard: int, *argv: bytes) -> Any:
        self._calls += 1
        return registry.decode_reply(await self._peers.call(int(self._host.boot.worker), vshard, list(argv)))

    async def _find_graphs(self) -> tuple[dict[bytes, Anchor], list[wire.Sweep]]:
        """Returns the anchors of the existing graphs by name, and a Sweep request for each deleted graph."""
        own, page = (self._host.boot.node_number, self._host.boot.worker), self._host.page
        routes, living, dead = page.routes(), dict[bytes, Anchor](), list[wire.Sweep]()
        for group in page.ranges():
            route = routes[group.start]
            if not route.serving or (route.node, route.worker) != own:
                continue
            for vshard in (await self._call_vshard(group.start, *registry.COUNT_ROWS))[::2]:
                for name, uid, anchor in await registry.graphs_in_vshard(self._call_vshard, vshard):
                    if anchor is None:
                        dead.append(wire.Sweep(name, uid))
                    elif not layout.is_draft_name(name):
                        living[name] = anchor
        return living, dead

    async def _clean_idle_graphs(self, living: dict[bytes, Anchor]) -> None:
        """Trims the journals and rolls back the unfinished writes of idle graphs. In other graphs, the writers do
        that."""
        now, before = self._host.loop.time(), self._seen
        self._seen = {}
        for anchor in living.values():
            seen = before.get(anchor.uid, ObservedVersion(-1, now))
            if seen.version != anchor.version:
                seen = ObservedVersion(anchor.version, now, False, seen.trimmed_bytes)
            self._seen[anchor.uid] = seen
        self._busy = sum(not seen.tidy for seen in self._seen.values())
        for name, anchor in living.items():
            seen, keys = self._seen[anchor.uid], GraphKeys(name, anchor.uid)
            if seen.tidy or now - seen.since < self._cleanup_delay_s(anchor, seen):
                continue
            if anchor.visible < anchor.version:
                await (await self._ready()).call(wire.TakeBack(name), bytes)
            else:
                await self._call_vshard(keys.home, b"xtrim", keys.journal, b"MINID", b"%d" % (anchor.visible + 1))
                self._seen[anchor.uid] = seen._replace(tidy=True, trimmed_bytes=anchor.journal_bytes)

    def _cleanup_delay_s(self, anchor: Anchor, seen: ObservedVersion) -> float:
        """How long the graph must stay unchanged before it is tidied."""
        if anchor.visible < anchor.version:
            return ABANDONED_S if self._maxmemory() or anchor.visible < anchor.exposed else IDLE_S
        is_large = self._maxmemory() and anchor.journal_bytes - seen.trimmed_bytes > self.journal_bytes_max
        return PAUSE_S if is_large else IDLE_S
