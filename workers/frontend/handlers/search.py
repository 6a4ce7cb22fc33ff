"""The FT.* commands. Declarations go to the catalog that all nodes share, and queries to the index process.

World file: it waits.
"""

import asyncio

import msgspec

from nodedb_node.errors import Kind
from nodedb_node.membership import levels
from workers import resp
from workers.acl.user import READ, WRITE
from workers.engines import EngineCatalog
from workers.frontend.context import Context
from workers.frontend.handlers.auth import AsyncHandler
from workers.frontend.handlers.multikey import counted
from workers.search.cursors import WORKER_BITS
from workers.search.info import described
from workers.search.schema import CHINESE, Fence, Schema, SchemaError, is_name, parse_alter, parse_create, raw, text
from workers.search.wire import AskIndex, Judge, ReadCursor
from workers.sidecar.dependencies import SHAPES, lacking
from workers.sidecar.wire import Share

UNKNOWN = "Unknown index name"
NOPERM = "NOPERM User does not have the required permissions to query the index"
MAY_NOT_DELETE = "NOPERM this user may not write all keys of the index, and so not delete its documents"
NO_VSHARDS = bytes(128)
DELETED = 1000  # keys in one go


async def _index(ctx: Context, argv: list[bytes]) -> Schema | None:
    await ctx.indexes.loaded.wait()
    return ctx.search.schemas.find(text(argv[1]))


def _understood(ctx: Context, schemas: EngineCatalog) -> EngineCatalog:
    """Raises SchemaError if the newest index cannot be filled."""
    newest = max(schemas.indexes, key=lambda schema: schema.number)
    if missing := lacking(*[SHAPES] * any(field.kind == "GEOSHAPE" for field in newest.fields)):
        raise SchemaError(missing)
    if not ctx.search.sidecar.understands(newest):
        raise SchemaError("ERR a field of the index has a path that is none")
    return schemas


async def create(ctx: Context, argv: list[bytes]) -> bytes:
    if ctx.db:
        return resp.error("ERR Cannot create index on db != 0")
    try:
        schema = parse_create(argv)
        if schema.language == CHINESE and ctx.search.level < levels.SCORERS:
            return resp.error(Kind.NEWER.value)
        await ctx.indexes.change(lambda schemas: _understood(ctx, schemas.added(schema)))
    except SchemaError as error:
        return resp.error(str(error))
    return resp.OK


def _may(ctx: Context, schema: Schema, access: int, command: str) -> bool:
    """All of its keys: numbers of hits would tell of those that the user may not see."""
    known = ctx.access.find(ctx.user)
    return known is not None and all(known.user.reaches_all(raw(prefix), access, command) for prefix in schema.prefixes)


async def _delete(ctx: Context, schema: Schema) -> None:
    """All documents of an index."""
    query = [b"ft.search", raw(schema.name), b"*", b"NOCONTENT", b"LIMIT", b"0", b"%d" % DELETED]
    while isinstance(found := resp.decode(await ctx.search.command(schema.number, query, 2)), list) and len(found) > 1:
        await asyncio.gather(*(counted(ctx, [b"del", key]) for key in found[1:] if isinstance(key, bytes)))


async def drop(ctx: Context, argv: list[bytes]) -> bytes:
    schema = await _index(ctx, argv)
    if schema is None:
        return resp.error(UNKNOWN)
    if argv[2:] and (len(argv) > 3 or argv[2].lower() != b"dd"):
        return resp.error(Kind.SYNTAX.value)
    if argv[2:]:
        if not _may(ctx, schema, WRITE, "ft.dropindex"):
            return resp.error(MAY_NOT_DELETE)
        await _delete(ctx, schema)
    await ctx.indexes.change(lambda schemas: schemas.without(schema))
    return resp.OK


async def alter(ctx: Context, argv: list[bytes]) -> bytes:
    schema = await _index(ctx, argv)
    if schema is None:
        return resp.error(UNKNOWN)
    try:
        fields = parse_alter(argv[2:], schema)
        await ctx.indexes.change(lambda schemas: _understood(ctx, schemas.altered(schema, fields)))
    except SchemaError as error:
        return resp.error(str(error))
    return resp.OK


async def alias(ctx: Context, argv: list[bytes]) -> bytes:
    """FT.ALIASADD, FT.ALIASUPDATE alias index; FT.ALIASDEL alias."""
    adds, name = argv[0].lower() == b"ft.aliasadd", text(argv[1])
    schema = await _index(ctx, argv[1:]) if len(argv) > 2 else None
    if len(argv) > 2 and schema is None:
        return resp.error(UNKNOWN)
    if adds and ctx.search.schemas.find(name):
        return resp.error("Alias already exists")
    if len(argv) == 2 and name not in ctx.search.schemas.aliases:
        return resp.error("Alias does not exist")
    await ctx.indexes.change(lambda schemas: schemas.named(name, schema.name if schema else None))
    return resp.OK


async def names(ctx: Context, argv: list[bytes]) -> bytes:
    await ctx.indexes.loaded.wait()
    return resp.encode([index.name for index in ctx.search.schemas.indexes], ctx.resp)


async def info(ctx: Context, argv: list[bytes]) -> bytes:
    schema = await _index(ctx, argv)
    if schema is None:
        return resp.error(UNKNOWN)
    return resp.encode(described(schema, await ctx.search.progress(schema.number)), ctx.resp)


async def ask(ctx: Context, argv: list[bytes]) -> bytes:
    schema = await _index(ctx, argv)
    if schema is None:
        return resp.error(f"{text(argv[1])}: no such index")
    if not _may(ctx, schema, READ, text(argv[0])):
        return resp.error(NOPERM)
    return await ctx.search.command(schema.number, argv, ctx.resp)


async def cursor(ctx: Context, argv: list[bytes]) -> bytes:
    """FT.CURSOR READ index cursor [COUNT count], FT.CURSOR DEL index cursor. The number names its worker."""
    schema = await _index(ctx, argv[1:])
    number, count = resp.integer(argv[3]), resp.integer(argv[5]) if len(argv) == 6 else 0
    if schema is None:
        return resp.error(f"{text(argv[2])}: no such index")
    if not _may(ctx, schema, READ, f"ft.cursor|{text(argv[1])}"):
        return resp.error(NOPERM)
    if len(argv) not in (4, 6) or (len(argv) == 6 and argv[4].lower() != b"count") or count is None or count < 0:
        return resp.error(Kind.SYNTAX.value)
    worker = (number or 0) % (1 << WORKER_BITS)
    if number is None or worker >= ctx.workers:
        return resp.error(f"Cursor not found, id: {argv[3][:32].decode('latin-1')}")
    question = ReadCursor(schema.number, number, -1 if argv[1].lower() == b"del" else count, ctx.resp)
    asked = AskIndex(schema.number, msgspec.msgpack.encode(question), Share(ctx.node, worker, NO_VSHARDS))
    reply: bytes = await ctx.ask_one(worker, asked, bytes)
    return reply


async def fence_set(ctx: Context, argv: list[bytes]) -> bytes:
    """FENCE.SET name index field shape."""
    schema = await _index(ctx, argv[1:])
    if schema is None:
        return resp.error(UNKNOWN)
    if not _may(ctx, schema, READ, "fence.set"):
        return resp.error(NOPERM)
    fence = Fence(text(argv[1]), schema.name, text(argv[3]), text(argv[4]))
    field = next((field for field in schema.fields if field.name == fence.field), None)
    if field is None or field.kind not in ("GEO", "GEOSHAPE"):
        return resp.error("ERR a fence is around the places of a GEO or GEOSHAPE field")
    if error := lacking(SHAPES) or ("" if is_name(fence.name) else "ERR the name of a fence is UTF-8"):
        return resp.error(error)
    judge = msgspec.msgpack.encode(Judge(schema.number, fence.shape, field.earth))
    await ctx.ask_one(ctx.worker, AskIndex(schema.number, judge, Share(ctx.node, ctx.worker, NO_VSHARDS)), None)
    try:
        await ctx.indexes.change(lambda schemas: schemas.fenced(fence))
    except SchemaError as refused:
        return resp.error(str(refused))
    return resp.OK


async def fence_del(ctx: Context, argv: list[bytes]) -> bytes:
    """FENCE.DEL name: 1, or 0 when there is none."""
    await ctx.indexes.loaded.wait()
    found = [fence for fence in ctx.search.schemas.fences if fence.name == text(argv[1])]
    if found:
        await ctx.indexes.change(lambda schemas: schemas.unfenced(found[0].name))
    return resp.encode(len(found), ctx.resp)


async def fence_list(ctx: Context, argv: list[bytes]) -> bytes:
    """The name, index, field and shape of each fence."""
    await ctx.indexes.loaded.wait()
    fences = ctx.search.schemas.fences
    return resp.encode([[one.name, one.index, one.field, one.shape] for one in fences], ctx.resp)


HANDLERS: dict[str, AsyncHandler] = {
    "ft.create": create,
    "ft.dropindex": drop,
    "ft._list": names,
    "ft.alter": alter,
    "ft.aliasadd": alias,
    "ft.aliasupdate": alias,
    "ft.aliasdel": alias,
    "ft.tagvals": ask,
    "ft.info": info,
    "ft.search": ask,
    "ft.aggregate": ask,
    "ft.hybrid": ask,
    "ft.explain": ask,
    "ft.explaincli": ask,
    "ft.profile": ask,
    "ft.spellcheck": ask,
    "ft.cursor|read": cursor,
    "ft.cursor|del": cursor,
    "fence.set": fence_set,
    "fence.del": fence_del,
    "fence.list": fence_list,
}
