"""The variables of a DO block. Pure.

A value is a text with a type, and enters a statement as a constant. PostgreSQL refuses a name that is both a variable
and a column, so every name of a variable stands for it.
"""

from __future__ import annotations

import re
from collections import ChainMap
from dataclasses import dataclass
from typing import NamedTuple

import pyarrow as pa

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.postgres import Statement, Tree, find_nodes, name_parts, parse
from workers.engines.sql.parse.relations import name_edit
from workers.engines.sql.parse.scanner import Edit, apply_edits, quote_identifier, quote_literal
from workers.engines.sql.parse.select_text import target_edit
from workers.engines.sql.schema.table import DIGITS_MAX
from workers.engines.sql.values import types
from workers.engines.sql.values.rows import encode_column

TITLES = {types.BPCHAR: "text", types.NAME: "text", types.OID: "bigint"}
LIMITED_TEXT = re.compile(r"(?:varchar|character\s+varying)\s*\(\s*(\d+)\s*\)", re.IGNORECASE)


class Value(NamedTuple):
    text: str | None
    type: str

    @property
    def constant(self) -> str:
        """A numeric keeps its own number of places."""
        if self.type.lower() in ("numeric", "decimal") and self.text is not None:
            return f"CAST({quote_literal(self.text)} AS numeric({DIGITS_MAX}, {len(self.text.partition('.')[2])}))"
        return f"CAST({quote_literal(self.text)} AS {self.type})"


Record = dict[str, Value]


@dataclass(slots=True)
class Variable:
    """A record has no type, and no fields until it gets a row."""

    value: Value | Record
    not_null: bool = False


Scope = ChainMap[str, Variable]


def type_title(kind: pa.DataType) -> str:
    postgres_type = types.postgres_type_for_arrow(kind)
    return TITLES.get(postgres_type, postgres_type.title) + "[]" * (types.is_list(kind) and not types.is_nested(kind))


def row_values(rows: pa.Table, position: int) -> list[Value]:
    """They are NULL beyond the last row."""
    row = [column.slice(position, 1).combine_chunks() for column in rows.columns]
    texts = [encode_column(cell, binary=False)[0].as_py() if len(cell) else None for cell in row]
    return [
        Value(text and text.decode() if text != b"" else "", type_title(cell.type))
        for text, cell in zip(texts, row, strict=True)
    ]


def limited_text(value: Value, kind: str) -> Value | None:
    """Assigns to a varchar(n), which a cast would cut. Returns None for other types. Raises SqlError."""
    if (limited := LIMITED_TEXT.fullmatch(kind)) is None or value.text is None:
        return None
    if len(value.text.rstrip(" ")) > int(limited[1]):
        raise SqlError("22001", f"value too long for type character varying({limited[1]})")
    return Value(value.text[: int(limited[1])], kind)


def with_values(text: str, scope: Scope) -> str:
    """Replaces the variables in a query or a write. Raises SqlError."""
    statement, edits = parse(text), list[Edit]()
    targets = {id(one["val"].get("ColumnRef")) for one in _selected(statement) if "name" not in one}
    for reference in find_nodes(statement.tree, "ColumnRef"):
        if (value := _referenced_value(parts := name_parts(reference["fields"]), scope)) is not None:
            first, constant = statement.token_index_at(reference["location"]), f"({value.constant})"
            if id(reference) in targets:
                edits.append(
                    target_edit(
                        statement, first, first + 2 * len(parts) - 2, f"{constant} AS {quote_identifier(parts[-1])}"
                    )
                )
            else:
                edits.append(name_edit(statement, reference["location"], len(parts), constant))
    return apply_edits(statement.text, edits)


def _selected(statement: Statement) -> list[Tree]:
    return [
        target["ResTarget"]
        for select in find_nodes(statement.tree, "SelectStmt")
        for target in select.get("targetList", ())
    ]


def _referenced_value(parts: list[str], scope: Scope) -> Value | None:
    value = scope[parts[0]].value if parts[0] in scope else None
    if isinstance(value, Value) or value is None:
        return value if len(parts) == 1 else None
    if len(parts) != 2 or not parts[1]:
        raise SqlError("0A000", f'the record "{parts[0]}" can be used only by its fields')
    return record_field(value, *parts)


def record_field(record: Record, name: str, field: str) -> Value:
    """Raises SqlError."""
    if not record:
        raise SqlError("55000", f'record "{name}" is not assigned yet')
    if field not in record:
        raise SqlError("42703", f'record "{name}" has no field "{field}"')
    return record[field]
