"""The contents of a value, in a form that does not depend on its encoding or on the order of a hash table. Pure."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from hashlib import blake2b

from nodedb_node.client import command
from nodedb_node.follow.comparison import PIECE_BYTES, string_values_equal
from nodedb_node.follow.stream import Command
from nodedb_node.native.rdb import KIND_STRING, Malformed, RdbReader, row_type_for_rdb_type, split_resp_commands

FOOTER_BYTES = 10  # a DUMP payload ends with a version and a checksum


def digests(commands: Iterable[Command], now_ms: int) -> set[bytes]:
    """Returns a digest for each element that the commands add. Fields that expire by `now_ms` are left out."""
    return {blake2b(command(*element), digest_size=12).digest() for element in _elements(commands, now_ms)}


def _elements(commands: Iterable[Command], now_ms: int) -> Iterator[tuple[bytes, ...]]:
    length = 0
    for name, first, *words in commands:
        match name:
            case b"RPUSH":
                yield from ((name, b"%d" % at, word) for at, word in enumerate(words, length))
                length += len(words)
            case b"SADD":
                yield from ((name, word) for word in words)
            case b"ZADD":  # the addition turns -0 into 0, as Redis does in a small set
                yield from ((name, b"%r" % (float(score) + 0), member) for score, member in _pairs(words))
            case b"HSET":
                yield from ((name, *pair) for pair in _pairs(words))
            case b"HSETEX":
                yield from ((name, words[1], *pair) for pair in _pairs(words[4:]) if int(words[1]) > now_ms)
            case b"JSON.SET":
                yield name, json.dumps(json.loads(words[1])).encode()
            case b"XCLAIM" if words[4] == b"IDLE":  # an idle time depends on when it was read
                yield name, *words[:4], *words[6:]
            case _:
                yield name, first, *words


def _pairs(words: list[bytes]) -> Iterator[tuple[bytes, bytes]]:
    return zip(words[::2], words[1::2], strict=True)


def dumps_equal(ours: bytes, theirs: bytes, now_ms: int) -> bool:
    """Whether two replies to DUMP hold the same value."""
    if ours[:-FOOTER_BYTES] == theirs[:-FOOTER_BYTES]:
        return True
    kind = row_type_for_rdb_type(ours[0])
    if kind != row_type_for_rdb_type(theirs[0]):
        return False
    try:
        if kind == KIND_STRING:
            return string_values_equal(RdbReader(theirs).read_string(1)[0], RdbReader(ours).read_string(1)[0])
        return digests(dump_commands(ours), now_ms) == digests(dump_commands(theirs), now_ms)
    except Malformed, ValueError:
        return False


def dump_commands(dump: bytes, key: bytes = b"key") -> Iterator[Command]:
    """The commands that build a collection, from a reply to DUMP."""
    end = len(dump) - FOOTER_BYTES
    return split_resp_commands(RdbReader(dump).collection_to_commands(dump[0], 1, end, key, PIECE_BYTES)[1])
