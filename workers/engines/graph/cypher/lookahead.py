"""Inspects the clauses after a MATCH for work that the MATCH can skip: sorting, duplicate rows and unused paths."""

from __future__ import annotations

from collections.abc import Sequence, Set

from msgspec.structs import replace

from workers.engines.graph.cypher import syntax
from workers.engines.graph.cypher.matching import TopKOrder
from workers.engines.graph.cypher.projection import aggregate_calls
from workers.engines.graph.cypher.syntax import (
    Clause,
    EdgePattern,
    Match,
    NodePattern,
    Pattern,
    Projection,
    Property,
    Variable,
)


def top_k_order(clause: Clause) -> TopKOrder | None:
    """Returns the property by which the clause sorts, if it has the form ORDER BY … LIMIT."""
    if not isinstance(clause, Projection) or not (clause.order and clause.limit):
        return None
    if clause.distinct or any(aggregate_calls(clause)):
        return None
    (tree, descending), items = clause.order[0], dict(clause.items)
    if isinstance(tree, Variable):
        tree = items.get(tree.name, tree)
    elif any(items.get(name, Variable(name)) != Variable(name) for name in syntax.free_variables(tree)):
        return None
    if isinstance(tree, Property) and isinstance(tree.subject, Variable):
        return TopKOrder(tree.subject.name, tree.key, descending)
    return None


def ignores_duplicate_rows(clauses: Sequence[Clause], at_end: bool) -> bool:
    """Whether duplicate input rows leave the result of these clauses unchanged. `at_end` says whether the consumer
    of the last clause ignores duplicates."""
    for clause in clauses:
        if syntax.calls_random_function(clause) or not isinstance(clause, Match | syntax.Unwind | Projection):
            return False
        if isinstance(clause, Projection):
            if calls := list(aggregate_calls(clause)):
                return all(call.distinct or call.name in ("min", "max") for call in calls)
            if clause.distinct or clause.skip or clause.limit:
                return clause.distinct
    return at_end


def without_unread_paths(match: Match, later: Sequence[Clause], bound: Set[str]) -> Match:
    """Drops the names of paths and of lists of edges that nothing reads, so that they need not be built."""
    parts = [part for clause in (match, *later) for part in syntax.walk(clause)]
    if any(isinstance(part, Projection) and part.star for part in parts):
        return match
    names = [*bound, *(part.name for part in parts if isinstance(part, Variable))]
    declared = [part.variable for part in parts if isinstance(part, Pattern | NodePattern | EdgePattern)]

    def variable_if_used(name: str | None) -> str | None:
        return name if name in names or declared.count(name) > 1 else None

    def without_unused_variables(pattern: Pattern) -> Pattern:
        edges = tuple(
            replace(edge, variable=variable_if_used(edge.variable)) if edge.hops else edge for edge in pattern.edges
        )
        return replace(pattern, variable=variable_if_used(pattern.variable), edges=edges)

    return replace(match, patterns=tuple(map(without_unused_variables, match.patterns)))
