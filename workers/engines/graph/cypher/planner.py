"""Turns the syntax tree of a query into a plan, a list of operators, and refuses a query that has no meaning."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from workers.engines.graph.cypher import grouping, scans, syntax, updates, values
from workers.engines.graph.cypher.compiler import Compiler, check_arity
from workers.engines.graph.cypher.evaluators import evaluate_tuples
from workers.engines.graph.cypher.index_scans import Probe
from workers.engines.graph.cypher.lookahead import ignores_duplicate_rows, top_k_order, without_unread_paths
from workers.engines.graph.cypher.matching import MatchPlanner
from workers.engines.graph.cypher.procedures import PROCEDURES
from workers.engines.graph.cypher.projection import aggregate_calls, plan_projection
from workers.engines.graph.cypher.runtime import Batch, Batches, Context, Operator, Row, batched, collect_rows, run_plan
from workers.engines.graph.cypher.scope import UNKNOWN, Scope, StaticType
from workers.engines.graph.cypher.summaries import DistributedColumnScan, plan_column_aggregation, plan_edge_count
from workers.engines.graph.cypher.syntax import Clause
from workers.engines.graph.model import GraphError, Index

Columns = dict[str, StaticType]


class Plan(NamedTuple):
    operators: list[Operator]
    columns: Columns
    parameters: set[str]
    summarizer: DistributedColumnScan | None = None
    first_probes: Sequence[Probe] = ()  # The index probes of the first clause, if it is a MATCH that needs no scan.


def modifies_graph(tree: syntax.Tree) -> bool:
    for part in syntax.walk(tree):
        procedure = PROCEDURES.get(part.name.lower()) if isinstance(part, syntax.ProcedureCall) else None
        if isinstance(part, syntax.UPDATING_CLAUSES) or (procedure and procedure.writes):
            return True
    return False


def plan_query(text: str, query: syntax.Union, indexes: Sequence[Index]) -> Plan:
    planner = _Planner(indexes)
    query = replace(query, branches=tuple(map(_without_needless_sort, query.branches)))
    clauses, summarizer, shortcut = query.branches[0], None, None
    probes = planner.first_probes(clauses[0]) if len(query.branches) == 1 else ()
    if len(query.branches) == 1 and not probes:
        shortcut = plan_edge_count(planner, clauses)
        if summary := plan_column_aggregation(planner, text, clauses):
            summarizer, shortcut = summary[0], summary[1:]
    if shortcut is None:
        operators, columns = planner.plan_union(query, Scope(), importing=False)
        return Plan(operators, columns, planner.parameters, None, probes)
    operators, scope = planner.plan_clauses(clauses[2:], shortcut[1], single_row=False)
    return Plan(shortcut[0] + operators, _result_columns(clauses, scope), planner.parameters, summarizer)


def _without_needless_sort(clauses: tuple[Clause, ...]) -> tuple[Clause, ...]:
    """Removes an ORDER BY after an initial procedure call that already returns its rows in that order."""
    if len(clauses) < 2:
        return clauses
    call, projection, *rest = clauses
    if not isinstance(call, syntax.ProcedureCall) or not isinstance(projection, syntax.Projection):
        return clauses
    procedure = PROCEDURES.get(call.name.lower())
    if procedure is None or projection.distinct or any(aggregate_calls(projection)):
        return clauses
    for output, name in _yielded_outputs(call):
        key = syntax.Variable(name)
        redefined = any(item == name and tree != key for item, tree in projection.items)
        if output == procedure.descending and projection.order == ((key, True),) and not redefined:
            return call, replace(projection, order=()), *rest
    return clauses


def _result_columns(clauses: Sequence[Clause], scope: Scope) -> Columns:
    """Checks that the query may end with its last clause, and returns the result's columns."""
    last = clauses[-1]
    if isinstance(last, syntax.Projection) and last.final:
        return scope.variables
    if isinstance(last, syntax.ProcedureCall):
        if len(clauses) == 1:
            return {name: scope.variables[name] for _, name in _yielded_outputs(last)}
        if not _yielded_outputs(last):
            return {}
    elif isinstance(last, syntax.UPDATING_CLAUSES) or (isinstance(last, syntax.Subquery) and modifies_graph(last)):
        return {}
    raise GraphError("Query cannot conclude with a clause that only reads; it must end with RETURN or an update")


def _yielded_outputs(clause: syntax.ProcedureCall) -> Sequence[tuple[str, str]]:
    return clause.yields or [(output, output) for output in PROCEDURES[clause.name.lower()].outputs]


class _Planner(Compiler):
    def first_probes(self, clause: Clause) -> Sequence[Probe]:
        if not isinstance(clause, syntax.Match) or not self.indexes:
            return ()
        planner = MatchPlanner(self, Scope(), self.indexes)
        planner.plan(clause.patterns, clause.where)
        return planner.first_probes

    def plan_match(self, clause: syntax.Match, scope: Scope) -> list[Operator]:
        return self._plan_match_with(clause, scope, MatchPlanner(self, scope, self.indexes))

    def _plan_match_with(self, clause: syntax.Match, scope: Scope, planner: MatchPlanner) -> list[Operator]:
        before = set(scope.variables)
        plan = planner.plan(clause.patterns, clause.where)
        if clause.optional:
            return [scans.optional_match(plan, scope.variables.keys() - before, self.hidden_variable())]
        return plan

    def plan_nested(self, query: syntax.Union, scope: Scope, counts: bool) -> list[Operator]:
        if modifies_graph(query):
            raise GraphError("A subquery in an expression cannot change the graph")
        if len(query.branches) == 1:
            return self.plan_clauses(query.branches[0], scope.child(), as_set=not counts)[0]
        return self.plan_union(query, scope, importing=False)[0]

    def plan_union(self, query: syntax.Union, outer: Scope, importing: bool) -> tuple[list[Operator], Columns]:
        """Plans a query's branches. With `importing`, a branch sees outer variables only through a leading WITH."""
        plans, results = [], []
        for clauses in query.branches:
            sees_outer = not importing or (isinstance(clauses[0], syntax.Projection) and not clauses[0].final)
            as_set = query.distinct and len(query.branches) > 1
            plan, scope = self.plan_clauses(clauses, outer.child() if sees_outer else Scope(), as_set=as_set)
            plans.append(plan)
            results.append(_result_columns(clauses, scope))
        if len(plans) == 1:
            return plans[0], results[0]
        if any(result.keys() != results[0].keys() for result in results):
            raise GraphError("All sub queries in a UNION must have the same column names.")

        def run_union_branches(context: Context, batches: Batches) -> Batches:
            rows = collect_rows(context, batches)
            for plan in plans:
                yield from run_plan(plan, context, [rows])

        operators = [Operator("Union", run_union_branches, branches=plans)]
        if query.distinct:
            operators.append(grouping.distinct_operator(list(results[0])))
        return operators, dict.fromkeys(results[0], UNKNOWN)

    def plan_clauses(
        self, clauses: Sequence[Clause], scope: Scope, single_row: bool = True, as_set: bool = False
    ) -> tuple[list[Operator], Scope]:
        """Plans a sequence of clauses. `single_row`: the input is one row. `as_set`: the caller ignores duplicate
        rows."""
        plan: list[Operator] = []
        presorted = False
        for position, clause in enumerate(clauses):
            if isinstance(clause, syntax.Projection):
                operators, scope = plan_projection(self, clause, scope, presorted=presorted and position == 1)
                plan += operators
            elif isinstance(clause, syntax.Match):
                order = top_k_order(clauses[1]) if single_row and position == 0 and len(clauses) > 1 else None
                has_paths = any(edge.hops for pattern in clause.patterns for edge in pattern.edges)
                distinct = has_paths and ignores_duplicate_rows(clauses[position:], as_set)
                planner = MatchPlanner(self, scope, self.indexes, order, distinct)
                later, bound = clauses[position + 1 :], scope.variables.keys()
                plan += self._plan_match_with(
                    without_unread_paths(clause, later, bound) if distinct else clause, scope, planner
                )
                presorted = planner.is_ordered
            else:
                plan += self._plan_clause(clause, scope)
        return plan, scope

    def _plan_clause(self, clause: Clause, scope: Scope) -> list[Operator]:
        match clause:
            case syntax.Unwind():
                return [self._plan_unwind(clause, scope)]
            case syntax.Create():
                return [updates.plan_create(self, clause, scope)]
            case syntax.Merge():
                return [updates.plan_merge(self, clause, scope)]
            case syntax.Update():
                return [updates.plan_update(self, clause, scope)]
            case syntax.Delete():
                return [updates.plan_delete(self, clause, scope)]
            case syntax.Foreach(clauses=body):
                return [updates.plan_foreach(self, clause, scope, lambda inner: self.plan_clauses(body, inner)[0])]
            case syntax.IndexCommand():
                return [updates.plan_index_command(self, clause)]
            case syntax.Subquery():
                return [self._plan_call_subquery(clause, scope)]
        assert isinstance(clause, syntax.ProcedureCall)
        plan = [self._plan_procedure(clause, scope)]
        return [*plan, scans.filter_rows([self.compile_condition(clause.where, scope)])] if clause.where else plan

    def _plan_unwind(self, clause: syntax.Unwind, scope: Scope) -> Operator:
        source = self.compile(clause.source, scope)
        operator = scans.unwind(clause.variable, source.evaluate)
        if isinstance(clause.source, syntax.Call) and clause.source.name == "range":
            bounds = [self.evaluator(argument, scope, (int,)) for argument in clause.source.arguments]
            operator = scans.unwind_range(clause.variable, bounds)
        scope.declare(clause.variable, StaticType(source.static.item))
        return operator

    def _plan_call_subquery(self, clause: syntax.Subquery, scope: Scope) -> Operator:
        plan, columns = self.plan_union(clause.query, scope, importing=True)
        for name, static in columns.items():
            scope.declare(name, static)

        def rows(context: Context, batches: Batches) -> Iterator[Row]:
            for row in (row for batch in batches for row in batch):
                context.host.check_deadline()
                for batch in run_plan(plan, context, [[row]]):
                    yield from (row | {name: result[name] for name in columns} for result in batch if columns)
                if not columns:
                    yield row

        def run(context: Context, batches: Batches) -> Batches:
            return batched(context, rows(context, batches))

        if modifies_graph(clause):
            return updates.eager_operator(
                "Call Subquery", lambda context, batch: collect_rows(context, run(context, [batch])), [plan]
            )
        return Operator("Call Subquery", run, branches=[plan])

    def _plan_procedure(self, clause: syntax.ProcedureCall, scope: Scope) -> Operator:
        procedure = PROCEDURES.get(clause.name.lower())
        if procedure is None:
            raise GraphError(f"Procedure `{clause.name}` is not registered")
        given, declared = len(clause.arguments), len(procedure.arguments)
        check_arity(procedure.name, given, declared - procedure.optional, given if procedure.variadic else declared)
        types = [procedure.arguments[min(position, declared - 1)] for position in range(given)]
        arguments = [self.evaluator(tree, scope, kinds) for tree, kinds in zip(clause.arguments, types, strict=True)]
        positions = {}
        for output, name in _yielded_outputs(clause):
            if output not in procedure.outputs:
                raise GraphError(f"Procedure `{procedure.name}` does not yield output `{output}`")
            scope.declare(name, StaticType(procedure.outputs[output]))
            positions[name] = list(procedure.outputs).index(output)

        def rows(context: Context, batches: Batches) -> Iterator[Row]:
            for batch in batches:
                for row, passed in zip(batch, evaluate_tuples(arguments, context, batch), strict=True):
                    context.host.check_deadline()
                    for value, kinds in zip(passed, types, strict=True):
                        if type(value) not in kinds:
                            raise values.type_mismatch(kinds, type(value))
                    for result in procedure.run(context, *passed):
                        yield row | {name: result[position] for name, position in positions.items()}
                    if not procedure.outputs:
                        yield row

        def change(context: Context, batch: Batch) -> Batch:
            return list(rows(context, [batch]))

        if procedure.writes:
            return updates.eager_operator("Procedure Call", change)
        return Operator(
            "Procedure Call", lambda context, batches: batched(context, rows(context, batches)), procedure.name
        )
