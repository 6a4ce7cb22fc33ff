"""One replica of one group: its public methods, its message dispatch and its invariants.

    message            handler                              sender
    RequestVote        election.on_request_vote             election.send_request_votes
    VoteResponse       election.on_vote_response            election.send_vote_response
    AppendEntries      following.on_append_entries          replication.send_append
    AppendResponse     replication.on_append_response       following._send_response
    TimeoutNow         election.on_timeout_now              leadership.send_timeout_now
    InstallSnapshot    snapshot.on_install_snapshot         snapshot.offer_snapshot
    SnapshotResponse   snapshot.on_snapshot_response        snapshot.send_response

Invariant: check_invariants holds between any two calls. The caller supplies the time, and reports durability through
`persisted`. A halted replica ignores all input, and outputs only the event that gives the reason.
"""

from collections.abc import Callable, Container
from typing import Any

from nodedb_node.ids import NodeNumber
from nodedb_node.raft import (
    commit,
    election,
    leadership,
    membership,
    proposals,
    quarantine,
    reads,
    replication,
    roles,
    snapshot,
)
from nodedb_node.raft.following import on_append_entries
from nodedb_node.raft.messages import (
    CANDIDATE,
    FOLLOWER,
    LEADER,
    NOBODY,
    PRE_CANDIDATE,
    TERM_MAX,
    AppendEntries,
    AppendResponse,
    ConfigChange,
    Configuration,
    Contacts,
    GroupConfig,
    InstallSnapshot,
    LogIndex,
    Message,
    Micros,
    Position,
    Ready,
    Refusal,
    RequestVote,
    Restored,
    Rng,
    SnapshotResponse,
    Term,
    TimeoutNow,
    VoteResponse,
)
from nodedb_node.raft.quorum import INFINITY
from nodedb_node.raft.state import NEVER, State

HANDLERS: dict[type, Callable[[Any, Micros, Any], None]] = {
    AppendEntries: on_append_entries,
    AppendResponse: replication.on_append_response,
    RequestVote: election.on_request_vote,
    VoteResponse: election.on_vote_response,
    TimeoutNow: election.on_timeout_now,
    InstallSnapshot: snapshot.on_install_snapshot,
    SnapshotResponse: snapshot.on_snapshot_response,
}


class Raft(State):
    """The methods that the owner calls. It reads the status (role, term, leader, commit and so on) from the fields."""

    __slots__ = ()

    def __init__(self, config: GroupConfig, restored: Restored, contacts: Contacts, rng: Rng, now_us: Micros) -> None:
        super().__init__(config, restored, contacts, rng, now_us)
        membership.recompute_members(self)
        if not self.halted:
            membership.detect_own_removal(self)  # the previous process may have died before it wrote the tombstone
        if membership.is_sole_voter(self) and self.uncommitted_config == INFINITY and not restored.owing:
            # A sole voter has promised nothing, once its configuration is committed and the former leader has stepped
            # down.
            self.fence_us = 0
            self.election_us = now_us
        elif not self.removed:
            roles.arm_election_timer(self, now_us)

    # ---- messages and time ----

    def step(self, now_us: Micros, message: Message) -> None:
        """Handles one message. A stale, misaddressed or malformed one is dropped and counted."""
        self.now_us = now_us
        if self.halted:
            return
        handler, sender = HANDLERS.get(type(message)), message.sender
        if handler is None or message.receiver != self.node or message.receiver_replica != self.replica:
            self.drop("raft-drop-foreign")
        elif sender == self.node or sender <= NOBODY:
            self.drop("raft-drop-from-nobody")
        elif self.members.get(sender, message.sender_replica) > message.sender_replica:
            self.drop("raft-drop-replaced-replica")
        elif message.term > TERM_MAX:
            self.drop("raft-drop-term-without-next")
        else:
            handler(self, now_us, message)

    def tick(self, now_us: Micros) -> None:
        """Handles the deadlines that have passed."""
        self.now_us = now_us
        if self.halted:
            return
        if self._election_deadline_us() <= now_us:
            election.on_election_timeout(self, now_us)
        if self.quorum_us <= now_us:
            election.on_quorum_timeout(self, now_us)
        if self.transfer_us + self.disk_allowance_us <= now_us:
            leadership.on_transfer_timeout(self)
            if self.lease_dropped:
                election.campaign_again(self, now_us)
        if self.retry_us <= now_us:
            replication.on_retry_timeout(self, now_us)

    def next_deadline_us(self) -> Micros | None:
        """Returns when `tick` must be called next, or None if no timer is running."""
        if self.halted:
            return None
        if self.role is LEADER:
            deadline_us = self.quorum_us if self.quorum_us < self.retry_us else self.retry_us
            if self.transfer_us < deadline_us:
                deadline_us = min(deadline_us, self.transfer_us + self.disk_allowance_us)
        else:
            deadline_us = self._election_deadline_us()
        return None if deadline_us >= NEVER else deadline_us

    def _election_deadline_us(self) -> Micros:
        """An election under way gets the allowance for slow disks. The loss of a leader is noticed without it."""
        has_voted = self.leader == NOBODY and self.vote not in (NOBODY, self.node)
        return self.election_us + (self.disk_allowance_us if has_voted or self.role is not FOLLOWER else 0)

    # ---- requests from the owner ----

    def propose(self, now_us: Micros, size_bytes: int, data: Any = None) -> Position | Refusal:
        """Appends one entry, and returns its (index, term). The proposal has succeeded if that index commits with that
        term."""
        self.now_us = now_us
        return proposals.propose(self, now_us, size_bytes, data)

    def propose_config(
        self, now_us: Micros, change: ConfigChange, stalled: Container[NodeNumber] = ()
    ) -> Position | Refusal:
        """Starts a membership change. It is complete when an event reports a committed configuration that is not
        joint. stalled: the members that answer heartbeats although their disks hang."""
        self.now_us = now_us
        return proposals.propose_config(self, now_us, change, stalled)

    def transfer(self, now_us: Micros, to: NodeNumber) -> Refusal | None:
        self.now_us = now_us
        return leadership.transfer(self, now_us, to)

    def lease_valid(self, now_us: Micros) -> bool:
        return reads.lease_valid(self, now_us)

    def lease_until_us(self, now_us: Micros) -> Micros:
        return reads.lease_until_us(self, now_us)

    def campaign(self, now_us: Micros) -> Refusal | None:
        self.now_us = now_us
        return election.campaign(self, now_us)

    def quarantine_now(self, now_us: Micros, why: str) -> None:
        """Enters quarantine because the owner has found damage in acknowledged data."""
        self.now_us = now_us
        quarantine.enter(self, now_us, why)

    def resign(self, now_us: Micros) -> None:
        """Steps down because the owner cannot do a leader's work, unless there is no other voter."""
        self.now_us = now_us
        if self.role is LEADER and not membership.is_sole_voter(self):
            roles.become_follower(self, now_us, self.term, NOBODY)

    def retire(self, now_us: Micros) -> None:
        """Reports that this replica was removed, which the owner has learned in another way."""
        self.now_us = now_us
        if self.role is not FOLLOWER:
            roles.become_follower(self, now_us, self.term, NOBODY)
        membership.become_removed(self, self.commit)

    def halt(self, why: str) -> None:
        """Halts and steps down. Otherwise the lanes' heartbeats would keep the others from electing a working
        leader."""
        super().halt(why)
        if self.role is LEADER:
            roles.become_follower(self, self.now_us, self.term, NOBODY)

    def raise_bound(self, bound: int) -> None:
        """Records the latest time that the owner used to expire keys. Votes carry it, so that time never goes back
        under a new leader."""
        self.bound = max(self.bound, bound)

    # ---- peers ----

    def lane_up(self, now_us: Micros, peer: NodeNumber) -> None:
        """Reports that the lane to a peer has connected. Call it in any role."""
        self.now_us = now_us
        if not self.halted:
            election.on_lane_up(self, now_us, peer)

    def lane_lost(self, now_us: Micros, peer: NodeNumber, rank: int = 0) -> None:
        """Reports that heartbeats with a peer no longer cover this group: the lane died, the peer restarted, or the
        group left the lane's set. Call it in any role. `rank` (0, 1, …) staggers the elections of one lane's groups."""
        self.now_us = now_us
        assert rank >= 0
        if not self.halted:
            election.on_lane_lost(self, now_us, peer, rank)

    def leader_exited(self, now_us: Micros, term: Term, rank: int = 0) -> None:
        """Reports that the process which led this term was reaped. A lost connection is no proof of that."""
        self.now_us = now_us
        if not self.halted:
            election.on_leader_exited(self, now_us, term, rank)

    def lane_exception(self, now_us: Micros, peer: NodeNumber, term: Term) -> None:
        """Reports that a peer acknowledged a heartbeat except for this group, which it does not host (term 0), has at
        another term, or has in quarantine. A higher term deposes the leader. Otherwise the peer has missed appends, and
        is probed."""
        self.now_us = now_us
        if self.halted:
            return
        if term > TERM_MAX:
            self.drop("raft-drop-term-without-next")
        elif term > self.term:
            roles.become_follower(self, now_us, term, NOBODY)
        elif self.role is LEADER and peer in self.peers and not self.peers[peer].inflight:
            replication.resume_sending_to_follower(self, now_us, self.peers[peer])

    def unreachable(self, peer: NodeNumber) -> None:
        """Reports that the lane to a follower is down. Nothing is sent to it until it is reachable, restarts or
        responds."""
        progress = self.peers.get(peer)
        if progress is not None:
            replication.pause_sending_to_follower(self, progress)

    def reachable(self, now_us: Micros, peer: NodeNumber) -> None:
        """Reports that the lane to a follower is up again, to the same process as before."""
        self.now_us = now_us
        progress = self.peers.get(peer)
        if progress is not None:
            replication.resume_sending_to_follower(self, now_us, progress)

    def peer_restarted(self, now_us: Micros, peer: NodeNumber) -> None:
        """Reports that a peer has restarted, which voids its earlier responses and the appends in flight."""
        self.now_us = now_us
        if self.role in (CANDIDATE, PRE_CANDIDATE) and peer != self.node:
            self.votes.pop(peer, None)  # it may have forgotten its vote, and asking again is cheap
        progress = self.peers.get(peer)
        if progress is not None:
            progress.restart(now_us)
            replication.probe_before_snapshot(self, now_us, progress)
            progress.reachable = True
            self.sends_due = self.changed = True

    # ---- durability, state machine, snapshots ----

    def persisted(self, now_us: Micros, number: int) -> None:
        """Reports that the records of Ready `number`, and of all earlier ones, are durable."""
        self.now_us = now_us
        assert number <= self.number, "a Ready that was never taken"
        self.saved = number
        if self.role is CANDIDATE and not self.halted:
            election.count_votes(self, now_us)
        pending, durable = self.pending, self.durable
        while pending and pending[0][0] <= number:
            durable = pending.popleft()[1]
        if durable <= self.durable or self.halted:
            return
        self.durable = durable
        self.changed = self.changed or durable > self.delivered
        if self.role is LEADER and durable > self.commit:
            self.commit_due = self.changed = True

    def applied_to(self, index: LogIndex) -> None:
        """Reports that the state machine has applied all entries up to `index`. A lower index is ignored."""
        assert index <= self.delivered, "applied what was not delivered"
        self.applied = max(self.applied, index)

    def compacted(self, index: LogIndex) -> None:
        """Reports that a durable checkpoint covers the entries up to `index`, which are then forgotten."""
        assert index <= self.applied, "a checkpoint of what is not applied"
        if index > self.log.mark_index:
            self.log.compact(index)
            membership.compact_configurations(self, index)

    def is_alone(self) -> bool:
        """Whether this replica is the only member, leads, and has no pending work. The owner may then append entries
        without Raft."""
        if self.role is not LEADER or len(self.members) != 1 or self.send_list or not self.voter_self:
            return False
        busy = self.changed or self.transfer_to != NOBODY
        return not (busy or self.halted) and self.committed_in_term and self.delivered == self.log.last_index

    def settle(self, index: LogIndex) -> None:
        """Reports that the owner has itself appended, synced and applied entries of this term up to `index`. They count
        as compacted, so a later member gets them in a snapshot."""
        assert self.is_alone() and index >= self.log.last_index
        if index > self.log.last_index:
            self.log.reset(index, self.term)
            self.durable = self.commit = self.delivered = self.applied = index
            membership.compact_configurations(self, index)

    def retained_index(self, now_us: Micros) -> LogIndex:
        """Returns the index after which a voter or learner still needs the leader's entries."""
        self.now_us = now_us
        return replication.max_compactable_index(self)

    def configuration_at(self, index: LogIndex) -> tuple[LogIndex, Configuration]:
        """Returns the configuration in force at an index that is not compacted, with the index of its entry. A
        checkpoint must store it."""
        assert self.log.mark_index <= index <= self.log.last_index
        return membership.configuration_at_index(self, index)

    def offer_snapshot(
        self, now_us: Micros, peer: NodeNumber, index: LogIndex, term: Term, transfer: int = 0
    ) -> Refusal | None:
        self.now_us = now_us
        return snapshot.offer_snapshot(self, now_us, peer, index, term, transfer)

    def snapshot_failed(self, now_us: Micros, peer: NodeNumber) -> None:
        self.now_us = now_us
        snapshot.snapshot_failed(self, now_us, peer)

    def snapshot_installed(self, now_us: Micros, offer: InstallSnapshot) -> None:
        self.now_us = now_us
        snapshot.snapshot_installed(self, now_us, offer)

    def snapshot_refused(self, now_us: Micros, offer: InstallSnapshot) -> None:
        self.now_us = now_us
        snapshot.snapshot_refused(self, offer)

    # ---- outputs ----

    def take_ready(self) -> Ready | None:
        """Returns the collected outputs, or None. It first advances the commit index and builds the appends."""
        if not self.changed:
            return None
        if self.commit_due and not self.halted:
            commit.maybe_commit(self, self.now_us)  # once per turn, however many responses arrived
        if self.sends_due and not self.halted:
            replication.send_appends(self)
        committed = None
        target = self.commit if self.commit < self.durable else self.durable
        if target > self.delivered and not self.halted:
            committed = (self.delivered + 1, target)
            self.delivered = target
        self.changed = False
        if not (committed or self.free or self.records or self.after or self._has_notices()):
            return None
        number = self.number + 1
        if self.unsaved:
            self.unsaved = False
            self.pending.append((number, self.log.last_index))
        ready = Ready(
            number,
            self.records,
            self.after,
            self.free,
            committed,
            self.snapshots,
            self.events,
        )
        self.number = number
        self.records, self.after, self.free = [], [], []
        self._clear_notices()
        return ready

    def _has_notices(self) -> bool:
        return bool(self.snapshots or self.events)

    def _clear_notices(self) -> None:
        """Allocates new lists only for those that were used, because most turns have no events or snapshots."""
        if self.snapshots:
            self.snapshots = []
        if self.events:
            self.events = []

    # ---- invariants ----

    def check_invariants(self) -> None:
        """Asserts what must hold between two calls. The tests and the simulator call it after every step."""
        self.log.check_invariants()
        assert self.log.mark_index <= self.applied <= self.delivered <= self.commit <= self.log.last_index
        assert self.delivered <= self.durable <= self.log.last_index
        assert self.log.last_term <= self.term
        if self.pending:
            numbers = [number for number, _ in self.pending]
            assert numbers == sorted(set(numbers))
            assert all(self.durable <= last <= self.log.last_index for _, last in self.pending)
        self._check_configurations()
        if self.quarantine:
            assert self.role is FOLLOWER, "a replica in quarantine neither leads nor campaigns"
        _CHECKS[self.role](self)

    def _check_configurations(self) -> None:
        newest = self.configs[-1][0]
        assert newest <= self.log.last_index and self.uncommitted_config in (INFINITY, newest)
        if len(self.configs) > 1:
            indexes = [index for index, _ in self.configs]
            assert indexes == sorted(set(indexes))
            assert indexes[0] <= self.log.mark_index or indexes[0] <= self.commit
        assert self.halted or (self.uncommitted_config == INFINITY) == (newest <= self.commit)

    def _check_not_leading(self) -> None:
        assert self.leader != self.node
        assert not self.peers and not self.voter_peers and not self.releases
        assert self.transfer_to == NOBODY
        assert self.quorum_us == self.retry_us == self.transfer_us == NEVER
        assert self.removed or self.election_us != NEVER or self.leader != NOBODY, "nobody would ever campaign"

    def _check_follower(self) -> None:
        self._check_not_leading()

    def _check_candidate(self) -> None:
        self._check_not_leading()
        assert self.leader == NOBODY and self.votes.get(self.node) is True
        if self.role is CANDIDATE:
            assert self.vote == self.node

    def _check_leader(self) -> None:
        assert self.leader == self.node and self.vote == self.node
        assert self.noop_index <= self.log.last_index or self.halted
        assert self.committed_in_term == (self.commit >= self.noop_index)
        assert self.election_us == NEVER
        configuration = self.configs[-1][1]
        assert {member.node for member in configuration.voters} - {self.node} == {p.node for p in self.voter_peers}
        for peer in self.send_list:
            peer.check_invariants()
            assert self.peers[peer.node] is peer
            assert peer.match <= self.log.last_index and peer.next <= self.log.last_index + 1
            assert len(peer.inflight) <= self.config.inflight_messages_max
            if peer.inflight and peer.reachable:
                assert self.retry_us != NEVER, "a lost append would never be noticed"


_CHECKS = {
    FOLLOWER: Raft._check_follower,
    PRE_CANDIDATE: Raft._check_candidate,
    CANDIDATE: Raft._check_candidate,
    LEADER: Raft._check_leader,
}
