"""A table that SQL owns. Each audit compares it with a model, and then changes both at random."""

import random
from collections.abc import Iterable

from tools.support.raw import ERROR, elements, text
from tools.torturing.client import Client
from tools.torturing.events import Finding

NAME = "owned"
VIEW = "reports.raised"
PREFIXES = (f"sql:table:{NAME}:".encode(), f"sql:index:{NAME}:".encode())
CODES, LEVELS, CHANGES = 12, 3, 6
QUEUE = "owned~jobs"  # is emptied at once, since no witness has it
DUPLICATE = b"-ERR duplicate key value"
COLUMNS = "code, id, level"
CONSTANTS = (  # columns that keep their defaults: the name, the type, the given text and the stored value
    ("made", "timestamp(0)", "2025-01-01 10:00:00.7", "'2025-01-01 10:00:01'"),
    ("opens", "time", "9:30", "'09:30:00'"),
    ("wait", "interval", "90 min", "'01:30:00'"),
    ("address", "inet", "2001:DB8:0::1", "'2001:db8::1'"),
    ("tags", "text[]", '{a,"b c"}', "['a', 'b c']"),
)

Row = tuple[int, ...]  # of COLUMNS


def _rows(client: Client, statement: str) -> list[Row]:
    reply = client.call(b"SQL", statement.encode())
    if reply[0] == ERROR:
        raise Finding("unexpected reply", f"{statement} got {reply!r}")
    lines = elements(reply)[1:] if reply.startswith(b"*") else []
    if lines and statement.startswith("CHECK"):
        raise Finding("an index differs from its table", str([[*map(text, elements(line))] for line in lines[:5]]))
    return sorted(tuple(int(value[1:-2]) for value in elements(line)) for line in lines)


def _expect_rows(statement: str, found: list[Row], expected: Iterable[Row]) -> None:
    if found != (wanted := sorted(expected)):
        raise Finding("the owned table differs", f"{statement} has {found}; expected {wanted}")


class SqlTableChecker:
    """The model of one round's table, which is created by the first audit."""

    def __init__(self, seed: int) -> None:
        self._rng, self._created = random.Random(seed), False
        self._rows: dict[int, Row] = {}  # by code
        self._last_id = 0

    def audit(self, reader: Client, writer: Client) -> None:
        """Raises a Finding."""
        if not self._created:
            self._created = True
            columns = ["id serial PRIMARY KEY", "code int UNIQUE", "level int"]
            columns.append("total int GENERATED ALWAYS AS (code + level) STORED")
            columns += [f"{name} {kind} DEFAULT '{given}'" for name, kind, given, _ in CONSTANTS]
            _rows(writer, f"CREATE TABLE IF NOT EXISTS {NAME} ({', '.join(columns)})")
            _rows(writer, f"CREATE INDEX IF NOT EXISTS by_constants ON {NAME} (wait, tags)")
            _rows(writer, f"CREATE INDEX IF NOT EXISTS only_recorded ON {NAME} (code) WHERE level = 0")
            _rows(writer, f"CREATE INDEX IF NOT EXISTS by_level ON {NAME} (level)")
            _rows(writer, f"CREATE INDEX IF NOT EXISTS by_both ON {NAME} (level DESC, code) WITH (buckets = 3)")
            _rows(writer, f"CREATE UNIQUE INDEX IF NOT EXISTS partial ON {NAME} (id) WHERE level = 1")
            _rows(writer, "CREATE SCHEMA IF NOT EXISTS reports")
            _rows(writer, f"CREATE OR REPLACE VIEW {VIEW} AS SELECT {COLUMNS} FROM {NAME} WHERE level > 0")
        self._compare_with_model(reader)
        for _ in range(CHANGES):
            self._rng.choice((self._insert, self._upsert, self._upsert, self._update, self._delete))(writer)
        self._update_with_jobs(reader, writer)

    def _compare_with_model(self, client: Client) -> None:
        rows, level = self._rows.values(), self._rng.randrange(LEVELS)
        by_code = f"code IN {tuple(range(CODES))}"
        expected = {"true": [*rows], by_code: [*rows], f"level = {level}": [row for row in rows if row[2] == level]}
        expected[" AND ".join(f"{name} = {stored}" for name, _, _, stored in CONSTANTS)] = [*rows]
        expected["total = code + level"] = [*rows]
        code, count = self._rng.randrange(CODES), self._rng.randint(1, 4)
        expected[f"code >= {code} ORDER BY code LIMIT {count}"] = sorted(row for row in rows if row[0] >= code)[:count]
        expected[f"id > 0 ORDER BY id DESC LIMIT {count}"] = sorted(rows, key=lambda row: -row[1])[:count]
        by_both = sorted((row for row in rows if row[2] <= level), key=lambda row: (row[2], -row[0]))
        expected[f"level <= {level} ORDER BY level, code DESC LIMIT {count}"] = by_both[:count]
        for condition, some in expected.items():
            statement = f"SELECT {COLUMNS} FROM {NAME} WHERE {condition}"
            _expect_rows(statement, _rows(client, statement), some)
        statement = f"SELECT * FROM {VIEW} WHERE code >= {code}"
        _expect_rows(statement, _rows(client, statement), [row for row in rows if row[2] > 0 and row[0] >= code])
        _rows(client, f"CHECK TABLE {NAME}")

    def _insert(self, client: Client) -> None:
        self._add(client, 2, "")

    def _upsert(self, client: Client) -> None:
        self._add(client, 4, " ON CONFLICT (code) DO UPDATE SET level = excluded.level")

    def _add(self, client: Client, count: int, on_conflict: str) -> None:
        """Generated ids may have gaps, but never go back."""
        levels = {code: self._rng.randrange(LEVELS) for code in self._rng.sample(range(CODES), count)}
        statement = f"INSERT INTO {NAME} (code, level) VALUES {', '.join(map(str, levels.items()))}{on_conflict}"
        if not on_conflict and levels.keys() & self._rows.keys():
            if not (reply := client.call(b"SQL", statement.encode())).startswith(DUPLICATE):
                raise Finding("unexpected reply", f"{statement} got {reply!r}; expected a duplicate key")
            return
        found = _rows(client, f"{statement} RETURNING {COLUMNS}")
        ids = {code: id_ for code, id_, _ in found if id_ > self._last_id}
        ids |= {code: id_ for code, id_, _ in self._rows.values()}
        _expect_rows(statement, found, [(code, ids.get(code, 0), level) for code, level in levels.items()])
        self._rows |= {row[0]: row for row in found}
        self._last_id = max(self._last_id, *ids.values())

    def _update(self, client: Client) -> None:
        """Gives some rows a level, or one row a free code."""
        (condition, old), level = self._random_condition_with_rows(), self._rng.randrange(LEVELS)
        free = [code for code in range(CODES) if code not in self._rows]
        assignments, new = f"level = {level}", [(*row[:2], level) for row in old]
        if len(old) == 1 and free:
            code = self._rng.choice(free)
            assignments, new = f"code = {code}", [(code, *old[0][1:])]
        statement = f"UPDATE {NAME} SET {assignments} WHERE {condition} RETURNING {COLUMNS}"
        _expect_rows(statement, _rows(client, statement), new)
        self._replace_model_rows(old, new)

    def _delete(self, client: Client) -> None:
        condition, old = self._random_condition_with_rows()
        statement = f"DELETE FROM {NAME} WHERE {condition} RETURNING {COLUMNS}"
        _expect_rows(statement, _rows(client, statement), old)
        self._replace_model_rows(old, [])

    def _update_with_jobs(self, reader: Client, writer: Client) -> None:
        """Pushes a job for each changed row. Half of the time a further command fails, and nothing may remain."""
        (condition, old), level = self._random_condition_with_rows(), self._rng.randrange(LEVELS)
        fails = bool(old) and self._rng.random() < 0.5
        calls = f"redis_call('RPUSH', '{QUEUE}', code)" + f", redis_call('INCR', '{QUEUE}')" * fails
        statement = f"UPDATE {NAME} SET level = {level} WHERE {condition} RETURNING {calls}"
        reply = writer.call(b"SQL", statement.encode())
        if b"failed: WRONGTYPE" not in reply if fails else reply[0] == ERROR:
            raise Finding("unexpected reply", f"{statement} got {reply!r}")
        changed = [] if fails else old
        self._replace_model_rows(changed, [(*row[:2], level) for row in changed])
        jobs = sorted((int(text(job) or b""),) for job in elements(reader.call(b"LRANGE", QUEUE.encode(), b"0", b"-1")))
        _expect_rows(f"the queue after {statement}", jobs, [row[:1] for row in changed])
        writer.call(b"DEL", QUEUE.encode())

    def _replace_model_rows(self, old: list[Row], new: list[Row]) -> None:
        self._rows = {row[0]: row for row in [*(row for row in self._rows.values() if row not in old), *new]}

    def _random_condition_with_rows(self) -> tuple[str, list[Row]]:
        """A condition on one of the three indexes, and the rows that meet it."""
        place, column = self._rng.choice([*enumerate(COLUMNS.split(", "))])
        value = self._rng.choice([0, *(row[place] for row in self._rows.values())])
        if self._rng.random() < 0.3:
            near = [row for row in self._rows.values() if value <= row[place] <= value + 1]
            return f"{column} BETWEEN {value} AND {value + 1}", near
        return f"{column} = {value}", [row for row in self._rows.values() if row[place] == value]
