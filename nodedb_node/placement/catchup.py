"""Tracks whether a started node's replicas have caught up with their leaders. Pure.

A replica has caught up when it has applied, within ROUND_S, what its leader had committed. It stays caught up until a
worker starts again, so neither load nor the loss of another node makes this node unready. Only reports are compared, so
the leader may run an older version.
"""

from __future__ import annotations

from collections.abc import Container, Mapping

from nodedb_node.multiraft.messages import REASON_TEXT, StallReason
from nodedb_node.rpc.reports import NodeReport, ReplicaReport

ROUND_S = 5.0
NOTICED_S = 2.0  # if the leader has no spare voter after this long, another node is the cause


class CatchUpTracker:
    """The groups in which this node may be behind. Times are seconds of a monotonic clock."""

    def __init__(self, own: int, groups: set[int]) -> None:
        self._own, self.behind = own, set(groups)
        self._rounds: dict[int, tuple[int, float]] = {}  # by group: the index to reach, and when it was set

    def update_from_reports(self, reports: Mapping[int, NodeReport], planned: Container[int], now_s: float) -> None:
        """Removes the groups that have caught up from `behind`. `reports` has fresh reports of this node and the
        leaders, by node number. `planned` has the groups that need this node even before it votes."""
        own = {replica.group: replica for replica in reports[self._own].replicas}
        for node, report in reports.items():
            states = report.holdings.groups if report.holdings else []
            voters = {state.group: (*state.voters, *state.outgoing) for state in states if state.leads}
            for leader in report.replicas:
                if leader.role != "leader" or leader.group not in self.behind:
                    continue
                needed = node != self._own and (leader.group in planned or self._own in voters.get(leader.group, ()))
                if not needed or self._has_caught_up(own.get(leader.group), leader, now_s):
                    self.behind.discard(leader.group)

    def _has_caught_up(self, own: ReplicaReport | None, leader: ReplicaReport, now_s: float) -> bool:
        if own is None or own.reason == REASON_TEXT[StallReason.QUARANTINED]:
            return False
        if own.reason.startswith("halted"):
            return True  # a halted replica never catches up; another check reports it
        index, since_s = self._rounds.setdefault(own.group, (leader.commit, now_s))
        if now_s > since_s + ROUND_S:
            index, since_s = self._rounds[own.group] = leader.commit, now_s
        return own.applied >= index and (leader.can_lose != 0 or now_s >= since_s + NOTICED_S)
