"""What the SQL clients of a drill do with tables that SQL owns (tools/drilling/sql_writers.py).

They compete for a few unique names, move money between wallets that they find by a unique index, refer to members that
others delete, and build and drop an index meanwhile. They book seats under a lock, replace a table by migrations that
commit, roll back or lose their connection, and change a definition beside open transactions. Invariant: no name is
taken twice, the wallets keep their sum, no note loses its member, no show is overbooked, a migration or a write in
batches is applied whole or not at all, no query sees an uncommitted column, and the indexes equal their tables.
"""

from __future__ import annotations

import itertools
import random
import time
from collections import Counter
from contextlib import suppress
from typing import Any

import psycopg

WALLETS, OPENING, NAMES = 8, 1000, 12
WARDS, SHIFTS_MAX = 3, 2
SHOWS, PRICES = 2, 20
PAGES, PAGE_BYTES = 8_500, 2_000  # together more than one transaction of the node takes
REWRITE_EVERY_S = 30.0
SETUP = (
    "CREATE TABLE IF NOT EXISTS pages (id int PRIMARY KEY, edition int, body text)",
    "CREATE TABLE IF NOT EXISTS wallets (id int PRIMARY KEY, owner text UNIQUE, balance bigint NOT NULL)",
    "CREATE INDEX IF NOT EXISTS wallets_by_balance ON wallets (balance)",
    f"INSERT INTO wallets SELECT i, 'owner' || i, {OPENING} FROM range({WALLETS}) r(i) ON CONFLICT DO NOTHING",
    "CREATE TABLE IF NOT EXISTS members (id bigserial PRIMARY KEY, name text NOT NULL UNIQUE, client int)",
    "CREATE TABLE IF NOT EXISTS notes (member bigint NOT NULL REFERENCES members, client int, "
    "made timestamptz(0) DEFAULT now(), kept interval DEFAULT '90 min', tags text[] DEFAULT '{a,b}')",
    "CREATE INDEX IF NOT EXISTS notes_by_tags ON notes USING gin (tags)",
    "CREATE SEQUENCE IF NOT EXISTS badge_numbers",
    "CREATE TABLE IF NOT EXISTS badges (number bigint DEFAULT nextval('badge_numbers'), "
    "name text NOT NULL REFERENCES members (name) ON DELETE CASCADE ON UPDATE CASCADE)",
    "CREATE TABLE IF NOT EXISTS shows (id int PRIMARY KEY)",
    f"INSERT INTO shows SELECT * FROM range({SHOWS}) ON CONFLICT DO NOTHING",
    "CREATE TABLE IF NOT EXISTS bookings (show_id int REFERENCES shows)",
    "CREATE TABLE IF NOT EXISTS migrations (number int PRIMARY KEY)",
    "CREATE TABLE IF NOT EXISTS prices (id int PRIMARY KEY, migration int)",
    f"INSERT INTO prices SELECT i, 0 FROM range({PRICES}) r(i) ON CONFLICT DO NOTHING",
    "CREATE TABLE IF NOT EXISTS postings (client int, amount int)",
    "CREATE TABLE IF NOT EXISTS shifts (ward int, starts int, PRIMARY KEY (ward, starts))",
)
POSTING_CHANGES = (
    "CREATE INDEX CONCURRENTLY IF NOT EXISTS postings_by_client ON postings (client)",
    "ALTER TABLE postings ADD IF NOT EXISTS currency text NOT NULL DEFAULT 'EUR'",
    "BEGIN; ALTER TABLE postings ADD draft bool DEFAULT true; CREATE INDEX ON postings (draft); ROLLBACK",
    "DROP INDEX IF EXISTS postings_by_client",
    "ALTER TABLE postings DROP IF EXISTS currency",
)
OPEN_S = 0.3  # the longest pause inside a transaction, in which a change of its table may arrive
TABLES = ("postings", "wallets", "members", "notes", "badges", "bookings", "prices", "shifts")
VIOLATIONS = {  # queries that must give no rows
    "a name is taken twice": "SELECT name FROM members GROUP BY name HAVING count(*) > 1",
    "a note has no member": "SELECT * FROM notes WHERE member NOT IN (SELECT id FROM members)",
    "a note has lost a default": "SELECT * FROM notes WHERE (kept = '1:30:00' AND tags[2] = 'b') IS NOT TRUE",
    "a show is overbooked": "SELECT show_id FROM bookings GROUP BY show_id HAVING count(*) > 1",
    "a migration is applied in part": f"""SELECT count(*) FROM prices
        WHERE migration = (SELECT count(*) FROM migrations) HAVING count(*) <> {PRICES}""",
    "a badge has not followed its member": "SELECT * FROM badges WHERE name NOT IN (SELECT name FROM members)",
    "a sequence has repeated a value": "SELECT number FROM badges GROUP BY number HAVING count(*) > 1",
    "the wallets have another sum": f"SELECT sum(balance) FROM wallets HAVING sum(balance) <> {WALLETS * OPENING}",
}
Cursor = psycopg.Cursor[Any]


def find_violations(cursor: Cursor, checks_indexes: bool) -> list[str]:
    """Returns the invariants that the tables violate. Raises psycopg.Error."""
    queries = VIOLATIONS | {f"{name} and its indexes differ": f"CHECK TABLE {name}" for name in TABLES * checks_indexes}
    return [f"{what}: {rows[:5]}" for what, text in queries.items() if (rows := cursor.execute(text).fetchall())]


class OwnedTableClient:
    """One client of the owned tables. Each step returns the violations that it found, or raises psycopg.Error."""

    def __init__(self, number: int, rng: random.Random, done: Counter[str]) -> None:
        self._number, self._rng, self._done = number, rng, done
        self.steps = [
            self.write_unique_name,
            self.write_unique_name,
            self.write_note,
            self.transfer_money,
            self.check_invariants,
            self.book_seat,
            self.book_seat,
            self.post_amounts,
            self.rank_wallets,
            self.take_shift,
        ]
        self.steps += [self.change_index, self.change_postings] * (number == 0)
        self.steps += [self.migrate] * (number == 1)
        self.steps += [self.rewrite_pages] * (number == 2)
        self._changes = itertools.cycle(POSTING_CHANGES)
        self._edition, self._editions, self._rewrite_at_s = 0, {0}, 0.0  # `_editions`: those that may be stored

    def _random_name(self) -> str:
        return f"name{self._rng.randrange(NAMES)}"

    def write_unique_name(self, cursor: Cursor) -> list[str]:
        insert = f"INSERT INTO members (name, client) VALUES ('{self._random_name()}', {self._number})"
        statements = (
            insert,
            f"INSERT INTO badges (name) VALUES ('{self._random_name()}')",
            f"{insert} ON CONFLICT (name) DO UPDATE SET client = excluded.client",
            f"UPDATE members SET name = '{self._random_name()}' WHERE name = '{self._random_name()}'",
            f"DELETE FROM members WHERE name = '{self._random_name()}'",
        )
        try:
            self._done["rows written under unique names"] += cursor.execute(self._rng.choice(statements)).rowcount
        except psycopg.errors.UniqueViolation, psycopg.errors.ForeignKeyViolation:
            self._done["writes that a constraint refused"] += 1
        return []

    def write_note(self, cursor: Cursor) -> list[str]:
        """Inserts a note with a foreign key to a member, or deletes this client's notes."""
        if self._rng.random() < 0.4:
            cursor.execute("DELETE FROM notes WHERE client = %s", [self._number])
            return []
        found = cursor.execute("SELECT id FROM members WHERE name = %s", [self._random_name()]).fetchall()
        with suppress(psycopg.errors.ForeignKeyViolation):
            for (member,) in found:
                cursor.execute("INSERT INTO notes VALUES (%s, %s)", [member, self._number])
                self._done["rows with a foreign key"] += 1
        return [f"an index gives several members of one name: {found}"] * (len(found) > 1)

    def transfer_money(self, cursor: Cursor) -> list[str]:
        """Transfers money by reading and then writing balances, which would lose updates without isolation."""
        owners, amount = [f"owner{one}" for one in self._rng.sample(range(WALLETS), 2)], self._rng.randint(1, 99)
        with cursor.connection.transaction():
            cursor.execute("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE")
            found = [cursor.execute("SELECT balance FROM wallets WHERE owner = %s", [one]).fetchall() for one in owners]
            if any(len(rows) != 1 for rows in found):
                return [f"an index gives {found} for {owners}"]
            for owner, rows, change in zip(owners, found, (-amount, amount), strict=True):
                cursor.execute("UPDATE wallets SET balance = %s WHERE owner = %s", (rows[0][0] + change, owner))
        self._done["serializable transfers by a unique index"] += 1
        return []

    def rank_wallets(self, cursor: Cursor) -> list[str]:
        """Reads all wallets by an ordered index, in which transfers move them from bucket to bucket."""
        joined = self._rng.choice(("wallets w", "wallets v JOIN wallets w ON w.owner = v.owner"))
        text = f"SELECT w.balance FROM {joined} ORDER BY {joined.split()[1]}.balance DESC LIMIT {WALLETS}"
        found = [balance for (balance,) in cursor.execute(text)]
        self._done["reads by an ordered index"] += 1
        is_right = (len(found), sum(found)) == (WALLETS, WALLETS * OPENING) and found == sorted(found, reverse=True)
        return [] if is_right else [f"{text} gives {found}"]

    def take_shift(self, cursor: Cursor) -> list[str]:
        """Each shift is a new row, so only the range that the transaction has read prevents one too many."""
        ward = self._rng.randrange(WARDS)
        with cursor.connection.transaction():
            cursor.execute("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE")
            taken = cursor.execute("SELECT starts FROM shifts WHERE ward = %s ORDER BY starts", [ward]).fetchall()
            if len(taken) < SHIFTS_MAX:
                cursor.execute(
                    "INSERT INTO shifts VALUES (%s, %s) ON CONFLICT DO NOTHING", [ward, self._rng.getrandbits(30)]
                )
            else:
                cursor.execute("DELETE FROM shifts WHERE ward = %s AND starts <= %s", [ward, *taken[0]])
        self._done["serializable ranges with a write"] += 1
        return [f"ward {ward} has the shifts {taken}"] * (len(taken) > SHIFTS_MAX)

    def book_seat(self, cursor: Cursor) -> list[str]:
        """Takes or frees a show's only seat. The show's row does not change, so only its lock prevents overbooking."""
        lock = self._rng.choice(("FOR UPDATE", "FOR UPDATE SKIP LOCKED"))
        with cursor.connection.transaction():
            for (show,) in cursor.execute(f"SELECT id FROM shows ORDER BY id LIMIT 1 {lock}").fetchall():
                taken = cursor.execute("DELETE FROM bookings WHERE show_id = %s", [show]).rowcount
                if taken > 1:
                    return [f"show {show} has {taken} bookings"]
                if not taken:
                    cursor.execute("INSERT INTO bookings VALUES (%s)", [show])
        self._done[f"bookings under {lock}"] += 1
        return []

    def post_amounts(self, cursor: Cursor) -> list[str]:
        """Checks the postings, and adds two that cancel each other in a transaction that stays open for a while."""
        found = cursor.execute("SELECT * FROM postings", prepare=False).fetchall()
        if sum(row[1] for row in found) or any(row[2:] not in ((), ("EUR",)) for row in found):
            return [f"the postings are unbalanced, lack a default or show an uncommitted column: {found}"]
        amount = self._rng.randint(1, 99)
        with cursor.connection.transaction():
            cursor.execute("DELETE FROM postings WHERE client = %s", [self._number])
            cursor.execute("INSERT INTO postings VALUES (%s, %s)", [self._number, amount])
            time.sleep(self._rng.uniform(0, OPEN_S))
            cursor.execute("INSERT INTO postings VALUES (%s, %s)", [self._number, -amount])
        self._done["open transactions beside schema changes"] += 1
        return []

    def change_postings(self, cursor: Cursor) -> list[str]:
        try:
            cursor.execute(next(self._changes))
            self._done["schema changes beside open transactions"] += 1
        except psycopg.errors.ObjectInUse:  # an earlier attempt has lost its connection and its locks, but still runs
            cursor.connection.rollback()
        return []

    def migrate(self, cursor: Cursor) -> list[str]:
        """Rebuilds the table `prices` in one transaction, which commits, rolls back or loses its connection."""
        cursor.execute("""BEGIN; CREATE TABLE old_prices (id int, migration int);
            INSERT INTO old_prices SELECT * FROM prices; DROP TABLE prices;
            CREATE TABLE prices (id int PRIMARY KEY, migration int);
            INSERT INTO prices SELECT id, migration + 1 FROM old_prices; CREATE INDEX ON prices (migration);
            DROP TABLE old_prices; INSERT INTO migrations SELECT count(*) FROM migrations""")
        if end := self._rng.choice(("COMMIT", "COMMIT", "ROLLBACK", "")):
            cursor.execute(end)
        else:
            cursor.connection.close()
        self._done[f"migrations that end with {end or 'a lost connection'}"] += 1
        return []

    def rewrite_pages(self, cursor: Cursor) -> list[str]:
        """Checks the table `pages`. Now and then it rewrites all rows by one statement, which must run in batches."""
        found = cursor.execute("SELECT edition, count(*) FROM pages GROUP BY edition").fetchall()
        if found not in [[(one, PAGES)] if one else [] for one in self._editions]:
            return [f"the pages have the editions {found}, and may all have one of {sorted(self._editions)}"]
        if time.monotonic() < self._rewrite_at_s:
            return []
        self._edition, self._rewrite_at_s = self._edition + 1, time.monotonic() + REWRITE_EVERY_S
        cursor.execute(f"""BEGIN; INSERT INTO pages
            SELECT i, {self._edition}, repeat('{self._edition % 10}', {PAGE_BYTES}) FROM range({PAGES}) r(i)
            ON CONFLICT (id) DO UPDATE SET edition = excluded.edition, body = excluded.body""")
        if (end := self._rng.choice(("COMMIT", "COMMIT", "ROLLBACK"))) == "COMMIT":
            self._editions.add(self._edition)  # the outcome may stay unknown
        cursor.execute(end)
        self._editions = {self._edition} if end == "COMMIT" else self._editions
        self._done[f"writes in batches that end with {end}"] += 1
        return []

    def check_invariants(self, cursor: Cursor) -> list[str]:
        found = find_violations(cursor, self._rng.random() < 0.1)
        self._done["checks of owned tables"] += 1
        return found

    def change_index(self, cursor: Cursor) -> list[str]:
        """Sometimes drops and rebuilds an index. An earlier attempt whose connection broke may still be running."""
        if self._rng.random() < 0.2:
            with suppress(psycopg.errors.ObjectInUse, psycopg.errors.DuplicateTable):
                cursor.execute("DROP INDEX IF EXISTS members_by_client")
                cursor.execute("CREATE INDEX members_by_client ON members (client)")
                self._done["indexes built"] += 1
        return []
