"""Finds the tables that a statement names, and tells them from the entries of WITH. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

from workers.engines.sql.parse.postgres import Statement, Tree
from workers.engines.sql.parse.scanner import Edit

WRITE_NODES = ("InsertStmt", "UpdateStmt", "DeleteStmt", "MergeStmt")
WITH_SOURCES = ("SelectStmt", *WRITE_NODES)
WITHOUT_TABLES = ("lockingClause", "ConstraintsSetStmt")  # their RangeVars name aliases and constraints


class Relation(NamedTuple):
    """One mention of a table, a view, a sequence or an index."""

    fields: Tree  # of the RangeVar
    is_source: bool  # it is an item of FROM
    is_written: bool  # it is the target of a write
    entries: frozenset[str]  # the names of the entries of WITH that it could see
    query: Tree  # the fields of the innermost SELECT or write

    @property
    def parts(self) -> list[str]:
        return [self.fields[part] for part in ("catalogname", "schemaname", "relname") if part in self.fields]


def find_relations(tree: Tree) -> Iterator[Relation]:
    waiting: list[tuple[str, Any, str, frozenset[str], Tree]] = [("", tree, "", frozenset(), {})]
    while waiting:
        key, part, statement, entries, query = waiting.pop()
        if type(part) is list:
            waiting += [(key, one, statement, entries, query) for one in reversed(part)]
        elif type(part) is not dict or key in WITHOUT_TABLES:
            continue
        elif "relname" in part:
            is_source = key == "RangeVar" and statement in WITH_SOURCES
            if not (is_source and "schemaname" not in part and part["relname"] in entries):
                yield Relation(part, is_source, key == "relation" and statement in WRITE_NODES, entries, query)
        else:
            statement = key if key.endswith("Stmt") else statement
            clause = part.get("withClause", {})
            names = [one["CommonTableExpr"]["ctename"] for one in clause.get("ctes", ())]
            for place, entry in enumerate(clause.get("ctes", ())):
                seen = entries.union(names if "recursive" in clause else names[:place])
                waiting.append(("", entry, statement, seen, query))
            scope = statement, entries.union(names), part if key in WITH_SOURCES or "limitOption" in part else query
            waiting += [(name, one, *scope) for name, one in reversed(part.items()) if name != "withClause"]


def name_edit(statement: Statement, location: int, part_count: int, text: str) -> Edit:
    """Replaces the first parts of the qualified name at a location."""
    last = statement.tokens[statement.token_index_at(location) + 2 * (part_count - 1)]
    return Edit(location, last.end, text)
