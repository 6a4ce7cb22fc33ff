"""The worker's side of large vector sets: starts the vector process, and carries the messages of
csrc/groups/engines/vector_sets.h to and from it.

Invariant: no VSIM depends on the process. While it is down, and once it has been silent for half of the deadline, the
worker compares the members itself. Does I/O: it waits.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import msgspec

from nodedb_node import log
from nodedb_node.clocks.system import now_us
from nodedb_node.native.vector_sets import VectorSetsEngine
from workers.engines.vectors.wire import Figures
from workers.sidecar import hnsw_files, on_demand
from workers.sidecar.link import Link, Refused
from workers.sidecar.manager import Host

BASE_BYTES = 24 << 20  # of a process without data
AGAIN_S, AGAIN_S_MAX = 0.5, 60.0  # the pause before a new start doubles, until a process has lived for the longest
SILENCE_CHECKS = 4  # within half of the deadline


class VectorSets:
    """The large vector sets of one worker."""

    def __init__(self, host: Host, flush: Callable[[], None]) -> None:
        """flush sends the replies that were delivered."""
        self._host, self._flush = host, flush
        self._engine = VectorSetsEngine(host.engine, host.boot.config.index.vector_set_members_min)
        self._process = on_demand.OnDemand(
            host, "workers.engines.vectors", "vector", BASE_BYTES, None, self._show, self._answers, self._ended
        )
        self._starting: asyncio.Task[None] | None = None
        self._again_s = self._started_at = 0.0
        self._pumping = self._watching = False
        self._check_s = host.boot.config.clients.deadline_ms / 1000 / 2 / SILENCE_CHECKS
        self._silent = 0  # checks since the last answer
        self._copy_metrics(Figures(0, 0))
        host.metrics.vector_sets = 0

    async def resume(self) -> None:
        """Follows the sets that have a saved graph, and deletes the files of those that are gone."""
        directory = f"{self._host.boot.worker_dir}/{hnsw_files.SETS}"
        kept = {hnsw_files.file_name(key) for key in hnsw_files.labels(directory) if self._engine.follow(key)}
        await hnsw_files.prune(directory, kept)
        self.look()

    def look(self) -> None:
        """There may be messages for the process."""
        if self._engine.due():
            self._pump()

    def _pump(self) -> None:
        link = self._process.link
        if link is None:
            self._starting = self._starting or asyncio.ensure_future(self._start())
            return
        if not link.full:
            messages, more = self._engine.take()
            if messages:
                link.send_records(messages)
            if more and not self._pumping:
                self._pumping = True
                self._host.loop.call_soon(self._pump_again)
        if not self._watching and self._engine.waiting():
            self._watching, self._silent = True, 0
            self._host.loop.call_later(self._check_s, self._watch)

    def _pump_again(self) -> None:
        self._pumping = False
        self._pump()

    def _answers(self, messages: bytes) -> None:
        self._silent = 0
        self._engine.answers(messages, now_us())
        self._flush()

    def _watch(self) -> None:
        """Ends a process that leaves questions open. Checks are counted, so a stall of the worker is only one."""
        link, self._silent = self._process.link, self._silent + 1
        self._watching = link is not None and self._engine.waiting()
        if link is None or not self._watching:
            return
        if self._silent > SILENCE_CHECKS:
            log.error("the vector process does not answer, and will be restarted")
            link.close()
        self._host.loop.call_later(self._check_s, self._watch)

    # ---- the process ----

    async def _start(self) -> None:
        """Tries for as long as a set is followed."""
        link: Link | None = None
        while link is None and self._engine.followed():
            await asyncio.sleep(self._again_s)
            self._again_s = min(max(2 * self._again_s, AGAIN_S), AGAIN_S_MAX)
            self._started_at = self._host.loop.time()
            try:
                await self._process.ready()
            except Refused as refused:
                log.warning("VSIM compares all members: there is no vector process", why=str(refused))
            link = self._process.link
        self._starting = None
        if link is None:
            await self.resume()
        else:
            self._host.metrics.vector_starts += 1
            link.drained = self._pump
            self._pump()

    def _ended(self) -> None:
        if self._host.loop.time() - self._started_at > AGAIN_S_MAX:
            self._again_s = AGAIN_S
        self._copy_metrics(Figures(0, 0))
        self._engine.lost(now_us())
        self._flush()

    def _show(self, body: bytes) -> None:
        self._copy_metrics(msgspec.msgpack.decode(body, type=Figures))

    def _copy_metrics(self, figures: Figures) -> None:
        metrics = self._host.metrics
        metrics.vector_set_bytes, metrics.vector_set_linked = figures.bytes, figures.linked
