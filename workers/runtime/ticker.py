"""Runs a worker's periodic work, less often while the worker is idle. Does I/O: timers, and CPU clocks."""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from nodedb_node import log
from nodedb_node.clocks.system import now_us
from nodedb_node.host.child import CpuAffinity, cpu_wait_us
from nodedb_node.native import engine as native
from nodedb_node.native.engine import Engine
from nodedb_node.native.waits import read_queue_facts, report_waits
from workers.runtime.bottleneck import WorkerSample, diagnose
from workers.runtime.checkpoint_thread import CheckpointThread

TICK_S = 0.1
CALM_TICK_S = 0.25  # while there are no requests and no background work
CALM_TICKS = 4
BUSY_TICKS = 10  # after so many ticks with requests, only every SLOW_STEP_TICKS-th runs the slow step
SLOW_STEP_TICKS = 4
DIAGNOSIS_TICKS = 4  # a worker alternates between work and waits, so one tick says too little
NO_SPACE_RETRY_TICKS = 10


def is_slow_step_due(calm_ticks: int, busy_ticks: int) -> bool:
    """calm_ticks: idle ticks in a row, including this one. busy_ticks: those with work directly before this one."""
    has_skipped = busy_ticks >= BUSY_TICKS
    if calm_ticks:
        return has_skipped or calm_ticks % CALM_TICKS == 0
    return not has_skipped or busy_ticks % SLOW_STEP_TICKS == 0


@dataclass(kw_only=True)
class PeriodicWork:
    loop: asyncio.AbstractEventLoop
    metrics: Any
    engine: Engine
    place: CpuAffinity
    checkpoint_thread: CheckpointThread
    poll: Callable[[int, bool], None]  # runs on every tick, with the time and whether the tick is late
    background: Callable[[int], bool]  # runs on every CALM_TICKS-th tick while idle; returns whether work is left
    slow_step: Callable[[], None]  # follows `background`, but less often under a lasting load
    lend_log: Callable[[], object]  # gives C the log again, which either step may have taken
    stopping: Callable[[], bool]
    append_age_us: Callable[[], int]

    def __post_init__(self) -> None:
        self._due_us = now_us()
        self._samples = deque([self._take_sample(self._due_us, cpu_wait_us())], DIAGNOSIS_TICKS)
        self._turns_seen = self._calm_ticks = self._busy_ticks = self._refused_ticks = 0
        self._unfinished = False

    def refuse_writes(self) -> None:
        """Refuses writes for a few ticks because the disk is full. The first write after that tests the disk again."""
        if self._refused_ticks == 0:
            log.warning("writes refused: no disk space")
        self._refused_ticks = NO_SPACE_RETRY_TICKS
        self.engine.refuse_writes(native.TEXT_NOSPACE)

    def tick(self) -> None:
        """Runs one tick and schedules the next: ten times a second, or less often while the worker is idle."""
        metrics, now = self.metrics, now_us()
        metrics.heartbeat_us = now
        late_us = max(0, now - self._due_us)
        native.record_in_histogram(metrics, "loop_stall_us", late_us)
        if self._refused_ticks:
            self._refused_ticks -= 1
            if self._refused_ticks == 0:
                self.engine.refuse_writes(-1)
        self._measure_waits(now, late_us)
        self.poll(now, late_us > TICK_S * 1e6)
        turns, self._turns_seen = self._turns_seen, metrics.turns
        calm = turns == self._turns_seen and not (self._unfinished or self.stopping() or self._refused_ticks)
        self._calm_ticks = self._calm_ticks + 1 if calm else 0
        if (not calm or self.place.is_off_own_core) and self.place.move_if_contended(now):
            metrics.core_moves += 1
            self.checkpoint_thread.pin_to_other_cores()
        if has_background := self._calm_ticks % CALM_TICKS == 0:
            self._unfinished = self.background(now)
        if has_slow_step := is_slow_step_due(self._calm_ticks, self._busy_ticks):
            self.slow_step()
        if has_background or has_slow_step:
            self.lend_log()
        self._busy_ticks = 0 if calm else self._busy_ticks + 1
        wait_s = CALM_TICK_S if calm else TICK_S
        self._due_us = now_us() + int(wait_s * 1e6)
        self.loop.call_later(wait_s, self.tick)

    def _take_sample(self, now: int, run_queue_us: int) -> WorkerSample:
        m = self.metrics
        return WorkerSample(
            at_us=now,
            cpu_us=time.thread_time_ns() // 1000,
            run_queue_us=run_queue_us,
            turns=m.turns,
            appends=m.wal_sync_us.count,
            append_us=m.wal_sync_us.sum,
            append_age_us=self.append_age_us(),
            parked=m.commands_parked_now,
            queues=read_queue_facts(self.engine),
        )

    def _measure_waits(self, now: int, late_us: int) -> None:
        """Publishes the worker's use of the CPU, and what its clients have waited for since the last tick."""
        m, before = self.metrics, self._samples[-1]
        sample = self._take_sample(now, max(before.run_queue_us, cpu_wait_us()))
        queued_us = sample.run_queue_us - before.run_queue_us
        m.loop_cpu_us += sample.cpu_us - before.cpu_us
        m.loop_run_queue_us += queued_us
        if m.turns != self._turns_seen:
            self.engine.report_cpu_wait(now, min(late_us, queued_us))
        m.waits.read_reason, m.waits.write_reason, m.waits.is_saturated = diagnose(self._samples[0], sample)
        self._samples.append(sample)
        report_waits(self.engine, now - before.at_us)
