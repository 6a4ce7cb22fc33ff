"""Creates views and tables from queries, and refreshes materialized views. Does I/O: it waits.

A materialized view is an owned table with a query. Invariant: only REFRESH writes it, in one transaction.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Protocol

import pyarrow as pa
from msgspec import structs

from workers.engines.sql.ddl import view_queries
from workers.engines.sql.ddl.constant_times import query_with_offsets
from workers.engines.sql.ddl.schema_changes import SchemaChanger
from workers.engines.sql.errors import SqlError
from workers.engines.sql.locks.table import Strength
from workers.engines.sql.parse import postgres
from workers.engines.sql.parse.owned_ddl import Alter, ChangeQuery, CreateTable, relation_name
from workers.engines.sql.parse.scanner import identifiers_in_text, quote_identifier
from workers.engines.sql.parse.stored_expressions import named_objects
from workers.engines.sql.parse.view_statements import QueryDefinition
from workers.engines.sql.rewrite.views import SESSION_USER
from workers.engines.sql.schema.names import check_target_names
from workers.engines.sql.schema.table import MATERIALIZED, VIEW, Column
from workers.engines.sql.session.definitions import Definitions
from workers.engines.sql.session.state import SessionState, StatementResult


class StatementRunner(Protocol):
    """Takes statements whose schemas are resolved. Methods raise SqlError."""

    async def describe_resolved(self, statement: postgres.Statement) -> pa.Schema | None: ...
    async def run_resolved(self, statement: postgres.Statement) -> StatementResult: ...
    async def as_one_transaction(self, work: Callable[[], Awaitable[StatementResult]]) -> StatementResult: ...


class ViewStatements:
    """Those of one session. Methods raise SqlError."""

    def __init__(self, state: SessionState, definitions: Definitions, runner: StatementRunner) -> None:
        self._state, self._definitions, self._runner = state, definitions, runner

    async def create(self, wanted: QueryDefinition) -> StatementResult:
        self._state.check_writable()
        self._state.use_postgres_dialect()
        tag, existing = (
            f"CREATE {wanted.noun.upper()}",
            await self._state.block.latest_definitions(frozenset([wanted.name.lower()])),
        )
        is_there = any(one.name == wanted.name and not one.is_dropped for one in existing)
        if is_there and wanted.unless_there:
            tag += " AS" * (wanted.noun == "table")
            return StatementResult(tag, None, notice=f'relation "{wanted.name}" already exists, skipping')
        columns, stored = await self._analyze(wanted)
        if is_there and wanted.replaces:
            return await self._alter(
                Alter("ALTER VIEW", wanted.name, False, [ChangeQuery(stored | {"columns": columns})]), tag
            )
        kind = VIEW if wanted.noun == VIEW else "hash"
        definition = CreateTable(
            wanted.name, False, columns, [], tag, kind, query=stored if wanted.noun != "table" else {}
        )

        async def create_table(changer: SchemaChanger) -> str:
            await changer.create(definition)
            return ""

        async def create_and_fill() -> StatementResult:
            await self._definitions.change_definitions(tag, create_table)
            return StatementResult(f"SELECT {await self._fill(wanted.name, stored['query'])}", None)

        if kind == VIEW or not wanted.has_rows:
            return await self._definitions.change_definitions(tag + " AS" * (wanted.noun == "table"), create_table)
        return await self._runner.as_one_transaction(create_and_fill)

    async def _analyze(self, wanted: QueryDefinition) -> tuple[list[Column], dict[str, Any]]:
        """The columns, and the other fields of the definition that come from the query."""
        state = self._state
        schema = await self._runner.describe_resolved(wanted.query)
        assert schema is not None, "a query gives rows"
        visible = await state.visible_tables(identifiers_in_text(wanted.query.text) | named_objects(wanted.query))
        tables = {table.name.lower(): table for table in visible.tables}
        query = view_queries.with_stars_spelled(wanted.query, tables)
        columns = view_queries.result_columns(query, schema, wanted.columns, tables, is_writable=wanted.noun == "table")
        if wanted.noun == VIEW:  # it must not take part in changes of an enum
            columns = [structs.replace(column, enum="") for column in columns]
        text = query_with_offsets(query.text, visible.tables, state.dialect.zone)
        owner = SESSION_USER if wanted.uses_readers_rights else state.user.decode()
        uses = view_queries.used_definitions(query, tables)
        return columns, {"query": text, "uses": uses, "owner": owner, "is_populated": wanted.has_rows}

    async def _alter(self, change: Alter, tag: str) -> StatementResult:
        return await self._definitions.change_definitions(tag, lambda changer: changer.alter(change))

    async def _write(self, name: str, text: str) -> int:
        self._state.refreshed_view = name.lower()
        try:
            return (await self._runner.run_resolved(postgres.parse(text))).written or 0
        finally:
            self._state.refreshed_view = ""

    async def _fill(self, name: str, query: str) -> int:
        return await self._write(name, f'INSERT INTO {quote_identifier(name)} SELECT * FROM ({query}) AS "query"')

    async def refresh(self, fields: postgres.Tree) -> StatementResult:
        self._state.check_writable()
        self._state.use_postgres_dialect()
        name, has_rows = relation_name(fields["relation"]), "skipData" not in fields
        return await self._runner.as_one_transaction(partial(self._refresh, name, has_rows))

    async def _refresh(self, name: str, has_rows: bool) -> StatementResult:
        state, tag = self._state, f"REFRESH {MATERIALIZED.upper()}"
        await state.require_table_access(name.lower(), ["INSERT", "DELETE"], needs_rows=False)
        await state.lock_tables([name], Strength.NO_KEY_UPDATE)  # two at once would both insert their rows
        view = await state.require_table_access(name.lower(), [], needs_rows=False)
        check_target_names(view, name)
        if view.object_kind_name != MATERIALIZED:
            raise SqlError("0A000", f'"{name}" is not a materialized view')
        if view.is_populated != has_rows:
            await self._alter(
                Alter(f"ALTER {MATERIALIZED.upper()}", name, False, [ChangeQuery({"is_populated": has_rows})]), tag
            )
        await self._write(name, f"DELETE FROM {quote_identifier(name)}")
        if has_rows:
            await self._fill(name, view.query)
        return StatementResult(tag, None)
