"""Tells Redis's writes during a comparison from its expiries, which it also sends as deletions. Does I/O: it reads
from the node, which has not applied them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from nodedb_node.follow.server import Server
from nodedb_node.follow.stream import FIELDS, KEYS, Command

ABSENT = -2


def find_write(node: Server, commands: Iterable[tuple[int, Command]], now_ms: int) -> tuple[int, Command] | None:
    """Returns the first command, with its database, that does more than delete what expires by `now_ms`."""
    expired_fields = Counter[tuple[int, bytes]]()

    def has_no_fields_left(db: int, key: bytes) -> bool:
        return (db, key) in expired_fields and node.run_idempotent([[b"HLEN", key]], db) == [expired_fields[db, key]]

    for db, command in commands:
        match command:
            case [b"DEL" | b"UNLINK", key] if has_no_fields_left(db, key):
                continue
            case [b"DEL" | b"UNLINK", *keys]:
                shift, times = KEYS, node.run_idempotent([[b"PEXPIRETIME", key] for key in keys], db)
            case [b"HDEL", key, *fields]:
                read = [b"HPEXPIRETIME", key, b"FIELDS", b"%d" % len(fields), *fields]
                shift, times = FIELDS, node.run_idempotent([read], db)[0]
                expired_fields[db, key] += len(times) - times.count(ABSENT)
            case _:
                return db, command
        if not all(time_ms == ABSENT or 0 <= time_ms - shift.by_ms <= now_ms for time_ms in times):
            return db, command
    return None
