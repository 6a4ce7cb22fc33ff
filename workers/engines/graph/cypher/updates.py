"""Plans and runs the clauses that change the graph.

Each takes in all its rows before it changes anything, and makes all its changes before the next clause sees a row.
Within MERGE the rows take effect one after the other, so it finds what it made for an earlier row.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from workers.engines.graph.cypher import evaluators, syntax, values
from workers.engines.graph.cypher.assignments import Assignments, prefetch_assigned_entities
from workers.engines.graph.cypher.automatic_indexes import MergeFinder
from workers.engines.graph.cypher.compiler import Compiler
from workers.engines.graph.cypher.matching import element_variable_name, name_anonymous_elements
from workers.engines.graph.cypher.runtime import (
    Batch,
    Batches,
    Context,
    Evaluator,
    Operator,
    Row,
    batched,
    collect_rows,
    run_plan,
)
from workers.engines.graph.cypher.scope import UNKNOWN, Scope, StaticType
from workers.engines.graph.cypher.syntax import EdgePattern, NodePattern, Pattern
from workers.engines.graph.cypher.traversal import path_from_row
from workers.engines.graph.model import Direction, Edge, Entity, GraphError, Index, Node, Path, Value


def eager_operator(
    name: str, change: Callable[[Context, Batch], Batch], branches: Sequence[list[Operator]] = ()
) -> Operator:
    """An operator that gathers its rows, and then calls `change` for one batch after the other."""

    def run(context: Context, batches: Batches) -> Batches:
        changed = (change(context, batch) for batch in batched(context, collect_rows(context, batches)))
        return batched(context, collect_rows(context, changed))

    return Operator(name, run, branches=branches)


# CREATE.


class _ElementCreator(NamedTuple):
    """Makes one node, edge or path of a pattern."""

    name: str
    make: Callable[[Context, Row, dict[str, Value]], Value]
    properties: Evaluator
    uses_new_variables: bool  # The properties refer to elements that the same clause creates earlier in the row.


class _PatternCreator:
    """What CREATE does for each row, and MERGE for each row that matches nothing."""

    def __init__(self, compiler: Compiler, patterns: Sequence[Pattern], scope: Scope, merging: bool) -> None:
        self._compiler = compiler
        self._scope = scope
        self._merging = merging
        self._makers: list[_ElementCreator] = []
        self._new: set[str] = set()
        self.bound_nodes: set[str] = set()
        for pattern in patterns:
            if pattern.shortest:
                raise GraphError("A shortest path cannot be created")
            for node in pattern.nodes:
                self._add_node(node, alone=not pattern.edges)
            for position, edge in enumerate(pattern.edges):
                self._add_edge(
                    edge,
                    element_variable_name(pattern.nodes[position]),
                    element_variable_name(pattern.nodes[position + 1]),
                )
            if pattern.variable:
                self._add_path(
                    pattern.variable,
                    element_variable_name(pattern.nodes[0]),
                    [element_variable_name(edge) for edge in pattern.edges],
                )

    def _add_element(
        self, name: str, kind: type, tree: syntax.Expression | None, make: Callable[[Context, Row, Value], Value]
    ) -> None:
        properties = self._compiler.evaluator(tree, self._scope, (dict,)) if tree else evaluators.constant_evaluator({})
        self._makers.append(
            _ElementCreator(name, make, properties, not self._new.isdisjoint(syntax.free_variables(tree)))
        )
        self._scope.declare(name, StaticType(kind))
        self._new.add(name)

    def _add_node(self, node: NodePattern, alone: bool) -> None:
        name = element_variable_name(node)
        if name not in self._scope:
            self._add_element(
                name, Node, node.properties, lambda context, _, given: context.graph.create_node(node.labels, given)
            )
            return
        if alone or node.labels or node.properties:
            raise GraphError(f"The bound variable '{name}' can't be redeclared in a CREATE or MERGE clause")
        self._scope.bind(name, StaticType(Node))
        if name not in self._new:
            self.bound_nodes.add(name)

    def _add_edge(self, edge: EdgePattern, left: str, right: str) -> None:
        if len(edge.types) != 1:
            raise GraphError("Exactly one relationship type must be specified for each relationship to create")
        if edge.hops:
            raise GraphError("Variable length relationships cannot be created")
        if len(edge.directions) > 1 and not self._merging:
            raise GraphError("Only directed relationships are supported in CREATE")
        source, target = (right, left) if edge.directions == (Direction.IN,) else (left, right)

        def make(context: Context, row: Row, given: dict[str, Value]) -> Edge:
            for end in (row[source], row[target]):
                if type(end) is not Node:
                    found = values.TYPE_NAMES[type(end)]
                    raise GraphError(f"Failed to create relationship; an endpoint is {found} instead of a node")
            return context.graph.create_edge(row[source], edge.types[0], row[target], given)

        self._add_element(element_variable_name(edge), Edge, edge.properties, make)

    def _add_path(self, name: str, first: str, edges: Sequence[str]) -> None:
        self._add_element(name, Path, None, lambda context, row, _: path_from_row(row, first, edges))

    def create(self, context: Context, batch: Batch) -> Batch:
        """Creates the pattern for each row in turn, so that related nodes get neighbouring ids."""
        columns = [None if maker.uses_new_variables else maker.properties(context, batch) for maker in self._makers]
        rows = [dict(row) for row in batch]
        for position, row in enumerate(rows):
            context.host.check_deadline()
            for maker, column in zip(self._makers, columns, strict=True):
                given = maker.properties(context, [row])[0] if column is None else column[position]
                if given is None:
                    raise values.type_mismatch((dict,), type(None))
                values.check_properties(given.values())
                if self._merging and not all(values.equal(value, value) for value in given.values()):
                    raise GraphError("Cannot merge using a null property value, or NaN")
                row[maker.name] = maker.make(context, row, given)
        return rows


def plan_create(compiler: Compiler, clause: syntax.Create, scope: Scope) -> Operator:
    creation = _PatternCreator(
        compiler, [name_anonymous_elements(compiler, pattern) for pattern in clause.patterns], scope, merging=False
    )

    def change(context: Context, batch: Batch) -> Batch:
        prefetch_assigned_entities(context, batch, creation.bound_nodes)
        return creation.create(context, batch)

    return eager_operator("Create", change)


# SET, REMOVE and MERGE.


def plan_update(compiler: Compiler, clause: syntax.Update, scope: Scope) -> Operator:
    assignments = Assignments(compiler, clause.assignments, scope)

    def run(context: Context, batches: Batches) -> Batches:
        assignments.run(context, rows := collect_rows(context, batches))
        return batched(context, rows)

    return Operator("Update", run)


def plan_merge(compiler: Compiler, clause: syntax.Merge, scope: Scope) -> Operator:
    pattern = name_anonymous_elements(compiler, clause.pattern)
    finder = MergeFinder(compiler, pattern, scope)
    creation = _PatternCreator(compiler, [pattern], scope, merging=True)
    on_create, on_match = Assignments(compiler, clause.on_create, scope), Assignments(compiler, clause.on_match, scope)

    def change(context: Context, batch: Batch) -> Batch:
        find = finder.plan_for_rows(context, batch)
        prefetch_assigned_entities(context, batch, creation.bound_nodes)
        if len(batch) > 1:  # This fetches in a few round trips what the rows will look for one by one.
            for _ in run_plan(find, context, [batch]):
                context.host.check_deadline()
        results: Batch = []
        for row in batch:
            found = collect_rows(context, run_plan(find, context, [[row]]))
            rows = found or creation.create(context, [row])
            (on_match if found else on_create).run(context, rows)
            results += rows
            context.check_row_limit(len(results))
        return results

    return eager_operator("Merge", change, [finder.plan])


# DELETE, FOREACH and indexes.


def plan_delete(compiler: Compiler, clause: syntax.Delete, scope: Scope) -> Operator:
    """Plans DELETE. Deleting a node also deletes its edges, with or without DETACH."""
    for target in clause.targets:
        if isinstance(target, syntax.Operation) and target.operator != "[]":
            raise GraphError("DELETE can only be called on nodes, paths and relationships")
    targets = [compiler.evaluator(target, scope, (Node, Edge, Path)) for target in clause.targets]

    def run(context: Context, batches: Batches) -> Batches:
        rows = collect_rows(context, batches)
        doomed: dict[Entity, None] = {}
        for batch in batched(context, rows):
            for value in (value for target in targets for value in target(context, batch) if value is not None):
                doomed.update(dict.fromkeys((*value.edges, *value.nodes) if type(value) is Path else (value,)))
        for some in batched(context, doomed):
            context.graph.delete(some, context.returns_entities)
            context.deleted.update(some)
        return batched(context, rows)

    return Operator("Delete", run)


def plan_foreach(
    compiler: Compiler, clause: syntax.Foreach, scope: Scope, plan_body: Callable[[Scope], list[Operator]]
) -> Operator:
    source = compiler.evaluator(clause.source, scope, (list,))
    body = plan_body(scope.child({clause.variable: UNKNOWN}))

    def change(context: Context, batch: Batch) -> Batch:
        for row in batch:
            for item in source(context, [row])[0] or ():
                run_plan(body, context, [[{**row, clause.variable: item}]])  # Updating operators run when called.
        return batch

    return eager_operator("Foreach", change, [body])


def _find_index(context: Context, like: Index) -> Index | None:
    for index in context.graph.declared_indexes():
        if (index.key, index.label, index.kind, index.entity) == (like.key, like.label, like.kind, like.entity):
            return index
    return None


def plan_index_command(compiler: Compiler, clause: syntax.IndexCommand) -> Operator:
    options = compiler.evaluator(clause.options or syntax.MapLiteral(()), Scope(), (dict,))

    def change(context: Context, batch: Batch) -> Batch:
        given = options(context, batch)[0] or {}
        for key in clause.keys:
            index = Index(clause.kind, clause.entity, clause.label, key, given)
            existing = _find_index(context, index)
            if clause.create:
                if not (clause.lenient and existing and not existing.automatic):
                    context.graph.create_index(index, in_steps=True)
            elif existing:
                context.graph.drop_index(existing)
            elif not clause.lenient:
                raise GraphError(f"Unable to drop index on :{clause.label}({key}): no such index.")
        return batch

    return eager_operator("Create Index" if clause.create else "Drop Index", change)
