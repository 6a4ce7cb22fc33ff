"""The syntax tree of a Cypher query. Trees are immutable, and equal if they were written alike."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from workers.engines.graph.model import Direction, EntityKind, IndexKind, Value


class Tree(msgspec.Struct, frozen=True):
    """Any node of the syntax tree."""


class Expression(Tree, frozen=True):
    """A syntax node that evaluates to a value."""


class Clause(Tree, frozen=True):
    """A syntax node that transforms rows, such as MATCH or RETURN."""


class Literal(Expression, frozen=True):
    value: Value
    kind: type  # Keeps the literals 1, 1.0 and true from being equal trees.


class Parameter(Expression, frozen=True):
    name: str


class Variable(Expression, frozen=True):
    name: str


class Property(Expression, frozen=True):
    subject: Expression
    key: str


class Operation(Expression, frozen=True):
    """An operator of operations.py with its operands. AND, OR and XOR take any number of them."""

    operator: str
    operands: tuple[Expression, ...]


class HasLabels(Expression, frozen=True):
    subject: Expression
    labels: tuple[str, ...]


class ListLiteral(Expression, frozen=True):
    items: tuple[Expression, ...]


class MapLiteral(Expression, frozen=True):
    entries: tuple[tuple[str, Expression], ...]


class MapProjection(Expression, frozen=True):
    subject: Expression
    everything: bool  # The projection contains `.*`.
    entries: MapLiteral


class Case(Expression, frozen=True):
    branches: tuple[tuple[Expression, Expression], ...]
    default: Expression
    subject: Expression | None


class Call(Expression, frozen=True):
    name: str  # The function's name in lower case. `count(*)` is a count without arguments.
    arguments: tuple[Expression, ...]
    distinct: bool = False


class Comprehension(Expression, frozen=True):
    kind: str  # "list", "all", "any", "none" or "single"
    variable: str
    source: Expression
    where: Expression | None
    result: Expression | None


class Reduce(Expression, frozen=True):
    accumulator: str
    initial: Expression
    variable: str
    source: Expression
    step: Expression


class NodePattern(Tree, frozen=True):
    variable: str | None
    labels: tuple[str, ...]
    properties: MapLiteral | Parameter | None


class EdgePattern(Tree, frozen=True):
    variable: str | None
    types: tuple[str, ...]
    properties: MapLiteral | Parameter | None
    directions: tuple[Direction, ...]  # The direction from the left node, or both if the edge has no arrow.
    hops: tuple[int, int] | None  # The minimum and maximum length of a variable-length edge.


class Pattern(Tree, frozen=True):
    variable: str | None
    nodes: tuple[NodePattern, ...]
    edges: tuple[EdgePattern, ...]
    shortest: str | None = None  # "one" or "all"

    def elements(self) -> list[NodePattern | EdgePattern]:
        return [*self.nodes, *self.edges]


class PatternPredicate(Expression, frozen=True):
    pattern: Pattern


class PatternComprehension(Expression, frozen=True):
    pattern: Pattern
    where: Expression | None
    result: Expression


class ShortestPath(Expression, frozen=True):
    pattern: Pattern


class Union(Tree, frozen=True):
    """A whole query or subquery. Without the word UNION it has one branch."""

    branches: tuple[tuple[Clause, ...], ...]
    distinct: bool = False


class SubqueryExpression(Expression, frozen=True):
    counts: bool  # COUNT {…} rather than EXISTS {…}
    query: Union


class Match(Clause, frozen=True):
    patterns: tuple[Pattern, ...]
    where: Expression | None = None
    optional: bool = False


class Unwind(Clause, frozen=True):
    source: Expression
    variable: str


class Projection(Clause, frozen=True):
    """A WITH clause, or a RETURN clause if `final` is set."""

    final: bool
    distinct: bool
    star: bool
    items: tuple[tuple[str, Expression], ...]
    order: tuple[tuple[Expression, bool], ...]  # True sorts in descending order.
    skip: Expression | None
    limit: Expression | None
    where: Expression | None


class Create(Clause, frozen=True):
    patterns: tuple[Pattern, ...]


class SetProperty(Tree, frozen=True):
    target: Property
    value: Expression


class SetProperties(Tree, frozen=True):
    subject: Expression
    value: Expression
    replace: bool


class SetLabels(Tree, frozen=True):
    subject: Expression
    labels: tuple[str, ...]
    present: bool


Assignment = SetProperty | SetProperties | SetLabels


class Update(Clause, frozen=True):
    """SET or REMOVE."""

    assignments: tuple[Assignment, ...]


class Merge(Clause, frozen=True):
    pattern: Pattern
    on_create: tuple[Assignment, ...]
    on_match: tuple[Assignment, ...]


class Delete(Clause, frozen=True):
    targets: tuple[Expression, ...]


class Foreach(Clause, frozen=True):
    variable: str
    source: Expression
    clauses: tuple[Clause, ...]


class Subquery(Clause, frozen=True):
    query: Union


class ProcedureCall(Clause, frozen=True):
    name: str
    arguments: tuple[Expression, ...]
    yields: tuple[tuple[str, str], ...] | None  # Outputs and their variables; None yields all outputs.
    where: Expression | None


class IndexCommand(Clause, frozen=True):
    create: bool
    kind: IndexKind
    entity: EntityKind
    label: str
    keys: tuple[str, ...]
    options: Expression | None
    lenient: bool  # IF NOT EXISTS, or IF EXISTS


NULL = Literal(None, type(None))
UNBOUNDED = 1 << 62
UPDATING_CLAUSES = (Create, Update, Merge, Delete, Foreach, IndexCommand)


def children(tree: Tree) -> Iterator[Tree]:
    pending = list(reversed(msgspec.structs.astuple(tree)))
    while pending:
        field = pending.pop()
        if isinstance(field, Tree):
            yield field
        elif type(field) is tuple:
            pending += reversed(field)


def walk(tree: Tree) -> Iterator[Tree]:
    """Yields the tree and everything in it."""
    pending = [tree]
    while pending:
        yield (current := pending.pop())
        pending += children(current)


def free_variables(tree: Tree | None) -> set[str]:
    """Returns the free variables of a tree, including all variables that its patterns name."""
    match tree:
        case None:
            return set()
        case Variable():
            return {tree.name}
        case Comprehension():
            return free_variables(tree.source) | (
                (free_variables(tree.where) | free_variables(tree.result)) - {tree.variable}
            )
        case Reduce():
            inner = free_variables(tree.step) - {tree.variable, tree.accumulator}
            return free_variables(tree.initial) | free_variables(tree.source) | inner
    found: set[str] = set().union(*map(free_variables, children(tree)))
    if isinstance(tree, NodePattern | EdgePattern | Pattern) and tree.variable is not None:
        found.add(tree.variable)
    return found


def conjuncts(condition: Expression | None) -> list[Expression]:
    """Splits a condition at its ANDs."""
    if isinstance(condition, Operation) and condition.operator == "AND":
        return [part for operand in condition.operands for part in conjuncts(operand)]
    return [] if condition is None else [condition]


def calls_random_function(tree: Tree) -> bool:
    return any(isinstance(part, Call) and part.name in ("rand", "randomuuid") for part in walk(tree))
