"""Where backups are written to and read from: a directory or a tar stream. Does I/O.

Invariant: a directory gets its final name only after all its contents are synced. Until then it is called NAME.partial,
and a failure leaves nothing behind. Members are read in the order in which they were written.
"""

from __future__ import annotations

import io
import os
import shutil
import tarfile
from collections.abc import Iterator
from typing import BinaryIO, Protocol

from nodedb_node.backup.members import CONTENTS, HEAD, BackupDamaged, decode_manifest, reject_escaping_path
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.host.datadir import make_dirs, sync_dir
from nodedb_node.native import background

Member = tuple[str, bytes]


class BackupDestination(Protocol):
    def write(self, name: str, data: bytes | memoryview) -> None: ...
    def finish(self) -> None: ...
    def undo(self) -> None: ...


class DirectoryTarget:
    """Writes a backup to a new directory."""

    def __init__(self, path: str) -> None:
        self._path, self._partial = os.path.abspath(path), os.path.abspath(path) + ".partial"
        require_empty_target(self._path)
        shutil.rmtree(self._partial, ignore_errors=True)
        make_dirs(self._partial)
        self._directories = {self._partial}

    def write(self, name: str, data: bytes | memoryview) -> None:
        path = os.path.join(self._partial, name)
        if os.path.dirname(path) not in self._directories:
            make_dirs(os.path.dirname(path))
            self._directories.add(os.path.dirname(path))
        write_and_sync_file(path, data)

    def finish(self) -> None:
        for directory in self._directories:
            sync_dir(directory)
        rename_durably(self._partial, self._path)

    def undo(self) -> None:
        shutil.rmtree(self._partial, ignore_errors=True)


class TarTarget:
    """Writes a backup as a tar stream."""

    def __init__(self, stream: BinaryIO) -> None:
        self._stream = stream
        self._tar = tarfile.open(fileobj=stream, mode="w|", format=tarfile.PAX_FORMAT)  # noqa: SIM115 - finish() closes it

    def write(self, name: str, data: bytes | memoryview) -> None:
        entry = tarfile.TarInfo(name)
        entry.size, entry.mode = len(data), 0o600
        self._tar.addfile(entry, io.BytesIO(data))

    def finish(self) -> None:
        self._tar.close()
        self._stream.flush()

    def undo(self) -> None:
        """Does nothing: a stream without a manifest cannot be mistaken for a backup."""


def members_of_directory(path: str) -> Iterator[Member]:
    """Yields a backup directory's head, then its parts in the manifest's order, then the manifest."""
    if not os.path.isdir(path):
        raise StartError(ExitCode.NO_INPUT, f"{path} is not a backup directory")
    yield HEAD, _read_backup_file(path, HEAD)
    raw = _read_backup_file(path, CONTENTS)
    for file in decode_manifest(raw).files:
        for part in file.parts:
            reject_escaping_path(part.name)
            yield part.name, _read_backup_file(path, part.name)
    yield CONTENTS, raw


def members_of_stream(stream: BinaryIO) -> Iterator[Member]:
    """Yields the members of a tar stream in order."""
    try:
        with tarfile.open(fileobj=stream, mode="r|") as tar:
            for entry in tar:
                file = tar.extractfile(entry) if entry.isreg() else None
                if file is None:
                    raise BackupDamaged(f"it holds {entry.name!r}, which is not a file")
                yield entry.name, file.read()
    except (tarfile.TarError, EOFError) as error:
        raise BackupDamaged(f"the stream is not a backup, or was cut short ({error})") from error


def _read_backup_file(path: str, name: str) -> bytes:
    try:
        with open(os.path.join(path, name), "rb") as file:
            return file.read()
    except FileNotFoundError as error:
        raise BackupDamaged(f"{path} has no {name}: it is not a backup, or is incomplete") from error


def require_empty_target(path: str) -> None:
    """Raises StartError unless the path is missing or an empty directory, so that nothing is overwritten."""
    if os.path.lexists(path) and (not os.path.isdir(path) or os.listdir(path)):
        raise StartError(ExitCode.CANT_CREATE, f"{path} exists and is not empty: name a new directory")


def rename_durably(partial: str, path: str) -> None:
    """Gives the finished backup its final name, atomically and durably."""
    os.rename(partial, path)
    sync_dir(os.path.dirname(path))


def write_and_sync_file(path: str, data: bytes | memoryview, flags: int = os.O_TRUNC) -> None:
    """Writes and syncs a file, then drops it from the page cache, which the node needs."""
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC | flags, 0o600)
    try:
        view = memoryview(data)
        while view:
            view = view[os.write(fd, view[: background.TURN_BYTES]) :]
            with background.turn():  # a node's log on the same disk must not wait long
                os.fdatasync(fd)
        os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
    finally:
        os.close(fd)
