"""Metrics for each periodic loop of the control process: runs, time, errors by kind, and the last run.

Invariant: failed runs are counted too, and an error never ends the loop. Only totals are kept; readers compute rates.
The module has no task or clock: the caller times its runs.
"""

from __future__ import annotations


class LoopMetrics:
    """Totals of one loop."""

    __slots__ = ("_failing", "errors", "failures_in_a_row", "last_error", "name", "runs", "seconds")

    def __init__(self, name: str) -> None:
        self.name = name
        self.runs = 0
        self.seconds = 0.0
        self.errors: dict[str, int] = {}
        self.last_error = ""
        self.failures_in_a_row = 0
        self._failing = False  # the current run has failed

    def record_run(self, seconds: float) -> None:
        self.runs += 1
        self.failures_in_a_row = self.failures_in_a_row + 1 if self._failing else 0
        self._failing = False
        self.seconds += seconds

    def record_error(self, error: Exception) -> None:
        """Records that the current run failed."""
        kind, self._failing = type(error).__name__, True
        self.errors[kind] = self.errors.get(kind, 0) + 1
        self.last_error = f"{kind}: {error}"[:200]


class LoopRegistry:
    """The loops of this process by name, in order of registration."""

    def __init__(self) -> None:
        self._loops: dict[str, LoopMetrics] = {}

    def add(self, name: str) -> LoopMetrics:
        """Registers a loop under a unique name, and returns its metrics."""
        assert name not in self._loops
        self._loops[name] = LoopMetrics(name)
        return self._loops[name]

    def all(self) -> tuple[LoopMetrics, ...]:
        return tuple(self._loops.values())
