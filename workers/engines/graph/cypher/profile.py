"""Counts the rows that each operator of a running query produces, and the time that it takes itself."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Sized


class Profile:
    """The row count and run time of each operator. Time spent waiting for another operator's rows is excluded."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock, self._since = clock, clock()
        self._running = 0
        self._rows, self._seconds = Counter[int](), defaultdict[int, float](float)

    def _switch_timer(self, operator: int) -> int:
        """Starts timing this operator, and returns the operator that was timed before."""
        now, former = self._clock(), self._running
        self._seconds[former] += now - self._since
        self._running, self._since = operator, now
        return former

    def _run_timed[T](self, operator: object, work: Callable[[], T]) -> T:
        caller = self._switch_timer(id(operator))
        try:
            return work()
        finally:
            self._switch_timer(caller)

    def measure_operator[Rows: Sized](self, operator: object, start: Callable[[], Iterable[Rows]]) -> Iterator[Rows]:
        """Runs an operator, and measures its rows and time. It starts at once, because writing operators are not
        lazy."""
        batches = iter(self._run_timed(operator, start))

        def count_and_time_batches() -> Iterator[Rows]:
            while (batch := self._run_timed(operator, lambda: next(batches, None))) is not None:
                self._rows[id(operator)] += len(batch)
                yield batch

        return count_and_time_batches()

    def describe(self, operator: object) -> str:
        rows, milliseconds = self._rows[id(operator)], 1000 * self._seconds[id(operator)]
        return f"Records produced: {rows}, Execution time: {milliseconds:.6f} ms"
