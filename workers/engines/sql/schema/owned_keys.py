"""The names of the keys that belong to an owned table. Pure.

    sql:table:<table>:<primary key>             a row, as a hash; without such a key the name ends in random digits
    sql:index:<table>:<index number>:<values>   an entry: the set of the keys of the rows that have these values
    sql:index:<table>:order:<number>:<bucket>   a sorted set of an ordered index (values/ordered_keys.py)
    sql:index:<table>:next:<origin>:<field>     the counter of a sequence (sequences.py)
    sql:index:<table>:staged:<primary key>      a row while a column is converted (rebuild.py)
    sql:index:<table>:fence:{<hash tag>}        a fence (fences.py), which is never stored

Invariant: values that SQL takes for equal give the same name, and others give different names. A row that has a NULL
in an index's columns has no entry there.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from typing import Any

from workers.engines.sql.schema.column_types import INTERVAL
from workers.engines.sql.schema.table import ENTRIES_PREFIX, ROWS_PREFIX, Column, Table, catalog_name
from workers.engines.sql.schema.times import parse_interval

Values = Sequence[str | None]

SPELLED_CHARS_MAX = 200  # longer values are hashed
ESCAPES = {ord(sign): f"%{ord(sign):02X}" for sign in "%:{}"}  # braces would be taken for a hash tag


def _canonical_key_value(column: Column, text: str) -> str:
    if column.type == INTERVAL:  # 1 day equals 24 hours
        return str(parse_interval(text).span)
    if column.type.startswith("DECIMAL") and "." in text:
        text = text.rstrip("0").removesuffix(".")
    return "0" if text == "-0" and column.type.startswith(("DECIMAL", "FLOAT", "DOUBLE")) else text


def encode_key_values(columns: Sequence[Column], values: Values) -> str | None:
    """The end of a key's name for these stored texts, or None if one is NULL."""
    parts: list[str] = []
    for column, text in zip(columns, values, strict=True):
        if text is None:
            return None
        parts.append(text if text.isalnum() else _canonical_key_value(column, text).translate(ESCAPES))
    whole = ":".join(parts)
    return whole if len(whole) <= SPELLED_CHARS_MAX else "%%" + hashlib.sha256(whole.encode()).hexdigest()


def index_prefix(table: Table, index: int, related: str = "") -> str:
    """Returns the key prefix of an index's entries. Index 0 stands for the rows' own keys. `related` names the index's
    table, if that is another one of the same database."""
    name = catalog_name(table.database, related or table.name)
    return f"{ENTRIES_PREFIX.format(name)}{index}:" if index else ROWS_PREFIX.format(name)


class IndexKeyBuilder:
    """Computes a row's index key from some of its columns. The index may belong to another table."""

    def __init__(self, table: Table, names: Sequence[str], prefix: str) -> None:
        self._places, self._prefix = table.column_positions(names), prefix
        self.columns = [table.columns[place] for place in self._places]

    def key_of_values(self, values: Values) -> str | None:
        if len(values) == 1 and (text := values[0]) and text.isalnum() and len(text) <= SPELLED_CHARS_MAX:
            return self._prefix + text
        end = encode_key_values(self.columns, values)
        return None if end is None else self._prefix + end

    def keys_of_integers(self, values: Sequence[int]) -> list[str]:
        """The distinct keys for values of the only column. An integer needs no escapes."""
        return [f"{self._prefix}{one}" for one in dict.fromkeys(values)]

    def key(self, row: Values | None) -> str | None:
        return None if row is None else self.key_of_values([row[place] for place in self._places])

    def keys(self, rows: Sequence[Values | None]) -> list[str | None]:
        """The key of each row. Many values of letters and digits are tested at once."""
        if len(rows) > 1 and None not in rows:
            columns: list[list[Any]] = [[row[place] for row in rows if row] for place in self._places]
            if all(all(texts) and "".join(texts).isalnum() for texts in columns):
                endings = [*map(":".join, zip(*columns, strict=True))]
                if max(map(len, endings)) <= SPELLED_CHARS_MAX:
                    return [*map(self._prefix.__add__, endings)]
        return [*map(self.key, rows)]

    def describe(self, row: Values) -> str:
        """Formats the key's columns and values as PostgreSQL's errors do."""
        values = ", ".join(str(row[place])[:64] for place in self._places)
        return f"Key ({', '.join(column.name for column in self.columns)})=({values})"


def buckets_prefix(table: Table) -> str:
    return f"{table.index_entries_prefix}order:"


def bucket_keys(table: Table, index: int, count: int) -> list[str]:
    prefix = buckets_prefix(table)
    return [f"{prefix}{index}:{bucket}" for bucket in range(count)]


def staging_prefix(table: Table) -> str:
    return f"{table.index_entries_prefix}staged:"


def sequences_prefix(table: Table) -> str:
    return f"{table.index_entries_prefix}next:"


def sequence_key(table: Table, column: Column) -> str:
    return f"{sequences_prefix(table)}{table.origin}:{column.path.translate(ESCAPES)}"


def sequence_keys(table: Table) -> set[str]:
    return {sequence_key(table, one) for one in table.columns if one.has_sequence}


def fences_prefix(table: Table) -> str:
    return f"{table.index_entries_prefix}fence:"


def fence_key(table: Table, hash_tag: int) -> str:
    return f"{fences_prefix(table)}{{{hash_tag}}}"
