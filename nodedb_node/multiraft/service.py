"""Tells the engine who leads each group, and until when it may serve the group's reads here.

Invariant: the engine learns of a change before any message is sent that lets another member be elected, so that no read
lease outlives the followers' promises not to vote. Raft makes all the decisions.
"""

from collections.abc import Callable, Iterable

from nodedb_node.ids import GroupId, NodeNumber
from nodedb_node.multiraft.core import MultiRaft
from nodedb_node.multiraft.messages import LaneAck, LaneMessage, RaftOutput
from nodedb_node.native.wal import GROUPS_MAX
from nodedb_node.raft.messages import LEADER, NOBODY, Micros, RoleChanged, TimeoutNow, TransferEnded

Serve = Callable[[int, bool, Micros, int, int], None]
"""(group, leads, lease_us, term, leader): the engine takes commands if `leads`, and serves reads until lease_us."""


class LeaderTracker:
    """Tracks the leaders and read leases of one process's groups that have members on other nodes."""

    def __init__(self, multi: MultiRaft, serve: Serve) -> None:
        self.groups: set[GroupId] = set()
        self.absent: set[GroupId] = set()  # the groups without a replica here: most of them, in a large cluster
        self.absent_changed: set[GroupId] = set()  # groups without a local replica whose metrics need updating
        self.may_serve: Callable[[GroupId], bool] = lambda group: True  # whether the replica's state allows it
        self._multi, self._serve = multi, serve
        self._stale: set[GroupId] = set()  # groups whose leader or lease in the engine may be out of date
        self._leaseless: set[GroupId] = set()  # groups led here that have no read lease yet, so clients wait
        self._elsewhere: dict[GroupId, tuple[int, NodeNumber]] = {}  # group → its last reported (term, leader)
        self._served: dict[GroupId, tuple[bool, Micros, int, NodeNumber]] = {}

    def add(self, group: GroupId) -> None:
        self.groups.add(group)
        self._stale.add(group)

    def drop(self, group: GroupId) -> None:
        """Forgets a group whose replica here is gone."""
        self.groups.discard(group)
        self.absent.discard(group)
        self._served.pop(group, None)

    # ---- events ----

    def note_leader_changes(self, turn: RaftOutput) -> None:
        """Notes the groups whose leader may change with this round of Raft output, for update_engine().
        Call it before the round's messages are sent."""
        for group, event in turn.events:
            if type(event) is RoleChanged or type(event) is TransferEnded or group in self.absent:
                self._stale.add(group)
        if self.absent:
            self._stale |= self.absent.intersection(row.group for row in turn.records)
        for messages in turn.free.values():
            self._stale |= {message.group for message in messages if type(message) is TimeoutNow}

    def refresh_leases_on_ack(self, messages: Iterable[LaneMessage]) -> None:
        """Schedules all read leases to be recomputed if the messages include a heartbeat ack, which may extend them."""
        if any(type(message) is LaneAck for message in messages):
            self.mark_all_stale()

    def mark_stale(self, group: GroupId) -> None:
        if group in self.groups:
            self._stale.add(group)

    def mark_all_stale(self) -> None:
        """Makes the next update_engine() recompute the leader and read lease of every local replica."""
        self._stale |= self.groups - self.absent

    def on_leader_report(self, group: GroupId, term: int, member: NodeNumber) -> None:
        """Notes a member's report that it leads the group. The group may come from a split not yet known here."""
        if group < GROUPS_MAX and term >= self._elsewhere.get(group, (0, NOBODY))[0]:
            self._elsewhere[group] = term, member
            self._stale.add(group)

    # ---- current state ----

    def leader_of(self, group: GroupId) -> tuple[int, NodeNumber]:
        """Returns (term, the worker process that leads the group), from the local Raft state or from other nodes'
        reports, whichever is newer. A node whose replica was removed learns of leaders only from reports, and may not
        even know of its removal."""
        raft = self._multi.peek(group)
        term, leader = self._elsewhere.get(group, (0, NOBODY))
        silent = raft.leader == NOBODY or raft.removed
        if leader not in (NOBODY, self._multi.node) and (term > raft.term or (silent and term == raft.term)):
            return term, leader
        return raft.term, self._multi.names.lane(group, raft.leader)

    @property
    def is_idle(self) -> bool:
        """Whether the engine is up to date and no group waits for a lease."""
        return not (self._stale or self._leaseless)

    def update_engine(self, now_us: Micros) -> None:
        """Tells the engine of changed leaders and leases."""
        if not (self._stale or self._leaseless):
            return
        stale, self._stale = self._stale | self._leaseless, set()
        self._leaseless.clear()
        for group in stale & self.groups:
            raft = self._multi.peek(group)
            if raft.members:
                self.absent.discard(group)
            else:
                self.absent.add(group)
                self.absent_changed.add(group)
            leads = raft.role is LEADER and raft.transfer_to == NOBODY and self.may_serve(group)
            row = (leads, raft.lease_until_us(now_us) if leads else 0, *self.leader_of(group))
            if leads and not row[1]:
                self._leaseless.add(group)
            if self._served.get(group) != row:
                self._served[group] = row
                self._serve(group, *row)
