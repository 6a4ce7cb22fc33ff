"""Commands over all keys, or all keys of a slot: DBSIZE, KEYS, SCAN, RANDOMKEY and others.

On the shared port they cover the database; on a worker's port, the groups that this worker leads. Each is made of one
internal command per group, which the group's leader runs in order with its other reads and writes, here or on another
node. On the shared port, DBSIZE and KEYS show one moment (workers/frontend/snapshots.py). Invariant: if one part fails,
its error is the reply. Does I/O.
"""

import asyncio
import random
import re
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence, Set
from functools import partial
from typing import NamedTuple, cast

from nodedb_node.native.key_journal import split_entries
from nodedb_node.partition import VSHARDS, worker_of_vshard
from nodedb_node.routing.table import SLOTS, vshard_of_slot
from workers import resp
from workers.frontend.context import HandlerContext
from workers.frontend.handlers.auth import AsyncHandler
from workers.frontend.snapshots import gather_or_raise

KEYS_STEP = b"1024"
PATTERN_BYTES_MAX = 1024  # the scan refuses longer ones
DATABASES = 16
DIGITS_MAX = 20  # enough for any 64-bit number; int() raises for thousands of digits
TOO_MANY = "ERR these keys exceed output_bytes_max: ask for fewer at a time, as with SCAN"
CURSOR_VSHARD_MASK = VSHARDS - 1
CURSORS = 1 << 53  # the exclusive upper bound of SCAN cursors: csrc/commands/cmd_node.c
EXACT = 1 << 53  # cursor flag: reply RESTART if the leader has changed since the cursor was issued
RESTART = "RESTART"
ATTEMPTS = 5
LEADERS_CHANGE = "TRYAGAIN leaders changed while the keys were listed: ask again"
OnStep = Callable[[], Awaitable[None]] | None


async def call_leader(ctx: HandlerContext, vshard: int, argv: list[bytes], end: int = 0) -> bytes:
    """Runs a command on the leader of the vShard's group, and returns its raw reply. `end` is the vShard at which the
    caller expects the group to end, or 0 for no check."""
    worker = worker_of_vshard(vshard, ctx.groups, ctx.workers)
    reply = await ctx.call(int(worker), vshard | end << 16, argv)
    if reply.startswith(b"-"):
        raise resp.ReplyError(reply[1:-2].decode())
    return reply


async def call_each_group(ctx: HandlerContext, groups: Iterable[range], argv: list[bytes]) -> list[resp.Reply]:
    """Runs a command in each group and returns the replies. It waits for all, so no part runs after it returns."""
    return [resp.decode(reply) for _, reply in await call_leaders(ctx, groups, lambda _: argv)]


async def call_leaders(
    ctx: HandlerContext, groups: Iterable[range], command: Callable[[int], list[bytes]]
) -> list[tuple[range, bytes]]:
    """Runs command(first vShard) on each group's leader, and returns the raw replies with their vShards. If a group
    has split meanwhile, its request has no effect and is repeated for both halves. The first error is raised after
    all have replied."""

    async def ask(group: range) -> list[tuple[range, bytes]]:
        try:
            return [(group, await call_leader(ctx, group.start, command(group.start), group.stop))]
        except resp.ReplyError as error:
            code, _, end = str(error).partition(" ")
            if code != "SPLIT":
                raise
        return await call_leaders(ctx, [range(group.start, int(end)), range(int(end), group.stop)], command)

    return [row for rows in await gather_or_raise(map(ask, groups)) for row in rows]


async def key_counts(ctx: HandlerContext, groups: Sequence[range]) -> list[tuple[int, int]]:
    """The number of keys that each database has in these groups, and how many of them have an expiry."""
    return await _sum_per_database(ctx, groups, b"nd.dbsize")


async def keyspace_stats(ctx: HandlerContext, groups: Sequence[range]) -> list[tuple[int, int, int]]:
    """Returns each database's number of keys, number of keys with an expiry, and average TTL in ms."""
    counts = await key_counts(ctx, groups)
    lives = await _average_ttls(ctx, groups if any(expiring for _, expiring in counts) else ())
    return [(*row, ttl_ms) for row, ttl_ms in zip(counts, lives, strict=True)]


async def _average_ttls(ctx: HandlerContext, groups: Sequence[range]) -> list[int]:
    """Returns each database's average TTL from a sample of keys; 0 if none expires, or a leader runs an older
    version."""
    try:
        found = await _sum_per_database(ctx, groups, b"nd.ttls")
    except resp.ReplyError:
        return [0] * DATABASES
    return [total // max(rows, 1) for total, rows in found]


async def _sum_per_database(ctx: HandlerContext, groups: Sequence[range], command: bytes) -> list[tuple[int, int]]:
    """Runs a command that returns two counts per database in each group, and sums them."""
    sums = [0] * (2 * DATABASES)
    for _, reply in await call_leaders(ctx, groups, lambda _: [command]):
        sums = [before + int(more) for before, more in zip(sums, reply.split(b":")[1:], strict=True)]
    return list(zip(sums[::2], sums[1::2], strict=True))


def shows_one_moment(ctx: HandlerContext) -> bool:
    """A worker's port shows only a part of the keys, and so of a transaction."""
    return ctx.shared_port and ctx.snapshots.are_available


async def read_between_transactions[T](ctx: HandlerContext, query: Callable[[], Awaitable[T]]) -> T:
    """Runs a query of several groups, perhaps more than once, so that it sees no distributed transaction in part."""
    if not ctx.shared_port:
        return await query()
    moments = ctx.snapshots.moments
    return await moments.patiently(partial(moments.read, query))


async def dbsize(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    if shows_one_moment(ctx):
        return resp.encode(await ctx.snapshots.count(ctx.db), ctx.resp)
    return resp.encode((await key_counts(ctx, ctx.covered_groups()))[ctx.db][0], ctx.resp)


async def randomkey(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """Any key that a group finds did exist. To find none, all groups must be read at one moment."""
    nil = resp.encode(None, ctx.resp)
    if (reply := await _draw_key(ctx)) != nil:
        return reply
    return await read_between_transactions(ctx, partial(_draw_key, ctx))


async def _draw_key(ctx: HandlerContext) -> bytes:
    drawn = [
        row
        for row in await call_each_group(ctx, ctx.covered_groups(), [b"nd.randomkey", b"%d" % ctx.db])
        if isinstance(row, list) and row[1] is not None
    ]
    if not drawn:
        return resp.encode(None, ctx.resp)
    rows = [row[0] if isinstance(row[0], int) else 0 for row in drawn]
    key = resp.encode(random.choices(drawn, weights=rows)[0][1], ctx.resp)
    return _visible_keys(ctx, EncodedKeys(1, key)).encoded or await _any_visible_key(ctx)


async def _any_visible_key(ctx: HandlerContext) -> bytes:
    """Replies with the first key that the user may see, from a random vShard on."""
    start, groups = random.randrange(VSHARDS), ctx.covered_groups()
    after = [range(max(start, group.start), group.stop) for group in groups]
    before = [range(group.start, min(start, group.stop)) for group in groups]
    for vshards in filter(None, after + before):
        for piece in await _matching_keys_in_group(ctx, vshards, [], 1, ctx.output_bytes_max):
            if piece.number:
                return piece.encoded
    return resp.encode(None, ctx.resp)


def _parse_scan_count(argv: list[bytes]) -> int:
    """Returns SCAN's COUNT option. C has validated the arguments."""
    found = [int(value) for word, value in zip(argv[2::2], argv[3::2], strict=True) if word.lower() == b"count"]
    return found[-1] if found else 10


async def scan(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """Scans from the cursor, through as many groups as it takes to find the requested keys."""
    cursor = resp.integer(argv[1])
    if cursor is None or not 0 <= cursor < CURSORS:
        return resp.error("ERR invalid cursor")
    at, found = cursor & CURSOR_VSHARD_MASK, list[EncodedKeys]()
    groups = [group for group in ctx.covered_groups() if group.stop > at]
    for group, following in zip(groups, [*groups[1:], None], strict=True):
        options = [b"COUNT", b"%d" % (_parse_scan_count(argv) - sum(keys.number for keys in found))] if found else []
        start = cursor if at in group else group.start
        cursor, keys = await _scan_step(ctx, start, [*argv[2:], *options])
        found.append(keys)
        if cursor and cursor & CURSOR_VSHARD_MASK in group:
            break
        cursor = 0 if following is None else following.start
        if sum(keys.number for keys in found) >= _parse_scan_count(argv):
            break
    else:
        cursor = 0
    head = resp.bulk(b"%d" % cursor) + resp.encode_array_header(sum(keys.number for keys in found))
    return b"".join([b"*2\r\n", head, *(keys.encoded for keys in found)])


class EncodedKeys(NamedTuple):
    """Keys that stay encoded as RESP bulk strings from C to the client, because there may be millions."""

    number: int
    encoded: bytes

    def first(self, limit: int) -> EncodedKeys:
        """Returns at most the first `limit` keys."""
        if self.number <= limit:
            return self
        at = 0
        for _ in range(limit):
            line_end = self.encoded.index(b"\r\n", at)
            at = line_end + 2 + int(self.encoded[at + 1 : line_end]) + 2
        return EncodedKeys(limit, self.encoded[:at])

    def without(self, names: Set[bytes]) -> EncodedKeys:
        lines = self.encoded.split(b"\r\n")
        if len(lines) == 2 * self.number + 1:
            own = lines[1::2]
        else:  # a name has a line break
            own = cast(list[bytes], resp.decode(resp.encode_array_header(self.number) + self.encoded))
        return self if names.isdisjoint(own) else encode_keys([name for name in own if name not in names])


def encode_keys(names: list[bytes]) -> EncodedKeys:
    return EncodedKeys(len(names), b"".join(map(resp.bulk, names)))


def _visible_keys(ctx: HandlerContext, found: EncodedKeys) -> EncodedKeys:
    """Leaves out the names that hold values which the user may not read (csrc/clients/key_names.h)."""
    encoded, removed = ctx.access.filter_key_names(ctx.conn, ctx.session.gen, found.encoded)
    return EncodedKeys(found.number - removed, encoded)


async def _scan_step(ctx: HandlerContext, start: int, options: list[bytes]) -> tuple[int, EncodedKeys]:
    """Scans one group from the cursor `start`, and returns the next cursor and the keys. After the group's last key,
    the cursor is the first vShard of the next group, or 0."""
    argv = [b"nd.scan", b"%d" % start, *options, b"nd.db", b"%d" % ctx.db]
    reply = await call_leader(ctx, start & CURSOR_VSHARD_MASK, argv)
    _, _, cursor, count, encoded = reply.split(b"\r\n", 4)
    return int(cursor), _visible_keys(ctx, EncodedKeys(int(count[1:]), encoded))


async def _scan_group(
    ctx: HandlerContext, group: range, options: list[bytes], limit: int
) -> AsyncIterator[EncodedKeys]:
    """Yields each key of a group once, in bounded batches between which other clients are served."""
    cursor = group.start
    while limit > 0:
        cursor, found = await _scan_step(ctx, cursor, [b"COUNT", KEYS_STEP, *options])
        yield found.first(limit)
        limit -= found.number
        if cursor == 0 or cursor & CURSOR_VSHARD_MASK not in group:
            break
        cursor |= EXACT


async def _matching_keys_in_group(
    ctx: HandlerContext, group: range, options: list[bytes], limit: int, room: int | None, on_step: OnStep = None
) -> list[EncodedKeys]:
    """Collects a group's keys, starting over if its leader changes in the middle of a vShard. Raises ReplyError if they
    exceed `room` bytes. If `room` is None, they are only counted."""
    for _ in range(ATTEMPTS):
        found, size = list[EncodedKeys](), 0
        try:
            async for piece in _scan_group(ctx, group, options, limit):
                found.append(EncodedKeys(piece.number, b"") if room is None else piece)
                size += len(piece.encoded)
                if room is not None and size > room:
                    raise resp.ReplyError(TOO_MANY)
                if on_step:
                    await on_step()
        except resp.ReplyError as error:
            if not str(error).startswith(RESTART):
                raise
        else:
            return found
    raise resp.ReplyError(LEADERS_CHANGE)


async def _matching_keys(
    ctx: HandlerContext, groups: Iterable[range], options: list[bytes], limit: int = sys.maxsize, on_step: OnStep = None
) -> list[EncodedKeys]:
    """Raises ReplyError as soon as the keys exceed the client's output limit."""
    found, room = list[EncodedKeys](), ctx.output_bytes_max
    for group in groups:
        pieces = await _matching_keys_in_group(ctx, group, options, limit, room, on_step)
        found += pieces
        room -= sum(len(piece.encoded) for piece in pieces)
    return found


def _keys_reply(pieces: list[EncodedKeys]) -> bytes:
    return b"".join(
        [resp.encode_array_header(sum(piece.number for piece in pieces)), *(piece.encoded for piece in pieces)]
    )


async def _keys_at_one_moment(ctx: HandlerContext, pattern: bytes) -> list[EncodedKeys]:
    exists = dict[bytes, bool]()  # the keys that have changed during the scan

    async def correct(entries: bytes) -> None:
        exists.update((name, bool(record)) for _, name, record in split_entries(entries))

    async with ctx.snapshots.correcting(ctx.db, pattern, correct) as keep_up:
        pieces = await _matching_keys(ctx, ctx.covered_groups(), [b"MATCH", pattern], on_step=keep_up)
    if not exists:
        return pieces
    for at, piece in enumerate(pieces):
        pieces[at] = piece.without(exists.keys())
        await asyncio.sleep(0)
    pieces.append(_visible_keys(ctx, encode_keys([name for name in exists if exists[name]])))
    if sum(len(piece.encoded) for piece in pieces) > ctx.output_bytes_max:
        raise resp.ReplyError(TOO_MANY)
    return pieces


async def keys(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """KEYS pattern. The SCAN of a script may add a TYPE option."""
    if len(argv) == 2 and len(argv[1]) <= PATTERN_BYTES_MAX and shows_one_moment(ctx):
        return _keys_reply(await ctx.snapshots.moments.patiently(partial(_keys_at_one_moment, ctx, argv[1])))
    return _keys_reply(await _matching_keys(ctx, ctx.covered_groups(), [b"MATCH", *argv[1:]]))


async def has_key(ctx: HandlerContext, prefix: bytes, kind: bytes) -> bool:
    """Whether a key of this type begins with the prefix, on whichever port the client is."""
    options = [b"MATCH", re.sub(rb"[][*?\\]", rb"\\\g<0>", prefix) + b"*", b"TYPE", kind]
    return any(piece.number for piece in await _matching_keys_in_group(ctx, range(VSHARDS), options, 1, None))


def _groups_of_slot(ctx: HandlerContext, slot: int) -> list[range]:
    """The vShards that may hold the slot's keys: its own, or all if there are key families. Nothing if another master
    has the slot."""
    vshard = vshard_of_slot(slot)
    vshards = range(VSHARDS) if ctx.key_families else range(vshard, vshard + 1)
    return [vshards for group in ctx.covered_groups() if vshard in group]


def parse_slot(text: bytes) -> int | None:
    return int(text) if text.isdigit() and len(text) <= DIGITS_MAX and int(text) < SLOTS else None


async def countkeysinslot(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    slot = parse_slot(argv[2])
    if slot is None:
        return resp.error("ERR Invalid slot")
    count = 0
    for group in _groups_of_slot(ctx, slot):
        pieces = await _matching_keys_in_group(ctx, group, [b"nd.slot", b"%d" % slot], sys.maxsize, None)
        count += sum(piece.number for piece in pieces)
    return resp.encode(count, ctx.resp)


async def getkeysinslot(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    slot = parse_slot(argv[2])
    if slot is None or not argv[3].isdigit() or len(argv[3]) > DIGITS_MAX:
        return resp.error("ERR Invalid slot or number of keys")
    return _keys_reply(await _matching_keys(ctx, _groups_of_slot(ctx, slot), [b"nd.slot", b"%d" % slot], int(argv[3])))


HANDLERS: dict[str, AsyncHandler] = {
    "dbsize": dbsize,
    "randomkey": randomkey,
    "scan": scan,
    "keys": keys,
    "cluster|countkeysinslot": countkeysinslot,
    "cluster|getkeysinslot": getkeysinslot,
}
