"""The procedures that CALL can name: the schema, full-text and vector search, and the algorithms."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from types import NoneType
from typing import NamedTuple

from workers.engines.graph.algorithms import whole_graph
from workers.engines.graph.algorithms.messages import Subgraph
from workers.engines.graph.algorithms.shortest_paths import breadth_first
from workers.engines.graph.algorithms.steps import EdgeReader
from workers.engines.graph.algorithms.weighted_paths import PathRequest, cheapest_paths
from workers.engines.graph.cypher import values
from workers.engines.graph.cypher.runtime import BATCH_ROWS, Context
from workers.engines.graph.cypher.syntax import UNBOUNDED
from workers.engines.graph.cypher.traversal import make_path
from workers.engines.graph.cypher.values import NUMBER, Types
from workers.engines.graph.model import (
    Direction,
    Edge,
    EntityKind,
    GraphError,
    Index,
    IndexKind,
    Node,
    Path,
    Value,
    Vector,
)

Rows = Iterable[Sequence[Value]]

_TEXT: Types = (str,)
_OPTIONAL_TEXT: Types = (str, NoneType)
_DIRECTIONS = {"outgoing": (Direction.OUT,), "incoming": (Direction.IN,), "both": (Direction.OUT, Direction.IN)}


class Procedure(NamedTuple):
    name: str
    run: Callable[..., Rows]  # Takes the context and the arguments.
    arguments: tuple[Types, ...]  # Null is allowed only where NoneType is listed.
    outputs: Mapping[str, type]
    optional: int = 0  # How many of the last arguments may be left out.
    variadic: bool = False  # The last argument may be repeated.
    writes: bool = False
    descending: str = ""  # The output by which the rows are sorted, the greatest first.


def _check_options(given: Mapping[str, Value] | None, allowed: Mapping[str, Types]) -> dict[str, Value]:
    """Checks a map of options, and drops those that are null."""
    for key, value in (given or {}).items():
        if key not in allowed:
            raise GraphError(f"Unknown option '{key}'; expected one of {', '.join(allowed)}")
        values.require_types([value], allowed[key])
        if type(value) is list and NoneType in values.require_types(value, _TEXT):
            raise values.type_mismatch(_TEXT, NoneType)
    return {key: value for key, value in (given or {}).items() if value is not None}


# The schema.


def _list_indexes(context: Context) -> Rows:
    """Implements db.indexes, with one row per label or type. An automatic index on all nodes has the empty label."""
    by_label: dict[tuple[EntityKind, str | None], list[Index]] = {}
    usable = context.graph.indexes()
    for index in context.graph.declared_indexes():
        by_label.setdefault((index.entity, index.label), []).append(index)
    for (entity, label), indexes in by_label.items():
        kinds: dict[str, list[str]] = {}
        options: dict[str, dict[str, Value]] = {}
        for index in indexes:
            kinds.setdefault(index.key, []).append(index.kind.value)
            options.setdefault(index.key, {}).update(index.options)
        text = next((index.options for index in indexes if index.kind is IndexKind.FULLTEXT), {})
        language, stopwords = text.get("language", "english"), text.get("stopwords", [])
        info = {"automatic": [index.key for index in indexes if index.automatic]}
        status = "OPERATIONAL" if all(index in usable for index in indexes) else "UNDER CONSTRUCTION"
        yield label or "", list(kinds), kinds, options, language, stopwords, entity.value, status, info


def _list_constraints(context: Context) -> Rows:
    for constraint in context.graph.constraints():
        yield constraint.kind, constraint.label, list(constraint.keys), constraint.entity.value, "OPERATIONAL"


def _graph_statistics(context: Context) -> Rows:
    graph = context.graph
    labels = {label: graph.count_nodes(label) for label in graph.label_names()}
    types = {name: graph.count_edges(name) for name in graph.type_names()}
    yield (
        labels,
        types,
        graph.count_edges(None),
        graph.count_nodes(None),
        len(labels),
        len(types),
        len(graph.key_names()),
    )


def _list_procedures(context: Context) -> Rows:
    return [(procedure.name, "WRITE" if procedure.writes else "READ") for procedure in PROCEDURES.values()]


# Search.


def _create_text_index(context: Context, label: Value, *fields: Value) -> Rows:
    """Creates a full-text index. The label and each field are given as a name, or as a map with name and options."""
    shared = dict(label) if type(label) is dict else {"label": label}
    name = shared.pop("label", None)
    for field in fields:
        options = dict(field) if type(field) is dict else {"field": field}
        key = options.pop("field", None)
        if type(name) is not str or type(key) is not str:
            raise GraphError("A full-text index needs a label and fields that are strings")
        context.graph.create_index(Index(IndexKind.FULLTEXT, EntityKind.NODE, name, key, shared | options))
    return ()


def _drop_text_index(context: Context, label: str) -> Rows:
    wanted = IndexKind.FULLTEXT, EntityKind.NODE, label
    indexes = [index for index in context.graph.indexes() if (index.kind, index.entity, index.label) == wanted]
    if not indexes:
        raise GraphError(f"Unable to drop index on :{label}: no such index.")
    for index in indexes:
        context.graph.drop_index(index)
    return ()


def _search_procedures(entity: EntityKind, suffix: str, outputs: Mapping[str, type]) -> list[Procedure]:
    def by_text(context: Context, label: str, text: str) -> Rows:
        return context.graph.search_text(entity, label, text)

    def by_vector(context: Context, label: str, key: str, count: int, vector: Vector) -> Rows:
        if count <= 0:
            raise GraphError("The number of neighbours to find must be positive")
        for index in context.graph.indexes():
            if (index.kind, index.entity, index.label, index.key) == (IndexKind.VECTOR, entity, label, key):
                return context.graph.search_vector(index, count, vector)
        raise GraphError(f"There is no vector index on :{label}({key})")

    return [
        Procedure(f"db.idx.fulltext.query{suffix}", by_text, (_TEXT, _TEXT), outputs),
        Procedure(f"db.idx.vector.query{suffix}", by_vector, (_TEXT, _TEXT, (int,), (Vector,)), outputs),
    ]


# Algorithms.


def _optional_as_tuple(name: str | None) -> tuple[str, ...]:
    return () if name is None else (name,)


def _page_rank(context: Context, label: str | None = None, type_name: str | None = None) -> Rows:
    nodes, ranks = whole_graph.page_rank(
        context.graph, context.host, Subgraph(_optional_as_tuple(label), _optional_as_tuple(type_name))
    )
    order = (-ranks).argsort(kind="stable")
    for start in range(0, len(order), BATCH_ROWS):  # Most queries want only the first rows.
        some = order[start : start + BATCH_ROWS]
        yield from zip(map(Node, nodes[some].tolist()), ranks[some].tolist(), strict=True)


def _connected_components(context: Context, given: Mapping[str, Value] | None = None) -> Rows:
    options = _check_options(given, {"nodeLabels": (list,), "relationshipTypes": (list,)})
    subgraph = Subgraph(tuple(options.get("nodeLabels", ())), tuple(options.get("relationshipTypes", ())))
    nodes, components = whole_graph.connected_components(context.graph, context.host, subgraph)
    return zip(map(Node, nodes.tolist()), components.tolist(), strict=True)


def _breadth_first(context: Context, source: Node | None, depth: int, type_name: str | None) -> Rows:
    if source is None:
        return ()
    steps = EdgeReader(context.graph, (Direction.OUT,), _optional_as_tuple(type_name))
    edges = breadth_first(steps, context.host, source, depth if depth > 0 else UNBOUNDED)
    return [([Node(edge.target) for edge in edges], edges)] if edges else ()


def _path_procedure(to_target: bool) -> Callable[[Context, Mapping[str, Value]], Rows]:
    ends: dict[str, Types] = dict.fromkeys(("sourceNode", "targetNode")[: 1 + to_target], (Node,))
    allowed = ends | {"relTypes": (list,), "relDirection": _TEXT, "weightProp": _TEXT, "costProp": _TEXT}
    allowed |= {"maxLen": (int,), "maxCost": NUMBER, "pathCount": (int,)}

    def run(context: Context, given: Mapping[str, Value]) -> Rows:
        options = _check_options(given, allowed)
        if not ends.keys() <= options.keys():
            raise GraphError(f"{' and '.join(ends)} must be given")
        if (direction := options.get("relDirection", "outgoing").lower()) not in _DIRECTIONS:
            raise GraphError("relDirection must be 'incoming', 'outgoing' or 'both'")
        if options.get("pathCount", 0) < 0 or options.get("maxLen", 0) < 0:
            raise GraphError("pathCount and maxLen must not be negative")
        request = PathRequest(
            source=options["sourceNode"],
            target=options.get("targetNode"),
            directions=_DIRECTIONS[direction],
            types=options.get("relTypes", ()),
            weight_key=options.get("weightProp"),
            cost_key=options.get("costProp"),
            length_max=options.get("maxLen", math.inf),
            cost_max=options.get("maxCost", math.inf),
            path_count=options.get("pathCount", 1),
        )
        for edges, weight, cost in cheapest_paths(context.graph, context.host, request):
            yield make_path(request.source, edges), weight, cost

    return run


_PATH_OUTPUTS = {"path": Path, "pathWeight": float, "pathCost": float}
_INDEX_OUTPUTS = {"label": str, "properties": list, "types": dict, "options": dict, "language": str}
_INDEX_OUTPUTS |= {"stopwords": list, "entitytype": str, "status": str, "info": dict}
_CONSTRAINT_OUTPUTS = {"type": str, "label": str, "properties": list, "entitytype": str, "status": str}
_STATISTICS_OUTPUTS = {"labels": dict, "relTypes": dict, "relCount": int, "nodeCount": int, "labelCount": int}
_STATISTICS_OUTPUTS |= {"relTypeCount": int, "propertyKeyCount": int}

# The procedures, by lower-case name.
PROCEDURES: dict[str, Procedure] = {
    procedure.name.lower(): procedure
    for procedure in (
        Procedure("db.labels", lambda context: zip(context.graph.label_names()), (), {"label": str}),
        Procedure(
            "db.relationshipTypes", lambda context: zip(context.graph.type_names()), (), {"relationshipType": str}
        ),
        Procedure("db.propertyKeys", lambda context: zip(context.graph.key_names()), (), {"propertyKey": str}),
        Procedure("db.indexes", _list_indexes, (), _INDEX_OUTPUTS),
        Procedure("db.constraints", _list_constraints, (), _CONSTRAINT_OUTPUTS),
        Procedure("db.meta.stats", _graph_statistics, (), _STATISTICS_OUTPUTS),
        Procedure("dbms.procedures", _list_procedures, (), {"name": str, "mode": str}),
        Procedure(
            "db.idx.fulltext.createNodeIndex", _create_text_index, ((str, dict),) * 2, {}, variadic=True, writes=True
        ),
        Procedure("db.idx.fulltext.drop", _drop_text_index, (_TEXT,), {}, writes=True),
        *_search_procedures(EntityKind.NODE, "Nodes", {"node": Node, "score": float}),
        *_search_procedures(EntityKind.EDGE, "Relationships", {"relationship": Edge, "score": float}),
        Procedure(
            "algo.pageRank",
            _page_rank,
            (_OPTIONAL_TEXT,) * 2,
            {"node": Node, "score": float},
            optional=2,
            descending="score",
        ),
        Procedure(
            "algo.WCC", _connected_components, ((dict, NoneType),), {"node": Node, "componentId": int}, optional=1
        ),
        Procedure(
            "algo.BFS", _breadth_first, ((Node, NoneType), (int,), _OPTIONAL_TEXT), {"nodes": list, "edges": list}
        ),
        Procedure("algo.SPpaths", _path_procedure(to_target=True), ((dict,),), _PATH_OUTPUTS),
        Procedure("algo.SSpaths", _path_procedure(to_target=False), ((dict,),), _PATH_OUTPUTS),
    )
}
