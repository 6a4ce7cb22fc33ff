"""The time limit of a query. Does I/O: it sets timers on the event loop."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager


class TimeLimit:
    """Limits the time of a query, over all its attempts."""

    def __init__(self, begun_s: float, seconds: float, counts_waits: bool) -> None:
        """`counts_waits` is set for a client's own statement_timeout. The node's deadline limits only the work."""
        self.begun_s = begun_s  # later by the waits that did not count
        self._seconds, self._allowance_s = seconds, 0 if counts_waits else seconds
        self._now = asyncio.get_running_loop().time
        self._timeout: asyncio.Timeout | None = None
        self._progress = set[str]()

    @property
    def left_s(self) -> float:
        return self.begun_s + self._seconds - self._now()

    def has_used(self, share: float) -> bool:
        return self._now() > self.begun_s + self._seconds * share

    def note_progress(self, state: str) -> float:
        """Restarts the node's deadline if what the query waits for is in a new state. Returns the time gained."""
        if state in self._progress or not self._allowance_s:
            return 0.0
        self._progress.add(state)
        before_s, self.begun_s = self.begun_s, self._now()
        return self.begun_s - before_s

    @asynccontextmanager
    async def enforce(self) -> AsyncIterator[None]:
        """Encloses one attempt, and raises TimeoutError at the limit."""
        try:
            async with asyncio.timeout(self.left_s) as self._timeout:
                yield
        finally:
            self._timeout = None

    async def exclude[T](self, wait: Callable[[], Awaitable[T]]) -> T:
        """Runs a wait that fails by itself if nothing moves. Its time counts only if it fails, or as far as all such
        waits together exceed the limit."""
        began_s = self._now()
        self._reschedule(self._allowance_s)
        try:
            found = await wait()
            waited_s = min(self._now() - began_s, self._allowance_s)
            self.begun_s, self._allowance_s = self.begun_s + waited_s, self._allowance_s - waited_s
            return found
        finally:
            self._reschedule(0)

    def _reschedule(self, extra_s: float) -> None:
        if self._timeout is not None and not self._timeout.expired():
            self._timeout.reschedule(self.begun_s + self._seconds + extra_s)
