"""SORT and SORT_RO with patterns that name keys in other vShards: the values are fetched and sorted here.

csrc/commands/cmd_sort.c handles sorts that stay within the sorted key's vShard. Elements and values are read between
two distributed transactions, but not atomically. STORE then writes the result atomically. Does I/O: it waits.

The atomic path that MULTI takes cannot replace this one: it has the limits of a script.
"""

import asyncio
import re
import sys
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial

from nodedb_node.errors import Kind
from nodedb_node.native.kernels import slot_of_key
from nodedb_node.native.rdb import VERSION, dump_payload_crc64
from nodedb_node.partition import worker_of_vshard
from nodedb_node.routing.table import vshard_of_slot
from workers import resp
from workers.frontend.context import HandlerContext
from workers.frontend.function_libraries import encode_rdb_length
from workers.frontend.handlers.auth import AsyncHandler
from workers.frontend.handlers.keyspace import read_between_transactions
from workers.frontend.handlers.multikey import TOO_LARGE, fetch_values

NUMBER = re.compile(  # the syntax that strtod accepts
    rb"\s*[+-]?(?:(?P<decimal>\d+\.?\d*|\.\d+)(?:e[+-]?\d+)?"
    rb"|0x(?P<hex>[\da-f]+\.?[\da-f]*|\.[\da-f]+)(?:p[+-]?\d+)?|inf|infinity)",
    re.IGNORECASE,
)
NOT_A_NUMBER = "ERR One or more scores can't be converted into double"
OWN, DATABASES, ODD_BYTES = b"\0once\0", 16, 15  # see csrc/base/database.h
READS = {b"list": (b"lrange", b"0", b"-1"), b"set": (b"smembers",), b"zset": (b"zrange", b"0", b"-1")}
LIST = b"\x01"
FIELDS_AT_ONCE = 128  # fields fetched per batch; each may be large, and other clients run between batches


@dataclass(slots=True)
class SortOptions:
    """The options of a SORT."""

    by: bytes | None = None
    gets: list[bytes] = field(default_factory=list)
    first: int = 0
    count: int = -1
    back: bool = False
    alpha: bool = False
    to: bytes | None = None


def parse_options(argv: list[bytes]) -> SortOptions:
    """Parses SORT's options, which follow the key. Raises ReplyError."""
    order, words, at = SortOptions(), argv[2:], 0
    while at < len(words):
        word, behind = words[at].lower(), words[at + 1 :]
        at += 1
        if word in (b"asc", b"desc"):
            order.back = word == b"desc"
        elif word == b"alpha":
            order.alpha = True
        elif word == b"limit" and len(behind) >= 2:
            first, count = resp.integer(behind[0]), resp.integer(behind[1])
            if first is None or count is None:
                raise resp.ReplyError("ERR value is not an integer or out of range")
            order.first, order.count, at = first, count, at + 2
        elif word == b"by" and behind:
            order.by, at = behind[0], at + 1
        elif word == b"get" and behind:
            order.gets, at = [*order.gets, behind[0]], at + 1
        elif word == b"store" and behind and argv[0].lower() == b"sort":
            order.to, at = behind[0], at + 1
        else:
            raise resp.ReplyError(Kind.SYNTAX.value)
    return order


def stored_key_name(db: int, name: bytes) -> bytes:
    """Returns the key's stored name, which includes its database."""
    if db == 0:
        return name
    return OWN + (bytes([DATABASES + db, 0]) if len(name) == ODD_BYTES else bytes([db])) + name


def parse_weight(value: bytes | None) -> float:
    """Parses a sort weight up to the first zero byte, as Redis does. A missing value is 0, and a number outside the
    range of normal doubles is an error."""
    text = (value or b"").partition(b"\0")[0] or b"0"
    if (found := NUMBER.fullmatch(text)) is None:
        raise resp.ReplyError(NOT_A_NUMBER)
    try:
        number = float.fromhex(text.decode()) if found["hex"] else float(text)
    except OverflowError:
        raise resp.ReplyError(NOT_A_NUMBER) from None
    digits = found["decimal"] or found["hex"] or b""
    if digits.strip(b"0.") and not sys.float_info.min <= abs(number) <= sys.float_info.max:
        raise resp.ReplyError(NOT_A_NUMBER)
    return number


def sort_elements(elements: list[bytes], weights: Sequence[bytes | None] | None, order: SortOptions) -> list[bytes]:
    """Sorts the elements stably by their weights."""
    by = elements if weights is None else weights
    if not order.alpha:
        keys: list[object] = [(parse_weight(value), element) for value, element in zip(by, elements, strict=True)]
    else:
        keys = [(value is not None, value or b"") for value in by]
    places = sorted(range(len(elements)), key=keys.__getitem__, reverse=order.back)  # type: ignore[arg-type]
    return [elements[place] for place in places]


async def call_key_owner(ctx: HandlerContext, argv: list[bytes]) -> resp.Reply:
    """Runs a command in the worker that has its first key, and returns the decoded reply."""
    vshard = vshard_of_slot(slot_of_key(argv[1]))
    reply = resp.decode(await ctx.call(worker_of_vshard(vshard, ctx.groups, ctx.workers), vshard, argv))
    if isinstance(reply, resp.Error):
        raise resp.ReplyError(reply.text)
    return reply


async def _fetch_hash_field(ctx: HandlerContext, key: bytes, name: bytes) -> bytes | None:
    try:
        found = await call_key_owner(ctx, [b"hget", key, name])
    except resp.ReplyError as error:
        if str(error).startswith("WRONGTYPE"):
            return None
        raise
    return found if isinstance(found, bytes) else None


async def _fetch_hash_fields(ctx: HandlerContext, keys: list[bytes], name: bytes) -> list[bytes | None]:
    found, size = list[bytes | None](), 0
    for at in range(0, len(keys), FIELDS_AT_ONCE):
        found += await asyncio.gather(*(_fetch_hash_field(ctx, key, name) for key in keys[at : at + FIELDS_AT_ONCE]))
        size += sum(len(value or b"") for value in found[at:])
        if size > ctx.output_bytes_max:
            raise resp.ReplyError(TOO_LARGE)
    return found


async def _fetch_by_pattern(ctx: HandlerContext, pattern: bytes, elements: list[bytes]) -> list[bytes | None]:
    """Returns the value that a BY or GET pattern refers to for each element."""
    if pattern == b"#":
        return [*elements]
    before, star, after = pattern.partition(b"*")
    if not star or not elements:
        return [None] * len(elements)
    after, arrow, name = after.partition(b"->")
    if arrow and not name:
        after, arrow = after + arrow, b""
    keys = [stored_key_name(ctx.db, before + element + after) for element in elements]
    if arrow:
        return await _fetch_hash_fields(ctx, keys, name)
    return [value if isinstance(value, bytes) else None for value in await fetch_values(ctx, [b"mget", *keys], [])]


async def _fetch_elements(ctx: HandlerContext, key: bytes) -> tuple[str, list[bytes]]:
    told = await call_key_owner(ctx, [b"type", key])
    assert isinstance(told, resp.Simple)
    kind = told.text
    if kind == "none":
        return kind, []
    if kind.encode() not in READS:
        raise resp.ReplyError("WRONGTYPE Operation against a key holding the wrong kind of value")
    name, *rest = READS[kind.encode()]
    found = await call_key_owner(ctx, [name, key, *rest])
    assert isinstance(found, list)
    return kind, [one for one in found if isinstance(one, bytes)]


async def _sorted_values(ctx: HandlerContext, argv: list[bytes]) -> list[resp.Value]:
    order = parse_options(argv)
    kind, elements = await _fetch_elements(ctx, argv[1])
    weights: list[bytes | None] | None = None
    unsorted = order.by is not None and b"*" not in order.by
    if unsorted and kind == "set" and order.to is not None:  # a stored result needs a defined order
        unsorted, order.alpha = False, True
    elif order.by is not None and not unsorted:
        weights = await _fetch_by_pattern(ctx, order.by, elements)
    if not unsorted:
        elements = sort_elements(elements, weights, order)
    elif order.back and kind != "set":
        elements.reverse()
    first = max(0, order.first)
    elements = elements[first:] if order.count < 0 else elements[first : first + order.count]
    columns = [await _fetch_by_pattern(ctx, pattern, elements) for pattern in order.gets or [b"#"]]
    return [value for row in zip(*columns, strict=True) for value in row]


async def sort(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    order = parse_options(argv)
    result = await read_between_transactions(ctx, partial(_sorted_values, ctx, argv))
    if order.to is None:
        return resp.encode(result, ctx.resp)
    await _store_result(ctx, order.to, [value if isinstance(value, bytes) else b"" for value in result])
    return resp.encode(len(result), ctx.resp)


async def _store_result(ctx: HandlerContext, key: bytes, result: list[bytes]) -> None:
    if not result:
        await call_key_owner(ctx, [b"del", key])
        return
    payload = (
        LIST + encode_rdb_length(len(result)) + b"".join(encode_rdb_length(len(value)) + value for value in result)
    )
    payload += VERSION.to_bytes(2, "little")
    await call_key_owner(
        ctx, [b"restore", key, b"0", payload + dump_payload_crc64(payload).to_bytes(8, "little"), b"REPLACE"]
    )


HANDLERS: dict[str, AsyncHandler] = {"sort": sort, "sort_ro": sort}
