"""Tracks liveness between two processes. One heartbeat covers all groups that its sender leads and that have a replica
at the receiver (the "set").

Invariant: a heartbeat counts as contact for a group only if the group was in its set, at the group's term, and the
acknowledgement reported no LeaderDoubtReason (a reason not to confirm the leader) about it. A promise not to vote in a
group is never shortened, whatever happens to the set later, unless the peer's process was reaped.

Each version of the set has an epoch number, and heartbeats carry only the changes. Their cost depends on the changes
and doubts, never on the number of groups. core.py knows the groups' members; this file sees only numbers.
"""

from collections import deque
from collections.abc import Callable

from nodedb_node.ids import GroupId, NodeNumber
from nodedb_node.marks import mark
from nodedb_node.multiraft.messages import LaneAck, LaneHeartbeat, LeaderDoubtReason
from nodedb_node.raft.messages import Micros, Term

FORGET_PROMISES = 4  # an unacknowledged heartbeat is forgotten after this many lease periods (promise_us)
LAST_NUMBER = 1 << 62  # after it, all heartbeats of that process generation are stale

Judge = Callable[[GroupId, Term], tuple[LeaderDoubtReason, Term] | None]


class OutboundHeartbeats:
    """The heartbeats to one peer: the set of groups led here, and how much of it the peer has acknowledged."""

    def __init__(self, peer: NodeNumber) -> None:
        self.peer = peer
        self.peer_generation = 0  # the peer's newest known process generation; 0 = none yet
        self.set: dict[GroupId, Term] = {}
        self.acked_sent_us: Micros = 0
        self.waits_us: Micros = 0  # since when heartbeats have gone unanswered; 0 = the newest was answered
        self.silent = False  # unanswered for so long that leaders count the peer as out of contact
        self._since: dict[GroupId, int] = {}  # group → number of the first heartbeat that announced its current term
        # For groups in which the peer no longer accepts this process as leader: the send time of the last heartbeat
        # that it accepted.
        self._kept: dict[GroupId, Micros] = {}
        self._doubts: dict[GroupId, tuple[LeaderDoubtReason, Term]] = {}
        self._number = self._acked_number = 0
        self._epoch = self._acked_epoch = 0
        # Changes to the list of locally led groups that the peer has not acknowledged: group → the list version in
        # which it changed.
        self._changed: dict[GroupId, int] = {}
        # Unacknowledged heartbeats, as (number, send time, how long the peer was asked not to vote for others).
        self._sent: deque[tuple[int, Micros, Micros]] = deque()
        self._sent_epoch = 0  # the version of the list of led groups that the newest heartbeat carried

    @property
    def idle(self) -> bool:
        """Whether no heartbeat is needed: no group led here has a replica at the peer, and the peer knows that."""
        return not self.set and not self._changed

    def put(self, group: GroupId, term: Term) -> None:
        """Adds the group to those that the heartbeats cover: this process leads it in `term`, and the peer has a
        replica."""
        if self.set.get(group) != term:
            self._mark_group_changed(group)
            self.set[group] = term
            self._since[group] = self._number + 1

    def drop(self, group: GroupId) -> None:
        if self.set.pop(group, None) is not None:
            self._mark_group_changed(group)
            del self._since[group]

    def _mark_group_changed(self, group: GroupId) -> None:
        if self._epoch == self._sent_epoch:  # the current version of the list of led groups was sent; start a new one
            self._epoch += 1
        self._changed[group] = self._epoch
        self._kept.pop(group, None)
        self._doubts.pop(group, None)

    def build_heartbeat(
        self, now_us: Micros, sender: NodeNumber, generation: int, promise_us: Micros, wall_ms: int
    ) -> LaneHeartbeat:
        """Returns the next heartbeat, with all changes to the set of groups that the peer has not acknowledged."""
        self._number += 1
        self._sent.append((self._number, now_us, promise_us))
        while self._sent[0][1] < now_us - FORGET_PROMISES * promise_us:
            self._sent.popleft()
        self.waits_us = self.waits_us or now_us
        self._sent_epoch = self._epoch
        groups = sorted(self.set if self._acked_epoch == 0 else self._changed)
        present = tuple((group, self.set[group]) for group in groups if group in self.set)
        absent = tuple(group for group in groups if group not in self.set)
        row = (sender, generation, self._number, self._epoch, self._acked_epoch, promise_us, wall_ms)
        return LaneHeartbeat(*row, present, absent)

    def ack(self, ack: LaneAck) -> list[tuple[GroupId, LeaderDoubtReason, Term]] | None:
        """Processes a heartbeat's acknowledgement; the caller has checked that it is not for an earlier run of this
        process. Returns (group, reason, peer's term) wherever the peer does not accept this process as leader, or None
        if the ack is stale or asks for the full list of led groups."""
        sent_us = self._pop_send_time(ack) if ack.generation >= self.peer_generation else None
        if sent_us is None:
            mark("lane-ack-stale")
            return None
        if ack.generation != self.peer_generation:
            self.peer_generation = ack.generation
        if ack.full:
            mark("lane-set-asked-again")
            self.resend_all_groups()
            return None
        self._save_last_confirmation({group for group, _, _ in ack.doubts})
        self._acked_number, self.acked_sent_us = ack.number, sent_us
        self.waits_us, self.silent = 0 if ack.number == self._number else sent_us, False
        self._acked_epoch = ack.epoch
        self._changed = {group: epoch for group, epoch in self._changed.items() if epoch > ack.epoch}
        # Record the groups in which the peer does not accept this process as leader. Skip a group if the acknowledged
        # heartbeat was sent before the group's current term was announced.
        self._doubts = {g: (doubt, term) for g, doubt, term in ack.doubts if self._since.get(g, 1 << 62) <= ack.number}
        return list(ack.doubts)

    def resend_all_groups(self) -> None:
        """Makes the next heartbeat list the whole set of groups, because the peer restarted or lost track of it."""
        self._acked_epoch = 0
        self._epoch += 1

    def acked_us(self, group: GroupId, term: Term) -> Micros:
        """Send time of the newest acknowledged heartbeat that confirmed the group's leader in `term`, or 0."""
        if self.set.get(group) != term:
            return 0
        if group not in self._doubts and self._since[group] <= self._acked_number:
            return self.acked_sent_us
        return self._kept.get(group, 0)

    def _save_last_confirmation(self, doubted: set[GroupId]) -> None:
        for group in doubted - self._doubts.keys():
            if group in self.set and self._since[group] <= self._acked_number:
                self._kept[group] = self.acked_sent_us

    def _pop_send_time(self, ack: LaneAck) -> Micros | None:
        """Returns the send time of the acknowledged heartbeat, from which the leader's lease is counted, or None if
        that heartbeat is no longer awaited. Forgets older heartbeats. If the peer promised to withhold its vote for
        less time than requested, returns an earlier time, so that the lease ends with the promise."""
        sent = self._sent
        while sent and sent[0][0] < ack.number:
            sent.popleft()
        if not sent or sent[0][0] != ack.number:
            return None
        _, sent_us, promise_us = sent.popleft()
        return sent_us - max(0, promise_us - ack.promise_us)


class InboundHeartbeats:
    """The heartbeats from one peer: the set of groups with a replica here that the peer says it leads."""

    def __init__(self, peer: NodeNumber, fence_us: Micros) -> None:
        self.peer = peer
        # How long a process refuses to vote after a restart. This caps its promises to leaders not to vote for others,
        # so that a restart cannot break one.
        self._fence_us = fence_us
        self.generation = 0
        self.set: dict[GroupId, Term] = {}
        self.heard_us: Micros = 0
        self.lost = True
        self._promise_us: Micros = 0  # until when this process votes for nobody else in groups that the peer leads
        # For groups in which the peer is no longer accepted as leader: when the earlier promise not to vote for another
        # node expires.
        self._promised: dict[GroupId, Micros] = {}
        self._number = self._epoch = 0
        self._doubts: dict[GroupId, tuple[LeaderDoubtReason, Term]] = {}

    def take(
        self, now_us: Micros, beat: LaneHeartbeat, own: tuple[NodeNumber, int, int], judge: Judge
    ) -> tuple[LaneAck | None, list[GroupId], bool]:
        """Processes a heartbeat. Returns (acknowledgement, groups that the peer no longer leads, whether the sender is
        new or has restarted). own: this process's (number, process generation, wall clock in ms)."""
        if beat.generation < self.generation or (beat.generation == self.generation and beat.number <= self._number):
            mark("lane-beat-stale")
            return None, [], False
        left: list[GroupId] = []
        fresh = beat.generation > self.generation
        if fresh:
            left = self.forget()
            self.generation, self._number, self._epoch = beat.generation, 0, 0
        self._number = beat.number
        node, generation, wall_ms = own
        if beat.base > self._epoch:
            mark("lane-base-unknown")
            ack = LaneAck(node, generation, beat.generation, beat.number, self._epoch, True, wall_ms)
            return ack, left, fresh
        left += self._update_led_groups(beat, judge)
        self.heard_us, self.lost = now_us, False
        promise_us = max(0, min(beat.promise_us, self._fence_us))
        self._promise_us = max(self._promise_us, now_us + promise_us)
        self._promised = {group: until_us for group, until_us in self._promised.items() if until_us > now_us}
        doubts = tuple((group, doubt, term) for group, (doubt, term) in sorted(self._doubts.items()))
        answer = (node, generation, beat.generation, beat.number, beat.epoch, False, wall_ms, doubts, promise_us)
        return LaneAck(*answer), left, fresh

    def _update_led_groups(self, beat: LaneHeartbeat, judge: Judge) -> list[GroupId]:
        """Updates from the heartbeat which groups the peer leads. Returns the groups that it no longer leads."""
        self._epoch = beat.epoch
        present = dict(beat.present)
        gone = set(beat.absent) if beat.base else self.set.keys() - present.keys()
        left = sorted(group for group in gone if group in self.set)
        for group in left:
            self._remove_group(group)
        for group, term in present.items():
            if self.set.get(group) != term:
                self._preserve_vote_promise(group)
            self.set[group] = term
            self.recheck_leader(group, judge)
        return left

    def forget(self) -> list[GroupId]:
        """Forgets and returns the groups that the peer led, as it has restarted. Promises not to vote stay in force."""
        left = sorted(self.set)
        for group in left:
            self._remove_group(group)
        return left

    def release_promises(self) -> dict[GroupId, Term]:
        """Ends all promises to the peer, whose process was reaped. Returns the groups that it led, with their terms."""
        led = dict(sorted(self.set.items()))
        self.forget()
        self.lost, self._promise_us, self._promised = True, 0, {}
        self._number = LAST_NUMBER
        return led

    def recheck_leader(self, group: GroupId, judge: Judge) -> None:
        """Re-evaluates whether heartbeat acknowledgements may confirm the peer as the group's leader. Call it when the
        local replica's state or the peer's announced term changes. `judge` returns the reason to refuse, or None."""
        if group not in self.set:
            return
        doubt = judge(group, self.set[group])
        if doubt is None:
            self._doubts.pop(group, None)
        else:
            self._preserve_vote_promise(group)
            self._doubts[group] = doubt

    def last_leader_contact_us(self, group: GroupId, term: Term) -> Micros:
        """Returns when the peer's newest heartbeat arrived, or 0 unless it is accepted as group leader in `term`."""
        return self.heard_us if self._is_confirmed_leader(group) and self.set[group] == term else 0

    def promised_us(self, group: GroupId) -> Micros:
        """Returns the time until which this process has promised the peer not to vote for another node in the group."""
        kept = self._promised.get(group, 0)
        return max(kept, self._promise_us) if self._is_confirmed_leader(group) else kept

    def _is_confirmed_leader(self, group: GroupId) -> bool:
        return group in self.set and group not in self._doubts

    def _preserve_vote_promise(self, group: GroupId) -> None:
        if self._is_confirmed_leader(group):
            self._promised[group] = max(self._promised.get(group, 0), self._promise_us)

    def _remove_group(self, group: GroupId) -> None:
        self._preserve_vote_promise(group)
        self._doubts.pop(group, None)
        del self.set[group]
