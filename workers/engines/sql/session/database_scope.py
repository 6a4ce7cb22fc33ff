"""Shows a session the part of the shared catalog that is its database. Does I/O: it asks the worker.

Invariant: a session never gets a definition of another database, even by a name that has that database's prefix.
"""

from __future__ import annotations

from typing import Protocol

from msgspec import structs

from workers.engines.sql.ddl.block import SharedCatalog
from workers.engines.sql.errors import SqlError
from workers.engines.sql.schema.table import Table, catalog_name
from workers.engines.sql.wire import CatalogChange, Changes, ClaimTables, Declare, MayWrite, Visible


class WholeCatalog(SharedCatalog, Protocol):
    """The definitions of all databases, by their catalog names."""

    async def visible_tables(self, user: bytes, names: frozenset[str] | None, block: int) -> Visible: ...
    async def may_write(self, asked: MayWrite) -> Visible: ...


class DatabaseScope:
    """The definitions of one database, by the names that its statements use. Methods raise SqlError."""

    def __init__(self, whole: WholeCatalog, database: str) -> None:
        self._whole, self._database = whole, database
        self._prefix = catalog_name(database, "")
        self.connections = whole.connections
        self.owners = dict[str, bytes]()  # by name: whose rights the running statement's views read that table with

    def _catalog_names(self, names: frozenset[str] | None) -> frozenset[str] | None:
        return frozenset(self._prefix.lower() + name for name in names) if names and self._prefix else names

    def _own_part(self, found: Visible) -> Visible:
        """Plans are cached by the identity of a reply, so one without foreign parts is returned itself."""
        own = [table for table in found.tables if table.database == self._database]
        if len(own) == len(found.tables) and not found.hidden:
            return found
        hidden = [name.removeprefix(self._prefix) for name in found.hidden if name.startswith(self._prefix)]
        if not self._prefix:
            names = (*hidden, *(table.name for table in found.tables))
            others = tuple(name for name in names if name.endswith("/"))
            hidden = [name for name in hidden if not name.startswith(others)]
        return structs.replace(found, tables=own, hidden=hidden)

    async def visible_tables(self, user: bytes, names: frozenset[str] | None, block: int) -> Visible:
        found = self._own_part(await self._whole.visible_tables(user, self._catalog_names(names), block))
        if not (found.hidden and names and self.owners):
            return found
        tables, hidden = [*found.tables], list[str]()
        for name in found.hidden:
            owner = self.owners.get(name.lower())
            lent = (await self.readable_by(owner, frozenset([name.lower()]), block)).tables if owner else []
            tables += lent
            hidden += [name] * (not lent)
        return structs.replace(found, tables=tables, hidden=hidden)

    async def readable_by(self, user: bytes, names: frozenset[str], block: int) -> Visible:
        """Only by the user's own rights."""
        return self._own_part(await self._whole.visible_tables(user, self._catalog_names(names), block))

    async def may_write(self, asked: MayWrite) -> Visible:
        if self._prefix:
            asked = structs.replace(asked, table=self._prefix.lower() + asked.table)
        return self._own_part(await self._whole.may_write(asked))

    async def latest_definitions(self, names: frozenset[str] | None, block: int | None = None) -> list[Table]:
        found = await self._whole.latest_definitions(self._catalog_names(names), block)
        return [table for table in found if table.database == self._database]

    async def uncommitted_ddl_changes(self, block: int) -> Changes:
        return await self._whole.uncommitted_ddl_changes(block)

    async def change_catalog(self, asked: CatalogChange) -> None:
        if isinstance(asked, ClaimTables):
            asked = structs.replace(asked, names=[self._prefix.lower() + name for name in asked.names])
        elif isinstance(asked, Declare) and self._prefix:
            raise SqlError("0A000", "only the main database can have tables over a prefix")
        await self._whole.change_catalog(asked)

    async def apply_level(self) -> int:
        return await self._whole.apply_level()
