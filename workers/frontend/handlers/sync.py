"""SYNC and REPLCONF: all keys and functions as an RDB file, for `redis-cli --rdb`.

Each group's leader supplies pieces (csrc/commands/rdb/cmd_records.c), which are corrected to one moment
(workers/frontend/snapshots.py). They wait in a temporary file, because Redis refuses a dump that has a key twice. No
replication stream follows, so a Redis server that tries to become a replica is refused. Does I/O.
"""

import asyncio
import os
import secrets
import tempfile
import time
from collections.abc import AsyncIterator
from typing import IO

from nodedb_node import log
from nodedb_node.errors import NOT_APPLIED
from nodedb_node.native.key_journal import split_entries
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
NO_ROOM = "ERR the node's disk has no room for a temporary copy of the dump: use nodedb-node export"
UNFINISHED_UPGRADE = "ERR a dump needs the same version on all nodes: run nodedb-node upgrade finish first"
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


class Spool:
    """The entries of keys (nodedb_node/native/key_journal.py), in pieces. A key's last correction counts."""

    def __init__(self, file: IO[bytes], floor_bytes: int) -> None:
        self._fd, self._floor_bytes, self._size = file.fileno(), floor_bytes, 0
        self._pieces = list[tuple[int, int]]()  # offset and length
        self._corrected_at = dict[tuple[int, bytes], tuple[int, int]]()  # the offset of a piece, and a position in it

    async def add(self, entries: bytes) -> None:
        offset, self._size = self._size, self._size + len(entries)
        self._pieces.append((offset, len(entries)))
        await asyncio.to_thread(self._write, entries, offset)

    async def correct(self, entries: bytes) -> None:
        for position, (db, name, _) in enumerate(split_entries(entries)):
            self._corrected_at[db, name] = self._size, position
        await self.add(entries)

    def _write(self, entries: bytes, offset: int) -> None:
        disk = os.fstatvfs(self._fd)
        has_room = disk.f_bavail * disk.f_frsize > 2 * self._floor_bytes + len(entries)
        if not has_room or os.pwrite(self._fd, entries, offset) < len(entries):
            raise resp.ReplyError(NO_ROOM)

    async def records(self) -> AsyncIterator[bytes]:
        for offset, length in self._pieces:
            entries = enumerate(split_entries(await asyncio.to_thread(os.pread, self._fd, length, offset)))
            yield b"".join(
                record
                for position, (db, name, record) in entries
                if self._corrected_at.get((db, name)) in (None, (offset, position))
            )


async def _group_entries(ctx: HandlerContext, group: range) -> AsyncIterator[bytes]:
    """Yields the entries of a group's keys, in pieces."""
    at, scanned, deadline = group.start, b"0", time.monotonic() + PATIENCE_S
    worker = int(worker_of_vshard(at, ctx.groups, ctx.workers))
    while at < group.stop:
        reply = await ctx.call(worker, at, [b"nd.records", b"%d" % at, scanned, b"ENTRIES"])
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
        following, hash_, _, _, entries = found
        assert isinstance(following, int) and isinstance(hash_, bytes) and isinstance(entries, bytes)
        at, scanned, deadline = following, hash_, time.monotonic() + PATIENCE_S
        yield entries


async def _spool_keys(ctx: HandlerContext, spool: Spool) -> None:
    """Raises ReplyError, also for a key that a dump cannot hold."""
    if not ctx.snapshots.are_available:
        raise resp.ReplyError(UNFINISHED_UPGRADE)
    groups = ctx.covered_groups()
    async with ctx.snapshots.correcting(0, None, spool.correct, None if ctx.shared_port else groups) as keep_up:
        for group in groups:
            async for entries in _group_entries(ctx, group):
                await spool.add(entries)
                await keep_up()


async def _stream_rdb(ctx: HandlerContext, spool: Spool) -> AsyncIterator[bytes]:
    yield b"REDIS%04d" % VERSION + _rdb_aux_field(b"redis-bits", b"64") + _rdb_aux_field(b"ctime", b"%d" % time.time())
    await ctx.libraries.wait_until_loaded()
    yield libraries_of(ctx.functions.libraries)
    async for records in spool.records():
        yield records
    yield END


def _user_may_sync(ctx: HandlerContext) -> bool:
    known = ctx.access.find_user(ctx.user)
    return ctx.session.functions_only or (known is not None and known.user.may_access_prefix(b"", READ, "sync"))


async def sync(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    if ctx.session.is_replica:
        return resp.error(REPLICA)
    if not _user_may_sync(ctx):
        return resp.error(NOPERM)
    with tempfile.TemporaryFile(dir=ctx.snapshots.boot.worker_dir) as file:
        spool = Spool(file, ctx.snapshots.boot.config.wal.floor_bytes)
        if not ctx.session.functions_only:
            await _spool_keys(ctx, spool)
        return await _send_rdb(ctx, spool)


async def _send_rdb(ctx: HandlerContext, spool: Spool) -> bytes:
    """Streams the RDB file between two EOF marks. An error in mid-stream can only close the connection."""
    ctx.closing = True  # an open connection would look like a replication stream without writes
    mark, crc = secrets.token_hex(20).encode(), 0
    if not await ctx.send_reply_part(b"$EOF:" + mark + b"\r\n"):
        return b""
    try:
        async for part in _stream_rdb(ctx, spool):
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
