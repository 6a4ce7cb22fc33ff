"""The reading half of workers.engines.graph.access.Graph, on cells. The protocol documents its methods."""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable, Iterator, Sequence
from functools import partial

import numpy as np
from msgspec.structs import replace

from workers.engines.graph.access import Ids
from workers.engines.graph.model import (
    PART_BITS,
    PART_NODES,
    Constraint,
    Direction,
    Edge,
    Entity,
    EntityKind,
    GraphError,
    Index,
    Node,
    Value,
)
from workers.engines.graph.ordering import KeyRange
from workers.engines.graph.storage import emptied, ghosts, layout, lists, postings, search, sources, trees
from workers.engines.graph.storage.changes import UncommittedChanges
from workers.engines.graph.storage.layout import ALL_NODES, EDGE, IN, NODE, OUT, Cell, cell_of, edge_cell
from workers.engines.graph.storage.lists import TYPE_BITS, TYPE_MASK
from workers.engines.graph.storage.schema import Schema
from workers.engines.graph.storage.values import FILLED, LONG, Counters, Record

SLICE_BYTES = 1 << 18  # The deadline is checked after each such slice of a long list.
LONG_LIST_BYTES = 2048  # numpy filters a longer list faster than Python does.

_NO_SCHEMA = Schema()
_new = tuple.__new__  # Makes an Edge in half the time that its constructor takes.


def entity_record_key(entity: Entity) -> Cell:
    return edge_cell(EDGE, entity[2], entity[0]) if type(entity) is Edge else cell_of(NODE, entity)


def owning_node_and_edge_id(entity: Entity) -> tuple[int, int]:
    """The node in whose part the entity's cells lie, and the edge's id or -1."""
    return (entity.source, entity.id) if isinstance(entity, Edge) else (entity, -1)


class GraphReader:
    """The read operations of one query on a stored graph."""

    def __init__(self, changes: UncommittedChanges, check_deadline: Callable[[], None]) -> None:
        self._changes, self._check_deadline = changes, check_deadline
        schema, counters = changes.get_many([layout.SCHEMA_CELL, layout.COUNTERS_CELL])
        self.schema: Schema = schema or _NO_SCHEMA
        self._counters: Counters = replace(counters) if counters else Counters()
        self._postings = postings.PendingPostings(changes)
        self._trees, self._sources = trees.PendingTreeEdits(changes), sources.EdgeSources(changes)
        self._deleted_records: dict[Entity, Record] = {}
        self._outdated_search = set[int]()  # The search indexes whose documents this query has changed.

    # ---- names ----

    def label_names(self) -> Sequence[str]:
        return self.schema.labels

    def type_names(self) -> Sequence[str]:
        return self.schema.types

    def key_names(self) -> Sequence[str]:
        return self.schema.keys

    def indexes(self) -> Sequence[Index]:
        if not (unfilled := self._counters.unfilled):
            return self.schema.indexes
        return tuple(
            replace(index, ordered=False) if number in unfilled else index
            for index, number in zip(self.schema.indexes, self.schema.numbers, strict=True)
            if unfilled.get(number, FILLED).postings == FILLED.postings
        )

    def declared_indexes(self) -> Sequence[Index]:
        return self.schema.indexes

    def constraints(self) -> Sequence[Constraint]:
        return self.schema.constraints

    def node_id_limit(self) -> int:
        return self._counters.next_node

    def edge_id_limit(self) -> int:
        return self._counters.next_edge

    def parts_with_nodes(self) -> Sequence[int]:
        return emptied.other_parts(self._counters.emptied, -(-self.node_id_limit() // PART_NODES))

    # ---- nodes and properties ----

    def count_nodes(self, label: str | None) -> int:
        if label is None or label not in self.schema.label_numbers:
            return self._counters.nodes if label is None else 0
        cells = [layout.label_bitmap_key(part, self.schema.label_numbers[label]) for part in self.parts_with_nodes()]
        return sum(int.from_bytes(bitmap).bit_count() for bitmap in self._changes.get_many(cells) if bitmap)

    def node_ids_by_part(self, parts: Sequence[int], label: str | None) -> list[Ids]:
        number = ALL_NODES if label is None else self.schema.label_numbers.get(label)
        if number is None:
            return [np.empty(0, np.int64) for _ in parts]
        bitmaps = self._changes.get_many([layout.label_bitmap_key(part, number) for part in parts])
        bits = (np.unpackbits(np.frombuffer(bitmap or b"", np.uint8), bitorder="little") for bitmap in bitmaps)
        return [np.flatnonzero(some) + (part << PART_BITS) for part, some in zip(parts, bits, strict=True)]

    def nodes_exist(self, nodes: Sequence[int]) -> list[bool]:
        return [record is not None for record in self._changes.get_many([cell_of(NODE, node) for node in nodes])]

    def labels(self, nodes: Sequence[int]) -> list[Sequence[str]]:
        records = self._changes.get_many([cell_of(NODE, node) for node in nodes])
        numbers = [record[0] if record else () for record in records]
        names = {some: tuple(self.schema.labels[number] for number in some) for some in set(numbers)}
        return [names[some] for some in numbers]

    def property_values(self, entities: Sequence[Entity], key: str) -> list[Value]:
        number = self.schema.key_numbers.get(key)
        if number is None:
            return [None] * len(entities)
        found = [record and record[1].get(number) for record in self._read_records(entities)]
        if long := [at for at, value in enumerate(found) if value is LONG]:
            cells = [layout.long_property_key(*owning_node_and_edge_id(entities[at]), number) for at in long]
            for at, value in zip(long, self._changes.get_many(cells), strict=True):
                found[at] = value
        return found

    def properties(self, entities: Sequence[Entity]) -> list[dict[str, Value]]:
        keys = self.schema.keys
        return [{keys[key]: value for key, value in found.items()} for _, found in self.full_records(entities)]

    def full_records(self, entities: Sequence[Entity]) -> list[Record]:
        """Returns the entities' records including their long values. An entity without a record gets an empty one."""
        found: list[Record] = [record or ((), {}) for record in self._read_records(entities)]
        long = [(at, key) for at, (_, some) in enumerate(found) for key, value in some.items() if value is LONG]
        if long:
            for at in {at for at, _ in long}:
                found[at] = found[at][0], dict(found[at][1])
            cells = [layout.long_property_key(*owning_node_and_edge_id(entities[at]), key) for at, key in long]
            for (at, key), value in zip(long, self._changes.get_many(cells), strict=True):
                found[at][1][key] = value
        return found

    def records_for_reply(self, entities: Sequence[Entity]) -> list[Record]:
        """Returns the entities' records for a reply. Entities that the query has deleted keep their last contents."""
        return list(map(self._deleted_records.get, entities, self.full_records(entities)))

    def _read_records(self, entities: Sequence[Entity]) -> list[Record | None]:
        cells = [edge_cell(EDGE, one[2], one[0]) if type(one) is Edge else cell_of(NODE, one) for one in entities]
        return self._changes.get_many(cells)

    def cached_for_part[T](self, part: int, name: Hashable, build: Callable[[], tuple[T, int]]) -> T:
        return self._changes.cached_for_part(part, name, build)

    def _scan_entities(self, entity: EntityKind, label: str | None) -> Iterator[Sequence[Entity]]:
        """All nodes with a label, or edges of a type, in batches."""
        for part in self.parts_with_nodes():
            self._check_deadline()
            nodes = self.node_ids_by_part([part], label if entity is EntityKind.NODE else None)[0].tolist()
            if entity is EntityKind.NODE:
                yield list(map(Node, nodes))
                continue
            edges = [edge for some in self.edges(nodes, Direction.OUT, [label or ""]) for edge in some]
            for start in range(0, len(edges), PART_NODES):
                self._check_deadline()
                yield edges[start : start + PART_NODES]

    # ---- edges ----

    def _edge_type_filter(self, types: Collection[str]) -> set[int] | None:
        """The numbers of the types; None if all types of the graph are wanted."""
        numbers = self.schema.type_numbers
        wanted = {numbers[name] for name in types if name in numbers}
        return wanted if types and len(wanted) < len(numbers) else None

    def _read_edge_lists(
        self, nodes: Sequence[int], direction: Direction, types: set[int] | None, keep: bool = True
    ) -> list[bytes]:
        side = OUT if direction is Direction.OUT else IN
        found = lists.read_entries(self._changes, [cell_of(side, node) for node in nodes], keep, types)
        return ghosts.visible_entries(self._counters.ghosts, nodes, found)

    def _touches_ghost(self, source: int, target: int) -> bool:
        return source in self._counters.ghosts or target in self._counters.ghosts

    def degrees(self, nodes: Sequence[int], direction: Direction) -> list[int]:
        if not self._counters.ghosts:
            return self.stored_degrees(nodes, direction)
        distinct = list(dict.fromkeys(nodes))
        sizes = dict(zip(distinct, map(len, self._read_edge_lists(distinct, direction, None)), strict=True))
        return [sizes[node] // lists.SIZE for node in nodes]

    def stored_degrees(self, nodes: Sequence[int], direction: Direction) -> list[int]:
        side = OUT if direction is Direction.OUT else IN
        return list(map(lists.entry_count, self._changes.get_many([cell_of(side, node) for node in nodes])))

    def edge_pages(self, node: int, direction: Direction, types: Collection[str]) -> Iterator[list[Edge]]:
        wanted, outgoing = self._edge_type_filter(types), direction is Direction.OUT
        for entries in lists.read_pages(self._changes, cell_of(OUT if outgoing else IN, node), wanted):
            self._check_deadline()
            (visible,) = ghosts.visible_entries(self._counters.ghosts, [node], [entries])
            yield _decode_edges(int(node), visible, outgoing, wanted)

    def edges(self, nodes: Sequence[int], direction: Direction, types: Collection[str]) -> list[list[Edge]]:
        wanted, outgoing = self._edge_type_filter(types), direction is Direction.OUT
        pairs = zip(nodes, self._read_edge_lists(nodes, direction, wanted), strict=True)
        return [
            self._decode_edge_list(int(node), entries, outgoing, wanted) if entries else [] for node, entries in pairs
        ]

    def _decode_edge_list(self, node: int, entries: bytes, outgoing: bool, types: set[int] | None) -> list[Edge]:
        found = _decode_edges(node, entries[:SLICE_BYTES], outgoing, types)
        for start in range(SLICE_BYTES, len(entries), SLICE_BYTES):
            self._check_deadline()
            found += _decode_edges(node, entries[start : start + SLICE_BYTES], outgoing, types)
        return found

    def neighbours(self, nodes: Sequence[int], direction: Direction, types: Collection[str]) -> list[Sequence[int]]:
        wanted = self._edge_type_filter(types)
        words = [memoryview(entries).cast("q")[::2] for entries in self._read_edge_lists(nodes, direction, wanted)]
        if wanted is None:
            return [[word >> TYPE_BITS for word in some] for some in words]
        return [[word >> TYPE_BITS for word in some if word & TYPE_MASK in wanted] for some in words]

    def edges_between(self, pairs: Sequence[tuple[int, int]], types: Collection[str]) -> list[list[Edge]]:
        wanted = self._edge_type_filter(types)
        outs, ins = [cell_of(OUT, source) for source, _ in pairs], [cell_of(IN, target) for _, target in pairs]
        lengths = list(map(lists.entry_count, self._changes.get_many(outs + ins)))
        outgoing = [lengths[at] <= lengths[len(pairs) + at] for at in range(len(pairs))]
        cells = [outs[at] if out else ins[at] for at, out in enumerate(outgoing)]
        shorter = lists.read_entries(self._changes, cells, types=wanted)
        found = []
        for (source, target), out, entries in zip(pairs, outgoing, shorter, strict=True):
            node, other = (source, target) if out else (target, source)
            matching = _entries_leading_to(entries, other)
            visible = matching and not self._touches_ghost(source, target)
            found.append(self._decode_edge_list(int(node), matching, out, wanted) if visible else [])
        return found

    def _outgoing_entries(self, nodes: Ids) -> tuple[Ids, Ids, Ids]:
        """The sources, first words and ids of all edges that leave these nodes. Bypasses the cache."""
        found = self._read_edge_lists(nodes.tolist(), Direction.OUT, None, keep=False)
        words = np.frombuffer(b"".join(found), "<i8")
        return (
            np.repeat(nodes, np.fromiter(map(len, found), np.int64, len(found)) // lists.SIZE),
            words[::2],
            words[1::2],
        )

    def _all_outgoing_entries(self) -> Iterator[tuple[Ids, Ids, Ids]]:
        for part in self.parts_with_nodes():
            self._check_deadline()
            yield self._outgoing_entries(self.node_ids_by_part([part], None)[0])

    def count_edges(self, type_name: str | None) -> int:
        counters = self._counters
        if type_name is None or type_name not in self.schema.type_numbers:
            return counters.edges if type_name is None else 0
        number = self.schema.type_numbers[type_name]
        if counters.by_type is not None:
            return counters.by_type.get(number, 0)
        return sum(int((words & TYPE_MASK == number).sum()) for _, words, _ in self._all_outgoing_entries())

    def edges_by_id(self, ids: Sequence[int]) -> list[Edge | None]:
        sourced = self._counters.next_edge if self._counters.sourced is None else self._counters.sourced
        recorded, older = [id_ for id_ in ids if id_ >= sourced], [id_ for id_ in ids if id_ < sourced]
        owners = {
            id_: node
            for id_, node in zip(recorded, self._sources.find_source_nodes(recorded), strict=True)
            if node != sources.NONE
        }
        for nodes, _, held in self._all_outgoing_entries() if older else ():
            kept = np.isin(held, older)
            owners.update(zip(held[kept].tolist(), nodes[kept].tolist(), strict=True))
        self._changes.get_many([cell_of(OUT, node) for node in owners.values()])
        words = {id_: lists.find_entry(self._changes, cell_of(OUT, node), id_) for id_, node in owners.items()}
        edges = [
            None if (word := words.get(id_)) is None else Edge(id_, word & TYPE_MASK, owners[id_], word >> TYPE_BITS)
            for id_ in ids
        ]
        return [None if edge is None or self._touches_ghost(edge.source, edge.target) else edge for edge in edges]

    def edge_arrays(self, nodes: Ids, types: Collection[str]) -> tuple[Ids, Ids]:
        owners, words, _ = self._outgoing_entries(nodes)
        if (wanted := self._edge_type_filter(types)) is not None:
            kept = np.isin(words & TYPE_MASK, list(wanted))
            owners, words = owners[kept], words[kept]
        return owners, words >> TYPE_BITS

    # ---- indexes ----

    def lookup(self, index: Index, values: Sequence[Value]) -> list[list[Entity]]:
        terms = list(map(postings.index_term, values))
        cells, levels = self._postings_list_keys(index, terms)
        bodies = iter(lists.read_entries(self._changes, cells))
        found = [lists.unpack_words(b"".join([next(bodies) for _ in range(levels)])) if term else [] for term in terms]
        if index.entity is EntityKind.NODE:
            return [list(map(Node, words[1::2])) for words in found]
        return self._edges_from_postings([list(zip(words[::2], words[1::2], strict=True)) for words in found])

    def _edges_from_postings(self, entries: list[list[tuple[int, int]]]) -> list[list[Entity]]:
        """Converts index entries, given as (source and type, edge id), to Edge objects."""
        cells = [edge_cell(EDGE, word >> TYPE_BITS, id_) for some in entries for word, id_ in some]
        targets = (record[0] for record in self._changes.get_many(cells))
        return [
            [Edge(id_, word & TYPE_MASK, word >> TYPE_BITS, next(targets)) for word, id_ in some] for some in entries
        ]

    def count_index_matches(self, index: Index, values: Sequence[Value]) -> list[int]:
        terms = list(map(postings.index_term, values))
        cells, levels = self._postings_list_keys(index, terms)
        lengths = map(lists.entry_count, self._changes.get_many(cells))
        return [sum(next(lengths) for _ in range(levels)) if term else 0 for term in terms]

    def scan_index_range(self, index: Index, span: KeyRange, descending: bool) -> Iterator[Entity]:
        for entries in self._trees.flushed_tree(self.schema.index_number(index)).scan_range(span, descending):
            if index.entity is EntityKind.NODE:
                yield from [Node(id_) for _, id_, _ in entries]
            else:
                yield from self._edges_from_postings([[(word, id_) for _, id_, word in entries]])[0]

    def estimate_range_size(self, index: Index, span: KeyRange) -> int:
        return self._trees.flushed_tree(self.schema.index_number(index)).estimate_count(span)

    def _postings_list_keys(self, index: Index, terms: Sequence[bytes | None]) -> tuple[list[Cell], int]:
        """Flushes and returns the cells of the terms' posting lists, and the number of lists per term. Skips None."""
        number = self.schema.index_number(index)
        limit = self._counters.next_edge if index.entity is EntityKind.EDGE else self._counters.next_node
        levels = postings.postings_level_for_id(limit - 1) + 1
        cells = [
            postings.postings_key_for_term(number, level, term) for term in terms if term for level in range(levels)
        ]
        self._postings.flush(cells)
        return cells, levels

    def search_text(self, entity: EntityKind, label: str, text: str) -> list[tuple[Entity, float]]:
        index, view = self.schema.text_index(entity, label), self._changes.view
        if index is None:
            raise GraphError(f"ERR there is no full-text index on '{label}'")
        return self._resolve_search_hits(
            index.members[0], partial(search.find_text, view.store, view.keys, self.schema, index, text)
        )

    def search_vector(self, index: Index, count: int, vector: bytes) -> list[tuple[Entity, float]]:
        view, declared = self._changes.view, self.schema.search_indexes[self.schema.index_number(index)]
        count = min(count, max(1, self._counters.nodes, self._counters.edges))
        find = partial(search.find_nearest, view.store, view.keys, self.schema, declared, count, vector)
        return self._resolve_search_hits(index, find)

    def _resolve_search_hits(self, index: Index, find: Callable[[], list[search.Hit]]) -> list[tuple[Entity, float]]:
        """Runs a search and returns its entities. Search sees the newest version, so hits absent from ours are
        dropped."""
        if self.schema.index_number(index) in self._outdated_search:
            raise GraphError("ERR a query cannot search an index that it has changed: search in another query")
        hits = self._changes.view.search_committed(find, self._check_deadline)
        of_edges, label = self.schema.scope_of_label(index.entity, index.label)
        cells = [edge_cell(EDGE, node, edge) if of_edges else cell_of(NODE, node) for (node, edge), _ in hits]
        found: list[tuple[Entity, float]] = []
        for ((node, edge), score), record in zip(hits, self._changes.get_many(cells), strict=True):
            if record is not None and (of_edges or label in record[0]):
                found.append((Edge(edge, label, node, record[0]) if of_edges else Node(node), score))
        return found


def _decode_edges(node: int, entries: bytes, outgoing: bool, types: set[int] | None) -> list[Edge]:
    pairs: Iterator[tuple[int, int]] = lists.ENTRY.iter_unpack(entries)
    if types is not None:
        pairs = (pair for pair in pairs if pair[0] & TYPE_MASK in types)
    if outgoing:
        return [_new(Edge, (id_, word & TYPE_MASK, node, word >> TYPE_BITS)) for word, id_ in pairs]
    return [_new(Edge, (id_, word & TYPE_MASK, word >> TYPE_BITS, node)) for word, id_ in pairs]


def _entries_leading_to(entries: bytes, node: int) -> bytes:
    """The entries whose other end is this node."""
    if len(entries) > LONG_LIST_BYTES:
        rows = np.frombuffer(entries, "<i8").reshape(-1, 2)
        return bytes(rows[rows[:, 0] >> TYPE_BITS == node].tobytes())
    return b"".join(
        [lists.ENTRY.pack(*pair) for pair in lists.ENTRY.iter_unpack(entries) if pair[0] >> TYPE_BITS == node]
    )
