"""Executes queries with duckdb. A query that can be split runs where the rows are. Any other runs unchanged in this
process, and its table scans fetch the needed columns and filtered rows from all processes.

Does I/O: queries run in threads.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from datetime import UTC, datetime
from functools import partial
from typing import NamedTuple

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
from workers.engines.sql.memory.unfit_values import to_marked_arrow
from workers.engines.sql.parse.scanner import identifiers_in_text, quote_identifier
from workers.engines.sql.parse.syntax_tree import CLOSED, fold_case
from workers.engines.sql.plan.join_placement import choose_placement
from workers.engines.sql.plan.joins import TableSchema, input_name
from workers.engines.sql.plan.query_split import PARTIALS, SplitQuery, split_query
from workers.engines.sql.plan.statements import TableRead
from workers.engines.sql.rewrite.functions import register_functions
from workers.engines.sql.rewrite.postgres_semantics import QueryContext
from workers.engines.sql.rewrite.statement import PreparedQuery, prepare_query
from workers.engines.sql.rewrite.time_zones import without_zones
from workers.engines.sql.run.exchange import RowExchange, Take
from workers.engines.sql.run.peers import LocalProcess, QueryParticipants, SnapshotSizes
from workers.engines.sql.run.sequence_functions import register_sequence_functions
from workers.engines.sql.schema.table import CURRENT_RULES, Table, enum_labels_by_name
from workers.engines.sql.values.conversion import arrow_schema_for_table
from workers.engines.sql.values.result_types import (
    empty_table,
    extension_types,
    primary_key_columns,
    with_declared_types,
)
from workers.engines.sql.values.storing import Texts
from workers.engines.sql.wire import DUCKDB, Dialect, Fragment, Input, Visible
from workers.sidecar.link import Refused

QUERIES_MAX = 8  # concurrent queries; further ones wait
SPLIT_BYTES = 4 << 20  # below this size, fetching remote rows is faster than splitting the query
SERIES_ROWS = 10_000_000  # the row estimate for a series table, whose samples are not counted
KEPT_MS = 5_000  # a snapshot outlives its query's timeout by this long
TARGET = "the written table".ljust(64, "_")  # see QueryInputs.target; too long to be the name of a table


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


Hold = Callable[[], Awaitable[SnapshotSizes]]  # takes a snapshot


class QueryInputs(NamedTuple):
    """What decides the meaning of a query, besides its text."""

    parameters: Sequence[str | None] = ()
    dialect: Dialect = DUCKDB
    now: datetime | None = None  # when its transaction began
    local: Mapping[str, pa.Table] = {}  # further tables, which only this query sees
    views: Mapping[str, LockedView] = {}
    target: Table | None = None  # an owned table that it also sees as TARGET, with its rows' keys
    rules: int = CURRENT_RULES


class QueryRows(NamedTuple):
    """Where the rows of a query's tables come from."""

    snapshot: Sequence[TableRead]
    overlays: Mapping[str, UncommittedRows] = {}  # for the snapshot's tables, by name
    found: Mapping[int, dict[str, Texts]] = {}  # the rows of the other tables, by their numbers
    guard: Callable[[Hold], Awaitable[SnapshotSizes]] | None = None  # encloses the taking of the snapshot
    holders: QueryParticipants | None = None  # they keep the transaction's snapshot, so that none is taken


class Query:
    """One statement with rows. It runs in a thread, and may be stopped from the loop."""

    def __init__(self, home: LocalProcess, visible: Visible, text: str, timeout_ms: int, inputs: QueryInputs) -> None:
        self.inputs, self._dialect = inputs, inputs.dialect
        self._db, self._visible, self.text, self._keep_ms = home.db, visible, text, timeout_ms + KEPT_MS
        self._overlays: Mapping[str, UncommittedRows] = {}
        self._stored = dict[int, pa.Table]()  # rows read from the store, by table number
        self.unverified: Sequence[str] = ()  # as in PreparedQuery, once it has run
        self._peers = QueryParticipants(home)
        self._exchange = RowExchange(self._peers, 0)

    def stop(self) -> None:
        """Cancels the query."""
        self._exchange.stop()

    def tables(self) -> list[Table]:
        """Returns the visible tables whose names occur in the statement, even as a column's name."""
        names = identifiers_in_text(self.text) | {self.inputs.target.name.lower() if self.inputs.target else ""}
        names |= {view.table for view in self.inputs.views.values()}
        return [table for table in self._visible.tables if table.name.lower() in names and table.is_table]

    def _views_with_tables(self) -> list[tuple[str, LockedView, Table]]:
        pairs = ((name, view, table) for name, view in self.inputs.views.items() for table in self._visible.tables)
        return [(name, view, table) for name, view, table in pairs if table.name.lower() == view.table]

    def tables_by_name(self) -> dict[str, Table]:
        """All names by which it can read a table, in lower case."""
        named = {table.name.lower(): table for table in self.tables()}
        named |= {name: table for name, _, table in self._views_with_tables()}
        return named | ({TARGET: self.inputs.target} if self.inputs.target else {})

    def run(self, rows: QueryRows, take: Take | None = None) -> pa.Table:
        """Returns the result, except for the rows that `take` gets as they are computed. Raises SqlError."""
        exchange = self._exchange
        try:
            prepared = self._prepare_query(self.tables())
            self.unverified = prepared.unverified
            tables = [table for table in self.tables() if table.number in rows.found]
            self._stored = {table.number: to_marked_arrow(table, rows.found[table.number]) for table in tables}
            tables += [read.table for read in rows.snapshot]
            held = SnapshotSizes({}, 0, False)
            try:
                if rows.snapshot:
                    held = exchange.wait_for_result(exchange.schedule_coroutine(self._take_snapshots(rows)))
                held.rows.update((number, stored.num_rows) for number, stored in self._stored.items())
                return prepared.with_client_column_names(self._execute_query(prepared, tables, held, take))
            finally:
                if rows.snapshot:
                    exchange.schedule_coroutine(self._peers.release_snapshots())
        except Exception as error:  # noqa: BLE001 - the client gets it, whatever it is
            raise self._to_client_error(error) from None

    async def _take_snapshots(self, rows: QueryRows) -> SnapshotSizes:
        kept = [read.table.number for read in rows.snapshot if read.table.is_kept_in_memory]
        if rows.holders is not None:
            return await self._peers.share_snapshots(rows.holders, kept, self._keep_ms, self._dialect)
        keys = {read.table.number: read.keys for read in rows.snapshot if read.keys is not None}
        scanned = {read.table.name: read.table.number for read in rows.snapshot if read.keys is None}
        is_small = sum(one.rows.nbytes + sum(map(len, one.keys)) for one in rows.overlays.values()) < PIECE_BYTES
        sent = [(scanned[name], one) for name, one in rows.overlays.items() if is_small and name in scanned]
        written = {number: (one.keys, serialize_table(one.rows)) for number, one in sent}
        hold = partial(self._peers.take_snapshots, kept, keys, self._keep_ms, self._dialect, written)
        held = await (rows.guard(hold) if rows.guard else hold())
        # Beside other versions a view replaces the written rows, in some processes for the second time.
        replaced = written if held.alike else {}
        self._overlays = {name: one for name, one in rows.overlays.items() if scanned.get(name) not in replaced}
        return held

    def _open_duckdb_cursor(self) -> AbstractContextManager[duckdb.DuckDBPyConnection]:
        return self._exchange.running(connect(self._db, self._dialect))

    def _prepare_query(self, tables: list[Table]) -> PreparedQuery:
        schemas = {table.name: arrow_schema_for_table(table) for table in tables}
        schemas |= {name: rows.schema for name, rows in self.inputs.local.items()}
        schemas |= {TARGET: arrow_schema_for_table(self.inputs.target.with_key_column)} if self.inputs.target else {}
        for name, view, table in self._views_with_tables():
            schemas[name] = pa.schema([*schemas[table.name], *[pa.field(name, pa.string())] * view.shows_key])
        with self._open_duckdb_cursor() as cursor:
            enums = enum_labels_by_name(self._visible.tables)
            row_keys = {fold_case(table.name): _identifying_columns(table) for table in tables}
            row_keys |= dict.fromkeys(map(fold_case, self.inputs.local), ())
            row_keys |= {TARGET: (self.inputs.target.key_column,)} if self.inputs.target else {}
            context = QueryContext(schemas, enums, self.inputs.now, self.inputs.rules, row_keys=row_keys)
            return prepare_query(cursor, self.text, self.inputs.parameters, self._dialect, context)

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
                for name, rows in self.inputs.local.items():
                    cursor.register(name, rows)
                found = bind_read_only(cursor, prepared.text)
                empty = found.limit(0).to_arrow_table().rename_columns(found.columns)  # LIMIT renames duplicates
                return prepared.with_client_column_names(with_declared_types(empty, extension_types(found))).schema
        except Exception as error:  # noqa: BLE001 - the client gets it, whatever it is
            raise self._to_client_error(error) from None

    def _execute_query(
        self, prepared: PreparedQuery, tables: list[Table], held: SnapshotSizes, take: Take | None
    ) -> pa.Table:
        explain, text = prepared.explain, prepared.query
        inputs = [Input(table.name, table, held.rows.get(table.number, SERIES_ROWS)) for table in tables]
        if self.inputs.target:
            inputs.append(Input(TARGET, self.inputs.target.with_key_column, held.rows[self.inputs.target.number]))
        inputs += [
            Input(f"{name} all", table.with_key_column, held.rows[table.number])
            for name, _, table in self._views_with_tables()
        ]
        samples = not all(table.is_kept_in_memory for table in tables)
        if samples and self._dialect.zone == "UTC":  # in other zones the times of samples have a zone themselves
            text = without_zones(self._db, self._dialect, text)
        if (
            held.alike
            and not (self._overlays or self.inputs.local or self.inputs.target or self.inputs.views)
            and "(" not in explain
            and self._peers.remote_processes
            and (samples or held.bytes_elsewhere >= SPLIT_BYTES)
        ):
            plan = self._split_into_fragments(text, inputs)
            found = None if plan is None else self._explain_split(plan, explain) if explain else self._run_split(plan)
            if found is not None:
                return found
        return self._run_unsplit(prepared, f"{explain} {text}" if explain else text, inputs, take)

    def _run_unsplit(self, prepared: PreparedQuery, text: str, inputs: list[Input], take: Take | None) -> pa.Table:
        """Runs the whole query in this process, fetching rows from the others."""
        with self._open_duckdb_cursor() as cursor:
            self._register_inputs(cursor, inputs)
            found = bind_read_only(cursor, text)
            if take is None:
                return fetch_typed_result(found)
            kinds = extension_types(found)
            return self._exchange.stream_batches(
                found.to_arrow_reader(BATCH_ROWS),
                lambda rows: take(prepared.with_client_column_names(with_declared_types(rows, kinds))),
            )

    def _register_inputs(self, cursor: duckdb.DuckDBPyConnection, inputs: list[Input]) -> None:
        """A table with an overlay becomes a view. The names of its parts are too long to be those of tables."""
        parts = {f"{number:064}": one for number, one in enumerate(inputs) if one.table.name in self._overlays}
        stored = [structs.replace(one, name=part, table=one.table.with_key_column) for part, one in parts.items()]
        sources = [*(one for one in inputs if one.table.name not in self._overlays), *stored]
        self._exchange.register_inputs(cursor, [one for one in sources if one.table.number not in self._stored])
        for one in (one for one in sources if one.table.number in self._stored):
            self._exchange.register_rows(cursor, one.name, one.table, self._stored[one.table.number])
        for part, one in parts.items():
            (keys, rows), key = self._overlays[one.table.name], one.table.key_column
            cursor.register(f"{part} keys", pa.table({key: pa.array(keys, pa.string())}))
            self._exchange.register_rows(cursor, f"{part} rows", one.table.with_key_column, rows)
            view = f'FROM "{part}" ANTI JOIN "{part} keys" USING ("{key}") UNION ALL FROM "{part} rows"'
            shown = ", ".join(quote_identifier(name) for name, _ in one.table.column_names_and_types)
            cursor.register(one.name, cursor.sql(f"SELECT {shown} FROM ({view})"))
        for name, rows in self.inputs.local.items():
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
            for table in (table for table in self.tables() if table.number in self._stored):
                exchange.wait_for_result(exchange.schedule_coroutine(peers.add_rows(table, self._stored[table.number])))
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
