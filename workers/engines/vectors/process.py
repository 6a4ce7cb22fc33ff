"""A vector process: holds copies of one worker's large vector sets, builds their graphs, and answers VSIM.

Invariant: messages are taken in their order, and answers are sent at least every few milliseconds, so that the worker
can tell a busy process from one that hangs. It ends with its worker. Does I/O: it is a process, with a clock.
"""

from __future__ import annotations

import asyncio
import socket
import time
from collections import deque
from contextlib import suppress

from nodedb_node.native.vector_sets import VectorSetCopies
from workers.engines.vectors.wire import ProcessMetrics
from workers.sidecar.allowance import DataAllowance
from workers.sidecar.hnsw_files import SETS, GraphFiles
from workers.sidecar.link import Link, ProcessExited
from workers.sidecar.wire import Begin

WORK_S = 0.002  # time slice for messages or graphs, before the stream is read again
TEND_S_MAX = 0.05
FIGURES_S = 0.1  # maximum age of the worker's metrics


class Process:
    """One vector process."""

    def __init__(self, begin: Begin) -> None:
        self.copies = VectorSetCopies(begin.bytes_max)
        self._allowance = DataAllowance(begin)
        self.ended = asyncio.Event()
        self.link = Link(lambda _: None, self._queue_messages, self.ended.set)
        self._loop = asyncio.get_running_loop()
        self._waiting = deque[bytes]()
        self._at = 0  # the offset in the first waiting batch
        self._worked_s = 0.0  # the time spent on messages since the graphs were last built
        # Set when the copies change, and when the worker's metrics are stale.
        self._changed, self._outdated = asyncio.Event(), asyncio.Event()
        self._files = GraphFiles(begin, SETS, self._update_room, self._changed.set)
        self._version = 0  # the version of the copies that the graph files were last updated for

    def _update_room(self) -> int:
        """Gives the copies their present memory limit, and returns how much of it is left."""
        size = self.copies.size()
        self.copies.set_limit(limit := self._allowance.limit(size))
        return max(0, limit - size)

    def _queue_messages(self, messages: bytes) -> None:
        self._waiting.append(messages)
        if len(self._waiting) == 1:
            self._process_messages()

    def _process_messages(self) -> None:
        """Processes waiting messages for one time slice, and sends their answers."""
        self._update_room()
        begun = now = time.monotonic()
        while self._waiting and now < begun + WORK_S:
            self._at = self.copies.apply_messages(self._waiting[0], self._at)
            if self._at == len(self._waiting[0]):
                self._waiting.popleft()
                self._at = 0
            now = time.monotonic()
        if answers := self.copies.take_replies():
            self.link.send_records(answers)
        if self._at == 0 and self._version != self.copies.version():  # a set that is copied again keeps its file
            self._version = self.copies.version()
            self._files.set_graphs(self.copies.graphs())
        if self._waiting:
            self._loop.call_soon(self._process_messages)
        self._worked_s += now - begun
        self._changed.set()
        self._outdated.set()

    async def build_graphs(self) -> None:
        """Builds the HNSW graphs. This gets as much time as the messages took, so that queries cannot starve it."""
        while await self._changed.wait() and await self._files.wait_idle():
            self._changed.clear()
            until, self._worked_s = time.monotonic() + min(max(WORK_S, self._worked_s), TEND_S_MAX), 0.0
            while self.copies.maintain_graphs():
                if time.monotonic() > until:
                    self._changed.set()
                    await asyncio.sleep(0)
                    break
            self._outdated.set()

    async def report_metrics(self) -> None:
        """Keeps the worker's metrics current."""
        told = ProcessMetrics(0, 0)
        while await self._outdated.wait():
            await asyncio.sleep(FIGURES_S)
            self._outdated.clear()
            self._update_room()
            if (figures := ProcessMetrics(self.copies.size(), self.copies.linked_members())) != told:
                with suppress(ProcessExited):
                    await self.link.call(told := figures, None)


async def serve(fd: int, begin: Begin) -> None:
    process = Process(begin)
    await asyncio.get_running_loop().create_unix_connection(lambda: process.link, sock=socket.socket(fileno=fd))
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(work) for work in (process.build_graphs(), process.report_metrics())]
        await process.ended.wait()
        for task in tasks:
            task.cancel()
