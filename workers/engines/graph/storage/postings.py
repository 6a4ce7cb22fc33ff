"""Range indexes: for each value, lists of the entities that have it.

An entity's id decides its level. The lists of level 0 lie at home, those of level 1 in 16 parts and those of level 2
in 256, by the value's hash. So a small graph stays in one vShard, and no entry moves when it grows.
"""

from __future__ import annotations

import hashlib
import zlib
from collections.abc import Iterable

from workers.engines.graph.model import PART_NODES, Value
from workers.engines.graph.storage import layout, lists
from workers.engines.graph.storage.changes import UncommittedChanges
from workers.engines.graph.storage.layout import Cell
from workers.engines.graph.storage.values import encode_value

LEVEL_PARTS = (1, 16, layout.SPREAD)
LEVEL_1_IDS = 1 << 20
TERM_BYTES_MAX = 40  # A longer value is indexed by its hash.
HASHED = b"\xc1"  # No MessagePack value begins with this.
PENDING_MAX = 16_384


def postings_level_for_id(id_: int) -> int:
    return 0 if id_ < PART_NODES else 1 if id_ < LEVEL_1_IDS else 2


def _canonical_value(value: Value) -> Value:
    """Normalizes a value, so that values equal in Cypher are encoded alike. Raises ValueError for NaN."""
    if type(value) is list:
        return [_canonical_value(item) for item in value]
    if type(value) is float and value != value:
        raise ValueError("NaN")
    return int(value) if type(value) is float and value.is_integer() and -(2**63) <= value < 2**63 else value


def index_term(value: Value) -> bytes | None:
    """The bytes under which a value is indexed. None if no value equals it."""
    if value is None:
        return None
    try:
        raw = encode_value(_canonical_value(value))
    except ValueError:
        return None
    return raw if len(raw) <= TERM_BYTES_MAX else HASHED + hashlib.blake2b(raw, digest_size=16).digest()


def postings_key_for_term(index: int, level: int, term: bytes) -> Cell:
    return layout.postings_list_key(zlib.crc32(term) % LEVEL_PARTS[level], index, level, term)


class PendingPostings:
    """Changes to lists of postings. They are collected so that the lists are fetched together, and rewritten once."""

    def __init__(self, changes: UncommittedChanges) -> None:
        self._changes = changes
        # For each list and entity id, the first word of the entry to add, or None to remove the entry.
        self._lists: dict[Cell, dict[int, int | None]] = {}

    def buffer_change(self, cell: Cell, id_: int, word: int | None) -> None:
        entries = self._lists.setdefault(cell, {})
        if id_ in entries:
            del entries[id_]  # An addition and a removal cancel out.
        else:
            entries[id_] = word
        if len(self._lists) > PENDING_MAX:
            self.flush()

    def flush(self, cells: Iterable[Cell] | None = None) -> None:
        """Writes the changes of these lists, or of all."""
        if not self._lists:
            return
        due = [*self._lists] if cells is None else [cell for cell in dict.fromkeys(cells) if cell in self._lists]
        self._changes.get_many(due)
        for cell in due:
            entries = self._lists.pop(cell)
            if gone := {id_ for id_, word in entries.items() if word is None}:
                lists.remove_entries(self._changes, cell, gone, ordered=False)
            if added := [lists.ENTRY.pack(word, id_) for id_, word in entries.items() if word is not None]:
                lists.append_entries(self._changes, cell, b"".join(added))
