"""What a query needs from a graph at one version, and from the process that runs it.

Every call is synchronous. A call that takes a sequence fetches what the cache lacks for all of it at once, and returns
one answer for each item, in order; items may repeat. Reads see the query's own writes. An unknown label, type or key
matches nothing. Any call may raise GraphError, after which the caller of the query takes back its changes.

workers/engines/graph/cypher/query.py is the entry point:

    query, parameters = prepare(text)   # Cuts off `CYPHER a=1 …`, parses and checks; cached by text.
    query.writes                        # Whether it must go to the graph's writer.
    query.run(graph, parameters, host)  # Returns a model.Result. It may be called again, and from several threads.
    query.explain(graph)                # Returns the lines of GRAPH.EXPLAIN; `profile` runs it too.

A result may hold entities that the query has deleted; a reply shows those as they were.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Mapping, Sequence
from typing import Protocol

import numpy as np
from numpy.typing import NDArray

from workers.engines.graph.model import Constraint, Direction, Edge, Entity, EntityKind, Index, Node, Value
from workers.engines.graph.ordering import KeyRange

Ids = NDArray[np.int64]


class Graph(Protocol):
    """One graph at one version, with the changes of the running query."""

    # Names and schema. The lists are in the order of the numbers that compact replies use.

    def label_names(self) -> Sequence[str]: ...

    def type_names(self) -> Sequence[str]: ...

    def key_names(self) -> Sequence[str]: ...

    def indexes(self) -> Sequence[Index]:
        """Returns the usable indexes. Each query looks up its plan by this object, so it should stay the same while
        the indexes do not change."""

    def declared_indexes(self) -> Sequence[Index]:
        """Returns all indexes, including those that are still being filled."""

    def constraints(self) -> Sequence[Constraint]: ...

    def node_id_limit(self) -> int:
        """The id that the next node will get."""

    def edge_id_limit(self) -> int: ...

    def parts_with_nodes(self) -> Sequence[int]:
        """Returns the ascending numbers of the parts that have nodes, and perhaps of some that have none."""

    # Nodes and properties.

    def count_nodes(self, label: str | None) -> int: ...

    def node_ids_by_part(self, parts: Sequence[int], label: str | None) -> list[Ids]:
        """Returns, for each part, the ascending ids of its nodes with this label, or of all its nodes."""

    def nodes_exist(self, nodes: Sequence[int]) -> list[bool]:
        """Returns whether each id belongs to an existing node. The ids must be in `range(node_id_limit())`."""

    def labels(self, nodes: Sequence[int]) -> list[Sequence[str]]:
        """Returns the labels of each node. A deleted node has none."""

    def property_values(self, entities: Sequence[Entity], key: str) -> list[Value]:
        """Returns one property of each node or edge, or None where the property is missing or the entity is deleted."""

    def properties(self, entities: Sequence[Entity]) -> list[dict[str, Value]]: ...

    def cached_for_part[Derived](self, part: int, name: Hashable, build: Callable[[], tuple[Derived, int]]) -> Derived:
        """Caches what `build` computes from the labels and properties of one part's nodes, until one of them changes.

        `build` returns the value and its size in bytes. Scans keep their columns here.
        """

    # Edges. Empty `types` means all types. A loop appears in both directions.

    def edges(self, nodes: Sequence[int], direction: Direction, types: Collection[str]) -> list[list[Edge]]: ...

    def edge_pages(self, node: int, direction: Direction, types: Collection[str]) -> Iterator[list[Edge]]:
        """Yields one node's edges in pages, which are fetched on demand."""

    def degrees(self, nodes: Sequence[int], direction: Direction) -> list[int]:
        """Returns each node's number of edges of any type. It reads the edges only while there are ghosts."""

    def stored_degrees(self, nodes: Sequence[int], direction: Direction) -> list[int]:
        """As `degrees`, but includes the edges of ghosts, and so never reads the edges."""

    def count_edges(self, type_name: str | None) -> int: ...

    def edges_by_id(self, ids: Sequence[int]) -> list[Edge | None]:
        """Returns the edge with each id, or None if it is deleted. The ids must be in `range(edge_id_limit())`."""

    def neighbours(self, nodes: Sequence[int], direction: Direction, types: Collection[str]) -> list[Sequence[int]]:
        """Returns each node's neighbours in the order of `edges`, without the cost of creating Edge objects."""

    def edges_between(self, pairs: Sequence[tuple[int, int]], types: Collection[str]) -> list[list[Edge]]:
        """The edges from the first node of each pair to the second. Reads the shorter of the two lists."""

    def edge_arrays(self, nodes: Ids, types: Collection[str]) -> tuple[Ids, Ids]:
        """Sources and targets of all edges that leave these nodes, in the order of the nodes. Bypasses the cache."""

    # Indexes.

    def lookup(self, index: Index, values: Sequence[Value]) -> list[list[Entity]]:
        """Returns, for each valid property value, the entities in a range index with that value (1 equals 1.0)."""

    def count_index_matches(self, index: Index, values: Sequence[Value]) -> list[int]:
        """How many entities `lookup` would find for each value, without reading them."""

    def scan_index_range(self, index: Index, span: KeyRange, descending: bool) -> Iterator[Entity]:
        """The entities under an ordered index whose sort keys are in the span, in the order of these keys."""

    def estimate_range_size(self, index: Index, span: KeyRange) -> int:
        """Estimates the number of entities that `scan_index_range` would yield."""

    def search_text(self, entity: EntityKind, label: str, text: str) -> list[tuple[Entity, float]]:
        """Hits and scores in the label's full-text indexes, best first."""

    def search_vector(self, index: Index, count: int, vector: bytes) -> list[tuple[Entity, float]]:
        """The nearest entities and their distances, nearest first."""

    # Writes. Values are valid properties, or None for a missing one. The graph counts model.Statistics, and checks
    # constraints when the query has ended.

    def prepare_writes(self, entities: Iterable[Entity]) -> None:
        """Prefetches the data that is needed to change or delete these entities, or to add edges to them."""

    def create_node(self, labels: Sequence[str], properties: Mapping[str, Value]) -> Node: ...

    def create_edge(self, source: Node, type_name: str, target: Node, properties: Mapping[str, Value]) -> Edge:
        """Creates an edge. Raises GraphError if its source or target is deleted."""

    def set_properties(self, entity: Entity, changes: Mapping[str, Value], replace: bool) -> None:
        """Changes properties of an entity, which must not be deleted. With `replace`, removes all its other
        properties."""

    def set_label(self, node: Node, label: str, present: bool) -> None: ...

    def delete(self, entities: Collection[Entity], remember: bool = False) -> None:
        """Deletes the entities that still exist, and all edges of the deleted nodes.

        With `remember`, their labels and properties are kept for the reply.
        """

    def request_index(self, index: Index) -> None:
        """Schedules the creation of an automatic index after the query, if it is still missing then."""

    def create_index(self, index: Index, in_steps: bool = False) -> None:
        """Checks the options and fills the index. Raises "Attribute 'key' is already indexed".

        With `in_steps`, most of a large range index is left for later writes to fill.
        """

    def drop_index(self, index: Index) -> None:
        """Drops one of the graph's indexes. Raises GraphError if a constraint needs it."""


class QueryEnvironment(Protocol):
    """The process that runs one query: its clock, its limits, and the other graph processes."""

    rows_max: int  # The maximum number of rows that a query may hold to sort, group, change or return.
    gathered_bytes_max: int  # The memory that an algorithm may use for the edges of other processes.

    def check_deadline(self) -> None:
        """Raises GraphError("Query timed out") once the query's time is over. Called for each batch."""

    def now_ms(self) -> int:
        """Unix time."""

    def random(self) -> float:
        """Returns a uniformly distributed number in [0, 1)."""

    def assign_parts(self, parts: Sequence[int]) -> Mapping[Hashable, Sequence[int]]:
        """Assigns each part to a live graph process, preferably the one beside the part's leader.

        Leaves out the processes that have failed this query. The key None stands for this process; the query then
        does that share itself. A query that has uncommitted changes gets all parts under None.
        """

    def run_superstep(
        self, requests: Mapping[Hashable, bytes], meanwhile: Callable[[], None]
    ) -> Mapping[Hashable, bytes]:
        """One superstep: sends each process its request, calls `meanwhile`, and waits for the replies.

        A receiver answers with `SuperstepServer.handle_request` (algorithms/shares.py), on one
        such object for the process and the graph at this query's version.
        A process that died or failed has no reply.
        """
