"""What the query of a view depends on, and how it keeps its meaning while its tables change. Pure.

A view stores its query as text. Invariant: each name in it keeps meaning the same table or column. So a star is spelled
out at the creation, and a change that could give a name another meaning is refused.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

import pyarrow as pa
from msgspec import structs

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.postgres import Statement, Tree, find_nodes, name_parts, parse, walk_nodes
from workers.engines.sql.parse.relations import find_relations, name_edit
from workers.engines.sql.parse.scanner import Edit, apply_edits, quote_identifier
from workers.engines.sql.parse.stored_expressions import named_objects
from workers.engines.sql.schema.column_types import CHAR
from workers.engines.sql.schema.table import DIGITS_MAX, NUMERIC_SCALE, Column, Table
from workers.engines.sql.values import types
from workers.engines.sql.values.result_types import extension_type_name

Tables = Mapping[str, Table]  # by name in lower case
Sources = list[tuple[str, Table | None]]  # by alias; None stands for a subquery, a function or an entry of WITH
RECREATE = "drop the view first, and create it again afterwards"


def used_definitions(query: Statement, tables: Tables) -> list[str]:
    """The names of the tables, views, sequences and types."""
    names = {relation.parts[-1].lower() for relation in find_relations(query.tree)} | named_objects(query)
    return sorted(tables[name].name for name in names if name in tables)


def _sources(query: Statement, select: Tree, tables: Tables) -> Sources | None:
    """The items of FROM in their order. None if a join merges or renames their columns."""
    relations = {id(one.fields) for one in find_relations(query.tree)}
    found, waiting = Sources(), select.get("fromClause", [])[::-1]
    while waiting:
        ((kind, item),) = waiting.pop().items()
        alias = item.get("alias", {})
        if kind == "JoinExpr" and not item.keys().isdisjoint(("usingClause", "isNatural", "alias")):
            return None
        if kind == "JoinExpr":
            waiting += item["rarg"], item["larg"]
        elif not (name := alias.get("aliasname") or item.get("relname")) or (
            "colnames" in alias and id(item) in relations
        ):
            return None
        else:
            found.append((name, tables.get(item["relname"].lower()) if id(item) in relations else None))
    return found


def _stars(query: Statement) -> Iterator[tuple[Tree, Tree]]:
    """Each selected star, with its SELECT."""
    for select in (node for node in walk_nodes(query.tree) if "targetList" in node):
        references = (target["ResTarget"]["val"].get("ColumnRef") for target in select["targetList"])
        yield from ((select, one) for one in references if one and "A_Star" in one["fields"][-1])


def with_stars_spelled(query: Statement, tables: Tables) -> Statement:
    edits = list[Edit]()
    for select, star in _stars(query):
        qualifiers, sources = name_parts(star["fields"])[-2:-1], _sources(query, select, tables) or []
        chosen = [(alias, table) for alias, table in sources if qualifiers in ([], [alias])]
        if not any(table for _, table in chosen):
            continue
        texts = list[str]()
        for alias, table in chosen:
            names = [quote_identifier(name) for name, _ in table.column_names_and_types] if table else ["*"]
            texts += [f"{quote_identifier(alias)}.{name}" if sources[1:] else name for name in names]
        if star.get("location", -1) >= 0:
            edits.append(name_edit(query, star["location"], len(star["fields"]), f" {', '.join(texts)} "))
        else:  # TABLE name
            keyword = query.tokens[query.token_index_at(select["fromClause"][0]["RangeVar"]["location"]) - 1]
            edits.append(Edit(keyword.start, keyword.end, f"SELECT {', '.join(texts)} FROM"))
    return parse(apply_edits(query.text, edits))


def _reads_all_columns(query: Statement, tables: Tables) -> bool:
    """Whether a star that could not be spelled out, or a natural join, may read any column of a table."""
    if any(
        "isNatural" in node or ("relname" in node and "colnames" in node.get("alias", ()))
        for node in walk_nodes(query.tree)
    ):
        return True
    return any(_sources(query, select, tables) is None for select, _ in _stars(query))


def _may_name_column(view: Table, table: Table, column: str, tables: Tables) -> bool:
    query = parse(view.query)
    own = [one for one in find_relations(query.tree) if one.parts[-1].lower() == table.name.lower()]
    aliases = {one.fields.get("alias", {}).get("aliasname", one.parts[-1]).lower() for one in own}
    references = [[part.lower() for part in name_parts(one["fields"])] for one in find_nodes(query.tree, "ColumnRef")]
    references += [
        [name.lower()]
        for join in find_nodes(query.tree, "JoinExpr")
        for name in name_parts(join.get("usingClause", ()))
    ]
    is_named = any(parts[-1] == column.lower() and aliases.issuperset(parts[-2:-1]) for parts in references)
    return bool(own) and (is_named or _reads_all_columns(query, tables))


def dependent_views(tables: Iterable[Table], table: Table, column: str = "") -> list[Table]:
    """The views that use a definition, or that may use one of its columns."""
    known = {one.name.lower(): one for one in tables}
    views = [view for view in known.values() if table.name in view.uses]
    return [view for view in views if not column or _may_name_column(view, table, column, known)]


def refuse_change(tables: Iterable[Table], what: str, table: Table, column: str = "") -> None:
    """Raises SqlError if a view would see the change. `what` describes it."""
    for view in dependent_views(tables, table, column):
        raise SqlError(
            "0A000", f"cannot {what} because {view.object_kind_name} {view.name} may use that name", RECREATE
        )


def refuse_label_change(tables: Iterable[Table], enum: Table, label: str) -> None:
    """Raises SqlError if a view that can see the enum has the label in a constant."""
    known = [*tables]
    seeing = {enum.name, *(one.name for one in known if any(column.enum == enum.name for column in one.columns))}
    while views := [one for one in known if one.name not in seeing and seeing.intersection(one.uses)]:
        seeing.update(view.name for view in views)
    for view in (one for one in known if one.query and seeing.intersection(one.uses)):
        if any(
            label in constant.get("sval", {}).get("sval", "")
            for constant in find_nodes(parse(view.query).tree, "A_Const")
        ):
            raise SqlError(
                "0A000", f'cannot rename "{label}" because {view.object_kind_name} {view.name} may use it', RECREATE
            )


def result_columns(
    query: Statement, schema: pa.Schema, names: list[str], tables: Tables, is_writable: bool
) -> list[Column]:
    """The columns for a query's result. One that is a table's column has that one's declared type. Raises SqlError."""
    if len(names) > len(schema):
        raise SqlError("42601", "more column names are specified than the query has columns")
    targets, sources = query.fields.get("targetList", []), _sources(query, query.fields, tables) or []
    origins = [_origin(one["ResTarget"]["val"], sources) for one in targets] if len(targets) == len(schema) else []
    columns, query_names = list[Column](), schema.names
    if "valuesLists" in query.fields:
        query_names = [f"column{number}" for number in range(1, len(schema) + 1)]
    for position, (name, field) in enumerate(zip([*names, *query_names[len(names) :]], schema, strict=True)):
        origin = (origins[position] if origins else None) or _column_of_field(field, NUMERIC_SCALE * is_writable)
        kept = {part: getattr(origin, part) for part in ("chars_max", "enum", "is_varchar", "precision", "wide_size")}
        columns.append(structs.replace(Column(name, origin.type, name), **kept))
    return columns


def _origin(value: Tree, sources: Sources) -> Column | None:
    if "ColumnRef" not in value:
        return None
    *qualifiers, name = name_parts(value["ColumnRef"]["fields"])
    owned = (table for alias, table in sources if table and table.is_owned and qualifiers[-1:] in ([], [alias]))
    return next((column for table in owned for column in table.columns if column.name == name), None)


def _column_of_field(field: pa.Field, scale_min: int) -> Column:
    """A computed numeric has no declared size, so it should not round or refuse later values."""
    kind = field.type
    if types.is_list(kind) and not types.is_nested(kind):
        element = _column_of_field(kind.value_field, scale_min)
        return structs.replace(element, type=element.type.removesuffix("[]") + "[]")
    if (declared := extension_type_name(kind)).startswith(CHAR):
        return Column("", CHAR, "", chars_max=int(declared.removeprefix(CHAR) or 0))
    if pa.types.is_decimal(kind):
        return Column("", f"DECIMAL({DIGITS_MAX},{max(kind.scale, scale_min)})", "")
    postgres_type = types.postgres_type_for_arrow(kind)
    return Column("", {types.NUMERIC: "DECIMAL(38,0)", types.OID: "BIGINT"}.get(postgres_type, postgres_type.duck), "")


def check_replacement(old: Table, new: Table, tables: Tables) -> None:
    """Raises SqlError unless the views on the old definition can use the new one."""
    if len(new.columns) < len(old.columns):
        raise SqlError("42P16", "cannot drop columns from view")
    for before, after in zip(old.columns, new.columns, strict=False):
        if before.name != after.name:
            raise SqlError("42P16", f'cannot change name of view column "{before.name}" to "{after.name}"')
        if before.type.partition("(")[0] != after.type.partition("(")[0]:
            raise SqlError("42P16", f'cannot change data type of view column "{before.name}"')
    for column in new.columns[len(old.columns) :]:
        refuse_change(tables.values(), f"add column {column.name}", old, column.name)
    waiting, seen = [*new.uses], set[str]()
    while waiting:
        if (name := waiting.pop()) == old.name:
            raise SqlError("42P17", f'view "{old.name}" would refer to itself')
        if name not in seen and (used := tables.get(name.lower())):
            waiting += used.uses
            seen.add(name)
