"""Calls of each line of the signature table, for its test and for `tools/bench signatures`."""

import itertools
import os
import random
import re

from workers.engines.sql.parse.scanner import quote_literal
from workers.engines.sql.rewrite.signatures import GENERIC
from workers.engines.sql.values.zones import ABBREVIATIONS

CALLS = int(os.environ.get("SQL_CALLS", "0"))  # random ones for each line, besides those that vary one argument
DOCUMENTS = ['{"a": {"b": [1, "é"]}, "k": null}', '[1, "a", null]', "{}", "[]", '{"a": 20.0}', "[0, 1.50, [2.0]]"]
SAMPLES = {  # by family: a type, an ordinary value, and others
    "int": ("int", "2", "1", "0", "-3", "40"),
    "numeric": ("numeric(18, 2)", "2.50", "0", "-0.50", "9999999999.99"),
    "unscaled": ("numeric", "2.5", "0", "100"),
    "float": ("float8", "0.5", "0", "-2.5", "3", "1e20", "5e-5", "1767261600000", "1e15", "Infinity", "NaN"),
    "float4": ("float4", "0.1", "3", "1234567", "1e-4", "-Infinity"),
    "text": ("text", "a", "", " Größe & e\u0301a\u00a0", "a_b%\na", "12", "1.5"),
    "regex": ("text", "a", r"\W+", r"(\w).", r"[\w&]+", r"(x)?(\w{2,200}) ?[\w&]{1,255}", "[[:upper:]]{1,9}"),
    "similar": ("text", "a%", "_._", "(a|1)%"),
    "replacement": ("text", "-", r"<\&>", ""),
    "flags": ("text", "i", "n"),
    "fields": ("text", "YYYY-MM-DD"),
    "zone": ("text", "Asia/Tokyo", "UTC", "UTC+2", "-05:30", *ABBREVIATIONS),
    "bool": ("bool", "t", "off"),
    "bytea": ("bytea", "ab", "", r"\x00ff5c"),
    "uuid": ("uuid", "A0EEBC999C0B4EF8BB6D6BB9BD380A11"),
    "date": ("date", "2024-01-31", "2000-02-29", "1969-12-31"),
    "time": ("time", "10:20:30.5", "00:00"),
    "timetz": ("timetz", "10:20:30.5+02", "2020-05-26 13:30:25.575401-04:30"),
    "timestamp": ("timestamp", "2024-01-31 10:20:30.25", "1969-12-31 23:59:59.5", "2000-03-26"),
    "timestamptz": ("timestamptz", "2024-03-30 23:20:30.25+00", "2024-04-02 00:00+02"),
    "interval": ("interval", "1 day", "14 months 3 hours", "-90 minutes"),
    "inet": ("inet", "10.0.0.0/8", "10.1.2.3", "0.0.0.0/0", "2001:DB8:0::1/64", "::ffff:1.2.3.4"),
    "json": ("jsonb", *DOCUMENTS),
    "array": ("int[]", "{2,1,2}", "{}", "{NULL,1}"),
    "texts": ("text[]", "{a}", "{}", "{a,b,1}"),
}
SAMPLES |= {"int4": SAMPLES["int"], "jsonb": SAMPLES["json"], "element": SAMPLES["int"]}
UNITS = "hour second milliseconds day week month quarter year decade century"
WORDS = {  # for the text at a place of some functions
    ("extract date_part", 0): f"{UNITS} epoch dow isodow doy",
    ("date_trunc", 0): UNITS,
    ("make_timestamptz", 6): "Asia/Tokyo CET UTC+2 -05:30 +0530 +10 -3",
    ("::date ::timestamp ::timestamptz", 0): "2024-02-29 03/01/26",
    ("encode decode", 1): "hex base64",
    ("convert_to convert_from length", 1): "UTF8",
    ("format", 0): "%s%% %I %L %1$s%1$s",
    ("to_char", 1): 'YYYY-MM-DD YYYY"Q"Q Day,DD FMDAY/month/FMMonth',
    ("to_number", 0): "12 -1.5",
    ("to_number", 1): "S99.9",
    ("to_date to_timestamp", 0): "2024-02-29 2023-02-29",
}
FORMS = {
    "[]": "({})[{}]", "//": "{} / {}", "similar_to": "{} SIMILAR TO {}", "extract": "extract({} FROM {})",
    "position": "position({1} IN {0})", "quantile_cont": "percentile_cont(0.5) WITHIN GROUP (ORDER BY {})",
}  # fmt: skip
WINDOWS = ("first_value", "last_value", "lag", "lead", "nth_value", "ntile")
# These depend on the session, have no arguments, or are compared by tests/sql/scripts/.
ELSEWHERE = re.compile(
    r"(pg|has|inet|current|enum)_(?!typeof).*|.*(val|uuid.*|rank|(ment|clock|tion)_timestamp)|[<=>]=?|<->|now|pi|"
    r"random|setseed|mode|like.*|row_number|cume_dist|generate_subscripts|json_each|regexp_matches|(row|array)_to_json"
)


def values_of(name, place, family):
    if family == "row":
        return ["(1, 'a b')", r"""ROW(NULL::int, '', true, 'q"\', ARRAY[1, 2], (0.5::float8, 'x,y'))"""]
    kind, *texts = SAMPLES[family]
    for (names, at), words in WORDS.items():
        texts = words.split() if name in names.split() and (at, family) == (place, "text") else texts
    if family == "int" and not name[0].isalpha():
        texts += ["2147483647", "-2147483648"]
    if family == "float" and re.match(
        r"\^|pow|exp|stddev|var|regr|corr|to_timestamp", name
    ):  # docs/sql.md lists the difference
        texts = texts[:4]
    if (name, place) == ("regexp_instr", 4):
        texts = ["0", "1", "2"]
    if name == "chr":  # the texts of a table over a prefix may have NUL
        texts = ["65", "233", "-3"]
    if (name, family) == ("generate_series", "timestamp"):
        texts = texts[:1]
    if (name, place) == ("extract", 0):
        return texts
    kind = "json" if kind == "jsonb" and name.startswith("json_") else kind
    return [f"{quote_literal(text)}::{kind}" for text in (*texts, None)]


def written(name, arguments):
    if name in FORMS:
        return FORMS[name].format(*arguments)
    if name.startswith("::"):
        return f"{arguments[0]}::{SAMPLES[name[2:]][0]}"
    if name.endswith(("_any", "_all")) and "~~" in name:
        return f"{arguments[0]} {name.replace('_', ' ')} ({arguments[1]})"
    if not name[0].isalpha():
        return " ".join([*arguments[:-1], name, arguments[-1]])
    return f"{name}({', '.join(arguments)}){' OVER ()' * (name in WINDOWS)}"


def calls_of(signature):
    """Yields lists of calls with the same types."""
    for rows in arguments_of(signature):
        yield [*dict.fromkeys(written(signature.name, row) for row in rows)]


def arguments_of(signature):
    """Yields the arguments of those calls. The first of each list are ordinary ones."""
    count = len(signature.parameters) + "".join(signature.parameters[:1]).endswith("...")
    for chosen, generic in itertools.product(itertools.product(*signature.families(count)), ("text", "float", "bool")):
        families = [generic if one in GENERIC - {"element"} else one for one in chosen]
        if generic == "text" or families != [*chosen]:
            columns = [values_of(signature.name, *one) for one in enumerate(families)]
            first, rng = [column[0] for column in columns], random.Random(0)
            rows = [[*first[:at], one, *first[at + 1 :]] for at, column in enumerate(columns) for one in column]
            rows += [[*map(rng.choice, columns)] for _ in range(CALLS)]
            yield rows
