"""Takes FOR UPDATE and FOR SHARE out of a statement, since duckdb does not know them. Pure.

Most such statements are rewritten by locks/clauses.py before they run. For the others, the commit checks all reads.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import IntEnum

from workers.engines.sql.once import cached_on_argument
from workers.engines.sql.parse.postgres import Statement, Tree, find_nodes, parse
from workers.engines.sql.parse.scanner import Edit, apply_edits

STRENGTHS = ("UPDATE", "SHARE", "NO", "KEY")  # the words that can follow FOR
ENDS = (")", "FOR", "LIMIT", "OFFSET", "FETCH", "ON", "RETURNING")
WITH_FOR = ("SUBSTRING", "OVERLAY")  # FOR is part of their syntax, and `share` may be a column


class LockMode(IntEnum):
    """The strongest locking clause of a statement."""

    NONE = 0
    SHARED = 1
    EXCLUSIVE = 2


@cached_on_argument
def has_locking_clause(statement: Statement) -> bool:
    return "lockingClause" in statement.tree.get("SelectStmt", ()) or bool(split_locking_clauses(statement.text)[1])


def split_locking_clauses(text: str) -> tuple[str, LockMode]:
    """The text without its locking clauses, and the strongest of them."""
    mode, edits, small = LockMode.NONE, list[Edit](), text.lower()
    if "for" not in small or ("update" not in small and "share" not in small):
        return text, mode
    statement = parse(text)
    if statement.tree and not find_nodes(statement.tree, "LockingClause"):
        return text, mode
    for clause, removal in locking_clauses(statement):
        edits.append(removal)
        mode = max(mode, LockMode.EXCLUSIVE if clause["strength"].endswith("UPDATE") else LockMode.SHARED)
    return apply_edits(statement.text, edits) if edits else text, mode


def locking_clauses(statement: Statement) -> Iterator[tuple[Tree, Edit]]:
    """Yields the tree of each locking clause, and the edit that removes it. The statement itself needs no tree."""
    for first, end in _candidate_clause_ranges(statement):
        for clause in find_nodes(parse(f"SELECT {statement.text_between_tokens(first, end)}").tree, "LockingClause"):
            yield clause, Edit(statement.tokens[first].start, statement.tokens[end - 1].end, "")


def _candidate_clause_ranges(statement: Statement) -> Iterator[tuple[int, int]]:
    """Yields the token ranges that may be locking clauses, for which the tree has no locations."""
    word, count, calls = statement.keyword_at, len(statement.tokens), dict[int, str]()
    for at, token in enumerate(statement.tokens):
        if token.text == "(":
            calls[token.depth + 1] = word(at - 1)
        elif word(at) == "FOR" and word(at + 1) in STRENGTHS and calls.get(token.depth) not in WITH_FOR:
            yield at, next((end for end in range(at + 1, count) if word(end) in ENDS), count)
