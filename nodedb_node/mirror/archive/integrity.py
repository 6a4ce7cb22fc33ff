"""Checks that the objects of a history exist and continue each other. Does I/O: storage.

A checksum shows that an object is whole. It does not show that its neighbours come from the same writer, so each log
object also names the digest of the previous one, and heads and manifests name the digest of the object they point to.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from nodedb_node.mirror.archive import layout
from nodedb_node.mirror.archive.layout import ArchiveDamaged, BaseBackupManifest, HistoryHead, LogObject
from nodedb_node.mirror.archive.shelf import ArchiveHistory, ArchiveStorage
from nodedb_node.mirror.stream import records
from nodedb_node.mirror.stream.merge import has_reached_indexes, merged_index_by_vshard


class LogChainReader:
    """Reads the log objects of a history, and checks each against the previous one if that was read last."""

    def __init__(self, shelf: ArchiveStorage, history: ArchiveHistory, bases: Iterable[BaseBackupManifest]) -> None:
        self._shelf, self._history = shelf, history
        self._named = [(base.ready, base.ready_digest) for base in bases] + [(history.head.last, history.head.digest)]
        self._number: int | None = None
        self._positions: list[int] = []
        self.digest = b""  # digest of the log object that was read last

    def read(self, number: int) -> LogObject:
        """Returns the log object with this number. Raises ArchiveDamaged if it is missing or breaks the chain."""
        name = layout.log_object_name(self._history.name, number)
        found, digest = self._shelf.read_with_digest(name, LogObject)
        positions = merged_index_by_vshard(found.mark)
        if self._number == number - 1 and not self._continues_previous(found, positions):
            raise ArchiveDamaged(f"the object {name} does not continue the one before it")
        if any(at == number and named not in (b"", digest) for at, named in self._named):
            raise ArchiveDamaged(f"the object {name} was replaced by another one")
        self._number, self._positions, self.digest = number, positions, digest
        return found

    def _continues_previous(self, found: LogObject, positions: list[int]) -> bool:
        """Whether the object continues the previous one. Older versions store no digest, so their objects pass if they
        repeat no log entry."""
        if found.follows:
            return found.follows == self.digest
        indexes = ((vshard, index) for _, data in found.units for index, (vshard, _) in records.split_records(data))
        return has_reached_indexes(positions, self._positions) and all(
            index > self._positions[one] for one, index in indexes
        )


def check_newest_objects(shelf: ArchiveStorage, history: ArchiveHistory) -> tuple[LogObject, bytes]:
    """Lists all objects, and reads the head, the manifests and the last two log objects. Returns the last one with its
    digest. Raises ArchiveDamaged."""
    sizes, first, last = shelf.sizes(history.name), history.bases[0][1].first, history.head.last
    needed = [layout.log_object_name(history.name, number) for number in range(first, last + 1)]
    needed += [
        layout.base_backup_part_name(folder, number) for folder, base in history.bases for number in range(base.parts)
    ]
    if missing := next((name for name in needed if name not in sizes), None):
        raise ArchiveDamaged(f"the object {missing} is missing")
    shelf.read(layout.head_object_name(history.name), HistoryHead)
    for folder, base in history.bases:
        shelf.read(layout.manifest_name(folder), BaseBackupManifest)
        if sum(sizes[layout.base_backup_part_name(folder, number)] for number in range(base.parts)) != base.size:
            raise ArchiveDamaged(f"a part of {folder} has the wrong size")
    chain = LogChainReader(shelf, history, (base for _, base in history.bases))
    if last > first:
        chain.read(last - 1)
    return chain.read(last), chain.digest


def find_all_damage(
    shelf: ArchiveStorage, history: ArchiveHistory, progress: Callable[[int, int], None]
) -> Iterator[str]:
    """Reads every object that a restore may need, and yields what is wrong."""
    yield from history.damage
    if not history.bases:
        return
    parts = [
        layout.base_backup_part_name(folder, number) for folder, base in history.bases for number in range(base.parts)
    ]
    logs = range(history.bases[0][1].first, history.head.last + 1)
    chain = LogChainReader(shelf, history, (base for _, base in history.bases))
    objects: list[str | int] = [*parts, *logs]
    for done, one in enumerate(objects):
        progress(done, len(objects))
        try:
            if isinstance(one, str):
                shelf.read(one, bytes)
            else:
                chain.read(one)
        except ArchiveDamaged as error:
            yield str(error)
