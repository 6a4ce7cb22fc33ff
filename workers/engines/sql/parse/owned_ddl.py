"""Reads the statements that define owned tables, sequences and enums from PostgreSQL's tree. Pure.

Expressions stay as the client wrote them. Invariant: a clause is represented in the result, named in its notice, or
refused.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any, Literal

from msgspec import structs

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse import postgres
from workers.engines.sql.parse.ddl import is_built_in_type, plain_type
from workers.engines.sql.parse.postgres import Tree
from workers.engines.sql.parse.scanner import quote_identifier, strip_quotes
from workers.engines.sql.parse.storage_clauses import (
    CLAUSE_FIELDS,
    COLUMN_CHANGES,
    SEQUENCE_OPTIONS,
    STORAGE_CHANGES,
    STORAGE_PARAMETER,
    check_storage_parameters,
    storage_notice,
)
from workers.engines.sql.parse.stored_expressions import (
    DefinitionSource,
    is_immutable,
    is_volatile,
    referenced_columns,
    returns_set,
)
from workers.engines.sql.schema.column_types import CHAR, INET, JSON, JSONB, owned_column_type
from workers.engines.sql.schema.namespaces import PUBLIC, missing_schema_error, name_in_schema, schema_entry_name
from workers.engines.sql.schema.table import (
    ALWAYS,
    BUCKETS,
    BUCKETS_MAX,
    BY_DEFAULT,
    CASCADE,
    DIGITS_MAX,
    ENUM,
    INDEX,
    INTEGERS,
    NUMERIC_SCALE,
    PRIMARY,
    REFERENCE,
    SCHEMA,
    SEQUENCE,
    SERIAL,
    SET_DEFAULT,
    SET_NULL,
    UNIQUE,
    Column,
    Direction,
    RecordedIndex,
    SequenceOptions,
)

CHECK = "check"  # a value of Constraint.purpose
SERIALS = {"smallserial": "smallint", "serial2": "smallint", "serial": "integer", "serial4": "integer"}
SERIALS |= {"bigserial": "bigint", "serial8": "bigint"}
# These classes use ordinary equality.
OPERATOR_CLASSES = ("text_pattern_ops", "varchar_pattern_ops", "bpchar_pattern_ops")
INDEX_FIELDS = "idxname relation accessMethod indexParams options unique concurrent if_not_exists"
INDEX_FIELDS += " whereClause indexIncludingParams"
INDEX_METHODS = ("btree", "hash", "gin", "gist", "spgist", "brin")
NO_ELEMENTS = (CHAR, JSON, JSONB, INET)  # an array of these would lose what distinguishes them from text
ALL_INTERVAL_FIELDS = 0x7FFF
UUID_EXTENSIONS = {"uuid-ossp": "uuid_generate_v4", "pgcrypto": "gen_random_uuid"}
NO_OWNERS = "OWNER TO has no effect: objects have no owner, and ACL SETUSER grants the rights"
NO_STATISTICS = "extended statistics are not kept: the planner does not use them"
UNCOMMENTED = {"SCHEMA": "a schema", "INDEX": "an index", "TABCONSTRAINT": "a constraint", "SEQUENCE": "a sequence"}
UNCOMMENTED |= {"TYPE": "a type", "DATABASE": "a database", "STATISTIC_EXT": "statistics"}
VIEWS = ("VIEW", "MATERIALIZED VIEW")
ACTIONS = {"c": CASCADE, "n": SET_NULL, "d": SET_DEFAULT}
TIMINGS = {  # attributes that follow a column constraint as separate nodes
    "CONSTR_ATTR_DEFERRABLE": {"deferrable": True},
    "CONSTR_ATTR_DEFERRED": {"deferrable": True, "initdeferred": True},
    "CONSTR_ATTR_NOT_DEFERRABLE": {},
    "CONSTR_ATTR_IMMEDIATE": {},
}
CLAUSES = {  # the names of refused fields of the tree
    "whereClause": "WHERE",
    "inhRelations": "INHERITS",
    "partspec": "PARTITION BY", "ofTypename": "OF",
    "fk_del_set_cols": "columns after SET NULL or SET DEFAULT",
}  # fmt: skip


@dataclass(frozen=True, slots=True)
class Constraint:
    """A constraint or an index that is to be added."""

    purpose: str
    name: str = ""  # empty: a name is generated
    columns: list[str] = field(default_factory=list)
    is_unique: bool = False
    expression: str = ""
    parent: str = ""
    parent_columns: list[str] = field(default_factory=list)  # empty: the parent's primary key
    options: dict[str, Any] = field(default_factory=dict)  # fields of ForeignKey
    unless_there: bool = False
    recorded: RecordedIndex | None = None  # what to keep of a non-unique index that has no usable `columns`
    directions: list[Direction] = field(default_factory=list)
    buckets: int = BUCKETS
    lowered: list[int] = field(default_factory=list)  # as in Index, whose condition is `expression`
    is_valid: bool = True  # false for NOT VALID
    operator_classes: list[str] = field(default_factory=list)
    index: str = ""  # of USING INDEX


@dataclass(frozen=True, slots=True)
class AddColumn:
    """ADD COLUMN, or a column of CREATE TABLE."""

    column: Column
    constraints: list[Constraint]
    unless_there: bool = False


@dataclass(frozen=True, slots=True)
class ChangeColumn:
    """ALTER COLUMN, RENAME COLUMN or COMMENT ON COLUMN."""

    name: str
    fields: dict[str, Any]  # the new values of fields of Column


@dataclass(frozen=True, slots=True)
class DropAction:
    """DROP COLUMN, DROP CONSTRAINT or DROP INDEX."""

    what: str  # COLUMN, CONSTRAINT or INDEX
    name: str
    if_there: bool
    cascades: bool


@dataclass(frozen=True, slots=True)
class ChangeType:
    """ALTER COLUMN … TYPE."""

    name: str
    fields: dict[str, Any]  # the new values of fields of Column
    using: str = ""
    is_cast: bool = False  # USING only casts the column to its new type


@dataclass(frozen=True, slots=True)
class ChangeSequence:
    """ALTER SEQUENCE, or a change of a column's identity."""

    options: dict[str, Any]  # fields of SequenceOptions
    restart: int | Literal["start"] | None = None
    owner: tuple[str, str] | None = None  # the table and the column of OWNED BY; both are empty for NONE
    generated: str = ""
    column: str = ""
    identity: str = ""  # ADD, SET, DROP or DROP IF EXISTS


@dataclass(frozen=True, slots=True)
class ChangeLabels:
    """ALTER TYPE … ADD VALUE or RENAME VALUE."""

    new: str
    how: str  # LAST; or BEFORE, AFTER or RENAME the other label
    other: str
    unless_there: bool


@dataclass(frozen=True, slots=True)
class Rename:
    """RENAME TO or RENAME CONSTRAINT."""

    new: str
    part: str = ""  # the index or constraint; empty for the table, sequence or type itself


@dataclass(frozen=True, slots=True)
class Comment:
    """COMMENT ON TABLE."""

    text: str


@dataclass(frozen=True, slots=True)
class ChangeOwner:
    """OWNER TO."""


@dataclass(frozen=True, slots=True)
class TuneStorage:
    """A change without effect, such as SET STORAGE or CLUSTER ON. What it names must exist."""

    column: str = ""
    index: str = ""


@dataclass(frozen=True, slots=True)
class ValidateConstraint:
    """VALIDATE CONSTRAINT."""

    name: str


@dataclass(frozen=True, slots=True)
class ChangeQuery:
    """CREATE OR REPLACE VIEW, or a REFRESH that changes whether its view is populated."""

    fields: dict[str, Any]  # the new values of fields of Table


ColumnAction = AddColumn | ChangeColumn | ChangeType | ChangeSequence
ConstraintAction = Constraint | ValidateConstraint
ObjectAction = ChangeLabels | ChangeQuery | ChangeOwner | TuneStorage | Rename | Comment
Action = ColumnAction | ConstraintAction | ObjectAction | DropAction


@dataclass(frozen=True, slots=True)
class CreateTable:
    """CREATE of any definition."""

    name: str
    unless_there: bool
    columns: list[Column]
    constraints: list[Constraint]
    tag: str = "CREATE TABLE"
    kind: str = "hash"
    notice: str = ""
    query: dict[str, Any] = field(default_factory=dict)  # the fields of Table that a view has


@dataclass(frozen=True, slots=True)
class Alter:
    """ALTER of any object, CREATE INDEX or COMMENT."""

    tag: str
    table: str
    if_there: bool
    actions: list[Action]
    notice: str = ""

    @property
    def destroys_values(self) -> bool:
        computes = any(isinstance(one, ChangeType) and one.using and not one.is_cast for one in self.actions)
        return computes or any(isinstance(one, DropAction) and one.what == "COLUMN" for one in self.actions)


@dataclass(frozen=True, slots=True)
class NamedObjectsStatement:
    """DROP, TRUNCATE TABLE, CHECK TABLE or REINDEX."""

    tag: str
    names: list[str]
    if_there: bool = False
    cascades: bool = False
    restarts: bool = False  # RESTART IDENTITY


Statement = CreateTable | Alter | NamedObjectsStatement


def unsupported_error(what: str, hint: str = "") -> SqlError:
    return SqlError("0A000", f"{what} is not supported", hint)


def parse(text: str) -> Statement | None:
    """Parses a DDL statement. Returns None if it declares a table over a prefix, which ddl.py parses. Raises
    SqlError."""
    statement = postgres.parse(text)
    start = statement.keyword_at(0), statement.keyword_at(1)
    if start == ("CREATE", "TABLE") and has_prefix_option(statement):
        return None
    if start == ("CHECK", "TABLE"):
        alike = postgres.parse(f"REINDEX {statement.text_between_tokens(1, len(statement.tokens))}")
        return NamedObjectsStatement("CHECK TABLE", [relation_name(alike.fields["relation"])])
    if (found := _parse_statement(DefinitionSource(statement))) is None:
        raise unsupported_error(statement.text_between_tokens(0, min(len(statement.tokens), 6))[:128])
    return found if isinstance(found, NamedObjectsStatement) else replace(found, notice=storage_notice(statement.tree))


def parse_without_effect(statement: postgres.Statement) -> tuple[str, str] | None:
    """The command tag and the notice of a statement about something that the node does not keep."""
    match statement.tree:
        case {"CreateSchemaStmt": {"schemaname": "public", "if_not_exists": True}}:
            return "CREATE SCHEMA", 'schema "public" already exists, skipping'
        case {"AlterOwnerStmt": {"objectType": "OBJECT_SCHEMA"}}:
            return "ALTER SCHEMA", NO_OWNERS
        case {"AlterOwnerStmt": {"objectType": "OBJECT_DATABASE"}}:
            return "ALTER DATABASE", NO_OWNERS
        case {"CreateExtensionStmt": {"extname": name}} if name in UUID_EXTENSIONS:
            return "CREATE EXTENSION", f"{UUID_EXTENSIONS[name]}() is built in; the rest of {name} is not available"
        case {"CommentStmt": {"objtype": "OBJECT_EXTENSION", "object": name}} if (
            _name_parts(name)[0] in UUID_EXTENSIONS
        ):
            return "COMMENT", "a comment on an extension is not kept"
        case {"CommentStmt": {"objtype": kind}} if noun := UNCOMMENTED.get(kind.removeprefix("OBJECT_")):
            return "COMMENT", f"a comment on {noun} is not kept"
        case {"CreateStatsStmt": _}:
            return "CREATE STATISTICS", NO_STATISTICS
        case {"AlterStatsStmt": _} | {"AlterOwnerStmt": {"objectType": "OBJECT_STATISTIC_EXT"}}:
            return "ALTER STATISTICS", NO_STATISTICS
        case {"DropStmt": {"removeType": "OBJECT_STATISTIC_EXT"}}:
            return "DROP STATISTICS", NO_STATISTICS
    return None


def _parse_statement(source: DefinitionSource) -> Statement | None:
    fields = source.statement.fields
    if_there = "missing_ok" in fields
    match source.statement.kind, fields:
        case "CreateStmt", _:
            return _parse_create_table(source, fields)
        case "CreateSchemaStmt", _:
            return _parse_create_schema(fields)
        case "IndexStmt", _:
            return Alter("CREATE INDEX", relation_name(fields["relation"]), False, [_parse_index(source, fields)])
        case "AlterTableStmt", {"objtype": "OBJECT_TABLE"}:
            actions = [_parse_alter_action(source, one["AlterTableCmd"]) for one in fields["cmds"]]
            _check_conversions(actions)
            return Alter("ALTER TABLE", relation_name(fields["relation"]), if_there, actions)
        case "AlterTableStmt", {"objtype": kind, "cmds": [change]} if _object_kind(kind) in (
            *VIEWS,
            "SEQUENCE",
            "INDEX",
        ):
            if (action := _parse_alter_action(source, change["AlterTableCmd"])) in (ChangeOwner(), TuneStorage()):
                return Alter(f"ALTER {_object_kind(kind)}", relation_name(fields["relation"], kind), if_there, [action])
        case "AlterOwnerStmt", {"objectType": "OBJECT_TYPE"}:
            return Alter("ALTER TYPE", _unqualified_name(_name_parts(fields["object"])), False, [ChangeOwner()])
        case "RenameStmt", _:
            return _parse_rename(fields)
        case "DropStmt", _:
            return _parse_drop(fields)
        case "TruncateStmt", _:
            names = [relation_name(one["RangeVar"]) for one in fields["relations"]]
            return NamedObjectsStatement(
                "TRUNCATE TABLE", names, False, _has_cascade_option(fields), "restart_seqs" in fields
            )
        case "ReindexStmt", {"kind": "REINDEX_OBJECT_TABLE"}:
            _refuse_other_fields(fields, "REINDEX", "kind relation")
            return NamedObjectsStatement("REINDEX", [relation_name(fields["relation"])])
        case "CommentStmt", {"objtype": "OBJECT_TABLE" | "OBJECT_VIEW" | "OBJECT_MATVIEW"}:
            return Alter(
                "COMMENT", _unqualified_name(_name_parts(fields["object"])), False, [Comment(fields.get("comment", ""))]
            )
        case "CommentStmt", {"objtype": "OBJECT_COLUMN"}:
            table, column = _qualified_column(_name_parts(fields["object"]))
            return Alter("COMMENT", table, False, [ChangeColumn(column, {"comment": fields.get("comment", "")})])
        case "CreateSeqStmt", _:
            return _parse_create_sequence(fields)
        case "AlterSeqStmt", _:
            return Alter(
                "ALTER SEQUENCE",
                relation_name(fields["sequence"]),
                if_there,
                [_parse_sequence_options(fields["options"])],
            )
        case "CreateEnumStmt", _:
            return _parse_create_enum(fields)
        case "AlterEnumStmt", _:
            return Alter(
                "ALTER TYPE",
                _unqualified_name(_name_parts(fields["typeName"])),
                False,
                [_parse_enum_label_change(source.statement)],
            )
    return None


def _object_kind(name: str) -> str:
    return name.removeprefix("OBJECT_").replace("MATVIEW", "MATERIALIZED VIEW")


def _parse_drop(fields: Tree) -> NamedObjectsStatement | None:
    objects = [*map(_name_parts, fields["objects"])]
    match kind := _object_kind(fields["removeType"]):
        case "TABLE" | "SEQUENCE" | "TYPE" | "SCHEMA" | "VIEW" | "MATERIALIZED VIEW":
            names = [*map(_unqualified_name, objects)]
        case "INDEX":
            names = [*map(_index_name, objects)]
        case _:
            return None
    if kind == "SCHEMA" and PUBLIC in names:
        raise unsupported_error("dropping the schema public", "drop its tables")
    return NamedObjectsStatement(f"DROP {kind}", names, "missing_ok" in fields, _has_cascade_option(fields))


def _parse_rename(fields: Tree) -> Alter | None:
    new, if_there = fields["newname"], "missing_ok" in fields
    match kind := _object_kind(fields["renameType"]):
        case "TABLE" | "INDEX" | "SEQUENCE" | "VIEW" | "MATERIALIZED VIEW":
            return Alter(
                f"ALTER {kind}", relation_name(fields["relation"], fields["renameType"]), if_there, [Rename(new)]
            )
        case "TYPE":
            return Alter(
                "ALTER TYPE", _unqualified_name(_name_parts(fields["object"])), False, [Rename(_new_type_name(new))]
            )
        case "TABCONSTRAINT":
            return Alter("ALTER TABLE", relation_name(fields["relation"]), if_there, [Rename(new, fields["subname"])])
        case "COLUMN" if fields["relationType"] == "OBJECT_TABLE":
            change = ChangeColumn(fields["subname"], {"name": new})
            return Alter("ALTER TABLE", relation_name(fields["relation"]), if_there, [change])
    return None


def parse_set_constraints(text: str) -> tuple[list[str], bool]:
    """SET CONSTRAINTS: the names, or none for ALL, and whether they are deferred. Raises SqlError."""
    if (statement := postgres.parse(text)).kind == "VariableSetStmt":
        raise SqlError("42704", 'unrecognized configuration parameter "constraints"')
    fields = statement.fields
    return [relation_name(one["RangeVar"]) for one in fields.get("constraints", ())], "deferred" in fields


def has_prefix_option(statement: postgres.Statement) -> bool:
    """Whether an option of WITH is that of a table over a prefix. With PATH or UNIT such a statement has no tree."""
    words = [(strip_quotes(token.text).lower(), token.depth) for token in statement.tokens]
    options = words[words.index(("with", 0)) :] if ("with", 0) in words else []
    return ("prefix", 1) in options or ("type", 1) in options


def _refuse_other_fields(fields: Tree, what: str, known: str) -> None:
    """Refuses a node that has other fields."""
    for name in sorted(fields.keys() - {"location", *CLAUSE_FIELDS, *known.split()}):
        raise unsupported_error(f"{what} with {CLAUSES.get(name, name.replace('_', ' ').upper())}")


def _name_parts(node: Any) -> list[str]:
    """Returns the parts of the qualified name in a node."""
    return [one["sval"] for one in postgres.find_nodes(node, "String")]


def _unqualified_name(parts: list[str]) -> str:
    if parts[:-1] not in ([], ["public"]):
        raise missing_schema_error(parts[0])
    return parts[-1]


def _index_name(parts: list[str]) -> str:
    """It may still have its schema: see schema_names.py."""
    return name_in_schema(*parts) if len(parts) == 2 else _unqualified_name(parts)


def _qualified_column(parts: list[str]) -> tuple[str, str]:
    if len(parts) < 2:
        raise SqlError("42601", "the column's name must be qualified by its table")
    return _unqualified_name(parts[:-1]), parts[-1]


def relation_name(fields: Tree, kind: str = "OBJECT_TABLE") -> str:
    if fields["relpersistence"] == "t":
        raise unsupported_error("a temporary relation")
    parts = [fields[part] for part in ("catalogname", "schemaname", "relname") if part in fields]
    return _index_name(parts) if kind == "OBJECT_INDEX" else _unqualified_name(parts)


def _parse_create_schema(fields: Tree) -> CreateTable:
    if "schemaname" not in fields or "schemaElts" in fields:
        raise unsupported_error("CREATE SCHEMA without a name, or with statements")
    if (name := fields["schemaname"]) in (PUBLIC, "information_schema"):
        raise SqlError("42P06", f'schema "{name}" already exists')
    if name.startswith("pg_") or "." in name:
        raise SqlError("42939", f'unacceptable schema name "{name}"', 'it cannot begin with "pg_" or contain a dot')
    return CreateTable(schema_entry_name(name), "if_not_exists" in fields, [], [], "CREATE SCHEMA", SCHEMA)


def _has_cascade_option(fields: Tree) -> bool:
    return fields.get("behavior") == "DROP_CASCADE"


# ---- tables and columns ----


def _parse_create_table(source: DefinitionSource, fields: Tree) -> CreateTable:
    _refuse_other_fields(fields, "a table", "relation tableElts options if_not_exists oncommit")
    check_storage_parameters(fields.get("options"), "use prefix and type")
    name, columns, constraints = relation_name(fields["relation"]), list[Column](), list[Constraint]()
    if fields["oncommit"] != "ONCOMMIT_NOOP":
        raise unsupported_error("a table with ON COMMIT")
    for element in fields.get("tableElts", ()):
        if "Constraint" in element:
            constraints.append(_parse_constraint(source, element["Constraint"], []))
        elif "ColumnDef" in element:
            added = _parse_column(source, element["ColumnDef"])
            columns.append(added.column)
            constraints += added.constraints
        else:
            raise unsupported_error("a table with LIKE")
    return CreateTable(name, "if_not_exists" in fields, columns, constraints)


def _is_reserved_type(name: str) -> bool:
    return (small := name.lower()) in SERIALS or is_built_in_type(small) or owned_column_type(small, []) is not None


def _parse_type(fields: Tree) -> dict[str, Any]:
    """The fields of Column that a TypeName determines."""
    _refuse_other_fields(fields, "a column", "names typmods typemod arrayBounds")
    found = _parse_element_type(fields)
    if "arrayBounds" not in fields:
        return found
    if fields["arrayBounds"][1:]:
        raise unsupported_error("an array of several dimensions")
    if found.keys() & {"enum", "generated"} or found["type"] in NO_ELEMENTS:
        raise unsupported_error(f'an array of type "{_name_parts(fields["names"])[-1]}"')
    return found | {"type": found["type"] + "[]"}


def _parse_precision(name: str, sizes: list[int]) -> int | None:
    if name == "interval" and sizes and sizes[0] != ALL_INTERVAL_FIELDS:
        raise unsupported_error("an interval that is limited to some fields")
    if len(sizes) > 1 + (name == "interval") or (sizes and sizes[-1] > 6):
        raise SqlError("22023", f"the precision of {name} must be one number from 0 to 6")
    return sizes[-1] if sizes else None


def _parse_element_type(fields: Tree) -> dict[str, Any]:
    parts = _name_parts(fields["names"])
    name = parts[-1] if parts[0] == "pg_catalog" else _unqualified_name(parts)
    numbers = [one.get("A_Const", {}).get("ival") for one in fields.get("typmods", ())]
    sizes = [-1 if one is None else one.get("ival", 0) for one in numbers]
    if any(size < 0 for size in sizes):
        raise SqlError("42601", f'the sizes of type "{name}" must be whole numbers')
    if not sizes and not _is_reserved_type(name):
        return {
            "type": "VARCHAR",
            "chars_max": 0,
            "precision": None,
            "is_varchar": False,
            "enum": name,
            "wide_size": None,
        }
    name, precision = name.lower(), None
    if name in ("timestamp", "timestamptz", "time", "interval"):
        precision, sizes = _parse_precision(name, sizes), []
    wide_size = (sizes[0], (*sizes, 0)[1]) if name == "numeric" and sizes and DIGITS_MAX < sizes[0] <= 1_000 else None
    if wide_size and wide_size[0] - wide_size[1] < DIGITS_MAX - NUMERIC_SCALE:
        raise unsupported_error(f"numeric({wide_size[0]}, {wide_size[1]})", f"use a precision of at most {DIGITS_MAX}")
    if wide_size:
        sizes = [DIGITS_MAX, min(wide_size[1], NUMERIC_SCALE)]
    kind, chars_max = owned_column_type(name, sizes) or plain_type(SERIALS.get(name, name), sizes)
    return {
        "type": kind,
        "chars_max": chars_max,
        "precision": precision,
        "wide_size": wide_size,
        "is_varchar": name == "varchar" and not sizes,
        **({"not_null": True, "generated": SERIAL} if name in SERIALS else {}),
    }


def _check_collation(name: Any) -> None:
    """Text is always sorted by its bytes."""
    if name and (last := _name_parts(name)[-1]) not in ("C", "POSIX", "ucs_basic", "default"):
        raise unsupported_error(f'COLLATE "{last}"', 'text has the order of COLLATE "C"')


def _check_column_collation(definition: Tree, kind: dict[str, Any]) -> None:
    _check_collation(definition.get("collClause"))
    if "collClause" in definition and (kind["type"].removesuffix("[]") not in ("VARCHAR", CHAR) or "enum" in kind):
        raise SqlError("42804", "only text can have a collation")


def _parse_column(source: DefinitionSource, definition: Tree) -> AddColumn:
    _refuse_other_fields(definition, "a column", "colname typeName is_local constraints collClause")
    name, fields, constraints = definition["colname"], _parse_type(definition["typeName"]), list[Tree]()
    _check_column_collation(definition, fields)
    options = [one["Constraint"] for one in definition.get("constraints", ())]
    starts = [one["location"] for one in (*options, definition.get("collClause")) if one]
    for option in options:
        following = min((start for start in starts if start > option["location"]), default=None)
        if option["contype"] in TIMINGS and constraints:
            constraints[-1] = constraints[-1] | TIMINGS[option["contype"]]
        elif (more := _parse_column_option(source, option, following)) is None:
            constraints.append(option)
        else:
            has_two_defaults = all(one.keys() & {"default", "generated", "expression"} for one in (more, fields))
            if has_two_defaults or any(fields.get(key, value) != value for key, value in more.items()):
                raise SqlError("42601", f'column "{name}" has conflicting declarations')
            fields |= more
    if "generated" in fields and fields["type"] not in INTEGERS:
        raise SqlError("22023", "an identity column must be smallint, integer or bigint")
    column = structs.replace(Column(name, "", name), **fields)
    return AddColumn(column, [_parse_constraint(source, one, [name]) for one in constraints])


def _parse_column_option(source: DefinitionSource, option: Tree, until: int | None) -> dict[str, Any] | None:
    """The fields of Column that it sets, or None for a constraint. until: the location of the next option."""
    match option["contype"]:
        case "CONSTR_NOTNULL" | "CONSTR_NULL" as kind:
            return {"not_null": kind == "CONSTR_NOTNULL"}
        case "CONSTR_DEFAULT":
            return {"default": source.expression(option["raw_expr"], source.nesting_depth(option), until)}
        case "CONSTR_IDENTITY":
            found = _parse_identity(option)
            options = SequenceOptions(**found.options) if found.options else None
            return {"generated": found.generated, "not_null": True, "sequence": options}
        case "CONSTR_GENERATED":
            if not is_immutable(text := source.expression(option["raw_expr"], source.nesting_depth(option) + 1)):
                raise SqlError("42P17", "generation expression is not immutable")
            if returns_set(text):
                raise SqlError("0A000", "set-returning functions are not allowed in column generation expressions")
            return {"expression": text}
    return None


# ---- constraints and indexes ----


def _parse_constraint(source: DefinitionSource, fields: Tree, columns: list[str]) -> Constraint:
    """Parses a constraint. `columns` names the column for a column constraint, and is empty for a table constraint."""
    name, common = fields.get("conname", ""), "contype conname is_enforced initially_valid skip_validation"
    is_valid = "skip_validation" not in fields
    match kind := fields["contype"].removeprefix("CONSTR_"):
        case "CHECK" | "FOREIGN" if "is_enforced" not in fields:
            raise unsupported_error("a constraint that is NOT ENFORCED")
        case "NOTNULL" if not is_valid:  # a column cannot be NOT NULL for only its new rows
            column = quote_identifier(_name_parts(fields["keys"])[0])
            return Constraint(CHECK, name, expression=f"{column} IS NOT NULL", is_valid=False)
        case "CHECK":
            _refuse_other_fields(fields, "a check constraint", f"{common} raw_expr")
            expression = source.expression(fields["raw_expr"], source.nesting_depth(fields) + 1)
            return Constraint(CHECK, name, expression=expression, is_valid=is_valid)
        case "PRIMARY" | "UNIQUE":
            _refuse_other_fields(fields, "a unique constraint", f"{common} keys options indexname")
            check_storage_parameters(fields.get("options"))
            return Constraint(
                PRIMARY if kind == "PRIMARY" else UNIQUE,
                name,
                columns or _name_parts(fields.get("keys")),
                True,
                index=fields.get("indexname", ""),
            )
        case "FOREIGN":
            own = "pktable pk_attrs fk_attrs fk_matchtype fk_upd_action fk_del_action deferrable initdeferred"
            _refuse_other_fields(fields, "a foreign key", f"{common} {own}")
            found = Constraint(
                REFERENCE,
                name,
                columns or _name_parts(fields["fk_attrs"]),
                options=_parse_key_options(fields),
                is_valid=is_valid,
            )
            return replace(
                found, parent=relation_name(fields["pktable"]), parent_columns=_name_parts(fields.get("pk_attrs"))
            )
    raise unsupported_error(f"the constraint {kind}")


def _parse_key_options(fields: Tree) -> dict[str, Any]:
    if fields["fk_matchtype"] != "s":
        raise unsupported_error("a foreign key with MATCH FULL or MATCH PARTIAL")
    found: dict[str, Any] = {"is_deferrable": "deferrable" in fields, "is_deferred": "initdeferred" in fields}
    for event, action in (("delete", fields["fk_del_action"]), ("update", fields["fk_upd_action"])):
        found |= {f"restricts_{event}": action == "r", f"on_{event}": ACTIONS.get(action, "")}
    return found


def _parse_index(source: DefinitionSource, fields: Tree) -> Constraint:
    found = Constraint(INDEX, fields.get("idxname", ""), [], "unique" in fields, unless_there="if_not_exists" in fields)
    parts = [one["IndexElem"] for one in fields["indexParams"]]
    directions = [sort_direction(one["ordering"], one["nulls_ordering"]) for one in parts]
    found = replace(
        found, buckets=_parse_buckets(fields), directions=directions * any(one.clause for one in directions)
    )
    if any(classes := ["".join(_name_parts(one.get("opclass"))[-1:]) for one in parts]):
        found = replace(found, operator_classes=classes)
    if found.is_unique:
        condition = source.expression(fields["whereClause"]) if "whereClause" in fields else ""
        lowered = [at for at, one in enumerate(parts) if "expr" in one]
        return replace(found, columns=_index_columns(fields), lowered=lowered, expression=condition)
    with suppress(SqlError):
        if fields.keys().isdisjoint(("whereClause", "indexIncludingParams")) and all("name" in one for one in parts):
            found = replace(found, columns=_index_columns(fields))
    return replace(found, recorded=_parse_recorded_index(source, fields))


def sort_direction(ordering: str, nulls: str, null_is_largest: bool = True) -> Direction:
    descends = ordering == "SORTBY_DESC"
    return Direction(descends, descends and null_is_largest if nulls.endswith("DEFAULT") else nulls.endswith("FIRST"))


def _parse_buckets(fields: Tree) -> int:
    """Reads the storage options of an index."""
    count = str(BUCKETS)
    for option in postgres.find_nodes(fields.get("options"), "DefElem"):
        if option["defname"] == "buckets":
            value = option.get("arg", {})
            count = "".join(_name_parts(value)) or str(value.get("Integer", {}).get("ival"))
        elif not STORAGE_PARAMETER.fullmatch(option["defname"]):
            raise SqlError("22023", f'unrecognized parameter "{option["defname"]}"')
    if count not in map(str, range(1, BUCKETS_MAX + 1)):
        raise SqlError("22023", f"buckets must be a number from 1 to {BUCKETS_MAX}")
    return int(count)


def _index_columns(fields: Tree) -> list[str]:
    """Raises SqlError unless the index compares columns, or their lower(), by their ordinary equality."""
    _refuse_other_fields(fields, "a unique index", INDEX_FIELDS)
    if fields["accessMethod"] not in ("btree", "hash"):
        raise unsupported_error(f"a unique index USING {fields['accessMethod']}")
    parts = [one["IndexElem"] for one in fields["indexParams"]]
    for part in parts:
        _refuse_other_fields(part, "a unique index", "name expr collation opclass ordering nulls_ordering")
        _check_collation(part.get("collation"))
        if "opclass" in part and (name := _name_parts(part["opclass"])[-1]) not in OPERATOR_CLASSES:
            raise unsupported_error(f"the operator class {name}")
    return [*map(postgres.indexed_column, parts)]


def _parse_recorded_index(source: DefinitionSource, fields: Tree) -> RecordedIndex:
    _refuse_other_fields(fields, "an index", INDEX_FIELDS)
    if (method := fields["accessMethod"]) not in INDEX_METHODS:
        raise SqlError("42704", f'access method "{method}" does not exist', "FT.CREATE can index the table's rows")
    if postgres.find_nodes(fields, "SubLink"):
        raise SqlError("0A000", "cannot use a subquery in an index")
    statement, parts, end = source.statement, list[tuple[str, str]](), 0
    signs = [(token.text, token.depth) for token in statement.tokens]
    for element in [*fields["indexParams"], *fields.get("indexIncludingParams", ())]:  # the tree has no locations
        first = 1 + (end if signs[end] == (",", 1) else signs.index(("(", 0), end))
        middle = 1 + (first if "name" in element["IndexElem"] else signs.index((")", 1), first))
        end = next(at for at in range(middle, len(signs)) if signs[at] in ((",", 1), (")", 0)))
        parts.append((statement.text_between_tokens(first, middle), statement.text_between_tokens(middle, end)))
    condition = source.expression(fields["whereClause"]) if "whereClause" in fields else ""
    width = len(fields["indexParams"])
    if any(is_volatile(text) for text in (condition, *(text for text, _ in parts)) if "(" in text):
        raise SqlError("42P17", "functions in an index must be marked IMMUTABLE")
    return RecordedIndex("", method, parts[:width], [text for text, _ in parts[width:]], condition)


# ---- ALTER TABLE ----


def _parse_alter_action(source: DefinitionSource, fields: Tree) -> Action:
    name, definition, is_optional = fields.get("name", ""), fields.get("def", {}), "missing_ok" in fields
    match kind := fields["subtype"].removeprefix("AT_"):
        case "AddColumn":
            return replace(_parse_column(source, definition["ColumnDef"]), unless_there=is_optional)
        case "AddConstraint":
            return _parse_constraint(source, definition["Constraint"], [])
        case "DropColumn" | "DropConstraint":
            return DropAction(kind.removeprefix("Drop").upper(), name, is_optional, _has_cascade_option(fields))
        case "SetNotNull" | "DropNotNull":
            return ChangeColumn(name, {"not_null": kind == "SetNotNull"})
        case "ColumnDefault":
            return ChangeColumn(name, {"default": source.expression(definition) if definition else ""})
        case "AlterColumnType":
            return _parse_type_change(source, name, definition["ColumnDef"])
        case "ChangeOwner":
            return ChangeOwner()
        case "ValidateConstraint":
            return ValidateConstraint(name)
        case "ClusterOn" | "ReplicaIdentity":
            return TuneStorage(index=name or definition["ReplicaIdentityStmt"].get("name", ""))
        case _ if kind in STORAGE_CHANGES:
            check_storage_parameters(definition)
            return TuneStorage(column=name if kind in COLUMN_CHANGES else "")
        case "AddIdentity":
            return replace(_parse_identity(definition["Constraint"]), column=name, identity="ADD")
        case "SetIdentity":
            return replace(_parse_sequence_options(definition), column=name, identity="SET")
        case "DropIdentity":
            return ChangeSequence({}, column=name, identity="DROP" + " IF EXISTS" * is_optional)
    raise unsupported_error("ALTER TABLE …" + "".join(" " * letter.isupper() + letter.upper() for letter in kind))


def _parse_type_change(source: DefinitionSource, name: str, definition: Tree) -> ChangeType:
    _refuse_other_fields(definition, "a column", "typeName raw_default collClause")
    kind, using = _parse_type(definition["typeName"]), definition.get("raw_default", {})
    _check_column_collation(definition, kind)
    if "generated" in kind:
        raise SqlError("42704", "serial is no type", "use ADD GENERATED BY DEFAULT AS IDENTITY")
    if not using or _name_parts(using.get("ColumnRef")) == [name]:
        return ChangeType(name, kind)
    cast = using.get("TypeCast", {})
    is_cast = _name_parts(cast.get("arg", {}).get("ColumnRef")) == [name] and _parse_type(cast["typeName"]) == kind
    return ChangeType(name, kind, source.expression(using), is_cast)


def _check_conversions(actions: list[Action]) -> None:
    """PostgreSQL computes all new values from the old row, but the node converts one column after the other."""
    converted = set[str]()
    for change in (one for one in actions if isinstance(one, ChangeType)):
        if stale := converted & (referenced_columns(change.using) if change.using else {change.name.lower()}):
            what = f'reading column "{min(stale)}" after the same statement has changed its type'
            raise unsupported_error(what, "change that column last")
        converted.add(change.name.lower())


# ---- sequences and enums ----


def _parse_bigint(node: Tree) -> int:
    text = str(node["Integer"].get("ival", 0)) if "Integer" in node else node["Float"]["fval"]
    if not text.removeprefix("-").isdecimal() or len(text) > 20 or not -(1 << 63) <= int(text) < 1 << 63:
        raise SqlError("22003", f'"{text[:64]}" is not a value of type bigint')
    return int(text)


def _parse_sequence_options(options: Any) -> ChangeSequence:
    """Parses a sequence's options. CACHE is ignored, since it only permits gaps."""
    found, given = ChangeSequence({}), postgres.find_nodes(options, "DefElem")
    if len({one["defname"] for one in given}) < len(given):
        raise SqlError("42601", "conflicting or redundant options")
    for name, value in ((one["defname"], one.get("arg", {})) for one in given):
        match name:
            case "start" | "increment" | "minvalue" | "maxvalue":
                found.options[name] = _parse_bigint(value) if value else None
            case "sequence_name":
                found.options["name"] = _unqualified_name(_name_parts(value))
            case "as":
                if found.options.setdefault("type", _parse_type(value["TypeName"])["type"]) not in INTEGERS:
                    raise SqlError("22023", "sequence type must be smallint, integer, or bigint")
            case "restart":
                found = replace(found, restart=_parse_bigint(value) if value else "start")
            case "owned_by":
                found = replace(
                    found, owner=("", "") if _name_parts(value) == ["none"] else _qualified_column(_name_parts(value))
                )
            case "generated":
                found = replace(found, generated=ALWAYS if chr(_parse_bigint(value)) == "a" else BY_DEFAULT)
            case _ if name not in ("cache", *SEQUENCE_OPTIONS) and (name != "cycle" or value["Boolean"].get("boolval")):
                raise unsupported_error(f"a sequence with {name.upper()}")
    return found


def _new_sequence(fields: Tree) -> ChangeSequence:
    found = _parse_sequence_options(fields.get("options"))
    if found.restart is not None or any(found.owner or ()):
        raise unsupported_error("a new sequence with RESTART or OWNED BY", "use ALTER SEQUENCE afterwards")
    return found


def _parse_identity(fields: Tree) -> ChangeSequence:
    return replace(_new_sequence(fields), generated=ALWAYS if fields["generated_when"] == "a" else BY_DEFAULT)


def _parse_create_sequence(fields: Tree) -> CreateTable:
    column = Column("last_value", "BIGINT", "", sequence=SequenceOptions(**_new_sequence(fields).options))
    name = relation_name(fields["sequence"])
    return CreateTable(name, "if_not_exists" in fields, [column], [], "CREATE SEQUENCE", SEQUENCE)


def _new_type_name(name: str) -> str:
    if _is_reserved_type(name):
        raise unsupported_error(f'an enum with the name of the built-in type "{name}"')
    return name


def _parse_create_enum(fields: Tree) -> CreateTable:
    if not (labels := tuple(_name_parts(fields.get("vals")))):
        raise unsupported_error("an enum without labels")
    name = _new_type_name(_unqualified_name(_name_parts(fields["typeName"])))
    return CreateTable(name, False, [Column("label", "VARCHAR", "", labels=labels)], [], "CREATE TYPE", ENUM)


def _parse_enum_label_change(statement: postgres.Statement) -> ChangeLabels:
    """The tree leaves out an empty label, so the keyword before the last one tells the form."""
    fields, word = statement.fields, statement.keyword_at(len(statement.tokens) - 2)
    how = "RENAME" if word == "TO" else word if word in ("BEFORE", "AFTER") else "LAST"
    other = fields.get("oldVal" if how == "RENAME" else "newValNeighbor", "")
    return ChangeLabels(fields.get("newVal", ""), how, other, "skipIfNewValExists" in fields)
