"""Computes GROUP BY, DISTINCT and the usual aggregates over the few rows that indexes have found. Pure.

A group becomes its first row, followed by the texts of its aggregates. The select list, HAVING and ORDER BY then treat
those as columns. Constructors and methods raise UnsupportedByPlan.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Mapping
from decimal import ROUND_HALF_EVEN, Decimal
from functools import partial, reduce
from typing import Any

from msgspec import structs

from workers.engines.sql.parse.postgres import Tree, find_nodes, name_parts
from workers.engines.sql.plan.by_index import Row, evaluate_rows, inherited_name, starred_columns
from workers.engines.sql.plan.expressions import PLAIN_CALL, WIDE, Compiler, Compute, EvaluationInputs, column_reference
from workers.engines.sql.rewrite.numeric_semantics import SCALE_MIN
from workers.engines.sql.schema.table import DIGITS_MAX, INTEGERS, Column
from workers.engines.sql.values.ordered_keys import INVALID_TEXT, has_encoded_order, value_encoder
from workers.engines.sql.values.scalars import (
    DECIMAL,
    DOUBLE,
    UnsupportedByPlan,
    base_type_name,
    check_number_range,
    format_value,
)
from workers.engines.sql.values.storing import Texts

Combine = Callable[[list[str]], str]  # gets at least one stored text

GROUPING_CLAUSES = {"groupClause", "havingClause", "distinctClause"}
AGGREGATES = (["count"], ["sum"], ["avg"], ["min"], ["max"])
NOT_SIMPLE = "an aggregate or a group is not simple"
COUNT = Column("", "BIGINT", "")


def is_grouped(query: Tree) -> bool:
    calls = find_nodes(query["targetList"], "FuncCall")
    return bool(query.keys() & GROUPING_CLAUSES) or any(name_parts(call["funcname"]) in AGGREGATES for call in calls)


def _exact_total(averages: bool, texts: list[str]) -> str:
    total = check_number_range(DECIMAL, reduce(WIDE.add, map(Decimal, texts)))
    if averages:
        total = WIDE.divide(total, len(texts)).quantize(Decimal(1).scaleb(-SCALE_MIN), ROUND_HALF_EVEN, WIDE)
    return format_value(total)


def _float_total(averages: bool, texts: list[str]) -> str:
    total = check_number_range(DOUBLE, reduce(operator.add, map(float, texts), 0.0))
    return format_value(total / len(texts) if averages else total)


def _compile_total(averages: bool, column: Column, is_postgres: bool) -> tuple[str, Combine]:
    """The type and the function of sum or avg."""
    kind = base_type_name(column)
    if kind == DOUBLE:
        return DOUBLE, partial(_float_total, averages)
    if kind not in (*INTEGERS, DECIMAL) or (averages and not is_postgres):
        raise UnsupportedByPlan(NOT_SIMPLE)
    if kind in INTEGERS[:2] and not averages:
        return "BIGINT", lambda texts: str(sum(map(int, texts)))
    scale = int(column.type[:-1].partition(",")[2] or 0)
    if averages and scale > SCALE_MIN:
        raise UnsupportedByPlan(NOT_SIMPLE)
    return f"{DECIMAL}({DIGITS_MAX},{SCALE_MIN if averages else scale})", partial(_exact_total, averages)


class Grouping:
    """The groups of one query. `query` and `compiler` are for the clauses that see the groups."""

    def __init__(self, query: Tree, compiler: Compiler) -> None:
        self._rows_compiler = compiler
        self._aggregates = list[Callable[[EvaluationInputs, list[Row]], str | None]]()
        self._columns = list[Column]()
        self._positions = list[tuple[Compute, int]]()  # the numbers in GROUP BY, which other statements may not share
        targets = [node["ResTarget"] for node in query["targetList"]]
        clauses = {
            name: self._without_aggregates(query[name]) for name in query.keys() & {"sortClause", "havingClause"}
        }
        self.query = query | clauses | {"targetList": [*map(self._rewrite_target, targets)]}
        places = self._grouped_places(query, [target["val"] for target in targets])
        self._keys = [(place, self._equality_key(compiler.column_at(place))) for place in places]
        table = compiler.table
        self.compiler = compiler.for_table(
            structs.replace(table, columns=table.columns + self._columns), compiler.alias
        )
        self.compiler.scopes = {
            alias: {name: place for name, place in own.items() if place in places}
            for alias, own in compiler.scopes.items()
        }
        self.compiler.places = {name: place for name, place in compiler.places.items() if place in places}
        self.compiler.places |= {column.name: place for place, column in enumerate(self._columns, len(table.columns))}
        self._having = self.compiler.compile_condition(clauses["havingClause"]) if "havingClause" in clauses else None

    def _grouped_places(self, query: Tree, selected: list[Tree]) -> list[int]:
        compiler = self._rows_compiler
        is_distinct = "distinctClause" in query
        if is_distinct and (
            query["distinctClause"] != [{}] or self._columns or len(query.keys() & GROUPING_CLAUSES) > 1
        ):
            raise UnsupportedByPlan(NOT_SIMPLE)
        if not is_distinct and any(starred_columns(node, compiler) for node in selected):
            raise UnsupportedByPlan(NOT_SIMPLE)
        places = list[int]()
        for node in selected if is_distinct else query.get("groupClause", ()):
            if not is_distinct and 0 < (number := node.get("A_Const", {}).get("ival", {}).get("ival", 0)) <= len(
                selected
            ):
                self._positions.append((compiler.compile(node).compute, number))
                node = selected[number - 1]
            place = compiler.column_position(node)
            if not (own := starred_columns(node, compiler) if place is None else [place]):
                raise UnsupportedByPlan(NOT_SIMPLE)
            places += own
        return places

    def _equality_key(self, column: Column) -> Callable[[str], bytes]:
        compiler = self._rows_compiler
        is_enum = column.labels and not column.is_array
        if not compiler.table.is_owned or not (is_enum or has_encoded_order(column, compiler.dialect.postgres)):
            raise UnsupportedByPlan(NOT_SIMPLE)
        return value_encoder(column)

    def _rewrite_target(self, target: Tree) -> Tree:
        """ORDER BY may use the name that a column inherits from its aggregate."""
        name = {"name": inherited_name(target["val"])} if self._rows_compiler.dialect.postgres else {}
        return {"ResTarget": name | self._without_aggregates(target)}

    def _without_aggregates(self, part: Any) -> Any:
        """A copy with columns in place of aggregates. Constants keep their nodes, by which their values are found."""
        if isinstance(part, list):
            return [*map(self._without_aggregates, part)]
        if not isinstance(part, dict) or "A_Const" in part:
            return part
        if name_parts(part.get("FuncCall", {}).get("funcname", ())) not in AGGREGATES:
            return {name: self._without_aggregates(inner) for name, inner in part.items()}
        name = f"\0{len(self._columns)}"
        self._columns.append(structs.replace(self._add_aggregate(part["FuncCall"]), name=name))
        return column_reference(name)

    def _add_aggregate(self, call: Tree) -> Column:
        """Returns the column of its results."""
        compiler = self._rows_compiler
        (name,) = name_parts(call["funcname"])
        if name == "count" and call.keys() - PLAIN_CALL == {"agg_star"}:
            self._aggregates.append(lambda _, rows: str(len(rows)))
            return COUNT
        if call.keys() - PLAIN_CALL - {"agg_distinct"} or len(call.get("args", ())) != 1 or not compiler.table.is_owned:
            raise UnsupportedByPlan(NOT_SIMPLE)
        column, argument = self._compile_argument(call["args"][0])
        distinct_key = self._equality_key(column) if "agg_distinct" in call else None
        combine: Combine
        if name == "count":
            column, combine = COUNT, lambda texts: str(len(texts))
        elif name in ("sum", "avg"):
            kind, combine = _compile_total(name == "avg", column, compiler.dialect.postgres)
            column = Column("", kind, "")
        elif has_encoded_order(column, compiler.dialect.postgres):
            combine = partial(min if name == "min" else max, key=value_encoder(column))
        else:
            raise UnsupportedByPlan(NOT_SIMPLE)

        def compute(frame: EvaluationInputs, rows: list[Row]) -> str | None:
            texts = [
                text for text in evaluate_rows(argument, frame, rows, len(compiler.table.columns)) if text is not None
            ]
            if distinct_key:
                texts = [*{distinct_key(text): text for text in texts}.values()]
            return combine(texts) if texts or name == "count" else None

        self._aggregates.append(compute)
        return column

    def _compile_argument(self, node: Tree) -> tuple[Column, Compute]:
        """Only integers may be computed, since the scale of a numeric can depend on the values of constants."""
        compiler = self._rows_compiler
        if "ColumnRef" in node:
            return compiler.stored_text(node)
        if (kind := compiler.compile(node).kind) not in INTEGERS:
            raise UnsupportedByPlan(NOT_SIMPLE)
        return (column := Column("", kind, "")), compiler.compile_assignment(node, column)

    def groups(self, frame: EvaluationInputs, rows: Mapping[str, Texts]) -> dict[str, Texts]:
        if any(number(frame) != planned for number, planned in self._positions):
            raise UnsupportedByPlan(NOT_SIMPLE)
        nulls: Texts = [None] * len(self._rows_compiler.table.columns)
        members: dict[tuple[bytes | None, ...], list[Row]] = {} if self._keys else {(): [*rows.items()]}
        try:
            for key, row in rows.items() if self._keys else ():
                values = [None if (text := row[place]) is None else encode(text) for place, encode in self._keys]
                members.setdefault(tuple(values), []).append((key, row))
            groups = [
                (str(number), [*(own[0][1] if own else nulls), *(compute(frame, own) for compute in self._aggregates)])
                for number, own in enumerate(members.values())
            ]
        except INVALID_TEXT:
            raise UnsupportedByPlan from None
        if self._having is None:
            return dict(groups)
        truths = evaluate_rows(self._having, frame, groups, len(self.compiler.table.columns))
        return {key: row for (key, row), is_kept in zip(groups, truths, strict=True) if is_kept}
