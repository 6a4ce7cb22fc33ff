"""Tells a stalled disk from a slow one, by comparing it with the disks of the other voters. Pure.

Each heartbeat acknowledgement reports the longest recent write to its sender's log. A leader's disk is stalled only if
a majority without it is much faster, since an election gains nothing otherwise. A peer without a recent report counts
as fast: it may be healthy behind a partition.
"""

from collections.abc import Sequence

from nodedb_node.ids import NodeNumber
from nodedb_node.raft.messages import Micros

FACTOR = 4  # a stalled write has taken this many times as long as the peers' longest
ELECTION_WRITES = 4  # the candidate, and then a voter, each finishes a write and records its vote
PERIOD_US = 5_000_000  # a write is reported for one to two periods
REPORT_US = 2_000_000  # how long a peer's report counts


class DiskLatencies:
    """The latencies of this process's log and of its followers'."""

    def __init__(self, slow_us: Micros) -> None:
        """slow_us: a write up to this age never counts as slow."""
        self.age_us: Micros = 0  # of the unfinished write; 0 if there is none
        self._slow_us = slow_us
        self._longest_us: dict[int, Micros] = {}  # by period
        self._reports: dict[NodeNumber, tuple[Micros, Micros]] = {}  # peer → (arrival, latency)

    @property
    def is_slow(self) -> bool:
        return self.age_us > self._slow_us

    def record_age(self, now_us: Micros, age_us: Micros) -> None:
        period, longest = now_us // PERIOD_US, self._longest_us
        self.age_us = age_us
        self._longest_us = {period - 1: longest.get(period - 1, 0), period: max(age_us, longest.get(period, 0))}

    def own_report_us(self, now_us: Micros) -> Micros:
        """Returns the longest recent write, or 0 if it is too short to change any leader's verdict."""
        period, longest = now_us // PERIOD_US, self._longest_us
        latency_us = max(longest.get(period - 1, 0), longest.get(period, 0))
        return latency_us if FACTOR * latency_us > self._slow_us else 0

    def was_slow(self, now_us: Micros) -> bool:
        return self.own_report_us(now_us) > self._slow_us

    def election_allowance_us(self, now_us: Micros) -> Micros:
        """Returns the time that an election would spend in writes, if all disks were like this one."""
        return ELECTION_WRITES * min(self.own_report_us(now_us), 2 * self._slow_us)

    def record_report(self, now_us: Micros, peer: NodeNumber, latency_us: Micros) -> None:
        self._reports[peer] = now_us, latency_us

    def peer_latency_us(self, now_us: Micros, peer: NodeNumber) -> Micros:
        arrival_us, latency_us = self._reports.get(peer, (0, 0))
        return latency_us if now_us < arrival_us + REPORT_US else 0

    def is_stalled_among(self, now_us: Micros, others: Sequence[NodeNumber]) -> bool:
        """Whether the disk is stalled in comparison with a group's other voters."""
        majority = (len(others) + 1) // 2 + 1
        fastest = sorted(self.peer_latency_us(now_us, peer) for peer in others)[:majority]
        return self.is_slow and bool(fastest) and self.age_us > FACTOR * fastest[-1]
