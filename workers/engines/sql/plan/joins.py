"""The FROM of a SELECT: its tables, how they are joined, and the equalities by which two of them may be shuffled. Pure.

Each place at which a table stands is an input, numbered from the left: so a table may be joined with itself.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

import duckdb
import pyarrow as pa

from workers.engines.sql.parse.syntax_tree import (
    Node,
    UnanalyzableQuery,
    build_select,
    cast_node,
    column_ref_node,
    conjuncts,
    expression_type_names,
    find_expressions,
    fold_case,
    print_query,
)
from workers.engines.sql.plan.join_placement import KEEPS_LEFT, KEEPS_RIGHT, Join, Key, Shape
from workers.engines.sql.plan.name_resolution import NameResolver

INPUTS_MAX = 16
ODD_TABLE = ("sample", "schema_name", "catalog_name", "column_name_alias", "at_clause")
KINDS = {*KEEPS_LEFT, *KEEPS_RIGHT, "FULL"}
INTEGERS = {"TINYINT", "SMALLINT", "INTEGER", "BIGINT", "HUGEINT"}
# Name prefixes of the types that can be shuffled.
HASHED = ("VARCHAR", "DATE", "TIMESTAMP", "DECIMAL", "DOUBLE", "FLOAT", "BOOLEAN", "UUID")


class TableSchema(NamedTuple):
    """A table that the query may read."""

    name: str
    schema: pa.Schema
    kept: bool  # False for time series


def input_name(place: int) -> str:
    """The name by which a fragment reads an input."""
    return f"input{place}"


def _joined_tables(source: Node) -> Iterator[Node]:
    """The tables of a FROM, from the left."""
    if source["type"] == "BASE_TABLE" and not any(source[part] for part in ODD_TABLE):
        yield source
        return
    if source["type"] != "JOIN" or source["alias"] or source["sample"]:
        raise UnanalyzableQuery
    if source["ref_type"] not in ("REGULAR", "CROSS", "NATURAL") or source["join_type"] not in KINDS:
        raise UnanalyzableQuery
    yield from _joined_tables(source["left"])
    yield from _joined_tables(source["right"])


def _alias(leaf: Node) -> str:
    return fold_case(leaf["alias"] or leaf["table_name"])


class JoinInputs:
    """The tables of one FROM; raises UnanalyzableQuery unless it has only declared tables and their joins."""

    def __init__(self, source: Node, tables: Sequence[TableSchema]) -> None:
        self._source, known = source, {fold_case(table.name): table for table in tables}
        leaves = list(_joined_tables(source))
        self._aliases = [_alias(leaf) for leaf in leaves]
        names = [fold_case(leaf["table_name"]) for leaf in leaves]
        if len(leaves) > INPUTS_MAX or len(set(self._aliases)) < len(leaves) or not set(names) <= set(known):
            raise UnanalyzableQuery
        self.tables = [known[name] for name in names]
        self.columns = {
            alias: frozenset(map(fold_case, table.schema.names))
            for alias, table in zip(self._aliases, self.tables, strict=True)
        }

    def fragment_from_clause(self, reader: NameResolver) -> Node:
        """Returns the FROM clause for the fragment."""
        return self._rename_inputs(self._source, reader)

    def _rename_inputs(self, source: Node, reader: NameResolver) -> Node:
        if source["type"] == "BASE_TABLE":
            name = input_name(self._aliases.index(_alias(source)))
            return source | {"table_name": name, "qualified_name": {"path": [name]}, "alias": _alias(source)}
        condition = reader.resolve(source["condition"])
        if not self._used_inputs(condition) - {""} <= set(map(_alias, _joined_tables(source))):
            raise UnanalyzableQuery  # it is a lateral join
        sides = {side: self._rename_inputs(source[side], reader) for side in ("left", "right")}
        return source | sides | {"condition": condition}

    @staticmethod
    def _used_inputs(tree: Node | None) -> set[str]:
        """Returns the inputs that a normalized expression uses; "" stands for a column of USING."""
        return {"".join(one["column_names"][:-1]) for one in find_expressions(tree, "COLUMN_REF")}

    def build_join_tree(self, cursor: duckdb.DuckDBPyConnection, source: Node, where: Node | None) -> Shape:
        """Builds the join tree from the fragment's FROM and WHERE. The inputs must be registered in the cursor."""
        if source["type"] == "BASE_TABLE":
            return self._aliases.index(source["alias"])
        kind, left, right = source["join_type"], source["left"], source["right"]
        conditions = [*conjuncts(source["condition"]), *conjuncts(where if kind == "INNER" else None)]
        pairs = [(one["left"], one["right"]) for one in conditions if one["type"] == "COMPARE_EQUAL"]
        pairs += [(self._using_column(left, name), self._using_column(right, name)) for name in source["using_columns"]]
        equal = [self._shuffle_keys(cursor, source, *sides) for pair in pairs for sides in (pair, pair[::-1])]
        return Join(
            kind,
            self.build_join_tree(
                cursor, left, where if kind in KEEPS_LEFT else None
            ),  # WHERE applies only to a preserved side
            self.build_join_tree(cursor, right, where if kind in KEEPS_RIGHT else None),
            tuple(keys for keys in equal if keys),
        )

    def _using_column(self, side: Node, name: str) -> Node:
        """The column that USING means on one side of a join; it names no input if it may be of several."""
        name = fold_case(name)
        while side["type"] == "JOIN":
            left, right = self._has_column(side["left"], name), self._has_column(side["right"], name)
            if left and right and side["join_type"] not in KEEPS_LEFT:
                return column_ref_node(name)
            side = side["left" if left else "right"]
        return column_ref_node(side["alias"], name)

    def _has_column(self, side: Node, name: str) -> bool:
        return any(name in self.columns[leaf["alias"]] for leaf in _joined_tables(side))

    def _shuffle_keys(
        self, cursor: duckdb.DuckDBPyConnection, join: Node, left: Node, right: Node
    ) -> tuple[Key, Key] | None:
        """The keys of an equality, if each of its sides is of one input on that side of the join, and equal values
        have equal hashes."""
        leaves = list[Node]()
        for value, side in ((left, join["left"]), (right, join["right"])):
            leaves += [leaf for leaf in _joined_tables(side) if self._used_inputs(value) == {leaf["alias"]}]
        if len(leaves) < 2:
            return None
        kinds = {*expression_type_names(cursor, [left], leaves[0]), *expression_type_names(cursor, [right], leaves[1])}
        if kinds <= INTEGERS:
            left, right = cast_node(left, "HUGEINT"), cast_node(right, "HUGEINT")
        elif len(kinds) > 1 or not kinds.pop().startswith(HASHED):
            return None
        first, second = (
            Key(self._aliases.index(leaf["alias"]), print_query(cursor, build_select([value], leaf)))
            for value, leaf in zip((left, right), leaves, strict=True)
        )
        return first, second
