"""The bytes of log entries (csrc/groups/log/batch.c) and of records (csrc/groups/vshard/mirror.h). Pure.

A record is one command with everything that its result depends on, so it gives the same rows in a cluster of any shape.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from enum import IntEnum
from typing import Final, NamedTuple

from nodedb_node.membership import documents, levels

ENTRY = struct.Struct("<HHIQQ")  # apply level, flags, commands, stamp, seed
COMMAND = struct.Struct("<HHI")  # id, vShard, arguments
LENGTH = struct.Struct("<I")
RECORD = struct.Struct("<IQQqQIH")  # bytes, index, stamp, time, seed, number, apply level
PLACE = struct.Struct("<IQ30x2xH")  # reads only a record's size, log index and vShard
ROW = struct.Struct("<IIB11x")  # header of a copied row: key length, value length, type
TX = struct.Struct("<QQ")
WHOLE_GROUP: Final = 0xFFFF  # the vShard number of a command that applies to all vShards of its group
HAS_TRAILER: Final = 2  # a flag of an entry: csrc/groups/log/trailer.h
RECORD_SPANS: Final = 8  # a flag in a commit record: csrc/groups/txn/commit_record.h
IN_SLICE: Final = 1 << 31
PAGE: Final = 64  # the row type of pages (csrc/store/store.h)
DATABASES: Final = 16  # number of databases; as an argument of nd.empty it means all of them
SPARES_TABLES: Final = 32  # may be added to that argument
MASK: Final = (1 << 64) - 1
# The shared documents that are mirrored, each with its empty value. The others describe the cluster itself.
DATA_DOCUMENTS: Final = {documents.FUNCTIONS: b"\x91\x90", documents.SCHEMAS: b"\x80"}

Tx = tuple[int, int]
Record = tuple[int, bytes]  # (vShard, encoded record)
INSTALL: Final = 955  # the id of nd.install, which is mirrored like any other write


class InternalCommandId(IntEnum):
    """The ids of the internal commands that this package reads or writes. STATE_SET is `nd.state.set`, and so on."""

    FLUSH = 49
    STATE_SET = 57
    FLUSHDB = 59
    DROPDB = 60
    EMPTY = 511
    CLAIM = 570  # takes a lock
    SLICE = 571
    ORDER = 572
    SETTLED = 573
    EPOCH = 574
    TIME = 590
    RESUME = 921
    MIRROR = 950
    MIRROR_ROWS = 951
    FENCE = 952
    SPLIT = 980
    CLAIMS = 984
    SLICES = 985

    @property
    def word(self) -> bytes:
        return b"nd." + self.name.lower().replace("_", ".").encode()


class EncodedCommand(NamedTuple):
    """An encoded command's id, its vShard, and its byte range in a buffer."""

    id: int
    vshard: int
    begin: int
    end: int


def parse_entry(entry: bytes) -> list[EncodedCommand]:
    """Locates the commands of a log entry."""
    trailer = 8 + LENGTH.unpack_from(entry, len(entry) - 4)[0] if ENTRY.unpack_from(entry)[1] & HAS_TRAILER else 0
    return parse_commands(entry, ENTRY.size, trailer)


def parse_commands(data: bytes | bytearray, at: int = 0, trailer: int = 0) -> list[EncodedCommand]:
    """Locates the commands from `at` on, up to the last `trailer` bytes."""
    found, size, head, length = [], len(data) - trailer, COMMAND.unpack_from, LENGTH.unpack_from
    while at < size:
        number, vshard, count = head(data, at)
        begin, at = at, at + COMMAND.size
        for _ in range(count):
            at += LENGTH.size + length(data, at)[0]
        found.append(EncodedCommand(number, vshard, begin, at))
    return found


def parse_arguments(data: bytes, begin: int) -> list[bytes]:
    """Returns the arguments of the command at `begin`, the name included."""
    found, at = [], begin + COMMAND.size
    for _ in range(COMMAND.unpack_from(data, begin)[2]):
        end = at + LENGTH.size + LENGTH.unpack_from(data, at)[0]
        found.append(data[at + LENGTH.size : end])
        at = end
    return found


def encode(number: InternalCommandId, vshard: int, *more: bytes) -> bytes:
    """Encodes an internal command in the format of log entries."""
    argv = (number.word, *more)
    return COMMAND.pack(number, vshard, len(argv)) + b"".join(LENGTH.pack(len(word)) + word for word in argv)


def replace_command_vshard(command: bytes, vshard: int) -> bytes:
    """Returns the encoded command with its vShard replaced."""
    return command[:2] + vshard.to_bytes(2, "little") + command[4:]


def command_random_seed(seed: int, number: int) -> int:
    """Derives a command's random seed from its entry's, like command_seed in csrc/groups/rows/run.c."""
    mixed = (seed + 0x9E3779B97F4A7C15 * (number + 1)) & MASK
    mixed = ((mixed ^ mixed >> 30) * 0xBF58476D1CE4E5B9) & MASK
    mixed = ((mixed ^ mixed >> 27) * 0x94D049BB133111EB) & MASK
    return mixed ^ mixed >> 31


def internal_command_record(number: InternalCommandId, vshard: int, *more: bytes, index: int = 0) -> Record:
    """Builds the record of an internal command whose result depends on its arguments alone."""
    command = encode(number, vshard, *more)
    return vshard, RECORD.pack(RECORD.size + len(command), index, 0, 0, 0, 0, levels.OWN) + command


def replace_document_record(number: int, data: bytes, index: int = 0) -> Record:
    """Builds a record that replaces a shared document, whatever its version."""
    return internal_command_record(InternalCommandId.STATE_SET, 0, b"%d" % number, b"-1", data, index=index)


def encode_row(kind: int, key: bytes, value: bytes) -> bytes:
    return ROW.pack(len(key), len(value), kind) + key + value


def split_records(data: bytes) -> Iterator[tuple[int, Record]]:
    """Yields (log index, record) for each of the concatenated records."""
    at = 0
    while at < len(data):
        size, index, vshard = PLACE.unpack_from(data, at)
        yield index, (vshard, data[at : at + size])
        at += size


def group_records_by_vshard(records: Iterable[Record]) -> dict[int, bytes]:
    """Concatenates the records of each vShard, keeping their order."""
    found: dict[int, list[bytes]] = {}
    for vshard, record in records:
        found.setdefault(vshard, []).append(record)
    return {vshard: b"".join(some) for vshard, some in found.items()}


def encode_mirror_command(vshard: int, token: int, records: bytes, staged: int = 0) -> bytes:
    """Builds the nd.mirror command, which applies records to a mirror's vShard."""
    return encode(InternalCommandId.MIRROR, vshard, token.to_bytes(8, "little"), LENGTH.pack(staged), records)


def encode_fence_command(vshard: int, token: int, how: bytes) -> bytes:
    return encode(InternalCommandId.FENCE, vshard, token.to_bytes(8, "little"), how)


def client_command_name(record: bytes) -> str:
    """Returns the name of the client's command that a record comes from, in capitals."""
    number, argv = COMMAND.unpack_from(record, RECORD.size)[0], parse_arguments(record, RECORD.size)
    if number == InternalCommandId.FLUSH:
        return "FLUSHALL"
    if number in (InternalCommandId.FLUSHDB, InternalCommandId.DROPDB):
        return "FLUSHDB"
    if number == InternalCommandId.EMPTY:
        return "FLUSHALL" if int(argv[2]) % SPARES_TABLES >= DATABASES else "FLUSHDB"
    return argv[0].decode("latin-1").upper()
