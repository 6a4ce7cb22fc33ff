"""Owns one worker's replicas, and takes each through the states of replica.py. The log and the executor do the I/O.

Invariants: when an install or a deletion has moved the store, the engine follows before anything else runs. A removed
replica first gets a tombstone, then loses its rows, and only then may a new one start. A damaged replica never deletes
its rows by its own decision, since they may be the best that is left: it keeps voting until a leader with intact rows
removes it and adds its node again (membership/placement.py).
"""

from collections import deque
from collections.abc import Callable, Iterable
from functools import partial
from typing import NamedTuple

from nodedb_node import log
from nodedb_node.ids import GroupId, NodeNumber
from nodedb_node.multiraft import replica as life
from nodedb_node.multiraft import splits, wal_records
from nodedb_node.multiraft.appends import AppendQueue
from nodedb_node.multiraft.commits import CommitQueue
from nodedb_node.multiraft.compaction import LogCompactor
from nodedb_node.multiraft.exchange import RaftOutbox
from nodedb_node.multiraft.messages import LaneAck, LaneHeartbeat, LaneMessage
from nodedb_node.multiraft.older import DiskEntryReader
from nodedb_node.multiraft.parts import LogComponents
from nodedb_node.multiraft.replica import Event, Replica, State
from nodedb_node.multiraft.snapshot.executor import SnapshotExecutor
from nodedb_node.multiraft.snapshot.work import BuildSnapshot, DeleteReplicaRows, InstallReceivedSnapshot, Work
from nodedb_node.native.splits import SplitEngine
from nodedb_node.native.wal import GROUPS_MAX, Record
from nodedb_node.raft.messages import (
    LEADER,
    AppendEntries,
    Configuration,
    LogIndex,
    Micros,
    Position,
    ReplicaId,
    RequestVote,
    Restored,
)

REST_US = 10_000_000  # a removed replica keeps its rows this long
AHEAD = "its rows are ahead of entry {} of its log: see docs/runbook.md, A group mixes two moments"
TOO_NEW = "entry {} of its log cannot be applied by this version: start the version that wrote it"


class LogAccess(NamedTuple):
    """The parts of the worker's log that a replica's transitions touch."""

    appends: AppendQueue
    commits: CommitQueue
    compaction: LogCompactor
    exchange: RaftOutbox
    older: DiskEntryReader
    executor: SnapshotExecutor | None
    process_output: Callable[[], None]  # queues the records that Raft has made so far
    now_us: Callable[[], Micros]


class Replicas:
    def __init__(self, parts: LogComponents, access: LogAccess) -> None:
        self._parts, self._log = parts, access
        self._multi, self._machine, self._service = parts.multi, parts.machine, access.exchange.service
        self._all: dict[GroupId, Replica] = {}
        self._by_state: dict[State, set[GroupId]] = {state: set() for state in State}
        # The newest message of each type that waits for a replica to start, with its sender.
        self._deferred: dict[tuple[GroupId, type], tuple[NodeNumber, LaneMessage]] = {}
        self._damaged_peers: dict[NodeNumber, dict[GroupId, int]] = {}  # by lane: the ids of its damaged replicas
        self.marked: Callable[[], Iterable[GroupId]] = tuple  # returns the groups with damaged vShards in the store
        self.on_damage: Callable[[], None] = lambda: None  # a replica here or elsewhere must be replaced
        self.on_install: Callable[[GroupId, LogIndex], None] = lambda group, index: None  # before any rows change
        self.discarded = 0
        self.wants_checkpoint = False
        parts.multi.transfers.on_install_ended = self._on_install_ended
        self._service.may_serve = lambda group: self.state(group) in life.SERVES_AS_LEADER
        access.older.may_apply = lambda group: self.state(group) in life.APPLIES
        for group in parts.groups:
            self._resume(group)

    def __getitem__(self, group: GroupId) -> Replica:
        return self._all[group]

    def state(self, group: int) -> State:
        """A group that is not known here counts as announced."""
        found = self._all.get(GroupId(group))
        return State.ANNOUNCED if found is None else found.state

    def in_states(self, *states: State) -> list[GroupId]:
        return sorted(group for state in states for group in self._by_state[state])

    # ---- transitions ----

    def handle(self, group: GroupId, event: Event) -> None:
        before = self.state(group)
        if not self._all[group].handle(event, self._log.now_us()):
            return
        self._by_state[before].remove(group)
        self._publish_state(group)
        if self.state(group) in life.WANTS_REFILL and before not in life.WANTS_REFILL:
            log.error("a replica is damaged, and will be refilled from an intact one", group=group)
        if self.state(group) in life.HANDS_OVER:
            self.on_damage()

    def _publish_state(self, group: GroupId) -> None:
        self._by_state[self.state(group)].add(group)
        self._service.mark_stale(group)
        if self._machine is not None:
            self._machine.suspend_follower_reads(group, self.state(group) not in life.SERVES_AS_FOLLOWER)

    def _examine(self, group: GroupId, marked: Iterable[GroupId] | None = None) -> None:
        """Reports the lasting facts about a replica as events."""
        if group in self._service.groups and group in (self.marked() if marked is None else marked):
            self.handle(group, Event.FOUND_DAMAGE)
        elif self._machine is None:
            self.handle(group, Event.FOUND_COMPLETE)
        else:
            self.handle(group, life.event_for_position(self._machine.applied(group)[0], self._machine.reach(group)))
        raft = self._multi.peek(group)
        if raft.removed:
            self.handle(group, Event.REMOVE)
        elif self.state(group) is State.INCOMPLETE and raft.role is LEADER and raft.applied >= raft.noop_index:
            self._multi.halt(group, AHEAD.format(raft.applied))  # a leader has all committed entries

    def _resume(self, group: GroupId) -> None:
        """Finds a replica's state at the start, and finishes an interrupted deletion at once."""
        parts, machine = self._parts, self._machine
        is_gone = group in parts.gone
        self._all[group] = Replica(group, State.DELETING if is_gone else State.INCOMPLETE)
        self._publish_state(group)
        if machine is not None and parts.snapshots is not None and machine.reach(group):
            is_orphan = parts.splits is not None and group in parts.splits.own and not machine.applied(group)[0]
            if is_gone or (is_orphan and self._has_rows(group)):
                deque(parts.snapshots.clear(group), maxlen=0)
                self._move_to(group, None)
        if is_gone:
            self.handle(group, Event.END_DELETION)
        self._examine(group)

    def _move_to(self, group: GroupId, position: Position | None) -> None:
        """Makes the engine follow the store, whose rows are now those of `position`, or deleted if that is None."""
        assert self._machine is not None
        self._log.exchange.keep()
        if position is None:
            self._machine.forget(group)
        else:
            self._machine.installed(group, *position)

    def examine_unsettled(self) -> None:
        """Examines the replicas whose state may have changed without an event. Call it on every tick."""
        marked = set(self.marked())
        filling = (self._by_state[State.EMPTY] | self._by_state[State.INCOMPLETE]) - self._service.absent
        for group in sorted(marked | filling | self._by_state[State.DAMAGED]):
            self._examine(group, marked)

    def advance(self) -> None:
        """Takes the steps that are due. Call it when no append is in flight and Raft's output is processed."""
        is_settled = self._parts.splits is None or self._parts.splits.settled
        for group in self.in_states(State.REMOVED, State.DISCARDED) if is_settled else ():
            self._write_tombstone_if_due(self._all[group])
        for group in self.in_states(State.DELETING, *[State.ORPHANED] * is_settled):
            self._advance_deletion(self._all[group])

    # ---- messages ----

    def accepts(self, member: NodeNumber, message: LaneMessage) -> bool:
        """Whether Raft may have the message now. One that is meant for a replica which has yet to start is kept, since
        dropping it would cost an election timeout or the leader's back-off."""
        if isinstance(message, LaneHeartbeat | LaneAck):
            return True
        group = message.group
        if self.state(group) in life.NOT_STARTED:
            waits = isinstance(message, RequestVote | AppendEntries) and group < GROUPS_MAX
        else:
            is_newer = type(message) is AppendEntries and message.receiver_replica > self._multi.peek(group).replica
            waits = is_newer and not self._replace(group, message.receiver_replica)
        if waits:
            self._deferred[group, type(message)] = member, message
        return group not in self._all or self.state(group) in life.TAKES_MESSAGES  # MultiRaft drops the unknown ones

    def take_deferred(self, group: GroupId | None = None) -> list[tuple[NodeNumber, LaneMessage]]:
        """Returns the kept messages of one group, or of all that have started."""
        keys = [key for key in self._deferred if group in (None, key[0]) and self.state(key[0]) not in life.NOT_STARTED]
        return [self._deferred.pop(key) for key in keys]

    # ---- beginnings ----

    def announce(self, child: GroupId) -> None:
        """Adds a placeholder for the child of a split, unless it is known."""
        if child not in self._all:
            self._add(child)
            self._log.exchange.share(child)

    def _add(self, child: GroupId) -> None:
        self._all[child] = Replica(child, State.ANNOUNCED)
        self._parts.groups.append(child)
        self._multi.add_group(child, ReplicaId(0), Restored(), self._log.now_us())
        self._publish_state(child)

    def start(self, group: GroupId, replica: ReplicaId, records: list[Record], restored: Restored) -> None:
        """Starts a new Raft replica with the rows that are here. No checkpoint begins until `records` are durable."""
        self._log.exchange.reset_turn = self._write(records)
        if group not in self._all:
            self._add(group)
        self._reset_raft(group, replica, restored)
        self.handle(group, Event.START)
        self._examine(group)

    def _replace(self, group: GroupId, replica: ReplicaId) -> bool:
        """Replaces the replica because a leader used a newer id: the node was added, or added again. Returns False if
        that must wait for the replica's state, an append, the engine, or a checkpoint of what it has applied."""
        self._examine(group)
        if self.state(group) in life.HANDS_OVER:
            self._multi.mark_replica_removed(self._log.now_us(), group)
            self.handle(group, Event.REMOVE)
        self._log.process_output()
        if not self._all[group].allows(Event.START):
            return False
        raft = self._multi.raft(group)
        applied = raft.applied
        is_stored = applied <= self._log.compaction.covered.get(group, 0)
        self.wants_checkpoint |= not is_stored
        if self._log.appends.busy or self._log.commits.has_queued(group) or not is_stored:
            return False
        base = raft.configuration_at(applied) if applied else (0, Configuration())
        term = raft.log.term(applied) if applied else 0
        self.start(group, replica, *wal_records.replacement_replica_state(group, replica, applied, term, base))
        log.info("group has a new replica here", group=group, replica=replica, applied=applied)
        return True

    def _write(self, records: list[Record]) -> int:
        """Queues records behind those that Raft has made, and returns the number of their write."""
        self._log.process_output()
        self._log.appends.add_records(records)
        self._log.appends.turn = self._multi.open_turn()
        return self._log.appends.turn

    def _reset_raft(self, group: GroupId, replica: ReplicaId, restored: Restored) -> None:
        self._multi.remove_group(self._log.now_us(), group)
        self._multi.add_group(group, replica, restored, self._log.now_us())
        self._forget_log(group)

    def _forget_log(self, group: GroupId) -> None:
        self._log.older.forget_group(group)
        self._log.compaction.forget_group(group)

    # ---- snapshots ----

    def enqueue(self, work: Iterable[Work]) -> None:
        """Passes work to the executor. Rows that are not trusted are not sent to other replicas."""
        assert self._log.executor is not None, "snapshots need a store"
        for job in work:
            if isinstance(job, BuildSnapshot) and self.state(job.group) not in life.SENDS_SNAPSHOTS:
                self._multi.transfers.on_snapshot_built(self._log.now_us(), GroupId(job.group), None)
                continue
            if isinstance(job, InstallReceivedSnapshot):
                self.handle(GroupId(job.manifest.group), Event.BEGIN_INSTALL)
                self.on_install(GroupId(job.manifest.group), job.manifest.index)
            self._log.executor.enqueue([job])

    def _on_install_ended(self, group: GroupId, installed: Position | None) -> None:
        """A failed install may have replaced some vShards, so the engine is told of that too."""
        assert self._machine is not None
        self.handle(group, Event.END_INSTALL)
        if self._multi.peek(group).halted:
            return  # its log does not follow, and no checkpoint may be ahead of the log
        if installed is None and self._machine.stopped_at(group):
            self.handle(group, Event.STOP)
        else:
            self._move_to(group, installed or self._machine.applied(group))
        self._examine(group)

    # ---- damage ----

    def on_engine_stopped(self, group: GroupId, index: LogIndex) -> None:
        """Handles a committed entry at which the engine has stopped."""
        self._examine(group)
        if self.state(group) in (State.LIVE, State.EMPTY, State.INCOMPLETE, State.REMOVED):
            was_skipped = self._machine is not None and self._machine.applied(group)[0] == index
            self._multi.halt(group, (AHEAD if was_skipped else TOO_NEW).format(index))
        else:
            self.handle(group, Event.STOP)

    def damage_report(self) -> tuple[tuple[GroupId, int], ...]:
        """Returns (group, replica id) for the leaders. The id keeps a late report from condemning the next replica."""
        return tuple((group, self._multi.peek(group).replica) for group in self.in_states(*life.WANTS_REFILL))

    def on_damage_report(self, peer: NodeNumber, report: Iterable[tuple[GroupId, int]]) -> None:
        self._damaged_peers[peer] = dict(report)
        if self._damaged_peers[peer]:
            self.on_damage()

    def is_reported_damaged(self, group: GroupId, member: NodeNumber, replica: int) -> bool:
        return self._damaged_peers.get(self._multi.names.lane(group, member), {}).get(group) == replica

    # ---- ends ----

    def _write_tombstone_if_due(self, one: Replica) -> None:
        self._log.process_output()
        group, now_us = one.group, self._log.now_us()
        is_due = one.state is State.DISCARDED or (one.state is State.REMOVED and now_us >= one.since_us + REST_US)
        if not is_due or self._log.commits.has_queued(group):
            return
        self.discarded += one.state is State.DISCARDED
        one.tombstone_turn = self._write([wal_records.replica_tombstone_record(group, self._multi.raft(group).replica)])
        self._multi.transfers.drop_group(now_us, group)
        self._forget_log(group)
        self.handle(group, Event.WRITE_TOMBSTONE)

    def _advance_deletion(self, one: Replica) -> None:
        """Has the rows deleted, again if that has failed. When none are left, the replica goes on."""
        assert self._machine is not None, "a group with other members has an engine"
        group = one.group
        if one.has_job or one.tombstone_turn > self._log.appends.durable:
            return
        has_index = self._machine.reach(group) or self._machine.applied(group)[0]
        if self._has_rows(group) or (one.state is State.DELETING and (has_index or group in self.marked())):
            one.has_job = True
            self.enqueue([DeleteReplicaRows(group, partial(self._on_deletion_ended, one))])
        elif one.state is State.ORPHANED:
            self.start(group, ReplicaId(0), *splits.empty_child_state(group))
            self.take_deferred(group)
        else:
            self._move_to(group, None)  # the engine may still have entries of its log
            self._reset_raft(group, self._multi.peek(group).replica, Restored())
            self.handle(group, Event.END_DELETION)
            log.info("a group's replica left this node, and its rows are deleted", group=group)

    def _has_rows(self, group: GroupId) -> bool:
        return self._machine is not None and SplitEngine(self._machine.handle).has_rows(group)

    def _on_deletion_ended(self, one: Replica, done: bool) -> None:
        one.has_job = False
        if done:
            self._move_to(one.group, None)
