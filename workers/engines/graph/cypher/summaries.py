"""Plans and runs queries that only filter and group the nodes of one label, such as
`MATCH (p:Person) WHERE p.age > 30 RETURN p.city, count(*)`.

They are answered from columns: one row stands for all nodes of a part that agree in the properties the query reads.
The parts of a large graph are dealt out, so each process builds and caches the columns of its own parts only.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import msgspec

from workers.engines.graph import temporal
from workers.engines.graph.algorithms.messages import Summarize, encode
from workers.engines.graph.algorithms.supersteps import SuperstepCoordinator
from workers.engines.graph.cypher import scans, syntax
from workers.engines.graph.cypher.aggregates import AGGREGATES
from workers.engines.graph.cypher.columns import ColumnScan, Summary
from workers.engines.graph.cypher.compiler import Compiler
from workers.engines.graph.cypher.matching import (
    as_column_predicate,
    element_variable_name,
    inline_conditions,
    name_anonymous_elements,
    properties_read,
)
from workers.engines.graph.cypher.projection import Computed, aggregate_calls, plan_projection
from workers.engines.graph.cypher.runtime import Batches, Context, Operator, Row, batched
from workers.engines.graph.cypher.scope import UNKNOWN, Scope
from workers.engines.graph.cypher.syntax import Call, Expression, Property, Variable
from workers.engines.graph.model import Value, Vector

DEALT_PARTS_MIN = 8  # A graph with fewer parts is scanned locally, which is faster than a round trip.
PARTS_PER_STEP = 64  # This bounds the rows that one superstep returns.


def _to_msgpack_extension(value: Value) -> msgspec.msgpack.Ext:
    return msgspec.msgpack.Ext(0 if type(value) is Vector else value.CODE, bytes(value))


def pack_values(value: Value) -> bytes:
    """Encodes parameters or properties for another process."""
    return msgspec.msgpack.encode(value, enc_hook=_to_msgpack_extension)


def unpack_values(packed: bytes) -> Value:
    return msgspec.msgpack.decode(
        packed, ext_hook=lambda code, data: temporal.decode(code, data) if code else Vector(data)
    )


@dataclass(frozen=True, slots=True)
class DistributedColumnScan:
    """A distributed column scan. It does not depend on indexes, so other processes rebuild it from the query's text."""

    text: str
    scan: ColumnScan
    keys: Sequence[str]

    def summarize(self, context: Context, parts: Sequence[int]) -> Summary:
        return self.scan.summarize(context, parts, self.keys)

    def summaries(self, context: Context) -> Iterator[Summary]:
        parts = context.graph.parts_with_nodes()
        if len(parts) < DEALT_PARTS_MIN:
            yield self.summarize(context, parts)
            return
        parameters = pack_values(context.parameters)
        for start in range(0, len(parts), PARTS_PER_STEP):
            yield from SuperstepCoordinator(context.host, parts[start : start + PARTS_PER_STEP]).run_superstep(
                lambda share: encode(Summarize(share, self.text, parameters)),
                unpack_values,
                lambda share: self.summarize(context, share),
            )


def _required_properties(trees: Sequence[Expression], name: str) -> list[str] | None:
    """Returns the node's properties that the expressions read, or None if they use the node otherwise, except in
    count()."""
    keys: list[str] = []
    for tree in trees:
        found = [] if tree == Call("count", (Variable(name),)) else properties_read(tree, name)
        if found is None:
            return None
        keys += found
    return list(dict.fromkeys(keys))


def plan_edge_count(compiler: Compiler, clauses: Sequence[syntax.Clause]) -> tuple[list[Operator], Scope] | None:
    """Plans the first two clauses of a query if they only count edges, as `MATCH ()-[k:T]->() RETURN count(k)` does."""
    match clauses:
        case [syntax.Match((pattern,), None, False), syntax.Projection(star=False) as clause, *_] if pattern.edges:
            edge, names = pattern.edges[0], [one.variable for one in pattern.elements() if one.variable]
        case _:
            return None
    is_plain = len(pattern.edges) == len(edge.directions) == 1 and len(set(names)) == len(names)
    if not is_plain or edge.hops or edge.properties or pattern.variable or pattern.shortest:
        return None
    counts = [Call("count", ()), *(Call("count", (Variable(name),)) for name in names)]
    if any(node.labels or node.properties for node in pattern.nodes) or any(
        tree not in counts for _, tree in clause.items
    ):
        return None
    weight = compiler.hidden_variable()
    scope = Scope({}, {Variable(name): (weight, UNKNOWN) for name in names})

    def run(context: Context, batches: Batches) -> Batches:
        return [[{weight: sum(map(context.graph.count_edges, edge.types or [None]))}]]

    projection, after = plan_projection(compiler, clause, scope, weight)
    return [Operator("Edge Count", run), *projection], after


def plan_column_aggregation(
    compiler: Compiler, text: str, clauses: Sequence[syntax.Clause]
) -> tuple[DistributedColumnScan, list[Operator], Scope] | None:
    """Plans the first two clauses as a column scan, if they only filter and aggregate the nodes of one label."""
    match clauses:
        case [syntax.Match(patterns=(pattern,), optional=False) as match, syntax.Projection(star=False) as clause, *_]:
            node = name_anonymous_elements(compiler, pattern).nodes[0]
        case _:
            return None
    calls = [call for _, tree in clause.items for call in aggregate_calls(tree)]
    if pattern.edges or pattern.variable or pattern.shortest or len(node.labels) > 1 or not calls:
        return None
    if any(AGGREGATES[call.name].keeps_values and not call.distinct for call in calls):
        return None
    name, conditions = element_variable_name(node), inline_conditions(node) + syntax.conjuncts(match.where)
    tests = []
    while conditions and (test := as_column_predicate(compiler, conditions[0], name)):
        tests.append(test)
        del conditions[0]
    keys = _required_properties([*conditions, *(tree for _, tree in clause.items)], name)
    if keys is None:
        return None
    summarizer = DistributedColumnScan(text, ColumnScan(node.labels[0] if node.labels else None, tests), keys)
    names, weight = [compiler.hidden_variable() for _ in keys], compiler.hidden_variable()
    computed: Computed = {Variable(name): (weight, UNKNOWN)}  # `count(n)` needs some value that is not null.
    computed |= {Property(Variable(name), key): (held, UNKNOWN) for key, held in zip(keys, names, strict=True)}
    scope = Scope({}, computed)

    def rows(context: Context) -> Iterator[Row]:
        for summary in summarizer.summaries(context):
            yield from (dict(zip(names, found, strict=True), **{weight: count}) for found, count in summary)

    def run(context: Context, batches: Batches) -> Batches:
        return batched(context, rows(context))

    plan = [Operator("Column Scan", run, scans.format_node_pattern(name, summarizer.scan.label))]
    if conditions:
        plan.append(scans.filter_rows([compiler.compile_condition(condition, scope) for condition in conditions]))
    projection, after = plan_projection(compiler, clause, scope, weight)
    return summarizer, plan + projection, after
