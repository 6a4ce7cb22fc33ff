"""csrc/groups/vshard/key_journal.h: which keys change during a scan. Does I/O: it reads the engine's rows."""

import errno
import struct
from collections.abc import Iterator
from typing import NamedTuple

from nodedb_node._native import ffi, lib
from nodedb_node.native.engine import Engine

HEAD, LENGTH = struct.Struct("=BI"), struct.Struct("=I")


class ChangedKeys(NamedTuple):
    """Some keys from a journal."""

    entries: bytes = b""
    has_more: bool = False
    error: str = ""


def split_entries(entries: bytes) -> Iterator[tuple[int, bytes, bytes]]:
    """Yields each key's database, name and record, which is empty if the key does not exist."""
    at = 0
    while at < len(entries):
        db, name_bytes = HEAD.unpack_from(entries, at)
        name_end = at + HEAD.size + name_bytes
        end = name_end + LENGTH.size + LENGTH.unpack_from(entries, name_end)[0]
        yield db, entries[at + HEAD.size : name_end], entries[name_end + LENGTH.size : end]
        at = end


def open_journal(engine: Engine, token: int, db: int, pattern: bytes | None) -> None:
    """Without a pattern, the journal covers all databases, and gives records for a dump."""
    lib.nd_engine_open_key_journal(engine.handle, token, db, pattern or b"", len(pattern or b""), pattern is None)


def close_journal(engine: Engine, token: int) -> None:
    lib.nd_engine_close_key_journal(engine.handle, token)


def take_changed_keys(engine: Engine, token: int, vshards: bytes) -> ChangedKeys | None:
    """Returns None if the journal has missed changes."""
    start, size = ffi.new("const uint8_t **"), ffi.new("uint64_t *")
    state = lib.nd_engine_take_changed_keys(engine.handle, token, vshards, start, size)
    if state == -errno.ENOENT:
        return None
    data = bytes(ffi.buffer(start[0], size[0])) if size[0] else b""
    return ChangedKeys(error=data[1:-2].decode(errors="replace")) if state < 0 else ChangedKeys(data, state > 0)


def count_keys(engine: Engine, db: int, vshards: bytes) -> int:
    return int(lib.nd_engine_count_keys(engine.handle, db, vshards))
