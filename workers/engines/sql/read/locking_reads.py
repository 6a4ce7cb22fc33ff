"""Locks the rows that the locking clauses of a statement select (clauses.py). Does I/O: it waits.

Invariant: the statement reads its rows after they were locked and marked. So after a wait it sees their new values,
and leaves out those that no longer meet its conditions.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial

import pyarrow as pa

from workers.engines.sql.errors import SqlError
from workers.engines.sql.locks.clauses import (
    NOWAIT,
    SKIP,
    STRENGTHS,
    WAIT,
    LockingSelect,
    UntraceableRows,
    build_select_query,
    plan_row_locks,
)
from workers.engines.sql.locks.client import LOCKS_MAX
from workers.engines.sql.locks.session_locks import SessionLocks, Wanted, key_lock_name
from workers.engines.sql.locks.table import Strength
from workers.engines.sql.parse import postgres
from workers.engines.sql.parse.locking import locking_clauses
from workers.engines.sql.plan.by_index import Row
from workers.engines.sql.read.selections import mark_unchanged_rows
from workers.engines.sql.run.execute import LockedView
from workers.engines.sql.schema.table import Table
from workers.engines.sql.txn.marks import NEVER_HOLDS, Marks, key_exists
from workers.engines.sql.txn.transaction import READS_TOO_MUCH, ROWS_MAX, StatementStep, Transaction
from workers.engines.sql.values.storing import Texts

Views = dict[str, LockedView]
Keys = tuple[str | None, ...]  # the keys of one result row, for each source

SPARE_ROWS = 64  # extra rows that SKIP LOCKED reads beyond its LIMIT at first
PLANNED_SPARE_ROWS = 4  # the same in a plan, which reads again at little cost


class RowLocker:
    """Locks the rows that one statement selects. Methods raise SqlError."""

    def __init__(
        self,
        transaction: Transaction,
        locks: SessionLocks,
        select: Callable[[str, Views], Awaitable[pa.Table]],
        permitted: Callable[[str, list[str]], Awaitable[object]],
    ) -> None:
        """permitted: raises unless the user may run statements with these verbs on a table."""
        self._transaction, self._locks, self._select, self._permitted = transaction, locks, select, permitted
        self._step, self._number, self._views = StatementStep(), len(transaction.steps), Views()
        self.commits_at_once = False  # the commit then finds changed rows, and the statement runs again

    async def lock(self, text: str, tables: frozenset[str]) -> tuple[str, Views]:
        """Locks the rows that the statement selects with FOR UPDATE or a similar clause, and takes a shared lock on
        their tables. Returns the statement to run instead, and its views of the locked rows.

        `tables` has the lower-case names of the tables that the statement may use. If the selected rows cannot be
        traced to table rows, all these tables are locked exclusively, and the statement is returned unchanged.
        """
        try:
            plain, found = plan_row_locks(text, tables)
            self._views = {source.view: LockedView(source.table) for one in found for source in one.sources}
            for table in sorted({view.table for view in self._views.values()}):
                await self._permitted(table, ["UPDATE"])
                await self._locks.acquire({self._locks.table_lock(table): Strength.SHARE}, self._number)
            for selection in found:
                await self._lock_selection(selection)
        except UntraceableRows:
            self._locks.release(self._number)
            await self._lock_tables(text, tables)
            return text, {}
        self._add_step(self._step.taken)
        return plain, self._views

    def _add_step(self, marks: Marks) -> None:
        """Has the commit check the locked rows. Under FOR KEY SHARE others may update a row, so it must only exist."""
        step = StatementStep(taken=marks)
        for name, mark in marks.items():
            if self.commits_at_once or not self._locks.not_yet_held({key_lock_name(name.decode()): Strength.SHARE}):
                step.locked[name] = mark
            elif key_exists(mark):
                step.parents[name] = mark
        self._transaction.add_step(step)

    async def _planned_locks(self, statement: postgres.Statement, table: str, keys: list[str]) -> Wanted:
        await self._permitted(table, ["UPDATE"])
        strength = STRENGTHS[statement.fields["lockingClause"][0]["LockingClause"]["strength"]]
        names = map(key_lock_name, keys if "sortClause" in statement.fields else sorted(keys))
        return {self._locks.table_lock(table): Strength.SHARE} | dict.fromkeys(names, strength)

    async def can_read_unlocked(self, statement: postgres.Statement, table: str, keys: list[str]) -> bool:
        """In autocommit the locks would end with the query. So it is enough that they are free before it reads."""
        wanted = await self._planned_locks(statement, table, keys) if self.commits_at_once else {}
        return 0 < len(wanted) <= LOCKS_MAX and await self._locks.are_free(wanted)

    async def lock_read_rows(self, statement: postgres.Statement, table: str, keys: list[str], marks: Marks) -> bool:
        """Locks the rows that a plan has read. Returns False if they have changed, and must be read again."""
        await self._locks.acquire(await self._planned_locks(statement, table, keys), self._number)
        if not self.commits_at_once and await self._transaction.keys.changed_keys(marks):
            return False
        own = {key: marks[key] for key in map(str.encode, keys) if key in marks}
        self._add_step(own)
        return True

    async def claim_rows(
        self, table: Table, strength: Strength, wanted: int, first_rows: Callable[[int], Awaitable[list[Row]]]
    ) -> dict[str, Texts]:
        """SKIP LOCKED for a plan. A row that changed before it was locked counts only if it is found again."""

        async def lock(rows: list[Row]) -> bool:
            return await self._locks.acquire({key_lock_name(key): strength for key, _ in rows}, self._number, False)

        await self._permitted(table.name.lower(), ["UPDATE"])
        await self._locks.acquire({self._locks.table_lock(table.name): Strength.SHARE}, self._number)
        claimed, held, spare = dict[str, Texts](), Marks(), PLANNED_SPARE_ROWS
        pending = self._transaction.uncommitted_rows(table)
        while missing := wanted - len(claimed):
            rows = await first_rows(wanted + spare)
            taken = dict(await _lock_free_rows(lock, [row for row in rows if row[0] not in claimed], missing))
            stored = {key: row for key, row in taken.items() if key not in pending}
            marks = await mark_unchanged_rows(self._transaction.keys, table, stored, {})
            held |= {name: mark for name, mark in marks.items() if mark != NEVER_HOLDS}
            claimed |= {key: row for key, row in taken.items() if key in pending or key.encode() in held}
            if len(taken) < missing and NEVER_HOLDS not in marks.values():
                if len(rows) < wanted + spare:
                    break
                spare *= 4
        self._add_step(held)
        return claimed

    async def _lock_tables(self, text: str, tables: frozenset[str]) -> None:
        """Locks whole tables. The statement keeps its locking clauses, so the commit checks all its reads."""
        policies = {clause["waitPolicy"] for clause, _ in locking_clauses(postgres.parse(text))}
        if SKIP in policies:
            raise SqlError("0A000", "SKIP LOCKED needs an uncorrelated query whose rows are rows of tables")
        for table in sorted(tables):
            await self._permitted(table, ["UPDATE"])
            if not await self._locks.acquire(
                {self._locks.table_lock(table): Strength.UPDATE}, self._number, NOWAIT not in policies
            ):
                raise _row_busy_error(table)

    async def _lock_selection(self, selection: LockingSelect) -> None:
        """Locks the rows of one SELECT. Further rows replace those that were skipped or changed before they were
        locked."""
        wanted, locked = await self._rows_to_lock_count(selection), set[Keys]()
        spare = SPARE_ROWS * any(source.policy == SKIP for source in selection.sources)
        while True:
            rows = await self._select_keys(selection, {}, wanted + spare)
            if min(len(rows), wanted) > ROWS_MAX:
                raise SqlError(*READS_TOO_MUCH)
            lock = partial(self._lock_rows, selection)
            taken = await (_lock_free_rows(lock, rows, wanted) if spare else lock(rows))
            is_new = not locked.issuperset(taken)
            locked.update(taken)
            keys = {key for row in taken for key in row if key is not None}
            await self._transaction.watch_and_read(self._step, keys)
            views = {
                source.view: LockedView(source.table, [*{key for row in locked if (key := row[at]) is not None}])
                for at, source in enumerate(selection.sources)
                if not source.is_nullable
            }
            if len(taken) < wanted and len(rows) == wanted + spare:
                spare *= 4
            elif len(taken) < wanted or not is_new or len(await self._select_keys(selection, views, wanted)) == wanted:
                self._views |= views
                return

    async def _rows_to_lock_count(self, selection: LockingSelect) -> int:
        """As in PostgreSQL, the rows that OFFSET passes are locked too."""
        values = [one.get("A_Const", {}).get("ival", {}).get("ival") for one in selection.bounds]
        if None in values:
            values = [
                one[0].as_py()
                for one in (await self._run_traceable_query(build_select_query(selection.bounds), {})).columns
            ]
        if not values or values[0] is None:
            return ROWS_MAX + 1
        try:
            return min(sum(max(0, int(float(value or 0) + 0.5)) for value in values), ROWS_MAX + 1)
        except TypeError, ValueError, OverflowError:
            raise SqlError("22P02", "LIMIT and OFFSET must be integers") from None

    async def _run_traceable_query(self, text: str, views: Views) -> pa.Table:
        try:
            return await self._select(text, views)
        except SqlError as error:
            if error.code in ("42703", "42803", "42P01"):  # the query has an aggregate, or is correlated
                raise UntraceableRows from None
            raise

    async def _select_keys(self, selection: LockingSelect, restricted: Views, count: int) -> list[Keys]:
        views = self._views | restricted
        views |= {one.view: views[one.view]._replace(shows_key=True) for one in selection.sources}
        found = await self._run_traceable_query(f"{selection.key_query} LIMIT {count}", views)
        rows = [*zip(*(one.to_pylist() for one in found.columns[-len(selection.sources) :]), strict=True)]
        return rows if selection.is_ordered else sorted(rows, key=lambda row: [key or "" for key in row])

    async def _lock_rows(self, selection: LockingSelect, rows: list[Keys]) -> list[Keys]:
        """Locks the rows and returns them, or returns none if one must be skipped."""
        for at, source in enumerate(selection.sources):
            wanted = {key_lock_name(key): source.strength for row in rows if (key := row[at]) is not None}
            if not await self._locks.acquire(wanted, self._number, source.policy == WAIT):
                if source.policy == NOWAIT:
                    raise _row_busy_error(source.table)
                return []
        return rows


async def _lock_free_rows[T](lock: Callable[[list[T]], Awaitable[object]], rows: list[T], wanted: int) -> list[T]:
    """Locks and returns the first free rows. The batches grow while they succeed."""
    taken, at, size = list[T](), 0, wanted
    while some := rows[at : at + min(size, wanted - len(taken))]:
        if await lock(some):
            taken += some
            at, size = at + len(some), 2 * len(some)
        else:
            at, size = at + (len(some) == 1), 1
    return taken


def skipping_strength(statement: postgres.Statement) -> Strength | None:
    """The strength of a query's only locking clause, if that has SKIP LOCKED."""
    match statement.fields.get("lockingClause"):
        case [{"LockingClause": {"strength": strength, **others}}] if others == {"waitPolicy": SKIP}:
            return STRENGTHS[strength]
    return None


def _row_busy_error(table: str) -> SqlError:
    return SqlError("55P03", f'could not obtain lock on row in relation "{table}"')
