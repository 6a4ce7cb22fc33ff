"""Expands a group step (csrc/groups/requests/group_steps.h) into the nd.claim or nd.slice of each vShard. Pure."""

from __future__ import annotations

import itertools
import struct
from collections.abc import Iterator
from typing import Final

from nodedb_node.mirror.stream import records
from nodedb_node.mirror.stream.records import InternalCommandId

KINDS: Final = frozenset((InternalCommandId.CLAIMS, InternalCommandId.SLICES))
LOCK = struct.Struct("<H")  # the vShard, and above it the number of keys
VSHARD_BITS: Final = 10
WHOLE_VSHARD: Final = 63  # in place of that number
KEY_BYTES: Final = 2


def expand(kind: int, argv: list[bytes]) -> Iterator[bytes]:
    """Yields the encoded commands. They lack the keys of locks and the members' counts, which no row depends on."""
    return _expand_locks(*argv[1:]) if kind == InternalCommandId.CLAIMS else _expand_slices(*argv[1:])


def random_seed(entry_seed: int, number: int, vshard: int) -> int:
    """Returns the seed of a vShard's slice in the entry's group step with this number."""
    return records.command_random_seed(records.command_random_seed(entry_seed, number), vshard)


def _expand_locks(tx: bytes, terms: bytes, locks: bytes) -> Iterator[bytes]:
    at = 0
    while at < len(locks):
        keys, vshard = divmod(LOCK.unpack_from(locks, at)[0], 1 << VSHARD_BITS)
        at += LOCK.size + (0 if keys == WHOLE_VSHARD else KEY_BYTES * keys)
        yield records.encode(InternalCommandId.CLAIM, vshard, tx, terms, b"", b"")


def _expand_slices(tx: bytes, time: bytes, _counts: bytes, commands: bytes) -> Iterator[bytes]:
    time_ms = b"%d" % int.from_bytes(time, "little", signed=True)
    for vshard, some in itertools.groupby(records.parse_commands(commands), lambda command: command.vshard):
        own = list(some)
        prefix = records.encode(InternalCommandId.TIME, vshard, time_ms) if time else b""
        yield records.encode(InternalCommandId.SLICE, vshard, tx, prefix + commands[own[0].begin : own[-1].end])
