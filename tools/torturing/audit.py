"""Compares all keys of the node with the witnesses': names, types, expiry times, lengths, ranks and contents."""

import re
import time
from collections.abc import Iterator

from tools.support.raw import elements, text, texts
from tools.torturing import extended, keys, owned_table
from tools.torturing.client import Client
from tools.torturing.events import DATABASES, Command, Finding
from tools.torturing.replies import compare, replies_match
from tools.torturing.ways import ExecutedCommand
from tools.torturing.witness import ReferenceServers

CHUNK = 100  # commands of a pipeline
RULE_S = 60.0  # how long the target of a rule between slots may lag
OWN_BYTES_MAX = 65_536  # what an empty node keeps beside its keys, such as the last lock of each vShard
_DATASET = re.compile(rb"used_memory_dataset:(\d+)")
# The key takes the place of the asterisk.
READS = {
    b"string": (b"GET *",),
    b"list": (b"LLEN *", b"LRANGE * 0 -1", b"LINDEX * 100", b"LINDEX * -300"),
    b"hash": (b"HLEN *", b"HGETALL *"),
    b"set": (b"SCARD *", b"SMEMBERS *"),
    b"zset": (b"ZCARD *", b"ZRANGE * 0 -1 WITHSCORES", b"ZRANGE * 100 100", b"ZCOUNT * 2 300"),
    b"stream": (b"XINFO STREAM * FULL COUNT 0",),
    b"ReJSON-RL": (b"JSON.GET *",),
    b"TSDB-TYPE": (b"TS.INFO *", b"TS.RANGE * - +"),
    b"MBbloom--": (b"BF.DEBUG *", b"BF.SCANDUMP * 1"),
    b"vectorset": (
        b"VCARD *",
        b"VRANGE * - +",
        b"VSIM * VALUES 24" + b" 1 -2 3" * 8 + b" WITHSCORES WITHATTRIBS COUNT 99",
    ),
}

Types = dict[bytes, bytes]


def fetch_key_types(witnesses: ReferenceServers, db: int) -> Types:
    names = witnesses.keys(db)
    found = witnesses.ask([(b"TYPE", key) for key in names], db)
    return {key: text(reply) or b"" for key, reply in zip(names, found, strict=True)}


def audit_keys(client: Client, witnesses: ReferenceServers, mark: bytes) -> None:
    """`mark` is part of the names of this round's keys."""
    for db in DATABASES:
        types = fetch_key_types(witnesses, db)
        _compare_key_names(client, db, set(types), mark)
        commands = [*_read_commands_for_keys(types), *_field_expiry_commands(witnesses, types, db)]
        commands += [(b"TS.MGET", b"WITHLABELS", b"FILTER", b"room=" + room) for room in extended.ROOMS]
        late = [command for command in commands if command[1].endswith(extended.FAR_TARGET[3:])]
        _await_compaction_rule(client, witnesses, late, db)
        for at in range(0, len(commands), CHUNK):
            some = commands[at : at + CHUNK]
            ran = [
                ExecutedCommand(command, db, reply) for command, reply in zip(some, client.ask(some, db), strict=True)
            ]
            compare(ran, witnesses.ask(some, db))


def _compare_key_names(client: Client, db: int, expected: set[bytes], mark: bytes) -> None:
    scanned, cursor = [], b""
    while cursor != b"0":
        place, found = elements(client.ask([(b"SCAN", cursor or b"0", b"COUNT", b"200")], db)[0])
        cursor = text(place) or b"0"
        scanned += texts(found)
    for how, names in (("KEYS", texts(client.ask([(b"KEYS", b"*")], db)[0])), ("SCAN", scanned)):
        ours = {key for key in names if key != keys.GUARD and (mark in key or b"~" not in key)}
        ours -= {key for key in ours if key.startswith((b"array:", *owned_table.PREFIXES))}  # these have models
        if differing := sorted(ours ^ expected):
            details = f"{how} in database {db} lacks {sorted(expected - ours)} and adds {sorted(ours - expected)}"
            raise Finding("keys differ", details, (b"EXISTS", differing[0]))


def _read_commands_for_keys(types: Types) -> Iterator[Command]:
    for key, kind in types.items():
        if kind != b"string":  # GET tells that
            yield (b"TYPE", key)
        yield (b"PEXPIRETIME", key)
        sketch = kind == b"string" and b"hll" in key  # Redis notes the last count in the value
        for read in (b"PFCOUNT *",) if sketch else READS[kind]:
            yield tuple(key if word == b"*" else word for word in read.split())


def _field_expiry_commands(witnesses: ReferenceServers, types: Types, db: int) -> Iterator[Command]:
    hashes = [key for key, kind in types.items() if kind == b"hash" and key.startswith(keys.PEER)]
    for key, reply in zip(hashes, witnesses.ask([(b"HKEYS", key) for key in hashes], db), strict=True):
        fields = texts(reply)
        yield (b"HPEXPIRETIME", key, b"FIELDS", b"%d" % len(fields), *fields)


def _await_compaction_rule(client: Client, witnesses: ReferenceServers, reads: list[Command], db: int) -> None:
    """Wait until the target of the rule between slots has caught up on both nodes."""
    deadline = time.monotonic() + RULE_S
    while reads and time.monotonic() < deadline:
        pairs = zip(reads, client.ask(reads, db), witnesses.ask(reads, db), strict=True)
        if all(replies_match(ExecutedCommand(command, db, ours), theirs) for command, ours, theirs in pairs):
            return
        time.sleep(0.05)


def delete_all_and_check_leaks(
    client: Client, witnesses: ReferenceServers, empty_bytes: int, patience_s: float
) -> None:
    """Delete all keys. Pages that were leaked, or bytes that were miscounted, then remain in what maxmemory counts."""
    for db in DATABASES:
        deletes = [(b"DEL", key) for key in witnesses.keys(db)]
        client.ask(deletes, db)
        witnesses.ask(deletes, db)
    deadline = time.monotonic() + patience_s
    while (left := data_bytes(client) - empty_bytes) > OWN_BYTES_MAX:
        if time.monotonic() > deadline:
            raise Finding("bytes are left over", f"used_memory_dataset has grown by {left}, and there is no key")
        time.sleep(0.05)


def data_bytes(client: Client) -> int:
    return int(_DATASET.findall(client.call(b"INFO", b"memory"))[0])
