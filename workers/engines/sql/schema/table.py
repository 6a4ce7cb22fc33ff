"""The declaration of a table, as all workers of the cluster share it. Pure.

A table either presents the keys under a prefix that its user chose, or is owned by SQL, which alone writes its keys.
Invariant: the layout of a table with a given number never changes. Any change of an owned table raises its version.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable
from functools import cached_property

from msgspec import Struct, structs

from nodedb_node._native import lib
from nodedb_node.membership import levels

Command = tuple[bytes, ...]

ROW_TYPES = {"hash": 3, "json": 9}  # type numbers from csrc/store/store.h
SERIES = "series"
SEQUENCE, ENUM = "sequence", "type"  # kinds without rows, whose one column holds the options or the labels
VIEW = "view"  # a kind without rows
MATERIALIZED = "materialized view"  # the name for an owned table with a query
DATABASE, SCHEMA = "database", "schema"  # kinds without rows or columns: namespaces.py
CASCADE, SET_NULL, SET_DEFAULT = "CASCADE", "SET NULL", "SET DEFAULT"  # the actions of a foreign key
SAMPLE = ("ts", "value")  # the columns after `key` in a series table
KEY = "key"  # the first column of each table that SQL does not own
ROW_KEY = "the row's key".ljust(64, "_")  # the hidden first column of an owned table; too long for a user's column
ROWS_PREFIX, ENTRIES_PREFIX = "sql:table:{}:", "sql:index:{}:"  # the prefixes of an owned table's keys, by catalog name
UNDO_LOGS = "{undo}"  # stands for a table's name in the keys of txn/undo_log.py, so that they are protected too
PRESENCE = "(row)"  # the field that keeps a row of an owned table in existence while all its values are NULL
ALWAYS, BY_DEFAULT, SERIAL = "always", "by default", "serial"  # the kinds of generated columns
PRIMARY, UNIQUE, INDEX, REFERENCE = "primary key", "unique", "index", "foreign key"  # what an index was made for
BUCKETS, BUCKETS_MAX = 4, 16  # the sorted sets of an ordered index
NAME_BYTES_MAX = 63  # as in PostgreSQL
FIELDS_MAX = 255  # the most fields that the feed can follow for one table
OWN_KEYS = "\0once\0"  # the prefix of internal keys (csrc/base/database.h)
INTEGERS = ("SMALLINT", "INTEGER", "BIGINT")
DIGITS_MAX = 38  # the largest precision of a numeric
NUMERIC_SCALE = 15  # the scale of a plain numeric; duckdb has no variable scale
PLAIN_NUMERIC = f"DECIMAL({DIGITS_MAX},{NUMERIC_SCALE})"
# The rules that give an expression its meaning. A default, a check or a generated column keeps those of its definition.
CURRENT_RULES = levels.SQL_RULES
FORMER_RULES = 0  # of an expression that has recorded none: rewrite/former_rules.py
UNITS = {"s": 6, "ms": 3, "us": 0, "ns": -3}  # the units of Unix times, as powers of ten of a microsecond
NEEDED_COMMANDS = {
    "hash": {"INSERT": ["hset"], "UPDATE": ["hset", "hdel"], "DELETE": ["del"]},
    "json": {"INSERT": ["json.set"], "UPDATE": ["json.merge"], "DELETE": ["del"]},
}


class SequenceOptions(Struct, frozen=True, omit_defaults=True):
    """The declared options of a sequence. schema/sequences.py supplies the defaults."""

    name: str = ""
    type: str = ""
    start: int | None = None
    increment: int = 1
    minvalue: int | None = None
    maxvalue: int | None = None
    first_key: str = ""  # the counter's key before a rename or OWNED BY moved it


class Column(Struct, frozen=True, array_like=True):
    """One column."""

    name: str
    type: str  # duckdb's name
    path: str  # a hash's field, a JSONPath, or a series' label
    unit: str = ""  # the unit of the Unix times in a timestamp column
    typed_path: str = ""  # the path with the capitals of an unquoted column name; it is tried before `path`
    chars_max: int = 0  # the maximum length of a text that SQL writes; 0: no limit
    is_json: bool = False  # a text that SQL writes must be JSON
    not_null: bool = False
    default: str = ""  # an expression
    generated: str = ""  # ALWAYS, BY_DEFAULT or SERIAL: a sequence gives the default
    enum: str = ""  # the name of its type, if that is an enum; `type` is then VARCHAR
    labels: tuple[str, ...] = ()  # a copy of the enum's labels, in order
    sequence: SequenceOptions | None = None  # None gives a generated column the default options
    comment: str = ""
    is_varchar: bool = False  # declared as varchar without a length, which only the catalog shows
    precision: int | None = None  # the declared digits of fractional seconds
    expression: str = ""  # of GENERATED ALWAYS AS (…) STORED
    rules: int = FORMER_RULES  # of `default` or `expression`
    wide_size: tuple[int, int] | None = (
        None  # the declared precision and scale of a numeric, if `type` has fewer digits
    )

    @property
    def is_array(self) -> bool:
        """The other fields then describe the elements."""
        return self.type.endswith("[]")

    @property
    def element(self) -> Column:
        return structs.replace(self, type=self.type.removesuffix("[]"))

    @property
    def has_sequence(self) -> bool:
        return bool(self.generated) or self.sequence is not None


class Direction(Struct, frozen=True, array_like=True):
    """How an index or a query sorts one column."""

    descends: bool = False
    nulls_first: bool = False

    @property
    def clause(self) -> str:
        nulls = " NULLS FIRST" if self.nulls_first else " NULLS LAST"
        return " DESC" * self.descends + nulls * (self.nulls_first != self.descends)


class Index(Struct, frozen=True, omit_defaults=True):
    """An index of an owned table. Each PRIMARY KEY, UNIQUE and FOREIGN KEY constraint has one of the same name."""

    name: str
    number: int  # part of the entries' keys; 0 for a primary key that names the rows
    columns: list[str]
    purpose: str = INDEX
    is_unique: bool = False
    is_ready: bool = True  # false while older rows are still being indexed
    buckets: int = 0  # the sorted sets of its ordered entries; 0 for an index of an earlier release
    directions: list[Direction] = []  # empty: all columns ascend
    is_upgrading: bool = False  # REINDEX is giving the older rows their ordered entries
    condition: str = ""  # the WHERE of a unique index
    lowered: list[int] = []  # the positions among `columns` of those that a unique index compares by lower()
    operator_classes: list[str] = []  # for the catalog, by column; empty if none is named

    @property
    def is_computed(self) -> bool:
        """Such an index only enforces uniqueness: neither a query nor a foreign key uses it."""
        return bool(self.condition or self.lowered)

    @property
    def lacks_order(self) -> bool:
        return self.is_ready and not (self.is_ordered or self.is_computed)

    @property
    def is_ordered(self) -> bool:
        """Whether queries may read its ordered entries."""
        return self.is_ready and self.buckets > 0 and not self.is_upgrading

    @property
    def has_value_sets(self) -> bool:
        """Whether it has a set of rows for each value. Constraints mark and lock those."""
        is_constraint = self.is_unique or self.purpose != INDEX
        return self.number > 0 and (is_constraint or not self.buckets or self.is_upgrading)

    @property
    def column_directions(self) -> list[Direction]:
        return self.directions or [Direction()] * len(self.columns)


class RecordedIndex(Struct, frozen=True, omit_defaults=True):
    """An index that changes no result, and that no query could use. It has no entries: only the catalog shows it."""

    name: str
    method: str
    parts: list[tuple[str, str]]  # each column or expression, with its options, such as DESC
    included: list[str] = []  # the columns of INCLUDE, as expressions
    condition: str = ""

    @property
    def expressions(self) -> list[str]:
        return [*(text for text, _ in self.parts), *self.included, *filter(None, [self.condition])]

    def with_expressions(self, change: Callable[[str], str]) -> RecordedIndex:
        parts, condition = [(change(text), options) for text, options in self.parts], self.condition
        return RecordedIndex(
            self.name, self.method, parts, [*map(change, self.included)], condition and change(condition)
        )


class Check(Struct, frozen=True, omit_defaults=True):
    """A CHECK constraint."""

    name: str
    expression: str
    is_valid: bool = True  # false: writes obey it, but the older rows have not been checked
    rules: int = FORMER_RULES


class ForeignKey(Struct, frozen=True, omit_defaults=True):
    """A FOREIGN KEY constraint. Both its tables have a copy, so a write needs only the definition of one."""

    name: str
    child: str  # the referencing table
    columns: list[str]  # in the order of the parent's index
    child_index: int
    parent: str
    parent_columns: list[str]
    parent_index: int
    restricts_delete: bool = False  # RESTRICT instead of NO ACTION
    restricts_update: bool = False
    is_deferrable: bool = False
    is_deferred: bool = False  # INITIALLY DEFERRED
    on_delete: str = ""  # CASCADE, SET_NULL or SET_DEFAULT
    on_update: str = ""
    is_valid: bool = True  # as in Check
    child_has_schema: bool = False  # other than public


class Table(Struct, frozen=True, omit_defaults=True, dict=True):
    """One table."""

    name: str
    number: int
    kind: str  # hash, json, SERIES, SEQUENCE, ENUM, VIEW, DATABASE or SCHEMA
    prefix: str
    columns: list[Column]
    zoned: bool = False  # never stored: a session outside UTC sees a sample's time as timestamptz
    # The other fields are those of owned tables. msgspec copies the empty defaults.
    version: int = 0  # counts an owned table's definitions from 1
    origin: int = 0  # the table's first number, which survives column changes
    indexes: list[Index] = []
    checks: list[Check] = []
    foreign_keys: list[ForeignKey] = []  # references from this table
    referrers: list[ForeignKey] = []  # references to this table
    last_index: int = 0  # numbers of indexes are never used again
    retired: list[str] = []  # fields that rows may still have, although no column reads them
    filling: dict[str, str] = {}  # fields that new rows get while the older rows are given them
    is_dropped: bool = False  # its keys are being deleted, and statements no longer see it
    comment: str = ""
    shows_key: bool = False  # never stored: queries also see the column ROW_KEY
    recorded_indexes: list[RecordedIndex] = []
    database: str = ""  # empty for the main one
    schema: str = ""  # empty for public; otherwise `name` begins with it
    # These are the fields of views, also of materialized ones.
    query: str = ""  # with resolved schemas
    uses: list[str] = []  # the names of the definitions in the query
    owner: str = ""  # the user whose rights a view's query has; empty for those of its reader
    is_populated: bool = True

    @cached_property
    def catalog_name(self) -> str:
        """The name that is unique among all databases, and part of an owned table's keys."""
        return catalog_name(self.database, self.name)

    @property
    def name_without_schema(self) -> str:
        return self.name[len(self.schema) + 1 :] if self.schema else self.name

    @property
    def index_names(self) -> list[str]:
        """Those of the indexes that count as relations, which the index of a foreign key does not."""
        built = [index.name for index in self.indexes if index.purpose != REFERENCE]
        return built + [index.name for index in self.recorded_indexes]

    @property
    def namespace_prefix(self) -> str:
        """The catalog name of the schema or the database that it belongs to."""
        return catalog_name(self.database, self.schema and f"{self.schema}.")

    @property
    def is_namespace(self) -> bool:
        return self.kind in (DATABASE, SCHEMA)

    @property
    def is_owned(self) -> bool:
        return self.version > 0

    @property
    def is_table(self) -> bool:
        return self.kind not in (SEQUENCE, ENUM, VIEW, DATABASE, SCHEMA)

    @property
    def object_kind_name(self) -> str:
        """The object's kind in SQL, such as table, sequence or type."""
        return self.kind if not self.is_table else MATERIALIZED if self.query else "table"

    @property
    def unvalidated_constraints(self) -> list[str]:
        """The names of those that are NOT VALID."""
        checks = [check.name for check in self.checks if not check.is_valid]
        return checks + [key.name for key in self.foreign_keys if not key.is_valid]

    @property
    def parts_with_former_rules(self) -> list[str]:
        """The names of the columns and checks whose expressions have recorded no rules."""
        parts: list[Column | Check] = [column for column in self.columns if column.default or column.expression]
        return [part.name for part in (*parts, *self.checks) if part.rules == FORMER_RULES]

    @property
    def with_key_column(self) -> Table:
        """The table with its rows' keys as the first column."""
        return structs.replace(self, shows_key=True) if self.is_owned else self

    @property
    def key_column(self) -> str:
        return ROW_KEY if self.is_owned else KEY

    @property
    def index_entries_prefix(self) -> str:
        """The key prefix of an owned table's index entries and sequences."""
        return ENTRIES_PREFIX.format(self.catalog_name)

    @property
    def layout(self) -> tuple[object, ...]:
        """The parts of the definition whose change requires reloading the rows."""
        types = [(column.name, column.path, column.type, column.chars_max) for column in self.columns]
        return self.prefix, types, any(not index.number for index in self.indexes)

    def column_positions(self, names: Iterable[str]) -> list[int]:
        """Returns the positions of the named columns."""
        return [self.column_names.index(name.lower()) for name in names]

    @cached_property
    def column_names(self) -> list[str]:
        """The names of `columns`, in lower case."""
        return [column.name.lower() for column in self.columns]

    @cached_property
    def spelled_names(self) -> frozenset[str]:
        """The names of all columns, with their capitals."""
        return frozenset(name for name, _ in self.column_names_and_types)

    @cached_property
    def encoded_paths(self) -> list[bytes]:
        return [path.encode() for path in self.field_paths]

    @property
    def field_paths(self) -> list[str]:
        """What is read of each key: the path of each column, then the typed paths."""
        others = [PRESENCE] if self.is_owned else [one.typed_path for one in self.columns if one.typed_path]
        return [column.path for column in self.columns] + others

    @property
    def is_kept_in_memory(self) -> bool:
        """Whether SQL processes keep the rows in memory. Samples of time series are read on demand."""
        return self.kind in ROW_TYPES

    @property
    def column_names_and_types(self) -> list[tuple[str, str]]:
        """All columns, with duckdb's types."""
        time = "TIMESTAMP WITH TIME ZONE" if self.zoned else "TIMESTAMP"
        samples = [] if self.kind != SERIES else [(SAMPLE[0], time), (SAMPLE[1], "DOUBLE")]
        key = [(self.key_column, "VARCHAR")] if self.shows_key or not self.is_owned else []
        return [*key, *samples, *((one.name, "VARCHAR" if one.type == "INET" else one.type) for one in self.columns)]

    def may_contain_key(self, key: str) -> bool:
        """Whether the key can be that of a row."""
        return key.startswith(self.prefix) and not key.startswith(OWN_KEYS)

    def required_acl_commands(self, verbs: Iterable[str]) -> list[str]:
        """The commands that a user must be allowed to run for a statement."""
        needed = NEEDED_COMMANDS.get(self.kind if self.is_table else "hash")
        return [command for verb in verbs for command in needed[verb]] if needed else []

    def feed(self) -> bytes:
        """The rows and fields that the worker follows: nd_engine_feed_open (csrc/groups/engines/feed.h)."""
        texts = [*self.field_paths, self.prefix]
        parts = [len(name).to_bytes(2, "little") + name for name in map(str.encode, texts)]
        kind = ROW_TYPES[self.kind] | (lib.ND_FEED_PRINTED if self.kind == "json" else 0)
        return struct.pack("<BBH", kind, len(self.field_paths), 1) + b"".join(parts)


def catalog_name(database: str, name: str) -> str:
    return f"{database}/{name}" if database else name


def rules_at_level(apply_level: int) -> int:
    """The newest rules that all nodes of a cluster know."""
    return CURRENT_RULES if apply_level >= CURRENT_RULES else FORMER_RULES


def enum_labels_by_name(tables: Iterable[Table]) -> dict[str, tuple[str, ...]]:
    """The labels of the enums among these definitions, by their names in lower case."""
    return {one.name.lower(): one.columns[0].labels for one in tables if one.kind == ENUM}
