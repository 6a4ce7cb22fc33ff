"""Presents tables to duckdb as Arrow datasets, with pushdown of columns and filters."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

import duckdb
import pyarrow as pa
import pyarrow.dataset as ds

from workers.engines.sql.schema.table import Table

Scanner = Callable[[list[str] | None, Any], Iterable[pa.Table]]  # takes the wanted columns (None for all) and a filter


class Reader(NamedTuple):
    """Streams a scan in the query's own thread. Arrow's Scanner uses a shared pool, which scans that wait for other
    processes could deadlock."""

    schema: pa.Schema
    tables: Iterable[pa.Table]

    def to_reader(self) -> pa.RecordBatchReader:
        batches = (batch for table in self.tables for batch in table.to_batches())
        return pa.RecordBatchReader.from_batches(self.schema, batches)


class Dataset(ds.Dataset):  # type: ignore[misc]
    """A table; duckdb calls `scanner` with what a query needs of it."""

    def __init__(self, schema: pa.Schema, scan: Scanner) -> None:
        self._schema, self._scan = schema, scan

    @property
    def schema(self) -> pa.Schema:
        return self._schema

    def scanner(self, columns: list[str] | None = None, filter: Any = None, **_: Any) -> Reader:
        wanted = self._schema if columns is None else pa.schema([self._schema.field(name) for name in columns])
        return Reader(wanted, self._scan(wanted.names, filter))  # stored rows may have a hidden column


def with_row_estimate(cursor: duckdb.DuckDBPyConnection, dataset: Dataset, table: Table, rows: int) -> Any:
    """Wraps a dataset in a relation with a row estimate. duckdb estimates one row for any dataset, and would always
    build a join's hash table on the right side. So dummy rows are appended, which the planner counts but an opaque
    LIMIT 0 removes."""
    columns = ", ".join(f"TRY_CAST(range::VARCHAR AS {kind})" for _, kind in table.column_names_and_types)
    return cursor.from_arrow(dataset).union(cursor.sql(f"SELECT {columns} FROM range({rows}) LIMIT (SELECT 0)"))
