"""Divides a statement that has WITH and writes into its parts. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.postgres import Statement, name_parts, parse

KINDS = {"InsertStmt": "INSERT", "UpdateStmt": "UPDATE", "DeleteStmt": "DELETE"}


class Part(NamedTuple):
    """An entry of WITH, or the main statement, which has no name."""

    statement: Statement
    name: str = ""
    columns: Sequence[str] = ()

    @property
    def writes(self) -> bool:
        return self.statement.kind in KINDS


def write_verb(statement: Statement) -> str:
    """The verb of a write in a statement that begins with WITH, or nothing."""
    if statement.verb != "WITH" or not statement.kind:
        return ""
    entries = statement.fields.get("withClause", {}).get("ctes", ())
    kinds = [statement.kind, *(kind for one in entries for kind in one["CommonTableExpr"]["ctequery"])]
    return next((KINDS[kind] for kind in kinds if kind in KINDS), "")


def split_parts(statement: Statement) -> list[Part]:
    """Raises SqlError."""
    if "recursive" in (clause := statement.fields["withClause"]):
        raise SqlError("0A000", "WITH RECURSIVE is not supported in a statement that writes")
    words, parts, end = [(one.text.upper(), one.depth) for one in statement.tokens], list[Part](), 0
    for entry in (one["CommonTableExpr"] for one in clause["ctes"]):
        first = words.index(("(", 0), words.index(("AS", 0), end)) + 1
        end, name = words.index((")", 0), first), entry["ctename"].lower()
        if any(one.name == name for one in parts):
            raise SqlError("42712", f'WITH query name "{name}" specified more than once')
        parts.append(
            Part(parse(statement.text_between_tokens(first, end)), name, name_parts(entry.get("aliascolnames", ())))
        )
    parts.append(Part(parse(statement.text_between_tokens(end + 1, len(words)))))
    if any(write_verb(one.statement) for one in parts):
        raise SqlError("0A000", "a WITH clause with a write must be at the top level")
    return parts
