"""The writers of writers.py, on the PostgreSQL port."""

import random

import psycopg

from tests.process.test_postgresql import again
from tests.process.writers import KEYS, Writer
from tools.support.wire import ErrorReply

INSERT = "INSERT INTO items VALUES (%s, %s)"


def open_session(port: int, sslmode: str = "disable") -> psycopg.Connection:
    return again(lambda: psycopg.connect(host="127.0.0.1", port=port, user="default", sslmode=sslmode, autocommit=True))


def login_error(port: int) -> str:
    try:
        psycopg.connect(host="127.0.0.1", port=port, user="default").close()
    except psycopg.OperationalError as error:
        return str(error)
    return ""


def insert_alone(session, row):
    session.execute(INSERT, row)


def insert_in_block(session, row):
    session.execute("BEGIN")
    session.execute(INSERT, row)
    session.execute("COMMIT")


def insert_in_implicit_transaction(session, row):
    session.execute(f"INSERT INTO items VALUES {row}; SHOW timezone")


def insert_by_copy(session, row):
    with session.cursor().copy("COPY items FROM STDIN") as copy:
        copy.write_row(row)


class PostgresWriter(Writer):
    def __init__(self, insert, session: psycopg.Connection, rng: random.Random) -> None:
        super().__init__("sql", session, rng)
        self._insert = insert

    def _write(self, items: list[int]) -> None:
        for item in items:
            try:
                self._insert(self.link, (self.keys[item % KEYS], item))
            except psycopg.Error as error:
                if self.link.closed:
                    raise ConnectionError from error
                self.errors[item] = ErrorReply(f"{error.sqlstate} {error}")
                return
            self.answered.append(item)


def postgres_writers(port: int, rng: random.Random, sslmode: str = "disable") -> list[Writer]:
    inserts = insert_alone, insert_in_block, insert_in_implicit_transaction, insert_by_copy
    return [PostgresWriter(insert, open_session(port, sslmode), rng) for insert in inserts]
