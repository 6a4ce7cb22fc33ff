"""PostgreSQL's system catalog for clients that inspect the schema, emulated by a small duckdb database. Does I/O:
in-memory databases, used from threads.

Invariant: a catalog lists no table that its user may not read. Queries are translated from PostgreSQL's dialect
to duckdb's, and can reach no file and no other data.
"""

from __future__ import annotations

import json
import threading
from collections import OrderedDict
from collections.abc import Sequence
from datetime import datetime
from typing import Any

import duckdb
import msgspec
import pyarrow as pa
import pyarrow.compute as pc

from workers.engines.sql.database import JSONB, LOCK, bind_read_only, connect, fetch_typed_result, to_sql_error
from workers.engines.sql.errors import OUT_OF_MEMORY, SqlError
from workers.engines.sql.parse.postgres import Statement
from workers.engines.sql.parse.scanner import quote_literal
from workers.engines.sql.parse.syntax_tree import CLOSED
from workers.engines.sql.pgwire import catalog_rows
from workers.engines.sql.pgwire.catalog_names import SHADOWED
from workers.engines.sql.pgwire.catalog_tables import (
    CLASS_IDS,
    HELPERS,
    INFORMATION,
    LIVE,
    MACROS,
    PG,
    VIEWS,
    parse_table_listing,
)
from workers.engines.sql.pgwire.dialect import VECTORS, Tables, name_array_column_positions, translate_query
from workers.engines.sql.pgwire.settings import SessionSettings
from workers.engines.sql.rewrite import functions
from workers.engines.sql.rewrite.postgres_semantics import QueryContext
from workers.engines.sql.rewrite.statement import prepare_query
from workers.engines.sql.run.cancellation import CancellableTask
from workers.engines.sql.schema.namespaces import PUBLIC, schema_entry_name
from workers.engines.sql.schema.table import enum_labels_by_name
from workers.engines.sql.values.types import NAMES, TYPES
from workers.engines.sql.values.zones import zone_names
from workers.engines.sql.wire import Dialect

CATALOGS_MAX = 16  # cached catalogs take some megabytes each
MEMORY = "64MB"
ARRAY_RECEIVE_OID = 2400  # Npgsql knows the array types by this function
SEARCH = "SET search_path = 'pg,public'"
EMPTY = {"INTEGER": 0, "BIGINT": 0, "UINTEGER": 0, "BOOLEAN": False, "VARCHAR": "", "DOUBLE": 0}


class CatalogCache:
    """A cache of catalogs, with one for each set of readable tables."""

    def __init__(self) -> None:
        self._made: OrderedDict[Any, Catalog] = OrderedDict()

    def view_for_user(self, tables: Tables, user: str, database: str, settings: SessionSettings) -> CatalogView:
        """Returns a user's view of the catalog for these tables, which is cached."""
        path = [name for name in settings.search_path if name == PUBLIC or schema_entry_name(name) in tables]
        qualifies = PUBLIC in path and PUBLIC not in settings.get("search_path").lower()
        key = *path, qualifies, tuple((name, schema.serialize().to_pybytes()) for name, schema in tables.items())
        catalog = self._made.pop(key, None) or Catalog(tables, path, qualifies)
        self._made[key] = catalog
        if len(self._made) > CATALOGS_MAX:
            self._made.popitem(last=False)
        return CatalogView(catalog, user, database, settings)


class Catalog:
    """The duckdb database of one catalog, built on first use."""

    def __init__(self, tables: Tables, path: list[str], qualifies: bool) -> None:
        self._tables, self.path, self._qualifies, self._lock = tables, path, qualifies, threading.Lock()
        self._db: Any = None
        self.enums = enum_labels_by_name(filter(None, map(catalog_rows.table_definition_from_schema, tables.values())))

    @property
    def is_built(self) -> bool:
        return self._db is not None

    def build(self) -> None:
        """Blocks its thread for about a second of CPU time, unless the database exists."""
        with self._lock:
            if self._db is None:
                self._db = _build_database(self._tables, self.path, self._qualifies)

    def connect(self, dialect: Dialect) -> Any:
        self.build()
        with self._lock:
            return connect(self._db, dialect)


class CatalogView(CancellableTask):
    """Runs one catalog query with a user's name and settings."""

    def __init__(self, catalog: Catalog, user: str, database: str, settings: SessionSettings) -> None:
        super().__init__()
        self.catalog, self._user, self._database, self._dialect = catalog, user, database, settings.dialect
        self._settings = settings.all()

    def run_query(
        self,
        question: Statement,
        parameters: Sequence[str | None],
        now: datetime | None = None,
        facts: dict[str, Any] | None = None,
    ) -> pa.Table:
        """Runs a catalog query, blocking its thread. `now` is the start of the transaction, and `facts` are the
        variables of live_facts.py. Raises SqlError."""
        text, cursor = translate_query(question.text), self.catalog.connect(self._dialect)
        try:
            with self.running(cursor):
                variables = {"user": self._user, "database": self._database, "zone": self._dialect.zone}
                variables |= {"settings": json.dumps(self._settings), "schemas": json.dumps(self.catalog.path)}
                variables |= {name: msgspec.json.encode(fact).decode() for name, fact in (facts or {}).items()}
                for name, value in variables.items():
                    cursor.execute(f"SET VARIABLE {name} = {quote_literal(value)}")
                cursor.execute(SEARCH)
                context = QueryContext({}, self.catalog.enums, now, is_catalog=True, mixes_types=True)
                prepared = prepare_query(cursor, text, parameters, self._dialect, context)
                return _format_catalog_arrays(
                    prepared.with_client_column_names(fetch_typed_result(bind_read_only(cursor, prepared.text))),
                    name_array_column_positions(question),
                )
        except duckdb.Error as error:
            failure = to_sql_error(error)
            if failure.code == OUT_OF_MEMORY:  # no setting raises this limit
                failure = SqlError(OUT_OF_MEMORY, f"a query of the system catalog may use only {MEMORY} of memory")
            raise failure from None


def _format_catalog_arrays(rows: pa.Table, of_names: list[int]) -> pa.Table:
    """Clients expect a vector as numbers with spaces between them. of_names: the places of the columns of name[]."""
    for place, field in enumerate(rows.schema):
        if place in of_names and field.type == NAMES:
            rows = rows.set_column(place, field.name, pa.array(rows.column(place).to_pylist(), NAMES))
        if field.name in VECTORS and pa.types.is_list(field.type):
            numbers = rows.column(place).cast(pa.list_(pa.string()))
            rows = rows.set_column(place, field.name, pc.binary_join(numbers, " "))
    return rows


# ---- making one ----


class CatalogScript:
    """Collects the SQL that builds a catalog. Omitted columns default to 0, false or an empty string."""

    def __init__(self) -> None:
        self.statements = ["CREATE SCHEMA pg", "CREATE SCHEMA info", "CREATE SCHEMA public", SEARCH, JSONB]
        self._tables = parse_table_listing(PG) | parse_table_listing(HELPERS)
        self._rows = dict[str, list[str]]()
        self._shadowed = list[object]()
        for schema, tables in (("pg", self._tables), ("info", parse_table_listing(INFORMATION))):
            for name, columns in tables.items():
                self.statements.append(f"CREATE TABLE {schema}.{name} ({', '.join(map(' '.join, columns.items()))})")
        for name, columns in parse_table_listing(LIVE).items():
            rows = f"from_json(coalesce(getvariable('{name}'), '[]'), '{json.dumps([columns])}')"
            self.statements.append(f"CREATE VIEW pg.{name} AS SELECT item.* FROM (SELECT unnest({rows}) AS item)")

    def add(self, table: str, /, **row: object) -> None:
        if table == SHADOWED:
            self._shadowed.append(row["oid"])
            return
        values = (_sql_literal(row.get(name, EMPTY.get(kind))) for name, kind in self._tables[table].items())
        self._rows.setdefault(table, []).append(f"({', '.join(values)})")

    def text(self) -> str:
        rows = [f"INSERT INTO pg.{table} VALUES {', '.join(rows)}" for table, rows in self._rows.items()]
        macros = [f"CREATE MACRO pg.{SHADOWED}() AS {_sql_literal(self._shadowed)}::UINTEGER[]"]
        macros += [f"CREATE MACRO pg.{macro.strip()}" for macro in MACROS.split(";\n")]
        views = [f"CREATE VIEW {view.strip()}" for view in VIEWS.split(";\n")]
        return "; ".join([*self.statements, *rows, *macros, *views, LOCK])


def _sql_literal(value: object) -> str:
    if value is None:
        return "NULL"
    if isinstance(value, list):
        return f"[{', '.join(map(_sql_literal, value))}]"
    return quote_literal(value) if isinstance(value, str) else str(value)


def _build_database(tables: Tables, path: list[str], qualifies: bool) -> Any:
    script = CatalogScript()
    for oid, name in ((11, "pg_catalog"), (13_000, "information_schema")):
        script.add("pg_namespace", oid=oid, nspname=name, nspowner=10)
    script.add("pg_tablespace", oid=1663, spcname="pg_default", spcowner=10)
    script.add("pg_am", oid=2, amname="heap", amtype="t")
    for name, oid in catalog_rows.INDEX_METHOD_IDS.items():
        script.add("pg_am", oid=oid, amname=name, amtype="i")
    _add_types(script)
    for name in zone_names().values():
        script.add("zones", zone_name=name)
    plain = {"relkind": "r", "relpersistence": "p", "relowner": 10}
    script.add("pg_description", objoid=2200, classoid=CLASS_IDS["pg_namespace"], description="standard public schema")
    for name, oid in CLASS_IDS.items():
        script.add("pg_class", oid=oid, relname=name, relnamespace=11, **plain)
        for spelling in name, f"pg_catalog.{name}":
            script.add("spellings", spelled=oid, spelling=spelling, printed=name)
    for table, row in catalog_rows.build_catalog_rows(tables, path, qualifies):
        script.add(table, **row)
    db = duckdb.connect(config=CLOSED | {"memory_limit": MEMORY})
    functions.register_functions(db)
    db.execute(script.text())
    return db


def _add_types(script: CatalogScript) -> None:
    rest = {"typnamespace": 11, "typowner": 10, "typtype": "b", "typisdefined": True, "typdelim": ",", "typtypmod": -1}
    rest["typstorage"] = "p"
    script.add("pg_proc", oid=ARRAY_RECEIVE_OID, proname="array_recv", pronamespace=11, proowner=10, prokind="f")
    for kind in TYPES:
        title = {"typinput": f"{kind.name}in", "typoutput": f"{kind.name}out", "typcategory": kind.category}
        script.add("pg_type", oid=kind.oid, typname=kind.name, typlen=kind.length, typarray=kind.array, **title, **rest)
        listed = {"typinput": "array_in", "typoutput": "array_out", "typcategory": "A", "typelem": kind.oid}
        listed["typreceive"] = ARRAY_RECEIVE_OID
        script.add("pg_type", oid=kind.array, typname=f"_{kind.name}", typlen=-1, **listed, **rest)
        script.add("titles", titled=kind.oid, short_title=kind.name, title=kind.title)
        script.add("titles", titled=kind.array, short_title=f"_{kind.name}", title=f"{kind.title}[]")
