"""Resolves the names in a statement by their schemas and the search path. Pure.

The rest of the engine knows the table orders of the schema red by the one name "red.orders":

    SELECT orders.id FROM orders  ->  SELECT orders.id FROM "red.orders" AS "orders"

Invariant: a statement whose names cannot be found is refused, unless they can only mean what is in public.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.postgres import Statement, Tree, find_nodes, name_parts, parse, walk_nodes
from workers.engines.sql.parse.relations import Relation, find_relations, name_edit
from workers.engines.sql.parse.scanner import (
    Edit,
    apply_edits,
    identifiers_in_text,
    quote_identifier,
    quote_literal,
    token_name,
    tokens,
)
from workers.engines.sql.parse.stored_expressions import strip_casts
from workers.engines.sql.schema.namespaces import PUBLIC, NameDirectory, check_name_length, name_in_schema

SERIAL_SEQUENCE = "pg_get_serial_sequence"
NAMING_FUNCTIONS = ("nextval", "currval", "setval", SERIAL_SEQUENCE)  # their first argument is a text with a name
RELATION_OBJECTS = tuple(f"OBJECT_{kind}" for kind in ("TABLE", "INDEX", "SEQUENCE", "VIEW", "MATVIEW"))
NO_SCHEMA = "3F000", "no schema has been selected to create in", "create a schema of search_path"
UNREAD = "0A000", "a name outside the schema public needs a statement with PostgreSQL's syntax"
OBJECT_TOKEN = 2  # the first one that can be the name after DROP TABLE, ALTER TYPE and the like


def with_schemas_resolved(
    statement: Statement, directory: NameDirectory, path: Sequence[str], is_strict: bool
) -> Statement:
    """is_strict: the one name "red.orders", which SHOW TABLES lists, is refused as in PostgreSQL. Raises SqlError."""
    edits = [*_Resolver(statement, directory, path, is_strict).edits()]
    return parse(apply_edits(statement.text, edits)) if edits else statement


class _Resolver:
    def __init__(self, statement: Statement, directory: NameDirectory, path: Sequence[str], is_strict: bool) -> None:
        self._is_strict = is_strict
        self._statement, self._directory, self._path = statement, directory, path
        self._schemas = directory.existing_schemas(path)
        self._created = ""  # a new table may refer to itself

    def edits(self) -> Iterator[Edit]:
        statement = self._statement
        if statement.verb == "CHECK":
            parts = [token_name(token) for token in statement.tokens[OBJECT_TOKEN::2]]
            yield from self._unlocated(parts, self._find(parts))
        elif not statement.tree:
            self._require_only_public()
        else:
            yield from self._relations()
            yield from self._objects_of_definitions()
            for node in walk_nodes(statement.tree):
                yield from self._type_or_call(node)

    def _require_only_public(self) -> None:
        names = identifiers_in_text(self._statement.text)
        may_create = self._statement.verb == "CREATE" and self._schemas[:1] != [PUBLIC]
        if may_create or any(self._find([name]) or self._find([name], is_type=True) for name in names):
            raise SqlError(*UNREAD)

    # ---- names; each function returns nothing for one that stays ----

    def _qualified(self, parts: Sequence[str]) -> str:
        return name_in_schema(*parts) if len(parts) == 2 and parts[0] in self._directory.schemas else ""

    def _refuse_joined_name(self, parts: Sequence[str]) -> None:
        schema, dot, _ = parts[-1].partition(".") if parts else ("", "", "")
        if self._is_strict and dot and schema in self._directory.schemas and parts[:-1] in ([], [PUBLIC]):
            raise SqlError(
                "42P01", f'relation "{parts[-1]}" does not exist', "put the schema's name into its own quotes"
            )

    def _find(self, parts: Sequence[str], is_type: bool = False) -> str:
        self._refuse_joined_name(parts)
        if len(parts) != 1:
            return self._qualified(parts)
        known = self._directory.types if is_type else self._directory.relations
        for schema in self._schemas:
            if (name := name_in_schema(schema, parts[0])).lower() in known or (name == self._created and not is_type):
                return "" if schema == PUBLIC else name
        # What public has must be missed, as an object of another schema.
        return name_in_schema(self._path[0], parts[0]) if parts[0].lower() in known else ""

    def _new(self, parts: Sequence[str]) -> str:
        self._refuse_joined_name(parts)
        if len(parts) == 1 and not self._schemas:
            raise SqlError(*NO_SCHEMA)
        name = self._qualified([self._schemas[0], *parts] if len(parts) == 1 else parts)
        self._created = name or parts[-1]
        return name

    def _spelled(self, name: str) -> str:
        """The parser would cut a long name. That of an index does not include its schema, so it is written apart."""
        if self._statement.keyword_at(1) == "INDEX" and self._statement.verb != "CREATE":
            return ".".join(map(quote_identifier, name.split(".", 1)))
        check_name_length(name)
        return quote_identifier(name)

    # ---- their places ----

    def _relations(self) -> Iterator[Edit]:
        fields = self._statement.fields
        match self._statement.kind:
            case "CreateStmt" | "CreateSeqStmt" | "ViewStmt":
                new = fields.get("relation") or fields.get("sequence") or fields["view"]
            case _:
                new = fields.get("into", {}).get("rel")
        relations = sorted(find_relations(self._statement.tree), key=lambda one: one.fields is not new)
        names = [(self._new if one.fields is new else self._find)(one.parts) for one in relations]
        if not any(names):
            return
        references = [(one, name_parts(one["fields"])) for one in find_nodes(self._statement.tree, "ColumnRef")]
        used = {parts[-2:][0] for _, parts in references}
        used |= {one["relname"] for one in find_nodes(find_nodes(fields, "LockingClause"), "RangeVar")}
        unaliased = [(one, name) for one, name in zip(relations, names, strict=True) if _has_implied_alias(one)]
        for relation, name in zip(relations, names, strict=True):
            if name:
                alias = relation.fields["relname"]
                needs_alias = _has_implied_alias(relation) and alias in used
                if needs_alias and any(one.fields["relname"] == alias and own != name for one, own in unaliased):
                    raise SqlError("0A000", f'two tables are called "{alias}"', "give each an alias")
                text = self._spelled(name) + f" AS {quote_identifier(alias)}" * needs_alias
                yield name_edit(self._statement, relation.fields["location"], len(relation.parts), text)
        for reference, parts in references:
            if len(parts) == 3 and parts[0] in (*self._directory.schemas, PUBLIC):
                if name_in_schema(*parts[:2]) not in (name or one.parts[-1] for one, name in unaliased):
                    raise SqlError("42P01", f'missing FROM-clause entry for table "{parts[0]}.{parts[1]}"')
                yield name_edit(self._statement, reference["location"], 2, quote_identifier(parts[1]))

    def _objects_of_definitions(self) -> Iterator[Edit]:
        fields = self._statement.fields
        match self._statement.kind, fields:
            case "DropStmt", {"removeType": kind} if kind in RELATION_OBJECTS:
                first = OBJECT_TOKEN
                for parts in map(_strings, fields["objects"]):
                    first = self._token_of(parts, first)
                    yield from self._unlocated(parts, self._find(parts), first)
                    first += 2 * len(parts)
            case "CommentStmt", {"objtype": kind} if kind in (*RELATION_OBJECTS, "OBJECT_COLUMN"):
                parts = _strings(fields["object"])[: -1 if kind == "OBJECT_COLUMN" else None]
                yield from self._unlocated(parts, self._find(parts), OBJECT_TOKEN + 1)
            case "CreateEnumStmt", _:
                yield from self._unlocated(parts := _strings(fields["typeName"]), self._new(parts))
            case (
                ("AlterEnumStmt", {"typeName": name})
                | ("RenameStmt", {"renameType": "OBJECT_TYPE", "object": name})
                | ("AlterOwnerStmt", {"objectType": "OBJECT_TYPE", "object": name})
            ):
                yield from self._unlocated(parts := _strings(name), self._find(parts, is_type=True))
        for option in find_nodes(fields, "DefElem"):
            parts, first = _strings(option.get("arg")), self._statement.token_index_at(option.get("location", 0)) + 2
            if option["defname"] == "owned_by" and len(parts) > 1:
                yield from self._unlocated(parts[:-1], self._find(parts[:-1]), first)
            elif option["defname"] == "sequence_name":  # without a schema, it is in that of its table
                yield from self._unlocated(parts, self._qualified(parts), first)

    def _token_of(self, parts: Sequence[str], first: int) -> int:
        """The tree has no locations for these names, so they are searched from a token on."""
        spelled = [token_name(token) for token in self._statement.tokens]
        wanted = [word for part in parts for word in (part, ".")][:-1]
        places = (at for at in range(first, len(spelled)) if spelled[at : at + len(wanted)] == wanted)
        if (found := next(places, None)) is None:
            raise SqlError(*UNREAD)
        return found

    def _unlocated(self, parts: Sequence[str], name: str, first: int = OBJECT_TOKEN) -> Iterator[Edit]:
        if name:
            start = self._statement.tokens[self._token_of(parts, first)].start
            yield name_edit(self._statement, start, len(parts), self._spelled(name))

    def _type_or_call(self, node: Tree) -> Iterator[Edit]:
        match node:
            case {"names": names, "typemod": _, "location": location} if location >= 0:
                if name := self._find(parts := name_parts(names), is_type=True):
                    yield name_edit(self._statement, location, len(parts), self._spelled(name))
            case {"funcname": function, "args": [argument, *_]} if name_parts(function)[-1] in NAMING_FUNCTIONS:
                yield from self._named_in_text(name_parts(function)[-1], strip_casts(argument))

    def _named_in_text(self, function: str, argument: Tree) -> Iterator[Edit]:
        match argument:
            case {"A_Const": {"sval": {"sval": text}, "location": location}}:
                if name := self._find([token_name(token) for token in tokens(text)[::2]]):
                    yield name_edit(self._statement, location, 1, quote_literal(quote_identifier(name)))
            case {"A_Const": _}:
                pass
            case {"FuncCall": {"funcname": inner}} if name_parts(inner)[-1] == SERIAL_SEQUENCE:
                pass  # its result has a schema
            case _ if self._schemas != [PUBLIC] and function != SERIAL_SEQUENCE:
                raise SqlError("0A000", f"with this search_path, {function} needs a constant name")


def _has_implied_alias(relation: Relation) -> bool:
    return (relation.is_source or relation.is_written) and "alias" not in relation.fields


def _strings(node: object) -> list[str]:
    return [one["sval"] for one in find_nodes(node, "String")]
