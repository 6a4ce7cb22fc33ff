"""Runs all Raft groups of one process. Pure: it takes messages, times and completions, and returns a RaftOutput, which
holds the groups' log records to write, messages to send and commits to apply.

However many groups were active, a RaftOutput sends each peer at most one frame immediately and one when its records are
durable. The log writes all waiting outputs in one append, and idle groups are not visited.

Invariants: a message that depends on a group's records is sent only in the `after` of the RaftOutput that holds those
records. Groups are served in the order in which they became busy, at most groups_per_turn at a time, and heartbeats go
out first.

nodedb_node.raft has the rules for one group, and lanes.py those for liveness. A `peer` is a remote worker's
cluster-wide number, whereas Raft uses member numbers; names.py translates. In a worker, the caller is log.py.
"""

from collections import deque
from collections.abc import Container, Iterable, KeysView, Mapping, Sequence
from heapq import heappop, heappush
from typing import Any

import msgspec

from nodedb_node._native import ffi, lib
from nodedb_node.clocks.cluster import ClusterClock
from nodedb_node.ids import GroupId, NodeNumber
from nodedb_node.marks import mark
from nodedb_node.multiraft.disks import DiskLatencies
from nodedb_node.multiraft.fast_path import FastPath, RaftStates, Turns
from nodedb_node.multiraft.flapping import FlapDetector
from nodedb_node.multiraft.lanes import InboundHeartbeats, OutboundHeartbeats
from nodedb_node.multiraft.messages import (
    GroupRecord,
    GroupStatus,
    LaneAck,
    LaneHeartbeat,
    LaneMessage,
    LeaderDoubtReason,
    RaftOutput,
    StallReason,
)
from nodedb_node.multiraft.names import MemberMap
from nodedb_node.multiraft.snapshot import messages as snapshot
from nodedb_node.multiraft.snapshot.limits import SnapshotLimits
from nodedb_node.multiraft.snapshot.transfers import TransferManager
from nodedb_node.multiraft.snapshot.work import Work
from nodedb_node.raft.core import Raft
from nodedb_node.raft.messages import (
    NOBODY,
    ConfigChange,
    ConfigurationChanged,
    Event,
    GroupConfig,
    Halted,
    LogIndex,
    Micros,
    Position,
    QuarantineChanged,
    Ready,
    Refusal,
    ReplicaId,
    RequestVote,
    Restored,
    Rng,
    Role,
    RoleChanged,
    SnapshotOffered,
    Term,
    Transferring,
)
from nodedb_node.raft.progress import Progress
from nodedb_node.raft.state import NEVER

SILENCED_US = 60_000_000  # for this long after a disk stall, this process lets other nodes start elections first


class MultiConfig(msgspec.Struct, frozen=True, gc=False):
    """The identity of this process and the cluster's settings. `group` is the template for each group's config."""

    group: GroupConfig
    generation: int
    silence_us: Micros = 500_000  # a peer connection counts as lost after this long without a heartbeat
    groups_per_turn: int = 256
    snapshots: SnapshotLimits = SnapshotLimits()
    flapping_wait_us: Micros = 0  # how long a peer that has failed twice gets no leadership (flapping.py)

    def __post_init__(self) -> None:
        assert self.generation > 0 and self.groups_per_turn > 0
        assert 2 * self.group.heartbeat_us <= self.silence_us <= self.group.election_min_us


class GroupContacts:
    """Implements raft.Contacts for one group, using the heartbeats that all groups of two processes share."""

    __slots__ = ("_group", "_in", "_names", "_out", "raft")

    def __init__(
        self,
        group: GroupId,
        inbound: Mapping[NodeNumber, InboundHeartbeats],
        outbound: Mapping[NodeNumber, OutboundHeartbeats],
        names: MemberMap,
    ) -> None:
        self._group, self._in, self._out, self._names = group, inbound, outbound, names
        self.raft: Raft | None = None

    def heard_us(self, leader: NodeNumber) -> Micros:
        lane = self._in.get(self._names.lane(self._group, leader))
        return lane.last_leader_contact_us(self._group, self._term()) if lane else 0

    def watched(self, leader: NodeNumber) -> bool:
        lane = self._in.get(self._names.lane(self._group, leader))
        return lane is not None and not lane.lost

    def acked_us(self, peer: NodeNumber) -> Micros:
        lane = self._out.get(self._names.lane(self._group, peer))
        return lane.acked_us(self._group, self._term()) if lane else 0

    def promised_us(self) -> Micros:
        return max((lane.promised_us(self._group) for lane in self._in.values()), default=0)

    def _term(self) -> Term:
        return self.raft.term if self.raft else 0


class MultiRaft:
    """All groups of one process."""

    def __init__(
        self,
        config: MultiConfig,
        restored: Mapping[GroupId, tuple[ReplicaId, Restored]],
        rng: Rng,
        now_us: Micros,
        names: MemberMap | None = None,
    ) -> None:
        self.config = config
        self.node = config.group.node
        self.names = names or MemberMap(self.node)
        self.clock = ClusterClock()  # tracks the peers' clocks; the caller reads cluster time from it
        self.declines = False  # this process asks not to be given any leadership
        self.declining: set[NodeNumber] = set()  # peers that asked not to be given any leadership
        self.flapping = FlapDetector(config.flapping_wait_us, config.group.election_min_us)
        self._rng = rng
        self.fast_path = FastPath(config.group, self.names)  # replicates steady-state groups in C
        self._rafts = RaftStates(self.fast_path, self._on_fast_path_release)
        self._terms: dict[GroupId, Term] = {}  # each group's term when last seen, to detect changes
        self._out: dict[NodeNumber, OutboundHeartbeats] = {}
        self._in: dict[NodeNumber, InboundHeartbeats] = {}
        self._up: dict[NodeNumber, int] = {}  # connected peers → their process generation
        self._busy: dict[GroupId, None] = {}  # groups that may have output, in the order they became busy
        self._deadlines: list[tuple[Micros, GroupId]] = []
        self._due: dict[GroupId, Micros] = {}  # each group's current deadline; other heap entries are stale
        self._beat_us: Micros = 0
        self._beat_now = False
        self._was_busy = False  # the event loop has been blocked since the last tick (see heartbeats_while_busy)
        self._catch_up_us: Micros = 0  # no deadline fires before this time, so that queued messages are read first
        self._disks = DiskLatencies(config.group.election_min_us // 2)
        self._allowance_us: Micros = 0
        self._report_us: Micros = 0  # when silent leaders may next be told that this disk is slow too
        self._stalled = False
        self._resign_us: Micros = NEVER  # when to give up all leaderships if the disk is still stalled
        self._silenced_until_us: Micros = 0
        self._number = 0
        self._durable = 0
        # Rounds of Raft output whose log records are not durable yet, as (the round's sequence number, [(replica, that
        # replica's own number for its part of the output)]).
        self._flying: deque[tuple[int, list[tuple[Raft, int]]]] = deque()
        self._lane_messages: dict[NodeNumber, list[LaneMessage]] = {}
        # Sends and receives snapshots. The code that does their disk I/O reports its results to this object.
        self.transfers = TransferManager(
            config.snapshots,
            config.generation,
            self._rafts,
            self._mark_busy,
            self._on_snapshot_installed,
            now_us,
            self.names,
        )
        for group, (replica, row) in restored.items():
            self.add_group(group, replica, row, now_us)

    # ---- groups ----

    def add_group(self, group: GroupId, replica: ReplicaId, restored: Restored, now_us: Micros) -> None:
        """Adds a new or restored replica of the group to this process."""
        assert group not in self._rafts
        config = msgspec.structs.replace(
            self.config.group, group=group, node=self.names.own_member(group), replica=replica
        )
        contacts = GroupContacts(group, self._in, self._out, self.names)
        raft = Raft(config, restored, contacts, self._rng, now_us)
        contacts.raft, raft.disk_allowance_us = raft, self._allowance_us
        self._rafts[group], self._terms[group] = raft, raft.term
        self._recheck_leader_confirmation(group)
        self._schedule_deadline(group, raft)
        if raft.changed:
            self._mark_busy(group)  # mark the group as having output, to report if it is halted or removed

    def remove_group(self, now_us: Micros, group: GroupId) -> None:
        """Removes the group's replica. The caller has already logged the removal (a tombstone record)."""
        self.transfers.drop_group(now_us, group)
        del self._rafts[group], self._terms[group]
        for rows in (self._busy, self._due):
            rows.pop(group, None)
        for lane in self._out.values():
            lane.drop(group)
        self._recheck_leader_confirmation(group)

    def groups(self) -> Iterable[GroupId]:
        return self._rafts.keys()

    def raft(self, group: GroupId) -> Raft:
        """Returns the group's up-to-date Raft state, for reading only."""
        return self._rafts.read_current_state(group)

    def peek(self, group: GroupId) -> Raft:
        """A cheaper raft(), valid only for role, term, leader, members and lease. Log positions may be stale."""
        return self._rafts.peek(group)

    # ---- requests from the caller ----

    def propose(self, now_us: Micros, turn: Iterable[tuple[GroupId, int, Any]]) -> list[Position | Refusal]:
        """Proposes entries given as (group, size in bytes, data). `data` comes back in take_turn's Append records."""
        rafts, busy = self._rafts, self._busy
        answers: list[Position | Refusal] = []
        for group, size_bytes, data in turn:
            if self._stalled and rafts[group].peers:
                mark("multi-refused-while-stalled")
                answers.append(Transferring(NOBODY))  # the disk is stalled
                continue
            busy[group] = None
            answers.append(rafts[group].propose(now_us, size_bytes, data))
        return answers

    def propose_config(self, now_us: Micros, group: GroupId, change: ConfigChange) -> Position | Refusal:
        self._mark_busy(group)
        raft, limit_us = self._rafts[group], self.config.group.election_max_us
        latencies = {node: self._disks.peer_latency_us(now_us, self.names.lane(group, node)) for node in raft.peers}
        return raft.propose_config(now_us, change, {node for node, us in latencies.items() if us > limit_us})

    def transfer(self, now_us: Micros, group: GroupId, to: NodeNumber) -> Refusal | None:
        self._mark_busy(group)
        return self._rafts[group].transfer(now_us, to)

    def campaign(self, now_us: Micros, group: GroupId) -> Refusal | None:
        self._mark_busy(group)
        return self._rafts[group].campaign(now_us)

    def announce_commit(self, group: GroupId) -> None:
        """Makes the leader send its commit index to the members now, instead of with its next entry."""
        raft = self._rafts[group]
        raft.sends_due = raft.changed = True
        self._mark_busy(group)

    def halt(self, group: GroupId, why: str) -> None:
        """Stops the group's local replica, and ends its leadership, because the caller cannot continue with it."""
        self._rafts[group].halt(why)
        self._mark_busy(group)

    def mark_replica_removed(self, now_us: Micros, group: GroupId) -> None:
        """Treats the local replica as removed, because a leader has addressed its successor."""
        self._rafts[group].retire(now_us)
        self._mark_busy(group)

    # ---- groups on the C fast path ----

    def open_turn(self) -> int:
        """Returns the sequence number for a log write whose records do not come from Raft in Python, such as those of
        the C fast path. The caller passes the number to persisted() once the write is durable."""
        self._number += 1
        self._flying.append((self._number, []))
        return self._number

    def enter_fast_path(self, group: GroupId) -> bool:
        """Hands the group's replication to the C fast path if it is in a steady state. Returns whether it did."""
        if group not in self._rafts or group in self._busy or self._stalled:
            return False
        if self.fast_path.has_group(group) or group in self.transfers.installing:
            return False
        raft = self._rafts.peek(group)
        found = {ready: number for number, readies in self._flying for one, ready in readies if one is raft}
        if not self.fast_path.try_add_group(raft, [(found[ready], last) for ready, last in raft.pending]):
            return False
        raft.pending.clear()
        self._schedule_deadline(group, raft)
        return True

    def propose_fast(self, records: Any, n: int) -> tuple[list[int], int]:
        """Assigns a term and index to each record whose group is on the C fast path or can be moved there. Returns
        (array positions of the other records, sequence number of the log write for the assigned records)."""
        if self._stalled:
            return list(range(n)), self._number
        turn, handle, left = self.open_turn(), self.fast_path.handle, ffi.new("uint32_t[]", n)
        count = lib.nd_fast_path_propose(handle, records, n, turn, left)
        others = []
        for i in ffi.unpack(left, count) if count else ():
            if not self.enter_fast_path(records[i].group) or lib.nd_fast_path_propose(
                handle, records + i, 1, turn, left
            ):
                others.append(i)
        return others, turn

    def _on_fast_path_release(self, raft: Raft, turns: Turns) -> None:
        """Takes a group back from the C fast path, and arranges to tell Raft when each of its unfinished log writes
        (`turns`) becomes durable."""
        for number, last in turns:
            raft.number += 1
            raft.pending.append((raft.number, last))
            next(readies for turn, readies in self._flying if turn == number).append((raft, raft.number))
        self._mark_busy(raft.group)

    @property
    def connected(self) -> KeysView[NodeNumber]:
        """Returns the peers that are connected to this process."""
        return self._up.keys()

    def is_member_connected(self, group: GroupId, member: NodeNumber) -> bool:
        """Whether the member is connected to this process, or is this process."""
        lane = self.names.lane(group, member)
        return lane == self.node or lane in self._up

    def silent_lanes(self) -> set[NodeNumber]:
        """The peers that lead or follow a group here, and whose heartbeats or acknowledgements have stopped."""
        leaders = {peer for peer, lane in self._in.items() if lane.lost and lane.set}
        return leaders | {peer for peer, out in self._out.items() if out.silent and out.set}

    def is_declining(self, group: GroupId, member: NodeNumber) -> bool:
        """Whether the member has asked, in its last heartbeat acknowledgement, not to be made a leader."""
        return self.names.lane(group, member) in self.declining

    def is_flapping(self, now_us: Micros, group: GroupId, member: NodeNumber) -> bool:
        """Whether the member has failed repeatedly, and should not be made a leader yet."""
        return self.flapping.must_wait(now_us, self.names.lane(group, member))

    @property
    def is_idle(self) -> bool:
        """Whether no work is pending in Python. The C fast path may still have some."""
        if self._busy or self._lane_messages or self._beat_now or self._stalled or self.transfers.changed:
            return False
        return not any(readies for _, readies in self._flying)

    def sync_write_numbers(self, number: int, durable: int) -> None:
        """Catches up with the log writes that the C event loop made without Python. number: the sequence number of the
        newest write. durable: that of the newest durable write."""
        flying = self._flying
        while flying and flying[0][0] <= durable:
            flying.popleft()
        flying.extend((turn, []) for turn in range(max(self._number, durable) + 1, number + 1))
        self._number, self._durable = number, durable

    # ---- incoming messages ----

    def step(self, now_us: Micros, peer: NodeNumber, frame: Sequence[LaneMessage]) -> None:
        """Processes one frame of Raft messages from the authenticated `peer`. The caller must read now_us after the
        frame's arrival: a follower's promise not to vote starts at now_us, and must not end before the leader's
        lease."""
        rafts, busy, node_of = self._rafts, self._busy, self.names.node
        node = node_of(peer)
        for message in frame:
            if node_of(message.sender) != node:
                mark("multi-foreign-sender")
            elif isinstance(message, LaneHeartbeat):
                self._on_heartbeat(now_us, peer, message)
            elif isinstance(message, LaneAck):
                self._on_heartbeat_ack(now_us, peer, message)
            elif (raft := rafts.get(message.group)) is not None:
                if type(message) is RequestVote:
                    raft.raise_bound(self.clock.latest_ms)
                raft.step(now_us, message)
                if raft.changed:
                    busy[message.group] = None
                elif message.group not in busy:
                    self._schedule_deadline(message.group, raft)
            else:
                mark("multi-no-such-group")

    def step_bulk(self, now_us: Micros, peer: NodeNumber, messages: Sequence[snapshot.Message]) -> None:
        """Processes snapshot messages that arrived from `peer` as bulk traffic."""
        for message in messages:
            raft = self._rafts.get(GroupId(message.group))
            if raft is None or raft.halted:
                mark("multi-transfer-of-no-group")
            else:
                self.transfers.message(now_us, peer, raft, message)

    def retained_index(self, now_us: Micros, group: GroupId) -> LogIndex:
        """Returns the index up to which the log can be compacted without forcing a lagging member to fetch a snapshot.
        Compaction goes further only if space is short."""
        return self.transfers.retained_index(now_us, group)

    # ---- durability ----

    def persisted(self, now_us: Micros, number: int) -> None:
        """Notes that the log write with sequence number `number`, and all earlier writes, are durable."""
        assert self._durable <= number <= self._number
        self._durable = number
        lib.nd_fast_path_mark_durable(self.fast_path.handle, number)
        flying, rafts = self._flying, self._rafts
        while flying and flying[0][0] <= number:
            for raft, ready in flying.popleft()[1]:
                raft.persisted(now_us, ready)
                if raft.changed and raft.group in rafts and rafts.peek(raft.group) is raft:
                    self._busy[raft.group] = None

    def applied(self, group: GroupId, index: LogIndex) -> None:
        """Notes that the state machine has applied the group's entries up to `index`."""
        if not self.fast_path.has_group(group):
            self._rafts.peek(group).applied_to(index)

    def postponed(self, group: GroupId, first: LogIndex) -> None:
        """Notes that the state machine was given the entries from `first` on, but will apply them later."""
        self._rafts[group].applied = first - 1

    def _on_snapshot_installed(self, group: GroupId, index: LogIndex) -> None:
        """Notes that the store now holds a snapshot of the group up to `index`."""
        raft = self._rafts[group]
        raft.applied_to(min(index, raft.delivered))  # ordinary replication may already have committed up to `index`

    def alone(self, group: GroupId) -> Position | None:
        """Returns (last index, term) if this replica is the group's only member, leads it, and has nothing in flight;
        otherwise None. The caller may then append entries in this term without going through Raft: they are committed
        once durable, and settle() tells Raft of them later."""
        raft = self._rafts[group]
        return (raft.log.last_index, raft.term) if raft.is_alone() else None

    def record_bypassed_entries(self, group: GroupId, index: LogIndex) -> None:
        """Updates a single-member group's Raft state with the entries up to `index`, which bypassed Raft and are
        already durable and applied."""
        self._rafts[group].settle(index)

    def compacted(self, positions: Mapping[GroupId, Position]) -> None:
        """Notes that a durable checkpoint covers each group up to (index, term), and the log dropped those entries."""
        for group, (index, _) in positions.items():
            self._rafts[group].compacted(index)

    def disk_age(self, now_us: Micros, oldest_unfinished_us: Micros) -> None:
        """Takes the age of the oldest unfinished write, to detect a stalled disk (disks.py).

        During a stall, heartbeats and new appends stop, as followers treat both as signs of life. After an election
        timeout the process also resigns: resent old entries could keep a member following it, and a partition could
        hide the next term from it.
        """
        disks = self._disks
        disks.record_age(now_us, oldest_unfinished_us)
        if disks.is_slow:
            self._silenced_until_us = now_us + SILENCED_US
        stalled = disks.is_slow and any(
            disks.is_stalled_among(now_us, [self.names.lane(group, peer.node) for peer in raft.voter_peers])
            for group, raft in self._rafts.peek_all()
        )
        if stalled and not self._stalled:
            mark("multi-disk-stalled")
            self._resign_us = now_us + self.config.group.election_max_us - self.config.group.election_min_us // 2
        elif not stalled:
            self._resign_us = NEVER
        self._stalled = stalled
        if (allowance_us := disks.election_allowance_us(now_us)) != self._allowance_us:
            self._allowance_us = allowance_us
            for _, raft in self._rafts.peek_all():
                raft.disk_allowance_us = allowance_us
        if now_us >= self._report_us and disks.own_report_us(now_us):
            self._report_to_silent_leaders(now_us)

    def _report_to_silent_leaders(self, now_us: Micros) -> None:
        """Tells leaders whose heartbeats have stopped that this disk is slow, since they may take theirs for the only
        one. The acknowledgement has the number 0, so it confirms no heartbeat."""
        heartbeat_us = self.config.group.heartbeat_us
        self._report_us = now_us + heartbeat_us // 2
        for peer, lane in self._in.items():
            if lane.set and peer in self._up and lane.heard_us + 3 * heartbeat_us // 2 < now_us:
                row = (self.node, self.config.generation, lane.generation, 0, 0, False, self.clock.own_time_ms(now_us))
                self._queue_ack(now_us, peer, LaneAck(*row))

    def hand_over(self, now_us: Micros, only: int | None = None) -> None:
        """Transfers each leadership, or one group's, to the most up-to-date voter that is connected and willing."""
        for group, raft in self._rafts.peek_all():
            if raft.role is not Role.LEADER or only not in (None, group):
                continue
            raft = self._rafts[group]
            willing = self._up.keys() - self.declining
            fit = [peer for peer in raft.voter_peers if self.names.lane(group, peer.node) in willing]
            steady = [peer for peer in fit if not (peer.quarantine or self.is_flapping(now_us, group, peer.node))]
            if fit:
                heir = max(steady or fit, key=lambda peer: (not peer.quarantine, peer.match))
                self.transfer(now_us, group, heir.node)

    def lane_up(self, now_us: Micros, peer: NodeNumber, generation: int) -> None:
        """Notes that the connection to `peer` is up; `generation` is the peer's process generation."""
        before = self._up.get(peer)
        self._up[peer] = generation
        lane = self._outbound_heartbeats_for_peer(peer)
        restarted = lane.peer_generation not in (0, generation)
        lane.peer_generation = max(lane.peer_generation, generation)
        if not lane.set:
            lane.waits_us = 0  # no heartbeat is due, so none would end the wait that lane_down began
        if restarted:
            self._peer_restarted(now_us, peer)
        self.transfers.peer_up(now_us, peer)
        if before is None:
            for group, member in self._groups_replicating_to(peer):
                self._rafts[group].reachable(now_us, member)
                self._mark_busy(group)
            for group, raft in self._rafts.peek_all():
                if raft.leader == NOBODY and (member := self.names.member(group, peer)):
                    raft.lane_up(now_us, member)
                    self._mark_busy(group)
        self._beat_now = True

    def lane_down(self, now_us: Micros, peer: NodeNumber) -> None:
        self._up.pop(peer, None)
        self.transfers.peer_down(now_us, peer)
        for group, member in self._groups_replicating_to(peer):
            self._rafts[group].unreachable(member)
        self._out_of_contact(now_us, peer)
        out = self._outbound_heartbeats_for_peer(peer)
        # Start the timeout for unanswered heartbeats, so that the quorums are checked again when it expires: for now,
        # the peer's last reply may be recent enough to count as contact.
        out.waits_us = out.waits_us or now_us
        lane = self._in.get(peer)
        if lane is not None and not lane.lost:
            self._on_peer_connection_lost(now_us, lane)

    def peer_reaped(self, now_us: Micros, peer: NodeNumber, generation: int) -> None:
        """Notes that the peer's supervisor has reaped this generation of its process. Its leases have ended with it,
        so the groups that it led elect new leaders at once."""
        if peer in self._out and self._out[peer].peer_generation == generation:
            self.flapping.on_failure(now_us, peer)
        lane = self._in.get(peer)
        if lane is None or lane.generation != generation:
            return
        for rank, (group, term) in enumerate(lane.release_promises().items(), self._first_rank(now_us)):
            if (raft := self._rafts.get(group)) is not None:
                raft.leader_exited(now_us, term, rank)
                self._mark_busy(group)

    def lanes_moved(self, now_us: Micros, nodes: Container[int]) -> None:
        """Notes that these nodes have reassigned their groups to other worker processes, which are reached over other
        connections. The caller has already updated the member-to-worker mapping (`names`)."""
        for group, seen in self._rafts.peek_all():
            for member in [member for member in seen.members if self.names.node(member) in nodes]:
                raft = self._rafts[group]  # indexing takes the group off the C fast path, which has the old route
                self._update_heartbeat_targets(group)
                self._mark_busy(group)
                raft.peer_restarted(now_us, member)
                if self.names.lane(group, member) not in self._up:
                    raft.unreachable(member)
                raft.lane_lost(now_us, member)

    # ---- time ----

    def next_deadline_us(self) -> Micros | None:
        """Returns the latest time at which tick must be called, or None if there is no deadline."""
        self._drop_stale_deadlines()
        due_us: Micros = self._deadlines[0][0] if self._deadlines else NEVER
        if not self._stalled and self._needs_heartbeats():
            due_us = 0 if self._beat_now else min(due_us, self._beat_us)
        silent_us: Micros = due_us - self.config.silence_us
        for lane in self._in.values():
            if lane.heard_us < silent_us and not lane.lost:
                silent_us = lane.heard_us
        for out in self._out.values():
            if 0 < out.waits_us < silent_us and out.set and not out.silent:
                silent_us = out.waits_us
        due_us = silent_us + self.config.silence_us
        if self._resign_us < due_us:
            due_us = self._resign_us
        transfer_us = self.transfers.next_deadline_us()
        if transfer_us is not None and transfer_us < due_us:
            due_us = transfer_us
        due_us = min(due_us, self.fast_path.due_us())
        return None if due_us == NEVER else due_us

    def _needs_heartbeats(self) -> bool:
        for peer in self._up:
            lane = self._out.get(peer)
            if lane is not None and not lane.idle:
                return True
        return False

    def tick(self, now_us: Micros) -> None:
        """Handles expired deadlines. Heartbeats come first, so that no group's work delays them."""
        self._queue_heartbeats(now_us)
        if self._was_busy:
            self._was_busy, self._catch_up_us = False, now_us + 2 * self.config.group.heartbeat_us
        if now_us < self._catch_up_us:
            return  # run no timeouts yet: the event loop was blocked, and the peers' messages are still unread
        if self._resign_us <= now_us:
            self._resign_all_leaderships(now_us)
        for lane in self._in.values():
            if not lane.lost and lane.heard_us + self.config.silence_us <= now_us:
                mark("multi-lane-silent")
                self._on_peer_connection_lost(now_us, lane)
        for peer, out in self._out.items():
            if out.waits_us and out.set and not out.silent and out.waits_us + self.config.silence_us <= now_us:
                mark("multi-lane-unanswered")
                out.silent = True
                self._out_of_contact(now_us, peer)
        self.flapping.update(now_us, {peer: self._silence_us(now_us, out) for peer, out in self._out.items()})
        self.transfers.tick(now_us)
        for group in self.fast_path.tick(now_us):
            self._rafts[group].tick(now_us)
        self._drop_stale_deadlines()
        while self._deadlines and self._deadlines[0][0] <= now_us:
            _, group = heappop(self._deadlines)
            del self._due[group]
            self._rafts[group].tick(now_us)
            self._mark_busy(group)
            self._drop_stale_deadlines()

    def _silence_us(self, now_us: Micros, out: OutboundHeartbeats) -> Micros:
        """Returns for how long the peer has been disconnected, or has owed a heartbeat or an acknowledgement."""
        if out.peer not in self._up and not out.waits_us:
            return NEVER  # it has never connected
        since_us = out.waits_us if out.waits_us and (out.set or out.peer not in self._up) else now_us
        lane = self._in.get(out.peer)
        if lane is not None and lane.set and lane.generation == out.peer_generation:
            since_us = min(since_us, lane.heard_us)
        return now_us - since_us

    def _resign_all_leaderships(self, now_us: Micros) -> None:
        self._stalled, self._resign_us = False, NEVER
        for group, raft in self._rafts.peek_all():
            if raft.role is Role.LEADER:
                self._rafts[group].resign(now_us)
                self._mark_busy(group)

    def _drop_stale_deadlines(self) -> None:
        rows = self._deadlines
        while rows and self._due.get(rows[0][1]) != rows[0][0]:
            heappop(rows)

    # ---- collecting the groups' output ----

    def take_turn(self, now_us: Micros) -> RaftOutput | None:
        """Returns the groups' next output (log records, messages and commits), or None if there is none. Call it until
        it returns None, because one call serves at most groups_per_turn groups with output."""
        if self._beat_now:
            self._queue_heartbeats(now_us)
        if not (self._busy or self._lane_messages or self.transfers.changed):
            return None
        out = _TurnBuilder(self._lane_messages)
        self._lane_messages = {}
        if self.transfers.changed:
            self._collect_snapshot_work(now_us, out)
        while self._busy and not out.readies:  # continue until some group has produced output
            self._collect_busy_groups(now_us, out)
        if not (out.readies or out.free or out.bulk or out.work or out.committed):
            return None
        self._number += 1
        self._flying.append((self._number, out.readies))
        lists = (out.records, out.free, out.after, out.committed, out.bulk, out.work, out.events)
        return RaftOutput(self._number, *lists)

    def _collect_busy_groups(self, now_us: Micros, out: _TurnBuilder) -> None:
        """Collects the output of the groups that have waited longest, at most groups_per_turn of them."""
        busy, self._busy = self._busy, {}
        if len(busy) > self.config.groups_per_turn:
            mark("multi-crowded-turn")
            crowd = list(busy)
            busy = dict.fromkeys(crowd[: self.config.groups_per_turn])
            self._busy = dict.fromkeys(crowd[self.config.groups_per_turn :])
        rafts, terms = self._rafts, self._terms
        for group in busy:
            raft = rafts[group]
            ready = raft.take_ready()
            if ready is not None:
                self._collect_group_output(now_us, out, group, raft, ready)
            if raft.term != terms[group]:
                self._recheck_leader_confirmation(group)
            self._schedule_deadline(group, raft)

    def _collect_snapshot_work(self, now_us: Micros, out: _TurnBuilder) -> None:
        out.work, out.committed = self.transfers.take(now_us, out.bulk)

    def _collect_group_output(
        self, now_us: Micros, out: _TurnBuilder, group: GroupId, raft: Raft, ready: Ready
    ) -> None:
        out.readies.append((raft, ready.number))
        for record in ready.records:
            out.records.append(GroupRecord(group, record))
        if ready.committed is not None:
            committed = (group, *ready.committed)
            if not self.transfers.installing or not self.transfers.defer_commits(committed):
                out.committed.append(committed)
        for message in ready.free:
            out.free.setdefault(self.names.lane(group, message.receiver), []).append(message)
        for message in ready.after:
            out.after.setdefault(self.names.lane(group, message.receiver), []).append(message)
        for event in ready.events:
            self._handle_event(now_us, group, event)
            out.events.append((group, event))
        for wanted in ready.snapshots:
            self.transfers.request_snapshot(now_us, raft, self.names.lane(group, wanted.node))

    def _handle_event(self, now_us: Micros, group: GroupId, event: Event) -> None:
        if isinstance(event, RoleChanged | ConfigurationChanged):
            if isinstance(event, RoleChanged) and event.role is Role.LEADER:
                self.clock.follow(event.bound)
            self._update_heartbeat_targets(group)
            self.transfers.stop_outdated_transfers(now_us, self._rafts[group])
        elif isinstance(event, SnapshotOffered):
            self.transfers.on_install_snapshot(now_us, event.offer)
        elif isinstance(event, QuarantineChanged | Halted):
            self._recheck_leader_confirmation(group)

    def _mark_busy(self, group: GroupId) -> None:
        self._busy[group] = None

    def _schedule_deadline(self, group: GroupId, raft: Raft) -> None:
        """Puts the group's next deadline into the heap, unless it is already there."""
        due = raft.next_deadline_us()
        if due is None:
            self._due.pop(group, None)
        elif self._due.get(group) != due:
            self._due[group] = due
            heappush(self._deadlines, (due, group))

    # ---- peer connections and heartbeats ----

    def _outbound_heartbeats_for_peer(self, peer: NodeNumber) -> OutboundHeartbeats:
        if peer not in self._out:
            self._out[peer] = OutboundHeartbeats(peer)
        return self._out[peer]

    def _groups_replicating_to(self, peer: NodeNumber) -> list[tuple[GroupId, NodeNumber]]:
        """Returns (group, member) for groups led here that replicate to `peer`, including removed members that have not
        been told yet."""
        found = ((group, raft, self.names.member(group, peer)) for group, raft in self._rafts.peek_all())
        return [(group, member) for group, raft, member in found if member in raft.peers]

    def _update_heartbeat_targets(self, group: GroupId) -> None:
        """Updates which peers get heartbeats for the group, after a change of its role, term or members."""
        raft = self._rafts.peek(group)
        led = [self.names.lane(group, member) for member in raft.members] if raft.role == Role.LEADER else []
        for peer, lane in self._out.items():
            if peer not in led:
                lane.drop(group)
        for peer in led:
            if peer != self.node:
                self._outbound_heartbeats_for_peer(peer).put(group, raft.term)
                self._beat_now = True

    def _recheck_leader_confirmation(self, group: GroupId) -> None:
        """Re-evaluates whether this process's heartbeat acknowledgements may extend the lease of the group's leader."""
        if group in self._rafts:
            self._terms[group] = self._rafts.peek(group).term
        for lane in self._in.values():
            lane.recheck_leader(group, self._reason_to_doubt_leader)

    def _reason_to_doubt_leader(self, group: GroupId, term: Term) -> tuple[LeaderDoubtReason, Term] | None:
        if group not in self._rafts:
            return LeaderDoubtReason.ABSENT, 0
        raft = self._rafts.peek(group)
        if raft.quarantine or raft.halted:
            return LeaderDoubtReason.UNFIT, raft.term
        return (LeaderDoubtReason.TERM, raft.term) if raft.term != term else None

    def _queue_heartbeats(self, now_us: Micros) -> None:
        """Queues heartbeats, if they are due, for all connected peers that are members of groups led here."""
        if self._stalled or not (self._beat_now or now_us >= self._beat_us):
            return
        self._beat_now = False
        self._beat_us = now_us + self.config.group.heartbeat_us
        for peer, beat in self._build_heartbeats(now_us).items():
            self._lane_messages.setdefault(peer, []).append(beat)

    def heartbeats_while_busy(self, now_us: Micros) -> dict[NodeNumber, LaneHeartbeat]:
        """Returns heartbeats to send while the event loop is blocked, so that followers start no election. The replies
        are read only afterwards, so no lease is extended meanwhile, and deadlines are postponed until then."""
        self._was_busy = True
        return {} if self._stalled else self._build_heartbeats(now_us)

    def _build_heartbeats(self, now_us: Micros) -> dict[NodeNumber, LaneHeartbeat]:
        row = (now_us, self.node, self.config.generation, self.config.group.election_min_us)
        lanes = {peer: self._outbound_heartbeats_for_peer(peer) for peer in self._up}
        return {
            peer: lane.build_heartbeat(*row, self.clock.own_time_ms(now_us))
            for peer, lane in lanes.items()
            if not lane.idle
        }

    def _on_heartbeat(self, now_us: Micros, peer: NodeNumber, beat: LaneHeartbeat) -> None:
        # A group with pending output may have just voted for another node. The acknowledgement must then not confirm
        # the sender as that group's leader.
        for group in self._busy:
            raft = self._rafts.peek(group)
            if raft.term != self._terms[group] or raft.quarantine or raft.halted:
                self._recheck_leader_confirmation(group)
        lane = self._in.setdefault(peer, InboundHeartbeats(peer, self.config.group.fence_us))
        own = (self.node, self.config.generation, self.clock.own_time_ms(now_us))
        ack, left, fresh = lane.take(now_us, beat, own, self._reason_to_doubt_leader)
        self.clock.record_reading(self.names.node(peer), beat.wall_ms, now_us)
        if fresh and peer in self._out and self._out[peer].peer_generation not in (0, beat.generation):
            self._peer_restarted(now_us, peer)
        for rank, group in enumerate(left):
            self._on_leader_lost(now_us, peer, group, rank)
        if ack is not None:
            self._queue_ack(now_us, peer, ack)
            if self._beat_us - now_us < self.config.group.heartbeat_us // 2 and self._needs_heartbeats():
                self._beat_now = True  # our heartbeat is due soon; sending it with the ack saves a wake-up

    def _queue_ack(self, now_us: Micros, peer: NodeNumber, ack: LaneAck) -> None:
        """Queues the acknowledgement even if the disk hangs: the boot fence, not the log, keeps its promise."""
        declines, disk_us = self.declines or self._disks.was_slow(now_us), self._disks.own_report_us(now_us)
        ack = msgspec.structs.replace(ack, declines=declines, disk_us=disk_us)
        self._lane_messages.setdefault(peer, []).append(ack)

    def _on_heartbeat_ack(self, now_us: Micros, peer: NodeNumber, ack: LaneAck) -> None:
        if ack.to_generation != self.config.generation:
            mark("multi-ack-of-other-generation")
            return
        lane = self._outbound_heartbeats_for_peer(peer)
        known = lane.peer_generation
        doubts = lane.ack(ack)
        self._disks.record_report(now_us, peer, ack.disk_us)
        (self.declining.add if ack.declines else self.declining.discard)(peer)
        self.clock.record_reading(
            self.names.node(peer), ack.wall_ms, now_us, 0 if doubts is None else lane.acked_sent_us
        )
        if known not in (0, lane.peer_generation):
            self._peer_restarted(now_us, peer)
        if doubts is None:
            return
        for group, _, term in doubts:
            self._on_leadership_doubted(now_us, peer, group, term)

    def _on_leadership_doubted(self, now_us: Micros, peer: NodeNumber, group: GroupId, term: Term) -> None:
        """Handles a peer that has the group at a different term than this leader, or has no replica (term 0)."""
        raft = self._rafts.get(group)
        if raft is not None and (member := self.names.member(group, peer)):
            raft.lane_exception(now_us, member, term)
            if raft.role is Role.LEADER:  # still the leader, but this peer's acks do not count towards the quorum
                raft.lane_lost(now_us, member)
            self._mark_busy(group)

    def _peer_restarted(self, now_us: Micros, peer: NodeNumber) -> None:
        mark("multi-peer-restarted")
        self.flapping.on_restart(peer)
        for group, member in self._groups_replicating_to(peer):
            self._rafts[group].peer_restarted(now_us, member)
            self._mark_busy(group)

    def _on_peer_connection_lost(self, now_us: Micros, lane: InboundHeartbeats) -> None:
        """Marks the connection as lost, and starts staggered election timers in the groups that its peer leads."""
        lane.lost = True
        for rank, group in enumerate(sorted(lane.set)):
            self._on_leader_lost(now_us, lane.peer, group, rank)

    def _out_of_contact(self, now_us: Micros, peer: NodeNumber) -> None:
        """Handles an unresponsive peer: each locally led group with a member there keeps checking that it still has a
        quorum (Raft's CheckQuorum), until all voters respond again."""
        for group in list(self._outbound_heartbeats_for_peer(peer).set):
            self._rafts[group].lane_lost(now_us, self.names.member(group, peer))
            self._mark_busy(group)

    def _on_leader_lost(self, now_us: Micros, peer: NodeNumber, group: GroupId, rank: int) -> None:
        raft = self._rafts.get(group)
        if raft is None or not (member := self.names.member(group, peer)):
            return
        raft.lane_lost(now_us, member, rank + self._first_rank(now_us))
        self._mark_busy(group)

    def _first_rank(self, now_us: Micros) -> int:
        """After a disk stall, this process campaigns just after the other nodes' second PreVote. It waits no longer,
        because their disks may have stalled too."""
        config = self.config.group
        wait_us = 2 * (config.spread_us + config.pre_vote_us) if now_us < self._silenced_until_us else 0
        return wait_us // max(1, config.rank_us)

    # ---- status ----

    def status(self, group: GroupId) -> GroupStatus:
        raft = self._rafts.read_current_state(group)
        last = raft.log.last_index
        lag = {peer: max(0, last - progress.match) for peer, progress in raft.peers.items()}
        position = (raft.role, raft.term, raft.leader, raft.commit, raft.applied, last)
        return GroupStatus(group, *position, lag, self._stall_reason(raft), self._voters_beyond_majority(raft))

    def leading_terms(self, group: GroupId) -> tuple[Term, Term] | None:
        """Returns the term in which this replica leads, and that of the entry before its first (0 if unknown)."""
        raft = self._rafts.read_current_state(group)
        return (raft.term, max(0, raft.log.term(raft.noop_index - 1))) if raft.role is Role.LEADER else None

    def guaranteed_follower_copies(self) -> int:
        """Returns how many followers are sure to have each committed entry: the minimum over all groups."""
        found = []
        for _, raft in self._rafts.peek_all():
            configuration = raft.configs[-1][1]
            found += [len(half) // 2 for half in (configuration.voters, configuration.outgoing) if half]
        return min(found, default=0)

    def _voters_beyond_majority(self, raft: Raft) -> int | None:
        """Returns how many more voters respond than a majority needs (in a joint configuration, the smaller of the two
        counts), or None if this replica is not the leader."""
        if raft.role is not Role.LEADER:
            return None
        halves = [(raft.voter_peers, raft.voter_self)]
        if raft.outgoing_peers or raft.outgoing_self:
            halves.append((raft.outgoing_peers, raft.outgoing_self))
        return max(0, min(self._voters_above_majority(raft.group, peers, here) for peers, here in halves))

    def _voters_above_majority(self, group: GroupId, peers: Sequence[Progress], here: bool) -> int:
        # Count only peers that have acknowledged entries (match > 0). Until a restarted peer has replied, it may be
        # quarantined (barred from voting because it may have lost data).
        up = (peer for peer in peers if self.names.lane(group, peer.node) in self._up)
        answering = sum(peer.match > 0 and not peer.quarantine for peer in up)
        return answering + here - ((len(peers) + here) // 2 + 1)

    def _stall_reason(self, raft: Raft) -> StallReason:
        if raft.halted:
            return StallReason.HALTED
        if raft.removed or not raft.members:
            return StallReason.ELSEWHERE
        if raft.quarantine:
            return StallReason.QUARANTINED
        if raft.leader == NOBODY:
            return StallReason.NO_LEADER
        if self._disks.is_slow:
            return StallReason.DISK
        return StallReason.APPLYING if raft.applied < raft.commit else StallReason.MOVES


class _TurnBuilder:
    """Accumulates the log records, messages and commits of all groups for one round of output (a RaftOutput)."""

    __slots__ = ("after", "bulk", "committed", "events", "free", "readies", "records", "work")

    def __init__(self, free: dict[NodeNumber, list[LaneMessage]]) -> None:
        self.free = free
        self.after: dict[NodeNumber, list[LaneMessage]] = {}
        self.readies: list[tuple[Raft, int]] = []
        self.records: list[GroupRecord] = []
        self.committed: list[tuple[GroupId, LogIndex, LogIndex]] = []
        self.bulk: dict[NodeNumber, list[snapshot.Message]] = {}
        self.work: list[Work] = []
        self.events: list[tuple[GroupId, Event]] = []
