"""Watches a worker's sidecar processes, replaces those that hang, and tells operators which cannot serve.

Silence is counted in checks, not read from a clock, so a pause of the whole machine counts as one check. Does I/O: it
reads /proc.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from nodedb_node import log
from nodedb_node.native.metrics import publish_sidecar_problems
from nodedb_node.system import read_text
from workers.sidecar.link import Link

CHECK_S = 0.5
STALLED_S = 1.0  # a process that neither replies nor runs for this long is stalled
SILENT_S = 5.0  # one that runs, but does not reply for this long, is silent
HUNG_S, HUNG_DEADLINES = 10.0, 2  # a stalled process is replaced after the longer of these
SPINNING_FACTOR = 30  # a silent one gets so many times longer
ENDED_AT_START = "TRYAGAIN the {kind} process ended while it was starting: see the log, and run nodedb-node doctor"


def read_activity(pid: int) -> tuple[int, bool]:
    """Returns a process's CPU time in ticks, and whether it runs or waits for a core or a disk."""
    words = (read_text(f"/proc/{pid}/stat") or "").rpartition(")")[2].split()
    return (int(words[11]) + int(words[12]), words[0] in "RD") if words else (0, True)


class Watchdog:
    """Measures for how long one process has left requests unanswered."""

    def __init__(self, link: Link, activity: Callable[[], tuple[int, bool]]) -> None:
        self.link, self._activity = link, activity
        self._heard, self._cpu = -1, 0  # at the last probe
        self.silent_s = self.stalled_s = 0.0

    @property
    def is_stalled(self) -> bool:
        return self.stalled_s >= STALLED_S and self._heard == self.link.heard

    @property
    def is_silent(self) -> bool:
        """Whether it is stalled, or has stopped replying. A slow start does not count."""
        return self.is_stalled or (self.silent_s >= SILENT_S and 0 < self._heard == self.link.heard)

    def check(self) -> None:
        """Runs every CHECK_S. An idle process is left asleep."""
        if self._heard == self.link.heard:
            before, (self._cpu, runs) = self._cpu, self._activity()
            self.silent_s += CHECK_S
            self.stalled_s = 0.0 if runs or self._cpu != before else self.stalled_s + CHECK_S
            return
        self.silent_s = self.stalled_s = 0.0
        if self.link.is_awaited:
            self._heard, self._cpu = self.link.heard, self._activity()[0]
            self.link.probe()


class SidecarHealth:
    """The watchdogs and problems of one worker's sidecars, by their kinds."""

    def __init__(self) -> None:
        self._watchdogs = dict[str, Watchdog]()
        self._problems = dict[str, str]()
        self._published: dict[str, str] | None = None
        self._check_at_s = 0.0

    def watch(self, kind: str, pid: Callable[[], int], link: Link) -> Watchdog:
        """Watches a new process. If it hangs, its link is closed, upon which its owner must kill it."""
        watchdog = self._watchdogs[kind] = Watchdog(link, lambda: read_activity(pid()))
        return watchdog

    def report(self, kind: str, error: str) -> None:
        """Records the error that clients get because the process cannot start; "" once it has started."""
        self._problems[kind] = error.partition(" ")[2]

    def tick(self, now_s: float, deadline_s: float, metrics: Any) -> None:
        if now_s < self._check_at_s:
            return
        self._check_at_s, hung_s = now_s + CHECK_S, max(HUNG_S, HUNG_DEADLINES * deadline_s)
        problems = {kind: why for kind, why in self._problems.items() if why}
        for kind, watchdog in self._watchdogs.items():
            if watchdog.link.is_closed:
                continue
            watchdog.check()
            if watchdog.is_silent:
                problems[kind] = f"the {kind} process does not answer"
            if watchdog.stalled_s >= hung_s or watchdog.silent_s >= SPINNING_FACTOR * hung_s:
                log.error(f"the {kind} process hangs, and will be replaced", silent_s=watchdog.silent_s)
                watchdog.link.close()
        if problems != self._published:
            self._published = problems
            publish_sidecar_problems(metrics, problems)
