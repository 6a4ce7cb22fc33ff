"""Answers a query for a few rows of one owned table by one atomic read, without marks. Does I/O: it reads keys.

A script that follows index entries to their rows runs several times. Here a first read guesses the entries of a range,
and a transaction then reads their rows and counts the range again. A range that keeps its entries from one run to the
next needs no first read.

Invariant: the rows are those of one instant. A row changes together with its entries, so a guess is exact if each row
still has its entry's values, and the range has no further entries.
"""

from __future__ import annotations

from itertools import chain
from typing import Any, NamedTuple

import pyarrow as pa

from workers.engines.sql.database import TRANSIENT
from workers.engines.sql.errors import SqlError
from workers.engines.sql.once import cached_on_argument
from workers.engines.sql.plan.expressions import EvaluationInputs
from workers.engines.sql.plan.searches import IndexSearch, Order, RangeSearch, Search
from workers.engines.sql.plan.selects import PlannedSelect
from workers.engines.sql.read.pages import covered_span
from workers.engines.sql.schema.table import Command
from workers.engines.sql.txn.fences import SchemaFenceCache, local_fence
from workers.engines.sql.txn.marks import KeyClient, Marks
from workers.engines.sql.values.ordered_keys import SORT_KEY_BYTES, KeyRange, row_keys_of_members
from workers.engines.sql.values.scalars import UnsupportedByPlan
from workers.engines.sql.values.text_rows import StoredRow, decode_values

ROWS_MAX = 128
SKIPPED_RUNS = 8  # after a failed guess, since the range may be busy or too large


class Guess(NamedTuple):
    """The first members that a range has had."""

    search: RangeSearch
    span: KeyRange
    limit: int
    members: list[bytes]


class DirectQuery:
    """Runs one plan for sessions at READ COMMITTED that have no uncommitted writes."""

    def __init__(self, selection: PlannedSelect) -> None:
        self._selection, self._table = selection, selection.tables[0]
        self._first_search: tuple[Search, Order, slice] | None = None
        self._runs_to_skip = 0
        self._guess: Guess | None = None  # the last one that was exact
        self._is_steady = False  # it equals the one before it
        self._fields = self._table.encoded_paths
        if any(not index.number for index in self._table.indexes):  # the primary key shows that a row exists
            self._fields = self._fields[: len(self._table.columns)]

    async def run(self, client: KeyClient, fences: SchemaFenceCache, frame: EvaluationInputs) -> pa.Table | None:
        """Returns None if the query needs selections.py. Raises SqlError."""
        selection = self._selection
        try:
            search, order, shown = self._first_search or selection.first_search(frame)
            if selection.has_constant_window:
                self._first_search = search, order, shown
            if isinstance(search, IndexSearch):
                rows = await self._read_by_keys(client, search.index_entry_keys(frame)) if search.names_rows else None
            else:
                rows = await self._read_range(client, fences, search, frame, shown.stop if search.is_sorted else None)
                order = () if search.gives_order(order) else order
            if rows is None:
                return None
            if search.filter is None and selection.shows_stored_texts:
                return selection.result_of_stored(rows, order, shown)
            width = len(self._table.columns)
            decoded = {str(at): decode_values(row[:width]) for at, row in enumerate(rows)}
            return selection.result(frame, search.filter_rows(frame, decoded))[0]
        except UnsupportedByPlan:  # another search may serve
            return None
        finally:
            client.release()

    async def _read_by_keys(self, client: KeyClient, keys: list[str]) -> list[StoredRow] | None:
        paths = self._fields
        if len(keys) == 1:
            (row,) = await client.call([(b"HMGET", keys[0].encode(), *paths)])
            return [row] if row and row.count(None) < len(row) else []
        if not 0 < len(keys) <= ROWS_MAX:
            return None
        replies, _ = await _read_atomically(client, [(b"HMGET", key.encode(), *paths) for key in keys])
        return [row for row in replies if row and row.count(None) < len(row)]

    async def _read_range(
        self,
        client: KeyClient,
        fences: SchemaFenceCache,
        search: RangeSearch,
        frame: EvaluationInputs,
        wanted: int | None,
    ) -> list[StoredRow] | None:
        """The first `wanted` rows in the order of the search, or all rows."""
        if search.filter is not None or (wanted is not None and (search.has_ties or not 0 < wanted <= ROWS_MAX)):
            return None
        if self._runs_to_skip:
            self._runs_to_skip -= 1
            return None
        if len(ranges := search.ranges(frame)) != 1:
            return None
        if (rows := await self._guess_and_read(client, fences, search, ranges[0], wanted or ROWS_MAX + 1)) is None:
            self._runs_to_skip = SKIPPED_RUNS
        return rows

    async def _guess_and_read(
        self, client: KeyClient, fences: SchemaFenceCache, search: RangeSearch, span: KeyRange, limit: int
    ) -> list[StoredRow] | None:
        if max(len(span.low), len(span.high)) > SORT_KEY_BYTES:
            return None
        last = self._guess
        if self._is_steady and last is not None and last[:3] == (search, span, limit):
            if (rows := await self._read_if_exact(client, fences, last)) is not None:
                return rows
            self._is_steady = False
        by_bucket = await client.call(_listing_commands(span, limit, search.backwards))
        members = sorted(chain(*filter(None, by_bucket)), reverse=search.backwards)[:limit]
        if len(members) > ROWS_MAX:
            return None
        if (
            rows := await self._read_if_exact(client, fences, guess := Guess(search, span, limit, members))
        ) is not None:
            self._guess, self._is_steady = guess, guess == last
        return rows

    async def _read_if_exact(self, client: KeyClient, fences: SchemaFenceCache, guess: Guess) -> list[StoredRow] | None:
        (search, span, limit, members), table, paths = guess, self._table, self._fields
        buckets, low, high = covered_span(span, members, limit, search.backwards)
        reads: list[Command] = [(b"HMGET", key, *paths) for key in row_keys_of_members(table, members)]
        reads += [(b"ZLEXCOUNT", bucket, b"[" + low, b"(" + high) for bucket in buckets]
        fence = local_fence(client, table, search.layout.buckets)
        replies, marks = await _read_atomically(client, reads, fence)
        await fences.verify_definition_current(table, fence, marks[fence])  # another node may have dropped the index
        rows, counts = replies[: len(members)], replies[len(members) :]
        if None in replies or [None] * len(paths) in rows or sum(counts) != len(members):
            return None
        return rows if search.layout.are_members_of(members, rows) else None


def is_direct(selection: PlannedSelect) -> bool:
    """Whether a DirectQuery may answer it."""
    return len(selection.tables) == 1 and selection.tables[0].is_owned


@cached_on_argument
def direct_query(selection: PlannedSelect) -> DirectQuery:
    return DirectQuery(selection)


async def _read_atomically(client: KeyClient, reads: list[Command], *watched: bytes) -> tuple[list[Any], Marks]:
    """Raises UnsupportedByPlan if the node refuses the transaction, as for its size, or its locks on a full disk."""
    try:
        return await client.read_atomically(reads, watched)
    except SqlError as error:
        raise error if error.code in TRANSIENT else UnsupportedByPlan() from None


def _listing_commands(span: KeyRange, limit: int, backwards: bool) -> list[Command]:
    low, high = b"[" + span.low, b"(" + span.high
    name, first, last = (b"ZREVRANGEBYLEX", high, low) if backwards else (b"ZRANGEBYLEX", low, high)
    return [(name, bucket, first, last, b"LIMIT", b"0", b"%d" % limit) for bucket in span.buckets]
