"""Gives the constant times of a new default, check, generated column or view the zone of their definition. Pure.

    begins > '2026-01-01 10:00'  ->  begins > '2026-01-01 09:00:00+00'

The stored text then names the same instants in every session, and in a dump. As in PostgreSQL, all else that
depends on a zone, such as current_date, follows the writing session.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.scanner import Edit, apply_edits, quote_identifier, quote_literal, tokens
from workers.engines.sql.parse.stored_expressions import string_constant_value
from workers.engines.sql.rewrite.postgres_semantics import QueryContext
from workers.engines.sql.rewrite.statement import zoned_strings
from workers.engines.sql.schema.table import Column, Table, enum_labels_by_name
from workers.engines.sql.values.conversion import arrow_schema_for_table
from workers.engines.sql.values.scalars import ZONED
from workers.engines.sql.values.storing import normalize_values
from workers.engines.sql.wire import Dialect

OWNED = Table("", 0, "hash", "", [], version=1)  # stands for any owned table


def with_offsets(expression: str, result_type: str, table: Table, definitions: Iterable[Table], zone: str) -> str:
    """An invalid expression stays as it is, and its evaluation reports the error."""
    value = f"CAST(({expression}) AS {result_type})" if result_type.startswith(ZONED) else f"({expression})"
    return _with_offsets(expression, f"SELECT {value} FROM {quote_identifier(table.name)}", [table], definitions, zone)


def query_with_offsets(query: str, definitions: list[Table], zone: str) -> str:
    return _with_offsets(query, query, [one for one in definitions if one.is_table or one.query], definitions, zone)


def _with_offsets(text: str, query: str, tables: list[Table], definitions: Iterable[Table], zone: str) -> str:
    """The query has the same strings as the text."""
    strings = [token for token in tokens(text) if token.kind == "string"]
    instants = [_in_utc(string_constant_value(token.text) or "", zone) for token in strings]
    if not any(instants):
        return text
    schemas = {table.name: arrow_schema_for_table(table) for table in tables}
    places = zoned_strings(query, QueryContext(schemas, enum_labels_by_name(definitions)))
    edits = [Edit(strings[at].start, strings[at].end, quote_literal(instants[at])) for at in places if instants[at]]
    return apply_edits(text, edits)


def _in_utc(text: str, zone: str) -> str:
    """A time or an array of times with its offset. It is empty for a text that does not depend on the zone."""
    column = Column("", ZONED + "[]" * text.lstrip().startswith("{"), "")
    with suppress(SqlError):
        own, first, second = (
            normalize_values([text], OWNED, column, Dialect(True, name))[0] for name in (zone, "UTC", "GMT+01:00")
        )
        return own if own and first != second else ""
    return ""
