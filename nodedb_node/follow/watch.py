"""Finds the keys that change on a node during a comparison. Does I/O: it reads from the node, and waits.

CLIENT TRACKING reports every write but XREADGROUP, so the consumer groups are read before and after.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator
from itertools import groupby, islice

from nodedb_node.backup.dumpfile import DATABASES
from nodedb_node.follow.changes import ChangedKeys
from nodedb_node.follow.comparison import reply_as_dict
from nodedb_node.follow.server import Server

BATCH_KEYS = 1000
PENDING_COUNT = 200
NOTICE_S = 0.5  # the time allowed for the notice of a write on another node

Key = tuple[int, bytes]  # a database and a name
Batches = Iterable[tuple[int, list[bytes]]]


def in_batches(keys: Iterable[Key]) -> Iterator[tuple[int, list[bytes]]]:
    for db, run in groupby(sorted(keys), lambda key: key[0]):
        names = (name for _, name in run)
        while batch := [*islice(names, BATCH_KEYS)]:
            yield db, batch


class NodeWatch:
    """Watches a node from its own creation on."""

    def __init__(self, node: Server, changes: ChangedKeys) -> None:
        self._node, self._changes = node, changes
        time.sleep(NOTICE_S)
        self.earlier_names = changes.take()
        streams = ((db, names) for db in range(DATABASES) for names in node.scan(db, b"TYPE", b"stream") if names)
        self.consumed_streams = dict(self._hash_consumer_groups(streams))

    def changed_names(self) -> set[bytes] | None:
        """Returns the names of the keys that have changed or expired, or None if any may have."""
        time.sleep(NOTICE_S)
        now = dict(self._hash_consumer_groups(in_batches(self.consumed_streams)))
        consumed = {key[1] for key, before in self.consumed_streams.items() if now.get(key) != before}
        names = self._changes.take()
        return None if names is None else names | consumed

    def _hash_consumer_groups(self, streams: Batches) -> Iterator[tuple[Key, int]]:
        """Yields each stream that has groups, with a hash of their positions and pending entries."""
        for db, names in streams:
            replies = self._node.try_idempotent([[b"XINFO", b"GROUPS", name] for name in names], db)
            groups = {name: one for name, one in zip(names, replies, strict=True) if one and isinstance(one, list)}
            hashes = {name: hash(repr(found)) for name, found in groups.items()}
            starts = {(name, reply_as_dict(one)[b"name"]): b"-" for name, found in groups.items() for one in found}
            while starts:
                reads = [[b"XPENDING", *group, start, b"+", b"%d" % PENDING_COUNT] for group, start in starts.items()]
                replies = self._node.try_idempotent(reads, db)
                pages = {group: one for group, one in zip(starts, replies, strict=True) if isinstance(one, list)}
                for (name, _), page in pages.items():
                    hashes[name] = hash((hashes[name], *((entry, owner, count) for entry, owner, _, count in page)))
                starts = {group: b"(" + page[-1][0] for group, page in pages.items() if len(page) == PENDING_COUNT}
            yield from (((db, name), value) for name, value in hashes.items())
