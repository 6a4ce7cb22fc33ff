"""Lets an SQL process reuse its worker's answers about tables and rights. Does I/O: both share a counter in memory.

Invariant: the worker raises the counter as it changes a definition or a user, before it acknowledges the change. So a
reused answer is the one that it would give now. A message could not ensure that, since it may wait behind changed rows.
"""

from __future__ import annotations

import mmap
import os
from collections.abc import Awaitable, Callable, Hashable

from nodedb_node.host import syscalls

COUNTER_BYTES = 8
ANSWERS_MAX = 256


class ChangeCounter:
    """The shared counter that the worker increases when tables or users change."""

    def __init__(self) -> None:
        self.fd, self._count = syscalls.memfd_create("sql-changes"), 0
        self.increase()

    def increase(self) -> None:
        self._count += 1
        os.pwrite(self.fd, self._count.to_bytes(COUNTER_BYTES), 0)


class RightsCache[Answer]:
    """Caches the worker's replies about permissions until the shared counter changes."""

    def __init__(self, fd: int) -> None:
        self._counter = mmap.mmap(fd, COUNTER_BYTES, prot=mmap.PROT_READ)
        self._answers = dict[Hashable, tuple[bytes, Answer]]()

    def find(self, key: Hashable) -> Answer | None:
        """Returns a cached reply that is still right."""
        kept = self._answers.get(key)
        return kept[1] if kept is not None and kept[0] == self._counter[:] else None

    async def fetch(self, key: Hashable, request: Callable[[], Awaitable[Answer]]) -> Answer:
        """Returns a new reply, and caches it."""
        count, found = self._counter[:], await request()
        if len(self._answers) >= ANSWERS_MAX:
            self._answers.clear()
        self._answers[key] = count, found
        return found
