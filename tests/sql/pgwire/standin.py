"""A session over plain duckdb: what workers/engines/sql gives to a client, for tests of the protocol. As a program it
serves the PostgreSQL protocol on a port."""

import asyncio
import socket
import sys

import duckdb

from nodedb_node.config import ClientsSection
from nodedb_node.host.inboxes import create_inbox
from nodedb_node.host.syscalls import memfd_create
from workers.engines.sql.errors import SqlError
from workers.engines.sql.locks.client import LockClient
from workers.engines.sql.locks.session_locks import SessionLocks
from workers.engines.sql.parse.duckdb_text import for_duckdb_parser
from workers.engines.sql.pgwire.balancer import ConnectionCounts
from workers.engines.sql.pgwire.catalog import CatalogCache
from workers.engines.sql.pgwire.dispatch import Dispatcher
from workers.engines.sql.pgwire.live_facts import FactSource
from workers.engines.sql.pgwire.pids import SessionNumbers
from workers.engines.sql.pgwire.server import Server
from workers.engines.sql.pgwire.tls import Certificate
from workers.engines.sql.session.listeners import Listener
from workers.engines.sql.session.state import StatementResult
from workers.engines.sql.wire import DatabaseListing, Dialect

SCRIPT = """
CREATE TABLE users AS SELECT 'user:' || i AS key, 'name' || i AS name, i::BIGINT AS age, i * 1.5::DOUBLE AS score,
  TIMESTAMPTZ '2026-01-01 00:00:00+00' + to_minutes(i) AS seen, i % 2 = 0 AS member FROM range(1000) r(i);
INSERT INTO users (key) VALUES ('user:none');
CREATE TABLE cities AS SELECT 'city:1' AS key, 'Rome' AS name;
"""
STATES = {"ParserException": "42601", "BinderException": "42703", "CatalogException": "42P01"}


class Session:
    """One client's."""

    def __init__(self, db):
        self.db, self.dialect, self.timeout_max_ms = db.cursor(), Dialect(True), 60_000
        self.locks = SessionLocks(LockClient((0, 0), None), 0)
        self.listener = Listener()

    now = None
    running = 0  # questions of all clients

    async def run_statement(self, text, parameters=()):
        Session.running += 1
        try:
            return await asyncio.to_thread(self.run, text, parameters)
        finally:
            Session.running -= 1

    def run(self, text, parameters):
        text = for_duckdb_parser(text, False)
        try:
            found = self.db.sql(text, params=list(parameters) or None)
            table = None if found is None else found.to_arrow_table()
        except duckdb.InterruptException:
            raise SqlError("57014", "canceling statement due to user request") from None
        except duckdb.Error as error:
            raise SqlError(STATES.get(type(error).__name__, "XX000"), str(error).partition("\n")[0]) from None
        if found is None:
            return StatementResult("CREATE TABLE", None)
        return StatementResult(f"SELECT {table.num_rows}", table)

    async def describe(self, text):
        return self.run(f"SELECT * FROM ({text}) LIMIT 0", ()).table.schema

    async def resolve_text(self, text, expands_views=True):
        return text

    async def resolve_table_name(self, text):
        return text.strip('"')

    async def wait_while_paused(self, text):
        """Nobody pauses it."""

    def set_isolation(self, isolation):
        """Its rows never change."""

    async def commit(self):
        """It defers no writes."""

    async def close(self):
        """Likewise."""

    abort = close

    async def note_failure(self, error, client):
        """It has no ACL LOG."""

    def cancel(self):
        self.db.interrupt()

    async def tables(self, _=None):
        names = [name for (name,) in self.db.execute("SELECT table_name FROM duckdb_tables()").fetchall()]
        return {name: self.db.table(name).limit(0).to_arrow_table().schema for name in names}


def database():
    db = duckdb.connect(config={"python_enable_replacements": False})
    db.execute(SCRIPT)
    return db


async def serve(port, db=None, tls=lambda: None, password=None, only_tls=False, connections_max=100, login_s=10.0):
    """A server that lets everybody in, or those with the password."""
    db, catalogs = db or database(), CatalogCache()
    numbers = SessionNumbers(1, 0, 1, 0)

    async def enter(user, database, given, connection):
        if password is not None and given is None:
            return None
        if password is not None and given != password:
            raise SqlError("28P01", f'password authentication failed for user "{user}"')
        facts = FactSource(user, connection, numbers, call_worker, None, database)
        return Dispatcher(user, database, Session(db), catalogs, facts)

    async def call_worker(request, reply_type):
        """It answers only the requests for the node's state and its databases."""
        return reply_type([], {}) if reply_type is DatabaseListing else reply_type(0, False)

    async def forward_cancel(request):
        """There is no other server."""

    counts = ConnectionCounts(memfd_create("counts"), 0, 1)
    listening = socket.create_server(("127.0.0.1", port))
    server = Server(enter, connections_max, login_s, tls, only_tls, counts, numbers, forward_cancel)
    listening.setblocking(False)
    server.start(listening, [create_inbox()])
    return server, listening.getsockname()[1]


async def main():
    files = [sys.argv[2]] * 2 if len(sys.argv) > 2 else ["", ""]
    clients = ClientsSection(tls="both" if files[0] else "off", tls_cert=files[0], tls_key=files[1])
    await serve(int(sys.argv[1]), tls=Certificate(clients).context)
    await asyncio.Event().wait()


if __name__ == "__main__":
    import uvloop

    uvloop.run(main())
