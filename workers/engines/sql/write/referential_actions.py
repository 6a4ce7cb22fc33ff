"""Carries out ON DELETE and ON UPDATE with CASCADE, SET NULL or SET DEFAULT. Does I/O: it reads keys.

Each action is a further step of the statement, and all its steps share their marks. Invariant: references are
checked after the last action, and the commit depends on every entry that lists the rows of a removed value.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable
from typing import Protocol

from workers.engines.sql.errors import SqlError
from workers.engines.sql.read.owned_reads import CachingRowReader
from workers.engines.sql.schema.owned_keys import IndexKeyBuilder, index_prefix
from workers.engines.sql.schema.table import CASCADE, SET_DEFAULT, Column, Table
from workers.engines.sql.txn.fences import TableRedefined
from workers.engines.sql.txn.transaction import ROWS_MAX, TOO_LARGE, ForeignKeyChange, StatementStep
from workers.engines.sql.values.storing import Texts
from workers.engines.sql.write import constraints
from workers.engines.sql.write.constraints import RowChange, deletions


class ChildTableWriter(Protocol):
    """The part of OwnedTableWriter that an action needs."""

    table: Table

    async def default_values(self, column: Column, count: int) -> Texts: ...
    async def assign_values(self, old: dict[str, Texts], values: dict[int, Texts]) -> list[RowChange]: ...


Children = Callable[
    [str, str], Awaitable[ChildTableWriter]
]  # returns a table's writer if the user may run this verb on it


async def run_actions(
    reader: CachingRowReader, references: list[ForeignKeyChange], children: Children
) -> tuple[CachingRowReader, list[ForeignKeyChange]]:
    """Adds a step for each referential action. Returns a reader that sees their writes, and the references that remain
    to be checked. Raises SqlError."""
    first, written, waiting, count = reader.step, StatementStep(), deque(_group_by_key(references)), 0
    _merge_writes(written, first)
    while waiting:
        removed, finder = waiting.popleft(), reader.for_later_step(written, StatementStep(taken=first.taken))
        await finder.load_rows_and_entries(entries=[one.child_entry for one in removed], whole=True)
        for one in removed:
            reader.lock(one.child_entry)
        if not (
            causes := {key: one for one in removed for key in sorted(finder.row_keys_in_index_entry(one.child_entry))}
        ):
            continue
        if (count := count + len(causes)) > ROWS_MAX:
            raise SqlError(*TOO_LARGE)
        deletes = removed[0].action == CASCADE and removed[0].replacement is None
        writer = await children(removed[0].key.child.lower(), "DELETE" if deletes else "UPDATE")
        follower = reader.for_later_step(written, step := StatementStep(writer.table, taken=first.taken))
        more = await constraints.stage_row_changes(follower, await _child_changes(follower, writer, causes, deletes))
        _merge_writes(written, step)
        first.followers.append(step)
        waiting += _group_by_key(more)
        references += more
    return reader.for_later_step(
        written, StatementStep(taken=first.taken, locked=first.locked, parents=first.parents)
    ), references


def _group_by_key(references: list[ForeignKeyChange]) -> list[list[ForeignKeyChange]]:
    """Groups references by foreign key, so that no child row is changed twice for one key."""
    groups = dict[tuple[str, str], list[ForeignKeyChange]]()
    for one in references:
        if one.action:
            groups.setdefault((one.key.child, one.key.name), []).append(one)
    return [*groups.values()]


def _merge_writes(written: StatementStep, step: StatementStep) -> None:
    written.rows |= step.rows
    for entry, members in step.entries.items():
        written.entries.setdefault(entry, {}).update(members)


async def _child_changes(
    reader: CachingRowReader, writer: ChildTableWriter, causes: dict[str, ForeignKeyChange], deletes: bool
) -> list[RowChange]:
    table, cause = writer.table, next(iter(causes.values()))
    if cause.key not in table.foreign_keys:
        raise TableRedefined(table)
    await reader.load_rows_and_entries(rows=causes)
    entry_of = IndexKeyBuilder(table, cause.key.columns, index_prefix(table, cause.key.child_index)).key
    old = {key: row for key, one in causes.items() if (row := reader.row(key)) and entry_of(row) == one.child_entry}
    if len(old) < len(causes):
        await reader.check_stale_reads()
        raise SqlError("XX002", f'index "{cause.key.name}" does not match its table', "run REINDEX TABLE")
    if deletes:
        return deletions(old)
    values = dict[int, Texts]()
    for part, place in enumerate(table.column_positions(cause.key.columns)):
        if cause.action == SET_DEFAULT:
            values[place] = await writer.default_values(table.columns[place], len(old))
        else:
            values[place] = [one.replacement[part] if one.replacement else None for one in causes.values()]
    return await writer.assign_values(old, values)
