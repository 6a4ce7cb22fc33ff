"""Compiles expressions over one row from PostgreSQL's tree into Python functions. Pure.

    n > 0 AND name = $1  ->  a function of EvaluationInputs, which have the row and the statement's constants

Invariant: the result is what duckdb would compute in the session's dialect. Anything else raises UnsupportedByPlan,
either when it is compiled or when it is computed. Types follow the binder's rules, in rewrite/signatures.py.
"""

from __future__ import annotations

import operator
import re
import uuid
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import datetime
from decimal import ROUND_HALF_UP, Context, Decimal
from functools import partial
from typing import Any, NamedTuple

from msgspec import Struct, field, structs

from workers.engines.sql.parse.dml import DEFAULT, EXCLUDED
from workers.engines.sql.parse.postgres import Tree, constant_kind_and_text, name_parts
from workers.engines.sql.parse.syntax_tree import fold_case
from workers.engines.sql.plan.like import LikePattern, parse_like_pattern
from workers.engines.sql.rewrite import signatures
from workers.engines.sql.rewrite.signatures import FAMILY_TYPES, resolve
from workers.engines.sql.rewrite.sql_type import UNTYPED, SqlType
from workers.engines.sql.schema.column_types import BYTEA, JSON, JSONB
from workers.engines.sql.schema.table import DIGITS_MAX, INTEGERS, KEY, Column, Table
from workers.engines.sql.values import scalars
from workers.engines.sql.values.parameters import parse_array
from workers.engines.sql.values.scalars import BOOLEAN, DECIMAL, DOUBLE, READERS, TEXT, ZONED, UnsupportedByPlan
from workers.engines.sql.values.types import BPCHAR, NAME, type_named
from workers.engines.sql.wire import Dialect

UNKNOWN, NUMBERS = UNTYPED.base, [one.base for one in signatures.NUMBERS]  # plans need only the bases of types
KEY_PLACE, KEY_COLUMN = -1, Column(KEY, TEXT, "")  # the key column of a table over a prefix
CAST_TYPES = {*READERS, JSON, JSONB, BYTEA, "FLOAT"}
# The lines of rewrite/signature_table.py that a plan computes, by name and families. Each also gets the inputs.
CALLS: dict[tuple[str, ...], Callable[..., Any]] = {
    **dict.fromkeys([("now",), ("transaction_timestamp",)], lambda frame: frame.now),
    **dict.fromkeys([("length", "text"), ("char_length", "text")], lambda _, text: len(text)),
    ("gen_random_uuid",): lambda _: str(uuid.uuid4()),
    ("||", "text", "text"): lambda _, left, right: left + right,
}
COMPARISONS = {
    "=": operator.eq, "<>": operator.ne, "<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge,
}  # fmt: skip
WIDE = Context(prec=100)
ARITHMETIC = {"+": (operator.add, WIDE.add), "-": (operator.sub, WIDE.subtract), "*": (operator.mul, WIDE.multiply)}
TESTS = {"NULL": None, "UNKNOWN": None, "TRUE": True, "FALSE": False}
PLANNED_KEYS_MAX = 2_000  # keys of one table that a plan looks up
TESTED_ROWS_MAX = 100  # in a list of IN that no index serves
PLAIN_LIST = re.compile(r"\['[^'\\,]*+'(?:, '[^'\\,]*+')*\]")  # an array parameter, from values/parameters.py
PLAIN_CALL = {"funcname", "args", "funcformat", "location"}


class EvaluationInputs(Struct):
    """The inputs of a compiled expression."""

    constants: Sequence[str | None]
    parameters: Sequence[str | None]
    now: datetime
    key: str | None = None
    row: Sequence[str | None] = ()  # stored texts
    proposed: Sequence[str | None] = ()  # the row that an upsert proposes
    cases: dict[object, dict[Any, Any]] = field(default_factory=dict)  # the branches of each CASE, by value


Compute = Callable[[EvaluationInputs], Any]


class TypedExpression(NamedTuple):
    """A compiled expression."""

    kind: str
    compute: Compute
    column: Column | None = None  # set if the expression is a plain column
    is_literal: bool = False


def literal_kind_and_text(fields: Tree) -> tuple[str, str | None]:
    """The kind and the text of an A_Const. The kind is empty for spellings such as 1e3."""
    kind, text = constant_kind_and_text(fields)
    if kind != "fval" or text is None:
        return {"ival": "INTEGER", "boolval": BOOLEAN, "bsval": ""}.get(kind, UNKNOWN), text
    return scalars.number_type(text).partition("(")[0], text


def _common_base(kinds: Iterable[str]) -> str:
    return signatures.common_type(map(SqlType, kinds)).base


def _null_propagating_unary(function: Callable[[Any], Any], compute: Compute) -> Compute:
    return lambda frame: None if (value := compute(frame)) is None else function(value)


def _null_propagating_binary(function: Callable[[Any, Any], Any], left: Compute, right: Compute) -> Compute:
    def compute(frame: EvaluationInputs) -> Any:
        first, second = left(frame), right(frame)
        return None if first is None or second is None else function(first, second)

    return compute


def compile_and_or(decisive: bool, terms: list[Compute]) -> TypedExpression:
    """OR or AND. All terms are computed, since any may be an error."""

    def compute(frame: EvaluationInputs) -> bool | None:
        found = [term(frame) for term in terms]
        return decisive if decisive in found else None if None in found else not decisive

    return TypedExpression(BOOLEAN, compute)


def _parameter_value(number: int, frame: EvaluationInputs) -> str | None:
    if not 0 < number <= len(frame.parameters):
        raise UnsupportedByPlan
    return frame.parameters[number - 1]


def _check_enum_label(column: Column, text: str) -> str:
    if text not in column.labels:
        raise UnsupportedByPlan
    return text


class Compiler:
    """Compiles the expressions of one clause. Methods raise UnsupportedByPlan."""

    def __init__(
        self, table: Table, dialect: Dialect, slots: Mapping[int, int], alias: str = "", is_upsert: bool = False
    ) -> None:
        """slots: the constants' places in the inputs, by the `id` of their nodes. Without an alias there is no row."""
        self.table, self.dialect, self._slots, self.alias, self._is_upsert = table, dialect, slots, alias, is_upsert
        self.places = {} if table.is_owned else {KEY: KEY_PLACE}
        self.places |= {fold_case(column.name): place for place, column in enumerate(table.columns)}
        self.scopes = {alias: self.places}  # `places` lacks the names that several tables have

    def joined(self, alias: str, table: Table) -> Compiler:
        """A compiler for rows that go on with the columns of another table."""
        if not (table.is_owned and self.table.is_owned) or alias in self.scopes:
            raise UnsupportedByPlan
        found = self.for_table(structs.replace(self.table, columns=self.table.columns + table.columns), self.alias)
        own = {fold_case(column.name): place for place, column in enumerate(table.columns, len(self.table.columns))}
        found.scopes = self.scopes | {alias: own}
        found.places = {name: at for name, at in found.places.items() if found.table.column_names.count(name) == 1}
        return found

    def for_table(self, table: Table, alias: str) -> Compiler:
        return Compiler(table, self.dialect, self._slots, alias)

    def without_row(self) -> Compiler:
        return self.for_table(self.table, "")

    def column_at(self, place: int) -> Column:
        return KEY_COLUMN if place == KEY_PLACE else self.table.columns[place]

    def column_position(self, node: Tree, owner: str = "") -> int | None:
        """Returns the position of the column that a node names, or None. `owner` replaces the table's alias."""
        if "ColumnRef" not in node or not self.alias or (self._is_upsert and self.alias == EXCLUDED):
            return None
        *qualifiers, name = map(fold_case, name_parts(node["ColumnRef"]["fields"]))
        if len(qualifiers) == 1 and not owner:
            return self.scopes.get(qualifiers[0], {}).get(name)
        is_own = qualifiers in ([owner or self.alias], ["public", owner or self.alias])
        return self.places.get(name) if is_own or not (qualifiers or self._is_upsert) else None

    def stored_text(self, node: Tree) -> tuple[Column, Compute]:
        if (place := self.column_position(node)) is not None:
            return self.column_at(place), lambda frame: frame.key if place == KEY_PLACE else frame.row[place]
        if self._is_upsert and (other := self.column_position(node, EXCLUDED)) is not None:
            return self.column_at(other), lambda frame: frame.key if other == KEY_PLACE else frame.proposed[other]
        raise UnsupportedByPlan

    def _compile_literal(self, fields: Tree) -> tuple[str, Compute]:
        """Returns a literal's type, and a function that gives its text."""
        (kind, text), slot = literal_kind_and_text(fields), self._slots.get(id(fields))
        if not kind:
            raise UnsupportedByPlan
        return kind, (lambda _: text) if slot is None else lambda frame: frame.constants[slot]

    def _resolve_type(self, name: Tree) -> str:
        *schema, last = name_parts(name["names"])
        known, is_postgres = type_named(last), self.dialect.postgres
        if not known or known.duck not in CAST_TYPES or known in (NAME, BPCHAR) or schema not in ([], ["pg_catalog"]):
            raise UnsupportedByPlan
        if not is_postgres and (known.duck == DECIMAL or last == "float8"):  # duckdb's numeric and float are narrower
            raise UnsupportedByPlan
        if "arrayBounds" in name or ("typmods" in name and not (is_postgres and last in ("varchar", "numeric"))):
            raise UnsupportedByPlan
        return known.duck

    def compile(self, node: Tree) -> TypedExpression:
        match node:
            case {"A_Const": fields}:
                kind, text = self._compile_literal(fields)
                return TypedExpression(
                    kind, text if kind == UNKNOWN else _null_propagating_unary(READERS[kind], text), None, True
                )
            case {"ParamRef": {"number": number}}:
                return TypedExpression(UNKNOWN, partial(_parameter_value, number))
            case {"ColumnRef": _}:
                column, text = self.stored_text(node)
                kind = f"enum {column.enum}" if column.labels else scalars.base_type_name(column)
                return TypedExpression(kind, _null_propagating_unary(scalars.parser_for_column(column), text), column)
            case {"TypeCast": {"arg": inner, "typeName": name}}:
                return self._compile_cast(self.compile(inner), name)
            case {"CaseExpr": case}:
                return self._compile_case(case)
            case {"BoolExpr": {"boolop": "NOT_EXPR", "args": [inner]}}:
                return TypedExpression(BOOLEAN, _null_propagating_unary(operator.not_, self.compile_condition(inner)))
            case {"BoolExpr": {"boolop": sign, "args": terms}}:
                return compile_and_or(sign == "OR_EXPR", [*map(self.compile_condition, terms)])
            case {"NullTest": {"arg": {"ColumnRef": _} as inner, "nulltesttype": test}} if self.table.is_owned:
                return _compile_is_test(test, self.stored_text(inner)[1])
            case {"A_Expr": {"lexpr": {"RowExpr": _}}}:
                if self.dialect.postgres and 0 < len(rows := row_equalities(node)) <= TESTED_ROWS_MAX:
                    return compile_and_or(True, [*map(self.compile_condition, rows)])
                return self._compile_row_comparison(*row_comparison(node))
            case {"NullTest": {"arg": inner, "nulltesttype": test}}:
                return _compile_is_test(test, self.compile(inner).compute)
            case {"BooleanTest": {"arg": inner, "booltesttype": test}}:
                return _compile_is_test(test, self.compile_condition(inner))
            case {"A_Expr": {"kind": kind, "name": [{"String": {"sval": sign}}], "lexpr": left, "rexpr": right}}:
                return self._compile_operator(kind, sign, self.compile(left), right)
            case {"CoalesceExpr": {"args": [first, second]}}:
                kind, one, other = self.convert_to_common_type(self.compile(first), self.compile(second))
                return TypedExpression(
                    kind, lambda frame: next((x for x in (one(frame), other(frame)) if x is not None), None)
                )
            case {"SQLValueFunction": {"op": "SVFOP_CURRENT_TIMESTAMP"}} if "current_timestamp" not in self.places:
                return self._compile_call("now", [])
            case {"FuncCall": {"funcname": [{"String": {"sval": name}}]} as call} if call.keys() <= PLAIN_CALL:
                return self._compile_call(name, [*map(self.compile, call.get("args", ()))])
        raise UnsupportedByPlan

    def _compile_cast(self, given: TypedExpression, name: Tree) -> TypedExpression:
        kind, sizes = self._resolve_type(name), [self.compile_as(one, "INTEGER") for one in name.get("typmods", ())]
        value = self.compile_conversion(given._replace(kind=UNKNOWN) if given.kind == TEXT else given, kind)
        fitted = _null_propagating_binary(_fit_to_sizes, value, lambda frame: [size(frame) for size in sizes])
        return TypedExpression(kind, fitted if sizes else value)

    def _compile_case(self, case: Tree) -> TypedExpression:
        """A CASE that maps the values of one column to constants, as in a bulk update, becomes a dictionary."""
        branches, constants = [one["CaseWhen"] for one in case["args"]], self.without_row()
        tests = [one["expr"].get("A_Expr", {}) for one in branches]
        if "arg" in case or any(one.get("kind") != "AEXPR_OP" or name_parts(one["name"]) != ["="] for one in tests):
            raise UnsupportedByPlan
        tested = self.compile(tests[0].get("lexpr", {}))
        places = {self.column_position(one.get("lexpr", {})) for one in tests}
        if len(places) > 1 or None in places:
            raise UnsupportedByPlan
        keys = [constants.compile_as(one["rexpr"], tested.kind, tested.column) for one in tests]
        results = [constants.compile(one["result"]) for one in branches]
        results.append(self.compile(case.get("defresult", DEFAULT.node)))
        kind = TEXT if (kind := _common_base(one.kind for one in results)) == UNKNOWN else kind
        *values, otherwise = (self.compile_conversion(one, kind) for one in results)

        def compute(frame: EvaluationInputs) -> Any:
            if compute not in frame.cases:
                for value in values:  # an invalid constant is an error even if no row takes it
                    value(frame)
                pairs = zip(keys[::-1], values[::-1], strict=True)
                frame.cases[compute] = {key(frame): value for key, value in pairs} | {None: otherwise}
            return frame.cases[compute].get(tested.compute(frame), otherwise)(frame)

        return TypedExpression(kind, compute, None, kind == DECIMAL and all(one.is_literal for one in results))

    def compile_as(self, node: Tree, kind: str, column: Column | None = None) -> Compute:
        return self.compile_conversion(self.compile(node), kind, column)

    def compile_elements(self, array: Tree, kind: str, column: Column | None) -> Compute:
        """The values of a list of IN, or of an array of ANY, in a column's type."""
        match array:
            case {"List": {"items": items}} | {"A_ArrayExpr": {"elements": items}} if len(items) <= PLANNED_KEYS_MAX:
                values = [self.compile_as(one, kind, column) for one in items]
                if len(values) == 1:
                    only = values[0]
                    return lambda frame: [only(frame)]
                return lambda frame: [value(frame) for value in values]
            case {"TypeCast": {"arg": inner, "typeName": {"arrayBounds": [_], "names": names} as name}} if (
                "typmods" not in name
            ):
                if (own := self._resolve_type({"names": names})) == kind or {own, kind} <= {*INTEGERS}:
                    return self.compile_elements(inner, own, column if own == kind else None)
            case _ if self.dialect.postgres and kind in READERS and (text := self.compile(array)).kind == UNKNOWN:
                read = scalars.parser_for_column(column) if column else READERS[kind]
                return lambda frame: [read(one) for one in _array_texts(text.compute(frame)) if one is not None]
        raise UnsupportedByPlan

    def compile_condition(self, node: Tree) -> Compute:
        return self.compile_as(node, BOOLEAN)

    def compile_conversion(self, given: TypedExpression, kind: str, column: Column | None = None) -> Compute:
        """Compiles a lossless conversion to a type, which may be that of `column`."""
        if given.kind == kind or (given.kind in INTEGERS and kind in INTEGERS[INTEGERS.index(given.kind) :]):
            return given.compute
        if given.kind == UNKNOWN and column is not None:
            return _null_propagating_unary(
                partial(_check_enum_label, column) if column.labels else scalars.parser_for_column(column),
                given.compute,
            )
        if given.kind == UNKNOWN and kind in READERS:
            return _null_propagating_unary(READERS[kind], given.compute)
        if (given.kind, kind, self.dialect.postgres) == (UNKNOWN, JSONB, True):
            return _null_propagating_unary(scalars.read_jsonb, given.compute)
        if given.kind in INTEGERS and kind in INTEGERS:
            return _null_propagating_unary(partial(scalars.check_number_range, kind), given.compute)
        if given.kind in INTEGERS and kind in (DECIMAL, DOUBLE):
            return _null_propagating_unary(Decimal if kind == DECIMAL else float, given.compute)
        if (given.kind, kind) == (DECIMAL, DOUBLE) and given.is_literal:
            return _null_propagating_unary(_as_float, given.compute)
        raise UnsupportedByPlan

    def convert_to_common_type(self, left: TypedExpression, right: TypedExpression) -> tuple[str, Compute, Compute]:
        """Converts two operands to their common type. As in duckdb, an integer literal takes the other integer's
        type."""
        typed = [one for one in (left, right) if one.kind != UNKNOWN]
        if not typed or (len(typed) == 1 and typed[0].kind == DECIMAL and typed[0].column is None):
            raise UnsupportedByPlan
        if all(one.kind in INTEGERS for one in typed):
            typed = [one for one in typed if not one.is_literal] or typed
        kind = _common_base(one.kind for one in typed)
        convert = self.compile_conversion
        return kind, convert(left, kind, right.column), convert(right, kind, left.column)

    def _compile_comparison(self, sign: str, left: TypedExpression, right: Tree) -> Compute:
        kind, first, second = self.convert_to_common_type(left, self.compile(right))
        if kind not in READERS and (kind == JSONB or sign not in ("=", "<>")):
            raise UnsupportedByPlan
        return _null_propagating_binary(COMPARISONS[sign], first, second)

    def _compile_row_comparison(self, sign: str, pairs: list[tuple[Tree, Tree]]) -> TypedExpression:
        """The first pair that is unequal or has a NULL decides."""
        if not self.dialect.postgres:
            raise UnsupportedByPlan
        tests = [
            [self._compile_comparison(one, self.compile(left), right) for one in ("=", sign)] for left, right in pairs
        ]

        def compute(frame: EvaluationInputs) -> Any:
            found = [(equals(frame), holds(frame)) for equals, holds in tests]
            return next((holds for equals, holds in found if not equals), found[-1][1])

        return TypedExpression(BOOLEAN, compute)

    def compile_pattern(self, node: Tree) -> Compute:
        """The right side of LIKE, as a LikePattern."""
        return _null_propagating_unary(partial(parse_like_pattern, self.dialect.postgres), self.compile_as(node, TEXT))

    def _compile_operator(self, form: str, sign: str, left: TypedExpression, right: Tree) -> TypedExpression:
        match form, right:
            case "AEXPR_IN", {"List": {"items": items}}:
                return compile_and_or(sign == "=", [self._compile_comparison(sign, left, item) for item in items])
            case "AEXPR_BETWEEN", {"List": {"items": [low, high]}}:
                return compile_and_or(
                    False, [self._compile_comparison(">=", left, low), self._compile_comparison("<=", left, high)]
                )
            case "AEXPR_LIKE", _ if sign == "~~" and left.kind == TEXT:
                return TypedExpression(
                    BOOLEAN, _null_propagating_binary(LikePattern.matches, self.compile_pattern(right), left.compute)
                )
            case "AEXPR_OP", _ if sign in COMPARISONS:
                return TypedExpression(BOOLEAN, self._compile_comparison(sign, left, right))
            case "AEXPR_OP", _ if sign not in ARITHMETIC:
                return self._compile_call(sign, [left, self.compile(right)])
            case "AEXPR_OP", _:
                other = self.compile(right)
                kind, first, second = self.convert_to_common_type(left, other)
                exact = (*INTEGERS, DECIMAL) if self.dialect.postgres else INTEGERS
                if kind in (exact if UNKNOWN in (left.kind, other.kind) else NUMBERS):
                    result = _null_propagating_binary(ARITHMETIC[sign][kind == DECIMAL], first, second)
                    return TypedExpression(
                        kind, _null_propagating_unary(partial(scalars.check_number_range, kind), result)
                    )
        raise UnsupportedByPlan

    def _compile_call(self, name: str, arguments: list[TypedExpression]) -> TypedExpression:
        found = resolve(name, tuple(SqlType(one.kind) for one in arguments))
        if not found or not (function := CALLS.get((name, *found[1]))):
            raise UnsupportedByPlan
        operands = [*map(self.compile_conversion, arguments, (FAMILY_TYPES[family].base for family in found[1]))]

        def compute(frame: EvaluationInputs) -> Any:
            values = [one(frame) for one in operands]
            return None if None in values else function(frame, *values)

        return TypedExpression(found[0].result.base, compute)

    def compile_assignment(self, node: Tree, target: Column) -> Compute:
        """The text that a column is given, which storing.py then checks and spells in the standard way."""
        wanted = scalars.base_type_name(target)
        match node:
            case {"A_Const": fields}:
                return self._compile_literal(fields)[1]
            case {"TypeCast": {"arg": inner, "typeName": name}} if wanted not in READERS or wanted == DOUBLE:
                while "TypeCast" in inner and self._resolve_type(inner["TypeCast"]["typeName"]) == wanted:
                    inner = inner["TypeCast"]["arg"]
                if self._resolve_type(name) == wanted and (text := self.compile(inner)).kind == UNKNOWN:
                    return text.compute
            case {"ColumnRef": _}:
                column, stored = self.stored_text(node)
                is_checked = self.table.is_owned or self.column_position(node) is None
                if is_checked and (column.type, column.unit) == (target.type, target.unit):
                    return stored
        kind, compute, _, _ = self.compile(node)
        if kind in (UNKNOWN, TEXT):
            return compute
        if (kind, wanted, self.dialect.zone) == (ZONED, "TIMESTAMP", "UTC"):
            return _null_propagating_unary(lambda time: scalars.format_value(time.replace(tzinfo=None)), compute)
        if kind == wanted or (kind in INTEGERS and wanted in (*NUMBERS, TEXT)):
            return _null_propagating_unary(scalars.format_value, compute)
        raise UnsupportedByPlan


def column_reference(name: str) -> Tree:
    return {"ColumnRef": {"fields": [{"String": {"sval": name}}]}}


def row_equalities(node: Tree) -> list[Tree]:
    """The condition for each row of `(a, b) IN (…)` or `(a, b) = (…)`; none for another expression."""
    match node.get("A_Expr"):
        case {"kind": "AEXPR_IN" | "AEXPR_OP", "name": name, "lexpr": {"RowExpr": {"args": left}}, "rexpr": right}:
            rows = [item.get("RowExpr", {}).get("args", ()) for item in right.get("List", {}).get("items", [right])]
            if name_parts(name) == ["="] and {*map(len, rows)} == {len(left)}:
                return [
                    all_of([comparison(own, "=", other) for own, other in zip(left, row, strict=True)]) for row in rows
                ]
    return []


def all_of(terms: list[Tree]) -> Tree:
    return {"BoolExpr": {"boolop": "AND_EXPR", "args": terms}}


def comparison(left: Tree, sign: str, right: Tree, form: str = "AEXPR_OP") -> Tree:
    return {"A_Expr": {"kind": form, "name": [{"String": {"sval": sign}}], "lexpr": left, "rexpr": right}}


def row_comparison(node: Tree) -> tuple[str, list[tuple[Tree, Tree]]]:
    """The sign and the pairs of `(a, b) < (x, y)` and its kin. Raises UnsupportedByPlan."""
    match node["A_Expr"]:
        case {
            "kind": "AEXPR_OP",
            "name": name,
            "lexpr": {"RowExpr": {"args": left}},
            "rexpr": {"RowExpr": {"args": right}},
        }:
            if (sign := ".".join(name_parts(name))) in ("<", "<=", ">", ">=") and len(left) == len(right):
                return sign, [*zip(left, right, strict=True)]
    raise UnsupportedByPlan


def _fit_to_sizes(value: str | Decimal, sizes: list[int]) -> str | Decimal:
    """A cast to varchar(n) or to numeric(precision, scale)."""
    match value, sizes:
        case str(text), [int(length)] if length > 0:
            return text[:length]
        case Decimal() as number, [int(digits), int(scale)] if 0 <= scale < digits <= DIGITS_MAX:
            if (rounded := number.quantize(Decimal(1).scaleb(-scale), ROUND_HALF_UP, WIDE)).adjusted() < digits - scale:
                return rounded
    raise UnsupportedByPlan


def _array_texts(text: str | None) -> list[Any]:
    if text and PLAIN_LIST.fullmatch(text):
        return text[2:-2].split("', '")
    try:
        return [] if text is None else parse_array(text)
    except ValueError:
        raise UnsupportedByPlan from None


def _compile_is_test(test: str, compute: Compute) -> TypedExpression:
    wanted, is_negated = TESTS[test.rpartition("_")[2]], "NOT" in test
    return TypedExpression(BOOLEAN, lambda frame: (compute(frame) is wanted) != is_negated)


def _as_float(number: Decimal) -> float:
    if len(number.as_tuple().digits) > 15:  # duckdb may round twice
        raise UnsupportedByPlan
    return float(number)
