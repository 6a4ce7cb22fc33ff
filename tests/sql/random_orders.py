"""Random queries whose results show the order in which PostgreSQL expands arrays and calls nextval.

The order of a table's rows is not defined. So a query reads one row, or sorts or groups by the row's number.
"""

import json
import random
from collections.abc import Iterator

ROWS = 12
# Calls that return a set for the row t, and the integer in an element x.
SETS = {
    "unnest(t.a)": "x",
    "unnest(t.a || t.n)": "x",
    "unnest(string_to_array(array_to_string(t.a, ','), ','))": "x::int",
    "generate_series(t.n * 15, 1, -1)": "x",
    "jsonb_array_elements(t.doc)": "x::text::int",
    "jsonb_array_elements_text(t.doc || to_jsonb(t.n))": "x::int",
}


class OrderScript:
    """Queries on one table of arrays, of which some are empty, long or equal."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.name = f"o{seed}"
        self.key = "" if seed % 2 else "PRIMARY KEY"

    def pick(self, *choices: str) -> str:
        return self.rng.choice(choices)

    def table(self) -> str:
        return self.pick(*[self.name] * 4, f"(SELECT * FROM {self.name} {self.pick('', 'ORDER BY id LIMIT 9')})")

    def limit(self) -> str:
        return self.pick("", "", "LIMIT 1", "LIMIT 40", "LIMIT 3 OFFSET 2", "OFFSET 4")

    def condition(self, number: str) -> str:
        searched = f"(SELECT count(*) FROM {self.name} other WHERE other.id = {number}) = 0"
        return self.pick("true", "t.n > 0", f"{number} % 3 > 0", f"{number} > t.id", searched)

    def elements(self) -> str:
        """FROM and WHERE, with the row t and its element x."""
        call = self.pick(*SETS)
        condition = self.condition(SETS[call])
        source = self.pick(
            *[f"{call} e (x)"] * 4,
            f"{call} WITH ORDINALITY e (x, place)",
            f"(SELECT {call} AS x) e",
            f"(SELECT x FROM {call} s (x) WHERE {condition} {self.limit()}) e",
            f"(SELECT * FROM {call} s (x) ORDER BY {self.pick('1', 'x DESC', '-' + SETS[call])} {self.limit()}) e",
        )
        values = f"({SETS[call]}), (t.n), (0)"  # PostgreSQL may swap the loops of independent sets
        second = self.pick("", "", "", f", unnest(ARRAY[{values}]) f (y)", f", LATERAL (VALUES {values}) f (y)")
        return self.pick(
            f"{self.name} t, {call} e (x) WHERE {condition}",
            f"{self.table()} t, LATERAL {source} {second} WHERE {condition}",
            f"{self.table()} t JOIN LATERAL {source} ON {SETS[call]} <> t.n {second} WHERE {condition}",
            f"{self.table()} t LEFT JOIN LATERAL {source} ON true {second} WHERE true",
        )

    def aggregate(self) -> str:
        return self.pick("array_agg(x::text)", "jsonb_agg(x)", "string_agg(x::text, '-')")

    def joined(self) -> str:
        rows = self.elements()
        one_row = f"{rows} AND t.id = {self.rng.randrange(ROWS)}"
        shown = self.pick("x", "*", "e.*, t.id", "x, to_jsonb(t)")
        window = self.pick("row_number()", "lag(x)", "first_value(x)", "last_value(x)", "rank()", self.aggregate())
        return self.pick(
            f"SELECT {shown} FROM {one_row} {self.limit()}",
            f"SELECT {shown} FROM {rows} ORDER BY t.id",
            f"SELECT x, {window} OVER ({self.pick('', 'PARTITION BY t.id', 'ORDER BY t.id')}) FROM {one_row}",
            f"SELECT DISTINCT ON (t.id) x FROM {one_row}",
            f"SELECT x FROM {one_row} UNION ALL SELECT x FROM {one_row}",
            f"SELECT t.id, {self.aggregate()} FROM {rows} GROUP BY 1 ORDER BY 1",
            f"SELECT {self.aggregate()} FROM (SELECT x FROM {one_row}) s",
            f"WITH s AS (SELECT x FROM {one_row}) SELECT *, row_number() OVER () FROM s",
            f"SELECT x, nextval('{self.name}s') FROM {one_row} {self.limit()}",
        )

    def correlated(self) -> str:
        call = self.pick(*SETS)
        rows = self.pick(call, call, f"(SELECT {call})") + f" e (x) WHERE {self.condition(SETS[call])}"
        value = self.pick(
            f"(SELECT x FROM {rows} LIMIT 1 OFFSET {self.rng.randrange(3)})",
            f"(SELECT {self.aggregate()} FROM {rows})",
            f"ARRAY(SELECT x::text FROM {rows} {self.limit()})",
            f"ARRAY(SELECT y FROM (SELECT x FROM {rows}) s, unnest(ARRAY[{SETS[call]}, 7]) y)",
            "ARRAY(SELECT x FROM unnest(ARRAY[5, 9, 2, 7]) x WHERE x > t.n)",
        )
        return f"SELECT {value} FROM {self.table()} t ORDER BY id"

    def selected(self) -> str:
        """Calls in the select list."""
        drawn = f"nextval('{self.name}s')"
        number = self.pick(drawn, f"upper('n' || {drawn} + n)", f"CASE WHEN n = 0 THEN {drawn} ELSE 6 / n END")
        call = self.pick(*SETS)
        shown = self.pick(number, call, f"{call}, unnest(a)", f"*, {number}, t.*")
        order = self.pick("1 DESC", "n, t.id DESC", "-t.id", "k")
        return self.pick(
            *[f"SELECT id AS k, {shown} FROM {self.table()} t ORDER BY {order} {self.limit()}"] * 3,
            f"SELECT DISTINCT ON (n) {shown} FROM {self.table()} t ORDER BY n, t.id DESC {self.limit()}",
            f"SELECT {call} AS x, id, {number} FROM {self.table()} t ORDER BY x, id {self.limit()}",
            f"SELECT n % 3 + {drawn} * count(*) FROM {self.name} GROUP BY n % 3 ORDER BY max(id) {self.limit()}",
            f"SELECT unnest(array_agg(id ORDER BY -id)) FROM {self.name} GROUP BY n ORDER BY n {self.limit()}",
            f"SELECT {drawn} FROM {self.table()} t {self.pick('', 'ORDER BY 1 DESC')} {self.limit()}",
        )

    def statements(self, count: int) -> Iterator[str]:
        arrays = [self.rng.sample(range(99), length) for length in (0, 1, 3, 5, 30, 70)]
        rows = [
            f"({number}, {self.rng.randrange(4)}, ARRAY{array}::int[], '{json.dumps(array)}')"
            for number, array in enumerate(self.rng.choices(arrays, k=ROWS))
        ]
        yield f"CREATE TABLE {self.name} (id int {self.key}, n int, a int[], doc jsonb)"
        yield f"CREATE SEQUENCE {self.name}s"
        yield f"INSERT INTO {self.name} VALUES {', '.join(rows)}"
        for _ in range(count):
            query = self.rng.choice([self.joined, self.joined, self.correlated, self.selected])()
            yield query
            if "nextval" in query:
                yield f"SELECT nextval('{self.name}s'), setval('{self.name}s', 1)"
        yield f"DROP TABLE {self.name}"
        yield f"DROP SEQUENCE {self.name}s"
