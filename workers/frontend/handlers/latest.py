"""Handlers of reads of series with LATEST, which adds the open bucket of the rule that fills a series.

The command first runs where its series is. If the rule's source lies in another vShard, the open bucket is fetched from
there, and the command runs again with it (series_latest_bucket in csrc/commands/series/rules.h). Does I/O: it waits for
other workers.
"""

import asyncio
from collections.abc import Sequence

from nodedb_node.native.kernels import slot_of_key
from nodedb_node.partition import worker_of_vshard
from nodedb_node.routing.table import vshard_of_slot
from workers import resp
from workers.frontend.context import HandlerContext
from workers.frontend.handlers.auth import AsyncHandler
from workers.frontend.handlers.sort import call_key_owner

FAR = "CROSSSLOT LATEST"
AT_ONCE = 128  # the number of series whose open buckets are fetched concurrently


async def _fetch_open_bucket(ctx: HandlerContext, target: bytes) -> bytes:
    source = await call_key_owner(ctx, [b"nd.ts.coming", target])
    found = await call_key_owner(ctx, [b"nd.ts.coming", source, target]) if isinstance(source, bytes) else b""
    assert isinstance(found, bytes)
    return found


async def fetch_open_buckets(ctx: HandlerContext, targets: Sequence[bytes]) -> list[bytes]:
    """Fetches the open compaction buckets of these series, and returns them as an internal command option."""
    buckets = list[bytes]()
    for at in range(0, len(targets), AT_ONCE):
        buckets += await asyncio.gather(*(_fetch_open_bucket(ctx, key) for key in targets[at : at + AT_ONCE]))
    return [b"nd.coming", b"".join(sorted(buckets))]


async def read_with_latest(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """Runs a time series read with LATEST. The engine has checked that all its keys lie in one vShard."""
    several = argv[0].lower().startswith(b"ts.n")
    keys = argv[2 : 2 + (resp.integer(argv[1]) or 1)] if several else [argv[1]]
    vshard = vshard_of_slot(slot_of_key(keys[0]))
    worker = worker_of_vshard(vshard, ctx.groups, ctx.workers)
    reply = await ctx.transact(worker, vshard, argv)
    if reply.startswith(b"-" + FAR.encode()):
        reply = await ctx.transact(worker, vshard, [*argv, *await fetch_open_buckets(ctx, keys)])
    return reply


HANDLERS: dict[str, AsyncHandler] = dict.fromkeys(
    ("ts.get", "ts.range", "ts.revrange", "ts.nrange", "ts.nrevrange"), read_with_latest
)
