"""SYNC and REPLCONF: all keys and functions as an RDB file, for `redis-cli --rdb`.

The file is streamed, from pieces that each group's leader supplies (csrc/commands/rdb/cmd_records.c). Each key is
consistent, but the file is not a point-in-time snapshot. No replication stream follows, so a Redis server that tries to
become a replica is refused. Does I/O: it waits for pieces and for the client.
"""

import asyncio
import secrets
import time
from collections.abc import AsyncIterator

from nodedb_node import log
from nodedb_node.errors import NOT_APPLIED
from nodedb_node.native.rdb import VERSION, dump_payload_crc64
from nodedb_node.partition import worker_of_vshard
from workers import resp
from workers.acl.user import READ
from workers.frontend.context import HandlerContext
from workers.frontend.function_libraries import rdb_records as libraries_of
from workers.frontend.handlers.auth import AsyncHandler
from workers.frontend.handlers.keyspace import LEADERS_CHANGE, RESTART

PATIENCE_S = 30.0  # how long to wait while a group changes its leader
PAUSE_S = 0.1
FACT, END = b"\xfa", b"\xff"
NOPERM = "NOPERM this user may not read all keys"
REPLICA = "ERR Redis cannot replicate from this node: use nodedb-node export --follow, or redis-cli --rdb"


async def replconf(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """REPLCONF: accepts the client's options as name-value pairs."""
    if len(argv) % 2 == 0:
        return resp.error("ERR syntax error")
    for word, value in zip(argv[1::2], argv[2::2], strict=True):
        match word.lower():
            case b"listening-port":
                ctx.session.is_replica = True  # Redis ignores this error, and goes on to SYNC
                return resp.error(REPLICA)
            case b"rdb-filter-only":
                wanted = value.lower().split()
                if any(one != b"functions" for one in wanted):
                    return resp.error("ERR Unsupported rdb-filter-only option: only functions is supported")
                ctx.session.functions_only = bool(wanted)
            case b"rdb-only" | b"capa" | b"ip-address" | b"version":
                pass
            case _:
                return resp.error(f"ERR Unrecognized REPLCONF option: {word.decode('latin-1')}")
    return resp.OK


def _rdb_aux_field(name: bytes, value: bytes) -> bytes:
    """Encodes an RDB auxiliary field with a short name and a short value."""
    return FACT + bytes([len(name)]) + name + bytes([len(value)]) + value


async def _group_rdb_records(ctx: HandlerContext, group: range) -> AsyncIterator[tuple[bytes, int]]:
    """Yields a group's keys as batches of RDB records, each with the number of keys omitted because Redis lacks
    their type."""
    at, scanned, deadline = group.start, b"0", time.monotonic() + PATIENCE_S
    worker = int(worker_of_vshard(at, ctx.groups, ctx.workers))
    while at < group.stop:
        reply = await ctx.call(worker, at, [b"nd.records", b"%d" % at, scanned])
        if reply.startswith(b"-"):
            error = reply[1:-2].decode()
            if error.startswith(RESTART):  # the scan cannot restart, because Redis refuses a file with a duplicate key
                raise resp.ReplyError(LEADERS_CHANGE)
            if not error.startswith(NOT_APPLIED) or time.monotonic() > deadline:
                raise resp.ReplyError(error)
            await asyncio.sleep(PAUSE_S)
            continue
        found = resp.decode(reply)
        assert isinstance(found, list)
        following, hash_, _, left_out, records = found
        assert isinstance(following, int) and isinstance(hash_, bytes)
        assert isinstance(left_out, int) and isinstance(records, bytes)
        at, scanned, deadline = following, hash_, time.monotonic() + PATIENCE_S
        yield records, left_out


async def _stream_rdb(ctx: HandlerContext) -> AsyncIterator[bytes]:
    yield b"REDIS%04d" % VERSION + _rdb_aux_field(b"redis-bits", b"64") + _rdb_aux_field(b"ctime", b"%d" % time.time())
    await ctx.libraries.wait_until_loaded()
    yield libraries_of(ctx.functions.libraries)
    lacking = 0
    for group in () if ctx.session.functions_only else ctx.covered_groups():
        async for records, left_out in _group_rdb_records(ctx, group):
            lacking += left_out
            yield records
    if lacking:
        log.warning("the RDB export omits Bloom filters, time series, vector sets and graphs", keys=lacking)
    yield END


def _user_may_sync(ctx: HandlerContext) -> bool:
    known = ctx.access.find_user(ctx.user)
    return ctx.session.functions_only or (known is not None and known.user.may_access_prefix(b"", READ, "sync"))


async def sync(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """Streams the RDB file between two EOF marks. An error in mid-stream can only close the connection."""
    if ctx.session.is_replica:
        return resp.error(REPLICA)
    if not _user_may_sync(ctx):
        return resp.error(NOPERM)
    ctx.closing = True  # an open connection would look like a replication stream without writes
    mark, crc = secrets.token_hex(20).encode(), 0
    if not await ctx.send_reply_part(b"$EOF:" + mark + b"\r\n"):
        return b""
    try:
        async for part in _stream_rdb(ctx):
            if not _user_may_sync(ctx):  # the user has lost the right meanwhile
                raise resp.ReplyError(NOPERM)
            crc = dump_payload_crc64(part, crc)
            if not await ctx.send_reply_part(part):
                return b""
    except resp.ReplyError as error:
        log.warning("an RDB export was aborted", reason=str(error))
        return b""
    return crc.to_bytes(8, "little") + mark


HANDLERS: dict[str, AsyncHandler] = {"sync": sync, "replconf": replconf}
