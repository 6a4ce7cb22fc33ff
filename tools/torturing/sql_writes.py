"""Random INSERT, UPDATE, DELETE and COPY on the tables of derived.py. The witnesses get the plain commands that each
statement stands for, and the next audit compares the keys."""

import json
import random
import time

import psycopg

from tools.torturing import derived, keys
from tools.torturing.bulk import COLOURS
from tools.torturing.client import RETRY_PAUSE_S, Client
from tools.torturing.derived import Rows
from tools.torturing.events import Command, Finding, Inconclusive
from tools.torturing.witness import ReferenceServers

STATEMENTS = 3  # on each table in an audit
NEW_ROWS = 4
RETRYABLE = ("40001", "57P03", "57014", "53200")


class RandomSqlWrites:
    """The statements of one round."""

    def __init__(self, number: int, witnesses: ReferenceServers) -> None:
        self._rng, self._families, self._witnesses = (
            random.Random(number),
            keys.key_families_for_round(number),
            witnesses,
        )
        self._inserted = 0

    def run(self, client: Client, sql_port: int, patience_s: float) -> None:
        """The tables must agree with the witnesses. Without an SQL port there is no COPY. Raises Finding and
        Inconclusive."""
        for table in (b"hashes", b"documents"):
            for verb in self._rng.sample(("INSERT", "COPY", "UPDATE", "UPDATE", "DELETE"), STATEMENTS):
                if verb in ("UPDATE", "DELETE"):
                    statement, commands = self._random_change_statement(table, verb)
                    reply = client.call(b"SQL", statement)
                else:
                    rows = self._new_rows(table)
                    commands = [_insert_row_command(table, *row) for row in rows]
                    if verb == "COPY" and sql_port:
                        statement = b"COPY %s FROM STDIN" % table
                        reply = _run_copy_statement(
                            sql_port, statement, b"".join(b"%s\t%s\t%d\n" % row for row in rows), patience_s
                        )
                    else:
                        values = b", ".join(b"('%s', '%s', %d)" % row for row in rows)
                        reply = client.call(b"SQL", statement := b"INSERT INTO %s VALUES %s" % (table, values))
                if reply != b":%d\r\n" % len(commands):
                    raise Finding("unexpected reply", f"{statement!r} got {reply!r}; expected {len(commands)} rows")
                self._witnesses.ask(commands, 0)

    def _new_rows(self, table: bytes) -> list[tuple[bytes, bytes, int]]:
        family = self._families.classic[0] if table == b"hashes" else self._families.extended
        first, self._inserted = self._inserted, self._inserted + NEW_ROWS
        names = (b"%ssql%d" % (family, number) for number in range(first, self._inserted))
        return [(key, self._rng.choice(COLOURS), self._rng.randrange(1000)) for key in names]

    def _random_change_statement(self, table: bytes, verb: str) -> tuple[bytes, list[Command]]:
        """The statement, and one command for each of its rows."""
        condition, rows = self._random_condition_with_rows(derived.expected_table_rows(self._witnesses, table))
        if verb == "DELETE":
            return b"DELETE FROM %s WHERE %s" % (table, condition), [(b"DEL", key) for key in rows]
        name, field = (b"HSET", b"price") if table == b"hashes" else (b"JSON.SET", b"$.price")
        commands: list[Command] = [
            (name, key, field, b"%d" % ((abs(int(price or 0)) + 7) % 1000)) for key, (_, price) in rows.items()
        ]
        return b"UPDATE %s SET price = (abs(coalesce(price, 0)) + 7) %% 1000 WHERE %s" % (table, condition), commands

    def _random_condition_with_rows(self, rows: Rows) -> tuple[bytes, Rows]:
        """A condition, and the rows that meet it."""
        if rows and self._rng.random() < 0.5:
            chosen = self._rng.sample(sorted(rows), min(len(rows), self._rng.randint(1, 3)))
            return b"key IN (%s)" % derived.sql_string_list(chosen), {key: rows[key] for key in chosen}
        colour = self._rng.choice(COLOURS)
        condition = b"colour = '%s' AND contains(key, '%s')" % (colour, self._families.round)
        return condition, {key: row for key, row in rows.items() if row[0] == colour}


def _insert_row_command(table: bytes, key: bytes, colour: bytes, price: int) -> Command:
    if table == b"hashes":
        return b"HSET", key, b"colour", colour, b"price", b"%d" % price
    return b"JSON.SET", key, b"$", json.dumps({"colour": colour.decode(), "price": price}).encode()


def _run_copy_statement(port: int, statement: bytes, data: bytes, patience_s: float) -> bytes:
    """The number of rows or the error, as the SQL command would give it."""
    deadline = time.monotonic() + patience_s
    while True:
        connected = False
        try:
            with psycopg.connect(host="127.0.0.1", port=port, user="default", autocommit=True) as connection:
                connected, cursor = True, connection.cursor()
                with cursor.copy(statement) as copy:
                    copy.write(data)
                return b":%d\r\n" % cursor.rowcount
        except psycopg.Error as error:
            if error.sqlstate == "40003":
                raise Inconclusive(str(error)) from None
            if (connected and error.sqlstate not in RETRYABLE) or time.monotonic() > deadline:
                return f"-{error}".encode()
        time.sleep(RETRY_PAUSE_S)
