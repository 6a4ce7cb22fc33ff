"""The operators that follow edges. Each hop reads the edge lists of a whole batch at once."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import chain, groupby, islice
from typing import NamedTuple, Optional

from workers.engines.graph.algorithms.reach import reachable_nodes
from workers.engines.graph.algorithms.shortest_paths import ShortestPaths
from workers.engines.graph.algorithms.steps import EdgeReader, reverse_directions
from workers.engines.graph.cypher import index_scans, values
from workers.engines.graph.cypher.runtime import (
    BATCH_ROWS,
    Batch,
    Batches,
    Context,
    Evaluator,
    Operator,
    Row,
    batched,
    run_plan,
)
from workers.engines.graph.cypher.scope import display_name
from workers.engines.graph.model import Direction, Edge, Node, Path, Value

DEEP_BATCH_TRAILS = 32  # The smallest batch of paths, which the deep levels of a variable-length search use.
HUB_EDGES = 256  # A node with more edges is a hub. Its edges are read in pages, or found from their other ends.
SEEK_EDGES = 8  # Finding the edges to one known node costs as much as following so many.


@dataclass(frozen=True, slots=True)
class Hop:
    """One edge of a pattern, in the direction in which the plan follows it."""

    start: str
    edge: str | None  # The edge's variable, or None if the query does not need the edge.
    end: str
    directions: tuple[Direction, ...]
    types: tuple[str, ...]
    end_is_bound: bool
    others: tuple[str, ...]  # The variables of edges matched before, which this one must differ from.
    backwards: bool  # The pattern is followed from right to left, so a list of edges must be reversed.

    def __str__(self) -> str:
        left = "<-" if self.directions == (Direction.IN,) else "-"
        right = "->" if self.directions == (Direction.OUT,) else "-"
        types = "".join(f":{name}" for name in self.types)
        start, edge, end = map(display_name, (self.start, self.edge or "", self.end))
        return f"({start}){left}[{edge}{types}]{right}({end})"

    def used_edges(self, row: Row) -> Collection[Edge]:
        if len(self.others) == 1 and type(only := row[self.others[0]]) is Edge:
            return (only,)
        return {edge for name in self.others for edge in _as_edge_list(row[name])}


def _as_edge_list(edges: Value) -> Sequence[Edge]:
    return (edges,) if type(edges) is Edge else edges


def _expand_batch(hop: Hop, steps: EdgeReader, batch: Batch, hubs: Collection[int]) -> Iterator[Row]:
    start, name, end = hop.start, hop.edge, hop.end
    nodes = [row[start] for row in batch if row[start] not in hubs]
    if name is None and not hubs:
        neighbours = steps.neighbours(nodes)
        yield from ({**row, end: Node(other)} for row in batch for other in neighbours[row[start]])
        return
    edges, name = steps.edges(nodes), name or end  # The end node overwrites an unnamed edge.
    for row in batch:
        node, used = row[start], hop.used_edges(row) if hop.others else ()
        for edge in chain.from_iterable(steps.edge_pages(node)) if node in hubs else edges[node]:
            if edge not in used:
                yield {**row, name: edge, end: Node(edge[3] if edge[2] == node else edge[2])}


def expand(hop: Hop, probes: Sequence[index_scans.Probe]) -> Operator:
    """Builds the operator that follows one edge. At a high-degree node, it finds the end nodes through `probes`
    instead, if these match few nodes."""
    from_ends = [index_scans.index_seek(hop.end, probes), expand_into(hop)] if probes else []

    def rows(context: Context, batches: Batches) -> Iterator[Row]:
        steps = EdgeReader(context.graph, hop.directions, hop.types)
        for batch in batches:
            hubs = steps.high_degree_nodes([row[hop.start] for row in batch], HUB_EDGES)
            if not (hubs and probes):
                yield from _expand_batch(hop, steps, batch, hubs)
                continue
            sizes = zip(index_scans.most_selective_probes(probes, context, batch), batch, strict=True)
            chosen = [(SEEK_EDGES * size < hubs.get(row[hop.start], 0), row) for (size, _), row in sizes]
            for seeks, pairs in groupby(chosen, lambda pair: pair[0]):
                some = [row for _, row in pairs]
                if seeks:
                    yield from chain.from_iterable(run_plan(from_ends, context, [some]))
                else:
                    yield from _expand_batch(hop, steps, some, hubs)

    return Operator("Conditional Traverse", lambda context, batches: batched(context, rows(context, batches)), str(hop))


def expand_into(hop: Hop) -> Operator:
    """Finds the edges between two known nodes."""

    def rows(context: Context, batches: Batches) -> Iterator[Row]:
        steps = EdgeReader(context.graph, hop.directions, hop.types)
        for batch in batches:
            found = steps.edges_between([(row[hop.start], row[hop.end]) for row in batch])
            for row, edges in zip(batch, found, strict=True):
                used = hop.used_edges(row) if hop.others else ()
                for edge in edges:
                    if edge not in used:
                        yield row if hop.edge is None else {**row, hop.edge: edge}

    return Operator("Expand Into", lambda context, batches: batched(context, rows(context, batches)), str(hop))


def bind_edge_start_node(edge: str, name: str, directions: Sequence[Direction]) -> Operator:
    """Binds the node from which a known edge leads in one of these directions."""

    def run(context: Context, batches: Batches) -> Batches:
        for batch in batches:
            yield [
                {**row, name: Node(node)}
                for row in batch
                for node in {row[edge].source if way is Direction.OUT else row[edge].target for way in directions}
            ]

    return Operator("Edge Ends", run, f"[{display_name(edge)}]")


def follow_bound_edges(hop: Hop, hops: tuple[int, int], properties: Evaluator | None) -> Operator:
    """Follows an edge, or a list of edges, that was bound before."""
    name = hop.edge
    assert name is not None

    def last_node(context: Context, row: Row) -> int | None:
        edges, node = _as_edge_list(row[name]), row[hop.start]
        if None in edges or not hops[0] <= len(edges) <= hops[1]:
            return None
        values.require_types(edges, (Edge,))
        if len(set(edges).difference(hop.used_edges(row))) < len(edges) or any(map(context.is_deleted, edges)):
            return None
        if properties and len(_edges_with_properties(context, list(edges), properties(context, [row])[0])) < len(edges):
            return None
        for edge in reversed(edges) if hop.backwards else edges:
            if hop.types and context.graph.type_names()[edge.type] not in hop.types:
                return None
            if Direction.OUT in hop.directions and edge.source == node:
                node = edge.target
            elif Direction.IN in hop.directions and edge.target == node:
                node = edge.source
            else:
                return None
        return None if hop.end_is_bound and node != row[hop.end] else int(node)

    def run(context: Context, batches: Batches) -> Batches:
        for batch in batches:
            ends = [(row, last_node(context, row)) for row in batch]
            if rows := [{**row, hop.end: Node(node)} for row, node in ends if node is not None]:
                yield rows

    return Operator("Follow Edges", run, str(hop))


def _edges_with_properties(context: Context, edges: list[Edge], properties: dict[str, Value]) -> list[Edge]:
    for key, wanted in properties.items():
        stored = context.graph.property_values(edges, key)
        edges = [edge for edge, value in zip(edges, stored, strict=True) if values.equal(value, wanted)]
    return edges


class _Trail(NamedTuple):
    """A path that repeats no edge. Trails share their beginnings, so a longer one takes no more memory."""

    row: Row
    node: int
    edge: Edge | None
    previous: Optional[_Trail]  # noqa: UP045 (NamedTuple evaluates its annotations)

    def edges(self) -> list[Edge]:
        """Returns the path's edges in reverse order."""
        found = []
        _, _, edge, previous = self
        while edge is not None and previous is not None:
            found.append(edge)
            _, _, edge, previous = previous
        return found


def expand_variable_length(hop: Hop, hops: tuple[int, int], properties: Evaluator | None) -> Operator:
    """Searches breadth first within a batch and depth first between batches: few round trips, and bounded memory."""

    def extend_trails(context: Context, steps: EdgeReader, trails: list[_Trail]) -> Iterator[_Trail]:
        edges = steps.edges([trail.node for trail in trails])
        if properties:
            wanted = properties(context, [trail.row for trail in trails])
            for key in wanted[0]:  # Prefetch the properties for all trails in one round trip.
                context.graph.property_values([edge for some in edges.values() for edge in some], key)
        for position, trail in enumerate(trails):
            context.host.check_deadline()
            row, node, _, _ = trail
            if (
                candidates := _edges_with_properties(context, edges[node], wanted[position])
                if properties
                else edges[node]
            ):
                used = {*trail.edges(), *hop.used_edges(row)}
                for edge in candidates:
                    if edge not in used:
                        yield _Trail(row, edge.target if edge.source == node else edge.source, edge, trail)

    def rows_for_finished_trails(trails: list[_Trail]) -> Batch:
        if hop.end_is_bound:
            trails = [trail for trail in trails if trail.node == trail.row[hop.end]]
        rows = [{**trail.row, hop.end: Node(trail.node)} for trail in trails]
        if hop.edge is not None:
            for row, trail in zip(rows, trails, strict=True):
                row[hop.edge] = trail.edges() if hop.backwards else trail.edges()[::-1]
        return rows

    def run(context: Context, batches: Batches) -> Batches:
        steps = EdgeReader(context.graph, hop.directions, hop.types)
        for batch in batches:
            levels: list[Iterable[_Trail]] = [iter([_Trail(row, row[hop.start], None, None) for row in batch])]
            while levels:
                context.host.check_deadline()
                length = len(levels) - 1
                context.check_row_limit(length * DEEP_BATCH_TRAILS // 4)
                trails = list(islice(levels[-1], max(BATCH_ROWS >> (length // 2), DEEP_BATCH_TRAILS)))
                if not trails:
                    levels.pop()
                    continue
                if hops[0] <= length <= hops[1] and (rows := rows_for_finished_trails(trails)):
                    yield rows
                if length < hops[1]:
                    levels.append(extend_trails(context, steps, trails))

    return Operator("Conditional Variable Length Traverse", run, str(hop), reorders=True)


def expand_reachable(hop: Hop, hops: tuple[int, int]) -> Operator:
    """Finds each end of a path of variable length once, however many paths lead there."""

    def rows(context: Context, batches: Batches) -> Iterator[Row]:
        steps = EdgeReader(context.graph, hop.directions, hop.types)
        for batch in batches:
            steps.high_degree_nodes(
                [row[hop.start] for row in batch], HUB_EDGES
            )  # One round trip for the first step of all rows.
            for row in batch:
                ends = reachable_nodes(steps, context.host, row[hop.start], hops)
                if not hop.end_is_bound:
                    yield from ({**row, hop.end: Node(node)} for node in ends)
                elif row[hop.end] in ends:
                    yield row

    return Operator("Reachable Nodes", lambda context, batches: batched(context, rows(context, batches)), str(hop))


def expand_shortest_paths(hop: Hop, hops: tuple[int, int], properties: Evaluator | None, every: bool) -> Operator:
    """Builds the operator that finds a shortest path between two bound nodes, or all of them if `every` is set."""
    name = hop.edge
    assert name is not None

    def rows(context: Context, batches: Batches) -> Iterator[Row]:
        for batch in batches:
            for row, wanted in zip(batch, properties(context, batch) if properties else batch, strict=True):
                source, target = row[hop.start], row[hop.end]
                if source == target:
                    yield from [{**row, name: []}] if hops[0] == 0 else []
                    continue
                keep = (
                    (lambda edges, wanted=wanted: _edges_with_properties(context, edges, wanted))
                    if properties
                    else None
                )
                forward = EdgeReader(context.graph, hop.directions, hop.types, keep)
                backward = EdgeReader(context.graph, reverse_directions(hop.directions), hop.types, keep)
                paths = ShortestPaths(forward, backward, context.host).find(source, target, hops[1])
                yield from ({**row, name: edges} for edges in islice(paths, None if every else 1))

    title = "All Shortest Paths" if every else "Shortest Path"
    return Operator(title, lambda context, batches: batched(context, rows(context, batches)), str(hop))


def make_path(first: int, edges: Sequence[Edge]) -> Path:
    nodes = [Node(first)]
    for edge in edges:
        nodes.append(Node(edge.target if edge.source == nodes[-1] else edge.source))
    return Path(tuple(nodes), tuple(edges))


def path_from_row(row: Row, first: str, edges: Sequence[str]) -> Path:
    return make_path(row[first], [edge for name in edges for edge in _as_edge_list(row[name])])


def bind_path(name: str, first: str, edges: Sequence[str]) -> Operator:
    def run(context: Context, batches: Batches) -> Batches:
        for batch in batches:
            yield [{**row, name: path_from_row(row, first, edges)} for row in batch]

    return Operator("Build Path", run, display_name(name))
