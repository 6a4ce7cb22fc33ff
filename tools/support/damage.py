"""Damages a store's file as a failing disk would, whether or not its node runs. Does I/O."""

from __future__ import annotations

import os
import random
import struct
from collections.abc import Container, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

import lmdb
from cffi import FFI

from nodedb_node.lmdb_format import read_page_bytes

PAGES_BIT = 1 << 31  # set in the slice number of an LMDB key if the row is a collection's page
NAME = slice(14, -1)  # a short name in an LMDB key: docs/internals/formats/store.md
VALUE_SUMS = 0xA8
DIRTY_FLAG = (10, 4)  # the byte and bit in a page's header by which LMDB takes it for a transaction's own copy
GROWTH_BYTES = 1 << 30  # a running node's checkpoint may extend the file after it has been mapped

_ffi = FFI()


class RowLocation(NamedTuple):
    """The byte ranges of one stored row in the LMDB file."""

    vshard: int | None  # None if the row's slice is dropped, or not yet installed
    key: range
    head: range  # the row's header, at the start of LMDB's value
    value: range


def store_directories(data_dir: str | Path) -> list[Path]:
    return sorted(Path(data_dir).glob("layout-*/worker-*/store"))


def _buffer_address(buffer: memoryview) -> int:
    return int(_ffi.cast("uintptr_t", _ffi.from_buffer(buffer)))


def _map_start(address: int) -> int:
    """Returns the address of offset 0 of the mapped file that contains `address`."""
    for line in Path("/proc/self/maps").read_text().splitlines():
        span, _, offset = line.split()[:3]
        start, end = (int(number, 16) for number in span.split("-"))
        if start <= address < end:
            return start - int(offset, 16)
    raise LookupError(f"nothing is mapped at {address:#x}")


def _head_bytes(value: memoryview) -> int:
    size = 2 + (8 if value[1] & 1 else 0)
    if value[1] & 2:
        size += 4 + struct.unpack_from("<I", value, size)[0]
    return size + (8 if value[1] & VALUE_SUMS else 0)


@contextmanager
def list_row_locations(store: str | Path) -> Iterator[list[RowLocation]]:
    """Lists the rows of the last checkpoint in LMDB's order. Their pages are not reused until the block ends. LMDB's
    pages must be intact, and this process must not have the store open."""
    map_bytes = Path(store, "data.mdb").stat().st_size + GROWTH_BYTES
    with lmdb.open(str(store), max_dbs=3, readonly=True, lib_version=0, map_size=map_bytes) as environment:
        table, meta = (environment.open_db(name, create=False) for name in (b"rows", b"meta"))
        with environment.begin(buffers=True) as txn:
            heads = [(key, value) for key, value in txn.cursor(meta) if key[:1] == b"V"]
            vshards = {int.from_bytes(value[:4], "little"): int.from_bytes(key[1:]) for key, value in heads}
            start, rows = _map_start(_buffer_address(txn.get(b"F", db=meta))), []
            for key, value in txn.cursor(table):
                key_at, at, head = _buffer_address(key) - start, _buffer_address(value) - start, _head_bytes(value)
                vshard, whole = vshards.get(int.from_bytes(key[:4]) & ~PAGES_BIT), range(at, at + len(value))
                rows.append(RowLocation(vshard, range(key_at, key_at + len(key)), whole[:head], whole[head:]))
            yield rows


def overwrite(path: Path, offset: int, data: bytes) -> None:
    with path.open("r+b") as file:
        os.pwrite(file.fileno(), data, offset)


def flip(path: Path, offset: int, bit: int) -> None:
    with path.open("rb") as file:
        overwrite(path, offset, bytes([os.pread(file.fileno(), 1, offset)[0] ^ 1 << bit]))


def _live_rows(rows: list[RowLocation], vshards: Container[int] | None) -> list[RowLocation]:
    return [row for row in rows if row.vshard is not None and row.value and (vshards is None or row.vshard in vshards)]


def flip_bit(store: str | Path, rng: random.Random, vshards: Container[int] | None = None) -> int | None:
    """Flips a bit in the value of a row of one of these vShards. Returns its vShard, or None if they have no row."""
    with list_row_locations(store) as rows:
        if not (live := _live_rows(rows, vshards)):
            return None
        row = rng.choice(live)
        flip(Path(store, "data.mdb"), rng.choice(row.value), rng.randrange(8))
        return row.vshard


def _page_bytes(store: str | Path) -> int:
    return read_page_bytes(str(store)) or os.sysconf("SC_PAGE_SIZE")


def free_list_root(store: str | Path) -> int:
    """Returns the offset of the first page of LMDB's list of free pages, by the newer of the file's two headers."""
    page_bytes = _page_bytes(store)
    with open(Path(store, "data.mdb"), "rb") as file:
        headers = [struct.unpack_from("<80xQ56xQ", file.read(page_bytes)) for _ in range(2)]
    root, _ = max(headers, key=lambda header: header[1])
    return int(root) * page_bytes


def keys_by_page(store: str | Path) -> dict[int, list[bytes]]:
    """Maps the offset of each of LMDB's pages of rows, in key order, to the names of its rows."""
    pages, size = dict[int, list[bytes]](), _page_bytes(store)
    with list_row_locations(store) as rows:
        data = Path(store, "data.mdb").read_bytes()
        for row in rows:
            pages.setdefault(row.key.start // size * size, []).append(data[row.key.start : row.key.stop][NAME])
    return pages


def zero_page(store: str | Path, rng: random.Random, vshards: Container[int] | None = None) -> list[int]:
    """Zeroes a page with a row of one of these vShards. Returns all vShards that have a row on it or next to it."""
    size = _page_bytes(store)
    with list_row_locations(store) as rows:
        if not (live := _live_rows(rows, vshards)):
            return []
        page = rng.choice(live).key.start // size
        overwrite(Path(store, "data.mdb"), page * size, bytes(size))
    hit = [number for number, row in enumerate(rows) if row.key.start // size == page]
    return sorted({row.vshard for row in rows[max(0, hit[0] - 1) : hit[-1] + 2] if row.vshard is not None})
