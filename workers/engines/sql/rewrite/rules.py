"""The rules that signature_table.py names with `@`: calls whose meaning depends on constants or on exact types. Pure.

A rule returns the call's replacement, or an expression of x, y and z as in the table. It raises SqlError.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Callable, Mapping

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.placeholders import Placeholder
from workers.engines.sql.parse.scanner import quote_literal
from workers.engines.sql.parse.syntax_tree import (
    Node,
    fill_template,
    function_call_node,
    inspect_constant,
    is_constant,
    renamed_call,
    replace_node,
    string_node,
)
from workers.engines.sql.rewrite import json_members, longest_matches, numeric_semantics, patterns, zoned_arithmetic
from workers.engines.sql.rewrite.binder import BOUND, TYPE_TITLE, cast_to, field_of
from workers.engines.sql.rewrite.bound_call import ARGUMENT_NAMES, Call, expand
from workers.engines.sql.rewrite.functions import (
    NAMED_FIELDS,
    TEXT_OPERATIONS,
    TIME_PART,
    text_operation_node,
    to_number_template,
)
from workers.engines.sql.rewrite.json_semantics import ISO_TIME, JsonBuilder, json_operation_node, to_json
from workers.engines.sql.rewrite.signatures import Signature
from workers.engines.sql.rewrite.sql_type import DOUBLE, JSON, JSONB, REAL, TEXT, UNTYPED, Family
from workers.engines.sql.rewrite.time_texts import RESPELLED, ROUNDED
from workers.engines.sql.values.parameters import is_array_literal
from workers.engines.sql.values.types import type_named

LIKE = {"~~": "like_escape", "!~~": "not_like_escape", "~~*": "ilike_escape", "!~~*": "not_ilike_escape"}
ROW_TEXT = "CASE WHEN x IS NOT NULL THEN '(' || array_to_string([field_text(one) FOR one IN y], ',') || ')' END"
FRACTIONS = dict.fromkeys(("s", "sec", "secs", "second", "seconds"), "0.000001")  # of a microsecond
FRACTIONS |= dict.fromkeys(("ms", "msec", "msecs", "millisecond", "milliseconds"), "0.001")
UNBOUNDED_FIELD = re.compile(r"epoch|julian|(iso)?years?|y|yrs?|dec.*|cent.*|millenn.*")  # infinite for infinite times
# The long units of date_trunc: their years, and the year in which one of them begins.
PERIODS = dict.fromkeys(("dec", "decs", "decade", "decades"), (10, 0))
PERIODS |= dict.fromkeys(("c", "cent", "century", "centuries"), (100, 1))
PERIODS |= dict.fromkeys(("mil", "mils", "millennium", "millenniums", "millennia", "millenium"), (1000, 1))
CLOCK_FIELD = re.compile("HH|MI|OF|TZ", re.IGNORECASE)  # the fields of to_char that a zone can change for a date
ZONE_ABBREVIATION = "text_operation('abbreviation', [strftime(x, '%Z'), (epoch_ms(x) // 1000)::VARCHAR])"
COMPUTED_ZONE = "SQLSTATE 0A000: TZ is supported only in a constant format"
INFINITE_AGE = "SQLSTATE 22008: age of an infinite time is not supported"
EARLY_YEAR = "SQLSTATE 0A000: to_char of a year before Christ is not supported: use extract"
INFINITE_FIELD = "SQLSTATE 0A000: extract from an infinite time is not supported: use date_part"
# A pattern with more classes of Unicode is narrowed, although each row that is not ASCII then compiles its own.
UNICODE_CLASSES_MAX = 4
REGRESSIONS = dict.fromkeys(("regr_slope", "regr_intercept"), "WHEN x = 0 THEN NULL WHEN isnan(x + y)")
REGRESSIONS |= {"corr": "WHEN x = 0 OR y = 0 THEN NULL WHEN isnan(x + y)", "regr_sxx": "WHEN isnan(x)"}
REGRESSIONS |= {"regr_r2": "WHEN x = 0 THEN NULL WHEN y = 0 THEN 1 WHEN isnan(x + y)", "regr_syy": "WHEN isnan(y)"}
GROUPS = """from_json(text_operation('groups of match', [{}]), '["VARCHAR"]')"""
PIECES = """from_json(text_operation('split at matches', [{}]), '["VARCHAR"]')"""
# The calls of longest_matches.py, and the defaults of the operands between the pattern and the flags.
LONGEST: dict[str, tuple[str, list[str]]] = {
    "substring": (GROUPS + "[1]", []),
    "regexp_match": (GROUPS, []),
    "regexp_replace": ("text_operation('replace matches', [{}])", ["''", "'1'", "''"]),
    "regexp_count": ("text_operation('count matches', [{}])", ["'1'"]),
    "regexp_instr": ("text_operation('position of match', [{}])", ["'1'", "'1'", "'0'"]),
    "regexp_split_to_array": (PIECES, []),
    "regexp_split_to_table": (PIECES, []),
}


# ---- numbers and aggregates ----


def _to_number(call: Call) -> str:
    return to_number_template(call.text(1))


def _interval_sum(call: Call) -> Node:
    """duckdb has no such aggregate."""
    template = "list_reduce(nullif(list_filter(x, lambda a: a IS NOT NULL), []), lambda a, b: a + b)"
    template = template if call.name == "sum" else f"divide_interval({template}, y)"
    return fill_template(template, x=renamed_call(call.node, "list"), y=renamed_call(call.node, "count"))


def _population(call: Call) -> Node:
    """duckdb gives 0 for any single value."""
    template = "CASE WHEN NOT isfinite(y) THEN 'nan'::DOUBLE ELSE x END"
    return fill_template(template, x=call.node, y=renamed_call(call.node, "max"))


def _regression(call: Call) -> Node:
    """The variances of both operands decide the result if one is 0, or NaN for a value that is not finite."""

    def variance(own: Node, other: Node) -> Node:
        paired = fill_template("CASE WHEN y IS NOT NULL THEN x END", x=own, y=other)
        return renamed_call(call.node, "covar_pop") | {"arguments": function_call_node("", own, paired)["arguments"]}

    dependent, independent = call.arguments
    template = f"CASE {REGRESSIONS[call.name]} THEN 'nan'::DOUBLE ELSE nullif(z, 'nan'::DOUBLE) END"
    return fill_template(template, x=variance(independent, dependent), y=variance(dependent, independent), z=call.node)


def _percentile(call: Call) -> Node:
    """duckdb would keep the precision of the values."""
    node = call.node
    order = (node["arguments"][:-1] or node.get("order_bys", {}).get("orders") or node["arguments"])[0]
    if (kind := call.rewriter.binder.type_of(order["expression"])) == REAL or kind.family is Family.NUMERIC:
        order["expression"] = cast_to(order["expression"], DOUBLE)
    return node


def _window_default(call: Call) -> Node:
    value, _, default = call.arguments
    replace_node(value, cast_to(value, call.rewriter.unify([value, default]).or_text))
    return call.node


def _window_position(call: Call) -> Node:
    replace_node(call.arguments[1], expand("at_least(y, 1)", call.arguments))
    return call.node


def _separator(call: Call) -> Node:
    """A separator that is NULL counts as empty."""
    replace_node(call.arguments[1], expand("concat(y)", call.arguments))
    return call.node


def _joined_bytes(call: Call) -> Node:
    """duckdb joins only texts."""
    value, separator = call.arguments
    replace_node(value, expand("hex(x)", [value]))
    if call.node.get("distinct"):  # it may be sorted only by its values
        for order in call.node.get("order_bys", {}).get("orders", ()):
            order["expression"] = value
    replace_node(separator, expand("concat(hex(x))", [separator]))
    return function_call_node("unhex", call.node)


# ---- texts ----


def _row_text(call: Call) -> Node:
    row, fields = call.arguments[0], enumerate(call.rewriter.binder.fields(call.kinds[0]))
    shown = (call.rewriter.convert(field_of(row, at) | {BOUND: own}, "output") for at, (_, own) in fields)
    return fill_template(ROW_TEXT, x=row, y=function_call_node("list_value", *shown))


def _format(call: Call) -> Node:
    pattern = call.text(0) or "%"
    if "%" not in pattern and "{" in pattern:  # duckdb's own function
        return call.node
    values, parts = (
        [call.rewriter.convert(one, "output") for one in call.arguments[1:]],
        re.findall("%.?|[^%]+", pattern),
    )
    if parts.count("%s") == len(values) and all(part in ("%s", "%%") or "%" not in part for part in parts):
        unused = iter(values)
        return function_call_node(
            "concat", *(next(unused) if part == "%s" else string_node(part.removeprefix("%")) for part in parts)
        )
    return text_operation_node("format", call.arguments[0], to_json(function_call_node("list_value", *values)))


def _type_name(call: Call) -> Node:
    value, kind = call.arguments[0], call.kinds[0]
    is_untyped = kind == UNTYPED and "literal" in value and not isinstance(value["literal"]["text"], Placeholder)
    known = type_named(kind.or_text.base)
    return name_of_type(call, "unknown" if is_untyped else value.get(TYPE_TITLE) or (known and known.title))


def name_of_type(call: Call, title: str | None) -> Node:
    """The result of pg_typeof. Without a title, duckdb names the type."""
    name = string_node(title + "[]" * bool(call.kinds[0].dimensions)) if title else call.node
    return cast_to(name, TEXT) | {TYPE_TITLE: "regtype"}


# ---- patterns ----


def _like(call: Call) -> Node | str:
    """duckdb's operators have no escape character."""
    is_plain = inspect_constant(call.arguments[1], lambda pattern: "\\" not in pattern)
    return call.node if is_plain else rf"{LIKE[call.name]}(x, y, '\')"


def _quantified_like(call: Call) -> str:
    sign, _, quantifier = call.name.partition("_")
    negation = "NOT" if quantifier == "all" else ""
    test = rf"""{negation} {LIKE[sign]}(x, "each pattern", '\')"""
    return f"""{negation} any_true(list_transform(y, lambda "each pattern": {test}))"""


def search_by_pattern(template: str, call: Call) -> Node:
    """Fills in an implementation that searches x for the translated pattern y. A costly pattern is narrowed."""
    count = inspect_constant(call.arguments[1], patterns.unicode_class_count)
    if is_constant(call.arguments[1]) and (count or 0) <= UNICODE_CLASSES_MAX:
        return expand(template, call.arguments, call.node)
    template = template.replace("native", f"{call.name}({', '.join(ARGUMENT_NAMES[: len(call.arguments)])})")
    for_row, for_ascii = (
        re.sub(r"(?<=, )y\b", f"text_operation('narrow', {one})", template) for one in ("[y, x]", "[y]")
    )
    return expand(f"CASE WHEN is_ascii(x) THEN {for_ascii} ELSE {for_row} END", call.arguments)


def search_for_longest(call: Call, signature: Signature) -> Node | None:
    """The implementation for a pattern whose matches duckdb may not find, or None."""
    if call.name not in LONGEST:
        return None
    given = dict(zip(signature.parameters, ARGUMENT_NAMES[: len(call.arguments)], strict=False))
    flags = next((name for parameter, name in given.items() if parameter.startswith("flags")), "")
    may_be_global = len(call.arguments) > 3 if call.name == "regexp_replace" else call.name.endswith(("count", "instr"))
    test = longest_matches.may_miss_any if may_be_global else longest_matches.may_miss_longest
    if not is_constant(call.arguments[1]) and call.name in ("substring", "regexp_match"):
        return None  # it is refused
    if is_constant(call.arguments[1]) and not inspect_constant(call.arguments[1], test):
        return None
    template, defaults = LONGEST[call.name]
    names = [name for name in ARGUMENT_NAMES[: len(call.arguments)] if name != flags]
    operands = ", ".join([*(f"{name}::VARCHAR" for name in names), *defaults[len(names) - 2 :], flags or "''"])
    found = expand(template.format(operands), call.arguments)
    return function_call_node("unnest", found) if call.name.endswith("table") else found


def _matches(call: Call) -> Node:
    text, pattern, *flags = call.arguments
    template = "regexp_matches(x, y, z)" if flags else "regexp_matches(x, y)"
    mode = {"": "", "c": "", "i": "(?i)"}.get(str(call.text(2))) if flags else ""
    if mode is None or not inspect_constant(pattern, patterns.unicode_class_count):
        return search_by_pattern(template, call)
    template = f"CASE WHEN is_ascii(x) THEN regexp_matches(x, '{mode}' || y) ELSE match_batch(x, '{mode}' || z) END"
    return expand(template, [text, text_operation_node("narrow", pattern), pattern])


def _group_count(call: Call) -> int:
    if not is_constant(call.arguments[1]):
        raise SqlError("0A000", f"the pattern of {call.name} must be a constant")
    return inspect_constant(call.arguments[1], patterns.group_count) or 0


def _first_match(call: Call) -> Node:
    group = min(1, _group_count(call))
    found = f"coalesce(nullif(regexp_extract(x, y, {group}), ''), regexp_extract_all(x, y, {group})[1])"
    return search_by_pattern(f"CASE WHEN regexp_matches(x, y) THEN {found} END", call)


def _matched_groups(call: Call) -> Node:
    """Only regexp_extract_all gives NULL for a group that has no part in the match."""
    flags, groups = ", z" if call.arguments[2:] else "", range(1, _group_count(call) + 1) or [0]
    values = ", ".join(f"regexp_extract_all(x, y, {group}{flags})[1]" for group in groups)
    return search_by_pattern(f"CASE WHEN regexp_matches(x, y{flags}) THEN [{values}] END", call)


def _split(call: Call) -> Node:
    """An empty match splits neither at an end of the text nor behind another match. NULs mark the matches."""
    flags = "z" if call.arguments[2:] else "''"
    marked = rf"regexp_replace(x, y, chr(0) || '\0' || chr(0), 'g' || {flags})"
    template = rf"""CASE WHEN contains(x, chr(0)) AND y IS NOT NULL THEN regexp_split_to_array(x, y, {flags})
        ELSE regexp_split_to_array(regexp_replace({marked}, '^\x00\x00|\x00\x00$', '', 'g'), '\x00[^\x00]*\x00') END"""
    parts = search_by_pattern(template, call)
    return function_call_node("unnest", parts) if call.name.endswith("table") else parts


# ---- times ----


def _time_text(call: Call) -> str:
    return RESPELLED if call.name == "::date" else ROUNDED


def _parsed_time(call: Call) -> str:
    """A year of two digits lies between 1970 and 2069, and a missing one is 1 BC. duckdb has 1969 and 1900."""
    if "%Y" in (call.text(1) or ""):
        return "strptime(x, y)"
    centuries = """CASE WHEN NOT regexp_matches(y, '%[yYG]') THEN -19
        ELSE (contains(y, '%y') AND year(strptime(x, y)) = 1969)::INTEGER END"""
    return f"strptime(x, y) + to_years(100 * {centuries})"


def extract_field(call: Call, of_infinity: str = f"error('{INFINITE_FIELD}')") -> str:
    part = (call.text(0) or "epoch").lower()
    if part in FRACTIONS:
        value = f"date_part('us', y)::INTEGER * {FRACTIONS[part]}"
        return value if call.name == "extract" else f"({value})::DOUBLE"
    if call.kinds[1].family is Family.TIMETZ and call.text(0) and part == "epoch":  # duckdb ignores the offset
        value = "(epoch(y)::DECIMAL(24, 6) - date_part('timezone', y))"
        return f"{value}::{'DECIMAL(24, 6)' if call.name == 'extract' else 'DOUBLE'}"
    is_moment = call.kinds[1].family in (Family.DATE, Family.TIMESTAMP, Family.TIMESTAMPTZ)
    is_unbounded = is_moment and call.text(0) is not None and UNBOUNDED_FIELD.fullmatch(part)
    value = "date_part(x, y)"
    local_time = "y::TIMESTAMP" if call.kinds[1].family is Family.TIMESTAMPTZ else "y"  # with a zone, years lack a sign
    if is_unbounded and part.startswith(("y", "isoy")):  # there is no year 0
        value = f"(date_part(x, {local_time}) - (date_part(x, {local_time}) < 1)::INTEGER)"
    elif is_unbounded and part.startswith("dec"):
        value = f"floor(year({local_time})::DOUBLE / 10)::BIGINT"
    if call.name != "extract":
        return f"CASE WHEN isinf(y) THEN y::VARCHAR::DOUBLE ELSE {value} END" if is_unbounded else "native::DOUBLE"
    if is_unbounded:
        value = f"CASE WHEN isinf(y) THEN {of_infinity} ELSE {value} END"
    has_fraction = part in ("epoch", "julian") and call.kinds[1].family is not Family.DATE
    return f"{value}::DECIMAL({'24, 6' if has_fraction else '18, 0'})"


def _date_trunc(call: Call) -> str:
    """A century begins with its year 1, and duckdb would round the years before Christ up. A unit shorter than a day
    keeps the offset, so an hour that the clocks repeat counts as two."""
    has_zone = call.kinds[1].family is Family.TIMESTAMPTZ
    clock = "timezone(z, y)" if call.arguments[2:] else "y::TIMESTAMP" if has_zone else "y"
    start = f"date_trunc(x, {clock})"
    if period := PERIODS.get((call.text(0) or "").lower()):
        length, first = period
        year = f"floor((year({clock}) - {first})::DOUBLE / {length})::BIGINT * {length} + {first}"
        start = f"CASE WHEN isinf(y) THEN {clock} ELSE make_date({year}, 1, 1)::TIMESTAMP END"
    if not has_zone:
        return start
    is_short_unit = "hour(date_trunc(x, TIMESTAMP '2000-01-01 01:00:00')) = 1"
    with_same_offset = f"make_timestamptz(epoch_us(y) - epoch_us({clock}) + epoch_us({start}))"
    with_own_offset = f"timezone(z, {start})" if call.arguments[2:] else f"({start})::TIMESTAMPTZ"
    return f"CASE WHEN {is_short_unit} AND isfinite(y) THEN {with_same_offset} ELSE {with_own_offset} END"


def _age(call: Call) -> Node:
    checked = f"CASE WHEN isinf(x) OR isinf(y) THEN error('{INFINITE_AGE}') ELSE native END"
    return expand(checked, call.arguments, call.node)


def since_today(call: Call) -> Call:
    """duckdb would count an age from its own clock's date, and for a timestamp from that in UTC."""
    today = fill_template("x::TIMESTAMPTZ::DATE", x=call.rewriter.now)
    return call._replace(arguments=[today, *call.arguments])


def _to_char(call: Call) -> Node:
    if "yy" in (call.text(1) or "yy").lower():
        checked = expand(f"CASE WHEN era(x) = 0 THEN error('{EARLY_YEAR}') ELSE x END", call.arguments[:1])
        call = call._replace(arguments=[checked, call.arguments[1]])
    zone = "''" if call.kinds[0].family is Family.TIMESTAMP else ZONE_ABBREVIATION
    return format_time(call, NAMED_FIELDS | {"TZ": zone})


def format_time(call: Call, named_fields: Mapping[str, str] = NAMED_FIELDS) -> Node:
    """Each field that strftime lacks is a part of its own. A date stands for its start in the session's zone."""
    if call.kinds[0].family is Family.DATE and CLOCK_FIELD.search(call.text(1) or "HH"):
        call = call._replace(arguments=[expand("x::TIMESTAMPTZ", call.arguments[:1]), call.arguments[1]])
    if not (pattern := call.text(1)):
        time, fields = call.arguments
        refusal = f"WHEN contains(y, '%Z') THEN error('{COMPUTED_ZONE}')" if "TZ" in named_fields else ""
        template = f"CASE {refusal} WHEN isfinite(x) AND y <> '' THEN strftime(x, y) END"
        return expand(template, [time, text_operation_node("fields", fields)])
    parts = list[str]()
    for is_named, run in itertools.groupby(TIME_PART.findall(pattern), named_fields.__contains__):
        if is_named:
            parts += [named_fields[field] for field in run]
        else:
            parts.append(f"strftime(x, {quote_literal(TEXT_OPERATIONS['fields'](''.join(run)))})")
    return expand(f"CASE WHEN isfinite(x) THEN concat({', '.join(parts)}) END", call.arguments[:1])


# ---- arrays and JSON ----


def _require_one_dimension(call: Call) -> None:
    if call.kinds[0].dimensions > 1:
        raise SqlError("0A000", f"{call.name} of an array of arrays is not supported")


def _array_text(call: Call) -> Node | str:
    _require_one_dimension(call)
    if call.kinds[0].element.family is Family.INTEGER:
        return "translate(x::VARCHAR, '[] ', '{}')"
    return function_call_node("texts_text", call.rewriter.convert(call.arguments[0], "texts"))


def _cardinality(call: Call) -> str:
    _require_one_dimension(call)
    return "len(x)"


def _element(call: Call) -> Node:
    element = expand("x[CASE WHEN y > 0 THEN y END]", call.arguments)
    kind = call.kinds[0].element
    return element | {BOUND: kind} if kind != kind.in_duckdb else element


def _array_length(call: Call) -> Node | str:
    return call.node if call.kinds[0].dimensions > 1 else "CASE y WHEN 1 THEN nullif(len(x), 0) END"


def _build_json(call: Call) -> Node:
    for key, kind in zip(call.arguments[::2], call.kinds[::2], strict=True) if "object" in call.name else ():
        if kind.is_timestamp:
            replace_node(key, fill_template(ISO_TIME, x=dict(key)) | {BOUND: TEXT})
        else:
            replace_node(key, call.rewriter.convert(dict(key), "printed"))
    return JsonBuilder(call.rewriter.binder).build(call.node, call.name, call.arguments)


def _strip_nulls(call: Call) -> Node:
    if call.kinds[0] == JSONB:
        return cast_to(json_operation_node("strip_nulls", *call.arguments), JSONB)
    return cast_to(json_operation_node("strip_nulls", *call.arguments, keeps_spelling=True), JSON)


def _json_object(call: Call) -> Node:
    """duckdb's takes a key and its value, and PostgreSQL's an array of each."""
    pairs = zip(call.arguments, call.kinds, strict=True)
    has_arrays = all(kind.dimensions or inspect_constant(one, is_array_literal) for one, kind in pairs)
    if has_arrays:
        raise SqlError("0A000", "json_object of two arrays is not supported", "use json_build_object")
    return call.node


RULES: dict[str, Callable[[Call], Node | str]] = {
    "add_interval": zoned_arithmetic.add_interval,
    "age": _age,
    "age_today": lambda call: _age(since_today(call)),
    "arithmetic": numeric_semantics.rewrite_call,
    "array_length": _array_length,
    "array_text": _array_text,
    "build_json": _build_json,
    "cardinality": _cardinality,
    "contains": json_members.contains,
    "date_trunc": _date_trunc,
    "default": _window_default,
    "element": _element,
    "every": lambda call: renamed_call(call.node, "bool_and"),
    "extract": extract_field,
    "first_match": _first_match,
    "format": _format,
    "has_key": json_members.has_key,
    "interval_sum": _interval_sum,
    "joined_bytes": _joined_bytes,
    "json_object": _json_object,
    "jsonb_text": json_members.canonical_text,
    "like": _like,
    "matched_groups": _matched_groups,
    "matches": _matches,
    "member": json_members.member,
    "parsed_time": _parsed_time,
    "path": json_members.member_at_arguments,
    "path_array": json_members.member_at_array,
    "percentile": _percentile,
    "population": _population,
    "position": _window_position,
    "quantified_like": _quantified_like,
    "regression": _regression,
    "row_text": _row_text,
    "separator": _separator,
    "split": _split,
    "strip_nulls": _strip_nulls,
    "time_text": _time_text,
    "to_char": _to_char,
    "to_number": _to_number,
    "type_name": _type_name,
    "zoned_series": zoned_arithmetic.series,
}
