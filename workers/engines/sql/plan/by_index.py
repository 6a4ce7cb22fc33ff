"""The clauses of a statement that finds its rows by an index or by `key`, and runs without duckdb. Pure.

Invariant: a row matches if it belongs to one of the entries and meets all other conditions. Constructors and
methods raise UnsupportedByPlan.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

import pyarrow as pa

from workers.engines.sql.parse.dml import DEFAULT, PLAIN_QUERY, Expression, Update
from workers.engines.sql.parse.postgres import Statement, Tree, find_nodes, name_parts
from workers.engines.sql.parse.syntax_tree import fold_case
from workers.engines.sql.plan.expressions import KEY_PLACE, PLANNED_KEYS_MAX, Compiler, Compute, EvaluationInputs
from workers.engines.sql.plan.index_choice import IndexChoice
from workers.engines.sql.schema.table import INTEGERS, Column, Table
from workers.engines.sql.values import scalars
from workers.engines.sql.values.conversion import arrow_type, convert_texts
from workers.engines.sql.values.result_types import as_extension_type, is_extension_type
from workers.engines.sql.values.scalars import BOOLEAN, DOUBLE, TEXT, UnsupportedByPlan
from workers.engines.sql.values.storing import Texts
from workers.engines.sql.values.text_rows import TextRows, encode_text_value, encoder_for_column

Row = tuple[str, Texts]  # a key and its row

FEW_ROWS = 32  # Arrow is faster above this number of rows
PLAIN_TYPES = (*INTEGERS, TEXT, BOOLEAN)  # types whose output depends on no session setting
QUERY_CLAUSES = PLAIN_QUERY | {"targetList", "fromClause", "whereClause", "sortClause", "limitCount", "limitOffset"}


def evaluate_rows(compute: Compute, frame: EvaluationInputs, rows: Sequence[Row], width: int) -> list[Any]:
    """Evaluates an expression for each row. Without rows it runs once on NULLs, so that invalid constants are found."""
    found: list[Any] = []
    for frame.key, frame.row in rows or [("", [None] * width)]:
        found.append(compute(frame))
    return found if rows else []


def _conjuncts(condition: Tree) -> list[Tree]:
    if condition.get("BoolExpr", {}).get("boolop") == "AND_EXPR":
        return [term for inner in condition["BoolExpr"]["args"] for term in _conjuncts(inner)]
    return [condition]


def _equality_conditions(condition: Tree) -> Iterator[tuple[Tree, Tree, Tree]]:
    """Yields each conjunct with =, IN or = ANY, its tested expression, and the list or array of its values."""
    for term in _conjuncts(condition):
        match term.get("A_Expr"):
            case {"kind": kind, "name": [{"String": {"sval": "="}}], "lexpr": left, "rexpr": right}:
                if kind in ("AEXPR_IN", "AEXPR_OP_ANY"):
                    yield term, left, right
                elif kind == "AEXPR_OP":
                    yield from ((term, left, {"List": {"items": [right]}}), (term, right, {"List": {"items": [left]}}))


class IndexSearch(IndexChoice):
    """A compiled WHERE or ON, and the index that serves it."""

    def __init__(self, where: Tree | None, compiler: Compiler, outer: Compiler | None = None) -> None:
        """`outer` has the tables whose columns may give the values. Of joined tables, the first is searched."""
        wanted, terms, outer = dict[int, Compute](), dict[int, Tree](), outer or compiler.without_row()
        for term, node, others in _equality_conditions(where or {}):
            if (place := compiler.column_position(node)) is not None:
                with suppress(UnsupportedByPlan):
                    kind, _, column, _ = compiler.compile(node)
                    if kind != DOUBLE:
                        wanted[place], terms[place] = outer.compile_elements(others, kind, column), term
        super().__init__(compiler.table, wanted)
        self._values = [wanted[place] for place in self.places]
        rest = [term for term in _conjuncts(where or {}) if all(term is not terms[place] for place in self.places)]
        self._condition = compiler.compile({"BoolExpr": {"boolop": "AND_EXPR", "args": rest}}).compute if rest else None

    def index_entry_keys(self, frame: EvaluationInputs) -> list[str]:
        """The keys of the index's entries, which for a primary key are those of the rows."""
        return self.keys([compute(frame) for compute in self._values], PLANNED_KEYS_MAX)

    def filter_rows(self, frame: EvaluationInputs, rows: Mapping[str, Texts]) -> dict[str, Texts]:
        """Filters the rows that the index found by the remaining conditions."""
        if self._condition is None:
            return dict(rows)
        truths = evaluate_rows(self._condition, frame, [*rows.items()], len(self.table.columns))
        return dict(itertools.compress(rows.items(), truths))


class CompiledSetClause:
    """SET, and the WHERE of an upsert."""

    def __init__(self, update: Update, is_upsert: bool, compiler: Compiler) -> None:
        table = compiler.table
        targets = zip(update.assignments.values(), table.column_positions(update.assignments), strict=True)
        self._values = [compiler.compile_assignment(value.node, table.columns[place]) for value, place in targets]
        self._condition = compiler.compile_condition(update.where.node) if is_upsert and update.where else None
        self._nulls: Texts = [None] * len(table.columns)

    def apply(
        self, frame: EvaluationInputs, rows: dict[str, Texts], proposed: Mapping[str, Texts]
    ) -> tuple[dict[str, Texts], list[Texts]]:
        """The rows that change, and their assigned values by column."""
        changed, assigned = dict[str, Texts](), list[Texts]()
        for key, row in (rows or {"": self._nulls}).items():
            frame.key, frame.row, frame.proposed = key, row, proposed.get(key, self._nulls)
            own = [compute(frame) for compute in self._values]
            if (self._condition is None or self._condition(frame)) and rows:
                changed[key] = row
                assigned.append(own)
        return changed, [[own[at] for own in assigned] for at in range(len(self._values))]


def _raise_unsupported(_: EvaluationInputs) -> None:
    raise UnsupportedByPlan


def inserted_values(rows: list[list[Expression]], columns: list[Column], compiler: Compiler) -> list[list[Compute]]:
    """Compiles each expression of VALUES separately, so that duckdb computes only the unsupported ones."""

    def compile_value(value: Expression, column: Column) -> Compute:
        try:
            return _raise_unsupported if value is DEFAULT else compiler.compile_assignment(value.node, column)
        except UnsupportedByPlan:
            return _raise_unsupported

    return [[*map(compile_value, row, columns)] for row in rows]


def selected_values(query: Tree, columns: list[Column], compiler: Compiler) -> list[list[Compute]]:
    """Compiles `SELECT a::type, … FROM (VALUES …) AS v (a, …, n) ORDER BY n`, with which SQLAlchemy inserts a batch.
    Each row begins with its sort key."""
    match query:
        case {
            "fromClause": [{"RangeSubselect": {"subquery": {"SelectStmt": inner}, "alias": {"colnames": listed}}}],
            "sortClause": [{"SortBy": {"node": order, "sortby_dir": "SORTBY_DEFAULT"}}],
            "targetList": targets,
            **others,
        } if others.keys() == PLAIN_QUERY == inner.keys() - {"valuesLists"} and len(targets) == len(columns):
            names, rows = name_parts(listed), [one["List"]["items"] for one in inner.get("valuesLists", ())]
        case _:
            raise UnsupportedByPlan
    casts = [one["ResTarget"]["val"].get("TypeCast", {}) for one in targets if "name" not in one["ResTarget"]]
    used = [
        name_parts(one.get("ColumnRef", {}).get("fields", ()))
        for one in (*(one.get("arg", {}) for one in casts), order)
    ]
    if (
        used != [[name] for name in names]
        or {len({*names}), len(columns) + 1} != {len(names)}
        or {*map(len, rows)} != {len(names)}
    ):
        raise UnsupportedByPlan
    if not all("ival" in row[-1].get("A_Const", ()) for row in rows):
        raise UnsupportedByPlan
    cells = ([{"TypeCast": cast | {"arg": one}} for cast, one in zip(casts, row, strict=False)] for row in rows)
    return [
        [compiler.compile(row[-1]).compute, *map(compiler.compile_assignment, own, columns)]
        for row, own in zip(rows, cells, strict=True)
    ]


def _inherited_name(node: Tree) -> str:
    """The column or function after which PostgreSQL names an expression of a plan."""
    match node:
        case {"TypeCast": {"arg": inner}} | {"CaseExpr": {"defresult": inner}}:
            return _inherited_name(inner)
        case {"ColumnRef": {"fields": parts}} | {"FuncCall": {"funcname": parts}}:
            return name_parts(parts)[-1]
    return ""


class OutputList:
    """A select list, or RETURNING. Unless it has only plain columns, duckdb must give its schema once."""

    def __init__(self, targets: list[Tree], compiler: Compiler) -> None:
        if not targets:
            raise UnsupportedByPlan
        self._column_at, self._width = compiler.column_at, len(compiler.table.columns)
        self.items, self.aliases = list[int | Compute](), list[str]()  # an integer is the place of a column
        self.names = list[str]()  # by which ORDER BY finds the items
        for target in (one["ResTarget"] for one in targets):
            self.items += (added := self._compile_target(target, compiler))
            self.aliases += [fold_case(target.get("name", ""))] * len(added)
            self.names += [fold_case(target.get("name") or _inherited_name(target["val"]))] * len(added)
        self.schema: pa.Schema | None = None
        self._writers: list[Callable[[Any], bytes]] = []
        if compiler.dialect.postgres:
            writer = partial(encoder_for_column, is_owned=compiler.table.is_owned, zone=compiler.dialect.zone)
            with suppress(UnsupportedByPlan):
                self._writers = [
                    writer(self._column_at(one)) if isinstance(one, int) else encode_text_value for one in self.items
                ]

    @staticmethod
    def _compile_target(target: Tree, compiler: Compiler) -> Sequence[int | Compute]:
        node = target["val"]
        name = [*map(fold_case, name_parts(node.get("ColumnRef", {}).get("fields", ())))]
        if starred := [own for alias, own in compiler.scopes.items() if name in ([""], [alias, ""])]:
            return [place for own in starred for place in own.values()]
        if (place := compiler.column_position(node)) is not None:
            return [place]
        kind, compute, _, _ = compiler.compile(node)
        if kind not in PLAIN_TYPES or not (compiler.dialect.postgres or "name" in target):
            raise UnsupportedByPlan  # the type or the name may depend on the values of constants
        return [compute]

    def plain_schema(self) -> pa.Schema:
        columns = [self._column_at(item) for item in self.items if isinstance(item, int)]
        if len(columns) < len(self.items) or any(self.aliases) or any(one.type not in PLAIN_TYPES for one in columns):
            raise UnsupportedByPlan
        return pa.schema([(one.name, arrow_type(one.type)) for one in columns])

    def result(self, frame: EvaluationInputs, rows: Sequence[Row]) -> pa.Table:
        if self.schema is None:
            self.schema = self.plain_schema()
        columns = [self._column_values(item, frame, rows) for item in self.items]
        if self._writers and len(rows) <= FEW_ROWS:
            with suppress(UnsupportedByPlan):
                pairs = zip(self._writers, columns, strict=True)
                cells = [[None if one is None else write(one) for one in column] for write, column in pairs]
                return TextRows(self.schema, cells, partial(self._build_table, self.schema, columns))
        return self._build_table(self.schema, columns)

    def _column_values(self, item: int | Compute, frame: EvaluationInputs, rows: Sequence[Row]) -> list[Any]:
        """Stored texts, or computed values."""
        if isinstance(item, int):
            return [key if item == KEY_PLACE else row[item] for key, row in rows]
        return evaluate_rows(item, frame, rows, self._width)

    def _build_table(self, schema: pa.Schema, columns: list[list[Any]]) -> pa.Table:
        try:
            return pa.Table.from_arrays([*map(self._build_array, self.items, schema.types, columns)], schema=schema)
        except (pa.ArrowException, OverflowError):
            raise UnsupportedByPlan from None

    def _build_array(self, item: int | Compute, kind: pa.DataType, texts: list[Any]) -> pa.Array:
        if not isinstance(item, int):
            return pa.array(texts, kind)
        column = self._column_at(item)
        if len(texts) <= FEW_ROWS and not is_extension_type(kind):
            with suppress(UnsupportedByPlan):
                read = scalars.parser_for_column(column)
                return pa.array([None if text is None else read(text) for text in texts], kind)
        return as_extension_type(convert_texts(pa.array(texts, pa.string()), column.type, column.unit), kind)


class Source(NamedTuple):
    """A table in FROM, and how it is joined to those before it."""

    name: str
    alias: str
    condition: Tree | None = None
    is_outer: bool = False


def _sources(item: Tree) -> list[Source]:
    match item:
        case {"RangeVar": table} if table.get("schemaname", "public") == "public" and "catalogname" not in table:
            if len(alias := table.get("alias", {"aliasname": table["relname"]})) == 1:
                return [Source(table["relname"].lower(), fold_case(alias["aliasname"]))]
        case {"JoinExpr": {"jointype": "JOIN_INNER" | "JOIN_LEFT" as kind, "quals": on} as join} if len(join) == 4:
            if (left := _sources(join["larg"])) and len(right := _sources(join["rarg"])) == 1:
                return [*left, right[0]._replace(condition=on, is_outer=kind == "JOIN_LEFT")]
    return []


def queried_tables(statement: Statement, locks: bool) -> list[Source]:
    """The tables of a query that may be a PlannedSelect. With `locks`, it must have only one."""
    match statement.tree:
        case {"SelectStmt": {"fromClause": [item], "whereClause": where, "targetList": _} as query}:
            clauses = QUERY_CLAUSES ^ {"lockingClause", "limitOffset"} if locks else QUERY_CLAUSES
            if query.keys() <= clauses and any(_equality_conditions(where)) and not (locks and "JoinExpr" in item):
                return _sources(item)
    return []


def join_rows(
    search: IndexSearch, is_outer: bool, rows: Iterable[tuple[Row, list[str]]], found: Mapping[str, Texts]
) -> dict[str, Texts]:
    """Joins each row with the found rows of its entries."""
    assert search.entry_of is not None
    by_entry, joined = dict[str | None, list[Row]](), dict[str, Texts]()
    missing: list[Row] = [("", [None] * len(search.table.columns))] if is_outer else []
    for one in found.items():
        by_entry.setdefault(search.entry_of.key(one[1]), []).append(one)
    for (key, row), entries in rows:
        for other, values in [one for entry in entries for one in by_entry.get(entry, ())] or missing:
            joined[f"{key}\0{other}"] = row + values
        if len(joined) > PLANNED_KEYS_MAX:
            raise UnsupportedByPlan
    return joined


def _join_orders(sources: list[Source]) -> Iterator[list[Source]]:
    """Yields the written order, and then those that begin with another table of the leading inner joins. Such an order
    follows the conditions from table to table, so each condition must name exactly one table that is not yet joined."""
    yield sources
    inner = [*itertools.takewhile(lambda one: not one.is_outer, sources)]
    if len(inner) > 2 and any("" in _qualifiers(one.condition) for one in inner):
        return  # in another order, a bare name could mean the column of a later table
    for first in inner[1:]:
        order, unused = [first], inner[1:]
        for _ in inner[1:]:
            for join in unused:
                named = {join.alias, *_qualifiers(join.condition)}
                named |= {inner[0].alias} if join is inner[1] else set()
                if len(new := [one for one in inner if one.alias in named - {own.alias for own in order}]) == 1:
                    order.append(new[0]._replace(condition=join.condition))
                    unused = [one for one in unused if one is not join]
                    break
        if not unused:
            yield order + sources[len(inner) :]


def _qualifiers(condition: Tree | None) -> set[str]:
    return {fold_case(["", *name_parts(one["fields"])][-2]) for one in find_nodes(condition, "ColumnRef")}


def plan_select(query: Tree, sources: list[Source], tables: list[Table], compiler: Compiler) -> PlannedSelect:
    """Plans a query in the first order of its tables for which there are indexes."""
    by_alias = {source.alias: table for source, table in zip(sources, tables, strict=True)}
    for order in _join_orders(sources) if len(by_alias) == len(sources) else ():
        with suppress(UnsupportedByPlan):
            return PlannedSelect(query, order, by_alias, compiler)
    raise UnsupportedByPlan


class PlannedSelect:
    """A query of expressions or count(*), with any of ORDER BY, LIMIT and OFFSET. An index finds the rows of its first
    table, and those of each joined table from the tables before it."""

    def __init__(self, query: Tree, order: list[Source], tables: dict[str, Table], compiler: Compiler) -> None:
        """`tables` has the aliases in their written order, which `*` keeps."""
        self.tables, self.first_table = [*tables.values()], tables[order[0].alias]
        self.joins, compiler = list[tuple[IndexSearch, bool]](), compiler.for_table(self.first_table, order[0].alias)
        for _, alias, condition, is_outer in order[1:]:
            self.joins.append((IndexSearch(condition, compiler.for_table(tables[alias], alias), compiler), is_outer))
            compiler = compiler.joined(alias, tables[alias])
        compiler.scopes = {alias: compiler.scopes[alias] for alias in tables}
        self.search, self._compiler = IndexSearch(query["whereClause"], compiler), compiler
        self._counts = _is_count_star(query["targetList"])
        if query["limitOption"] == "LIMIT_OPTION_WITH_TIES" or (
            self._counts and query.keys() & {"sortClause", "lockingClause"}
        ):
            raise UnsupportedByPlan
        self._output = None if self._counts else OutputList(query["targetList"], compiler)
        self._order = [self._compile_sort_key(one["SortBy"]) for one in reversed(query.get("sortClause", ()))]
        bounds = (query.get(one, DEFAULT.node) for one in ("limitOffset", "limitCount"))
        self._bounds = [compiler.without_row().compile_as(one, "BIGINT") for one in bounds]
        self.schema: pa.Schema | None = None  # the result columns that duckdb describes

    def _compile_sort_key(self, order: Tree) -> tuple[Compute, bool, bool]:
        """Compiles a sort key: a function for its column's position, whether it descends, and whether NULL is
        largest."""
        compiler, node, output = self._compiler, order["node"], self._output
        if output is None or "useOp" in order:
            raise UnsupportedByPlan
        descends, nulls = order["sortby_dir"] == "SORTBY_DESC", order["sortby_nulls"].rpartition("_")[2]
        nulls_first = descends and compiler.dialect.postgres if nulls == "DEFAULT" else nulls == "FIRST"
        if "ival" in node.get("A_Const", ()):
            number, items = compiler.compile(node).compute, dict(enumerate(output.items, 1))
            return lambda frame: items.get(number(frame)), descends, nulls_first == descends
        if (place := compiler.column_position(node)) is None:
            raise UnsupportedByPlan
        name = [*map(fold_case, name_parts(node["ColumnRef"]["fields"]))]
        if any([alias] == name and item != place for alias, item in zip(output.names, output.items, strict=True)):
            raise UnsupportedByPlan
        return lambda _: place, descends, nulls_first == descends

    def _sort(self, rows: list[Row], place: Any, descends: bool, null_is_largest: bool) -> None:
        if not isinstance(place, int) or (column := self._compiler.column_at(place)).labels:
            raise UnsupportedByPlan
        read = scalars.parser_for_column(column)

        def row_sort_key(row: Row) -> tuple[bool, Any]:
            text = row[0] if place == KEY_PLACE else row[1][place]
            return (null_is_largest, 0) if text is None else (not null_is_largest, read(text))

        rows.sort(key=row_sort_key, reverse=descends)

    def result(self, frame: EvaluationInputs, found: Mapping[str, Texts]) -> tuple[pa.Table, list[Row]]:
        """Filters, sorts, limits and projects the rows that the index found. Also returns those that it shows."""
        rows, (offset, count) = [*self.search.filter_rows(frame, found).items()], [one(frame) for one in self._bounds]
        if min(offset or 0, count or 0) < 0:
            raise UnsupportedByPlan
        if self._output is None:
            return pa.table([[len(rows)][offset:][:count]], schema=self.schema), []
        for place, *how in self._order:
            self._sort(rows, place(frame), *how)
        self._output.schema = self.schema
        return self._output.result(frame, shown := rows[offset:][:count]), shown


def _is_count_star(targets: list[Tree]) -> bool:
    match targets:
        case [{"ResTarget": {"val": {"FuncCall": {"funcname": name, "agg_star": True, **others}}}}]:
            return name_parts(name) == ["count"] and others.keys() == {"funcformat", "location"}
    return False
