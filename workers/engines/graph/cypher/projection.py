"""Plans WITH and RETURN, and decides what their ORDER BY and WHERE can see."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from workers.engines.graph.cypher import evaluators, grouping, scans, syntax
from workers.engines.graph.cypher.aggregates import AGGREGATES
from workers.engines.graph.cypher.compiler import Compiler, check_arity
from workers.engines.graph.cypher.runtime import Evaluator, Operator
from workers.engines.graph.cypher.scope import Scope, StaticType
from workers.engines.graph.cypher.syntax import Call, Expression, Projection, Variable
from workers.engines.graph.model import GraphError

Items = Sequence[tuple[str, Expression]]
Computed = dict[Expression, tuple[str, StaticType]]


def aggregate_calls(tree: syntax.Tree) -> Iterator[Call]:
    """The outermost aggregates, in the places that are evaluated once for each row."""
    match tree:
        case Call() if tree.name in AGGREGATES:
            yield tree
        case syntax.Comprehension():
            yield from aggregate_calls(tree.source)
        case syntax.Reduce():
            yield from aggregate_calls(tree.initial)
            yield from aggregate_calls(tree.source)
        case syntax.SubqueryExpression() | syntax.PatternComprehension():
            return
        case _:
            for child in syntax.children(tree):
                yield from aggregate_calls(child)


def _has_aggregate(tree: syntax.Tree) -> bool:
    return any(aggregate_calls(tree))


def _is_variable_or_property(tree: Expression) -> bool:
    """Only a grouping key that is a variable, or a property of one, may appear again beside an aggregate."""
    return isinstance(tree, Variable) or (isinstance(tree, syntax.Property) and _is_variable_or_property(tree.subject))


def plan_projection(
    compiler: Compiler, clause: Projection, scope: Scope, weight: str | None = None, presorted: bool = False
) -> tuple[list[Operator], Scope]:
    """Plans WITH or RETURN. Returns the operators, and the following scope with its variables in column order."""
    items = [(name, Variable(name)) for name in scope.visible_variables() if clause.star] + list(clause.items)
    names = [name for name, _ in items]
    if len(set(names)) < len(names):
        raise GraphError("Error: Multiple result columns with the same name are not supported.")
    if clause.final and not names:
        raise GraphError("RETURN * is not allowed when there are no variables in scope")
    plan: list[Operator] = []
    grouped = any(_has_aggregate(tree) for _, tree in items)
    if grouped:
        operator, keys, scope = _plan_grouping(compiler, items, scope, weight)
        plan.append(operator)
        by_key = Scope(scope.variables, keys)
        columns = [compiler.compile(tree, by_key if tree in keys else scope) for _, tree in items]
    else:
        columns = [compiler.compile(tree, scope) for _, tree in items]
    after = Scope({name: column.static for name, column in zip(names, columns, strict=True)})
    looks_back = bool(clause.order or clause.where)
    plan.append(grouping.project_operator(names, [column.evaluate for column in columns], keep=looks_back))
    if clause.distinct:
        plan.append(grouping.distinct_operator(names))

    def visible_to(tree: Expression) -> Scope:
        return _scope_for_order_and_where(items, scope, after, clause.distinct and not grouped, _has_aggregate(tree))

    if clause.order or clause.skip or clause.limit:
        order = [compiler.evaluator(tree, visible_to(tree)) for tree, _ in clause.order]
        skip, limit = (
            _plan_skip_or_limit(compiler, "SKIP", clause.skip),
            _plan_skip_or_limit(compiler, "LIMIT", clause.limit),
        )
        plan.append(grouping.sort_and_slice(order, [down for _, down in clause.order], skip, limit, presorted))
    if clause.where:
        plan.append(scans.filter_rows([compiler.compile_condition(clause.where, visible_to(clause.where))]))
    return plan, after


def _scope_for_order_and_where(
    items: Items, before: Scope, after: Scope, distinct: bool, beside_aggregate: bool
) -> Scope:
    """ORDER BY and WHERE see the new columns, the expressions that made them, and what is left of the former scope."""
    redefined = {name for name, tree in items if tree != Variable(name)}
    computed: Computed = {tree: held for tree, held in before.computed.items() if _has_aggregate(tree)}
    for name, tree in items:
        repeatable = not syntax.calls_random_function(tree) and redefined.isdisjoint(syntax.free_variables(tree))
        if repeatable and tree != Variable(name) and (_is_variable_or_property(tree) or not beside_aggregate):
            computed[tree] = name, after.variables[name]
    return Scope(({} if distinct else before.variables) | after.variables, computed)


def _plan_skip_or_limit(compiler: Compiler, clause: str, tree: Expression | None) -> Evaluator | None:
    if isinstance(tree, syntax.Literal):
        grouping.check_skip_or_limit(clause, tree.value)
    return compiler.evaluator(tree, Scope()) if tree else None


def _plan_grouping(
    compiler: Compiler, items: Items, scope: Scope, weight: str | None
) -> tuple[Operator, Computed, Scope]:
    """Returns the operator, its grouping keys, and the scope of the expressions that contain aggregates."""
    trees = [tree for _, tree in items if not _has_aggregate(tree)]
    # `RETURN n {.name, friends: collect(m)}` groups by n.
    trees += [tree.subject for _, tree in items if isinstance(tree, syntax.MapProjection) and _has_aggregate(tree)]
    keys: Computed = {}
    key_evaluators = []
    for tree in dict.fromkeys(trees):
        compiled = compiler.compile(tree, scope)
        keys[tree] = tree.name if isinstance(tree, Variable) else compiler.hidden_variable(), compiled.static
        key_evaluators.append(compiled.evaluate)
    computed = {
        tree: held for tree, held in keys.items() if _is_variable_or_property(tree) and not isinstance(tree, Variable)
    }
    calls = []
    for call in dict.fromkeys(call for _, tree in items for call in aggregate_calls(tree)):
        calls.append(planned := _plan_aggregate_call(compiler, call, scope))
        computed[call] = planned.variable, StaticType(planned.function.result)
    variables = {tree.name: static for tree, (_, static) in keys.items() if isinstance(tree, Variable)}
    for _, tree in items:
        if tree not in keys:
            _check_uses_only_grouping_keys(tree, Scope(variables, computed), scope)
    operator = grouping.aggregate_operator([name for name, _ in keys.values()], key_evaluators, calls, weight)
    return operator, keys, Scope(variables, computed)


def _check_uses_only_grouping_keys(tree: syntax.Tree, grouped: Scope, before: Scope) -> None:
    if tree in grouped.computed:
        return
    if isinstance(tree, syntax.Comprehension | syntax.Reduce):
        _check_uses_only_grouping_keys(
            tree.source, grouped, before
        )  # The compiler checks the rest, with its local variables.
        return
    if isinstance(tree, Variable | syntax.NodePattern | syntax.EdgePattern):
        name = tree.name if isinstance(tree, Variable) else tree.variable
        if (name in before or tree in before.computed) and name not in grouped:
            raise GraphError(f"'{name}' is used beside an aggregate but is not a grouping key; add it as a column")
    for child in syntax.children(tree):
        _check_uses_only_grouping_keys(child, grouped, before)


def _plan_aggregate_call(compiler: Compiler, call: Call, scope: Scope) -> grouping.AggregateCall:
    function = AGGREGATES[call.name]
    if call == Call("count", ()):
        arguments = [evaluators.constant_evaluator(True)]
    else:
        check_arity(call.name, len(call.arguments), len(function.operands), len(function.operands))
        if syntax.calls_random_function(call):
            raise GraphError("An aggregate cannot contain a random function; compute it in a WITH first")
        pairs = zip(call.arguments, function.operands, strict=True)
        arguments = [compiler.evaluator(argument, scope, types) for argument, types in pairs]
    return grouping.AggregateCall(compiler.hidden_variable(), function, call.distinct, arguments)
