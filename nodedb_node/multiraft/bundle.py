"""Sends and receives bundles: the Raft messages of groups on the C fast path (csrc/groups/raft_bundle.h).

Sending takes one or two C calls per member for all groups. Received messages that the fast path refuses are converted
for Raft in Python. Invariant: a bundle that does not decode is the peer's error (BadBytes), never this process's, and
no part of it is processed.
"""

import struct
from collections.abc import Callable, Sequence
from typing import Any

from nodedb_node._native import ffi, lib
from nodedb_node.ids import GroupId, NodeNumber
from nodedb_node.multiraft.core import MultiRaft
from nodedb_node.multiraft.wire import BODY_BYTES, PART, Fill, decode_entries
from nodedb_node.raft.messages import AppendEntries, AppendResponse, Micros, ReplicaId
from nodedb_node.rpc.frame import BadBytes, Kind

MESSAGES = 1024  # messages fetched from C per call
BODY = struct.Struct("<II")
MESSAGE = struct.Struct("<4I8Q")  # the layout of the C struct nd_fast_path_msg

Send = Callable[[NodeNumber, Kind, bytes], None]


class MessageBundler:
    """Sends and receives one worker's bundles: messages that carry the Raft traffic of many groups."""

    def __init__(self, multi: MultiRaft, engine: Any, fill: Fill) -> None:
        """engine: an nd_engine. fill: reads entries that the engine no longer has in memory."""
        self._multi, self._engine, self._fill = multi, engine, fill
        self._messages = ffi.new("nd_fast_path_msg[]", MESSAGES)
        self._numbers = ffi.new("uint32_t[]", lib.ND_GROUPS_MAX)
        self._count, self._bytes = ffi.new("uint32_t *"), ffi.new("uint64_t *")

    # ---- sending ----

    def send(self, now_us: Micros, send: Send) -> None:
        """Sends all pending messages of the fast path."""
        fast_path, messages = self._multi.fast_path.handle, self._messages
        if not lib.nd_fast_path_has_work(fast_path):
            return
        for member in self._multi.connected:
            count = MESSAGES
            while count == MESSAGES:
                count = lib.nd_fast_path_next_messages(fast_path, member, now_us, messages, MESSAGES, self._count)
                answers = self._count[0]
                if answers:
                    self._send(member, Kind.CONTROL, messages, answers, send)
                if answers < count:
                    self._send(member, Kind.LOG, messages + answers, count - answers, send)
        lib.nd_fast_path_on_messages_sent(fast_path, now_us)

    def _send(self, member: NodeNumber, kind: Kind, messages: Any, count: int, send: Send) -> None:
        while count:
            fit = lib.nd_raft_bundle_count_fitting(self._engine, messages, count, BODY_BYTES, self._bytes)
            if fit:
                body = ffi.new("uint8_t[]", self._bytes[0])
                lib.nd_raft_bundle_write(self._engine, messages, fit, body)
                send(member, kind, bytes(ffi.buffer(body)))
            else:
                fit = 1
                self.send_from_log_files(member, bytes(ffi.buffer(messages, ffi.sizeof("nd_fast_path_msg"))), send)
            messages, count = messages + fit, count - fit

    def send_from_log_files(self, member: NodeNumber, message: bytes, send: Send) -> None:
        """Sends an AppendEntries whose entries are only in the log files. Drops it if they were compacted away."""
        group, _, _, _, _, _, _, _, prev, last, _, _ = MESSAGE.unpack(message)
        place = (group, prev + 1, last)
        size = self._fill(*place, None, 0)
        if size:
            entries = ffi.new("uint8_t[]", size)
            self._fill(*place, entries, 0)
            send(member, Kind.LOG, BODY.pack(1, 0) + message + bytes(ffi.buffer(entries)))

    # ---- receiving ----

    def receive(
        self, now_us: Micros, member: NodeNumber, body: bytes
    ) -> tuple[Any, int, int, Sequence[AppendEntries | AppendResponse]]:
        """Processes a received bundle of Raft messages. Returns (records to write, their count, sequence number of that
        write, messages left for Raft in Python). The records point into `body`; the sequence number is 0 if the bundle
        has no entries."""
        fast_path, numbers = self._multi.fast_path.handle, self._numbers
        count = lib.nd_raft_bundle_check(body, len(body), self._count)
        if count < 0:
            raise BadBytes("not appends and answers")
        entries = self._count[0]
        for i in range(lib.nd_raft_bundle_slow_path_groups(fast_path, body, numbers)):
            self._multi.enter_fast_path(GroupId(numbers[i]))
        turn = self._multi.open_turn() if entries else 0
        records = ffi.new("nd_wal_rec[]", entries + 1)
        view = ffi.from_buffer(body)
        left = ffi.new("uint32_t[]", count)
        count = lib.nd_raft_bundle_process(
            self._engine, fast_path, member, view, turn, now_us, records, self._count, left
        )
        found = self.decode_unhandled(member, body, frozenset(ffi.unpack(left, count))) if count else ()
        return records, self._count[0], turn, found

    def decode_unhandled(
        self, member: NodeNumber, body: bytes, left: frozenset[int]
    ) -> list[AppendEntries | AppendResponse]:
        """Decodes, for Raft in Python, the messages of a multi-group bundle that the C fast path did not handle. `left`
        holds their positions in the bundle."""
        found: list[AppendEntries | AppendResponse] = []
        names = self._multi.names
        count, _ = BODY.unpack_from(body)
        at = BODY.size + count * MESSAGE.size
        for i in range(count):
            row = MESSAGE.unpack_from(body, BODY.size + i * MESSAGE.size)
            group, kind, _, entries, sender_replica, replica, term, request, prev, last, commit, acked = row
            sender, receiver = names.member(group, member), names.own_member(group)
            head = (GroupId(group), sender, ReplicaId(sender_replica), receiver, ReplicaId(replica), term)
            if i not in left:
                for _ in range(entries):
                    at += PART.size + PART.unpack_from(body, at)[0]
            elif kind == lib.ND_FAST_PATH_ANSWER:
                found.append(AppendResponse(*head, request, True, last))
            else:
                rows, at = decode_entries(body, at, ((prev + 1, term),), prev + 1, last)
                promise_us = self._multi.config.group.election_min_us
                append = AppendEntries(*head, request, prev, term, last, commit, acked, (), rows, 0, 0, promise_us)
                found.append(append)
        return found
