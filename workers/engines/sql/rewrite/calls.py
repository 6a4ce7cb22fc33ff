"""Gives calls, casts and literals PostgreSQL's meaning, as signature_table.py says. Pure."""

from __future__ import annotations

import itertools
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.duckdb_text import ROUNDED_TYPES
from workers.engines.sql.parse.postgres import walk_nodes
from workers.engines.sql.parse.scanner import quote_literal, tokens
from workers.engines.sql.parse.stored_expressions import VOLATILE
from workers.engines.sql.parse.syntax_tree import (
    Node,
    cast_node,
    column_ref_node,
    constant_text,
    fill_template,
    function_call_node,
    integer_node,
    is_constant,
    renamed_call,
    replace_node,
    string_constant_value,
    string_node,
)
from workers.engines.sql.rewrite import numeric_semantics
from workers.engines.sql.rewrite.binder import BOUND, Binder, cast_to, enum_type, field_of
from workers.engines.sql.rewrite.functions import array_as_list, text_operation_node, to_number_template
from workers.engines.sql.rewrite.json_semantics import JsonBuilder, json_operation_node, to_json
from workers.engines.sql.rewrite.numeric_semantics import decimal_size_of_text, decimal_size_of_type, wide_common_type
from workers.engines.sql.rewrite.ordering import is_enum
from workers.engines.sql.rewrite.signatures import FAMILY_TYPES, PATTERNS, UNKNOWN, Signature, families_of, resolve
from workers.engines.sql.schema.column_types import CHAR, INET
from workers.engines.sql.schema.table import DIGITS_MAX, NUMERIC_SCALE
from workers.engines.sql.values.assignment import QUOTED_INTEGER
from workers.engines.sql.values.parameters import is_array_literal
from workers.engines.sql.values.types import type_named
from workers.engines.sql.values.zones import ABBREVIATIONS, zone_in_expression

LIKE = {"~~": "like_escape", "!~~": "not_like_escape", "~~*": "ilike_escape", "!~~*": "not_ilike_escape"}
# Times that duckdb misreads: the year is not first, or they have AM or PM.
MISREAD = re.compile(r"^\s*\d\d?[-/ ]\d\d?[-/ ]\d|\d ?[AP]M\b", re.IGNORECASE)
ABBREVIATED = re.compile(rf" ({'|'.join(ABBREVIATIONS)})$", re.IGNORECASE)
CHECKED_TIME = f"""CASE WHEN regexp_matches(x, '{MISREAD.pattern}|{ABBREVIATED.pattern}', 'i')
    THEN error('SQLSTATE 22007: unsupported date or time format: "' || left(x, 64) || '"') ELSE x END"""
ROW_TEXT = "CASE WHEN x IS NOT NULL THEN '(' || array_to_string([field_text(one) FOR one IN y], ',') || ')' END"
SPACED_OFFSET = re.compile(r"(:\d\d(?:\.\d+)?) ([+-]\d\d(?::?\d\d)?)$")
MISREAD_KEY = re.compile(r"|\*|/.*|\$[^.\[].*", re.DOTALL)  # duckdb takes '', '/a' and '$ref' for paths
FRACTIONS = dict.fromkeys(("s", "sec", "secs", "second", "seconds"), "0.000001")  # of a microsecond
FRACTIONS |= dict.fromkeys(("ms", "msec", "msecs", "millisecond", "milliseconds"), "0.001")
# duckdb drops the spaces of a member, and passes its fractions through floats.
INEXACT = r"regexp_matches(x::VARCHAR, '[ \[]-?(\d+\.\d*0\b|[\d.]{17}|0\.0000)')"
JSONB_MEMBER = f"""CASE WHEN {INEXACT} AND json_extract(x, y) IS NOT NULL
    THEN json_operation('#>', [x::VARCHAR, to_json([y::VARCHAR])::VARCHAR]) ELSE json_extract(x, y)::VARCHAR END"""
JSONB_MEMBER_TEXT = f"""CASE WHEN json_type(json_extract(x, y))
    IN ('OBJECT', 'ARRAY', CASE WHEN {INEXACT} THEN 'DOUBLE' END)
    THEN json_operation('#>>', [x::VARCHAR, to_json([y::VARCHAR])::VARCHAR]) ELSE native END"""
COPIED_NODES_MAX = 100  # a larger argument is not repeated, or nested calls would grow exponentially


def _must_run_once(value: Node) -> bool:
    names = [one.get("function_name", "") for one in itertools.islice(walk_nodes(value), COPIED_NODES_MAX)]
    return len(names) == COPIED_NODES_MAX or any(part in " ".join(names).lower() for part in (*VOLATILE, "unnest"))


def expand(template: str, arguments: Sequence[Node], call: Node | None = None) -> Node:
    """Fills in an implementation. A lambda binds the arguments if one of them may not be repeated."""
    values, words = dict(zip("xyzuvw", arguments, strict=False)), re.findall(r"\w+", template)
    repeated = [one for name, one in values.items() if words.count(name) + words.count("native") > 1]
    binds = any(map(_must_run_once, repeated))
    bound = {name: one for name, one in values.items() if binds and not is_constant(one)}
    values |= {name: fill_template(f"given['{name}']") for name in bound}
    native = (call or {}) | {"arguments": function_call_node("", *values.values())["arguments"]}
    body, fields = fill_template(template, native=native, **values), ", ".join(f"'{one}': {one}" for one in bound)
    if not bound:
        return body
    return fill_template(f"list_transform([{{{fields}}}], lambda given: body)[1]", body=body, **bound)


class CallRewriter:
    """Rewrites the expressions of one statement whose operands are bound. Methods raise SqlError."""

    def __init__(self, binder: Binder, enums: Mapping[str, Sequence[str]]) -> None:
        self._binder, self._type_of, self._enums = binder, binder.type_of, enums
        self.parameter_types = dict[int, str]()  # what their contexts expect

    def read_literal(self, node: Node, kind: str) -> None:
        """Reads a string as a value of a type, wherever duckdb would read it as another value or refuse it."""
        if "parameter" in node and kind not in ("", UNKNOWN):
            self.parameter_types.setdefault(node["parameter"], kind)
        for element in node["children"] if node["type"] == "ARRAY_CONSTRUCTOR" and kind.endswith("[]") else ():
            self.read_literal(element, kind[:-2] if "parameter" in element else "")
        if (text := string_constant_value(node)) is None:
            return
        match family := families_of(kind)[0]:
            case "int":
                if not QUOTED_INTEGER.fullmatch(text):
                    raise SqlError("22P02", f'invalid input syntax for type integer: "{text[:64]}"')
            case "numeric":
                replace_node(node, cast_node(string_node(text), "DECIMAL", *decimal_size_of_text(text)))
            case "date" | "time" | "timestamp" | "timestamptz":
                if MISREAD.search(text):
                    message = f'unsupported date or time format: "{text[:64]}"'
                    raise SqlError("22007", message, "write 2026-03-01 22:00:00")
                text = ABBREVIATED.sub(lambda name: f" {zone_in_expression(name[1])}", text)
                replace_node(node, string_node(SPACED_OFFSET.sub(r"\1\2", text)))
            case "interval":
                with suppress(SqlError):  # duckdb has further units
                    replace_node(node, text_operation_node(family, node))
            case "bool" | "uuid" | "jsonb" | "inet":
                replace_node(node, cast_to(text_operation_node(family, node), kind))
            case "bytea":
                replace_node(node, function_call_node("from_hex", text_operation_node(family, node)) | {BOUND: kind})
            case "array" if is_array_literal(text):
                kind = f"DECIMAL{decimal_size_of_text(text)}[]".replace(" ", "") if kind.startswith("DECIMAL") else kind
                replace_node(node, cast_to(cast_to(string_node(array_as_list(text, kind[:-2])), "VARCHAR[]"), kind))
            case "text" if kind.startswith(CHAR):
                replace_node(node, string_node(text.rstrip(" ")))
            case "text" if is_enum(kind) and quote_literal(text) not in (one.text for one in tokens(kind)):
                raise SqlError("22P02", f'invalid input value for enum: "{text[:64]}"')

    def read_literals(self, values: Sequence[Node]) -> str:
        """Gives strings the type of the values beside them, and returns it."""
        kind = self._binder.common_type(map(self._type_of, values))
        for one in values:
            self.read_literal(one, kind)
        return kind

    def unify(self, values: Sequence[Node]) -> str:
        """Gives values one type, in which numerics keep their places and enums their order."""
        kind = self.read_literals(values)
        if wanted := kind if is_enum(kind) else wide_common_type(map(self._type_of, values)):
            for one in values:
                replace_node(one, cast_to(one, wanted))
        return self._binder.common_type(map(self._type_of, values))

    def widen_beside_reals(self, values: Sequence[Node]) -> bool:
        """Has a real and an exact number compared as doubles, and returns whether there is such a pair."""
        kinds = [*map(self._type_of, values)]
        is_mixed = "FLOAT" in kinds and any(map(decimal_size_of_type, kinds))
        for one, kind in zip(values, kinds, strict=True):
            if is_mixed and kind != "FLOAT":
                replace_node(one, cast_to(one, "FLOAT" if kind == UNKNOWN else "DOUBLE"))
        return is_mixed

    def _before_cast(self, value: Node, kind: str) -> Node:
        """What duckdb must cast in place of the value."""
        self.read_literal(value, kind)
        own = self._type_of(value)
        found = own not in ("", UNKNOWN, kind) and resolve(f"::{families_of(kind)[0]}", (own,))
        return self._implement(found[0], value, [value]) if found and found[0].implementation else value

    def rewrite_cast(self, node: Node) -> Node:
        value, target = node["child"], node["type_expr"]
        element = target["children"][0] if target.get("type_name") == "list" else target
        name, own = element.get("type_name", "").lower(), self._type_of(value)
        if name in ("decimal", "numeric") and not element["children"]:
            exact = decimal_size_of_type(own.removesuffix("[]"))
            sizes = DIGITS_MAX, exact.scale if exact else NUMERIC_SCALE
            sizes = decimal_size_of_text(value["literal"]["text"]) if "literal" in value else sizes
            element["children"] = [*map(integer_node, sizes)]
        if name in ROUNDED_TYPES and element is target and target["children"]:
            return function_call_node("round_time", self.rewrite_cast(cast_node(value, name)), *target["children"])
        if name == "inet":
            return self._cast_to_inet(value, INET + "[]" * (element is not target))
        if name in self._enums:
            node = cast_to(value, enum_type(self._enums[name]) + "[]" * (element is not target))
        if (kind := self._type_of(node)).startswith("DECIMAL") and own == UNKNOWN and element is target:
            return node  # the cast may round a string of any length
        node = node | {"child": value if node["try_cast"] else self._before_cast(value, kind)}
        if name == "varchar" and element is target and target["children"]:
            return function_call_node("left", node, target["children"][0]) | {BOUND: kind}
        return node

    def _cast_to_inet(self, value: Node, kind: str) -> Node:
        """duckdb holds an address as its canonical text."""
        value = cast_to(self._before_cast(value, kind), kind)
        if kind == INET:
            return cast_to(text_operation_node("inet", value), kind)
        return expand("list_transform(x, lambda one: text_operation('inet', [one]))", [value]) | {BOUND: kind}

    def rewrite_call(self, node: Node, name: str, arguments: list[Node]) -> Node:
        kinds, found = tuple(map(self._type_of, arguments)), None
        known = next((kind for kind in kinds if kind != UNKNOWN), UNKNOWN)
        # Beside an operator, a string is first tried as the other operand's type. Clients subtract intervals, though.
        is_offset = name == "-" and "parameter" in arguments[-1] and known.startswith(("DATE", "TIME"))
        if node.get("is_operator") and UNKNOWN in kinds and not is_offset and known != "VARCHAR":
            found = resolve(name, (known,) * len(kinds))
        if not (found := found or resolve(name, kinds)) or any(one["name"] for one in node.get("arguments", ())):
            return node
        signature, families = found
        flags = [one for one, family in zip(arguments, families, strict=True) if family == "flags"]
        for one, family in zip(arguments, families, strict=True):
            if family in PATTERNS:
                replace_node(one, text_operation_node(family, dict(one), *flags * (family == "regex")))
            elif family not in ("any", "same", "flags"):
                replace_node(one, self.convert(dict(one), family, known))
        if "same" in families and INET in kinds:
            raise SqlError("0A000", f"{name}(inet) is not supported", "use ORDER BY")
        if "same" in families:
            return node | {BOUND: "VARCHAR" if (kind := self.unify(arguments)) == UNKNOWN else kind}
        return self._implement(signature, node, arguments)

    def convert(self, value: Node, family: str, beside: str = "") -> Node:
        """A value as an argument of a family. `beside` is the type of another argument."""
        kind = self._type_of(value)
        if family in ("printed", "output"):
            if (family, kind) == ("output", "BOOLEAN"):
                return expand("left(x::VARCHAR, 1)", [value]) | {BOUND: "VARCHAR"}
            if (family, kind) == ("output", INET):
                return cast_to(value, "VARCHAR")
            return value if kind in (UNKNOWN, "VARCHAR") else cast_to(self._before_cast(value, "VARCHAR"), "VARCHAR")
        if family == "texts" and kind not in (UNKNOWN, "VARCHAR[]"):
            text = self.convert(column_ref_node("element") | {BOUND: kind.rpartition("[")[0]}, "output")
            return fill_template("list_transform(x, lambda element: y)", x=value, y=text) | {BOUND: "VARCHAR[]"}
        wanted = beside if family in families_of(beside) and family != "text" else FAMILY_TYPES.get(family, "")
        if kind != UNKNOWN:
            is_exact = family == "element" or family in families_of(kind)
            return (
                value if is_exact else cast_to(value, "DECIMAL(38,0)" if family == "numeric" else FAMILY_TYPES[family])
            )
        if not wanted and beside not in ("", UNKNOWN):
            wanted = f"{beside}[]" if family == "array" else beside.removesuffix("[]")
        self.read_literal(value, wanted)
        return value if wanted in ("", "VARCHAR") or self._type_of(value) != UNKNOWN else cast_to(value, wanted)

    def _implement(self, signature: Signature, node: Node, arguments: list[Node]) -> Node:
        name, _, kind, implementation = signature
        match implementation.split(" ", 1):
            case ["@refused", advice]:
                if all(given := [*map(self._type_of, arguments)]):
                    raise SqlError("0A000", f"{name}({', '.join(given).lower()}) is not supported", advice)
            case ["@python", operation]:
                node = text_operation_node(operation, *arguments)
            case ["@json", operation]:
                pairs = zip(arguments, signature.parameters, strict=False)
                node = json_operation_node(operation, *(one if "json" in own else to_json(one) for one, own in pairs))
                kind = "JSON" if (kind, self._type_of(arguments[0])) == ("JSONB", "JSON") else kind
            case [rule] if rule.startswith("@"):
                found = self._apply_rule(rule[1:], name, node, arguments)
                node = expand(found, arguments, node) if isinstance(found, str) else found
            case _ if implementation:
                node = expand(implementation, arguments, node)
        return node if not kind else cast_to(node, kind) if implementation else node | {BOUND: kind}

    def _apply_rule(self, rule: str, name: str, node: Node, arguments: list[Node]) -> Node | str:
        """The replacement or the implementation of a call that depends on constants or on exact types."""
        kinds, texts = [*map(self._type_of, arguments)], [*map(constant_text, arguments)]
        match rule:
            case "arithmetic" | "average" | "round":
                return numeric_semantics.rewrite_call(node, name, arguments, kinds)
            case "interval_sum":  # duckdb has no such aggregate
                template = "list_reduce(nullif(list_filter(x, lambda a: a IS NOT NULL), []), lambda a, b: a + b)"
                template = template if name == "sum" else f"divide_interval({template}, y)"
                return fill_template(template, x=renamed_call(node, "list"), y=renamed_call(node, "count"))
            case "default":
                replace_node(arguments[0], cast_to(arguments[0], self.unify(arguments[::2]).replace(UNKNOWN, "TEXT")))
            case "time_text":
                return CHECKED_TIME
            case "row_text":
                row, fields = arguments[0], enumerate(self._binder.fields(kinds[0]))
                shown = (self.convert(field_of(row, at) | {BOUND: own}, "output") for at, (_, own) in fields)
                return fill_template(ROW_TEXT, x=row, y=function_call_node("list_value", *shown))
            case "to_number":
                return to_number_template(texts[1])
            case "percentile":  # duckdb would keep the precision of the values
                order = (node["arguments"][:-1] or node.get("order_bys", {}).get("orders") or node["arguments"])[0]
                if self._type_of(order["expression"]).startswith(("DECIMAL", "FLOAT")):
                    order["expression"] = cast_to(order["expression"], "DOUBLE")
            case "like" if texts[1] is None or "\\" in texts[1]:
                return rf"{LIKE[name]}(x, y, '\')"
            case "first_match":
                if texts[1] is None and not is_constant(arguments[1]):
                    raise SqlError("0A000", "the pattern of substring must be a constant")
                has_group = "(" in re.findall(r"\\.|\[[^\]]*\]|\(\??", texts[1] or "")
                return f"CASE WHEN regexp_matches(x, y) THEN regexp_extract(x, y, {has_group:d}) END"
            case "format" if "%" in (texts[0] or "%") or "{" not in (texts[0] or ""):  # duckdb's own has {}
                values = function_call_node("list_value", *(self.convert(one, "output") for one in arguments[1:]))
                return text_operation_node("format", arguments[0], to_json(values))
            case "extract":
                part = (texts[0] or "epoch").lower()
                value = f"date_part(x, y)::DECIMAL({'24, 6' if part in ('epoch', 'julian') else '18, 0'})"
                value = f"date_part('us', y)::INTEGER * {FRACTIONS[part]}" if part in FRACTIONS else value
                return value if name == "extract" else f"({value if part in FRACTIONS else 'native'})::DOUBLE"
            case "date_trunc":  # a century begins with its year 1
                shift = " + INTERVAL '{}1 year'" * (texts[0] or "").lower().startswith(("cent", "millen"))
                local = "timezone(z, {})" if arguments[2:] else "{}"
                return local.format(f"date_trunc(x, {local.format('y')}{shift.format('-')}){shift.format('')}")
            case "position" | "separator":
                replace_node(arguments[1], expand("at_least(y, 1)" if rule == "position" else "concat(y)", arguments))
            case "array_text" | "cardinality" if kinds[0].endswith("][]"):
                raise SqlError("0A000", f"{name} of an array of arrays is not supported")
            case "array_text":
                return function_call_node("texts_text", self.convert(arguments[0], "texts"))
            case "cardinality":
                return "len(x)"
            case "array_length" if not kinds[0].endswith("][]"):
                return "CASE y WHEN 1 THEN nullif(len(x), 0) END"
            case "member" if "INT" in kinds[1] or not MISREAD_KEY.fullmatch(texts[1] or ""):
                if kinds[0] != "JSONB" or (texts[1] or "").startswith("$"):
                    return "json_extract(x, y)" if name == "->" else node
                template, kind = (JSONB_MEMBER, "JSONB") if name == "->" else (JSONB_MEMBER_TEXT, "VARCHAR")
                return cast_to(expand(template, arguments, node), kind)
            case "member" | "path" if not (name.startswith("json_") and (texts[1] or "").startswith(("$", "/"))):
                path, as_text = to_json(function_call_node("list_value", *arguments[1:])), name.endswith((">>", "text"))
                found = json_operation_node("#>>" if as_text else "#>", arguments[0], path)
                return found if as_text else cast_to(found, "JSONB" if kinds[0] == "JSONB" else "JSON")
            case "build_json":
                for key in arguments[::2] if name.endswith("build_object") else ():
                    replace_node(key, self.convert(dict(key), "printed"))
                return JsonBuilder(self._binder).build(node, name, arguments)
            case "type_name" if known := type_named(kinds[0].removesuffix("[]")):
                return string_node(known.title + "[]" * kinds[0].endswith("[]"))
        return node
