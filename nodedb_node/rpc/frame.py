"""Encodes and decodes frames, which consist of a 20-byte header and a body. csrc/net/frame.h has the layout. Pure.

Invariant: a header's length is checked against its class's limit before anything is buffered. A message that spans
several frames is bounded too, and the messages of one stream never interleave.
"""

from __future__ import annotations

import struct
from enum import IntEnum

from msgspec import Struct

from nodedb_node._native import lib
from nodedb_node.config import ENTRY_BYTES_MAX, KIB, MIB

FRAME_HEADER_BYTES: int = lib.ND_FRAME_HEADER_BYTES
HEADER = struct.Struct("<IHBBQI")
assert HEADER.size == FRAME_HEADER_BYTES
unpack_header = HEADER.unpack_from
MESSAGES_ANY = 1 << 30


class BadBytes(ValueError):
    """A peer has sent bytes that violate the protocol."""


class Kind(IntEnum):
    """The traffic classes. Each has its own stream, limits and queue."""

    CONTROL = 0  # heartbeats, votes and membership: small, and always sent first
    LOG = 1  # entries of the log
    QUERY = 2  # client requests, scatter/gather and snapshots
    BULK = 3  # unused, but 0.10.0 opens its stream

    __hash__ = int.__hash__  # every frame looks up its class, and Enum's own hash is slow


class Flag(IntEnum):
    """A frame has exactly one of REQUEST, REPLY, ONEWAY and CANCEL. A reply may add ERROR, and MORE says that another
    part follows."""

    NONE = 0
    REQUEST = 1
    REPLY = 2
    ERROR = 4
    ONEWAY = 8
    CANCEL = 16
    MORE = 32


# The valid combinations of flags, and whether each needs a request id.
MORE = int(Flag.MORE)
HAS_ID: dict[int, bool] = {
    int(role | more): role != Flag.ONEWAY
    for role in (Flag.REQUEST, Flag.REPLY, Flag.REPLY | Flag.ERROR, Flag.ONEWAY, Flag.CANCEL)
    for more in (0, MORE)
}

# The largest body of one frame, and of one message in several frames, by class.
CHUNK_BYTES = 256 * KIB
FRAME_BYTES_MAX: dict[Kind, int] = {
    Kind.CONTROL: 256 * KIB,
    Kind.LOG: 4 * MIB,
    Kind.QUERY: 4 * MIB,
    Kind.BULK: CHUNK_BYTES + 4 * KIB,
}
MESSAGE_BYTES_MAX: dict[Kind, int] = {
    Kind.CONTROL: 1 * MIB,
    Kind.LOG: ENTRY_BYTES_MAX + 1 * MIB,
    Kind.QUERY: ENTRY_BYTES_MAX + 1 * MIB,
    Kind.BULK: CHUNK_BYTES + 4 * KIB,
}
# The limit until the greeting has been accepted.
GREETING_BYTES_MAX = 4 * KIB
GREETING_LIMITS = (GREETING_BYTES_MAX, 0, 0, 0)
LIMITS = tuple(FRAME_BYTES_MAX[kind] for kind in Kind)

assert all(FRAME_BYTES_MAX[kind] <= MESSAGE_BYTES_MAX[kind] for kind in Kind)
assert MESSAGE_BYTES_MAX[Kind.LOG] >= ENTRY_BYTES_MAX + KIB  # leaves room for the headers of an append


class FrameError(BadBytes):
    """The peer has sent an invalid frame, which ends its session."""


class Frame(Struct, frozen=True, gc=False):
    """One complete message. `id` is 0 for a one-way message. `deadline_ms` is the call's remaining time, or 0."""

    type: int
    flags: int
    kind: Kind
    id: int
    deadline_ms: int
    body: bytes


def encode_header(length: int, frame: Frame, flags: int) -> bytes:
    return HEADER.pack(length, frame.type, flags, frame.kind, frame.id, frame.deadline_ms)


def encode(frame: Frame) -> list[bytes]:
    """Returns the buffers to write: a header and a body for each part of the message."""
    body, limit = frame.body, FRAME_BYTES_MAX[frame.kind]
    assert len(body) <= MESSAGE_BYTES_MAX[frame.kind], f"{len(body)} bytes of class {frame.kind.name}"
    if len(body) <= limit:
        return [encode_header(len(body), frame, frame.flags), body]
    pieces: list[bytes] = []
    for start in range(0, len(body), limit):
        part = body[start : start + limit]
        last = start + limit >= len(body)
        pieces += [encode_header(len(part), frame, frame.flags | (0 if last else Flag.MORE)), part]
    return pieces


def encoded_size(frame: Frame) -> int:
    """Returns the total size of the buffers that encode() would return."""
    limit = FRAME_BYTES_MAX[frame.kind]
    parts = max(1, -(-len(frame.body) // limit))
    return len(frame.body) + parts * FRAME_HEADER_BYTES


class FrameReader:
    """Splits one stream into messages. It must not be used after a FrameError."""

    def __init__(self, kind: Kind, limits: tuple[int, ...] = LIMITS) -> None:
        self._kind = kind
        self._limit = limits[kind]
        self._rest = bytearray()
        self._wanted = 0  # the buffered size at which parsing can continue
        self._parts: list[bytes] = []
        self._parts_bytes = 0
        self._first: Frame | None = None

    def feed(self, data: bytes, most: int = MESSAGES_ANY) -> list[Frame]:
        """Returns up to `most` messages that these bytes complete, and buffers the rest. `data` may be any buffer whose
        slices are bytes; no reference to it is kept."""
        if self._rest:
            self._rest += data
            if len(self._rest) < self._wanted:
                return []
            data = bytes(self._rest)
            self._rest.clear()
        messages: list[Frame] = []
        at, size, kind, wanted = 0, len(data), self._kind, 0
        while len(messages) < most:
            start = at + FRAME_HEADER_BYTES
            if start > size:
                wanted = FRAME_HEADER_BYTES
                break
            length, type_, flags, of_kind, id_, deadline_ms = unpack_header(data, at)
            if length > self._limit or of_kind != kind or HAS_ID.get(flags) is not (id_ != 0):
                raise FrameError(
                    f"a frame that no version sends on the stream of {kind.name}: {length} bytes, "
                    f"class {of_kind}, flags {flags:#x}, id {id_}"
                )
            end = start + length
            if end > size:
                wanted = FRAME_HEADER_BYTES + length
                break
            frame = Frame(type_, flags & ~MORE, kind, id_, deadline_ms, data[start:end])
            at = end
            if flags & MORE or self._first is not None:
                messages += self._reassemble(frame, flags & MORE != 0)
            else:
                messages.append(frame)
        if at < size:
            self._rest += data[at:]
            self._wanted = wanted
        return messages

    def lift_greeting_limit(self) -> None:
        """Raises the size limit from the greeting's to the class's."""
        self._limit = LIMITS[self._kind]

    @property
    def waiting_bytes(self) -> int:
        """The number of bytes that are buffered for incomplete messages."""
        return len(self._rest) + self._parts_bytes

    def _reassemble(self, frame: Frame, more: bool) -> tuple[Frame, ...]:
        """Adds a part to the current message, and returns the message if that was its last part."""
        first = self._first or frame
        same = (first.type, first.flags, first.id) == (frame.type, frame.flags, frame.id)
        if not same:
            raise FrameError("a message began before the parts of another one were complete")
        self._parts_bytes += len(frame.body)
        if self._parts_bytes > MESSAGE_BYTES_MAX[self._kind]:
            raise FrameError(f"a message of class {self._kind.name} above its limit")
        self._first = first
        self._parts.append(frame.body)
        if more:
            return ()
        body = b"".join(self._parts)
        self._first, self._parts, self._parts_bytes = None, [], 0
        return (Frame(first.type, first.flags, first.kind, first.id, first.deadline_ms, body),)
