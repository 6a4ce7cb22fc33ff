"""Reads an archive for a restore: finds the moment, and gives the records that lead to it. Does I/O: storage.

Invariant: a restore gets the state between two units of one history, or an error. It never skips a missing object,
never joins objects that do not continue each other, and never passes over a newer history that is damaged.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import NamedTuple

from nodedb_node.membership import levels
from nodedb_node.membership.rules import Refused
from nodedb_node.mirror.archive import layout
from nodedb_node.mirror.archive.integrity import LogChainReader
from nodedb_node.mirror.archive.layout import ArchiveDamaged, ArchiveOwner, BaseBackupManifest, LogObject
from nodedb_node.mirror.archive.shelf import ArchiveHistory, ArchiveStorage
from nodedb_node.mirror.stream import records
from nodedb_node.mirror.stream.records import InternalCommandId, Record
from nodedb_node.mirror.texts import format_iso_time

FLUSHES = ("FLUSHALL", "FLUSHDB")
FLUSH_WORDS = (b"flush", InternalCommandId.DROPDB.word, InternalCommandId.EMPTY.word)
FLUSH_MS = 60_000  # the groups' log entries for one FLUSHALL or FLUSHDB are at most this far apart
Progress = Callable[[int, int], None]


class CommandUse(NamedTuple):
    """The position of a command in the archive: its log object, its transaction in that object, and its time."""

    number: int
    unit: int
    time_ms: int


class RestorePlan(NamedTuple):
    """A restore plan: the full copy to load, and where replay stops: at `before`, after `at_ms`, or at the end."""

    history: ArchiveHistory
    folder: str
    base: BaseBackupManifest
    at_ms: int | None = None
    before: CommandUse | None = None


def read_archive_owner(shelf: ArchiveStorage) -> ArchiveOwner:
    found = shelf.find(layout.OWNER, ArchiveOwner)
    if found is None:
        raise Refused(f"{shelf.url} holds no archive (it has no object {layout.OWNER!r}): check the URL")
    return found


def list_histories(shelf: ArchiveStorage) -> list[ArchiveHistory]:
    """Returns all histories, the oldest first. Raises Refused unless one has a complete base."""
    read_archive_owner(shelf)
    histories = shelf.histories()
    if any(history.bases for history in histories):
        return histories
    if damage := [line for history in histories for line in history.damage]:
        raise ArchiveDamaged(damage[0])
    raise Refused(f"{shelf.url} has no complete base yet: see nodedb-node archive status")


def find_command_uses(
    shelf: ArchiveStorage, history: ArchiveHistory, command: str, progress: Progress
) -> list[CommandUse]:
    """Returns every use of the command that a restore can stop before. A flush counts once for all groups."""
    found, flushed = list[CommandUse](), set[tuple[int, bytes]]()
    first, word = history.bases[0][1].ready + 1, command.lower().encode()
    for number in range(first, history.head.last + 1):
        progress(number - first, history.head.last + 1 - first)
        for unit, (time_ms, data) in enumerate(
            shelf.read(layout.log_object_name(history.name, number), LogObject).units
        ):
            lower = data.lower()
            if not any(text in lower for text in (FLUSH_WORDS if command in FLUSHES else (word,))):
                continue
            parts = {
                (vshard, record[records.RECORD.size : records.RECORD.size + 2])
                for _, (vshard, record) in records.split_records(data)
                if records.client_command_name(record) == command
            }
            goes_on = command in FLUSHES and found and time_ms - found[-1].time_ms < FLUSH_MS
            if parts and not (goes_on and flushed.isdisjoint(parts)):
                found.append(CommandUse(number, unit, time_ms))
                flushed = set()
            flushed |= parts
    return found


def plan_restore(
    shelf: ArchiveStorage, at_ms: int | None, command: str | None, progress: Progress
) -> list[RestorePlan]:
    """Returns the plans that restore the requested moment, that with the newest full copy first. Raises Refused."""
    everything = list_histories(shelf)
    histories = [history for history in everything if history.bases]
    for history in reversed(histories):
        bases = history.bases[::-1]
        hidden = [line for one in everything if one.name > history.name and not one.bases for line in one.damage]
        if hidden and at_ms is None:
            older = f"--at {format_iso_time(history.head.until_ms)} restores the end of the range before it"
            raise ArchiveDamaged(f"nothing was restored, because a newer range cannot be read: {hidden[0]}; {older}")
        if at_ms is None and not history.end_is_known:
            line = f"nothing was restored, because the latest writes may be missing: {'; '.join(history.damage)}"
            raise ArchiveDamaged(
                line + _suggest_restore_time(history, history.head.until_ms, "restores what can be read")
            )
        if command is not None:
            if found := find_command_uses(shelf, history, command, progress):
                return [
                    RestorePlan(history, *base, before=found[-1]) for base in bases if base[1].ready < found[-1].number
                ]
        elif at_ms is None:
            return [RestorePlan(history, *base) for base in bases]
        elif history.from_ms <= at_ms <= history.head.until_ms:
            return [RestorePlan(history, *base, at_ms=at_ms) for base in bases if base[1].ready_ms <= at_ms]
    ranges = " and ".join(
        f"from {format_iso_time(one.from_ms)} to {format_iso_time(one.head.until_ms)}" for one in histories
    )
    damage = "".join(f"; {line}" for history in everything for line in history.damage)
    what = f"has no {command}" if at_ms is None else f"does not cover {format_iso_time(at_ms)}"
    raise Refused(f"the archive {what}: it reaches {ranges}{damage}")


def _suggest_restore_time(history: ArchiveHistory, until_ms: int, what: str) -> str:
    return f"; --at {format_iso_time(until_ms)} {what}" if until_ms >= history.from_ms else ""


class ArchiveReplay:
    """Reads the records that a restore applies. `users` and `reached_ms` are valid after the last batch."""

    def __init__(self, shelf: ArchiveStorage, planned: RestorePlan) -> None:
        self._shelf, self._plan = shelf, planned
        self.users: dict[bytes, bytes] = {}
        self.reached_ms = 0
        self._chain = LogChainReader(shelf, planned.history, [planned.base])

    def batches(self, progress: Progress) -> Iterator[list[Record]]:
        history, folder, base, at_ms, before = self._plan
        last = before.number if before else history.head.last
        steps = base.parts + last + 1 - base.first
        _refuse_newer_archive_version(base.level)
        for number in range(base.parts):
            progress(number, steps)
            yield [
                record
                for _, record in records.split_records(
                    self._shelf.read(layout.base_backup_part_name(folder, number), bytes)
                )
            ]
        for number in range(base.first, last + 1):
            progress(base.parts + number - base.first, steps)
            if (found := self._read_log_object(number)) is None:
                break
            units = found.units[: before.unit] if before and number == last else found.units
            later = next((n for n, (ms, _) in enumerate(units) if at_ms is not None and ms > at_ms), None)
            split = (pair for _, data in units[:later] for pair in records.split_records(data))
            yield [record for index, record in split if index > base.copied[record[0]]]
            stops = later is not None or (at_ms is not None and found.until_ms > at_ms and number >= base.ready)
            if not (stops or (before and number == last)) or number <= base.ready:
                self.users = found.users
            self.reached_ms = found.until_ms
            if stops:
                break
        self.reached_ms = before.time_ms if before else at_ms or history.head.until_ms

    def _read_log_object(self, number: int) -> LogObject | None:
        """Returns the log object, or None if it is damaged but the requested time has already been reached."""
        try:
            found = self._chain.read(number)
        except ArchiveDamaged as error:
            if number <= self._plan.base.ready:
                raise
            if self._plan.at_ms is not None and self._plan.at_ms <= self.reached_ms:
                return None
            advice = _suggest_restore_time(self._plan.history, self.reached_ms, "or earlier does not need it")
            raise ArchiveDamaged(f"{error}{advice}") from error
        _refuse_newer_archive_version(found.level)
        return found


def _refuse_newer_archive_version(level: int) -> None:
    if level > levels.OWN:
        raise Refused("a newer version wrote this archive: restore it with that version")
