"""Stores what the comparison of replicas must still know after a restart. Does I/O: one small file per replica.

A replica has a file while it differs from another, and from a snapshot's install until all voters have agreed with it.
"""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgspec

from nodedb_node import log
from nodedb_node.errors import UNREADABLE
from nodedb_node.host.datadir import make_dirs, replace_file
from nodedb_node.ids import GroupId
from nodedb_node.multiraft.comparison import Difference

DIRECTORY = "comparisons"
READ_ERRORS: tuple[type[Exception], ...] = (OSError, *UNREADABLE)


class ReplicaRecord(msgspec.Struct, frozen=True):
    replica: int
    installed_at: int = 0
    difference: Difference | None = None


class ReplicaRecords:
    """The records of one worker's replicas. The workers share the directory, so a file is read on its first use."""

    def __init__(self, data_dir: str) -> None:
        self._directory = Path(data_dir, DIRECTORY)
        self._records: dict[GroupId, ReplicaRecord | None] = {}
        self._unsaved: set[GroupId] = set()
        self._writer = ThreadPoolExecutor(1, "replica-records")  # a sync must not block the worker

    def get(self, group: GroupId, replica: int) -> ReplicaRecord:
        """The record of an earlier replica of the group does not count."""
        if group not in self._records:
            self._records[group] = self._read(group)
        found = self._records[group]
        return found if found and found.replica == replica else ReplicaRecord(replica)

    def put(self, group: GroupId, record: ReplicaRecord) -> None:
        """Stores the record in the background if it has changed. After a failure, the next call tries again."""
        kept = record if record.installed_at or record.difference else None
        if kept == self._records.get(group) and group not in self._unsaved:
            return
        self._records[group] = kept
        self._unsaved.discard(group)
        self._writer.submit(self._write, group, kept)

    def _write(self, group: GroupId, kept: ReplicaRecord | None) -> None:
        try:
            if kept:
                make_dirs(str(self._directory))
                replace_file(str(self._directory), self._path(group).name, msgspec.json.encode(kept))
            else:
                self._path(group).unlink(missing_ok=True)
        except OSError:
            self._unsaved.add(group)

    def _path(self, group: GroupId) -> Path:
        return self._directory / f"group-{group}.json"

    def _read(self, group: GroupId) -> ReplicaRecord | None:
        try:
            return msgspec.json.decode(self._path(group).read_bytes(), type=ReplicaRecord)
        except FileNotFoundError:
            return None
        except READ_ERRORS as error:
            log.warning("an earlier comparison of a replica cannot be read", group=group, why=error)
            self._unsaved.add(group)
            return None
