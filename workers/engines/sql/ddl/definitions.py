"""Computes the definitions that owned tables, sequences and enums have after a statement. Pure.

Invariant: the definitions stay consistent. Every index and check names existing columns, and each foreign key is in
both its tables, with an index on either side. A column of an enum has its current labels.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple

from msgspec import structs

from nodedb_node.membership import levels
from workers.engines.sql.ddl.computed import check_computed_parts, check_unused_by_expressions, generated_from
from workers.engines.sql.ddl.constant_times import with_offsets
from workers.engines.sql.ddl.table_parts import (
    UNINDEXED_TYPES,
    check_column_name_unused,
    check_columns_exist,
    check_expression_length,
    check_indexable,
    check_tuned_parts,
    find_column,
    find_index,
    find_recorded_index,
    require_column,
    type_family,
    used_columns,
)
from workers.engines.sql.ddl.type_changes import changed_enum_labels, check_enum_labels, conversion_expression
from workers.engines.sql.ddl.view_queries import check_replacement, dependent_views, refuse_change, refuse_label_change
from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.ddl import COLUMNS_MAX
from workers.engines.sql.parse.owned_ddl import (
    CHECK,
    NO_OWNERS,
    Action,
    AddColumn,
    Alter,
    ChangeColumn,
    ChangeLabels,
    ChangeOwner,
    ChangeQuery,
    ChangeSequence,
    ChangeType,
    Comment,
    Constraint,
    CreateTable,
    DropAction,
    NamedObjectsStatement,
    Rename,
    TuneStorage,
    ValidateConstraint,
    unsupported_error,
)
from workers.engines.sql.parse.scanner import quote_identifier, quote_literal
from workers.engines.sql.parse.stored_expressions import (
    index_part_name,
    nextval_sequence_name,
    referenced_columns,
    referenced_types_and_sequences,
    string_constant_value,
    with_column_renamed,
    with_object_renamed,
    without_table_names,
)
from workers.engines.sql.schema.names import definition_exists_error, name_taken_error, spelling_hint
from workers.engines.sql.schema.namespaces import name_beside, name_in_schema
from workers.engines.sql.schema.sequences import ColumnSequence, column_sequences, find_sequence
from workers.engines.sql.schema.table import (
    ENUM,
    INDEX,
    INTEGERS,
    NAME_BYTES_MAX,
    PRESENCE,
    PRIMARY,
    REFERENCE,
    ROWS_PREFIX,
    SERIAL,
    UNIQUE,
    Check,
    Column,
    ForeignKey,
    Index,
    RecordedIndex,
    SequenceOptions,
    Table,
    catalog_name,
    rules_at_level,
)

PARTS_MAX = 128  # the most indexes, and the most checks, of one table
ONLY_RECORDED = "the index is recorded, but no query uses it: only indexes on whole columns of all rows are built"
SUFFIXES = {PRIMARY: "pkey", UNIQUE: "key", INDEX: "idx", REFERENCE: "fkey", CHECK: "check"}


class SequenceCounterChange(NamedTuple):
    """A sequence that gets another key, other options or another position."""

    old: ColumnSequence
    table: str  # with `column`, the sequence's new owner
    column: str
    counter: int | None = None  # None continues from the current value


class DraftContext(NamedTuple):
    """What decides a new definition, besides its statement."""

    apply_level: int = levels.OWN
    zone: str = "UTC"  # of constant times
    database: str = ""

    def require_level(self, what: str) -> None:
        """Raises SqlError while a node of the last release may be in the cluster."""
        if self.apply_level < levels.SQL_OBJECTS:
            raise SqlError("0A000", f"{what} needs a finished upgrade", "run nodedb-node upgrade finish")


DEFAULT_CONTEXT = DraftContext()


class SchemaDraft:
    """A working copy of all definitions, which a statement changes. Methods raise SqlError."""

    def __init__(self, tables: Iterable[Table], context: DraftContext = DEFAULT_CONTEXT) -> None:
        """The tables are those of one database."""
        self._context, self._rules, self._zone = context, rules_at_level(context.apply_level), context.zone
        self._before = {table.name.lower(): table for table in tables}
        self._tables = dict(self._before)
        self._used_enums = set[str]()  # used enums count as changed, which locks their labels
        # What must be done to keys while no other session uses the tables (ddl/rebuild.py):
        self.conversions = dict[str, dict[str, str]]()  # the expressions for new values, by table and column
        self.moved = dict[str, str]()  # the old names of tables, by their new ones
        self.counters = list[SequenceCounterChange]()
        self.notice = ""  # tells the client what has no effect

    @property
    def changes(self) -> list[tuple[Table | None, Table]]:
        """The changed tables, before and after. Their versions are still the old ones."""
        pairs = ((self._before.get(name), one) for name, one in self._tables.items())
        forced = {*self._used_enums, *self.conversions, *(one.table for one in self.counters)}
        return [(before, one) for before, one in pairs if one != before or one.name in forced]

    @property
    def tables(self) -> list[Table]:
        """The tables that are not dropped."""
        return [table for _, table in sorted(self._tables.items()) if not table.is_dropped]

    def converted_keys(self) -> list[ForeignKey]:
        """The foreign keys that have a converted column on either side."""
        return [
            key
            for table in self.tables
            for key in table.foreign_keys
            if self.conversions.get(key.child, {}).keys() & key.columns
            or self.conversions.get(key.parent, {}).keys() & key.parent_columns
        ]

    def resolve_alter_actions(self, statement: Alter | NamedObjectsStatement) -> list[tuple[str, Action]]:
        """The statement's actions, each with the name of the definition that holds its object."""
        if isinstance(statement, Alter):
            return self._resolve_alter(statement)
        actions = list[tuple[str, Action]]()
        for name in statement.names:
            if found := self.locate_index(name):
                actions.append((found[0].name, DropAction("INDEX", found[1], statement.if_there, statement.cascades)))
            elif not statement.if_there:
                raise SqlError("42704", f'index "{name}" does not exist')
        return actions

    def _resolve_alter(self, statement: Alter) -> list[tuple[str, Action]]:
        """As in PostgreSQL, ALTER TABLE also renames indexes and sequences."""
        name, action, table = statement.table, statement.actions[0], self.find_definition(statement.table)
        noun = statement.tag.removeprefix("ALTER ").lower() if statement.tag.startswith("ALTER") else "table"
        new = action.new if isinstance(action, Rename) and not action.part else ""
        if new and noun in ("table", "index") and (index := self.locate_index(name)):
            return [(index[0].name, Rename(new, index[1]))]
        has_no_effect = statement.actions in ([ChangeOwner()], [TuneStorage()])
        if has_no_effect and noun == "index" and (index := self.locate_index(name)):
            return [(index[0].name, action)]
        may_be_sequence = noun == "sequence" or (noun == "table" and (new or has_no_effect))
        if may_be_sequence and (found := find_sequence(self.tables, name)) and found.name == name:
            if has_no_effect:
                return [(found.table.name, action)]
            if new and found.table.is_table:
                action = ChangeSequence({"name": new})
            if isinstance(action, ChangeSequence):
                return [(found.table.name, replace(action, column=found.column.name))]
            noun = "sequence"
        if table is None and statement.if_there:
            return []
        suits_view = has_no_effect or new or statement.tag == "COMMENT"
        if (
            table
            and table.query
            and noun == "table"
            and (suits_view or (table.is_table and statement.tag == "CREATE INDEX"))
        ):
            noun = table.object_kind_name
        self.require_definition(name, noun)
        if not new:
            return [(name, step) for one in statement.actions for step in self._without_using_index(name, one)]
        table = self.require_owned_table(name)
        new = name_beside(table, new)
        if new.lower() == name.lower() and new != name:  # the two names cannot exist together
            interim = name_beside(table, f"renaming {table.origin}")
            return [(name, Rename(interim)), (interim, Rename(new))]
        return [(name, Rename(new))]

    def _without_using_index(self, name: str, action: Action) -> list[Action]:
        """A constraint with USING INDEX replaces that index by its own."""
        if not (isinstance(action, Constraint) and action.index):
            return [action]
        table = self.require_owned_table(name)
        if action.index not in table.index_names:
            raise SqlError("42704", f'index "{action.index}" does not exist')
        index = find_index(table, action.index)
        if not (index and index.is_unique and index.purpose == INDEX) or index.is_computed or index.directions:
            raise SqlError("42809", f'"{action.index}" is not a plain unique index')
        constraint = replace(action, name=action.name or index.name, columns=index.columns, index="")
        return [DropAction("INDEX", index.name, False, False), constraint]

    def require_definition(self, name: str, noun: str) -> Table:
        """The definition, if it is a table, a sequence or a type as the statement says."""
        if noun == ENUM and not self.find_definition(name):
            raise SqlError("42704", f'type "{name}" does not exist')
        if (found := self.require_owned_table(name)).object_kind_name != noun:
            raise SqlError("42809", f'"{name}" is a {found.object_kind_name}, not a{"n" * (noun == "index")} {noun}')
        return found

    def find_definition(self, name: str) -> Table | None:
        table = self._tables.get(name.lower())
        return None if table is None or table.is_dropped or table.name != name else table

    def require_owned_table(self, name: str) -> Table:
        if (table := self.find_definition(name)) is None:
            hint = spelling_hint(name, (other.name for other in self.tables))
            raise SqlError("42P01", f'relation "{name}" does not exist', hint)
        if not table.is_owned:
            message = f'"{name}" is a table over a prefix, whose keys any command may write'
            raise SqlError("0A000", message, "this needs a table that was created without WITH (prefix = …)")
        return table

    def locate_index(self, name: str) -> tuple[Table, str] | None:
        """The table of an index, and the index's name without the schema."""
        pairs = ((table, index) for table in self._tables.values() for index in table.index_names)
        return next(
            (one for one in pairs if name_in_schema(one[0].schema, one[1]) == name and not one[0].is_dropped), None
        )

    def schema_of(self, name: str) -> str:
        """That of a new object, or nothing for public."""
        schema, dot, own = name.partition(".")
        return schema if own and self.find_definition(schema + dot) else ""

    def _update_table(self, table: Table, **fields: Any) -> Table:
        self._tables[table.name.lower()] = changed = structs.replace(table, **fields)
        return changed

    def _relation_like(self, name: str) -> str:
        """The name of the table or index that has this one in any case, or nothing."""
        for table in (table for table in self._tables.values() if not table.is_dropped):
            for taken in (table.name, *(name_in_schema(table.schema, index) for index in table.index_names)):
                if taken.lower() == name.lower():
                    return taken
        return ""

    # ---- tables ----

    def _check_name_unused(self, name: str, kind: str) -> None:
        sequence = find_sequence(self.tables, name) if kind == "sequence" else None
        if taken := sequence.name if sequence else self._relation_like(name):
            raise definition_exists_error(kind, name, taken)
        if not {*":{}"}.isdisjoint(name):
            raise SqlError("42602", "a table's name is part of its keys, and cannot contain a colon or braces")

    def _rows_prefix(self, name: str) -> str:
        return ROWS_PREFIX.format(catalog_name(self._context.database, name))

    def create(self, wanted: CreateTable) -> None:
        self._check_name_unused(wanted.name, wanted.kind)
        table = Table(wanted.name, 0, wanted.kind, self._rows_prefix(wanted.name), [], version=1)
        table = structs.replace(table, **wanted.query)
        if table.is_namespace or table.query:
            self._context.require_level(f"a {table.object_kind_name}")
        if not (wanted.columns or table.is_namespace):
            raise unsupported_error("a table without columns")
        self._update_table(table, database=self._context.database, schema=self.schema_of(wanted.name))
        for column in wanted.columns:
            self._add_column(self.require_owned_table(wanted.name), AddColumn(column, []))
        for column in wanted.columns:
            self._record_meaning(wanted.name, column.name)
        for one in sorted(wanted.constraints, key=lambda one: (one.purpose == REFERENCE, one.purpose != PRIMARY)):
            self._add_constraint(self.require_owned_table(wanted.name), replace(one, is_valid=True), is_new=True)
        check_computed_parts(self.require_owned_table(wanted.name))

    def drop(self, names: Sequence[str], cascades: bool) -> None:
        """Marks tables as dropped. Their definitions stay until their keys are deleted."""
        tables = [*map(self.require_owned_table, names)]
        for table in tables:
            for key in self.require_owned_table(table.name).foreign_keys:
                self._remove_foreign_key(key)
        for table in tables:
            self._remove_referencing_keys(
                self.require_owned_table(table.name).referrers, f"table {table.name}", cascades
            )
        for table in tables:
            self._update_table(self._tables[table.name.lower()], is_dropped=True)
        for table in tables:
            self._drop_dependent_views(table, "", cascades)
        for name in [
            *(one.name for one in tables if one.kind == ENUM),
            *(one.name for one in column_sequences(tables)),
        ]:
            self._remove_object_uses(name, cascades)

    def _drop_dependent_views(self, table: Table, column: str, cascades: bool) -> None:
        if (views := dependent_views(self.tables, table, column)) and not cascades:
            what = f"column {column}" if column else f"{table.object_kind_name} {table.name}"
            message = f"cannot drop {what} because {views[0].object_kind_name} {views[0].name} depends on it"
            raise SqlError("2BP01", message, "use CASCADE to drop the view too")
        if views:
            self.drop([view.name for view in views], cascades)

    def _change_query(self, view: Table, action: ChangeQuery) -> None:
        check_replacement(
            view, changed := structs.replace(view, **action.fields), {one.name.lower(): one for one in self.tables}
        )
        for position, column in enumerate(changed.columns):
            check_column_name_unused(view, column.name, changed.columns[:position])
        self._update_table(changed)

    def _rename_table(self, table: Table, name: str) -> None:
        """The new name gets a definition of its own, and the old one is dropped."""

        def in_keys(keys: list[ForeignKey]) -> list[ForeignKey]:
            sides = [{side: name for side in ("child", "parent") if getattr(key, side) == table.name} for key in keys]
            return [structs.replace(key, **changed) for key, changed in zip(keys, sides, strict=True)]

        self._check_name_unused(name, table.kind)
        refuse_change(self.tables, f"rename {table.name}", table)
        columns = [_with_sequence_name(table, column) for column in table.columns]
        renamed = _with_expressions(structs.replace(table, name=name, columns=columns), without_table_names)
        self._update_table(renamed, prefix=self._rows_prefix(name), version=1)
        self._update_table(table, is_dropped=True, foreign_keys=[], referrers=[])
        for other in self.tables:
            self._update_table(other, foreign_keys=in_keys(other.foreign_keys), referrers=in_keys(other.referrers))
        self.moved[name] = table.name
        self.counters += [SequenceCounterChange(one, name, one.column.name) for one in column_sequences([table])]
        if not table.is_table:
            self._rename_object_uses(table.name, name)

    def alter(self, name: str, action: Action) -> None:
        table = self.require_owned_table(name)
        building = next((index for index in table.indexes if not index.is_ready), None)
        if building and not (isinstance(action, DropAction) and action.name == building.name):
            hint = f'wait for it; if its statement was interrupted, drop "{building.name}"'
            raise SqlError("55006", f'an index of "{table.name}" is being built', hint)
        match action:
            case Constraint():
                self._add_constraint(table, action, is_new=False)
            case AddColumn():
                self._add_column(table, action)
                if not find_column(table, action.column.name):
                    self._record_meaning(name, action.column.name)
            case ChangeColumn():
                self._change_column(table, action)
                if "default" in action.fields:
                    self._record_meaning(name, action.name)
            case ChangeType():
                self._change_type(table, action)
            case ChangeSequence():
                self._change_sequence(table, action)
            case ChangeLabels():
                self._change_enum_labels(table, action)
            case ChangeQuery():
                self._change_query(table, action)
            case ChangeOwner():
                self.notice = NO_OWNERS
            case TuneStorage():
                check_tuned_parts(table, action)
            case ValidateConstraint():
                self._validate_constraint(table, action.name)
            case Rename(new, ""):
                self._rename_table(table, new)
            case Rename(new, old):
                self._rename_constraint(table, old, new)
            case Comment(text):
                check_expression_length(text)
                self._update_table(table, comment=text)
            case DropAction("COLUMN"):
                self._remove_column(table, action)
            case DropAction():
                self._remove_constraint(table, action)
        for _, changed in self.changes:
            check_computed_parts(changed)

    def mark_indexes_built(self, name: str) -> None:
        """Marks the table's indexes as built."""
        table = self._tables[name.lower()]
        self._update_table(table, indexes=[structs.replace(index, is_ready=True) for index in table.indexes])

    # ---- columns ----

    def _add_column(self, table: Table, action: AddColumn) -> None:
        column = action.column
        if action.unless_there and find_column(table, column.name):
            return
        check_column_name_unused(table, column.name, table.columns)
        refuse_change(self.tables, f"add column {column.name}", table, column.name)
        if len(table.columns) >= COLUMNS_MAX:
            raise SqlError("54011", f"tables can have at most {COLUMNS_MAX} columns")
        check_expression_length(column.default + column.expression)
        used = {*table.field_paths, *table.retired, PRESENCE}
        paths = itertools.chain([column.name], (f"{column.name}#{number}" for number in itertools.count(2)))
        column = self._with_enum_labels(structs.replace(column, path=next(path for path in paths if path not in used)))
        check_enum_labels(column.labels)
        if column.generated and not column.sequence:
            column = self._with_free_sequence_name(table, column)
        if column.sequence and column.sequence.name:
            column = structs.replace(
                column, sequence=structs.replace(column.sequence, name=name_beside(table, column.sequence.name))
            )
        if column.sequence:
            ColumnSequence(table, column).check_options()
            self._check_name_unused(column.sequence.name, "sequence")
        self._update_table(table, columns=[*table.columns, column])
        for constraint in action.constraints:
            self._add_constraint(self.require_owned_table(table.name), constraint, is_new=False)

    def _change_column(self, table: Table, action: ChangeColumn) -> None:
        old, fields = require_column(table, action.name), action.fields
        new = structs.replace(old, **fields)
        is_identity = old.generated not in ("", SERIAL)
        if is_identity and ("default" in fields or not new.not_null):
            raise SqlError("42601", f'column "{old.name}" of relation "{table.name}" is an identity column')
        check_expression_length(max(new.default, new.comment, key=len))
        if "default" in fields:
            is_own = old.has_sequence and nextval_sequence_name(new.default) == ColumnSequence(table, old).name.lower()
            new = structs.replace(new, generated=SERIAL * is_own, default="" if is_own else new.default)
            if old.generated and not is_own:  # the sequence outlives the default
                new = structs.replace(new, sequence=old.sequence or SequenceOptions())
        if not new.not_null and any(one.purpose == PRIMARY and old.name in one.columns for one in table.indexes):
            raise SqlError("42P16", f'column "{old.name}" is in a primary key')
        if "name" in fields:
            others = [column for column in table.columns if column != old or new.name == old.name]
            check_column_name_unused(table, new.name, others)
            for name in old.name, new.name:
                refuse_change(self.tables, f"rename column {old.name} to {new.name}", table, name)
        table = self._put_column(table, new)
        if new.name != old.name:
            self._rename_column_uses(table, old.name, new.name)
            if old.has_sequence:
                self._rename_object_uses(ColumnSequence(table, old).name, ColumnSequence(table, new).name)

    def _record_meaning(self, table_name: str, column_name: str) -> None:
        """Makes a column's new default or generation expression independent of later rules and sessions."""
        table = self.require_owned_table(table_name)
        column = require_column(table, column_name)
        if column.default or column.expression:
            field = "default" if column.default else "expression"
            text = with_offsets(getattr(column, field), column.type, table, self.tables, self._zone)
            self._put_column(table, column, rules=self._rules, **{field: text})

    def _put_column(self, table: Table, column: Column, **fields: Any) -> Table:
        table, column = self.require_owned_table(table.name), structs.replace(column, **fields)
        return self._update_table(table, columns=[column if one.path == column.path else one for one in table.columns])

    def _change_type(self, table: Table, action: ChangeType) -> None:
        old = require_column(table, action.name)
        refuse_change(self.tables, f"change the type of column {old.name}", table, old.name)
        new = self._with_enum_labels(structs.replace(old, **{"enum": "", "labels": (), **action.fields}))
        if new.generated and new.type not in INTEGERS:
            raise SqlError("22023", "a serial or identity column must be smallint, integer or bigint")
        if new.sequence and new.type not in INTEGERS:
            new = structs.replace(new, sequence=structs.replace(new.sequence, type=ColumnSequence(table, old).type))
        if generated_from(table, old) or (old.expression and action.using):
            raise unsupported_error(
                "changing the type of a column that a generated column uses, or of that one by USING"
            )
        if expression := conversion_expression(old, new, action):
            self.conversions.setdefault(table.name, {})[old.name] = expression
        table = self._put_column(table, new)
        if any(new.name in index.columns for index in table.indexes):
            check_indexable([new], INDEX)
        for key in (*table.foreign_keys, *table.referrers):
            self._check_key_types(key)

    def _rename_column_uses(self, table: Table, old: str, new: str) -> None:
        """Renames a column in all indexes, checks and foreign keys."""

        def apply_rename(names: list[str], owner: str) -> list[str]:
            return [new if name == old and owner == table.name else name for name in names]

        def in_keys(keys: list[ForeignKey]) -> list[ForeignKey]:
            return [
                structs.replace(
                    key,
                    columns=apply_rename(key.columns, key.child),
                    parent_columns=apply_rename(key.parent_columns, key.parent),
                )
                for key in keys
            ]

        indexes = [structs.replace(one, columns=apply_rename(one.columns, table.name)) for one in table.indexes]
        renamed = _with_expressions(
            structs.replace(table, indexes=indexes), partial(with_column_renamed, old=old, new=new)
        )
        self._update_table(renamed)
        for name in {name for key in (*table.foreign_keys, *table.referrers) for name in (key.child, key.parent)}:
            other = self.require_owned_table(name)
            self._update_table(other, foreign_keys=in_keys(other.foreign_keys), referrers=in_keys(other.referrers))

    def _remove_column(self, table: Table, action: DropAction) -> None:
        if action.if_there and not find_column(table, action.name):
            return
        column = require_column(table, action.name)
        self._drop_dependent_views(table, column.name, action.cascades)
        for other in generated_from(table, column):
            if not action.cascades:
                raise SqlError("2BP01", f"cannot drop column {column.name} because column {other.name} depends on it")
            self._remove_column(table, replace(action, name=other.name))
            table = self.require_owned_table(table.name)
        if len(table.columns) == 1:
            raise unsupported_error("a table without columns")
        for index in table.indexes:
            is_used = column.name in index.columns or column.name.lower() in referenced_columns(index.condition)
            if is_used and find_index(self.require_owned_table(table.name), index.name):
                self._remove_index(self.require_owned_table(table.name), index, action.cascades)
        table = self.require_owned_table(table.name)
        checks = [check for check in table.checks if column.name.lower() not in referenced_columns(check.expression)]
        recorded = [one for one in table.recorded_indexes if column.name.lower() not in used_columns(one)]
        table = self._update_table(table, recorded_indexes=recorded)
        columns = [one for one in table.columns if one != column]
        self._update_table(table, columns=columns, checks=checks, retired=[*table.retired, column.path])
        if column.has_sequence:
            self._remove_object_uses(ColumnSequence(table, column).name, action.cascades)

    # ---- sequences and enums ----

    def _change_sequence(self, table: Table, action: ChangeSequence) -> None:
        old = require_column(table, action.column)
        is_identity, what = old.generated not in ("", SERIAL), f'column "{old.name}" of relation "{table.name}"'
        if action.identity == "ADD" and old.type not in INTEGERS:
            raise SqlError("22023", "an identity column must be smallint, integer or bigint")
        if action.identity == "ADD" and (old.has_sequence or old.default or not old.not_null):
            hint = f'drop the sequence "{ColumnSequence(table, old).name}" first' if old.sequence else ""
            raise SqlError("55000", f"{what} must be NOT NULL, and have neither a default nor a sequence", hint)
        if action.identity in ("SET", "DROP") and not is_identity:
            raise SqlError("55000", f"{what} is not an identity column")
        if action.identity.startswith("DROP"):
            if is_identity:
                self._put_column(table, old, generated="", sequence=None)
                self._remove_object_uses(ColumnSequence(table, old).name, cascades=False)
            return
        if "name" in action.options:
            action = replace(action, options=action.options | {"name": name_beside(table, action.options["name"])})
        self._check_name_unused(action.options.get("name", ""), "sequence")
        before = ColumnSequence(table, old)
        kept = {"start": before.start} if old.has_sequence else {}
        options = structs.replace(old.sequence or SequenceOptions(), **kept | action.options)
        new = structs.replace(old, sequence=options, generated=action.generated or old.generated)
        after = ColumnSequence(self._put_column(table, new), new)
        after.check_options()
        if action.owner is not None:
            after = self._attach_sequence(after, *action.owner)
        self._rename_object_uses(before.name, after.name)
        value = after.start if action.restart == "start" or not old.has_sequence else action.restart
        counter = None if value is None else after.counter_for_value(int(value), False, "22023")
        self.counters.append(SequenceCounterChange(before, after.table.name, after.column.name, counter))

    def drop_column_sequence(self, sequence: ColumnSequence, cascades: bool) -> None:
        """CASCADE drops a serial column's default too, but never an identity."""
        table = self.require_owned_table(sequence.table.name)
        column = require_column(table, sequence.column.name)
        if column.generated and not (cascades and column.generated == SERIAL):
            raise SqlError("2BP01", f"cannot drop sequence {sequence.name} because column {column.name} depends on it")
        self._put_column(table, column, generated="", sequence=None)
        self._remove_object_uses(sequence.name, cascades)

    def _with_free_sequence_name(self, table: Table, column: Column) -> Column:
        """Gives the column's sequence another name if a renamed table still uses the default one."""
        taken = {one.name.lower() for one in column_sequences(self.tables) if one.column.sequence}
        if (usual := ColumnSequence(table, column).name).lower() not in taken:
            return column
        names = (f"{usual}{number}" for number in itertools.count(1))
        return structs.replace(column, sequence=SequenceOptions(next(one for one in names if one.lower() not in taken)))

    def _attach_sequence(self, sequence: ColumnSequence, owner: str, name: str) -> ColumnSequence:
        """Implements OWNED BY, which moves a sequence into a column's definition."""
        current = (sequence.table.name, sequence.column.name) if sequence.table.is_table else ("", "")
        if current == (owner, name):
            return sequence
        if (
            sequence.table.is_table
            or (column := require_column(self.require_definition(owner, "table"), name)).has_sequence
        ):
            raise unsupported_error("taking a sequence from its column, or giving a column a second one")
        if sequence.table.schema != self.require_owned_table(owner).schema:
            raise SqlError("55000", "sequence must be in same schema as table it is linked to")
        options = structs.replace(sequence.column.sequence or SequenceOptions(), name=sequence.name, type=sequence.type)
        options = structs.replace(options, first_key=sequence.identity)
        self._update_table(sequence.table, is_dropped=True)
        table = self._put_column(self.require_owned_table(owner), column, sequence=options)
        self._change_column(table, ChangeColumn(name, {"default": column.default}))
        return ColumnSequence(table, require_column(table, name))

    def _with_enum_labels(self, column: Column) -> Column:
        if not column.enum:
            return column
        enum = self.require_definition(column.enum, ENUM)
        self._used_enums.add(enum.name)
        return structs.replace(column, enum=enum.name, labels=enum.columns[0].labels)

    def _change_enum_labels(self, enum: Table, action: ChangeLabels) -> None:
        labels = changed_enum_labels(enum.columns[0].labels, action)
        if action.how == "RENAME":
            refuse_label_change(self.tables, enum, action.other)
        self._put_column(enum, enum.columns[0], labels=labels)
        for table, column in [
            (one, column) for one in self.tables for column in one.columns if column.enum == enum.name
        ]:
            default, text = column.default, f"CAST({quote_identifier(column.name)} AS text)"
            if action.how == "RENAME":
                check_unused_by_expressions(table, enum.name)
                default = quote_literal(action.new) if string_constant_value(default) == action.other else default
                expression = (
                    f"CASE WHEN {text} = {quote_literal(action.other)} THEN {quote_literal(action.new)} ELSE {text} END"
                )
                self.conversions.setdefault(table.name, {})[column.name] = expression
            self._put_column(table, column, labels=labels, default=default)

    def _rename_object_uses(self, old: str, new: str) -> None:
        """Updates the columns, defaults and checks that use a renamed sequence or enum."""
        for table in self.tables if old != new else ():
            columns = [structs.replace(one, enum=new) if one.enum == old else one for one in table.columns]
            columns = [structs.replace(one, default=with_object_renamed(one.default, old, new)) for one in columns]
            rename = partial(with_object_renamed, old=old, new=new)
            self._update_table(_with_expressions(structs.replace(table, columns=columns), rename))

    def _remove_object_uses(self, name: str, cascades: bool) -> None:
        """Drops the defaults and checks that use a sequence or an enum, which needs CASCADE."""
        for table in self.tables:
            check_unused_by_expressions(table, name)
            typed = [one.name for one in table.columns if one.enum == name]
            defaults = [one for one in table.columns if name.lower() in referenced_types_and_sequences(one.default)]
            checks = [one for one in table.checks if name.lower() not in referenced_types_and_sequences(one.expression)]
            if (typed or defaults or checks != table.checks) and not cascades:
                raise SqlError("2BP01", f"cannot drop {name} because table {table.name} depends on it")
            if typed:
                raise unsupported_error("dropping a type with its columns", f'drop "{table.name}"."{typed[0]}" first')
            self._update_table(table, checks=checks)
            for column in defaults:
                self._put_column(table, column, default="")

    # ---- constraints and indexes ----

    def _choose_constraint_name(self, table: Table, wanted: Constraint, columns: list[str]) -> str:
        is_relation = wanted.purpose not in (CHECK, REFERENCE)
        own = {one.name.lower() for one in table.indexes} | {one.name.lower() for one in table.checks}
        if wanted.name:
            if is_relation and (taken := self._relation_like(name := name_in_schema(table.schema, wanted.name))):
                raise name_taken_error("42P07", "relation", name, taken)
            if wanted.name.lower() in own:
                raise SqlError("42710", f'constraint "{wanted.name}" for relation "{table.name}" already exists')
            return wanted.name
        stem = "_".join([table.name_without_schema, *([] if wanted.purpose == PRIMARY else columns)]).encode()
        endings = (f"_{SUFFIXES[wanted.purpose]}{number or ''}" for number in itertools.count())
        names = (stem[: NAME_BYTES_MAX - len(ending)].decode(errors="ignore") + ending for ending in endings)
        names = (name for name in names if name.lower() not in own)
        return next(name for name in names if not self._relation_like(name_in_schema(table.schema, name)))

    def _add_constraint(self, table: Table, wanted: Constraint, is_new: bool) -> None:
        """Adds a constraint or an index. `is_new` says that the table has no rows yet."""
        if wanted.index:
            raise unsupported_error("USING INDEX in a new table")
        if wanted.unless_there and self._relation_like(name := name_in_schema(table.schema, wanted.name)) == name:
            return
        if len(table.checks if wanted.purpose == CHECK else [*table.indexes, *table.recorded_indexes]) >= PARTS_MAX:
            raise SqlError("54000", f"a table can have at most {PARTS_MAX} indexes and keys, and as many checks")
        if wanted.purpose == CHECK:
            check_expression_length(wanted.expression)
            used = [
                column.name for column in table.columns if column.name.lower() in referenced_columns(wanted.expression)
            ]
            name = self._choose_constraint_name(table, wanted, used if len(used) == 1 else [])
            text = with_offsets(wanted.expression, "BOOLEAN", table, self.tables, self._zone)
            self._update_table(table, checks=[*table.checks, Check(name, text, wanted.is_valid, self._rules)])
            return
        columns = [require_column(table, name) for name in wanted.columns]
        names = [column.name for column in columns]
        if wanted.recorded and (not columns or any(column.type in UNINDEXED_TYPES for column in columns)):
            self._record_index(table, wanted, wanted.recorded)
            return
        check_indexable(columns, wanted.purpose)
        if wanted.purpose == PRIMARY:
            if any(one.purpose == PRIMARY for one in table.indexes):
                raise SqlError("42P16", f'multiple primary keys for table "{table.name}" are not allowed')
            required = [structs.replace(one, not_null=one.not_null or one in columns) for one in table.columns]
            table = self._update_table(table, columns=required)
        number = 0 if is_new and wanted.purpose == PRIMARY else table.last_index + 1
        name = self._choose_constraint_name(
            table, wanted, ["lower" if at in wanted.lowered else one for at, one in enumerate(names)]
        )
        index = Index(
            name, number, names, wanted.purpose, wanted.is_unique, is_new, operator_classes=wanted.operator_classes
        )
        if wanted.expression or wanted.lowered:
            check_expression_length(wanted.expression)
            check_columns_exist(table, referenced_columns(wanted.expression))
            index = structs.replace(
                index, condition=wanted.expression, lowered=wanted.lowered, directions=wanted.directions
            )
        else:
            index = structs.replace(index, buckets=wanted.buckets, directions=wanted.directions)
        if wanted.purpose == REFERENCE:
            key = self._build_foreign_key(table, index, wanted)
            index = structs.replace(index, columns=key.columns)
            self._update_table(parent := self.require_owned_table(key.parent), referrers=[*parent.referrers, key])
            table = self._update_table(self.require_owned_table(table.name), foreign_keys=[*table.foreign_keys, key])
        self._update_table(table, indexes=[*table.indexes, index], last_index=max(number, table.last_index))

    def _record_index(self, table: Table, wanted: Constraint, index: RecordedIndex) -> None:
        check_expression_length("".join([*index.expressions, *(options for _, options in index.parts)]))
        check_columns_exist(table, used_columns(index))
        parts = [*(text for text, _ in index.parts), *index.included]
        index = structs.replace(index, name=self._choose_constraint_name(table, wanted, [*map(index_part_name, parts)]))
        self._update_table(table, recorded_indexes=[*table.recorded_indexes, index])
        self.notice = ONLY_RECORDED

    def _build_foreign_key(self, table: Table, index: Index, wanted: Constraint) -> ForeignKey:
        parent = self.require_definition(wanted.parent, "table")
        unique = [one for one in parent.indexes if one.is_unique and one.is_ready and not one.is_computed]
        named = [require_column(parent, name).name for name in wanted.parent_columns]
        if not named and not (named := next((one.columns for one in unique if one.purpose == PRIMARY), [])):
            raise SqlError("42704", f'there is no primary key for referenced table "{parent.name}"')
        target = next((one for one in unique if sorted(one.columns) == sorted(named)), None)
        if target is None:
            raise SqlError("42830", f'there is no unique constraint matching given keys for table "{parent.name}"')
        if len(named) != len(index.columns):
            raise SqlError("42830", "the numbers of referencing and referenced columns disagree")
        columns = [index.columns[named.index(name)] for name in target.columns]
        key = ForeignKey(index.name, table.name, columns, index.number, parent.name, target.columns, target.number)
        self._check_key_types(key)
        return structs.replace(key, is_valid=wanted.is_valid, child_has_schema=bool(table.schema), **wanted.options)

    def _check_key_types(self, key: ForeignKey) -> None:
        for own, other in zip(key.columns, key.parent_columns, strict=True):
            if type_family(require_column(self.require_owned_table(key.child), own)) != type_family(
                require_column(self.require_owned_table(key.parent), other)
            ):
                message = f'foreign key constraint "{key.name}" cannot be implemented'
                raise SqlError("42804", message, f'the columns "{own}" and "{other}" are of different types')

    def _rename_constraint(self, table: Table, old: str, new: str) -> None:
        def apply_rename(parts: list[Any]) -> list[Any]:
            return [structs.replace(one, name=new) if one.name == old else one for one in parts]

        if find_recorded_index(table, old):
            self._choose_constraint_name(table, Constraint(INDEX, new), [])
            self._update_table(table, recorded_indexes=apply_rename(table.recorded_indexes))
            return
        index = find_index(table, old)
        if index is None and apply_rename(table.checks) == table.checks:
            raise SqlError("42704", f'constraint "{old}" for table "{table.name}" does not exist')
        self._choose_constraint_name(table, Constraint(index.purpose if index else CHECK, new), [])
        table = self._update_table(table, indexes=apply_rename(table.indexes), checks=apply_rename(table.checks))
        self._replace_foreign_keys(table, apply_rename(table.foreign_keys))

    def _validate_constraint(self, table: Table, name: str) -> None:
        def mark_valid(parts: list[Any]) -> list[Any]:
            return [structs.replace(part, is_valid=True) if part.name == name else part for part in parts]

        index = find_index(table, name)
        if index and index.purpose in (PRIMARY, UNIQUE):
            raise SqlError("42809", f'constraint "{name}" is neither a foreign key nor a check constraint')
        if not (index and index.purpose == REFERENCE) and all(check.name != name for check in table.checks):
            raise SqlError("42704", f'constraint "{name}" of relation "{table.name}" does not exist')
        table = self._update_table(table, checks=mark_valid(table.checks))
        self._replace_foreign_keys(table, mark_valid(table.foreign_keys))

    def _replace_foreign_keys(self, table: Table, keys: list[ForeignKey]) -> None:
        """Stores changed keys in the table and in their parents."""
        self._update_table(table, foreign_keys=keys)
        for before, key in zip(table.foreign_keys, keys, strict=True):
            parent = self.require_owned_table(key.parent)
            self._update_table(parent, referrers=[key if one == before else one for one in parent.referrers])

    def _remove_constraint(self, table: Table, action: DropAction) -> None:
        index = find_index(table, action.name)
        checks = [check for check in table.checks if check.name != action.name]
        if index and action.what == "INDEX" and index.purpose != INDEX and index.is_ready:
            message = f"cannot drop index {index.name} because a constraint on table {table.name} requires it"
            raise SqlError("2BP01", message, "use ALTER TABLE … DROP CONSTRAINT")
        if index and (action.what == "INDEX" or index.purpose != INDEX):
            self._remove_index(table, index, action.cascades)
        elif action.what == "INDEX" and (recorded := find_recorded_index(table, action.name)):
            self._update_table(table, recorded_indexes=[one for one in table.recorded_indexes if one != recorded])
        elif checks != table.checks:
            self._update_table(table, checks=checks)
        elif not action.if_there:
            raise SqlError("42704", f'constraint "{action.name}" of relation "{table.name}" does not exist')

    def _remove_index(self, table: Table, index: Index, cascades: bool) -> None:
        for key in table.foreign_keys:
            if key.name == index.name:
                self._remove_foreign_key(key)
                return
        referrers = [key for key in table.referrers if key.parent_index == index.number]
        self._remove_referencing_keys(referrers, f"index {index.name}", cascades)
        table = self.require_owned_table(table.name)
        self._update_table(table, indexes=[one for one in table.indexes if one.name != index.name])

    def _remove_referencing_keys(self, keys: list[ForeignKey], what: str, cascades: bool) -> None:
        for key in keys:
            if not cascades:
                message = f"cannot drop {what} because constraint {key.name} on table {key.child} depends on it"
                raise SqlError("2BP01", message, "use CASCADE to drop the constraint too")
            self._remove_foreign_key(key)

    def _remove_foreign_key(self, key: ForeignKey) -> None:
        parent = self.require_owned_table(key.parent)
        self._update_table(parent, referrers=[one for one in parent.referrers if one != key])
        child = self.require_owned_table(key.child)
        indexes = [index for index in child.indexes if index.name != key.name]
        self._update_table(child, foreign_keys=[one for one in child.foreign_keys if one != key], indexes=indexes)


def _with_expressions(table: Table, change: Callable[[str], str]) -> Table:
    """Rewrites all expressions that can name the table's columns."""
    return structs.replace(
        table,
        columns=[structs.replace(one, expression=one.expression and change(one.expression)) for one in table.columns],
        indexes=[structs.replace(one, condition=one.condition and change(one.condition)) for one in table.indexes],
        checks=[structs.replace(one, expression=change(one.expression)) for one in table.checks],
        recorded_indexes=[one.with_expressions(change) for one in table.recorded_indexes],
    )


def _with_sequence_name(table: Table, column: Column) -> Column:
    """Lets the column's sequence keep its name and its identity when the table is renamed."""
    if not column.has_sequence:
        return column
    sequence = ColumnSequence(table, column)
    name = sequence.name if table.is_table else ""
    options = structs.replace(column.sequence or SequenceOptions(), name=name, first_key=sequence.identity)
    return structs.replace(column, sequence=options)
