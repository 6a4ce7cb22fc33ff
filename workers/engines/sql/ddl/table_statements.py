"""Runs a session's statements on whole tables: DDL, TRUNCATE, CHECK TABLE and REINDEX. Does I/O: it waits."""

from __future__ import annotations

from typing import Protocol

import pyarrow as pa

from workers.engines.sql.ddl.batches import BatchRunner
from workers.engines.sql.ddl.index_check import IndexChecker
from workers.engines.sql.ddl.schema_changes import SchemaChanger
from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.owned_ddl import Alter, CreateTable, NamedObjectsStatement, Statement
from workers.engines.sql.parse.scanner import quote_identifier
from workers.engines.sql.read.owned_reads import CachingRowReader, table_being_written
from workers.engines.sql.schema.names import check_target_names
from workers.engines.sql.schema.owned_keys import sequence_key
from workers.engines.sql.schema.table import Table
from workers.engines.sql.txn.transaction import Transaction
from workers.engines.sql.write.owned_writes import OwnedTableWriter


class DdlSession(Protocol):
    """The part of a session that these statements need. Methods raise SqlError."""

    async def require_table_access(self, name: str, verbs: list[str]) -> Table: ...
    async def run_declaration(self, text: str) -> None: ...
    def owned_writer(self, table: Table, transaction: Transaction) -> OwnedTableWriter: ...


async def run_ddl(host: DdlSession, changer: SchemaChanger, statement: Statement) -> str:
    """Runs a DDL statement, and returns a notice for the client or nothing. Raises SqlError."""
    match statement:
        case CreateTable():
            await changer.create(statement)
            return statement.notice
        case Alter():
            return "; ".join(filter(None, [await changer.alter(statement), statement.notice]))
        case NamedObjectsStatement("DROP INDEX"):
            return await changer.alter(statement)
        case NamedObjectsStatement("DROP SCHEMA"):
            await changer.drop_schemas(statement)
        case NamedObjectsStatement():
            await drop_prefix_tables(host, await changer.drop(statement))
    return ""


async def drop_prefix_tables(host: DdlSession, names: list[str]) -> None:
    """Drops tables over a prefix, whose keys stay. Raises SqlError."""
    if names:
        await host.run_declaration(f"DROP TABLE IF EXISTS {', '.join(map(quote_identifier, names))}")


async def _require_owned_table(host: DdlSession, name: str, verbs: list[str]) -> Table:
    table = await host.require_table_access(name.lower(), verbs)
    check_target_names(table, name)
    if not table.is_owned:
        raise SqlError("0A000", f'"{name}" is a table over a prefix', "it has no indexes, and DELETE removes its rows")
    return table


async def check_or_reindex(host: DdlSession, batches: BatchRunner, statement: NamedObjectsStatement) -> pa.Table | None:
    """CHECK TABLE gives the problems that it finds. REINDEX fails if it cannot repair one."""
    repairs = statement.tag == "REINDEX"
    table = await _require_owned_table(host, statement.names[0], ["UPDATE"] * repairs)
    problems = await IndexChecker(batches, table, repairs).run()
    if repairs and problems.num_rows:
        raise SqlError("23505", f'rows of "{table.name}" have the same unique value', "CHECK TABLE lists them")
    return None if repairs else problems


async def tables_to_truncate(host: DdlSession, statement: NamedObjectsStatement) -> list[Table]:
    """The tables that TRUNCATE empties, each before those that it refers to."""
    tables, waiting = dict[str, Table](), [*statement.names]
    named = {*waiting}
    while waiting:
        if (name := waiting.pop()) not in tables:
            tables[name] = table = await _require_owned_table(host, name, ["DELETE"])
            waiting += (children := [key.child for key in table.referrers])
            if not statement.cascades and (others := [child for child in children if child not in named]):
                hint = f'truncate "{others[0]}" at the same time, or use CASCADE'
                raise SqlError("0A000", "cannot truncate a table referenced in a foreign key constraint", hint)
    ordered = list[Table]()
    while tables:
        parents = {key.parent for one in tables.values() for key in one.foreign_keys if key.parent != key.child}
        free = (name for name in tables if name not in parents)
        ordered.append(tables.pop(next(free, next(iter(tables)))))
    return ordered


def sequences_to_restart(table: Table, statement: NamedObjectsStatement) -> list[str]:
    """The keys of the sequences that TRUNCATE deletes."""
    return [sequence_key(table, column) for column in table.columns if column.has_sequence and statement.restarts]


async def truncate_in_batches(host: DdlSession, batches: BatchRunner, statement: NamedObjectsStatement) -> None:
    """Empties tables that are too large for one transaction. A cycle of foreign keys is refused."""

    async def delete(reader: CachingRowReader, keys: list[str]) -> None:
        await host.owned_writer(table_being_written(reader), batches.transaction).delete_keys(reader, keys)

    tables = await tables_to_truncate(host, statement)
    for at, table in enumerate(tables):
        for key in (key for key in table.referrers if key.child in [one.name for one in tables[at:]]):
            message = f'"{table.name}" is too large for one transaction, and batches could violate "{key.name}"'
            raise SqlError("54000", message, "drop this foreign key, and add it again after TRUNCATE")
    for table in tables:
        await batches.run_over_prefix(table, table.prefix, delete)
        await batches.delete_keys(table, sequences_to_restart(table, statement))
