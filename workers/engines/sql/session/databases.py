"""Runs CREATE DATABASE and DROP DATABASE. Does I/O: it waits.

A database's own definition is in the main database. Invariant: its tables are dropped together, and before it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Protocol

from workers.engines.sql.ddl.schema_changes import SchemaChanger
from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.databases import CreateDatabase, DropDatabase
from workers.engines.sql.parse.owned_ddl import CreateTable, NamedObjectsStatement
from workers.engines.sql.schema.namespaces import database_entry_name, missing_database_error
from workers.engines.sql.schema.table import DATABASE
from workers.engines.sql.session.state import CommitMode, SessionState, StatementResult
from workers.engines.sql.wire import Redefine, SignalOutcome, SignalSession

SESSIONS_WAIT_S = 5.0  # as in PostgreSQL: a client that has just closed its connections need not wait for their end
SESSIONS_POLL_S = 0.05


class ChangeDatabase(Protocol):
    """Runs a change of one database's definitions as a transaction of its own."""

    async def __call__(self, database: str, change: Callable[[SchemaChanger], Awaitable[None]]) -> None: ...


class Databases:
    """One session's statements on whole databases. Methods raise SqlError."""

    def __init__(self, state: SessionState, change_database: ChangeDatabase) -> None:
        self._state, self._change_database = state, change_database

    def _require_own_transaction(self, tag: str) -> None:
        self._state.check_writable()
        if self._state.mode is not CommitMode.AT_ONCE:
            raise SqlError("25001", f"{tag} cannot run inside a transaction block")

    async def create(self, wanted: CreateDatabase) -> StatementResult:
        self._require_own_transaction(tag := "CREATE DATABASE")
        if wanted.name in (await self._state.node.list_databases()).main_names:
            raise SqlError("42P04", f'database "{wanted.name}" already exists')
        entry = CreateTable(database_entry_name(wanted.name), False, [], [], kind=DATABASE)
        await self._change_database("", lambda changer: changer.create(entry))
        return StatementResult(tag, None, notice=wanted.notice)

    async def drop(self, wanted: DropDatabase) -> StatementResult:
        self._require_own_transaction(tag := "DROP DATABASE")
        state, name = self._state, wanted.name
        databases = await state.node.list_databases()
        if name not in databases.created and name in databases.main_names:
            raise SqlError("0A000", f'"{name}" is the main database, which cannot be dropped', "drop its tables")
        if name not in databases.created:
            if not wanted.if_there:
                raise SqlError("3D000", missing_database_error(name).message)
            return StatementResult(tag, None, notice=f'database "{name}" does not exist, skipping')
        if name == state.database:
            raise SqlError("55006", "cannot drop the currently open database")
        await state.node.change_catalog(Redefine(state.user, [databases.created[name]], is_trial=True))
        await self._wait_until_unused(wanted)
        await self._change_database(name, lambda changer: changer.drop_all())

        async def drop_entry(changer: SchemaChanger) -> None:
            await changer.drop(NamedObjectsStatement(tag, [database_entry_name(name)], if_there=True))

        await self._change_database("", drop_entry)
        return StatementResult(tag, None)

    async def _wait_until_unused(self, wanted: DropDatabase) -> None:
        state, clock = self._state, asyncio.get_running_loop().time
        until_s = clock() + SESSIONS_WAIT_S
        while pids := [one.pid for one in await state.node.list_sessions(state.user) if one.database == wanted.name]:
            if clock() > until_s:
                hint = "close its connections, or add WITH (FORCE)"
                raise SqlError("55006", f'database "{wanted.name}" is being accessed by other users', hint)
            for pid in pids if wanted.ends_sessions else ():
                if await state.node.signal_session(SignalSession(pid, True, user=state.user)) is SignalOutcome.DENIED:
                    raise SqlError("42501", "permission denied to terminate the sessions of other users")
            await asyncio.sleep(SESSIONS_POLL_S)
            state.check_cancelled()
