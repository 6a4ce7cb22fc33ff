"""Collects a worker's figures, for INFO and for the node's metrics. Does I/O: the process's resource usage."""

from __future__ import annotations

import os
import resource
from typing import TYPE_CHECKING

from nodedb_node import __version__
from nodedb_node.clocks.system import now_us
from nodedb_node.native.metrics import read_commands
from workers.frontend import live_settings
from workers.frontend.server_info import Calls, Figures
from workers.shard.sequencer_load import SequencerLoad

if TYPE_CHECKING:
    from workers.worker import Worker


class Statistics:
    def __init__(self, worker: Worker) -> None:
        self._worker, self._sequencer_load = worker, SequencerLoad(worker.metrics)

    def facts(self) -> Figures:
        """The figures of this worker, for INFO."""
        worker = self._worker
        m, stats, spent = worker.metrics, worker.store.read_stats(), resource.getrusage(resource.RUSAGE_SELF)
        with open("/proc/self/statm") as file:
            resident_pages = int(file.read().split()[1])
        followed, settings = worker.sessions.local_admin.tracking.figures(), worker.sessions.local_admin.live
        return Figures(
            pid=os.getpid(),
            uptime_s=(now_us() - worker.boot.started_us) // 1_000_000,
            version=__version__,
            clients=m.connections,
            connections_max=worker.engine.config.connections_max,
            blocked=m.clients_blocked,
            memory_bytes=stats.memory_bytes,
            resident_bytes=resident_pages * resource.getpagesize(),
            changed_rows=stats.dirty_rows,
            commands=m.commands,
            connections_accepted=m.connections_accepted,
            connections_refused=m.protected_refusals,
            bytes_in=m.bytes_in,
            bytes_out=m.bytes_out,
            expired=m.store_expired,
            errors=m.errors,
            hits=m.keyspace_hits,
            misses=m.keyspace_misses,
            cpu_system_us=int(spent.ru_stime * 1e6),
            cpu_user_us=int(spent.ru_utime * 1e6),
            maxmemory_policy=live_settings.shown(live_settings.POLICY, settings[live_settings.POLICY]),
            data_bytes=worker.store.data_bytes(),
            maxmemory=settings[live_settings.MAXMEMORY],
            evicted=m.keys_evicted,
            tracking_clients=followed.clients,
            tracked_keys=followed.keys,
            tracked_items=followed.items,
            tracked_prefixes=followed.prefixes,
        )

    def calls(self) -> dict[str, Calls]:
        """How often clients sent each command to this worker, and how long its runs took."""
        rows = read_commands(self._worker.metrics)
        return {name: Calls(row.calls, int(row.seconds * 1e6)) for name, row in rows.items()}

    def publish(self) -> None:
        """Copies the figures into shared memory, for control to read."""
        worker = self._worker
        stats, m = worker.store.read_stats(), worker.metrics
        m.store_hidden_rows = stats.hidden_rows
        m.store_rows, m.store_answers, m.store_resident_rows = stats.rows, stats.answers, stats.resident_rows
        m.store_dirty_rows, m.store_dirty_bytes = stats.dirty_rows, stats.dirty_bytes
        m.store_memory_bytes, m.store_checkpoints = stats.memory_bytes, stats.checkpoints
        ahead_ms = worker.log.clock.ahead_ms
        m.clock_ahead_ms, m.clock_behind_ms = max(0, ahead_ms), max(0, -ahead_ms)
        self._sequencer_load.look()
        worker.log.copy_metrics(m, worker.checks.damaged_groups())
        worker.engines.copy_metrics(m)
        m.store_cold_reads, m.store_evictions = stats.cold_reads, stats.evictions
        m.store_filter_bytes, m.store_filter_builds = stats.filter_bytes, stats.filter_builds
        m.store_filter_skips, m.store_absent_reads = stats.filter_skips, stats.absent_reads
        fetching = worker.store.fetch_stats()
        m.store_fetches, m.store_fetches_outstanding = fetching.fetches, fetching.outstanding
        m.store_blocking_reads = fetching.blocking_reads
