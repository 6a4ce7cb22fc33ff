"""Manages the checkpoint thread: its priority, its cores and its completion. Does I/O: timer and scheduler."""

from typing import Any

from nodedb_node import log
from nodedb_node.clocks.system import now_us
from nodedb_node.host import child, priority
from nodedb_node.native import engine as native
from nodedb_node.native.store import Store
from nodedb_node.native.timer import LatenessTimer
from workers.shard.checkpoint import Checkpointer

TICK_US = 1_000  # how often the loop's latency is sampled during a checkpoint
TICK_ROWS = 500  # rows cleaned up per tick, so that one checkpoint's leftovers are gone before the next
PILED_UP = 1.5  # dirty rows, as a multiple of their limit, from which a checkpoint waits for no turn on the disk


class CheckpointThread:
    def __init__(
        self, checkpointer: Checkpointer, store: Store, place: child.CpuAffinity, metrics: Any, dirty_bytes_max: int
    ) -> None:
        self._dirty_bytes_max = dirty_bytes_max
        self._checkpointer, self._store, self._place, self._metrics = checkpointer, store, place, metrics
        self.timer = LatenessTimer(native.histogram_pointer(metrics, "loop_stall_us"))
        self._hurried = False
        self._commits, self._progressed_us = store.commit_count(), now_us()
        priority.lower(store.checkpoint_thread())

    def on_begin(self) -> None:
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
            native.record_in_histogram(self._metrics, "checkpoint_ms", duration_ms)
            log.info("checkpoint", ms=duration_ms, rows=self._store.read_stats().rows)

    def update_boost(self) -> None:
        """Boosts the thread while writes or other operations wait for it, or the next checkpoint is already due."""
        is_awaited = self._checkpointer.is_awaited() or self._store.is_full()
        dirty_bytes = self._store.read_stats().dirty_bytes if self._checkpointer.running else 0
        self._set_boost(is_awaited or dirty_bytes > self._dirty_bytes_max)
        self._store.set_checkpoint_urgent(is_awaited or dirty_bytes > PILED_UP * self._dirty_bytes_max)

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
