"""Tracks the replicas of one worker whose stored rows are damaged, until they are deleted or replaced.

A damaged replica's log is intact, so it keeps voting and acknowledging entries, even after it has stopped applying
them. It never deletes its rows by its own decision, since they may be the best that is left. A leader with intact rows
removes it from the group and adds its node again (membership/placement.py), and only then are they deleted.
"""

from collections.abc import Callable, Iterable

from nodedb_node import log
from nodedb_node.ids import GroupId, NodeNumber
from nodedb_node.multiraft.core import MultiRaft
from nodedb_node.multiraft.exchange import StateMachine
from nodedb_node.multiraft.service import LeaderTracker


class DamagedReplicas:
    def __init__(self, multi: MultiRaft, machine: StateMachine | None, service: LeaderTracker) -> None:
        self.groups: set[GroupId] = set()
        self.discarded = 0
        self.marked: Callable[[], Iterable[GroupId]] = tuple  # returns the groups with damaged vShards in the store
        self.on_change: Callable[[], None] = lambda: None
        self._reported: dict[NodeNumber, dict[GroupId, int]] = {}  # by peer: the ids of its damaged replicas
        self._multi, self._machine, self._service = multi, machine, service

    def refresh(self) -> None:
        machine, service = self._machine, self._service
        if machine is None:
            return
        service.stopped = {group for group in service.stopped if machine.stopped_at(group)}
        before, self.groups = self.groups, service.groups.intersection(self.marked()) | service.stopped
        for group in sorted(self.groups - before):
            machine.clears(group)  # ends follower reads
            log.error("a replica is damaged, and will be refilled from an intact one", group=group)
            self.on_change()
        self.discarded += len(before - self.groups)

    def handle_stopped_group(self, group: GroupId) -> bool:
        """Handles a group whose entries the engine no longer applies. Returns False if damage is not the reason."""
        if group not in self._service.stopped:
            self.refresh()
            if group not in self.groups:
                return False
            self._service.stopped.add(group)
            self._service.mark_all_stale()
        return True

    def report(self) -> tuple[tuple[GroupId, int], ...]:
        """Returns (group, replica id) for the leaders. The id keeps a late report from condemning the next replica."""
        return tuple((group, self._multi.peek(group).replica) for group in sorted(self.groups))

    def on_peer_report(self, peer: NodeNumber, report: Iterable[tuple[GroupId, int]]) -> None:
        self._reported[peer] = dict(report)
        if self._reported[peer]:
            self.on_change()

    def is_reported(self, group: GroupId, member: NodeNumber, replica: int) -> bool:
        return self._reported.get(self._multi.names.lane(group, member), {}).get(group) == replica
