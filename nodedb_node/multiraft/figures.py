"""Publishes a worker's log metrics in the node's shared memory: appends, groups and lagging members."""

from collections.abc import Mapping, Sequence
from typing import Any

from nodedb_node._native import ffi
from nodedb_node.ids import GroupId, NodeNumber
from nodedb_node.multiraft.core import MultiRaft
from nodedb_node.multiraft.messages import StallReason
from nodedb_node.multiraft.replicas import Replicas
from nodedb_node.multiraft.service import LeaderTracker
from nodedb_node.native.walio import BACKENDS, IoStats

GROUPS = 64  # most groups whose metrics one call of publish() updates, to bound its cost


class LogMetrics:
    """The metrics of one worker's log."""

    def __init__(self, multi: MultiRaft, groups: Sequence[GroupId], service: LeaderTracker, replicas: Replicas) -> None:
        self._replicas = replicas
        self._multi, self._groups, self._service = multi, groups, service
        self._newest = 0  # the group whose metrics were copied last
        self._calls = 0
        # For each group led here: each member's lag when the group's metrics were last copied.
        self._lags: dict[GroupId, dict[NodeNumber, int]] = {}

    def publish(self, metrics: Any, stats: IoStats, closed_bytes: int, halted: Mapping[GroupId, str]) -> None:
        """Copies the metrics into an nd_metrics. Raft must have been told of all durable entries."""
        metrics.wal_appends, metrics.wal_bytes = stats.appends, stats.bytes
        metrics.wal_backend = BACKENDS[stats.backend]
        metrics.wal_segments = stats.segments
        metrics.wal_segment_bytes = closed_bytes + stats.segment_bytes
        metrics.nospace = stats.nospace
        self._publish_groups(metrics.groups, halted)
        self._publish_follower_lag(metrics.members)
        for row, (group, why) in zip(metrics.halts, halted.items(), strict=False):
            text = why.encode()[: ffi.sizeof(row.why) - 1] + b"\0"
            ffi.memmove(row.why, text, len(text))
            row.group, row.held = group, 1
        for number in range(len(halted), len(metrics.halts)):
            metrics.halts[number].held = 0

    def _publish_groups(self, rows: Any, halted: Mapping[GroupId, str]) -> None:
        for group in self._next_groups_to_publish():
            found = self._multi.status(group)
            row = rows[found.group]
            row.role, row.reason = found.role, StallReason.HALTED if found.group in halted else found.reason
            row.term, row.leader = self._service.leader_of(found.group)
            row.commit, row.applied, row.last = found.commit, found.applied, found.last
            row.spare = 0 if found.spare is None else found.spare + 1
            row.held, row.state = 1, self._replicas.state(group)
            self._lags[found.group] = found.lag

    def _next_groups_to_publish(self) -> list[GroupId]:
        """Returns the groups whose metrics to publish next, round robin. A group without a local replica is included
        when its state may have changed, and otherwise rarely."""
        service, count = self._service, len(self._groups)
        self._calls += 1
        absent = service.absent - {self._groups[self._calls % count]} if count else set()
        found = []
        for _ in range(count):
            self._newest = (self._newest + 1) % count
            if self._groups[self._newest] not in absent:
                found.append(self._groups[self._newest])
                if len(found) == GROUPS:
                    break
        changed, service.absent_changed = service.absent_changed & absent, set()
        return [*found, *changed]

    def _publish_follower_lag(self, rows: Any) -> None:
        """Publishes one row for each follower: its lag in the locally led groups. A row of zeros ends the list."""
        behind: dict[NodeNumber, list[int]] = {}
        for lags in self._lags.values():
            for member, entries in lags.items():
                behind.setdefault(member, []).append(entries)
        found = [(int(member), len(lacking), max(lacking)) for member, lacking in sorted(behind.items())]
        for row, values in zip(rows, [*found, (0, 0, 0)], strict=False):
            row.member, row.groups, row.behind = values
