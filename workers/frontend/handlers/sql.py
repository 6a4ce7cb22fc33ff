"""The SQL command, and access control for tables. Declarations go to the catalog that all nodes share, and statements
to the SQL process. Does I/O: it waits.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable
from itertools import dropwhile

from msgspec import structs

from nodedb_node.native.access import DENIED_CHANNEL, DENIED_COMMAND, OK
from nodedb_node.native.index import PLACES
from workers import resp
from workers.acl.access import AccessControl
from workers.acl.user import READ, WRITE
from workers.engines.registry import EngineCatalog
from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.ddl import Create, Drop, parse
from workers.engines.sql.parse.scanner import (
    DEFINING,
    QUERY_STARTS,
    SHORT_CHARS,
    STATEMENT_BYTES_MAX,
    WRITES,
    identifiers_in_text,
    is_loaded,
    scan,
)
from workers.engines.sql.schema import claims
from workers.engines.sql.schema.names import check_view_uses, name_taken_error
from workers.engines.sql.schema.namespaces import check_namespaces
from workers.engines.sql.schema.table import ENUM, ROWS_PREFIX, SCHEMA, Table, catalog_name
from workers.engines.sql.service import SqlService
from workers.engines.sql.wire import (
    CatalogChange,
    ClaimTables,
    Declare,
    Denied,
    EndClaims,
    MayRun,
    MayWrite,
    Redefine,
    RestoreTables,
    Rights,
    RunCommand,
    Visible,
)
from workers.frontend.context import HandlerContext
from workers.frontend.handlers.auth import AsyncHandler
from workers.frontend.handlers.connection import client_id_of
from workers.frontend.shared_documents import SharedDocument
from workers.sidecar.dependencies import SQL, missing_package_error
from workers.sidecar.link import Refused

BEGINNINGS, ENDINGS = ("BEGIN", "START"), ("COMMIT", "END", "ROLLBACK", "ABORT")  # of a transaction
ALL_WRITES = ("INSERT", "UPDATE", "DELETE")
NOT_UNDONE = "ERR the SQL command cannot roll back the definitions that it has changed (use the PostgreSQL port)"
DENIED_NAME_BYTES = 256
PEEK_WORDS = 64  # leading words searched for the options of BEGIN and COMMIT
# These statements need no scanner, which takes 7 MiB in each worker.
PLAIN_START = re.compile(r"[ \n]*(SELECT|WITH|INSERT|UPDATE|DELETE)[ \n]", re.IGNORECASE | re.ASCII)
# A query without these words changes nothing, so it may run twice. U& begins a name with escapes.
EFFECTS = re.compile(r"\b(?:insert|update|delete|merge|into|nextval|setval|redis_call|pg_notify)\b|u&")
WRITING_CALLS = re.compile("redis_call|pg_notify", re.IGNORECASE)
SEARCHED_CHARS = 1 << 16  # the longest text that is searched for them, which takes about a millisecond


class AuthorizedCatalog:
    """Reads and changes the declared tables on behalf of users, checking their permissions."""

    def __init__(self, access: AccessControl, service: SqlService, shared: SharedDocument[EngineCatalog]) -> None:
        self._access, self._service, self._shared = access, service, shared

    def may_run(self, user: bytes, command: list[bytes]) -> bool:
        known = self._access.find_user(user)
        return known is not None and self._access.check_command_permission(known, command)[0] == OK

    def _may_run_sql(self, user: bytes) -> bool:
        return self.may_run(user, [b"sql", b""])

    def first_denial(self, asked: MayRun) -> list[str]:
        if (known := self._access.find_user(asked.user)) is None or not self._may_run_sql(asked.user):
            return ["command", "sql"]
        for command in asked.commands:
            verdict, place = self._access.check_command_permission(known, [*command])
            if verdict != OK:
                kind = {DENIED_COMMAND: "command", DENIED_CHANNEL: "channel"}.get(verdict, "key")
                name = command[0].lower() if verdict == DENIED_COMMAND else command[place]
                return [kind, name[:DENIED_NAME_BYTES].decode(errors="replace").replace("\0", "?")]
        return []

    def rights(self, user: bytes, database: str) -> Rights:
        """What the user may do with each table, provided that it may read it."""
        known = self._access.find_user(user)

        def may_write(prefix: str, commands: list[str]) -> bool:
            if known is None or not commands:
                return False
            return all(known.user.may_access_prefix(prefix.encode(), WRITE, command) for command in commands)

        privileges = dict[str, list[str]]()
        for table in self._service.declared:
            writes = [verb for verb in ALL_WRITES if may_write(table.prefix, table.required_acl_commands([verb]))]
            implied = ["TRUNCATE"] * ("DELETE" in writes) + ["REFERENCES"] * (len(writes) == len(ALL_WRITES))
            privileges[table.catalog_name] = ["SELECT", *writes, *implied]
        all_rows = ROWS_PREFIX.partition("{")[0] + catalog_name(database, "")
        return Rights(
            privileges, self._has_prefix_access(user, all_rows, READ) and may_write(all_rows, ["sql", "hset"])
        )

    def _has_prefix_access(self, user: bytes, prefix: str, access: int) -> bool:
        """Whether the user has this access to all keys with the prefix. Aggregates would otherwise leak hidden rows."""
        known = self._access.find_user(user)
        return (
            self._may_run_sql(user)
            and known is not None
            and known.user.may_access_prefix(prefix.encode(), access, "sql")
        )

    async def visible_tables(self, user: bytes, wanted: frozenset[str] | None, block: int) -> Visible:
        """Returns the tables that the user may see. Raises Refused if the user may not run SQL, which no command check
        covers on the PostgreSQL port. The list of all tables is as new as that of group 0's leader."""
        await (self._shared.refresh() if wanted is None else self._shared.wait_until_loaded())
        known, claimed = self._access.find_user(user), self._service.claims
        tables = [one for one in claims.visible_tables(block, self._service.declared, claimed) if not one.is_dropped]
        blocks = claims.conflicting_transactions(block, wanted, claimed)
        adding = claims.adding_transactions(block, wanted, claimed)
        if known is None or not self._may_run_sql(user):
            raise Refused("NOPERM this user has no permissions to run the 'sql' command")
        asked = tables if wanted is None else [table for table in tables if table.catalog_name.lower() in wanted]
        if known.user.may_access_prefix(b"", READ, "sql"):  # saves a check for each of up to 1,000 tables
            return Visible(asked, [], blocks, adding)

        def may_read(table: Table) -> bool:
            if table.kind == SCHEMA or known.user.may_access_prefix(table.prefix.encode(), READ, "sql"):
                return True
            # An enum is part of the definitions that use it.
            neighbours = (other for other in tables if other.database == table.database)
            users = (other for other in neighbours if any(column.enum == table.name for column in other.columns))
            return table.kind == ENUM and any(map(may_read, users))

        seen = [*filter(may_read, asked)]
        names = {table.catalog_name for table in seen}
        return Visible(seen, [one.catalog_name for one in asked if one.catalog_name not in names], blocks, adding)

    async def may_write(self, asked: MayWrite) -> Visible:
        found = await self.visible_tables(asked.user, frozenset([asked.table]), asked.block)
        known = self._access.find_user(asked.user)
        for table in found.tables:
            prefix, commands = table.prefix.encode(), table.required_acl_commands(asked.verbs)
            if known is None or not all(known.user.may_access_prefix(prefix, WRITE, name) for name in commands):
                return Visible([], [table.catalog_name])
        return found

    def note_denial(self, asked: Denied) -> None:
        """Notes in ACL LOG the command that the user may not run, or else the pattern of the table's keys."""
        user, known = asked.user, self._access.find_user(asked.user)
        if known is None or not self._may_run_sql(user):
            self._access.note_denial("command", b"sql", user, asked.client)
        elif asked.denied[:1] == ("",):  # by redis_call
            self._access.note_denial(asked.denied[1], asked.denied[2].encode(), user, asked.client)
        elif asked.denied:
            name, *verbs = asked.denied
            table = claims.tables_by_name(self._service.declared).get(catalog_name(asked.database, name).lower())
            prefix, commands = (table.prefix, table.required_acl_commands(verbs)) if table else (name[:-1], ["hset"])
            lacking_commands = [
                one for one in commands if not known.user.may_access_prefix(prefix.encode(), WRITE, one)
            ]
            if (
                lacking_commands
                and self._has_prefix_access(user, prefix, READ)
                and self._has_prefix_access(user, prefix, WRITE)
            ):
                self._access.note_denial("command", lacking_commands[0].encode(), user, asked.client)
            else:
                self._access.note_denial("key", f"{prefix}*".encode(), user, asked.client)

    async def change(self, asked: CatalogChange) -> None:
        """Applies a change to the catalog. Raises SqlError."""
        try:
            match asked:
                case Declare():
                    await self._declare_table(asked)
                case Redefine():
                    await self._redefine_tables(asked)
                case _:
                    await self._shared.change(lambda schemas: _catalog_with_claims(schemas, asked))
        except resp.ReplyError as error:
            raise SqlError("40001", str(error).partition(" ")[2]) from None

    async def _apply_catalog_change(
        self, block: int, names: list[str], changed: Callable[[EngineCatalog], EngineCatalog]
    ) -> None:
        def with_claims(old: EngineCatalog) -> EngineCatalog:
            claims.check_unclaimed(block, names, old.claims)
            new = changed(old)
            return structs.replace(new, claims=claims.claims_after_change(block, old.tables, new.tables, old.claims))

        await self._shared.change(with_claims)

    async def _declare_table(self, asked: Declare) -> None:
        if why := missing_package_error(always=SQL):
            raise SqlError("58000", why.removeprefix("ERR "))
        wanted = parse(asked.text)
        if isinstance(wanted, Create):
            await self._apply_catalog_change(
                asked.block, [wanted.table.name], lambda schemas: self._catalog_after_create(asked, schemas, wanted)
            )
        else:
            await self._apply_catalog_change(
                asked.block, wanted.names, lambda schemas: self._catalog_after_drop(asked, schemas, wanted)
            )

    async def _redefine_tables(self, asked: Redefine) -> None:
        for table in (*asked.tables, *asked.removed):
            self._require_read_write_access(asked.user, table)
        declared = {(one.catalog_name, one.origin): one for one in self._service.declared}
        for table in asked.tables:
            if _changes_existing_definition(declared.get((table.catalog_name, table.origin)), table):
                self._require_all_rights(asked.user, table)
        names = [table.catalog_name for table in (*asked.tables, *asked.removed)]
        names += [table.namespace_prefix for table in asked.tables if table.version == 1]
        names += [catalog_name(table.database, name) for table in asked.tables for name in table.uses]
        changed = {(table.database, table.name) for table in asked.tables}
        for view in self._service.declared:  # the statement has not seen one that is not committed
            names += [view.catalog_name] * any((view.database, name) in changed for name in view.uses)
        if asked.is_trial:
            claims.check_unclaimed(asked.block, names, self._service.claims)
        else:
            await self._apply_catalog_change(
                asked.block, names, lambda schemas: self._catalog_after_redefine(schemas, asked)
            )

    def _catalog_after_redefine(self, schemas: EngineCatalog, asked: Redefine) -> EngineCatalog:
        for table in asked.tables:
            old = claims.tables_by_name(schemas.tables).get(table.catalog_name.lower())
            if old is None and table.version == 1:
                self._check_table_limit(schemas)
            elif old is None or not old.is_owned or (old.origin, old.version + 1) != (table.origin, table.version):
                raise SqlError("55006", f'another statement has changed "{table.name}" meanwhile', "try again")
            schemas = schemas.with_table_version(table)
        for table in asked.tables:
            if table.version == 1 or table.is_dropped or table.uses:
                _check_references(table, schemas, asked.block)
        return schemas.without_tables([table.catalog_name for table in asked.removed if table in schemas.tables])

    def _check_table_limit(self, schemas: EngineCatalog) -> None:
        reserved = [name for name, claim in schemas.claims.items() if claim.committed]  # a rollback needs their room
        if len({*claims.tables_by_name(schemas.tables), *reserved}) >= PLACES:
            raise SqlError("54000", f"the limit of {PLACES} tables is reached", "drop one")
        if why := self._service.sidecar.memory_limit_error():
            raise SqlError("53200", why.removeprefix("OOM "))

    def _require_read_write_access(self, user: bytes, table: Table) -> None:
        """Raises SqlError unless the user may read and write the table's rows, since other users depend on
        the table."""
        known, prefix = self._access.find_user(user), table.prefix
        writes = (
            known is not None
            and self._access.check_command_permission(known, [b"hset", prefix.encode(), b"", b""])[0] == OK
        )
        if not (
            writes and self._has_prefix_access(user, prefix, READ) and self._has_prefix_access(user, prefix, WRITE)
        ):
            message = f"permission denied: you need read and write access to all keys {prefix}*"
            raise SqlError("42501", message, "", f"{prefix}*")

    def _require_all_rights(self, user: bytes, table: Table) -> None:
        """Raises SqlError unless the user may insert, update and delete all rows, as a new definition can."""
        known, commands = self._access.find_user(user), table.required_acl_commands(ALL_WRITES)
        for command in commands:
            if known is None or not known.user.may_access_prefix(table.prefix.encode(), WRITE, command):
                message = f"permission denied for {table.object_kind_name} {table.name}"
                hint = f"changing its definition needs {command.upper()} on all keys {table.prefix}*"
                raise SqlError("42501", message, hint, table.name, *ALL_WRITES)

    def _catalog_after_create(self, asked: Declare, schemas: EngineCatalog, wanted: Create) -> EngineCatalog:
        user, table = asked.user, wanted.table
        self._require_read_write_access(user, table)
        if taken := claims.tables_by_name(schemas.tables).get(table.name.lower()):
            if wanted.unless_there and taken.name == table.name:
                return schemas
            raise name_taken_error("42P07", "relation", table.name, taken.name)
        self._check_table_limit(schemas)
        _check_references(table, schemas, asked.block)
        if table.is_kept_in_memory and not self._service.sidecar.has_valid_paths(table):
            raise SqlError("22023", "a column's PATH is not a valid JSONPath")
        return schemas.with_table(table)

    def _catalog_after_drop(self, asked: Declare, schemas: EngineCatalog, wanted: Drop) -> EngineCatalog:
        user = asked.user
        for name in wanted.names:
            table = schemas.table(name)
            if table is not None and table.is_owned:  # created after the SQL process checked the catalog
                raise SqlError("40001", f'table "{name}" was just created: try again')
            if table is not None:
                self._require_read_write_access(user, table)
                self._require_all_rights(user, table)
                _check_references(structs.replace(table, is_dropped=True), schemas, asked.block)
            elif not wanted.if_there:
                raise SqlError("42P01", f'table "{name}" does not exist')
        return schemas.without_tables(wanted.names)


def _check_references(changed: Table, schemas: EngineCatalog, block: int) -> None:
    """Statements that run at once have each seen the catalog without the other's change."""
    restorable = [claim.committed for claim in schemas.claims.values() if claim.committed and claim.block != block]
    others = [table for table in (*schemas.tables, *restorable) if table.catalog_name != changed.catalog_name]
    check_namespaces(changed, others)
    check_view_uses(changed, others)


def _changes_existing_definition(old: Table | None, new: Table) -> bool:
    """False for a new table, the cleanup of a dropped one, and the new version that an enum gets with each use."""
    if old is None:
        return new.version > 1  # this worker's catalog may lag
    return not old.is_dropped and not (old.kind == ENUM and structs.replace(new, version=old.version) == old)


def _catalog_with_claims(schemas: EngineCatalog, asked: ClaimTables | RestoreTables | EndClaims) -> EngineCatalog:
    block, tables, claimed = asked.block, schemas.tables, schemas.claims
    match asked:
        case ClaimTables():
            tables, claimed = claims.claim_names(block, asked.names, tables, claimed, asked.allows_reads)
        case RestoreTables():
            tables = claims.restore_tables(block, tables, claimed, asked.definitions)
        case EndClaims():
            tables = tables if asked.commits else claims.restore_tables(block, tables, claimed, {})
            claimed = {name: claim for name, claim in claimed.items() if claim.block != block}
    return structs.replace(schemas, tables=tables, claims=claimed)


async def sql(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """SQL "statement"."""
    if ctx.db:
        return resp.error("ERR SQL is available only in database 0")
    if len(argv[1]) > STATEMENT_BYTES_MAX:
        return resp.error(f"ERR the statement is too long: the limit is {STATEMENT_BYTES_MAX} bytes")
    try:
        text = argv[1].decode()
    except UnicodeDecodeError:
        return resp.error("ERR the statement is not valid UTF-8")
    try:
        if ctx.sql.sidecar.starts and (plain := PLAIN_START.match(text)) and len(text) <= SHORT_CHARS:
            first = beginning = plain[1].upper()
        elif len(text) <= SHORT_CHARS and is_loaded():
            first, beginning = _leading_keywords(text)
        else:
            first, beginning = await asyncio.to_thread(_leading_keywords, text)
    except (ImportError, OSError, AttributeError) as error:  # the parser's library, or a symbol in it, is missing
        return resp.error(missing_package_error(always=SQL) or ctx.sql.sidecar.report_load_failure(error))
    except SqlError as error:
        return resp.error(f"ERR {error.message}")
    if beginning.removesuffix(" ;") == "SHOW TABLES":
        return await _table_names(ctx)
    if first in BEGINNINGS:
        ctx.session.sql_begun = beginning
    asked = RunCommand(ctx.user, text, ctx.resp, ctx.output_bytes_max, ctx.session.sql_begun, f"id={client_id_of(ctx)}")
    if first in QUERY_STARTS and len(text) <= SEARCHED_CHARS and not EFFECTS.search(text.lower()):
        return await ctx.sql.query(asked)
    reply = await ctx.sql.command(asked, first in (*WRITES, "TRUNCATE", "NOTIFY") or bool(WRITING_CALLS.search(text)))
    if reply.startswith(b"-"):
        return reply
    has_defined = ctx.session.sql_has_defined or (first in DEFINING and bool(ctx.session.sql_begun))
    ctx.session.sql_has_defined = has_defined
    if _ends_transaction(first, beginning):
        ctx.session.sql_begun = ""
        ctx.session.sql_has_defined = False
    return resp.error(NOT_UNDONE) if has_defined and first in ("ROLLBACK", "ABORT") else reply


async def _table_names(ctx: HandlerContext) -> bytes:
    """Lists the tables from the worker's own catalog, without starting the SQL process."""
    if why := missing_package_error(always=SQL):
        return resp.error(why)
    tables = (await ctx.sql.visible(ctx.user, None, 0)).tables
    names = sorted(table.name for table in tables if table.is_table and not table.database)
    return resp.encode([[name] for name in ("name", *names)], ctx.resp)


def _leading_keywords(text: str) -> tuple[str, str]:
    """The first word in capitals, and the first words of a statement that the worker must understand. Any number of
    comments may stand among them. Raises SqlError."""
    words = list[str]()
    for token in dropwhile(lambda one: one.text == ";", scan(text)):
        words.append(token.text.upper() if token.kind in ("word", "sign") else "?")
        if words[0] not in ("SHOW", *BEGINNINGS, *ENDINGS) or len(words) == PEEK_WORDS:
            break
    return "".join(words[:1]), " ".join(words)


def _ends_transaction(first: str, text: str) -> bool:
    """ROLLBACK TO a savepoint stays in the transaction, and AND CHAIN begins the next one."""
    if first not in ENDINGS:
        return False
    words = identifiers_in_text(text)
    return "to" not in words and ("chain" not in words or "no" in words)


HANDLERS: dict[str, AsyncHandler] = {"sql": sql}
