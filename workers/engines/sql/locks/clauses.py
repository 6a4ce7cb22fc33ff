"""Finds the tables whose rows the locking clauses of a statement lock. Pure.

Each such use of a table is replaced by a view of its own. A key query tells which rows of the views a SELECT would
return. The statement then runs without its clauses, over views that have only the locked rows.
"""

from __future__ import annotations

import copy
import functools
from collections.abc import Iterator
from typing import NamedTuple

from workers.engines.sql.errors import SqlError
from workers.engines.sql.locks.table import Strength
from workers.engines.sql.parse import postgres
from workers.engines.sql.parse.postgres import Tree
from workers.engines.sql.parse.stored_expressions import STATEFUL

STRENGTHS = {f"LCS_FOR{one.name.replace('_', '')}": one for one in Strength}
# A later wait policy overrides an earlier one.
POLICIES = WAIT, SKIP, NOWAIT = "LockWaitBlock", "LockWaitSkip", "LockWaitError"
MERGING = ("distinctClause", "groupClause", "havingClause", "larg")  # clauses that merge table rows


class UntraceableRows(Exception):
    """The rows of a result cannot be traced back to rows of tables."""


class LockedTable(NamedTuple):
    """One locked use of a table."""

    view: str  # also the name of its key column in the key query
    table: str
    strength: Strength
    policy: str
    is_nullable: bool  # the table is on the nullable side of an outer join, so its view must keep all rows


class LockingSelect(NamedTuple):
    """One SELECT that locks rows."""

    sources: list[LockedTable]
    key_query: str  # without LIMIT and OFFSET; its last columns are the sources' keys
    bounds: list[Tree]  # the expressions of LIMIT and OFFSET, if there is a LIMIT
    is_ordered: bool


@functools.lru_cache(64)
def plan_row_locks(text: str, tables: frozenset[str]) -> tuple[str, list[LockingSelect]]:
    """The statement over the views, and its selections, inner ones first. Raises SqlError and UntraceableRows."""
    if not (statement := postgres.parse(text)).kind:
        raise UntraceableRows
    tree, found = copy.deepcopy(statement.tree), list[tuple[Tree, list[LockedTable]]]()
    if not tables.isdisjoint(one["ctename"].lower() for one in postgres.find_nodes(tree, "CommonTableExpr")):
        raise UntraceableRows
    for select in postgres.walk_nodes(tree):
        if "lockingClause" in select:
            found.append((select, _replace_locked_tables(select, tables, len(found))))
    common = tree[statement.kind].get("withClause")
    return postgres.deparse(tree), [_build_key_query(*one, common) for one in reversed(found) if one[1]]


def _replace_locked_tables(select: Tree, tables: frozenset[str], number: int) -> list[LockedTable]:
    """Replaces the locked tables by views, and moves the clauses into the subqueries of FROM."""
    clauses, sources = [one["LockingClause"] for one in select.pop("lockingClause")], list[LockedTable]()
    if any(name in select for name in MERGING) or postgres.find_nodes(select.get("targetList"), "over"):
        raise UntraceableRows
    unknown = {name for clause in clauses for name in _locked_names(clause)}
    for item, is_nullable in (one for part in select.get("fromClause", ()) for one in _walk_from_items(part, False)):
        name = item.get("alias", {}).get("aliasname") or item.get("relname", "")
        unknown.discard(name)
        own = [clause for clause in clauses if name in (_locked_names(clause) or [name])]
        if own and "subquery" in item:
            inner = item["subquery"]["SelectStmt"].setdefault("lockingClause", [])
            inner += [{"LockingClause": clause | {"lockedRels": []}} for clause in own]
        elif own and item.get("relname", "").lower() in tables and item.get("schemaname", "public") == "public":
            view = f"locked rows:{number}:{len(sources)}"
            strength = max(STRENGTHS[clause["strength"]] for clause in own)
            policy = max((clause["waitPolicy"] for clause in own), key=POLICIES.index)
            sources.append(LockedTable(view, item["relname"].lower(), strength, policy, is_nullable))
            item.pop("schemaname", None)
            item |= {"relname": view, "alias": item.get("alias", {"aliasname": name})}
    if unknown:
        raise SqlError("42P01", f'relation "{min(unknown)}" in FOR UPDATE clause not found in FROM clause')
    return sources


def _locked_names(clause: Tree) -> list[str]:
    return [one["RangeVar"]["relname"] for one in clause.get("lockedRels", ())]


def _walk_from_items(part: Tree, is_nullable: bool) -> Iterator[tuple[Tree, bool]]:
    ((kind, fields),) = part.items()
    if kind == "RangeTableSample":
        raise UntraceableRows
    if kind == "JoinExpr":
        yield from _walk_from_items(fields["larg"], is_nullable or fields["jointype"] in ("JOIN_RIGHT", "JOIN_FULL"))
        yield from _walk_from_items(fields["rarg"], is_nullable or fields["jointype"] in ("JOIN_LEFT", "JOIN_FULL"))
    else:
        yield fields, is_nullable


def _build_key_query(select: Tree, sources: list[LockedTable], common: Tree | None) -> LockingSelect:
    """Builds the query for the keys to lock. It may use the earlier entries of `common`, the statement's WITH
    clause."""
    query = {name: value for name, value in select.items() if not name.startswith("limit")}
    keys = [{"ResTarget": {"val": {"ColumnRef": {"fields": [{"String": {"sval": one.view}}]}}}} for one in sources]
    query["targetList"] = [*_without_sequence_calls(select.get("targetList", [])), *keys]
    if common and "withClause" not in select:
        owners = (
            at for at, one in enumerate(common["ctes"]) if any(node is select for node in postgres.walk_nodes(one))
        )
        if earlier := common["ctes"][: next(owners, None)]:
            query["withClause"] = common | {"ctes": earlier}
    bounds = [select[name] for name in ("limitCount", "limitOffset") if name in select and "limitCount" in select]
    return LockingSelect(sources, postgres.deparse({"SelectStmt": query}), bounds, "sortClause" in select)


def _without_sequence_calls(targets: list[Tree]) -> list[Tree]:
    """Only the statement itself may draw numbers. A call for the sequence NULL has no effect."""
    targets = copy.deepcopy(targets)
    for call in postgres.find_nodes(targets, "FuncCall"):
        name = call["funcname"][-1]["String"]
        if name["sval"] in STATEFUL:
            name["sval"] = name["sval"].replace("lastval", "currval")
            call["args"] = [{"A_Const": {"isnull": True}}, *call.get("args", [])[1:]]
    return targets


def build_select_query(expressions: list[Tree]) -> str:
    """Returns a SELECT of the expressions."""
    targets = [{"ResTarget": {"val": one}} for one in expressions]
    return postgres.deparse({"SelectStmt": {"targetList": targets, "op": "SETOP_NONE"}})
