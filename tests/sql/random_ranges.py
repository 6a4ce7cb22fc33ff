"""Random ordered indexes, and statements with ranges, orders and limits on them."""

import random
from collections.abc import Iterator

LONG = "x" * 600  # longer than a member's sort key
ASCENDING = {  # stored texts of each type
    "smallint": ["-32768", "-1", "0", "255", "256", "32767"],
    "bigint": ["-9223372036854775808", "-256", "0", "1", "9223372036854775807"],
    "numeric(20, 2)": ["-999999999999999999.99", "-10.00", "-1.01", "-1.00", "0.00", "0.01", "1.00", "1.10", "10.00"],
    "real": ["-Infinity", "-1.5", "0", "1e-30", "0.1", "3e+38", "Infinity", "NaN"],
    "float8": ["-Infinity", "-1e+308", "-0.1", "0", "5e-324", "0.1", "2", "Infinity", "NaN"],
    "boolean": ["false", "true"],
    "text": ["", " ", "A", "a", "a%", "a_b", "ab", LONG[:509], LONG[:511], LONG, LONG + "a", LONG + "b", "é", "😀"],
    "char(3)": ["", "a", "a b", "ab", "é"],
    "bytea": ["\\x", "\\x00", "\\x0000", "\\x00ff", "\\x01", "\\xff", "\\xff00", "\\x" + "ff" * 600],
    "uuid": [f"{digit * 8}-0000-0000-0000-{digit * 12}" for digit in "078f"],
    "date": ["-infinity", "0001-01-01", "1969-12-31", "1970-01-01", "9999-12-31", "infinity"],
    "timestamp": ["-infinity", "0001-01-01 00:00:00", "1969-12-31 23:59:59.999999", "2026-01-01 00:00:00", "infinity"],
    "timestamptz": ["-infinity", "1969-12-31 23:59:59.5+00", "2026-01-01 00:00:00+00", "9999-12-30 00:00:00+00"],
    "time": ["00:00:00", "00:00:00.000001", "09:30:00", "23:59:59.999999"],
    "interval": ["-1000 years", "-00:00:01", "00:00:00", "1 day", "25:00:00", "1 mon", "31 days"],
    "inet": ["0.0.0.0/0", "9.0.0.1", "10.0.0.9/8", "10.0.0.1", "::1", "2001:db8::1/64"],
}
OTHER_OPERANDS = {  # other spellings, and values between those of a column
    "smallint": ["255", "100000", "0.5", "-1"],
    "bigint": ["0", "1 + 1"],
    "numeric(20, 2)": ["1", "1.005", "-1.001", "1.1"],
    "real": ["0.1", "0", "'-0'"],
    "float8": ["0.1", "2", "'-0'"],
    "char(3)": ["'a '"],
    "timestamp": ["'2026-01-01'", "date '2026-01-01'", "timestamp '2026-01-02' - interval '1 day'"],
    "timestamptz": ["'2026-01-01 01:00+01'", "'2026-01-01'", "now() - interval '9000 days'"],
    "interval": ["'24 hours'", "interval '30 days'"],
}
PATTERNS = ["a%", "a\\%%", "a_%", "%b", "a%b", "ab", "", "é%", LONG + "%", LONG + "a%"]
DIRECTIONS = ["", "", " DESC", " DESC", " NULLS FIRST", " DESC NULLS LAST"]
ROWS = 60


class RangeScript:
    """The statements for one table, `r`, whose columns have the given types."""

    def __init__(self, rng: random.Random, kinds: list[str]) -> None:
        self._rng, self._kinds, self._last_id = rng, {f"c{at}": kind for at, kind in enumerate(kinds)}, 0
        self._indexes = [
            [name, *rng.sample(sorted(self._kinds.keys() - {name}), rng.randrange(3))] for name in self._kinds
        ]

    def _value(self, name: str) -> str:
        return self._rng.choice(["NULL", *(f"'{text}'" for text in ASCENDING[self._kinds[name]])])

    def _operand(self, name: str) -> str:
        others = OTHER_OPERANDS.get(kind := self._kinds[name], [])
        return self._rng.choice([*[self._value(name)] * 5, f"{self._value(name)}::{kind}", *others])

    def _insert(self, count: int) -> str:
        first, self._last_id = self._last_id, self._last_id + count
        rows = (f"({at}, {', '.join(map(self._value, self._kinds))})" for at in range(first, self._last_id))
        return f"INSERT INTO r VALUES {', '.join(rows)}"

    def _equality(self, name: str) -> str:
        tests = [f"= {self._operand(name)}", "IS NULL", f"IN ({', '.join(self._operand(name) for _ in range(4))})"]
        return f"r.{name} {self._rng.choice(tests)}"

    def _range(self, names: list[str]) -> str:
        name, sign = names[0], self._rng.choice(["<", "<=", ">", ">="])
        forms = [f"r.{name} {sign} {self._operand(name)}", f"{self._operand(name)} {sign} r.{name}"] * 2
        forms += [f"r.{name} BETWEEN {self._operand(name)} AND {self._operand(name)}", f"r.{name} IS NOT NULL"]
        forms += [f"(r.{name}, r.{names[-1]}) {sign} ({self._value(name)}, {self._value(names[-1])})"]
        forms += [f"r.{name} LIKE '{self._rng.choice(PATTERNS)}'"] * 4 * (self._kinds[name] == "text")
        return self._rng.choice(forms)

    def _statement(self) -> str:
        rng, index = self._rng, self._rng.choice(self._indexes)
        free = index[(fixed := rng.randrange(len(index))) :]
        terms = [*map(self._equality, index[:fixed]), *(self._range(free) for _ in range(rng.choice([0, 1, 1, 2])))]
        terms += rng.choice([[], [], [], ["r.id + 0 > 30"], ["r.id % 3 = 0"]])
        where, name = f"WHERE {' AND '.join(terms)}" * bool(terms), free[0]
        order = "ORDER BY " + ", ".join(f"r.{one}{rng.choice(DIRECTIONS)}" for one in free)
        limit = f"LIMIT {rng.choice([0, 1, 2, 3, 7, 20])} OFFSET {rng.choice([0, 0, 3])}"
        join, other = rng.choice(["JOIN", "LEFT JOIN"]), rng.choice([*self._kinds])
        joined = f"FROM r {join} r s ON s.{other} = r.{other} AND s.id < 9 {where} {order}, r.id, s.id {limit}"
        extremes = [f"min({name})", f"max({name})", f"min({name}), max({name})"]
        has_extremes = self._kinds[name] not in ("boolean", "bytea", "uuid", "inet")
        return rng.choice(
            [
                *[f"SELECT {', '.join(free)} FROM r {where} {order} {limit}"] * 3,
                *[f"SELECT id FROM r {where} {order}, id DESC {limit}"] * 2,
                f"SELECT abs(id) FROM r {where} {order}, id {limit}",
                f"SELECT count(*), sum(id) FROM r {where}",
                f"SELECT {rng.choice(extremes) if has_extremes else 'count(*)'} FROM r {where}",
                f"SELECT r.id, {rng.choice(['s.id', 'abs(s.id)'])} {joined}",
                f"SELECT id, (SELECT sum(id) FROM r s WHERE s.{other} = r.{other}) FROM r {where} {order}, id {limit}",
                f"UPDATE r SET {other} = {self._value(other)} {where or 'WHERE true'} AND id + 0 < 20",
                f"DELETE FROM r {where or 'WHERE true'} AND id + 0 IN {tuple(rng.sample(range(ROWS), 6))}",
                self._insert(3),
            ]
        )

    def statements(self, count: int) -> Iterator[str]:
        """Each third of them runs in autocommit, in a transaction, and in a serializable one."""
        yield f"CREATE TABLE r (id int PRIMARY KEY, {', '.join(map(' '.join, self._kinds.items()))})"
        for index in self._indexes:
            yield self._insert(ROWS // len(self._indexes))
            yield f"CREATE INDEX ON r ({', '.join(name + self._rng.choice(DIRECTIONS) for name in index)})"
        yield "SELECT indexdef FROM pg_indexes WHERE tablename = 'r' ORDER BY 1"
        for start in ("SELECT 1", "BEGIN", "BEGIN ISOLATION LEVEL SERIALIZABLE"):
            yield from (start, *(self._statement() for _ in range(count // 3)), "COMMIT")
        yield from ("SELECT * FROM r ORDER BY id", "DROP TABLE r")


def range_scripts(seed: int, count: int) -> Iterator[list[str]]:
    """Scripts of `count` statements each, which together use all types."""
    rng = random.Random(seed)
    kinds = rng.sample([*ASCENDING], len(ASCENDING))
    for at in range(0, len(kinds), 4):
        yield [*RangeScript(rng, kinds[at : at + 4]).statements(count)]
