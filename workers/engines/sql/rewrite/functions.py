"""Gives duckdb the functions that rewritten queries call, and some of PostgreSQL's that it lacks. Pure."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping
from functools import lru_cache, partial
from typing import Any

import duckdb
import pyarrow as pa

from workers.engines.sql.database import CHECKED_INTERVAL
from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.syntax_tree import (
    Node,
    cast_node,
    constant_text,
    convert_constant,
    function_call_node,
    is_string_constant,
    string_node,
    without_casts,
)
from workers.engines.sql.rewrite import exact_digits, json_texts, json_values, longest_matches, patterns, wide_numerics
from workers.engines.sql.rewrite.interval_fields import parse_with_fields
from workers.engines.sql.rewrite.time_texts import respell_time, round_fraction
from workers.engines.sql.schema.addresses import parse_address
from workers.engines.sql.schema.column_types import bytea_value, json_value, jsonb_text, uuid_text
from workers.engines.sql.schema.table import DIGITS_MAX, NAME_BYTES_MAX
from workers.engines.sql.schema.times import divide_interval, parse_interval
from workers.engines.sql.values.parameters import array_to_list, is_array_literal
from workers.engines.sql.values.storing import column_values_as_text
from workers.engines.sql.values.types import type_named
from workers.engines.sql.values.zones import abbreviation, zone_in_expression, zone_of_timestamp

MACROS = r"""CREATE MACRO btrim(x) AS trim(x, ' '), (x, characters) AS trim(x, characters);
CREATE MACRO initcap(x) AS array_to_string(list_transform(regexp_extract_all(x, '[\pL\pN]+|[^\pL\pN]+'),
  lambda word: replace(upper(word[1]), 'ẞ', word[1]) || lower(word[2:])), '');
CREATE MACRO array_remove(x, removed) AS list_filter(x, lambda one: one IS DISTINCT FROM removed);
CREATE MACRO div(x, y) AS CAST((x - x % y) // y AS DECIMAL(38, 0));
CREATE MACRO regexp_like(x, pattern) AS regexp_matches(x, pattern), (x, pattern, flags) AS
  regexp_matches(x, pattern, flags);
CREATE MACRO "like"(x, pattern) AS like_escape(x, pattern, '\');
CREATE MACRO if_utf8(x, encoding) AS CASE WHEN upper(encoding) IN ('UTF8', 'UTF-8', 'UNICODE') THEN x
  WHEN encoding IS NOT NULL THEN error('SQLSTATE 22023: only the encoding UTF8 is supported') END;
CREATE MACRO convert_to(x, encoding) AS encode(if_utf8(x, encoding));
CREATE MACRO time_with_precision(x, digits) AS
  x - to_microseconds(microsecond(x) % (10 ** greatest(6 - digits, 0))::BIGINT);
CREATE MACRO round_time(x, digits) AS
  coalesce(time_with_precision(x + to_microseconds(500000 // (10 ** least(digits, 6))::BIGINT), digits), x);
CREATE MACRO inet_network(x) AS text_operation('network', [x]);
CREATE MACRO divide_interval(x, y) AS text_operation('divide', [interval_text(x), y::VARCHAR])::INTERVAL;
CREATE MACRO field_text(x) AS CASE WHEN regexp_matches(x, '^$|[\s\v,()"\\]')
  THEN '"' || regexp_replace(x, '["\\]', '\0\0', 'g') || '"' ELSE coalesce(x, '') END;
CREATE MACRO is_ascii(x) AS strlen(x) = length(x);
CREATE MACRO cut_name(x) AS CASE WHEN strlen(x) > 63 THEN text_operation('name', [x]) ELSE x END;
CREATE MACRO any_true(x) AS CASE WHEN list_contains(x, true) THEN true WHEN list_count(x) = len(x) THEN false END;
CREATE MACRO size_in(x, bits) AS round(x::DOUBLE / pow(2, bits), 0)::BIGINT;
CREATE MACRO pretty_size(x) AS list_transform([x], lambda n: CASE WHEN abs(n::DOUBLE) < 10240 THEN n || ' bytes'
  WHEN abs(size_in(n, 10)) < 10240 THEN size_in(n, 10) || ' kB' WHEN abs(size_in(n, 20)) < 10240 THEN size_in(n, 20) ||
  ' MB' WHEN abs(size_in(n, 30)) < 10240 THEN size_in(n, 30) || ' GB' WHEN abs(size_in(n, 40)) < 10240 THEN
  size_in(n, 40) || ' TB' ELSE size_in(n, 50) || ' PB' END)[1];
CREATE MACRO every(x) AS bool_and(x);
CREATE MACRO date_bin(width, x, origin) AS time_bucket(to_seconds(epoch(width::INTERVAL)), x, origin);
CREATE MACRO make_interval(years := 0, months := 0, weeks := 0, days := 0, hours := 0, mins := 0, secs := 0) AS
  to_months(12 * years + months) + to_days(7 * weeks + days) + to_minutes(60 * hours + mins) + to_seconds(secs)"""
# regexp_pieces gives the texts between the matches at odd positions, and the replaced matches at even ones.
REGEXP_MACROS = r"""CREATE MACRO at_least(n, low) AS
  CASE WHEN n::INTEGER < low THEN error('SQLSTATE 22023: invalid value for a parameter: ' || n) ELSE n::INTEGER END;
CREATE MACRO regexp_pieces(x, pattern, replacement, start, flags) AS string_split(
  regexp_replace(substr(x, at_least(start, 1)), pattern, chr(0) || replacement || chr(0), 'g' || flags), chr(0));
CREATE MACRO regexp_count(x, pattern, start := 1, flags := '') AS
  len(regexp_extract_all(substr(x, at_least(start, 1)), pattern, 0, flags))::INTEGER;
CREATE MACRO piece_position(pieces, start, n) AS
  (len(pieces) > n)::INTEGER * (start + length(array_to_string(pieces[:n], '')))::INTEGER;
CREATE MACRO regexp_instr(x, pattern, start := 1, n := 1, ends := 0, flags := '', part := 0) AS
  CASE WHEN part <> 0 OR ends NOT IN (0, 1)
  THEN error('SQLSTATE 22023: regexp_instr finds only the start or the end of a whole match')
  ELSE piece_position(regexp_pieces(x, pattern, '\0', start, flags), start, 2 * at_least(n, 1) - 1 + ends) END;
CREATE MACRO replace_piece(pieces, replaced, n) AS
  array_to_string(CASE n WHEN 0 THEN replaced ELSE pieces[:n - 1] || replaced[n:n] || pieces[n + 1:] END, '');
CREATE MACRO postgres_regexp_replace(x, pattern, replacement, start, n := 1, flags := '') AS
  left(x, start - 1) || replace_piece(regexp_pieces(x, pattern, '\0', start, flags),
  regexp_pieces(x, pattern, replacement, start, flags), 2 * at_least(n, 0))"""
TIME_FIELDS = {
    "YYYY": "%Y", "YY": "%y", "IYYY": "%G", "IW": "%V", "MM": "%m", "FMMM": "%-m", "DDD": "%j", "DD": "%d",
    "FMDD": "%-d", "HH24": "%H", "HH12": "%I", "HH": "%I", "MI": "%M", "SS": "%S", "MS": "%g", "US": "%f",
    "FMDDD": "%-j", "FMHH24": "%-H", "FMHH12": "%-I", "FMMI": "%-M", "FMSS": "%-S",
}  # fmt: skip
TIME_FIELDS |= {name.lower(): field for name, field in TIME_FIELDS.items()}
TIME_FIELDS |= {"AM": "%p", "PM": "%p", "FMMonth": "%B", "Mon": "%b", "FMDay": "%A", "Dy": "%a"}
TIME_FIELDS |= {"TMMonth": "%B", "TMMon": "%b", "TMDay": "%A", "TMDy": "%a", "OF": "%z", "TZ": "%Z"}
# The fields of to_char that strftime lacks, as expressions of the time x.
NAMED_FIELDS = dict.fromkeys(("Q", "q"), "quarter(x)") | {
    prefix + spell(name): padding.format(f"{function}(strftime(x, '{code}'))")
    for name, code in (("Day", "%A"), ("Month", "%B"))
    for spell, function in ((str.title, ""), (str.upper, "upper"), (str.lower, "lower"))
    for prefix, padding in (("", "rpad({}, 9, ' ')"), ("FM", "{}"))
}
NAMED_FIELDS["OF"] = "left(strftime(x, '%z'), 6)"  # without the seconds of a local mean time
TIME_PART = re.compile(
    rf'(?i:SSSS)|{"|".join(sorted(TIME_FIELDS | NAMED_FIELDS, reverse=True))}|"[^"\\]*"|.', re.DOTALL
)
NUMBER_FORMAT = re.compile(r"(?:FM)?S?([09,G]*)(?:[.D]([09]*))?", re.IGNORECASE)


TRUTHS = dict.fromkeys(("t", "true", "y", "yes", "on", "1"), "t") | dict.fromkeys(("no", "off", "n", "0"), "f")
INTERVAL_TEXT = "{} months {} days {} microseconds"
PRINTED = {
    "float4_text": "FLOAT",
    "float8_text": "DOUBLE",
    "short_interval_text": "INTERVAL",
    "texts_text": "VARCHAR[]",
}


def register_functions(db: duckdb.DuckDBPyConnection) -> None:
    wide_numerics.register_numeric_functions(db)
    options: dict[str, Any] = {"return_type": "VARCHAR", "type": "arrow", "null_handling": "special"}
    create: Any = partial(db.create_function, **options)
    create("text_operation", _by_name(TEXT_OPERATIONS, str), ["VARCHAR", "VARCHAR[]"])
    create("json_operation", _by_name(json_values.OPERATIONS, json_value), ["VARCHAR", "VARCHAR[]"])
    create("json_text_operation", _by_name(json_texts.OPERATIONS, str), ["VARCHAR", "VARCHAR[]"])
    create("match_batch", patterns.match_batch, ["VARCHAR", "VARCHAR"], return_type="BOOLEAN", null_handling="default")
    for name, kind in PRINTED.items():
        create(name, lambda values: pa.array(column_values_as_text(values), pa.string()), [kind])
    db.execute(f"CREATE MACRO interval_text(x) AS short_interval_text({CHECKED_INTERVAL.format('x')})")
    db.execute(f"{MACROS}; {REGEXP_MACROS}")


def _by_name(operations: Mapping[str, Callable[..., str | None]], parse: Callable[[str], Any]) -> Any:
    """A function for duckdb that takes an operation's name and a list of operands."""

    def apply(names: pa.Array, operands: pa.Array) -> pa.Array:
        read = lru_cache(8)(parse)  # constants come with every row, and no operation changes its operands
        try:
            rows = zip(names.to_pylist(), operands.to_pylist(), strict=True)
            return pa.array([None if None in row else operations[name](*map(read, row)) for name, row in rows], "utf8")
        except SqlError as error:
            raise ValueError(f"SQLSTATE {error.code}: {error.message}") from None

    return apply


def text_operation_node(name: str, *operands: Node) -> Node:
    """A call of one of TEXT_OPERATIONS, or its result for constants. Raises SqlError."""
    first, *others = constants = [*map(without_casts, operands)]
    if null := next((one for one in constants if one.get("literal", {}).get("kind") == "NULL_LITERAL"), None):
        return cast_node(dict(null), "VARCHAR")
    if all(map(is_string_constant, constants)):
        options = [*map(constant_text, others)]
        return convert_constant(first, lambda text: TEXT_OPERATIONS[name](text, *options))
    listed = function_call_node("list_value", *(cast_node(dict(one), "VARCHAR") for one in operands))
    return function_call_node("text_operation", string_node(name), listed)


def array_as_list(text: str, element: str = "") -> str:
    """duckdb's spelling of an array whose elements will get this type. Raises SqlError."""
    try:
        return array_to_list(text, kind.oid if (kind := type_named(element)) else 0)
    except (ValueError, IndexError) as error:
        raise SqlError("22P02", f"malformed array literal: {error}") from None


def _translate_time_field(found: re.Match[str]) -> str:
    if (part := found[0]) not in TIME_FIELDS and (part.isalnum() or part in '"\\'):
        raise SqlError("0A000", f'the format "{found.string[:64]}" is not supported', "use strftime or strptime")
    return TIME_FIELDS.get(part, part.strip('"').replace("%", "%%"))


def to_number_template(pattern: str | None) -> str:
    """The expression for to_number(x, pattern). It refuses what PostgreSQL would cut or skip. Raises SqlError."""
    if not (found := NUMBER_FORMAT.fullmatch(pattern or "?")):
        raise SqlError("0A000", "to_number takes only a constant format with a sign, digits, commas and a point")
    whole, scale = "".join(r"\d?" if one.isdigit() else ",?" for one in found[1]), len(found[2] or "")
    return rf"""CASE WHEN NOT regexp_full_match(x, '[+-]?{whole}(\.\d{{0,{scale}}})?')
        THEN error('SQLSTATE 22P02: "' || left(x, 64) || '" does not match the format of to_number')
        ELSE CAST(replace(x, ',', '') AS DECIMAL({DIGITS_MAX}, {scale})) END"""


def _format(pattern: str, values: str) -> str:
    def fill(found: re.Match[str]) -> str:
        if found[0] not in ("%s", "%%"):
            raise SqlError("0A000", "format() supports only %s and %%", "use concat() or printf()")
        if found[0] == "%s" and not unused:
            raise SqlError("22023", "too few arguments for format()")
        return unused.pop() or "" if found[0] == "%s" else "%"

    unused: list[str | None] = json.loads(values)[::-1]
    return re.sub("%.?", fill, pattern)


def _checked_json(text: str) -> str:
    """duckdb would accept NaN and trailing commas."""
    json_value(text)
    return text


def _fail(message: str) -> str:
    raise ValueError(message)


TEXT_OPERATIONS: dict[str, Callable[..., str]] = {
    "array": lambda text: array_as_list(text) if is_array_literal(text) else text,
    "bool": lambda text: TRUTHS.get(text.strip().lower(), text.strip()),
    "bytea": lambda text: bytea_value(text).hex(),
    "inet": lambda text: parse_address(text).text,
    "inet key": lambda text: parse_address(text).sort_key,
    "network": lambda text: parse_address(text).network,
    "interval": lambda text: INTERVAL_TEXT.format(*parse_interval(text)),
    "interval fields": lambda text, *numbers: INTERVAL_TEXT.format(*parse_with_fields(text, *map(int, numbers))),
    "divide": lambda text, by: INTERVAL_TEXT.format(*divide_interval(parse_interval(text), float(by))),
    "float out of range": exact_digits.refuse_float,
    "quotient": exact_digits.quotient,
    "power": exact_digits.power,
    "numeric from float": exact_digits.plain_from_float,
    "numeric from text": exact_digits.plain_from_text,
    "roundable": exact_digits.with_sticky_digit,
    "time": respell_time,
    "rounded time": lambda text: respell_time(round_fraction(text)),
    "abbreviation": abbreviation,
    "json": _checked_json,
    "zone": zone_in_expression,
    "zone of timestamp": zone_of_timestamp,
    "jsonb": jsonb_text,
    "uuid": uuid_text,
    "regex": patterns.translate_regex,
    "posix regex": patterns.translate_posix,
    "similar": patterns.translate_similar,
    "narrow": patterns.narrow,
    **longest_matches.OPERATIONS,
    "name": lambda text: text.encode()[:NAME_BYTES_MAX].decode(errors="ignore"),
    "replacement": partial(
        re.sub, r"\\.?", lambda one: {r"\&": r"\0"}.get(one[0], "\\" * (one[0][1:] not in [*"\\0123456789"]) + one[0])
    ),
    "fields": partial(TIME_PART.sub, _translate_time_field),
    "fail": _fail,
    "format": _format,
    "reverse": lambda text: text[::-1],
    "upper": lambda text: "".join(one.upper() if len(one.upper()) == 1 else one for one in text),
}
