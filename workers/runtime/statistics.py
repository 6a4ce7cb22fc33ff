"""Collects a worker's statistics, for INFO and for the node's metrics. Does I/O: the processes' resource usage."""

from __future__ import annotations

import os
import resource
from collections import deque
from dataclasses import dataclass
from typing import Any

from nodedb_node import __version__
from nodedb_node.clocks.system import now_us
from nodedb_node.multiraft.log import RaftLog
from nodedb_node.native.metrics import CommandRow, read_command_counters
from nodedb_node.native.shm import SharedMemory
from nodedb_node.native.store import Store
from nodedb_node.system import read_text
from workers.frontend import live_settings
from workers.frontend.local_admin import LocalAdmin
from workers.frontend.server_info import WorkerStats
from workers.shard.check import IntegrityChecker
from workers.shard.sequencer_load import SequencerLoad
from workers.sidecar.router import Router

COUNTERS = {  # the fields of WorkerStats that CONFIG RESETSTAT resets, with those of nd_metrics
    "commands": "commands",
    "connections_accepted": "connections_accepted",
    "connections_refused": "protected_refusals",
    "bytes_in": "bytes_in",
    "bytes_out": "bytes_out",
    "expired": "store_expired",
    "evicted": "keys_evicted",
    "errors": "errors",
    "hits": "keyspace_hits",
    "misses": "keyspace_misses",
    "copied_bytes": "transactions_copied_bytes",
    "page_requests": "transactions_page_requests",
    "expired_fields": "fields_expired",
    "query_limit_closed": "query_limit_closed",
    "output_limit_closed": "output_limit_closed",
    "denied_logins": "auth_failures",
    "denied_commands": "acl_denied_commands",
    "denied_keys": "acl_denied_keys",
    "denied_channels": "acl_denied_channels",
}
RATE_US = 1_500_000  # INFO's rates cover about this time, as in Redis
TICK_US = 1_000_000 // os.sysconf("SC_CLK_TCK")


def _resource_usage(pid: int) -> tuple[int, int, int]:
    """Returns a process's user and system time in µs and its resident bytes, or zeros if it has died."""
    if not (fields := (read_text(f"/proc/{pid}/stat") or "").rpartition(")")[2].split()):
        return 0, 0, 0
    return int(fields[11]) * TICK_US, int(fields[12]) * TICK_US, int(fields[21]) * resource.getpagesize()


@dataclass(kw_only=True)
class Statistics:
    started_us: int
    connections_max: int
    metrics: Any
    shm: SharedMemory
    store: Store
    log: RaftLog
    local_admin: LocalAdmin
    checks: IntegrityChecker
    engines: Router[Any]

    def __post_init__(self) -> None:
        self._sequencer_load = SequencerLoad(self.metrics)
        m = self.metrics
        m.connections = m.info.subscribed = m.info.watching = m.info.tracked_prefixes = 0  # the predecessor's clients
        self._totals = deque[tuple[int, int, int, int]]()  # the time, the commands, and the bytes in and out

    def worker_stats(self, worker: int) -> WorkerStats:
        """Returns any worker's statistics for INFO, from shared memory."""
        m, pid, settings = self.shm.metrics(worker + 1), self.shm.info(worker + 1).pid, self.local_admin.live
        info, (user_us, system_us, resident_bytes) = m.info, _resource_usage(pid)
        at_reset = list(info.at_reset)  # first, so that a concurrent reset makes no difference negative
        return WorkerStats(
            pid=pid,
            uptime_s=(now_us() - self.started_us) // 1_000_000,
            version=__version__,
            clients=m.connections,
            connections_max=self.connections_max,
            blocked=m.clients_blocked,
            memory_bytes=info.memory_bytes,
            resident_bytes=resident_bytes,
            changed_rows=info.dirty_rows,
            cpu_system_us=system_us,
            cpu_user_us=user_us,
            maxmemory_policy=live_settings.format_value(live_settings.POLICY, settings[live_settings.POLICY]),
            data_bytes=info.data_bytes,
            maxmemory=settings[live_settings.MAXMEMORY],
            tracking_clients=info.tracking_clients,
            tracked_keys=info.tracked_keys,
            tracked_items=info.tracked_items,
            tracked_prefixes=info.tracked_prefixes,
            subscribed=info.subscribed,
            watching=info.watching,
            memory_peak_bytes=max(info.memory_peak_bytes, info.memory_bytes),
            commands_per_second=info.commands_per_second,
            bytes_in_per_second=info.bytes_in_per_second,
            bytes_out_per_second=info.bytes_out_per_second,
            waiting=sum(m.waits.connections),
            channels=info.topics[0],
            patterns=info.topics[1],
            shard_channels=info.topics[2],
            **{name: getattr(m, field) - at_reset[at] for at, (name, field) in enumerate(COUNTERS.items())},
        )

    def reset_counters(self) -> None:
        """Makes this worker's counters in INFO begin at 0."""
        for at, field in enumerate(COUNTERS.values()):
            self.metrics.info.at_reset[at] = getattr(self.metrics, field)
        for row in self.metrics.info.errors:
            row.count = 0

    def _publish_rates(self) -> None:
        m, totals = self.metrics, self._totals
        totals.append((now_us(), m.commands, m.bytes_in, m.bytes_out))
        while len(totals) > 2 and totals[-1][0] - totals[0][0] > RATE_US:
            totals.popleft()
        elapsed_us, *counts = (new - old for new, old in zip(totals[-1], totals[0], strict=True))
        rates = (count * 1_000_000 // max(1, elapsed_us) for count in counts)
        m.info.commands_per_second, m.info.bytes_in_per_second, m.info.bytes_out_per_second = rates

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
        self._publish_rates()
        self.log.copy_metrics(m, self.checks.damaged_groups())
        self.engines.copy_metrics(m)
        m.store_cold_reads, m.store_evictions = stats.cold_reads, stats.evictions
        m.store_filter_bytes, m.store_filter_builds = stats.filter_bytes, stats.filter_builds
        m.store_filter_skips, m.store_absent_reads = stats.filter_skips, stats.absent_reads
        fetching = self.store.fetch_stats()
        m.store_fetches, m.store_fetches_outstanding = fetching.fetches, fetching.outstanding
        m.store_blocking_reads = fetching.blocking_reads
