"""Carries out the statements that create, change and drop owned tables, while they are written. Does I/O: it waits.

A change waits for the tables' writers (leases.py), publishes the new definitions and raises their fences (fences.py).
From then on all writes follow them, and the older rows are validated and given their entries. If that fails, the old
definitions are published again. In a block (block.py) no other session writes the tables, and keys that a definition no
longer has stay until the commit.

Invariant: queries use an index only when it is complete. So a statement that is interrupted at any point leaves at most
an index that is not ready, or keys that nothing reads.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Protocol

from msgspec import structs

from workers.engines.sql.ddl.batches import BatchRunner, retry_transient
from workers.engines.sql.ddl.definitions import DraftContext, SchemaDraft
from workers.engines.sql.ddl.leases import LeaseDrain
from workers.engines.sql.ddl.primary_keys import RowRenamer
from workers.engines.sql.ddl.rebuild import TableRebuilder
from workers.engines.sql.ddl.verified_expressions import refuse_unverified
from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.owned_ddl import (
    Action,
    AddColumn,
    Alter,
    Constraint,
    CreateTable,
    NamedObjectsStatement,
    Rename,
)
from workers.engines.sql.parse.scanner import quote_identifier
from workers.engines.sql.parse.stored_expressions import is_volatile, parse_expression_tree, referenced_sequences
from workers.engines.sql.plan.index_keys import key_builder
from workers.engines.sql.read.owned_reads import CachingRowReader, table_being_written
from workers.engines.sql.rewrite.former_rules import computed_texts
from workers.engines.sql.schema.claims import only_adds
from workers.engines.sql.schema.names import definition_exists_error
from workers.engines.sql.schema.namespaces import missing_schema_error, schema_entry_name
from workers.engines.sql.schema.owned_keys import (
    bucket_keys,
    index_prefix,
    sequence_keys,
    sequences_prefix,
)
from workers.engines.sql.schema.sequences import ColumnSequence, find_sequence
from workers.engines.sql.schema.table import (
    BUCKETS,
    BUCKETS_MAX,
    CURRENT_RULES,
    ENUM,
    PRESENCE,
    PRIMARY,
    Column,
    ForeignKey,
    Index,
    Table,
)
from workers.engines.sql.txn.fences import TableRedefined, bump_schema_fences
from workers.engines.sql.values import storing
from workers.engines.sql.values.ordered_keys import OrderedIndex, entry_commands
from workers.engines.sql.wire import Changes, Dialect, Redefine
from workers.engines.sql.write import constraints, per_row
from workers.engines.sql.write.constraints import RowChange
from workers.engines.sql.write.owned_writes import GIVEN, evaluate_stored
from workers.engines.sql.write.writes import QueryScope, Select


class Catalog(Protocol):
    """The definitions that all nodes share. Methods raise SqlError."""

    async def latest_definitions(self, names: frozenset[str] | None) -> list[Table]: ...
    async def redefine(self, asked: Redefine, is_cleanup: bool = False) -> None: ...


class Settle(Protocol):
    """Is given the tables that are about to change, which the session's transaction may have used. It may make the
    statement begin again."""

    async def __call__(self, tables: list[str], needs_block: bool, allows_reads: bool = False) -> None:
        """needs_block: even if the statement is alone. allows_reads: the old definitions stay valid for queries."""


class SchemaChanger:
    """Runs one DDL statement. Methods raise SqlError."""

    def __init__(
        self,
        catalog: Catalog,
        user: bytes,
        batches: BatchRunner,
        select: Select,
        dialect: Dialect,
        context: DraftContext,
        settle: Settle,
        drain: LeaseDrain,
        commits_at_once: bool,
    ) -> None:
        """commits_at_once: the statement is its whole transaction."""
        self._context, self._commits_at_once = context, commits_at_once
        self._catalog, self._user, self._batches = catalog, user, batches
        self._select, self._dialect, self._settle, self._drain = select, dialect, settle, drain

    @property
    def _in_transaction_block(self) -> bool:
        return bool(self._batches.log.block)

    async def _load_draft(self) -> SchemaDraft:
        tables = await retry_transient(partial(self._catalog.latest_definitions, None))
        return SchemaDraft(tables, self._context)

    async def _publish_definitions(self, tables: Sequence[Table]) -> list[Table]:
        """Stores the next versions of these tables at a moment when no transaction writes them, and returns them."""
        try:
            if not self._in_transaction_block:
                await self._drain.begin(one.name for one in tables if one.version and not one.is_dropped)
            return await self._store_definitions(tables)
        finally:
            self._drain.end()

    async def _store_definitions(
        self, tables: Sequence[Table], fences: bool = True, is_cleanup: bool = False
    ) -> list[Table]:
        """Stores the next versions of these tables, and returns them. After the fences no older one is used."""
        wanted = [structs.replace(table, version=table.version + 1) for table in tables]
        names, attempts = frozenset(table.name.lower() for table in tables), 0

        async def fetch_stored_tables() -> list[Table]:
            found = {table.name: table for table in await self._catalog.latest_definitions(names)}
            return [
                found[one.name] for one in wanted if one.name in found and _is_same_definition(found[one.name], one)
            ]

        async def attempt() -> list[Table]:
            nonlocal attempts
            attempts += 1
            if attempts == 1 or len(await fetch_stored_tables()) < len(wanted):  # the reply may have been lost
                try:
                    await self._catalog.redefine(Redefine(self._user, wanted), is_cleanup)
                except SqlError as error:  # an earlier attempt may have been applied late
                    if attempts == 1 or error.code != "55006" or len(await fetch_stored_tables()) < len(wanted):
                        raise
            return await fetch_stored_tables()

        published = await retry_transient(attempt)
        for table in wanted:
            if fences and not self._in_transaction_block and table.version > 1:
                await self._abort_stale_transactions(table)
        if len(published) < len(wanted) and wanted[0].version > 1:
            raise SqlError("55006", f'another statement has changed "{wanted[0].name}" meanwhile')
        return published

    async def _abort_stale_transactions(self, table: Table) -> None:
        try:
            await retry_transient(partial(bump_schema_fences, self._batches.transaction.keys, table))
        finally:
            self._batches.transaction.keys.release()

    # ---- tables ----

    async def purge_dropped_table(self, name: str) -> None:
        """Deletes the keys of a dropped table that still has this name."""
        for old in await retry_transient(partial(self._catalog.latest_definitions, frozenset([name.lower()]))):
            if old.is_dropped:
                await self._catalog.redefine(Redefine(self._user, [old], is_trial=True))
                await self._finish_drop(*await self._publish_definitions([old]))

    async def create(self, wanted: CreateTable) -> None:
        await self.purge_dropped_table(wanted.name)
        draft = await self._load_draft()
        if wanted.unless_there and draft.find_definition(wanted.name):
            return
        draft.create(wanted)
        table = draft.require_owned_table(wanted.name)
        await self._catalog.redefine(Redefine(self._user, [after for _, after in draft.changes], is_trial=True))
        await self._check_expressions(None, table)
        await self._check_prefix_unused(table)
        parents = [after for before, after in draft.changes if before is not None]
        await self._settle([parent.name for parent in parents], False, allows_reads=True)
        try:
            await self._publish_definitions([structs.replace(table, version=0), *parents])
        except SqlError as error:
            if error.code != "55006" or not (await self._load_draft()).find_definition(table.name):
                raise
            if not wanted.unless_there:
                raise definition_exists_error(table.kind, table.name, table.name) from None

    async def _check_prefix_unused(self, table: Table) -> None:
        """Refuses a new table if keys with its prefixes exist. Leftover sequence counters are harmless."""
        harmless = sequences_prefix(table).encode()
        async for keys in self._batches.scan_keys(table.prefix, table.index_entries_prefix):
            if (key := next((key for key in keys if not key.startswith(harmless)), None)) is None:
                continue
            if (await self._load_draft()).find_definition(table.name) is None:
                name = key[:128].decode(errors="replace")
                hint = f"delete the keys {name[: len(table.prefix)]}*, or choose another name"
                raise SqlError("42710", f'the key "{name}" is where the table would keep its own', hint)
            return

    async def drop(self, wanted: NamedObjectsStatement) -> list[str]:
        """Returns the names that are not those of owned tables."""
        tables = await retry_transient(
            partial(self._catalog.latest_definitions, frozenset(map(str.lower, wanted.names)))
        )
        named = {name: next((table for table in tables if table.name == name), None) for name in wanted.names}
        noun = wanted.tag.removeprefix("DROP ").lower()
        of_columns = list[ColumnSequence]()
        for name, table in named.items():
            if table is not None and not table.is_dropped:
                if table.object_kind_name != noun:
                    raise SqlError("42809", f'"{name}" is a {table.object_kind_name}, not a {noun}')
            elif (
                noun == "sequence"
                and (sequence := find_sequence((await self._load_draft()).tables, name))
                and sequence.name == name
            ):
                of_columns.append(sequence)
            elif (table is None or self._in_transaction_block) and not wanted.if_there:
                raise SqlError("42704" if noun == ENUM else "42P01", f'{noun} "{name}" does not exist')
        owned = [table for table in named.values() if table is not None and table.is_owned]
        draft = await self._load_draft() if owned or of_columns else SchemaDraft([])
        for sequence in of_columns:
            draft.drop_column_sequence(sequence, wanted.cascades)
        draft.drop([table.name for table in owned if not table.is_dropped], wanted.cascades)
        await self._publish_drop(draft, [table for table in owned if table.is_dropped])
        return [name for name, table in named.items() if table is not None and not table.is_owned]

    async def drop_schemas(self, wanted: NamedObjectsStatement) -> None:
        draft, names = await self._load_draft(), list[str]()
        for schema in wanted.names:
            members = [table.name for table in draft.tables if table.schema == schema]
            if members and not wanted.cascades:
                raise SqlError(
                    "2BP01", f"cannot drop schema {schema} because {members[0]} depends on it", "add CASCADE"
                )
            if draft.find_definition(entry := schema_entry_name(schema)):
                names += [*members, entry]
            elif not wanted.if_there:
                raise missing_schema_error(schema)
        draft.drop([*dict.fromkeys(names)], wanted.cascades)
        await self._publish_drop(draft, [])

    async def drop_all(self) -> None:
        """Empties the database."""
        tables = await retry_transient(partial(self._catalog.latest_definitions, None))
        draft = SchemaDraft(tables, self._context)
        draft.drop([table.name for table in draft.tables], cascades=True)
        await self._publish_drop(draft, [table for table in tables if table.is_dropped])

    async def _publish_drop(self, draft: SchemaDraft, unfinished: list[Table]) -> None:
        """unfinished: tables that an earlier statement has dropped without deleting all their keys."""
        changes = draft.changes + [(table, table) for table in unfinished]
        if changes:
            await self._catalog.redefine(Redefine(self._user, [after for _, after in changes], is_trial=True))
            await self._settle([after.name for _, after in changes], bool(draft.changes))
            published = await self._publish_definitions([after for _, after in changes])
            if not self._in_transaction_block:
                await self.clean_up({new.name: (old, new) for (old, _), new in zip(changes, published, strict=True)})

    async def clean_up(self, changes: Changes) -> None:
        """Deletes the keys that committed changes have left without a use."""
        for before, table in changes.values():
            if table is not None and table.is_dropped:
                await self._finish_drop(table)
            elif table is not None and table.is_owned:
                is_new = before is None or before.origin != table.origin
                await self._delete_obsolete_keys(
                    structs.replace(table, last_index=0) if is_new or not before else before, table
                )

    async def _finish_drop(self, table: Table) -> None:
        with suppress(TableRedefined):  # another statement has published a newer version, and takes over
            await self._batches.delete_prefix(table, table.prefix)
            await self._batches.delete_index_entries(table)
            await retry_transient(partial(self._catalog.redefine, Redefine(self._user, [], [table]), is_cleanup=True))

    # ---- changes ----

    async def alter(self, wanted: Alter | NamedObjectsStatement) -> str:
        """Checks all actions against the definitions, and then applies them. During an upgrade, earlier actions stay if
        a later one fails. Returns a notice for the client, or nothing."""
        draft = await self._load_draft()
        actions = draft.resolve_alter_actions(wanted)
        for name, _ in actions[:1]:  # missing rights are reported before other errors
            await self._catalog.redefine(Redefine(self._user, [draft.require_owned_table(name)], is_trial=True))
        for name, action in actions:
            draft.alter(name, action)
            draft.mark_indexes_built(name)
        if len(actions) > 1 and (tables := [after for _, after in draft.changes]):
            await self._catalog.redefine(Redefine(self._user, tables, is_trial=True))
            await self._settle([table.name for table in tables], True, _are_additions(draft.changes))
        for done, (name, action) in enumerate(actions):
            try:
                await self._run_action(name, action, is_alone=self._commits_at_once and len(actions) == 1)
            except SqlError as error:
                if done and not self._in_transaction_block:
                    message = f"{error.message}; the first {done} of the statement's changes stay"
                    raise SqlError(error.code, message, error.hint).with_fields(**error.fields) from None
                raise
        return draft.notice

    async def _run_action(self, name: str, action: Action, is_alone: bool) -> None:
        if isinstance(action, Rename) and not action.part:
            await self.purge_dropped_table(action.new)
        draft = await self._load_draft()
        table = draft.require_owned_table(name)
        draft.alter(name, action)
        if isinstance(action, Constraint) and action.purpose == PRIMARY:
            await self._add_primary_key(table, draft.require_owned_table(name), is_alone)
            return
        if isinstance(action, AddColumn) and draft.changes and _default_differs_by_row(action.column):
            await self._catalog.redefine(Redefine(self._user, [table], is_trial=True))
            await self._settle([after.name for _, after in draft.changes], True)
            draft.conversions[table.name] = {action.column.name: action.column.default or action.column.expression}
            draft.mark_indexes_built(name)
        if not (draft.conversions or draft.moved or draft.counters):
            await self._apply_definition_changes(
                [(before, after) for before, after in draft.changes if before is not None]
            )
            return
        await self._rebuild_table(draft)

    async def _add_primary_key(self, before: Table, after: Table, is_alone: bool) -> None:
        """Lets the key name the rows, as that of a new table does. Other sessions wait for the table."""
        primary = structs.replace(after.indexes[-1], number=0, is_ready=True)
        after = structs.replace(after, indexes=[*before.indexes, primary], last_index=before.last_index)
        await self._catalog.redefine(Redefine(self._user, [after], is_trial=True))
        await self._settle([before.name], True)
        batches = self._batches.nested_runner()
        batches.is_undoable = not is_alone
        renamer = RowRenamer(batches, before, primary)
        try:
            await renamer.run()
        except SqlError:
            if is_alone:
                batches = self._batches.nested_runner(ignores_cancel=True)
                batches.is_undoable = False
                with suppress(SqlError):
                    await renamer.delete_entries(batches)
            raise
        await self._publish_definitions([after])

    async def _rebuild_table(self, draft: SchemaDraft) -> None:
        """Applies a change that converts or moves keys, while other sessions wait for the tables."""
        changes, rebuilder = draft.changes, TableRebuilder(self._batches, self._select, self._dialect)
        old, keys = {before.name: before for before, _ in changes if before}, draft.converted_keys()
        await self._catalog.redefine(Redefine(self._user, [after for _, after in changes], is_trial=True))
        await self._settle([*old, *(name for key in keys for name in (key.child, key.parent))], True)
        for name in draft.moved:
            await self._check_prefix_unused(draft.require_owned_table(name))
        for name, expressions in draft.conversions.items():
            await rebuilder.stage_converted_rows(old[name], draft.require_owned_table(name), expressions)
        await self._publish_definitions(
            [after if before else structs.replace(after, version=0) for before, after in changes]
        )
        current = await self._load_draft()
        for move in draft.counters:
            await rebuilder.move_sequence_counter(move, current.require_owned_table(move.table))
        for table in map(current.require_owned_table, [*draft.moved, *draft.conversions]):
            await self._check_expressions(None, table)
            if table.name in draft.moved:
                await rebuilder.copy_to_renamed_table(old[draft.moved[table.name]], table)
            else:
                await rebuilder.insert_staged_rows(table)
                await self._validate_existing_rows(structs.replace(table, checks=[]), table)
        for key in (key for key in keys if key.is_valid):
            child = current.require_owned_table(key.child)
            await self._batches.run_over_rows(child, partial(_check_foreign_key, key))

    async def _apply_definition_changes(self, changes: list[tuple[Table, Table]]) -> None:
        if not changes:
            return
        await self._catalog.redefine(Redefine(self._user, [after for _, after in changes], is_trial=True))
        for before, after in changes:
            await self._check_expressions(before, after)
        drops_column = any(len(after.columns) < len(before.columns) for before, after in changes)
        await self._settle([after.name for _, after in changes], drops_column, _are_additions(changes))
        changes = [await self._prepare_existing_rows(before, after) for before, after in changes]
        published = await self._publish_definitions([after for _, after in changes])
        try:
            for (before, _), table in zip(changes, published, strict=True):
                await self._validate_existing_rows(before, table)
                if len(table.columns) < len(before.columns):
                    await TableRebuilder(self._batches, self._select, self._dialect).erase_retired_fields(table)
                for index in _new_indexes(before, table):
                    await self._batches.run_over_rows(table, partial(_build_index, index))
        except SqlError:
            if not self._in_transaction_block:
                with suppress(SqlError):
                    await self._revert_definitions([before for before, _ in changes], published)
            raise
        for (before, _), table in zip(changes, published, strict=True):
            if _new_indexes(before, table):
                indexes = [structs.replace(index, is_ready=True) for index in table.indexes]
                await self._store_definitions([structs.replace(table, indexes=indexes)], fences=False)
            else:
                await self._delete_obsolete_keys(before, table)

    async def order_indexes(self, name: str) -> str:
        """Gives the indexes of earlier releases their ordered entries. They serve equality meanwhile, also after an
        interruption. Returns an empty notice."""
        before = (await self._load_draft()).require_owned_table(name)
        await self._catalog.redefine(Redefine(self._user, [before], is_trial=True))
        await self._settle([before.name], False)
        indexes = [
            structs.replace(one, buckets=BUCKETS, is_upgrading=True) if one.lacks_order else one
            for one in before.indexes
        ]
        (table,) = await self._publish_definitions([structs.replace(before, indexes=indexes)])
        await self._batches.run_over_rows(
            table, partial(_add_ordered_entries, [one for one in indexes if one.is_upgrading])
        )
        indexes = [structs.replace(one, is_upgrading=False) for one in indexes]
        await self._delete_obsolete_keys(
            before, *await self._publish_definitions([structs.replace(table, indexes=indexes)])
        )
        return ""

    async def _revert_definitions(self, tables: list[Table], failed: list[Table]) -> None:
        self._batches = self._batches.nested_runner(ignores_cancel=True)
        restored = [
            structs.replace(table, version=one.version, last_index=one.last_index, retired=_retired_fields(one, table))
            for table, one in zip(tables, failed, strict=True)
        ]
        try:
            with suppress(SqlError):  # a failed change must not stay, even if its statement cannot wait any longer
                await self._drain.begin(table.name for table in restored)
            restored = await self._store_definitions(restored, is_cleanup=True)
        finally:
            self._drain.end()
        for before, table in zip(failed, restored, strict=True):
            await self._delete_obsolete_keys(before, table)

    async def _delete_obsolete_keys(self, before: Table, table: Table) -> None:
        """Deletes the keys that only earlier definitions had. A block does so after its commit."""
        if self._in_transaction_block:
            return
        numbers = {*(index.number for index in before.indexes), *range(before.last_index + 1, table.last_index + 1)}
        numbers -= {index.number for index in table.indexes}
        without_sets = {index.number for index in before.indexes if not index.has_value_sets}
        upgraded = {one.number for one in before.indexes} & {
            one.number for one in table.indexes if not one.has_value_sets
        }
        buckets = [key for number in numbers for key in bucket_keys(table, number, BUCKETS_MAX)]
        sequences = sequence_keys(before) - sequence_keys(table)
        with suppress(TableRedefined):  # nothing reads what is left, and DROP TABLE deletes it
            for number in (numbers | upgraded) - without_sets - {0}:
                await self._batches.delete_prefix(table, index_prefix(table, number))
            await self._batches.delete_keys(table, [*sequences, *buckets])

    # ---- existing rows ----

    async def _has_matching_row(self, table: Table, text: str, rules: int = CURRENT_RULES) -> bool:
        """Whether the table has a row that meets the condition."""
        query = f"SELECT 1 FROM {quote_identifier(table.name)} WHERE {text} LIMIT 1"
        scope = QueryScope(is_definition=True, rules=rules)
        found = await retry_transient(partial(self._select, query, scope))  # the rows may be reloading
        return bool(found.num_rows)

    async def _evaluate_default(self, table: Table, column: Column) -> str | None:
        found = await per_row.evaluate_per_row(
            self._select, "DEFAULT", f"({column.default})", QueryScope(is_definition=True, rules=column.rules)
        )
        is_constant = "A_Const" in parse_expression_tree(column.default)
        texts = (storing.assigned_texts if is_constant else computed_texts)(found.column(0), column)
        return storing.normalize_values(texts, table, column, self._dialect)[0]

    async def _check_default(self, table: Table, column: Column) -> None:
        """Checks that a default can be evaluated, without advancing a sequence."""
        if not (names := referenced_sequences(column.default)):
            await self._evaluate_default(table, column)
            return
        tables = (await self._load_draft()).tables
        for name in names:
            if not (find_sequence(tables, name) or find_sequence([table], name)):
                raise SqlError("42P01", f'sequence "{name}" does not exist')
        await self._select(
            f"SELECT ({column.default}) FROM range(0)", QueryScope(is_definition=True, rules=column.rules)
        )

    async def _check_expressions(self, before: Table | None, table: Table) -> None:
        """Refuses defaults and checks that could never be evaluated."""
        for column in table.columns:
            if column.default and (before is None or column not in before.columns):
                await self._check_default(table, column)
            if column.expression and before is None:
                await evaluate_stored(self._select, table, "GENERATED", column.expression, column.rules, {})
        for check in (check for check in table.checks if before is None or check not in before.checks):
            rows = storing.to_arrow(table, {}).drop_columns(table.key_column)
            source = f"{quote_identifier(GIVEN)} AS {quote_identifier(table.name)}"
            scope = QueryScope(None, {GIVEN: rows}, without=table.name, is_definition=True, rules=check.rules)
            await self._select(f"SELECT 1 FROM {source} WHERE ({check.expression})", scope)
        await refuse_unverified(self._select, before, table)

    async def _prepare_existing_rows(self, before: Table, after: Table) -> tuple[Table, Table]:
        """Refuses a change that the rows violate, and gives them the fields that it needs before it is published."""
        filling, added = dict[str, str](), [one for one in after.columns if one.path not in before.field_paths]
        for column in added:
            if column.default and (text := await self._evaluate_default(after, column)) is not None:
                filling[column.path] = text
            elif column.not_null and await self._has_matching_row(before, "true"):
                raise constraints.null_values_error(after, column)
        if len(after.columns) < len(before.columns) and not any(one.not_null for one in after.columns):
            filling[PRESENCE] = ""
        if [one.name for one in after.columns] == [one.name for one in before.columns]:
            await self._validate_existing_rows(before, after)
        unvalidated = {key.child_index for key in before.foreign_keys if not key.is_valid}
        for key in after.foreign_keys:
            if key.is_valid and key.child_index in unvalidated:
                await self._batches.run_over_rows(before, partial(_check_foreign_key, key))
        if filling:
            retired = [*before.retired, *filling.keys() - {PRESENCE}]
            (before,) = await self._publish_definitions([structs.replace(before, filling=filling, retired=retired)])
            await self._batches.run_over_rows(before, _backfill_rows)
            before = structs.replace(before, filling={})
        return before, structs.replace(after, version=before.version, filling={})

    async def _validate_existing_rows(self, before: Table, table: Table) -> None:
        """Raises SqlError if a row violates what is new in the definition."""
        earlier = {column.path: column for column in before.columns}
        for column in table.columns:
            name, old = quote_identifier(column.name), earlier.get(column.path)
            if (
                column.not_null
                and not (old and old.not_null)
                and await self._has_matching_row(table, f"{name} IS NULL")
            ):
                raise constraints.null_values_error(table, column)
            is_shorter = old is not None and 0 < column.chars_max < (old.chars_max or column.chars_max + 1)
            if is_shorter and await self._has_matching_row(table, f"length({name}) > {column.chars_max}"):
                raise SqlError("22001", f'column "{column.name}" has values of more than {column.chars_max} characters')
        for check in table.checks:
            is_new = check.is_valid and check.name not in [one.name for one in before.checks if one.is_valid]
            if is_new and await self._has_matching_row(table, f"NOT ({check.expression})", check.rules):
                message = f'check constraint "{check.name}" of relation "{table.name}" is violated by some row'
                raise constraints.violation_error("23514", message, table, constraint=check.name)


def _are_additions(changes: Sequence[tuple[Table | None, Table]]) -> bool:
    return all(before is not None and only_adds(before, after) for before, after in changes)


def _default_differs_by_row(column: Column) -> bool:
    return bool(column.generated or column.expression) or is_volatile(column.default)


def _is_same_definition(stored: Table, wanted: Table) -> bool:
    return structs.replace(stored, number=wanted.number, origin=wanted.origin) == wanted


def _new_indexes(before: Table, table: Table) -> list[Index]:
    return [index for index in table.indexes if index.number > before.last_index]


def _retired_fields(failed: Table, table: Table) -> list[str]:
    """Returns the hash fields that a failed change may have left in rows, and that no column reads."""
    return [*({*table.retired, *failed.retired, *failed.field_paths} - {*table.field_paths})]


async def _backfill_rows(reader: CachingRowReader, keys: list[str]) -> None:
    pairs = [word.encode() for pair in table_being_written(reader).filling.items() for word in pair]
    await reader.load_rows_and_entries(entries=keys)
    for key in filter(reader.row_keys_in_index_entry, keys):
        reader.lock(key)
        reader.step.commands.append((b"HSET", key.encode(), *pairs))


async def _check_foreign_key(key: ForeignKey, reader: CachingRowReader, keys: list[str]) -> None:
    changes = [RowChange(one, None, row) for one, row in (await reader.existing_rows(keys)).items()]
    await constraints.check_foreign_keys(
        reader, [*constraints.new_references(table_being_written(reader), key, changes)]
    )


async def _add_ordered_entries(indexes: list[Index], reader: CachingRowReader, keys: list[str]) -> None:
    rows = await reader.existing_rows(keys)
    for key in rows:
        reader.lock(key)
    for index in (OrderedIndex(table_being_written(reader), one) for one in indexes):
        reader.step.commands += entry_commands(index.entry(key, row) for key, row in rows.items())


async def _build_index(index: Index, reader: CachingRowReader, keys: list[str]) -> None:
    """Gives rows their entries in a new index."""
    if index.buckets:
        await _add_ordered_entries([index], reader, keys)
    if not index.has_value_sets:
        return
    table, step = table_being_written(reader), reader.step
    entry_of = key_builder(table, index)
    rows = {key: row for key, row in (await reader.existing_rows(keys)).items() if entry_of.key(row)}
    entries = {key: entry_of.key(row) or "" for key, row in rows.items()}
    for key, entry in entries.items():
        reader.lock(key)
        step.entries.setdefault(entry, {})[key] = True
    await reader.load_rows_and_entries(entries=entries.values() if index.is_unique else ())
    for key, entry in entries.items() if index.is_unique else ():
        reader.lock(entry)
        if len(reader.row_keys_in_index_entry(entry)) > 1:
            await reader.check_stale_reads()
            raise constraints.duplicated_value_error(table, index, rows[key])
    for reference in (one for one in table.foreign_keys if one.name == index.name and one.is_valid):
        await _check_foreign_key(reference, reader, [*rows])
    step.commands += constraints.index_entry_commands(step)
