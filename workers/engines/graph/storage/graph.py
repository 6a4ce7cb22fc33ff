"""A stored graph as one query sees it: reading and writing, and the declaration of indexes and constraints.

StoredGraph implements workers.engines.graph.access.Graph. Invariant: after `finish_query`, the cells are consistent and
satisfy all constraints. They need not before, so nothing is visible earlier.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

import numpy as np
from msgspec.structs import replace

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
    IndexKind,
    Node,
)
from workers.engines.graph.storage import layout, lists, postings, search
from workers.engines.graph.storage.changes import UncommittedChanges
from workers.engines.graph.storage.reading import GraphReader, owning_node_and_edge_id
from workers.engines.graph.storage.schema import RangeIndex, SearchIndex
from workers.engines.graph.storage.values import FILLED, Counters, Unfilled, decode_cells
from workers.engines.graph.storage.view import GraphSnapshot
from workers.engines.graph.storage.writing import BATCH, GraphWriter, postings_entry_for_entity

DECLARATIONS_MAX = 4096  # The maximum number of indexes, and of constraints, in one graph.
FILL_STEP = 2048  # One step of filling a range index reads about this many nodes and edges.

_SIZE_NAMES = {
    **dict.fromkeys((layout.LABEL, layout.MARK, layout.SCHEMA, layout.COUNTERS), "label_matrices"),
    **dict.fromkeys((layout.OUT, layout.IN, layout.TYPE_MAP, layout.SOURCES), "relation_matrices"),
    layout.NODE: "amortized_node_block",
    layout.EDGE: "amortized_edge_block",
    **dict.fromkeys((layout.POSTINGS, layout.PAGE, layout.DOCUMENT), "indices"),
}


def _index_for_constraint(constraint: Constraint, key: str) -> Index:
    return Index(IndexKind.RANGE, constraint.entity, constraint.label, key)


class StoredGraph(GraphWriter):
    def __init__(self, changes: UncommittedChanges, check_deadline: Callable[[], None]) -> None:
        super().__init__(changes, check_deadline)
        self._first_schema = self.schema
        self.changed_search = False  # The query has changed which search indexes the node must have.
        self.requested_indexes: list[Index] = []  # A later job creates the missing ones, even if this query times out.

    def finish_query(self) -> None:
        """Completes the changes of a query that has written. Raises GraphError if they violate a constraint."""
        self._postings.flush()
        self._trees.flush()
        self._sources.flush()
        for cell in self._grown_lists:
            lists.update_type_map(self._changes, cell)
        touched = list(self._constrained)
        for first in range(0, len(touched), BATCH):
            self._check_deadline()
            for constraint in self.schema.constraints:
                self._check_constraint(
                    constraint, self._entities_under_constraint(constraint, touched[first : first + BATCH])
                )
        if self.schema is not self._first_schema:
            self._changes.put(layout.SCHEMA_CELL, self.schema)
        if self._counters != (self._changes.get(layout.COUNTERS_CELL) or Counters()):
            self._changes.put(layout.COUNTERS_CELL, self._counters)
        if self.changed_search:
            search.create_missing_indexes(self._changes.view.store, self._changes.view.keys, self.schema)

    def _register_schema_names(self, entity: EntityKind, label: str | None, keys: Sequence[str]) -> None:
        if label is not None:
            self._intern_name("labels" if entity is EntityKind.NODE else "types", label)
        for key in keys:
            self._intern_name("keys", key)

    # ---- the whole graph ----

    def copy_from(self, source: GraphSnapshot) -> None:
        """Copies `source` into this empty graph. Search documents are rebuilt, since their cells do not hold them."""
        for cells in source.scan(self._check_deadline):
            names = [cell for cell in cells if cell[:1] not in (layout.DOCUMENT, layout.SCHEMA, layout.COUNTERS)]
            for cell, value in zip(names, decode_cells(names, [cells[cell] for cell in names]), strict=True):
                self._changes.replace(cell, None, value)
        original = GraphReader(UncommittedChanges(source), self._check_deadline)
        self.schema, self._counters = original.schema, original._counters
        for number, index in self.schema.search_indexes.items():
            self._rewrite_search_documents(index.members[0], number, None)

    def stored_bytes(self) -> dict[str, int]:
        """The sizes of all cells and documents, by FalkorDB's names for what they hold."""
        view, sizes = self._changes.view, dict.fromkeys(_SIZE_NAMES.values(), 0)
        for cells in view.scan(self._check_deadline):
            for cell, raw in cells.items():
                sizes[_SIZE_NAMES[layout.cell_kind(cell)]] += len(cell) + len(raw)
            documents = [view.keys.document_key(cell) for cell in cells if cell[:1] == layout.DOCUMENT]
            if documents:
                sizes["indices"] += sum(
                    filter(None, view.store.execute([(b"MEMORY", b"USAGE", key) for key in documents]))
                )
        return sizes

    # ---- indexes ----

    def request_index(self, index: Index) -> None:
        if index not in self.requested_indexes:
            self.requested_indexes.append(index)

    def create_index(self, index: Index, in_steps: bool = False) -> None:
        at = self.schema.index_position(index)
        if at is not None and index.automatic and self.schema.numbers[at] in self._counters.unfilled:
            self._complete_index(self.schema.numbers[at])  # MERGE cannot wait for the remaining steps.
            return
        if at is not None and (index.automatic or not self.schema.indexes[at].automatic):
            raise GraphError(f"ERR Attribute '{index.key}' is already indexed")
        if len(self.schema.indexes) >= DECLARATIONS_MAX:
            raise GraphError(f"ERR a graph may have {DECLARATIONS_MAX} indexes")
        before = self.schema.text_index(index.entity, index.label) if index.kind is IndexKind.FULLTEXT else None
        search.check_options(index, before.members if before else ())
        self.statistics.indices_created += not index.automatic
        may_order = index.kind is IndexKind.RANGE
        index = replace(index, ordered=may_order and not index.automatic)  # MERGE needs only equality.
        self._register_schema_names(index.entity, index.label, [index.key])
        self.schema = self.schema.with_index(index) if at is None else self.schema.with_index_at(at, index)
        if index.kind is not IndexKind.RANGE:
            self._rewrite_search_documents(index, self.schema.index_number(index), before)
        elif (at is None or index.ordered) and self.node_id_limit():
            number, unfilled, all_ids = (
                self.schema.index_number(index),
                self._counters.unfilled,
                (0, self.node_id_limit()),
            )
            unfilled[number] = Unfilled(
                postings=all_ids if at is None else unfilled.get(number, FILLED).postings,
                order=all_ids if index.ordered else FILLED.order,
            )
            self._fill_step(number)
            if not in_steps:
                self._complete_index(number)

    def _range_index(self, index: Index, number: int) -> RangeIndex:
        return RangeIndex(number, self.schema.key_numbers[index.key], index.ordered)

    def has_unfilled_indexes(self) -> bool:
        return bool(self._counters.unfilled)

    def run_deferred_step(self) -> None:
        """Does a part of the work that earlier writes have left, if any. Indexes go first, since clients wait."""
        if self.has_unfilled_indexes():
            self._fill_step(min(self._counters.unfilled))
        elif self.has_ghosts():
            self.sweep_ghost()

    def _complete_index(self, number: int) -> None:
        while number in self._counters.unfilled:
            self._fill_step(number)

    def _fill_step(self, number: int) -> None:
        index, unfilled = self.schema.indexes[self.schema.numbers.index(number)], self._counters.unfilled.pop(number)
        declared = self._range_index(index, number)
        entities, end = self._entities_of_step(index, unfilled.span())
        for first in range(0, len(entities), BATCH):
            self._check_deadline()
            some = entities[first : first + BATCH]
            for entity, record in zip(some, self._read_records(some), strict=True):
                (word, id_), owner = postings_entry_for_entity(entity), owning_node_and_edge_id(entity)[0]
                if (
                    record
                    and unfilled.lacks_posting(owner)
                    and (cell := self._postings_list_key(entity, record, declared))
                ):
                    self._postings.buffer_change(cell, id_, word)
                if unfilled.lacks_order(owner) and (key := self._range_index_key(entity, record, declared)):
                    self._trees.buffer_edit(number, (key, id_, word), True)
        if (rest := unfilled.filled_below(end)) != FILLED:
            self._counters.unfilled[number] = rest

    def _entities_of_step(self, index: Index, span: range) -> tuple[Sequence[Entity], int]:
        """The index's entities that belong to the first node ids of the span, and the id at which those end."""
        of_nodes, end, nodes = index.entity is EntityKind.NODE, span.start, list[int]()
        while end < span.stop and len(nodes) <= FILL_STEP:
            self._check_deadline()
            (ids,) = self.node_ids_by_part([end >> PART_BITS], index.label if of_nodes else None)
            nodes += ids[(ids >= end) & (ids < span.stop)].tolist()
            end += PART_NODES - end % PART_NODES
        count = FILL_STEP
        if not of_nodes:
            totals = np.cumsum(self.stored_degrees(nodes[:count], Direction.OUT))
            count = max(1, int(np.searchsorted(totals, FILL_STEP, "right")))
        if count < len(nodes):
            nodes, end = nodes[:count], nodes[count]
        if of_nodes:
            return list(map(Node, nodes)), end
        return [edge for some in self.edges(nodes, Direction.OUT, [index.label or ""]) for edge in some], end

    def drop_index(self, index: Index) -> None:
        number, at = self.schema.index_number(index), self.schema.index_position(index)
        assert at is not None
        for constraint in self.schema.constraints:
            needed = [self.schema.index_position(_index_for_constraint(constraint, key)) for key in constraint.keys]
            if constraint.kind == "UNIQUE" and at in needed:
                raise GraphError("ERR Index supports constraint: drop the constraint first")
        before = self.schema.search_indexes.get(number)
        self.schema = self.schema.without_index_at(at)
        self._counters.unfilled.pop(number, None)
        self.statistics.indices_deleted += 1
        if index.kind is not IndexKind.RANGE:
            self._rewrite_search_documents(index, number, before)
            return
        self._postings.flush()
        self._trees.flushed_tree(number).clear()
        declared = self._range_index(index, number)
        for entities in self._scan_entities(index.entity, index.label):
            pairs = zip(entities, self._read_records(entities), strict=True)
            found = (record and self._postings_list_key(entity, record, declared) for entity, record in pairs)
            cells = [cell for cell in dict.fromkeys(found) if cell]
            self._changes.get_many(cells)
            for cell in cells:
                lists.clear_list(self._changes, cell)

    def _rewrite_search_documents(self, index: Index, number: int, before: SearchIndex | None) -> None:
        """Updates all search documents after the search index `number` was created, changed from `before`, or
        dropped."""
        self.changed_search = True
        self._outdated_search.add(number)
        after = self.schema.search_indexes.get(number)
        for entities in self._scan_entities(index.entity, index.label):
            for entity, record in zip(entities, self.full_records(entities), strict=True):
                former, document = (
                    self._build_search_document(entity, record, before),
                    self._build_search_document(entity, record, after),
                )
                if former != document:
                    self._changes.replace(
                        layout.search_document_cell_key(*owning_node_and_edge_id(entity), number), former, document
                    )

    # ---- constraints ----

    def create_constraint(self, constraint: Constraint) -> None:
        """Adds a constraint. Raises GraphError if existing data violates it."""
        if self._find_constraint(constraint) is not None:
            raise GraphError("ERR Constraint already exists")
        if len(self.schema.constraints) >= DECLARATIONS_MAX:
            raise GraphError(f"ERR a graph may have {DECLARATIONS_MAX} constraints")
        indexes = [self.schema.index_position(_index_for_constraint(constraint, key)) for key in constraint.keys]
        if constraint.kind == "UNIQUE" and None in indexes:
            raise GraphError("ERR missing supporting exact-match index")
        for key in constraint.keys if constraint.kind == "UNIQUE" else ():
            self._complete_index(self.schema.index_number(_index_for_constraint(constraint, key)))
        self._register_schema_names(constraint.entity, constraint.label, constraint.keys)
        self.schema = replace(self.schema, constraints=(*self.schema.constraints, constraint))
        for entities in self._scan_entities(constraint.entity, constraint.label):
            self._check_constraint(constraint, entities)

    def drop_constraint(self, constraint: Constraint) -> None:
        found = self._find_constraint(constraint)
        if found is None:
            raise GraphError("ERR Unable to drop constraint, no such constraint.")
        self.schema = replace(self.schema, constraints=tuple(one for one in self.schema.constraints if one != found))

    def _find_constraint(self, wanted: Constraint) -> Constraint | None:
        """Returns the existing constraint that equals `wanted`, ignoring the order of its keys."""
        alike = (one for one in self.schema.constraints if replace(one, keys=wanted.keys) == wanted)
        return next((one for one in alike if set(one.keys) == set(wanted.keys)), None)

    def _entities_under_constraint(self, constraint: Constraint, entities: Sequence[Entity]) -> list[Entity]:
        """The entities that still exist, and have the constraint's label or type."""
        of_edges, label = self.schema.scope_of_label(constraint.entity, constraint.label)
        if of_edges:
            edges = (one for one in entities if isinstance(one, Edge))
            return [edge for edge in edges if edge.type == label and edge.id not in self._deleted_edges]
        nodes = [one for one in entities if not isinstance(one, Edge)]
        return [
            node for node, record in zip(nodes, self._read_records(nodes), strict=True) if record and label in record[0]
        ]

    def _check_constraint(self, constraint: Constraint, entities: Sequence[Entity]) -> None:
        columns = [self.property_values(entities, key) for key in constraint.keys]
        of_nodes, label = constraint.entity is EntityKind.NODE, constraint.label
        if constraint.kind == "MANDATORY":
            for key, column in zip(constraint.keys, columns, strict=True):
                if any(value is None for value in column):
                    what = f"node with label {label}" if of_nodes else f"edge with relationship-type {label}"
                    raise GraphError(f"ERR mandatory constraint violation: {what} missing property {key}")
            return
        rows = [row for row in zip(*columns, strict=True) if all(map(postings.index_term, row))]
        for row, holders in zip(rows, self._duplicate_candidates(constraint, rows), strict=True):
            for key, value in zip(constraint.keys, row, strict=True):
                if len(holders) > 1:
                    term, others = postings.index_term(value), self.property_values(holders, key)
                    holders = [
                        one for one, other in zip(holders, others, strict=True) if postings.index_term(other) == term
                    ]
            if len(holders) > 1:
                what = f" on node of type {label}" if of_nodes else f", on edge of relationship-type {label}"
                raise GraphError(f"ERR unique constraint violation{what}")

    def _duplicate_candidates(self, constraint: Constraint, rows: list[tuple[object, ...]]) -> list[list[Entity]]:
        """For each row of values, the entities that share the rarest of them."""
        indexes = [_index_for_constraint(constraint, key) for key in constraint.keys]
        if len(indexes) == 1:
            return self.lookup(indexes[0], [row[0] for row in rows])
        sizes = [self.count_index_matches(index, [row[at] for row in rows]) for at, index in enumerate(indexes)]
        rarest = [min(range(len(indexes)), key=some.__getitem__) for some in zip(*sizes, strict=True)]
        return [self.lookup(indexes[at], [row[at]])[0] for row, at in zip(rows, rarest, strict=True)]
