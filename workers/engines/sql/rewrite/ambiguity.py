"""Refuses a sort key that names several different result columns, of which duckdb would take one. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import Any

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.placeholders import Placeholder
from workers.engines.sql.parse.syntax_tree import Node, fold_case
from workers.engines.sql.rewrite.binder import BOUND, STAR_OPTIONS, Relation


def check_sort_names(columns: Iterable[tuple[str, object]]) -> None:
    """Takes the result columns that the sort keys name, each with what it computes. Raises SqlError."""
    first = dict[str, object]()
    for name, source in columns:
        if first.setdefault(name, source) != source:
            raise SqlError("42702", f'ORDER BY "{name}" is ambiguous', "give the result columns different names")


def result_sources(
    items: list[Node], names: list[str], relations: Sequence[Relation], wanted: Collection[str]
) -> list[tuple[str, object, Node]]:
    """For each result column with a wanted name: that name, what it computes, and a node that will have its type. The
    items must not be bound yet."""
    found = list[tuple[str, object, Node]]()
    for item, name in zip(items, names, strict=True):
        if item["class"] != "STAR":
            found += [(name, _source(item, relations), item)] if name in wanted else []
        elif not any(map(item.get, STAR_OPTIONS)):
            found += [
                (column, _column_source([one.alias, column], relations), {BOUND: kind})
                for one in relations
                if fold_case(item["relation_name"]) in ("", one.alias)
                for column, kind in one.columns
                if column in wanted
            ]
    merged = {name for one in relations for name in one.merged}  # a column of USING may stand for either side's
    return [one for one in found if fold_case(one[0]) not in merged]


def _column_source(names: list[str], relations: Sequence[Relation]) -> tuple[str, str]:
    """A column's relation and name. The relation is left out unless several have such a column."""
    *_, owner, name = "", *map(fold_case, names)
    holders = sum(any(fold_case(column) == name for column, _ in one.columns) for one in relations)
    return owner if holders > 1 else "", name


def _source(part: Any, relations: Sequence[Relation]) -> object:
    """A form of an expression that is equal for its spellings. It has no casts, since one may change nothing."""
    match part:
        case {"class": "COLUMN_REF"}:
            return _column_source(part["column_names"], relations)
        case {"class": "CAST"}:
            return _source(part["child"], relations)
        case {"literal": {"text": Placeholder(number=number)}}:
            return number
        case {"literal": literal}:
            return literal
        case dict():
            kept = (key for key in part if key != "alias" and not key.startswith("query_location"))
            return {key: _source(part[key], relations) for key in kept}
        case list():
            return [_source(one, relations) for one in part]
    return fold_case(part) if isinstance(part, str) else part
