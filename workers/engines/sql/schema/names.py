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


def check_target_names(table: Table, name: str, columns: Iterable[str] = ()) -> None:
    """Raises SqlError if a write has found its table or a column only by ignoring case."""
    if name != table.name:
        raise SqlError("42P01", f'relation "{name}" does not exist', spelling_hint(name, [table.name]))
    for column in columns:
        if column not in table.spelled_names and (hint := spelling_hint(column, table.spelled_names)):
            raise SqlError("42703", f'column "{column}" of relation "{name}" does not exist', hint)
