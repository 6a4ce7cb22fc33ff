"""Gives a query for duckdb its rows from indexes (plan/narrowing.py), and names them in EXPLAIN. Does I/O: it waits."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

import pyarrow as pa

from workers.engines.sql.parse import postgres
from workers.engines.sql.parse.duckdb_text import split_explain
from workers.engines.sql.plan.expressions import PLANNED_KEYS_MAX
from workers.engines.sql.plan.narrowing import NarrowedQuery
from workers.engines.sql.read.selections import Rows
from workers.engines.sql.run.execute import TARGET, Query
from workers.engines.sql.schema.table import NAME_BYTES_MAX
from workers.engines.sql.session.state import SessionState
from workers.engines.sql.values.scalars import UnsupportedByPlan
from workers.engines.sql.write.writes import QueryScope


async def find_rows(
    state: SessionState, query: Query, text: str, parameters: Sequence[str | None], scope: QueryScope
) -> list[str]:
    """Sets `query.found`, and returns the lines to add if it is EXPLAIN. Raises UnsupportedByPlan and SqlError."""
    tables = query.tables()
    if not any(one.indexes for one in tables) or scope.is_definition or (scope.step and scope.step.locks):
        raise UnsupportedByPlan
    explain, text = split_explain(text)
    if (statement := postgres.parse(text)).kind != "SelectStmt" or not all(one.is_owned for one in tables):
        raise UnsupportedByPlan
    named = {one.name.lower(): one for one in tables}
    named |= {name: named[view.table] for name, view in query.views.items() if view.table in named}
    named |= {TARGET[:NAME_BYTES_MAX]: scope.target} if scope.target else {}
    listed = {name: view.keys for name, view in query.views.items() if name in named and view.keys is not None}
    bound = state.bind_plan(statement, parameters)
    build = partial(NarrowedQuery, statement.tree, named, {*listed}, bound.frame)
    plan = bound.compiled_query(named.values(), ("FROM", *listed), build)
    if plan.tables != named or sum(map(len, listed.values())) > PLANNED_KEYS_MAX:
        raise UnsupportedByPlan
    runner, found = state.query_runner(bound.frame), dict[int, Rows]()
    await runner.read(
        [use.lookup(bound.frame) for use in plan.uses], listed=[(named[name], keys) for name, keys in listed.items()]
    )
    for table, _, rows in runner.reads:
        found.setdefault(table.number, {}).update(rows)
    query.found = found
    return [
        f"Index Scan using {search.index.name} on {table.name}"
        for table, search, _ in runner.reads
        if explain and search and search.index
    ]


def with_index_scans(result: pa.Table, scans: list[str]) -> pa.Table:
    return (
        pa.concat_tables([result, pa.table([["index"] * len(scans), scans], schema=result.schema)]) if scans else result
    )
