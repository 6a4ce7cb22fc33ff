"""csrc/turn/wake.h: the worker's turns that run entirely in C. Does I/O: it uses the lanes and writes the log.

Invariant: an open C object is closed exactly once, after the lanes that it was given.
"""

import os
from collections.abc import Callable, Set
from typing import Any, NamedTuple

from nodedb_node._native import ffi, lib
from nodedb_node.ids import NodeNumber
from nodedb_node.rpc.frame import LIMITS, Flag, Kind
from nodedb_node.rpc.messages import Type

LANES, CLIENTS, BELL, DISK = lib.ND_WAKE_LANES, lib.ND_WAKE_CLIENTS, lib.ND_WAKE_BELL, lib.ND_WAKE_DISK
EDGE = lib.ND_WAKE_EDGE
BACK, LEFT, TOLD = lib.ND_WAKE_BACK, lib.ND_WAKE_LEFT, lib.ND_WAKE_TOLD
COMMITTED, UNDONE, CHECKPOINT = lib.ND_WAKE_COMMITTED, lib.ND_WAKE_UNDONE, lib.ND_WAKE_CHECKPOINT

assert lib.ND_FRAME_ONEWAY == Flag.ONEWAY and lib.ND_FRAME_BUNDLE == Type.BUNDLE
assert (lib.ND_FRAME_COMMANDS, lib.ND_FRAME_REPLIES, lib.ND_FRAME_MESSAGES) == (
    Type.COMMANDS,
    Type.REPLIES,
    Type.MESSAGES,
)


class UnhandledMessage(NamedTuple):
    """A message that the C fast path left for Python."""

    member: NodeNumber
    kind: Kind
    type: Type
    body: bytes
    came: bool  # received, not outgoing; a received one that is no BUNDLE was malformed and is discarded
    numbers: frozenset[int]  # for a received bundle, the messages that the groups did not process
    alone: bool  # the body is one message, whose entries are in the log's files only


def _dispatch_c_callback(owner: Any, what: int, bits: int) -> None:
    ffi.from_handle(owner)(what, bits)


ffi.def_extern("nd_wake_left")(_dispatch_c_callback)


class NativeEventLoop:
    """Runs a worker's turns entirely in C. It owns an nd_wake."""

    def __init__(self, engine: Any, fast_path: Any, io: Any, wal_index: Any, last: Any) -> None:
        """Borrows the handles of the components that it drives, and the log's array of last indexes."""
        self.handle: Any = lib.nd_wake_new(engine, fast_path, io, wal_index, last)
        if self.handle == ffi.NULL:
            raise MemoryError
        self.state = ffi.new("nd_wake_log *")
        self.records = lib.nd_engine_sealed_records(engine)  # the log records, of which `state.proposed` is the count
        self._borrowed = (fast_path, last)
        self._message, self._count = ffi.new("nd_wake_message *"), ffi.new("uint32_t *")
        self._table: Any = None
        self.lanes: dict[NodeNumber, Any] = {}

    def attach_carrier(self, table: Any) -> None:
        """Attaches the lanes' `nd_carrier *`."""
        lib.nd_wake_set_transport(self.handle, table)
        self._table = table

    def has_lanes_to(self, members: Set[NodeNumber]) -> bool:
        """Whether C can read the lanes, and has one to each of the members."""
        return self._table is not None and members <= self.lanes.keys()

    def lane(self, member: NodeNumber, lane: Any) -> None:
        """Sets the member's `nd_lane *`, or None if the member has no lane."""
        lib.nd_wake_set_lane(self.handle, member, lane or ffi.NULL)
        if lane:
            self.lanes[member] = lane
        else:
            self.lanes.pop(member, None)

    def watch(self, fd: int, what: int) -> None:
        """Runs a turn whenever `fd` is readable. what: LANES, BELL or DISK, perhaps with EDGE."""
        code = lib.nd_wake_watch_fd(self.handle, fd, what)
        if code < 0:
            raise OSError(-code, os.strerror(-code), "a worker's descriptors")

    def set_callback(self, time: Any, rest: Callable[[int, int], None]) -> None:
        """Sets the clock (an nd_time *) and the callback. `rest(what, bits)` is called when a turn leaves work for
        Python, and must not raise."""
        self._owner = time, ffi.new_handle(rest), rest
        lib.nd_wake_set_callback(self.handle, time, lib.nd_wake_left, self._owner[1])

    def notify_on_commit(self, commits: bool) -> None:
        """Sets whether `rest` is called after entries were applied, even if no other work is left."""
        lib.nd_wake_report_commits(self.handle, commits)

    def turn(self) -> None:
        """Runs a turn for the descriptors that are readable now."""
        lib.nd_wake_on_readable(self.handle)

    def set_messages_pending(self, waits: bool) -> None:
        """Tells C whether Python has queued messages for other nodes, which must be sent before C's own."""
        lib.nd_wake_set_messages_queued(self.handle, waits)

    def lend_log(self) -> None:
        """Hands the log to C, starting from `state`."""
        lib.nd_wake_lend_log(self.handle, self.state)

    def reclaim_log(self) -> None:
        """Takes the log back from C, and updates `state`."""
        lib.nd_wake_reclaim_log(self.handle, self.state)

    def busy(self) -> bool:
        return bool(lib.nd_wake_busy(self.handle))

    def run(self, what: int, now_us: int, time_ms: int) -> int:
        """Runs one turn. Returns bits for the remaining work, including those of native.engine."""
        return raise_if_errno(lib.nd_wake_run(self.handle, what, now_us, time_ms))

    def unhandled_messages(self) -> list[UnhandledMessage]:
        """Returns the messages that the last run left for Python."""
        found, row = [], self._message
        while lib.nd_wake_next_unhandled(self.handle, row):
            numbers = frozenset(ffi.unpack(row.numbers, row.numbers_n)) if row.numbers_n else frozenset()
            body = ffi.buffer(row.body, row.len)[:]
            what = (row.member, Kind(row.stream), Type(row.type))
            found.append(UnhandledMessage(*what, body, bool(row.came), numbers, bool(row.alone)))
        return found

    def events(self) -> tuple[Any, int]:
        """Returns the events that C did not handle, as (nd_quic_event array, length), valid until the next read."""
        events = lib.nd_wake_unhandled_events(self.handle, self._count)
        return events, self._count[0]

    def close(self) -> None:
        if self.handle is not None:
            lib.nd_wake_free(self.handle)
            self.handle = None


def raise_if_errno(bits: int) -> int:
    """Returns `bits`, or raises OSError if it is a negative errno, which is fatal for the worker."""
    if bits < 0:
        raise OSError(-bits, os.strerror(-bits), "a worker's turn")
    return bits


assert LIMITS[:3] == (1 << 18, 1 << 22, 1 << 22), "wake.c has them too"
