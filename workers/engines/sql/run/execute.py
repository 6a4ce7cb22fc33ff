"""Executes queries with duckdb. A query that can be split runs where the rows are. Any other runs unchanged in this
process, and its table scans fetch the needed columns and filtered rows from all processes.

Does I/O: queries run in threads.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from datetime import UTC, datetime
from typing import NamedTuple, Protocol

import duckdb
import pyarrow as pa
from msgspec import structs

from workers.engines.sql.database import (
    BATCH_ROWS,
    JSONB,
    LOCK,
    TRANSIENT,
    bind_read_only,
    connect,
    fetch_typed_result,
    to_sql_error,
)
from workers.engines.sql.errors import SqlError
from workers.engines.sql.memory.snapshot import PIECE_BYTES, serialize_table
from workers.engines.sql.parse.scanner import identifiers_in_text, quote_identifier
from workers.engines.sql.parse.syntax_tree import CLOSED, fold_case
from workers.engines.sql.plan.index_choice import keys_for_query, uses_of_tables
from workers.engines.sql.plan.join_placement import choose_placement
from workers.engines.sql.plan.joins import TableSchema, input_name
from workers.engines.sql.plan.query_split import PARTIALS, SplitQuery, split_query
from workers.engines.sql.rewrite.functions import register_functions
from workers.engines.sql.rewrite.postgres_semantics import QueryContext
from workers.engines.sql.rewrite.statement import PreparedQuery, prepare_query
from workers.engines.sql.rewrite.time_zones import without_zones
from workers.engines.sql.run.exchange import RowExchange, Take
from workers.engines.sql.run.peers import LocalProcess, QueryParticipants, SnapshotSizes
from workers.engines.sql.run.sequence_functions import register_sequence_functions
from workers.engines.sql.schema.table import Table, enum_labels_by_name
from workers.engines.sql.values.conversion import arrow_schema_for_table
from workers.engines.sql.values.ordered_keys import KeyRange
from workers.engines.sql.values.result_types import (
    empty_table,
    extension_types,
    primary_key_columns,
    with_declared_types,
)
from workers.engines.sql.values.storing import Texts, to_arrow
from workers.engines.sql.wire import DUCKDB, Dialect, Fragment, Input, Visible
from workers.sidecar.link import Refused

QUERIES_MAX = 8  # concurrent queries; further ones wait
SPLIT_BYTES = 4 << 20  # below this size, fetching remote rows is faster than splitting the query
SERIES_ROWS = 10_000_000  # the row estimate for a series table, whose samples are not counted
KEPT_MS = 5_000  # a snapshot outlives its query's timeout by this long
TARGET = "the written table".ljust(64, "_")  # see Query.target; too long to be the name of a table


def open_database(bytes_max: int) -> duckdb.DuckDBPyConnection:
    """Opens the duckdb database that all queries of a process share."""
    db = duckdb.connect(config=CLOSED | {"memory_limit": f"{max(64, bytes_max >> 20)}MiB"})
    register_functions(db)
    register_sequence_functions(db)
    db.execute(f"{JSONB}; {LOCK}")
    return db


class DistributedPlan(NamedTuple):
    """A split query, and the placement of its inputs."""

    halves: SplitQuery
    inputs: list[Input]


class UncommittedRows(NamedTuple):
    """The uncommitted writes of a session to one table: the stored rows of `keys` give way to `rows`."""

    keys: list[str]
    rows: pa.Table


class LockedView(NamedTuple):
    """Some rows of a table under another name, for a locking clause."""

    table: str  # in lower case
    keys: list[str] | None = None  # None: all
    shows_key: bool = False  # adds the row's key as a last column, named like the view


class TableRead(NamedTuple):
    """The rows of a table that a query may depend on."""

    table: Table
    keys: list[str] | None  # None: all
    entries: Sequence[str] = ()  # the index entries that list the rows
    ranges: Sequence[KeyRange] = ()  # further entries, in ordered indexes


class IndexLookups(Protocol):
    """The index lookups that a query needs, implemented in index_reads.py."""

    async def resolve_row_keys(self, read: TableRead) -> TableRead: ...
    async def read_rows(self, table: Table, keys: list[str]) -> pa.Table: ...
    async def verify_unchanged(self) -> None: ...


# Wraps the function that takes the snapshot.
Guard = Callable[[list[TableRead], Callable[[], Awaitable[SnapshotSizes]]], Awaitable[SnapshotSizes]]


class Query:
    """One statement with rows. It runs in a thread, and may be stopped from the loop."""

    def __init__(
        self,
        home: LocalProcess,
        visible: Visible,
        text: str,
        timeout_ms: int,
        parameters: Sequence[str | None] = (),
        dialect: Dialect = DUCKDB,
    ) -> None:
        self._parameters, self._dialect = parameters, dialect
        self._db, self._visible, self._text, self._keep_ms = home.db, visible, text, timeout_ms + KEPT_MS
        self.overlays: Mapping[str, UncommittedRows] = {}  # by table name
        self.local: Mapping[str, pa.Table] = {}  # further tables, which only this query sees
        self.views: Mapping[str, LockedView] = {}
        self.take: Take | None = None  # gets rows as they are computed, and `run` returns only the others
        self.keys: Mapping[int, list[str]] = {}  # restricts tables, by number, to these keys
        self.guard: Guard = lambda _, hold: hold()
        self.target: Table | None = None  # an owned table that it also sees as TARGET, with its rows' keys
        self.indexes: IndexLookups | None = None
        self.is_strict = False  # not for defaults and checks, which may have been stored under laxer rules
        self.reads_store = False  # the rows that an index names come from the store, and not from memory
        self._stored = dict[int, pa.Table]()  # rows read from the store, by table number
        self.found: Mapping[int, dict[str, Texts]] | None = None  # all rows that it needs, in place of a snapshot
        self.now: datetime | None = None  # when its transaction began
        self._peers = QueryParticipants(home)
        self._exchange = RowExchange(self._peers, 0)

    def stop(self) -> None:
        """Cancels the query."""
        self._exchange.stop()

    def tables(self) -> list[Table]:
        """Returns the visible tables whose names occur in the statement, even as a column's name."""
        names = identifiers_in_text(self._text) | {self.target.name.lower() if self.target else ""}
        names |= {view.table for view in self.views.values()}
        return [table for table in self._visible.tables if table.name.lower() in names and table.is_table]

    def _views_with_tables(self) -> list[tuple[str, LockedView, Table]]:
        pairs = ((name, view, table) for name, view in self.views.items() for table in self._visible.tables)
        return [(name, view, table) for name, view, table in pairs if table.name.lower() == view.table]

    def run(self) -> pa.Table:
        """Runs the query, and returns its result. Raises SqlError."""
        exchange, tables = self._exchange, self.tables()
        try:
            prepared = self._prepare_query(tables)
            if not tables:
                return prepared.with_client_column_names(self._run_unsplit(prepared, prepared.text, []))
            if self.found is not None:
                self._stored = {one.number: to_arrow(one, self.found.get(one.number, {})) for one in tables}
                held = SnapshotSizes({number: rows.num_rows for number, rows in self._stored.items()}, 0, False)
                return prepared.with_client_column_names(self._execute_query(prepared, tables, held))
            reads = self._plan_reads(prepared.query, tables)
            try:
                held = exchange.wait_for_result(exchange.schedule_coroutine(self._take_snapshots(reads)))
                return prepared.with_client_column_names(self._execute_query(prepared, tables, held))
            finally:
                exchange.schedule_coroutine(self._peers.release_snapshots())
        except Exception as error:  # noqa: BLE001 - the client gets it, whatever it is
            raise self._to_client_error(error) from None

    async def _take_snapshots(self, reads: list[TableRead]) -> SnapshotSizes:
        if indexes := self.indexes:
            reads = [await indexes.resolve_row_keys(read) for read in reads]
        stored = [one for one in reads if self.reads_store and one.table.is_owned and one.keys is not None]
        kept = [read.table.number for read in reads if read.table.is_kept_in_memory and read not in stored]
        keys = {read.table.number: read.keys for read in reads if read.keys is not None}

        scanned = {read.table.name: read.table.number for read in reads if read.keys is None}
        is_small = sum(one.rows.nbytes + sum(map(len, one.keys)) for one in self.overlays.values()) < PIECE_BYTES
        sent = [(scanned[name], one) for name, one in self.overlays.items() if is_small and name in scanned]
        written = {number: (one.keys, serialize_table(one.rows)) for number, one in sent}

        async def hold() -> SnapshotSizes:
            if indexes:
                self._stored = {one.table.number: await indexes.read_rows(one.table, one.keys or []) for one in stored}
            held = await self._peers.take_snapshots(kept, keys, self._keep_ms, self._dialect, written)
            if held.alike:  # otherwise a view replaces the written rows, in some processes for the second time
                self.overlays = {name: one for name, one in self.overlays.items() if scanned.get(name) not in written}
            held.rows.update((number, rows.num_rows) for number, rows in self._stored.items())
            if indexes:
                await indexes.verify_unchanged()
            return held

        return await self.guard(reads, hold)

    def _open_duckdb_cursor(self) -> AbstractContextManager[duckdb.DuckDBPyConnection]:
        return self._exchange.running(connect(self._db, self._dialect))

    def _prepare_query(self, tables: list[Table]) -> PreparedQuery:
        schemas = {table.name: arrow_schema_for_table(table) for table in tables}
        schemas |= {name: rows.schema for name, rows in self.local.items()}
        schemas |= {TARGET: arrow_schema_for_table(self.target.with_key_column)} if self.target else {}
        for name, view, table in self._views_with_tables():
            schemas[name] = pa.schema([*schemas[table.name], *[pa.field(name, pa.string())] * view.shows_key])
        with self._open_duckdb_cursor() as cursor:
            enums = enum_labels_by_name(self._visible.tables)
            row_keys = {fold_case(table.name): _identifying_columns(table) for table in tables}
            row_keys |= dict.fromkeys(map(fold_case, self.local), ())
            row_keys |= {TARGET: (self.target.key_column,)} if self.target else {}
            context = QueryContext(schemas, enums, self.now, self.is_strict, row_keys=row_keys)
            return prepare_query(cursor, self._text, self._parameters, self._dialect, context)

    def _plan_reads(self, text: str, tables: list[Table]) -> list[TableRead]:
        """Which rows of each table are needed."""
        uses, reads = {} if self.keys else uses_of_tables(text), list[TableRead]()
        for table in tables:
            own = uses.get(fold_case(table.name), []) + uses.get(TARGET, []) * (table == self.target)
            own += [use for name, _, one in self._views_with_tables() if one == table for use in uses.get(name, [])]
            keys, ranges = keys_for_query(table, own)
            if table.is_owned:
                reads.append(TableRead(table, None, keys or (), ranges))
            else:
                reads.append(TableRead(table, self.keys.get(table.number, keys)))
        return reads

    def _to_client_error(self, error: Exception) -> SqlError:
        why = self._exchange.failure_reason(error)
        if self._exchange.has_streamed and why.code in TRANSIENT:  # another attempt would repeat rows
            return SqlError("58000", f"the result is incomplete: {why.message}")
        if why.code == "42P01" and (name := why.message.split('"')[1]) in self._visible.hidden:
            return SqlError("42501", f"permission denied for table {name}", "", name)
        return why

    def describe(self) -> pa.Schema:
        """Returns the result's columns without running the query."""
        try:
            prepared = self._prepare_query(self.tables())
            with self._open_duckdb_cursor() as cursor:
                for table in self.tables():
                    cursor.register(table.name, empty_table(arrow_schema_for_table(table)))
                for name, rows in self.local.items():
                    cursor.register(name, rows)
                found = bind_read_only(cursor, prepared.text)
                empty = found.limit(0).to_arrow_table().rename_columns(found.columns)  # LIMIT renames duplicates
                return prepared.with_client_column_names(with_declared_types(empty, extension_types(found))).schema
        except Exception as error:  # noqa: BLE001 - the client gets it, whatever it is
            raise self._to_client_error(error) from None

    def _execute_query(self, prepared: PreparedQuery, tables: list[Table], held: SnapshotSizes) -> pa.Table:
        explain, text = prepared.explain, prepared.query
        inputs = [Input(table.name, table, held.rows.get(table.number, SERIES_ROWS)) for table in tables]
        if self.target:
            inputs.append(Input(TARGET, self.target.with_key_column, held.rows[self.target.number]))
        inputs += [
            Input(f"{name} all", table.with_key_column, held.rows[table.number])
            for name, _, table in self._views_with_tables()
        ]
        samples = not all(table.is_kept_in_memory for table in tables)
        if samples and self._dialect.zone == "UTC":  # in other zones the times of samples have a zone themselves
            text = without_zones(self._db, self._dialect, text)
        if (
            held.alike
            and not (self.overlays or self.local or self.target or self.views)
            and "(" not in explain
            and not self._stored
            and self._peers.remote_processes
            and (samples or held.bytes_elsewhere >= SPLIT_BYTES)
        ):
            plan = self._split_into_fragments(text, inputs)
            found = None if plan is None else self._explain_split(plan, explain) if explain else self._run_split(plan)
            if found is not None:
                return found
        return self._run_unsplit(prepared, f"{explain} {text}" if explain else text, inputs)

    def _run_unsplit(self, prepared: PreparedQuery, text: str, inputs: list[Input]) -> pa.Table:
        """Runs the whole query in this process, fetching rows from the others."""
        with self._open_duckdb_cursor() as cursor:
            self._register_inputs(cursor, inputs)
            found = bind_read_only(cursor, text)
            if self.take is None:
                return fetch_typed_result(found)
            take = self.take
            kinds = extension_types(found)
            return self._exchange.stream_batches(
                found.to_arrow_reader(BATCH_ROWS),
                lambda rows: take(prepared.with_client_column_names(with_declared_types(rows, kinds))),
            )

    def _register_inputs(self, cursor: duckdb.DuckDBPyConnection, inputs: list[Input]) -> None:
        """A table with an overlay becomes a view. The names of its parts are too long to be those of tables."""
        parts = {f"{number:064}": one for number, one in enumerate(inputs) if one.table.name in self.overlays}
        stored = [structs.replace(one, name=part, table=one.table.with_key_column) for part, one in parts.items()]
        sources = [*(one for one in inputs if one.table.name not in self.overlays), *stored]
        self._exchange.register_inputs(cursor, [one for one in sources if one.table.number not in self._stored])
        for one in (one for one in sources if one.table.number in self._stored):
            cursor.register(
                one.name, self._stored[one.table.number].select([name for name, _ in one.table.column_names_and_types])
            )
        for part, one in parts.items():
            (keys, rows), key = self.overlays[one.table.name], one.table.key_column
            cursor.register(f"{part} keys", pa.table({key: pa.array(keys, pa.string())}))
            cursor.register(f"{part} rows", rows)
            view = f'FROM "{part}" ANTI JOIN "{part} keys" USING ("{key}") UNION ALL FROM "{part} rows"'
            shown = ", ".join(quote_identifier(name) for name, _ in one.table.column_names_and_types)
            cursor.register(one.name, cursor.sql(f"SELECT {shown} FROM ({view})"))
        for name, rows in self.local.items():
            cursor.register(name, rows)
        for name, (_, wanted, shows_key), table in self._views_with_tables():
            key, source = quote_identifier(table.key_column), f'"{name} all"'
            if wanted is not None:
                cursor.register(f"{name} keys", pa.table({table.key_column: pa.array(wanted, pa.string())}))
                source += f' SEMI JOIN "{name} keys" USING ({key})'
            shown = ", ".join(quote_identifier(one) for one, _ in table.column_names_and_types)
            shown += f', {key} AS "{name}"' * shows_key
            cursor.register(name, cursor.sql(f"SELECT {shown} FROM {source}"))

    # ---- split ----

    def _split_into_fragments(self, text: str, whole: list[Input]) -> DistributedPlan | None:
        """Plans a split query, or returns None if the query must run unsplit."""
        now = datetime.now(UTC).strftime("%Y-%m-%d %H:%M:%S.%f")
        shown = tuple(
            TableSchema(one.name, arrow_schema_for_table(one.table), one.table.is_kept_in_memory) for one in whole
        )
        halves = split_query(self._db, self._dialect, text, shown, now)
        if halves is None:
            return None
        used = [next(one for one in whole if one.name == name) for name in halves.tables]
        staying = {at for at, one in enumerate(used) if not one.table.is_kept_in_memory}
        processes = len(self._peers.places)
        plan = choose_placement(halves.shape, [one.rows for one in used], staying, processes)
        if plan is None:
            return None
        inputs = list[Input]()
        for at, one in enumerate(used):
            key, rows = plan.get(at), one.rows // processes if at in plan else one.rows
            inputs.append(Input(input_name(at), one.table, rows, at in plan and key is None, key.text if key else ""))
        return DistributedPlan(halves, inputs)

    def _run_split(self, plan: DistributedPlan) -> pa.Table | None:
        """Runs the fragments, and merges their results. Returns None if the query must run unsplit."""
        exchange, peers, halves = self._exchange, self._peers, plan.halves
        asked = Fragment(peers.moment, next(exchange.scans), halves.fragment, plan.inputs, peers.places)
        try:
            partials = [
                *exchange.remote_rows(asked, exchange.schedule_coroutine(peers.fetch_first_rows(asked, peers.places)))
            ]
            with self._open_duckdb_cursor() as cursor:
                cursor.register(PARTIALS, pa.concat_tables(partials or [empty_table(halves.partials)]))
                return fetch_typed_result(bind_read_only(cursor, halves.merged))
        except (duckdb.Error, SqlError, Refused) as error:
            if exchange.stopped or to_sql_error(error).code in TRANSIENT:
                raise
            exchange.moved = 0  # partial groups can be larger than their rows
            return None  # the unsplit query will succeed, or give the right error

    def _explain_split(self, plan: DistributedPlan, explain: str) -> pa.Table | None:
        """Returns EXPLAIN's result for a split query, or None if ANALYZE finds that it must run unsplit."""
        steps = [(one.name, f"{one.table.name} {_describe_placement(one)}") for one in plan.inputs]
        steps += [(f"{len(self._peers.places)} processes", plan.halves.fragment), ("merge", plan.halves.merged)]
        if explain != "EXPLAIN":
            begun, found = time.monotonic(), self._run_split(plan)
            if found is None:
                return None
            took_ms, moved = (time.monotonic() - begun) * 1000, self._exchange.moved
            steps.append(("analyzed", f"{found.num_rows} rows of {moved} bytes of partials in {took_ms:.0f} ms"))
        return pa.table([*zip(*steps, strict=True)], ["explain_key", "explain_value"])


def _identifying_columns(table: Table) -> tuple[str, ...]:
    """There are none in an owned table without a primary key."""
    if table.is_owned:
        return tuple(primary_key_columns(table))
    return (table.key_column,) if table.is_kept_in_memory else (table.key_column, "ts")


def _describe_placement(one: Input) -> str:
    return "stays" if one.stays else f"is shuffled by {one.key}" if one.key else "is broadcast"
