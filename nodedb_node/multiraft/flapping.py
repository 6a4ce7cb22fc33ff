"""Finds the peers that fail again and again. Each failure of a leader pauses clients, so they wait before they lead.

A peer fails when it is silent for an election timeout, or is reaped. Its first failure costs it nothing. Another within
RELAPSE_US starts a wait, which counts from its return and doubles with each further one. An orderly exit is no failure,
and neither is a silence of all peers, whose likely cause is this process. Pure.
"""

from collections.abc import Mapping

from nodedb_node.ids import NodeNumber
from nodedb_node.raft.messages import Micros

RELAPSE_US = 600_000_000  # counted from the end of the wait
WAIT_FACTOR_MAX = 16


class FlapDetector:
    def __init__(self, first_wait_us: Micros, failed_us: Micros) -> None:
        """first_wait_us: 0 lets no peer wait. failed_us: a silence of this length is a failure."""
        self._first_wait_us, self._failed_us = first_wait_us, failed_us
        self._watched: set[NodeNumber] = set()  # peers that have responded since their last failure
        self._leaving: set[NodeNumber] = set()
        self._absences: dict[NodeNumber, tuple[Micros, Micros]] = {}  # peer → (end of its last failure, its wait)
        self._failing: set[NodeNumber] = set()
        self._news: dict[NodeNumber, Micros] = {}

    def update(self, now_us: Micros, silences_us: Mapping[NodeNumber, Micros]) -> None:
        """Takes the time for which each peer has been silent. Call it several times a second."""
        responsive = {peer for peer, silence_us in silences_us.items() if silence_us < self._failed_us // 2}
        for peer in self._failing:
            self._absences[peer] = now_us, self._absences[peer][1]
        self._failing -= responsive
        self._watched = self._watched | (responsive - self._leaving) if responsive else set()
        for peer in [peer for peer in self._watched if silences_us[peer] >= self._failed_us]:
            self.on_failure(now_us, peer)

    def on_failure(self, now_us: Micros, peer: NodeNumber) -> None:
        """Counts a failure, unless it was counted already."""
        if peer not in self._watched:
            return
        self._watched.remove(peer)
        self._failing.add(peer)
        wait_us = 0
        if (last := self._absences.get(peer)) and now_us < sum(last) + RELAPSE_US:
            wait_us = min(max(2 * last[1], self._first_wait_us), WAIT_FACTOR_MAX * self._first_wait_us)
        self._absences[peer] = now_us, wait_us
        if wait_us:
            self._news[peer] = wait_us

    def on_leaving(self, peer: NodeNumber) -> None:
        """Notes that the peer has announced its exit."""
        self._leaving.add(peer)
        self._watched.discard(peer)

    def on_restart(self, peer: NodeNumber) -> None:
        self._leaving.discard(peer)

    def must_wait(self, now_us: Micros, peer: NodeNumber) -> bool:
        returned_us, wait_us = self._absences.get(peer, (0, 0))
        return wait_us > 0 and now_us < returned_us + wait_us

    def take_new_waits(self) -> dict[NodeNumber, Micros]:
        """Returns the waits that have begun or grown since the last call, by peer."""
        news, self._news = self._news, {}
        return news
