"""Estimates the CPU time that a worker spends as the sequencer of distributed transactions.

Most of that time passes in the log and on lanes, together with other commands, so it cannot be timed. Each step of the
sequencer is one command that is run here or forwarded, and the estimate is the steps' share of the worker's CPU time.
Does I/O: the thread's CPU clock.
"""

import time
from typing import Any

SAMPLE_S = 2.0


class SequencerLoad:
    """Maintains the metric `orders_busy_permille`: the share of a core that the sequencer uses."""

    def __init__(self, metrics: Any) -> None:
        self._metrics = metrics
        self._counters = self._read_counters()

    def sample_if_due(self) -> None:
        if time.monotonic() >= self._counters[0] + SAMPLE_S:
            before, self._counters = self._counters, self._read_counters()
            seconds, cpu_s, steps, commands = (new - old for new, old in zip(self._counters, before, strict=True))
            self._metrics.orders_busy_permille = round(1000 * cpu_s / seconds * steps / max(1, steps, commands))

    def _read_counters(self) -> tuple[float, ...]:
        m = self._metrics
        commands = m.commands_read + m.commands_write + m.commands_forwarded
        return time.monotonic(), time.thread_time(), m.orders_steps, commands
