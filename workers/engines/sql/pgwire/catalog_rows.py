"""The rows that describe the user's tables in PostgreSQL's catalog: columns, indexes, constraints and sequences. Pure.

Invariant: a table's object id stays the same while other tables come and go.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence
from typing import Any

import msgspec
import pyarrow as pa

from workers.engines.sql.parse.owned_ddl import ALL_INTERVAL_FIELDS
from workers.engines.sql.parse.postgres import constant_kind_and_text, find_nodes
from workers.engines.sql.parse.scanner import quote_literal, tokens
from workers.engines.sql.parse.stored_expressions import (
    index_part_name,
    nextval_sequence_name,
    parse_expression_tree,
    referenced_columns,
    referenced_sequences,
    relation_name,
    string_constant_value,
)
from workers.engines.sql.pgwire.catalog_names import OWNER, CatalogNames, Row, quote_if_needed
from workers.engines.sql.pgwire.catalog_tables import CLASS_IDS
from workers.engines.sql.pgwire.dialect import Tables
from workers.engines.sql.schema.column_types import CHAR, INTERVAL, TIME_OF_DAY, canonical_text
from workers.engines.sql.schema.namespaces import PUBLIC, name_in_schema
from workers.engines.sql.schema.sequences import ColumnSequence, column_sequences
from workers.engines.sql.schema.table import (
    ALWAYS,
    BUCKETS,
    BY_DEFAULT,
    CASCADE,
    ENUM,
    MATERIALIZED,
    PLAIN_NUMERIC,
    PRIMARY,
    REFERENCE,
    SCHEMA,
    SERIAL,
    SET_DEFAULT,
    SET_NULL,
    UNIQUE,
    VIEW,
    Column,
    ForeignKey,
    Index,
    RecordedIndex,
    Table,
)
from workers.engines.sql.values import types
from workers.engines.sql.values.conversion import BOOLEANS, arrow_type
from workers.engines.sql.values.result_types import DEFINITION

FIRST_OID, OIDS_PER_TABLE, TABLE_IDS = 16_384, 2_048, 1 << 20
SEQUENCE_OIDS = 1_024  # the offset of a table's sequences from its own object id
INDEX_OIDS = 1_536  # that of its indexes
PG_CLASS, HEAP = 1259, 2  # PostgreSQL's object ids
INDEX_METHOD_IDS = {"btree": 403, "hash": 405, "gist": 783, "gin": 2742, "brin": 3580, "spgist": 4000}
ACTION_CODES = {"": "a", "RESTRICT": "r", CASCADE: "c", SET_NULL: "n", SET_DEFAULT: "d"}
HEADER_BYTES = 4  # PostgreSQL adds this to a type modifier


def build_catalog_rows(tables: Tables, path: Sequence[str] = (PUBLIC,), qualifies: bool = False) -> Iterator[Row]:
    """Yields the catalog rows of all tables, for a search path. qualifies: all names are printed with their schemas."""
    defined = {name: table_definition_from_schema(schema) for name, schema in tables.items()}
    oids = {name: table_oid(table, place) for place, (name, table) in enumerate(defined.items())}
    schemas = {name[:-1]: oids[name] for name, table in defined.items() if table and table.kind == SCHEMA}
    names = CatalogNames(schemas, path, qualifies, (name for one in defined.items() for name in _object_names(*one)))
    yield from names.schema_rows()
    for one in column_sequences(filter(None, defined.values())):
        place = one.table.columns.index(one.column) + 1
        oids.setdefault(one.name.lower(), oids[one.table.name] + (SEQUENCE_OIDS + place) * one.table.is_table)
    for name in tables:
        yield from _Relation(name, defined[name], oids, tables, names).rows()


def _object_names(name: str, table: Table | None) -> list[str]:
    if table is None:
        return [name]
    indexes = (name_in_schema(table.schema, index) for index in table.index_names)
    return [name, *indexes, *(sequence.name for sequence in column_sequences([table]))]


def table_oid(table: Table | None, place: int = 0) -> int:
    return FIRST_OID + ((table.origin or table.number) % TABLE_IDS if table else place) * OIDS_PER_TABLE


def definitions_by_oid(tables: Tables) -> dict[int, Table]:
    return {table_oid(table): table for table in map(table_definition_from_schema, tables.values()) if table}


def table_definition_from_schema(schema: pa.Schema) -> Table | None:
    data = (schema.metadata or {}).get(DEFINITION)
    return None if data is None else msgspec.msgpack.decode(data, type=Table)


def _column_list(names: Sequence[str]) -> str:
    return f"({', '.join(map(quote_if_needed, names))})"


def _enclosed(expression: str) -> str | None:
    if not expression:
        return None
    is_enclosed = expression[0] == "(" and sum(not token.depth for token in tokens(expression)) == 2
    return expression if is_enclosed else f"({expression})"


def _column_numbers(schema: pa.Schema, names: Sequence[str]) -> list[int]:
    known = [name.lower() for name in schema.names]
    return [known.index(name.lower()) + 1 for name in names if name.lower() in known]


def _type_and_modifier(field: pa.Field, column: Column | None) -> tuple[int, int]:
    """The object id and the modifier."""
    if column is not None and column.is_array:
        oid, modifier = _type_and_modifier(field.type.value_field, column.element)
        return types.BY_OID[oid].array, modifier
    if column is not None and column.precision is not None:
        return types.oid_of_field(field), column.precision | (ALL_INTERVAL_FIELDS << 16) * (column.type == INTERVAL)
    if column is not None and (column.chars_max or column.is_varchar or column.type == CHAR):
        kind = types.BPCHAR if column.type == CHAR else types.VARCHAR
        return kind.oid, column.chars_max + HEADER_BYTES if column.chars_max else -1
    if column is not None and column.wide_size:
        return types.NUMERIC.oid, (column.wide_size[0] << 16 | column.wide_size[1]) + HEADER_BYTES
    if column is not None and pa.types.is_decimal(field.type) and column.type != PLAIN_NUMERIC:
        return types.NUMERIC.oid, (field.type.precision << 16 | field.type.scale) + HEADER_BYTES
    return types.oid_of_field(field), -1


def _nextval_expression(names: CatalogNames, sequence: str) -> str:
    return f"nextval({quote_literal(names.printed(sequence))}::regclass)"


def _format_default(column: Column, oid: int, names: CatalogNames) -> str:
    """A constant or a call of nextval as PostgreSQL prints it, since programs compare defaults with their models."""
    title = f"{types.BY_ARRAY[oid].title}[]" if column.is_array else types.BY_OID[oid].title
    title = names.printed(column.enum) if column.enum else title
    tree = parse_expression_tree(column.default)
    if nextval_sequence_name(column.default):
        return _nextval_expression(
            names, relation_name(constant_kind_and_text(find_nodes(tree, "A_Const")[0])[1] or "")
        )
    if column.enum and (label := string_constant_value(column.default)) is not None:
        return f"{quote_literal(label)}::{title}"
    if "A_Const" not in tree:
        return column.default.upper() if "SQLValueFunction" in tree else names.printed_expression(column.default)
    kind, text = constant_kind_and_text(tree["A_Const"])
    if text is None or oid == types.BOOL.oid:
        return "" if text is None else str(BOOLEANS[text.strip().lower()]).lower()
    if column.type in (TIME_OF_DAY, INTERVAL):
        text = canonical_text(text, column)
    if kind != "sval":
        return f"'{text}'::{'integer' if kind == 'ival' else 'numeric'}" if text.startswith("-") else text
    return (
        text
        if oid == types.INT4.oid and text.isdecimal()
        else f"{quote_literal(text)}::{'bpchar' if column.type == CHAR else title}"
    )


class _Relation:
    """One table, sequence or enum. Its other objects have the ids after its own."""

    def __init__(
        self, name: str, table: Table | None, oids: dict[str, int], tables: Tables, names: CatalogNames
    ) -> None:
        self._name, self._schema, self._oids, self._tables = name, tables[name], oids, tables
        self._names = names
        self._schema_name, self._own_name = names.split(name)
        self._table = table or Table(name, 0, "", "", [])
        self._oid = oids[name]
        self._next_oids = itertools.count(self._oid + 1)

    def rows(self) -> Iterator[Row]:
        table = self._table
        if table.is_namespace:
            return
        if not (table.is_table or table.query):
            yield from self._enum_rows() if table.kind == ENUM else self._sequence_rows(self._oid, table.columns[0])
            return
        for place, text in enumerate([table.comment, *(column.comment for column in table.columns)]):
            if text:
                yield (
                    "pg_description",
                    {"objoid": self._oid, "classoid": PG_CLASS, "objsubid": place, "description": text},
                )
        indexes = [one for one in table.indexes if one.purpose != REFERENCE]
        options = [f"prefix={table.prefix}", f"type={table.kind}"] if table.kind and not table.is_owned else None
        if table.kind == VIEW and not table.owner:
            options = ["security_invoker=true"]
        has = {"relhasindex": bool(indexes or table.recorded_indexes), "relchecks": len(table.checks)}
        has["relhastriggers"] = bool(table.foreign_keys or table.referrers)  # psql looks for foreign keys only then
        has |= {"relispopulated": table.is_populated, "relhasrules": bool(table.query)}
        kind = {VIEW: "v", MATERIALIZED: "m"}.get(table.object_kind_name, "r")
        if table.query:
            yield from self._query_rows()
        yield from self._names.class_rows(
            self._oid,
            self._name,
            kind,
            relnatts=len(self._schema),
            relam=HEAP * table.is_table,
            reloptions=options,
            **has,
        )
        columns = {column.name: column for column in table.columns if table.is_owned}
        for place, field in enumerate(self._schema, 1):
            yield from self._column_rows(place, field, columns.get(field.name))
        for index in indexes:
            yield from self._index_rows(index)
        for recorded in table.recorded_indexes:
            yield from self._recorded_index_rows(recorded)
        for check in table.checks:
            named = referenced_columns(check.expression)
            used = [name for name in self._schema.names if name.lower() in named]
            text = self._names.printed_expression(check.expression)
            yield from self._constraint_rows(check.name, "c", used, f"CHECK ({text})", conbin=text)
        for key in table.foreign_keys:
            yield from self._foreign_key(key)

    def _query_rows(self) -> Iterator[Row]:
        """Yields a view's rule, and the dependencies by which pg_dump orders its statements."""
        oid = next(self._next_oids)
        yield "definitions", {"defined": self._oid, "texts": [self._names.printed_query(self._table)]}
        rule = {"rulename": "_RETURN", "ev_type": "1", "ev_enabled": "O", "is_instead": True}
        yield "pg_rewrite", rule | {"oid": oid, "ev_class": self._oid}
        row = {"classid": CLASS_IDS["pg_rewrite"], "objid": oid}
        yield "pg_depend", row | {"refclassid": PG_CLASS, "refobjid": self._oid, "deptype": "i"}
        for name in (name for name in self._table.uses if name in self._tables):
            used = table_definition_from_schema(self._tables[name])
            catalog = CLASS_IDS["pg_type" if used and used.kind == ENUM else "pg_class"]
            yield "pg_depend", row | {"refclassid": catalog, "refobjid": self._oids[name], "deptype": "n"}

    def _column_rows(self, place: int, field: pa.Field, column: Column | None) -> Iterator[Row]:
        oid, modifier = _type_and_modifier(field, column)
        row = {"attrelid": self._oid, "attname": field.name, "attnum": place, "atttypid": oid, "atttypmod": modifier}
        row |= {"attstorage": "p", "attislocal": True, "attlen": -1, "attstattarget": -1}
        if column is not None:
            default = column.default and _format_default(column, oid, self._names)
            row["atttypid"] = self._oids.get(column.enum, oid)
            if column.has_sequence:
                yield from self._sequence_rows(self._oid + SEQUENCE_OIDS + place, column, place)
            if column.generated == SERIAL:
                default = _nextval_expression(self._names, ColumnSequence(self._table, column).name)
            if generated := _enclosed(self._names.printed_expression(column.expression)):
                default, row["attgenerated"] = generated, "s"
            if default:
                own = {ColumnSequence(self._table, column).name.lower()} if column.generated == SERIAL else set()
                yield from self._column_default(place, default, own or referenced_sequences(column.default))
            identity = {ALWAYS: "a", BY_DEFAULT: "d"}.get(column.generated, "")
            row |= {"attnotnull": column.not_null, "atthasdef": bool(default), "attidentity": identity}
        yield "pg_attribute", row

    def _column_default(self, place: int, text: str, sequences: set[str]) -> Iterator[Row]:
        """Yields a default's row, and the dependencies by which pg_dump orders its statements."""
        oid = next(self._next_oids)
        yield "pg_attrdef", {"oid": oid, "adrelid": self._oid, "adnum": place, "adbin": text}
        row = {"classid": CLASS_IDS["pg_attrdef"], "objid": oid, "refclassid": PG_CLASS}
        yield "pg_depend", row | {"refobjid": self._oid, "refobjsubid": place, "deptype": "a"}
        for name in sequences & self._oids.keys():
            yield "pg_depend", row | {"refobjid": self._oids[name], "deptype": "n"}

    def _sequence_rows(self, oid: int, column: Column, place: int = 0) -> Iterator[Row]:
        """Yields a sequence's rows. `place` is the number of its owning column, or 0."""
        own = ColumnSequence(self._table, column)
        yield from self._names.class_rows(oid, own.name, "S")
        row = {"seqstart": own.start, "seqincrement": own.increment, "seqmin": own.least, "seqmax": own.most}
        yield (
            "pg_sequence",
            {"seqrelid": oid, "seqtypid": types.oid_for_arrow_type(arrow_type(own.type)), "seqcache": 1, **row},
        )
        if place:
            owner = {"refclassid": PG_CLASS, "refobjid": self._oid, "refobjsubid": place}
            kind = "i" if column.generated in (ALWAYS, BY_DEFAULT) else "a"
            yield "pg_depend", {"classid": PG_CLASS, "objid": oid, "deptype": kind, **owner}
            serial = {"serial_column": column.name, "serial_name": self._names.qualified(own.name)}
            for spelling in self._names.spellings(self._name):
                yield "serials", serial | {"serial_table": spelling}

    def _enum_rows(self) -> Iterator[Row]:
        row = {"oid": self._oid, "typname": self._own_name, "typowner": OWNER, "typlen": 4}
        row["typnamespace"] = self._names.schema_oids[self._schema_name]
        row |= {"typtype": "e", "typcategory": "E", "typisdefined": True, "typdelim": ",", "typtypmod": -1}
        yield "pg_type", row | {"typinput": "enum_in", "typoutput": "enum_out", "typstorage": "p"}
        yield "titles", {"titled": self._oid, "title": self._names.printed(self._name)}
        yield from self._names.lookup_rows(self._oid, self._name, is_type=True)
        for place, label in enumerate(self._table.columns[0].labels, 1):
            yield (
                "pg_enum",
                {"oid": self._oid + place, "enumtypid": self._oid, "enumsortorder": place, "enumlabel": label},
            )

    def _index_rows(self, index: Index) -> Iterator[Row]:
        oid = self._oid + INDEX_OIDS + self._table.indexes.index(index)
        places = _column_numbers(self._schema, index.columns)
        texts, names = [*map(quote_if_needed, index.columns)], [*index.columns]
        for at in index.lowered:
            names[at] = texts[at] = f"lower({texts[at]})"
            places[at] = 0
        yield from self._names.class_rows(
            oid,
            name_in_schema(self._schema_name, index.name),
            "i",
            relnatts=len(places),
            relam=INDEX_METHOD_IDS["btree"],
        )
        row = self._pg_index_row(oid, places, len(places))
        row |= {"indisunique": index.is_unique, "indisprimary": index.purpose == PRIMARY, "indisvalid": index.is_ready}
        row |= {
            "indexprs": ", ".join(texts[at] for at in index.lowered) or None,
            "indpred": _enclosed(self._names.printed_expression(index.condition)),
        }
        yield "pg_index", row | {"indoption": [one.descends + 2 * one.nulls_first for one in index.column_directions]}
        create = f"CREATE {'UNIQUE ' * index.is_unique}INDEX {quote_if_needed(index.name)}"
        create += f" ON {self._names.qualified(self._name)}"
        classes = index.operator_classes or [""] * len(texts)
        parts = zip(
            (f"{text} {name}".rstrip() for text, name in zip(texts, classes, strict=True)),
            index.column_directions,
            strict=True,
        )
        create += f" USING btree ({', '.join(text + one.clause for text, one in parts)})"
        create += f" WITH (buckets='{index.buckets}')" * (index.buckets not in (0, BUCKETS))
        create += f" WHERE {row['indpred']}" * bool(index.condition)
        yield "definitions", {"defined": oid, "texts": [create, *names]}
        if index.purpose in (PRIMARY, UNIQUE):
            text = f"{index.purpose.upper()} {_column_list(index.columns)}"
            yield from self._constraint_rows(index.name, index.purpose[0], index.columns, text, conindid=oid)

    def _recorded_index_rows(self, index: RecordedIndex) -> Iterator[Row]:
        oid = self._oid + INDEX_OIDS + len(self._table.indexes) + self._table.recorded_indexes.index(index)
        texts = [*(text for text, _ in index.parts), *index.included]
        computed = [text for text in texts if "ColumnRef" not in parse_expression_tree(text)]
        places = [
            0 if text in computed else _column_numbers(self._schema, [index_part_name(text)])[0] for text in texts
        ]
        yield from self._names.class_rows(
            oid,
            name_in_schema(self._schema_name, index.name),
            "i",
            relnatts=len(places),
            relam=INDEX_METHOD_IDS[index.method],
        )
        condition = _enclosed(self._names.printed_expression(index.condition))
        row = self._pg_index_row(oid, places, len(index.parts)) | {"indisvalid": True}
        yield (
            "pg_index",
            row | {"indexprs": ", ".join(computed) or None, "indpred": condition},
        )
        create = f"CREATE INDEX {quote_if_needed(index.name)} ON {self._names.qualified(self._name)}"
        create += f" USING {index.method} ({', '.join(' '.join(part).strip() for part in index.parts)})"
        create += f" INCLUDE ({', '.join(index.included)})" * bool(index.included)
        yield "definitions", {"defined": oid, "texts": [create + f" WHERE {condition}" * bool(index.condition), *texts]}

    def _pg_index_row(self, oid: int, places: list[int], key_count: int) -> dict[str, Any]:
        row: dict[str, Any] = {"indexrelid": oid, "indrelid": self._oid, "indkey": places}
        row |= {"indnatts": len(places), "indnkeyatts": key_count, "indexprs": None, "indpred": None}
        row |= dict.fromkeys(("indoption", "indclass", "indcollation"), [0] * key_count)
        return row | dict.fromkeys(("indimmediate", "indisready", "indislive"), True)

    def _foreign_key(self, key: ForeignKey) -> Iterator[Row]:
        parent = self._names.printed(key.parent)
        text = f"FOREIGN KEY {_column_list(key.columns)} REFERENCES {parent}{_column_list(key.parent_columns)}"
        update, delete = (
            key.on_update or "RESTRICT" * key.restricts_update,
            key.on_delete or "RESTRICT" * key.restricts_delete,
        )
        text += f" ON UPDATE {update}" * bool(update) + f" ON DELETE {delete}" * bool(delete)
        text += " DEFERRABLE" * key.is_deferrable + " INITIALLY DEFERRED" * key.is_deferred
        row: dict[str, Any] = {"condeferrable": key.is_deferrable, "condeferred": key.is_deferred, "confmatchtype": "s"}
        row |= {"confupdtype": ACTION_CODES[update], "confdeltype": ACTION_CODES[delete]}
        if key.parent in self._tables:  # the user may not be allowed to read it
            row |= {
                "confrelid": self._oids[key.parent],
                "confkey": _column_numbers(self._tables[key.parent], key.parent_columns),
            }
            parent_table = table_definition_from_schema(self._tables[key.parent])
            for place, index in enumerate(parent_table.indexes if parent_table else ()):
                if index.number == key.parent_index:
                    row["conindid"] = self._oids[key.parent] + INDEX_OIDS + place
        yield from self._constraint_rows(key.name, "f", key.columns, text, **row)

    def _constraint_rows(self, name: str, kind: str, columns: Sequence[str], text: str, **more: Any) -> Iterator[Row]:
        oid = next(self._next_oids)
        row = {"oid": oid, "conname": name, "contype": kind, "conrelid": self._oid}
        row["connamespace"] = self._names.schema_oids[self._schema_name]
        is_valid = all(index.is_ready for index in self._table.indexes if index.name == name)
        is_valid &= name not in self._table.unvalidated_constraints
        row |= {"convalidated": is_valid, "conislocal": True, "conkey": _column_numbers(self._schema, columns)}
        yield "pg_constraint", row | more
        yield "definitions", {"defined": oid, "texts": [text if is_valid else f"{text} NOT VALID"]}
