"""Collects a worker's statistics, for INFO and for the node's metrics. Does I/O: the process's resource usage."""

from __future__ import annotations

import os
import resource
from dataclasses import dataclass
from typing import Any

from nodedb_node import __version__
from nodedb_node.clocks.system import now_us
from nodedb_node.multiraft.log import RaftLog
from nodedb_node.native.metrics import CommandRow, read_command_counters
from nodedb_node.native.store import Store
from workers.frontend import live_settings
from workers.frontend.local_admin import LocalAdmin
from workers.frontend.server_info import WorkerStats
from workers.shard.check import IntegrityChecker
from workers.shard.sequencer_load import SequencerLoad
from workers.sidecar.router import Router


@dataclass(kw_only=True)
class Statistics:
    started_us: int
    connections_max: int
    metrics: Any
    store: Store
    log: RaftLog
    local_admin: LocalAdmin
    checks: IntegrityChecker
    engines: Router[Any]

    def __post_init__(self) -> None:
        self._sequencer_load = SequencerLoad(self.metrics)

    def worker_stats(self) -> WorkerStats:
        """Returns this worker's statistics for INFO."""
        m, stats, spent = self.metrics, self.store.read_stats(), resource.getrusage(resource.RUSAGE_SELF)
        with open("/proc/self/statm") as file:
            resident_pages = int(file.read().split()[1])
        followed, settings = self.local_admin.tracking.stats(), self.local_admin.live
        subscribed, watching = self.local_admin.engine.subscriber_and_watcher_counts()
        return WorkerStats(
            pid=os.getpid(),
            uptime_s=(now_us() - self.started_us) // 1_000_000,
            version=__version__,
            clients=m.connections,
            connections_max=self.connections_max,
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
            copied_bytes=m.transactions_copied_bytes,
            page_requests=m.transactions_page_requests,
            cpu_system_us=int(spent.ru_stime * 1e6),
            cpu_user_us=int(spent.ru_utime * 1e6),
            maxmemory_policy=live_settings.format_value(live_settings.POLICY, settings[live_settings.POLICY]),
            data_bytes=self.store.data_bytes(),
            maxmemory=settings[live_settings.MAXMEMORY],
            evicted=m.keys_evicted,
            tracking_clients=followed.clients,
            tracked_keys=followed.keys,
            tracked_items=followed.items,
            tracked_prefixes=followed.prefixes,
            subscribed=subscribed,
            watching=watching,
            expired_fields=m.fields_expired,
            query_limit_closed=m.query_limit_closed,
            output_limit_closed=m.output_limit_closed,
            denied_logins=m.auth_failures,
            denied_commands=m.acl_denied_commands,
            denied_keys=m.acl_denied_keys,
            denied_channels=m.acl_denied_channels,
        )

    def command_stats(self) -> dict[str, CommandRow]:
        """How often clients sent each command to this worker, and how long its runs took."""
        return read_command_counters(self.metrics)

    def publish(self) -> None:
        """Copies the statistics into shared memory, for control to read."""
        stats, m = self.store.read_stats(), self.metrics
        m.store_hidden_rows = stats.hidden_rows
        m.store_rows, m.store_answers, m.store_resident_rows = stats.rows, stats.answers, stats.resident_rows
        m.store_dirty_rows, m.store_dirty_bytes = stats.dirty_rows, stats.dirty_bytes
        m.store_memory_bytes, m.store_checkpoints = stats.memory_bytes, stats.checkpoints
        ahead_ms = self.log.clock.ahead_ms
        m.clock_ahead_ms, m.clock_behind_ms = max(0, ahead_ms), max(0, -ahead_ms)
        m.wal_append_age_us, m.write_copies = self.log.inflight_us(), self.log.guaranteed_follower_copies()
        self._sequencer_load.sample_if_due()
        self.log.copy_metrics(m, self.checks.damaged_groups())
        self.engines.copy_metrics(m)
        m.store_cold_reads, m.store_evictions = stats.cold_reads, stats.evictions
        m.store_filter_bytes, m.store_filter_builds = stats.filter_bytes, stats.filter_builds
        m.store_filter_skips, m.store_absent_reads = stats.filter_skips, stats.absent_reads
        fetching = self.store.fetch_stats()
        m.store_fetches, m.store_fetches_outstanding = fetching.fetches, fetching.outstanding
        m.store_blocking_reads = fetching.blocking_reads
