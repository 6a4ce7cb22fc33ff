"""Databases and schemas, which are prefixes of the names in the shared catalog. Pure.

    shop/               the database shop
    shop/orders         a table in its schema public
    shop/red.           its schema red
    shop/red.orders     a table in that schema

The main database and the schema public have no prefix. Invariant: a name has the prefix of a database or a schema if
and only if it belongs to it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from msgspec import Struct

from workers.engines.sql.errors import SqlError
from workers.engines.sql.schema.sequences import column_sequences
from workers.engines.sql.schema.table import DATABASE, ENUM, NAME_BYTES_MAX, SCHEMA, VIEW, Table

MAIN_DATABASE = "nodedb"
MAIN_NAMES = (MAIN_DATABASE, "postgres", "default")  # libpq sends the user's name if it has none for the database
PUBLIC = "public"


def database_entry_name(database: str) -> str:
    return f"{database}/"


def schema_entry_name(schema: str) -> str:
    return f"{schema}."


def name_in_schema(schema: str, name: str) -> str:
    """The name by which a session knows a table, a sequence or a type."""
    return name if schema in ("", PUBLIC) else f"{schema}.{name}"


def name_beside(table: Table, name: str) -> str:
    """The name of an object in the table's schema, which may be given with or without it. Raises SqlError."""
    if table.schema and not name.startswith(schema_entry_name(table.schema)):
        check_name_length(name := name_in_schema(table.schema, name))
    return name


def check_name_length(name: str) -> None:
    if len(name.encode()) > NAME_BYTES_MAX:
        raise SqlError("42622", f'"{name}" is too long: with its schema, a name can have {NAME_BYTES_MAX} bytes')


def split_name(name: str, schemas: Collection[str]) -> tuple[str, str]:
    """The schema of what a session knows by this name, and its name there."""
    schema, dot, own = name.partition(".")
    return (schema, own) if dot and schema in schemas else (PUBLIC, name)


def created_databases(tables: Iterable[Table]) -> dict[str, Table]:
    return {one.name[:-1]: one for one in tables if one.kind == DATABASE and not one.is_dropped}


def missing_database_error(name: str) -> SqlError:
    hint = f"connect to {MAIN_DATABASE} and run CREATE DATABASE, or add the name to [sql] database_aliases"
    return SqlError("3D000", f'database "{name[:128]}" does not exist', hint)


def missing_schema_error(name: str) -> SqlError:
    return SqlError("3F000", f'schema "{name[:128]}" does not exist')


def check_namespaces(changed: Table, others: Collection[Table]) -> None:
    """Raises SqlError if a new or dropped definition would break the invariant. `others` has all further definitions,
    also those that a rollback could bring back."""
    name, live = changed.catalog_name.lower(), [one for one in others if not one.is_dropped]
    if changed.is_namespace and (member := next((one for one in live if _has_prefix(one, name)), None)):
        what = f"{changed.kind} {changed.name[:-1]}"
        if changed.is_dropped:
            message = f"cannot drop {what} because {member.object_kind_name} {member.name} depends on it"
            raise SqlError("2BP01", message, "use CASCADE to drop that too")
        raise SqlError("42710", f'the name of "{member.name}" would belong to the {what}', "rename it first")
    if changed.is_dropped:
        return
    enclosing = {
        one.catalog_name: one for one in live if one.is_namespace and name.startswith(one.catalog_name.lower())
    }
    for entry, namespace in enclosing.items():
        if len(entry) > len(changed.namespace_prefix):
            raise SqlError("42710", f'the name "{changed.name}" belongs to the {namespace.kind} {namespace.name[:-1]}')
    if changed.database and database_entry_name(changed.database) not in enclosing:
        raise missing_database_error(changed.database)
    if changed.schema and changed.namespace_prefix not in enclosing:
        raise missing_schema_error(changed.schema)


def _has_prefix(table: Table, prefix: str) -> bool:
    return (name := table.catalog_name.lower()) != prefix and name.startswith(prefix)


class NameDirectory(Struct, frozen=True, dict=True):
    """The names of one database, whoever may read their objects."""

    schemas: frozenset[str] = frozenset()  # except public
    relations: frozenset[str] = frozenset()  # tables, sequences and indexes in lower case, if there are schemas
    types: frozenset[str] = frozenset()  # likewise
    views: dict[str, Table] = {}  # by name in lower case; also the materialized ones that are not populated
    blocks: frozenset[int] = frozenset()  # other transactions that create or drop a schema

    def existing_schemas(self, path: Iterable[str]) -> list[str]:
        return [schema for schema in path if schema == PUBLIC or schema in self.schemas]


def name_directory(tables: Iterable[Table], database: str, is_complete: bool = False) -> NameDirectory:
    """is_complete: it has the names even without schemas, for a search path that lacks public."""
    own = [table for table in tables if table.database == database and not table.is_dropped]
    views = {table.name.lower(): table for table in own if table.kind == VIEW or not table.is_populated}
    if not (schemas := frozenset(table.name[:-1] for table in own if table.kind == SCHEMA)) and not is_complete:
        return NameDirectory(views=views)
    relations = [table.name for table in own if table.kind != ENUM]
    relations += [sequence.name for sequence in column_sequences(own)]
    relations += [name_in_schema(table.schema, name) for table in own for name in table.index_names]
    types = (table.name for table in own if table.kind == ENUM)
    return NameDirectory(schemas, frozenset(map(str.lower, relations)), frozenset(map(str.lower, types)), views)


def name_directories(tables: Collection[Table]) -> dict[str, NameDirectory]:
    """Those that are not empty, by database."""
    databases = {table.database for table in tables if table.kind == SCHEMA or table.query}
    return {database: name_directory(tables, database) for database in databases}
