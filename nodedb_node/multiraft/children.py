"""Starts the new ("child") groups that splits create while a worker runs. The log and the snapshot executor do the I/O
for it.

A child starts on this worker in one of three ways. If the parent's replica applies the split as a member, the child
begins at once with its rows. If the replica passes the split by a snapshot, or has no log at all, the child begins
empty. Until then, a split that another member has reported only changes where commands are sent.

Invariant: a replica that has entries gives up vShards (key ranges) only by applying the split or for a snapshot, never
because another member reported the split: its rows may be one of the child's last copies. A child takes no messages and
has no records until it starts (replica.py). See docs/internals/splits.md.
"""

import errno
from collections.abc import Callable

from nodedb_node import log
from nodedb_node.ids import GroupId
from nodedb_node.multiraft import splits
from nodedb_node.multiraft.exchange import RaftOutbox
from nodedb_node.multiraft.parts import LogComponents
from nodedb_node.multiraft.replica import Event, State
from nodedb_node.multiraft.replicas import Replicas
from nodedb_node.multiraft.splits import Pairs
from nodedb_node.native.splits import AppliedSplit, SplitEngine
from nodedb_node.raft.messages import LEADER, NOBODY, Micros


class ChildGroups:
    """Tracks the splits of one worker's groups, and starts the new (child) groups."""

    def __init__(
        self, parts: LogComponents, replicas: Replicas, outbox: RaftOutbox, now_us: Callable[[], Micros]
    ) -> None:
        assert parts.splits is not None and parts.machine is not None
        self.table = parts.splits
        self.known = dict(self.table.own)  # all splits known to be committed: new group → its first vShard
        self.engine = SplitEngine(parts.machine.handle)
        self._multi, self._wal_index, self._groups = parts.multi, parts.wal_index, parts.groups
        self._replicas, self._outbox, self._now_us = replicas, outbox, now_us
        self._parents: dict[int, GroupId] = {}  # cache for retried splits: vShard to split at → its group
        for child in self.table.own.keys() - set(parts.groups):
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

    def start_child_group(self, split: AppliedSplit) -> None:
        """Starts the new group of a split that the engine has applied."""
        self.known[split.child] = self.table.own[split.child] = split.first
        indexed, parent = self._wal_index.group(split.parent), self._multi.peek(split.parent)
        if not splits.is_member(split, indexed, parent.node):
            self.engine.reset_applied(split.child)
            self._schedule_empty_start(split.child)
            return
        # Bar the new group's replica from voting (quarantine) if the parent's replica lost its data and had not
        # recovered before the split: it may have voted in the new group already, and forgotten that vote.
        quarantined = bool(parent.quarantine) or split.at <= self._replicas[split.parent].whole_at
        self._replicas.start(split.child, parent.replica, *splits.inherited_child_state(split, indexed, quarantined))
        if self._replicas.state(split.parent) is State.DIVERGED:
            self._replicas.handle(split.child, Event.DIFFER)
        if split.parent in self._outbox.shared:
            self._outbox.share(split.child)
        if parent.role is LEADER:
            self._multi.announce_commit(split.parent)
            self._multi.campaign(self._now_us(), split.child)
        log.info("a group has split", group=split.parent, child=split.child, first=split.first, index=split.at)

    # ---- splits that other members have applied ----

    def on_reported_splits(self, told: Pairs) -> None:
        """Notes splits that another member reports as committed."""
        for child, first in told:
            self.known.setdefault(child, first)
        self.route_reported_splits()

    def route_reported_splits(self) -> None:
        """Routes commands to the new groups that other members have reported, as far as that is possible now."""
        for child, first in self.known.items() if len(self.known) > len(self.table.own) else ():
            if child in self.table.own or not self.engine.update_routes(child, first):
                continue
            self._replicas.announce(GroupId(child))
            if self._is_empty_replica(self._group_of_vshard(first)):
                self._move_vshards_to_child(GroupId(child))

    def _is_empty_replica(self, group: GroupId) -> bool:
        """Whether the replica's log is empty, and its rows are neither being replaced by a snapshot nor deleted."""
        busy = self._replicas.state(group) in (State.INSTALLING, State.DELETING) or self._replicas[group].has_job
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
        self._replicas.announce(child)
        self._replicas.handle(child, Event.ORPHAN)

    def _group_of_vshard(self, vshard: int) -> GroupId:
        """Returns the group that stores the vShard's rows on this worker."""
        return next(group for group in self._groups if vshard in self.engine.stored_vshards(group))
