"""Sends the Raft messages of this worker's groups to their other members, and copies new entries to the engine's
in-memory log (the "tail").

Invariants: an entry is in the tail before it is sent or applied. A message that depends on records is sent only when
they are durable. The engine learns of changes in leadership (service.py) before any message is sent. A
group is `shared` from the moment its configuration names other members until the process exits. Raft makes all the
decisions.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, Protocol

from nodedb_node._native import ffi
from nodedb_node.ids import GroupId, NodeNumber
from nodedb_node.multiraft import wire
from nodedb_node.multiraft.core import MultiRaft
from nodedb_node.multiraft.messages import LaneMessage, RaftOutput
from nodedb_node.multiraft.service import LeaderTracker
from nodedb_node.multiraft.snapshot import messages as snapshot
from nodedb_node.multiraft.wal_records import KIND_TO_WAL
from nodedb_node.native.wake import UnhandledMessage
from nodedb_node.raft.messages import Append, AppendResponse, ConfigurationChanged, LogIndex, Micros, Reset
from nodedb_node.rpc.frame import Kind


class StateMachine(Protocol):
    """The engine methods that groups with other members need (native.engine.Engine)."""

    def share(self, group: int, shared: bool) -> None: ...
    def serve(self, group: int, leads: bool, lease_us: int, term: int, leader: int) -> None: ...
    def keep(self, group: int, index: int, term: int, kind: int, data: bytes) -> None: ...
    def kept_from(self, group: int) -> int: ...
    def entries_bytes(self, group: int, first: int, last: int) -> int: ...
    def entries(self, group: int, first: int, last: int, buffer: Any, at: int) -> None: ...
    def installed(self, group: int, index: int, term: int) -> None: ...
    def suspend_follower_reads(self, group: int, suspended: bool) -> None: ...
    def forget(self, group: int) -> None: ...
    def stopped_at(self, group: int) -> int: ...
    def applied(self, group: int) -> tuple[int, int]: ...
    def reach(self, group: int) -> int: ...
    def is_store_full(self) -> bool: ...
    def awaits_rows(self, group: int) -> bool: ...
    def take_postponed(self) -> list[tuple[int, int, int]]: ...

    @property
    def handle(self) -> Any:
        """Returns the pointer to the engine's C struct, nd_engine."""


class MemberConnections(Protocol):
    """The worker's connections to the other members."""

    def send(self, member: NodeNumber, kind: Kind, body: bytes) -> None:
        """Sends a frame body made by wire.encode_frames. Drops it if the connection is down or its queue is full."""

    def send_bundle(self, member: NodeNumber, kind: Kind, body: bytes) -> None:
        """Like send, for a multi-group message made by bundle.py."""

    def send_snapshot(self, member: NodeNumber, messages: Sequence[snapshot.Message]) -> None: ...

    def mail_left(self, mail: UnhandledMessage) -> None:
        """Handles a forwarded client request or reply that the C code left to Python."""


class RaftOutbox:
    """The outgoing messages and new entries of one worker's log."""

    def __init__(
        self,
        multi: MultiRaft,
        machine: StateMachine | None,
        older: Callable[[int, LogIndex, LogIndex], bytes],
        is_backlog_full: Callable[[int], bool],
    ) -> None:
        """older(group, first, last) reads entries from the log files, encoded for sending. It returns b"" if some have
        been compacted away. is_backlog_full(group) says that too many of its entries wait to be applied."""
        self._is_backlog_full = is_backlog_full
        self._withheld: dict[GroupId, tuple[NodeNumber, AppendResponse]] = {}  # the latest one of each such group
        self.service = LeaderTracker(multi, self._set_engine_leader)
        self.shared = self.service.groups
        self.reset_turn = 0  # sequence number of the newest write that resets a group's log (snapshot or split)
        self._multi, self._machine, self._older = multi, machine, older
        self._members: MemberConnections | None = None
        self._out: dict[NodeNumber, list[LaneMessage]] = {}
        self._bulk: list[tuple[NodeNumber, Sequence[snapshot.Message]]] = []
        # Outgoing messages that wait for a log write to become durable, as (its sequence number, messages by peer).
        self._held: deque[tuple[int, dict[NodeNumber, list[LaneMessage]]]] = deque()
        self._appended: list[tuple[GroupId, Append]] = []  # entries not yet copied to the engine's in-memory log
        self._read: dict[tuple[int, LogIndex, LogIndex], bytes] = {}  # cache of entries read from disk for one send
        for group in multi.groups():
            self._on_configuration_changed(group)

    def connect(self, members: MemberConnections) -> None:
        self._members = members

    # ---- the groups' output ----

    def queue_output(self, turn: RaftOutput) -> None:
        """Queues the groups' outgoing messages for sending, and their new entries for the engine's in-memory log."""
        for row in turn.records:
            if type(row.record) is Append and row.group in self.shared:
                self._appended.append((row.group, row.record))
            elif type(row.record) is Reset:
                self.reset_turn = turn.number
        for group, event in turn.events:
            if type(event) is ConfigurationChanged:
                self._on_configuration_changed(group)
        self.service.note_leader_changes(turn)
        self._queue_messages(turn.free)
        if turn.after:
            self._held.append((turn.number, turn.after))
        self._bulk += turn.bulk.items()

    def _on_configuration_changed(self, group: GroupId) -> None:
        raft = self._multi.peek(group)
        alone = raft.members.keys() == {raft.node} or (not raft.members and raft.halted)
        if group not in self.shared and not alone:
            self.share(group)

    def share(self, group: GroupId) -> None:
        """Marks the group as having members on other nodes from now on."""
        assert self._machine is not None, "this process has no part for groups with other members"
        self._machine.share(group, True)
        self.service.add(group)

    def _queue_messages(self, messages: dict[NodeNumber, list[LaneMessage]]) -> None:
        for member, rows in messages.items():
            self._out.setdefault(member, []).extend(rows)

    def release_durable_messages(self, number: int) -> None:
        """Releases the messages that waited for log write `number`, or an earlier one, to become durable."""
        while self._held and self._held[0][0] <= number:
            for member, rows in self._held.popleft()[1].items():
                self._out.setdefault(member, []).extend(row for row in rows if not self._withhold(member, row))

    def _withhold(self, member: NodeNumber, message: LaneMessage) -> bool:
        """Keeps back an acknowledgement while the group's backlog is full, so that the leader's window closes."""
        if type(message) is not AppendResponse or not message.ok or not self._is_backlog_full(message.group):
            return False
        _, before = self._withheld.get(message.group, (member, message))
        if (message.term, message.request, message.index) >= (before.term, before.request, before.index):
            self._withheld[message.group] = member, message
        return True

    @property
    def is_idle(self) -> bool:
        """Whether nothing waits to be sent, copied to the engine's in-memory log or reported to the engine."""
        return not (self._out or self._bulk or self._held or self._withheld or self._appended) and self.service.is_idle

    def keep(self) -> None:
        """Copies entries received from a leader, and entries that Raft itself created, to the engine's in-memory copy
        of the newest log entries. Entries that the engine proposed are already there."""
        appended, self._appended = self._appended, []
        for group, record in appended:
            assert self._machine is not None
            for index, entry in enumerate(record.entries, record.first):
                if type(entry.data) is not int:
                    self._machine.keep(group, index, entry.term, KIND_TO_WAL[entry.kind], entry.data or b"")

    # ---- sending ----

    def send(self, now_us: Micros) -> None:
        """Sends all messages that are ready, in one frame per traffic class and member if they fit."""
        if self._appended:
            self.keep()
        self.service.update_engine(now_us)
        for group in [group for group in self._withheld if not self._is_backlog_full(group)]:
            member, response = self._withheld.pop(group)
            self._out.setdefault(member, []).insert(0, response)
        if not (self._out or self._bulk):
            return
        out, self._out = self._out, {}
        bulk, self._bulk = self._bulk, []
        if self._members is None:
            return  # there are no connections yet; Raft retries requests that get no reply
        for member, messages in out.items():
            for kind, body in wire.encode_frames(messages, self.copy_entries):
                self._members.send(member, kind, body)
        for member, rows in bulk:
            self._members.send_snapshot(member, rows)

    def send_heartbeat(self, member: NodeNumber, beat: LaneMessage) -> None:
        """Sends the heartbeat immediately, ahead of the messages queued for the member."""
        if self._members is not None:
            for kind, body in wire.encode_frames([beat], self.copy_entries):
                self._members.send(member, kind, body)

    def copy_entries(self, group: int, first: LogIndex, last: LogIndex, buffer: Any, at: int) -> int:
        """Copies entries first..last to `buffer`, if given, and returns their size (wire.Fill). Entries that the engine
        has in memory come from there, as they may not be on disk yet; older ones are read from the log files."""
        assert self._machine is not None
        kept = self._machine.kept_from(group) or last + 1
        old = b""
        if first < kept:
            old = self._read_from_log_files((group, first, min(last, kept - 1)), buffer is not None)
            if not old:
                return 0
            first = kept
        size = self._machine.entries_bytes(group, first, last) if first <= last else 0
        if buffer is not None:
            ffi.memmove(buffer + at, old, len(old))  # slice assignment would copy one byte at a time
            if size:
                self._machine.entries(group, first, last, buffer, at + len(old))
        return len(old) + size

    def _read_from_log_files(self, place: tuple[int, LogIndex, LogIndex], copied: bool) -> bytes:
        """Reads the entries `place` = (group, first, last) from the log files. fill() asks twice, first for their size
        and then to copy them (`copied`), so the first result is cached."""
        found = self._read.pop(place, b"") or self._older(*place)
        if found and not copied:
            self._read[place] = found
        return found

    def _set_engine_leader(self, group: int, leads: bool, lease_us: Micros, term: int, leader: int) -> None:
        assert self._machine is not None
        self._machine.serve(group, leads, lease_us, term, leader)
