"""Gives a session's statements the names by which the engine knows their objects. Does I/O: it asks the worker."""

from __future__ import annotations

from workers.engines.sql.once import cached_on_argument
from workers.engines.sql.parse.postgres import Statement
from workers.engines.sql.parse.schema_names import with_schemas_resolved
from workers.engines.sql.schema.namespaces import PUBLIC, NameDirectory
from workers.engines.sql.session.state import SessionState
from workers.engines.sql.wire import ListNames, Visible

Resolved = dict[tuple[str, ...], tuple[NameDirectory, Statement]]  # by search path
PATHS_MAX = 256  # for one statement


@cached_on_argument
def _resolved_forms(_: Statement) -> Resolved:
    return {}


async def fetch_directory(state: SessionState) -> NameDirectory:
    """Raises SqlError."""
    asked = ListNames(state.database, state.block.transaction_id, PUBLIC not in state.search_path)
    if (directory := await state.node.list_names(asked)).blocks:
        await state.check_tables_unclaimed(Visible([], [], dict.fromkeys(directory.blocks, False)))
    return directory


async def resolve_names(state: SessionState, statement: Statement) -> Statement:
    """Raises SqlError."""
    directory, path = await fetch_directory(state), state.search_path
    if not directory.schemas and PUBLIC in path:
        return statement
    forms = _resolved_forms(statement)
    if (known := forms.get(path)) is None or known[0] is not directory:
        if len(forms) >= PATHS_MAX:
            forms.clear()
        forms[path] = known = directory, with_schemas_resolved(statement, directory, path)
    return known[1]
