"""The FT.* commands. Declarations go to the catalog that all nodes share, and queries to the index process.

Does I/O: it waits.
"""

import asyncio

import msgspec

from nodedb_node.errors import Kind
from nodedb_node.native.index import PLACES
from workers import resp
from workers.acl.user import READ, WRITE
from workers.engines.registry import EngineCatalog
from workers.engines.search.cursors import cursor_owner
from workers.engines.search.info import describe_index
from workers.engines.search.schema import (
    SKIP_EXISTING,
    Fence,
    Schema,
    SchemaError,
    is_valid_name,
    parse_alter,
    parse_create,
    to_bytes,
    to_str,
)
from workers.engines.search.wire import QueryIndex, ReadCursor, ValidateShape
from workers.frontend.context import HandlerContext
from workers.frontend.handlers.auth import AsyncHandler
from workers.frontend.handlers.keyspace import has_key
from workers.frontend.handlers.multikey import sum_per_vshard
from workers.sidecar.dependencies import SHAPES, missing_package_error
from workers.sidecar.wire import HIDDEN, Share

UNKNOWN = "Unknown index name"
NOPERM = "NOPERM User does not have the required permissions to query the index"
MAY_NOT_DELETE = "NOPERM deleting the documents of an index requires write access to all of its keys"
CANNOT_SKIP = "ERR an index covers all keys with its prefixes, so SKIPINITIALSCAN is possible only while there are none"
COVERS_SKIPPED = "ERR in spite of SKIPINITIALSCAN, this index also covers older keys: drop it without DD"
NO_VSHARDS = bytes(128)
DELETED = 1000  # keys deleted per batch


def _has_index_access(ctx: HandlerContext, schema: Schema, access: int, command: str) -> bool:
    """Whether the user has this access to all keys of the index. Even a count of hits would leak information."""
    if any(to_bytes(prefix).startswith(HIDDEN) for prefix in schema.prefixes):  # the index belongs to a graph
        return ctx.is_graph_process
    known = ctx.access.find_user(ctx.user)
    return known is not None and all(
        known.user.may_access_prefix(to_bytes(prefix), access, command) for prefix in schema.prefixes
    )


def _require_read_access(ctx: HandlerContext, schema: Schema | None, command: str) -> None:
    """Raises ReplyError if there is such an index and the user may not read all of its keys."""
    if schema is not None and not _has_index_access(ctx, schema, READ, command):
        raise resp.ReplyError(NOPERM)


async def require_accessible_index(ctx: HandlerContext, name: bytes, command: str, unknown: str = UNKNOWN) -> Schema:
    """The index with this name or alias. Raises ReplyError if there is none, or if the user may not use it."""
    await ctx.indexes.wait_until_loaded()
    if ctx.search.schemas.find(to_str(name)) is None:
        await ctx.indexes.refresh()
    schema = ctx.search.schemas.find(to_str(name))
    if schema is None:
        raise resp.ReplyError(unknown)
    _require_read_access(ctx, schema, command)
    return schema


def _check_index_buildable(ctx: HandlerContext, schemas: EngineCatalog) -> EngineCatalog:
    """Raises SchemaError if the newest index cannot be built."""
    newest = max(schemas.indexes, key=lambda schema: schema.number)
    if missing := missing_package_error(*[SHAPES] * any(field.kind == "GEOSHAPE" for field in newest.fields)):
        raise SchemaError(missing)
    if not ctx.search.sidecar.has_valid_paths(newest):
        raise SchemaError("ERR a field of the index has an invalid JSON path")
    if why := ctx.search.sidecar.memory_limit_error():
        raise SchemaError(why)
    return schemas


async def _require_no_documents(ctx: HandlerContext, schema: Schema) -> None:
    """An index is built from all its keys at each start, so it cannot leave out the older ones. Raises SchemaError."""
    for prefix in schema.prefixes:
        if await has_key(ctx, to_bytes(prefix), b"ReJSON-RL" if schema.is_json else b"hash"):
            raise SchemaError(CANNOT_SKIP)


async def create_index(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    if ctx.db:
        return resp.error("ERR Cannot create index on db != 0")
    schema = parse_create(argv)
    _require_read_access(ctx, schema, "ft.create")
    if SKIP_EXISTING in schema.hints:
        await ctx.indexes.require_latest()
        if ctx.search.schemas.find(schema.name) is None:  # otherwise the error is that the index exists
            await _require_no_documents(ctx, schema)
        schema = msgspec.structs.replace(schema, hints=tuple(hint for hint in schema.hints if hint != SKIP_EXISTING))
    await ctx.indexes.change(lambda schemas: _check_index_buildable(ctx, schemas.with_index(schema, PLACES)))
    return resp.OK


async def _delete_documents(ctx: HandlerContext, schema: Schema) -> None:
    """Deletes all documents of an index."""
    query = [b"ft.search", to_bytes(schema.name), b"*", b"NOCONTENT", b"LIMIT", b"0", b"%d" % DELETED]
    while isinstance(found := resp.decode(await ctx.search.command(schema.number, query, 2)), list) and len(found) > 1:
        await asyncio.gather(*(sum_per_vshard(ctx, [b"del", key]) for key in found[1:] if isinstance(key, bytes)))


async def drop_index(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    schema = await require_accessible_index(ctx, argv[1], "ft.dropindex")
    if argv[2:] and (len(argv) > 3 or argv[2].lower() != b"dd"):
        return resp.error(Kind.SYNTAX.value)
    if argv[2:]:
        if not _has_index_access(ctx, schema, WRITE, "ft.dropindex"):
            return resp.error(MAY_NOT_DELETE)
        if table := ctx.sql.owned_table_under_prefixes(schema.prefixes):
            return resp.error(f'ERR the index covers the SQL table "{table.name}": drop it without DD')
        if SKIP_EXISTING in schema.hints:
            return resp.error(COVERS_SKIPPED)
        await _delete_documents(ctx, schema)
    await ctx.indexes.change(lambda schemas: schemas.without_index(schema))
    return resp.OK


async def alter_index(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    current = await require_accessible_index(ctx, argv[1], "ft.alter")
    fields, skips_existing = parse_alter(argv[2:])
    if skips_existing:
        await _require_no_documents(ctx, current)

    def altered(schemas: EngineCatalog) -> EngineCatalog:
        schema = schemas.find(to_str(argv[1]))  # another client may have altered it meanwhile
        if schema is None:
            raise SchemaError(UNKNOWN)
        _require_read_access(ctx, schema, "ft.alter")
        return _check_index_buildable(ctx, schemas.with_added_fields(schema, fields))

    await ctx.indexes.change(altered)
    if schema := ctx.search.schemas.find(to_str(argv[1])):
        await ctx.search.wait_until_built(schema.number)
    return resp.OK


async def change_index_alias(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """FT.ALIASADD, FT.ALIASUPDATE alias index; FT.ALIASDEL alias."""
    command, name = to_str(argv[0]).lower(), to_str(argv[1])
    target = (await require_accessible_index(ctx, argv[2], command)).name if len(argv) > 2 else None
    if not is_valid_name(name):
        return resp.error("ERR an alias must be valid UTF-8")

    def named(schemas: EngineCatalog) -> EngineCatalog:
        before = schemas.find(name)
        if target is None and name not in schemas.aliases:
            raise SchemaError("Alias does not exist")
        if before and (command == "ft.aliasadd" or name not in schemas.aliases):  # an alias must not hide an index
            raise SchemaError("Alias already exists")
        _require_read_access(ctx, before, command)
        return schemas.with_alias(name, target)

    await ctx.indexes.change(named)
    return resp.OK


async def list_indexes(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    await ctx.indexes.wait_until_loaded()
    return resp.encode(
        [one.name for one in ctx.search.schemas.indexes if _has_index_access(ctx, one, READ, "ft._list")], ctx.resp
    )


async def index_info(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    schema = await require_accessible_index(ctx, argv[1], "ft.info")
    return resp.encode(describe_index(schema, await ctx.search.indexing_progress(schema.number)), ctx.resp)


async def run_query(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """Runs a query in the index process. It retries if the name turns out to refer to another index by now."""
    while True:
        schema = await require_accessible_index(ctx, argv[1], to_str(argv[0]), f"{to_str(argv[1])}: no such index")
        try:
            reply = await ctx.search.command(schema.number, argv, ctx.resp)
        except resp.ReplyError as error:
            reply = resp.error(str(error))
        if (now := ctx.search.schemas.find(to_str(argv[1]))) is not None and now.number == schema.number:
            return reply


async def cursor_command(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """FT.CURSOR READ index cursor [COUNT count], FT.CURSOR DEL index cursor. Any node finds the cursor by its id."""
    schema = await require_accessible_index(
        ctx, argv[2], f"ft.cursor|{to_str(argv[1])}", f"{to_str(argv[2])}: no such index"
    )
    number, count = resp.integer(argv[3]), resp.integer(argv[5]) if len(argv) == 6 else 0
    if len(argv) not in (4, 6) or (len(argv) == 6 and argv[4].lower() != b"count") or count is None or count < 0:
        return resp.error(Kind.SYNTAX.value)
    owner = cursor_owner(number or 0)
    if number is None or owner is None or not ctx.search.has_worker(*owner):
        return resp.error(f"Cursor not found, id: {argv[3][:32].decode('latin-1')}")
    question = ReadCursor(schema.number, number, -1 if argv[1].lower() == b"del" else count, ctx.resp)
    return await ctx.search.read_cursor(question, Share(*owner, NO_VSHARDS))


def _remove_fence(ctx: HandlerContext, schemas: EngineCatalog, name: str, command: str) -> EngineCatalog:
    """The catalog without this fence. Raises ReplyError if the user may not use the fence's index."""
    for fence in schemas.fences:
        if fence.name == name:
            _require_read_access(ctx, schemas.find(fence.index), command)
    return schemas.without_fence(name)


async def fence_set(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """FENCE.SET name index field shape."""
    schema = await require_accessible_index(ctx, argv[2], "fence.set")
    fence = Fence(to_str(argv[1]), schema.name, to_str(argv[3]), to_str(argv[4]))
    field = next((field for field in schema.fields if field.name == fence.field), None)
    if field is None or field.kind not in ("GEO", "GEOSHAPE"):
        return resp.error("ERR a fence needs a GEO or GEOSHAPE field")
    if error := missing_package_error(SHAPES) or (
        "" if is_valid_name(fence.name) else "ERR the name of a fence must be valid UTF-8"
    ):
        return resp.error(error)
    judge = msgspec.msgpack.encode(ValidateShape(schema.number, fence.shape, field.is_spherical))
    await ctx.query_worker(ctx.worker, QueryIndex(schema.number, judge, Share(ctx.node, ctx.worker, NO_VSHARDS)), None)
    await ctx.indexes.change(lambda schemas: _remove_fence(ctx, schemas, fence.name, "fence.set").with_fence(fence))
    return resp.OK


async def fence_del(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """FENCE.DEL name: deletes a geofence. Returns 1, or 0 if it does not exist."""
    await ctx.indexes.wait_until_loaded()
    found = [fence for fence in ctx.search.schemas.fences if fence.name == to_str(argv[1])]
    if found:
        await ctx.indexes.change(lambda schemas: _remove_fence(ctx, schemas, found[0].name, "fence.del"))
    return resp.encode(len(found), ctx.resp)


async def fence_list(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """The name, index, field and shape of each fence on an index that the user may use."""
    await ctx.indexes.wait_until_loaded()
    schemas = ctx.search.schemas
    seen = {schema.name for schema in schemas.indexes if _has_index_access(ctx, schema, READ, "fence.list")}
    fences = [fence for fence in schemas.fences if fence.index in seen]
    return resp.encode([[one.name, one.index, one.field, one.shape] for one in fences], ctx.resp)


HANDLERS: dict[str, AsyncHandler] = {
    "ft.create": create_index,
    "ft.dropindex": drop_index,
    "ft._list": list_indexes,
    "ft.alter": alter_index,
    "ft.aliasadd": change_index_alias,
    "ft.aliasupdate": change_index_alias,
    "ft.aliasdel": change_index_alias,
    "ft.tagvals": run_query,
    "ft.info": index_info,
    "ft.search": run_query,
    "ft.aggregate": run_query,
    "ft.hybrid": run_query,
    "ft.explain": run_query,
    "ft.explaincli": run_query,
    "ft.profile": run_query,
    "ft.spellcheck": run_query,
    "ft.cursor|read": cursor_command,
    "ft.cursor|del": cursor_command,
    "fence.set": fence_set,
    "fence.del": fence_del,
    "fence.list": fence_list,
}
