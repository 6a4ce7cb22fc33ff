"""Finds the calls of redis_call and pg_notify in a statement, and puts their arguments in their places. Pure.

    SELECT id, pg_notify('jobs', name) FROM t
    SELECT id, ('jobs') AS "(argument 0)", (name) AS "(argument 1)", '' AS "pg_notify" FROM t

Invariant: a call is made once for each row of the result, however often duckdb computes its arguments. Statements in
which it would mean something else are refused.
"""

from __future__ import annotations

from typing import NamedTuple

import pyarrow as pa

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.postgres import Statement, Tree, find_nodes, name_parts, parse
from workers.engines.sql.parse.scanner import Edit, apply_edits, cached_by_text

REDIS_CALL, PG_NOTIFY = "redis_call", "pg_notify"
SCHEMAS: list[list[str]] = [[], ["pg_catalog"], ["public"]]
PLAIN_CALL = {"funcname", "args", "funcformat", "location"}


class EffectCall(NamedTuple):
    function: str
    arguments: list[str]  # the names of the columns that have them


class EffectQuery(NamedTuple):
    """A statement with such calls."""

    text: str  # the statement to run instead
    calls: list[EffectCall]

    def result_schema(self, schema: pa.Schema) -> pa.Schema:
        """The client's columns, given those of `text`."""
        return pa.schema([schema.field(place) for place in self.result_positions(schema)])

    def result_positions(self, schema: pa.Schema) -> list[int]:
        hidden = {name for call in self.calls for name in call.arguments}
        return [place for place, name in enumerate(schema.names) if name not in hidden]


@cached_by_text
def effect_query(text: str) -> EffectQuery | None:
    """Returns None for a statement without such calls. Raises SqlError."""
    if REDIS_CALL not in (lower := text.lower()) and PG_NOTIFY not in lower:
        return None
    statement = parse(text)
    if not (calls := [call for call in find_nodes(statement.tree, "FuncCall") if _function_name(call)]):
        return None
    targets = _result_targets(statement)
    by_call = {id(target["val"].get("FuncCall")): target for target in targets}
    edits, found = list[Edit](), list[EffectCall]()
    for call in calls:
        if id(call) not in by_call:
            message = f"{_function_name(call)} must be a column of the outermost SELECT or RETURNING"
            raise SqlError("0A000", message, "choose the rows with WHERE, and without DISTINCT or UNION")
        _check_call(call)
        first = sum(len(one.arguments) for one in found)
        names = [f"(argument {first + place})" for place in range(len(call["args"]))]
        found.append(EffectCall(_function_name(call), names))
        edits += _replace_call(statement, by_call[id(call)], names)
    _refuse_shifted_positions(statement.fields, found[0].function, targets, calls[0])
    return EffectQuery(apply_edits(statement.text, edits), found)


def _function_name(call: Tree) -> str:
    *schema, name = name_parts(call["funcname"])
    return name if name in (REDIS_CALL, PG_NOTIFY) and schema in SCHEMAS else ""


def _result_targets(statement: Statement) -> list[Tree]:
    fields = statement.fields
    if statement.kind != "SelectStmt":
        targets = fields.get("returningClause", {}).get("exprs", ())
    else:
        targets = fields.get("targetList", ()) if fields.keys().isdisjoint(("distinctClause", "intoClause")) else ()
    return [target["ResTarget"] for target in targets]


def _check_call(call: Tree) -> None:
    function, arguments = _function_name(call), call.get("args", ())
    is_plain = call.keys() - ({"func_variadic"} if function == REDIS_CALL else set()) <= PLAIN_CALL
    if not is_plain or any("NamedArgExpr" in one for one in arguments):
        raise SqlError("0A000", f"{function} takes only a plain list of arguments")
    if not arguments or (function == PG_NOTIFY and len(arguments) != 2):
        raise SqlError("42883", f"function {function} with {len(arguments)} arguments does not exist")


def _replace_call(statement: Statement, target: Tree, names: list[str]) -> list[Edit]:
    """An empty text stands for PostgreSQL's void."""
    call, tokens = target["val"]["FuncCall"], statement.tokens
    first, name = statement.token_index_at(target["location"]), statement.token_index_at(call["location"])
    opening = next(place for place in range(name, len(tokens)) if tokens[place].text == "(")
    edits, unused = [Edit(tokens[first].start, tokens[opening].end, " (")], iter(names)
    for place in range(opening + 1, len(tokens)):
        token = tokens[place]
        if token.depth == tokens[opening].depth:
            alias = "" if "name" in target else f'AS "{_function_name(call)}" '
            end = tokens[place + name - first].end  # with the parentheses around the call
            return [*edits, Edit(token.start, end, f") AS \"{next(unused)}\", '' {alias}")]
        if token.depth == tokens[opening].depth + 1 and token.text == ",":
            edits.append(Edit(token.start, token.end, f') AS "{next(unused)}", ('))
        elif token.depth == tokens[opening].depth + 1 and statement.keyword_at(place) == "VARIADIC":
            edits.append(Edit(token.start, token.end, ""))
    raise AssertionError("a parsed call has its closing parenthesis")


def _refuse_shifted_positions(fields: Tree, function: str, targets: list[Tree], first_call: Tree) -> None:
    """The columns after the first call get other numbers."""
    before = next(place for place, target in enumerate(targets) if target["val"].get("FuncCall") is first_call)
    keys = [*(one["SortBy"]["node"] for one in fields.get("sortClause", ())), *fields.get("groupClause", ())]
    keys += [one for group in find_nodes(keys, "GroupingSet") for one in group.get("content", ())]
    if any(key.get("A_Const", {}).get("ival", {}).get("ival", 0) > before for key in keys):
        message = f"ORDER BY and GROUP BY cannot number the columns from {function} on"
        raise SqlError("0A000", message, "name the column")
