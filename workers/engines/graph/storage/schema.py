"""The schema of a graph: the names of its labels, types and keys, its indexes and its constraints.

Invariant: names are only appended, because clients keep the lists and compact replies give positions in them.
"""

from __future__ import annotations

import zlib
from functools import cached_property
from typing import Literal, NamedTuple

import msgspec
from msgspec.structs import replace

from workers.engines.graph.model import Constraint, EntityKind, GraphError, Index, IndexKind
from workers.engines.graph.storage.layout import ALL_NODES

NAMES_MAX = 1 << 16  # The limit on labels, on types and on keys. An edge list's entry has 16 bits for the type.
NAME_BYTES_MAX = 512
NAMES_BYTES_MAX = 1 << 20  # The limit on the total size of all labels, of all types, or of all keys.

NameKind = Literal["labels", "types", "keys"]


class RangeIndex(NamedTuple):
    number: int
    key: int
    ordered: bool


class SearchIndex(NamedTuple):
    """What one search index of the node covers: a vector index, or all full-text indexes of a label."""

    number: int
    members: tuple[Index, ...]


Scope = tuple[bool, int]  # What an index or constraint covers: (is for edges, number of the label or type).


class Schema(msgspec.Struct, frozen=True, dict=True):
    """The value of the schema cell."""

    labels: tuple[str, ...] = ()
    types: tuple[str, ...] = ()
    keys: tuple[str, ...] = ()
    indexes: tuple[Index, ...] = ()
    numbers: tuple[int, ...] = ()  # The number under which each index is stored.
    next_number: int = 0
    constraints: tuple[Constraint, ...] = ()

    @cached_property
    def names_version(self) -> int:
        """Tells a client whether its lists of names are current, also if the graph was replaced. Clients begin at 0."""
        names = self.labels, self.types, self.keys
        return zlib.crc32(msgspec.msgpack.encode(names)) + 1 if any(names) else 0

    @cached_property
    def label_numbers(self) -> dict[str, int]:
        return {name: number for number, name in enumerate(self.labels)}

    @cached_property
    def type_numbers(self) -> dict[str, int]:
        return {name: number for number, name in enumerate(self.types)}

    @cached_property
    def key_numbers(self) -> dict[str, int]:
        return {name: number for number, name in enumerate(self.keys)}

    def scope_of_label(self, entity: EntityKind, label: str | None) -> Scope:
        """Returns the Scope of a label or edge type, which must be in the schema."""
        if label is None:
            return False, ALL_NODES
        return (True, self.type_numbers[label]) if entity is EntityKind.EDGE else (False, self.label_numbers[label])

    @cached_property
    def range_indexes_by_scope(self) -> dict[Scope, list[RangeIndex]]:
        found: dict[Scope, list[RangeIndex]] = {}
        for index, number in zip(self.indexes, self.numbers, strict=True):
            if index.kind is IndexKind.RANGE:
                entry = RangeIndex(number, self.key_numbers[index.key], index.ordered)
                found.setdefault(self.scope_of_label(index.entity, index.label), []).append(entry)
        return found

    @cached_property
    def search_indexes(self) -> dict[int, SearchIndex]:
        """The full-text and vector indexes, by index number."""
        members: dict[int, list[Index]] = {}
        for index, number in zip(self.indexes, self.numbers, strict=True):
            if index.kind is not IndexKind.RANGE:
                members.setdefault(number, []).append(index)
        return {number: SearchIndex(number, tuple(some)) for number, some in members.items()}

    @cached_property
    def search_indexes_by_scope(self) -> dict[Scope, list[SearchIndex]]:
        found: dict[Scope, list[SearchIndex]] = {}
        for search in self.search_indexes.values():
            found.setdefault(self.scope_of_label(search.members[0].entity, search.members[0].label), []).append(search)
        return found

    @cached_property
    def constrained_scopes(self) -> frozenset[Scope]:
        return frozenset(self.scope_of_label(constraint.entity, constraint.label) for constraint in self.constraints)

    @cached_property
    def _index_positions(self) -> dict[tuple[IndexKind, EntityKind, str | None, str], int]:
        return {(index.kind, index.entity, index.label, index.key): at for at, index in enumerate(self.indexes)}

    def index_position(self, index: Index) -> int | None:
        """Returns the position in `indexes` of the index with the same kind, label and property, or None."""
        return self._index_positions.get((index.kind, index.entity, index.label, index.key))

    def index_number(self, index: Index) -> int:
        at = self.index_position(index)
        if at is None:
            raise GraphError(f"ERR Unable to find an index on :{index.label}({index.key}): no such index")
        return self.numbers[at]

    def text_index(self, entity: EntityKind, label: str | None) -> SearchIndex | None:
        for search in self.search_indexes.values():
            first = search.members[0]
            if (first.kind, first.entity, first.label) == (IndexKind.FULLTEXT, entity, label):
                return search
        return None

    def with_name(self, kind: NameKind, name: str) -> Schema:
        names: tuple[str, ...] = (*getattr(self, kind), name)
        if len(name.encode()) > NAME_BYTES_MAX:
            raise GraphError(f"ERR the name of a label, type or property key may have {NAME_BYTES_MAX} bytes")
        if len(names) > NAMES_MAX or sum(map(len, names)) > NAMES_BYTES_MAX:
            raise GraphError(f"ERR the graph has too many {kind}: the limit is {NAMES_MAX}, with 1 MiB of names")
        return replace(self, **{kind: names})

    def with_index(self, index: Index) -> Schema:
        shared = self.text_index(index.entity, index.label) if index.kind is IndexKind.FULLTEXT else None
        numbers = (*self.numbers, shared.number if shared else self.next_number)
        return replace(self, indexes=(*self.indexes, index), numbers=numbers, next_number=self.next_number + 1)

    def with_index_at(self, at: int, index: Index) -> Schema:
        return replace(self, indexes=(*self.indexes[:at], index, *self.indexes[at + 1 :]))

    def without_index_at(self, at: int) -> Schema:
        indexes, numbers = self.indexes[:at] + self.indexes[at + 1 :], self.numbers[:at] + self.numbers[at + 1 :]
        return replace(self, indexes=indexes, numbers=numbers)
