"""The rows of pg_stat_activity and pg_locks, and the results of pg_blocking_pids. Pure.

Invariant: of other users' sessions, an ordinary user learns only the pids that block its own. A row's key is shown only
to those who may read its table.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any

from workers.engines.sql.locks.listing import blockers_by_waiter
from workers.engines.sql.locks.table import ListedLock, Owner, Strength
from workers.engines.sql.pgwire.catalog_names import OWNER
from workers.engines.sql.schema.table import Table
from workers.engines.sql.wire import SessionInfo, SessionListing

Row = dict[str, Any]

DATABASE_OID = 1
UNSIGNED = (1 << 32) - 1
LOCK_TYPES = {"table": "relation", "advisory": "advisory", "block": "transactionid"}  # by a name's first word
ROW_MODES = {
    Strength.KEY_SHARE: "AccessShareLock",
    Strength.SHARE: "RowShareLock",
    Strength.NO_KEY_UPDATE: "ExclusiveLock",
    Strength.UPDATE: "AccessExclusiveLock",
}


def timestamp_text(seconds: float) -> str | None:
    return datetime.fromtimestamp(seconds, UTC).isoformat() if seconds else None


def activity_rows(listing: SessionListing, user: str, database_oids: Mapping[str, int]) -> list[Row]:
    awaited = {lock.owner: _lock_type(lock) for lock in listing.locks or () if not lock.is_granted}
    return [
        {"datid": database_oids.get(session.database, DATABASE_OID)} | _activity_row(session, awaited, user)
        for session in listing.sessions
        if listing.shows(session)
    ]


def _activity_row(session: SessionInfo, awaited: Mapping[Owner, str], user: str) -> Row:
    row = {
        "datname": session.database,
        "pid": session.pid,
        "usesysid": OWNER if session.user == user else None,  # the catalog has no other role
        "usename": session.user,
        "application_name": session.application,
        "client_addr": session.host,
        "client_port": session.port,
        "backend_start": timestamp_text(session.connected_s),
        "xact_start": timestamp_text(session.transaction_began_s),
        "query_start": timestamp_text(session.query_began_s),
        "state_change": timestamp_text(session.state_changed_s),
        "state": session.state,
        "query": session.query,
        "backend_type": "client backend",
        "node": session.node,
    }
    if session.client_wait:
        return row | {"wait_event_type": "Client", "wait_event": session.client_wait}
    if session.owner in awaited:
        return row | {"wait_event_type": "Lock", "wait_event": awaited[session.owner]}
    return row


def blocking_pids(listing: SessionListing) -> dict[int, list[int]]:
    """A blocker without a listed session is 0, like a prepared transaction in PostgreSQL."""
    pids = {session.owner: session.pid for session in listing.sessions}
    blockers = blockers_by_waiter(listing.locks or ())
    waiters = (session for session in listing.sessions if session.owner in blockers and listing.shows(session))
    return {session.pid: [pids.get(owner, 0) for owner in blockers[session.owner]] for session in waiters}


def lock_rows(listing: SessionListing, tables: Mapping[int, Table], database_oids: Mapping[str, int]) -> list[Row]:
    """`tables` are those that the user may read, by object id."""
    sessions = {session.owner: session for session in listing.sessions}
    oids = {table.catalog_name.lower(): oid for oid, table in tables.items()}
    rows = list[Row]()
    for lock in dict.fromkeys(listing.locks or ()):
        session = sessions.get(lock.owner)
        if listing.shows(session):
            database = database_oids.get(session.database if session else "", DATABASE_OID)
            row = {"locktype": _lock_type(lock), "database": database, "pid": session and session.pid}
            row |= {"granted": lock.is_granted, "fastpath": False}
            rows.append(row | _locked_object(lock, tables, oids))
    return rows


def _lock_type(lock: ListedLock) -> str:
    return LOCK_TYPES.get(lock.name.partition(" ")[0], "tuple")


def _locked_object(lock: ListedLock, tables: Mapping[int, Table], oids: Mapping[str, int]) -> Row:
    kind, _, subject = lock.name.removeprefix("change of ").partition(" ")
    is_exclusive = lock.strength is Strength.UPDATE
    mode = "ExclusiveLock" if is_exclusive else "ShareLock"
    match kind:
        case "table":
            return {"relation": oids.get(subject), "mode": mode if is_exclusive else "RowExclusiveLock"}
        case "block":
            return {"transactionid": subject, "mode": mode}
        case "advisory":
            numbers = json.loads(subject.rpartition("/")[2])
            high = numbers[0] if len(numbers) == 2 else numbers[0] >> 32
            return {"classid": high & UNSIGNED, "objid": numbers[-1] & UNSIGNED, "objsubid": len(numbers), "mode": mode}
    oid = next((oid for oid, table in tables.items() if kind == "key" and _has_key(table, subject)), None)
    return {"relation": oid, "key": oid and subject, "mode": ROW_MODES[lock.strength]}


def _has_key(table: Table, key: str) -> bool:
    return key.startswith((table.prefix, table.index_entries_prefix)) if table.is_owned else table.may_contain_key(key)
