"""The one snapshot of a READ ONLY transaction above READ COMMITTED. Does I/O: it asks all SQL processes.

Until its first scan, the transaction reads by index, with marks like any other. It then takes a snapshot of all tables
that its user may read. If the earlier reads still hold afterwards, they belong to the same state, and all later queries
read only that snapshot. The samples of time series are in no snapshot, so they must keep the marks from before it.

The processes hold the snapshot under a lease, so that it does not outlive a session whose node has failed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable
from contextlib import suppress

from workers.engines.sql.database import NotInMemory, to_sql_error
from workers.engines.sql.errors import OUT_OF_MEMORY, SqlError
from workers.engines.sql.run.exchange import STREAM_LIFE_MS
from workers.engines.sql.run.peers import QueryParticipants
from workers.engines.sql.schema.table import Table
from workers.engines.sql.session.state import SessionState, SnapshotUse
from workers.engines.sql.session.time_limit import TimeLimit
from workers.engines.sql.txn.marks import Marks, watch_names_for_prefix
from workers.engines.sql.txn.transaction import ReadsInvalidated
from workers.engines.sql.wire import Visible
from workers.sidecar.link import Refused

AGE_MAX_MS = STREAM_LIFE_MS
LEASE_MS = 60_000
RENEWAL_S = 15.0
TOO_OLD = "72000", f"snapshot too old: a transaction can keep it for {AGE_MAX_MS // 60_000} minutes"
_leases = set[asyncio.Task[None]]()  # the loop holds its tasks only weakly


class ReadOnlySnapshot:
    """The snapshot of one session's current transaction. Methods raise SqlError."""

    def __init__(self, state: SessionState) -> None:
        self._state = state
        self._forget()

    def _forget(self) -> None:
        self.holders: QueryParticipants | None = None  # the processes that keep it
        self._tables = dict[int, Table]()
        self._series_marks = Marks()
        self._until_s = 0.0
        self._has_ended = asyncio.Event()
        self._is_impossible = False  # the tables do not fit into memory

    @property
    def replaces_indexes(self) -> bool:
        return self.holders is not None or self.is_due(has_scan=False)

    @property
    def is_missing(self) -> bool:
        """Whether the transaction relies on its marks, although it should have a snapshot."""
        return self._is_impossible or self.is_due(has_scan=True)

    def is_due(self, has_scan: bool) -> bool:
        """Whether it should be taken before a query."""
        state = self._state
        if state.snapshot_use is SnapshotUse.NEVER or self.holders or self._is_impossible:
            return False
        if not state.transaction.is_isolated or state.transaction.has_written or state.block.transaction_id:
            return False
        return has_scan or state.snapshot_use is SnapshotUse.AT_FIRST_READ

    async def take(self, needed: Collection[Table], limit: TimeLimit) -> None:
        """Takes the snapshot, unless a lack of memory leaves the transaction to its marks."""
        state = self._state
        tables = await self._unclaimed_tables(needed)
        in_memory = [table.number for table in tables if table.is_kept_in_memory]
        marks = await state.transaction.keys.watch_key_versions(_series_watch_names(tables))
        holders = QueryParticipants(state.node.home)
        until_s = asyncio.get_running_loop().time() + AGE_MAX_MS / 1000
        has_ended = asyncio.Event()
        lease = asyncio.create_task(_hold(holders, until_s, has_ended))
        _leases.add(lease)
        lease.add_done_callback(_leases.discard)
        try:
            await limit.exclude(lambda: holders.keep_snapshots(in_memory, LEASE_MS))
            state.check_definitions_held(tables)
            if state.transaction.has_read:
                await state.transaction.verify_reads()
        except BaseException as error:
            has_ended.set()
            if not isinstance(error, Refused):
                raise
            refusal = to_sql_error(error)
            if not isinstance(refusal, NotInMemory) or refusal.code != OUT_OF_MEMORY:
                raise refusal from None
            self._is_impossible = True
        else:
            self.holders = holders
            self._tables = {table.number: table for table in tables}
            self._series_marks = marks
            self._until_s = until_s
            self._has_ended = has_ended
        state.transaction.at_end = self._end

    async def _unclaimed_tables(self, needed: Collection[Table]) -> list[Table]:
        """A table that another transaction has claimed may hold uncommitted rows. Only DEFERRABLE waits for all."""
        state = self._state
        visible = await state.catalog.visible_tables(state.user, None, 0)
        tables = [table for table in visible.tables if table.is_table]
        if not visible.blocks:
            return tables
        awaited = tables if state.snapshot_use is SnapshotUse.AT_FIRST_READ else needed
        await state.visible_tables(frozenset(table.name.lower() for table in awaited))
        return [table for table in tables if _is_unclaimed(table, await self._look_up(table))]

    async def _look_up(self, table: Table) -> Visible:
        return await self._state.catalog.visible_tables(self._state.user, frozenset([table.name.lower()]), 0)

    def require_tables(self, tables: Iterable[Table]) -> None:
        """Raises unless a query can read these tables from the snapshot."""
        for table in tables:
            if asyncio.get_running_loop().time() > self._until_s:
                raise SqlError(*TOO_OLD)
            kept = self._tables.get(table.number)
            if kept is None or kept.layout != table.layout or not _keeps_labels(kept, table):
                raise ReadsInvalidated(f'table "{table.name}" was created or changed after the snapshot was begun')

    async def verify_series(self, tables: Iterable[Table]) -> None:
        """Raises unless the samples that a query has just read are still those of the snapshot's instant."""
        marks = {name: self._series_marks[name] for name in _series_watch_names(tables)}
        if await self._state.transaction.keys.changed_keys(marks):
            raise ReadsInvalidated

    def _end(self) -> None:
        self._has_ended.set()
        self._forget()


def _keeps_labels(before: Table, after: Table) -> bool:
    """Whether the labels of the table's enums still mean the same. New ones may lie between them."""
    return all(
        old.labels == tuple(label for label in new.labels if label in old.labels)
        and bool(old.labels) == bool(new.labels)
        for old, new in zip(before.columns, after.columns, strict=True)
    )


def _is_unclaimed(table: Table, current: Visible) -> bool:
    return not current.blocks and table in current.tables


def _series_watch_names(tables: Iterable[Table]) -> set[bytes]:
    return {name for table in tables if not table.is_kept_in_memory for name in watch_names_for_prefix(table.prefix)}


async def _hold(holders: QueryParticipants, until_s: float, has_ended: asyncio.Event) -> None:
    """Renews the lease until the transaction ends or the snapshot is too old, and then releases the snapshot."""
    while not has_ended.is_set() and asyncio.get_running_loop().time() < until_s:
        with suppress(TimeoutError):
            await asyncio.wait_for(has_ended.wait(), RENEWAL_S)
        if holders.places and not has_ended.is_set():
            with suppress(Refused, TimeoutError):  # the next query reports a lost part
                await asyncio.wait_for(holders.renew_snapshots(LEASE_MS), RENEWAL_S)
    await holders.release_snapshots()
