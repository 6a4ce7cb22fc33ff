"""Decides when the supervisor restarts a child, kills it or gives up. Pure.

Invariant: a child is started again after a wait that doubles with each failure in a row and ends once it has lived
long enough; nothing is started while the node stops. Times are microseconds given by the caller. Processes, signals
and clocks are run.py's part.
"""

from dataclasses import dataclass, field

from nodedb_node.config import SuperviseSection
from nodedb_node.errors import EXIT_TO_HEAL, PERMANENT, ExitCode
from nodedb_node.host.aside import run_queue_wait_ns

# Exit codes of a child that has logged what to fix. Before the node's first readiness, a retry cannot help.
EXPLAINED_EXIT_CODES = frozenset(code.value for code in (*PERMANENT, ExitCode.IO, ExitCode.TEMPORARY))
FAILURES_BEFORE_READY_MAX = 3
HEALING_EXITS_MAX = 10  # each start may find further damage


class CpuWaitMeter:
    """Measures how long a thread has waited for a core. The kernel counts a wait only when it has ended."""

    def __init__(self) -> None:
        self._schedstat = ""  # as last seen, if the thread was runnable then
        self._since_us = 0

    def total_us(self, now_us: int, schedstat: str, stat: str) -> int:
        """Takes the texts of these files in /proc. A thread waits while it is runnable and its counters stand still."""
        is_runnable = stat.rpartition(")")[2].startswith(" R")
        is_counted = any(map(int, schedstat.split()))
        if not (is_runnable and is_counted and schedstat == self._schedstat):
            self._schedstat, self._since_us = schedstat if is_runnable else "", now_us
        return run_queue_wait_ns(schedstat) // 1000 + now_us - self._since_us


@dataclass
class Child:
    """One process of the node, across its restarts."""

    generation: int = 1  # incremented at each exit, as in the process table
    running: bool = False
    ready: bool = False
    started_us: int = 0
    ready_us: int = 0
    start_at_us: int | None = 0  # when to start the child; None while it runs, or if it will not run again
    failures: int = 0  # consecutive failures
    restarts: int = 0
    turned_us: int = -1  # the last turn of its loop that on_cpu_wait has seen
    earlier_cpu_wait_us: int = 0  # its total wait for a core when that turn was first seen
    cpu_wait_us: int = 0  # its wait for a core since then
    cpu_wait_meter: CpuWaitMeter = field(default_factory=CpuWaitMeter)


@dataclass
class RestartPolicy:
    """Tracks the supervisor's children, and decides when to start or kill them."""

    count: int
    limits: SuperviseSection
    children: list[Child] = field(init=False)
    was_ready: bool = False  # every child was ready at one time
    unready_until_us: int | None = None  # while a stop is announced, when it begins
    stopping: bool = False
    stop_by_us: int | None = None  # during shutdown, when the remaining children are killed; None afterwards
    give_up: int | None = None  # exit code, when the node cannot come up
    resumed_us: int = 0  # when the supervisor went on after a pause

    def __post_init__(self) -> None:
        self.children = [Child() for _ in range(self.count)]

    @property
    def all_stopped(self) -> bool:
        return self.stopping and not any(child.running for child in self.children)

    def children_to_start(self, now_us: int) -> list[int]:
        """Processes to start now."""
        return [p for p, c in enumerate(self.children) if c.start_at_us is not None and c.start_at_us <= now_us]

    def on_start(self, process: int, now_us: int) -> None:
        child = self.children[process]
        assert not child.running, f"process {process} runs already"
        child.running, child.ready, child.started_us, child.start_at_us = True, False, now_us, None

    def on_spawn_failure(self, process: int, now_us: int) -> int:
        """Records that a child could not be respawned. Returns the delay in µs before the next attempt."""
        child = self.children[process]
        child.failures += 1
        wait_us = self._backoff_us(child.failures)
        child.start_at_us = now_us + wait_us
        return wait_us

    def on_ready(self, process: int, generation: int, now_us: int) -> bool:
        """Records that a child is ready. Returns True once, when the whole node first becomes ready."""
        child = self.children[process]
        if generation != child.generation or not child.running:
            return False  # the message came from a process that has since exited
        child.ready, child.ready_us = True, now_us
        if self.was_ready or not all(c.ready for c in self.children):
            return False
        self.was_ready = True
        return True

    def on_exit(self, process: int, code: int, now_us: int) -> int | None:
        """Records a child's exit (code < 0: by a signal). Returns the restart delay in µs, or None for no restart."""
        child = self.children[process]
        lived_us = now_us - child.started_us
        child.running = child.ready = False
        child.generation += 1
        if self.stopping or self.is_stop_announced:
            return None
        child.failures = 1 if lived_us >= self.limits.stable_ms * 1000 else child.failures + 1
        failures_max = HEALING_EXITS_MAX if code == EXIT_TO_HEAL else FAILURES_BEFORE_READY_MAX
        if not self.was_ready and (code in EXPLAINED_EXIT_CODES or child.failures >= failures_max):
            self.give_up = code if code in EXPLAINED_EXIT_CODES else ExitCode.SOFTWARE.value
            return None
        child.restarts += 1
        wait_us = self._backoff_us(child.failures)
        child.start_at_us = now_us + wait_us
        return wait_us

    def _backoff_us(self, failures: int) -> int:
        if failures == 1:
            return 0
        doublings = min(failures - 2, 32)
        return min(self.limits.backoff_first_ms << doublings, self.limits.backoff_max_ms) * 1000

    def on_resume(self, now_us: int) -> None:
        """Restarts the stall timers after the supervisor itself was paused (`docker pause`, a suspend), because its
        children were probably paused too."""
        self.resumed_us = now_us

    def on_cpu_wait(self, process: int, beat_us: int, total_us: int) -> None:
        """Records how long a child has waited for a core so far. Call it before `stalled_children`."""
        child = self.children[process]
        if (turned_us := self._last_turn_us(child, beat_us)) != child.turned_us:
            child.turned_us, child.earlier_cpu_wait_us = turned_us, total_us
        child.cpu_wait_us = max(0, total_us - child.earlier_cpu_wait_us)

    def _last_turn_us(self, child: Child, beat_us: int) -> int:
        return max(beat_us, child.ready_us, self.resumed_us)

    def stalled_children(self, now_us: int, beats_us: list[int]) -> list[int]:
        """Processes whose loop has not turned for the stall limit. The time before a child was ready does not count.
        Nor does waiting for a core, which a restart would only make worse."""
        limit_us = self.limits.stall_ms * 1000
        return [
            p
            for p, c in enumerate(self.children)
            if c.running and c.ready and now_us - self._last_turn_us(c, beats_us[p]) - c.cpu_wait_us > limit_us
        ]

    @property
    def is_stop_announced(self) -> bool:
        return self.unready_until_us is not None

    def announce_stop(self, now_us: int) -> None:
        """A node that has never been ready has no clients to send away, so its stop is due at once."""
        self.unready_until_us = now_us + (self.limits.unready_ms * 1000 if self.was_ready else 0)

    def is_stop_due(self, now_us: int) -> bool:
        """An announced stop begins early if a child is missing, as after a signal to all processes."""
        if self.unready_until_us is None:
            return False
        return now_us >= self.unready_until_us or not all(child.running for child in self.children)

    def stop(self, now_us: int) -> None:
        self.unready_until_us = None
        self.stopping, self.stop_by_us = True, now_us + self.limits.drain_ms * 1000
        for child in self.children:
            child.start_at_us = None

    def drain_timed_out(self, now_us: int) -> bool:
        """Returns True once, when the shutdown deadline has passed and the remaining children must be killed."""
        if self.stop_by_us is None or now_us < self.stop_by_us:
            return False
        self.stop_by_us = None
        return True

    def next_deadline_us(self) -> int | None:
        times = [c.start_at_us for c in self.children if c.start_at_us is not None]
        times += [time_us for time_us in (self.unready_until_us, self.stop_by_us) if time_us is not None]
        return min(times, default=None)
