"""Gives a session's statements the names by which the engine knows their objects. Does I/O: it asks the worker."""

from __future__ import annotations

from typing import Any

from workers.engines.sql.errors import SqlError
from workers.engines.sql.once import cached_on_argument
from workers.engines.sql.parse.kinds import classify
from workers.engines.sql.parse.postgres import Statement
from workers.engines.sql.parse.schema_names import with_schemas_resolved
from workers.engines.sql.rewrite.views import SESSION_USER, Expansion, expand_views
from workers.engines.sql.schema.namespaces import PUBLIC, NameDirectory
from workers.engines.sql.session.state import SessionState
from workers.engines.sql.wire import ListNames, Visible

Resolved = dict[tuple[tuple[str, ...], bool], tuple[NameDirectory, Statement]]  # by search path and dialect
REPLACE = "CREATE OR REPLACE VIEW makes its user the owner"
PATHS_MAX = 256  # for one statement


@cached_on_argument
def _resolved_forms(_: Statement) -> Resolved:
    return {}


@cached_on_argument
def _expanded_forms(_: Statement) -> dict[str, Any]:
    """The latest expansion, and its directory."""
    return {}


async def fetch_directory(state: SessionState) -> NameDirectory:
    """Raises SqlError."""
    asked = ListNames(state.database, state.block.transaction_id, PUBLIC not in state.search_path)
    if (directory := await state.node.list_names(asked)).blocks:
        await state.check_tables_unclaimed(Visible([], [], dict.fromkeys(directory.blocks, False)))
    return directory


async def resolve_schemas(state: SessionState, statement: Statement) -> Statement:
    """Raises SqlError."""
    return _with_schemas(statement, await fetch_directory(state), state)


async def resolve_names(
    state: SessionState, statement: Statement, has_schemas_resolved: bool = False, reads_rows: bool = True
) -> Statement:
    """Also expands the views, and lets the statement read their tables. Raises SqlError."""
    directory, state.catalog.owners = await fetch_directory(state), {}
    if not has_schemas_resolved:
        statement = _with_schemas(statement, directory, state)
    if not directory.views or classify(statement).defines:
        return statement
    forms = _expanded_forms(statement)
    if forms.get("directory") is not directory:
        forms |= {"expansion": expand_views(statement, directory), "directory": directory}
    expansion: Expansion = forms["expansion"]
    if reads_rows and expansion.unpopulated:
        message = f'materialized view "{expansion.unpopulated[0]}" has not been populated'
        raise SqlError("55000", message, "use REFRESH MATERIALIZED VIEW")
    if expansion.reads:
        state.use_postgres_dialect()
        state.catalog.owners = await _check_rights(state, expansion)
    return expansion.statement


def _with_schemas(statement: Statement, directory: NameDirectory, state: SessionState) -> Statement:
    if not directory.schemas and PUBLIC in state.search_path:
        return statement
    forms, key = _resolved_forms(statement), (state.search_path, state.dialect.postgres)
    if (known := forms.get(key)) is None or known[0] is not directory:
        if len(forms) >= PATHS_MAX:
            forms.clear()
        forms[key] = known = directory, with_schemas_resolved(statement, directory, *key)
    return known[1]


async def _check_rights(state: SessionState, expansion: Expansion) -> dict[str, bytes]:
    """Returns the owners whose rights the statement needs, by table."""
    owners = dict[str, bytes]()
    for reader, names in expansion.reads.items():
        user = state.user if reader == SESSION_USER else reader.encode()
        try:
            visible = await state.catalog.readable_by(user, names, state.block.transaction_id)
        except SqlError as error:
            if error.code != "42501" or user == state.user:
                raise
            raise SqlError("42501", f"permission denied for the owner of a view, {reader}", REPLACE) from None
        if visible.blocks:
            await state.check_tables_unclaimed(visible, not state.transaction.is_isolated)
        for name in visible.hidden:
            hint = "" if user == state.user else f"the owner of a view, {reader}, may not read it; {REPLACE}"
            raise SqlError("42501", f"permission denied for table {name}", hint, name)
        if user != state.user:
            owners |= dict.fromkeys(names, user)
    return owners
