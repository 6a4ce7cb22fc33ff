"""The plan of a statement: how it finds the rows of each table, and what computes its result. Pure.

Tables have no statistics, so a plan can prove impossible while it runs. The statement is then planned again with its
`Setbacks`. Invariant: each table that the statement reads is either found through indexes or part of a snapshot.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.postgres import Statement
from workers.engines.sql.plan.by_index import CompiledSetClause
from workers.engines.sql.plan.expressions import PLANNED_KEYS_MAX, Compiler
from workers.engines.sql.plan.finders import RowFinder, Source
from workers.engines.sql.plan.index_choice import as_condition, fixed_values, row_keys
from workers.engines.sql.plan.narrowing import NarrowedQuery, PlannedUse
from workers.engines.sql.plan.plans import BoundPlan, Plan
from workers.engines.sql.plan.searches import Search
from workers.engines.sql.plan.selects import PlannedSelect, plan_select, queried_tables
from workers.engines.sql.schema.table import NAME_BYTES_MAX, Table
from workers.engines.sql.values.scalars import UnsupportedByPlan
from workers.engines.sql.wire import Dialect, Visible

NOT_SIMPLE = "a clause, an expression or a value is not simple"
NO_INDEX = "no index serves its conditions"
TOO_MANY = "its index finds too many rows"
INDEXES_OFF = "enable_indexscan is off"
ONE_SNAPSHOT = "the transaction reads one snapshot"
KEEP_CHANGING = "its rows kept changing while they were read"


class TooManyRows(UnsupportedByPlan):
    """The indexes of a table cannot deliver all rows that the statement needs."""

    def __init__(self, table: Table, reason: str = TOO_MANY) -> None:
        super().__init__(reason)
        self.table = table


class BoundsFolded(UnsupportedByPlan):
    """Indexes may replace a scan, now that duckdb has computed some bounds for these tables (folding.py)."""

    def __init__(self, statement: Statement, tables: Mapping[str, Table]) -> None:
        super().__init__("a bound is not simple")
        self.statement = statement
        self.tables = tables


class RowsChanged(SqlError):
    """A write came between two reads of the statement."""

    def __init__(self) -> None:
        super().__init__("40001", KEEP_CHANGING)


class Setbacks(NamedTuple):
    """What the earlier attempts at a statement have shown."""

    reason: str = NOT_SIMPLE  # why it is not compiled
    scans: Mapping[int, str] = {}  # the tables that must be scanned and why, by their numbers
    conflicts: int = 0
    unsupported: int = 0  # the attempts that failed to compute a value for an index
    folded: BoundsFolded | None = None

    def after(self, error: UnsupportedByPlan | SqlError, was_compiled: bool = False) -> Setbacks:
        """Decides every fallback from one plan to the next."""
        if isinstance(error, BoundsFolded):
            return Setbacks(str(error), folded=error)
        if isinstance(error, TooManyRows):
            return self._replace(scans={**self.scans, error.table.number: str(error)})
        if isinstance(error, RowsChanged):
            return self._replace(conflicts=self.conflicts + 1)
        if was_compiled:
            return self._replace(reason=str(error) or NOT_SIMPLE)
        return self._replace(unsupported=self.unsupported + 1)


NO_SETBACKS = Setbacks()


class TableRead(NamedTuple):
    """A table that a statement reads from a snapshot."""

    table: Table
    keys: list[str] | None = None  # None: all rows
    reason: str = ""  # why it is scanned


class StatementPlan(NamedTuple):
    """duckdb computes the result, unless there is a selection or there are assignments."""

    uses: Sequence[PlannedUse | PlannedSelect] = ()
    listed: Sequence[tuple[Table, list[str]]] = ()  # rows whose keys are known, since they were just locked
    snapshot: Sequence[TableRead] = ()
    selection: PlannedSelect | None = None
    assignments: CompiledSetClause | None = None
    reason: str = ""  # why duckdb is needed

    @property
    def has_scan(self) -> bool:
        return any(read.keys is None for read in self.snapshot)

    def describe(self, searches: Iterable[Search]) -> Iterator[tuple[str, str]]:
        """The rows of EXPLAIN. `searches` has those of the plan's candidates that have found the rows."""
        for search in searches:
            yield "index", f"Index Scan using {search.index.name if search.index else 'key'} on {search.table.name}"
        for table, keys, reason in self.snapshot:
            if keys is None:
                yield "scan", f"Seq Scan on {table.name}: {reason}"
            else:
                name = next((index.name for index in table.indexes if not index.number), "key")
                yield "index", f"Index Scan using {name} on {table.name}, in a snapshot"
        reason = "a table is scanned" if self.has_scan else self.reason
        yield "evaluator", f"DuckDB: {reason}" if reason else "compiled"


def plan_compiled_select(statement: Statement, bound: BoundPlan, visible: Visible) -> StatementPlan:
    """Raises UnsupportedByPlan if the query needs duckdb."""
    sources, names = queried_tables(statement)
    known = {table.name.lower(): table for table in visible.tables if table.is_kept_in_memory}
    if not names <= known.keys():
        raise UnsupportedByPlan
    tables = [known[source.name] for source in sources]
    build = partial(plan_select, statement.fields, sources, tables, bound.frame)
    selection = bound.compiled_query(tables, ("SELECT", *visible.adding), build)
    if selection.tables != tables:
        raise UnsupportedByPlan
    return StatementPlan([selection], selection=selection)


def plan_scans(tables: Iterable[Table], reason: str) -> StatementPlan:
    return StatementPlan(snapshot=[TableRead(table, None, reason) for table in tables], reason=NOT_SIMPLE)


def plan_query(
    statement: Statement,
    bound: BoundPlan,
    tables: Mapping[str, Table],
    listed: Mapping[str, list[str]],
    setbacks: Setbacks,
) -> StatementPlan:
    """Plans a query for duckdb. `tables` has all names by which it can read a table, and `listed` has the keys of those
    names that stand for known rows."""
    left = {table.number: table for table in tables.values()}
    if not bound.uses_indexes:
        return plan_scans(left.values(), INDEXES_OFF)
    if setbacks.folded and setbacks.folded.tables == tables:
        statement = setbacks.folded.statement
        bound = BoundPlan(Plan(), bound.dialect, bound.frame)
    scans = {number: reason for number, table in left.items() if (reason := _reason_to_scan(table, setbacks))}
    scans |= {tables[name].number: TOO_MANY for name, keys in listed.items() if len(keys) > PLANNED_KEYS_MAX}
    uses = list[PlannedUse]()
    if statement.kind == "SelectStmt" and len(scans) < len(left) and not setbacks.unsupported:
        named = {name[:NAME_BYTES_MAX]: table for name, table in tables.items()}
        build = partial(NarrowedQuery, statement.tree, named, {*listed}, {*scans}, bound.frame)
        with suppress(UnsupportedByPlan):
            narrowed = bound.compiled_query(named.values(), ("FROM", *listed, *scans), build)
            if narrowed.tables == named:
                uses += narrowed.uses
                left = {number: table for number, table in left.items() if number in narrowed.unserved}
    snapshot = list[TableRead]()
    for number, table in left.items():
        names = [name for name, own in tables.items() if own.number == number]
        fixed = fixed_values(statement.text, bound.frame.parameters, bound.dialect, table, names)
        if number not in scans and (own_uses := _uses_for_values(table, fixed)):
            uses += own_uses
        else:
            snapshot.append(TableRead(table, row_keys(table, fixed), scans.get(number, NO_INDEX)))
    if setbacks.conflicts == 1 and not snapshot:  # only beside a snapshot is there another way to get one instant
        return plan_query(statement, bound, tables, listed, setbacks._replace(conflicts=2))
    known_rows = [(tables[name], keys) for name, keys in listed.items() if tables[name].number not in left]
    return StatementPlan(uses, known_rows, snapshot, reason=setbacks.reason)


def _reason_to_scan(table: Table, setbacks: Setbacks) -> str:
    if not table.is_owned:
        return "no condition fixes its key"
    if setbacks.conflicts > 1:
        return KEEP_CHANGING
    return NO_INDEX if setbacks.unsupported > 1 else setbacks.scans.get(table.number, "")


def _uses_for_values(table: Table, fixed: list[dict[int, list[str]]]) -> list[PlannedUse]:
    """The finders for what duckdb's parser has recognised; none unless each use of the table has an index."""
    compiler = Compiler(table, Dialect(True), {})
    source = Source(table.name, table.name)
    finders = [RowFinder(as_condition(table, own), [source], {source.alias: table}, compiler, True) for own in fixed]
    try:
        return [PlannedUse(finder) for finder in finders if finder.searches(None)]
    except UnsupportedByPlan:
        return []
