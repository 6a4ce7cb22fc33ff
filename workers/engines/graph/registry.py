"""Lists the graphs whose names hash to a vShard. This runs in the worker, and needs no graph process.

Does I/O: it waits.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

from workers import resp
from workers.engines.graph.storage import layout
from workers.engines.graph.storage.layout import Anchor, GraphKeys

COUNT_ROWS = [b"nd.dbrows", b"16"]  # Returns a group's vShards that have hidden rows, each with its row count.
Call = Callable[..., Awaitable[Any]]  # Runs a command, given as a vShard and words. Raises ReplyError.


class RegisteredGraph(NamedTuple):
    """A graph that still has rows."""

    name: bytes  # The graph's current name, after any renames.
    uid: bytes
    anchor: Anchor | None  # None if the graph was deleted.


def decode_reply(raw: bytes) -> Any:
    """Decodes a RESP reply. Raises ReplyError for an error reply."""
    reply = resp.decode(raw)
    if isinstance(reply, resp.Error):
        raise resp.ReplyError(reply.text)
    return reply


async def graphs_in_vshard(call: Call, vshard: int) -> list[RegisteredGraph]:
    """Returns the graphs that are registered in this vShard. Raises ReplyError."""
    registry = await call(vshard, b"hgetall", layout.registry_key(vshard))
    pairs = zip(registry[::2], registry[1::2], strict=True)
    return [
        await _follow_renames(call, vshard, GraphKeys(layout.decode_registration(raw).name, uid)) for uid, raw in pairs
    ]


async def _follow_renames(call: Call, vshard: int, keys: GraphKeys) -> RegisteredGraph:
    """Finds the graph's current name and anchor, even during a concurrent RENAME."""
    name, seen = keys.name, None
    while (anchor := await _read_anchor(call, vshard, name, keys.uid)) is None:
        if (record := await call(vshard, b"get", keys.renamed)) in (seen, None):
            break
        name, seen = layout.parse_rename_record(record), record
    return RegisteredGraph(name, keys.uid, anchor)


async def _read_anchor(call: Call, vshard: int, name: bytes, uid: bytes) -> Anchor | None:
    try:
        raw = await call(vshard, b"nd.graph.get", name)
    except resp.ReplyError as error:
        if not str(error).startswith("WRONGTYPE"):
            raise
        return None
    anchor = None if raw is None else layout.decode_anchor(raw)
    return anchor if anchor and anchor.uid == uid else None
