"""Binds the names in duckdb's tree of a query, and gives its expressions their types. Pure: it reads no rows.

A node keeps its SqlType in the field BOUND. What neither a node's form nor signatures.py tells, duckdb is asked about
one operation on stand-ins for its operands. So its answer serves all statements of the process.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from itertools import compress
from typing import Any, NamedTuple

import duckdb
import msgspec
import pyarrow as pa
from msgspec import structs

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.postgres import walk_nodes
from workers.engines.sql.parse.syntax_tree import (
    Node,
    build_select,
    child_expressions,
    column_ref_node,
    fill_template,
    fold_case,
    function_call_node,
    integer_node,
    is_constant,
    print_query,
    select_all,
    subquery_node,
)
from workers.engines.sql.rewrite.signatures import common_type
from workers.engines.sql.rewrite.sql_type import (
    BOOLEAN,
    JSON,
    JSONB,
    TEXT,
    UNRESOLVED,
    UNTYPED,
    Family,
    SqlType,
    enum_type,
    parse_type,
)
from workers.engines.sql.schema.table import INTEGERS
from workers.engines.sql.values.result_types import IS_VARCHAR, declared_type_from_metadata, empty_table, enum_labels
from workers.engines.sql.values.scalars import number_type
from workers.engines.sql.values.types import VARCHAR

BOUND = "bound"
IS_STORED = "stored"  # the field that marks a column of a table
RELATION = "relation"  # the field for Relation.number, in an item of FROM and in the names that refer to it
STAR_COLUMNS = "star columns"  # the field for references to the columns that a star stands for
TYPE_TITLE = "type title"  # the field for PostgreSQL's name of a type that the binder takes for text
UNNAMED = "?column?"
ANSWERS_MAX, QUESTION_BYTES_MAX = 2_048, 8_192
PICKING = ("lag", "lead", "first_value", "last_value", "nth_value", "nullif")  # they give their first argument
ORDERED_SETS = {"mode": 0, "quantile_disc": 1}  # with so many arguments, they give one of the values of WITHIN GROUP
PREDICATE = re.compile(r"COMPARE_\w+|CONJUNCTION_\w+|OPERATOR_(NOT|IS_NULL|IS_NOT_NULL)")
STAR_OPTIONS = ("exclude_list", "qualified_exclude_list", "replace_list", "rename_list", "columns", "expr")
Columns = tuple[tuple[str, SqlType], ...]  # names and types; empty if they cannot be found
_answers = dict[Hashable, Columns]()


class Relation(NamedTuple):
    """An item of FROM."""

    alias: str
    columns: Columns
    merged: frozenset[str] = frozenset()  # columns of USING, which `*` takes from the join's left side
    is_nullable: bool = False  # an outer join may lack its row
    is_table: bool = False
    number: int = 0  # it exceeds those of the relations that this one can see; 0 for what is not in FROM
    is_hidden: bool = False  # it precedes a subquery without LATERAL, so only duckdb lets that use it
    spelling: str = ""  # `alias` with its capitals
    varchars: frozenset[str] = frozenset()  # the folded names of its columns of that type


class Scope(NamedTuple):
    """What an expression can refer to, by folded names. Inner relations come first."""

    ctes: Mapping[str, Columns]
    relations: Sequence[Relation] = ()

    def with_relations(self, relations: Sequence[Relation]) -> Scope:
        return Scope(self.ctes, [*relations, *self.relations])

    def with_cte(self, name: str, columns: Columns, aliases: list[str]) -> Scope:
        return Scope({**self.ctes, fold_case(name): as_table_columns(columns, aliases)}, self.relations)


def as_table_columns(columns: Columns, aliases: Sequence[str]) -> Columns:
    names = [*aliases, *(name for name, _ in columns[len(aliases) :])]
    return tuple(zip(names, (kind.or_text for _, kind in columns), strict=False))


def cast_to(value: Node, kind: SqlType) -> Node:
    return fill_template(f"CAST(x AS {kind.in_duckdb})", x=value) | {BOUND: kind}


def is_varchar(value: Node) -> bool:
    return value.get(TYPE_TITLE) == VARCHAR.title


def inherited_title(values: Iterable[Node]) -> dict[str, str]:
    """The field for an expression that gives one of these bound values. The first with a type makes it a varchar."""
    first = next((value for value in values if value.get(BOUND, UNTYPED) != UNTYPED), {})
    return {TYPE_TITLE: VARCHAR.title} if is_varchar(first) else {}


def alternatives(node: Node) -> list[Node]:
    """The values of which COALESCE or CASE gives one."""
    if node["class"] == "CASE":
        return [*(check["then_expr"] for check in node["case_checks"]), node["else_expr"]]
    return list(node["children"]) if node["type"] == "OPERATOR_COALESCE" else []


def picked_value(call: Node) -> Node | None:
    """The expression whose value in some row is the call's result, if there is one."""
    name = call.get("function_name", "").lower()
    if name in ORDERED_SETS and len(call["arguments"]) == ORDERED_SETS[name]:
        return next((order["expression"] for order in call.get("order_bys", {}).get("orders", ())), None)
    return call["arguments"][0]["expression"] if name in PICKING and call["arguments"] else None


def is_array_of_rows(query: Node) -> bool:
    """Whether it is the parser's form of ARRAY(SELECT …)."""
    match query:
        case {"select_list": [{"else_expr": {"function_name": "array_agg"} as call}]}:
            return not call.get("query_location_length")
    return False


def field_of(row: Node, place: int) -> Node:
    return function_call_node("struct_extract_at", row | {"alias": ""}, integer_node(place + 1))


def _stand_in(kind: SqlType, name: str = "") -> Node:
    """A value that is no constant, and may stand beside an aggregate."""
    return cast_to(fill_template("CASE WHEN random() < 0 THEN '' END"), kind) | {"alias": name}


def _over_all_rows(call: Node) -> Node:
    """A call without its window and DISTINCT. They do not change its type, and duckdb refuses stand-ins there."""
    if call["class"] == "WINDOW":
        call = call | {"partitions": [], "orders": [], "start_expr": None, "end_expr": None}
        call |= {"start": "UNBOUNDED_PRECEDING", "end": "CURRENT_ROW_RANGE", "exclude_clause": "NO_OTHER"}
    return call | {"distinct": False} if call.get("distinct") else call


def _first_type(columns: Columns) -> SqlType:
    return columns[0][1] if columns else UNRESOLVED


def _as_row(kind: SqlType) -> SqlType:
    return kind.with_base("ROW") if kind.base == "STRUCT" else kind


def _pass_hidden_relations(column: Node, relations: list[Relation]) -> list[Relation]:
    """Qualifies a column of an outer query that duckdb would find in a hidden relation. Raises SqlError."""
    name = column["column_names"][-1]
    holders = [one for one in relations if any(fold_case(own) == fold_case(name) for own, _ in one.columns)]
    meant = next((one for one in holders if not one.is_hidden), None)
    if meant is None or meant is holders[0]:
        return relations
    if not meant.alias or any(one.alias == meant.alias for one in holders[: holders.index(meant)]):
        message = f'"{name}" of an outer query is hidden by another item of FROM'
        raise SqlError("0A000", message, "give the tables different aliases")
    column["column_names"] = [meant.alias, name]
    return [meant]


class Binder:
    """The types of one statement. An expression's columns and subqueries must be bound before its type is asked."""

    def __init__(self, cursor: duckdb.DuckDBPyConnection, tables: Mapping[str, pa.Schema], is_catalog: bool) -> None:
        self._cursor, self._is_catalog = cursor, is_catalog
        self.tables = {fold_case(name): schema for name, schema in tables.items()}

    def _remember(self, question: bytes, bind: Callable[[], duckdb.DuckDBPyRelation]) -> Columns:
        if (found := _answers.get(key := (self._is_catalog, question))) is None:
            try:
                relation = bind()
                found = tuple(zip(relation.columns, (parse_type(str(one)) for one in relation.types), strict=True))
            except duckdb.ProgrammingError, duckdb.DataError, duckdb.NotSupportedError:
                return ()  # a real error is reported when the statement runs
            if len(_answers) >= ANSWERS_MAX:
                _answers.clear()
            if len(question) <= QUESTION_BYTES_MAX:
                _answers[key] = found
        return found

    def _ask(self, query: Node) -> Columns:
        return self._remember(
            msgspec.json.encode(query, enc_hook=str), lambda: self._cursor.sql(print_query(self._cursor, query))
        )

    def _ask_type(self, value: Node) -> SqlType:
        return next((kind for _, kind in self._ask(build_select([value])) if kind.base != '"NULL"'), UNRESOLVED)

    def ask_columns(self, query: Node, scope: Scope) -> Columns:
        """Has duckdb bind a whole query, for syntax such as PIVOT."""
        for name in {fold_case(one["table_name"]) for one in walk_nodes(query) if "table_name" in one}:
            if (columns := self.table_columns(name, scope)) and all(kind for _, kind in columns):
                row = build_select([_stand_in(kind, column) for column, kind in columns])
                query = select_all(subquery_node(query))
                definition = {"query_node": row, "materialized": "CTE_MATERIALIZE_DEFAULT"}
                query["cte_map"]["map"].append({"key": name, "value": definition})
        return self._ask(query)

    def table_columns(self, name: str, scope: Scope) -> Columns:
        if name in scope.ctes or (schema := self.tables.get(name)) is None:
            return scope.ctes.get(name, ())
        held = self._remember(str(schema.types).encode(), lambda: self._cursor.from_arrow(empty_table(schema)))
        return tuple(
            (
                one.name,
                enum_type(labels)
                if (labels := enum_labels(one))
                else parse_type(declared_type_from_metadata(one)) or kind,
            )
            for one, (_, kind) in zip(schema, held, strict=False)
        )

    def varchar_columns(self, source: Node, is_table: bool) -> frozenset[str]:
        """Takes a bound item of FROM."""
        if is_table:
            fields = self.tables.get(fold_case(source["table_name"]), ())
            marks = [IS_VARCHAR in (field.metadata or ()) for field in fields]
        else:
            items = source.get("subquery", {}).get("node", {}).get("select_list", ())
            marks = [is_varchar(item) for item in items if len(items) == len(source[BOUND])]
        return frozenset(fold_case(name) for name, _ in compress(source[BOUND], marks))

    def function_columns(self, source: Node) -> Columns:
        kinds = {*map(self.type_of, child_expressions(call := source["function"]))}
        found = self._ask(select_all(source | {"function": self._on_stand_ins(call)}))
        declared = {kind.element.in_duckdb: kind.element for kind in kinds if kind.dimensions and len(kinds) == 1}
        declared |= {JSON: JSONB} if JSONB.array in kinds else {}
        return tuple((name, declared.get(kind, kind)) for name, kind in found)

    def selected_columns(self, items: list[Node], relations: Sequence[Relation]) -> Columns:
        found = list[tuple[str, SqlType]]()
        for item in items:
            if item["class"] != "STAR":
                found.append((item["alias"] or item.get("column_names", [""])[-1], self.type_of(item)))
                continue
            named = [one for one in relations if fold_case(item["relation_name"]) in ("", one.alias)]
            if any(map(item.get, STAR_OPTIONS)) or not named or not all(one.columns for one in named):
                return ()
            item[STAR_COLUMNS] = ()  # walks of the tree do not enter a tuple
            for alias, columns, merged, *_ in named:
                shown = [one for one in columns if item["relation_name"] or fold_case(one[0]) not in merged]
                item[STAR_COLUMNS] += tuple(column_ref_node(*filter(None, [alias]), name) for name, _ in shown)
                found += shown
        return tuple(found)

    def bind_name(self, node: Node, scope: Scope) -> Relation | None:
        """Types a column, a field of one, or a whole row. For a row, it returns its relation."""
        *_, owner, name = "", *map(fold_case, node["column_names"])
        relations = [one for one in scope.relations if owner in ("", one.alias)]
        if any(one.is_hidden for one in relations):
            relations = _pass_hidden_relations(node, relations)
        if owner and not relations:
            self.bind_name(struct := column_ref_node(*node["column_names"][:-1]), scope)
            relations = [Relation(owner, self.fields(struct[BOUND]), number=struct.get(RELATION, 0))]
        for relation in relations:
            for column, kind in relation.columns or [(name, UNRESOLVED)]:
                if fold_case(column) == name:
                    node[BOUND], node[IS_STORED] = kind, relation.is_table
                    node[RELATION] = relation.number
                    if name in relation.varchars:
                        node[TYPE_TITLE] = VARCHAR.title
                    return None
        row = next((one for one in scope.relations if not owner and one.alias == name), None)
        fields = [_stand_in(kind or TEXT, column) for column, kind in row.columns] if row else []
        whole = build_select([column_ref_node(name)], subquery_node(build_select(fields)) | {"alias": name})
        node[BOUND] = _as_row(_first_type(self._ask(whole))) if row else UNRESOLVED
        if row and node[BOUND] and (declared := [one for one in row.columns if one[1] != one[1].in_duckdb]):
            node[BOUND] = structs.replace(node[BOUND], declared=tuple(declared))
        if row:
            node[RELATION] = row.number
        return row

    def fields(self, kind: SqlType) -> Columns:
        found = self._cursor.sqltype(str(kind)).children if kind.has_fields else []
        return tuple((name or f"f{number}", parse_type(str(one))) for number, (name, one) in enumerate(found, 1))

    def common_type(self, kinds: Iterable[SqlType]) -> SqlType:
        known = sorted({*kinds} - {UNTYPED})
        if (found := common_type(known)) or UNRESOLVED in known:
            return found
        return self._ask_type(function_call_node("list_value", *map(_stand_in, known))).element

    def named_type(self, kind: Node) -> SqlType:
        """The type that a cast names."""
        if (name := kind.get("type_name", "").upper()) == "LIST":
            return self.named_type(kind["children"][0]).array
        if name in ("JSONB", "VARCHAR", "BPCHAR", *INTEGERS):
            return SqlType(name)
        return self._ask_type(_stand_in(TEXT) | {"type_expr": self._on_stand_ins(kind)})

    def type_of(self, node: Node) -> SqlType:
        if BOUND not in node:
            node[BOUND] = self._infer(node)
        kind: SqlType = node[BOUND]
        return kind

    def _infer(self, node: Node) -> SqlType:
        match node:
            case {"literal": {"kind": "STRING" | "NULL_LITERAL"}} | {"function_name": "error"}:
                return UNTYPED
            case {"literal": {"kind": "INTEGER" | "NUMERIC", "text": text}} if name := number_type(text):
                return parse_type(name)
            case {"class": "CAST"}:
                return self.named_type(node["type_expr"])
            case {"subquery_type": "SCALAR", "subquery": {"node": query}} if is_array_of_rows(query):
                return _first_type(query["from_table"][BOUND]).array
            case {"subquery_type": "SCALAR", "subquery": {"node": query}}:
                return _first_type(query[BOUND]).or_text
            case {"class": "COLUMN_REF" | "STAR" | "LAMBDA"}:
                return UNRESOLVED
            case {"type": "ARRAY_CONSTRUCTOR", "children": [_, *_] as values}:
                return self.common_type(map(self.type_of, values)).or_text.array
        if node["class"] == "SUBQUERY" or PREDICATE.fullmatch(node["type"]):
            return BOOLEAN
        if values := alternatives(node):
            return self.common_type(map(self.type_of, values)).or_text
        if (picked := picked_value(node)) and (kind := self.type_of(picked)) != kind.in_duckdb:
            return kind
        if node.get("function_name") in ("unnest", "array_agg") and len(node["arguments"]) == 1:
            kind = self.type_of(node["arguments"][0]["expression"])
            if kind != kind.in_duckdb:  # duckdb would give texts
                return kind.element if node["function_name"] == "unnest" else kind.array
        node = _over_all_rows(node)
        kinds = {self.type_of(one) for one in child_expressions(node) if one["class"] not in ("LAMBDA", "STAR")}
        kind = UNRESOLVED if UNRESOLVED in kinds else self._ask_type(self._on_stand_ins(node))
        for own in kinds:
            if _as_row(kind).element == structs.replace(own, declared=()):
                return structs.replace(_as_row(kind), declared=own.declared)
            if own.declared and (_as_row(kind).base, kind.modifiers) == (own.base, own.modifiers):
                return structs.replace(own, bounds=kind.bounds)
        return kind.with_base(JSONB.base) if kind.element == JSON and kinds & {JSONB, JSONB.array} else kind

    def _on_stand_ins(self, node: Node) -> Node:
        """A copy without what its type cannot depend on. The constants of a call stay, as in round(x, 2)."""

        def is_option(part: Node) -> bool:
            kind = part[BOUND].element
            is_data = kind.family is Family.NUMERIC or kind.is_date_or_time
            return "literal" in part or (is_constant(part) and not is_data)

        def copy(part: Any) -> Any:
            if not isinstance(part, dict):
                return [*map(copy, part)] if isinstance(part, list) else part
            if not part.get(BOUND, UNRESOLVED).is_definite or (not node.get("is_operator") and is_option(part)):
                return self._on_stand_ins(part) if "class" in part else {key: copy(one) for key, one in part.items()}
            return _stand_in(part[BOUND], part.get("alias") or part.get("column_names", [""])[-1])

        return {key: copy(one) for key, one in node.items() if not key.startswith("query_location")}
