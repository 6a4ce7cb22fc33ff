"""The clauses that compute values in a statement which runs without duckdb: SET, VALUES and the output. Pure.

Constructors and methods raise UnsupportedByPlan.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

import pyarrow as pa

from workers.engines.sql.parse.dml import DEFAULT, PLAIN_QUERY, Expression, Update
from workers.engines.sql.parse.postgres import Tree, name_parts
from workers.engines.sql.parse.syntax_tree import fold_case
from workers.engines.sql.plan.expressions import Compiler, Compute, EvaluationInputs
from workers.engines.sql.schema.table import INTEGERS, Column
from workers.engines.sql.values import scalars
from workers.engines.sql.values.conversion import arrow_type, convert_texts
from workers.engines.sql.values.result_types import as_extension_type, is_extension_type
from workers.engines.sql.values.scalars import BOOLEAN, TEXT, UnsupportedByPlan
from workers.engines.sql.values.storing import Texts
from workers.engines.sql.values.text_rows import (
    StoredRow,
    TextRows,
    decode_values,
    encode_text_value,
    encoder_for_column,
)

Row = tuple[str, Texts]  # a key and its row

FEW_ROWS = 32  # Arrow is faster above this number of rows
PLAIN_TYPES = (*INTEGERS, TEXT, BOOLEAN)  # types whose output depends on no session setting


def evaluate_rows(compute: Compute, frame: EvaluationInputs, rows: Sequence[Row], width: int) -> list[Any]:
    """Evaluates an expression for each row. Without rows it runs once on NULLs, so that invalid constants are found."""
    found: list[Any] = []
    for frame.key, frame.row in rows or [("", [None] * width)]:
        found.append(compute(frame))
    return found if rows else []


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


def inherited_name(node: Tree) -> str:
    """The column or function after which PostgreSQL names an expression."""
    match node:
        case {"TypeCast": {"arg": inner}} | {"CaseExpr": {"defresult": inner}} | {"CollateClause": {"arg": inner}}:
            return inherited_name(inner)
        case {"ColumnRef": {"fields": parts}} | {"FuncCall": {"funcname": parts}}:
            return name_parts(parts)[-1]
        case {"A_Indirection": {"arg": inner, "indirection": parts}}:
            return name_parts(parts)[-1] or inherited_name(inner)
        case {"SubLink": {"subselect": {"SelectStmt": {"targetList": [{"ResTarget": target}]}}}}:
            return str(target.get("name") or inherited_name(target["val"]))
    return ""


def starred_columns(node: Tree, compiler: Compiler) -> list[int]:
    """The positions of the columns for `*` or `table.*`; none for another expression."""
    name = [*map(fold_case, name_parts(node.get("ColumnRef", {}).get("fields", ())))]
    return [place for alias, own in compiler.scopes.items() if name in ([""], [alias, ""]) for place in own.values()]


class OutputList:
    """A select list, or RETURNING. Unless it has only plain columns, duckdb must give its schema once."""

    def __init__(self, targets: list[Tree], compiler: Compiler) -> None:
        if not targets:
            raise UnsupportedByPlan
        self._column_at, self._width = compiler.column_at, len(compiler.table.columns)
        self.items, self.aliases = list[int | Compute](), list[str]()  # an integer is the place of a column
        for target in (one["ResTarget"] for one in targets):
            self.items += (added := self._compile_target(target, compiler))
            self.aliases += [fold_case(target.get("name", ""))] * len(added)
        self.schema: pa.Schema | None = None
        self._writers: list[Callable[[Any], bytes]] = []
        if compiler.dialect.postgres:
            writer = partial(encoder_for_column, is_owned=compiler.table.is_owned, zone=compiler.dialect.zone)
            with suppress(UnsupportedByPlan):
                self._writers = [
                    writer(self._column_at(one)) if isinstance(one, int) else encode_text_value for one in self.items
                ]
        self._places = [one for one in self.items if isinstance(one, int)]
        self.shows_stored_texts = {*self._writers} == {str.encode}

    @staticmethod
    def _compile_target(target: Tree, compiler: Compiler) -> Sequence[int | Compute]:
        node = target["val"]
        if starred := starred_columns(node, compiler):
            return starred
        if (place := compiler.column_position(node)) is not None:
            return [place]
        with suppress(UnsupportedByPlan):
            kind, compute, _, _ = compiler.compile(node)
            # Otherwise the type or the name may depend on the values of constants.
            if kind in PLAIN_TYPES and (compiler.dialect.postgres or "name" in target):
                return [compute]
        raise UnsupportedByPlan("a selected expression is not simple")

    def plain_schema(self) -> pa.Schema:
        columns = [self._column_at(item) for item in self.items if isinstance(item, int)]
        if (
            len(columns) < len(self.items)
            or any(self.aliases)
            or any(one.type not in PLAIN_TYPES or one.labels for one in columns)
        ):
            raise UnsupportedByPlan
        return pa.schema([(one.name, arrow_type(one.type)) for one in columns])

    def result(self, frame: EvaluationInputs, rows: Sequence[Row]) -> pa.Table:
        if self.schema is None:
            self.schema = self.plain_schema()
        keys, values = zip(*rows, strict=True) if rows else ((), ())
        stored = [*zip(*values, strict=True), keys] if rows else [()] * (self._width + 1)  # KEY_PLACE is the last
        columns = [
            stored[item] if isinstance(item, int) else evaluate_rows(item, frame, rows, self._width)
            for item in self.items
        ]
        if self._writers and len(rows) <= FEW_ROWS:
            with suppress(UnsupportedByPlan):
                cells: list[list[bytes | None]] = [
                    [None if one is None else write(one) for one in column] if None in column else [*map(write, column)]
                    for write, column in zip(self._writers, columns, strict=True)
                ]
                return TextRows(self.schema, cells, partial(self._build_table, self.schema, columns))
        return self._build_table(self.schema, columns)

    def result_of_stored(self, schema: pa.Schema, rows: list[StoredRow]) -> pa.Table:
        """Passes on the bytes of an owned table's rows. It needs `shows_stored_texts`."""
        stored = [*zip(*rows, strict=True)] or [()] * self._width
        cells = [*map(stored.__getitem__, self._places)]
        return TextRows(schema, cells, partial(self._decode_table, schema, cells))

    def _decode_table(self, schema: pa.Schema, cells: Sequence[Sequence[bytes | None]]) -> pa.Table:
        return self._build_table(schema, [*map(decode_values, cells)])

    def _build_table(self, schema: pa.Schema, columns: Sequence[Sequence[Any]]) -> pa.Table:
        try:
            return pa.Table.from_arrays([*map(self._build_array, self.items, schema.types, columns)], schema=schema)
        except pa.ArrowException, OverflowError:
            raise UnsupportedByPlan from None

    def _build_array(self, item: int | Compute, kind: pa.DataType, texts: Sequence[Any]) -> pa.Array:
        if not isinstance(item, int):
            return pa.array(texts, kind)
        column = self._column_at(item)
        if len(texts) <= FEW_ROWS and not is_extension_type(kind):
            with suppress(UnsupportedByPlan):
                read = scalars.parser_for_column(column)
                return pa.array([None if text is None else read(text) for text in texts], kind)
        stored = pa.array(texts, pa.string())
        if (values := convert_texts(stored, column.type, column.unit)).null_count > stored.null_count:
            raise UnsupportedByPlan  # a scan reports the value that does not fit
        return as_extension_type(values, kind)
