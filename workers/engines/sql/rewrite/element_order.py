"""Keeps the elements of sets in their order, as PostgreSQL's nested loops do. Pure.

duckdb joins them to their rows by a hash, and its sorts are not stable. So where the order can be seen, their positions
(positions.py) become the last sort keys: of a result, of LIMIT and DISTINCT ON, of aggregates and of windows.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from workers.engines.sql.parse.postgres import walk_nodes
from workers.engines.sql.parse.stored_expressions import STATEFUL
from workers.engines.sql.parse.syntax_tree import Node, find_expressions, fold_case
from workers.engines.sql.rewrite.binder import BOUND, RELATION, Binder
from workers.engines.sql.rewrite.grouping import from_clause_items
from workers.engines.sql.rewrite.positions import Positions, ascending, set_ordinals
from workers.engines.sql.rewrite.select_parts import (
    DISTINCT,
    LIMIT,
    ORDER,
    SET_CALLS,
    called_name,
    calls_of,
    has_duckdb_expansion,
    has_plain_distinct,
    has_subquery_or_window,
    is_correlated,
    is_grouped,
    modifier_of,
    own_expressions,
    resolve_key,
    result_expressions,
)

SET_SOURCES = {"unnest", "generate_series", "range"}  # binding turns the other functions in FROM into subqueries
COLLECTING = {"array_agg", "string_agg"}  # the aggregates of JSON are bound as string_agg
FRAME_READERS = {"first_value", "last_value", "nth_value", *COLLECTING}
ROW_COUNTERS = {"row_number", "ntile", "lag", "lead"}
HAS_ELEMENTS = "has elements"  # the field that marks a query or an item of FROM whose rows have such an order
DEFINITION = "definition"  # the field of a table's name for the number of its query in WITH


class ElementOrder:
    """Rewrites one bound statement in place."""

    def __init__(self, binder: Binder, row_keys: Mapping[str, Sequence[str]]) -> None:
        """`row_keys` has the columns that identify a row, by the folded name of its table."""
        self._binder = binder
        self._positions = Positions(binder, row_keys)
        self._definitions = list[Node]()
        self._queries = list[Node]()  # inner ones first
        self._source_orders = dict[int, list[Node]]()  # by the id of a query, as are the next
        self._readers = set[int]()  # the queries that read elements
        self._observed = set[int]()  # the queries whose rows must come in order

    def keep(self, statement: Node) -> None:
        self._mark(statement, {})
        self._observed.add(id(statement))
        for query in reversed(self._queries):
            if query["type"] == "SELECT_NODE" and self._is_understood(query):
                self._sort_select(query)
            elif query.get("setop_all") and (id(query) in self._observed or modifier_of(query, LIMIT)):
                self._observed.update(map(id, query["children"]))

    # ---- which rows are elements ----

    def _mark(self, query: Node, ctes: Mapping[str, int]) -> None:
        for cte in query["cte_map"]["map"]:
            self._mark(cte["value"]["query_node"], ctes)
            ctes = {**ctes, fold_case(cte["key"]): len(self._definitions)}
            self._definitions.append(cte["value"]["query_node"])
        parts = query.get("children", [])
        if query["type"] == "RECURSIVE_CTE_NODE":
            parts = [query["left"], query["right"]]
            ctes = {**ctes, fold_case(query["cte_name"]): len(self._definitions)}
            self._definitions.append(query)
        elif query["type"] == "SELECT_NODE":
            holders = walk_nodes(query | {"cte_map": None}, without="subquery")
            parts = [node["subquery"]["node"] for node in holders if node.get("subquery")]
        for part in (one for one in parts if HAS_ELEMENTS not in one):
            self._mark(part, ctes)
        if query["type"] == "SELECT_NODE":
            parts = [*from_clause_items(query["from_table"])]
            for source in parts:
                source[DEFINITION] = ctes.get(fold_case(source.get("table_name", "")))
                source[HAS_ELEMENTS] = self._has_elements(source, query)
        if any(part[HAS_ELEMENTS] for part in parts):
            self._readers.add(id(query))
        passes_on = id(query) in self._readers and _keeps_rows(query)
        query[HAS_ELEMENTS] = passes_on or bool(calls_of(SET_CALLS, query.get("select_list", ())))
        self._queries.append(query)

    def _has_elements(self, source: Node, query: Node) -> bool:
        """The order of a join with a constant set depends on the plan, also in PostgreSQL."""
        is_alone = source is query["from_table"]
        if inner := self._query_of(source):
            if inner.get(HAS_ELEMENTS):
                return is_alone or bool(find_expressions(inner, "COLUMN_REF"))
            return bool(modifier_of(inner, ORDER)) and is_correlated(inner)
        if source["type"] == "TABLE_FUNCTION" and source.get(BOUND):
            name = called_name(source["function"])
            is_dependent = is_correlated(query if is_alone else source)
            return (name == "unnest" and is_alone) or (name in SET_SOURCES and is_dependent)
        return source["type"] == "EXPRESSION_LIST" and is_correlated(source)

    def _query_of(self, source: Node) -> Node:
        """The query behind an item of FROM. It is empty for a table or a function."""
        if source.get(DEFINITION) is not None:
            return self._definitions[int(source[DEFINITION])]
        query: Node = source["subquery"]["node"] if source["type"] == "SUBQUERY" else {}
        return query

    def _is_understood(self, query: Node) -> bool:
        """With duckdb's own syntax, hidden columns could show or be out of reach. Such a query has duckdb's order."""
        joins = _joins(query["from_table"])
        return not (
            any(join["alias"] or join["join_type"] in ("SEMI", "ANTI") for join in joins)
            or (joins and any(one["class"] == "POSITIONAL_REFERENCE" for one in result_expressions(query)))
            or has_duckdb_expansion(query, self._binder)
        )

    # ---- where their order is seen ----

    def _sort_select(self, query: Node) -> None:
        has_elements = id(query) in self._readers
        calls = [node for node in result_expressions(query) if has_elements and _sees_order(node, query)]
        is_seen = id(query) in self._observed or query["modifiers"] or calls_of(STATEFUL, query["select_list"])
        shows_order = is_seen and query[HAS_ELEMENTS] and not has_plain_distinct(query)
        is_mixed = has_elements and _may_mix_input(query)
        sorted_calls = [call for call in calls if is_mixed or call.get("order_bys", {}).get("orders")]
        sorts_result = shows_order and (is_mixed or _may_mix_result(query))
        if len(sorted_calls) < len(calls) or (shows_order and not sorts_result):
            sources = from_clause_items(query["from_table"])
            self._observed.update(id(inner) for inner in map(self._query_of, sources) if inner)
        for call in sorted_calls:
            _sort_call(call, self._orders_of_sources(query))
        if sorts_result and (orders := self._orders_of_result(query)):
            sort = {"type": ORDER, "orders": modifier_of(query, ORDER).get("orders", []) + orders}
            query["modifiers"] = [*filter(None, (modifier_of(query, DISTINCT), sort, modifier_of(query, LIMIT)))]

    def _orders_of_result(self, query: Node) -> list[Node]:
        """The sort keys of a query's rows before its ORDER BY."""
        if has_plain_distinct(query) or query["aggregate_handling"] != "STANDARD_HANDLING":
            return []
        if not is_grouped(query):
            return _window_orders(query) + self._orders_of_sources(query) + set_ordinals(query)
        groups = _group_values(query)
        if calls_of(SET_CALLS, groups):
            return []
        return [ascending(one) for one in groups if find_expressions(one, "COLUMN_REF")] + set_ordinals(query)

    def _orders_of_sources(self, query: Node) -> list[Node]:
        if id(query) not in self._source_orders:
            sources = [*from_clause_items(query["from_table"])]
            if id(query) in self._readers and not calls_of(SET_CALLS, query["select_list"]):
                while not sources[-1][HAS_ELEMENTS]:
                    sources.pop()
            self._source_orders[id(query)] = [one for source in sources for one in self._orders_of(source, query)]
        return self._source_orders[id(query)]

    def _orders_of(self, source: Node, query: Node) -> list[Node]:
        inner = self._query_of(source)
        match source["type"]:
            case _ if source["type"] == "EMPTY" or source.get(BOUND) == ():
                return []
            case "BASE_TABLE" if not inner:
                return self._positions.of_table(source, query)
            case "TABLE_FUNCTION" if is_correlated(source):
                return self._positions.of_function(source, query) if source[HAS_ELEMENTS] else []
            case "EXPRESSION_LIST":
                return self._positions.of_values(source, query)
            case "SUBQUERY" if self._can_pass_keys(inner):
                own = modifier_of(inner, ORDER).get("orders", [])
                orders = [one | {"expression": resolve_key(one["expression"], inner)} for one in own]
                return self._positions.of_subquery(source, query, orders + self._orders_of_result(inner))
        if inner:
            self._observed.add(id(inner))
        return [] if is_correlated(source) else self._positions.by_counting(source, query)

    def _can_pass_keys(self, query: Node) -> bool:
        """Counting a subquery's rows is simpler, but keeps outer conditions from reaching its tables."""
        if query["type"] != "SELECT_NODE" or not self._is_understood(query):
            return False
        return is_correlated(query) or not (query["modifiers"] or is_grouped(query))


def _joins(source: Node) -> list[Node]:
    return [source, *_joins(source["left"]), *_joins(source["right"])] if source["type"] == "JOIN" else []


def _keeps_rows(query: Node) -> bool:
    if query["type"] == "SELECT_NODE":
        return not (has_plain_distinct(query) or is_grouped(query))
    return bool(query.get("setop_all"))


def _may_mix_input(query: Node) -> bool:
    """Whether duckdb may join or sort the rows of FROM before the select list gets them."""
    source = query["from_table"]
    is_joined = source["type"] == "JOIN" or (is_correlated(query) and not is_correlated(source))
    return is_joined or has_subquery_or_window(query)


def _may_mix_result(query: Node) -> bool:
    """duckdb also sorts for the LIMIT of a correlated query."""
    return any(one["type"] != LIMIT or is_correlated(query) for one in query["modifiers"])


def _group_values(query: Node) -> list[Node]:
    """In GROUP BY, a table's column hides a result column."""
    return [key if RELATION in key else resolve_key(key, query) for key in query["group_expressions"]]


def _has_frame_of_rows(window: Node) -> bool:
    return "ROWS" in window["start"] + window["end"] and window["exclude_clause"] in ("NO_OTHER", "CURRENT_ROW")


def _sees_order(node: Node, query: Node) -> bool:
    if node.get("distinct"):
        return False
    if node["class"] != "WINDOW":
        return called_name(node) in COLLECTING
    return (called_name(node) in FRAME_READERS | ROW_COUNTERS or _has_frame_of_rows(node)) and not is_grouped(query)


def _window_orders(query: Node) -> list[Node]:
    """Rows leave a window in its order."""
    windows = [node for node in own_expressions(query["select_list"]) if node["class"] == "WINDOW"]
    orders = [order for one in windows[:1] for order in (*map(ascending, one["partitions"]), *one["orders"])]
    return [order for order in orders if find_expressions(order, "COLUMN_REF")]


def _sort_call(call: Node, orders: list[Node]) -> None:
    """Further keys of a window must not change which rows are peers in its frame."""
    if call["class"] != "WINDOW":
        call["order_bys"] = {"type": ORDER, "orders": call["order_bys"]["orders"] + orders}
    elif called_name(call) in ROW_COUNTERS or _has_frame_of_rows(call):
        call["orders"] = call["orders"] + orders
    else:
        call["arg_orders"] = (call["arg_orders"] or call["orders"]) + orders
