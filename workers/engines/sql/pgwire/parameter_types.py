"""Infers the types of parameters, for clients that ask for them before they bind values. Pure.

A parameter takes its type from its context: a cast, LIMIT, the column that it is assigned to, or the values beside it.
Otherwise it is text. Types are PostgreSQL's object ids here, and 0 is an unknown one.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

import pyarrow as pa

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.postgres import Tree, constant_kind_and_text, find_nodes, name_parts, parse, walk_nodes
from workers.engines.sql.values import types
from workers.engines.sql.values.types import (
    BOOL,
    BY_ARRAY,
    BY_OID,
    DATE,
    FLOAT8,
    INT4,
    INT8,
    INTERVAL,
    JSONB,
    NUMERIC,
    TEXT,
    TIMESTAMP,
    TIMESTAMPTZ,
)

BY_NAME = {name: kind.oid for kind in types.TYPES for name in (kind.name, kind.duck.lower())}
BY_NAME |= dict.fromkeys(("varchar", "bpchar", "name"), TEXT.oid)
CONSTANTS = {"ival": INT4.oid, "fval": NUMERIC.oid, "boolval": BOOL.oid}
CLOCKS = {
    "SVFOP_CURRENT_DATE": DATE.oid,
    "SVFOP_CURRENT_TIMESTAMP": TIMESTAMPTZ.oid,
    "SVFOP_LOCALTIMESTAMP": TIMESTAMP.oid,
}
# Ordered from the narrowest type to the widest.
NUMBERS = [kind.oid for kind in (types.INT2, INT4, INT8, NUMERIC, types.FLOAT4, FLOAT8)]
DATES = (DATE.oid, TIMESTAMP.oid, TIMESTAMPTZ.oid)
RESULTS = {
    name: kind.oid
    for kind, listed in {
        INT8: "count row_number rank dense_rank nextval currval",
        INT4: "length char_length octet_length strpos position array_length jsonb_array_length",
        FLOAT8: "random sqrt power exp ln log date_part extract stddev variance avg",
        TIMESTAMPTZ: "now statement_timestamp clock_timestamp to_timestamp",
        DATE: "date to_date",
    }.items()
    for name in listed.split()
}
AS_ARGUMENT = dict.fromkeys(("min", "max", "sum", "abs", "round", "floor", "ceil", "lag", "lead"), 0) | {
    "date_trunc": -1
}
ARGUMENTS = {"setval": (TEXT.oid, INT8.oid, BOOL.oid), "jsonb_set": (JSONB.oid, TEXT.array, JSONB.oid, BOOL.oid)}
JSON_OPERATORS = {  # the types of the right operand and of the result
    "->": (TEXT.oid, JSONB.oid),
    "->>": (TEXT.oid, TEXT.oid),
    "#>": (TEXT.array, JSONB.oid),
    "#>>": (TEXT.array, TEXT.oid),
    "#-": (TEXT.array, JSONB.oid),
    "?": (TEXT.oid, BOOL.oid),
    "?|": (TEXT.array, BOOL.oid),
    "?&": (TEXT.array, BOOL.oid),
}


def infer_types(text: str, count: int, tables: dict[str, pa.Schema]) -> list[int]:
    """The types of $1, $2 …"""
    found = dict[int, int]()
    with suppress(SqlError, RecursionError):  # the error is reported when the statement runs
        inference = _Inference(tree := parse(text).tree, tables, found)
        for node in walk_nodes(tree):
            inference.visit(node)
    return [found.get(number, TEXT.oid) for number in range(1, count + 1)]


def oid_of_name(kind: Tree) -> int:
    """Returns the object id for a TypeName node. An enum counts as text."""
    oid = BY_NAME.get(name_parts(kind["names"])[-1], TEXT.oid)
    return BY_OID[oid].array if "arrayBounds" in kind else oid


def _same_type_parts(node: Tree) -> list[Tree]:
    """The parts of an expression that have its own type."""
    match node:
        case {"CoalesceExpr": {"args": parts}} | {"MinMaxExpr": {"args": parts}} | {"List": {"items": parts}}:
            return list(parts)
        case {"CaseExpr": fields}:
            return [*(one["CaseWhen"]["result"] for one in fields["args"]), fields.get("defresult", {})]
        case {"A_Expr": fields} if fields["kind"] == "AEXPR_NULLIF" or name_parts(fields["name"])[-1] in (
            *"+-*/%",
            "||",
        ):
            return [fields.get("lexpr", {}), fields["rexpr"]]
        case {"SubLink": {"subLinkType": "EXPR_SUBLINK", "subselect": {"SelectStmt": {"targetList": [target]}}}}:
            return [target["ResTarget"]["val"]]
    return []


class _Inference:
    """Infers the parameter types of one statement, ignoring the scopes of names."""

    def __init__(self, tree: Tree, tables: dict[str, pa.Schema], found: dict[int, int]) -> None:
        self._found, schemas = found, {name.lower(): schema for name, schema in tables.items()}
        self._columns: dict[str, dict[str, int]] = {"": {}}  # by table or alias; "" has those of all tables
        for relation in (one for one in walk_nodes(tree) if one.get("relname", "").lower() in schemas):
            name = relation["relname"].lower()
            own = {field.name.lower(): types.oid_of_field(field) for field in schemas[name]}
            self._columns |= {name: own, relation.get("alias", {}).get("aliasname", name).lower(): own}
            self._columns[""] = own | self._columns[""]
        for target in find_nodes(tree, "ResTarget"):
            if "name" in target:
                self._columns[""].setdefault(target["name"].lower(), self._infer_type(target.get("val", {})))

    def _infer_type(self, node: Tree) -> int:
        match node:
            case {"ColumnRef": {"fields": parts}}:
                *_, table, name = map(str.lower, ["", *name_parts(parts)])
                return self._columns.get(table, self._columns[""]).get(name, 0)
            case {"TypeCast": {"typeName": kind}}:
                return oid_of_name(kind)
            case {"A_Const": fields}:
                return CONSTANTS.get(constant_kind_and_text(fields)[0], 0)
            case {"SQLValueFunction": {"op": name}}:
                return CLOCKS.get(name, 0)
            case {"FuncCall": call}:
                if (name := name_parts(call["funcname"])[-1]) not in AS_ARGUMENT or "args" not in call:
                    return RESULTS.get(name, 0)
                oid = self._infer_type(call["args"][AS_ARGUMENT[name]])
                return INT8.oid if name == "sum" and oid in NUMBERS[:2] else oid
            case {"A_Expr": fields} if (name := name_parts(fields["name"])[-1]) in JSON_OPERATORS:
                return JSON_OPERATORS[name][1]
        kinds = [*map(self._infer_type, _same_type_parts(node))]
        if "A_Expr" in node and kinds and all(kind in DATES for kind in kinds):  # a difference of dates or times
            return INT4.oid if {*kinds} == {DATE.oid} else INTERVAL.oid
        return _common_type(kinds)

    def _expect_type(self, node: Tree, oid: int) -> None:
        if oid and "ParamRef" in node:
            self._found.setdefault(node["ParamRef"].get("number", 0), oid)
        elif oid in BY_ARRAY and "A_ArrayExpr" in node:
            for element in node["A_ArrayExpr"].get("elements", ()):
                self._expect_type(element, BY_ARRAY[oid].oid)
        elif oid and not self._infer_type(node):
            for part in _same_type_parts(node):
                self._expect_type(part, oid)

    def _unify(self, values: Sequence[Tree]) -> None:
        if values and all("RowExpr" in one for one in values):
            for same in zip(*(one["RowExpr"].get("args", ()) for one in values), strict=False):
                self._unify(same)
        oid = _common_type([*map(self._infer_type, values)])
        for value in values:
            self._expect_type(value, oid)

    def visit(self, node: Tree) -> None:
        match node:
            case {"TypeCast": {"arg": {"ParamRef": _} | {"A_ArrayExpr": _} as value}}:
                self._expect_type(value, self._infer_type(node))
            case {"A_Expr": {"lexpr": left, "rexpr": right} as fields}:
                self._visit_operator(fields["kind"], name_parts(fields["name"])[-1], left, right)
            case {"FuncCall": {"funcname": name, "args": values}}:
                for value, oid in zip(values, ARGUMENTS.get(name_parts(name)[-1], ()), strict=False):
                    self._expect_type(value, oid)
            case {"BoolExpr": {"args": values}}:
                for value in values:
                    self._expect_type(value, BOOL.oid)
            case {"CaseExpr": {"arg": value, "args": cases}}:
                self._unify([value, *(one["CaseWhen"]["expr"] for one in cases)])
            case {"InsertStmt": fields} | {"UpdateStmt": fields}:
                self._visit_assignments(fields)
        if "A_Expr" not in node and "List" not in node:
            self._unify(_same_type_parts(node))
        for clause in node.keys() & {"limitCount", "limitOffset"}:
            self._expect_type(node[clause], INT8.oid)

    def _visit_operator(self, form: str, name: str, left: Tree, right: Tree) -> None:
        oid = self._infer_type(left) or self._infer_type(right)
        if form in ("AEXPR_OP_ANY", "AEXPR_OP_ALL"):
            self._expect_type(right, BY_OID[oid].array if oid in BY_OID else 0)
            self._expect_type(left, BY_ARRAY[oid].oid if oid in BY_ARRAY else 0)
        elif name in JSON_OPERATORS:
            self._expect_type(right, JSON_OPERATORS[name][0])
        elif name in ("+", "-") and oid in DATES:
            for value in (left, right):
                self._expect_type(value, INT4.oid if oid == DATE.oid else INTERVAL.oid)
        elif name in ("*", "/") and oid == INTERVAL.oid:
            for value in (left, right):
                self._expect_type(value, FLOAT8.oid)
        elif (name, oid) != ("-", JSONB.oid) and not (name == "||" and oid in NUMBERS):
            self._unify([left, *(right["List"]["items"] if "List" in right else [right])])

    def _visit_assignments(self, write: Tree) -> None:
        columns = self._columns.get(write["relation"]["relname"].lower(), {})
        listed = [one["ResTarget"]["name"] for one in write.get("cols", ())] or [*columns]
        query = write.get("selectStmt", {}).get("SelectStmt", {})
        rows = [one["List"]["items"] for one in query.get("valuesLists", ())]
        rows.append([one["ResTarget"]["val"] for one in query.get("targetList", ())])
        pairs = [pair for row in rows for pair in zip(listed, row, strict=False)]
        for target in (one["ResTarget"] for one in write.get("onConflictClause", write).get("targetList", ())):
            match target["val"]:
                case {"MultiAssignRef": {"source": {"RowExpr": {"args": row}}, "colno": number}} if number <= len(row):
                    pairs.append((target["name"], row[number - 1]))
                case value:
                    pairs.append((target["name"], value))
        for name, value in pairs:
            self._expect_type(value, columns.get(name.lower(), 0))


def _common_type(kinds: list[int]) -> int:
    known = [*filter(None, kinds)]
    return next((kind for kind in known if kind not in NUMBERS), 0) or max(known, key=NUMBERS.index, default=0)
