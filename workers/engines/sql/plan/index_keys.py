"""Computes the names of an index's value sets, also for a unique index with WHERE or lower(). Pure.

Invariant: a row's entry depends on nothing but the row, and can be computed for every stored value. So a condition
may only compare columns with constants, which it does by their encodings.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Sequence
from typing import Any

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.postgres import Tree, name_parts, without_text_cast
from workers.engines.sql.parse.stored_expressions import is_immutable, parse_expression_tree
from workers.engines.sql.parse.syntax_tree import fold_case
from workers.engines.sql.plan.bounds import compile_bound
from workers.engines.sql.plan.conditions import conjuncts, tested_column
from workers.engines.sql.plan.expressions import COMPARISONS, TESTS, Compiler, EvaluationInputs
from workers.engines.sql.schema.column_types import CHAR
from workers.engines.sql.schema.owned_keys import IndexKeyBuilder, Values, index_prefix
from workers.engines.sql.schema.table import Column, Index, Table
from workers.engines.sql.values.conversion import EPOCH
from workers.engines.sql.values.ordered_keys import has_encoded_order, value_encoder
from workers.engines.sql.values.scalars import BOOLEAN, TEXT, UnsupportedByPlan
from workers.engines.sql.wire import Dialect

Test = Callable[[Values], bool | None]

ANY_ZONE = Dialect(True, "")  # a time without an offset has no meaning in it
NO_INPUTS = EvaluationInputs((), (), EPOCH)


def _combined(decisive: bool, tests: list[Test]) -> Test:
    """OR or AND."""

    def test(row: Values) -> bool | None:
        found = [one(row) for one in tests]
        return decisive if decisive in found else None if None in found else not decisive

    return test


def _without_implied_cast(node: Tree, column: Column) -> Tree:
    """pg_dump casts the constants for an enum to it, and an array for a varchar to text[]."""
    match node:
        case {"TypeCast": {"arg": inner, "typeName": name}}:
            if name_parts(name["names"])[-1] == (
                column.enum or "text" * (column.type == TEXT and "A_ArrayExpr" in inner)
            ):
                return dict(inner)
    return node


def _comparison(sign: str, place: int, node: Tree, compiler: Compiler, is_among_others: bool = False) -> Test:
    column = compiler.column_at(place)
    if sign not in (COMPARISONS if has_encoded_order(column, True) else ("=", "<>")):
        raise UnsupportedByPlan
    bound = compile_bound(_without_implied_cast(node, column), column, compiler.without_row(), is_among_others)(
        NO_INPUTS
    )
    encode, compare = value_encoder(column), COMPARISONS[sign]
    return lambda row: None if (text := row[place]) is None or bound is None else compare(encode(text), bound)


def _compile_test(node: Tree, compiler: Compiler) -> Test:
    match node:
        case {"BoolExpr": {"boolop": "NOT_EXPR", "args": [inner]}}:
            test = _compile_test(inner, compiler)
            return lambda row: None if (found := test(row)) is None else not found
        case {"BoolExpr": {"boolop": sign, "args": terms}}:
            return _combined(sign == "OR_EXPR", [_compile_test(one, compiler) for one in terms])
        case {"BooleanTest": {"arg": inner, "booltesttype": kind}}:
            test = _compile_test(inner, compiler)
            return lambda row: (test(row) is TESTS[kind.rpartition("_")[2]]) != ("NOT" in kind)
        case {"NullTest": {"arg": inner, "nulltesttype": kind}}:
            place = tested_column(inner, compiler)
            return lambda row: (row[place] is None) != ("NOT" in kind)
        case {"ColumnRef": _}:
            return _comparison("=", tested_column(node, compiler, BOOLEAN), parse_expression_tree("true"), compiler)
        case {"A_Expr": {"kind": form, "name": [{"String": {"sval": sign}}], "lexpr": left, "rexpr": right}}:
            place = tested_column(left, compiler)
            match form, _without_implied_cast(right, compiler.column_at(place)):
                case "AEXPR_OP", _:
                    return _comparison(sign, place, right, compiler)
                case ("AEXPR_IN", {"List": {"items": items}}) | (
                    "AEXPR_OP_ANY" | "AEXPR_OP_ALL",
                    {"A_ArrayExpr": {"elements": items}},
                ):
                    is_any = sign == "=" if form == "AEXPR_IN" else form == "AEXPR_OP_ANY"
                    is_list = form == "AEXPR_IN" and len(items) > 1
                    return _combined(is_any, [_comparison(sign, place, one, compiler, is_list) for one in items])
    raise UnsupportedByPlan


@functools.lru_cache(256)
def _compile_condition(text: str, name: str, columns: tuple[Column, ...]) -> Test:
    if not is_immutable(text):
        raise SqlError("42P17", "functions in an index must be marked IMMUTABLE")
    compiler = Compiler(Table(name, 0, "hash", "", [*columns], version=1), ANY_ZONE, {}, fold_case(name))
    try:
        return _compile_test(parse_expression_tree(text), compiler)
    except UnsupportedByPlan, RecursionError:
        message = f"a unique index with WHERE {text[:128]} is not supported"
        raise SqlError(
            "0A000", message, "it can compare columns with constants of their types, and test for NULL"
        ) from None


def _lower(text: str) -> str:
    """As in queries, each character becomes one character, whatever its neighbours are."""
    return text.lower() if text.isascii() else "".join([one.lower()[0] for one in text])


class ComputedKeyBuilder(IndexKeyBuilder):
    """The keys of a unique index with WHERE or lower()."""

    def __init__(self, table: Table, index: Index) -> None:
        super().__init__(table, index.columns, index_prefix(table, index.number))
        self._lowered = index.lowered
        self._test = _compile_condition(index.condition, table.name, tuple(table.columns)) if index.condition else None
        for column in (self.columns[at] for at in index.lowered):
            if column.type not in (TEXT, CHAR) or column.labels:
                raise SqlError("42883", f'lower() needs text, which column "{column.name}" is not')

    def key_of_values(self, values: Values) -> str | None:
        return super().key_of_values(
            [_lower(one) if one and at in self._lowered else one for at, one in enumerate(values)]
        )

    def key(self, row: Values | None) -> str | None:
        return None if row is None or (self._test and not self._test(row)) else super().key(row)

    def keys(self, rows: Sequence[Values | None]) -> list[str | None]:
        return [*map(self.key, rows)]


def key_builder(table: Table, index: Index) -> IndexKeyBuilder:
    """Raises SqlError for an index that the table cannot have."""
    if index.is_computed:
        return ComputedKeyBuilder(table, index)
    return IndexKeyBuilder(table, index.columns, index_prefix(table, index.number))


def _shape(node: Any) -> Any:
    """A tree without its locations, qualifiers and casts to text."""
    if isinstance(node, list):
        return [*map(_shape, node)]
    if not isinstance(node, dict):
        return node
    if "ColumnRef" in (node := without_text_cast(node)):
        return name_parts(node["ColumnRef"]["fields"])[-1].lower()
    return {name: _shape(one) for name, one in node.items() if not name.endswith(("location", "_start", "_end"))}


def implies_condition(where: Tree | None, index: Index) -> bool:
    """Whether the WHERE of ON CONFLICT repeats each term of the index's."""
    terms = conjuncts(parse_expression_tree(index.condition)) if index.condition else []
    return all(_shape(one) in _shape(conjuncts(where)) for one in terms)
