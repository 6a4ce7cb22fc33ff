"""An archive's folder or bucket. Does I/O: every call blocks on storage.

Invariant: an object that `write` has stored is durable. Failures of storage are raised as Refused.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple
from urllib.parse import unquote, urlsplit

import obstore
from obstore import exceptions
from obstore.store import LocalStore

from nodedb_node.backup.objects import ObjectStoreCache, open_object_store, summarize_storage_error, sync_with_parents
from nodedb_node.membership.rules import Refused
from nodedb_node.mirror.archive import layout
from nodedb_node.mirror.archive.layout import (
    ArchiveDamaged,
    BaseBackupManifest,
    HistoryHead,
    LogObject,
    NewestHistoryPointer,
)

NO_HEAD = "the history {} has no usable head"


class ObjectExists(Refused):
    """Another writer has created the object."""


class WrittenObject(NamedTuple):
    size: int
    digest: bytes


class ArchiveHistory(NamedTuple):
    """One unbroken stretch of an archive. Its complete bases are listed by folder, the oldest first."""

    name: str
    bases: list[tuple[str, BaseBackupManifest]]
    head: HistoryHead
    damage: list[str]

    @property
    def from_ms(self) -> int:
        return self.bases[0][1].ready_ms

    @property
    def end_is_known(self) -> bool:
        """Whether the head object is readable. Without it, missing log objects at the end cannot be detected."""
        return NO_HEAD.format(self.name) not in self.damage


class ArchiveStorage:
    """Reads and writes the archive's objects below one URL."""

    def __init__(self, url: str, *, create: bool) -> None:
        self.url = url
        with self._translate_storage_errors():
            self._store = open_object_store(url, create=create)
        self._uploaders = ObjectStoreCache(url)

    @contextmanager
    def _translate_storage_errors(self) -> Iterator[None]:
        try:
            yield
        except exceptions.AlreadyExistsError as error:
            raise ObjectExists("another node writes to this archive") from error
        except (exceptions.BaseError, OSError, ValueError) as error:
            raise Refused(f"{self.url} cannot be used: {summarize_storage_error(error)}") from error

    def _get(self, name: str) -> bytes | None:
        with self._translate_storage_errors():
            try:
                return bytes(obstore.get(self._store, name).bytes())
            except exceptions.NotFoundError, FileNotFoundError:
                return None

    def find[T](self, name: str, kind: type[T]) -> T | None:
        """Returns the decoded object, or None if it does not exist."""
        data = self._get(name)
        return None if data is None else layout.decode(name, data, kind)

    def read[T](self, name: str, kind: type[T]) -> T:
        return self.read_with_digest(name, kind)[0]

    def read_with_digest[T](self, name: str, kind: type[T]) -> tuple[T, bytes]:
        data = self._get(name)
        if data is None:
            raise ArchiveDamaged(f"the object {name} is missing")
        return layout.decode(name, data, kind), layout.stored_sha256(data)

    def write(self, name: str, content: object, *, new: bool = False) -> WrittenObject:
        """Stores the object durably. With `new`, raises ObjectExists instead of overwriting."""
        data = layout.encode(name, content)
        with self._translate_storage_errors():
            store = self._uploaders.store_for_upload_size(len(data))
            obstore.put(store, name, data, mode="create" if new else "overwrite", use_multipart=False)
            if isinstance(self._store, LocalStore):
                sync_with_parents(Path(str(self._store.prefix), name))
        return WrittenObject(len(data), layout.stored_sha256(data))

    def folders(self, within: str = "") -> list[str]:
        with self._translate_storage_errors():
            return sorted(obstore.list_with_delimiter(self._store, within or None)["common_prefixes"])

    def sizes(self, folder: str) -> dict[str, int]:
        """Returns the size of each object below the folder, by name."""
        with self._translate_storage_errors():
            return {one["path"]: one["size"] for some in obstore.list(self._store, folder) for one in some}

    def delete(self, names: list[str]) -> None:
        with self._translate_storage_errors(), suppress(exceptions.NotFoundError, FileNotFoundError):
            obstore.delete(self._store, names)

    def delete_folder(self, folder: str) -> None:
        """Deletes a folder, manifests first, so that an interrupted deletion does not look like damage."""
        names = list(self.sizes(folder))
        for ending in ("/manifest", layout.log_object_name("", 1), "/head", ""):
            self.delete([name for name in names if name.endswith(ending)])
            names = [name for name in names if not name.endswith(ending)]
        if isinstance(self._store, LocalStore):
            for path, _, _ in os.walk(Path(str(self._store.prefix), folder), topdown=False):
                with suppress(OSError):  # the directory holds files that are not the archive's
                    os.rmdir(path)

    def history(self, name: str) -> ArchiveHistory:
        """Reads a history's head and manifests. Damaged ones are listed in `damage`, as a restore may not need them."""
        bases, damage, head = [], [], HistoryHead(-1, 0)
        try:  # the head is read first, because it is written after the manifest that it vouches for
            head = self.find(layout.head_object_name(name), HistoryHead) or head
        except ArchiveDamaged as error:
            damage.append(str(error))
        for folder in self.folders(f"{name}/base"):
            try:
                if (base := self.find(layout.manifest_name(folder), BaseBackupManifest)) is not None:
                    bases.append((folder, base))
            except ArchiveDamaged as error:
                damage.append(str(error))
        if head.has_base and not (bases or damage):
            damage.append(f"the manifest in {name}/base is missing")
        if head.last < 0 and not (bases or damage) and self._has_lost_head(name):
            damage.append(NO_HEAD.format(name))
        if bases and head.last < 0:
            damage.append(NO_HEAD.format(name))
            numbers = (path.rpartition("/")[2] for path in self.sizes(f"{name}/log"))
            head = HistoryHead(max((int(number) for number in numbers if number.isdecimal()), default=0) - 1, 0)
        with suppress(ArchiveDamaged):  # the last object may be half written; a restore that needs it reports that
            while bases and (later := self.find(layout.log_object_name(name, head.last + 1), LogObject)) is not None:
                head = HistoryHead(head.last + 1, max(head.until_ms, later.until_ms), has_base=True)
        if (needed := max((base.ready for _, base in bases), default=-1)) > head.last:  # log objects are missing
            head = HistoryHead(needed, head.until_ms, has_base=True)
        return ArchiveHistory(name, bases, head, damage)

    def _has_lost_head(self, name: str) -> bool:
        """Whether the head object is missing although the second log object, which is written after it, exists."""
        return (
            self._get(layout.log_object_name(name, 1)) is not None and self._get(layout.head_object_name(name)) is None
        )

    def histories(self) -> list[ArchiveHistory]:
        """Returns all histories, oldest first, including those without a full copy (base). If the newest one with a
        base is lost or unknown, an entry without bases reports the damage."""
        try:  # read this pointer first, because it is written after the manifest that it refers to
            newest = self.find(layout.NEWEST, NewestHistoryPointer)
            lost = newest and ArchiveHistory(
                newest.history, [], HistoryHead(-1, 0), [f"the history {newest.history} is missing"]
            )
        except ArchiveDamaged as error:
            lost = ArchiveHistory(
                layout.NEWEST, [], HistoryHead(-1, 0), [str(error)]
            )  # this name sorts after those of histories
        found = {name: self.history(name) for name in self.folders() if layout.HISTORY.fullmatch(name)}
        if lost and not any(one.bases or one.damage for name, one in found.items() if name >= lost.name):
            found[lost.name] = lost
        return [found[name] for name in sorted(found)]


class ClaimedStorage(ArchiveStorage):
    """The storage of a running archive. It refuses a directory without the owner object: that may be what an unmounted
    share has left, where a write would create the archive again on the local disk."""

    def __init__(self, url: str) -> None:
        self._owner = Path(unquote(urlsplit(url).path), layout.OWNER) if url.startswith("file:") else None
        super().__init__(url, create=False)

    @contextmanager
    def _translate_storage_errors(self) -> Iterator[None]:
        with super()._translate_storage_errors():
            self._require_owner()
            try:
                yield
            finally:
                self._require_owner()  # if it has vanished meanwhile, the result is about another disk

    def _require_owner(self) -> None:
        if self._owner and not self._owner.exists():
            advice = "mount it on every node, or begin again with nodedb-node archive start URL --discard"
            raise Refused(f"the archive at {self.url} has vanished: {advice}")
