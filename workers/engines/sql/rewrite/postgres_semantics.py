"""Rewrites expressions that duckdb accepts but evaluates differently from PostgreSQL. Pure: it reads no rows.

The SQL port uses it; the command SQL keeps duckdb's dialect. Differences that duckdb has a setting for are handled in
database.py. tests/process/test_postgresql_differential.py compares the results with a real server.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

import duckdb
import pyarrow as pa

from workers.engines.sql.database import NO_MATCHES
from workers.engines.sql.errors import NOT_BOOLEAN, SqlError
from workers.engines.sql.parse.scanner import quote_literal
from workers.engines.sql.parse.syntax_tree import (
    Node,
    cast_node,
    constant_node,
    fold_case,
    function_call_node,
    integer_node,
    parse_query,
    renamed_call,
    string_constant_value,
    walk_nodes,
)
from workers.engines.sql.rewrite import table_functions
from workers.engines.sql.rewrite.expression_types import NameScope, TypeResolver
from workers.engines.sql.rewrite.functions import (
    BYTEA_OVERLOADS,
    DECODERS,
    OVERLOADS,
    format_as_concat,
    to_number_template,
    translate_time_format,
)
from workers.engines.sql.rewrite.grouping import add_dependent_columns
from workers.engines.sql.rewrite.json_semantics import JsonRules, set_returning_function_columns
from workers.engines.sql.rewrite.numeric_semantics import (
    NumericRules,
    common_scale,
    decimal_size_of_text,
    decimal_size_of_type,
    widen_decimal,
)
from workers.engines.sql.rewrite.ordering import EXTREMES, OrderRules, enum_type
from workers.engines.sql.rewrite.row_values import expand_row_comparison
from workers.engines.sql.rewrite.transaction_time import CLOCKS
from workers.engines.sql.rewrite.type_semantics import INTEGER_NAMES, TypeOf, TypeRules
from workers.engines.sql.schema.table import DIGITS_MAX, NUMERIC_SCALE
from workers.engines.sql.values.parameters import is_array_literal
from workers.engines.sql.values.result_types import enum_labels

LIKE = {"~~": "like_escape", "!~~": "not_like_escape", "~~*": "ilike_escape", "!~~*": "not_ilike_escape"}
SUM_TYPES = {"SMALLINT": "BIGINT", "INTEGER": "BIGINT", "BIGINT": "DECIMAL", "HUGEINT": "DECIMAL"}
SECOND_FRACTIONS = dict.fromkeys(("s", "sec", "secs", "second", "seconds"), 1_000_000)
SECOND_FRACTIONS |= dict.fromkeys(("ms", "msec", "msecs", "millisecond", "milliseconds"), 1_000)
FRACTION = re.compile(r"\s*[+-]?(\d*\.\d*|[\d.]+[eE][+-]?\d+|0[xXbB]\w+)\s*", re.ASCII)
# Times that duckdb misreads: the year is not first, or they have AM or PM.
MISREAD = re.compile(r"^\s*\d\d?[-/ ]\d\d?[-/ ]\d|\d ?[AP]M\b", re.IGNORECASE)
SPACED_OFFSET = re.compile(r"(:\d\d(?:\.\d+)?) ([+-]\d\d(?::?\d\d)?)$")
ZONED = CLOCKS["now"]
VALUES_MAX = 20  # rows in which the type of each value is looked up
OPERANDS = ("left", "right", "input", "lower", "upper")
SIMILAR = re.compile(r"\\.|\[[^\]]*\]|.", re.DOTALL)
WILDCARDS = {"%": ".*", "_": ".", ".": r"\.", "^": r"\^", "$": r"\$"}
FUNCTION_NAMES = {"count_star": "count", "list_value": "array"}
TYPE_NAMES = {"integer": "int4", "bigint": "int8", "smallint": "int2", "decimal": "numeric", "boolean": "bool"}
TYPE_NAMES |= {"double": "float8", "timestamp with time zone": "timestamptz"}
# The fields of nodes that hold conditions.
CONDITIONS = ("where_clause", "having", "condition", "filter", "filter_expr", "when_expr")
PREDICATE = re.compile(r"COMPARE_\w+|CONJUNCTION_\w+|OPERATOR_(NOT|IS_NULL|IS_NOT_NULL)")  # types of nodes
Enums = Mapping[str, Sequence[str]]  # each enum's labels, by its name in lower case
CHECKED_CONDITION = f"CASE WHEN typeof(x) = 'BOOLEAN' THEN CAST(x AS BOOLEAN) ELSE error('{NOT_BOOLEAN}') END"


class Rewriter:
    """Rewrites one statement."""

    def __init__(
        self, cursor: duckdb.DuckDBPyConnection, tables: Mapping[str, pa.Schema], text: str, zone: str, enums: Enums
    ) -> None:
        self._cursor, self._tables, self._types, self._enums = cursor, tables, TypeResolver(cursor, tables), enums
        self._has_enums = bool(enums) or any(enum_labels(field) for schema in tables.values() for field in schema)
        self._has_local_days = zone != "UTC"
        self._has_sets = any(word in text.lower() for word in ("generate_series", "regexp_matches", "json"))
        self._has_matches = bool(tables) and "regexp_matches" in text.lower()  # the operator ~ has this name too
        self._has_similar = "similar" in text.lower()  # the parser turns SIMILAR TO into regexp_full_match
        self._rules = TypeRules(tables.values(), text, self._fill_template)
        self._numerics = NumericRules(tables.values(), text, self._fill_template)
        self._changed = False

    def rewrite(self, tree: Node, is_strict: bool) -> bool:
        """Changes the tree in place, and returns whether it did. Raises SqlError."""
        self._is_strict = is_strict
        inner = (item for node in walk_nodes(tree) if node is not tree for item in node.get("select_list", ()))
        calls = [(item, _default_column_name(item)) for item in inner if item["class"] in ("FUNCTION", "WINDOW")]
        self._visit(tree, NameScope())
        for item, name in calls:  # an outer query knows the column by the function that the client wrote
            if (
                not item["alias"]
                and name != "?column?"
                and (item["class"] == "CAST" or _default_column_name(item) != name)
            ):
                item["alias"] = name
        return self._changed

    def _visit(self, node: Any, place: NameScope) -> None:
        """A node is rewritten after its parts, whose types can then be found."""
        if isinstance(node, list):
            for item in node:
                self._visit(item, place)
        if not isinstance(node, dict):
            return
        if (spelled_out := expand_row_comparison(node)) is not None:
            self._replace_node(node, spelled_out)
        if node.get("class") == "FUNCTION" and node.get("schema") == "pg_catalog":
            self._replace_node(node, renamed_call(node, node["function_name"]) | {"schema": ""})
        if node.get("subquery_type") == "ANY":
            self._cast_any_array_literal(node, place)
        place, visited = self._enter_scope(node, place)
        for name, child in node.items():
            if name not in visited and isinstance(child, dict | list):
                self._visit(child, place)
        if self._has_sets:
            for item in node.get("select_list", ()):
                self._expand_set_returning_calls(item)
        for condition in _boolean_operands(node):
            self._require_boolean_condition(condition, place)
        if self._numerics.apply:
            self._unify_column_types(node, place)
        if self._has_enums or self._rules.has_json:
            self._changed |= self._order_rules(place).rewrite_sort_keys(node)
        self._guard_conditions(node, place)
        if (better := self._rewrite_expression(node, place)) is not None:
            self._replace_node(node, better)

    def _guard_conditions(self, node: Node, place: NameScope) -> None:
        """Mends the conditions that would match other rows than in PostgreSQL."""
        type_of, kinds = partial(self._types.type_of, place), list[str]()
        match node:
            case {"subquery_type": "ANY", "subquery": {"node": query}}:
                kinds = [kind for _, kind in self._types.columns(place, query)[:1]]
                kinds += [type_of(node["child"])] * (string_constant_value(node["child"]) is None)
                call = query.get("select_list", [{}])[0]
                if call.get("function_name") == "unnest" and not call.get("query_location_length"):
                    array = call["arguments"][0]
                    array["expression"] = self._fill_template("coalesce(x, [NULL])", array["expression"])
                    self._changed = True
            case {"class": "COMPARISON"} | {"type": "COMPARE_IN" | "COMPARE_NOT_IN"}:
                operands = node.get("children") or [node["left"], node["right"]]
                kinds = [type_of(one) for one in operands[:2] if string_constant_value(one) is None]
            case {"function_name": "count", "arguments": [{"expression": row}]} | {
                "type": "OPERATOR_IS_NULL" | "OPERATOR_IS_NOT_NULL",
                "children": [row],
            } if row["class"] == "COLUMN_REF" and type_of(row).startswith("STRUCT"):
                fields = self._types.struct_fields(place, row)
                tests = [f"struct_extract(x, {quote_literal(name)}) IS NOT NULL" for name, _ in fields]
                sign = " AND " if node["type"] == "OPERATOR_IS_NOT_NULL" else " OR "
                self._replace_node(row, self._fill_template(f"CASE WHEN {sign.join(tests)} THEN x END", row))
        has_number = any(decimal_size_of_type(kind) or kind in ("FLOAT", "DOUBLE") for kind in kinds)
        if self._is_strict and has_number and {"VARCHAR", "BOOLEAN"} & {*kinds}:
            raise SqlError("42883", f"operator does not exist: {' = '.join(kinds).lower()}", "add a cast")

    def _enter_scope(self, node: Node, place: NameScope) -> tuple[NameScope, tuple[str, ...]]:
        """Visits the parts that the node's expressions refer to. Returns the expressions' place, and those parts."""
        if node.get("type") == "JOIN":
            self._visit(node["left"], place)
            self._visit(node["right"], place.with_source(node["left"]))
            both = node | {"condition": None, "join_type": "INNER", "ref_type": "CROSS", "using_columns": []}
            return place.with_source(both), ("left", "right")
        for cte in node.get("cte_map", {}).get("map", ()):
            self._visit(cte, place)
            place = place.with_cte(cte)
        if node.get("group_sets"):
            hidden = {fold_case(cte["key"]) for cte in place.ctes}
            tables = {fold_case(name): one for name, one in self._tables.items() if fold_case(name) not in hidden}
            self._changed |= add_dependent_columns(node, tables)
        if "from_table" in node:
            self._changed |= table_functions.resolve_aliases(node)
            self._visit(node["from_table"], place)
            place = place.with_source(node["from_table"])
        return place, ("cte_map", "from_table")

    def _order_rules(self, place: NameScope) -> OrderRules:
        return OrderRules(self._fill_template, partial(self._types.type_of, place), partial(self._types.columns, place))

    def _cast_any_array_literal(self, node: Node, place: NameScope) -> None:
        """The literal in `x = ANY('{1,2}')` is an array of the type of x."""
        match node["subquery"]["node"].get("select_list"):
            case [{"function_name": "unnest", "arguments": [{"expression": array}]}] if (
                string_constant_value(array) is not None
            ):
                self._cast_array(array, self._types.type_of(place, node["child"]))

    def _cast_array_literals(self, values: list[Node], place: NameScope) -> None:
        """A literal beside an array is an array of the same type."""
        literals = [one for one in values if is_array_literal(_string_value(one))]
        typed = next((one for one in values if one["class"] != "CONSTANT"), None)
        if literals and typed is not None and (kind := self._types.type_of(place, typed)).endswith("[]"):
            for one in literals:
                self._cast_array(one, kind.removesuffix("[]"))
                self._visit(one, place)

    def _cast_array(self, text: Node, element: str) -> None:
        kind = "NUMERIC" if element.startswith("DECIMAL") else element or "VARCHAR"
        self._replace_node(text, self._fill_template(f"CAST(x AS {kind}[])", text))

    def _unify_column_types(self, node: Node, place: NameScope) -> None:
        """The numerics in a column of VALUES or UNION keep their decimal places."""
        if node.get("type") == "EXPRESSION_LIST" and len(rows := node["values"]) <= VALUES_MAX:
            for values in zip(*rows, strict=False):
                if not all(one["class"] == "CONSTANT" for one in values):
                    self._changed |= self._numerics.unify_types(values, partial(self._types.type_of, place))
        if node.get("type") != "SET_OPERATION_NODE" or "BY_NAME" in node["setop_type"]:
            return
        queries = node["children"]
        columns = [self._types.columns(place, query) for query in queries]
        scales = [common_scale(kind for _, kind in same) for same in zip(*columns, strict=False)]
        if len({*map(len, columns)}) > 1 or all(scale is None for scale in scales):
            return
        names = [f"c{place}" for place in range(len(scales))]
        for at, own in enumerate(columns):
            outer = parse_query(self._cursor, f"SELECT {', '.join(names)} FROM (SELECT 1) AS part({', '.join(names)})")
            outer["from_table"]["subquery"]["node"], queries[at] = queries[at], outer
            outer["select_list"] = [
                (item if scale is None else widen_decimal(item, scale)) | {"alias": name}
                for item, scale, (name, _) in zip(outer["select_list"], scales, own, strict=True)
            ]
        self._changed = True

    def _expand_set_returning_calls(self, item: Node) -> None:
        """Among the selected expressions, some functions give a row for each value instead of duckdb's list."""
        calls = [one for one in walk_nodes(item, without="subquery") if one.get("class") == "FUNCTION"]
        unnests = (one for one in calls if one["function_name"].lower() == "unnest")
        expanded = {id(argument["expression"]) for one in unnests for argument in one["arguments"]}
        for call in calls:
            name = call["function_name"].lower()
            if name == "regexp_matches" and self._has_matches:
                raise SqlError(*NO_MATCHES)
            if name == "generate_series" and id(call) not in expanded:
                self._replace_node(call, function_call_node("unnest", call | {"alias": ""}))
            elif len(columns := set_returning_function_columns(call)) == 1:
                self._replace_node(call, columns[0])

    def _replace_node(self, node: Node, better: Node) -> None:
        better = better | {"alias": node.get("alias", "")}
        node.clear()
        node |= better
        self._changed = True

    def _require_boolean_condition(self, node: Node, place: NameScope) -> None:
        """duckdb takes a number for a truth value. Where the type depends on an outer query, it is checked later."""
        if _is_predicate(node):
            return
        if kind := self._types.type_of(place, node):
            if kind != "BOOLEAN":
                raise SqlError("42804", f"{NOT_BOOLEAN}, not {kind.lower()}")
            return
        self._replace_node(node, self._fill_template(CHECKED_CONDITION, node))

    def _fill_template(self, expression: str, node: Node) -> Node:
        """Parses an expression, and substitutes the node for its column references."""
        found: Node = parse_query(self._cursor, f"SELECT {expression}")["select_list"][0]
        for use in [one for one in walk_nodes(found) if one.get("class") == "COLUMN_REF"]:
            use.clear()
            use |= node
        return found

    def _rewrite_expression(self, node: Node, place: NameScope) -> Node | None:
        """The replacement for an expression, or None if it stays."""
        type_of = partial(self._types.type_of, place)
        if node.get("type") == "TABLE_FUNCTION":
            return table_functions.as_subquery(node)
        if choices := _result_branches(node):
            self._cast_array_literals(choices, place)
            if self._has_enums and self._order_rules(place).unify_enum_types(choices):
                return node
            return (
                node
                if self._rules.unify_bytea_values(choices, type_of) or self._numerics.unify_types(choices, type_of)
                else None
            )
        if node.get("class") == "CAST":
            if (better := self._rules.rewrite_cast(node, type_of)) is None or better["class"] != "CAST":
                return better or self._rewrite_cast(node, place)
            return self._rewrite_cast(better, place) or better
        if node.get("class") in ("COMPARISON", "BETWEEN") or node.get("type") in ("COMPARE_IN", "COMPARE_NOT_IN"):
            return self._rewrite_comparison(node, place)
        if node.get("subquery_type") == "ANY" and self._has_enums:
            return node if self._order_rules(place).rewrite_any_all_comparison(node) else None
        if node.get("class") not in ("FUNCTION", "WINDOW"):
            return None
        name, arguments = node["function_name"].lower(), [one["expression"] for one in node["arguments"]]
        json_rules = JsonRules(self._fill_template, type_of, partial(self._types.struct_fields, place), place.sources)
        if node.get("is_operator") and len(arguments) == 2:
            better = json_rules.rewrite_operator(name, arguments, self._rules.has_json)
        else:
            better = json_rules.rewrite_call(node, name, arguments) if "json" in name else None
        if better is not None:
            return better
        if name in EXTREMES and self._has_enums and self._order_rules(place).unify_enum_types(arguments):
            return node
        if (better := self._rules.rewrite_call(node, name, arguments, type_of)) is not None:
            return better
        if (better := self._numerics.rewrite_call(node, name, arguments, type_of)) is not None:
            return better
        return self._choose_overload(name, arguments, type_of) or self._rewrite_call(node, name, arguments, type_of)

    def _choose_overload(self, name: str, arguments: list[Node], type_of: TypeOf) -> Node | None:
        """Returns the call of a macro in functions.py if duckdb's function lacks this form."""
        match name, arguments:
            case _ if (name, len(arguments)) in OVERLOADS:
                return function_call_node(f"postgres_{name}", *arguments)
            case _, [value, option] if (name, 2) in BYTEA_OVERLOADS:
                data = self._rules.rewrite_cast(cast_node(value, "bytea"), type_of) or value
                return function_call_node(f"postgres_{name}", data, option)
            case "regexp_replace", [text, pattern, new, start, *rest] if "INT" in type_of(start):
                if len(rest) == 1 and (flags := string_constant_value(rest[0])) is not None:
                    rest.insert(0, integer_node(int("g" not in flags)))
                return function_call_node(f"postgres_{name}", text, pattern, new, start, *rest)
            case "decode", [text, form] if template := DECODERS.get(_string_value(form).lower()):
                return self._fill_template(template, text)
            case "bit_length", [value] if type_of(value) == "BLOB":
                return self._fill_template("CAST(8 * octet_length(x) AS INTEGER)", value)
        return None

    def _rewrite_call(self, node: Node, name: str, arguments: list[Node], type_of: TypeOf) -> Node | None:
        match name, arguments:
            case "statement_timestamp" | "clock_timestamp", []:
                return function_call_node("now")  # the query's own time: transaction_time.py has already run
            case "to_char", [value, pattern]:
                return function_call_node("strftime", value, translate_time_format(pattern))
            case "to_date" | "to_timestamp", [text, pattern]:
                return cast_node(
                    function_call_node("strptime", text, translate_time_format(pattern)),
                    "DATE" if name == "to_date" else ZONED,
                )
            case _, [text, pattern] if name in LIKE and "\\" in _string_value(pattern, "\\"):
                return function_call_node(LIKE[name], text, pattern, constant_node("STRING", "\\"))
            case "regexp_full_match", [text, pattern] if self._has_similar:
                return function_call_node(name, text, _similar_to_regex(pattern))
            case "sum", [value] if kind := SUM_TYPES.get(type_of(value)):
                return cast_node(node | {"alias": ""}, kind, *(DIGITS_MAX, 0) if kind == "DECIMAL" else ())
            case "round", [value] if type_of(value) in ("DOUBLE", "FLOAT"):
                return function_call_node("round_even", value, integer_node(0))
            case "round" | "trunc" | "sign", [value] if name == "sign" or "INT" in type_of(value):
                return cast_node(node | {"alias": ""}, "DOUBLE")
            case "substring" | "substr", [text, start, *count] if not _is_unsigned_literal(start) and "INT" in type_of(
                start
            ):
                return _rewrite_substring(text, start, count)
            case "-", [left, right] if self._has_local_days and self._are_times_with_zone(left, right, type_of):
                return _operator_node("-", _in_utc(left), _in_utc(right))  # duckdb would count the zone's days
            case "quantile_cont", [_] if node["class"] == "FUNCTION" and node["order_bys"]["orders"]:
                order = node["order_bys"]["orders"][0]
                if type_of(order["expression"]).startswith(("DECIMAL", "FLOAT")):  # duckdb would keep its precision
                    order["expression"] = cast_node(order["expression"], "DOUBLE")
                    return node
            case "quantile_cont", [value, _] if type_of(value).startswith(("DECIMAL", "FLOAT")):
                node["arguments"][0]["expression"] = cast_node(value, "DOUBLE")
                return node
            case "format", [pattern, *values] if "%" in _string_value(pattern):
                return format_as_concat(
                    _string_value(pattern), [self._numerics.as_text(one, type_of) or one for one in values]
                )
            case "to_number", [text, pattern]:
                return self._fill_template(to_number_template(pattern), text)
            case "date_part", [part, value]:  # never an integer, which a division would truncate
                if divisor := SECOND_FRACTIONS.get(_string_value(part).lower()):
                    micros = cast_node(
                        function_call_node(name, constant_node("STRING", "microseconds"), value), "DOUBLE"
                    )
                    return _operator_node("/", micros, integer_node(divisor))
                return cast_node(node | {"alias": ""}, "DOUBLE")
        return None

    def _are_times_with_zone(self, left: Node, right: Node, type_of: TypeOf) -> bool:
        """Whether both operands are times, and one has a zone. A string takes the type of the other."""
        if any(one["class"] == "CONSTANT" and string_constant_value(one) is None for one in (left, right)):
            return False
        kinds = [type_of(one) for one in (right, left) if string_constant_value(one) is None]
        return ZONED in kinds and all(kind in (ZONED, "TIMESTAMP", "DATE") for kind in kinds)

    def _rewrite_comparison(self, node: Node, place: NameScope) -> Node | None:
        """duckdb converts a string to the type of the other operand even if that changes its value."""
        operands = node.get("children") or [node[name] for name in OPERANDS if name in node]
        self._cast_array_literals(operands, place)
        if self._rules.coerce_comparison_operands(operands, partial(self._types.type_of, place)):
            return node
        if (self._has_enums or self._rules.has_json) and self._order_rules(place).rewrite_comparison(node, operands):
            return node
        tests = FRACTION.fullmatch, MISREAD.search, SPACED_OFFSET.search
        doubtful = [one for one in operands if any(test(_string_value(one)) for test in tests)]
        typed = next((one for one in operands if one["class"] != "CONSTANT" or not _string_value(one)), None)
        if not doubtful or typed is None:
            return None
        kind = self._types.type_of(place, typed)
        for one in doubtful:
            self._changed |= _normalize_string_literal(one, kind.lower())
            if kind.startswith("DECIMAL"):
                exact = cast_node(dict(one), "DECIMAL", *decimal_size_of_text(_string_value(one)))
                one.clear()
                one |= exact
        return node if kind.startswith("DECIMAL") else None

    def _rewrite_cast(self, node: Node, place: NameScope) -> Node | None:
        value, kind = node["child"], node["type_expr"]
        name = kind.get("type_name", "").lower()
        if not node["try_cast"]:
            self._changed |= _normalize_string_literal(value, name)
        element = kind["children"][0] if name == "list" else kind
        if (labels := self._enums.get(element.get("type_name", "").lower())) is not None:
            return self._fill_template(f"CAST(x AS {enum_type(labels)}{'[]' * (name == 'list')})", value)
        if name in ("varchar", "text") and not kind["children"]:
            return self._numerics.as_text(value, partial(self._types.type_of, place))
        if name == "varchar":
            return function_call_node("left", cast_node(value, "VARCHAR"), kind["children"][0])
        if element.get("type_name", "").lower() not in ("decimal", "numeric") or element["children"]:
            return None
        if (given := value.get("child", value) if name == "list" else value)["class"] == "CONSTANT":
            element["children"] = [*map(integer_node, decimal_size_of_text(given["literal"]["text"]))]
            return node
        known = self._types.type_of(place, value)
        scale = int(exact[1]) if (exact := re.match(r"DECIMAL\(\d+,(\d+)", known)) else NUMERIC_SCALE
        element["children"] = [integer_node(DIGITS_MAX), integer_node(0 if "INT" in known else scale)]
        if known in ("DOUBLE", "FLOAT"):  # as text 0.1 is exactly 0.1
            return node | {"child": cast_node(value, "VARCHAR")}
        return node


def _boolean_operands(node: Node) -> list[Node]:
    """The parts of a node that must be boolean."""
    if node.get("type") in ("CONJUNCTION_AND", "CONJUNCTION_OR", "OPERATOR_NOT"):
        return list(node["children"])
    return [node[name] for name in CONDITIONS if isinstance(node.get(name), dict)]


def _result_branches(node: Node) -> list[Node]:
    """The values of which COALESCE or CASE gives one."""
    if node.get("class") == "CASE":
        return [*(check["then_expr"] for check in node["case_checks"]), node["else_expr"]]
    return list(node["children"]) if node.get("type") == "OPERATOR_COALESCE" else []


def _is_predicate(node: Node) -> bool:
    """Whether the form of an expression makes it boolean. A string or NULL takes the type that its place needs."""
    match node["class"]:
        case "CONSTANT":
            return node["literal"]["kind"] in ("STRING", "NULL_LITERAL", "BOOLEAN")
        case "SUBQUERY":
            return bool(node["subquery_type"] != "SCALAR")
        case "FUNCTION":
            return node["function_name"] in (*LIKE, *LIKE.values())
    return PREDICATE.fullmatch(node["type"]) is not None


def _string_value(node: Node, otherwise: str = "") -> str:
    """The value of a string constant."""
    return otherwise if (text := string_constant_value(node)) is None else text


def _normalize_string_literal(value: Node, kind: str) -> bool:
    """Refuses a string constant that duckdb would convert to another value than it says, and respells one that it
    would refuse. Returns whether it has changed."""
    text = _string_value(value, "0")
    if kind in INTEGER_NAMES and not re.fullmatch(r"\s*[+-]?\d+\s*", text):
        raise SqlError("22P02", f'invalid input syntax for type integer: "{text[:64]}"')
    if kind.startswith(("date", "time")) and MISREAD.search(text):
        raise SqlError("22007", f'unsupported date or time format: "{text[:64]}"', "write 2026-03-01 22:00:00")
    if not kind.startswith(("date", "time")) or not SPACED_OFFSET.search(text):
        return False
    value["literal"] = constant_node("STRING", SPACED_OFFSET.sub(r"\1\2", text))["literal"]
    return True


def _is_unsigned_literal(node: Node) -> bool:
    return node["class"] == "CONSTANT" and bool(node["literal"]["text"].isdecimal())


def _operator_node(sign: str, left: Node, right: Node) -> Node:
    return function_call_node(sign, left, right) | {"is_operator": True}


def _in_utc(time: Node) -> Node:
    return function_call_node("timezone", constant_node("STRING", "UTC"), cast_node(time, ZONED))


def _rewrite_substring(text: Node, start: Node, count: list[Node]) -> Node:
    """A start below 1 lies before the string; duckdb would count it from the end."""
    if count:
        end = _operator_node("-", _operator_node("+", start, count[0]), integer_node(1))
        text = function_call_node("left", text, function_call_node("greatest", end, integer_node(0)))
    before = _operator_node("-", start, start)  # 0, or NULL if the start is
    return function_call_node(
        "substring", text, _operator_node("+", function_call_node("greatest", start, integer_node(1)), before)
    )


def _similar_to_regex(pattern: Node) -> Node:
    """The regular expression for a pattern of SIMILAR TO."""
    if pattern["class"] != "CONSTANT":
        raise SqlError("0A000", "the pattern of SIMILAR TO must be a constant")
    if pattern["literal"]["kind"] != "STRING":
        return pattern
    return constant_node(
        "STRING", "(?s)" + SIMILAR.sub(lambda part: WILDCARDS.get(part[0], part[0]), _string_value(pattern))
    )


def column_names(tree: Node) -> tuple[list[str], list[str]]:
    """PostgreSQL's names for the result's columns before the first star and after the last one. An empty name means
    that duckdb's is right."""
    while tree["type"] == "SET_OPERATION_NODE":
        tree = tree["children"][0]
    items = tree.get("select_list", [])
    names = [item["alias"] or _default_column_name(item) for item in items]
    stars = [place for place, item in enumerate(items) if item["class"] == "STAR"]
    return (names[: stars[0]], names[stars[-1] + 1 :]) if stars else (names, [])


def _default_column_name(node: Node) -> str:
    match node["class"]:
        case "COLUMN_REF":
            name = str(node["column_names"][-1])
            return name.lower() if name.lower() in CLOCKS else name
        case "FUNCTION" | "WINDOW" if not node.get("is_operator"):
            name = node["function_name"].lower()
            return str(FUNCTION_NAMES.get(name, name))
        case "CAST":
            inner, kind = _default_column_name(node["child"]), node["type_expr"].get("type_name", "").lower()
            return TYPE_NAMES.get(kind, str(kind)) if inner == "?column?" else inner
        case "CASE":
            return "case"
    return "coalesce" if node["type"] == "OPERATOR_COALESCE" else "?column?"
