"""Merges the committed entries of all groups into one sequence of units, in which every transaction is whole. Pure.

Invariant: after each unit, every key has a prefix of its writes, and a transaction is in all its vShards or in none.
Neither depends on a clock. Times only order the entries that may go next. docs/internals/mirror.md has the rules, and
tests/mirror/model.py checks them.
"""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Generator, Iterator, Sequence
from typing import Final, NamedTuple

from msgspec import Struct, field

from nodedb_node.mirror.stream import group_steps, records
from nodedb_node.mirror.stream.records import (
    ENTRY,
    IN_SLICE,
    RECORD,
    TX,
    WHOLE_GROUP,
    EncodedCommand,
    InternalCommandId,
    Record,
    Tx,
)
from nodedb_node.mirror.stream.witness import LogFingerprint
from nodedb_node.partition import VSHARDS

NEVER: Final = 1 << 62
MARKS_MAX: Final = 64  # most leader positions that are queued for a lagging group
ENTRY_COST: Final = 200  # estimated memory overhead of a queued entry, in bytes
SPECIAL: Final = frozenset(map(int, InternalCommandId))
FLUSHES: Final = frozenset(
    (InternalCommandId.FLUSH, InternalCommandId.FLUSHDB, InternalCommandId.DROPDB, InternalCommandId.EMPTY)
)


class CommittedEntry(Struct, frozen=True, array_like=True):
    """A committed entry; `data` is empty unless it has commands. `joined` has the group and the index of each entry
    that was sealed with it: on a single node these may be the parts of one transaction."""

    index: int
    data: bytes = b""
    joined: tuple[tuple[int, int], ...] = ()


class GroupLogCursor(Struct, array_like=True):
    """A position in a group's log: its vShard range, the last merged entry, and the next entry's merged commands."""

    first: int
    stop: int
    index: int
    done: int = 0


class VShardLock(Struct, array_like=True):
    """A vShard's latest transaction lock. `time_ms` is 0 once it is released. `early` is set if the transaction's
    writes to the vShard were emitted ahead of their log entry."""

    last: Tx = (0, 0)
    time_ms: int = 0
    early: bool = False


class MergeBookmark(Struct):
    """The resumable state of the merge of all groups' logs, taken between two transactions."""

    groups: dict[int, GroupLogCursor]
    locks: dict[int, VShardLock] = field(default_factory=dict, name="claims")  # each vShard's latest transaction lock
    # The participating vShards of each committed transaction that has not been emitted yet.
    commit_records: dict[Tx, list[int]] = field(default_factory=dict, name="orders")
    versions: dict[int, int] = field(default_factory=dict)  # versions of the source's DATA_DOCUMENTS
    copied: list[int] = field(default_factory=list)  # by vShard, the last entry that its copy holds
    ready_at: list[int] = field(default_factory=list)  # each vShard's log index when the full copy ended
    held: list[tuple[int, Tx]] | None = None  # the locks that have been open since the merge passed `ready_at`
    ready: bool = False  # the full copy and the writes merged since then form a consistent state
    fenced: set[int] = field(default_factory=set)  # vShards of the source that refuse writes
    ended_for: int = 0  # id of the mirror that takes over, once the source refuses writes; 0 until then
    witnesses: dict[int, LogFingerprint] = field(
        default_factory=dict
    )  # each group's log fingerprint, to detect rollbacks


class LeaderPosition(NamedTuple):
    """A leader's guarantee that every write acknowledged before a fetch request has index `last` or lower."""

    tick: int  # when the request was sent, on the receiver's logical clock
    last: int
    sent_s: float  # when the request was sent, on the receiver's monotonic clock
    time_ms: int  # when the request was answered, on the source's clock


class AtomicWrites(NamedTuple):
    """Records that become visible together."""

    time_ms: int
    records: list[Record]


class _QueuedEntry:
    """A fetched and parsed log entry that waits to be merged.

    In `commands`, each group step is replaced by its vShards' own steps, whose places are in `expanded`. `numbers` has
    the number that each command has in the entry.
    """

    __slots__ = (
        "commands",
        "data",
        "expanded",
        "index",
        "joined",
        "level",
        "numbers",
        "seed",
        "stamp",
        "tick",
        "time_ms",
    )

    def __init__(self, entry: CommittedEntry, tick: int) -> None:
        self.index, self.data, self.joined = entry.index, entry.data, entry.joined
        self.level = self.stamp = self.seed = self.time_ms = 0
        self.tick, self.commands = -1, list[EncodedCommand]()
        if entry.data:
            self.level, _, _, self.stamp, self.seed = ENTRY.unpack_from(entry.data)
            self.tick, self.commands = tick, records.parse_entry(entry.data)
            timed = self.commands and self.commands[0].id == InternalCommandId.TIME
            self.time_ms = int(self.argv(0)[1]) if timed else self.stamp >> 16
        self.numbers: Sequence[int] = range(len(self.commands))
        self.expanded = set[int]()
        if any(command.id in group_steps.KINDS for command in self.commands):
            self._expand_group_steps()

    def argv(self, place: int) -> list[bytes]:
        return records.parse_arguments(self.data, self.commands[place].begin)

    def slice_seed(self, place: int) -> int:
        if place in self.expanded:
            return group_steps.random_seed(self.seed, self.numbers[place], self.commands[place].vshard)
        return records.command_random_seed(self.seed, self.numbers[place])

    def _expand_group_steps(self) -> None:
        data, commands, numbers = bytearray(self.data), list[EncodedCommand](), list[int]()
        for number, command in enumerate(self.commands):
            if command.id in group_steps.KINDS:
                begin, first = len(data), len(commands)
                data += b"".join(group_steps.expand(command.id, self.argv(number)))
                commands += records.parse_commands(data, begin)
                self.expanded.update(range(first, len(commands)))
            else:
                commands.append(command)
            numbers += [number] * (len(commands) - len(numbers))
        self.data, self.commands, self.numbers = bytes(data), commands, numbers


class _GroupQueue:
    """The fetched entries of one group that are not merged yet."""

    def __init__(self, first: int, stop: int, index: int) -> None:
        self.first, self.stop, self.received = first, stop, index
        self.queue = deque[_QueuedEntry]()


class LogMerger:
    """Merges the groups' log entries into a sequence of whole transactions, and updates the bookmark in place."""

    def __init__(self, mark: MergeBookmark) -> None:
        self.mark = mark
        self.queued_bytes = 0
        self.flushes = 0  # how often a command emptied a database
        self._logs = {number: _GroupQueue(at.first, at.stop, at.index) for number, at in mark.groups.items()}
        self._closed: dict[
            int, deque[LeaderPosition]
        ] = {}  # by group: leader positions that the merge has not reached yet
        self._reached: dict[int, LeaderPosition] = {}
        # Queued transaction parts, by vShard and transaction.
        self._slices: dict[tuple[int, Tx], deque[tuple[_QueuedEntry, int]]] = {}
        self._lacks: int | None = None  # a vShard whose missing part of a transaction blocks the merge
        self._out = list[Record]()

    # ---- input ----

    def groups_to_fetch(self, bytes_max: int) -> dict[int, int]:
        """Returns the last received index of each group for which more entries should be fetched."""
        return {
            number: log.received
            for number, log in self._logs.items()
            if self.queued_bytes < bytes_max
            or not log.queue
            or (self._lacks is not None and log.first <= self._lacks < log.stop)
        }

    def add(self, group: int, entries: list[CommittedEntry], tick: int) -> None:
        """Queues the entries that continue the group's received log, and ignores the others."""
        log = self._logs.get(group)
        for entry in entries:
            if log is None or entry.index != log.received + 1:
                continue
            queued = _QueuedEntry(entry, tick)
            log.queue.append(queued)
            log.received += 1
            self.queued_bytes += len(queued.data) + ENTRY_COST
            for number, command in enumerate(queued.commands):
                if command.id == InternalCommandId.SLICE:
                    key = command.vshard, _parse_transaction_id(queued.argv(number))
                    self._slices.setdefault(key, deque()).append((queued, number))
                elif command.id == InternalCommandId.SPLIT:
                    child, first = _parse_split(queued.argv(number))
                    if log.first < first < log.stop and child not in self._logs:
                        self._logs[child], log.stop = _GroupQueue(first, log.stop, entry.index), first

    def add_leader_position(self, group: int, closed: LeaderPosition) -> None:
        marks = self._closed.setdefault(group, deque())
        if marks and marks[-1].tick >= closed.tick:
            return
        if marks and (len(marks) == MARKS_MAX or marks[-1].last == closed.last):
            marks.pop()
        marks.append(closed)

    # ---- progress ----

    def complete_until(self) -> LeaderPosition | None:
        """Returns the newest fetch request before which all acknowledged writes have been emitted."""
        marks = [self._reached_leader_position(number) for number in self.mark.groups]
        known = [mark for mark in marks if mark is not None]
        if len(known) < len(marks):
            return None
        return min(known)._replace(time_ms=min(mark.time_ms for mark in known))

    def positions(self) -> list[int]:
        """Returns the index of each vShard's last merged entry."""
        return merged_index_by_vshard(self.mark)

    def received_indexes(self) -> list[int]:
        """Returns the index of each vShard's last fetched entry."""
        found = [0] * VSHARDS
        for log in self._logs.values():
            found[log.first : log.stop] = [log.received] * (log.stop - log.first)
        return found

    def _reached_leader_position(self, group: int) -> LeaderPosition | None:
        marks, index = self._closed.get(group), self.mark.groups[group].index
        while marks and marks[0].last <= index:
            closed = marks.popleft()
            self._reached[group] = max(closed, self._reached.get(group, closed))
        return self._reached.get(group)

    def _caught_up_tick(self, group: int) -> int:
        reached = self._reached_leader_position(group)
        return 0 if reached is None else reached.tick

    # ---- output ----

    def ready_transactions(self) -> Iterator[AtomicWrites]:
        """Yields the transactions that are ready. The bookmark is valid at each yield, and at the end."""
        self._lacks = None
        while not self.mark.ended_for and self._lacks is None:
            if not (yield from self._merge_in_time_order()):
                break
        self._drop_finished_commit_records()
        self._check_copy_consistent()

    def _merge_in_time_order(self) -> Generator[AtomicWrites, None, bool]:
        """Merges entries in time order. Returns True if a split changed the groups, so that it must run again. An entry
        waits until each idle group's leader has confirmed its position after the entry arrived. Otherwise it could
        overtake a write that was acknowledged before it began."""
        groups, heads, waiting, horizon = len(self.mark.groups), list[tuple[int, int, int]](), list[int](), NEVER
        offered = list(self.mark.groups)
        while not self.mark.ended_for and self._lacks is None and len(self.mark.groups) == groups:
            for number in offered:
                if queue := self._logs[number].queue:
                    heapq.heappush(heads, (queue[0].time_ms, number, queue[0].index))
                else:
                    horizon = min(horizon, self._caught_up_tick(number))
            if not heads:
                return False
            time_ms, number, index = heapq.heappop(heads)
            offered = []
            if self.mark.groups[number].index >= index:
                continue  # the entry was already merged with another part of its transaction
            parts = self._groups_merged_together(number)
            if parts and any(self._logs[part].queue[0].tick >= horizon for part in parts):
                horizon = min(horizon, self._caught_up_tick(number))
                continue
            before = self._group_positions(parts)
            passed = [part for part in parts if self._merge_next_entry(part)]
            if self._group_positions(parts) != before:
                offered, waiting = [*passed, *waiting], []
            if number not in passed:
                waiting.append(number)
            if self._out:
                unit, self._out = AtomicWrites(time_ms, self._out), []
                yield unit
        return len(self.mark.groups) != groups

    def _group_positions(self, groups: list[int]) -> list[tuple[int, int]]:
        return [(self.mark.groups[number].index, self.mark.groups[number].done) for number in groups]

    def _groups_merged_together(self, group: int) -> list[int]:
        """Returns the groups whose next entries must be emitted with this group's, or none if one is not ready."""
        parts, at = [group], self.mark.groups[group]
        for number, index in self._logs[group].queue[0].joined if not at.done else ():
            other = self.mark.groups.get(number)
            if other is None or other.index < index - 1 or (other.index < index and not self._logs[number].queue):
                return []
            if other.index < index and number != group:
                parts.append(number)
        return parts

    def _merge_next_entry(self, group: int) -> bool:
        """Merges the group's next entry. Returns False if it stops at a transaction that is still incomplete."""
        at, log, mark = self.mark.groups[group], self._logs[group], self.mark
        entry, out, pack = log.queue[0], self._out, RECORD.pack
        data, index, plain = entry.data, entry.index, not mark.copied and not mark.fenced
        stamp, time_ms, seed, level, numbers = entry.stamp, entry.time_ms, entry.seed, entry.level, entry.numbers
        for number in range(at.done, len(entry.commands)):
            kind, vshard, begin, end = entry.commands[number]
            if plain and kind not in SPECIAL and vshard != WHOLE_GROUP:
                head = pack(RECORD.size + end - begin, index, stamp, time_ms, seed, numbers[number], level)
                out.append((vshard, head + data[begin:end]))
            elif not self._merge_command(at, entry, number):
                at.done = number
                return False
        at.index, at.done = index, 0
        log.queue.popleft()
        self.queued_bytes -= len(data) + ENTRY_COST
        return True

    def _is_newer_than_copy(self, vshard: int, index: int) -> bool:
        """Whether the entry is newer than the full copy of the vShard."""
        return not self.mark.copied or index > self.mark.copied[vshard]

    def _merge_command(self, at: GroupLogCursor, entry: _QueuedEntry, number: int) -> bool:
        kind, vshard, begin, end = entry.commands[number]
        if kind == InternalCommandId.SLICE:
            return self._merge_transaction_part(entry, number)
        if kind == InternalCommandId.SPLIT:
            self._merge_split(at, entry.index, *_parse_split(entry.argv(number)))
        elif kind == InternalCommandId.ORDER and self._is_newer_than_copy(vshard, entry.index):
            argv = entry.argv(number)
            self.mark.commit_records[_parse_transaction_id(argv)] = vshards_of_commit_record(argv[2])
        elif kind not in SPECIAL or kind in FLUSHES:
            self.flushes += kind in FLUSHES
            size, logged = RECORD.size + end - begin, entry.numbers[number]
            head = RECORD.pack(size, entry.index, entry.stamp, entry.time_ms, entry.seed, logged, entry.level)
            for one in range(at.first, at.stop) if vshard == WHOLE_GROUP else (vshard,):
                if self._is_newer_than_copy(one, entry.index) and one not in self.mark.fenced:
                    self._out.append((one, head + records.replace_command_vshard(entry.data[begin:end], one)))
        elif (
            kind in (InternalCommandId.CLAIM, InternalCommandId.STATE_SET)
            and self._is_newer_than_copy(vshard, entry.index)
            and vshard not in self.mark.fenced
        ):
            (self._record_transaction_lock if kind == InternalCommandId.CLAIM else self._merge_document)(
                vshard, entry, entry.argv(number)
            )
        return True

    def _merge_split(self, parent: GroupLogCursor, index: int, child: int, first: int) -> None:
        if parent.first < first < parent.stop and child not in self.mark.groups:
            number = next(number for number, at in self.mark.groups.items() if at is parent)
            if (reached := self._reached_leader_position(number)) is not None:
                self._reached[child] = reached
            self.mark.groups[child], parent.stop = GroupLogCursor(first, parent.stop, index), first

    def _record_transaction_lock(self, vshard: int, entry: _QueuedEntry, argv: list[bytes]) -> None:
        """Records a transaction's lock, by the same rules as cmd_nd_lock in csrc/commands/cmd_txn_records.c."""
        lock = self.mark.locks.get(vshard)
        if lock is None or (not lock.time_ms and lock.last < _parse_transaction_id(argv)):
            self.mark.locks[vshard] = VShardLock(_parse_transaction_id(argv), entry.time_ms)

    def _merge_document(self, _: int, entry: _QueuedEntry, argv: list[bytes]) -> None:
        number, version = int(argv[1]), int(argv[2])
        if number in records.DATA_DOCUMENTS and self.mark.versions.get(number, 0) == version:
            self.mark.versions[number] = version + 1
            self._out.append(records.replace_document_record(number, argv[3], entry.index))

    # ---- transactions ----

    def _merge_transaction_part(self, entry: _QueuedEntry, number: int) -> bool:
        vshard, argv = entry.commands[number].vshard, entry.argv(number)
        tx, lock = _parse_transaction_id(argv), self.mark.locks.get(vshard)
        fence = _parse_fence_command(argv[2])
        if not self._is_newer_than_copy(vshard, entry.index):
            lock = None
        elif vshard in self.mark.fenced and fence is not None and fence[1] == b"open":
            self.mark.fenced.remove(vshard)
            self.mark.locks[vshard] = VShardLock(tx)
        if lock is not None and lock.time_ms and lock.last == tx:
            if fence is not None and fence[1] == b"close":
                self.mark.fenced.add(vshard)
                self.mark.ended_for = fence[0] if len(self.mark.fenced) == VSHARDS else 0
            elif argv[2] and fence is None and not lock.early and not self._emit_transaction(tx):
                return False
            lock.time_ms, lock.early = 0, False
        waiting = self._slices[vshard, tx]
        waiting.popleft()
        if not waiting:
            del self._slices[vshard, tx]
        return True

    def _emit_transaction(self, tx: Tx) -> bool:
        """Emits the transaction's writes to all vShards. Returns False if its commit record, a lock or a part is
        missing."""
        vshards, locks = self.mark.commit_records.get(tx), self.mark.locks
        if vshards is None or not all(vshard in locks and locks[vshard].last >= tx for vshard in vshards):
            return False
        found = []
        for vshard in vshards:
            lock = locks[vshard]
            if lock.last == tx and lock.time_ms:
                slices = self._slices.get((vshard, tx), ())
                first = next((one for one in slices if self._is_newer_than_copy(vshard, one[0].index)), None)
                if first is None:
                    self._lacks = vshard
                    return False
                if not self._has_all_value_chunks(vshard, *first):
                    return False
                found.append((vshard, lock, *first))
        for vshard, lock, entry, number in found:
            self._emit_transaction_part(vshard, lock.time_ms, entry, number)
            lock.early = True
        del self.mark.commit_records[tx]
        return True

    def _has_all_value_chunks(self, vshard: int, entry: _QueuedEntry, number: int) -> bool:
        """Whether all chunks of the large values that the transaction installs are merged. They may follow its lock."""
        data = entry.argv(number)[2]
        for kind, _, begin, _ in records.parse_commands(data):
            if kind == records.INSTALL:
                staged = int.from_bytes(records.parse_arguments(data, begin)[3][:8], "little")
                if self.positions()[vshard] < staged < entry.index:
                    return False
        return True

    def _emit_transaction_part(self, vshard: int, time_ms: int, entry: _QueuedEntry, number: int) -> None:
        """Emits a transaction's commands for one vShard, with the times and seeds that csrc/groups/txn/locks.c uses."""
        data, seed = entry.argv(number)[2], entry.slice_seed(number)
        for inner, (kind, _, begin, end) in enumerate(records.parse_commands(data)):
            if kind == InternalCommandId.TIME:
                time_ms = int(records.parse_arguments(data, begin)[1])
            elif kind not in SPECIAL or kind in FLUSHES:
                self.flushes += kind in FLUSHES
                size = RECORD.size + end - begin
                head = RECORD.pack(size, entry.index, entry.stamp, time_ms, seed, IN_SLICE | inner, entry.level)
                self._out.append((vshard, head + data[begin:end]))

    def _drop_finished_commit_records(self) -> None:
        """Forgets transactions that emit nothing: they were revoked, or the copy holds them."""
        locks = self.mark.locks

        def is_over(tx: Tx, lock: VShardLock | None) -> bool:
            return lock is not None and (lock.last > tx or (lock.last == tx and not lock.time_ms))

        for tx, vshards in list(self.mark.commit_records.items()):
            if all(is_over(tx, locks.get(vshard)) for vshard in vshards):
                del self.mark.commit_records[tx]

    def _check_copy_consistent(self) -> None:
        """Sets `ready` once the full copy is consistent. The copy may hold a transaction in only some vShards, so the
        merge must reach `ready_at` and finish the transactions that hold locks there."""
        mark = self.mark
        if mark.ready or not mark.ready_at or not has_reached_indexes(self.positions(), mark.ready_at):
            return
        held = {(vshard, lock.last) for vshard, lock in mark.locks.items() if lock.time_ms and not lock.early}
        mark.held = sorted(held if mark.held is None else held.intersection(mark.held))
        if not mark.held:
            mark.ready, mark.copied, mark.ready_at, mark.held = True, [], [], None


def merged_index_by_vshard(mark: MergeBookmark) -> list[int]:
    """Returns the index of each vShard's last merged entry."""
    found = [0] * VSHARDS
    for at in mark.groups.values():
        found[at.first : at.stop] = [at.index] * (at.stop - at.first)
    return found


def has_reached_indexes(positions: list[int], indexes: list[int]) -> bool:
    return all(position >= index for position, index in zip(positions, indexes, strict=True))


def vshards_of_commit_record(order: bytes) -> list[int]:
    """Returns the participating vShards of a commit record, as csrc/groups/txn/commit_record.h describes it."""
    found, at = list[int](), 0
    while at < len(order):
        vshard, flags, size = records.COMMAND.unpack_from(order, at)
        at += records.COMMAND.size + size
        if flags & records.RECORD_SPANS:
            found += dict.fromkeys(command.vshard for command in records.parse_commands(order[at - size : at]))
        else:
            found.append(vshard)
    return found


def _parse_transaction_id(argv: list[bytes]) -> Tx:
    epoch, count = TX.unpack(argv[1])
    return epoch, count


def _parse_split(argv: list[bytes]) -> tuple[int, int]:
    """Returns the new group of a split command, and that group's first vShard."""
    return int.from_bytes(argv[1][:2], "little"), int.from_bytes(argv[1][2:], "little")


def _parse_fence_command(commands: bytes) -> tuple[int, bytes] | None:
    """Returns (token, action) if the commands begin with nd.fence, and otherwise None."""
    if int.from_bytes(commands[:2], "little") != InternalCommandId.FENCE:
        return None
    _, token, how = records.parse_arguments(commands, 0)
    return int.from_bytes(token, "little"), how
