"""Implements work.SnapshotDisk for one worker, with a directory of outgoing snapshots (spools) and incoming files next
to its store. Does I/O.

Invariant: every file either belongs to a live transfer or is found at the next start. The start removes old spools,
because transfers do not outlive their sender, and keeps the received chunks whose checksums match.
"""

import errno
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress
from itertools import chain
from typing import Protocol

from nodedb_node.host.datadir import make_dirs, sync_dir
from nodedb_node.multiraft.snapshot.messages import Manifest
from nodedb_node.multiraft.snapshot.spools import (
    STEP_BYTES,
    IncomingSnapshotFile,
    OutgoingSnapshotFile,
    clear_group,
)
from nodedb_node.native.store import Store

SPOOL, INCOMING = "cut-", "in-"


class GroupSplits(Protocol):
    """The interface through which snapshots learn of group splits (multiraft/children.py)."""

    @property
    def settled(self) -> bool:
        """Whether the last checkpoint includes every group split applied so far."""

    def fit(self, group: int, vshards: int) -> None:
        """Shrinks the group to the vShard count of a snapshot that was taken after a split, if it has more vShards.
        Raises OSError if that is not possible yet."""


class SnapshotFiles:
    """Owns the snapshot directory, and creates it if necessary."""

    def __init__(
        self, path: str, store: Store, vshards_of: Callable[[int], Sequence[int]], floor_bytes: int = 0
    ) -> None:
        """floor_bytes: free disk space that snapshots must leave for the write-ahead log."""
        self._path, self._store, self._vshards_of, self._floor_bytes = path, store, vshards_of, floor_bytes
        self.splits: GroupSplits | None = None
        make_dirs(path)
        self._spools: dict[tuple[int, int, bytes], OutgoingSnapshotFile] = {}
        self._incoming: dict[int, IncomingSnapshotFile] = {}
        self._made: dict[int, Manifest] = {}
        self._empty: set[int] = set()  # groups that had no stored rows when their incoming snapshot began
        self._number = 0
        self._waiting = False  # making a snapshot has to wait for a checkpoint
        for name in os.listdir(path):
            if name.startswith(SPOOL):
                os.unlink(os.path.join(path, name))

    def _await_checkpoint(self, group: int, index: int) -> Iterator[None]:
        self._waiting = True
        try:
            while self._store.group(group).applied_index < max(index, 1) or not self._are_splits_checkpointed():
                yield
        finally:
            self._waiting = False

    def save(self, group: int, index: int, path: str) -> Iterator[None]:
        yield from self._await_checkpoint(group, index)
        make_dirs(os.path.dirname(path))
        with closing(OutgoingSnapshotFile(f"{path}.tmp", self._floor_bytes)) as spool:
            yield from spool.build(self._store, group, list(self._vshards_of(group)), STEP_BYTES)
            with open(f"{path}.tmp", "rb") as file, suppress(FileExistsError):
                os.fsync(file.fileno())
                os.link(file.name, path)
        sync_dir(os.path.dirname(path))

    def build_snapshot(self, group: int, index: int, chunk_bytes: int) -> Iterator[None]:
        yield from self._await_checkpoint(group, index)
        self._number += 1
        spool = OutgoingSnapshotFile(os.path.join(self._path, f"{SPOOL}{group}-{self._number}"), self._floor_bytes)
        yield from spool.build(self._store, group, list(self._vshards_of(group)), chunk_bytes)
        assert spool.manifest is not None
        key = _snapshot_file_key(spool.manifest)
        if key in self._spools:
            self._spools[key].close()
        self._spools[key] = spool
        self._made[group] = spool.manifest

    def wants_checkpoint(self) -> bool:
        return self._waiting

    def is_blocked(self) -> bool:
        if self._store.snapshot_awaits_pages:
            return True
        if (writer := self._store.writer) is not None and writer.awaited and writer.running:
            return True
        return self._waiting or not self._are_splits_checkpointed() or not self._store.wants_checkpoint(True)

    def take_built_manifest(self, group: int) -> Manifest:
        return self._made.pop(group)

    def read(self, manifest: Manifest, number: int) -> bytes:
        spool = self._spools.get(_snapshot_file_key(manifest))
        if spool is None:
            raise OSError(errno.ENOENT, "no such cut", self._path)
        return spool.read(number)

    def release(self, manifest: Manifest) -> None:
        spool = self._spools.pop(_snapshot_file_key(manifest), None)
        if spool is not None:
            spool.close()

    def begin(self, manifest: Manifest) -> None:
        before = self._incoming.pop(manifest.group, None)
        if before is not None:
            before.close(remove=True)
        name = os.path.join(self._path, f"{INCOMING}{manifest.group}")
        self._incoming[manifest.group] = IncomingSnapshotFile.create(name, manifest, self._floor_bytes)
        (self._empty.discard if self._store.group(manifest.group).applied_index else self._empty.add)(manifest.group)

    def write(self, manifest: Manifest, number: int, data: bytes) -> None:
        self._find_incoming(manifest).write(number, data)

    def stage(self) -> bool:
        """Stages only the oldest incoming snapshot, to bound the memory, and only for a replica without rows, which
        needs no more disk space for it."""
        group = next(iter(self._incoming), None)
        if group is None or group not in self._empty or not self._are_splits_checkpointed():
            return False
        return self._incoming[group].stage(self._store, self._vshards_to_install(group))

    def _vshards_to_install(self, group: int) -> Sequence[int] | None:
        return None if self.splits is None else self._vshards_of(group)

    def install(self, manifest: Manifest, state: bytes) -> Iterator[None]:
        incoming = self._find_incoming(manifest)
        if self.splits is not None:
            self.splits.fit(manifest.group, incoming.vshards())
        wanted = self._vshards_to_install(manifest.group)
        yield from self._pause_during_splits(incoming.install(self._store, state, wanted))

    def clear(self, group: int) -> Iterator[None]:
        return self._pause_during_splits(clear_group(self._store, group, self._vshards_of(group)))

    def _are_splits_checkpointed(self) -> bool:
        return self.splits is None or self.splits.settled

    def _pause_during_splits(self, steps: Iterator[None]) -> Iterator[None]:
        """Runs `steps`, but pauses whenever a group split has been applied and no checkpoint includes it yet. A
        commit that has begun goes on, because that checkpoint waits for it."""
        while (writer := self._store.writer) is not None and writer.running:  # it writes rows for stage()
            writer.awaited = True
            yield
        for _ in chain([None], steps):
            yield
            while not (self._are_splits_checkpointed() or self._store.install_is_committing):
                yield

    def discard(self, manifest: Manifest) -> None:
        known = self._incoming.get(manifest.group)
        if known is not None and known.manifest == manifest:
            del self._incoming[manifest.group]
            known.close(remove=True)

    def find_partial_snapshots(self) -> list[tuple[Manifest, int]]:
        rows = []
        for name in sorted(os.listdir(self._path)):
            restored = (
                IncomingSnapshotFile.restore(os.path.join(self._path, name)) if name.startswith(INCOMING) else None
            )
            if restored is not None:
                incoming, chunks = restored
                self._incoming[incoming.manifest.group] = incoming
                rows.append((incoming.manifest, chunks))
        return rows

    def close(self) -> None:
        """Closes all files. Received chunks stay on disk; outgoing snapshots are deleted."""
        for spool in self._spools.values():
            spool.close()
        for incoming in self._incoming.values():
            incoming.close(remove=False)
        self._spools, self._incoming = {}, {}

    def _find_incoming(self, manifest: Manifest) -> IncomingSnapshotFile:
        incoming = self._incoming.get(manifest.group)
        if incoming is None or incoming.manifest != manifest:
            raise OSError(errno.ENOENT, "no such snapshot", self._path)
        return incoming


def _snapshot_file_key(manifest: Manifest) -> tuple[int, int, bytes]:
    return manifest.group, manifest.index, manifest.digest
