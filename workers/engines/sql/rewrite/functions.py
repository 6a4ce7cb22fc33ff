"""Gives duckdb the functions that rewritten queries call, and some of PostgreSQL's that it lacks. Pure."""

from __future__ import annotations

import re

import duckdb

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.syntax_tree import Node, constant_node, function_call_node, string_constant_value
from workers.engines.sql.rewrite import json_values, wide_numerics
from workers.engines.sql.schema.table import DIGITS_MAX

MACROS = r"""CREATE MACRO btrim(x) AS trim(x, ' '), (x, characters) AS trim(x, characters);
CREATE MACRO initcap(x) AS array_to_string(list_transform(regexp_extract_all(x, '[\pL\pN]+|[^\pL\pN]+'),
  lambda word: upper(word[1]) || lower(word[2:])), '');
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
  time_with_precision(x + to_microseconds(500000 // (10 ** least(digits, 6))::BIGINT), digits);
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
# duckdb has functions of these names, but none with this number of arguments or with PostgreSQL's result.
OVERLOADS = {
    ("lpad", 2): "(x, n) AS lpad(x, n, ' ')",
    ("rpad", 2): "(x, n) AS rpad(x, n, ' ')",
    ("to_hex", 1): "(x) AS lower(CASE typeof(x) WHEN 'INTEGER' THEN right(hex(x), 8) ELSE hex(x) END)",
    ("date_trunc", 3): "(unit, x, zone) AS timezone(zone, date_trunc(unit, timezone(zone, x::TIMESTAMPTZ)))",
    ("array_position", 3): "(x, one, start) AS list_position(x[greatest(start, 1):], one) + greatest(start, 1) - 1",
    ("array_to_string", 3): """(x, separator, filler) AS
        array_to_string(list_transform(x, lambda one: coalesce(one::VARCHAR, filler)), separator)""",
}
BYTEA_OVERLOADS = {  # their first argument is a bytea
    ("convert_from", 2): "(x, encoding) AS decode(if_utf8(x, encoding))",
    ("length", 2): "(x, encoding) AS length(decode(if_utf8(x, encoding)))::INTEGER",
    ("encode", 2): r"""(x, form) AS CASE lower(form) WHEN 'hex' THEN lower(hex(x))
        WHEN 'base64' THEN regexp_replace(base64(x), '[^=]{76}', '\0' || chr(10), 'g')
        ELSE error('SQLSTATE 22023: encode supports only hex and base64') END""",
}
DECODERS = {  # templates for decode(x, format)
    "hex": r"""CASE WHEN NOT regexp_full_match(x, '\s*([[:xdigit:]]{2}\s*)*')
        THEN error('SQLSTATE 22023: invalid hexadecimal data') ELSE unhex(regexp_replace(x, '\s', '', 'g')) END""",
    "base64": r"from_base64(regexp_replace(x, '\s', '', 'g'))",
}
TIME_FIELDS = {
    "YYYY": "%Y", "YY": "%y", "IYYY": "%G", "IW": "%V", "MM": "%m", "FMMM": "%-m", "DDD": "%j", "DD": "%d",
    "FMDD": "%-d", "HH24": "%H", "HH12": "%I", "HH": "%I", "MI": "%M", "SS": "%S", "MS": "%g", "US": "%f",
    "FMDDD": "%-j", "FMHH24": "%-H", "FMHH12": "%-I", "FMMI": "%-M", "FMSS": "%-S",
}  # fmt: skip
TIME_FIELDS |= {name.lower(): field for name, field in TIME_FIELDS.items()}
TIME_FIELDS |= {"AM": "%p", "PM": "%p", "FMMonth": "%B", "Mon": "%b", "FMDay": "%A", "Dy": "%a"}
TIME_FIELDS |= {"TMMonth": "%B", "TMMon": "%b", "TMDay": "%A", "TMDy": "%a", "OF": "%z", "TZ": "%Z"}
TIME_PART = re.compile(rf'(?i:SSSS)|{"|".join(sorted(TIME_FIELDS, reverse=True))}|"[^"\\]*"|.', re.DOTALL)
NUMBER_FORMAT = re.compile(r"(?:FM)?S?([09,G]*)(?:[.D]([09]*))?", re.IGNORECASE)


def register_functions(db: duckdb.DuckDBPyConnection) -> None:
    wide_numerics.register_numeric_functions(db)
    json_values.register_json_functions(db)
    overloads = [f"CREATE MACRO postgres_{name}{body}" for (name, _), body in (OVERLOADS | BYTEA_OVERLOADS).items()]
    db.execute("; ".join([MACROS, REGEXP_MACROS, *overloads]))


def translate_time_format(pattern: Node) -> Node:
    """Translates a format of to_char into one of strftime. Raises SqlError."""

    def translate_format_field(found: re.Match[str]) -> str:
        if (part := found[0]) not in TIME_FIELDS and (part.isalnum() or part in '"\\'):
            raise SqlError("0A000", f'the format "{found.string[:64]}" is not supported', "use strftime or strptime")
        return TIME_FIELDS.get(part, part.strip('"').replace("%", "%%"))

    if pattern["class"] == "CAST":
        return translate_time_format(pattern["child"])
    if pattern["class"] != "CONSTANT":
        raise SqlError("0A000", "the format of a date or time must be a constant")
    return (
        pattern
        if (text := string_constant_value(pattern)) is None
        else constant_node("STRING", TIME_PART.sub(translate_format_field, text))
    )


def to_number_template(pattern: Node) -> str:
    """The expression for to_number(x, pattern). It refuses what PostgreSQL would cut or skip. Raises SqlError."""
    if not (found := NUMBER_FORMAT.fullmatch(string_constant_value(pattern.get("child", pattern)) or "?")):
        raise SqlError("0A000", "to_number takes only a constant format with a sign, digits, commas and a point")
    whole, scale = "".join(r"\d?" if one.isdigit() else ",?" for one in found[1]), len(found[2] or "")
    return rf"""CASE WHEN NOT regexp_full_match(x, '[+-]?{whole}(\.\d{{0,{scale}}})?')
        THEN error('SQLSTATE 22P02: "' || left(x, 64) || '" does not match the format of to_number')
        ELSE CAST(replace(x, ',', '') AS DECIMAL({DIGITS_MAX}, {scale})) END"""


def format_as_concat(pattern: str, values: list[Node]) -> Node:
    """Translates a call of format() into one of concat(). Raises SqlError."""
    parts, unused = list[Node](), values[::-1]
    for part in re.findall("%.?|[^%]+", pattern):
        if part[0] == "%" and part not in ("%s", "%%"):
            raise SqlError("0A000", "format() supports only %s and %%", "use concat() or printf()")
        if part == "%s" and not unused:
            raise SqlError("22023", "too few arguments for format()")
        parts.append(unused.pop() if part == "%s" else constant_node("STRING", part.removeprefix("%")))
    return function_call_node("concat", *parts)
