"""Imports a dump's keys into a running node, as a client. Does I/O: one connection.

Invariant: each key appears atomically. A small value is one command. A large one is built under a temporary name in the
same vShard, and then renamed.
"""

from __future__ import annotations

import itertools
import time
from collections.abc import Callable
from typing import NamedTuple

from nodedb_node.backup.dumpfile import ModuleData, RdbKey, UnsupportedKey, iter_dump_entries
from nodedb_node.client import Busy, Connection, ErrorReply, Refused, command, retry_while_busy
from nodedb_node.native.kernels import hash_slot
from nodedb_node.native.rdb import (
    KIND_STREAM,
    KIND_STRING,
    VERSION,
    RdbReader,
    dump_payload_crc64,
    row_type_for_rdb_type,
    split_resp_commands,
)
from nodedb_node.routing.table import vshard_of_slot

BATCH_BYTES = 1 << 20
BATCH_KEYS = 512
LARGE_BYTES = 1 << 16  # a collection that is larger in the dump may not fit into one command
LARGE_STREAM_BYTES = 1 << 20  # higher for streams, since building one takes a command per entry
PIECE_BYTES = 1 << 19


class ImportProgress(NamedTuple):
    """The counts of an import so far."""

    keys: int
    expired: int


class DumpImporter:
    """Imports a dump that has been validated."""

    def __init__(
        self,
        data: RdbReader,
        connection: Connection,
        replace: bool,
        streams: bool,
        tell: Callable[[ImportProgress], None],
        skip: Callable[[UnsupportedKey], None] | None,
        expiry: Callable[[int], int] = lambda time_ms: time_ms,
    ) -> None:
        """`skip` is called for each unsupported key; without it, such a key ends the import. `expiry` maps the dump's
        expiry times to the node's."""
        self._skip, self._expiry = skip, expiry
        self._data, self._connection, self._replace, self._tell = data, connection, replace, tell
        self._streams = streams
        self._batch: list[RdbKey] = []
        self._bytes = self._db = self._keys = self._expired = 0

    def run(self) -> ImportProgress:
        """Imports the functions and all keys, including streams if enabled. Raises Refused at the first rejection."""
        self._connection.use_slot_order()
        now_ms = time.time_ns() // 1_000_000
        for entry in iter_dump_entries(self._data):
            if isinstance(entry, bytes):
                self._load_function_library(entry)
                continue
            if isinstance(entry, UnsupportedKey):
                self._skip_or_raise(entry)
            if isinstance(entry, UnsupportedKey | ModuleData):
                continue
            kind = row_type_for_rdb_type(entry.type)
            if kind == KIND_STREAM and not self._streams:
                continue
            if entry.expire_ms:
                entry = entry._replace(expire_ms=self._expiry(entry.expire_ms))
            if entry.expire_ms and entry.expire_ms <= now_ms:
                self._expired += 1
                continue
            if entry.db != self._db:
                self._send_batch()
                self._connection.call(b"SELECT", b"%d" % entry.db)
                self._db = entry.db
            size = entry.end - entry.start
            if kind != KIND_STRING and size > (LARGE_STREAM_BYTES if kind == KIND_STREAM else LARGE_BYTES):
                self._send_batch()
                self._import_in_pieces(entry)
                continue
            self._batch.append(entry)
            self._bytes += size + len(entry.key)
            if self._bytes > BATCH_BYTES or len(self._batch) == BATCH_KEYS:
                self._send_batch()
        self._send_batch()
        return ImportProgress(self._keys, self._expired)

    def _load_function_library(self, library: bytes) -> None:
        """Loads a function library. In a dump, these precede all keys."""
        try:
            self._connection.call(b"FUNCTION", b"LOAD", *[b"REPLACE"] * self._replace, library)
        except Refused as error:
            hint = "; --replace overwrites it" if str(error).endswith("already exists") else ""
            name = library.partition(b"\n")[0][:80].decode(errors="backslashreplace")
            raise Refused(f"function library '{name}': {error}{hint}") from None

    def _restore_command(self, entry: RdbKey, replace: bool) -> bytes:
        payload = (
            bytes([entry.type])
            + self._data.read_bytes(entry.start, entry.end - entry.start)
            + VERSION.to_bytes(2, "little")
        )
        payload += dump_payload_crc64(payload).to_bytes(8, "little")
        options = [b"ABSTTL"] + [b"REPLACE"] * replace
        return command(b"RESTORE", entry.key, b"%d" % entry.expire_ms, payload, *options)

    def _send_batch(self) -> None:
        """Sends the batch, retrying entries that found the node busy. One that may have been applied is retried with
        REPLACE."""
        left = [(entry, self._replace) for entry in self._batch]

        def attempt() -> None:
            sent, why = left.copy(), ""
            left.clear()
            replies = self._connection.replies(b"".join(self._restore_command(*one) for one in sent), len(sent))
            for (entry, replace), reply in zip(sent, replies, strict=True):
                if not isinstance(reply, ErrorReply):
                    self._keys += 1
                elif reply.not_applied or reply.unknown:
                    left.append((entry, replace or reply.unknown))
                    why = why or str(UnsupportedKey(entry.db, entry.key, str(reply)))
                else:
                    self._handle_error_reply(entry, reply.line)
            if left:
                raise Busy(why)

        retry_while_busy(attempt)
        self._batch, self._bytes = [], 0
        self._tell(ImportProgress(self._keys, self._expired))

    def _skip_or_raise(self, key: UnsupportedKey) -> None:
        if self._skip is None:
            raise Refused(f"{key}; --skip-unsupported leaves such keys out")
        self._skip(key)

    def _handle_error_reply(self, entry: RdbKey, reply: bytes) -> None:
        """Raises Refused, unless the error is about this value alone and such keys are skipped."""
        key = UnsupportedKey(entry.db, entry.key, reply[1:].decode(errors="replace"))
        if reply.startswith(b"-ERR"):
            self._skip_or_raise(key)
        elif reply.startswith(b"-BUSYKEY"):
            raise Refused(str(key._replace(why="it already exists; --replace overwrites existing keys")))
        else:
            raise Refused(str(key))

    def _fetch_key_family(self, key: bytes) -> bytes | None:
        """Returns the key's family. Returns None if it has none, the node is too old, or the user lacks permission."""
        family = self._connection.values([(b"CLUSTER", b"KEYFAMILY", key)])[0]
        return family if isinstance(family, bytes) else None

    def _import_in_pieces(self, entry: RdbKey) -> None:
        """Builds a large collection in pieces under a temporary name, then renames it."""
        name = _temporary_key_name(entry.key, self._fetch_key_family(entry.key))
        count, pieces = self._data.collection_to_commands(entry.type, entry.start, entry.end, name, PIECE_BYTES)
        if row_type_for_rdb_type(entry.type) == KIND_STREAM and b"XCLAIM" in pieces:
            count, pieces = _with_deleted_entries(name, pieces)
        ends = [command(b"PEXPIREAT", name, b"%d" % entry.expire_ms)] if entry.expire_ms else []
        replace = self._replace

        def attempt() -> bytes:
            """Returns the line of the first error, or nothing if the key is imported."""
            nonlocal replace
            replies = self._connection.replies(b"".join([command(b"DEL", name), pieces, *ends]), 1 + count + len(ends))
            reply: object = next((reply for reply in replies if isinstance(reply, ErrorReply)), None)
            if reply is None:  # only a whole value gets the key's name
                (reply,) = self._connection.values([(b"RENAME" if replace else b"RENAMENX", name, entry.key)])
                replace |= isinstance(reply, ErrorReply) and reply.unknown
            if not isinstance(reply, ErrorReply):
                return b"-BUSYKEY" if reply == 0 else b""
            if reply.not_applied or reply.unknown:
                raise Busy(str(reply))
            return reply.line

        try:
            reply = retry_while_busy(attempt)
        except Busy as busy:
            reply = f"-{busy}".encode()
        if reply == b"-ERR no such key":  # the key has expired meanwhile, or all its fields have
            self._expired += 1
        elif not reply:
            self._keys += 1
            self._tell(ImportProgress(self._keys, self._expired))
        else:
            self._connection.replies(command(b"DEL", name), 1)
            self._handle_error_reply(entry, reply)


def _with_deleted_entries(key: bytes, pieces: bytes) -> tuple[int, bytes]:
    """Returns a stream's commands and their number. XCLAIM needs existing entries, so pending entries that were deleted
    or trimmed are added temporarily."""
    commands = list(split_resp_commands(pieces))
    added = {one[2]: one for one in commands if one[0] == b"XADD"}
    deleted = {one[5] for one in commands if one[0] == b"XCLAIM"} - added.keys()
    if not deleted:
        return len(commands), pieces
    ids = sorted([*added, *deleted], key=lambda id: [*map(int, id.split(b"-"))])
    commands = [
        *(added.get(id, [b"XADD", key, id, b"", b""]) for id in ids),
        *(one for one in commands if one[0] != b"XADD"),
        *([b"XDEL", key, id] for id in deleted),
        *(one for one in commands if one[0] == b"XSETID"),
    ]
    return len(commands), b"".join(command(*one) for one in commands)


def _temporary_key_name(key: bytes, family: bytes | None) -> bytes:
    """Returns a temporary name whose hash tag puts it into the key's vShard, as RENAME needs."""
    vshard = vshard_of_slot(hash_slot(family or key))
    tags = (b"{%d}" % number for number in itertools.count())
    return next(tag for tag in tags if vshard_of_slot(hash_slot(tag)) == vshard) + b"importing:" + key[-1000:]
