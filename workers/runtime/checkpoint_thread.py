"""Manages the checkpoint thread: its priority, its cores and its completion. Does I/O: timer and scheduler."""

from typing import Any

from nodedb_node import log
from nodedb_node.clocks.system import now_us
from nodedb_node.host import child, priority
from nodedb_node.native import engine as native
from nodedb_node.native.store import Store
from nodedb_node.native.timer import LatenessTimer
from workers.shard.checkpoint import Checkpointer
from workers.shard.preload import Preloader

TICK_US = 1_000  # how often the loop's latency is sampled during a checkpoint
TICK_ROWS = 500  # rows cleaned up per tick, so that one checkpoint's leftovers are gone before the next
# A replay reads the old version of each changed row. In a store that is too large to be preloaded, so many rows that
# came from disk start a checkpoint, and give it the whole disk.
COLD_ROWS_DUE, COLD_ROWS_MAX = 20_000, 80_000


class CheckpointThread:
    def __init__(
        self,
        checkpointer: Checkpointer,
        store: Store,
        place: child.CpuAffinity,
        metrics: Any,
        dirty_bytes_max: int,
        preloader: Preloader,
    ) -> None:
        self._dirty_bytes_max, self._preloader = dirty_bytes_max, preloader
        self._cold_reads = 0  # as of the last checkpoint's beginning
        self._checkpointer, self._store, self._place, self._metrics = checkpointer, store, place, metrics
        self.timer = LatenessTimer(native.histogram_pointer(metrics, "loop_stall_us"))
        self._hurried = False
        self._commits, self._progressed_us = store.commit_count(), now_us()
        priority.lower(store.checkpoint_thread())

    def on_begin(self) -> None:
        self._cold_reads = self._store.read_stats().cold_reads
        self.timer.start(TICK_US)

    def on_timer(self) -> None:
        """Samples the event loop's latency, and cleans up after the checkpoint."""
        self.timer.observe()
        if not self._store.housekeep(TICK_ROWS) and not self._checkpointer.running:
            self.timer.stop()

    def on_readable(self) -> None:
        """Completes the checkpoint if the thread has finished."""
        duration_ms = self._checkpointer.on_thread_wakeup(now_us())
        self.update_boost()
        if duration_ms is not None:
            self._preloader.measure()
            native.record_in_histogram(self._metrics, "checkpoint_ms", duration_ms)
            log.info("checkpoint", ms=duration_ms, rows=self._store.read_stats().rows)

    def update_boost(self) -> None:
        """Sets the thread's share of the disk by its debt. Boosts its priority while writes or other operations wait
        for it, or the next checkpoint is already due."""
        store, checkpointer = self._store, self._checkpointer
        is_awaited, is_behind, debt = checkpointer.is_awaited() or store.is_full(), False, 0.0
        if checkpointer.running:
            stats = store.read_stats()
            # A log of the data's size takes about as long to replay as the store takes to preload.
            debt = checkpointer.log_debt(store.data_bytes() if self._preloader.fits else 0)
            debt = max(debt, self._cold_changes(stats) / COLD_ROWS_MAX)
            is_awaited |= store.checkpoint_is_awaited or debt >= 1
            is_behind = stats.dirty_bytes > self._dirty_bytes_max or checkpointer.log_debt(0) >= 1
        self._set_boost(is_awaited or is_behind)
        store.set_checkpoint_debt(debt if store.writer is None else 1.0)  # an install would wait for paced commits
        store.set_checkpoint_urgent(is_awaited)

    def bound_replay(self, stats: Any) -> None:
        """Requests a checkpoint if a replay of the log would read too many rows from disk."""
        if not self._checkpointer.running and self._cold_changes(stats) > COLD_ROWS_DUE:
            self._checkpointer.requested = True

    def _cold_changes(self, stats: Any) -> int:
        return 0 if self._preloader.fits else int(min(stats.dirty_rows, stats.cold_reads - self._cold_reads))

    def publish_progress(self, at_us: int, dirty_bytes: int) -> None:
        """Publishes for how long the store has committed nothing although a checkpoint is due."""
        commits = self._store.commit_count()
        if commits != self._commits or dirty_bytes <= self._dirty_bytes_max:
            self._commits, self._progressed_us = commits, at_us
        self._metrics.store_stalled_s = (at_us - self._progressed_us) // 1_000_000

    def close(self) -> None:
        """Call this before closing the store, which waits for the thread."""
        self._set_boost(True)
        self.timer.close()

    def _set_boost(self, hurry: bool) -> None:
        if hurry != self._hurried:
            self._hurried = hurry
            (priority.restore if hurry else priority.lower)(self._store.checkpoint_thread())
            self.pin_to_other_cores()

    def pin_to_other_cores(self) -> None:
        """Pins the checkpoint thread away from the worker's current core, unless it is boosted."""
        self._place.pin_background_thread(self._store.checkpoint_thread(), own_core=self._hurried)
