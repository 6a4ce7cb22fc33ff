"""Prepared statements of the PostgreSQL port, and how their parameters and results are bound. Pure."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass

import pyarrow as pa
from msgspec import Struct

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse import postgres
from workers.engines.sql.parse.dml import has_returning
from workers.engines.sql.parse.kinds import kind_of
from workers.engines.sql.parse.scanner import cached_by_text
from workers.engines.sql.pgwire import wire
from workers.engines.sql.pgwire.cursors import Portal
from workers.engines.sql.pgwire.parameter_types import only_shown_parameters
from workers.engines.sql.pgwire.statements import replace_parameters
from workers.engines.sql.values.parameters import may_need_conversion, parameter_reader
from workers.engines.sql.values.types import BPCHAR, INET, TEXT, duckdb_cast_type, oid_for_arrow_type

STATEMENTS_MIN = 1_000  # so many can always be prepared, and further ones while all fit into PREPARED_BYTES_MAX
PREPARED_BYTES_MAX = 16 << 20
STATEMENT_OVERHEAD_BYTES = 2048


class Binding(Struct):
    """What all Bind messages for a statement share, as long as they give its parameters in the same formats."""

    forms: bytes  # as in the message
    text: str  # with casts
    readers: list[Callable[[bytes], str]]  # give the parameters' texts
    returns_rows: bool


@dataclass
class Statement:
    """A prepared statement with the type ids of its parameters, where 0 means unknown."""

    text: str
    oids: list[int]
    schema: pa.Schema | None = None  # the result columns that Describe reported
    binding: Binding | None = None  # for the present types


class BoundStatement(Struct):
    """A statement with its parameters' values."""

    statement: Statement
    text: str
    values: list[str | None]
    formats: Sequence[int] = ()
    portal: Portal | None = None  # the result, once the statement has run

    def check_result_columns(self, result: pa.Table) -> None:
        """Refuses rows whose columns are not those that the client expects. Raises SqlError."""
        told, schema = self.statement.schema, result.schema
        if told is not None and told is not schema:
            if _wire_types(schema) != _wire_types(told):
                error = SqlError("0A000", "cached plan must not change result type", "prepare the statement again")
                raise error.with_fields(routine="RevalidateCachedQuery")  # drivers then prepare it again by themselves
            self.statement.schema = schema  # a plan's next result has the same object
        if len(self.formats) > 1:
            binary_format_flags(self.formats, result.num_columns)


def check_room_to_prepare(prepared: Collection[Statement], text: str) -> None:
    if (count := len(prepared)) >= STATEMENTS_MIN:
        text_bytes = len(text) + sum(len(statement.text) for statement in prepared)
        if text_bytes + count * STATEMENT_OVERHEAD_BYTES > PREPARED_BYTES_MAX:
            raise SqlError("53400", f"{count} statements are prepared: close some, or DEALLOCATE ALL")


@cached_by_text
def returns_rows(text: str) -> bool:
    return kind_of(text).gives_rows or has_returning(text)


def column_type_oids(schema: pa.Schema) -> list[int]:
    return [*map(oid_for_arrow_type, schema.types)]


def _wire_types(schema: pa.Schema) -> list[int]:
    """bpchar counts as text, whose formats it has: char(n) mixed with a parameter is described as text."""
    return [TEXT.oid if oid == BPCHAR.oid else oid for oid in column_type_oids(schema)]


def binary_format_flags(formats: Sequence[int], count: int) -> list[bool]:
    """Returns whether each column is binary. A single format applies to all columns, and the default is text."""
    if len(formats) <= 1:
        return [any(formats)] * count
    if len(formats) != count:
        raise SqlError("08P01", f"received {len(formats)} formats for {count} columns")
    return [bool(form) for form in formats]


def needs_types(statement: Statement, forms: bytes, given: Sequence[bytes | None]) -> bool:
    """Whether a parameter without a type cannot pass as a plain string. asyncpg sends binary values for the types that
    an earlier statement of the same text had."""
    codes = wire.format_codes(forms)
    described = zip(statement.oids, given, itertools.cycle(codes or [0]))
    return any(not oid and value and (is_binary or may_need_conversion(value)) for oid, value, is_binary in described)


def plan_binding(statement: Statement, forms: bytes) -> Binding:
    count = len(statement.oids)
    codes = wire.format_codes(forms)
    if len(codes) > 1 and len(codes) != count:
        raise SqlError("08P01", f"received {len(codes)} formats for {count} parameters")
    text = cast_parameters(statement, "${}")
    shown = only_shown_parameters(postgres.parse(statement.text)) if BPCHAR.array in statement.oids else ()
    described = enumerate(zip(statement.oids, binary_format_flags(codes, count), strict=True), 1)
    readers = [parameter_reader(oid, is_binary, number in shown) for number, (oid, is_binary) in described]
    return Binding(forms, text, readers, bool(text) and returns_rows(text))


def cast_parameters(statement: Statement, value: str) -> str:
    """Returns the statement's text with each parameter cast to its declared type."""

    def parameter(number: int) -> str:
        oid = statement.oids[number - 1] if 0 < number <= len(statement.oids) else 0
        kind, said = duckdb_cast_type(oid), value.format(number)
        if value == "NULL":
            kind = kind or (INET.name if oid == INET.oid else TEXT.duck)
        return f"CAST({said} AS {kind})" if kind else said

    changes = statement.oids if value == "NULL" else any(map(duckdb_cast_type, statement.oids))
    return replace_parameters(statement.text, parameter) if changes else statement.text
