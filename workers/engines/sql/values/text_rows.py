"""A small result whose values are already in PostgreSQL's text format. Pure.

Building an Arrow table and taking it apart again would be almost half the work of a query by index.
Invariant: the texts are those that values/rows.py gives for that table.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cached_property, partial
from typing import Any

import pyarrow as pa

from workers.engines.sql.schema.column_types import BYTEA, JSON, JSONB, UUID
from workers.engines.sql.schema.table import INTEGERS, NUMERIC_SCALE, Column
from workers.engines.sql.values import scalars
from workers.engines.sql.values.scalars import BOOLEAN, TEXT, ZONED, UnsupportedByPlan

StoredRow = Sequence[Any]  # the reply to HMGET: bytes or None for each column

# An owned table stores these types in PostgreSQL's text format.
SENT_AS_STORED = (*INTEGERS, UUID, JSON, JSONB, BYTEA, "DATE", "TIMESTAMP", ZONED, "TIME", "INTERVAL", "INET")


class TextRows:
    """Stands in for an Arrow table, which it builds only if more than its shape is needed."""

    def __init__(
        self, schema: pa.Schema, cells: Sequence[Sequence[bytes | None]], build: Callable[[], pa.Table]
    ) -> None:
        """cells: by column."""
        self.schema, self.cells, self._build = schema, cells, build
        self.num_columns, self.num_rows = len(cells), len(cells[0])

    @cached_property
    def _table(self) -> pa.Table:
        return self._build()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._table, name)

    def __getitem__(self, column: int | str) -> Any:
        return self._table[column]


def decode_values(values: Sequence[bytes | None]) -> list[str | None]:
    return [None if one is None else one.decode() for one in values]


def encode_text_value(value: bool | int | str) -> bytes:
    return (b"t" if value else b"f") if isinstance(value, bool) else str(value).encode()


def _encode_normalized_text(column: Column, text: str) -> bytes:
    return scalars.normalize_text(text, column).encode()


def encoder_for_column(column: Column, is_owned: bool, zone: str) -> Callable[[str], bytes]:
    """Returns a function that encodes a column's stored texts for the client. Both raise UnsupportedByPlan."""
    if column.is_array or (column.type == ZONED and zone != "UTC"):
        raise UnsupportedByPlan
    is_padded = column.type.startswith("DECIMAL") and not column.type.endswith(f",{NUMERIC_SCALE})")
    if column.type == TEXT or (is_owned and (is_padded or column.type in SENT_AS_STORED)):
        return str.encode
    if is_owned and column.type == BOOLEAN:
        return lambda text: text[:1].encode()
    read = scalars.parser_for_column(column)
    return (
        (lambda text: encode_text_value(read(text)))
        if column.type == BOOLEAN
        else partial(_encode_normalized_text, column)
    )
