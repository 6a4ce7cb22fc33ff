"""Binds a query from its leaves to its root, and gives each node PostgreSQL's meaning. Pure: it reads no rows.

The SQL port uses it; the command SQL keeps duckdb's dialect. Differences that duckdb has a setting for are handled in
database.py. Invariant: a rule sees only the tree and its types, so comments and aliases cannot change a result.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from copy import deepcopy
from datetime import datetime
from typing import NamedTuple

import duckdb
import pyarrow as pa

from workers.engines.sql.database import READ_ONLY
from workers.engines.sql.errors import NOT_BOOLEAN, SqlError
from workers.engines.sql.parse.duckdb_text import COPYING_CALLS_MAX, QUANTIFIED, SIMPLE_CASE
from workers.engines.sql.parse.postgres import walk_nodes
from workers.engines.sql.parse.syntax_tree import (
    IS_LATERAL,
    WRITTEN,
    Node,
    arguments_of,
    build_select,
    child_expressions,
    column_ref_node,
    constant_text,
    fill_template,
    find_expressions,
    fold_case,
    function_call_node,
    renamed_call,
    replace_node,
    select_all,
    subquery_node,
)
from workers.engines.sql.rewrite import table_functions
from workers.engines.sql.rewrite.ambiguity import check_sort_names, result_sources
from workers.engines.sql.rewrite.array_joins import unjoin_arrays
from workers.engines.sql.rewrite.binder import (
    BOUND,
    RELATION,
    UNNAMED,
    Binder,
    Columns,
    Relation,
    Scope,
    alternatives,
    as_table_columns,
    cast_to,
    field_of,
    inherited_title,
    is_array_of_rows,
    is_varchar,
    picked_value,
)
from workers.engines.sql.rewrite.bound_call import expand
from workers.engines.sql.rewrite.calls import CallRewriter
from workers.engines.sql.rewrite.element_order import ElementOrder
from workers.engines.sql.rewrite.equal_documents import (
    merge_equal_documents,
    merge_in_call,
    merge_in_union,
    without_trailing_zeros,
)
from workers.engines.sql.rewrite.grouping import add_dependent_columns
from workers.engines.sql.rewrite.guards import IS_GUARD, LAST_OUTER, guard_arguments, guard_subqueries
from workers.engines.sql.rewrite.json_semantics import set_returning_function_columns
from workers.engines.sql.rewrite.late_calls import postpone_calls
from workers.engines.sql.rewrite.numeric_semantics import (
    check_constant_range,
    exact_constant,
    is_plain_numeric_cast,
    recursive_type,
    wide_common_type,
)
from workers.engines.sql.rewrite.ordering import (
    check_ordered_set,
    has_own_order,
    rewrite_sort_keys,
    sort_distinct_values,
    sort_key,
)
from workers.engines.sql.rewrite.padding import pad_in_query
from workers.engines.sql.rewrite.row_values import expand_row_comparison, expand_symmetric
from workers.engines.sql.rewrite.select_parts import (
    DISTINCT,
    called_name,
    is_aggregate_call,
    is_volatile_call,
    modifier_of,
    needs_own_query,
    own_expressions,
)
from workers.engines.sql.rewrite.signatures import common_type, resolve
from workers.engines.sql.rewrite.spellings import Spellings
from workers.engines.sql.rewrite.sql_type import (
    BIGINT,
    BOOLEAN,
    BPCHAR,
    INET,
    INTEGER,
    JSONB,
    REAL,
    TEXT,
    UNRESOLVED,
    UNTYPED,
    Family,
    SqlType,
)
from workers.engines.sql.rewrite.using_joins import expand_stars
from workers.engines.sql.rewrite.volatile_calls import (
    CALL_SITE,
    OPERAND,
    allow_failing_keys,
    merge_copied_calls,
    with_operand,
)
from workers.engines.sql.schema.table import CURRENT_RULES
from workers.engines.sql.values.scalars import ZONED
from workers.engines.sql.values.types import type_named

# The types of the time functions that are constant within a transaction.
CLOCKS = dict.fromkeys(("now", "current_timestamp", "get_current_timestamp", "transaction_timestamp"), ZONED)
CLOCKS |= dict.fromkeys(("localtimestamp", "current_localtimestamp"), "TIMESTAMP")
CLOCKS |= dict.fromkeys(("current_date", "today"), "DATE")
CLOCK_CASTS = CLOCKS | {"localtime": "TIMESTAMP::TIME", "current_time": "TIMETZ"}
CLOCK_KEYWORDS = ("current_timestamp", "current_date", "current_time", "localtimestamp", "localtime")
EQUALITIES = {f"COMPARE_{name}" for name in ("EQUAL", "NOTEQUAL", "IN", "NOT_IN", "DISTINCT_FROM", "NOT_DISTINCT_FROM")}
CATEGORIES = dict.fromkeys((Family.INTEGER, Family.NUMERIC, Family.FLOAT), "number")
CATEGORIES |= {Family.TEXT: "text", Family.BOOLEAN: "boolean"}
OPERATOR_NAMES = {"OPERATOR_COALESCE": "coalesce", "ARRAY_CONSTRUCTOR": "array"}
FUNCTION_NAMES = {"count_star": "count", "list_value": "array", "trim": "btrim"}
CONDITIONS = ("where_clause", "having", "condition", "filter", "filter_expr", "when_expr")  # fields of nodes
CHECKED_CONDITION = f"CASE WHEN typeof(x) = 'BOOLEAN' THEN CAST(x AS BOOLEAN) ELSE error('{NOT_BOOLEAN}') END"


class QueryContext(NamedTuple):
    """What the meaning of a query depends on, besides its text."""

    tables: Mapping[str, pa.Schema]
    enums: Mapping[str, Sequence[str]] = {}  # their labels, by their names in lower case
    now: datetime | None = None  # when the transaction began
    rules: int = CURRENT_RULES
    is_catalog: bool = False
    row_keys: Mapping[str, tuple[str, ...]] = {}  # the columns that identify a row, by its table's folded name
    quoted: frozenset[str] = frozenset()  # the names that keep their capitals
    unprintable: Sequence[str] = ()  # as in Dialect
    mixes_types: bool = False  # it may compare a text with a number or a boolean


class Rewriter:
    """Rewrites one statement in place. Methods raise SqlError."""

    call_rewriter = CallRewriter
    time_rounding = "round_time"  # the function for the precision of current_timestamp(3) and its kin

    def __init__(self, cursor: duckdb.DuckDBPyConnection, context: QueryContext, now: Node) -> None:
        """`now` is the constant that tells when the transaction began."""
        self._context, self._binder = context, Binder(cursor, context.tables, context.is_catalog)
        self._type_of = self._binder.type_of
        self._spellings = Spellings(context.quoted)
        self.calls = self.call_rewriter(self._binder, context.enums, now)
        self.calls.unprintable = context.unprintable
        self._root: Node | None = None
        self._reads_catalog = False
        self._has_volatile_calls = False
        self._has_subqueries = False

    def bind_statement(self, query: Node) -> Columns:
        """Binds the outermost query. Its client gets rows and bit strings as their text."""
        self._root = query
        self._spellings.check_with_entries(query)
        kinds = [kind for _, kind in self.bind_query(query, Scope({}))]
        pad_in_query(query)
        families = [
            ("texts" if one.dimensions else "printed")
            if SqlType(one.base).family is Family.ROW or one.base == "BIT"
            else ""
            for one in kinds
        ]
        _cast_columns(query, families, self.calls.convert)
        _cast_columns(query, [self._keeps_offset(kind) for kind in kinds], _with_offset)
        if self._has_volatile_calls:
            merge_copied_calls(query)
        if not self._reads_catalog:
            for select in [node for node in walk_nodes(query) if node.get("type") == "SELECT_NODE"]:
                unjoin_arrays(select)
                postpone_calls(select, self._binder)
            ElementOrder(self._binder, self._context.row_keys).keep(query)
            guard_arguments(query)
            if self._has_subqueries:
                guard_subqueries(query)
        allow_failing_keys(query)
        return tuple(query[BOUND])

    def _keeps_offset(self, kind: SqlType) -> bool:
        return kind.element.family is Family.TIMETZ

    def bind_query(self, query: Node, scope: Scope) -> Columns:
        for cte in query["cte_map"]["map"]:
            scope = scope.with_cte(
                cte["key"], self._bind_as_table(cte["value"]["query_node"], scope), cte["value"]["aliases"]
            )
        if query["type"] == "SELECT_NODE":
            columns = self._bind_select(query, scope)
        elif query["type"] == "RECURSIVE_CTE_NODE":
            columns = self._bind_recursion(query, scope)
        elif query["type"] == "SET_OPERATION_NODE":
            columns = self._bind_set_operation(query, scope)
        else:
            raise SqlError(*READ_ONLY)
        for bound in (one.get(name) for one in query["modifiers"] for name in ("limit", "offset")):
            if bound:
                self.calls.read_literal(bound, BIGINT)
        query[BOUND] = columns = columns or self._binder.ask_columns(query, scope)
        rewrite_sort_keys(query, self._type_of, columns)
        return columns

    def _bind_as_table(self, query: Node, scope: Scope) -> Columns:
        """Binds a query of FROM or WITH. duckdb would name its unnamed columns after their expressions."""
        for item in _naming_items(query):
            if not item["alias"] and _default_column_name(item) == UNNAMED and not _may_be_several_columns(item):
                item["alias"] = UNNAMED
        return self.bind_query(query, scope)

    def _bind_select(self, query: Node, scope: Scope) -> Columns:
        written_keys = len(query["group_expressions"])
        if query["group_sets"]:
            self.calls.has_groups = True
            self.calls.has_grouped_cast |= any(
                map(is_plain_numeric_cast, (*query["group_expressions"], *query["select_list"]))
            )
            add_dependent_columns(
                query, {name: one for name, one in self._binder.tables.items() if name not in scope.ctes}
            )
        known = [*(one.names for one in self._binder.tables.values()), *map(dict, scope.ctes.values())]
        table_functions.keep_duckdb_json_each(query, known)
        table_functions.resolve_aliases(
            query, [one["alias"] or _default_column_name(one) for one in query["select_list"]]
        )
        relations, items = self._bind_source(query["from_table"], scope), query["select_list"]
        has_documents = any(kind == JSONB for one in relations for _, kind in one.columns)
        is_merged = has_documents and (query["group_sets"] or modifier_of(query, DISTINCT))
        if is_merged or any(one.merged for one in relations):
            expand_stars(query, relations)
        names = [one["alias"] or _default_column_name(one) for one in items]
        forms, counts = [(one["class"], one.get("function_name")) for one in items], Counter(names)
        is_translated = self._context.is_catalog and any(one.is_table for one in relations)  # not the client's names
        sources = [] if is_translated else result_sources(items, names, relations, _bare_names(_sort_keys(query)))
        self._spellings.check_sort_keys(_bare_names(_sort_keys(query)), items, relations)
        table_functions.expand_series([*items, *_sort_keys(query)])
        _prefer_aliases_to_rows(query, relations)
        self._bind_parts(query | {"cte_map": None, "from_table": None}, scope.with_relations(relations))
        if scope.relations:
            _refuse_outer_aggregates(query, relations, scope.relations)
        check_sort_names((name, (source, self._type_of(item))) for name, source, item in sources)
        if not self._context.is_catalog:
            merge_equal_documents(query, written_keys)
        is_inner = query is not self._root
        keys = {*map(fold_case, _bare_names([*_sort_keys(query), *query["group_expressions"]]))}
        outer = {fold_case(name) for one in scope.relations for name, _ in one.columns}
        for item, name, form in zip(items, names, forms, strict=True):
            # duckdb finds a result column only by an alias. An alias would hide a column of an outer query, though,
            # and the outermost query could not be split if it had two equal ones.
            is_renamed = form != (item["class"], item.get("function_name")) or (is_inner and form[0] == "CAST")
            may_be_used = fold_case(name) in keys or (is_inner and fold_case(name) not in outer)
            needs_alias = is_renamed or (may_be_used and form[0] != "COLUMN_REF")
            if needs_alias and name != UNNAMED and (counts[name] == 1 or (is_inner and is_renamed)):
                item["alias"] = name
        return self._binder.selected_columns(items, relations)

    def _bind_set_operation(self, query: Node, scope: Scope) -> Columns:
        parts = [self.bind_query(one, scope) for one in query["children"]]
        self._bind_parts({"modifiers": query["modifiers"]}, scope.with_relations([Relation("", parts[0])]))
        sorted_by = _bare_names(_sort_keys(query))
        check_sort_names((name, place) for place, (name, _) in enumerate(parts[0]) if name in sorted_by)
        if "BY_NAME" in query["setop_type"] or len({*map(len, parts)}) > 1:
            return ()
        kinds = [[kind for _, kind in same] for same in zip(*parts, strict=True)]
        for same in kinds:
            self._check_categories(same, "42804", "matched")
        common = [wide_common_type(same) or self._binder.common_type(same) for same in kinds]
        for part in query["children"]:
            items = part.get("select_list", ())
            for item, kind, same in zip(items, common, kinds, strict=False):
                if len(items) == len(common) and self._type_of(item) == UNTYPED and kind.is_definite:
                    self.calls.read_alternative(item, kind)
                    if self._type_of(item).has_constants:
                        same.append(item[BOUND])
                    replace_node(item, cast_to(item, kind) if self._type_of(item) == UNTYPED else item)
            _cast_columns(part, [*map(wide_common_type, kinds)], cast_to)
            if query["setop_type"] != "UNION":
                _cast_columns(part, [kind == JSONB for kind in common], lambda value, _: without_trailing_zeros(value))
        common = [common_type(same) if kind.is_padded else kind for kind, same in zip(common, kinds, strict=True)]
        columns = tuple((name, kind) for (name, _), kind in zip(parts[0], common, strict=True))
        merge_in_union(query, columns)
        return columns

    def _bind_recursion(self, query: Node, scope: Scope) -> Columns:
        """duckdb casts all rows to the types of the first ones, so those need room for the later ones."""

        def bind_step(step: Node) -> list[tuple[SqlType, SqlType]]:
            later = self.bind_query(step, scope.with_cte(query["cte_name"], query["left"][BOUND], query["aliases"]))
            return [(one[1], other[1]) for one, other in zip(query["left"][BOUND], later, strict=False)]

        if any(kind.family is Family.NUMERIC for _, kind in self.bind_query(query["left"], scope)):
            _cast_columns(
                query["left"], [recursive_type(*pair) for pair in bind_step(deepcopy(query["right"]))], cast_to
            )
        for first, later in bind_step(query["right"]):
            if first.family is Family.INTEGER and later.family in (Family.NUMERIC, Family.FLOAT):
                raise SqlError("42804", f"a recursive query begins with {first} and goes on with {later}", "add a cast")
        return tuple(query["left"][BOUND])

    def _bind_source(self, source: Node, outer: Scope, earlier: Sequence[Relation] = ()) -> list[Relation]:
        """`earlier` has the items before it in the same FROM."""
        is_hidden = source["type"] == "SUBQUERY" and IS_LATERAL not in source
        scope = outer.with_relations([one._replace(is_hidden=is_hidden) for one in earlier])
        name, columns = fold_case(source.get("table_name", "")), Columns()
        if (sample := source.get("sample")) and sample["method"] == "System" and not sample["is_percentage"]:
            raise SqlError("0A000", "TABLESAMPLE would take the percentage for a count", "write SYSTEM (10 PERCENT)")
        match source["type"]:
            case "EMPTY":
                return []
            case "JOIN":
                return self._bind_join(source, outer, earlier)
            case "BASE_TABLE":
                columns = self._binder.table_columns(name, scope)
            case "SUBQUERY":
                columns = self._bind_as_table(source["subquery"]["node"], scope)
            case "EXPRESSION_LIST":
                self._bind_parts(source, scope)
                kinds = map(self.calls.unify, zip(*source["values"], strict=False))
                columns = tuple((f"col{place}", kind) for place, kind in enumerate(kinds))
            case "TABLE_FUNCTION":
                self._bind_parts(call := source["function"], scope)
                if (name := call["function_name"].lower()) == "generate_series":
                    series = self.calls.rewrite_call(call, name, arguments_of(call))
                    if called_name(series) != name:
                        table_functions.unnest_series(source, series)
                for array in arguments_of(call) if name == "unnest" and not _has_options(call) else ():
                    self.calls.flatten(array)
                if name == "repeat" and any(self._type_of(one).or_text == TEXT for one in arguments_of(call)[:1]):
                    raise SqlError("0A000", "repeat of a text in FROM is not supported", "call it in a select list")
                if rows := table_functions.as_subquery(source, self._binder):
                    source["alias"] = source["alias"] or name
                    replace_node(source, rows)
                    columns = self._binder.selected_columns(rows["subquery"]["node"]["select_list"], ())
                else:
                    columns = self._binder.function_columns(source)
            case _:  # PIVOT, DESCRIBE and their kin
                inner = self._bind_source(source["source"], scope) if source.get("source") else []
                self._bind_parts(
                    {"parts": [source.get("query"), source.get("aggregates")]}, scope.with_relations(inner)
                )
        columns = columns or self._binder.ask_columns(select_all(source), scope)
        columns = as_table_columns(columns, source.get("column_name_alias", ()))
        is_table = source["type"] == "BASE_TABLE" and name not in scope.ctes
        self._reads_catalog |= is_table and self._context.is_catalog
        source[BOUND] = columns
        source[RELATION] = 1 + max((one.number for one in scope.relations), default=0)
        alias = source["alias"] or source.get("table_name", name)
        relation = Relation(fold_case(alias), columns, is_table=is_table, number=source[RELATION], spelling=alias)
        return [relation._replace(varchars=self._binder.varchar_columns(source, is_table))]

    def _bind_join(self, join: Node, outer: Scope, earlier: Sequence[Relation]) -> list[Relation]:
        kind = join["join_type"]
        left = self._bind_source(join["left"], outer, earlier)
        right = self._bind_source(join["right"], outer, [*left, *earlier])
        self._bind_parts({"condition": join["condition"]}, outer.with_relations([*left, *right, *earlier]))
        common = [name for one in left for name, _ in one.columns] if join["ref_type"] == "NATURAL" else []
        right = [one._replace(merged=one.merged.union(map(fold_case, common + join["using_columns"]))) for one in right]
        left = [one._replace(is_nullable=True) for one in left] if kind in ("RIGHT", "FULL") else left
        right = [one._replace(is_nullable=True) for one in right] if kind in ("LEFT", "FULL") else right
        return left if kind in ("SEMI", "ANTI") else left + right

    def _bind_parts(self, node: Node, scope: Scope) -> None:
        for part in child_expressions(node):
            (self._bind_expression if "class" in part else self.bind_query)(part, scope)
        conditions = [one[name] for one in node.get("case_checks", [node]) for name in CONDITIONS if one.get(name)]
        is_logical = node.get("class") == "CONJUNCTION" or node.get("type") == "OPERATOR_NOT"
        for condition in node["children"] if is_logical else conditions:  # duckdb takes a number for a truth value
            self.calls.read_literal(condition, BOOLEAN)
            if not (kind := self._type_of(condition)):
                replace_node(condition, expand(CHECKED_CONDITION, [condition]))
            elif kind not in (BOOLEAN, UNTYPED):
                raise SqlError("42804", f"{NOT_BOOLEAN}, not {str(kind).lower()}")

    def _bind_expression(self, node: Node, scope: Scope) -> None:
        if BOUND in node:
            return
        if node["class"] == "CONSTANT":
            replace_node(node, self._rewrite_constant(node))
            return
        replace_node(node, expand_symmetric(node) or expand_row_comparison(node) or node)
        if node.get("syntax_type") == "LAMBDA_KEYWORD":
            names = tuple((one["column_names"][0], UNRESOLVED) for one in find_expressions(node["lhs"], "COLUMN_REF"))
            scope = scope.with_relations([Relation("", names)])
        if node["class"] == "SUBQUERY":
            node[LAST_OUTER] = max((relation.number for relation in scope.relations), default=0)
            self._has_subqueries = True
        elif alternatives(node):
            node[IS_GUARD] = True
        if node.get("subquery_type") == "ANY":
            self._bind_quantified(node, scope)
        elif called_name(node) == SIMPLE_CASE and [part["class"] for part in arguments_of(node)[1:]] == ["CASE"]:
            replace_node(node, self._bind_simple_case(node, scope))
        elif node["class"] == "COLUMN_REF":
            replace_node(node, self._bind_name(node, scope))
        else:
            mark = {CALL_SITE: node["query_location"]} if is_volatile_call(node) else {}
            self._has_volatile_calls |= bool(mark)
            self.calls.lambda_depth += node["class"] == "LAMBDA"
            self._bind_parts(node, scope)
            self.calls.lambda_depth -= node["class"] == "LAMBDA"
            title = self._title_of(node)
            replace_node(node, self._rewrite(node) | mark | title)

    def _title_of(self, node: Node) -> dict[str, str]:
        """Marks an expression that passes a varchar on. PostgreSQL considers the ELSE of a CASE first."""
        if node["class"] == "CASE":
            values = [node["else_expr"], *alternatives(node)]
        elif node.get("subquery_type") == "SCALAR":
            values = node["subquery"]["node"].get("select_list", ())
        elif called_name(node) in ("greatest", "least"):
            values = arguments_of(node)
        else:
            values = alternatives(node) or [*filter(None, [node["class"] == "WINDOW" and picked_value(node)])]
        return inherited_title(values)

    def _bind_simple_case(self, marker: Node, scope: Scope) -> Node:
        """CASE x WHEN …, whose operand the parser was kept from copying."""
        operand, case = arguments_of(marker)
        self._bind_expression(operand, scope)
        for check in case["case_checks"]:
            replace_node(check["when_expr"]["left"], OPERAND | {BOUND: self._type_of(operand).or_text})
        self._bind_expression(case, scope)
        return with_operand(operand, case) | {BOUND: self._type_of(case)}

    def _rewrite_constant(self, node: Node) -> Node:
        check_constant_range(node)
        if node["literal"]["kind"] == "HEX":
            raise SqlError("0A000", "bit strings in hexadecimal are not supported", "write B'…', or '\\x…'::bytea")
        return exact_constant(node)

    def _bind_name(self, node: Node, scope: Scope) -> Node:
        self._spellings.check_column(node, scope.relations)
        row, name = self._binder.bind_name(node, scope), fold_case(".".join(node["column_names"]))
        if row and row.is_nullable:  # duckdb gives the missing row of an outer join as one whose fields are NULL
            return self._row_if_filled(node, "OR")
        return self._clock(name) if name in CLOCK_KEYWORDS and not node[BOUND] else node

    def _row_if_filled(self, row: Node, conjunction: str) -> Node:
        """The row if any or all of its fields have values, and otherwise NULL."""
        count = len(self._binder.fields(self._type_of(row)))
        tests = [f"struct_extract_at(x, {place + 1}) IS NOT NULL" for place in range(count)]
        template = f"CASE WHEN {f' {conjunction} '.join(tests)} THEN x END"
        return expand(template, [row]) | {BOUND: row[BOUND]} if tests else row

    def _clock(self, name: str) -> Node:
        return fill_template(f"x::TIMESTAMPTZ::{CLOCK_CASTS[name]}", x=self.calls.now)

    def _rewrite(self, node: Node) -> Node:
        match node:
            case {"class": "CAST"}:
                if node["type_expr"].get("type_name", "").lower() in ("text", "varchar", "bpchar"):
                    self.calls.check_printable(node["child"])
                return self.calls.rewrite_cast(node)
            case {"class": "COMPARISON" | "BETWEEN"} | {"type": "COMPARE_IN" | "COMPARE_NOT_IN"}:
                self._compare(node["type"], [*child_expressions(node)])
            case {
                "type": "OPERATOR_IS_NULL" | "OPERATOR_IS_NOT_NULL",
                "children": [{"function_name": "row", "arguments": []}],
            }:
                return fill_template("true") | {BOUND: BOOLEAN}  # both tests hold for all of its fields
            case {"type": "OPERATOR_IS_NULL" | "OPERATOR_IS_NOT_NULL" as test, "children": [value]}:
                replace_node(value, self._row_if_filled(value, "AND" if "NOT" in test else "OR"))
            case {"type": "ARRAY_EXTRACT", "children": [array, _]} if self._type_of(array).dimensions:
                return self.calls.rewrite_call(node, "[]", node["children"])
            case {"type": "STRUCT_EXTRACT", "children": [row, field]}:
                return node | self._declared_field(self._type_of(row), constant_text(field) or "")
            case {"type": "ARRAY_SLICE", "children": [array, low, high]} if self._type_of(array).dimensions:
                for bound in (one for one in (low, high) if one.get("function_name") != "list_value"):  # unless omitted
                    self.calls.read_literal(bound, INTEGER)
                    replace_node(bound, expand("CASE WHEN x::BIGINT < 0 THEN 0 ELSE x::BIGINT END", [bound]))
                node[BOUND] = array[BOUND]
            case {"type": "ARRAY_CONSTRUCTOR"} | {"function_name": "list_value"}:
                self.calls.restore_spaces([*child_expressions(node)], pads=False)
                self.calls.unify([*child_expressions(node)])
            case {"arguments": [text, {"expression": {"function_name": name} as marker}]} if name.startswith(
                QUANTIFIED
            ):
                operands = [text["expression"], *arguments_of(marker)]
                return self.calls.rewrite_call(node | {"is_operator": False}, name.removeprefix(QUANTIFIED), operands)
            case {"function_name": "nullif"}:
                self.calls.read_literals(arguments_of(node))
                self.calls.widen_beside_reals(arguments_of(node))
                value, other = arguments_of(node) if len(node["arguments"]) == 2 else ({}, {})
                if sum(called_name(part) == "nullif" for part in walk_nodes(value)) >= COPYING_CALLS_MAX:
                    once = with_operand(value, function_call_node("nullif", OPERAND, other))
                    return once | {BOUND: self._type_of(node)}
            case {"class": "FUNCTION" | "WINDOW"}:
                name, arguments = node.get(WRITTEN) or node["function_name"].lower(), arguments_of(node)
                node = renamed_call(node, name) | {"schema": ""} if node.get("schema") == "pg_catalog" else node
                if name in CLOCK_CASTS and not arguments:
                    return self._clock(name)
                if name in CLOCK_KEYWORDS:
                    return function_call_node(self.time_rounding, self._clock(name), *arguments)
                if len(columns := set_returning_function_columns(node)) == 1:
                    return columns[0]
                check_ordered_set(node, self._type_of)
                rewrite_sort_keys(node, self._type_of, ())
                merge_in_call(node, self._type_of)
                sort_distinct_values(node)
                if name == "count" and node.get("distinct") and [*map(self._type_of, arguments)] == [JSONB]:
                    replace_node(arguments[0], sort_key(arguments[0], JSONB))  # 1 and 1.0 are equal
                return self._rewrite_call(node, name, arguments)
            case _:
                self.calls.unify(alternatives(node))
        return node

    def _declared_field(self, row: SqlType, name: str) -> Node:
        """The type of a row's field, if duckdb would take it for a text."""
        return next(({BOUND: kind} for field, kind in row.declared if fold_case(field) == fold_case(name)), {})

    def _rewrite_call(self, node: Node, name: str, arguments: list[Node]) -> Node:
        if len(arguments) == 1 and (kind := self._type_of(arguments[0])).family is Family.ROW:
            fields = [fold_case(field) for field, _ in self._binder.fields(kind)]
            if name in fields and node["class"] == "FUNCTION" and not resolve(name, (kind,)):
                return field_of(arguments[0], fields.index(name))  # last(person) is person.last
        return self.calls.rewrite_call(dict(node), name, arguments)

    def _compare(self, sign: str, operands: list[Node]) -> bool:
        """Returns whether the operands were replaced, as by sort keys. An index can still serve equal enums."""
        self._check_categories(kinds := [*map(self._type_of, operands)], "42883", "compared")
        if not all(kinds):
            self.calls.note_unverified("comparison", kinds[:2])
        kind = self.calls.read_literals(operands)
        self.calls.allow_places_in_comparison(operands)
        self.calls.trim_elements(operands)
        with_spaces = (BPCHAR, UNTYPED) if kind == BPCHAR else (BPCHAR,)
        untrimmed = [one for one in operands if self._type_of(one) in with_spaces] + self._varchars_beside_char(
            operands
        )
        for one in untrimmed:
            replace_node(one, fill_template("rtrim(x, ' ')", x=one) | {BOUND: TEXT})
        if kind == REAL and sign.endswith("_IN"):  # several constants become an array of reals
            constants = [one for one in operands[1:] if not find_expressions(one, "COLUMN_REF")]
            for one in constants if len(constants) > 1 else ():
                replace_node(one, cast_to(one, kind))
        needs_keys = has_own_order(kind) and not ((kind.is_enum or kind == INET) and sign in EQUALITIES)
        for one in operands if needs_keys else ():
            replace_node(one, sort_key(one, kind))
        return needs_keys or bool(untrimmed) or self.calls.widen_beside_reals(operands)

    def _varchars_beside_char(self, operands: list[Node]) -> list[Node]:
        """Unlike a text, a varchar becomes a char(n) when it is compared with one."""
        kinds = [*map(self._type_of, operands)]
        has_char = any(kind.is_padded and not kind.dimensions for kind in kinds)
        return [
            value
            for value, kind in zip(operands, kinds, strict=True)
            if has_char and kind == TEXT and is_varchar(value)
        ]

    def _check_categories(self, kinds: Sequence[SqlType], code: str, verb: str) -> None:
        names = sorted({CATEGORIES.get(kind.family, "") for kind in kinds} - {""})
        if len(names) > 1 and not self._context.mixes_types:
            raise SqlError(code, f"a {names[0]} cannot be {verb} with a {names[1]}", "add a cast")

    def _bind_quantified(self, node: Node, scope: Scope) -> None:
        """IN, ANY and ALL. The parser turns an array into a query, which would take NULL for an empty array."""
        self._bind_expression(value := node["child"], scope)
        query = node["subquery"]["node"]
        call = query.get("select_list", [{}])[0]
        if call.get("function_name") == "unnest" and not call.get("query_location_length"):
            self._bind_expression(array := arguments_of(call)[0], scope)
            self.calls.read_literal(array, (self._type_of(value) or TEXT).or_text.array)
            kind = UNRESOLVED if (kind := self._type_of(array)) == UNTYPED else kind
            elements = "list_transform(x, lambda one: rtrim(one, ' '))" if kind.is_padded else "x"
            replace_node(array, expand(f"coalesce({elements}, [NULL])", [array]) | {BOUND: kind})
            if needs_own_query(array):
                replace_node(node, self._compare_with_elements(node["comparison_type"], value, array))
                return
        columns = self.bind_query(query, scope)
        values = arguments_of(value) if len(columns) > 1 and value.get("function_name") == "row" else [value]
        if len(values) != len(columns):
            return
        names = [f"compared {place}" for place in range(len(columns))]
        others = [column_ref_node(name) | {BOUND: kind} for name, (_, kind) in zip(names, columns, strict=True)]
        is_replaced = False
        for operand, other in zip(values, others, strict=True):
            is_replaced |= self._compare(node["comparison_type"], [operand, other])
            kind = self._type_of(other)
            may_be_local = kind.family in (Family.DATE, Family.TIMESTAMP) or not kind.is_definite
            if may_be_local and self._type_of(operand).family is Family.TIMESTAMPTZ:  # duckdb would take it for UTC
                replace_node(other, cast_to(dict(other), self._type_of(operand)))
                is_replaced = True
        if is_replaced:
            node["subquery"]["node"] = build_select(others, subquery_node(query, names))

    def _compare_with_elements(self, sign: str, value: Node, array: Node) -> Node:
        """ANY without a subquery."""
        element = column_ref_node("each element") | {BOUND: self._type_of(array).element}
        self._compare(sign, [value, element])
        test = fill_template("x = y", x=fill_template("operands['value']"), y=element) | {"type": sign}
        template = """list_transform([{'value': x, 'array': y}],
            lambda operands: any_true(list_transform(operands['array'], lambda "each element": z)))[1]"""
        return fill_template(template, x=value, y=array, z=test) | {BOUND: BOOLEAN}


def _with_offset(time: Node, _: bool) -> Node:
    """Arrow's times have no offset, so a timetz travels as its text."""
    kind = time[BOUND]
    return cast_to(time, TEXT.array) if kind.dimensions else cast_to(time, TEXT) | {BOUND: kind}


def _has_options(call: Node) -> bool:
    return any(argument["name"] for argument in call["arguments"])


def _refuse_outer_aggregates(query: Node, own: Sequence[Relation], outer: Sequence[Relation]) -> None:
    """An aggregate of an outer query's columns belongs to that query. duckdb misses those that only a subquery uses."""
    expressions = [*own_expressions([*query["select_list"], query["having"]])]
    if not any(one["class"] == "SUBQUERY" for one in expressions):  # listing the aggregates takes long at first
        return
    last_outer = max(one.number for one in outer)
    last_own = max((one.number for one in own), default=last_outer)
    for call in filter(is_aggregate_call, expressions):
        numbers = [one[RELATION] for one in walk_nodes(call) if "column_names" in one and one.get(RELATION)]
        innermost = max((number for number in numbers if number <= last_own), default=0)
        if 0 < innermost <= last_outer and not any("column_names" in one for one in own_expressions([call])):
            message = "an aggregate whose subquery uses only the columns of an outer query is not supported"
            raise SqlError("0A000", message, "move the aggregate into that query")


def _cast_columns[T](query: Node, kinds: list[T], cast: Callable[[Node, T], Node]) -> None:
    """Casts the columns of a bound query for which a type is given."""
    if any(kinds) and len(kinds) == len(query[BOUND]):
        names = [f"c{place}" for place in range(len(kinds))]
        values = (column_ref_node(name) | {BOUND: own} for name, (_, own) in zip(names, query[BOUND], strict=True))
        items = [
            (cast(value, kind) if kind else value) | {"alias": name}
            for value, kind, (name, _) in zip(values, kinds, query[BOUND], strict=True)
        ]
        columns = tuple((one["alias"], one[BOUND]) for one in items)
        replace_node(query, build_select(items, subquery_node(dict(query), names)) | {BOUND: columns})


def column_names(tree: Node) -> tuple[list[str], list[str]]:
    """PostgreSQL's names for the result's columns before the first star and after the last one. An empty name means
    that duckdb's is right."""
    items = _naming_items(tree)
    names = [item["alias"] or _default_column_name(item) for item in items]
    stars = [place for place, item in enumerate(items) if item["class"] == "STAR"]
    return (names[: stars[0]], names[stars[-1] + 1 :]) if stars else (names, [])


def _naming_items(query: Node) -> list[Node]:
    """The select list that gives a query's columns their names."""
    while query["type"] in ("SET_OPERATION_NODE", "RECURSIVE_CTE_NODE"):
        query = query["children"][0] if query["type"] == "SET_OPERATION_NODE" else query["left"]
    return list(query.get("select_list", ()))


def _may_be_several_columns(item: Node) -> bool:
    return item["class"] == "STAR" or any(one.get("columns") for one in find_expressions(item, "STAR"))


def _sort_keys(query: Node) -> list[Node]:
    return [*child_expressions({"modifiers": query["modifiers"]})]


def _prefer_aliases_to_rows(query: Node, relations: list[Relation]) -> None:
    """A sort key that names both a result column and an item of FROM means the column, so it is not bound as a row."""
    names = {fold_case(item["alias"]) for item in query["select_list"]} & {one.alias for one in relations}
    names -= {fold_case(name) for one in relations for name, _ in one.columns}
    for key in _sort_keys(query):
        if names.intersection(map(fold_case, _bare_names([key]))):
            key[BOUND] = UNRESOLVED


def _bare_names(keys: list[Node]) -> set[str]:
    """The names that are whole keys of ORDER BY, DISTINCT ON or GROUP BY, and so may mean result columns."""
    return {one["column_names"][0] for one in keys if len(one.get("column_names", ())) == 1}


def _default_column_name(node: Node) -> str:
    if name := _inherited_name(node):
        return name
    if node["class"] == "CAST":
        kind = node["type_expr"].get("type_name", "").lower()
        return known.name if (known := type_named(kind)) else str(kind)
    return "case" if node["class"] == "CASE" or called_name(node) == SIMPLE_CASE else UNNAMED


def _inherited_name(node: Node) -> str:
    """The name of the column or function that gives an expression its name, if there is one."""
    match node:
        case {"class": "COLUMN_REF", "column_names": [*_, str(name)]}:
            return name.lower() if name.lower() in CLOCKS else name
        case {"function_name": name, "arguments": [_, case]} if name == SIMPLE_CASE:
            return _inherited_name(case["expression"])
        case {"class": "FUNCTION" | "WINDOW"} if not node.get("is_operator") and node.get(WRITTEN) in (None, "extract"):
            name = node.get(WRITTEN) or node["function_name"].lower()
            return str(FUNCTION_NAMES.get(name, name))
        case (
            {"class": "CAST" | "COLLATE", "child": inner}
            | {"else_expr": inner}
            | {"type": "ARRAY_EXTRACT" | "ARRAY_SLICE", "children": [inner, *_]}
        ):
            return _inherited_name(inner)
        case {"subquery_type": "EXISTS"}:
            return "exists"
        case {"subquery_type": "SCALAR", "subquery": {"node": {"select_list": [item]} as query}}:
            return "array" if is_array_of_rows(query) else item["alias"] or _default_column_name(item)
    return OPERATOR_NAMES.get(node["type"], "")
