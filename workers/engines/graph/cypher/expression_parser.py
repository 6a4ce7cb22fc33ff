"""Parses expressions and patterns, by recursive descent and precedence climbing. parser.py adds the clauses."""

from __future__ import annotations

import abc
from collections.abc import Callable

from workers.engines.graph.cypher import syntax
from workers.engines.graph.cypher.lexer import Cursor, TokenKind, number_value, string_value, unquote_name
from workers.engines.graph.cypher.syntax import Expression, Literal, Operation
from workers.engines.graph.model import Direction, GraphError, Value

DEPTH_MAX = 100  # The maximum nesting of expressions and subqueries. Every later stage recurses over the tree.


# Operator precedence, lowest first.
_OR, _XOR, _AND, _NOT, _COMPARISON, _PREDICATE, _SUM, _PRODUCT, _POWER, _SIGN = range(10)
_STRENGTHS = {
    "OR": _OR,
    "XOR": _XOR,
    "AND": _AND,
    **dict.fromkeys(("=", "<>", "!=", "<", ">", "<=", ">="), _COMPARISON),
    **dict.fromkeys(("IN", "IS", "STARTS", "ENDS", "CONTAINS", "=~"), _PREDICATE),
    **dict.fromkeys("+-", _SUM),
    **dict.fromkeys("*/%", _PRODUCT),
    "^": _POWER,
}
_CONSTANTS = {"NULL": None, "TRUE": True, "FALSE": False}
_SHORTEST = {"SHORTESTPATH": "one", "ALLSHORTESTPATHS": "all"}


def literal(value: Value) -> Literal:
    return Literal(value, type(value))


class ExpressionParser(Cursor, abc.ABC):
    def __init__(self, text: str) -> None:
        super().__init__(text)
        self._depth = 0

    @abc.abstractmethod
    def parse_union(self) -> syntax.Union:
        """Parses the clauses of a query or subquery."""

    def parse_comma_list[Item](self, item: Callable[[], Item]) -> tuple[Item, ...]:
        items = [item()]
        while self.accept(","):
            items.append(item())
        return tuple(items)

    def parse_bracketed_list[Item](self, opener: str, item: Callable[[], Item], closer: str) -> tuple[Item, ...]:
        self.expect(opener)
        items = () if self.at_token(closer) else self.parse_comma_list(item)
        self.expect(closer)
        return items

    def parse_nested[Item](self, parse: Callable[[], Item]) -> Item:
        self._depth += 1
        if self._depth > DEPTH_MAX:
            raise GraphError(f"The query is nested more than {DEPTH_MAX} levels deep")
        item = parse()
        self._depth -= 1
        return item

    def parse_where(self) -> Expression | None:
        return self.parse_expression() if self.accept("WHERE") else None

    # Operators.

    def parse_expression(self, weakest: int = _OR) -> Expression:
        return self.parse_nested(lambda: self._parse_operators(weakest))

    def _parse_operators(self, weakest: int) -> Expression:
        left = self._parse_unary(weakest)
        while (strength := _STRENGTHS.get(self.peek().key, -1)) >= weakest:
            if strength <= _AND:
                operator, operands = self.peek().key, [left]
                while self.accept(operator):
                    operands.append(self.parse_expression(strength + 1))
                left = Operation(operator, tuple(operands))
            elif strength == _COMPARISON:
                left = self._parse_comparisons(left)
            elif self.accept("IS"):
                left = Operation("IS NOT NULL" if self.accept("NOT") else "IS NULL", (left,))
                self.expect("NULL")
            else:
                operator = self.advance().key
                if operator in ("STARTS", "ENDS"):
                    self.expect("WITH")
                    operator += " WITH"
                left = Operation(operator, (left, self.parse_expression(strength + 1)))
        return left

    def _parse_comparisons(self, left: Expression) -> Expression:
        """`a < b < c` means `a < b AND b < c`."""
        tests: list[Expression] = []
        while _STRENGTHS.get(self.peek().key) == _COMPARISON:
            # The middle operand appears twice in the tree, so chains within it would double the tree at each level.
            if tests and _has_comparison_chain(left):
                raise GraphError("A chain of comparisons cannot be the middle operand of another; use AND")
            operator = self.advance().key.replace("!=", "<>")
            right = self.parse_expression(_COMPARISON + 1)
            tests.append(Operation(operator, (left, right)))
            left = right
        return tests[0] if len(tests) == 1 else Operation("AND", tuple(tests))

    def _parse_unary(self, weakest: int) -> Expression:
        key = self.peek().key
        if key == "NOT" and weakest <= _PREDICATE:
            self.advance()
            return Operation("NOT", (self.parse_expression(max(weakest, _NOT)),))
        if key == "-" and self.peek(1).kind is TokenKind.NUMBER:
            self.advance()
            return literal(number_value("-" + self.advance().text))
        if key in ("-", "+"):
            self.advance()
            return Operation(f"unary {key}", (self.parse_expression(_SIGN),))
        return self.parse_postfix()

    def parse_postfix(self) -> Expression:
        subject = self._parse_atom()
        while (key := self.peek().key) in (".", "[", ":"):
            if key == ":":
                return syntax.HasLabels(subject, self.parse_labels())
            self.advance()
            subject = syntax.Property(subject, self.expect_name()) if key == "." else self._parse_subscript(subject)
        return subject

    def _parse_subscript(self, subject: Expression) -> Expression:
        low = literal(0) if self.at_token("..") else self.parse_expression()
        if self.accept("]"):
            return Operation("[]", (subject, low))
        self.expect("..")
        high = literal(syntax.UNBOUNDED) if self.at_token("]") else self.parse_expression()
        self.expect("]")
        return Operation("[..]", (subject, low, high))

    # Atoms.

    def _parse_atom(self) -> Expression:
        token = self.peek()
        if token.kind is TokenKind.NUMBER:
            return literal(number_value(self.advance().text))
        if token.kind is TokenKind.STRING:
            return literal(string_value(self.advance().text))
        if token.kind is TokenKind.PARAMETER:
            return self._parse_parameter()
        if token.key == "[":
            return self._parse_list_or_comprehension()
        if token.key == "{":
            return self._parse_map()
        if self._at_pattern(0):
            return syntax.PatternPredicate(self.parse_pattern())
        if self.accept("("):
            inner = self.parse_expression()
            self.expect(")")
            return inner
        if not self.at_name():
            raise self.syntax_error("an expression")
        return self._parse_keyword_atom() or self._parse_named_atom()

    def _parse_parameter(self) -> syntax.Parameter:
        return syntax.Parameter(unquote_name(self.advance().text[1:]))

    def _parse_keyword_atom(self) -> Expression | None:
        key = self.peek().key
        if key in _CONSTANTS:
            return literal(_CONSTANTS[self.advance().key])
        if self.accept("CASE"):
            return self._parse_case()
        if self.accept("COUNT", "(", "*", ")"):
            return syntax.Call("count", ())
        if key in ("EXISTS", "COUNT") and self.at_token("{", ahead=1) and not self.at_token(".", ahead=2):
            return self._parse_subquery()
        if not self.at_token("(", ahead=1):
            return None
        if key in _SHORTEST:
            return syntax.ShortestPath(self.parse_pattern())
        if key in ("ALL", "ANY", "NONE", "SINGLE"):
            self.position += 2
            variable, source = self.parse_iteration()
            self.expect("WHERE")
            quantifier = syntax.Comprehension(key.lower(), variable, source, self.parse_expression(), None)
            self.expect(")")
            return quantifier
        return self._parse_reduce() if key == "REDUCE" else None

    def _parse_named_atom(self) -> Expression:
        ahead = 1
        while self.at_token(".", ahead=ahead) and self.at_name(ahead + 1):
            ahead += 2
        if self.at_token("(", ahead=ahead):
            name = self.parse_dotted_name().lower()
            self.expect("(")
            distinct = self.accept("DISTINCT")
            if name == "count" and self.at_token(")"):
                raise self.syntax_error("an expression or '*'")
            arguments = () if self.at_token(")") else self.parse_comma_list(self.parse_expression)
            self.expect(")")
            return syntax.Call(name, arguments, distinct)
        variable = syntax.Variable(self.expect_name())
        return self._parse_map_projection(variable) if self.at_token("{") else variable

    def parse_dotted_name(self) -> str:
        parts = [self.expect_name()]
        while self.accept("."):
            parts.append(self.expect_name())
        return ".".join(parts)

    def parse_iteration(self) -> tuple[str, Expression]:
        """Parses `variable IN list`."""
        variable = self.expect_name()
        self.expect("IN")
        return variable, self.parse_expression()

    def _parse_case(self) -> Expression:
        subject = None if self.at_token("WHEN") else self.parse_expression()
        branches: list[tuple[Expression, Expression]] = []
        while not branches or self.at_token("WHEN"):
            self.expect("WHEN")
            condition = self.parse_expression()
            self.expect("THEN")
            branches.append((condition, self.parse_expression()))
        default = self.parse_expression() if self.accept("ELSE") else syntax.NULL
        self.expect("END")
        return syntax.Case(tuple(branches), default, subject)

    def _parse_reduce(self) -> Expression:
        self.expect("REDUCE", "(")
        accumulator = self.expect_name()
        self.expect("=")
        initial = self.parse_expression()
        self.expect(",")
        variable, source = self.parse_iteration()
        self.expect("|")
        step = self.parse_expression()
        self.expect(")")
        return syntax.Reduce(accumulator, initial, variable, source, step)

    def _parse_subquery(self) -> Expression:
        counts = self.advance().key == "COUNT"
        self.expect("{")
        if self.at_token("(") or self.at_token("=", ahead=1):
            query = syntax.Union(((syntax.Match(self.parse_comma_list(self.parse_pattern), self.parse_where()),),))
        else:
            query = self.parse_nested(self.parse_union)
        self.expect("}")
        return syntax.SubqueryExpression(counts, query)

    def _parse_list_or_comprehension(self) -> Expression:
        found: Expression
        is_variable = self.at_name(1) and self.peek(1).key not in _CONSTANTS
        if is_variable and self.at_token("IN", ahead=2) and not self.bracket_contains(","):
            self.advance()
            variable, source = self.parse_iteration()
            where = self.parse_where()
            result = self.parse_expression() if self.accept("|") else None
            found = syntax.Comprehension("list", variable, source, where, result)
        elif self._at_pattern(3 if is_variable and self.at_token("=", ahead=2) else 1) and self.bracket_contains("|"):
            self.advance()
            pattern, where = self.parse_pattern(), self.parse_where()
            self.expect("|")
            found = syntax.PatternComprehension(pattern, where, self.parse_expression())
        else:
            return syntax.ListLiteral(self.parse_bracketed_list("[", self.parse_expression, "]"))
        self.expect("]")
        return found

    def _parse_map(self) -> syntax.MapLiteral:
        return syntax.MapLiteral(self.parse_bracketed_list("{", self._parse_map_entry, "}"))

    def _parse_map_entry(self) -> tuple[str, Expression]:
        key = self.expect_name()
        self.expect(":")
        return key, self.parse_expression()

    def _parse_map_projection(self, subject: Expression) -> Expression:
        def parse_map_selector() -> tuple[str, Expression] | None:
            if self.accept(".", "*"):
                return None
            if self.accept("."):
                key = self.expect_name()
                return key, syntax.Property(subject, key)
            if self.at_token(":", ahead=1):
                return self._parse_map_entry()
            key = self.expect_name()
            return key, syntax.Variable(key)

        selectors = self.parse_bracketed_list("{", parse_map_selector, "}")
        return syntax.MapProjection(subject, None in selectors, syntax.MapLiteral(tuple(filter(None, selectors))))

    # Patterns.

    def _at_pattern(self, ahead: int) -> bool:
        """Whether a graph pattern starts here, as opposed to an expression in parentheses."""
        if not self.at_token("(", ahead=ahead):
            return False
        if self.peek(ahead + 1 + self.at_name(ahead + 1)).key not in (")", ":", "{"):
            return False
        ahead = self.offset_after_token(ahead)
        ahead += self.at_token("<", ahead=ahead)
        if not self.at_token("-", ahead=ahead):
            return False
        ahead = self.offset_after_token(ahead + 1) if self.at_token("[", ahead=ahead + 1) else ahead + 1
        return self.at_token("-", "(", ahead=ahead) or self.at_token("-", ">", ahead=ahead)

    def parse_pattern(self) -> syntax.Pattern:
        variable = None
        if self.at_token("=", ahead=1):
            variable = self.expect_name()
            self.advance()
        shortest = _SHORTEST.get(self.peek().key)
        if shortest:
            self.advance()
            self.expect("(")
        nodes, edges = [self.parse_node_pattern()], []
        while self.at_token("-") or self.at_token("<", "-"):
            edges.append(self.parse_edge_pattern())
            nodes.append(self.parse_node_pattern())
        if shortest:
            self.expect(")")
        return syntax.Pattern(variable, tuple(nodes), tuple(edges), shortest)

    def parse_labels(self) -> tuple[str, ...]:
        labels = []
        while self.accept(":"):
            labels.append(self.expect_name())
        return tuple(dict.fromkeys(labels))

    def _parse_properties(self) -> syntax.MapLiteral | syntax.Parameter | None:
        if self.peek().kind is TokenKind.PARAMETER:
            return self._parse_parameter()
        return self._parse_map() if self.at_token("{") else None

    def parse_node_pattern(self) -> syntax.NodePattern:
        self.expect("(")
        node = syntax.NodePattern(
            self.expect_name() if self.at_name() else None, self.parse_labels(), self._parse_properties()
        )
        self.expect(")")
        return node

    def parse_edge_pattern(self) -> syntax.EdgePattern:
        points_left = self.accept("<")
        self.expect("-")
        variable, types, hops, properties = None, [], None, None
        if self.accept("["):
            variable = self.expect_name() if self.at_name() else None
            if self.accept(":"):
                types.append(self.expect_name())
                while self.accept("|", ":") or self.accept("|"):
                    types.append(self.expect_name())
            hops = self._parse_hop_range() if self.accept("*") else None
            properties = self._parse_properties()
            self.expect("]")
        self.expect("-")
        points_right = self.accept(">")
        directions: tuple[Direction, ...] = (Direction.OUT, Direction.IN)
        if points_left != points_right:
            directions = (Direction.IN if points_left else Direction.OUT,)
        return syntax.EdgePattern(variable, tuple(dict.fromkeys(types)), properties, directions, hops)

    def _parse_hop_range(self) -> tuple[int, int]:
        least = self._parse_hop_bound()
        most = self._parse_hop_bound() if self.accept("..") else least
        return 1 if least is None else least, syntax.UNBOUNDED if most is None else most

    def _parse_hop_bound(self) -> int | None:
        if self.peek().kind is not TokenKind.NUMBER:
            return None
        bound = number_value(self.peek().text)
        if not isinstance(bound, int):
            raise self.syntax_error("an integer")
        self.advance()
        return bound


def _has_comparison_chain(expression: Expression) -> bool:
    """Whether the expression contains a chain like `a < b < c`, whose comparisons share one operand object."""
    for part in syntax.walk(expression):
        if isinstance(part, Operation) and part.operator == "AND":
            first, second = part.operands[:2]
            both = isinstance(first, Operation) and isinstance(second, Operation)
            if both and [*syntax.children(first)][-1] is next(syntax.children(second)):
                return True
    return False
