"""The changes of nodes and edges in workers.engines.graph.access.Graph, on cells. The protocol documents its methods.

Invariant: every change of a record goes through `_update_record`, which keeps long values and all indexes in step.
Only the edges of ghosts, which are in no index, are removed without it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any

import numpy as np

from workers.engines.graph import ordering
from workers.engines.graph.access import Ids
from workers.engines.graph.model import (
    PART_BITS,
    PART_NODES,
    Direction,
    Edge,
    Entity,
    GraphError,
    Node,
    Statistics,
    Value,
)
from workers.engines.graph.storage import emptied, ghosts, layout, lists, postings, search, sources
from workers.engines.graph.storage.changes import UncommittedChanges
from workers.engines.graph.storage.layout import ALL_NODES, IN, NODE, OUT, Cell, cell_of
from workers.engines.graph.storage.lists import TYPE_BITS
from workers.engines.graph.storage.reading import GraphReader, entity_record_key, owning_node_and_edge_id
from workers.engines.graph.storage.schema import NameKind, RangeIndex, Scope, SearchIndex
from workers.engines.graph.storage.values import FILLED, LONG, Record, needs_separate_storage

PROPERTIES_MAX = 8192  # The limit for one entity, so that its record fits into a commit.
BATCH = 4096
EMPTY_BITMAP = bytes(PART_NODES // 8)

# What indexes hold of an entity: its document cells with their values, its lists of postings, and its sort keys with
# the numbers of their indexes.
_Followed = dict[Cell | tuple[int, bytes], bytes | None]


def postings_entry_for_entity(entity: Entity) -> tuple[int, int]:
    """The first word and the id of the entity's entries in lists of postings."""
    return (entity.source << TYPE_BITS | entity.type, entity.id) if isinstance(entity, Edge) else (0, int(entity))


class GraphWriter(GraphReader):
    def __init__(self, changes: UncommittedChanges, check_deadline: Callable[[], None]) -> None:
        super().__init__(changes, check_deadline)
        if self._counters.by_type is not None:  # Copy the dict, which is shared with the cache.
            self._counters.by_type = dict(self._counters.by_type)
        self._counters.ghosts, self._counters.unfilled = dict(self._counters.ghosts), dict(self._counters.unfilled)
        self.statistics = Statistics()
        self._deleted_edges: set[int] = set()  # Needed because an edge without properties has no record to delete.
        self._constrained: dict[Entity, None] = {}  # Changed entities to which constraints apply.
        self._grown_lists: set[Cell] = set()  # Edge lists whose type maps need an update.

    def _intern_name(self, kind: NameKind, name: str) -> int:
        """The number of a name, which is added to the schema if it is new."""
        schema = self.schema
        numbers = (
            schema.key_numbers if kind == "keys" else schema.label_numbers if kind == "labels" else schema.type_numbers
        )
        number = numbers.get(name)
        if number is None:
            number, self.schema = len(numbers), schema.with_name(kind, name)
        return number

    # ---- records ----

    def _update_record(self, entity: Entity, first: Any, changes: Mapping[str, Value], replace: bool) -> None:
        """Updates an entity's record and indexes. `first` is a node's labels or an edge's target; None deletes it."""
        cell = entity_record_key(entity)
        before: Record | None = self._changes.get(cell)
        stored = before[1] if before else {}
        kept = dict(stored)
        wanted: dict[int, Value] = dict.fromkeys(stored) if replace else {}
        for name, value in changes.items():
            if value is not None or name in self.schema.key_numbers:
                wanted[self._intern_name("keys", name)] = value
        followed = self._index_entries(entity, before)
        for key, value in wanted.items():
            self._set_property(entity, kept, key, value)
        if len(kept) > PROPERTIES_MAX:
            raise GraphError(f"ERR a node or relationship may have {PROPERTIES_MAX} properties")
        if first is not None:
            self.statistics.properties_removed += len(stored.keys() & wanted.keys())
        after = None if first is None or (type(entity) is Edge and not kept) else (first, kept)
        if before is not None or after is not None:
            self._changes.replace(cell, before, after)
        if not isinstance(entity, Edge):
            self._changes.node_parts.add(entity >> PART_BITS)
        if self.schema.indexes:
            self._update_indexes(entity, followed, self._index_entries(entity, after))
        if self.schema.constraints and first is not None:
            scopes = self._index_scopes(entity, (first, kept))
            if not self.schema.constrained_scopes.isdisjoint(scopes):
                self._constrained[entity] = None

    def _set_property(self, entity: Entity, properties: dict[int, Value], key: int, value: Value) -> None:
        long = value is not None and needs_separate_storage(value)
        if properties.get(key) is LONG:
            self._changes.put(layout.long_property_key(*owning_node_and_edge_id(entity), key), value if long else None)
        elif long:
            self._changes.replace(layout.long_property_key(*owning_node_and_edge_id(entity), key), None, value)
        if value is None:
            properties.pop(key, None)
        else:
            properties[key] = LONG if long else value
            self.statistics.properties_set += 1

    @staticmethod
    def _index_scopes(entity: Entity, record: Record) -> list[Scope]:
        if isinstance(entity, Edge):
            return [(True, entity.type)]
        return [(False, label) for label in (*record[0], ALL_NODES)]

    def _property_value(self, entity: Entity, record: Record, key: int) -> Value:
        value = record[1].get(key)
        return (
            self._changes.get(layout.long_property_key(*owning_node_and_edge_id(entity), key))
            if value is LONG
            else value
        )

    def _postings_list_key(self, entity: Entity, record: Record, index: RangeIndex) -> Cell | None:
        term = postings.index_term(self._property_value(entity, record, index.key))
        return term and postings.postings_key_for_term(
            index.number, postings.postings_level_for_id(postings_entry_for_entity(entity)[1]), term
        )

    def _build_search_document(self, entity: Entity, record: Record, index: SearchIndex | None) -> bytes | None:
        keys = [member.key for member in index.members] if index else []
        return search.encode_document(
            index, {key: self._property_value(entity, record, self.schema.key_numbers[key]) for key in keys}
        )

    def _range_index_key(self, entity: Entity, record: Record | None, index: RangeIndex) -> bytes | None:
        """Returns the entity's key in an ordered index, or None for an edge without the property. Nodes without it
        are indexed, since ORDER BY returns them."""
        value = self._property_value(entity, record, index.key) if record else None
        return None if value is None and type(entity) is Edge else ordering.range_index_key(value)

    def _index_entries(self, entity: Entity, record: Record | None) -> _Followed:
        found: _Followed = {}
        if record is None or not self.schema.indexes:
            return found
        owner = owning_node_and_edge_id(entity)[0]
        for scope in self._index_scopes(entity, record):
            for index in self.schema.range_indexes_by_scope.get(scope, ()):
                unfilled = self._counters.unfilled.get(index.number, FILLED)
                if not unfilled.lacks_posting(owner) and (cell := self._postings_list_key(entity, record, index)):
                    found[cell] = None
                has_order = index.ordered and not unfilled.lacks_order(owner)
                if has_order and (key := self._range_index_key(entity, record, index)):
                    found[index.number, key] = None
            for declared in self.schema.search_indexes_by_scope.get(scope, ()):
                if document := self._build_search_document(entity, record, declared):
                    found[layout.search_document_cell_key(*owning_node_and_edge_id(entity), declared.number)] = document
        return found

    def _update_indexes(self, entity: Entity, before: _Followed, after: _Followed) -> None:
        if before == after:
            return
        word, id_ = postings_entry_for_entity(entity)
        for held in before | after:
            if isinstance(held, tuple):
                if (held in before) != (held in after):
                    self._trees.buffer_edit(held[0], (held[1], id_, word), held in after)
            elif before.get(held) != after.get(held):
                self._outdated_search.add(layout.index_of_search_document(held))
                self._changes.replace(held, before.get(held), after.get(held))
            elif (held in before) != (held in after):
                self._postings.buffer_change(held, id_, word if held in after else None)

    def _set_label_bits(self, node: int, label: int, present: bool, count: int = 1) -> None:
        """Sets or clears the label's bits of `count` nodes from this one on, which lie in one part."""
        cell = layout.label_bitmap_key(node >> PART_BITS, label)
        former = self._changes.get(cell)
        bits = bytearray(former or EMPTY_BITMAP)
        for at in range(node % PART_NODES, node % PART_NODES + count):
            bits[at >> 3] = bits[at >> 3] | 1 << (at & 7) if present else bits[at >> 3] & ~(1 << (at & 7))
        self._changes.replace(cell, former, bytes(bits) if present or bits != EMPTY_BITMAP else None)

    # ---- what queries call ----

    def prepare_writes(self, entities: Iterable[Entity]) -> None:
        distinct = list(dict.fromkeys(entities))
        lists_of_nodes = [cell_of(side, one) for one in distinct if type(one) is not Edge for side in (OUT, IN)]
        self._changes.get_many([*map(entity_record_key, distinct), *lists_of_nodes])
        if self.schema.search_indexes_by_scope:
            self.full_records(distinct)

    def create_node(self, labels: Sequence[str], properties: Mapping[str, Value]) -> Node:
        return self.create_nodes(labels, [properties])

    def create_nodes(self, labels: Sequence[str], rows: Sequence[Mapping[str, Value]]) -> Node:
        """Creates a node with these labels for each row of properties, and returns the first. Ids are consecutive."""
        first, known_labels = self._counters.next_node, len(self.schema.labels)
        end = self._counters.next_node = first + len(rows)
        self._counters.nodes += len(rows)
        numbers = tuple([self._intern_name("labels", label) for label in dict.fromkeys(labels)])
        for node, properties in zip(map(Node, range(first, end)), rows, strict=True):
            if node % PART_NODES == 0:  # The part gets a stamp, even if this node is deleted before the commit.
                self._changes.replace(cell_of(layout.MARK, node), None, b"")
            for kind in (NODE, OUT, IN):
                self._changes.assume_absent(cell_of(kind, node))
            self._update_record(node, numbers, properties, replace=False)
        for start in (first, *range((first // PART_NODES + 1) * PART_NODES, end, PART_NODES)):
            for label in (ALL_NODES, *numbers):
                self._set_label_bits(start, label, True, min(end - start, PART_NODES - start % PART_NODES))
        for new_part in range(-(-first // PART_NODES), -(-end // PART_NODES)):
            self._list_emptied_parts(emptied.parts_to_review(self._counters.emptied, new_part))
        self.statistics.nodes_created += len(rows)
        self.statistics.labels_added += len(self.schema.labels) - known_labels
        return Node(first)

    def _adjust_edge_count(self, type_number: int, change: int) -> None:
        counters = self._counters
        if not counters.edges:  # Without edges, the counters that an older version has dropped can start again.
            counters.sourced, counters.by_type = 0, {}
        if counters.by_type is not None:
            counters.by_type[type_number] = counters.by_type.get(type_number, 0) + change
        counters.edges += change

    def _allocate_edge_ids(self, type_number: int, owners: Sequence[int]) -> int:
        """Gives consecutive ids to edges from these nodes, and returns the first."""
        counters, first = self._counters, self._counters.next_edge
        self._adjust_edge_count(type_number, len(owners))
        if counters.sourced is None:
            counters.sourced = first
        counters.next_edge += len(owners)
        self._sources.set_sources(enumerate(owners, first))
        self.statistics.relationships_created += len(owners)
        return first

    def _new_edge(self, type_number: int, source: int, target: int, properties: Mapping[str, Value]) -> Edge:
        """Allocates an edge and stores its properties, but leaves the lists of its ends to the caller."""
        edge = Edge(self._allocate_edge_ids(type_number, (source,)), type_number, source, target)
        self._changes.assume_absent(entity_record_key(edge))
        if properties or self.schema.constraints:
            self._update_record(edge, target, properties, replace=False)
        return edge

    def create_edge(self, source: Node, type_name: str, target: Node, properties: Mapping[str, Value]) -> Edge:
        if self._changes.get(cell_of(NODE, source)) is None or self._changes.get(cell_of(NODE, target)) is None:
            raise GraphError("ERR Failed to create relationship; endpoint was not found")
        edge = self._new_edge(self._intern_name("types", type_name), int(source), int(target), properties)
        for cell, other in ((cell_of(OUT, source), target), (cell_of(IN, target), source)):
            if lists.append_entries(self._changes, cell, lists.ENTRY.pack(other << TYPE_BITS | edge.type, edge.id)):
                self._grown_lists.add(cell)
        return edge

    def load_edges(self, type_name: str, ends: Ids, properties: Sequence[Mapping[str, Value]] | None) -> None:
        """Creates an edge for each row (source, target), and writes each node's lists only once."""
        self._check_endpoints_exist(np.unique(ends))
        number, first_id = self._intern_name("types", type_name), self._counters.next_edge
        if properties is None and not self.schema.constraints:
            for first in range(0, len(ends), BATCH):
                self._allocate_edge_ids(number, ends[first : first + BATCH, 0].tolist())
        else:
            for at, (source, target) in enumerate(ends.tolist()):
                if at % BATCH == 0:
                    self._check_deadline()
                self._new_edge(number, source, target, properties[at] if properties else {})
        for side, owners, others in ((OUT, ends[:, 0], ends[:, 1]), (IN, ends[:, 1], ends[:, 0])):
            order = np.argsort(owners, kind="stable")
            entries = np.column_stack([others[order] << TYPE_BITS | number, order + first_id]).astype("<i8").tobytes()
            nodes, starts = np.unique(owners[order], return_index=True)
            bounds = [*(starts * lists.SIZE).tolist(), len(entries)]
            for first in range(0, len(nodes), BATCH):
                self._check_deadline()
                cells = [cell_of(side, node) for node in nodes[first : first + BATCH].tolist()]
                heads = self._changes.get_many(cells, keep=False)
                for at, (cell, head) in enumerate(zip(cells, heads, strict=True), first):
                    if lists.append_with_known_head(self._changes, cell, head, entries[bounds[at] : bounds[at + 1]]):
                        self._grown_lists.add(cell)

    def _check_endpoints_exist(self, nodes: Ids) -> None:
        possible = nodes[(nodes >= 0) & (nodes < self.node_id_limit())]
        existing = self.node_ids_by_part(np.unique(possible >> PART_BITS).tolist(), None)
        missing = np.setdiff1d(nodes, np.concatenate([nodes[:0], *existing]), assume_unique=True)
        if len(missing):
            raise GraphError(f"ERR a relationship names node {missing[0]}, which does not exist")

    def set_properties(self, entity: Entity, changes: Mapping[str, Value], replace: bool) -> None:
        first = entity.target if isinstance(entity, Edge) else self._changes.get(cell_of(NODE, entity))[0]
        self._update_record(entity, first, changes, replace)

    def set_label(self, node: Node, label: str, present: bool) -> None:
        record = self._changes.get(cell_of(NODE, node))
        if record is None or (self.schema.label_numbers.get(label) in record[0]) == present:
            return
        number = self._intern_name("labels", label)
        self._set_label_bits(node, number, present)
        self._update_record(
            node, (*record[0], number) if present else tuple(n for n in record[0] if n != number), {}, False
        )
        self.statistics.labels_added += present
        self.statistics.labels_removed += not present

    def delete(self, entities: Collection[Entity], remember: bool = False) -> None:
        named = [one for one in dict.fromkeys(entities) if not isinstance(one, Edge)]
        nodes = [node for node, exists in zip(named, self.nodes_exist(named), strict=True) if exists]
        if not remember:
            self._make_ghosts(nodes)
        edges = {one.id: one for one in entities if isinstance(one, Edge) and not self._touches_ghost(*one[2:])}
        ordinary = [node for node in nodes if node not in self._counters.ghosts]
        for first in range(0, len(ordinary), BATCH):
            for direction in Direction:
                self._check_deadline()
                found = self.edges(ordinary[first : first + BATCH], direction, ())
                edges.update((edge.id, edge) for some in found for edge in some)
        doomed = [edge for edge in edges.values() if edge.id not in self._deleted_edges]
        if remember:
            self._deleted_records.update(zip([*nodes, *doomed], self.full_records([*nodes, *doomed]), strict=True))
        self._delete_edges(doomed, set(nodes))
        for first in range(0, len(nodes), BATCH):
            self._delete_nodes(nodes[first : first + BATCH])

    def _delete_edges(self, edges: list[Edge], doomed_nodes: set[Node]) -> None:
        """Deletes the edges. Skips the edge lists of `doomed_nodes`, which are deleted with those nodes."""
        removals: dict[Cell, list[int]] = {}
        for first in range(0, len(edges), BATCH):
            self._check_deadline()
            some = edges[first : first + BATCH]
            records = self._changes.get_many(list(map(entity_record_key, some)), keep=False)
            self.full_records([edge for edge, record in zip(some, records, strict=True) if record])
            self._sources.set_sources((edge.id, sources.NONE) for edge in some)
            for edge, record in zip(some, records, strict=True):
                self._adjust_edge_count(edge.type, -1)
                if record:
                    self._update_record(edge, None, {}, replace=True)
                if edge.source not in doomed_nodes:
                    removals.setdefault(cell_of(OUT, edge.source), []).append(edge.id)
                if edge.target not in doomed_nodes:
                    removals.setdefault(cell_of(IN, edge.target), []).append(edge.id)
        self._remove_list_entries(removals)
        self._deleted_edges.update(edge.id for edge in edges)
        self.statistics.relationships_deleted += len(edges)

    def _remove_list_entries(self, removals: Mapping[Cell, list[int]]) -> None:
        cells = sorted(removals)  # Sorted by part, so that a commit locks few vShards.
        for first in range(0, len(cells), BATCH):
            self._check_deadline()
            self._changes.get_many(cells[first : first + BATCH])
            for cell in cells[first : first + BATCH]:
                lists.remove_entries(self._changes, cell, set(removals[cell]), ordered=True)
                if lists.needs_type_map(
                    self._changes.get(cell)
                ):  # The list may have been rewritten without its type map.
                    self._grown_lists.add(cell)

    def _delete_nodes(self, nodes: list[Node]) -> None:
        self._check_deadline()
        self.prepare_writes(nodes)
        for node, (labels, _) in zip(nodes, self.full_records(nodes), strict=True):
            self._update_record(node, None, {}, replace=True)
            for label in (ALL_NODES, *labels):
                self._set_label_bits(node, label, False)
            if node not in self._counters.ghosts:
                lists.clear_list(self._changes, cell_of(OUT, node))
                lists.clear_list(self._changes, cell_of(IN, node))
        self._list_emptied_parts({node >> PART_BITS for node in nodes})
        self._counters.nodes -= len(nodes)
        self.statistics.nodes_deleted += len(nodes)

    def _list_emptied_parts(self, parts: Iterable[int]) -> None:
        """Lists those of the parts that have neither nodes nor unused ids."""
        used_up = [part for part in parts if part < self._counters.next_node >> PART_BITS]
        bitmaps = self._changes.get_many([layout.label_bitmap_key(part, ALL_NODES) for part in used_up])
        if empty := [part for part, bitmap in zip(used_up, bitmaps, strict=True) if bitmap is None]:
            self._counters.emptied = emptied.with_parts(self._counters.emptied, empty)

    # ---- ghosts ----

    def _make_ghosts(self, nodes: list[Node]) -> None:
        """Hides the edges of those nodes that have many, unless an index or a constraint covers one of the edges."""
        schema, counters = self.schema, self._counters
        covered = {*schema.range_indexes_by_scope, *schema.search_indexes_by_scope, *schema.constrained_scopes}
        for node, *degrees in zip(nodes, *(self.stored_degrees(nodes, way) for way in Direction), strict=True):
            if sum(degrees) < ghosts.EDGES_MIN or len(counters.ghosts) >= ghosts.GHOSTS_MAX:
                continue
            self._check_deadline()
            outgoing, incoming = (self._read_edge_lists([node], way, None, keep=False)[0] for way in Direction)
            by_type = ghosts.count_by_type(node, outgoing, incoming)
            if covered.isdisjoint((True, number) for number in by_type):
                counters.ghosts[int(node)] = sum(degrees)
                for number, count in by_type.items():
                    self._adjust_edge_count(number, -count)
                    self.statistics.relationships_deleted += count

    def has_ghosts(self) -> bool:
        return bool(self._counters.ghosts)

    def sweep_ghost(self) -> None:
        """Removes some edges of the oldest ghost, and the ghost with its last edge."""
        references = self._counters.ghosts
        ghost = next(iter(references))
        outgoing = self._changes.get(cell_of(OUT, ghost)) is not None
        entries = lists.pop_entries(self._changes, cell_of(OUT if outgoing else IN, ghost), ghosts.STEP_EDGES)
        edges = self._decode_edge_list(ghost, entries, outgoing, None)
        self._sources.set_sources((edge.id, sources.NONE) for edge in edges)
        self._delete_unindexed_records(edges)
        others = [edge.target if outgoing else edge.source for edge in edges]
        removals: dict[Cell, list[int]] = {}
        for edge, other, exists in zip(edges, others, self.nodes_exist(others), strict=True):
            if exists:  # Otherwise its list is gone, or is a ghost's and will be swept too.
                removals.setdefault(cell_of(IN if outgoing else OUT, other), []).append(edge.id)
        self._remove_list_entries(removals)
        references[ghost] -= len(edges)
        if not references[ghost]:
            del references[ghost]

    def _delete_unindexed_records(self, edges: list[Edge]) -> None:
        cells: list[Cell] = []
        for edge, record in zip(edges, self._read_records(edges), strict=True):
            if record:
                long = [key for key, value in record[1].items() if value is LONG]
                cells += entity_record_key(edge), *(layout.long_property_key(edge.source, edge.id, key) for key in long)
        for cell, former in zip(cells, self._changes.get_many(cells, keep=False), strict=True):
            self._changes.replace(cell, former, None)
