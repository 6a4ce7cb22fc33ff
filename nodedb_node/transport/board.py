"""Publishes a process's lanes in a memory file, which control reads for the status. Does I/O.

Invariant: a checksum rejects torn writes, and the writer's pid identifies what a dead process left behind. No disk is
involved, so the writer never blocks.
"""

from __future__ import annotations

import os
import struct

import msgspec
from msgspec import Struct

from nodedb_node.native import kernels
from nodedb_node.transport.lane import LaneStatus

BYTES_MAX = 8 << 20
HEAD = struct.Struct("<II")  # length, CRC-32C of the JSON that follows


class TransportStatus(Struct, frozen=True, kw_only=True):
    """One process's lanes at one moment."""

    pid: int
    generation: int
    host: str
    port: int
    insecure: bool
    carrier: str  # the QUIC library: ngtcp2 or aioquic
    datagram_bytes: int  # the largest size that any connection uses, or 0
    lanes: tuple[LaneStatus, ...]
    tcp_lanes: int = 0  # how many of them go through a tunnel


def publish_transport_status(descriptor: int, board: TransportStatus) -> None:
    """Replaces the published state. The list of lanes is omitted if it is too large."""
    data = msgspec.json.encode(board)
    if len(data) > BYTES_MAX:
        data = msgspec.json.encode(msgspec.structs.replace(board, lanes=()))
    whole = HEAD.pack(len(data), kernels.crc32c(data)) + data
    written = os.pwrite(descriptor, whole, 0)
    assert written == len(whole), "memory files take a write whole"


def read_transport_status(descriptor: int) -> TransportStatus | None:
    """Returns the published state, or None if there is none or a write is in progress."""
    whole = os.pread(descriptor, os.fstat(descriptor).st_size, 0)
    if len(whole) < HEAD.size:
        return None
    length, crc = HEAD.unpack_from(whole)
    data = whole[HEAD.size : HEAD.size + length]
    if len(data) != length or kernels.crc32c(data) != crc:
        return None
    return msgspec.json.decode(data, type=TransportStatus)
