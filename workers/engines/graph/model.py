"""The values of a property graph, the error of a query, and the descriptions of indexes and constraints.

Nodes and edges are references: their labels and properties are read through workers/engines/graph/access.py. Some of
these types extend a built-in one for speed, so code tells values apart with `type(value) is`, never with `isinstance`.
"""

from __future__ import annotations

import enum
from typing import Any, NamedTuple

import msgspec

PART_BITS = 12
PART_NODES = 1 << PART_BITS  # A part holds this many consecutive node ids.
CONTENDED = "TRYAGAIN another process keeps writing this graph"
UNKNOWN_OUTCOME = "UNKNOWN the outcome of this write is not known: read the graph to find out"
EMPTY_KEY = "ERR Invalid graph operation on empty key"


class GraphError(Exception):
    """An error for the client. The text is the reply's, and begins with its code if it has one (`TRYAGAIN …`)."""


class Node(int):
    """A node, which is its id. It hashes and compares as that integer in Python, but not in Cypher."""

    __slots__ = ()


class Edge(NamedTuple):
    id: int
    type: int  # The position of its type in `Graph.type_names()`.
    source: int
    target: int


class Path(NamedTuple):
    nodes: tuple[Node, ...]
    edges: tuple[Edge, ...]  # One fewer than nodes. An edge may point either way along the path.


class Vector(bytes):
    """A `vecf32` value: little-endian 32-bit floats."""

    __slots__ = ()


type Entity = Node | Edge

# None, bool, int (64 bits), float, str, list, dict with str keys, Node, Edge, Path, Vector or temporal.Temporal. A
# property is a bool, int, float, str, Vector, Temporal, or a list of these or of such lists. Values are shared, so
# nobody changes one in place.
type Value = Any


class EntityKind(enum.Enum):
    NODE = "NODE"
    EDGE = "RELATIONSHIP"


class Direction(enum.Enum):
    OUT = "out"
    IN = "in"


class IndexKind(enum.Enum):
    RANGE = "RANGE"
    FULLTEXT = "FULLTEXT"
    VECTOR = "VECTOR"


class Index(msgspec.Struct, frozen=True):
    """An index of one property. A statement that names several properties makes one for each."""

    kind: IndexKind
    entity: EntityKind
    label: str | None  # A label or an edge type. None covers all nodes; only MERGE makes such an index.
    key: str
    options: dict[str, Value] = {}  # The OPTIONS of CREATE INDEX, such as `dimension` and `similarityFunction`.
    automatic: bool = False  # MERGE created the index. Declaring the same index later succeeds, and clears this flag.
    ordered: bool = False  # A range index that also answers inequalities and ORDER BY. The graph decides this.


class Constraint(msgspec.Struct, frozen=True):
    kind: str  # "UNIQUE" or "MANDATORY"
    entity: EntityKind
    label: str
    keys: tuple[str, ...]


class Statistics(msgspec.Struct):
    """The counts of a query's changes. The storage layer keeps them, since only it knows which had an effect."""

    labels_added: int = 0
    labels_removed: int = 0
    nodes_created: int = 0
    nodes_deleted: int = 0
    properties_set: int = 0
    properties_removed: int = 0
    relationships_created: int = 0
    relationships_deleted: int = 0
    indices_created: int = 0
    indices_deleted: int = 0


class Result(NamedTuple):
    columns: list[str]  # Empty if the query returns nothing.
    rows: list[tuple[Value, ...]]
