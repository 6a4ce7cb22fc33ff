"""Compares a key of Redis's dump with the node's: the reads to send, and the replies that they must get. Pure.

Collections are read in pieces, so no limit on replies applies. Expiry times are compared while they are postponed.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from functools import partial
from itertools import groupby
from typing import Any, NamedTuple

from nodedb_node.backup.dumpfile import RdbKey
from nodedb_node.follow.stream import FIELDS, KEYS, Command, batch_commands
from nodedb_node.native.rdb import KIND_STREAM, KIND_STRING, RdbReader, row_type_for_rdb_type, split_resp_commands

PIECE_BYTES = 1 << 18
LENGTHS = {3: b"HLEN", 4: b"SCARD", 5: b"ZCARD", 6: b"LLEN"}  # the length command of each collection type
HLL_HEAD_BYTES, HLL_REGISTERS = 16, 1 << 14


class KeyCheck(NamedTuple):
    """A read that verifies a key. It passes if `view` of the node's reply equals `wanted`."""

    command: Command
    wanted: Any
    view: Callable[[Any], Any] = lambda reply: reply
    size: int = 0  # the approximate bytes of the command and its reply; 0 if they are small

    def matches_reply(self, reply: Any) -> bool:
        try:
            return bool(self.view(reply) == self.wanted)
        except TypeError, ValueError:  # an error reply, or none
            return False


def checks_for_key(dump: RdbReader, entry: RdbKey, exact_times: bool) -> Iterator[KeyCheck]:
    """Yields the checks for one key. Without `exact_times`, only the presence of an expiry is compared, because Redis
    before version 7 sends relative times."""
    key, kind = entry.key, row_type_for_rdb_type(entry.type)
    if exact_times or not entry.expire_ms:
        yield KeyCheck([b"PEXPIRETIME", key], KEYS.postpone(entry.expire_ms) if entry.expire_ms else -1)
    else:
        yield KeyCheck([b"PEXPIRETIME", key], True, lambda time_ms: time_ms > 0)
    if kind == KIND_STRING:
        value = dump.read_string(entry.start)[0]
        yield KeyCheck([b"GET", key], True, partial(string_values_equal, value), len(value))
        return
    commands = split_resp_commands(dump.collection_to_commands(entry.type, entry.start, entry.end, key, PIECE_BYTES)[1])
    yield from (
        _build_stream_checks(key, commands) if kind == KIND_STREAM else _build_collection_checks(key, kind, commands)
    )


def _build_collection_checks(key: bytes, kind: int, commands: Iterator[Command]) -> Iterator[KeyCheck]:
    length = 0
    for name, _, *words in commands:
        size = sum(map(len, words))
        if name == b"RPUSH":
            yield KeyCheck([b"LRANGE", key, b"%d" % length, b"%d" % (length + len(words) - 1)], words, size=size)
        elif name == b"SADD":
            yield KeyCheck([b"SMISMEMBER", key, *words], [1] * len(words), size=size)
        elif name == b"ZADD":
            scores, words = words[::2], words[1::2]
            yield KeyCheck([b"ZMSCORE", key, *words], [*map(float, scores)], lambda reply: [*map(float, reply)], size)
        elif name == b"JSON.SET":
            yield KeyCheck([b"JSON.GET", key], json.loads(words[1]), json.loads, size)
        else:
            time_ms, pairs = (FIELDS.postpone(int(words[1])), words[4:]) if name == b"HSETEX" else (-1, words)
            words = pairs[::2]
            yield KeyCheck([b"HMGET", key, *words], pairs[1::2], size=size)
            yield KeyCheck([b"HPEXPIRETIME", key, b"FIELDS", b"%d" % len(words), *words], [time_ms] * len(words))
        length += len(words)
    if kind in LENGTHS:
        yield KeyCheck([LENGTHS[kind], key], length)


def _build_stream_checks(key: bytes, commands: Iterator[Command]) -> Iterator[KeyCheck]:
    """Yields checks of a stream's entries, its last id, and each group's position and pending entries with their
    consumers."""
    length, groups = 0, dict[bytes, list[Any]]()
    for name, run in groupby(commands, lambda command: command[0]):
        for piece, size in batch_commands(run, PIECE_BYTES):
            if name == b"XADD":
                length += len(piece)
                wanted = [[one[2], one[3:]] for one in piece]
                yield KeyCheck([b"XRANGE", key, piece[0][2], piece[-1][2]], wanted, size=size)
            elif name == b"XSETID":
                groups.clear()  # an earlier group only serves to create an empty stream
                yield KeyCheck(
                    [b"XINFO", b"STREAM", key], piece[0][2], lambda r: reply_as_dict(r).get(b"last-generated-id")
                )
            elif name == b"XCLAIM":
                for _, _, group, consumer, _, id, *_ in piece:
                    groups[group][1] += 1
                    yield KeyCheck([b"XPENDING", key, group, id, id, b"1", consumer], 1, len)
            elif name == b"XNACK":
                for _, _, group, _, _, _, id, *_ in piece:
                    groups[group][1] += 1
                    yield KeyCheck([b"XPENDING", key, group, id, id, b"1"], [b""], lambda r: [one[1] for one in r])
            else:
                groups |= {one[3]: [one[4], 0] for one in piece if one[1] == b"CREATE"}
    yield KeyCheck([b"XLEN", key], length)
    yield KeyCheck([b"XINFO", b"GROUPS", key], groups, _parse_consumer_groups)


def reply_as_dict(reply: list[Any]) -> dict[bytes, Any]:
    return dict(zip(reply[::2], reply[1::2], strict=True))


def _parse_consumer_groups(reply: list[Any]) -> dict[bytes, list[Any]]:
    return {one[b"name"]: [one[b"last-delivered-id"], one[b"pending"]] for one in map(reply_as_dict, reply)}


def string_values_equal(theirs: bytes, ours: bytes) -> bool:
    """Compares two string values. Equal HyperLogLogs may differ in their encoding and in the count that Redis
    caches."""
    return ours == theirs or (theirs[:4] == ours[:4] == b"HYLL" and _hll_registers(theirs) == _hll_registers(ours))


def _hll_registers(value: bytes) -> list[int]:
    body = value[HLL_HEAD_BYTES:]
    if value[4:5] == b"\0":  # dense: four registers in three bytes
        words = (int.from_bytes(body[at : at + 3], "little") for at in range(0, len(body), 3))
        registers = [word >> shift & 63 for word in words for shift in (0, 6, 12, 18)]
    else:
        registers, codes = [], iter(body)
        for code in codes:
            if code & 0x80:
                registers += [(code >> 2 & 31) + 1] * ((code & 3) + 1)
            else:
                registers += [0] * (((code & 63) << 8 | next(codes, 0) if code & 0x40 else code) + 1)
            if len(registers) > HLL_REGISTERS:
                break
    if len(registers) != HLL_REGISTERS:
        raise ValueError("the value is no HyperLogLog")
    return registers
