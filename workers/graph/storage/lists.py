"""Lists of entries in cells: the edges of a node, and the entities that have an indexed value.

An entry is two little-endian 64-bit words, of which the second is an id that is unique in the list. The head cell holds
the list's length, its number of chunks and its newest entries. Older entries are sealed in chunks, so an append writes
about 1 KB however long the list is. A chunk begins with the first id that it ever had, and stays when it is emptied, so
that a list in the order of ids can be bisected.
"""

from __future__ import annotations

import struct
from bisect import bisect_right
from collections.abc import Collection, Sequence

from workers.graph.storage.changes import Changes
from workers.graph.storage.layout import Cell, chunk_cell

ENTRY = struct.Struct("<qq")  # Headers have the same form.
SIZE = ENTRY.size
CHUNK_ENTRIES = 64
CHUNK_BYTES = CHUNK_ENTRIES * SIZE
SPARSE = 4  # A list is rewritten when its chunks could hold this many times its entries.


def length(head: bytes | None) -> int:
    count: int = ENTRY.unpack_from(head)[0] if head else 0
    return count


def words(entries: bytes) -> list[int]:
    return memoryview(entries).cast("q").tolist()


def _chunk_cells(cell: Cell, head: bytes) -> list[Cell]:
    return [chunk_cell(cell, chunk) for chunk in range(ENTRY.unpack_from(head)[1])]


def read(changes: Changes, cells: Sequence[Cell], keep: bool = True) -> list[bytes]:
    """The entries of each list, oldest first, in two round trips at most."""
    heads = changes.get_many(cells, keep)
    found = [head[SIZE:] if head else b"" for head in heads]
    long = [at for at, head in enumerate(heads) if head and head[8:SIZE] != b"\0\0\0\0\0\0\0\0"]
    if long:
        chunks = [_chunk_cells(cells[at], heads[at]) for at in long]
        bodies = iter(changes.get_many([cell for some in chunks for cell in some], keep))
        for at, some in zip(long, chunks, strict=True):
            found[at] = b"".join([*(next(bodies)[SIZE:] for _ in some), found[at]])
    return found


def append(changes: Changes, cell: Cell, entries: bytes) -> None:
    extend(changes, cell, changes.get(cell), entries)


def extend(changes: Changes, cell: Cell, head: bytes | None, entries: bytes) -> None:
    """As `append`, for a caller that has read the head."""
    count, chunks = ENTRY.unpack_from(head) if head else (0, 0)
    newest = head[SIZE:] + entries if head else entries
    start = 0
    while len(newest) - start > CHUNK_BYTES:
        first_id = ENTRY.unpack_from(newest, start)[1]
        changes.replace(chunk_cell(cell, chunks), None, ENTRY.pack(first_id, 0) + newest[start : start + CHUNK_BYTES])
        start += CHUNK_BYTES
        chunks += 1
    changes.replace(cell, head, ENTRY.pack(count + len(entries) // SIZE, chunks) + newest[start:])


def clear(changes: Changes, cell: Cell) -> None:
    head = changes.get(cell)
    if head is not None:
        chunks = _chunk_cells(cell, head)
        for chunk, former in zip(chunks, changes.get_many(chunks), strict=True):
            changes.replace(chunk, former, None)
        changes.replace(cell, head, None)


def _without(body: bytes, ids: Collection[int]) -> bytes:
    """The entries of a head or chunk, except those with these ids."""
    kept = [at for at, id_ in enumerate(words(body)[3::2], 1) if id_ not in ids]
    if len(kept) == len(body) // SIZE - 1:
        return body[SIZE:]
    return b"".join([body[at * SIZE : (at + 1) * SIZE] for at in kept])


def _chunks_with(changes: Changes, cell: Cell, chunks: int, ids: Collection[int]) -> list[Cell]:
    """The chunks of an ordered list in which these ids would be."""

    def first_id(chunk: int) -> int:
        return length(changes.get(chunk_cell(cell, chunk)))

    found = {bisect_right(range(chunks), id_, key=first_id) - 1 for id_ in ids}
    return [chunk_cell(cell, chunk) for chunk in found if chunk >= 0]


def remove(changes: Changes, cell: Cell, ids: Collection[int], ordered: bool) -> None:
    """Removes the entries with these ids, which the list must have. ordered: its ids ascend."""
    head = changes.get(cell)
    count, chunks = ENTRY.unpack_from(head)
    if count == len(ids):
        clear(changes, cell)
        return
    newest = _without(head, ids)
    missing = len(ids) - (len(head) - SIZE - len(newest)) // SIZE
    if missing:
        few = ordered and len(ids) * chunks.bit_length() * 8 < chunks  # A round trip costs as much as 8 more chunks.
        candidates = _chunks_with(changes, cell, chunks, ids) if few else _chunk_cells(cell, head)
        for chunk, body in zip(candidates, changes.get_many(candidates), strict=True):
            kept = body[:SIZE] + _without(body, ids)
            if len(kept) < len(body):
                missing -= (len(body) - len(kept)) // SIZE
                changes.replace(chunk, body, kept)
    assert missing == 0, "the list has the entries"
    count -= len(ids)
    changes.replace(cell, head, ENTRY.pack(count, chunks) + newest)
    if chunks * CHUNK_ENTRIES > SPARSE * count:
        (entries,) = read(changes, [cell])
        clear(changes, cell)
        append(changes, cell, entries)
