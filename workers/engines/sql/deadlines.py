"""Time limits for waits that are many and short. Does I/O: one timer on the event loop.

asyncio.timeout sets and cancels a timer for each wait, which costs as much as a good part of a query by key.
"""

from __future__ import annotations

import asyncio
import math
from functools import cached_property


class Watchdog:
    """Expires the deadlines of one event loop. Its timer outlasts them, so it is rarely set."""

    def __init__(self) -> None:
        self.deadlines = dict[Deadline, None]()  # ordered, so that a simulated run repeats
        self.due_s = math.inf
        self._timer: asyncio.TimerHandle | None = None

    @cached_property
    def loop(self) -> asyncio.AbstractEventLoop:
        """Kept, because asyncio makes a system call to find it."""
        return asyncio.get_running_loop()

    def wake_at(self, due_s: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self.due_s = self.loop.call_at(due_s, self._wake), due_s

    def _wake(self) -> None:
        now_s, self._timer, self.due_s = max(self.due_s, self.loop.time()), None, math.inf
        for deadline in [one for one in self.deadlines if one.ends_s <= now_s]:
            deadline.expire()
        if self.deadlines:
            self.wake_at(min(one.ends_s for one in self.deadlines))


class Deadline:
    """Like asyncio.timeout, for a plain `with` that follows at once."""

    __slots__ = ("_cancellations", "_task", "_watchdog", "ends_s")

    def __init__(self, watchdog: Watchdog, seconds: float) -> None:
        loop = watchdog.loop
        task = asyncio.current_task(loop)
        assert task is not None
        self._watchdog, self._task, self._cancellations = watchdog, task, task.cancelling()
        self.ends_s = loop.time() + seconds

    def __enter__(self) -> Deadline:
        self._watchdog.deadlines[self] = None
        if self.ends_s < self._watchdog.due_s:
            self._watchdog.wake_at(self.ends_s)
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if self in self._watchdog.deadlines:
            del self._watchdog.deadlines[self]
        elif self._task.uncancel() <= self._cancellations and kind is asyncio.CancelledError:
            raise TimeoutError

    def expire(self) -> None:
        """Ends the wait now, unless it is over. The waiting task itself must not call this."""
        if self in self._watchdog.deadlines:
            del self._watchdog.deadlines[self]
            self._task.cancel()
