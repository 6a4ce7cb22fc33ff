"""Queries over all time series that match some labels: TS.QUERYINDEX, TS.MGET, TS.MRANGE and related commands.

Each group's leader replies for its series (csrc/commands/series/cmd_series_find.c), so the result is not a
point-in-time snapshot. This module sorts the parts by key and merges them; it decodes samples only to group series.
Invariant: a user never gets samples of a key that they may not read.
"""

from collections.abc import Iterable
from typing import NamedTuple

from nodedb_node.native.series import reduced
from workers import resp
from workers.frontend.context import Context
from workers.frontend.handlers import latest
from workers.frontend.handlers.auth import AsyncHandler
from workers.frontend.handlers.keyspace import each_group
from workers.frontend.handlers.sort import named

TOO_LARGE = "ERR these samples exceed output_bytes_max: ask for fewer at a time"
DENIED = "NOPERM current user doesn't have read permission to one or more keys that match the specified filter"
COUNT_MAX = (1 << 64) - 1
ASKED_FIRST = 4  # groups


class Found(NamedTuple):
    """One series: its key, the label's value by which it is grouped, and what stands behind the key in the reply."""

    key: bytes
    group: bytes
    told: bytes


async def _find_latest(ctx: Context, argv: list[bytes], options_at: int) -> list[Found]:
    """As _find. If LATEST needs series of other vShards, their open buckets are fetched first."""
    try:
        return await _find(ctx, argv)
    except resp.ReplyError as error:
        if not str(error).startswith(latest.FAR):
            raise
    words = [word.lower() for word in argv]
    first = words.index(b"filter", options_at) + 1
    end = words.index(b"groupby", first) if b"groupby" in words[first:] else len(words)
    keys = [named(ctx.db, one.key) for one in await _find(ctx, [b"ts.queryindex", *argv[first:end]])]
    return await _find(ctx, [*argv[:options_at], *await latest.open_buckets(ctx, keys), *argv[options_at:]])


async def _find(ctx: Context, argv: list[bytes], denied: bool = True) -> list[Found]:
    """The series of all groups, by key; raises ReplyError, also for one that the user may not read if that is
    `denied`."""
    asked = [b"nd.series", b"%d" % ctx.db, b"%d" % ctx.resp, *argv]
    found, groups, size, count = list[Found](), ctx.covered(), 0, ASKED_FIRST
    while groups:  # all at once could answer with many times what a client may be owed
        for part in await each_group(ctx, groups[:count], asked):
            assert isinstance(part, list)
            strings = [text for text in part if isinstance(text, bytes)]
            found += map(Found, strings[::3], strings[1::3], strings[2::3])
            size += sum(map(len, strings))
            if size > ctx.output_bytes_max:
                raise resp.ReplyError(TOO_LARGE)
        groups = groups[count:]
        count = ASKED_FIRST * max(1, ctx.output_bytes_max // (size + 1))  # as many as there is room for
    known = ctx.access.find(ctx.user)
    command = argv[0].decode()
    readable = [one for one in found if known is not None and known.user.reads(one.key, command)]
    if denied and len(readable) < len(found):
        raise resp.ReplyError(DENIED)
    return sorted(readable)


def _joined(ctx: Context, series: Iterable[tuple[bytes, bytes]], told: int) -> bytes:
    """The reply with the name of each series and what is told of it, which are `told` replies: a map, or in RESP2 an
    array of arrays."""
    parts = list[bytes]()
    size = b"*%d\r\n" % (told + (ctx.resp == 2))
    for name, replies in series:
        parts += [resp.bulk(name), size] if ctx.resp == 3 else [size, resp.bulk(name)]
        parts.append(replies)
    return b"".join([(b"%%%d\r\n" if ctx.resp == 3 else b"*%d\r\n") % (len(parts) // 3), *parts])


async def querylabels(ctx: Context, argv: list[bytes]) -> bytes:
    """The labels that series have, or the values of one. A series that the user may not read is left out."""
    told = {one.told for one in await _find(ctx, argv, denied=False)}
    parts = [part for part in map(resp.decode, told) if isinstance(part, list)]
    names = sorted({name for part in parts for name in part if isinstance(name, bytes)})
    return resp.set_head(len(names), ctx.resp) + b"".join(resp.encode(name, ctx.resp) for name in names)


async def queryindex(ctx: Context, argv: list[bytes]) -> bytes:
    return resp.encode([one.key for one in await _find(ctx, argv)], ctx.resp)


async def mget(ctx: Context, argv: list[bytes]) -> bytes:
    """Labels and the newest sample."""
    return _joined(ctx, ((one.key, one.told) for one in await _find_latest(ctx, argv, 1)), 2)


async def mrange(ctx: Context, argv: list[bytes]) -> bytes:
    """Labels, in RESP3 the aggregators, and the samples."""
    found = await _find_latest(ctx, argv, 3)
    words = [word.lower() for word in argv]
    if b"groupby" in words[words.index(b"filter") :]:
        return _grouped(ctx, argv, words, found)
    return _joined(ctx, ((one.key, one.told) for one in found), 2 + (ctx.resp == 3))


def _grouped(ctx: Context, argv: list[bytes], words: list[bytes], found: list[Found]) -> bytes:
    """They end with GROUPBY label REDUCE reducer."""
    label, reducer, options = argv[-3], words[-1], words[: words.index(b"filter")]
    count = COUNT_MAX
    for at, word in enumerate(options):
        if word == b"count" and options[at - 1] != b"aggregation":  # it is an aggregator's name, too
            count = int(options[at + 1])
    groups: dict[bytes, list[Found]] = {}
    for one in found:
        groups.setdefault(one.group, []).append(one)
    series = list[tuple[bytes, bytes]]()
    for value, of_group in sorted(groups.items()):
        samples = b"".join(one.told for one in of_group)
        rows = reduced(samples, reducer.decode("latin-1"), words[0] == b"ts.mrevrange", count, ctx.resp)
        if rows is None:
            return resp.error("ERR TSDB: Invalid reducer type")
        labels: dict[resp.Value, resp.Value] = {label: value} if b"withlabels" in options else {}
        series.append((label + b"=" + value, _about(ctx, labels, reducer, [one.key for one in of_group]) + rows))
    return _joined(ctx, series, 4 if ctx.resp == 3 else 2)


def _about(ctx: Context, labels: dict[resp.Value, resp.Value], reducer: bytes, keys: list[bytes]) -> bytes:
    """The part of the reply between a group's name and its samples."""
    if ctx.resp == 3:
        maps: list[resp.Value] = [labels, {"reducers": [reducer]}, {"sources": [*keys]}]
        return b"".join(resp.encode(one, 3) for one in maps)
    pairs: list[resp.Value] = [[name, value] for name, value in labels.items()]
    if labels:
        pairs += [[b"__reducer__", reducer], [b"__source__", b",".join(keys)]]
    return resp.encode(pairs, 2)


HANDLERS: dict[str, AsyncHandler] = {
    "ts.querylabels": querylabels,
    "ts.queryindex": queryindex,
    "ts.mget": mget,
    "ts.mrange": mrange,
    "ts.mrevrange": mrange,
}
