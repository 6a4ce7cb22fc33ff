"""Evaluates expressions that must give one value for each row, as those of RETURNING, VALUES and DEFAULT. Does I/O: it
waits for a query.

Invariant: aggregates and window functions are refused outside subqueries, although a SELECT would accept them.
"""

from __future__ import annotations

import pyarrow as pa

from workers.engines.sql.database import GROUPING_ERROR
from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.duckdb_writes import parse_write_with_duckdb
from workers.engines.sql.parse.postgres import parse, walk_nodes
from workers.engines.sql.parse.scanner import identifiers_in_text, quote_identifier
from workers.engines.sql.write.writes import QueryScope, Select

GUARD = quote_identifier(
    "not aggregated".ljust(64, "_")
)  # an internal name, too long for the name of a table or a column
ONE_ROW = f"(SELECT 1 AS {GUARD})"


async def evaluate_per_row(
    select: Select, clause: str, expressions: str, scope: QueryScope, source: str = ONE_ROW, column: str = GUARD
) -> pa.Table:
    """Evaluates expressions for each source row. `column` is selected too, which makes duckdb refuse aggregates. Raises
    SqlError."""
    if _has_window_function(expressions):
        raise SqlError("42P20", f"window functions are not allowed in {clause}")
    try:
        return (await select(f"SELECT {column} AS {GUARD}, {expressions} FROM {source}", scope)).remove_column(0)
    except SqlError as error:
        if error.code == GROUPING_ERROR and "select" not in identifiers_in_text(expressions):
            raise SqlError(GROUPING_ERROR, f"aggregate functions are not allowed in {clause}") from None
        raise


def _has_window_function(expressions: str) -> bool:
    """Whether the expressions call a window function outside subqueries."""
    if "over" not in expressions.lower():
        return False
    tree = parse(f"SELECT {expressions}").tree
    if tree:
        return any("over" in node for node in walk_nodes(tree, without="subselect"))
    tree = parse_write_with_duckdb(parse(f"DELETE FROM t RETURNING {expressions}"))
    return any(node.get("class") == "WINDOW" for node in walk_nodes(tree, without="subquery"))
