"""Decides when a pinned worker moves to another core, from the kernel's scheduler statistics.

A program outside the pin plan, such as a client or a backup, may settle on a worker's core. The two can then share it
for seconds while another core is idle: the worker is pinned, and the kernel does not migrate the other program while
either of them sleeps now and then.

Invariant: a worker moves at most once per HOLD_US, and only to a core that belongs to no other worker and was mostly
idle in the last interval. It returns once its own core has had idle time for HOME_US. Cores are examined only while the
worker is contended or away. Pure: it decides from the contents of /proc, and moves nothing.
"""

from collections.abc import Callable, Mapping, Sequence

WAITED_SHARE = 0.25  # a worker is contended if it waited for its core for this share of the interval
IDLE_SHARE = 0.6  # minimum idle share of a core to move to
HOME_SHARE = 0.25  # the idle share needed to return to the worker's own core; lower, since interrupts expect it there
HOLD_US = 300_000
HOME_US = 300_000


def run_queue_wait_ns(schedstat: str) -> int:
    """Returns the main thread's time spent waiting for a core, in ns: the second field of /proc/self/schedstat."""
    fields = schedstat.split()
    return int(fields[1]) if len(fields) > 1 else 0  # empty where the kernel does not count


def idle_ticks_per_core(stat: str) -> dict[int, int]:
    """Returns each core's idle ticks, including I/O wait, from /proc/stat."""
    idle: dict[int, int] = {}
    for line in stat.splitlines():
        name, *fields = line.split(maxsplit=6)
        if name.startswith("cpu") and name[3:].isdecimal() and len(fields) > 4:
            idle[int(name[3:])] = int(fields[3]) + int(fields[4])
    return idle


class CoreChooser:
    """Chooses the `core` on which one worker runs. Without spare cores it never changes."""

    def __init__(self, home: int, spares: Sequence[int], ticks_per_second: int) -> None:
        self.home = self.core = home
        self._places = [home, *spares]
        self._tick_us = 1e6 / ticks_per_second
        self._looked_us = self._home_idle_us = self._waited_ns = 0
        self._moved_us = -HOLD_US
        self._idle: Mapping[int, int] = {}

    def update_core(self, now_us: int, schedstat: str, stat: Callable[[], str]) -> bool:
        """Updates `core` and returns whether it changed. `stat` reads /proc/stat, and is called only if needed."""
        elapsed_us, self._looked_us = now_us - self._looked_us, now_us
        waited, self._waited_ns = run_queue_wait_ns(schedstat) - self._waited_ns, run_queue_wait_ns(schedstat)
        crowded = 0 < elapsed_us * WAITED_SHARE < waited / 1000
        if not crowded and self.core == self.home:
            self._idle = {}
            return False
        before, self._idle = self._idle, idle_ticks_per_core(stat())
        if not before or elapsed_us <= 0:
            return False
        idle_us = {core: (ticks - before.get(core, ticks)) * self._tick_us for core, ticks in self._idle.items()}
        free = [core for core in self._places if core != self.core and idle_us.get(core, 0) >= elapsed_us * IDLE_SHARE]
        has_time = self.core != self.home and idle_us.get(self.home, 0) >= elapsed_us * HOME_SHARE
        self._home_idle_us = self._home_idle_us + elapsed_us if has_time else 0
        if self._home_idle_us >= HOME_US:
            return self._move_to_core(now_us, self.home)
        if crowded and free and now_us - self._moved_us >= HOLD_US:
            return self._move_to_core(now_us, max(free, key=lambda core: idle_us[core]))
        return False

    def _move_to_core(self, now_us: int, core: int) -> bool:
        self.core, self._moved_us, self._home_idle_us = core, now_us, 0
        self._idle = {}
        return True
