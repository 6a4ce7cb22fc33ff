"""Fetches what a catalog query needs beside the definitions: sessions, locks, sizes and rights. Does I/O: it waits.

Each fact reaches the catalog's views and macros as a variable with JSON. Invariant: a variable has only what the user
may see, because a query can read it directly.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Awaitable, Callable, Set
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from workers.engines.sql.pgwire import session_rows
from workers.engines.sql.pgwire.catalog_rows import definitions_by_oid, table_oid
from workers.engines.sql.pgwire.dialect import Tables
from workers.engines.sql.pgwire.pids import SessionNumbers
from workers.engines.sql.pgwire.sizes import Call, measure_tables
from workers.engines.sql.schema.namespaces import MAIN_DATABASE
from workers.engines.sql.wire import (
    DatabaseListing,
    GetNodeState,
    GetRights,
    ListDatabases,
    ListSessions,
    NodeState,
    Rights,
    SessionListing,
    SignalOutcome,
    SignalSession,
)

# The views and functions that need each fact.
CONNECTION_NAMES = {"pg_backend_pid", "inet_client_addr", "inet_client_port", "inet_server_addr", "inet_server_port"}
SESSION_NAMES = {"pg_stat_activity", "pg_stat_database", "pg_locks", "pg_blocking_pids"}
SIZE_NAMES = {f"pg_{subject}_size" for subject in ("relation", "total_relation", "table", "indexes", "database")}
RIGHT_NAMES = {f"has_{subject}_privilege" for subject in ("table", "column", "any_column", "sequence", "schema")}
RIGHT_NAMES |= {"table_privileges", "role_table_grants"}
NODE_NAMES = {"pg_is_in_recovery", "pg_postmaster_start_time"}
DATABASE_NAMES = {"pg_database", "pg_database_size", *SESSION_NAMES} - {"pg_blocking_pids"}
NAMES = {"txid_current", *CONNECTION_NAMES, *SESSION_NAMES, *DATABASE_NAMES, *SIZE_NAMES, *RIGHT_NAMES, *NODE_NAMES}
ESTIMATED = "sizes are estimated from a sample of the keys"


class Connection(NamedTuple):
    pid: int
    client_host: str
    client_port: int
    server_host: str
    server_port: int

    @property
    def is_local(self) -> bool:
        return self.client_host in ("::1", "::ffff:127.0.0.1") or self.client_host.startswith("127.")


@dataclass
class Facts:
    variables: dict[str, Any] = field(default_factory=dict)
    warning: str = ""
    notice: str = ""


@dataclass
class FactSource:
    """One session's access to the state of its cluster. Methods raise SqlError."""

    user: str
    connection: Connection
    numbers: SessionNumbers
    call_worker: Callable[[Any, Any], Awaitable[Any]]  # takes a request and the type of its reply
    read_keys: Call
    database_name: str = MAIN_DATABASE  # as the client has given it
    database: str = ""  # empty for the main one
    _transaction: int = -1
    _transaction_id: int = 0

    async def signal(self, pid: int, terminates: bool) -> SignalOutcome:
        request = SignalSession(pid, terminates, user=self.user.encode())
        return SignalOutcome(await self.call_worker(request, SignalOutcome))

    async def is_mirror(self) -> bool:
        state: NodeState = await self.call_worker(GetNodeState(), NodeState)
        return state.is_mirror

    async def fetch(self, names: Set[str], tables: Tables, transaction: int) -> Facts:
        """`names` are the query's identifiers. `transaction` counts the session's transactions."""
        facts = Facts()
        if names & CONNECTION_NAMES:
            facts.variables["connection"] = self.connection._asdict()
        if "txid_current" in names:
            if transaction != self._transaction:
                self._transaction = transaction
                self._transaction_id = self.numbers.next_transaction_id(time.time())
            facts.variables["transaction_id"] = self._transaction_id
        if names & NODE_NAMES:
            facts.variables["node"] = await self.call_worker(GetNodeState(), NodeState)
        if names & RIGHT_NAMES:
            await self._add_rights(facts, tables)
        oids = await self._database_oids() if names & DATABASE_NAMES else {}
        facts.variables["databases"] = [{"database_oid": oid, "database_name": name} for name, oid in oids.items()]
        if names & SESSION_NAMES:
            await self._add_sessions(facts, names, tables, oids)
        if names & SIZE_NAMES:
            stored = [table for table in definitions_by_oid(tables).values() if table.is_table]
            sizes = await measure_tables(stored, self.read_keys)
            facts.variables |= {"sizes": sizes.relations, "database_bytes": sizes.database_bytes}
            facts.variables["database_oid"] = oids.get(self.database_name, 0)
            facts.notice = ESTIMATED if sizes.is_estimate else ""
        return facts

    async def _database_oids(self) -> dict[str, int]:
        """By name. Each name of the main database gets a row, so that tools do not try to create it."""
        listing: DatabaseListing = await self.call_worker(ListDatabases(), DatabaseListing)
        names = [self.database_name] * (not self.database) + [name for name in listing.main_names if name != "default"]
        main = {name: oid for oid, name in enumerate(dict.fromkeys(names), session_rows.DATABASE_OID)}
        return main | {name: table_oid(entry) for name, entry in listing.created.items()}

    async def _add_rights(self, facts: Facts, tables: Tables) -> None:
        rights: Rights = await self.call_worker(GetRights(self.user.encode(), self.database), Rights)
        definitions = definitions_by_oid(tables)
        facts.variables["may_create"] = rights.may_create
        facts.variables["rights"] = {
            oid: rights.privileges.get(table.catalog_name, []) for oid, table in definitions.items()
        }

    async def _add_sessions(self, facts: Facts, names: Set[str], tables: Tables, oids: dict[str, int]) -> None:
        listing: SessionListing = await self.call_worker(ListSessions(self.user.encode()), SessionListing)
        facts.warning = "; ".join(listing.gaps)
        facts.variables["session_counts"] = Counter(session.database for session in listing.sessions)
        if "pg_stat_activity" in names:
            facts.variables["pg_stat_activity"] = session_rows.activity_rows(listing, self.user, oids)
        if "pg_locks" in names:
            facts.variables["pg_locks"] = session_rows.lock_rows(listing, definitions_by_oid(tables), oids)
        if "pg_blocking_pids" in names:
            facts.variables["blockers"] = session_rows.blocking_pids(listing)
