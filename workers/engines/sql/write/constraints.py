"""Turns the changed rows of an owned table into commands, and enforces its keys. Does I/O: it reads keys.

Invariant: a row and its index entries are written by the same transaction. Whatever a constraint relies on is marked,
so that the commit fails if another client changes it: a unique value's entry, a referenced row, and the entry in which
the references to a removed row would be.
"""

from __future__ import annotations

import secrets
from collections.abc import Collection, Iterable, Sequence
from itertools import repeat
from operator import itemgetter
from typing import NamedTuple

from workers.engines.sql.errors import SqlError
from workers.engines.sql.locks.table import Strength
from workers.engines.sql.once import cached_on_argument
from workers.engines.sql.plan.index_keys import key_builder
from workers.engines.sql.read.owned_reads import CachingRowReader, is_row_key, table_being_written
from workers.engines.sql.schema.namespaces import PUBLIC
from workers.engines.sql.schema.owned_keys import IndexKeyBuilder, index_prefix
from workers.engines.sql.schema.table import (
    CASCADE,
    INDEX,
    PRESENCE,
    REFERENCE,
    Column,
    Command,
    ForeignKey,
    Index,
    Table,
)
from workers.engines.sql.txn.transaction import ForeignKeyChange, StatementStep
from workers.engines.sql.values.ordered_keys import Entry, entry_commands, new_entries, ordered_indexes
from workers.engines.sql.values.storing import Texts

RANDOM_KEY_BYTES = 16


class RowChange(NamedTuple):
    """A row before and after a write."""

    key: str  # the row's old key, or empty for a new row
    old: Texts | None
    new: Texts | None


def violation_error(code: str, message: str, table: Table, **fields: str) -> SqlError:
    """Returns a constraint error with the diagnostic fields that drivers read."""
    return SqlError(code, message).with_fields(schema=table.schema or PUBLIC, table=table.name_without_schema, **fields)


@cached_on_argument
def _required_columns(table: Table) -> list[int]:
    return [place for place, column in enumerate(table.columns) if column.not_null]


def check_not_null(table: Table, rows: Sequence[Texts]) -> None:
    """Raises SqlError."""
    required = _required_columns(table)
    for place in [place for row in rows if None in row for place in required if row[place] is None]:
        what = f'column "{table.columns[place].name}" of relation "{table.name}"'
        message = f"null value in {what} violates not-null constraint"
        raise violation_error("23502", message, table, column=table.columns[place].name)


def duplicate_key_error(table: Table, index: Index, row: Texts) -> SqlError:
    message = f'duplicate key value violates unique constraint "{index.name}"'
    detail = f"{key_builder(table, index).describe(row)} already exists."
    return violation_error("23505", message, table, constraint=index.name, detail=detail)


def null_values_error(table: Table, column: Column) -> SqlError:
    """The error for a change of the definition that existing rows violate."""
    message = f'column "{column.name}" of relation "{table.name}" contains null values'
    return violation_error("23502", message, table, column=column.name)


def duplicated_value_error(table: Table, index: Index, row: Texts) -> SqlError:
    """The error for a new unique index that existing rows violate."""
    message = f'could not create unique index "{index.name}"'
    detail = f"{key_builder(table, index).describe(row)} is duplicated."
    return violation_error("23505", message, table, constraint=index.name, detail=detail)


def deletions(rows: dict[str, Texts]) -> list[RowChange]:
    return [RowChange(key, row, None) for key, row in rows.items()]


def insertions(rows: Iterable[Texts]) -> list[RowChange]:
    return [RowChange("", None, row) for row in rows]


@cached_on_argument
def _value_set_indexes(table: Table) -> list[tuple[Index, IndexKeyBuilder]]:
    return [(index, key_builder(table, index)) for index in table.indexes if index.has_value_sets]


@cached_on_argument
def _primary_key(table: Table) -> tuple[Index, IndexKeyBuilder] | tuple[None, None]:
    return next(((one, key_builder(table, one)) for one in table.indexes if not one.number), (None, None))


async def stage_row_changes(reader: CachingRowReader, changes: Sequence[RowChange]) -> list[ForeignKeyChange]:
    """Checks unique keys, and adds the changes' commands to the step. Returns the references that remain to be checked.
    Raises SqlError."""
    table, step = table_being_written(reader), reader.step
    if not changes:
        return []
    if reader.takes_locks:
        _depend_on_old_rows(step, table, changes)
    keys = _keys_after_changes(table, changes)
    moved = list[tuple[str, Texts]]()  # the rows that get a new key
    gone = list[str]()
    for key, (old_key, _, new) in zip(keys, changes, strict=True):
        if key != old_key:
            if new is not None:
                moved.append((key, new))
            if old_key:
                gone.append(old_key)
    claimed = list[tuple[str, Index, Texts]]()
    for index, entries in _value_set_indexes(table):
        claimed += _update_index_entries(step, index, entries, changes, keys)
    references = [*_changed_references(table, changes)] if table.foreign_keys or table.referrers else []
    if moved or claimed or references:
        await _read_new_values(reader, moved, claimed, references)
    await reader.watch_table_definition(keys[0] or changes[0].key)
    if gone:
        step.rows.update(dict.fromkeys(gone))
        step.commands += [(b"DEL", key.encode()) for key in gone]
    if moved:
        await _take_new_keys(reader, moved)
    for entry, index, row in claimed:
        reader.lock(entry)
        reader.depend_on_unique_value(entry)
        if len(reader.row_keys_in_index_entry(entry)) > 1:
            await reader.check_stale_reads()
            raise duplicate_key_error(table, index, row)
    if len(moved) == len(changes):
        step.commands += _new_row_commands(table, moved)
    else:
        for key, (old_key, old, new) in zip(keys, changes, strict=True):
            if new is not None:
                step.rows[key] = new
                step.commands += row_write_commands(table, key, old if key == old_key else None, new)
    if step.entries:
        step.commands += index_entry_commands(step)
    step.commands += ordered_entry_commands(table, changes, keys)
    return references


def _keys_after_changes(table: Table, changes: Sequence[RowChange]) -> list[str]:
    """A deleted row has an empty key, and a new one without a primary key a random one."""
    names = _primary_key(table)[1]
    named = names.keys([one.new for one in changes]) if names else [None] * len(changes)
    keys = ["" if new is None else name or key for name, (key, _, new) in zip(named, changes, strict=True)]
    if "" in keys and (unnamed := [at for at, one in enumerate(changes) if not keys[at] and one.new is not None]):
        digits = secrets.token_bytes(RANDOM_KEY_BYTES * len(unnamed)).hex(" ", RANDOM_KEY_BYTES)
        for at, ending in zip(unnamed, digits.split(), strict=True):
            keys[at] = table.prefix + ending
    return keys


async def _read_new_values(
    reader: CachingRowReader,
    moved: list[tuple[str, Texts]],
    claimed: list[tuple[str, Index, Texts]],
    references: list[ForeignKeyChange],
) -> None:
    """Finds out in one round trip whether new unique values are taken, and whether the parent rows exist."""
    new_keys = [key for key, _ in moved] if _primary_key(table_being_written(reader))[0] else []
    new_values = dict.fromkeys(new_keys + [entry for entry, _, _ in claimed], Strength.UPDATE)
    parents = [one.parent_entry for one in references if one.is_new and not reader.is_check_deferred(one)]
    if reader.step.locks_early and all(map(is_row_key, parents)):  # an entry does not tell which row will be locked
        await reader.lock_before_reads(dict.fromkeys(parents, Strength.KEY_SHARE) | new_values)
    await reader.load_rows_and_entries(entries=[*new_values, *parents], unused=new_values)


async def _take_new_keys(reader: CachingRowReader, moved: list[tuple[str, Texts]]) -> None:
    """Adds the rows to the step. Raises SqlError if a key is taken."""
    table, step, rows = table_being_written(reader), reader.step, dict(moved)
    if (primary := _primary_key(table)[0]) and len(rows) == len(moved) and reader.are_unused(rows):
        step.dependencies.holders.update(dict.fromkeys(rows))
    elif primary:
        for key, row in moved:
            reader.depend_on_unique_value(key)
            if reader.row_keys_in_index_entry(key):
                await reader.check_stale_reads()
                raise duplicate_key_error(table, primary, row)
            step.rows[key] = row
    step.rows.update(rows)
    step.inserted.update(rows)


@cached_on_argument
def _referable_columns(table: Table) -> set[int]:
    """The positions of the columns to which a foreign key could refer."""
    indexes = (one for one in table.indexes if one.is_unique and not one.is_computed)
    return {place for index in indexes for place in table.column_positions(index.columns)}


@cached_on_argument
def _constrained_columns(table: Table) -> set[str]:
    """The columns of unique and foreign keys, in lower case."""
    indexes = (index for index in table.indexes if index.is_unique or index.purpose == REFERENCE)
    return {name.lower() for index in indexes for name in index.columns}


def only_lock_of_change(table: Table, assigned: Collection[str]) -> Strength | None:
    """The lock that an UPDATE of these columns takes on a row, or without columns a DELETE. Returns None if the row's
    values lead to further locks."""
    if assigned:
        return Strength.NO_KEY_UPDATE if _constrained_columns(table).isdisjoint(assigned) else None
    return None if any(index.is_unique and index.number for index in table.indexes) else Strength.UPDATE


def _are_equal(old: Texts, new: Texts, places: Iterable[int]) -> bool:
    for place in places:  # noqa: SIM110 - a generator costs more than the comparisons
        if old[place] != new[place]:
            return False
    return True


def _depend_on_old_rows(step: StatementStep, table: Table, changes: Sequence[RowChange]) -> None:
    for key, old, new in sorted(changes, key=itemgetter(0)):  # if the statement fails, they are locked in this order
        if old is not None:
            keeps_keys = new is not None and (new is old or _are_equal(old, new, _referable_columns(table)))
            step.dependencies.add_row(key, Strength.NO_KEY_UPDATE if keeps_keys else Strength.UPDATE)


def ordered_entry_commands(table: Table, changes: Sequence[RowChange], keys: list[str]) -> list[Command]:
    """`keys` has the rows' keys after the changes."""
    if len(changes) > 1 and len(new_rows := [new for _, old, new in changes if new and old is None]) == len(changes):
        return entry_commands(new_entries(table, keys, new_rows))
    before, after = set[Entry](), set[Entry]()
    for index in ordered_indexes(table):
        for key, (old_key, old, new) in zip(keys, changes, strict=True):
            if old and new and key == old_key and _are_equal(old, new, index.places):
                continue
            if old is not None:
                before.add(index.entry(old_key, old))
            if new is not None:
                after.add(index.entry(key, new))
    return entry_commands(after, before - after) if before or after else []


def _update_index_entries(
    step: StatementStep, index: Index, entries: IndexKeyBuilder, changes: Sequence[RowChange], keys: list[str]
) -> list[tuple[str, Index, Texts]]:
    """Notes the index's changes in the step. Returns the entries that must not have a second row."""
    entry_of, claimed = entries.key, list[tuple[str, Index, Texts]]()
    for key, (old_key, old, new) in zip(keys, changes, strict=True):
        before, after = entry_of(old), entry_of(new)
        if (before, old_key) == (after, key):
            continue
        if before is not None:  # another row may have taken over both the key and the value
            step.entries.setdefault(before, {}).setdefault(old_key, False)
        if after is not None and new is not None:
            step.entries.setdefault(after, {})[key] = True
            claimed += [(after, index, new)] * index.is_unique
    return claimed


def index_entry_commands(step: StatementStep) -> list[Command]:
    return [
        (name, entry.encode(), *keys)
        for entry, members in step.entries.items()
        for name, wanted in ((b"SADD", True), (b"SREM", False))
        if (keys := [key.encode() for key, is_member in members.items() if is_member == wanted])
    ]


def _new_row_commands(table: Table, rows: list[tuple[str, Texts]]) -> list[Command]:
    """Rows that have values in the same columns are encoded column by column."""
    if len(rows) > 1 and not table.filling:
        keys, values = zip(*rows, strict=True)
        words = list[Iterable[bytes]]()
        for field, texts in zip(table.encoded_paths, zip(*values, strict=True), strict=False):
            if None not in texts:
                words += repeat(field), map(str.encode, texts)
            elif texts.count(None) < len(rows):
                words.clear()
                break
        if words:
            return [*zip(repeat(b"HSET"), map(str.encode, keys), *words)]
    return [command for key, row in rows for command in row_write_commands(table, key, None, row)]


def row_write_commands(table: Table, key: str, old: Texts | None, new: Texts) -> list[Command]:
    if old is None and not table.filling:
        words = [b"HSET", key.encode()]
        for field, text in zip(table.encoded_paths, new, strict=False):
            if text is not None:
                words += field, text.encode()
        if len(words) > 2:
            return [tuple(words)]
    before = old or [None] * len(new)
    fields = {one.path: text for one, text, was in zip(table.columns, new, before, strict=True) if text != was}
    if old is None:
        fields |= table.filling
    if new.count(None) == len(new):
        fields[PRESENCE] = ""
    pairs = [word.encode() for path, text in fields.items() if text is not None for word in (path, text)]
    gone = [path.encode() for path, text in fields.items() if text is None]
    return [(name, key.encode(), *words) for name, words in ((b"HSET", pairs), (b"HDEL", gone)) if words]


# ---- foreign keys ----


def _changed_references(table: Table, changes: Sequence[RowChange]) -> Iterable[ForeignKeyChange]:
    for key in table.foreign_keys:
        yield from new_references(table, key, changes)
    for key in table.referrers:
        parent, child = _key_builders(table, key, key.parent_columns)
        for _, old, new in changes:
            if old is not None and (entry := parent.key(old)) and entry != parent.key(new):
                restricts = key.restricts_delete if new is None else key.restricts_update
                action = key.on_delete if new is None else key.on_update
                values = (
                    [new[place] for place in table.column_positions(key.parent_columns)]
                    if new and action == CASCADE
                    else None
                )
                yield ForeignKeyChange(
                    key, entry, child.key(old) or "", parent.describe(old), False, restricts, action, values
                )


def new_references(table: Table, key: ForeignKey, changes: Sequence[RowChange]) -> Iterable[ForeignKeyChange]:
    parent, child = _key_builders(table, key, key.columns)
    for _, old, new in changes:
        if new is not None and (entry := parent.key(new)) and entry != parent.key(old):
            yield ForeignKeyChange(key, entry, child.key(new) or "", parent.describe(new), True, False)


def _key_builders(table: Table, key: ForeignKey, columns: list[str]) -> tuple[IndexKeyBuilder, IndexKeyBuilder]:
    parent, child = index_prefix(table, key.parent_index, key.parent), index_prefix(table, key.child_index, key.child)
    return IndexKeyBuilder(table, columns, parent), IndexKeyBuilder(table, columns, child)


async def check_foreign_keys(reader: CachingRowReader, references: Sequence[ForeignKeyChange]) -> None:
    """Checks that each foreign key value has a parent row, or no child row. Raises SqlError."""
    if not references:
        return
    await reader.load_rows_and_entries(entries=[one.parent_entry for one in references if not one.restricts])
    orphaned: list[ForeignKeyChange] = []
    for one in references:
        if not one.restricts and reader.row_keys_in_index_entry(one.parent_entry):
            reader.require_parent_at_commit(one.parent_entry)
            reader.depend_on_rows(one.parent_entry)
        else:
            orphaned.append(one)
    await reader.load_rows_and_entries(entries=[one.child_entry for one in orphaned])
    for one in orphaned:
        reader.lock(one.child_entry)
        if reader.row_keys_in_index_entry(one.child_entry):
            await reader.check_stale_reads()
            if not one.is_new:
                reader.step.dependencies.tables.add(one.key.child)
                reader.depend_on_rows(one.child_entry)
            raise _foreign_key_error(one)


def validate_set_constraints(tables: Sequence[Table], names: list[str], defers: bool) -> None:
    """Refuses SET CONSTRAINTS of names, in lower case, on which it could have no effect. Raises SqlError."""
    known = {one.name.lower() for table in tables for one in table.indexes if one.purpose != INDEX}
    known |= {one.name.lower() for table in tables for one in table.checks}
    deferrable = {key.name.lower() for table in tables for key in table.foreign_keys if key.is_deferrable}
    for name in names:
        if name not in known:
            raise SqlError("42704", f'constraint "{name}" does not exist')
        if defers and name not in deferrable:
            raise SqlError("42809", f'constraint "{name}" is not deferrable')


def _foreign_key_error(reference: ForeignKeyChange) -> SqlError:
    key, violates = reference.key, f'violates foreign key constraint "{reference.key.name}"'
    if reference.is_new:
        message = f'insert or update on table "{key.child}" {violates}'
        detail = f'{reference.values} is not present in table "{key.parent}".'
    else:
        message = f'update or delete on table "{key.parent}" {violates} on table "{key.child}"'
        detail = f'{reference.values} is still referenced from table "{key.child}".'
    schema, table = key.child.split(".", 1) if key.child_has_schema else (PUBLIC, key.child)
    return SqlError("23503", message).with_fields(schema=schema, table=table, constraint=key.name, detail=detail)
