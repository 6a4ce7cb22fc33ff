"""FLUSHALL and FLUSHDB, which leave the keys of owned SQL tables alone.

A flush is one transaction on all vShards, unless that would scan many rows or is refused. Then each group first drops
the vShards in which it need not spare anything, which takes no time. In the others, the leader lists the keys in steps,
and only their names go through the log. Does I/O.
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
from workers.frontend.handlers.keyspace import DATABASES, call_each_group, call_leader
from workers.frontend.snapshots import gather_or_raise
from workers.sidecar.moments import RESUMED, RETRIED

FLUSHED_TOGETHER = 16  # vShards in which keys are deleted at the same time
SCANNED_ROWS_MAX = 50_000  # by a transaction, during which the workers serve nobody
ATTEMPTS = 3
OVERTAKEN = "UNKNOWN transactions wrote during the flush, and some of their keys may remain: flush again"
HALTED = " is halted here"
ALL_DATABASES = b"*"
TABLE_PREFIXES = tuple(prefix.partition("{")[0].encode() for prefix in (ROWS_PREFIX, ENTRIES_PREFIX))
UNFINISHED_UPGRADE = "ERR this flush would also empty the SQL tables: run nodedb-node upgrade finish first"


async def flushall(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    groups = await _groups_to_flush(ctx, argv, covers_tables=True)

    async def flush() -> None:
        await call_each_group(ctx, groups, [b"nd.flush"])
        if _spares_tables(ctx):
            await _delete_remaining_keys(ctx, groups, ALL_DATABASES)

    if not await _flush_atomically(ctx, groups, ALL_DATABASES):
        await _between_transactions(ctx, flush)
    await _drop_search_indexes(ctx)
    return resp.OK


async def flushdb(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    groups = await _groups_to_flush(ctx, argv, covers_tables=ctx.db == 0)
    database = b"%d" % ctx.db

    async def flush() -> None:
        await call_each_group(ctx, groups, [b"nd.flushdb", database])
        await _delete_remaining_keys(ctx, groups, database)

    if not await _flush_atomically(ctx, groups, database):
        await _between_transactions(ctx, flush)
    if ctx.db == 0:
        await _drop_search_indexes(ctx)
    return resp.OK


async def _flush_atomically(ctx: HandlerContext, groups: Sequence[range], database: bytes) -> bool:
    """Returns False, without any effect, if the flush must go in steps. Raises ReplyError."""
    if not (ctx.shared_port and _spares_tables(ctx)):
        return False

    async def attempt() -> bool:
        costs = cast(list[int], await call_each_group(ctx, groups, [b"nd.flushcost", database]))
        worker, request = ctx.encode_flush(DATABASES if database == ALL_DATABASES else int(database))
        if min(costs) < 0 or sum(costs) > SCANNED_ROWS_MAX or worker >= ctx.workers:
            return False
        reply = resp.decode(await ctx.call(worker, 0, request))
        outcome = reply[0] if isinstance(reply, list) else reply
        if not isinstance(outcome, resp.Error):
            return True
        is_outage = outcome.text.startswith(("UNKNOWN", "DEADLINE", *RETRIED)) and HALTED not in outcome.text
        if is_outage or outcome is not reply:
            raise resp.ReplyError(outcome.text)
        return False  # steps need neither disk space nor all groups

    return await ctx.snapshots.moments.patiently(attempt)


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
