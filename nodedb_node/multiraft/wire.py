"""Encodes and decodes the frame bodies that carry Raft messages between two workers. Pure.

A body consists of the head's length (u32), the head (the messages in msgpack), and then the entries of each append in
order. An entry is its length (u32), its kind (u32) and its payload (csrc/groups/log/log_tail.h). C copies the entries
once, from where the worker keeps them. Invariant: a body that does not decode is the peer's error (BadBytes), never
this process's.
"""

import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

import msgspec

from nodedb_node._native import ffi
from nodedb_node.errors import UNREADABLE
from nodedb_node.multiraft.messages import LaneMessage
from nodedb_node.multiraft.wal_records import KIND_OF_WAL
from nodedb_node.raft.messages import AppendEntries, Entry, LogIndex
from nodedb_node.rpc.frame import BadBytes, Kind

BODY_BYTES = 2 << 20  # frame size limit; further AppendEntries start a new frame, but a single one may exceed it
HEAD = struct.Struct("<I")
PART = struct.Struct("<II")
GARBLED: tuple[type[Exception], ...] = (*UNREADABLE, struct.error)

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(list[LaneMessage]).decode

Fill = Callable[[int, LogIndex, LogIndex, Any, int], int]
"""(group, first, last, buffer, offset) → size of the entries, or 0 if they are gone. Copies them to buffer, if any."""


def encode_frames(messages: Sequence[LaneMessage], fill: Fill) -> Iterator[tuple[Kind, bytes]]:
    """Yields the frames that carry the messages to one peer. Heartbeats, votes and responses come first, as control
    traffic. All appends use the log stream, even empty ones, which would otherwise overtake earlier appends and be
    refused."""
    appends: list[AppendEntries] = []
    small: list[LaneMessage] = []
    for message in messages:
        if type(message) is AppendEntries:
            appends.append(message)
        else:
            small.append(message)
    if small:
        head = _encode(small)
        yield Kind.CONTROL, HEAD.pack(len(head)) + head
    yield from _encode_append_frames(appends, fill)


def _encode_append_frames(appends: Iterable[AppendEntries], fill: Fill) -> Iterator[tuple[Kind, bytes]]:
    part: list[tuple[AppendEntries, int]] = []
    size = 0
    for message in appends:
        needs = 0
        if message.last_index > message.prev_index:
            needs = fill(message.group, message.prev_index + 1, message.last_index, None, 0)
            if needs == 0:
                continue  # the entries were compacted meanwhile; the leader retries and finds that it needs a snapshot
        if part and size + needs > BODY_BYTES:
            yield Kind.LOG, _encode_body(part, size, fill)
            part, size = [], 0
        part.append((message, needs))
        size += needs
    if part:
        yield Kind.LOG, _encode_body(part, size, fill)


def _encode_body(part: list[tuple[AppendEntries, int]], size: int, fill: Fill) -> bytes:
    head = _encode([message for message, _ in part])
    at = HEAD.size + len(head)
    buffer = ffi.new("uint8_t[]", at + size)
    ffi.memmove(buffer, HEAD.pack(len(head)) + head, at)
    for message, needs in part:
        if needs:
            fill(message.group, message.prev_index + 1, message.last_index, buffer, at)
            at += needs
    return bytes(ffi.buffer(buffer))


def decode_messages(body: bytes) -> list[LaneMessage]:
    """Decodes a body into messages with their entries. Raises BadBytes if it is malformed."""
    try:
        (length,) = HEAD.unpack_from(body)
        messages = _decode(memoryview(body)[HEAD.size : HEAD.size + length])
        at = HEAD.size + length
        for i, message in enumerate(messages):
            if type(message) is AppendEntries and message.last_index > message.prev_index:
                messages[i], at = _attach_entries(message, body, at)
    except GARBLED as error:
        raise BadBytes(f"not Raft's messages: {error}") from error
    if at != len(body):
        raise BadBytes("bytes are left over behind Raft's messages")
    return messages


def _attach_entries(message: AppendEntries, body: bytes, at: int) -> tuple[AppendEntries, int]:
    runs = message.runs
    if not runs or runs[0][0] != message.prev_index + 1 or message.last_index - message.prev_index > len(body):
        raise BadBytes("an append without terms")
    entries, at = decode_entries(body, at, runs, message.prev_index + 1, message.last_index)
    return msgspec.structs.replace(message, entries=entries, runs=()), at


def decode_entries(
    body: bytes, at: int, runs: Sequence[tuple[LogIndex, int]], first: LogIndex, last: LogIndex
) -> tuple[list[Entry], int]:
    """Decodes the entries first..last from offset `at` of the body. Returns them and the offset after them."""
    entries, run = [], 0
    for index in range(first, last + 1):
        if run + 1 < len(runs) and runs[run + 1][0] == index:
            run += 1
        size, kind = PART.unpack_from(body, at)
        at += PART.size
        if size > len(body) - at:
            raise BadBytes("an entry is cut")
        entries.append(Entry(runs[run][1], KIND_OF_WAL.get(kind, kind), size, body[at : at + size]))
        at += size
    return entries, at
