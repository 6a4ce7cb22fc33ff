"""What a session has read and written since its last commit. Does I/O: it asks the worker for marks.

Each written key has a mark (marks.py) from a time at which it was as the statement saw it, and all writes go into one
MULTI. So a commit applies all of them to unchanged keys, or none. Locks (locks/) keep other sessions from ending these
marks, and those that end with a leadership are renewed (renewal.py). So only Redis commands, new definitions and lost
locks make a commit fail at READ COMMITTED.

Above READ COMMITTED, each snapshot is taken between two equal marks of all that the transaction has read, so its
statements see one state. A SERIALIZABLE commit also checks these marks, so that state still holds when it writes.
The ranges that it has read of ordered indexes (ranges.py) are compared in the same places, while the marks hold.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from enum import Enum
from itertools import chain
from typing import Any, NamedTuple

import pyarrow as pa

from workers.engines.sql.database import TRANSIENT
from workers.engines.sql.errors import SqlError
from workers.engines.sql.locks.session_locks import (
    SessionLocks,
    Wanted,
    change_lock_name,
    key_lock_name,
)
from workers.engines.sql.locks.table import Strength
from workers.engines.sql.memory.unfit_values import to_marked_arrow
from workers.engines.sql.once import cached_on_argument
from workers.engines.sql.parse.locking import LockMode
from workers.engines.sql.plan.statements import TableRead
from workers.engines.sql.reversible import ReversibleChanges
from workers.engines.sql.run.execute import UncommittedRows
from workers.engines.sql.run.peers import SnapshotSizes
from workers.engines.sql.schema.owned_keys import fences_prefix, index_prefix
from workers.engines.sql.schema.sequences import ColumnSequence, LastValues
from workers.engines.sql.schema.table import Command, ForeignKey, Table
from workers.engines.sql.txn.dependencies import Dependencies
from workers.engines.sql.txn.effects import Effects
from workers.engines.sql.txn.fences import Newest
from workers.engines.sql.txn.lock_loss import commit_while_locked
from workers.engines.sql.txn.marks import (
    CONFLICT,
    NEVER_HOLDS,
    ConnectionPool,
    KeyClient,
    Marks,
    key_exists,
    watch_names_for_prefix,
)
from workers.engines.sql.txn.quiet_tables import READS_MIN, QuietTables
from workers.engines.sql.txn.ranges import PendingMembers, SeenRange, compare_command
from workers.engines.sql.txn.renewal import MarkedKey, MarkRenewal, has_value
from workers.engines.sql.txn.undo_log import UndoLog
from workers.engines.sql.values.storing import Texts

ROWS_MAX = 50_000  # fewer than the keys that a worker can watch
BYTES_MAX = 16 << 20  # a transaction of the node takes 17 MiB, with its own framing
FRAME_BYTES = 16  # the overhead for each argument of a command
EARLY_KEYS_MAX = 100  # a statement with more keys reads them before it asks for locks
COMMITS_MAX = 500  # attempts while other columns of parent rows keep changing
GUARDED_COMMANDS = 200  # a commit with more commands is large
RENEWALS_MAX = 10  # attempts while marks keep ending
DATA_ERRORS = "21", "22", "23"  # the classes of SQLSTATEs that the values of rows can cause
REFUSED_S = 0.05  # the pause after the cluster has refused a commit for the moment
TOO_LARGE = (
    "54000",
    f"a transaction can write at most {ROWS_MAX} rows and {BYTES_MAX >> 20} MiB",
    "write fewer rows at a time, or use COPY with ATOMIC false",
)
READS_TOO_MUCH = "54000", f"a transaction can keep track of at most {ROWS_MAX} keys; a scanned table counts as 1024"


class Isolation(Enum):
    """The isolation levels, with their SQL names."""

    READ_COMMITTED = "read committed"
    REPEATABLE_READ = "repeatable read"
    SERIALIZABLE = "serializable"


class StaleRead(SqlError):
    """A row has changed since the running statement read it. The statement can be computed again."""

    def __init__(self, table: Table | None = None, keys: Sequence[str] = ()) -> None:
        """keys: rows of the table that should be locked first, or else they might change each time."""
        super().__init__(*CONFLICT)
        self.table, self.keys = table, keys


class ReadsInvalidated(SqlError):
    """Something has changed that an earlier query read. Repeating the running query does not help."""

    def __init__(self, reason: str = "") -> None:
        super().__init__(*(CONFLICT[0], reason, "begin the transaction again") if reason else CONFLICT)


class ForeignKeyChange(NamedTuple):
    """A value of a foreign key that a write has added to the child table, or removed from the parent."""

    key: ForeignKey
    parent_entry: str  # the index keys of the value in the parent and in the child
    child_entry: str
    values: str  # the key as an error message shows it
    is_new: bool
    restricts: bool  # RESTRICT: another parent row with the value does not satisfy the check
    action: str = ""  # the action on the rows that refer to a removed value
    replacement: Texts | None = None  # the new values for ON UPDATE CASCADE


Entries = dict[str, dict[str, bool]]  # by the key of an index entry: whether the keys of rows are added or removed


@dataclass
class StatementStep:
    """The reads and writes of one attempt to run a statement."""

    table: Table | None = None  # the written table
    locks: LockMode = LockMode.NONE  # how the statement locks the rows that it reads
    locks_early: bool = False  # it may ask for the locks of its writes before it reads
    taken: Marks = field(default_factory=dict)  # the WATCH version of each key from before it was read
    locked: Marks = field(default_factory=dict)
    rows: dict[str, Texts | None] = field(default_factory=dict)  # new rows by key, or None for a deleted one
    inserted: set[str] = field(default_factory=set)
    conflicting_rows: tuple[str, ...] = ()  # the keys of those that ON CONFLICT DO UPDATE has met
    columns: set[int] = field(default_factory=set)  # the positions of the assigned columns
    commands: list[Command] = field(default_factory=list)
    dependencies: Dependencies = field(default_factory=Dependencies)
    parents: Marks = field(default_factory=dict)  # keys locked FOR KEY SHARE, which must still exist at the commit
    effects: Effects | None = None  # Redis commands and notifications, which follow all rows
    # For an owned table:
    entries: Entries = field(default_factory=dict)
    references: list[ForeignKeyChange] = field(default_factory=list)  # references that are checked at the commit
    sequences: dict[str, int] = field(default_factory=dict)  # the counters of restarted sequences, by key
    followers: list[StatementStep] = field(
        default_factory=list
    )  # the statement's further steps: referential_actions.py
    timing: dict[str, bool] | None = None  # the modes after SET CONSTRAINTS
    count: int | None = None  # changed rows; `rows` has two keys for a changed primary key
    result: pa.Table | None = None  # the rows of RETURNING

    def lock_conflicting_rows(self, keys: Iterable[str]) -> None:
        """ON CONFLICT DO UPDATE locks a row even if its WHERE then leaves it alone."""
        self.conflicting_rows = tuple(sorted(keys))
        for key in self.conflicting_rows:
            self.dependencies.add_row(key, Strength.NO_KEY_UPDATE)
            if (name := key.encode()) in self.taken:
                self.locked[name] = self.taken[name]

    @property
    def size(self) -> int:
        size = sum(map(len, chain.from_iterable(self.commands))) + FRAME_BYTES * sum(map(len, self.commands))
        return size + self.effects.size if self.effects else size

    @property
    def versions_to_check(self) -> Marks:
        """The marks that must hold at the commit. A key that an earlier step wrote may have its mark only there."""
        return self.locked | {key: self.taken[key] for key in map(str.encode, self.rows) if key in self.taken}


class Transaction:
    """The transaction of one session. Methods raise SqlError."""

    def __init__(
        self, connections: ConnectionPool, locks: SessionLocks | None = None, newest: Newest | None = None
    ) -> None:
        """The caller releases `locks`."""
        self.keys, self._locks, self._newest = KeyClient(connections), locks, newest
        self.isolation = Isolation.READ_COMMITTED
        self.is_one_statement = False  # the commit follows at once, so no constraint needs to be deferred
        self.last_values = LastValues()
        self.at_end: Callable[[], None] | None = None  # is called once, when the current transaction ends
        # Must be set before a step defers a reference.
        self.check_references: Callable[[StatementStep, list[ForeignKeyChange]], Awaitable[None]]
        self._forget_reads()
        self._forget_steps()

    def _forget_reads(self) -> None:
        self._read: Marks = {}
        self._ranges: set[SeenRange] = set()
        self._quiet = QuietTables()
        self._row_counts: dict[int, int] = {}  # the sizes of scanned tables, by their numbers
        self.outlasts_statement = False  # it cannot be run again after a conflict, so its marks must be renewable
        self._renewal = MarkRenewal(self.keys, self._newest)
        self._is_doomed = False  # `commit_early` has failed and dropped steps, which no savepoint brings back
        self._committed_steps = 0  # the number of steps that `commit_early` has made permanent

    def _forget_steps(self) -> None:
        self._steps: list[StatementStep] = []
        self._undo: list[tuple[ReversibleChanges, int, dict[str, bool]]] = []  # with `_size` and `_timing`
        self._checked: Marks = {}
        self._checked_again: set[MarkedKey] = set()  # other marks that later steps have of the keys in `_checked`
        self._referenced: set[bytes] = set()  # referenced keys that are not in `_checked`
        self._rows: dict[int, dict[str, Texts | None]] = {}  # by table number
        self._tables: dict[int, Table] = {}
        self._size = 0
        self._timing: dict[str, bool] = {}  # whether SET CONSTRAINTS has deferred a constraint; "" stands for all
        self._restarts: dict[str, StatementStep] = {}  # by the key of a sequence: the last step that restarts it
        self.entries: Entries = {}
        self.members = PendingMembers()
        self.inserted: set[str] = set()  # the keys of new rows
        self.columns: set[tuple[int, int]] = set()  # assigned columns, as table number and column position

    @property
    def is_isolated(self) -> bool:
        return self.isolation is not Isolation.READ_COMMITTED

    @property
    def takes_locks(self) -> bool:
        return self._locks is not None

    @property
    def has_written(self) -> bool:
        return bool(self._rows)

    @property
    def written_rows(self) -> Iterable[dict[str, Texts | None]]:
        """The rows of each written table."""
        return self._rows.values()

    @property
    def has_watched_keys(self) -> bool:
        return bool(self._checked or self.has_read)

    @property
    def has_read(self) -> bool:
        return bool(self._read or self._ranges)

    @property
    def steps(self) -> Sequence[StatementStep]:
        return self._steps

    @property
    def has_effects(self) -> bool:
        return any(step.effects for step in self._steps)

    def effects_of_steps(self, first: int = 0) -> Effects:
        return Effects.merge(step.effects for step in self._steps[first:] if step.effects)

    @property
    def fenced(self) -> set[str]:
        """The names of the owned tables on whose definitions it depends."""
        return {*self._renewal.definitions}

    def rely_on_definitions(self, tables: Iterable[Table]) -> None:
        for table in tables:
            self._renewal.definitions.setdefault(table.name, table)

    # ---- reads ----

    @contextmanager
    def unrecorded_reads(self) -> Iterator[None]:
        """The transaction does not depend on what is read meanwhile."""
        before = self.isolation, {**self._renewal.definitions}
        self.isolation = Isolation.READ_COMMITTED
        try:
            yield
        finally:
            self.isolation, self._renewal.definitions = before
            self.keys.release()

    async def watch_and_read(
        self, step: StatementStep, keys: Iterable[str], reads: Sequence[Command] = ()
    ) -> list[Any]:
        """Gives the step a mark for each key that has none. Then runs the commands, and returns their replies."""
        unmarked = [key for key in map(str.encode, keys) if key not in step.taken]
        marks, replies = await self.keys.watch_keys_and_read(unmarked, reads)
        step.taken |= marks
        return replies

    async def read(self, step: StatementStep, keys: Sequence[str], reads: Sequence[Command]) -> list[Any]:
        """Watches keys and runs reads. An isolated transaction also verifies all its reads so far."""
        replies = await self.watch_and_read(step, keys, reads)
        if self.is_isolated:
            await self.add_reads({name: step.taken[name] for name in map(str.encode, keys)})
        return replies

    async def add_reads(self, marks: Marks, ranges: Collection[SeenRange] = (), verifies: bool = True) -> None:
        """Adds to the reads of an isolated transaction, if there is an instant at which they all hold."""
        new = {name: mark for name, mark in marks.items() if name not in self._read}
        if (earlier := len(self._read) + len(self._ranges)) + len(new) + len(ranges) > ROWS_MAX:
            raise SqlError(*READS_TOO_MUCH)
        if not verifies:
            self._quiet.forget_marks()
            await self._note_digests(marks)
        elif earlier >= READS_MIN:
            await self._verify_beside_many_reads(marks, ranges)
        elif await self._changed_reads(marks, ranges):
            raise StaleRead
        self._read |= new
        self._ranges.update(ranges)

    async def _verify_beside_many_reads(self, marks: Marks, ranges: Collection[SeenRange]) -> None:
        """Checks the earlier reads only if the new ones may have changed since that was last done."""
        keys = [*marks, *(bucket for one in ranges for bucket in one.span.buckets)]
        covering = self._quiet.marks_covering(keys)
        is_covered = covering is not None and not await self.keys.changed_ranges(ranges)
        if is_covered and await self._note_digests(marks, covering or ()) == marks | (covering or {}):
            return
        self._quiet.forget_marks()
        names = self._quiet.names_to_mark(self._renewal.definitions.values(), keys)
        prefix_marks = await self.keys.watch_key_versions(names)
        if await self._changed_reads(marks, ranges):
            raise StaleRead
        self._quiet.note_check(prefix_marks)

    async def check_stale_reads(self, step: StatementStep) -> None:
        """Raises StaleRead if a key that the step has read has changed."""
        if await self.keys.changed_keys(step.taken):
            raise StaleRead

    async def snapshot(
        self, step: StatementStep, reads: list[TableRead], hold: Callable[[], Awaitable[SnapshotSizes]]
    ) -> SnapshotSizes:
        """Takes the snapshot of a query by `hold`, after the marks that the step needs."""
        is_first = not (self.has_read or step.taken)
        verifies = self.is_isolated and not (is_first and self.isolation is Isolation.REPEATABLE_READ)
        if not (self.is_isolated or step.locks):  # the rows of an owned table are marked when they are read again
            reads = [
                one for one in reads if one.table == step.table and one.keys is not None and not one.table.is_owned
            ]
        names = {name for one in reads for name in _names_to_watch(one)}
        if len(names | self._read.keys()) > ROWS_MAX:
            raise SqlError(*READS_TOO_MUCH)
        marks = step.taken | await self.keys.watch_key_versions(names - step.taken.keys())
        held = await hold()
        marks = {name: marks[name] for name in names}
        if verifies and (changed := await self._changed_reads(marks)):
            raise SqlError(*CONFLICT) if changed.isdisjoint(step.taken) else ReadsInvalidated()
        if self.is_isolated:
            if not verifies:
                await self._note_digests(marks)
            self._verify_row_counts(reads, held)
            self._read = self._read | marks
        step.taken |= marks
        if step.locks:
            step.locked |= marks
        return held

    async def _changed_reads(self, marks: Marks, ranges: Collection[SeenRange] = ()) -> set[bytes | SeenRange]:
        """Returns those of a query's keys or ranges that have changed. Raises ReadsInvalidated if the earlier reads do
        not hold at the same instant."""
        for _ in range(RENEWALS_MAX):
            if moved := await self.keys.changed_ranges(self._ranges.union(ranges)):
                if moved.isdisjoint(self._ranges):
                    return {*moved}
                break
            current = await self._note_digests(marks, self._read)
            if (has_renewed := await self._renewal.renew(self._read.items(), current)) is None:
                break
            if not has_renewed:
                return {name for name, mark in marks.items() if current[name] != mark}
        raise ReadsInvalidated

    async def _note_digests(self, marks: Marks, others: Iterable[bytes] = ()) -> Marks:
        """Makes the marks of finished reads renewable, if that is needed. Returns the current marks of all keys."""
        if self.outlasts_statement:
            return await self._renewal.note_digests(marks, others)
        return await self.keys.watch_key_versions([*marks, *others])

    async def verify_reads(self) -> None:
        """Checks the earlier reads again after a query on time series, whose samples are outside its snapshot."""
        await self._changed_reads({})

    def _verify_row_counts(self, reads: list[TableRead], held: SnapshotSizes) -> None:
        """Raises ReadsInvalidated if a scanned table's row count has changed. WATCH misses an expired row until its
        key is deleted."""
        for number in (one.table.number for one in reads if one.keys is None and one.table.is_kept_in_memory):
            if self._row_counts.setdefault(number, held.rows[number]) != held.rows[number]:
                raise ReadsInvalidated

    # ---- writes ----

    async def lock_before_reads(
        self, step: StatementStep, keys: dict[str, Strength], changed_rows: Sequence[str] = (), is_sure: bool = False
    ) -> None:
        """Asks for the locks that a step will need if its rows are as expected. A statement that commits by itself
        reads meanwhile, since its commit notices a change, and it can begin again.

        is_sure: the step changes each of these rows that exists. If it has one, it can wait for that row's writer
        without reading it."""
        locks = self._locks
        if not (locks and step.locks_early and step.table) or step.taken or len(keys) > EARLY_KEYS_MAX:
            return
        table_lock = locks.table_lock(step.table.name)
        if self.is_isolated or locks.holds_exclusively(table_lock):
            return
        wanted = {table_lock: Strength.SHARE}
        for key, strength in keys.items():
            wanted[key_lock_name(key)] = strength
        for key in changed_rows:
            wanted[change_lock_name(key)] = Strength.UPDATE
        if self.is_one_statement:
            locks.ask_early(wanted, is_brief=True)
            return
        may_wait = is_sure and len(keys) == len(changed_rows) == 1
        locks.ask_early(wanted, is_brief=False, waits_behind=change_lock_name(changed_rows[0]) if may_wait else "")
        await locks.wait_for_early()

    async def lock(self, steps: Sequence[StatementStep]) -> bool:
        """Waits for the locks of computed steps, and returns whether any is new."""
        if (locks := self._locks) is None:
            return False
        wanted = _locks_for_steps(steps, locks)
        return bool(locks.not_yet_held(wanted)) and await locks.acquire(wanted, len(self._steps))

    async def lock_and_verify(self, steps: Sequence[StatementStep], commits_at_once: bool) -> None:
        """Gives a statement's steps their locks. Raises StaleRead if what they have read has changed before that,
        unless the commit follows and finds it."""
        is_locked_late = False
        if locks := self._locks:
            missing = locks.not_yet_held(_locks_for_steps(steps, locks))
            if not await locks.adopt_early(missing, len(self._steps)) and missing:
                is_locked_late = await locks.acquire(dict(missing), len(self._steps))
        if (is_locked_late and not commits_at_once) or (self.outlasts_statement and not self._are_renewable(steps)):
            await self.verify_steps(steps)

    def _are_renewable(self, steps: Sequence[StatementStep]) -> bool:
        return all(self._renewal.is_renewable(marked) for step in steps for marked in step.versions_to_check.items())

    def note_row(self, step: StatementStep, read: Command, reply: Any) -> None:
        """Lets the reply to a read of a whole row stand for the row when its mark is renewed."""
        if step.locks_early and not self.is_isolated:
            self._renewal.note_reply((read[1], step.taken[read[1]]), read, reply)

    def note_missing_key(self, step: StatementStep, name: bytes) -> None:
        """Says that the step has learnt from a key's mark that it does not exist."""
        self._renewal.note_missing((name, step.taken[name]))

    async def compute_step(self, step: StatementStep, computation: Awaitable[None]) -> None:
        """Awaits the computation that fills the step. Raises StaleRead if it has skipped a row or failed because of
        something that another transaction has then changed."""
        dependencies = step.dependencies
        try:
            await computation
        except SqlError as error:
            if error.code.startswith(DATA_ERRORS) and (dependencies.rows or dependencies.holders):
                await self._confirm_dependencies(step)
            raise
        if dependencies.has_skipped_row:
            await self._confirm_dependencies(step)

    async def _confirm_dependencies(self, step: StatementStep) -> None:
        if await self.lock([StatementStep(step.table, dependencies=step.dependencies)]):
            await self.check_stale_reads(step)
        if self._locks and not await step.dependencies.confirm_holders(self._locks, self.keys):
            raise StaleRead

    async def verify_steps(self, steps: Sequence[StatementStep]) -> None:
        """Raises StaleRead if what the steps depend on has changed before they had their locks."""
        marks = {name: mark for step in steps for name, mark in step.versions_to_check.items()}
        await self._recheck_parent_rows(self._parent_row_versions(steps).keys() - marks.keys())
        await self._verify_marks(marks)

    async def verify_locked_rows(self, first_step: int) -> None:
        """Raises StaleRead if a row has changed that a locking clause has read in this step or a later one."""
        steps = [step for step in self._steps[first_step:] if step.table is None]
        await self._verify_marks(
            {name: mark for step in steps for name, mark in step.locked.items() if has_value(name)}
        )

    async def _verify_marks(self, marks: Marks) -> None:
        if marks and await self._note_digests(marks) != marks:
            raise StaleRead

    def _parent_row_versions(self, steps: Sequence[StatementStep]) -> Marks:
        return {name: mark for step in steps for name, mark in step.parents.items() if name not in self._checked}

    async def _recheck_parent_rows(self, parents: Collection[bytes]) -> Marks:
        """Returns the parents' current versions. Raises StaleRead if one is gone."""
        current, found = await self.keys.watch_keys_and_read(parents, [(b"EXISTS", one) for one in parents])
        if not all(found):
            raise StaleRead
        return current

    async def _renew_marks(self, marked: Collection[MarkedKey]) -> None:
        """Raises StaleRead if a key has changed."""
        current = await self.keys.watch_key_versions({name for name, _ in marked})
        if await self._renewal.renew(marked, current) is None:
            raise StaleRead

    def add_steps(self, steps: Sequence[StatementStep]) -> None:
        """Adds all steps of a statement, or none."""
        kept = len(self._steps)
        try:
            for step in steps:
                self.add_step(step)
        except SqlError:
            self._drop_steps(kept)
            raise

    def add_step(self, step: StatementStep) -> None:
        marks = step.versions_to_check
        new = {name: mark for name, mark in marks.items() if name not in self._checked} if self._checked else marks
        parents = [
            name for name in step.parents if not (name in self._referenced or name in self._checked or name in new)
        ]
        count = len(self._checked) + len(self._referenced) + len(parents) + len(new)
        if self._size + (size := step.size) > BYTES_MAX or count > ROWS_MAX:
            raise SqlError(*TOO_LARGE)
        self._steps.append(step)
        self._undo.append((changes := ReversibleChanges(), self._size, self._timing))
        changes.update(self._checked, new)
        if len(new) < len(marks):
            changes.add(self._checked_again, marks.items() - new.items())
        if parents or self._referenced:
            changes.add(self._referenced, parents)
            changes.remove(self._referenced, new)
        self._size += size
        self._timing = self._timing if step.timing is None else step.timing
        changes.update(self._restarts, dict.fromkeys(step.sequences, step))
        changes.on_undo(self.members.note(step.commands))
        for entry, members in step.entries.items():
            changes.update_nested(self.entries, entry, members)
        if step.table is not None and step.rows:
            changes.update(self._tables, {step.table.number: step.table})
            changes.update_nested(self._rows, step.table.number, step.rows)
            changes.add(self.inserted, step.inserted)
            changes.add(self.columns, [(step.table.number, place) for place in step.columns])

    def _drop_steps(self, kept: int) -> None:
        while len(self._steps) > kept:
            self._steps.pop()
            changes, self._size, self._timing = self._undo.pop()
            changes.undo()

    async def next_sequence_values(self, sequence: ColumnSequence, count: int) -> range:
        """Draws `count` values from a sequence. A sequence that this transaction restarted is counted locally."""
        key, amount = sequence.key, count * sequence.increment
        if not count:
            return range(0)
        if step := self._restarts.get(key):
            step.sequences[key] += amount
        values = sequence.values(
            step.sequences[key] if step else await self.keys.increment_counter(key.encode(), amount), count
        )
        self.last_values.by_sequence[sequence.identity] = values[-1]
        self.last_values.last_drawn = sequence.identity
        return values

    async def sequence_counter(self, sequence: ColumnSequence) -> int:
        if step := self._restarts.get(sequence.key):
            return step.sequences[sequence.key]
        return int((await self.keys.call([(b"GET", sequence.key.encode())]))[0] or 0)

    async def set_sequence_value(self, sequence: ColumnSequence, value: int, is_used: bool) -> None:
        counter = sequence.counter_for_value(value, is_used)
        if step := self._restarts.get(sequence.key):
            step.sequences[sequence.key] = counter
        else:
            commands = [(b"SET", sequence.key.encode(), b"%d" % counter)]
            if self._locks and self._locks.relies_on_advisory:
                await commit_while_locked(self.keys, self._locks, {}, commands, is_one_step=True)
            else:
                await self.keys.commit_without_watch(commands)
        if is_used:
            self.last_values.by_sequence[sequence.identity] = value

    def uncommitted_rows(self, table: Table) -> dict[str, Texts | None]:
        """The rows that were written to a table. Raises SqlError if its keys were written through another one."""
        for other in self._tables.values():
            overlaps = table.prefix.startswith(other.prefix) or other.prefix.startswith(table.prefix)
            if overlaps and other.number != table.number and table.is_owned and other.is_owned:
                raise ReadsInvalidated  # the table's columns have changed
            if overlaps and other.number != table.number:
                message = f'this transaction has written the keys of "{table.name}" through "{other.name}"'
                raise SqlError("0A000", message, "commit first")
        return self._rows.get(table.number, {})

    def has_row(self, key: str) -> bool | None:
        """Whether a row that was written exists; None if it was not written."""
        for rows in self._rows.values():
            if key in rows:
                return rows[key] is not None
        return None

    def uncommitted_overlays(self, tables: list[Table]) -> dict[str, UncommittedRows]:
        """What the session's queries see in place of the stored rows."""
        return {
            table.name: UncommittedRows(
                list(rows), to_marked_arrow(table, {key: row for key, row in rows.items() if row is not None})
            )
            for table in tables
            if table.is_kept_in_memory and (rows := self.uncommitted_rows(table))
        }

    # ---- deferred constraints ----

    def is_check_deferred(self, reference: ForeignKeyChange) -> bool:
        key = reference.key
        is_deferred = self._timing.get(key.name.lower(), self._timing.get("", key.is_deferred))
        return key.is_deferrable and is_deferred and not (reference.restricts or self.is_one_statement)

    async def set_constraint_timing(self, names: list[str], defers: bool) -> None:
        """SET CONSTRAINTS; no names stand for all. What is no longer deferred is checked now, and at the commit."""
        self.add_step(StatementStep(timing=(self._timing if names else {}) | dict.fromkeys(names or [""], defers)))
        if references := [one for one in self._foreign_key_changes if not self.is_check_deferred(one)]:
            await self._check_deferred_constraints(references)
            self.add_step(StatementStep())  # for the locks of the parent rows

    @property
    def _foreign_key_changes(self) -> list[ForeignKeyChange]:
        return [reference for step in self._steps for reference in step.references]

    async def _check_deferred_constraints(self, references: list[ForeignKeyChange]) -> StatementStep:
        """Returns a step with the marks on which the outcome depends."""
        while True:
            with suppress(StaleRead):
                last = StatementStep()
                await self.compute_step(last, self.check_references(last, references))
                await self.lock([last])
                await self.verify_steps([last])
                return last

    # ---- tables that a block has claimed (ddl/block.py) ----

    def involved_tables(self) -> set[str]:
        """The owned tables that have deferred writes, and those whose foreign keys depend on their rows."""
        tables = [step.table for step in self._steps if step.table and step.table.is_owned]
        keys = [key for table in tables for key in (*table.foreign_keys, *table.referrers)]
        names = {table.name for table in tables} | {name for key in keys for name in (key.child, key.parent)}
        return {name.lower() for name in names}

    async def check_prefixes(self, prefixes: list[str]) -> None:
        """Raises StaleRead if a watched key under these prefixes has changed."""
        is_covered = _prefix_filter(prefixes)
        marked = (*self._checked.items(), *self._checked_again, *self._read.items())
        await self._renew_marks([one for one in marked if is_covered(one[0])])

    async def unwatch_prefixes(self, prefixes: list[str]) -> None:
        """Checks the watched keys under prefixes that are now locked, and stops watching them."""
        starts, is_covered = tuple(prefix.encode() for prefix in prefixes), _prefix_filter(prefixes)
        await self._recheck_parent_rows([*filter(is_covered, self._parent_row_versions(self._steps))])
        await self.check_prefixes(prefixes)
        if await self.keys.changed_ranges(
            locked := {one for one in self._ranges if one.span.buckets[0].startswith(starts)}
        ):
            raise StaleRead
        self._ranges -= locked
        for marks in (self._read, *(one for step in self._steps for one in (step.taken, step.locked, step.parents))):
            for name in [*filter(is_covered, marks)]:
                del marks[name]
        for table in [one for one in self._renewal.definitions.values() if is_covered(fences_prefix(one).encode())]:
            del self._renewal.definitions[table.name]
        self.replace_steps(self._steps)

    def forget_row_counts(self, tables: Iterable[Table]) -> None:
        """Lets the block store rows in these tables without invalidating its own reads."""
        for table in tables:
            self._row_counts.pop(table.number, None)

    async def flush_before_commit(self, log: UndoLog) -> None:
        """Writes the rows of all owned tables before the commit. The involved tables must be claimed."""
        await self.check_references(StatementStep(), self._foreign_key_changes)
        stored, left = list[StatementStep](), list[StatementStep]()
        for step in self._steps:
            if step.table and step.table.is_owned:
                stored.append(step)
                step = StatementStep(locked=step.locked)
            left.append(step)
        commands = self._build_commit_commands(stored)
        await self.keys.commit(await log.record(self.keys, commands), commands)
        self.replace_steps(left)

    def replace_steps(self, steps: list[StatementStep]) -> None:
        self._forget_steps()
        for step in steps:
            self.add_step(step)

    # ---- the end ----

    def late_rollback_error(self, kept: int = 0) -> SqlError | None:
        """The error for a rollback to this step, if it comes too late."""
        if kept >= self._committed_steps:
            return None
        message = "rows that the transaction wrote were committed by a later statement, and are not rolled back"
        return SqlError("25000", message, "all that was written after that statement is rolled back")

    async def commit_early(self) -> None:
        """Commits the steps so far, and lets the transaction go on. They stay as empty steps, for the savepoints."""
        if self.is_isolated:
            raise SqlError("25001", "this statement would end the isolation of the transaction", "commit first")
        emptied = [StatementStep(timing=step.timing) for step in self._steps]
        committed, outlasts = self._committed_steps, self.outlasts_statement
        last = max((at for at, step in enumerate(self._steps, 1) if step.commands), default=committed)
        try:
            await self.commit()
            committed = last
        except SqlError:
            self._is_doomed = True
            raise
        finally:
            self.replace_steps(emptied)
            self._committed_steps, self.outlasts_statement = committed, outlasts

    def roll_back_to_step(self, steps: int) -> None:
        """Keeps only the first steps. The reads stay, since the client has seen their results."""
        for step in self._steps[steps:] if self.isolation is Isolation.SERIALIZABLE else []:
            # The client has learnt that the key is unused.
            for key in step.taken.keys() & map(str.encode, step.inserted):
                if key not in self._read:
                    self._quiet.forget_marks()
                both = (key, self._read.setdefault(key, step.taken[key])), (key, step.taken[key])
                if self._renewal.latest_marks(both)[key] == NEVER_HOLDS:
                    self._read[key] = NEVER_HOLDS
                    self._quiet.forget_marks()
        self._drop_steps(steps)

    def roll_back(self) -> None:
        self._forget_reads()
        self._forget_steps()
        self.keys.release()
        if self.at_end is not None:
            self.at_end()
            self.at_end = None

    def _build_commit_commands(self, steps: list[StatementStep]) -> list[Command]:
        commands = list[Command]()
        for step in steps:
            commands += step.commands
        for key, step in self._restarts.items():
            if last := step.sequences[key]:
                commands.append((b"SET", key.encode(), b"%d" % last))
        return commands

    async def commit_undoably(self, log: UndoLog) -> None:
        """Logs how to undo the writes, and then commits them."""
        self.add_step(StatementStep(locked=await log.record(self.keys, self._build_commit_commands(self._steps))))
        await self.commit()

    async def commit(self, log: UndoLog | None = None) -> None:
        """Commits the writes, and with them the log's changes of definitions. The transaction ends even on failure, and
        after 40001 nothing was written."""
        try:
            if self._is_doomed:
                raise SqlError(*CONFLICT)
            if references := self._foreign_key_changes:
                self.add_step(await self._check_deferred_constraints(references))
            marked, commands = [*self._checked.items(), *self._checked_again], self._build_commit_commands(self._steps)
            commands += log.build_commit_commands if log else []
            if self.has_effects:
                _refuse_rows_after_commands(self._steps)
                commands += self.effects_of_steps().build_commit_commands()
            checks_reads = self.isolation is Isolation.SERIALIZABLE and commands
            marked += self._read.items() if checks_reads else ()
            await (self._commit_with_ranges if checks_reads and self._ranges else self._commit)(marked, commands, log)
        finally:
            self.roll_back()

    async def _commit_with_ranges(self, marked: list[MarkedKey], commands: list[Command], log: UndoLog | None) -> None:
        """A script makes its transaction copy all keys to one worker. So a large commit first tries the buckets' marks,
        which hold unless others write the table meanwhile."""
        if len(commands) > GUARDED_COMMANDS:
            buckets = await self.keys.watch_key_versions({key for one in self._ranges for key in one.span.buckets})
            if await self.keys.changed_ranges(self._ranges):
                raise SqlError(*CONFLICT)
            try:
                return await self._commit([*buckets.items(), *marked], commands, log)
            except SqlError as error:
                if error.message != CONFLICT[1]:
                    raise
        return await self._commit(marked, [compare_command([*self._ranges], is_guard=True), *commands], log)

    async def _commit(self, marked: list[MarkedKey], commands: list[Command], log: UndoLog | None) -> None:
        """Commits, and retries while marks can be renewed, or the conflicts are updates of parent rows that still
        exist. A transaction that cannot be run again also waits out a change of leader."""
        parents, now = self._parent_row_versions(self._steps), asyncio.get_running_loop().time
        persists, is_retry = self.outlasts_statement or log is not None, False
        is_one_step = len(self._steps) == 1 and log is None
        conflicts_left = COMMITS_MAX if parents else RENEWALS_MAX * persists
        until_s = now() + (self._locks.patience_s if self._locks and persists else 0)
        while True:
            try:
                if is_retry:
                    parents = await self._prepare_commit_retry(marked, parents)
                marks = parents | self._renewal.latest_marks(marked)
                marks |= await log.watch_for_rollback(self.keys) if log else {}
                return await commit_while_locked(self.keys, self._locks, marks, commands, is_one_step)
            except SqlError as error:
                if type(error) is not SqlError or error.code not in TRANSIENT:  # the subclasses are final
                    raise
                is_conflict, is_retry = error.message == CONFLICT[1], True
                conflicts_left -= is_conflict
                if conflicts_left < 0 if is_conflict else now() >= until_s:
                    raise
            if not is_conflict:
                await asyncio.sleep(REFUSED_S)

    async def _prepare_commit_retry(self, marked: list[MarkedKey], parents: Marks) -> Marks:
        """Renews the marks, and returns those of the parents. Raises StaleRead if a retry cannot succeed."""
        if self.isolation is Isolation.SERIALIZABLE and await self.keys.changed_ranges(self._ranges):
            raise StaleRead
        await self._renew_marks(marked)
        return await self._recheck_parent_rows(parents)


def _refuse_rows_after_commands(steps: Sequence[StatementStep]) -> None:
    """Redis commands are applied after all rows, which must not reverse the order of two writes to one key."""
    keys = set[bytes]()
    for step in steps:
        keys.update(key for command in (step.effects.commands if step.effects else ()) for key in command.keys)
        if keys and step.table and not keys.isdisjoint(map(str.encode, step.rows)):
            message = f'a row of "{step.table.name}" was written after redis_call on its key'
            raise SqlError("0A000", message, "write the row first")


def _prefix_filter(prefixes: list[str]) -> Callable[[bytes], bool]:
    """Tells whether a watched name is a key under one of the prefixes, or stands for all of those."""
    starts = tuple(prefix.encode() for prefix in prefixes)
    scans = {name for prefix in prefixes for name in watch_names_for_prefix(prefix)}
    return lambda name: name.startswith(starts) or name in scans


def _locks_for_steps(steps: Sequence[StatementStep], locks: SessionLocks) -> Wanted:
    """The locks in the order in which they are taken: for each step its rows, and then their unique values; at last the
    parent rows. So a statement that waits for a row holds nothing that the row's holder may need next. Within each of
    these groups the names are sorted, so two statements on the same rows cannot deadlock.

    The rows of a table that the session holds exclusively need no locks."""
    tables = set[str]()
    strengths = dict[str, Strength]()  # by key
    parents = list[str]()
    changed_rows = list[str]()
    exclusive_prefixes: tuple[str, ...] = ()
    for step in steps:
        parents += map(bytes.decode, step.parents)
        if step.table is not None and locks.holds_exclusively(locks.table_lock(step.table.name)):
            exclusive_prefixes += (step.table.prefix,)
        elif step.table is not None:
            tables.add(step.table.name)
            _add_written_keys(step, step.table, strengths, changed_rows)
    for dependencies in dict.fromkeys([step.dependencies for step in steps]):
        tables |= dependencies.tables
        for key, strength in dependencies.rows.items():
            if key.startswith(exclusive_prefixes):
                continue
            if strength is Strength.KEY_SHARE:
                parents.append(key)
            elif strength > strengths.get(key, 0):
                strengths[key] = strength
    for key in sorted(parents):
        strengths.setdefault(key, Strength.KEY_SHARE)
    wanted = dict.fromkeys(sorted(map(locks.table_lock, tables)), Strength.SHARE)
    wanted.update(zip(map(key_lock_name, strengths), strengths.values(), strict=True))
    for key in sorted(changed_rows):
        wanted[change_lock_name(key)] = Strength.UPDATE
    return wanted


def _add_written_keys(
    step: StatementStep, table: Table, strengths: dict[str, Strength], changed_rows: list[str]
) -> None:
    """Adds the locks on a step's rows and unique values. An update that keeps a row's key lets others refer to it."""
    unique_prefixes, has_random_keys = _locked_keys(table)
    for key in sorted([*step.rows, *step.conflicting_rows]):
        is_new = key in step.inserted
        if is_new and has_random_keys:  # no other session can name such a row
            continue
        if is_new or step.rows.get(key, []) is None:
            strengths[key] = Strength.UPDATE
        else:
            strengths.setdefault(key, Strength.NO_KEY_UPDATE)
        if key in step.rows and key_exists(step.taken.get(key.encode(), NEVER_HOLDS)):
            changed_rows.append(key)
    for entry in sorted(step.entries):
        if entry.startswith(unique_prefixes):
            strengths[entry] = Strength.UPDATE


@cached_on_argument
def _locked_keys(table: Table) -> tuple[tuple[str, ...], bool]:
    """The prefixes of the table's unique values, and whether its rows have random keys."""
    unique_prefixes = tuple(index_prefix(table, one.number) for one in table.indexes if one.is_unique)
    return unique_prefixes, table.is_owned and all(index.number for index in table.indexes)


def _names_to_watch(read: TableRead) -> Iterable[bytes]:
    """Returns the names to watch for a read. Keys outside the table's prefix cannot be rows, and the user may have no
    right to them."""
    if read.keys is None:
        return watch_names_for_prefix(read.table.prefix)
    return (key.encode() for key in filter(read.table.may_contain_key, read.keys))
