"""Reads INSERT, UPDATE and DELETE from PostgreSQL's tree. Pure.

An expression keeps both its node, from which a plan computes it, and its text, which otherwise becomes part of a query
for duckdb. Invariant: a clause is either represented in the result or refused.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse import postgres
from workers.engines.sql.parse.duckdb_writes import inserted_query, mask_expressions
from workers.engines.sql.parse.locking import LockMode, split_locking_clauses
from workers.engines.sql.parse.postgres import Statement, Tree, column_list, table_name
from workers.engines.sql.parse.scanner import WRITES, cached_by_text, quote_identifier
from workers.engines.sql.parse.with_writes import Part, split_parts, write_verb

EXCLUDED = "excluded"  # the alias of the proposed rows in ON CONFLICT
PLAIN_QUERY = {"limitOption", "op"}  # the fields that every SelectStmt has


class Expression:
    """An expression, or a clause with a list. `str` gives its text. One that the statement lacks is false."""

    __slots__ = ("_text", "node")

    def __init__(self, node: Any, text: Callable[[], str]) -> None:
        """node: empty if PostgreSQL's parser cannot read it."""
        self.node, self._text = node, text

    def __bool__(self) -> bool:
        return self.node is not None

    def __str__(self) -> str:
        return self._text()

    @classmethod
    def of_text(cls, text: str) -> Expression:
        match postgres.parse(f"SELECT ({text})").tree:
            case {"SelectStmt": {"targetList": [{"ResTarget": {"val": node}}]}}:
                return cls(node, lambda: text)
        return cls({}, lambda: text)


ABSENT = Expression(None, str)
DEFAULT = Expression({"A_Const": {"isnull": True}}, lambda: "NULL")  # the writer puts the default in its place


@dataclass(frozen=True, slots=True)
class Update:
    """UPDATE; DELETE has no assignments."""

    table: str
    alias: str
    assignments: dict[str, Expression]  # by column
    sources: Expression = ABSENT  # the other tables of FROM or USING
    where: Expression = ABSENT
    returning: Expression = ABSENT


@dataclass(frozen=True, slots=True)
class Insert:
    """INSERT, of `values` or of the result of `query`."""

    table: str
    columns: list[str]  # empty: all
    values: list[list[Expression]] = field(default_factory=list)
    query: str = ""
    on_conflict: Update | None = None  # without assignments: DO NOTHING
    conflict_columns: list[str] = field(default_factory=list)
    conflict_constraint: str = ""
    overrides: bool = False  # OVERRIDING SYSTEM VALUE
    alias: str = ""
    returning: Expression = ABSENT
    query_tree: Tree = field(default_factory=dict)
    conflict_lowered: list[int] = field(default_factory=list)  # the positions of the conflict's columns in lower()
    conflict_where: Tree | None = None


class ParsedWrite(NamedTuple):
    """A write, how its queries lock rows, and the statement without the locking clauses."""

    write: Insert | Update
    locks: LockMode
    statement: Statement
    table_spelling: str  # in `write`, the names of the target and its columns are in lower case
    column_spellings: list[str]


@cached_by_text
def parse(text: str) -> ParsedWrite:
    """Raises SqlError."""
    plain, locks = split_locking_clauses(text)
    statement = postgres.parse(plain)
    masked, replaced = (statement, {}) if statement.tree else mask_expressions(statement)
    fields = masked.fields
    targets = [*fields.get("cols", ()), *fields.get("onConflictClause", fields).get("targetList", ())]
    write = _WriteParser(masked, replaced).parse()
    columns = [target["ResTarget"]["name"] for target in targets]
    return ParsedWrite(write, locks, statement, fields["relation"]["relname"], columns)


def _refuse_if(is_given: object, what: str) -> None:
    if is_given:
        raise SqlError("0A000", f"{what} is not supported")


def _target_column(target: Tree) -> str:
    if "indirection" in target:
        raise SqlError("0A000", "only whole columns can be written", "name the column without its table")
    return str(target["name"]).lower()


class _WriteParser:
    """Extracts the clauses of one write. Methods raise SqlError."""

    def __init__(self, statement: Statement, replaced: Mapping[str, str]) -> None:
        """`replaced` has the original text of each placeholder in the statement."""
        self._statement, self._replaced = statement, replaced
        relation = statement.fields["relation"]
        self._table = table_name(relation)
        self._alias = relation["alias"]["aliasname"].lower() if "alias" in relation else self._table

    def _wrap_expression(self, node: Any, depth: int = 0) -> Expression:
        if node is None or "SetToDefault" in node:
            return ABSENT if node is None else DEFAULT
        source = functools.partial(self._statement.clause_text, node, depth)
        if self._replaced and (text := self._replaced.get(source(), "")):
            return Expression({}, lambda: text) if isinstance(node, list) else Expression.of_text(text)
        return Expression(node, source)

    def parse(self) -> Insert | Update:
        fields = self._statement.fields
        clause = fields.get("returningClause", {})
        _refuse_if("withClause" in fields, "WITH before a write")
        _refuse_if("options" in clause, "RETURNING WITH")
        build = self._parse_insert if self._statement.kind == "InsertStmt" else self._parse_update
        return build(fields, self._wrap_expression(clause.get("exprs")))

    def _parse_update(self, fields: Tree, returning: Expression = ABSENT) -> Update:
        assignments = dict[str, Expression]()
        for target in (one["ResTarget"] for one in fields.get("targetList", ())):
            if (name := _target_column(target)) in assignments:
                raise SqlError("42601", f'multiple assignments to the column "{name}"')
            assignments[name] = self._assigned_value(target["val"])
        _refuse_if("CurrentOfExpr" in fields.get("whereClause", ()), "WHERE CURRENT OF")
        if (where := self._wrap_expression(fields.get("whereClause"))) is DEFAULT:
            raise SqlError("42601", "DEFAULT is not allowed in this context")
        sources = self._wrap_expression(fields.get("fromClause") or fields.get("usingClause"))
        return Update(self._table, self._alias, assignments, sources, where, returning)

    def _assigned_value(self, node: Tree) -> Expression:
        """The value in `a = 1`, or one of those in `(a, b) = (1, 2)`."""
        if (listed := node.get("MultiAssignRef")) is None:
            return self._wrap_expression(node)
        if (row := listed["source"].get("RowExpr")) is None:
            raise SqlError("0A000", "a list of columns can only be assigned a list of values, or ROW(…)")
        if len(row.get("args", ())) != listed["ncolumns"]:
            raise SqlError("42601", "number of columns does not match number of values")
        opening = self._statement.tokens[self._statement.token_index_at(row["location"])]
        return self._wrap_expression(row["args"][listed["colno"] - 1], opening.depth + 1)

    def _parse_insert(self, fields: Tree, returning: Expression) -> Insert:
        _refuse_if(fields["override"] == "OVERRIDING_USER_VALUE", "OVERRIDING USER VALUE")
        columns = column_list([_target_column(one["ResTarget"]) for one in fields.get("cols", ())])
        overrides, (values, query) = fields["override"] == "OVERRIDING_SYSTEM_VALUE", self._inserted_rows(fields)
        tree = {} if self._replaced or not query else fields["selectStmt"]["SelectStmt"]
        insert = Insert(self._table, columns, values, query, None, [], "", overrides, self._alias, returning, tree)
        if (conflict := fields.get("onConflictClause")) is None:
            return insert
        target = conflict.get("infer", {})
        elements = [one["IndexElem"] for one in target.get("indexElems", ())]
        _refuse_if(not all(map(_is_plain, elements)), "ON CONFLICT with an order, a collation or an operator class")
        return replace(
            insert,
            on_conflict=self._parse_update(conflict),
            conflict_columns=column_list([*map(postgres.indexed_column, elements)]),
            conflict_constraint=target.get("conname", "").lower(),
            conflict_lowered=[at for at, one in enumerate(elements) if "expr" in one],
            conflict_where=target.get("whereClause"),
        )

    def _inserted_rows(self, fields: Tree) -> tuple[list[list[Expression]], str]:
        """The values of INSERT, or its query."""
        statement = self._statement
        if "selectStmt" not in fields:
            return [[DEFAULT]], ""
        query = fields["selectStmt"]["SelectStmt"]
        extent = functools.cache(lambda: inserted_query(statement, "cols" in fields, "onConflictClause" in fields))
        if query.keys() - PLAIN_QUERY != {"valuesLists"}:
            text = statement.text_between_tokens(*extent())
            return [], self._replaced.get(text, text)

        def value_source_text(node: Tree) -> str:
            first, end = extent()  # VALUES may stand in parentheses
            return statement.clause_text(
                node, 1 + next(n for n in range(end - first) if statement.keyword_at(first + n) != "(")
            )

        def value(node: Tree) -> Expression:
            is_own = self._replaced or "SetToDefault" in node
            return (
                self._wrap_expression(node, 1)
                if is_own
                else Expression(node, functools.partial(value_source_text, node))
            )

        values = [[*map(value, row["List"]["items"])] for row in query["valuesLists"]]
        if len({*map(len, values)}) > 1:
            raise SqlError("42601", "VALUES lists must all be the same length")
        return values, ""


def _is_plain(element: Tree) -> bool:
    plain = {"ordering": "SORTBY_DEFAULT", "nulls_ordering": "SORTBY_NULLS_DEFAULT"}
    return {name: one for name, one in element.items() if name not in ("name", "expr")} == plain


def has_returning(text: str) -> bool:
    """Whether it is a write that gives rows. Raises SqlError."""
    if write_verb(statement := postgres.parse(text)):
        return statement.kind == "SelectStmt" or "returningClause" in statement.fields
    return "returning" in text.lower() and postgres.parse(text).verb in WRITES and bool(parse(text).write.returning)


def returning_query(text: str) -> str:
    """A query with the columns of a statement's RETURNING, or empty if it has none. Raises SqlError."""
    if not has_returning(text):
        return ""
    if write_verb(statement := postgres.parse(text)):
        *entries, (main, _, _) = split_parts(statement)
        return reading_with_clause(entries) + (returning_query(main.text) or main.text)
    found = parse(text).write
    return f"SELECT {found.returning} FROM {quote_identifier(found.table)} AS {quote_identifier(found.alias)}"


def reading_with_clause(entries: list[Part]) -> str:
    """A WITH clause whose entries have the columns of these, and write nothing. Raises SqlError."""
    found = list[str]()
    for one in entries:
        if query := returning_query(one.statement.text) if one.writes else one.statement.text:
            columns = f" ({', '.join(map(quote_identifier, one.columns))})" * bool(one.columns)
            found.append(f"{quote_identifier(one.name)}{columns} AS ({query})")
    return f"WITH {', '.join(found)} " * bool(found)
