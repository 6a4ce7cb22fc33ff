"""The entry point of the language: prepares the text of a query, runs it against a graph, and explains its plan.

A Query holds nothing of any graph or execution, so one object serves all graphs and threads.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator, Mapping, Sequence

from workers.engines.graph.access import Graph, QueryEnvironment
from workers.engines.graph.cypher.columns import Summary
from workers.engines.graph.cypher.evaluators import evaluate_tuples, variable_evaluator
from workers.engines.graph.cypher.index_scans import column_scan_cost, most_selective_probes
from workers.engines.graph.cypher.parameters import split_parameters
from workers.engines.graph.cypher.parser import parse
from workers.engines.graph.cypher.planner import Plan, modifies_graph, plan_query
from workers.engines.graph.cypher.profile import Profile
from workers.engines.graph.cypher.runtime import Batch, Context, Operator, collect_rows, run_plan
from workers.engines.graph.cypher.syntax import IndexCommand
from workers.engines.graph.model import GraphError, Index, IndexKind, Result, Value

CACHED_QUERIES = 512
CACHED_TEXT_MAX = 4096  # Longer queries are not cached: they usually contain their data, and are not repeated.
PLANS_PER_QUERY = 8  # A query caches one plan for each set of indexes.

_RESULTS = Operator("Results", lambda context, batches: batches)
_SCALARS = (bool, int, float, str)
_TOO_DEEP = "The query is nested too deeply, or has too many clauses that read"


class Query:
    """A query that has been parsed and checked."""

    def __init__(self, text: str) -> None:
        self._text = text
        try:
            self._tree = parse(text)
            self._unindexed = plan_query(text, self._tree, ())
        except RecursionError:
            raise GraphError(_TOO_DEEP) from None
        self._plans: list[tuple[Sequence[Index], Plan]] = []
        self.writes = modifies_graph(self._tree)
        first = self._tree.branches[0][0]
        self.creates_index = isinstance(first, IndexCommand) and first.create

    def _cached_plan(self, graph: Graph) -> Plan:
        indexes = graph.indexes()
        if not indexes:
            return self._unindexed
        for known, plan in self._plans:
            if known is indexes or known == indexes:
                return plan
        plan = plan_query(self._text, self._tree, [index for index in indexes if index.kind is IndexKind.RANGE])
        self._plans = [(indexes, plan), *self._plans[: PLANS_PER_QUERY - 1]]
        return plan

    def _choose_plan(self, context: Context) -> Plan:
        """Returns the plan to run. A column scan replaces the index if that would match a large share of the nodes."""
        plan = self._cached_plan(context.graph)
        if plan.first_probes and self._unindexed.summarizer:
            ((size, _),) = most_selective_probes(plan.first_probes, context, [{}])
            if size > column_scan_cost(context):
                return self._unindexed
        return plan

    def _run(self, context: Context) -> tuple[Plan, Batch]:
        if missing := self._unindexed.parameters.difference(context.parameters):
            raise GraphError(f"Missing parameters: {', '.join(sorted(missing))}")
        try:
            plan = self._choose_plan(context)
            context.returns_entities = any(static.kind not in _SCALARS for static in plan.columns.values())
            return plan, collect_rows(context, run_plan(_operators_with_results(plan), context, [[{}]]))
        except RecursionError:
            raise GraphError(_TOO_DEEP) from None

    def run(self, graph: Graph, parameters: Mapping[str, Value], host: QueryEnvironment) -> Result:
        context = Context(graph, parameters, host)
        plan, rows = self._run(context)
        if not plan.columns:
            return Result([], [])
        return Result(
            list(plan.columns),
            list(evaluate_tuples([variable_evaluator(name) for name in plan.columns], context, rows)),
        )

    def explain(self, graph: Graph) -> list[str]:
        """One line for each operator. The operators that feed it follow, indented by four more spaces."""
        return list(_explain_lines(_operators_with_results(self._cached_plan(graph)), 0, None))

    def profile(
        self, graph: Graph, parameters: Mapping[str, Value], host: QueryEnvironment, clock: Callable[[], float]
    ) -> list[str]:
        """Runs the query, and returns the lines of its plan with what each operator has done."""
        profile = Profile(clock)
        plan, _ = self._run(Context(graph, parameters, host, profile=profile))
        return list(_explain_lines(_operators_with_results(plan), 0, profile))

    def summarize_parts(self, context: Context, parts: Sequence[int]) -> Summary:
        """Runs the query's column scan on these parts, on behalf of the coordinating process."""
        assert self._unindexed.summarizer is not None
        return self._unindexed.summarizer.summarize(context, parts)


def _operators_with_results(plan: Plan) -> Sequence[Operator]:
    return [*plan.operators, _RESULTS] if plan.columns else plan.operators


def _explain_lines(plan: Sequence[Operator], depth: int, profile: Profile | None) -> Iterator[str]:
    for level, operator in enumerate(reversed(plan), depth):
        parts = operator.name, " ".join(operator.detail.split()), profile.describe(operator) if profile else ""
        yield "    " * level + " | ".join(filter(None, parts))
        for branch in operator.branches:
            yield from _explain_lines(branch, level + 1, profile)


_cached_query = functools.lru_cache(maxsize=CACHED_QUERIES)(Query)


def prepare(text: str) -> tuple[Query, dict[str, Value]]:
    """Returns the query and the parameters in its `CYPHER` header. Raises GraphError if either is invalid."""
    text, parameters = split_parameters(text)
    return _cached_query(text) if len(text) <= CACHED_TEXT_MAX else Query(text), parameters
