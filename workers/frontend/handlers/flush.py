"""FLUSHALL and FLUSHDB, which leave the keys of owned SQL tables alone.

Each group first drops the vShards in which it need not spare anything, which takes no time. In the others, the leader
lists the keys in steps, and only their names go through the log. Does I/O.
"""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import cast

from nodedb_node.errors import Kind
from nodedb_node.membership import levels
from workers import resp
from workers.engines.registry import EngineCatalog
from workers.engines.sql.schema.table import ENTRIES_PREFIX, ROWS_PREFIX
from workers.frontend.context import HandlerContext
from workers.frontend.handlers.auth import AsyncHandler
from workers.frontend.handlers.keyspace import call_each_group, call_leader
from workers.frontend.snapshots import gather_or_raise
from workers.sidecar.moments import RESUMED

FLUSHED_TOGETHER = 16  # vShards in which keys are deleted at the same time
ATTEMPTS = 3
OVERTAKEN = "UNKNOWN transactions wrote during the flush, and some of their keys may remain: flush again"
ALL_DATABASES = b"*"
TABLE_PREFIXES = tuple(prefix.partition("{")[0].encode() for prefix in (ROWS_PREFIX, ENTRIES_PREFIX))
UNFINISHED_UPGRADE = "ERR this flush would also empty the SQL tables: run nodedb-node upgrade finish first"


async def flushall(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    groups = await _groups_to_flush(ctx, argv, covers_tables=True)

    async def flush() -> None:
        await call_each_group(ctx, groups, [b"nd.flush"])
        if _spares_tables(ctx):
            await _delete_remaining_keys(ctx, groups, ALL_DATABASES)

    await _between_transactions(ctx, flush)
    await _drop_search_indexes(ctx)
    return resp.OK


async def flushdb(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    groups = await _groups_to_flush(ctx, argv, covers_tables=ctx.db == 0)
    database = b"%d" % ctx.db

    async def flush() -> None:
        await call_each_group(ctx, groups, [b"nd.flushdb", database])
        await _delete_remaining_keys(ctx, groups, database)

    await _between_transactions(ctx, flush)
    if ctx.db == 0:
        await _drop_search_indexes(ctx)
    return resp.OK


async def _between_transactions(ctx: HandlerContext, flush: Callable[[], Awaitable[None]]) -> None:
    """Flushes while distributed transactions wait. If they resume too early, the flush is repeated for their keys."""
    if not ctx.shared_port:
        return await flush()
    moments = ctx.snapshots.moments
    for _ in range(ATTEMPTS):
        try:
            return await moments.patiently(partial(moments.in_pause, flush))
        except resp.ReplyError as error:
            if str(error) != RESUMED:
                raise
    raise resp.ReplyError(OVERTAKEN)


async def _groups_to_flush(ctx: HandlerContext, argv: list[bytes], covers_tables: bool) -> Sequence[range]:
    """Raises ReplyError if the flush cannot run."""
    if len(argv) > 2 or (len(argv) == 2 and argv[1].lower() not in (b"sync", b"async")):
        raise resp.ReplyError(Kind.SYNTAX.value)
    if covers_tables and not _spares_tables(ctx):
        await ctx.indexes.require_latest()
        if ctx.sql.protected_names:
            raise resp.ReplyError(UNFINISHED_UPGRADE)
    if not (groups := ctx.covered_groups()):
        raise resp.ReplyError(Kind.READONLY.value)
    return groups


def _spares_tables(ctx: HandlerContext) -> bool:
    return ctx.search.sidecar.cluster_apply_level >= levels.SPARED_TABLES


async def _delete_remaining_keys(ctx: HandlerContext, groups: Sequence[range], database: bytes) -> None:
    replies = await call_each_group(ctx, groups, [b"nd.dbrows", database])
    vshards = [vshard for reply in replies for vshard in cast(list[int], reply)[::2]]
    for at in range(0, len(vshards), FLUSHED_TOGETHER):
        await gather_or_raise(_delete_keys(ctx, vshard, database) for vshard in vshards[at : at + FLUSHED_TOGETHER])


async def _delete_keys(ctx: HandlerContext, vshard: int, database: bytes) -> None:
    cursor = b"0"
    while cursor:
        tables = ctx.sql.protected_names
        spared = [f":{':'.join(tables)}:".encode()] if tables and _spares_tables(ctx) else []
        listed = await call_leader(ctx, vshard, [b"nd.dbkeys", b"%d" % vshard, database, cursor, *spared])
        cursor, *keys = cast(list[bytes], resp.decode(listed))
        if keys := await _without_keys_of_new_tables(ctx, keys):
            await call_leader(ctx, vshard, [b"nd.dropkeys", *keys])


async def _without_keys_of_new_tables(ctx: HandlerContext, keys: list[bytes]) -> list[bytes]:
    """A table is in the catalog before it has keys, but this worker's copy of the catalog may be older."""
    if not any(key.startswith(TABLE_PREFIXES) for key in keys):
        return keys
    await ctx.indexes.require_latest()
    spared = tuple(b"%b%b:" % (prefix, name.encode()) for name in ctx.sql.protected_names for prefix in TABLE_PREFIXES)
    return [key for key in keys if not key.startswith(spared)]


async def _drop_search_indexes(ctx: HandlerContext) -> None:
    """Drops the search indexes after database 0 has been flushed."""
    if not ctx.shared_port:
        return
    await ctx.indexes.wait_until_loaded()
    if ctx.search.schemas.indexes:
        await ctx.indexes.change(EngineCatalog.after_flush)


HANDLERS: dict[str, AsyncHandler] = {"flushall": flushall, "flushdb": flushdb}
