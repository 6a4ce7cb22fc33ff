"""The meanings of the defaults, checks and generated columns that have recorded no rules: those of 0.10.0. Pure.

Stored rows were computed and checked by them, so they keep their results and accept what they accepted. A correction
elsewhere in rewrite/ that changes a result leaves the old behaviour here, as a line or as an overriding method.
"""

from __future__ import annotations

import functools
from collections.abc import Mapping, Sequence

import duckdb
import pyarrow as pa

from workers.engines.sql.parse.syntax_tree import Node, arguments_of, rename_type, replace_node
from workers.engines.sql.rewrite import rules
from workers.engines.sql.rewrite.binder import BOUND, Binder
from workers.engines.sql.rewrite.bound_call import Call, expand
from workers.engines.sql.rewrite.calls import TRIMMED, CallRewriter
from workers.engines.sql.rewrite.json_members import member_of_container
from workers.engines.sql.rewrite.numeric_semantics import AS_FLOAT, exact_constant, rounded_call
from workers.engines.sql.rewrite.postgres_semantics import QueryContext, Rewriter
from workers.engines.sql.rewrite.signatures import ALL_SIGNATURES, Resolved, Signature, parse_signatures, resolve_among
from workers.engines.sql.rewrite.sql_type import BPCHAR, Family, SqlType
from workers.engines.sql.rewrite.time_texts import RESPELLED
from workers.engines.sql.schema.table import FORMER_RULES, Column, Table
from workers.engines.sql.values.assignment import round_plain_numerics
from workers.engines.sql.values.storing import Texts, assigned_texts, column_values_as_text
from workers.engines.sql.values.types import type_named

NATIVE = "native"  # the field for the position of duckdb's own call, in a node that converts its result
# These replace the lines of signature_table.py that have the same names and parameters.
FORMER_LINES = parse_signatures(r"""
* //(float, float)
::numeric(float4) = x::VARCHAR
::numeric(float) = x::VARCHAR
to_timestamp(text, fields) timestamptz = strptime(x, y)
to_date(text, fields) date = strptime(x, y)
json_strip_nulls(json) jsonb = @json strip_nulls
json_object(any, any)
gcd lcm(int4, int4)
::json(text)
[](array, int) = x[CASE WHEN y > 0 THEN y END]
""")
SIGNATURES = [next((own for own in FORMER_LINES if own[:2] == line[:2]), line) for line in ALL_SIGNATURES]


def describe_former_parts(table: Table) -> str:
    """A notice for the client, or nothing."""
    if not (names := table.parts_with_former_rules):
        return ""
    return f"the expressions of {', '.join(names)} keep the meanings of version 0.10.0 until they are defined again"


def computed_texts(values: pa.ChunkedArray, column: Column) -> Texts:
    """The results of a column's default or generation expression, as the texts that it is assigned."""
    if column.rules == FORMER_RULES:
        return round_plain_numerics(column_values_as_text(values), column)
    return assigned_texts(values, column)


@functools.lru_cache(1_024)
def _resolve(name: str, kinds: tuple[SqlType, ...]) -> Resolved | None:
    return resolve_among(SIGNATURES, name, kinds)


def _type_name(call: Call) -> Node:
    known = type_named(call.kinds[0].base)
    return rules.name_of_type(call, known.title if known else None)


def _age(call: Call) -> Node:
    return expand("native", call.arguments, call.node)


class FormerCallRewriter(CallRewriter):
    """Leaves char(n) unpadded and arrays nested, and remembers duckdb's own calls."""

    rules = rules.RULES | {
        "age": _age,
        "age_today": lambda call: _age(rules.since_today(call)),
        "arithmetic": rounded_call,
        "extract": functools.partial(rules.extract_field, of_infinity="NULL"),
        "member": member_of_container,
        "time_text": lambda _: RESPELLED,
        "to_char": rules.format_time,
        "type_name": _type_name,
    }
    regex_operation = "regex"

    def __init__(self, binder: Binder, enums: Mapping[str, Sequence[str]], now: Node) -> None:
        super().__init__(binder, enums, now)
        self._native_calls = list[Node]()

    def _resolve(self, name: str, kinds: tuple[SqlType, ...]) -> Resolved | None:
        return _resolve(name, kinds)

    def read_alternative(self, node: Node, kind: SqlType) -> None:
        self.read_literal(node, kind)

    def _cast_keeping_digits(self, value: Node, numeric: Node) -> None:
        """A plain numeric rounds to its 15 places."""

    def _power(self, arguments: list[Node]) -> None:
        """All powers are floats."""

    def _cast_with_length(self, cast: Node, name: str, element: Node) -> None:
        """Nothing is cut."""
        if name in ("bit", "varbit"):
            rename_type(element, "BIT")

    def _shift_bits(self, node: Node, name: str, arguments: list[Node]) -> Node:
        return node

    def trim_elements(self, values: Sequence[Node]) -> None:
        """Trailing spaces count in arrays."""

    def _search_for_longest(self, call: Call, signature: Signature) -> None:
        """The first match counts."""

    def _extreme(self, node: Node, name: str, values: list[Node], kind: SqlType) -> None:
        """greatest and least compare jsonb as text, and intervals field by field."""

    def _check_json_constant(self, value: Node) -> None:
        """NaN and trailing commas pass."""

    def _without_padding(self, value: Node) -> Node:
        return value

    def flatten(self, array: Node) -> None:
        """The inner arrays count as elements."""

    def _round_fraction(self, constant: Node) -> Node:
        return constant

    def _pad(self, values: Sequence[Node]) -> None:
        """Functions see a column of char(n) without its spaces."""

    def restore_spaces(self, values: Sequence[Node], pads: bool) -> None:
        for cast in (value for value in values if TRIMMED in value):
            replace_node(cast, arguments_of(cast)[0] | {BOUND: BPCHAR})

    def _implement(self, signature: Signature, node: Node, arguments: list[Node]) -> Node:
        if "native" not in signature.implementation:
            return super()._implement(signature, node, arguments)
        self._native_calls.append(dict(node))
        return {NATIVE: len(self._native_calls) - 1} | super()._implement(signature, node, arguments)

    def restore_native_calls(self, values: Sequence[Node]) -> None:
        """Gives values the types of duckdb's own functions: in substr(sha256('a'), 1, 8), the digest is a text."""
        for value in values:
            if NATIVE in value:
                replace_node(value, self._native_calls[value[NATIVE]])


class FormerRewriter(Rewriter):
    """Compares any types, and falls back on duckdb's own functions where PostgreSQL's types do not fit."""

    calls: FormerCallRewriter
    call_rewriter = FormerCallRewriter
    time_rounding = "time_with_precision"

    def __init__(self, cursor: duckdb.DuckDBPyConnection, context: QueryContext, now: Node) -> None:
        super().__init__(cursor, context._replace(mixes_types=True), now)

    def _rewrite_constant(self, node: Node) -> Node:
        return {field: part for field, part in exact_constant(node, chars_max=15).items() if field != AS_FLOAT}

    def _rewrite_call(self, node: Node, name: str, arguments: list[Node]) -> Node:
        call = super()._rewrite_call(node, name, arguments)
        if not any(NATIVE in argument for argument in arguments) or self._type_of(call):
            return call
        if not all(map(self._type_of, arguments)):  # duckdb may yet accept the call
            return call
        self.calls.restore_native_calls(arguments)
        return self.calls.rewrite_call(node, name, arguments)

    def _keeps_offset(self, kind: SqlType) -> bool:
        return False

    def _declared_field(self, row: SqlType, name: str) -> Node:
        return {}

    def _varchars_beside_char(self, operands: list[Node]) -> list[Node]:
        return []

    def _compare(self, sign: str, operands: list[Node]) -> bool:
        if {Family.BYTEA, Family.TEXT} <= {self._type_of(operand).family for operand in operands}:
            self.calls.restore_native_calls(operands)
        return super()._compare(sign, operands)
