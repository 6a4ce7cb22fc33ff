"""Plans the patterns of a MATCH: where each starts, in which order its edges are followed, and when to filter.

A pattern starts at a bound variable, else at an id, in an index, or with a scan. Each condition applies as soon as its
variables are bound. A plan depends only on the query and the graph's indexes; choices that depend on the data are left
to its operators.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from workers.engines.graph.algorithms.steps import reverse_directions
from workers.engines.graph.cypher import index_scans, scans, syntax, traversal
from workers.engines.graph.cypher.columns import TESTED, ColumnPredicate, ColumnScan
from workers.engines.graph.cypher.compiler import Compiler
from workers.engines.graph.cypher.conditions import Comparison, extract_comparisons
from workers.engines.graph.cypher.index_scans import ColumnScanProbe, EqualityProbe, IdProbe, Probe, RangeProbe
from workers.engines.graph.cypher.runtime import Batch, Context, Evaluator, Operator
from workers.engines.graph.cypher.scope import UNKNOWN, Scope, StaticType
from workers.engines.graph.cypher.syntax import (
    EdgePattern,
    Expression,
    NodePattern,
    Operation,
    Pattern,
    Property,
    Variable,
)
from workers.engines.graph.cypher.values import ANY
from workers.engines.graph.model import Edge, EntityKind, GraphError, Index, Node, Path, Value

ELEMENTS_MAX = 250  # The limit on nodes and edges in one MATCH. Each adds an operator to the call stack.

# The ways to start a pattern, best first.
_BOUND, _BY_ID, _BY_INDEX, _BY_JOIN, _BY_RANGE, _FILTERED_SCAN, _SCAN = range(7)


class TopKOrder(NamedTuple):
    """The sort property of a following ORDER BY … LIMIT."""

    variable: str
    key: str
    descending: bool


class _AccessPath(NamedTuple):
    """One way to find an element without a scan: by an equality, or by bounds on an ordered index."""

    found_in: Index | None  # The index to use, or None for a lookup by id.
    comparisons: Sequence[Comparison]

    @property
    def is_equality(self) -> bool:
        return bool(self.comparisons) and self.comparisons[0].is_equality


class _PatternStart(NamedTuple):
    cost: tuple[int, ...]
    position: int  # The position in the pattern of the starting node, or of the starting edge and its left node.
    at_edge: bool = False
    ways: Sequence[_AccessPath] = ()
    join: Comparison | None = None


def element_variable_name(element: NodePattern | EdgePattern) -> str:
    assert element.variable is not None
    return element.variable


def name_anonymous_elements(compiler: Compiler, pattern: Pattern) -> Pattern:
    """Gives a hidden variable to each node and edge that has none."""
    nodes = [replace(node, variable=node.variable or compiler.hidden_variable()) for node in pattern.nodes]
    edges = [replace(edge, variable=edge.variable or compiler.hidden_variable()) for edge in pattern.edges]
    return replace(pattern, nodes=tuple(nodes), edges=tuple(edges))


def inline_conditions(element: NodePattern | EdgePattern) -> list[Expression]:
    if isinstance(element.properties, syntax.Parameter):
        raise GraphError("A parameter cannot stand for the properties of a pattern to match; write {key: $value}")
    entries = element.properties.entries if element.properties else ()
    return [Operation("=", (Property(Variable(element_variable_name(element)), key), value)) for key, value in entries]


def properties_read(tree: syntax.Tree, name: str) -> list[str] | None:
    """The properties of a variable that a tree reads, or None if it depends on the variable in any other way."""
    parts = list(syntax.walk(tree))
    keys = [part.key for part in parts if isinstance(part, Property) and part.subject == Variable(name)]
    for part in parts:
        if isinstance(part, Pattern) or (isinstance(part, syntax.Comprehension) and part.variable == name):
            return None
        if isinstance(part, syntax.Reduce) and name in (part.variable, part.accumulator):
            return None
    if len(keys) < parts.count(Variable(name)) or syntax.calls_random_function(tree):
        return None
    return list(dict.fromkeys(keys))


def as_column_predicate(compiler: Compiler, condition: Expression, name: str) -> ColumnPredicate | None:
    keys = properties_read(condition, name) if syntax.free_variables(condition) == {name} else None
    if keys is None or len(keys) != 1:
        return None
    scope = Scope({}, {Property(Variable(name), keys[0]): (TESTED, UNKNOWN)})
    return ColumnPredicate(keys[0], compiler.compile_condition(condition, scope))


def _conditions_on_shortest_paths(patterns: Sequence[Pattern], conditions: list[Expression]) -> list[Expression]:
    """Returns the conditions that a longer path might meet if the shortest does not."""
    shortest = [pattern for pattern in patterns if pattern.shortest]
    paths = {pattern.variable for pattern in shortest if pattern.variable}
    paths |= {element_variable_name(edge) for pattern in shortest for edge in pattern.edges}

    def limits_length(condition: Expression) -> bool:
        match condition:
            case syntax.Operation("<" | "<=", (syntax.Call("length" | "size", (syntax.Variable(),)), limit)):
                return not syntax.free_variables(limit) & paths
        return False

    return [test for test in conditions if syntax.free_variables(test) & paths and not limits_length(test)]


def _required(condition: Evaluator) -> Evaluator:
    """Fails where a condition would drop a shortest path, since the next shortest is not searched for."""

    def evaluate(context: Context, batch: Batch) -> list[Value]:
        results = condition(context, batch)
        if not all(results):
            raise GraphError(
                "WHERE rejects a shortest path, and longer ones are not searched: "
                "put the condition into the pattern, or after WITH to drop the path"
            )
        return results

    return evaluate


class MatchPlanner:
    """Plans one MATCH, and adds its variables to the scope."""

    def __init__(
        self,
        compiler: Compiler,
        scope: Scope,
        indexes: Sequence[Index],
        order: TopKOrder | None = None,
        distinct: bool = False,
    ) -> None:
        """`order` is only for a MATCH that gets a single row. With `distinct`, it may leave out repeated rows."""
        self._order, self._distinct = order, distinct
        # The plan yields rows in `order`, by the sort keys of workers/engines/graph/ordering.py.
        self.is_ordered = False
        self.first_probes: Sequence[Probe] = ()
        self._compiler = compiler
        self._scope = scope
        self._indexes = indexes
        self._plan: list[Operator] = []
        self._tests: list[Evaluator] = []  # The conditions that the next filter will apply.
        # The pending conditions, each with the variables that it needs.
        self._conditions: dict[Expression, set[str]] = {}
        self._edges: list[EdgePattern] = []
        self._followed: list[EdgePattern] = []
        self._unneeded: set[str] = set()  # Edges that the query does not name, and that no path holds.

    def plan(self, written: Sequence[Pattern], where: Expression | None) -> list[Operator]:
        if sum(2 * len(pattern.edges) + 1 for pattern in written) > ELEMENTS_MAX:
            raise GraphError(f"A MATCH has more than {ELEMENTS_MAX} nodes and relationships")
        patterns = [name_anonymous_elements(self._compiler, pattern) for pattern in written]
        for before, pattern in zip(written, patterns, strict=True):
            self._edges += pattern.edges
            for plain, edge in zip(before.edges, pattern.edges, strict=True):
                if not (plain.variable or plain.properties or pattern.variable or pattern.shortest):
                    self._unneeded.add(element_variable_name(edge))
        new = self._check_variables(patterns)
        elements = [element for pattern in patterns for element in pattern.elements()]
        conditions = []
        for element in elements:
            found = inline_conditions(element)
            conditions += [] if isinstance(element, EdgePattern) and element.hops else found
        on_shortest = _conditions_on_shortest_paths(patterns, syntax.conjuncts(where))
        conditions += [condition for condition in syntax.conjuncts(where) if condition not in on_shortest]
        for condition in conditions:
            self._conditions[condition] = (
                new if syntax.calls_random_function(condition) else syntax.free_variables(condition) & new
            )
        remaining = [pattern for pattern in patterns if not pattern.shortest]
        for pattern in patterns:
            remaining += [Pattern(None, (node,), ()) for node in pattern.nodes if pattern.shortest]
        while remaining:
            starts = [min(self._candidate_starts(pattern), key=lambda start: start.cost) for pattern in remaining]
            best = min(range(len(starts)), key=lambda position: starts[position].cost)
            self._plan_pattern(remaining.pop(best), starts[best])
            self._order = None
        for pattern in patterns:
            if pattern.shortest:
                self._plan_shortest_path(pattern)
        self._tests += [self._compiler.compile_condition(condition, self._scope) for condition in self._conditions]
        self._add_operators()
        self._tests += [_required(self._compiler.compile_condition(test, self._scope)) for test in on_shortest]
        self._add_operators()
        self.is_ordered &= not any(operator.reorders for operator in self._plan)
        return self._plan

    def _check_variables(self, patterns: Sequence[Pattern]) -> set[str]:
        """Checks the types of the patterns' variables, adds null tests for the bound ones, and returns the new ones."""
        declared = self._scope.child()
        kinds: dict[str, StaticType] = {}
        for pattern in patterns:
            if pattern.variable:
                declared.declare(pattern.variable, StaticType(Path))
            for element in pattern.elements():
                name, static = element_variable_name(element), _static_type(element)
                declared.bind(name, static)
                if name in kinds and isinstance(element, EdgePattern):
                    raise GraphError(f"Cannot use the same relationship variable '{name}' for multiple patterns")
                kinds[name] = static
        for name, static in kinds.items():
            if name in self._scope and static.kind:
                self._tests.append(scans.existence_predicate(name, static.kind))
        return set(declared.variables) - set(self._scope.variables)

    def _add_operators(self, *operators: Operator) -> None:
        if self._tests:
            self._plan.append(scans.filter_rows(self._tests))
            self._tests = []
        self._plan += operators

    def _bind_variable(self, name: str, static: StaticType, labels: Sequence[str] = ()) -> None:
        self._scope.bind(name, static)
        if labels:
            self._tests.append(scans.label_predicate(name, labels))
        for condition, awaited in list(self._conditions.items()):
            if awaited <= self._scope.variables.keys():
                del self._conditions[condition]
                self._tests.append(self._compiler.compile_condition(condition, self._scope))

    # Where a pattern starts.

    def _pending_comparisons(self, name: str) -> list[Comparison]:
        waiting = [condition for condition, awaited in self._conditions.items() if name in awaited]
        return [
            one for condition in waiting for one in extract_comparisons(condition, name, self._scope.variables.keys())
        ]

    def _usable_indexes(self, element: NodePattern | EdgePattern) -> list[Index]:
        labels: Sequence[str | None]
        if isinstance(element, EdgePattern):
            entity, labels = EntityKind.EDGE, element.types if len(element.types) == 1 else ()
        else:
            entity, labels = EntityKind.NODE, (*element.labels, None)
        return [index for index in self._indexes if index.entity is entity and index.label in labels]

    def _access_paths(self, element: NodePattern | EdgePattern) -> list[_AccessPath]:
        """The ways to find an element without a scan, equalities first."""
        found = self._pending_comparisons(element_variable_name(element))
        if by_id := [_AccessPath(None, [one]) for one in found if one.key is None and one.is_equality]:
            return by_id[:1]
        indexes = self._usable_indexes(element)
        ways = [
            _AccessPath(index, [one]) for index in indexes for one in found if one.key == index.key and one.is_equality
        ]
        for index in indexes:
            if index.ordered and (bounds := [one for one in found if one.key == index.key and not one.is_equality]):
                ways.append(_AccessPath(index, bounds))
        return ways

    def _make_index_probe(
        self, element: NodePattern | EdgePattern, way: _AccessPath, descending: bool = False
    ) -> Probe:
        if way.found_in and not way.is_equality:
            bounds = [self._compiler.evaluator(one.value, self._scope) for one in way.comparisons]
            return RangeProbe(way.found_in, [one.operator for one in way.comparisons], bounds, descending)
        many = way.comparisons[0].operator == "IN"
        wanted = self._compiler.evaluator(way.comparisons[0].value, self._scope, (list,) if many else ANY)
        if way.found_in:
            return EqualityProbe(way.found_in, wanted, many)
        return IdProbe(EntityKind.EDGE if isinstance(element, EdgePattern) else EntityKind.NODE, wanted, many)

    def _index_start_candidates(self, position: int, element: NodePattern | EdgePattern) -> Iterator[_PatternStart]:
        """Yields the starts that use an index or an id. `=` ranks before IN, and a per-row value before a constant."""
        ways = self._access_paths(element)
        for way in ways:
            first = way.comparisons[0]
            kind = _BY_ID if way.found_in is None else _BY_INDEX if way.is_equality else _BY_RANGE
            cost = kind, first.operator == "IN", not syntax.free_variables(first.value), -len(way.comparisons)
            yield _PatternStart(cost, position, isinstance(element, EdgePattern), ways)

    def _scan_start_candidates(self, position: int, node: NodePattern) -> Iterator[_PatternStart]:
        """Yields the starts by scan, hash join or index order. Index order is offered only if the node has no
        equality, which few nodes would be likely to pass."""
        kind = _FILTERED_SCAN if {node.variable} in self._conditions.values() else _SCAN
        yield _PatternStart((kind, not node.labels), position)
        equalities = [one for one in self._pending_comparisons(element_variable_name(node)) if one.is_equality]
        for one in equalities:
            if one.operator == "=" and one.key is not None and syntax.free_variables(one.value):
                yield _PatternStart((_BY_JOIN,), position, join=one)
        for index in self._usable_indexes(node) if self._order and not equalities else ():
            if index.ordered and self._order and self._order[:2] == (node.variable, index.key):
                present = Operation("IS NOT NULL", (Property(Variable(element_variable_name(node)), index.key),))
                bound = Comparison(present, index.key, present.operator, syntax.NULL)
                yield _PatternStart(
                    (kind, -1), position, ways=[_AccessPath(index, [bound] if present in self._conditions else ())]
                )

    def _candidate_starts(self, pattern: Pattern) -> Iterator[_PatternStart]:
        for position, node in enumerate(pattern.nodes):
            if node.variable in self._scope:
                yield _PatternStart((_BOUND, 1), position)
                continue
            yield from self._index_start_candidates(position, node)
            yield from self._scan_start_candidates(position, node)
        for position, edge in enumerate(pattern.edges):
            if edge.hops is None and pattern.nodes[position].variable not in self._scope:
                if edge.variable in self._scope:
                    yield _PatternStart((_BOUND, 2), position, at_edge=True)
                else:
                    yield from self._index_start_candidates(position, edge)

    def _column_scan_probes(self, element: NodePattern | EdgePattern, way: _AccessPath) -> list[Probe]:
        """A scan by columns, if the node has equalities that no index answers."""
        name = element_variable_name(element)
        found = [
            as_column_predicate(self._compiler, one.condition, name)
            for one in self._pending_comparisons(name)
            if one.is_equality
        ]
        tests = [test for test in found if test]
        is_node = isinstance(element, NodePattern)
        return [ColumnScanProbe(ColumnScan(way.found_in.label, tests))] if tests and is_node and way.found_in else []

    def _plan_index_seek(self, element: NodePattern | EdgePattern, ways: Sequence[_AccessPath]) -> str | None:
        """Adds the operator that finds the element by index or id. Returns a label that all its results have, if
        any."""
        first, order, descending = ways[0], self._order, False
        rivals = [] if first.is_equality else self._column_scan_probes(element, first)
        if len(ways) == 1 and first.is_equality:
            del self._conditions[first.comparisons[0].condition]
        elif len(ways) == 1 and first.found_in and order and order[:2] == (element.variable, first.found_in.key):
            self.is_ordered, descending = not rivals, order.descending
        probes = [*(self._make_index_probe(element, way, descending) for way in ways), *rivals]
        if not self._plan:
            self.first_probes = probes
        self._add_operators(index_scans.index_seek(element_variable_name(element), probes))
        labels = {way.found_in.label if way.found_in else None for way in ways}
        return labels.pop() if len(labels) == 1 else None

    def _plan_start_node(self, pattern: Pattern, start: _PatternStart) -> None:
        node = pattern.nodes[start.position]
        name, known_label = element_variable_name(node), None
        if start.at_edge:
            edge = pattern.edges[start.position]
            if start.ways:
                self._plan_index_seek(edge, start.ways)
            self._bind_variable(element_variable_name(edge), StaticType(Edge))
            self._add_operators(traversal.bind_edge_start_node(element_variable_name(edge), name, edge.directions))
        elif start.ways:
            known_label = self._plan_index_seek(node, start.ways)
        elif start.cost[0] != _BOUND:
            known_label = node.labels[0] if node.labels else None
            if start.join:
                del self._conditions[start.join.condition]
            scan = ColumnScan(known_label, self._take_column_predicates(name) if len(node.labels) < 2 else ())
            if start.join and start.join.key is not None:
                wanted = self._compiler.evaluator(start.join.value, self._scope)
                self._add_operators(scans.hash_join(name, scan, start.join.key, wanted))
            else:
                self._add_operators(scans.node_scan(name, scan))
        self._bind_variable(name, StaticType(Node), [label for label in node.labels if label != known_label])

    def _take_column_predicates(self, name: str) -> list[ColumnPredicate]:
        """Removes and returns the node's pending conditions, up to the first that a column scan cannot evaluate."""
        tests = []
        for condition, awaited in list(self._conditions.items()):
            if awaited == {name}:
                if (test := as_column_predicate(self._compiler, condition, name)) is None:
                    break
                del self._conditions[condition]
                tests.append(test)
        return tests

    # Following the edges.

    def _plan_pattern(self, pattern: Pattern, start: _PatternStart) -> None:
        self._plan_start_node(pattern, start)
        nodes, edges = pattern.nodes, pattern.edges
        for position in range(start.position, len(edges)):
            self._plan_hop(nodes[position], edges[position], nodes[position + 1], backwards=False)
        for position in reversed(range(start.position)):
            self._plan_hop(nodes[position + 1], edges[position], nodes[position], backwards=True)
        self._bind_path(pattern)

    def _bind_path(self, pattern: Pattern) -> None:
        if pattern.variable:
            edges = [element_variable_name(edge) for edge in pattern.edges]
            self._add_operators(traversal.bind_path(pattern.variable, element_variable_name(pattern.nodes[0]), edges))
            self._bind_variable(pattern.variable, StaticType(Path))

    def _edge_properties(self, edge: EdgePattern) -> Evaluator | None:
        """The properties that each edge of a path of variable length must have."""
        return self._compiler.evaluator(edge.properties, self._scope) if edge.hops and edge.properties else None

    def _plan_hop(self, start: NodePattern, edge: EdgePattern, end: NodePattern, backwards: bool) -> None:
        name = element_variable_name(edge)
        needed = name not in self._unneeded or any(
            _may_match_same_edge(edge, other) for other in self._edges if other is not edge
        )
        hop = traversal.Hop(
            start=element_variable_name(start),
            edge=name if needed else None,
            end=element_variable_name(end),
            directions=reverse_directions(edge.directions) if backwards else edge.directions,
            types=edge.types,
            end_is_bound=end.variable in self._scope,
            others=tuple(element_variable_name(other) for other in self._followed if _may_match_same_edge(edge, other)),
            backwards=backwards,
        )
        if name in self._scope:
            self._add_operators(traversal.follow_bound_edges(hop, edge.hops or (1, 1), self._edge_properties(edge)))
        elif edge.hops and self._distinct and not needed and edge.hops[0] <= 1 and edge.hops[1] > 2:
            self._add_operators(traversal.expand_reachable(hop, edge.hops))
        elif edge.hops:
            self._add_operators(traversal.expand_variable_length(hop, edge.hops, self._edge_properties(edge)))
        elif hop.end_is_bound:
            self._add_operators(traversal.expand_into(hop))
        else:
            self._add_operators(
                traversal.expand(hop, [self._make_index_probe(end, way) for way in self._access_paths(end)])
            )
        self._followed.append(edge)
        self._scope.bind(name, _static_type(edge))
        self._bind_variable(element_variable_name(end), StaticType(Node), end.labels)

    def _plan_shortest_path(self, pattern: Pattern) -> None:
        if len(pattern.edges) != 1 or pattern.edges[0].hops is None:
            raise GraphError("A shortest path needs a pattern with one relationship of variable length")
        (start, end), (edge,) = pattern.nodes, pattern.edges
        assert edge.hops is not None
        if edge.hops[0] > 1:
            raise GraphError("The least length of a shortest path must be 0 or 1")
        name = element_variable_name(edge)
        hop = traversal.Hop(
            element_variable_name(start), name, element_variable_name(end), edge.directions, edge.types, True, (), False
        )
        self._add_operators(
            traversal.expand_shortest_paths(hop, edge.hops, self._edge_properties(edge), pattern.shortest == "all")
        )
        self._scope.declare(name, _static_type(edge))
        self._bind_path(pattern)


def _static_type(element: NodePattern | EdgePattern) -> StaticType:
    if isinstance(element, NodePattern):
        return StaticType(Node)
    return StaticType(list, Edge) if element.hops else StaticType(Edge)


def _may_match_same_edge(one: EdgePattern, other: EdgePattern) -> bool:
    """Whether one edge could match both edge patterns."""
    return not one.types or not other.types or not set(one.types).isdisjoint(other.types)
