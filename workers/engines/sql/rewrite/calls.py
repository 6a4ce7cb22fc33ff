"""Gives calls, casts and literals PostgreSQL's meaning, as signature_table.py says. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.duckdb_text import ROUNDED_TYPES
from workers.engines.sql.parse.syntax_tree import (
    Node,
    arguments_of,
    cast_node,
    column_ref_node,
    convert_constant,
    fill_template,
    find_expressions,
    function_call_node,
    inspect_constant,
    integer_node,
    is_string_constant,
    rename_type,
    renamed_call,
    replace_node,
    string_node,
)
from workers.engines.sql.rewrite.binder import BOUND, TYPE_TITLE, Binder, cast_to
from workers.engines.sql.rewrite.bound_call import Call, JsonPath, expand
from workers.engines.sql.rewrite.functions import TEXT_OPERATIONS, text_operation_node
from workers.engines.sql.rewrite.json_semantics import json_operation_node, to_json
from workers.engines.sql.rewrite.literals import read_string
from workers.engines.sql.rewrite.numeric_semantics import (
    AS_FLOAT,
    ROUNDABLE,
    allow_further_places,
    decimal_size_of_text,
    decimal_size_of_type,
    exact_power,
    plain_numeric_cast,
    wide_common_type,
)
from workers.engines.sql.rewrite.ordering import first_extreme
from workers.engines.sql.rewrite.padding import pad_mixed_value
from workers.engines.sql.rewrite.rules import RULES, search_by_pattern, search_for_longest
from workers.engines.sql.rewrite.signatures import (
    FAMILY_TYPES,
    PATTERNS,
    Resolved,
    Signature,
    families_of,
    is_unverified,
    resolve,
)
from workers.engines.sql.rewrite.sql_type import (
    BOOLEAN,
    BPCHAR,
    DOUBLE,
    INET,
    INTEGER,
    JSON,
    JSONB,
    REAL,
    TEXT,
    UNRESOLVED,
    UNTYPED,
    Family,
    SqlType,
    decimal_type,
    enum_type,
)
from workers.engines.sql.rewrite.time_texts import round_fraction
from workers.engines.sql.schema.table import DIGITS_MAX, NUMERIC_SCALE
from workers.engines.sql.values.types import VARCHAR, type_named

CHARS_MAX = 10 << 20  # of char(n), as in PostgreSQL
TRIMMED = "trimmed"  # the field that marks a cast to char(n), whose value lacks trailing spaces as a column's does
CLOCK_TYPES = (Family.TIME, Family.TIMESTAMP, Family.TIMESTAMPTZ)
BIT = SqlType("BIT")
CUT_TYPES = dict.fromkeys(("varchar", "bpchar", "char"), "left(x, {})") | {"name": "cut_name(x)"}
CUT_TYPES |= {"bit": "rpad(x::BIT::VARCHAR, {}, '0')", "varbit": "left(x::BIT::VARCHAR, {})"}
BITS_OF_INTEGER = "right(lpad(x::BIT::VARCHAR, 128 + {0}, (x < 0)::INTEGER::VARCHAR), {0})"
SHIFTS = {"<<": "CASE WHEN y < 0 THEN x >> -y ELSE x << y END", ">>": "CASE WHEN y < 0 THEN x << -y ELSE x >> y END"}
COMPARES_ELEMENTS = ("&&", "@>", "<@", "array_position")
POWERS = ("^", "pow", "power")
IGNORES_DIMENSIONS = ("&&", "@>", "<@", "array_to_string", "unnest")  # they see only the innermost elements
MATCHES = re.compile(r"!?~~.*|regexp_like|similar_to")
SEES_PADDING = re.compile(rf"{MATCHES.pattern}|octet_length|concat.*|format|to_jsonb?|jsonb?_build_.*")


def _cast_with_modifiers(text: Node, name: str, modifiers: list[str]) -> Node:
    """A cast to char(n), or to an interval with fields. Raises SqlError."""
    if name == "interval":
        return cast_to(text_operation_node("interval fields", text, *map(string_node, modifiers)), FAMILY_TYPES[name])
    if not (length := modifiers[0]).isdecimal() or not 0 < int(length) <= CHARS_MAX:
        raise SqlError("22023", f"the length of char must be between 1 and {CHARS_MAX}")
    value = fill_template("rtrim(left(x, y), ' ')", x=text, y=integer_node(int(length)))
    return value | {BOUND: SqlType(BPCHAR.base, length), TRIMMED: True}


def _title(kind: SqlType) -> str:
    known = type_named(kind.base)
    return (known.title if known else kind.base.lower() or "?") + kind.bounds


def _check_json(text: str) -> None:
    TEXT_OPERATIONS["json"](text)


class CallRewriter:
    """Rewrites the expressions of one statement whose operands are bound. Methods raise SqlError."""

    rules = RULES
    regex_operation = "posix regex"  # of TEXT_OPERATIONS

    def __init__(self, binder: Binder, enums: Mapping[str, Sequence[str]], now: Node) -> None:
        self.now = now
        self.unprintable: Sequence[str] = ()  # as in Dialect
        self.binder, self._type_of, self._enums = binder, binder.type_of, enums
        self.parameter_types = dict[int, SqlType]()  # what their contexts expect
        self.extractions = list[tuple[Node, JsonPath]]()
        self.has_groups = False
        self.has_grouped_cast = False  # a cast to numeric may be a key of GROUP BY, so all its uses must be alike
        self.zoned_locations = set[int]()  # where the text has strings that were read as timestamptz
        self.unverified = dict[str, None]()  # the operations that have duckdb's meaning for want of a line or a type
        self.lambda_depth = 0  # PostgreSQL has no lambdas, so nothing in them is unverified

    def note_unverified(self, name: str, kinds: Iterable[SqlType]) -> None:
        if not self.lambda_depth:
            self.unverified[f"{name}({', '.join(map(_title, kinds))})"] = None

    def _resolve(self, name: str, kinds: tuple[SqlType, ...]) -> Resolved | None:
        return resolve(name, kinds)

    def read_literal(self, node: Node, kind: SqlType) -> None:
        """Gives a string or a parameter the type that its context expects."""
        if "parameter" in node and kind.is_definite:
            self.parameter_types.setdefault(node["parameter"], kind)
        for element in node["children"] if node["type"] == "ARRAY_CONSTRUCTOR" and kind.dimensions else ():
            self.read_literal(element, kind.element if "parameter" in element else UNRESOLVED)
        if AS_FLOAT in node and kind.family is Family.FLOAT:  # a long numeric would be rounded twice
            replace_node(node, cast_to(string_node(node[AS_FLOAT]), kind))
        if is_string_constant(node):
            if kind.element.family is Family.TIMESTAMPTZ and "query_location" in node:
                self.zoned_locations.add(node["query_location"])
            replace_node(node, read_string(self._round_fraction(node) if kind.family in CLOCK_TYPES else node, kind))

    def _round_fraction(self, constant: Node) -> Node:
        return convert_constant(constant, round_fraction)

    def read_literals(self, values: Sequence[Node]) -> SqlType:
        """Gives strings the type of the values beside them, and returns it."""
        kind = self.binder.common_type(map(self._type_of, values))
        for one in values:
            self.read_literal(one, kind)
        return kind

    def read_alternative(self, node: Node, kind: SqlType) -> None:
        """Reads a string that may become a result. Beside char(n), its type remembers how it was written."""
        length = int(kind.modifiers or 0) if kind.is_padded and not kind.dimensions else 0
        written = None
        if length and is_string_constant(node) and self._type_of(node) == UNTYPED:
            written = inspect_constant(node, lambda text: None if len(text) == length else text)
        self.read_literal(node, kind)
        if written is not None:
            node[BOUND] = SqlType(kind.base, kind.modifiers, constants=(written,))

    def unify(self, values: Sequence[Node]) -> SqlType:
        """Gives values one type, in which numerics keep their places and enums their order."""
        kind = self.binder.common_type(map(self._type_of, values))
        for value in values:
            self.read_alternative(value, kind)
        if wanted := kind if kind.is_enum else wide_common_type(map(self._type_of, values)):
            for one in values:
                replace_node(one, cast_to(one, wanted))
        return self.binder.common_type(map(self._type_of, values))

    def widen_beside_reals(self, values: Sequence[Node]) -> bool:
        """Has a real and an exact number compared as doubles, and returns whether there is such a pair."""
        kinds = [*map(self._type_of, values)]
        is_mixed = REAL in kinds and any(map(decimal_size_of_type, kinds))
        for one, kind in zip(values, kinds, strict=True):
            if is_mixed and kind != REAL:
                replace_node(one, cast_to(one, REAL if kind == UNTYPED else DOUBLE))
        return is_mixed

    def check_printable(self, value: Node) -> None:
        """Takes a value that becomes a text."""
        if self.unprintable and (family := self._type_of(value).element.family) in self.unprintable:
            message = f"the session's output format of {family} is not supported, and a cast to text needs it"
            raise SqlError("0A000", message, "reset intervalstyle, bytea_output and extra_float_digits")

    def _before_cast(self, value: Node, kind: SqlType) -> Node:
        """What duckdb must cast in place of the value."""
        self.read_literal(value, kind)
        own = self._type_of(value)
        found = own.is_definite and own != kind and self._resolve(f"::{kind.family}", (own,))
        return self._implement(found[0], value, [value]) if found and found[0].implementation else value

    def rewrite_cast(self, node: Node) -> Node:
        value, target = node["child"], node["type_expr"]
        element = target["children"][0] if target.get("type_name") == "list" else target
        name, own = element.get("type_name", "").lower(), self._type_of(value)
        if not own and value.get("children") != []:  # ARRAY[] gets its type from the cast
            self.note_unverified(f"::{name}", [own])
        if is_string_constant(value) and not value.get("query_location_length"):  # as in timestamptz '…'
            value |= {field: node[field] for field in node.keys() & {"query_location"}}
        if cut := self._cast_with_length(node, name, element):
            return cut
        if name in ("decimal", "numeric") and element is target and not node["try_cast"]:
            if cast := self._cast_keeping_digits(value, target):
                return cast
            own = self._type_of(value)
        if name in ("decimal", "numeric") and not element["children"]:
            exact = decimal_size_of_type(own.element)
            sizes = DIGITS_MAX, exact.scale if exact else NUMERIC_SCALE
            if "literal" in value:
                sizes = inspect_constant(value, decimal_size_of_text) or decimal_size_of_text(value["literal"]["text"])
            element["children"] = [*map(integer_node, sizes)]
        if name in ROUNDED_TYPES and element is target and target["children"]:
            return function_call_node("round_time", self.rewrite_cast(cast_node(value, name)), *target["children"])
        if name in ("bpchar", "interval") and element is target and target["children"]:
            text = self.rewrite_cast(cast_node(value, "VARCHAR"))
            return _cast_with_modifiers(
                text, name, [str(one.get("literal", {}).get("text")) for one in target["children"]]
            )
        if name == "json" and element is target and own == UNTYPED and not node["try_cast"]:
            self._check_json_constant(value)
        if name == "inet":
            return self._cast_to_inet(value, INET if element is target else INET.array)
        if name in self._enums:
            enum = enum_type(self._enums[name])
            node = cast_to(value, enum if element is target else enum.array)
        if 0 < (kind := self._type_of(node)).dimensions < own.dimensions:  # any array type takes any dimensions
            node = cast_to(value, SqlType(kind.base, kind.modifiers, own.bounds))
        if (kind := self._type_of(node)).family is Family.NUMERIC and own == UNTYPED:
            return node  # the cast may round a string of any length
        if name in ("text", "varchar") and element is target:
            value = self._without_padding(value)
        node = node | {"child": value if node["try_cast"] else self._before_cast(value, kind)}
        if name == "varchar" and element is target and target["children"]:
            node = function_call_node("left", node, target["children"][0]) | {BOUND: kind}
        return node | {TYPE_TITLE: VARCHAR.title} if name == "varchar" else node

    def _cast_with_length(self, cast: Node, name: str, element: Node) -> Node | None:
        """A cast to a bit string, to name, to "char" or to an array of texts, whose length duckdb would ignore."""
        value, is_array = cast["child"], element is not cast["type_expr"]
        declared_length = "".join(one.get("literal", {}).get("text", "") for one in element["children"])
        length = declared_length or ("1" if name in ("char", "name") else "")
        if name not in CUT_TYPES or not length.isdecimal():
            return None
        if not 0 < int(length) <= CHARS_MAX:
            raise SqlError("22023", f"the length of {name} must be between 1 and {CHARS_MAX}")
        if name in ("bit", "varbit"):
            template = BITS_OF_INTEGER if self._type_of(value).family is Family.INTEGER else CUT_TYPES[name]
            return cast_to(expand(template.format(length), [value]), BIT)
        if not is_array and name in ("varchar", "bpchar"):
            return None
        rename_type(element, "VARCHAR")
        whole, cut = self.rewrite_cast(cast), CUT_TYPES[name].format(length)
        if not is_array:
            return fill_template(cut, x=whole) | {BOUND: TEXT}
        for depth in range(self._type_of(whole).dimensions, 0, -1):
            cut = f"list_transform({'x' if depth > 1 else 'y'}, lambda x: {cut})"
        return fill_template(cut, y=whole) | {BOUND: self._type_of(whole)}

    def trim_elements(self, values: Sequence[Node]) -> None:
        """Takes the operands of a comparison. If one is an array of char(n), trailing spaces do not count."""
        if not any(kind.is_padded and kind.dimensions == 1 for kind in map(self._type_of, values)):
            return
        for value in values:
            if (kind := self._type_of(value)).dimensions == 1 and kind.element.family is Family.TEXT:
                trimmed = fill_template("list_transform(x, lambda one: rtrim(one, ' '))", x=dict(value))
                replace_node(value, trimmed | {BOUND: TEXT.array})
            elif kind.or_text.family is Family.TEXT:
                replace_node(value, fill_template("rtrim(x, ' ')", x=dict(value)) | {BOUND: TEXT})

    def _cast_keeping_digits(self, value: Node, numeric: Node) -> Node | None:
        """A cast to a numeric, if it needs more than duckdb's."""
        if not numeric["children"]:
            cast = plain_numeric_cast(value, self._type_of(value))
            if cast and self.has_grouped_cast:
                del cast[ROUNDABLE]
            return cast
        if sizes := self.binder.named_type(numeric).precision_and_scale:
            allow_further_places(value, sizes[1])
        return None

    def allow_places_in_comparison(self, operands: list[Node]) -> None:
        for operand in (operand for operand in operands if ROUNDABLE in operand):
            sizes = [decimal_size_of_type(self._type_of(other)) for other in operands if other is not operand]
            allow_further_places(operand, max(size.scale if size else NUMERIC_SCALE for size in sizes))

    def _power(self, arguments: list[Node]) -> Node | None:
        return exact_power(arguments, [*map(self._type_of, arguments)])

    def _check_json_constant(self, value: Node) -> None:
        inspect_constant(value, _check_json)

    def _without_padding(self, value: Node) -> Node:
        """A bpchar loses its trailing spaces when it becomes a text."""
        if self._type_of(value) != BPCHAR:
            return value
        return fill_template("rtrim(x, ' ')", x=dict(value)) | {BOUND: TEXT}

    def flatten(self, array: Node) -> None:
        while (kind := self._type_of(array)).dimensions > 1:
            replace_node(array, function_call_node("flatten", dict(array)) | {BOUND: kind.element})

    def _cast_to_inet(self, value: Node, kind: SqlType) -> Node:
        """duckdb holds an address as its canonical text."""
        value = cast_to(self._before_cast(value, kind), kind)
        if kind == INET:
            return cast_to(text_operation_node("inet", value), kind)
        return expand("list_transform(x, lambda one: text_operation('inet', [one]))", [value]) | {BOUND: kind}

    def rewrite_call(self, node: Node, name: str, arguments: list[Node]) -> Node:
        if name in POWERS and (power := self._power(arguments)):
            return power
        if name == "row" or SEES_PADDING.fullmatch(name):
            self.restore_spaces(arguments, pads=name != "row")
            self._pad([] if name == "row" else arguments[:1] if MATCHES.fullmatch(name) else arguments)
        for array in arguments if name in IGNORES_DIMENSIONS and (name != "unnest" or len(arguments) == 1) else ():
            self.flatten(array)
        kinds, found = tuple(map(self._type_of, arguments)), None
        known = next((kind for kind in kinds if kind != UNTYPED), UNTYPED)
        # Beside an operator, a string is first tried as the other operand's type. Clients subtract intervals, though.
        is_offset = name == "-" and "parameter" in arguments[-1] and known.is_date_or_time
        if node.get("is_operator") and UNTYPED in kinds and not is_offset and known != TEXT:
            found = self._resolve(name, (known,) * len(kinds))
        found = None if any(one["name"] for one in node.get("arguments", ())) else found or self._resolve(name, kinds)
        is_implied = name == "array_agg" and not node.get("query_location_length")  # by ARRAY(SELECT …)
        if not is_implied and is_unverified(name, kinds, bool(found)):
            self.note_unverified("/" if name == "//" else name, kinds)
        if not found:
            return self._shift_bits(node, name, arguments) if name in SHIFTS and kinds[0] == BIT else node
        signature, families = found
        flags = [one for one, family in zip(arguments, families, strict=True) if family == "flags"]
        for one, family in zip(arguments, families, strict=True):
            if family in ("text", "printed") and not SEES_PADDING.fullmatch(name):
                replace_node(one, dict(self._without_padding(one)))
            if family in PATTERNS:
                replace_node(one, self._translate(dict(one), family, flags))
            elif family not in ("any", "same", "flags"):
                replace_node(one, self.convert(dict(one), family, known))
        if name in COMPARES_ELEMENTS:
            self.trim_elements(arguments[:2])
        if "same" in families and INET in kinds:
            raise SqlError("0A000", f"{name}(inet) is not supported", "use ORDER BY")
        if "same" in families:
            kind = self.unify(arguments).or_text
            return (self._extreme(node, name, arguments, kind) or node) | {BOUND: kind}
        return self._implement(signature, node, arguments)

    def _shift_bits(self, node: Node, name: str, arguments: list[Node]) -> Node:
        return expand(SHIFTS[name], [arguments[0], cast_to(arguments[1], INTEGER)]) | {BOUND: BIT}

    def _extreme(self, node: Node, name: str, values: list[Node], kind: SqlType) -> Node | None:
        if kind == BPCHAR and name in ("min", "max") and len(values) == 1:
            keyed = function_call_node(name, values[0], fill_template("rtrim(x, ' ')", x=values[0]))
            return renamed_call(node, f"arg_{name}") | {"arguments": keyed["arguments"]}
        return first_extreme(name, values, kind)

    def _translate(self, pattern: Node, family: str, flags: list[Node]) -> Node:
        if family == "regex":
            return text_operation_node(self.regex_operation, pattern, *flags)
        return text_operation_node(family, pattern)

    def _pad(self, values: Sequence[Node]) -> None:
        """Gives values of char(n) the spaces that a column lacks."""
        for value, kind in zip(values, [*map(self._type_of, values)], strict=True):
            if kind.is_padded and kind.modifiers and kind.constants and not kind.dimensions:
                replace_node(value, pad_mixed_value(value, kind, self.has_groups) | {BOUND: BPCHAR})
            elif kind.is_padded and kind.modifiers and not kind.dimensions:
                replace_node(value, fill_template(f"rpad(x, {kind.modifiers}, ' ')", x=value) | {BOUND: BPCHAR})

    def restore_spaces(self, values: Sequence[Node], pads: bool) -> None:
        """Pads the casts to char(n) among some values. In an array or a row, which compare by bytes, a constant only
        gets its own spaces back."""
        for cast in (one for one in values if TRIMMED in one):
            if pads:
                replace_node(cast, fill_template(f"rpad(x, {cast[BOUND].modifiers}, ' ')", x=cast) | {BOUND: BPCHAR})
            elif not find_expressions(cast, "COLUMN_REF"):
                replace_node(cast, arguments_of(cast)[0] | {BOUND: BPCHAR})

    def convert(self, value: Node, family: str, beside: SqlType = UNRESOLVED) -> Node:
        """A value as an argument of a family. `beside` is the type of another argument."""
        if family == "float" and AS_FLOAT in value:
            self.read_literal(value, DOUBLE)
        kind = self._type_of(value)
        if family in ("printed", "output"):
            self.check_printable(value)
            if (family, kind) == ("output", BOOLEAN):
                return expand("left(x::VARCHAR, 1)", [value]) | {BOUND: TEXT}
            if (family, kind) == ("output", INET):
                return cast_to(value, TEXT)
            return value if kind in (UNTYPED, TEXT) else cast_to(self._before_cast(value, TEXT), TEXT)
        if family == "texts" and kind not in (UNTYPED, TEXT.array):
            text = self.convert(column_ref_node("element") | {BOUND: kind.element}, "output")
            return fill_template("list_transform(x, lambda element: y)", x=value, y=text) | {BOUND: TEXT.array}
        wanted = beside if family in families_of(beside) and family != "text" else FAMILY_TYPES.get(family, UNRESOLVED)
        if kind != UNTYPED:
            is_exact = family == "element" or family in families_of(kind)
            return (
                value
                if is_exact
                else cast_to(value, decimal_type(DIGITS_MAX, 0) if family == "numeric" else FAMILY_TYPES[family])
            )
        if not wanted and beside.is_definite:
            wanted = beside.array if family == "array" else beside.element
        self.read_literal(value, wanted)
        return value if wanted in (UNRESOLVED, TEXT) or self._type_of(value) != UNTYPED else cast_to(value, wanted)

    def _search_for_longest(self, call: Call, signature: Signature) -> Node | None:
        return search_for_longest(call, signature)

    def _implement(self, signature: Signature, node: Node, arguments: list[Node]) -> Node:
        name, _, kind, implementation = signature
        call = Call(name, node, arguments, [*map(self._type_of, arguments)], self)
        match implementation.split(" ", 1):
            case _ if "regex" in signature.parameters and (longest := self._search_for_longest(call, signature)):
                node, implementation = longest, "@longest"
            case ["@refused", advice]:
                if all(call.kinds):
                    raise SqlError(
                        "0A000", f"{name}({', '.join(map(str, call.kinds)).lower()}) is not supported", advice
                    )
            case ["@python", operation]:
                node = text_operation_node(operation, *arguments)
            case ["@json", operation]:
                pairs = zip(arguments, signature.parameters, strict=False)
                node = json_operation_node(operation, *(one if "json" in own else to_json(one) for one, own in pairs))
                kind = JSON if (kind, self._type_of(arguments[0])) == (JSONB, JSON) else kind
            case [rule] if rule.startswith("@"):
                found = self.rules[rule[1:]](call)
                node = expand(found, arguments, node) if isinstance(found, str) else found
            case _ if "regex" in signature.parameters:
                node = search_by_pattern(implementation or "native", call)
            case _ if implementation:
                node = expand(implementation, arguments, node)
        return node if not kind else cast_to(node, kind) if implementation else node | {BOUND: kind}
