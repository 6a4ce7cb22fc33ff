"""Checks an expression against its scope and compiles it to an evaluator.

An operand whose type is known to be wrong is refused here. One whose type is unknown is checked when the query runs.
"""

from __future__ import annotations

import abc
import itertools
from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from workers.engines.graph.cypher import evaluators, syntax
from workers.engines.graph.cypher.aggregates import AGGREGATES
from workers.engines.graph.cypher.functions import FUNCTIONS, NULLARY_FUNCTIONS, UNSUPPORTED_FUNCTIONS
from workers.engines.graph.cypher.operations import OPERATORS, Signature, exclusive_or
from workers.engines.graph.cypher.runtime import Evaluator, Operator
from workers.engines.graph.cypher.scope import HIDDEN, UNKNOWN, Scope, StaticType
from workers.engines.graph.cypher.syntax import Expression
from workers.engines.graph.cypher.values import ANY, DOTTED, ENTITY, KEYED, Types
from workers.engines.graph.model import GraphError, Index, Path

_BOOLEAN = StaticType(bool)


class CompiledExpression(NamedTuple):
    evaluate: Evaluator
    static: StaticType = UNKNOWN
    constant: bool = False  # The expression has the same value in all rows.


def _fold_if_constant(
    evaluate: Evaluator, static: StaticType, operands: Sequence[CompiledExpression]
) -> CompiledExpression:
    if all(operand.constant for operand in operands):
        return CompiledExpression(evaluators.once_per_batch(evaluate), static, True)
    return CompiledExpression(evaluate, static)


def check_arity(name: str, given: int, least: int, most: int) -> None:
    if not least <= given <= most:
        expected = f"at least {least}" if given < least else f"at most {most}"
        raise GraphError(f"Received {given} arguments to '{name}', expected {expected}")


class Compiler(abc.ABC):
    """Compiles the expressions of one query. The subclass in planner.py plans the clauses that they may contain."""

    def __init__(self, indexes: Sequence[Index]) -> None:
        self.indexes = indexes  # The graph's range indexes.
        self.parameters: set[str] = set()  # The names of the parameters that the query uses.
        self._numbers = itertools.count()

    @abc.abstractmethod
    def plan_match(self, clause: syntax.Match, scope: Scope) -> list[Operator]:
        """Plans a MATCH, and adds its variables to the scope."""

    @abc.abstractmethod
    def plan_nested(self, query: syntax.Union, scope: Scope, counts: bool) -> list[Operator]:
        """Plans the subquery of COUNT {…} if `counts` is set, and of EXISTS {…} otherwise."""

    def hidden_variable(self) -> str:
        return f"{HIDDEN}{next(self._numbers)}"

    def evaluator(self, tree: Expression, scope: Scope, expected: Types = ANY) -> Evaluator:
        return self.compile_typed(tree, scope, expected).evaluate

    def compile_condition(self, tree: Expression, scope: Scope) -> Evaluator:
        return self.compile_typed(tree, scope, (bool,)).evaluate

    def compile_typed(self, tree: Expression, scope: Scope, expected: Types) -> CompiledExpression:
        """Compiles an expression whose values must be null or have one of these types."""
        if isinstance(tree, syntax.PatternPredicate) and expected == (bool,):
            return self._compile_pattern_predicate(tree, scope)
        compiled = self.compile(tree, scope)
        compiled.static.require(expected)
        if compiled.static.kind is None and expected is not ANY:
            return compiled._replace(evaluate=evaluators.type_checked_evaluator(compiled.evaluate, expected))
        return compiled

    def compile(self, tree: Expression, scope: Scope) -> CompiledExpression:
        if scope.computed and tree in scope.computed:
            name, static = scope.computed[tree]
            return CompiledExpression(evaluators.variable_evaluator(name), static)
        match tree:
            case syntax.Literal():
                return CompiledExpression(
                    evaluators.constant_evaluator(tree.value),
                    StaticType(None if tree.value is None else tree.kind),
                    True,
                )
            case syntax.Parameter():
                self.parameters.add(tree.name)
                return CompiledExpression(evaluators.parameter_evaluator(tree.name), UNKNOWN, True)
            case syntax.Variable():
                if tree.name not in scope:
                    raise GraphError(f"'{tree.name}' not defined")
                return CompiledExpression(evaluators.variable_evaluator(tree.name), scope.variables[tree.name])
            case syntax.Property():
                subject = self.compile(tree.subject, scope)
                subject.static.require(DOTTED)
                return _fold_if_constant(evaluators.property_access(subject.evaluate, tree.key), UNKNOWN, [subject])
            case syntax.Operation():
                return self._compile_operation(tree, scope)
            case syntax.Call():
                return self._compile_call(tree, scope)
            case syntax.HasLabels():
                entity = self.evaluator(tree.subject, scope, ENTITY)
                return CompiledExpression(evaluators.has_labels(entity, tree.labels), _BOOLEAN)
            case syntax.ListLiteral():
                return self._compile_list(tree, scope)
            case syntax.MapLiteral():
                items = [self.compile(item, scope) for _, item in tree.entries]
                evaluate = evaluators.map_literal([key for key, _ in tree.entries], [item.evaluate for item in items])
                return _fold_if_constant(evaluate, StaticType(dict), items)
            case syntax.MapProjection():
                base, entries = self.evaluator(tree.subject, scope, KEYED), self.evaluator(tree.entries, scope)
                return CompiledExpression(evaluators.map_projection(base, tree.everything, entries), StaticType(dict))
            case syntax.Case():
                return self._compile_case(tree, scope)
            case syntax.Comprehension():
                return self._compile_comprehension(tree, scope)
            case syntax.Reduce():
                return self._compile_reduce(tree, scope)
            case syntax.PatternComprehension():
                return self._compile_pattern_comprehension(tree, scope)
            case syntax.ShortestPath():
                return self._compile_shortest_path(tree, scope)
            case syntax.SubqueryExpression():
                return self._compile_subquery(tree, scope)
        raise GraphError("A pattern can only be used as a condition; for its paths, write [p = pattern | p]")

    def _compile_application(
        self, signature: Signature, trees: Sequence[Expression], scope: Scope
    ) -> CompiledExpression:
        operands = [
            self.compile_typed(tree, scope, types) for tree, types in zip(trees, signature.operands, strict=False)
        ]
        evaluate = evaluators.function_call(signature, [operand.evaluate for operand in operands])
        return _fold_if_constant(evaluate, StaticType(signature.result), operands)

    def _compile_operation(self, tree: syntax.Operation, scope: Scope) -> CompiledExpression:
        if tree.operator in ("AND", "OR"):
            operands = [self.compile_condition(operand, scope) for operand in tree.operands]
            return CompiledExpression(evaluators.and_or(operands, decisive=tree.operator == "OR"), _BOOLEAN)
        signature = exclusive_or(len(tree.operands)) if tree.operator == "XOR" else OPERATORS[tree.operator]
        return self._compile_application(signature, tree.operands, scope)

    def _compile_call(self, tree: syntax.Call, scope: Scope) -> CompiledExpression:
        name, arguments = tree.name, tree.arguments
        if name in AGGREGATES:
            raise GraphError(f"Invalid use of aggregating function '{name}'")
        if tree.distinct:
            raise GraphError(f"DISTINCT is only for aggregating functions, which '{name}' is not")
        if name == "size" and len(arguments) == 1 and isinstance(arguments[0], syntax.PatternPredicate):
            return self._compile_pattern_predicate(arguments[0], scope, counts=True)
        if name in FUNCTIONS and (arguments or name not in NULLARY_FUNCTIONS):
            signature = FUNCTIONS[name]
            check_arity(name, len(arguments), len(signature.operands) - signature.optional, len(signature.operands))
            return self._compile_application(signature, arguments, scope)
        if name in NULLARY_FUNCTIONS:
            check_arity(name, len(arguments), 0, 0)
            function, result = NULLARY_FUNCTIONS[name]
            return CompiledExpression(
                evaluators.nullary_call_evaluator(function), StaticType(result), not syntax.calls_random_function(tree)
            )
        if name == "coalesce":
            check_arity(name, len(arguments), 1, len(arguments))
            return CompiledExpression(evaluators.coalesce([self.evaluator(argument, scope) for argument in arguments]))
        if name == "exists":
            check_arity(name, len(arguments), 1, 1)
            if isinstance(arguments[0], syntax.PatternPredicate):
                return self._compile_pattern_predicate(arguments[0], scope)
            return self._compile_application(OPERATORS["IS NOT NULL"], arguments, scope)
        if why := UNSUPPORTED_FUNCTIONS.get(name.partition(".")[0]):
            raise GraphError(f"Unknown function '{name}': {why}")
        raise GraphError(f"Unknown function '{name}'")

    def _compile_list(self, tree: syntax.ListLiteral, scope: Scope) -> CompiledExpression:
        items = [self.compile(item, scope) for item in tree.items]
        kinds = {item.static.kind for item in items}
        static = StaticType(list, kinds.pop() if len(kinds) == 1 else None)
        literals = [item.value for item in tree.items if isinstance(item, syntax.Literal)]
        if len(literals) == len(items):
            return CompiledExpression(evaluators.constant_evaluator(literals), static, True)
        return _fold_if_constant(evaluators.list_literal([item.evaluate for item in items]), static, items)

    def _compile_case(self, tree: syntax.Case, scope: Scope) -> CompiledExpression:
        subject = self.evaluator(tree.subject, scope) if tree.subject else None
        test = self.evaluator if subject else self.compile_condition
        branches = [(test(when, scope), self.evaluator(then, scope)) for when, then in tree.branches]
        return CompiledExpression(evaluators.case_evaluator(subject, branches, self.evaluator(tree.default, scope)))

    def _compile_comprehension(self, tree: syntax.Comprehension, scope: Scope) -> CompiledExpression:
        source = self.compile_typed(tree.source, scope, (list,))
        inner = scope.child({tree.variable: StaticType(source.static.item)})
        where = self.compile_condition(tree.where, inner) if tree.where else None
        if tree.kind != "list":
            assert where is not None
            return CompiledExpression(
                evaluators.quantifier_evaluator(tree.kind, tree.variable, source.evaluate, where), _BOOLEAN
            )
        result = self.compile(tree.result or syntax.Variable(tree.variable), inner)
        evaluate = evaluators.list_comprehension(tree.variable, source.evaluate, where, result.evaluate)
        return CompiledExpression(evaluate, StaticType(list, result.static.kind))

    def _compile_reduce(self, tree: syntax.Reduce, scope: Scope) -> CompiledExpression:
        if tree.accumulator == tree.variable:
            raise GraphError(f"Variable `{tree.variable}` already declared")
        initial, source = self.evaluator(tree.initial, scope), self.compile_typed(tree.source, scope, (list,))
        inner = scope.child({tree.accumulator: UNKNOWN, tree.variable: StaticType(source.static.item)})
        step = self.evaluator(tree.step, inner)
        return CompiledExpression(
            evaluators.reduce_expression(tree.accumulator, initial, tree.variable, source.evaluate, step)
        )

    def _compile_pattern_comprehension(self, tree: syntax.PatternComprehension, scope: Scope) -> CompiledExpression:
        inner = scope.child()
        plan = self.plan_match(syntax.Match((tree.pattern,), tree.where), inner)
        result = self.compile(tree.result, inner)
        evaluate = evaluators.pattern_comprehension(plan, self.hidden_variable(), result.evaluate)
        return CompiledExpression(evaluate, StaticType(list, result.static.kind))

    def _require_bound(self, pattern: syntax.Pattern, scope: Scope) -> None:
        for name in (element.variable for element in pattern.elements()):
            if name is not None and name not in scope:
                raise GraphError(f"'{name}' not defined: a pattern in an expression cannot introduce variables")

    def _compile_pattern_predicate(
        self, tree: syntax.PatternPredicate, scope: Scope, counts: bool = False
    ) -> CompiledExpression:
        self._require_bound(tree.pattern, scope)
        query = syntax.Union(((syntax.Match((tree.pattern,)),),))
        return self._compile_subquery(syntax.SubqueryExpression(counts, query), scope)

    def _compile_shortest_path(self, tree: syntax.ShortestPath, scope: Scope) -> CompiledExpression:
        self._require_bound(tree.pattern, scope)
        name = self.hidden_variable()
        pattern = msgspec.structs.replace(tree.pattern, variable=name)
        paths = self._compile_pattern_comprehension(
            syntax.PatternComprehension(pattern, None, syntax.Variable(name)), scope
        )
        if pattern.shortest == "all":
            return paths
        return CompiledExpression(evaluators.function_call(FUNCTIONS["head"], [paths.evaluate]), StaticType(Path))

    def _compile_subquery(self, tree: syntax.SubqueryExpression, scope: Scope) -> CompiledExpression:
        static = StaticType(int) if tree.counts else _BOOLEAN
        first, *others = [clause for branch in tree.query.branches for clause in branch]
        if not others and isinstance(first, syntax.Match) and (tree.counts or _has_few_matches(first, scope)):
            plan = self.plan_match(first, scope.child())
            return CompiledExpression(evaluators.count_by_batch(plan, self.hidden_variable(), not tree.counts), static)
        return CompiledExpression(
            evaluators.count_by_row(self.plan_nested(tree.query, scope, tree.counts), not tree.counts), static
        )


def _has_few_matches(clause: syntax.Match, scope: Scope) -> bool:
    """Whether the MATCH is a single hop from a bound node. For such a pattern, finding all matches of a batch is
    faster than stopping at each row's first match."""
    pattern, *others = clause.patterns
    single_hop = not others and not clause.optional and len(pattern.edges) == 1 and pattern.edges[0].hops is None
    return single_hop and any(node.variable in scope for node in pattern.nodes)
