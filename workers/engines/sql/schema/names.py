"""Compares the names in a statement with those of definitions. Pure.

duckdb and the catalog cannot tell names apart that differ only in case, so two such objects never exist together.
Invariant: a statement changes an object only if it spells the name as PostgreSQL would need it.
"""

from __future__ import annotations

from collections.abc import Iterable

from workers.engines.sql.errors import SqlError
from workers.engines.sql.schema.table import DATABASE, ENUM, SCHEMA, Table


def spelling_hint(name: str, known: Iterable[str]) -> str:
    """The hint for a missing name, if a known one differs from it only in case."""
    similar = (other for other in known if other.lower() == name.lower() and other != name)
    return next((f'did you mean "{other}"?' for other in similar), "")


def name_taken_error(code: str, noun: str, name: str, taken: str) -> SqlError:
    if name == taken:
        return SqlError(code, f'{noun} "{name}" already exists')
    return SqlError(code, f'{noun} "{taken}" already exists, and "{name}" differs from it only in case')


def definition_exists_error(kind: str, name: str, taken: str) -> SqlError:
    """For a new definition of this kind."""
    if kind in (DATABASE, SCHEMA):
        return name_taken_error("42P04" if kind == DATABASE else "42P06", kind, name[:-1], taken[:-1])
    return name_taken_error(*("42710", "type") if kind == ENUM else ("42P07", "relation"), name, taken)


def check_view_uses(changed: Table, others: Iterable[Table]) -> None:
    """Raises SqlError if a view would use a definition that is dropped."""
    live = {table.name: table for table in others if table.database == changed.database and not table.is_dropped}
    if changed.is_dropped and (view := next((one for one in live.values() if changed.name in one.uses), None)):
        message = f"cannot drop {changed.name} because {view.object_kind_name} {view.name} depends on it"
        raise SqlError("2BP01", message, "drop the view first")
    if not changed.is_dropped and (missing := [name for name in changed.uses if name not in live]):
        raise SqlError("42P01", f'relation "{missing[0]}" does not exist')


def check_target_names(table: Table, name: str, columns: Iterable[str] = ()) -> None:
    """Raises SqlError if a write has found its table or a column only by ignoring case."""
    if name != table.name:
        raise SqlError("42P01", f'relation "{name}" does not exist', spelling_hint(name, [table.name]))
    for column in columns:
        if column not in table.spelled_names and (hint := spelling_hint(column, table.spelled_names)):
            raise SqlError("42703", f'column "{column}" of relation "{name}" does not exist', hint)
