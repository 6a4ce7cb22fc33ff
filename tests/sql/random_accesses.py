"""Random statements that reach their rows by keys, ranges, alternatives and joins, also beside scanned tables."""

import random

# For each column: its type, its stored values, and further bounds.
COLUMNS = {
    "a": ("int", ["0", "1", "2", "3"], ["1.5", "2.0", "-0.5", "1e0", "' 2'", "abs(-2)", "5 / 2", "2.5::float8"]),
    "b": ("bigint", ["-1", "0", "1", "7"], ["'+1'", "0.4", "0.6", "power(1, 3)"]),
    "price": ("numeric(6, 2)", ["0", "1.25", "-3.10", "1.26"], ["1.255", "125e-2", "'1.251'", "round(1.254, 2)"]),
    "exact": ("numeric", ["0.5", "10", "0.000000000000001"], ["1e1"]),
    "score": ("float8", ["0.25", "-2", "0.00006103515625", "'NaN'"], ["6.103515625e-05", "1e-30", "sqrt(0.0625)"]),
    "ratio": ("real", ["0.1", "0.5"], ["1e-1", "5e-1", "'0.1'"]),
    "word": ("text", ["''", "'a'", "'ab'", "'B'"], ["lower('A')", "concat('a', 'b')", "'abc'::varchar(2)"]),
    "code": ("char(2)", ["'a'", "'ab'"], ["'a '"]),
    "day": ("date", ["'2026-01-01'", "'2026-01-02'"], ["date '2026-01-03' - 1", "timestamp '2026-01-01 13:00'"]),
    "seen": (
        "timestamptz",
        ["'2026-01-01 00:00Z'", "'2025-12-31 23:00Z'"],
        ["'2026-01-01'", "date '2026-02-01' - interval '1 month'", "date_trunc('year', now()) - interval '99 years'"],
    ),
}
INDEXES = [
    ("a", "b"),
    ("b", "price"),
    ("price",),
    ("score", "a"),
    ("word", "a"),
    ("day",),
    ("seen",),
    ("code", "ratio"),
]
ROWS = 40


class AccessScript:
    """The tables are `t` with many indexes, `pairs` with a key of two columns, and `plain` without any."""

    def __init__(self, seed: int) -> None:
        self._rng = random.Random(seed)

    def setup(self) -> list[str]:
        columns = ", ".join(f"{name} {kind}" for name, (kind, _, _) in COLUMNS.items())
        rows = (f"({number}, {', '.join(map(self._value, COLUMNS))})" for number in range(ROWS))
        indexes = (", ".join(name + self._pick("", " DESC") for name in index) for index in INDEXES)
        return [
            f"CREATE TABLE t (id int PRIMARY KEY, {columns})",
            *(f"CREATE INDEX ON t ({index})" for index in indexes),
            f"INSERT INTO t VALUES {', '.join(rows)}",
            "CREATE TABLE pairs (x int, y int, z int UNIQUE, PRIMARY KEY (x, y))",
            "INSERT INTO pairs SELECT i % 3, i / 3, nullif(i, 2) FROM generate_series(0, 10) i",
            "CREATE TABLE plain (id int, k int)",
            "INSERT INTO plain VALUES (1, 1), (2, 1), (3, NULL), (99, 3)",
        ]

    def _pick(self, *choices: str) -> str:
        return self._rng.choice(choices)

    def _value(self, name: str) -> str:
        if name not in COLUMNS:
            return self._pick(*"0123", *"0123", "NULL")
        return self._pick(*COLUMNS[name][1] * 2, "NULL")

    def _bound(self, name: str) -> str:
        return self._pick(self._value(name), self._value(name), self._pick(*COLUMNS.get(name, COLUMNS["a"])[2]))

    def _test(self, names: tuple[str, ...]) -> str:
        first, last = names[0], names[-1]
        sign = self._pick("<", "<=", ">", ">=")
        rows = [f"({self._value(last)}, {self._value(first)})" for _ in range(4)]
        return self._pick(
            f"{first} = {self._bound(first)}",
            f"{first} IN ({self._bound(first)}, {self._value(first)})",
            f"{first} IS NULL",
            f"{first} {sign} {self._bound(first)}",
            f"{self._bound(first)} {sign} {first}",
            f"{first} BETWEEN {self._bound(first)} AND {self._bound(first)}",
            f"{first} = {self._value(first)} AND {last} {self._pick('=', sign)} {self._bound(last)}",
            f"({first}, {last}) {sign} ({self._value(first)}, {self._value(last)})",
            f"({last}, {first}) IN ({', '.join(rows)})",
            f"({last}, {first}) = {rows[0]}",
            f"({first} = {self._value(first)} OR {first} = {self._value(first)})",
        )

    def _condition(self, indexes: list[tuple[str, ...]]) -> str:
        index, other = self._rng.choices(indexes, k=2)
        first, second = self._test(index), self._test(self._rng.choice([index, other]))
        return self._pick(first, first, f"({first} OR {second})", f"{first} AND {second}")

    def _aggregate(self) -> str:
        distinct = self._pick("", "", "DISTINCT ")
        return self._pick(
            f"count({distinct}{self._pick(*COLUMNS)})",
            f"{self._pick('sum', 'avg')}({distinct}{self._pick('a', 'b', 'price', 'exact', 'score', 'a * b + 1')})",
            f"{self._pick('min', 'max')}({self._pick(*COLUMNS)})",
            self._pick("count(*)", "coalesce(sum(a), 0)", "count(1)", "max(b) - min(a)"),
        )

    def statement(self) -> str:
        where = self._condition([*INDEXES, ("t.id",)])
        pair = self._condition([("x", "y"), ("x", "y"), ("z",)])
        name, other = self._rng.sample([*COLUMNS], 2)
        join, second_join = (self._pick("JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN") for _ in range(2))
        limit = f"LIMIT {self._pick('1', '3', '50')}"
        locks = self._pick("", "FOR UPDATE", "FOR SHARE NOWAIT")
        having = self._pick("", f"HAVING count(*) > {self._pick(*'012')}")
        return self._pick(
            f"SELECT * FROM t WHERE {where}",
            f"SELECT * FROM pairs WHERE {pair} ORDER BY y, x {limit} {locks}",
            f"SELECT {self._pick('id', 'abs(id)')} FROM t WHERE {where} ORDER BY {name} DESC, id {limit}",
            f"SELECT * EXCLUDE (b) FROM t WHERE {where}",
            f"SELECT {self._aggregate()}, {self._aggregate()} FROM t WHERE {where}",
            f"SELECT {self._aggregate()} FROM t WHERE id < {self._pick('0', '7', '30')}",
            f"SELECT {name}, {self._aggregate()} AS v FROM t WHERE {where} GROUP BY {self._pick('1', name)} {having}"
            f" ORDER BY {self._pick('v', '2', 'count(*)')} DESC, 1 {limit}",
            f"SELECT id, {self._aggregate()} FROM t WHERE id >= 0 GROUP BY id",
            f"SELECT DISTINCT {name}, {other} FROM t WHERE {where} ORDER BY 2, {name} {limit}",
            f"SELECT id, z FROM pairs, t WHERE x = a AND y = b AND {self._pick(where, pair)} ORDER BY id {limit}",
            f"SELECT {self._aggregate()} FROM t, pairs WHERE x = a AND {where} AND {pair}",
            f"SELECT t.id, k FROM t {join} plain {self._pick('ON k = a', 'USING (id)')} WHERE {where}",
            f"SELECT t.id, k, z FROM plain {join} t ON k = a {second_join} pairs p ON p.z = t.b"
            f" WHERE {self._pick(where, pair, f'{where} AND p.x = t.a', f'{pair} AND t.a = coalesce(p.z, 1)')}",
            f"SELECT id FROM t WHERE {where} AND a {self._pick('IN', 'NOT IN')} (SELECT k FROM plain WHERE id < 3)",
            f"SELECT id, (SELECT sum(k) FROM pairs p, plain WHERE p.x = t.a AND k = p.y) FROM t WHERE {where}",
            f"SELECT id, (SELECT count(*) FROM t s WHERE s.a + 0 = t.a) FROM t WHERE {where} ORDER BY id {limit}",
            f"UPDATE t SET price = price + '0.5' WHERE {where} RETURNING id, price",
            f"DELETE FROM pairs WHERE {pair} RETURNING *",
            f"DELETE FROM t USING plain WHERE k = a AND {where} RETURNING t.id",
        )
