"""Random tables with constraints, and statements on them whose outcome in PostgreSQL does not depend on its plan."""

import copy
import random
from collections.abc import Callable, Iterator
from typing import NamedTuple

ID = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a1"
VALUES = {  # of each type: good ones, and ones that are refused or changed
    "smallint": (["1", "2", "-3", "32767", "'4'"], ["32768", "'x'", "1.5", "true"]),
    "integer": (["1", "2", "0", "2147483647", "' 4'"], ["2147483648", "''", "2.0", "'1.0'"]),
    "bigint": (["1", "2", "-3", "3000000000"], ["9223372036854775808", "'1e3'"]),
    "numeric(5, 2)": (["1", "1.00", "2.5", "-0.25", "'999.99'"], ["1.005", "1000", "'x'", "999.999", "-0.001"]),
    "double precision": (["1", "0.5", "-2.25", "1e20", "'Infinity'"], ["'1e999'", "'x'"]),
    "boolean": (["true", "false", "'t'", "'no'"], ["'2'", "1"]),
    "text": (["'a'", "'A'", "''", "'a:b'", "'é''\\'", "'1'"], ["1", "true", "1.50"]),
    "varchar(3)": (["'a'", "'abc'", "'a '", "'ééé'"], ["'abcd'", "'abc  '", "1234"]),
    "char(3)": (["'a'", "'a '", "'abc'", "''"], ["'abcd'", "'abc  '"]),
    "date": (["'2026-03-01'", "'2026-3-2'", "'infinity'"], ["'2026-02-30'", "'x'", "'2026-03-01 10:00'"]),
    "timestamp": (["'2026-03-01'", "'2026-03-01 10:00:00.5'"], ["'2026-03-01 25:00'", "'2026-03-01 10:00+02'", "1"]),
    "timestamptz": (["'2026-03-01 12:00+02'", "'2026-03-01 10:00'", "'2026-07-01'"], ["'x'"]),
    "uuid": ([f"'{ID}1'", f"'{ID.upper()}1'", f"'{{{ID}2}}'", f"'{ID}3'::uuid"], ["'x'", f"'{ID}'"]),
    "bytea": (["'\\x00ff'", "'ab'", "'\\x6162'::bytea", "''", "'\\000'"], ["'\\x1'", "'\\9'"]),
    "jsonb": (["'1'", """'{"b": 1, "a": [2]}'""", """'{"a":[2],"b":1}'::jsonb""", "'null'"], ["'{'", "'a'"]),
}
NUMBERS = ("smallint", "integer", "bigint", "numeric(5, 2)")


class Statement(NamedTuple):
    text: str
    has_one_row: bool = True  # otherwise the order of its rows decides which of several errors it meets


class Script:
    """The life of one table, and of a parent that it may refer to."""

    def __init__(self, seed: int) -> None:
        self.rng, self.name = random.Random(seed), f"r{seed}"
        self.columns = {f"c{at}": self.rng.choice([*VALUES]) for at in range(self.rng.randint(2, 4))}
        self.keys = list[list[str]]()  # the columns of each unique index

    def value(self, column: str, wrong: float = 0.0, null: float = 0.1) -> str:
        if self.rng.random() < null:
            return "NULL"
        return self.rng.choice(VALUES[self.columns[column]][self.rng.random() < wrong])

    def some(self, most: int) -> list[str]:
        return self.rng.sample([*self.columns], self.rng.randint(1, min(most, len(self.columns))))

    def key(self) -> str:
        self.keys.append(self.some(2))
        return f"({', '.join(self.keys[-1])})"

    def condition(self) -> str:
        (column,), rng = self.some(1), self.rng
        if self.keys and rng.random() < 0.4:
            return " AND ".join(f"{one} = {self.value(one)}" for one in rng.choice(self.keys) if one in self.columns)
        value, other = self.value(column), self.value(column)
        forms = [f"= {value}", f"<> {value}", f"> {value}", f"IN ({value}, {other})", "IS NULL"]
        simple = f"{column} {rng.choice([*forms, f'IS DISTINCT FROM {value}'])}"
        return f"({simple} {rng.choice(['AND', 'OR'])} {self.condition()})" if rng.random() < 0.2 else simple

    def creation(self) -> Iterator[Statement]:
        parts, chance = list[str](), self.rng.random
        for column, kind in self.columns.items():
            default = f" DEFAULT {self.value(column)}" * (chance() < 0.3)
            parts.append(f"{column} {kind}{' NOT NULL' * (chance() < 0.2)}{default}")
        parts += [f"CHECK ({self.condition()} OR {self.condition()})"] * (chance() < 0.3)
        parts += [f"{kind} {self.key()}" for kind in ("PRIMARY KEY", "UNIQUE") if chance() < 0.6]
        if chance() < 0.3:
            yield Statement(f"CREATE TABLE {self.name}p (id {self.columns['c0']} PRIMARY KEY)")
            for _ in range(3):
                yield Statement(f"INSERT INTO {self.name}p VALUES ({self.value('c0')})")
            action = self.rng.choice(["NO ACTION", "CASCADE", "SET NULL"])
            parts.append(f"FOREIGN KEY (c0) REFERENCES {self.name}p ON DELETE {action}")
        yield Statement(f"CREATE TABLE {self.name} ({', '.join(parts)})")

    def insert(self) -> Statement:
        rng, columns = self.rng, self.some(9) if self.rng.random() < 0.3 else [*self.columns]
        count, wrong = rng.choice([1, 1, 3]), rng.choice([*columns, *[""] * len(columns)])
        rows = (
            ", ".join(self.value(one, 0.6 * (one == wrong and count == 1)) for one in columns) for _ in range(count)
        )
        text = f"INSERT INTO {self.name} ({', '.join(columns)}) VALUES ({'), ('.join(rows)})"
        if self.keys and rng.random() < 0.3:
            action = rng.choice(["NOTHING", f"UPDATE SET {columns[0]} = excluded.{columns[0]}"])
            text += f" ON CONFLICT ({', '.join(rng.choice(self.keys))}) DO {action}"
        return Statement(text + " RETURNING *" * (rng.random() < 0.4), count == 1)

    def update(self) -> Statement:
        (column,), rng = self.some(1), self.rng
        numbers = [name for name, kind in self.columns.items() if kind in NUMBERS]
        value = rng.choice([self.value(column), "DEFAULT", f"coalesce({column}, {self.value(column)})"])
        if column in numbers and not any(column in key for key in self.keys) and rng.random() < 0.7:
            value = f"{rng.choice(numbers)} {rng.choice('+-*/')} {rng.choice(['2', '32767', '0', *numbers])}"
        text = f"UPDATE {self.name} SET {column} = {value} WHERE {self.condition()}"
        return Statement(text + f" RETURNING {column}" * (rng.random() < 0.4), False)

    def delete(self) -> Statement:
        if self.rng.random() < 0.2 and "c0" in self.columns:
            return Statement(f"DELETE FROM {self.name}p WHERE id = {self.value('c0')}")
        return Statement(f"DELETE FROM {self.name} WHERE {self.condition()} RETURNING *")

    def select(self) -> Statement:
        columns = ", ".join(self.some(3))
        if self.rng.random() < 0.3:
            return Statement(f"SELECT {columns}, count(*) FROM {self.name} GROUP BY {columns}")
        return Statement(f"SELECT {columns} FROM {self.name} WHERE {self.condition()}")

    def change(self) -> Statement:
        """A change of the definition. If it fails, later statements name a column that is missing."""
        rng, (column,), new = self.rng, self.some(1), f"n{self.rng.randrange(1000)}"
        match rng.randrange(6):
            case 0:
                return Statement(f"CREATE INDEX ON {self.name} ({', '.join(self.some(2))})")
            case 1:
                return Statement(f"CREATE UNIQUE INDEX ON {self.name} {self.key()}")
            case 2:
                self.columns[new] = rng.choice([*VALUES])
                return Statement(f"ALTER TABLE {self.name} ADD {new} {self.columns[new]} DEFAULT {self.value(new)}")
            case 3:
                self.columns[new] = self.columns.pop(column)
                self.keys = [[new if one == column else one for one in key] for key in self.keys]
                return Statement(f"ALTER TABLE {self.name} RENAME {column} TO {new}")
            case 4 if len(self.columns) > 1:
                del self.columns[column]
                self.keys = [key for key in self.keys if column not in key]
                return Statement(f"ALTER TABLE {self.name} DROP COLUMN {column}")
        return Statement(f"TRUNCATE {self.name}")

    def undone_changes(self, kinds: list[Callable[[], Statement]]) -> Iterator[Statement]:
        before = copy.deepcopy({name: value for name, value in vars(self).items() if name != "rng"})
        yield Statement("SAVEPOINT s")
        for _ in range(2):
            yield self.change()
            yield self.rng.choice(kinds)()
        yield Statement("ROLLBACK TO s")
        vars(self).update(before)

    def statements(self, count: int) -> Iterator[Statement]:
        yield from self.creation()
        kinds = [*[self.insert] * 5, *[self.update] * 3, self.delete, self.select, self.select]
        for _ in range(count):
            if (chance := self.rng.random()) < 0.08:
                yield self.change()
            elif chance < 0.16:
                yield Statement("BEGIN")
                yield from (self.rng.choice(kinds)() for _ in range(3))
                yield from self.undone_changes(kinds)
                yield Statement(self.rng.choice(["COMMIT", "ROLLBACK"]))
            else:
                yield self.rng.choice(kinds)()
        yield Statement(f"SELECT * FROM {self.name}")
        yield Statement(f"DROP TABLE IF EXISTS {self.name}, {self.name}p")


def numeric_script(seed: int, count: int) -> Iterator[str]:
    """Arithmetic on a table of numerics. A quotient is rounded at once, since its number of places may differ."""
    rng, name = random.Random(seed), f"n{seed}"

    def number(places: int) -> str:
        return f"({rng.randint(-9_999, 9_999) / 10**places:.{places}f})"

    def expression(depth: int) -> str:
        if not depth:
            return rng.choice([*"abcd", number(rng.randint(1, 3)), "2::bigint"])
        one, other, places = expression(depth - 1), expression(rng.randrange(depth)), rng.randint(0, 3)
        forms = [f"({one} {sign} {other})" for sign in "+-*"] + [f"({one} % nullif({other}, 0))"]
        forms += [f"round({one}::numeric / nullif({other}, 0), {places})", f"trunc({one} * 0.5, {places})"]
        forms += [f"coalesce({one}, {other})", f"greatest({one}, {other})", f"abs({one})::numeric(20, {places})"]
        return rng.choice([*forms, f"(CASE WHEN {one} > {other} THEN {other} ELSE -{one} END)"])

    columns = "id serial PRIMARY KEY, a numeric(8, 2), b numeric(12, 4), c numeric, d bigint, r numeric(30, 2)"
    yield f"CREATE TABLE {name} ({columns})"
    rows = ", ".join(f"({number(2)}, {number(4)}, {number(3)}, {number(0)})" for _ in range(20))
    yield f"INSERT INTO {name} (a, b, c, d) VALUES {rows}, (0, NULL, 0, NULL)"
    for value in (expression(2) for _ in range(count)):
        forms = [f"SELECT {value} FROM {name} ORDER BY id", f"SELECT round(avg({value}), 3), sum({value}) FROM {name}"]
        yield rng.choice([*forms, f"UPDATE {name} SET r = {value}; SELECT r FROM {name} ORDER BY id"])
    yield f"DROP TABLE {name}"
