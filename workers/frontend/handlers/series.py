"""Queries over all time series that match some labels: TS.QUERYINDEX, TS.MGET, TS.MRANGE and related commands.

Each group's leader replies for its series (csrc/commands/series/cmd_series_find.c), between two distributed
transactions. This module sorts the parts by key and merges them; it decodes samples only to group series.
Invariant: a user never gets samples of a key that they may not read. Does I/O.
"""

import asyncio
import heapq
import itertools
from collections.abc import AsyncIterator, Iterable
from functools import partial
from typing import NamedTuple

from nodedb_node.native.series import reduce_samples
from workers import resp
from workers.frontend.context import HandlerContext
from workers.frontend.handlers import latest, series_pages
from workers.frontend.handlers.auth import AsyncHandler
from workers.frontend.handlers.keyspace import call_leaders, read_between_transactions
from workers.frontend.handlers.series_pages import DENIED
from workers.frontend.handlers.sort import stored_key_name

TOO_LARGE = "ERR these samples exceed output_bytes_max: ask for fewer at a time"
COUNT_MAX = (1 << 64) - 1
ASKED_FIRST = 8  # groups in the first round: all of a small node, so that no write comes between them
SMALL_BYTES = 4096  # replies up to this size are processed without yielding to the event loop
BATCH = 1000  # series that Python handles between two turns
THREAD_BYTES = 1 << 20  # a group with more sample bytes than this is reduced in a thread


class MatchedSeries(NamedTuple):
    """One series: its key, the value of its GROUPBY label, and the encoded reply elements that follow the key."""

    key: bytes
    group: bytes
    told: bytes


async def _find_series_with_latest(ctx: HandlerContext, argv: list[bytes], options_at: int) -> list[MatchedSeries]:
    """Returns the matching series, after fetching any open buckets that LATEST needs from other vShards."""
    try:
        return await _find_series(ctx, argv)
    except resp.ReplyError as error:
        if not str(error).startswith(latest.FAR):
            raise
    words = [word.lower() for word in argv]
    first = words.index(b"filter", options_at) + 1
    end = words.index(b"groupby", first) if b"groupby" in words[first:] else len(words)
    keys = [stored_key_name(ctx.db, one.key) for one in await _find_series(ctx, [b"ts.queryindex", *argv[first:end]])]
    return await _find_series(
        ctx, [*argv[:options_at], *await latest.fetch_open_buckets(ctx, keys), *argv[options_at:]]
    )


async def _find_series(ctx: HandlerContext, argv: list[bytes], denied: bool = True) -> list[MatchedSeries]:
    """Returns the matching series of all groups, sorted by key. Raises ReplyError, with `denied` also for a series that
    the user may not read."""
    merged = list[MatchedSeries]()
    parts = await read_between_transactions(ctx, partial(_series_by_group, ctx, argv, denied))
    async for some in _yielding_batches(heapq.merge(*parts)):
        merged += some
    return merged


async def _series_by_group(ctx: HandlerContext, argv: list[bytes], denied: bool) -> list[list[MatchedSeries]]:
    known, command = ctx.access.find_user(ctx.user), argv[0].decode()
    parts, size = list[list[MatchedSeries]](), 0
    async for strings in _query_leaders(ctx, argv):
        size += sum(map(len, strings))
        if size > ctx.output_bytes_max:
            raise resp.ReplyError(TOO_LARGE)
        found = map(MatchedSeries, strings[::3], strings[1::3], strings[2::3])
        parts.append(sorted(one for one in found if known is not None and known.user.may_read(one.key, command)))
        if denied and 3 * len(parts[-1]) < len(strings):
            raise resp.ReplyError(DENIED)
    return parts


async def _query_leaders(ctx: HandlerContext, argv: list[bytes]) -> AsyncIterator[list[bytes]]:
    """Queries all groups' leaders, and yields their replies in bounded parts, between which other clients are
    served."""
    head = [b"nd.series", b"%d" % ctx.db, b"%d" % ctx.resp]
    left, at_once = list(ctx.covered_groups()), ASKED_FIRST
    while left:  # querying all groups at once could far exceed the client's output limit
        asked, left = left[:at_once], left[at_once:]
        replies = await call_leaders(ctx, asked, lambda at: [*head, b"FROM", b"%d" % at, *argv])
        at_once = ASKED_FIRST if sum(len(reply) for _, reply in replies) > SMALL_BYTES else at_once * 4
        for vshards, reply in replies:
            part = resp.decode(reply)
            assert isinstance(part, list)
            if part and isinstance(part[-1], int) and part[-1]:
                left.append(range(part[-1], vshards.stop))
            yield [text for text in part if isinstance(text, bytes)]
            if len(reply) > SMALL_BYTES:
                await asyncio.sleep(0)


async def _yielding_batches[T](items: Iterable[T]) -> AsyncIterator[list[T]]:
    """Yields the items in batches, and lets other clients run between them."""
    rest = iter(items)
    while some := list(itertools.islice(rest, BATCH)):
        yield some
        if len(some) == BATCH:
            await asyncio.sleep(0)


async def _series_reply(ctx: HandlerContext, series: Iterable[tuple[bytes, bytes]], told: int) -> bytes:
    """Builds the reply from each series' name and its `told` encoded elements: a map, or in RESP2 an array of
    arrays."""
    parts, count = list[bytes](), 0
    size = resp.encode_array_header(told + (ctx.resp == 2))
    async for some in _yielding_batches(series):
        count += len(some)
        for name, replies in some:
            parts += [resp.bulk(name) + size if ctx.resp == 3 else size + resp.bulk(name), replies]
    return b"".join([resp.encode_map_header(count, 3) if ctx.resp == 3 else resp.encode_array_header(count), *parts])


async def querylabels(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """TS.QUERYLABELS: returns the label names, or one label's values, of the series that the user may read."""
    found = set[bytes]()
    async for some in _yielding_batches(await _find_series(ctx, argv, denied=False)):
        parts = [part for part in map(resp.decode, {one.told for one in some}) if isinstance(part, list)]
        found.update(name for part in parts for name in part if isinstance(name, bytes))
    names = sorted(found)
    return resp.encode_set_header(len(names), ctx.resp) + b"".join(resp.encode(name, ctx.resp) for name in names)


async def queryindex(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    found = await _find_series(ctx, argv)
    keys = [b"".join(resp.bulk(one.key) for one in some) async for some in _yielding_batches(found)]
    return b"".join([resp.encode_array_header(len(found)), *keys])


async def mget(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """TS.MGET: returns each series' labels and newest sample."""
    return await _series_reply(ctx, ((one.key, one.told) for one in await _find_series_with_latest(ctx, argv, 1)), 2)


async def mrange(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """TS.MRANGE and TS.MREVRANGE: returns each series' labels, its aggregators (in RESP3) and its samples."""
    if argv[1] in series_pages.FORMS:
        return await series_pages.run(ctx, argv)
    found = await _find_series_with_latest(ctx, argv, 3)
    words = [word.lower() for word in argv]
    if b"groupby" in words[words.index(b"filter") :]:
        return await _grouped_reply(ctx, argv, words, found)
    return await _series_reply(ctx, ((one.key, one.told) for one in found), 2 + (ctx.resp == 3))


async def _grouped_reply(
    ctx: HandlerContext, argv: list[bytes], words: list[bytes], found: list[MatchedSeries]
) -> bytes:
    """Builds the reply of a range query whose arguments end with GROUPBY label REDUCE reducer."""
    label, reducer, options = argv[-3], words[-1], words[: words.index(b"filter")]
    count = COUNT_MAX
    for at, word in enumerate(options):
        if word == b"count" and options[at - 1] != b"aggregation":  # `count` is also an aggregator's name
            count = int(options[at + 1])
    groups: dict[bytes, list[MatchedSeries]] = {}
    async for some in _yielding_batches(found):
        for one in some:
            groups.setdefault(one.group, []).append(one)
    series, work = list[tuple[bytes, bytes]](), 0
    for value, of_group in sorted(groups.items()):
        samples = b"".join(one.told for one in of_group)
        asked = (samples, reducer.decode("latin-1"), words[0] == b"ts.mrevrange", count, ctx.resp)
        rows = (
            await asyncio.to_thread(reduce_samples, *asked) if len(samples) > THREAD_BYTES else reduce_samples(*asked)
        )
        work += len(of_group) + len(samples) // 256
        if work >= BATCH:
            work = 0
            await asyncio.sleep(0)
        if rows is None:
            return resp.error("ERR TSDB: Invalid reducer type")
        labels: dict[resp.Value, resp.Value] = {label: value} if b"withlabels" in options else {}
        series.append((label + b"=" + value, _group_header(ctx, labels, reducer, [one.key for one in of_group]) + rows))
    return await _series_reply(ctx, series, 4 if ctx.resp == 3 else 2)


def _group_header(
    ctx: HandlerContext, labels: dict[resp.Value, resp.Value], reducer: bytes, keys: list[bytes]
) -> bytes:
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
