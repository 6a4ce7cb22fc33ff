"""The engines that follow a worker's rows in a sidecar process, and the catalog that they share.

Only this module knows all engines. To add one, give it a package with a Service (workers/sidecar/router.py), a feed
number in csrc/groups/engines/feed.h, a field in EngineCatalog and an entry in ENGINES.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import reduce

from msgspec import structs

from workers.engines.arrays.service import ArrayService
from workers.engines.graph.service import GraphService
from workers.engines.search.schema import IndexCatalog
from workers.engines.search.service import SearchService
from workers.engines.sql.schema.claims import Claims
from workers.engines.sql.schema.table import Table
from workers.engines.sql.service import SqlService
from workers.sidecar.moments import Moments
from workers.sidecar.router import Service


class EngineCatalog(IndexCatalog, frozen=True, omit_defaults=True):
    """Everything that clients have declared, as one document that all nodes share. Field names are stored."""

    tables: list[Table] = []  # noqa: RUF012 - msgspec copies the default
    claims: Claims = {}  # noqa: RUF012 - likewise

    def after_flush(self) -> EngineCatalog:
        """The catalog after a flush. Indexes are dropped, as in Redis, except those on the rows of owned tables."""
        spared = tuple(table.prefix for table in self.tables if table.is_owned)
        kept = [index for index in self.indexes if index.prefixes and all(p.startswith(spared) for p in index.prefixes)]
        if not kept:
            return EngineCatalog(next_number=self.next_number, tables=self.tables, claims=self.claims)
        return reduce(EngineCatalog.without_index, (index for index in self.indexes if index not in kept), self)

    def table(self, name: str) -> Table | None:
        return next((table for table in self.tables if table.catalog_name == name), None)

    def with_table(self, table: Table) -> EngineCatalog:
        numbered = structs.replace(table, number=self.next_number)
        return structs.replace(self, tables=[*self.tables, numbered], next_number=self.next_number + 1)

    def with_table_version(self, table: Table) -> EngineCatalog:
        """Returns a copy with an owned table added or replaced. A changed layout gets a new number, which reloads
        the rows."""
        old = self.table(table.catalog_name)
        is_same = old is not None and old.layout == table.layout
        number = old.number if old is not None and is_same else self.next_number
        numbered = structs.replace(table, number=number, origin=number if old is None else old.origin)
        tables = [*self.tables, numbered] if old is None else [numbered if one is old else one for one in self.tables]
        return structs.replace(self, tables=tables, next_number=self.next_number + (not is_same))

    def without_tables(self, names: Sequence[str]) -> EngineCatalog:
        return structs.replace(self, tables=[table for table in self.tables if table.catalog_name not in names])


ENGINES: tuple[type[Service[EngineCatalog]], ...] = (SearchService, SqlService)
REQUESTS = (
    *(request for engine in ENGINES for request in engine.REQUESTS),
    *GraphService.REQUESTS,
    *ArrayService.REQUESTS,
    *Moments.REQUESTS,
)
