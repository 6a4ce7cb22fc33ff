"""MultiRaft with C for its usual work, as a worker has it, but for the bytes: messages and entries stay objects.

Half of the processes run it, whatever the others send, so that both kinds work on one history and the checkers compare
them. Invariant: what C says is handed out in the same turn, and no message tells which kind made it.
"""

from collections.abc import Iterable, Sequence
from typing import Any

from msgspec.structs import replace

from nodedb_node._native import ffi, lib
from nodedb_node.multiraft.core import MultiRaft
from nodedb_node.multiraft.messages import GroupRecord, LaneMessage, RaftOutput
from nodedb_node.raft.messages import DATA, Append, AppendEntries, AppendResponse, Entry, Position, Refusal

MESSAGES = 64


class FastPathMultiRaft(MultiRaft):
    """The coordinator of one life of a process."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._records: list[GroupRecord] = []
        self._messages = ffi.new("nd_fast_path_msg[]", MESSAGES)
        self._answers = ffi.new("uint32_t *")

    def propose(self, now_us: int, turn: Iterable[tuple[Any, int, Any]]) -> list[Position | Refusal]:
        rows = list(turn)
        records = ffi.new("nd_wal_rec[]", len(rows))
        for record, (group, size, _) in zip(records, rows, strict=True):
            record.group, record.len = group, size
        left, _ = self.propose_fast(records, len(rows))
        answers: list[Position | Refusal] = [(record.index, record.term) for record in records]
        for i, (group, size, data) in enumerate(rows):
            if i not in left:
                entry = Entry(records[i].term, DATA, size, data)
                self._records.append(GroupRecord(group, Append(records[i].index, [entry])))
        for i, answer in zip(left, super().propose(now_us, [rows[i] for i in left]), strict=True):
            answers[i] = answer
        return answers

    def step(self, now_us: int, peer: Any, frame: Sequence[LaneMessage]) -> None:
        for message in frame:
            if not self._take(now_us, peer, message):
                super().step(now_us, peer, [message])

    def _take(self, now_us: int, peer: Any, message: LaneMessage) -> bool:
        row = self._messages[0]
        ffi.memmove(ffi.addressof(row), bytes(ffi.sizeof(row)), ffi.sizeof(row))
        entries: Sequence[Entry] = ()
        if type(message) is AppendEntries:
            entries = message.entries
            plain = all(entry.term == message.term and entry.kind == DATA for entry in entries)
            if not plain or message.prev_term != message.term or message.release_of or message.sender != peer:
                return False
            row.kind, row.prev, row.last, row.entries = 1, message.prev_index, message.last_index, len(entries)
            row.commit, row.acked = message.commit, message.acked
        elif type(message) is AppendResponse:
            if not message.ok or message.quarantine or message.hint_index or message.sender != peer:
                return False
            row.kind, row.last = 2, message.index
        else:
            return False
        row.group, row.peer, row.term, row.request = message.group, peer, message.term, message.request
        row.sender_replica, row.receiver_replica = message.sender_replica, message.receiver_replica
        if not self.fast_path.has_group(message.group) and not self.enter_fast_path(message.group):
            return False
        turn = self.open_turn() if entries else 0
        sizes = [entry.size_bytes for entry in entries]
        if not lib.nd_fast_path_handle_message(self.fast_path.handle, ffi.addressof(row), sizes, turn, now_us):
            return False
        if entries:
            self._records.append(GroupRecord(message.group, Append(message.prev_index + 1, entries)))
        return True

    def take_turn(self, now_us: int) -> RaftOutput | None:
        turn = super().take_turn(now_us)
        handle = self.fast_path.handle
        if not lib.nd_fast_path_has_work(handle) and not self._records:
            return turn
        free: dict[Any, list[LaneMessage]] = {}
        for peer in self.connected:
            count = MESSAGES
            while count == MESSAGES:
                count = lib.nd_fast_path_next_messages(handle, peer, now_us, self._messages, MESSAGES, self._answers)
                free.setdefault(peer, []).extend(self._message(row) for row in self._messages[0:count])
        lib.nd_fast_path_on_messages_sent(handle, now_us)
        records, self._records = self._records, []
        free = {peer: messages for peer, messages in free.items() if messages}
        if not (records or free):
            return turn
        if turn is None:
            turn = RaftOutput(self.open_turn(), [], {}, {}, [], {}, [], [])
        for peer, messages in turn.free.items():
            free[peer] = [*messages, *free.get(peer, [])]
        return replace(turn, records=[*records, *turn.records], free=free)

    def _message(self, row: Any) -> AppendEntries | AppendResponse:
        head = (row.group, self.node, row.sender_replica, row.peer, row.receiver_replica, row.term, row.request)
        if row.kind == lib.ND_FAST_PATH_ANSWER:
            return AppendResponse(*head, True, row.last)
        runs = ((row.prev + 1, row.term),) if row.entries else ()
        promise_us = self.config.group.election_min_us
        return AppendEntries(*head, row.prev, row.term, row.last, row.commit, row.acked, runs, (), 0, 0, promise_us)
