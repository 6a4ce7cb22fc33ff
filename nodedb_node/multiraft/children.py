"""Starts the new ("child") groups that splits create while a worker runs. The log and the snapshot executor do the I/O
for it.

A child starts on this worker in one of three ways. If the parent's replica applies the split as a member, the child
begins at once with its rows. If the replica passes the split by a snapshot, or has no log at all, the child begins
empty. Until then, a split that another member has reported only changes where commands are sent.

Invariant: a replica that has entries gives up vShards (key ranges) only by applying the split or for a snapshot, never
because another member reported the split: its rows may be one of the child's last copies. A child takes no messages and
has no records while it is `dormant`. See docs/internals/splits.md.
"""

import errno
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from nodedb_node import log
from nodedb_node.ids import GroupId, NodeNumber
from nodedb_node.multiraft import splits
from nodedb_node.multiraft.core import MultiRaft
from nodedb_node.multiraft.departed import Clear
from nodedb_node.multiraft.exchange import RaftOutbox, StateMachine
from nodedb_node.multiraft.messages import LaneAck, LaneHeartbeat, LaneMessage
from nodedb_node.multiraft.splits import Pairs, SplitTable
from nodedb_node.native.splits import AppliedSplit, SplitEngine
from nodedb_node.native.wal import GROUPS_MAX, Record, WalIndex
from nodedb_node.raft.messages import LEADER, NOBODY, AppendEntries, Micros, ReplicaId, RequestVote, Restored


class LogAccess(NamedTuple):
    """The parts of the worker's log that ChildGroups uses."""

    multi: MultiRaft
    wal_index: WalIndex
    exchange: RaftOutbox
    groups: list[GroupId]  # the worker's groups; each split appends its new group
    write: Callable[[list[Record]], None]  # queues log records; no checkpoint begins until they are durable
    clear: Clear
    is_clearing: Callable[[GroupId], bool]  # whether the rows of a removed replica are being deleted
    now_us: Callable[[], Micros]


class ChildGroups:
    """Tracks the splits of one worker's groups, and starts the new (child) groups."""

    def __init__(self, owner: LogAccess, machine: StateMachine, table: SplitTable) -> None:
        self.table = table
        self.known = dict(table.own)  # all splits known to be committed: new group → its first vShard
        self.dormant: set[GroupId] = set()
        self.engine = SplitEngine(machine.handle)
        self._owner, self._multi, self._machine = owner, owner.multi, machine
        self._emptied: set[GroupId] = set()  # child groups that have not started, and will start without rows
        self._clearing: set[GroupId] = set()
        # Messages for child groups that have not started, with their senders: the newest of each type.
        self._early: dict[tuple[GroupId, type], tuple[NodeNumber, LaneMessage]] = {}
        self._parents: dict[int, GroupId] = {}  # cache for retried splits: vShard to split at → its group
        # By group: the last log index when its replica finished recovering from a data loss.
        self._whole_at: dict[GroupId, int] = {}
        for child in table.own.keys() - set(owner.groups):
            self._schedule_empty_start(GroupId(child))

    @property
    def settled(self) -> bool:
        return self.table.settled

    # ---- proposing a split ----

    def propose_split(self, child: int, first: int) -> bool:
        """Asks the engine to propose splitting off group `child` at vShard `first`. Returns False unless this worker
        leads the group being split, and no change of its members or leader is under way."""
        parent = self._parents.get(first)
        if parent is None or first not in self.engine.stored_vshards(parent):
            parent = self._parents[first] = self._group_of_vshard(first)
        raft = self._multi.raft(parent)
        index, configuration = raft.configs[-1]
        steady = index <= raft.commit and not configuration.outgoing and raft.transfer_to == NOBODY
        return raft.role is LEADER and raft.committed_in_term and steady and self.engine.propose(child, first)

    # ---- the split is applied ----

    def start_child_group(self, split: AppliedSplit) -> list[tuple[NodeNumber, LaneMessage]]:
        """Starts the new group of a split that the engine has applied. Returns the messages that arrived early."""
        self.known[split.child] = self.table.own[split.child] = split.first
        indexed, parent = self._owner.wal_index.group(split.parent), self._multi.peek(split.parent)
        if not splits.is_member(split, indexed, parent.node):
            self.engine.reset_applied(split.child)
            self._schedule_empty_start(split.child)
            return []
        # Bar the new group's replica from voting (quarantine) if the parent's replica lost its data and had not
        # recovered before the split: it may have voted in the new group already, and forgotten that vote.
        quarantined = bool(parent.quarantine) or split.at <= self._whole_at.get(split.parent, 0)
        shared = split.parent in self._owner.exchange.shared
        self._start_replica(
            split.child, parent.replica, *splits.inherited_child_state(split, indexed, quarantined), shared
        )
        if parent.role is LEADER:
            self._multi.announce_commit(split.parent)
            self._multi.campaign(self._owner.now_us(), split.child)
        log.info("a group has split", group=split.parent, child=split.child, first=split.first, index=split.at)
        return [self._early.pop(key) for key in list(self._early) if key[0] == split.child]

    def left_quarantine(self, group: GroupId) -> None:
        self._whole_at[group] = self._multi.raft(group).log.last_index

    def accept_or_defer_message(self, member: NodeNumber, message: LaneMessage) -> bool:
        """Whether the message can be passed to Raft now. A new group's election may begin before its split is applied
        here, and a dropped vote would cost an election timeout, so early vote requests and appends are saved."""
        if isinstance(message, LaneHeartbeat | LaneAck):
            return True
        if message.group in self._multi.groups() and message.group not in self.dormant:
            return True
        if isinstance(message, RequestVote | AppendEntries) and message.group < GROUPS_MAX:
            self._early[message.group, type(message)] = member, message
        return False

    # ---- splits that other members have applied ----

    def on_reported_splits(self, told: Pairs) -> None:
        """Notes splits that another member reports as committed."""
        for child, first in told:
            self.known.setdefault(child, first)
        self._route_reported_splits()

    def resume_pending_splits(self) -> None:
        """Resumes postponed work on splits: routes commands to new groups that other members reported, and starts those
        that begin without rows. Call it when no log append is in flight."""
        if len(self.known) > len(self.table.own):
            self._route_reported_splits()
        for child in sorted(self._emptied - self._clearing) if self.table.settled else ():
            if self.engine.has_rows(child):
                self._clearing.add(child)
                self._owner.clear(child, partial(self._on_rows_deleted, child))
            else:
                self._emptied.remove(child)
                self._early = {key: row for key, row in self._early.items() if key[0] != child}
                self._start_replica(child, ReplicaId(0), *splits.empty_child_state(child), shared=True)

    def _route_reported_splits(self) -> None:
        for child, first in self.known.items():
            if child in self.table.own or not self.engine.update_routes(child, first):
                continue
            self._add_placeholder_replica(GroupId(child))
            if self._is_empty_replica(self._group_of_vshard(first)):
                self._move_vshards_to_child(GroupId(child))

    def _is_empty_replica(self, group: GroupId) -> bool:
        """Whether the replica's log is empty, and its rows are neither being replaced by a snapshot nor deleted."""
        busy = group in self._multi.transfers.installing or group in self._clearing or self._owner.is_clearing(group)
        return not busy and not self._multi.raft(group).log.last_index

    def fit(self, group: int, vshards: int) -> None:
        """Prepares the group for a snapshot that was taken after a split, and so has only `vshards` vShards: hands the
        other vShards to the split's new groups. Raises OSError if this worker has not heard of the split yet, or if
        it may be among the committed entries: the install holds those back, so it cannot wait for them."""
        rows, raft = self.engine.stored_vshards(group), self._multi.raft(GroupId(group))
        beyond = {child: first for child, first in self.known.items() if first in rows[vshards:]}
        if len(rows) > vshards and rows[vshards] not in beyond.values():
            raise OSError(errno.EAGAIN, f"the snapshot of group {group} follows a split that is not known here")
        if beyond and raft.applied < raft.delivered:
            raise OSError(errno.EAGAIN, f"group {group} has entries to apply before a snapshot that follows a split")
        for child in beyond:
            self._move_vshards_to_child(GroupId(child))

    def _move_vshards_to_child(self, child: GroupId) -> None:
        self.table.own[child] = self.known[child]
        self.engine.transfer_vshards_to_child(child, self.known[child])
        self._schedule_empty_start(child)

    def _schedule_empty_start(self, child: GroupId) -> None:
        self._add_placeholder_replica(child)
        self._emptied.add(child)

    def _on_rows_deleted(self, child: GroupId, done: bool) -> None:
        self._clearing.remove(child)
        if done:
            self._machine.forget(child)

    # ---- Raft's replicas ----

    def _group_of_vshard(self, vshard: int) -> GroupId:
        """Returns the group that stores the vShard's rows on this worker."""
        return next(group for group in self._owner.groups if vshard in self.engine.stored_vshards(group))

    def _add_placeholder_replica(self, child: GroupId) -> None:
        """Adds a placeholder replica that takes no messages, unless the child group already has a replica here."""
        if child not in self._multi.groups():
            self.dormant.add(child)
            self._add_replica(child, ReplicaId(0), Restored(), shared=True)

    def _start_replica(
        self, child: GroupId, replica: ReplicaId, records: list[Record], start: Restored, shared: bool
    ) -> None:
        self._owner.write(records)
        self.dormant.discard(child)
        self._add_replica(child, replica, start, shared)

    def _add_replica(self, child: GroupId, replica: ReplicaId, start: Restored, shared: bool) -> None:
        now_us = self._owner.now_us()
        if child in self._multi.groups():
            self._multi.remove_group(now_us, child)
        else:
            self._owner.groups.append(child)
        self._multi.add_group(child, replica, start, now_us)
        if shared:
            self._owner.exchange.share(child)
