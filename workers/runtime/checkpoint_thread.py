"""Attends to the thread that writes checkpoints: its priority, its cores and its end. Does I/O: timer and scheduler."""

from typing import Any

from nodedb_node import log
from nodedb_node.clocks.system import now_us
from nodedb_node.host import child
from nodedb_node.native import engine as native
from nodedb_node.native.store import Store
from nodedb_node.native.timer import LatenessTimer
from workers.shard.checkpoint import Checkpointer

TICK_US = 1_000  # how often the loop's latency is sampled during a checkpoint
TICK_ROWS = 500  # what a checkpoint left is cleared before the next one


class CheckpointThread:
    def __init__(self, checkpointer: Checkpointer, store: Store, place: child.Place, metrics: Any) -> None:
        self._checkpointer, self._store, self._place, self._metrics = checkpointer, store, place, metrics
        self.timer = LatenessTimer(native.histogram(metrics, "loop_stall_us"))
        self._hurried = False

    def on_begin(self) -> None:
        self.timer.start(TICK_US)

    def on_timer(self) -> None:
        """Measures how late the loop is, and clears what the checkpoint has left."""
        self.timer.observe()
        if not self._store.housekeep(TICK_ROWS) and not self._checkpointer.running:
            self.timer.stop()

    def on_readable(self) -> None:
        """The thread may have finished."""
        duration_ms = self._checkpointer.on_thread(now_us())
        if not self._checkpointer.running:
            self.hurry(False)
        if duration_ms is not None:
            native.observe(self._metrics, "checkpoint_ms", duration_ms)
            log.info("checkpoint", ms=duration_ms, rows=self._store.read_stats().rows)

    def hurry(self, hurry: bool) -> None:
        """Changed rows must not pile up behind a checkpoint that the other cores have no time for."""
        if hurry != self._hurried:
            self._hurried = hurry
            child.hurry_thread(self._store.checkpoint_thread(), hurry)
            self.pin()

    def pin(self) -> None:
        """Keeps the thread off the worker's present core, unless it is hurried."""
        self._place.put_thread(self._store.checkpoint_thread(), own_core=self._hurried)
