"""How the catalog finds and prints names for one search path. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from workers.engines.sql.parse.postgres import Tree, name_parts, parse
from workers.engines.sql.parse.relations import find_relations, name_edit
from workers.engines.sql.parse.scanner import Edit, apply_edits, quote_identifier
from workers.engines.sql.parse.stored_expressions import SELECT, respelled_objects
from workers.engines.sql.schema.namespaces import PUBLIC, name_in_schema, split_name
from workers.engines.sql.schema.table import Table

Row = tuple[str, dict[str, Any]]  # the catalog's table, and the columns that are not empty

PUBLIC_OID, OWNER = 2200, 10  # PostgreSQL's object ids
SHADOWED = "shadowed"  # in place of a table: an object that its name alone does not find
RESERVED = re.compile(  # the reserved words that are common as names
    "all|as|case|check|column|constraint|default|desc|end|from|group|in|limit|offset|on|order|select|table|to|user|where"
)


def quote_if_needed(name: str) -> str:
    is_plain = re.fullmatch(r"[a-z_][a-z0-9_]*", name) and not RESERVED.fullmatch(name)
    return name if is_plain else quote_identifier(name)


def _given_name(target: Tree) -> str:
    """That of a selected column or of an alias, or nothing."""
    item = target["ResTarget"]
    return item.get("name") or "".join(name_parts(item["val"].get("ColumnRef", {}).get("fields", ()))[-1:])


class CatalogNames:
    """Its methods take the names by which a session knows the objects, such as red.orders."""

    def __init__(self, schema_oids: dict[str, int], path: Sequence[str], qualifies: bool, names: Iterable[str]) -> None:
        """qualifies: even a name that the path finds is printed with its schema."""
        self.schema_oids = {PUBLIC: PUBLIC_OID} | schema_oids
        self._path, self._qualifies, self._names = path, qualifies, {*map(str.lower, names)}

    def split(self, name: str) -> tuple[str, str]:
        return split_name(name, self.schema_oids)

    def _is_found_alone(self, name: str) -> bool:
        schema, own = self.split(name)
        having = (one for one in self._path if one == schema or name_in_schema(one, own).lower() in self._names)
        return next(having, None) == schema

    def qualified(self, name: str) -> str:
        return ".".join(map(quote_if_needed, self.split(name)))

    def printed(self, name: str) -> str:
        is_short = self._is_found_alone(name) and not self._qualifies
        return quote_if_needed(self.split(name)[1]) if is_short else self.qualified(name)

    def _printed_object(self, name: str) -> str:
        """Nothing for a built-in type, and for a name that is right as it stands."""
        is_plain = self.split(name)[0] == PUBLIC and self._is_found_alone(name) and not self._qualifies
        return "" if is_plain or name.lower() not in self._names else self.printed(name)

    def printed_expression(self, text: str) -> str:
        if not text or (not self._qualifies and len(self.schema_oids) == 1):
            return text
        statement = parse(SELECT + text)
        return apply_edits(statement.text, respelled_objects(statement, self._printed_object))[len(SELECT) :]

    def printed_query(self, view: Table) -> str:
        """A query whose columns have the view's names."""
        query, edits = parse(view.query), list[Edit]()
        for relation in find_relations(query.tree):
            name = next((used for used in view.uses if used.lower() == relation.parts[-1].lower()), relation.parts[-1])
            edits.append(name_edit(query, relation.fields["location"], len(relation.parts), self.printed(name)))
        text = apply_edits(query.text, [*edits, *respelled_objects(query, self._printed_object)])
        names = [column.name for column in view.columns]
        if [*map(_given_name, query.fields.get("targetList", ()))] != names:
            listed = ", ".join(map(quote_identifier, names))
            text = f"SELECT {listed} FROM ({text}) AS {quote_identifier(view.name_without_schema)} ({listed})"
        return f" {text};"

    def spellings(self, name: str) -> list[str]:
        """The texts that lead to an object, in lower case and without quotes."""
        schema, own = self.split(name)
        return [f"{schema}.{own}".lower(), *[own.lower()] * self._is_found_alone(name)]

    def schema_rows(self) -> Iterator[Row]:
        for name, oid in self.schema_oids.items():
            yield "pg_namespace", {"oid": oid, "nspname": name, "nspowner": OWNER}

    def lookup_rows(self, oid: int, name: str, is_type: bool = False) -> Iterator[Row]:
        is_found_alone = self._is_found_alone(name)
        printed = quote_if_needed(self.split(name)[1]) if is_found_alone else self.qualified(name)
        row = {"spelled": oid, "printed": printed, "stored_name": name, "spells_type": is_type}
        for spelling in self.spellings(name):
            yield "spellings", row | {"spelling": spelling}
        if not is_found_alone:
            yield SHADOWED, {"oid": oid}

    def class_rows(self, oid: int, name: str, kind: str, **more: Any) -> Iterator[Row]:
        schema, own = self.split(name)
        row = {"oid": oid, "relname": own, "relnamespace": self.schema_oids[schema], "relkind": kind}
        yield "pg_class", row | {"relpersistence": "p", "relowner": OWNER, "relreplident": "d", "reltuples": -1} | more
        yield from self.lookup_rows(oid, name)
