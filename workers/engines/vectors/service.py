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
from workers.engines.vectors.wire import ProcessMetrics
from workers.sidecar import hnsw_files, on_demand
from workers.sidecar.link import Link, Refused
from workers.sidecar.manager import OwningWorker

BASE_BYTES = 24 << 20  # the memory of a process without data
AGAIN_S, AGAIN_S_MAX = 0.5, 60.0  # the restart backoff; it is reset once a process has run for the maximum
SILENCE_CHECKS = 4  # checks for an answer within half of the deadline


class VectorSetService:
    """Manages the vector process that serves one worker's large vector sets."""

    def __init__(self, host: OwningWorker, flush: Callable[[], None]) -> None:
        """`flush` writes the delivered replies to the clients."""
        self._host, self._flush = host, flush
        self._engine = VectorSetsEngine(host.engine, host.boot.config.index.vector_set_members_min)
        self._process = on_demand.OnDemandSidecar(
            host,
            "workers.engines.vectors",
            "vector",
            BASE_BYTES,
            None,
            self._on_metrics,
            self._on_answers,
            self._on_process_exit,
        )
        self._starting: asyncio.Task[None] | None = None
        self._again_s = self._started_at = 0.0
        self._pumping = self._watching = False
        self._silent = 0  # checks since the last answer
        self._copy_metrics(ProcessMetrics(0, 0))
        host.metrics.vector_sets = 0

    async def resume_saved_sets(self) -> None:
        """Resumes copying the sets that have a saved graph, and deletes the graph files of deleted sets."""
        directory = f"{self._host.boot.worker_dir}/{hnsw_files.SETS}"
        kept = {hnsw_files.file_name(key) for key in hnsw_files.saved_labels(directory) if self._engine.follow(key)}
        await hnsw_files.prune_graph_files(directory, kept)
        self.send_if_pending()

    def send_if_pending(self) -> None:
        """Sends pending messages to the vector process, if there are any."""
        if self._engine.has_new_messages():
            self._send_messages()

    def _send_messages(self) -> None:
        link = self._process.link
        if link is None:
            self._starting = self._starting or asyncio.ensure_future(self._start_process())
            return
        if not link.full:
            messages, more = self._engine.take_messages()
            if messages:
                link.send_records(messages)
            if more and not self._pumping:
                self._pumping = True
                self._host.loop.call_soon(self._continue_sending)
        if not self._watching and self._engine.waiting():
            self._watching, self._silent = True, 0
            self._host.loop.call_later(self._check_s, self._check_responsive)

    def _continue_sending(self) -> None:
        self._pumping = False
        self._send_messages()

    def _on_answers(self, messages: bytes) -> None:
        self._silent = 0
        self._engine.deliver_replies(messages, now_us())
        self._flush()

    @property
    def _check_s(self) -> float:
        return self._host.engine.timeouts.silence_ms / 1000 / SILENCE_CHECKS

    def _check_responsive(self) -> None:
        """Stops a process that leaves requests unanswered. It counts checks, so a stall of the worker counts once."""
        link, self._silent = self._process.link, self._silent + 1
        self._watching = link is not None and self._engine.waiting()
        if link is None or not self._watching:
            return
        if self._silent > SILENCE_CHECKS:
            log.error("the vector process does not answer, and will be restarted")
            link.close()
        self._host.loop.call_later(self._check_s, self._check_responsive)

    # ---- the process ----

    async def _start_process(self) -> None:
        """Starts the process, retrying for as long as any set needs it."""
        link: Link | None = None
        while link is None and self._engine.followed_count():
            await asyncio.sleep(self._again_s)
            self._again_s = min(max(2 * self._again_s, AGAIN_S), AGAIN_S_MAX)
            self._started_at = self._host.loop.time()
            try:
                await self._process.ensure_started()
            except Refused as refused:
                log.warning("VSIM compares all members: there is no vector process", why=str(refused))
            link = self._process.link
        self._starting = None
        if link is None:
            await self.resume_saved_sets()
        else:
            self._host.metrics.vector_starts += 1
            link.drained = self._send_messages
            self._send_messages()

    def _on_process_exit(self) -> None:
        if self._host.loop.time() - self._started_at > AGAIN_S_MAX:
            self._again_s = AGAIN_S
        self._copy_metrics(ProcessMetrics(0, 0))
        self._engine.on_process_exit(now_us())
        self._flush()

    def _on_metrics(self, body: bytes) -> None:
        self._copy_metrics(msgspec.msgpack.decode(body, type=ProcessMetrics))

    def _copy_metrics(self, figures: ProcessMetrics) -> None:
        metrics = self._host.metrics
        metrics.vector_set_bytes, metrics.vector_set_linked = figures.bytes, figures.linked
