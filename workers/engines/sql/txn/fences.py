"""Keeps a statement from relying on an outdated definition of an owned table. Does I/O: it asks the worker.

Definitions reach the nodes at different times. So each table has a fence key in every vShard, and a change of the
definition is followed by a write to all of them. A statement takes the mark of one fence, makes sure afterwards that
its definition is the newest, and has the commit check that mark. It picks the fence in the vShard of its first key, so
a write of one key stays in one vShard.

Invariant: once `bump_schema_fences` has returned, no write can commit that was computed from an earlier definition.
"""

from __future__ import annotations

import asyncio
import math
import re
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field

from workers.engines.sql.errors import SqlError
from workers.engines.sql.once import cached_on_argument
from workers.engines.sql.schema.owned_keys import fence_key
from workers.engines.sql.schema.table import Table
from workers.engines.sql.txn.marks import ConnectionPool, KeyClient, Marks, hash_tag_of_same_vshard, hash_tags
from workers.tasks import Tasks

# Fetches definitions by catalog name in lower case, or all for None.
Newest = Callable[[frozenset[str] | None], Awaitable[list[Table]]]
FENCE = re.compile(rb"sql:index:([^:]+):fence:\{[0-9]+\}")
TABLES_MAX = 128  # the most tables whose marks are remembered
FIRST_MISSES, LATER_MISSES = 4, 32  # after so many single confirmations, all fences of a table are confirmed together
SWEEPS_MAX, SWEEPS_PERIOD_S = 12, 120.0  # how often that happens, since a worker keeps only so many marks


class TableRedefined(SqlError):
    """The table has a newer definition, which the worker now knows. The statement can begin again."""

    def __init__(self, table: Table) -> None:
        super().__init__("40001", f'the definition of "{table.name}" has changed', "nothing was written: try again")


def fence_key_in_same_vshard(table: Table, key: str) -> str:
    return fence_key(table, hash_tag_of_same_vshard(key))


def local_fence(keys: KeyClient, table: Table, buckets: tuple[bytes, ...]) -> bytes:
    """The fence beside one of an index's buckets, if possible in this worker."""
    known, bucket = _fences_by_bucket(table), keys.local_first(buckets)[0]
    if bucket not in known:
        known[bucket] = fence_key_in_same_vshard(table, bucket.decode()).encode()
    return known[bucket]


@cached_on_argument
def _fences_by_bucket(_: Table) -> dict[bytes, bytes]:
    return {}


def fenced_table_name(name: bytes) -> str | None:
    """The catalog name of the table, if the key is one of its fences."""
    return found[1].decode() if (found := FENCE.fullmatch(name)) else None


def _all_fences(table: Table) -> list[bytes]:
    return [fence_key(table, tag).encode() for tag in hash_tags().values()]


async def bump_schema_fences(keys: KeyClient, table: Table, set_command: bytes = b"SET") -> None:
    """Writes all the table's fence keys, which aborts transactions that use an older definition. Raises SqlError."""
    fences = _all_fences(table)
    await keys.commit_without_watch([command for key in fences for command in ((set_command, key, b""), (b"DEL", key))])


@dataclass(slots=True)
class _ConfirmedMarks:
    marks: Marks = field(default_factory=dict)
    misses_left: int = FIRST_MISSES


class SchemaFenceCache:
    """Caches the fence versions at which each table's definition was confirmed as current."""

    def __init__(self, newest: Newest, connections: ConnectionPool) -> None:
        self._newest = newest
        self._connections = connections
        self._confirmed = dict[tuple[int, int], _ConfirmedMarks]()  # by a table's number and version
        self._sweeps_s = deque([-math.inf] * SWEEPS_MAX, SWEEPS_MAX)  # when it last confirmed all fences of a table
        self._tasks = Tasks()

    async def verify_definition_current(self, table: Table, fence: bytes, mark: bytes) -> None:
        """Raises TableRedefined unless the definition holds for as long as the mark does."""
        if (confirmed := self._confirmed.get((table.number, table.version))) and confirmed.marks.get(fence) == mark:
            return
        confirmed = await self._confirm(table, {fence: mark})
        confirmed.misses_left -= 1
        now_s = asyncio.get_running_loop().time()
        if confirmed.misses_left <= 0 and now_s >= self._sweeps_s[0] + SWEEPS_PERIOD_S:
            confirmed.misses_left = LATER_MISSES
            self._sweeps_s.append(now_s)
            self._tasks.start(self._confirm_all(table))

    async def _confirm(self, table: Table, marks: Marks) -> _ConfirmedMarks:
        definition = table.number, table.version
        newest = await self._newest(frozenset([table.catalog_name.lower()]))
        if definition not in [(one.number, one.version) for one in newest]:
            raise TableRedefined(table)
        if definition not in self._confirmed and len(self._confirmed) >= TABLES_MAX:
            del self._confirmed[next(iter(self._confirmed))]
        confirmed = self._confirmed.setdefault(definition, _ConfirmedMarks())
        confirmed.marks |= marks
        return confirmed

    async def _confirm_all(self, table: Table) -> None:
        """Spares a busy table a confirmation for each vShard. No statement waits for this, since it needs them all."""
        keys = KeyClient(self._connections)
        try:
            with suppress(SqlError):
                await self._confirm(table, await keys.watch_key_versions(_all_fences(table)))
                await keys.call([(b"UNWATCH",)])
        finally:
            keys.release()
