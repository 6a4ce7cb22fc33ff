"""Finds the rows of a query by indexes or by `key` in the store, without a snapshot. Does I/O: it reads keys.

Invariant: the rows are those of one instant. One key, or the ranges of one index, are read atomically. Otherwise all
rows are read between two equal marks, between which all ranges are also found unchanged.
"""

from __future__ import annotations

from collections import ChainMap, Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import chain
from typing import Any

from workers.engines.sql.database import TRANSIENT
from workers.engines.sql.errors import SqlError
from workers.engines.sql.plan.by_index import FEW_ROWS, evaluate_rows
from workers.engines.sql.plan.expressions import PLANNED_KEYS_MAX, EvaluationInputs
from workers.engines.sql.plan.finders import Lookup, RowFinder
from workers.engines.sql.plan.searches import IndexSearch, RangeSearch, Search
from workers.engines.sql.plan.statements import RowsChanged, StatementPlan, TooManyRows
from workers.engines.sql.read import prefix_rows
from workers.engines.sql.read.owned_reads import (
    RANGE_ROWS_MAX,
    CachingRowReader,
    decode_row_reply,
    is_row_key,
    split_pipelines,
)
from workers.engines.sql.read.pages import Page, build_page, covered_span
from workers.engines.sql.schema.table import Command, Table
from workers.engines.sql.txn.fences import SchemaFenceCache, fence_key_in_same_vshard, local_fence
from workers.engines.sql.txn.marks import NEVER_HOLDS, KeyClient, Marks, watch_names_for_prefix
from workers.engines.sql.txn.ranges import SeenRange, read_command
from workers.engines.sql.txn.transaction import StaleRead, StatementStep, Transaction
from workers.engines.sql.values.ordered_keys import KeyRange, row_key_of_member
from workers.engines.sql.values.scalars import UnsupportedByPlan
from workers.engines.sql.values.storing import Texts

Rows = dict[str, Texts]

ATTEMPTS = 3
SPARE_ROWS = 8  # are read beyond LIMIT at first, if some rows may not count


class CommittedReader(CachingRowReader):
    """Reads rows for one query. It sees the transaction's writes, and adds nothing to the commit's checks."""

    def __init__(
        self, transaction: Transaction, fences: SchemaFenceCache, table: Table, keys: KeyClient, marks: Marks
    ) -> None:
        """It adds to `marks`, which the readers of a query's tables share."""
        super().__init__(transaction, fences, StatementStep(table))
        self._table, self._keys, self._marks = table, keys, marks
        self._needs_marks = True
        self._is_checked = False  # the last read has also checked all marks

    async def _read(self, keys: list[str], commands: list[Command], near: str = "") -> list[Any]:
        reads_entries = self._table.is_owned and (self._transaction.is_isolated or not is_row_key(keys[0]))
        fences = [fence_key_in_same_vshard(self._table, keys[0]).encode()] if reads_entries else []
        names = [*fences, *map(str.encode, keys)] if self._needs_marks else fences
        self._is_checked = 0 < len(names) <= FEW_ROWS and not fences
        if self._is_checked:
            if (found := await self._keys.read_if_unchanged(self._marks, names, commands)) is None:
                raise RowsChanged
            self._marks |= found[0]
            return found[1]
        marks, replies = await self._keys.watch_keys_and_read(names, commands)
        self._marks |= marks | self._marks
        for fence in fences:  # another node may have dropped the index
            await self._fences.verify_definition_current(self._table, fence, marks[fence])
        return replies

    async def existing_rows(self, keys: list[str]) -> Rows:
        """A query writes no rows and reads each once, so nothing is cached."""
        pending, paths = self._transaction.uncommitted_rows(self._table), self._table.encoded_paths
        found, unread = dict[str, Texts | None](), [key for key in keys if key not in pending]
        for some in split_pipelines([(b"HMGET", key.encode(), *paths) for key in dict.fromkeys(unread)]):
            names = [command[1].decode() for command in some]
            found.update(zip(names, map(decode_row_reply, await self._read(names, some)), strict=True))
        return {key: row for key in keys if (row := pending[key] if key in pending else found[key])}

    async def check_stale_reads(self) -> None:
        if not self._needs_marks or await self._keys.changed_keys(self._marks):
            raise RowsChanged

    async def rows(self, search: IndexSearch, entries: list[str], is_only_read: bool) -> dict[str, Texts]:
        """Reads the rows of index entries at one instant. A row that still has the unique value by which it was found
        needs no marks."""
        if search.index is not None:
            self._needs_marks = not is_only_read or len(entries) > 1 or not search.index.is_unique
            found = await self.rows_by_index(search, entries)
        else:
            pending = self._transaction.uncommitted_rows(self._table)
            commands = prefix_rows.build_read_commands(self._table, entries)
            self._needs_marks = not is_only_read or len(commands) > 1
            stored = prefix_rows.rows_from_replies(self._table, entries, await self._read(entries, commands))
            found = {key: row for key in entries if (row := pending.get(key, stored[key]))}
        if self._needs_marks and not self._is_checked and not self._transaction.is_isolated:
            await self.check_stale_reads()
        return found


class PlanReader:
    """Reads the rows that a plan finds by indexes. Methods raise UnsupportedByPlan or SqlError."""

    def __init__(
        self, transaction: Transaction, fences: SchemaFenceCache, keys: KeyClient, frame: EvaluationInputs
    ) -> None:
        self._transaction, self._fences, self._keys, self.frame = transaction, fences, keys, frame
        self.marks, self._ranges = Marks(), list[SeenRange]()
        self.reads = list[tuple[Table, Search | None, Rows]]()
        self._is_beside_snapshot = False
        self._guards = Marks()  # while these hold, a snapshot agrees with the rows

    @property
    def searches(self) -> list[Search]:
        return [search for _, search, _ in self.reads if search]

    async def fetch(self, plan: StatementPlan, locks: bool, guards_snapshot: bool) -> dict[int, Rows]:
        """The rows of each table outside the plan's snapshot, by its number. They agree with that snapshot if either
        they do not change until it is taken or, with `guards_snapshot`, its own tables do not."""
        if not (plan.uses or plan.listed):
            return {}
        self._is_beside_snapshot = bool(plan.snapshot)
        guards_rows = self._is_beside_snapshot and not guards_snapshot
        try:
            if guards_snapshot:
                prefixes = {read.table.prefix for read in plan.snapshot if read.table.is_kept_in_memory}
                self._guards = await self._keys.watch_key_versions(chain(*map(watch_names_for_prefix, prefixes)))
            await self.read([use.lookup(self.frame) for use in plan.uses], locks or guards_rows, plan.listed)
            if guards_rows:  # comparing the ranges later would miss a row that came and went
                buckets = {bucket for seen in self._ranges for bucket in seen.span.buckets}
                self._guards = await self._keys.watch_key_versions(buckets) | self.marks
                if await self._keys.changed_ranges(self._ranges):
                    raise RowsChanged
        finally:
            self._keys.release()
        by_table = dict[int, Rows]()
        for table, _, rows in self.reads:
            if all(read.table.number != table.number for read in plan.snapshot):
                by_table.setdefault(table.number, {}).update(rows)
        return by_table

    async def verify_after_snapshot(self) -> None:
        try:
            if await self._keys.changed_keys(self._guards):
                raise RowsChanged
        finally:
            self._keys.release()

    async def add_to_transaction(self, verifies: bool) -> None:
        await self._transaction.add_reads(self.marks, self._ranges, verifies)
        self._transaction.rely_on_definitions(table for table, _, _ in self.reads)

    async def read(
        self, lookups: Sequence[Lookup], locks: bool = False, listed: Sequence[tuple[Table, list[str]]] = ()
    ) -> list[Rows]:
        """The joined rows of each lookup. It also reads the listed keys. With `locks`, all rows get marks."""
        try:
            for attempt in range(1, ATTEMPTS + 1):
                self.marks, self._ranges, self.reads = {}, [], []
                with suppress(RowsChanged, StaleRead):
                    return await self._attempt(lookups, locks, listed, attempt == ATTEMPTS)
        finally:
            self._keys.release()
        raise RowsChanged

    async def _attempt(
        self, lookups: Sequence[Lookup], locks: bool, listed: Sequence[tuple[Table, list[str]]], is_last: bool
    ) -> list[Rows]:
        transaction, is_single = self._transaction, len(lookups) == 1 and not listed
        joined = {search.table.prefix for one in lookups for search in one.later_searches}
        marks_first = locks or transaction.is_isolated or not is_single or (bool(joined) and not is_last)
        if joined and not marks_first:  # the first table may change freely if the others do not change at all
            if not isinstance(lookups[0].searches[0], RangeSearch):
                raise RowsChanged
            self.marks = await self._keys.watch_key_versions(chain(*map(watch_names_for_prefix, joined)))
        found = [await self._find(one, marks_first) for one in lookups]
        for lookup, rows in zip(lookups, found, strict=True):
            for search in lookup.subqueries:
                await self._read_partners(search, rows, len(lookup.finder.compiler.table.columns))
        for table, keys in listed:
            self.reads.append((table, None, await self._reader(table).existing_rows(keys)))
        is_atomic = is_single and not joined and isinstance(self.reads[0][1], RangeSearch)
        if transaction.is_isolated and not self._is_beside_snapshot:
            await self.add_to_transaction(transaction.has_read or not (is_atomic and is_last))
            return found
        has_ranges = any(isinstance(search, RangeSearch) for _, search, _ in self.reads)
        is_verified = is_atomic or not (listed or has_ranges or transaction.is_isolated)
        if not is_verified and (
            await self._keys.changed_ranges(self._ranges) or await self._keys.changed_keys(self.marks)
        ):
            raise RowsChanged
        return found

    def _reader(self, table: Table) -> CommittedReader:
        if self._transaction.is_isolated and not table.is_owned:
            raise UnsupportedByPlan("an isolated transaction reads a table over a prefix")
        return CommittedReader(self._transaction, self._fences, table, self._keys, self.marks)

    async def _find(self, lookup: Lookup, marks_first: bool) -> Rows:
        """Tries each search. One that follows the query's order reads more and more rows, until enough match."""
        finder, wanted, failure = lookup.finder, lookup.wanted or 0, UnsupportedByPlan()
        marks, ranges, reads = self.marks, self._ranges, self.reads
        for search in lookup.searches:
            try:
                for limit in _page_sizes(search, wanted):
                    self.marks, self._ranges, self.reads = {**marks}, [*ranges], [*reads]
                    pages = await self._read_first_table(finder.first_table, search, limit, marks_first)
                    rows = search.filter_rows(self.frame, await self._join_all(finder, self.reads[-1][2]))
                    if _are_enough(pages, rows, wanted):
                        return rows
                raise TooManyRows(finder.first_table)
            except UnsupportedByPlan as error:
                failure = error
        raise failure

    async def _read_first_table(self, table: Table, search: Search, limit: int, marks: bool) -> list[Page]:
        if isinstance(search, RangeSearch):
            return await self._read_ranges(table, search, search.ranges(self.frame), limit, marks)
        rows = await self._reader(table).rows(search, search.index_entry_keys(self.frame), not marks)
        self.reads.append((table, search, rows))
        return []

    async def _join_all(self, finder: RowFinder, rows: Rows) -> Rows:
        for search, is_outer in finder.joins:
            partners = await self._read_partners(search, rows, len(finder.compiler.table.columns))
            missing: Rows = {"": [None] * len(search.table.columns)} if is_outer else {}
            before, rows = rows, {}
            for (key, row), own in zip(before.items(), partners, strict=True):
                rows |= {f"{key}\0{other}": row + values for other, values in (own or missing).items()}
                if len(rows) > PLANNED_KEYS_MAX:
                    raise TooManyRows(search.table)
        return rows

    async def _read_partners(self, search: Search, rows: Rows, width: int) -> Iterator[Rows]:
        """For each row, the rows of the search's table that match it."""
        frame, table, by_target = self.frame, search.table, dict[Any, Rows]()
        compute = search.ranges if isinstance(search, RangeSearch) else search.index_entry_keys
        lists = evaluate_rows(compute, frame, [*rows.items()], width)
        if len(targets := [*dict.fromkeys(chain(*lists))]) > PLANNED_KEYS_MAX:
            raise TooManyRows(table)
        if isinstance(search, RangeSearch):
            pages = await self._read_ranges(table, search, targets, 0, marks=True)
            by_target = {one: page.rows for one, page in zip(targets, pages, strict=True)}
        else:
            assert search.entry_of is not None
            self.reads.append((table, search, await self._reader(table).rows(search, targets, False)))
            for key, row in self.reads[-1][2].items():
                by_target.setdefault(search.entry_of.key(row), {})[key] = row
        matching = search.filter_rows(frame, self.reads[-1][2])
        return (
            {key: matching[key] for one in own for key in by_target.get(one, ()) if key in matching} for own in lists
        )

    async def _read_ranges(
        self, table: Table, search: RangeSearch, ranges: list[KeyRange], limit: int, marks: bool
    ) -> list[Page]:
        """Reads the first `limit` entries of each range, or all for 0."""
        spans, pages, stored = [one.of_members for one in ranges], list[Page](), dict[str, Texts | None]()
        pending = self._transaction.uncommitted_rows(table)
        replies = await self._run_script(table, search, spans, limit) if ranges else []
        for asked, span, (members, rows) in zip(ranges, spans, replies, strict=True):
            keys = {one: row_key_of_member(table, one) for one in members}
            stored.update(zip(keys.values(), map(decode_row_reply, rows), strict=True))
            span = covered_span(span, members, limit, search.backwards)
            if marks:
                self._ranges.append(SeenRange.of(span, members))
            if pending:
                members = sorted({*members, *self._transaction.members.within(span)}, reverse=search.backwards)
                if len(members := members[: limit or None]) > RANGE_ROWS_MAX:
                    raise TooManyRows(table)
                keys = {one: row_key_of_member(table, one) for one in members}
            visible = ChainMap(pending, stored) if pending else stored
            pages.append(build_page(search, asked, keys, visible, not 0 < limit <= len(members)))
        if marks:
            self.marks = await mark_unchanged_rows(self._keys, table, stored, self.marks)
        self.reads.append((table, search, {key: row for page in pages for key, row in page.rows.items()}))
        return pages

    async def _run_script(self, table: Table, search: RangeSearch, spans: list[KeyRange], limit: int) -> list[Any]:
        """The definition is confirmed after the read, since another node may have dropped the index.

        A local bucket comes first, since the node sends the script's other reads together only once it has a reply
        (csrc/groups/scripts/optimistic.h). The fence beside that bucket needs no other worker either."""
        buckets = self._keys.local_first(search.layout.buckets)
        fence = local_fence(self._keys, table, search.layout.buckets)
        spans = [one._replace(buckets=buckets) if len(one.buckets) > 1 else one for one in spans]
        command = read_command(table, spans, RANGE_ROWS_MAX, limit, search.backwards)
        try:
            (replies,), marks = await self._keys.read_then_watch([command], [fence])
        except SqlError as error:  # beside writers the script takes locks, which a full disk or a mirror may refuse
            raise error if error.code in TRANSIENT else TooManyRows(table, error.message) from None
        if replies is None:
            raise TooManyRows(table)
        await self._fences.verify_definition_current(table, fence, marks[fence])
        self.marks.setdefault(fence, marks[fence])
        return list(replies)


def _are_enough(pages: list[Page], matching: Rows, wanted: int) -> bool:
    """Whether each range has given all its rows, or `wanted` matching ones. A joined key begins with the first key."""
    if len(pages) < 2:
        return not pages or pages[0].is_complete or len(matching) >= wanted
    counts = Counter(key.partition("\0")[0] for key in matching)
    return all(one.is_complete or sum(counts[key] for key in one.rows) >= wanted for one in pages)


def _page_sizes(search: Search, wanted: int) -> Iterator[int]:
    """0 stands for all rows."""
    if not (isinstance(search, RangeSearch) and search.is_sorted) or wanted >= RANGE_ROWS_MAX:
        yield 0
        return
    size = max(wanted, 1) + SPARE_ROWS * bool(search.filter or search.has_ties)
    while size < RANGE_ROWS_MAX:
        yield size
        size *= 4
    yield RANGE_ROWS_MAX


async def mark_unchanged_rows(keys: KeyClient, table: Table, rows: Mapping[str, Texts | None], earlier: Marks) -> Marks:
    """Adds marks for rows that were read without them. A row that has other values by now gets one that never holds."""
    found = {**earlier}
    for some in split_pipelines([(b"HMGET", key.encode(), *table.encoded_paths) for key in rows]):
        marks, replies = await keys.watch_keys_and_read(names := [command[1] for command in some], some)
        for name, reply in zip(names, replies, strict=True):
            found[name] = (
                earlier.get(name, marks[name]) if decode_row_reply(reply) == rows[name.decode()] else NEVER_HOLDS
            )
    return found
