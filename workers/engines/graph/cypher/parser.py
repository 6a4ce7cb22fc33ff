"""Parses the clauses of a Cypher query into the tree of syntax.py. What the names mean is left to the planner."""

from __future__ import annotations

from workers.engines.graph.cypher import syntax
from workers.engines.graph.cypher.expression_parser import ExpressionParser
from workers.engines.graph.cypher.lexer import TokenKind
from workers.engines.graph.cypher.syntax import Assignment, Clause, Expression
from workers.engines.graph.model import EntityKind, GraphError, IndexKind

HEIGHT_MAX = 200  # Each operator of `a + b + c` or `a.b.c` adds a level to the tree without any nesting.


def parse(text: str) -> syntax.Union:
    parser = _Parser(text)
    if parser.peek().kind is TokenKind.END:
        raise GraphError("Error: empty query")
    command = parser.parse_index_command()
    query = syntax.Union(((command,),)) if command else parser.parse_union()
    ended = parser.accept(";")
    if parser.peek().kind is not TokenKind.END:
        raise parser.syntax_error("only one statement" if ended else "the end of the query")
    level: list[syntax.Tree] = [query]
    for _ in range(HEIGHT_MAX):
        if not (level := [child for tree in level for child in syntax.children(tree)]):
            return query
    raise GraphError(f"The query is nested more than {HEIGHT_MAX} levels deep")


class _Parser(ExpressionParser):
    def parse_union(self) -> syntax.Union:
        branches, keeps_duplicates = [self._parse_clauses()], set()
        while self.accept("UNION"):
            keeps_duplicates.add(self.accept("ALL"))
            branches.append(self._parse_clauses())
        if len(keeps_duplicates) > 1:
            raise GraphError("Invalid combination of UNION and UNION ALL")
        return syntax.Union(tuple(branches), False in keeps_duplicates)

    def _parse_clauses(self) -> tuple[Clause, ...]:
        clauses = [self._parse_clause()]
        while self.peek().kind is not TokenKind.END and self.peek().key not in ("UNION", ";", "}", ")"):
            if isinstance(clauses[-1], syntax.Projection) and clauses[-1].final:
                raise self.syntax_error("the end of the query after RETURN")
            clauses.append(self._parse_clause())
        return tuple(clauses)

    def _parse_clause(self) -> Clause:
        optional = self.accept("OPTIONAL", "MATCH")
        if optional or self.accept("MATCH"):
            return syntax.Match(self.parse_comma_list(self.parse_pattern), self.parse_where(), optional)
        if self.at_token("WITH") or self.at_token("RETURN"):
            return self._parse_projection(self.advance().key == "RETURN")
        if self.accept("UNWIND"):
            source = self.parse_expression()
            self.expect("AS")
            return syntax.Unwind(source, self.expect_name())
        if self.accept("CREATE"):
            return syntax.Create(self.parse_comma_list(self.parse_pattern))
        if self.accept("MERGE"):
            return self._parse_merge()
        if self.accept("SET"):
            return syntax.Update(self.parse_comma_list(self._parse_assignment))
        if self.accept("REMOVE"):
            return syntax.Update(self.parse_comma_list(self._parse_removal))
        if self.accept("DELETE") or self.accept("DETACH", "DELETE"):
            return syntax.Delete(self.parse_comma_list(self.parse_expression))
        if self.accept("FOREACH"):
            return self._parse_foreach()
        if self.accept("CALL", "{"):
            query = self.parse_nested(self.parse_union)
            self.expect("}")
            return syntax.Subquery(query)
        if self.accept("CALL"):
            return self._parse_procedure_call()
        if self.at_token("LOAD", "CSV"):
            raise GraphError("LOAD CSV is not supported; use the bulk loader, or UNWIND with a parameter")
        raise self.syntax_error("a clause, such as MATCH, CREATE or RETURN")

    def _parse_projection(self, final: bool) -> Clause:
        distinct = self.accept("DISTINCT")
        star = self.accept("*")
        items = (
            self.parse_comma_list(lambda: self._parse_projection_item(final)) if not star or self.accept(",") else ()
        )
        order = self.parse_comma_list(self._parse_sort_key) if self.accept("ORDER", "BY") else ()
        skip = self.parse_expression() if self.accept("SKIP") else None
        limit = self.parse_expression() if self.accept("LIMIT") else None
        return syntax.Projection(
            final, distinct, star, items, order, skip, limit, None if final else self.parse_where()
        )

    def _parse_projection_item(self, final: bool) -> tuple[str, Expression]:
        start = self.position
        expression = self.parse_expression()
        if self.accept("AS"):
            return self.expect_name(), expression
        if isinstance(expression, syntax.Variable):
            return expression.name, expression
        if not final:
            raise self.syntax_error("AS, since an expression in WITH must be aliased")
        return self.text_since(start), expression

    def _parse_sort_key(self) -> tuple[Expression, bool]:
        expression = self.parse_expression()
        direction = self.advance().key if self.peek().key in ("ASC", "ASCENDING", "DESC", "DESCENDING") else "ASC"
        return expression, direction.startswith("DESC")

    def _parse_merge(self) -> Clause:
        pattern = self.parse_pattern()
        actions: dict[str, tuple[Assignment, ...]] = {"CREATE": (), "MATCH": ()}
        while self.accept("ON"):
            if self.peek().key not in actions:
                raise self.syntax_error("CREATE or MATCH")
            event = self.advance().key
            self.expect("SET")
            actions[event] += self.parse_comma_list(self._parse_assignment)
        return syntax.Merge(pattern, actions["CREATE"], actions["MATCH"])

    def _parse_assignment(self) -> Assignment:
        target = self.parse_nested(self.parse_postfix)
        if isinstance(target, syntax.HasLabels):
            return syntax.SetLabels(target.subject, target.labels, True)
        if isinstance(target, syntax.Property):
            self.expect("=")
            return syntax.SetProperty(target, self.parse_expression())
        if not isinstance(target, syntax.Variable) or self.peek().key not in ("=", "+="):
            raise self.syntax_error("a property, labels, or a variable with = or +=")
        replace = self.advance().key == "="
        return syntax.SetProperties(target, self.parse_expression(), replace)

    def _parse_removal(self) -> Assignment:
        target = self.parse_nested(self.parse_postfix)
        if isinstance(target, syntax.HasLabels):
            return syntax.SetLabels(target.subject, target.labels, False)
        if not isinstance(target, syntax.Property):
            raise self.syntax_error("a property or labels")
        return syntax.SetProperty(target, syntax.NULL)

    def _parse_foreach(self) -> Clause:
        self.expect("(")
        variable, source = self.parse_iteration()
        self.expect("|")
        clauses = self.parse_nested(self._parse_clauses)
        self.expect(")")
        if not all(isinstance(clause, syntax.UPDATING_CLAUSES) for clause in clauses):
            raise GraphError("FOREACH may hold only updating clauses")
        return syntax.Foreach(variable, source, clauses)

    def _parse_procedure_call(self) -> Clause:
        name = self.parse_dotted_name()
        arguments = self.parse_bracketed_list("(", self.parse_expression, ")") if self.at_token("(") else ()
        if self.accept("YIELD", "*") or not self.accept("YIELD"):
            return syntax.ProcedureCall(name, arguments, None, None)
        return syntax.ProcedureCall(name, arguments, self.parse_comma_list(self._parse_yield_item), self.parse_where())

    def _parse_yield_item(self) -> tuple[str, str]:
        output = self.expect_name()
        return output, self.expect_name() if self.accept("AS") else output

    def parse_index_command(self) -> Clause | None:
        """Parses CREATE INDEX or DROP INDEX, which stand alone. Returns None for any other query."""
        if self.peek().key not in ("CREATE", "DROP"):
            return None
        if self.at_token("CONSTRAINT", ahead=1) and not self.at_token("=", ahead=2):
            raise GraphError("Constraints are made and dropped with the command GRAPH.CONSTRAINT")
        has_kind = self.peek(1).key in IndexKind.__members__
        if not self.at_token("INDEX", ahead=1 + has_kind) or self.at_token("=", ahead=2):
            return None
        create = self.advance().key == "CREATE"
        kind = IndexKind[self.advance().key] if has_kind else IndexKind.RANGE
        self.expect("INDEX")
        lenient = self.accept("IF", "NOT", "EXISTS") if create else self.accept("IF", "EXISTS")
        if self.accept("ON", ":"):
            entity, label, keys = (
                EntityKind.NODE,
                self.expect_name(),
                self.parse_bracketed_list("(", self.expect_name, ")"),
            )
        else:
            entity, label, keys = self._parse_indexed_properties()
        if not keys:
            raise GraphError("An index needs at least one property")
        options = self.parse_expression() if create and self.accept("OPTIONS") else None
        return syntax.IndexCommand(create, kind, entity, label, keys, options, lenient)

    def _parse_indexed_properties(self) -> tuple[EntityKind, str, tuple[str, ...]]:
        self.expect("FOR")
        pattern = self.parse_pattern()
        if pattern.edges:
            entity, variable, labels = EntityKind.EDGE, pattern.edges[0].variable, pattern.edges[0].types
        else:
            entity, variable, labels = EntityKind.NODE, pattern.nodes[0].variable, pattern.nodes[0].labels
        if len(labels) != 1 or len(pattern.edges) > 1:
            raise GraphError("An index is for exactly one label or relationship type")

        def parse_property_key() -> str:
            if (name := self.expect_name()) != variable:
                raise GraphError(f"'{name}' not defined")
            self.expect(".")
            return self.expect_name()

        self.expect("ON")
        return (
            entity,
            labels[0],
            self.parse_bracketed_list("(", parse_property_key, ")") if self.at_token("(") else (parse_property_key(),),
        )
