"""Answers the bulk connection that `peer ping` of version 0.5.0 and earlier opens, and discards its data. Pure.

Nothing else ever used such a connection, and this version opens none. The replies need no state: each chunk names its
own offset.
"""

from __future__ import annotations

import struct

import msgspec

from nodedb_node.config import MIB
from nodedb_node.rpc.frame import Flag, Frame, FrameError, Kind
from nodedb_node.rpc.messages import Type

CREDIT_BYTES = 2 * MIB  # how far the sender may run ahead of the acknowledgements
CHUNK = struct.Struct("<16sQ")  # transfer, offset; the data follows
CREDIT = struct.Struct("<16sQQ")  # transfer, bytes received, bytes allowed
OFFSET_MAX = 1 << 60


def reply_to_bulk_frame(frame: Frame) -> Frame | None:
    """Returns the reply to a frame of a bulk connection, if it needs one. Raises FrameError for any other frame."""
    match frame.kind, frame.type, frame.flags:
        case Kind.BULK, Type.BULK_OPEN, Flag.REQUEST:
            return Frame(Type.BULK_OPEN, Flag.REPLY, Kind.BULK, frame.id, 0, msgspec.msgpack.encode([0, CREDIT_BYTES]))
        case Kind.BULK, Type.BULK_CHUNK, Flag.ONEWAY if len(frame.body) >= CHUNK.size:
            transfer, offset = CHUNK.unpack_from(frame.body)
            received = min(offset, OFFSET_MAX) + len(frame.body) - CHUNK.size
            credit = CREDIT.pack(transfer, received, received + CREDIT_BYTES)
            return Frame(Type.BULK_CREDIT, Flag.ONEWAY, Kind.BULK, 0, 0, credit)
        case Kind.BULK, Type.BULK_ABORT, Flag.ONEWAY:
            return None
        case _:
            raise FrameError(f"type {frame.type} has no place on a bulk connection")
