"""Plans and runs the assignments of SET, REMOVE, and MERGE's ON CREATE and ON MATCH.

Their values are those from before the clause, so two properties can be swapped and the order of rows does not matter.
The exception is what an assignment reads from its own target: there it sees the earlier rows, so that
`SET n.total = n.total + x` adds up. It also sees what its row has assigned to that target through another variable,
so that `SET a.coins = a.coins - 5, b.coins = b.coins + 5` changes nothing if both are one node.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Hashable, Iterable, Sequence
from typing import Any, NamedTuple, cast

from workers.engines.graph.access import Graph
from workers.engines.graph.cypher import evaluators, syntax, values
from workers.engines.graph.cypher.compiler import Compiler
from workers.engines.graph.cypher.matching import properties_read
from workers.engines.graph.cypher.operations import Column, property_maps
from workers.engines.graph.cypher.runtime import Batch, Context, Evaluator, Row, RowBudget, batched
from workers.engines.graph.cypher.scope import Scope
from workers.engines.graph.cypher.syntax import SetLabels, SetProperty, Variable
from workers.engines.graph.cypher.values import ENTITY, KEYED
from workers.engines.graph.model import Entity, Node, Value


class _Assignment(NamedTuple):
    target: Evaluator
    value: Evaluator
    apply: Callable[[Context, Value, Value], None]  # Takes the target and the value.
    reads_target: bool = False
    is_local: bool = False  # The value reads only the target's properties, so it need not be computed in advance.
    # The earlier assignments that may change what this one reads from its target, through another expression.
    aliases: tuple[int, ...] = ()


class _GraphBeforeClause:
    """The graph with the labels and properties from before a clause, except for those of one target."""

    def __init__(self, graph: Graph) -> None:
        self._graph = graph
        self._target: Value = None
        self._properties: dict[Entity, dict[str, Value]] = {}
        self._labels: dict[int, Sequence[str]] = {}

    def __getattr__(self, name: str) -> Any:
        return getattr(self._graph, name)

    def save_original_values(self, entity: Entity) -> None:
        """Saves the entity's original labels and properties. Must be called before each change."""
        if entity not in self._properties:
            self._properties[entity] = self._graph.properties([entity])[0]
            if type(entity) is Node:
                self._labels[entity] = self._graph.labels([entity])[0]

    def evaluate(self, value: Evaluator, context: Context, row: Row, target: Value) -> Value:
        context.graph, self._target = cast(Graph, self), target
        try:
            return value(context, [row])[0]
        finally:
            context.graph = self._graph

    def _uses_original_values(self, entity: Value) -> bool:
        return entity in self._properties and entity != self._target

    def labels(self, nodes: Sequence[int]) -> list[Sequence[str]]:
        pairs = zip(nodes, self._graph.labels(nodes), strict=True)
        return [self._labels[node] if self._uses_original_values(node) else now for node, now in pairs]

    def property_values(self, entities: Sequence[Entity], key: str) -> list[Value]:
        pairs = zip(entities, self._graph.property_values(entities, key), strict=True)
        return [self._properties[one].get(key) if self._uses_original_values(one) else now for one, now in pairs]

    def properties(self, entities: Sequence[Entity]) -> list[dict[str, Value]]:
        pairs = zip(entities, self._graph.properties(entities), strict=True)
        return [self._properties[one] if self._uses_original_values(one) else now for one, now in pairs]

    def cached_for_part(self, part: int, name: Hashable, build: Callable[[], tuple[Value, int]]) -> Value:
        """Builds the value without caching it, because it may reflect properties that have since changed."""
        return build()[0]


def prefetch_assigned_entities(context: Context, rows: Batch, names: Iterable[str]) -> None:
    """Fetches in one batch the data that is needed to change the entities in these variables."""
    if len(rows) > 1 and (entities := {row[name] for name in names for row in rows if type(row[name]) in ENTITY}):
        context.graph.prepare_writes(entities - context.deleted)


def _subject_of(tree: syntax.Assignment) -> syntax.Expression:
    return tree.target.subject if isinstance(tree, SetProperty) else tree.subject


def _aliases(tree: syntax.Assignment, earlier: Sequence[syntax.Assignment]) -> tuple[int, ...]:
    """The positions of the earlier assignments on which this one depends if they turn out to have its target."""
    subject = _subject_of(tree)
    if isinstance(tree, SetLabels) or syntax.free_variables(tree.value).isdisjoint(syntax.free_variables(subject)):
        return ()
    keys = properties_read(tree.value, subject.name) if isinstance(subject, Variable) else None
    return tuple(
        at
        for at, other in enumerate(earlier)
        if _subject_of(other) != subject
        and (keys is None or not isinstance(other, SetProperty) or other.target.key in keys)
    )


class Assignments:
    """The assignments of one clause."""

    def __init__(self, compiler: Compiler, trees: Sequence[syntax.Assignment], scope: Scope) -> None:
        self._compiler, self._scope = compiler, scope
        self._names = {name for tree in trees for name in syntax.free_variables(tree) if name in scope}
        self._assignments = [
            self._plan_assignment(tree)._replace(aliases=_aliases(tree, trees[:at])) for at, tree in enumerate(trees)
        ]

    def _plan_assignment(self, tree: syntax.Assignment) -> _Assignment:
        if isinstance(tree, SetLabels):

            def set_labels(context: Context, node: Node, _: Value) -> None:
                for label in tree.labels:
                    context.graph.set_label(node, label, tree.present)

            target = self._compiler.evaluator(tree.subject, self._scope, (Node,))
            return _Assignment(target, evaluators.constant_evaluator(None), set_labels)
        subject = _subject_of(tree)
        target = self._compiler.evaluator(subject, self._scope, ENTITY)
        read = syntax.free_variables(tree.value)
        is_local = (
            isinstance(subject, Variable) and read == {subject.name} and bool(properties_read(tree.value, subject.name))
        )
        reads = not read.isdisjoint(syntax.free_variables(subject)), is_local
        if isinstance(tree, SetProperty):

            def set_property(context: Context, entity: Value, value: Value) -> None:
                values.check_properties((value,))
                context.graph.set_properties(entity, {tree.target.key: value}, False)

            return _Assignment(target, self._compiler.evaluator(tree.value, self._scope), set_property, *reads)
        source = self._compiler.evaluator(tree.value, self._scope, KEYED)

        def set_properties(context: Context, entity: Value, given: Value) -> None:
            if given is None:
                raise values.type_mismatch(KEYED, type(None))
            values.check_properties(given.values())
            context.graph.set_properties(entity, given, tree.replace)

        def evaluate_property_maps(context: Context, rows: Batch) -> Column:
            return property_maps(context, source(context, rows))

        return _Assignment(target, evaluate_property_maps, set_properties, *reads)

    def run(self, context: Context, rows: Batch) -> None:
        if not self._assignments:
            return
        holding, seen = RowBudget(context), set[Value]()
        batches = [(batch, self._evaluate_batch(context, batch, holding, seen)) for batch in batched(context, rows)]
        needs_formers = any(
            not one.is_local
            and (
                len(found) + targets.count(None) < len(targets)
                or any(any(map(operator.eq, targets, columns[alias][0])) for alias in one.aliases)
            )
            for _, columns in batches
            for one, (targets, found) in zip(self._assignments, columns, strict=True)
        )
        before = _GraphBeforeClause(context.graph)
        for batch, columns in batches:
            prefetch_assigned_entities(context, batch, self._names)
            for at, row in enumerate(batch):
                context.host.check_deadline()
                changes = [
                    (one, entity, found[at] if at in found else before.evaluate(one.value, context, row, entity))
                    for one, (targets, found) in zip(self._assignments, columns, strict=True)
                    if (entity := targets[at]) is not None
                ]
                for assignment, entity, value in changes:
                    if assignment.aliases and any(columns[alias][0][at] == entity for alias in assignment.aliases):
                        value = before.evaluate(assignment.value, context, row, entity)
                    if needs_formers:
                        before.save_original_values(entity)
                    assignment.apply(context, entity, value)

    def _evaluate_batch(
        self, context: Context, batch: Batch, holding: RowBudget, seen: set[Value]
    ) -> list[tuple[Column, dict[int, Value]]]:
        """Returns each assignment's targets, and its values by row position where they do not depend on earlier
        rows.

        `seen` collects the targets of all rows so far.
        """
        targets = [assignment.target(context, batch) for assignment in self._assignments]
        due: list[list[int]] = [[] for _ in targets]
        for at, entities in enumerate(zip(*targets, strict=True)):
            for assignment, entity, positions in zip(self._assignments, entities, due, strict=True):
                if not (entity is None or assignment.is_local or (assignment.reads_target and entity in seen)):
                    positions.append(at)
            seen.update(entities)
        columns = []
        for assignment, column, positions in zip(self._assignments, targets, due, strict=True):
            context.check_not_deleted(column)
            found = dict(evaluators.evaluate_selected_rows(assignment.value, context, batch, positions))
            holding.add(0, found.values())
            columns.append((column, found))
        return columns
