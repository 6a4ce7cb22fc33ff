"""Plans how MERGE finds its pattern, and chooses the index that it makes if it has no selective one.

Many programs declare no index, and would scan a label for every node that they merge.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from workers.engines.graph.cypher import syntax, values
from workers.engines.graph.cypher.columns import ColumnScan
from workers.engines.graph.cypher.compiler import Compiler
from workers.engines.graph.cypher.index_scans import EqualityProbe
from workers.engines.graph.cypher.matching import MatchPlanner
from workers.engines.graph.cypher.runtime import Batch, Context, Evaluator, Operator
from workers.engines.graph.cypher.scope import Scope
from workers.engines.graph.model import EntityKind, Index, IndexKind, Node

INDEXED_NODES_MIN = 256  # A smaller graph gets no automatic index.
SELECTIVE_NODES_MAX = 32  # If an index finds more nodes than this for a row, MERGE considers another index.
SAMPLE_NODES = 256
# Filling an index takes much longer than one scan. A query leaves it to a later job, unless the label has at most so
# many nodes, or the query would scan it more often than this.
FILLED_NODES_MAX, SCANS_MAX = 1024, 4


class _MergeProperty(NamedTuple):
    """A property of a node in the pattern."""

    wanted: Index  # The index that MERGE would create for the property.
    labels: Sequence[str | None]  # An existing index on any of these labels can be used instead.
    value: Evaluator
    varies: bool

    def find_index(self, indexes: Sequence[Index]) -> Index | None:
        like = self.wanted.key, IndexKind.RANGE, EntityKind.NODE
        return next(
            (one for one in indexes if (one.key, one.kind, one.entity) == like and one.label in self.labels), None
        )

    def count_distinct_values(self, context: Context, batch: Batch) -> int:
        """The number of distinct values in the rows and in a sample of the nodes."""
        ids = next(ColumnScan(self.wanted.label, ()).node_ids(context), [])
        stored = context.graph.property_values(list(map(Node, ids[:: 1 + len(ids) // SAMPLE_NODES])), self.wanted.key)
        return len(set(values.distinct_keys([*stored, *self.value(context, batch)])))

    def is_selective(self, index: Index, context: Context, batch: Batch) -> bool:
        """Whether the index finds few nodes for each row, including the nodes that this batch may create."""
        repeats = max(Counter(values.distinct_keys(self.value(context, batch))).values())
        return (
            repeats + max(EqualityProbe(index, self.value, False).estimate_matches(context, batch))
            <= SELECTIVE_NODES_MAX
        )


class MergeFinder:
    """The plans that find the pattern of one MERGE."""

    def __init__(self, compiler: Compiler, pattern: syntax.Pattern, scope: Scope) -> None:
        self._compiler, self._pattern, self._scope = compiler, pattern, scope.child()
        self.plan = self._plan_with_indexes(())
        # The plans, by the positions of the keys that have gained an index since planning.
        self._plans: dict[tuple[int, ...], list[Operator]] = {(): self.plan}
        has_bound_node = any(node.variable in scope for node in pattern.nodes)
        self._keys = [
            _MergeProperty(
                Index(IndexKind.RANGE, EntityKind.NODE, node.labels[0] if node.labels else None, key, automatic=True),
                (*node.labels, None),
                compiler.evaluator(value, scope),
                bool(syntax.free_variables(value)),
            )
            for node in pattern.nodes
            if isinstance(node.properties, syntax.MapLiteral) and not has_bound_node
            for key, value in node.properties.entries
            if syntax.free_variables(value) <= scope.variables.keys()
        ]
        self._unindexed = [at for at, key in enumerate(self._keys) if key.find_index(compiler.indexes) is None]

    def _plan_with_indexes(self, new: Sequence[Index]) -> list[Operator]:
        planner = MatchPlanner(self._compiler, self._scope.child(), [*self._compiler.indexes, *new])
        return planner.plan([self._pattern], None)

    def plan_for_rows(self, context: Context, batch: Batch) -> list[Operator]:
        """Makes or requests the index that these rows lack, and returns the plan that uses all that exist."""
        if not self._unindexed or context.graph.node_id_limit() + len(batch) <= INDEXED_NODES_MIN:
            return self.plan
        if wanted := self._choose_index(context, batch):
            context.graph.request_index(wanted)
            context.unindexed_merges += len(batch)
            if context.unindexed_merges > SCANS_MAX or context.graph.count_nodes(wanted.label) <= FILLED_NODES_MAX:
                context.graph.create_index(wanted)
        new = {at: index for at in self._unindexed if (index := self._keys[at].find_index(context.graph.indexes()))}
        if any(index != self._keys[at].wanted for at, index in new.items()):  # Another clause created the index.
            return self._plan_with_indexes(list(new.values()))
        if tuple(new) not in self._plans:
            self._plans[tuple(new)] = self._plan_with_indexes(list(new.values()))
        return self._plans[tuple(new)]

    def _choose_index(self, context: Context, batch: Batch) -> Index | None:
        """The missing index with the most distinct values, unless one that exists is about as good."""
        found = [(key, key.find_index(context.graph.indexes())) for key in self._keys]
        missing = [key for key, index in found if index is None]
        if not missing or any(index and key.is_selective(index, context, batch) for key, index in found):
            return None
        if len(found) == 1:
            return missing[0].wanted
        best = min(
            missing, key=lambda key: (-key.count_distinct_values(context, batch), not key.varies, key.wanted.key)
        )
        present = max((key.count_distinct_values(context, batch) for key, index in found if index), default=0)
        return best.wanted if best.count_distinct_values(context, batch) > 2 * present else None
