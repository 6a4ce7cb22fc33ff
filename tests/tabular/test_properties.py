"""Random tables in random dialects give the same rows or a refusal, and every export can be imported again."""

import csv
import datetime
import io
import json
import random
from decimal import Decimal

import pytest

from nodedb_node.tabular import parquet
from nodedb_node.tabular.exporting import write_csv, write_json_lines
from nodedb_node.tabular.rows import FileError
from tests.seeds import run_seed
from tests.tabular.reading import Read

TABLES = 200
NAMES = ["id", "name", "City, State", "price; net", "a|b", 'size "xl"', "Größe", "when", "note", "x y"]
WORDS = ["Ann", "Zoë", "Smith, J", "a;b", "x|y", 'say "hi"', '"open', '12"', "two\nlines", "a\tb", " lead", "trail "]
WORDS += ["N/A", "-", "=1+1", "Totally", "#1", "x,y;z"]
CODES = ["007", "+4917612345678", "192.168.100.200", "10.0.0.1", "12E45", "99999999999999.99", "1" * 22, "1.2.3"]


def some_day(rng):
    return datetime.date(2026, 1, 1) + datetime.timedelta(rng.randrange(800))


MAKERS = {
    "text": lambda rng: rng.choice(WORDS),
    "code": lambda rng: rng.choice(CODES),
    "integer": lambda rng: rng.randint(-(10 ** rng.randrange(15)), 10 ** rng.randrange(15)),
    "number": lambda rng: Decimal(rng.randint(-999, 10 ** rng.randrange(1, 12))).scaleb(-rng.randint(1, 4)),
    "date": some_day,
    "boolean": lambda rng: rng.random() < 0.5,
}


def spelled(value, point, day_format):
    if isinstance(value, bool):
        return str(value).upper()
    if isinstance(value, Decimal):
        return format(value, "f").replace(".", point)
    return value.strftime(day_format) if isinstance(value, datetime.date) else "" if value is None else str(value)


def random_table(rng, makers):
    kinds = rng.choices(list(makers), k=rng.randint(1, 5))
    rows = [
        [None if at and rng.random() < 0.1 else makers[kind](rng) for at, kind in enumerate(kinds)]
        for _ in range(rng.randint(1, 12))
    ]
    return dict(zip(rng.sample(NAMES, len(kinds)), kinds, strict=True)), rows


def written(rng, columns, rows):
    """The file's name and contents, and the options that describe it."""
    separator, point = rng.choice(",;\t|"), rng.choice(".,")
    order, day_format = rng.choice([("dmy", "%Y-%m-%d"), ("dmy", "%d.%m.%Y"), ("dmy", "%d/%m/%Y"), ("mdy", "%m/%d/%Y")])
    if separator == "," or len(columns) == 1:  # there, a number without a comma has a decimal point
        point = "."
    lines = [list(columns), *([spelled(value, point, day_format) for value in row] for row in rows)]
    titles = rng.choice([[], [], [["Report"], []], [["Report", *[""] * (len(columns) - 1)], [""] * len(columns)]])
    titles, padding = titles * (len(columns) > 1), [""] * rng.choice([0, 0, 0, 1, 2]) * (len(columns) > 1)
    quotes = separator != "\t" or rng.random() < 0.5 or any({"\t", "\n"} & set("".join(line)) for line in lines)
    lines, end = [*titles, *(line + padding for line in lines)], rng.choice(["\n", "\r\n"])
    text = io.StringIO(newline="")
    if quotes:
        quoting = rng.choice([csv.QUOTE_MINIMAL, csv.QUOTE_ALL])
        csv.writer(text, delimiter=separator, quoting=quoting, lineterminator=end).writerows(lines)
    else:
        text.writelines(separator.join(line) + end for line in lines)
    options = {
        "separator": separator,
        "quotes": quotes,
        "header": len(titles) + 1,
        "options": (f"--dates {order}", f"--decimal {'point' if point == '.' else 'comma'}"),
        "text": tuple(name for name, kind in columns.items() if kind in ("text", "code")),
    }
    name = "a.tsv" if separator == "\t" and rng.random() < 0.5 else "a.csv"
    options["encoding"] = rng.choice(["utf-8", "utf-8-sig", "utf-16", "cp1252"])
    return name, text.getvalue().encode(options["encoding"]), options


def values(found):
    rows = [json.loads(row, parse_float=Decimal) for row in found.rows.values()]
    return [{name: value for name, value in row.items() if value is not None} for row in rows]


def expected(columns, rows):
    plain = [[str(value) if isinstance(value, datetime.date) else value for value in row] for row in rows]
    return [{name: value for name, value in zip(columns, row, strict=True) if value is not None} for row in plain]


def test_a_file_gives_its_rows_or_a_refusal(tmp_path):
    rng, read = random.Random(run_seed()), 0
    for _ in range(TABLES):
        columns, rows = random_table(rng, MAKERS)
        name, content, options = written(rng, columns, rows)
        (tmp_path / name).write_bytes(content)
        assert values(Read(tmp_path / name, **options)) == expected(columns, rows), (content, options)
        try:
            found = Read(tmp_path / name)
        except FileError as error:
            assert " --" in str(error), content
            continue
        if not found.bad and values(found) != expected(columns, rows):
            assert any(f"--{name}" in note for note in found.notes for name in ("quotes", "separator")), content
        read += not found.bad and values(found) == expected(columns, rows)
    assert read > TABLES / 2


EXPORTED = {
    "VARCHAR": lambda rng: rng.choice([*WORDS, *CODES, "1.50", "true", "Total", "id", "a\r", "\0", "a\u2028b"]),
    "BIGINT": lambda rng: rng.randint(-(1 << 63), (1 << 63) - 1) >> rng.randrange(64),
    "DOUBLE": lambda rng: Decimal(repr(rng.choice([1.125, rng.random() * 10.0 ** rng.randint(-300, 300)]))),
    "DATE": some_day,
    "BOOLEAN": MAKERS["boolean"],
}


def replied(value):
    if isinstance(value, Decimal | bool):
        return repr(float(value)).encode() if isinstance(value, Decimal) else str(value).lower().encode()
    return None if value is None else str(value).encode()


@pytest.mark.parametrize("ending", ["csv", "tsv", "jsonl", "parquet"])
def test_an_export_is_imported_again(tmp_path, ending):
    rng, path = random.Random(run_seed()), tmp_path / f"a.{ending}"
    for _ in range(TABLES // 4):
        columns, rows = random_table(rng, EXPORTED)
        result, options = iter([list(map(replied, row)) for row in rows]), {}
        with open(path, "wb") as file:
            if ending == "parquet":
                parquet.write(file, columns, result)
            elif ending == "jsonl":
                write_json_lines(file, columns, result)
            else:
                write_csv(file, columns, result, "," if ending == "csv" else "\t", raw=True)
                text = tuple(name for name, kind in columns.items() if kind == "VARCHAR")
                options = {"text": text, "all_rows": True, "quotes": True, "options": ("--decimal point",), "header": 1}
                options["separator"] = "," if ending == "csv" else "\t"
        found = Read(path, **options)
        assert (values(found), found.bad) == (expected(columns, rows), {}), path.read_bytes()
