"""Runs a command on keys of several vShards, for SORT and search.

Each vShard gets its own request and the replies are merged, so the command is not atomic. Invariant: if one part fails,
its error is the reply; keys that other parts deleted stay deleted. Does I/O: it waits for the parts.
"""

import asyncio

from nodedb_node.native.kernels import slot_of_key
from nodedb_node.partition import worker_of_vshard
from nodedb_node.routing.table import vshard_of_slot
from workers import resp
from workers.frontend.context import HandlerContext

TOO_LARGE = "ERR these values exceed output_bytes_max: ask for fewer at a time"


async def _call_per_vshard(
    ctx: HandlerContext, argv: list[bytes], shared: list[bytes]
) -> list[tuple[list[int], bytes]]:
    """Runs the command once per vShard. Returns the positions of each vShard's keys in argv, with its raw reply.
    shared: the arguments that follow the keys."""
    places: dict[int, list[int]] = {}
    for at, key in enumerate(argv[1:], 1):
        places.setdefault(vshard_of_slot(slot_of_key(key)), []).append(at)

    async def ask(vshard: int, at: list[int]) -> tuple[list[int], bytes]:
        worker = worker_of_vshard(vshard, ctx.groups, ctx.workers)
        reply = await ctx.call(worker, vshard, [argv[0], *(argv[i] for i in at), *shared])
        if reply[:1] == b"-":
            raise resp.ReplyError(reply[1:-2].decode())
        return at, reply

    return await asyncio.gather(*(ask(vshard, at) for vshard, at in places.items()))


async def sum_per_vshard(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """Runs the command once per vShard, and sums the integer replies."""
    return resp.encode(sum(int(reply[1:-2]) for _, reply in await _call_per_vshard(ctx, argv, [])), ctx.resp)


async def fetch_values(ctx: HandlerContext, argv: list[bytes], shared: list[bytes]) -> list[resp.Value]:
    """Returns each key's value, or None for a missing key. Raises ReplyError."""
    found = await _call_per_vshard(ctx, argv, shared)
    if sum(len(reply) for _, reply in found) > ctx.output_bytes_max:
        raise resp.ReplyError(TOO_LARGE)
    answers: list[resp.Value] = [None] * (len(argv) - 1)
    for at, reply in found:
        row = resp.decode(reply)
        assert isinstance(row, list)
        for place, value in zip(at, row, strict=True):
            assert value is None or isinstance(value, bytes)
            answers[place - 1] = value
    return answers
