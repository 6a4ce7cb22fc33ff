"""Cleans up after replicas that have left this process for good, so that a new replica can start from nothing.

Invariant: first the log records the removal (a tombstone), then the store deletes the rows in steps, and only then may
a new replica start. After a crash in between, start.py finds the tombstone and deletes the remaining rows. Once the
tombstone is queued, no message reaches the old replica: it has forgotten its votes and must not vote again. The log
writes the tombstones and the snapshot executor deletes the rows, so there is no I/O here.
"""

from collections.abc import Callable, Iterable
from functools import partial

from nodedb_node.ids import GroupId
from nodedb_node.multiraft.core import MultiRaft
from nodedb_node.multiraft.exchange import StateMachine
from nodedb_node.raft.messages import Micros, Restored

REST_US = 10_000_000  # delay before a removed replica's rows are deleted; if re-added sooner, it keeps them

Clear = Callable[[GroupId, Callable[[bool], None]], None]
"""Deletes a group's rows. Calls back with True once that is durable, or with False if it cannot be done now."""


class RemovedReplicas:
    """Tracks the replicas that were removed from this process, until their rows are deleted."""

    def __init__(self, multi: MultiRaft, machine: StateMachine | None, clear: Clear, gone: Iterable[GroupId]) -> None:
        """gone: groups that have a tombstone in the log and no rows in the store."""
        self._multi, self._machine, self._clear = multi, machine, clear
        self._due: dict[GroupId, Micros] = {}  # removed replicas that still have their rows, and when to delete them
        self._buried: dict[GroupId, int] = {}  # group → sequence number of the log write that records its removal
        self._cleared: set[GroupId] = set()  # groups whose rows are deleted, but whose old Raft state remains
        # Groups whose local replica's removal is logged → whether its rows are deleted, so that a new replica may
        # start.
        self.places = dict.fromkeys(gone, True)

    def __bool__(self) -> bool:
        """Whether any cleanup is pending."""
        return bool(self._due or self._buried or self._cleared)

    def schedule_cleanup(self, now_us: Micros, group: GroupId) -> None:
        """Schedules the cleanup of a replica that was told that it is no longer a member."""
        if group not in self.places:
            self._due.setdefault(group, now_us + REST_US)

    def discard(self, group: GroupId) -> None:
        """Deletes the damaged rows of a removed replica without the usual delay."""
        if group not in self.places:
            self._due[group] = 0
        elif self.places[group]:  # the damage was found after the replica had left
            self.places[group], self._buried[group] = False, 0

    def is_deleting_rows(self, group: GroupId) -> bool:
        return not self.places.get(group, True)

    def on_replica_replaced(self, group: GroupId) -> None:
        """Forgets the old replica, because a new one has replaced it."""
        self._due.pop(group, None)
        self.places.pop(group, None)

    def groups_due_for_tombstone(self, now_us: Micros) -> list[GroupId]:
        """Returns the groups whose removal should now be logged (as a tombstone record)."""
        return [group for group, due_us in self._due.items() if now_us >= due_us]

    def on_tombstone_queued(self, now_us: Micros, group: GroupId) -> int:
        """Notes that the group's removal record goes into the next append. Returns that write's sequence number."""
        del self._due[group]
        self.places[group] = False
        self._multi.transfers.drop_group(now_us, group)
        self._buried[group] = turn = self._multi.open_turn()
        return turn

    def advance_cleanup(self, now_us: Micros, durable: int) -> list[GroupId]:
        """Starts deleting the rows of replicas whose removal is now durable. Returns the groups whose deletion has
        finished, where a new replica may start. Call it when no log append is in flight; `durable` is the sequence
        number of the newest durable log write."""
        for group in [group for group, turn in self._buried.items() if turn <= durable]:
            del self._buried[group]
            if self._machine is not None:
                self._machine.clears(group)
            self._clear(group, partial(self._on_rows_deleted, group))
        free, self._cleared = self._cleared, set()
        for group in free:
            replica = self._multi.peek(group).replica
            self._multi.remove_group(now_us, group)
            self._multi.add_group(group, replica, Restored(), now_us)
            self.places[group] = True
        return sorted(free)

    def _on_rows_deleted(self, group: GroupId, done: bool) -> None:
        if done:
            assert self._machine is not None, "nobody else is a member of its groups"
            # The engine must forget the group before the next checkpoint, which would otherwise record the deleted rows
            # as present.
            self._machine.forget(group)
            self._cleared.add(group)
        else:
            self._buried[group] = 0  # deleting the rows failed; queue the group for another attempt
