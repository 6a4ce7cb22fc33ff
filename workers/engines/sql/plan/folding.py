"""Lets duckdb compute the bounds that a plan cannot, so that indexes serve them in any spelling. Pure.

    day > now() - interval '1 month'  ->  day > '2026-02-01'          id >= 1.4  ->  id > '1'

A bound is cast to its column's type, and the sign follows the direction in which that has rounded. Invariant: the new
tree selects the same rows. It serves only to find them, and duckdb runs the client's own text.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import NamedTuple

import msgspec
import pyarrow as pa

from workers.engines.sql.locks.clauses import build_select_query
from workers.engines.sql.parse.dml import Expression
from workers.engines.sql.parse.postgres import Statement, Tree, find_nodes, name_parts, walk_nodes
from workers.engines.sql.plan.bounds import FLOATS, TIMES, compile_bound
from workers.engines.sql.plan.conditions import MIRRORED
from workers.engines.sql.plan.expressions import Compiler, all_of, comparison
from workers.engines.sql.plan.plans import BoundPlan
from workers.engines.sql.schema.column_types import BYTEA, INTERVAL, TIME_OF_DAY, UUID
from workers.engines.sql.schema.table import INTEGERS, Column, Table
from workers.engines.sql.values.scalars import BOOLEAN, DECIMAL, DOUBLE, TEXT, UnsupportedByPlan, base_type_name
from workers.engines.sql.values.storing import column_values_as_text

BOUNDS_MAX = 64
EXACT_FLOAT_MAX = 1 << 53
TYPES = (*INTEGERS, *FLOATS, *TIMES, DECIMAL, TEXT, BOOLEAN, UUID, BYTEA, INTERVAL, TIME_OF_DAY)
POSTGRES_NAMES = {"FLOAT": "float4", DOUBLE: "float8"}
# These give the same result throughout a transaction.
STABLE_FUNCTIONS = {
    "now", "transaction_timestamp", "date", "date_trunc", "date_bin", "date_part", "extract", "timezone", "make_date",
    "make_time", "make_timestamp", "make_timestamptz", "make_interval", "to_date", "to_timestamp", "to_char", "abs",
    "ceil", "ceiling", "floor", "round", "trunc", "mod", "div", "power", "pow", "sqrt", "exp", "ln", "log", "pi",
    "lower", "upper", "btrim", "ltrim", "rtrim", "lpad", "rpad", "left", "right", "substr", "substring", "concat",
    "concat_ws", "replace", "split_part", "chr", "length", "md5", "sha256", "encode", "decode",
}  # fmt: skip


class Operand(NamedTuple):
    """A constant expression with which a column is compared."""

    node: Tree
    column: Column
    test: Tree | None  # the fields of its comparison, if that is a single one with the column on its left


def _is_stable(node: Tree) -> bool:
    """Collations and padded text are left out too, since they change how the column is compared."""
    if any(part.keys() & {"ColumnRef", "SubLink", "CollateClause"} for part in walk_nodes(node)):
        return False
    if any(name_parts(cast["typeName"]["names"])[-1] == "bpchar" for cast in find_nodes(node, "TypeCast")):
        return False
    return all(name_parts(call["funcname"])[-1] in STABLE_FUNCTIONS for call in find_nodes(node, "FuncCall"))


def _comparisons(condition: Tree) -> Iterator[tuple[Tree, Tree, Tree | None]]:
    """Yields what may be a column, its bound, and their test. It splits BETWEEN, and moves columns to the left."""
    test = condition.get("A_Expr", {})
    sign = ".".join(name_parts(test.get("name", ())))
    match test:
        case {"kind": "AEXPR_BETWEEN", "lexpr": left, "rexpr": {"List": {"items": [low, high]}}}:
            condition.clear()
            condition |= all_of([comparison(left, ">=", low), comparison(left, "<=", high)])
        case {"kind": "AEXPR_IN", "lexpr": left, "rexpr": {"List": {"items": items}}}:
            yield from ((left, item, None) for item in items)
        case {"kind": "AEXPR_OP", "lexpr": {"RowExpr": {"args": left}}, "rexpr": {"RowExpr": {"args": right}}}:
            yield from ((column, value, None) for column, value in zip(left, right, strict=False))
        case {"kind": "AEXPR_OP", "lexpr": left, "rexpr": right} if sign in (*MIRRORED, "="):
            if "ColumnRef" not in left:
                test |= comparison(right, MIRRORED.get(sign, sign), left)["A_Expr"]
            yield test["lexpr"], test["rexpr"], test
    if condition.get("BoolExpr", {}).get("boolop") in ("AND_EXPR", "OR_EXPR"):
        for inner in condition["BoolExpr"]["args"]:
            yield from _comparisons(inner)


class BoundFolding:
    """The bounds of indexed columns that a statement's plan cannot compute."""

    def __init__(self, statement: Statement, bound: BoundPlan, tables: Iterable[Table]) -> None:
        self._statement = Statement(statement.text, msgspec.json.decode(msgspec.json.encode(statement.tree)))
        self._is_utc = bound.dialect.zone == "UTC"
        self.operands = list[Operand]()
        owners = dict[str, list[tuple[Table, Column]]]()
        indexed = set[str]()
        for table in tables:
            indexed.update(name.lower() for index in table.indexes for name in index.columns)
            for column in table.columns:
                owners.setdefault(column.name.lower(), []).append((table, column))
        clauses = [*find_nodes(self._statement.tree, "whereClause"), *find_nodes(self._statement.tree, "quals")]
        for tested, node, test in (found for clause in clauses for found in _comparisons(clause)):
            name = name_parts(tested.get("ColumnRef", {}).get("fields", [{}]))[-1].lower()
            if name not in indexed or len({(column.type, column.enum) for _, column in owners[name]}) > 1:
                continue
            table, column = owners[name][0]
            if base_type_name(column) in TYPES and not column.labels and _is_stable(node):
                try:
                    compile_bound(node, column, Compiler(table, bound.dialect, {}))(bound.frame)
                except UnsupportedByPlan:
                    self.operands.append(Operand(node, column, test))
        del self.operands[BOUNDS_MAX:]

    def query(self) -> str:
        """For each bound: itself, its nearest value in the column's type, and whether that is less, or greater."""
        expressions = list[Tree]()
        for node, column, _ in self.operands:
            typed_null = Expression.of_text(f"NULL::{POSTGRES_NAMES.get(column.type, column.type)}").node
            nearest = {"TypeCast": typed_null["TypeCast"] | {"arg": node}}
            expressions += [node, nearest, comparison(nearest, "<", node), comparison(nearest, ">", node)]
        return build_select_query(expressions)

    def folded(self, result: pa.Table) -> Statement:
        """The statement with the values of `query` in its tree. It must not share a cached plan."""
        for number, (node, column, test) in enumerate(self.operands):
            given, nearest, less, greater = result.columns[4 * number : 4 * number + 4]
            if not self._keeps_values_apart(column, given):
                continue
            (text,) = column_values_as_text(nearest)
            if less[0].as_py() or greater[0].as_py():
                if test is None:
                    continue
                if (side := name_parts(test["name"])[0][0]) == "=":
                    text = None
                else:
                    test["name"] = [{"String": {"sval": side + "=" * ((side == "<") == less[0].as_py())}}]
            node.clear()
            node["A_Const"] = {"isnull": True} if text is None else {"sval": {"sval": text}}
        return self._statement

    def _keeps_values_apart(self, column: Column, given: pa.ChunkedArray) -> bool:
        """Whether the column's values stay distinct and in order when they are compared with this bound."""
        if column.type == TEXT:
            return bool(given.type == pa.string())
        if pa.types.is_floating(given.type) and column.type not in FLOATS:
            return (
                column.type in INTEGERS and given.type == pa.float64() and abs(given[0].as_py() or 0) < EXACT_FLOAT_MAX
            )
        return self._is_utc or column.type != "TIMESTAMP" or not getattr(given.type, "tz", None)
