"""Finds the clauses of a SELECT among its tokens, since the tree does not tell where they end. Pure."""

from __future__ import annotations

from itertools import pairwise
from typing import NamedTuple

from workers.engines.sql.once import cached_on_argument
from workers.engines.sql.parse.postgres import Statement
from workers.engines.sql.parse.scanner import Edit

LATER_CLAUSES = frozenset({"WHERE", "HAVING", "WINDOW", "ORDER", "LIMIT", "OFFSET", "FETCH", "FOR", "RETURNING"})
LATER_CLAUSES |= {"UNION", "INTERSECT", "EXCEPT"}
TWO_WORD_CLAUSES = (("GROUP", "BY"), ("ON", "CONFLICT"))


class SelectText(NamedTuple):
    """The parts of a SELECT that has FROM, and neither WITH nor DISTINCT ON."""

    head: str  # up to the end of FROM
    items: list[str]  # without their aliases
    sources: str
    condition: str
    tail: str  # the clauses after WHERE

    def with_conditions(self, conditions: list[str]) -> str:
        where = " AND ".join(f"({one})" for one in (self.condition, *conditions) if one)
        return f"{self.head} WHERE {where} {self.tail}"


def clause_end(statement: Statement, first: int, stop: str = "") -> int:
    """The token after the clause that has this one at its top level. `stop` is a further word that ends it."""
    tokens, word = statement.tokens, statement.keyword_at
    depth = tokens[first].depth
    for at in range(first, len(tokens)):
        if tokens[at].depth < depth:
            return at
        is_next = word(at) in LATER_CLAUSES or (word(at), word(at + 1)) in TWO_WORD_CLAUSES
        if tokens[at].depth == depth and (is_next or (stop and word(at) == stop and word(at - 1) != "DISTINCT")):
            return at
    return len(tokens)


@cached_on_argument
def split_select(query: Statement) -> SelectText | None:
    fields, tokens, text = query.fields, query.tokens, query.text_between_tokens
    if (
        query.verb != "SELECT"
        or not fields.keys() >= {"targetList", "fromClause"}
        or any(fields.get("distinctClause", ()))
    ):
        return None
    first = 1 + (query.keyword_at(1) in ("ALL", "DISTINCT"))
    from_at = clause_end(query, first, "FROM")
    commas = [at for at in range(first, from_at) if (tokens[at].text, tokens[at].depth) == (",", 0)]
    items = list[str]()
    for target, (before, end) in zip(fields["targetList"], pairwise([first - 1, *commas, from_at]), strict=True):
        alias_tokens = 1 + (query.keyword_at(end - 2) == "AS") if "name" in target["ResTarget"] else 0
        items.append(text(before + 1, end - alias_tokens))
    where_at = clause_end(query, from_at + 1)
    tail_at = clause_end(query, where_at + 1) if "whereClause" in fields else where_at
    condition = text(where_at + 1, tail_at) if "whereClause" in fields else ""
    tail = text(tail_at, len(tokens)) if tail_at < len(tokens) else ""
    return SelectText(text(0, where_at), items, text(from_at + 1, where_at), condition, tail)


def target_edit(statement: Statement, first: int, last: int, text: str) -> Edit:
    """Replaces a whole selected value by a text that may end in an alias, so the parentheses around it go too."""
    while statement.tokens[first - 1].text == "(":
        first, last = first - 1, last + 1
    return Edit(statement.tokens[first].start, statement.tokens[last].end, f" {text} ")
