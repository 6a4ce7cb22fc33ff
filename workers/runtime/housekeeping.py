"""One bounded step of a worker's background work on its rows: expiry, freeing memory, and due checkpoints."""

from dataclasses import dataclass

from nodedb_node.native.store import Store
from workers.runtime.checkpoint_thread import CheckpointThread
from workers.runtime.expiry import KeyExpirer
from workers.shard.preload import Preloader
from workers.shard.reclaim import Reclaimer

ROWS = 2_000


@dataclass(kw_only=True)
class Housekeeping:
    store: Store
    checkpoint_thread: CheckpointThread
    expiry: KeyExpirer
    reclaimer: Reclaimer
    preloader: Preloader

    def step(self, now_us: int) -> bool:
        """Runs one step of expiry and memory reclamation. Returns true if there may be more to do."""
        stats = self.store.read_stats()
        expiring = stats.rows_with_expiry + stats.answers
        self.checkpoint_thread.update_boost()
        self.checkpoint_thread.publish_progress(now_us, stats.dirty_bytes)
        self.checkpoint_thread.bound_replay(stats)
        self.preloader.start_if_needed(stats.cold_reads)
        if expiring:
            self.expiry.sweep()
        self.reclaimer.reclaim_if_due(now_us, stats.memory_bytes, self.store.data_bytes())
        worked = self.store.housekeep(ROWS) > 0
        return expiring > 0 or worked
