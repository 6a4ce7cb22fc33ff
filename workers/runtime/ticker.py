"""A worker's periodic work: heartbeat, deadlines, expiry and housekeeping. Does I/O: timers of the event loop."""

from __future__ import annotations

from typing import TYPE_CHECKING

from nodedb_node import log
from nodedb_node.clocks.system import now_us
from nodedb_node.multiraft.snapshot.limits import share
from nodedb_node.native import engine as native
from workers.runtime.expiry import Expiry
from workers.shard.reclaim import Reclaimer

if TYPE_CHECKING:
    from workers.worker import Worker

TICK_S = 0.1
CALM_TICK_S = 0.25  # while nobody asks anything and nothing is left to do
CALM_TICKS = 4
HOUSEKEEP_ROWS = 2_000
NO_SPACE_RETRY_TICKS = 10


class Ticker:
    def __init__(self, worker: Worker, expiry: Expiry, reclaimer: Reclaimer) -> None:
        self._worker, self._expiry, self._reclaimer = worker, expiry, reclaimer
        self._due_us = now_us()
        self._turns_seen = self._calm_ticks = self._refused_ticks = 0
        self._unfinished = False
        self._clock_differs = False  # as the log has it

    def refuse_writes(self) -> None:
        """The disk is full: writes are refused for some ticks, and then the next one finds out whether it still is."""
        if self._refused_ticks == 0:
            log.warning("writes refused: no disk space")
        self._refused_ticks = NO_SPACE_RETRY_TICKS
        self._worker.engine.refuse_writes(native.TEXT_NOSPACE)

    def tick(self) -> None:
        """Schedules itself: ten times a second, and less often while the worker is calm."""
        worker, now = self._worker, now_us()
        metrics, admin = worker.metrics, worker.sessions.local_admin
        metrics.heartbeat_us = now
        late_us = max(0, now - self._due_us)
        native.observe(metrics, "loop_stall_us", late_us)
        if self._refused_ticks:
            self._refused_ticks -= 1
            if self._refused_ticks == 0:
                worker.engine.refuse_writes(-1)
        if worker.link.members is not None and admin.tracking.has_clients:
            admin.tracking.subscribe(worker.log.replicated, now)
        worker.turns.on_deadlines(late_us > TICK_S * 1e6)
        worker.eviction.look()
        worker.log.filling = worker.engines.filling
        worker.sidecar_memory.look()
        admin.look_at_syncs(metrics.wal_sync_us)
        if worker.documents is not None and worker.boot.cluster is not None:
            worker.documents.look()
        for shared in admin.shared.values():
            shared.look()
        turns, self._turns_seen = self._turns_seen, metrics.turns
        calm = turns == self._turns_seen and not (self._unfinished or worker.shutdown.begun or self._refused_ticks)
        self._calm_ticks = self._calm_ticks + 1 if calm else 0
        if (not calm or worker.place.away) and worker.place.look(now):
            metrics.core_moves += 1
            worker.checkpoint_thread.pin()
        if self._calm_ticks % CALM_TICKS == 0:
            self._background(now)
        wait_s = CALM_TICK_S if calm else TICK_S
        self._due_us = now_us() + int(wait_s * 1e6)
        worker.loop.call_later(wait_s, self.tick)

    def _background(self, now: int) -> None:
        """Expiry, bounded background work, figures; every CALM_TICKS ticks while nobody asks and nothing is left."""
        worker, stats = self._worker, self._worker.store.read_stats()
        expiring = stats.rows_with_expiry + stats.answers
        if worker.checkpointer.running and stats.dirty_bytes > worker.memory.dirty:
            worker.checkpoint_thread.hurry(True)  # another one is due
        if expiring:
            self._expiry.sweep()
        self._reclaimer.look(now, stats.memory_bytes, worker.store.data_bytes())
        worked = worker.store.housekeep(HOUSEKEEP_ROWS) > 0
        worker.committed()
        worker.log.tick()
        worker.turns.refuse_halted()
        worker.events.write_suppressed()
        worker.statistics.publish()
        self._look_at_clock()
        self._pace_snapshots()
        self._unfinished = expiring > 0 or worked or worker.log.busy

    def _look_at_clock(self) -> None:
        """Worker 0 speaks for the machine."""
        clock = self._worker.log.clock
        if self._worker.boot.worker or clock.differs == self._clock_differs:
            return
        self._clock_differs = clock.differs
        if clock.differs:
            line = "this machine's clock differs from the other nodes': correct it; other nodes lead meanwhile"
            log.warning(line, ahead_ms=clock.ahead_ms)
        else:
            log.info("this machine's clock agrees with the other nodes' again", ahead_ms=clock.ahead_ms)

    def _pace_snapshots(self) -> None:
        """The workers that send snapshots share the node's rate, and tell each other through their metrics."""
        worker, boot = self._worker, self._worker.boot
        if worker.link.members is not None:
            sending = [worker.shm.metrics(number + 1).snapshots_sending for number in range(boot.workers)]
            rate = share(boot.config.placement.copy_bytes_per_s, sending, boot.worker)
            worker.metrics.snapshots_sending = worker.log.pace_snapshots(rate)
