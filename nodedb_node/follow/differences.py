"""Finds what differs between a dump of Redis and the node that has followed it to the same offset. Does I/O: it reads
from the node.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import groupby

from nodedb_node.backup.dumpfile import DATABASES, RdbKey, UnsupportedKey, iter_dump_entries
from nodedb_node.follow.comparison import KeyCheck, checks_for_key
from nodedb_node.follow.target import OWN_KEYS, TargetNode
from nodedb_node.native.rdb import RdbReader

BATCH_CHECKS, BATCH_BYTES = 1000, 1 << 20
ABSOLUTE_TIMES_SINCE = 10  # the version of Redis 7's dumps


def find_differences(
    dump: RdbReader,
    version: int,
    target: TargetNode,
    shared: bool,
    tell: Callable[[int], None],
    only: set[bytes] | None = None,
) -> Iterator[str]:
    """Yields a line for each key or function library that differs. With `shared`, the node may have more keys than
    Redis. `tell` is called with the number of keys compared so far. With `only`, keys of other names count as equal."""
    present, compared = [0] * DATABASES, 0

    def needs_check(entry: RdbKey | UnsupportedKey) -> bool:
        if only is None or entry.key in only:
            return True
        present[entry.db] += 1
        return False

    for db, keys in groupby(
        (one for one in iter_dump_entries(dump) if isinstance(one, RdbKey | UnsupportedKey)), lambda one: one.db
    ):
        failed, chosen = None, filter(needs_check, keys)
        for entry, check, reply in _run_key_checks_on_node(dump, version, target, db, chosen):
            if check is None:
                yield str(entry)
                continue
            about_time = check.command[0] == b"PEXPIRETIME"  # each key's first check
            compared, present[db] = compared + about_time, present[db] + (about_time and reply != -2)
            if entry is not failed and not check.matches_reply(reply):
                failed, what = entry, "its expiry time differs" if about_time else "its value differs"
                yield str(UnsupportedKey(db, entry.key, "the node lacks it" if about_time and reply == -2 else what))
            if about_time and compared % BATCH_CHECKS == 0:
                tell(compared)
    for db in range(0 if shared else DATABASES):
        if target.count_keys(db) != present[db]:
            yield from _find_extra_keys(dump, target, db)
    yield from _find_differing_libraries(dump, target)


def _find_differing_libraries(dump: RdbReader, target: TargetNode) -> Iterator[str]:
    for entry in iter_dump_entries(dump):
        if isinstance(entry, RdbKey):
            break
        if isinstance(entry, bytes) and entry not in target.libraries():
            name = entry.partition(b"\n")[0][:80].decode(errors="backslashreplace")
            yield f"function library '{name}': the node lacks it, or has other code"


def _run_key_checks_on_node(
    dump: RdbReader, version: int, target: TargetNode, db: int, keys: Iterator[RdbKey | UnsupportedKey]
) -> Iterator[tuple[RdbKey | UnsupportedKey, KeyCheck | None, object]]:
    """Yields each key's checks with the node's replies. For an unsupported key, both are None."""
    batch, size = list[tuple[RdbKey, KeyCheck]](), 0

    def send_batch() -> list[tuple[RdbKey, KeyCheck, object]]:
        replies = target.try_idempotent([check.command for _, check in batch], db) if batch else []
        return [(*one, reply) for one, reply in zip(batch, replies, strict=True)]

    for entry in keys:
        if isinstance(entry, UnsupportedKey):
            yield entry, None, None
            continue
        for check in checks_for_key(dump, entry, version >= ABSOLUTE_TIMES_SINCE):
            batch.append((entry, check))
            size += check.size
            if len(batch) == BATCH_CHECKS or size > BATCH_BYTES:
                yield from send_batch()
                batch, size = [], 0
    yield from send_batch()


def _find_extra_keys(dump: RdbReader, target: TargetNode, db: int) -> Iterator[str]:
    known = {one.key for one in iter_dump_entries(dump) if isinstance(one, RdbKey | UnsupportedKey) and one.db == db}
    for keys in target.scan(db):
        for key in keys:
            if key not in known and not key.startswith(OWN_KEYS):
                known.add(key)  # SCAN may return a key twice
                yield str(UnsupportedKey(db, key, "only the node has it"))
