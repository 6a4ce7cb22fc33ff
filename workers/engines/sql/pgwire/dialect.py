"""Recognises queries on the system catalog, and translates them for the database of catalog.py. Pure.

Invariant: a query reads only the catalog, reads no table at all, or is not handled here.
"""

from __future__ import annotations

import functools
from typing import Any

import msgspec
import pyarrow as pa

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.kinds import classify
from workers.engines.sql.parse.postgres import Statement, Tree, deparse, find_nodes, name_parts, parse, walk_nodes
from workers.engines.sql.parse.scanner import cached_by_text, identifiers_in_text
from workers.engines.sql.parse.stored_expressions import STATEFUL
from workers.engines.sql.pgwire.catalog_tables import CLASS_IDS, MACROS
from workers.engines.sql.rewrite.rules import LIKE
from workers.engines.sql.values.types import BY_OID

TEXT_MAX = 100_000
CACHED = 256
SCHEMAS = {"pg_catalog": "pg", "information_schema": "info"}
VECTORS = ("indkey", "indoption", "indclass", "indcollation")  # columns that PostgreSQL indexes from 0
# Whether each macro returns a table.
FUNCTIONS = {macro.strip().partition("(")[0]: " AS TABLE " in macro for macro in MACROS.split(";\n")}
SESSION_FUNCTIONS = {"version", "current_setting", "current_schema", "current_database", "pg_backend_pid"}
SESSION_FUNCTIONS |= {"pg_blocking_pids"}
SESSION_VIEWS = {"pg_stat_activity", "pg_stat_database"}
SCALAR_SOURCES = {"string_to_array", *(name for name, gives_rows in FUNCTIONS.items() if not gives_rows)}
TYPES = {"oid": "uinteger", "name": "name", "char": "text", "xid": "text"}
NAME_OF = {"regclass": "class_name", "regtype": "type_name", "regnamespace": "namespace_name"}
VARIABLES = dict.fromkeys(("current_user", "session_user", "current_role", "user"), "user")
VARIABLES |= {"current_catalog": "database"}
Tables = dict[str, pa.Schema]


def is_catalog_name(name: str) -> bool:
    return name.startswith("pg_") or name in SCHEMAS


@cached_by_text
def may_query_catalog(text: str) -> bool:
    """Whether a statement may be a query on the catalog, or on no table at all."""
    if not classify(statement := parse(text)).is_query or statement.verb in ("TABLE", "FROM"):
        return False
    sources, small = statement.tree.get("SelectStmt", {}).get("fromClause"), text.lower()
    if sources and "pg_" not in small and "information_schema" not in small:
        return any(
            name_parts(call["funcname"])[-1] in FUNCTIONS
            for call in find_nodes(sources[0].get("RangeFunction"), "FuncCall")
        )
    words = identifiers_in_text(text)
    return "from" not in words or any(map(is_catalog_name, words))


def needs_definitions(statement: Statement) -> bool:
    """Whether a query may depend on which tables and enums exist. A pool's `SELECT 1` does not, nor a list of the
    sessions, which an operator needs while others change tables."""
    tree = statement.tree
    calls = {name_parts(call["funcname"])[-1].removeprefix("to_") for call in find_nodes(tree, "FuncCall")}
    casts = {*map(_cast_type_name, find_nodes(tree, "TypeCast"))} - {kind.name for kind in BY_OID.values()}
    relations = {relation["relname"] for relation in find_nodes(tree, "RangeVar")} - SESSION_VIEWS
    return bool(not tree or casts or relations or calls & FUNCTIONS.keys() - SESSION_FUNCTIONS)


def as_catalog_query(text: str, tables: Tables) -> Statement | None:
    """Returns the statement if the catalog can run it, or None if it needs a table or a sequence. Raises SqlError if it
    needs both."""
    statement, known = parse(text), {*map(str.lower, tables)}
    if not statement.kind:
        return statement if identifiers_in_text(text).isdisjoint({*known, *STATEFUL}) else None
    relations, ctes = (
        find_nodes(statement.tree, "RangeVar"),
        {one["ctename"] for one in find_nodes(statement.tree, "CommonTableExpr")},
    )
    own = {one["relname"].lower() for one in relations if one.get("schemaname") not in SCHEMAS} & known - ctes
    own |= {name_parts(call["funcname"])[-1] for call in find_nodes(statement.tree, "FuncCall")} & STATEFUL
    if own and any(
        is_catalog_name(one.get("schemaname") or one["relname"]) and one["relname"] not in own for one in relations
    ):
        raise SqlError("0A000", f"the catalog and {min(own)} cannot be joined", "query them in separate statements")
    return None if own else statement


@functools.lru_cache(CACHED)
def translate_query(text: str) -> str:
    """Raises SqlError."""
    if len(text) > TEXT_MAX:
        raise SqlError("54000", f"a catalog query can have at most {TEXT_MAX} characters")
    original = parse(text).tree
    tree = msgspec.json.decode(msgspec.json.encode(original))
    shown = {*map(id, _printed_expressions(tree))}
    for target in find_nodes(tree, "ResTarget"):
        if "name" not in target and (name := _original_column_name(target.get("val", {}))):
            target["name"] = name
    for query in [one for one in walk_nodes(tree) if "fromClause" in one and "targetList" in one]:
        relations = find_nodes(query["fromClause"], "RangeVar", "SelectStmt")
        for target in query["targetList"]:
            _rewrite_select_item(target["ResTarget"], relations)
    for node in reversed([*walk_nodes(tree)]):  # children before their parents
        if (better := _rewrite_node(node, id(node) in shown)) is not None:
            better = dict(better)
            node.clear()
            node |= better
    return text if tree == original else deparse(tree)


def name_array_column_positions(statement: Statement) -> list[int]:
    """The places of the result's columns of type name[]. Some drivers leave it as text, and programs rely on that."""

    def is_one(value: Tree) -> bool:
        match value:
            case {"SubLink": {"subselect": {"SelectStmt": {"targetList": [{"ResTarget": {"val": inner}}]}}}}:
                return is_one(inner)
            case {"FuncCall": {"funcname": [*_, {"String": {"sval": "array_agg"}}], "args": [{"ColumnRef": column}]}}:
                return name_parts(column["fields"])[-1].endswith(("name", "enumlabel"))
        return False

    targets = statement.tree.get("SelectStmt", {}).get("targetList", ())
    return [place for place, one in enumerate(targets) if is_one(one["ResTarget"]["val"])]


def _rewrite_select_item(target: Tree, relations: list[Tree]) -> None:
    """The hidden column `tableoid` becomes a constant. Programs expect an enum's labels in order without asking."""

    def table_for_alias(qualifier: list[Tree]) -> str:
        aliases = ((one.get("alias", {}).get("aliasname", one["relname"]), one["relname"]) for one in relations)
        return next((name for alias, name in aliases if name_parts(qualifier[-1:]) in ([], [alias])), "")

    match target["val"]:
        case {"ColumnRef": {"fields": [*qualifier, {"String": {"sval": "tableoid"}}]}} if table := table_for_alias(
            qualifier
        ):
            target.setdefault("name", "tableoid")
            target["val"] = {"A_Const": {"ival": {"ival": CLASS_IDS.get(table, 0)}}}
        case {"FuncCall": {"args": [{"ColumnRef": {"fields": [*qualifier, _]}}]} as call}:
            is_plain = name_parts(call["funcname"])[-1] == "array_agg" and call.keys().isdisjoint(
                ("agg_distinct", "over")
            )
            if is_plain and qualifier and table_for_alias(qualifier) == "pg_enum":
                order = {"ColumnRef": {"fields": _name_nodes(name_parts(qualifier)[-1], "enumsortorder")}}
                call.setdefault("agg_order", [{"SortBy": {"node": order}}])


def _call_node(name: str, *arguments: Tree) -> Tree:
    return {"FuncCall": {"funcname": _name_nodes(name), "args": [*arguments]}}


def _name_nodes(*parts: str) -> list[Tree]:
    return [{"String": {"sval": part}} for part in parts]


def _cast_type_name(cast: Tree) -> str:
    return name_parts(cast["typeName"]["names"])[-1]


def _value_function_name(fields: Tree) -> str:
    return str(fields["op"].removeprefix("SVFOP_").lower())


def _printed_expressions(tree: Tree) -> list[Any]:
    """Returns the expressions in which a regclass, regtype or regnamespace is printed as a name instead of an id."""
    found = [target.get("val") for target in find_nodes(tree, "ResTarget", "whereClause")]
    found += [
        cast["arg"] for cast in find_nodes(tree, "TypeCast") if _cast_type_name(cast) in ("text", "varchar", "name")
    ]
    joined = (one for one in find_nodes(tree, "A_Expr") if name_parts(one["name"])[-1] == "||")
    return found + [one.get(side) for one in joined for side in ("lexpr", "rexpr")]


def _original_column_name(value: Tree) -> str:
    """The name of a selected expression, if its translation has another."""
    match value:
        case {"SQLValueFunction": fields} if _value_function_name(fields) in (*VARIABLES, "current_schema"):
            return _value_function_name(fields)
        case {"TypeCast": cast} if _cast_type_name(cast) in NAME_OF:
            return (
                name_parts(cast["arg"]["ColumnRef"]["fields"])[-1]
                if "ColumnRef" in cast["arg"]
                else _cast_type_name(cast)
            )
        case {"TypeCast": cast}:
            return _original_column_name(cast["arg"])
        case {"FuncCall": call} if (name := name_parts(call["funcname"])[-1]).startswith(("to_reg", "current_")):
            return name
    return ""


def _rewrite_node(node: Tree, is_shown: bool) -> Tree | None:
    """The replacement for a node, or None if it stays or was changed in place."""
    match node:
        case {"RangeVar": {"schemaname": schema} as relation}:
            relation["schemaname"] = SCHEMAS.get(schema, schema)
        case {"ColumnRef": {"fields": [_, _, _] as parts}} | {"A_Expr": {"name": [_, _] as parts}}:
            del parts[: name_parts(parts)[0] in SCHEMAS]
        case {"FuncCall": {"funcformat": "COERCE_EXPLICIT_CALL", "funcname": parts} as call}:
            name = name_parts(parts)[-1]
            if name_parts(parts)[0] in SCHEMAS and not name.endswith("_escape"):  # LIKE and SIMILAR TO have such a call
                del parts[:-1]
            if name == "generate_subscripts" and any(one["sval"] in VECTORS for one in find_nodes(call, "String")):
                return _call_node("subtract", dict(node), {"A_Const": {"ival": {"ival": 1}}})
            if name.startswith("to_") and name[3:] in NAME_OF and len(call.get("args", ())) == 1:
                return _object_lookup_node(name[3:], call["args"][0], is_shown)
        case {"A_Expr": {"kind": "AEXPR_OP_ANY", "name": sign, "lexpr": pid, "rexpr": {"FuncCall": call} as pids}} if (
            name_parts(sign) == ["="] and name_parts(call["funcname"])[-1] == "pg_blocking_pids"
        ):  # ANY would keep all pairs of waiters in memory
            return _call_node("list_contains", pids, pid)
        case {"A_Expr": {"name": sign, "lexpr": text, "rexpr": {"FuncCall": {"funcname": parts, "args": pattern}}}}:
            if name_parts(parts) == ["pg_catalog", "like_escape"]:
                return _call_node(LIKE[name_parts(sign)[-1]], text, *pattern)
        case {"CollateClause": {"arg": dict(value), "collname": parts}} if name_parts(parts)[-1] in ("default", "C"):
            return value
        case {"SQLValueFunction": {"op": "SVFOP_CURRENT_SCHEMA"}}:
            return _call_node("first_schema")
        case {"SQLValueFunction": fields} if variable := VARIABLES.get(_value_function_name(fields)):
            return _call_node("getvariable", {"A_Const": {"sval": {"sval": variable}}})
        case {"A_Indirection": {"arg": {"ColumnRef": column}, "indirection": [{"A_Indices": index}]}}:
            if name_parts(column["fields"])[-1] in VECTORS and "is_slice" not in index:
                index["uidx"] = _call_node("add", index["uidx"], {"A_Const": {"ival": {"ival": 1}}})
        case {"TypeCast": cast}:
            return _rewrite_cast(cast, is_shown)
        case {"RangeFunction": {"functions": [{"List": {"items": [{"FuncCall": call}, _]}}]} as source}:
            if (name := name_parts(call["funcname"])[-1]) in SCALAR_SOURCES:
                alias = source.get("alias", {"aliasname": name})
                target = {"ResTarget": {"name": alias["aliasname"], "val": {"FuncCall": call}}}
                return {"RangeSubselect": {"subquery": {"SelectStmt": {"targetList": [target]}}, "alias": alias}}
    return None


def _object_lookup_node(kind: str, value: Tree, is_shown: bool) -> Tree:
    found = _call_node(kind, value)
    return _call_node(NAME_OF[kind], found) if is_shown else found


def _check_constant(text: str, kind: str) -> None:
    """These types become texts, so a constant must be written as PostgreSQL would print it."""
    if kind == "char" and len(text.encode()) > 1:
        raise SqlError("0A000", 'a cast of several bytes to "char" is not supported', "cast to char(1) or to text")
    if kind == "xid" and not text.isdecimal():
        raise SqlError("22P02", f'invalid input syntax for type xid: "{text[:64]}"')


def _rewrite_cast(cast: Tree, is_shown: bool) -> Tree | None:
    kind, target = _cast_type_name(cast), cast["typeName"]
    if kind in NAME_OF and "arrayBounds" not in target:
        return _object_lookup_node(kind, cast["arg"], is_shown)
    if kind.startswith(("regproc", "regoper", "regrole", "regconfig", "regcollation", "regdictionary", *NAME_OF)):
        return dict(cast["arg"])
    if "arrayBounds" not in target and (constant := cast["arg"].get("A_Const", {}).get("sval")) is not None:
        _check_constant(constant.get("sval", ""), kind)
    if kind in (*TYPES, "text", "json", "jsonb", "date", "uuid", "bytea"):  # the printer would keep their schema
        target["names"] = _name_nodes(TYPES.get(kind, kind))
    return None
