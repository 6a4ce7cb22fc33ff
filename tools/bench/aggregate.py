"""Compares FT.AGGREGATE with DuckDB on the same columns: the top ten by two fields, and a count by a tag. Does I/O:
processes and sockets."""

from __future__ import annotations

import random
import statistics
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import duckdb
import pyarrow as pa

from tools.bench.servers import NodeServer
from tools.support.wire import Connection, ErrorReply

AT_ONCE, TAGS, TIMEOUT_S = 1000, 50, 120.0
QUERIES = {
    "top ten": (
        "SORTBY 4 @price DESC @moment DESC LIMIT 0 10",
        "SELECT price, moment FROM orders ORDER BY price DESC, moment DESC LIMIT 10",
    ),
    "count by a tag": ("GROUPBY 1 @kind REDUCE COUNT 0 AS n", "SELECT kind, count(*) FROM orders GROUP BY kind"),
}


def random_orders(count: int) -> list[dict[str, Any]]:
    rng = random.Random(1)
    return [{"price": rng.randrange(1000), "moment": at, "kind": f"kind{rng.randrange(TAGS)}"} for at in range(count)]


def load_orders(link: Connection, rows: list[dict[str, Any]]) -> None:
    fields = "price NUMERIC SORTABLE moment NUMERIC SORTABLE kind TAG SORTABLE"
    link.call(*f"FT.CREATE orders PREFIX 1 order: SCHEMA {fields}".split())
    for first in range(0, len(rows), AT_ONCE):
        some = rows[first : first + AT_ONCE]
        writes = (("HSET", f"order:{row['moment']}", *(word for pair in row.items() for word in pair)) for row in some)
        if refused := [reply for reply in link.pipeline(writes) if isinstance(reply, ErrorReply)]:
            raise RuntimeError(f"the node refused HSET: {refused[0]}")


def time_call(ask: Callable[[], object]) -> float:
    begun = time.perf_counter()
    ask()
    return time.perf_counter() - begun


def compare_query(link: Connection, duck: duckdb.DuckDBPyConnection, steps: str, sql: str, rounds: int) -> str:
    """Checks that the node and DuckDB return the same rows, and then times them alternately."""
    ours: Callable[[], Any] = partial(link.call, "FT.AGGREGATE", "orders", "*", *steps.split())

    def query_duckdb() -> list[Any]:
        return duck.execute(sql).fetchall()

    if sorted(row[1::2] for row in ours()[1:]) != sorted(
        [str(value).encode() for value in row] for row in query_duckdb()
    ):
        raise RuntimeError(f"the node and DuckDB disagree about {sql}")
    times = [(time_call(ours), time_call(query_duckdb)) for _ in range(rounds)]
    node_ms, duck_ms = (1000 * statistics.median(column) for column in zip(*times, strict=True))
    return f"node {node_ms:7.2f} ms  DuckDB {duck_ms:7.2f} ms  ratio {node_ms / duck_ms:5.2f}"


def measure(directory: Path, count: int, workers: int, rounds: int) -> Iterator[str]:
    rows, node = random_orders(count), NodeServer("node", directory / "node", workers=workers)
    node.start()
    try:
        with Connection(node.port, TIMEOUT_S) as link, duckdb.connect(config={"threads": workers}) as duck:
            load_orders(link, rows)
            duck.from_arrow(pa.Table.from_pylist(rows)).create("orders")
            for name, (steps, sql) in QUERIES.items():
                yield f"{name:15} {compare_query(link, duck, steps, sql, rounds)}"
    finally:
        node.stop()
