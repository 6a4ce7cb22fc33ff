"""Lists of entries in cells: the edges of a node, and the entities that have an indexed value.

An entry is two little-endian 64-bit words, of which the second is an id that is unique in the list. The head cell holds
the list's length, its number of chunks and its newest entries. Older entries are sealed in chunks, so an append writes
about 1 KB however long the list is. A chunk begins with the first id that it ever had, and stays when it is emptied, so
that a list in the order of ids can be bisected.

A long list of edges may have a type map, which tells for each type the chunks that may hold it. It covers a number of
first chunks; later ones may hold any type.
"""

from __future__ import annotations

import struct
from bisect import bisect_right
from collections.abc import Collection, Iterator, Sequence

import msgspec
import numpy as np

from workers.engines.graph.storage.changes import UncommittedChanges
from workers.engines.graph.storage.layout import IN, OUT, Cell, edge_type_map_key, encode, list_chunk_key

ENTRY = struct.Struct("<qq")  # The format of a list entry, and also of a cell's header.
SIZE = ENTRY.size
CHUNK_ENTRIES = 64
CHUNK_BYTES = CHUNK_ENTRIES * SIZE
SPARSE = 4  # A list is rewritten when its chunks could hold this many times its entries.
MAPPED_CHUNKS_MIN = 16
PAGE_CHUNKS_MAX = 256
TYPE_BITS = 16  # The first word of an edge's entry is the other node's id, and then the type.
TYPE_MASK = (1 << TYPE_BITS) - 1

# A type map holds the number of chunks that it covers, and for each edge type a bitmap of chunks.
_decode_type_map = msgspec.msgpack.Decoder(tuple[int, dict[int, bytes]]).decode


def entry_count(head: bytes | None) -> int:
    count: int = ENTRY.unpack_from(head)[0] if head else 0
    return count


def unpack_words(entries: bytes) -> list[int]:
    return memoryview(entries).cast("q").tolist()


def _chunk_cells(cell: Cell, head: bytes) -> list[Cell]:
    return [list_chunk_key(cell, chunk) for chunk in range(ENTRY.unpack_from(head)[1])]


def _chunks_for_types(
    changes: UncommittedChanges, cell: Cell, head: bytes, types: Collection[int] | None
) -> Sequence[int]:
    """The chunks that may hold edges of these types. None stands for all entries."""
    chunks = ENTRY.unpack_from(head)[1]
    if types is None or chunks < MAPPED_CHUNKS_MIN or not (raw := changes.get(edge_type_map_key(cell))):
        return range(chunks)
    covered, bitmaps = _decode_type_map(raw)
    wanted = np.arange(chunks) >= covered
    for number in bitmaps.keys() & types:
        wanted[np.flatnonzero(np.unpackbits(np.frombuffer(bitmaps[number], np.uint8), bitorder="little"))] = True
    return list(np.flatnonzero(wanted).tolist())


def read_entries(
    changes: UncommittedChanges, cells: Sequence[Cell], keep: bool = True, types: Collection[int] | None = None
) -> list[bytes]:
    """The entries of each list, oldest first. With `types`, it may leave out edges of other types."""
    heads = changes.get_many(cells, keep)
    found = [head[SIZE:] if head else b"" for head in heads]
    long = [at for at, head in enumerate(heads) if head and head[8:SIZE] != b"\0\0\0\0\0\0\0\0"]
    if long:
        if types is not None:
            changes.get_many([edge_type_map_key(cells[at]) for at in long if needs_type_map(heads[at])])
        chunks = [
            [list_chunk_key(cells[at], one) for one in _chunks_for_types(changes, cells[at], heads[at], types)]
            for at in long
        ]
        bodies = iter(changes.get_many([cell for some in chunks for cell in some], keep))
        for at, some in zip(long, chunks, strict=True):
            found[at] = b"".join([*(next(bodies)[SIZE:] for _ in some), found[at]])
    return found


def read_pages(changes: UncommittedChanges, cell: Cell, types: Collection[int] | None) -> Iterator[bytes]:
    """Yields one list's entries in pages of growing size, since the caller may need only a few."""
    if head := changes.get(cell):
        chunks, start, count = _chunks_for_types(changes, cell, head, types), 0, 4
        while some := chunks[start : start + count]:
            yield b"".join([body[SIZE:] for body in changes.get_many([list_chunk_key(cell, chunk) for chunk in some])])
            start, count = start + count, min(4 * count, PAGE_CHUNKS_MAX)
        yield head[SIZE:]


def find_entry(changes: UncommittedChanges, cell: Cell, id_: int) -> int | None:
    """The first word of the entry with this id, in a list whose ids ascend."""
    if head := changes.get(cell):
        for body in (head, *changes.get_many(_chunks_with_ids(changes, cell, ENTRY.unpack_from(head)[1], [id_]))):
            for word, other in ENTRY.iter_unpack(body[SIZE:]):
                if other == id_:
                    return int(word)
    return None


def needs_type_map(head: bytes | None) -> bool:
    """Whether the list is long enough for a type map."""
    return head is not None and ENTRY.unpack_from(head)[1] >= MAPPED_CHUNKS_MIN


def update_type_map(changes: UncommittedChanges, cell: Cell) -> None:
    """Extends the type map of a list of edges to all its chunks."""
    if not needs_type_map(head := changes.get(cell)):
        return
    raw, chunks = changes.get(edge_type_map_key(cell)), ENTRY.unpack_from(head)[1]
    covered, stored = _decode_type_map(raw) if raw else (0, {})
    if covered == chunks:
        return
    bitmaps = {number: bytearray(bitmap) for number, bitmap in stored.items()}
    for chunk, body in enumerate(
        changes.get_many([list_chunk_key(cell, one) for one in range(covered, chunks)]), covered
    ):
        for number in {word & TYPE_MASK for word in unpack_words(body)[2::2]}:
            bitmap = bitmaps.setdefault(number, bytearray())
            bitmap += bytes(chunk // 8 + 1 - len(bitmap))
            bitmap[chunk // 8] |= 1 << chunk % 8
    changes.replace(edge_type_map_key(cell), raw, encode((chunks, bitmaps)))


def append_entries(changes: UncommittedChanges, cell: Cell, entries: bytes) -> bool:
    """Appends entries to a list. Returns whether it has new chunks that its type map should cover."""
    return append_with_known_head(changes, cell, changes.get(cell), entries)


def append_with_known_head(changes: UncommittedChanges, cell: Cell, head: bytes | None, entries: bytes) -> bool:
    """As `append_entries`, for a caller that has read the head."""
    count, chunks = ENTRY.unpack_from(head) if head else (0, 0)
    newest = head[SIZE:] + entries if head else entries
    start = 0
    while len(newest) - start > CHUNK_BYTES:
        first_id = ENTRY.unpack_from(newest, start)[1]
        changes.replace(
            list_chunk_key(cell, chunks), None, ENTRY.pack(first_id, 0) + newest[start : start + CHUNK_BYTES]
        )
        start += CHUNK_BYTES
        chunks += 1
    changes.replace(cell, head, ENTRY.pack(count + len(entries) // SIZE, chunks) + newest[start:])
    return start > 0 and chunks >= MAPPED_CHUNKS_MIN


def clear_list(changes: UncommittedChanges, cell: Cell) -> None:
    head = changes.get(cell)
    if head is not None:
        chunks = _chunk_cells(cell, head)
        for chunk, former in zip(chunks, changes.get_many(chunks), strict=True):
            changes.replace(chunk, former, None)
        if cell[:1] in (OUT, IN) and needs_type_map(head):
            changes.put(edge_type_map_key(cell), None)
        changes.replace(cell, head, None)


def pop_entries(changes: UncommittedChanges, cell: Cell, wanted: int) -> bytes:
    """Removes and returns about `wanted` of the newest entries of an edge list, in whole chunks."""
    if (head := changes.get(cell)) is None:
        return b""
    count, chunks = ENTRY.unpack_from(head)
    kept = max(0, chunks - max(1, wanted // CHUNK_ENTRIES))
    cells = [list_chunk_key(cell, chunk) for chunk in range(kept, chunks)]
    bodies = changes.get_many(cells, keep=False)
    for chunk, body in zip(cells, bodies, strict=True):
        changes.replace(chunk, body, None)
    if needs_type_map(head):
        changes.put(edge_type_map_key(cell), None)
    entries = b"".join([body[SIZE:] for body in (*bodies, head)])
    changes.replace(cell, head, ENTRY.pack(count - len(entries) // SIZE, kept))
    if count == len(entries) // SIZE:
        clear_list(changes, cell)
    return entries


def _entries_without(body: bytes, ids: Collection[int]) -> bytes:
    """The entries of a head or chunk, except those with these ids."""
    kept = [at for at, id_ in enumerate(unpack_words(body)[3::2], 1) if id_ not in ids]
    if len(kept) == len(body) // SIZE - 1:
        return body[SIZE:]
    return b"".join([body[at * SIZE : (at + 1) * SIZE] for at in kept])


def _chunks_with_ids(changes: UncommittedChanges, cell: Cell, chunks: int, ids: Collection[int]) -> list[Cell]:
    """The chunks of an ordered list in which these ids would be."""

    def first_id(chunk: int) -> int:
        return entry_count(changes.get(list_chunk_key(cell, chunk)))

    found = {bisect_right(range(chunks), id_, key=first_id) - 1 for id_ in ids}
    return [list_chunk_key(cell, chunk) for chunk in found if chunk >= 0]


def remove_entries(changes: UncommittedChanges, cell: Cell, ids: Collection[int], ordered: bool) -> None:
    """Removes the entries with these ids, which the list must have. ordered: its ids ascend."""
    head = changes.get(cell)
    count, chunks = ENTRY.unpack_from(head)
    if count == len(ids):
        clear_list(changes, cell)
        return
    newest = _entries_without(head, ids)
    missing = len(ids) - (len(head) - SIZE - len(newest)) // SIZE
    if missing:
        few = ordered and len(ids) * chunks.bit_length() * 8 < chunks  # A round trip costs as much as 8 more chunks.
        candidates = _chunks_with_ids(changes, cell, chunks, ids) if few else _chunk_cells(cell, head)
        for chunk, body in zip(candidates, changes.get_many(candidates), strict=True):
            kept = body[:SIZE] + _entries_without(body, ids)
            if len(kept) < len(body):
                missing -= (len(body) - len(kept)) // SIZE
                changes.replace(chunk, body, kept)
    assert missing == 0, "the list has the entries"
    count -= len(ids)
    changes.replace(cell, head, ENTRY.pack(count, chunks) + newest)
    if chunks * CHUNK_ENTRIES > SPARSE * count:
        (entries,) = read_entries(changes, [cell])
        clear_list(changes, cell)
        append_entries(changes, cell, entries)
