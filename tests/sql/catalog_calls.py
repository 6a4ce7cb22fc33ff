"""Calls, with edge values, of everything in PostgreSQL's catalog that DuckDB or the signature table has too."""

import itertools
from typing import NamedTuple

from workers.engines.sql.parse.scanner import quote_literal

# By PostgreSQL's name for the type. The first value is an ordinary one, and NULL is added.
EDGES = {
    "bool": ("t", "f"),
    "int2": ("2", "0", "-32768", "32767"),
    "int4": ("2", "0", "-1", "-2147483648", "2147483647"),
    "int8": ("2", "0", "-1", "-9223372036854775808", "9223372036854775807"),
    "numeric": ("2.5", "0", "-0.5", "-12345678901234567890.5", "0.000000000001"),
    "float4": ("0.5", "-0", "3.4e38", "1e-37", "-Infinity", "NaN"),
    "float8": ("0.5", "-0", "-2.5", "1.7e308", "1e-307", "Infinity", "-Infinity", "NaN"),
    "text": ("a", "", " É\u0301ß a,\"b\\", "%_"),
    "varchar": ("a", "", "1 "),
    "bpchar": ("a", "", "a  "),
    "bytea": ("a", "", r"\x00ff5c61"),
    "bit": ("101", "0", "111111111"),
    "uuid": ("a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11", "00000000-0000-0000-0000-000000000000"),
    "inet": ("10.1.2.3/8", "0.0.0.0/0", "::1"),
    "date": ("2024-01-31", "0044-03-15 BC", "0001-01-01", "12345-02-07", "infinity", "-infinity"),
    "time": ("10:20:30.5", "00:00", "24:00"),
    "timetz": ("10:20:30.5+02", "00:00-11:30", "24:00+00"),
    "timestamp": ("2024-02-29 10:20:30.25", "0044-03-15 12:00:00.5 BC", "12345-02-07", "infinity", "-infinity"),
    "timestamptz": ("2024-03-30 23:20:30.25+00", "0044-03-15 12:00+00 BC", "12345-02-07 00:00+00", "infinity"),
    "interval": ("1 day 02:03:04.5", "0", "-14 months 40 days -25:00:00.5", "1000 years"),
    "json": ('{"a": {"a": [1, "é"]}, "k": null}', "{}", "[]", "null", '"a"', "[[1.50], [], 1e2]"),
    "_int4": ("{2,1,2}", "{}", "{NULL,1}"),
    "_text": ("{a}", "{}", '{NULL,"","a b"}'),
}  # fmt: skip
EDGES["jsonb"] = EDGES["json"]
NESTED_ARRAY = "ARRAY[[1, 2], [3, NULL]]"
ROW = "ROW(1, 'a b'::text, NULL::int, ARRAY[true])"
SPELLINGS = {"bit": "bit varying", "_int4": "int4[]", "_text": "text[]"}  # `bit` alone has the length 1
ELEMENTS = ("int4", "text", "float8", "timestamp", "bytea", "interval")
# The types that stand in for pseudo-types, in each of the instances of an overload.
ARRAY_INSTANCES = [{"array": "_int4", "element": "int4"}, {"array": "_text", "element": "text"}]
UNITS = "microseconds milliseconds second minute hour day week month quarter year decade century millennium"
FIELDS = f"{UNITS} epoch dow isodow doy isoyear julian timezone timezone_hour timezone_minute"
ZONES = "Asia/Tokyo UTC"
WORDS = {  # for the text at a place of some functions
    ("date_part", 0): FIELDS,
    ("extract", 0): FIELDS,
    ("date_trunc", 0): UNITS,
    ("date_trunc", 2): ZONES,
    ("timezone", 0): ZONES,
    ("make_timestamptz", 6): ZONES,
    ("encode", 1): "hex base64 escape",
    ("decode", 1): "hex base64 escape",
    ("convert_to", 1): "UTF8",
    ("convert_from", 1): "UTF8",
    ("length", 1): "UTF8",
    ("format", 0): "%s",
    ("to_char", 1): "YYYY-MM-DD IYYY/IW/DDD HH12:MI:SS.US",
}
GROWING = ("repeat", "lpad", "rpad", "generate_series", "factorial")  # extreme arguments would fill the memory
OVERLOADS = """
WITH overloads AS (
    SELECT proname AS name,
        CASE WHEN aggkind <> 'n' THEN 'ordered' WHEN proretset THEN 'set' ELSE prokind::text END AS kind,
        proargtypes::oid[] AS types
    FROM pg_proc LEFT JOIN pg_aggregate ON aggfnoid = oid WHERE proname = ANY (%s)
    UNION ALL SELECT oprname, 'operator', array_remove(ARRAY[oprleft, oprright], 0) FROM pg_operator
    WHERE oprname NOT IN ('<>', '<=', '>=', '>')  -- they follow from = and <
    UNION ALL SELECT typname, 'cast', ARRAY[castsource] FROM pg_cast JOIN pg_type ON pg_type.oid = casttarget)
SELECT name, kind, ARRAY(SELECT typname::text FROM unnest(types) WITH ORDINALITY AS u (type, place)
    JOIN pg_type ON oid = type ORDER BY place)
FROM overloads ORDER BY 1, 2, 3"""


class Overload(NamedTuple):
    """A function, an operator or a cast, for arguments of these types."""

    name: str  # of a cast: its type
    kind: str  # f, a or w as in pg_proc; or set, ordered, operator or cast
    types: tuple[str, ...]

    def __str__(self):
        return f"{'::' * (self.kind == 'cast')}{self.name}({', '.join(self.types)})"


def shared_overloads(witness, function_names):
    """PostgreSQL's operators and casts, and its functions with these names, for the types of EDGES."""
    listed = [Overload(name, kind, (*types,)) for name, kind, types in witness.execute(OVERLOADS, [[*function_names]])]
    listed += [Overload("text", "cast", (name,)) for name in EDGES]  # these casts are in no catalog
    listed += [Overload(name, "cast", ("text",)) for name in EDGES]
    instances = (instance for overload in listed for instance in _instances(overload))
    return [
        overload
        for overload in dict.fromkeys(instances)
        if {*overload.types} <= {*EDGES, "record"} and (overload.kind != "cast" or overload.name in EDGES)
    ]


def _instances(overload):
    generic = {name for name in overload.types if name in ("any", "anyelement", "anycompatible", "anynonarray")}
    arrays = {name for name in overload.types if name in ("anyarray", "anycompatiblearray")}
    choices = ARRAY_INSTANCES if arrays else [{"element": name} for name in (*ELEMENTS, "_int4", "record")]
    for choice in choices:
        given = dict.fromkeys(generic, choice["element"]) | dict.fromkeys(arrays, choice.get("array"))
        given |= {"name": "text"} if overload.kind == "f" else {}
        yield overload._replace(types=tuple(given.get(name, name) for name in overload.types))


def _values(overload, place):
    name = overload.types[place]
    if name == "record":
        return [ROW]
    texts = EDGES[name]
    if overload.kind == "cast" and name == "text":  # it reads the values of the other type
        texts = EDGES[overload.name]
    elif name == "text" and (words := WORDS.get((overload.name, place))):
        texts = words.split()
    elif overload.name in GROWING and name != "text":
        texts = [text for text in texts if len(text) < 5] or texts[:1]
    values = [f"{quote_literal(text)}::{SPELLINGS.get(name, name)}" for text in (*texts, None)]
    return values + [NESTED_ARRAY] * (name == "_int4")


def _argument_rows(overload):
    """Each argument varies alone, and all vary together. A word, such as a unit, meets each other value."""
    columns = [_values(overload, place) for place in range(len(overload.types))]
    if (overload.name, 0) in WORDS and len(columns) == 2:
        return [*itertools.product(*columns)]
    first = [column[0] for column in columns]
    rows = [(*first[:place], value, *first[place + 1 :]) for place, column in enumerate(columns) for value in column]
    return [*dict.fromkeys([(*first,), *rows, *zip(*columns, strict=False)])]


def calls_of(overload):
    """What follows SELECT in each call. An aggregate gets one edge value alone, and beside an ordinary one."""
    name, kind, _ = overload
    rows = _argument_rows(overload)
    for row in rows:
        arguments = ", ".join(row)
        columns = ", ".join(f"c{place}" for place in range(len(row)))
        if kind == "cast":
            yield f"{arguments}::{SPELLINGS.get(name, name)}"
        elif kind == "operator":
            yield " ".join([*row[:-1], name, row[-1]])
        elif kind == "w":
            yield f"{name}({arguments}) OVER ()"
        elif kind == "a" and row:
            yield f"{name}({arguments})"
            yield f"(SELECT {name}({columns}) FROM (VALUES ({', '.join(rows[0])}), ({arguments})) AS v ({columns}))"
        elif kind == "ordered":
            direct = {"mode": ""}.get(name, "0.5" if name.startswith("percentile") else rows[0][-1])
            values = f"(VALUES ({rows[0][-1]}), ({row[-1]}), ({row[-1]})) AS v (c)"
            yield f"(SELECT {name}({direct}) WITHIN GROUP (ORDER BY c) FROM {values})"
        elif name == "extract":
            yield f"extract({row[0].removesuffix('::text')} FROM {row[1]})"
        elif name == "position":
            yield f"position({row[1]} IN {row[0]})"
        else:
            yield f"{name}({arguments or '*' * (kind == 'a')})"
            if kind == "set":
                yield f"* FROM {name}({arguments})"
