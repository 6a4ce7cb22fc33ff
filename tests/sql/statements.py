"""Random tables and random statements about them, and what plain duckdb answers on all rows."""

import math
import random
from collections.abc import Iterable, Sequence
from datetime import date, datetime, timedelta
from typing import Any, NamedTuple

import duckdb
import pyarrow as pa

BEGIN = datetime(2026, 1, 1)
BEGIN_MS = 1_767_225_600_000
SERIES = "cpu"
AGGREGATES = (
    *("count(*)", "count({x})", "sum({x})", "avg({x})", "min({x})", "max({x})", "stddev({x})", "var_pop({x})"),
    *("count(DISTINCT {x})", "median({x})", "sum({x}) / count(*)", "count(*) FILTER ({x} > 7)", "max({k})"),
    *("count(DISTINCT {k})", "sum(DISTINCT {x})"),
)
JOINS = ("JOIN", "JOIN", "JOIN", "LEFT JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN", "SEMI JOIN", "ANTI JOIN")


class Columns(NamedTuple):
    """The expressions over one table, which stands for {t}."""

    numbers: list[str]
    groups: list[str]
    unique: dict[str, str]  # by what they name
    skewed: dict[str, str]  # many rows name the same
    even: dict[str, str]  # few do


COLUMNS = {
    "users": Columns(
        ["{t}.age", "{t}.score", "{t}.city + 1"],
        ["{t}.plan", "{t}.age % 3", "upper({t}.plan)", "{t}.score > 1e6", "date_trunc('month', {t}.seen)"],
        {"user": "{t}.name", "key": "{t}.key"},
        {"city": "{t}.city"},
        {"seller": "{t}.seller", "city": "coalesce({t}.seller, 7)"},
    ),
    "orders": Columns(
        ["{t}.price", "{t}.kind"],
        ["{t}.kind", "{t}.price < 0.5"],
        {},
        {"user": "{t}.buyer", "key": "'users:' || substr({t}.buyer, 2)", "city": "{t}.city"},
        {"seller": "{t}.seller"},
    ),
    "cities": Columns(["{t}.area"], ["{t}.country", "{t}.city"], {"city": "{t}.city"}, {}, {}),
    SERIES: Columns(
        ["{t}.value"], ["{t}.host", "{t}.rack", "date_trunc('hour', {t}.ts)"], {}, {"user": "{t}.host"}, {}
    ),
}
OF_SAMPLES = (
    "{t}.ts >= '2026-01-01 01:00'",
    "{t}.ts BETWEEN '2026-01-01 00:10' AND timestamptz '2026-01-01 04:00+02'",
    "{t}.host IN ('u1', 'u2', 'u5') AND {t}.ts < '2026-01-01 02:00:00.5'",
    "{t}.rack = 'r1' AND {t}.value IS NOT NULL",
    "({t}.rack IS NULL OR {t}.host > 'u3')",
)


def tables(rng: random.Random, users: int) -> dict[str, pa.Table]:
    """With NULLs in all columns but keys, and values that two fifths of the rows have."""

    def table(name: str, n: int, /, **columns: Any) -> pa.Table:
        found = {
            title: [None if rng.random() < 0.1 else value(i) for i in range(n)] for title, value in columns.items()
        }
        there = [any(value is not None for value in row) for row in zip(*found.values(), strict=True)]
        return pa.table({"key": [f"{name}:{i}" for i in range(n)], **found}).filter(there)  # else it is no hash

    def skewed(n: int) -> int:
        return 1 if rng.random() < 0.4 else rng.randrange(n)

    both = {"city": lambda _: skewed(60), "seller": lambda _: rng.randrange(users)}
    people = {"name": "u{}".format, "age": lambda _: rng.randrange(90), "score": lambda _: rng.gauss(1e6, 3)}
    people |= {"plan": lambda _: rng.choice("abc"), "seen": lambda _: date(2026, 1, 1) + timedelta(rng.randrange(100))}
    cities = {"city": lambda i: i + 1 + (i > 2) * 5, "country": lambda i: f"c{i % 7}", "area": lambda _: rng.random()}
    orders = {"buyer": lambda _: f"u{skewed(users * 4 // 3)}", "kind": lambda _: rng.randrange(9)}
    orders |= {"price": lambda _: rng.random()}
    found = {"users": table("users", users, **people, **both), "cities": table("cities", 65, **cities)}
    sold = table("orders", users * 5 // 6, **orders, **both)
    found["orders"] = sold.set_column(sold.num_columns - 1, "seller", sold["seller"].cast(pa.int32()))
    samples = [
        {"key": f"{SERIES}:{n}", "ts": BEGIN + timedelta(minutes=minute), "value": rng.randrange(400) / 10}
        | {"host": f"u{n % 11}", "rack": f"r{n % 3}" if n % 5 else None}
        for n in range(20)
        for minute in rng.sample(range(300), rng.randrange(1, 60))
    ]
    return found | {SERIES: pa.Table.from_pylist(samples)}


def adding(samples: pa.Table) -> Iterable[list[bytes]]:
    """The commands that write the series."""
    for row in samples.to_pylist():
        labels = ["host", row["host"], *(["rack", row["rack"]] if row["rack"] else [])]
        at_ms = BEGIN_MS + (row["ts"] - BEGIN) // timedelta(milliseconds=1)
        words = ["TS.ADD", row["key"], at_ms, row["value"], "ON_DUPLICATE", "LAST", "LABELS", *labels]
        yield [str(word).encode() for word in words]


def plain(whole: dict[str, pa.Table]) -> duckdb.DuckDBPyConnection:
    """A database that has all rows."""
    db = duckdb.connect(config={"threads": 1})
    db.execute("SET GLOBAL TimeZone = 'UTC'")
    for name, table in whole.items():
        db.from_arrow(table).create(name)
    return db


class Source(NamedTuple):
    """A FROM, the tables whose columns can be seen behind it by their aliases, and conditions for WHERE."""

    text: str
    shown: dict[str, str]
    conditions: list[str]


def _links(source: Source, table: str, alias: str) -> list[str]:
    """The equalities that may join one more table, without making very many rows."""
    found, new = list[str](), COLUMNS[table]
    for name, there in source.shown.items():
        old = COLUMNS[there]
        pairs = [(one, new.unique) for one in (old.unique, old.skewed, old.even)]
        pairs += [(old.even, new.even)] if "cities" not in source.shown.values() else []
        pairs += [(old.unique, new.skewed), (old.unique, new.even)] if " JOIN " not in source.text else []
        for left, right in pairs:
            named = [what for what in left if what in right and (what != "city" or "cities" in (there, table))]
            found += [f"{left[what].format(t=name)} = {right[what].format(t=alias)}" for what in named]
    return found


def _joined(rng: random.Random, source: Source, alias: str, last: bool) -> Source:
    """One more table. Only the last one is joined by WHERE: below an outer join duckdb would make all pairs."""
    table, kind = rng.choice([*COLUMNS, "users", "orders"]), rng.choice(JOINS)
    links = _links(source, table, alias)
    if not links:
        return source
    link, conditions = rng.choice(links), source.conditions
    left, _, right = link.partition(" = ")
    on = f"ON {link}" if rng.random() < 0.7 else f"ON {right} = {left} AND {COLUMNS[table].numbers[0]} > 0.3"
    if kind == "JOIN" and last and rng.random() < 0.4:
        kind, on, conditions = "CROSS JOIN", "", [*conditions, link]
    elif " JOIN " not in source.text and left[1:] == right[1:] and rng.random() < 0.5:
        on = f"USING ({left[2:]})"
    sides = [source.text, f"{table} {alias}"]
    if kind not in JOINS[-2:] and rng.random() < 0.3:
        sides = [sides[1], f"({source.text})" if " JOIN " in source.text else source.text]
    shown = source.shown if kind in JOINS[-2:] else source.shown | {alias: table}
    return Source(f"{sides[0]} {kind} {sides[1]} {on.format(t=alias)}".strip(), shown, conditions)


def _source(rng: random.Random) -> Source:
    table = rng.choice([*COLUMNS, "users", "orders"])
    first = f"(SELECT * FROM {table} WHERE key > '{table}:2')" if rng.random() < 0.05 else table
    source = Source(f"{first} a", {"a": table}, [])
    aliases = "bcd"[: rng.choice((0, 1, 1, 1, 2, 2, 3))]
    for alias in aliases:
        source = _joined(rng, source, alias, alias == aliases[-1])
    return source


def statement(rng: random.Random) -> str:
    """A SELECT over up to four tables. With ORDER BY its rows have only one order."""
    source = _source(rng)
    numbers = [one.format(t=alias) for alias, table in source.shown.items() for one in COLUMNS[table].numbers]
    groups = [one.format(t=alias) for alias, table in source.shown.items() for one in COLUMNS[table].groups]
    conditions = [f"{rng.choice(numbers)} > {rng.random() * 40:.3f}", f"{rng.choice(groups)} IS NOT NULL"]
    conditions += [f"coalesce({rng.choice(numbers)}, 0) < 20", f"({rng.choice(numbers)}) IS NULL"]
    conditions += [one.format(t=t) for t, table in source.shown.items() if table == SERIES for one in OF_SAMPLES]
    conditions = [*source.conditions, *rng.sample(conditions, rng.choice((0, 0, 1, 1, 2)))]
    conditions += ["1 > 2"] if rng.random() < 0.05 else []
    rows = f"FROM {source.text}" + (f" WHERE {' AND '.join(conditions)}" if conditions else "")
    chosen = rng.sample(groups, rng.randrange(3))
    limit = rng.choice(("", " LIMIT 5", " LIMIT 7 OFFSET 3"))
    if rng.random() < 0.25:
        picked = [*chosen, rng.choice(numbers)]
        order = [f"{one}{rng.choice(('', ' DESC', ' NULLS FIRST'))}" for one in rng.sample(picked, len(picked))]
        ordered = f" ORDER BY {', '.join(order)}{limit}" if rng.random() < 0.8 else ""
        return f"SELECT {rng.choice(('', '', 'DISTINCT '))}{', '.join(picked)} {rows}{ordered}"
    made = [
        rng.choice(AGGREGATES).format(x=rng.choice(numbers), k=rng.choice(groups)) for _ in range(rng.randrange(1, 4))
    ]
    by = ", ".join(chosen)
    group = rng.choice((f" GROUP BY {by}", f" GROUP BY {by}", f" GROUP BY ROLLUP ({by})")) if chosen else ""
    having = " HAVING count(*) > 3" if rng.random() < 0.2 else ""
    ordered = f" ORDER BY {by}{limit}" if chosen and "ROLLUP" not in group and rng.random() < 0.4 else ""
    return f"SELECT {', '.join(chosen + made)} {rows}{group}{having}{ordered}"


def same(found: Any, wanted: Any) -> bool:
    """Sums depend on the order of the rows in their last digits."""
    if isinstance(found, float) and isinstance(wanted, float):
        return math.isclose(found, wanted, rel_tol=1e-6, abs_tol=1e-6)
    return bool(found == wanted)


def rows_of(table: pa.Table) -> list[tuple[Any, ...]]:
    return [*zip(*(column.to_pylist() for column in table.columns), strict=True)]


def agree(text: str, found: Sequence[Sequence[Any]], wanted: Sequence[Sequence[Any]]) -> bool:
    """Whether two answers to the statement have the same rows, and with ORDER BY in the same order."""

    def place(row: Sequence[Any]) -> Any:  # it does not depend on how sums of fractions are rounded
        fractions = [float(f"{value:.9g}") for value in row if isinstance(value, float)]
        return repr([None if isinstance(value, float) else [value] for value in row]), fractions

    if " ORDER BY " not in text:
        found, wanted = sorted(found, key=place), sorted(wanted, key=place)
    return len(found) == len(wanted) and all(all(map(same, *rows)) for rows in zip(found, wanted, strict=True))
