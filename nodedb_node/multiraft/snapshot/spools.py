"""Snapshot files: writes a group's rows to a spool for sending, stores incoming chunks, and installs them. Does I/O.

A spool is one file (docs/internals/formats/snapshot.md), written once from the last checkpoint, so any chunk can be
read again as long as a peer needs it. An incoming file stores a checksum with each chunk, so a restart can resume after
the valid prefix. Neither file is synced, since a restart trusts neither. Long operations are generators of small steps,
which the caller spreads over loop iterations.

Invariant: whole vShards become visible in synced transactions, the last ones with the group's header. A crash before
leaves vShards that are ahead of the group's index; replay skips the entries that each vShard already has.
"""

import errno
import hashlib
import os
import struct
import time
from collections.abc import Container, Generator, Iterable, Iterator, Sequence
from contextlib import closing

import msgspec

from nodedb_node.multiraft.snapshot.messages import DIGEST_BYTES, Manifest
from nodedb_node.multiraft.snapshot.work import SnapshotDamaged
from nodedb_node.multiraft.snapshot.write_back import PacedWriteBack
from nodedb_node.native import kernels
from nodedb_node.native.move import GroupInstaller, VShardSnapshot, VShardSummary
from nodedb_node.native.store import GROUP_STATE_BYTES_MAX, PAGE_POLL_S, GroupHeader, Store

# The formats differ only in the manifest's digest, which covers all bytes or only the checksum of each chunk. The first
# is only read: an old release may have left an incoming file that is not installed yet.
MAGIC_BYTES_DIGEST, MAGIC = b"NDSNAP01", b"NDSNAP02"
# File header: magic, group, vShard count, last log index, its term, length of the Raft state that follows.
HEAD = struct.Struct("<8sIIQQI4x")
# Header of one vShard's data: vShard, applied index, row count, hash. Length-prefixed blocks of rows follow, ending
# with an empty block.
SECTION = struct.Struct("<IQQQ4x")
PIECE = struct.Struct("<I")
SLOT = struct.Struct("<II")  # header of each chunk in an incoming file: CRC-32C, length
MANIFEST_BYTES = 64 * 1024  # space reserved for the manifest at the start of an incoming file
STEP_BYTES = 256 * 1024


class _Digest:
    """Computes a manifest's digest from the chunks, in order. The magic in the first chunk selects the format."""

    def __init__(self) -> None:
        self.chunks = 0  # number of chunks added
        self._hash = hashlib.blake2b(digest_size=DIGEST_BYTES)
        self._covers_bytes = False

    def add_chunk(self, data: bytes, checksum: bytes) -> None:
        if not self.chunks:
            self._covers_bytes = not data.startswith(MAGIC)
        self._hash.update(data if self._covers_bytes else checksum)
        self.chunks += 1

    def value(self) -> bytes:
        return self._hash.digest()


class OutgoingSnapshotFile:
    """The file of one group's outgoing snapshot, shared by any number of transfers. close() deletes the file."""

    def __init__(self, path: str, floor_bytes: int = 0) -> None:
        self._path, self._floor_bytes = path, floor_bytes
        self._fd = -1
        self.manifest: Manifest | None = None

    def build(self, store: Store, group: int, vshards: list[int], chunk_bytes: int) -> Iterator[None]:
        """Writes the snapshot file in steps, and then sets `manifest`. Its configuration is left empty, for Raft to
        supply.

        Raises OSError if the disk is full or has failed; no file is left behind.
        """
        # Read the group's applied index before its rows. The rows can then only be newer than that index, which is safe
        # because log replay skips the entries that a vShard has already applied.
        header = store.group(group)
        fd = os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
        self._write_back = PacedWriteBack(fd)
        try:
            digest, size_bytes = _Digest(), 0
            for chunk in _split_into_chunks(_encode_snapshot(store, group, vshards, header), chunk_bytes):
                if chunk:
                    _require_free_space(fd, len(chunk), self._floor_bytes, self._path)
                    _pwrite_all(fd, chunk, size_bytes)
                    digest.add_chunk(chunk, _checksum(chunk))
                    size_bytes += len(chunk)
                    self._write_back.on_written(size_bytes)
                yield
        except BaseException:
            _close_spool(fd, self._write_back, self._path)
            raise
        self._fd = fd
        place = (group, header.applied_index, header.applied_term, b"")
        self.manifest = Manifest(*place, size_bytes, chunk_bytes, digest.value())

    def read(self, number: int) -> bytes:
        """Returns chunk `number`. Raises OSError if the disk fails."""
        assert self.manifest is not None
        length = self.manifest.chunk_length(number)
        data = os.pread(self._fd, length, number * self.manifest.chunk_bytes)
        if len(data) != length:
            raise OSError(errno.EIO, "the snapshot is shorter than it was", self._path)
        return data

    def close(self) -> None:
        if self._fd >= 0:
            _close_spool(self._fd, self._write_back, self._path)
            self._fd = -1


class IncomingSnapshotFile:
    """A snapshot that is being received. Chunks may be written in any order, each with its checksum."""

    def __init__(self, path: str, fd: int, manifest: Manifest) -> None:
        """Not for direct use: call IncomingSnapshotFile.create or IncomingSnapshotFile.restore."""
        self._path, self._fd, self.manifest = path, fd, manifest
        self._write_back = PacedWriteBack(fd)
        self._digest = _Digest()
        self._staging: _Installer | None = None
        self._may_stage = True

    @classmethod
    def create(cls, path: str, manifest: Manifest, floor_bytes: int = 0) -> IncomingSnapshotFile:
        """Creates an empty file. Raises OSError, leaving no file, if it would take free space below floor_bytes."""
        fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
        head = msgspec.msgpack.encode(manifest)
        try:
            if len(head) > MANIFEST_BYTES - SLOT.size:
                raise OSError(errno.EFBIG, "the group's configuration is too long for a manifest", path)
            size_bytes = MANIFEST_BYTES + manifest.size_bytes + manifest.chunks * SLOT.size
            _require_free_space(fd, size_bytes, floor_bytes, path)
            os.pwrite(fd, _checksum(head) + head, 0)
            # Reserve the space now, so that a full disk is noticed before the transfer and not at its end.
            os.posix_fallocate(fd, 0, size_bytes)
        except OSError:
            os.close(fd)
            os.unlink(path)
            raise
        return cls(path, fd, manifest)

    @classmethod
    def restore(cls, path: str) -> tuple[IncomingSnapshotFile, int] | None:
        """Reopens a file after a restart. Returns it with the number of valid leading chunks. If its manifest is
        unreadable, deletes it and returns None."""
        fd = os.open(path, os.O_RDWR | os.O_CLOEXEC)
        manifest = _read_manifest(fd)
        if manifest is None:
            os.close(fd)
            os.unlink(path)
            return None
        found = cls(path, fd, manifest)
        number = 0
        while number < manifest.chunks and found._read_chunk(number) is not None:
            number += 1
        return found, number

    def write(self, number: int, data: bytes) -> None:
        """Writes a chunk that the receiver has checked. Raises OSError if the disk is full or has failed."""
        checksum = _checksum(data)
        _pwrite_all(self._fd, checksum, self._chunk_file_offset(number))
        _pwrite_all(self._fd, data, self._chunk_file_offset(number) + SLOT.size)
        self._write_back.on_written(self._chunk_file_offset(number))
        if number < self._digest.chunks:
            self._stop_staging()
            self._digest = _Digest()
        if number == self._digest.chunks:
            self._digest.add_chunk(data, checksum)

    def vshards(self) -> int:
        """Returns the number of vShards in the snapshot."""
        return int(HEAD.unpack(_ChunkReader(self).take(HEAD.size))[2])

    def stage(self, store: Store, wanted: Container[int] | None) -> bool:
        """Does one step of writing the received rows into the store, where they stay invisible until install(). Returns
        False if there is nothing to do now."""
        if not self._may_stage:
            return False
        self._staging = self._staging or _Installer(self, store, wanted)
        if self._staging.is_blocked:
            return False
        try:
            next(self._staging.steps)
        except OSError, SnapshotDamaged:  # install() starts over, and reports the error if it remains
            self._stop_staging()
        return True

    def _stop_staging(self) -> None:
        if self._staging is not None:
            self._staging.steps.close()
        self._staging, self._may_stage = None, False

    def install(self, store: Store, state: bytes, wanted: Container[int] | None = None) -> Iterator[None]:
        """Installs the snapshot in steps: verifies the digest, replaces the vShards, and finally writes the group's
        header with `state` instead of the sender's state. Only the `wanted` vShards are installed; None means all.

        Raises SnapshotDamaged if the data does not match the manifest. If the digest differs, nothing has been
        replaced.
        """
        while self._digest.chunks < self.manifest.chunks:  # hash chunks that came out of order or before a restart
            data = self._require_chunk(self._digest.chunks)
            self._digest.add_chunk(data, _checksum(data))
            yield
        if self._digest.value() != self.manifest.digest:
            raise SnapshotDamaged("the whole differs from its digest")
        if self._staging is not None and self._staging.wanted != wanted:  # the group has split meanwhile
            self._stop_staging()
        installer = self._staging or _Installer(self, store, wanted)
        self._staging, self._may_stage = None, False
        installer.header = GroupHeader(self.manifest.index, self.manifest.entry_term, state)
        yield from installer.steps

    def close(self, remove: bool) -> None:
        self._stop_staging()
        _close_spool(self._fd, self._write_back, self._path if remove else None)

    def _chunk_file_offset(self, number: int) -> int:
        return MANIFEST_BYTES + number * (SLOT.size + self.manifest.chunk_bytes)

    def _require_chunk(self, number: int) -> bytes:
        data = self._read_chunk(number)
        if data is None:
            raise SnapshotDamaged(f"chunk {number} does not check any more")
        return data

    def _read_chunk(self, number: int) -> bytes | None:
        length = self.manifest.chunk_length(number)
        slot = os.pread(self._fd, SLOT.size, self._chunk_file_offset(number))
        data = os.pread(self._fd, length, self._chunk_file_offset(number) + SLOT.size)
        return data if len(data) == length and slot == _checksum(data) else None


class _ChunkReader:
    """Reads an incoming file's chunks as one byte stream."""

    def __init__(self, incoming: IncomingSnapshotFile) -> None:
        self._incoming = incoming
        self._number = 0
        self._rest = memoryview(b"")

    def take(self, length: int) -> bytes:
        parts = []
        while length:
            if not self._rest:
                if self._number == self._incoming.manifest.chunks:
                    raise SnapshotDamaged("it ends in the middle")
                self._rest = memoryview(self._incoming._require_chunk(self._number))
                self._number += 1
            parts.append(self._rest[:length])
            length -= len(parts[-1])
            self._rest = self._rest[len(parts[-1]) :]
        return b"".join(parts)

    def has_received(self, length: int) -> bool:
        """Whether the next `length` bytes have arrived."""
        manifest, received = self._incoming.manifest, self._incoming._digest.chunks
        return (
            received == manifest.chunks or len(self._rest) + (received - self._number) * manifest.chunk_bytes >= length
        )

    def at_end(self) -> bool:
        return not self._rest and self._number == self._incoming.manifest.chunks


def _close_spool(fd: int, write_back: PacedWriteBack, deleted_path: str | None) -> None:
    with closing(write_back):
        os.close(fd)
        if deleted_path is not None:
            os.unlink(deleted_path)


def _checksum(data: bytes) -> bytes:
    return SLOT.pack(kernels.crc32c(data), len(data))


def _split_into_chunks(pieces: Iterable[bytes], chunk_bytes: int) -> Iterator[bytes]:
    """Regroups the pieces into chunks. Yields b"" for a piece that completes none, so that the caller can pause."""
    parts, missing = list[memoryview](), chunk_bytes
    for data in pieces:
        piece = memoryview(data)
        if len(piece) < missing:
            yield b""
        while len(piece) >= missing:
            yield b"".join([*parts, piece[:missing]])
            parts, piece, missing = [], piece[missing:], chunk_bytes
        if piece:
            parts.append(piece)
            missing -= len(piece)
    yield b"".join(parts)


def _encode_snapshot(store: Store, group: int, vshards: list[int], header: GroupHeader) -> Iterator[bytes]:
    """Yields the snapshot's bytes in pieces, read from the store."""
    head = HEAD.pack(MAGIC, group, len(vshards), header.applied_index, header.applied_term, len(header.state))
    yield head + header.state
    for vshard in vshards:
        while (opened := _try_open_vshard(store, vshard)) is None:
            yield b""
        with opened as cut:
            yield SECTION.pack(vshard, *cut.seal)
            while rows := (yield from _read_when_cached(store, cut)):
                yield PIECE.pack(len(rows)) + rows
            yield PIECE.pack(0)


def _read_when_cached(store: Store, cut: VShardSnapshot) -> Generator[bytes, None, bytes]:
    """Yields b"" while the next rows come from disk, and then returns them."""
    try:
        while not cut.is_cached(STEP_BYTES):
            store.snapshot_awaits_pages, until_s = True, time.monotonic() + PAGE_POLL_S
            while time.monotonic() < until_s:
                yield b""
    finally:
        store.snapshot_awaits_pages = False
    return cut.read(STEP_BYTES)


def _try_open_vshard(store: Store, vshard: int) -> VShardSnapshot | None:
    """Opens the vShard for reading. Returns None while a checkpoint is merging it; the caller retries later."""
    try:
        return VShardSnapshot(store, vshard)
    except OSError as error:
        if error.errno == errno.EAGAIN:
            return None
        raise


class _Installer:
    """Writes a snapshot's rows into the store as its chunks arrive. No vShard is committed until `header` is set.

    Rows are written in batches ("runs"), one by a thread while the next is read. Small vShards share a run and its
    transactions. A vShard is divided only if it exceeds a run by itself, because each further run rewrites the same
    LMDB pages.
    """

    def __init__(self, incoming: IncomingSnapshotFile, store: Store, wanted: Container[int] | None) -> None:
        self.wanted = wanted
        self.header: GroupHeader | None = None  # the group's new header, once the digest is verified
        self._reader, self._manifest, self._store = _ChunkReader(incoming), incoming.manifest, store
        self._installs = GroupInstaller(store, incoming.manifest.group)
        self._whole = 0  # number of leading open vShards whose rows have all been passed to the writer thread
        self._needed = 0  # bytes that the next step reads
        self._is_written = False
        self.steps = self._run()

    @property
    def is_blocked(self) -> bool:
        """Whether the next step needs more chunks, the end of the writer thread, or the verification."""
        writer = self._store.writer
        is_writing = writer is not None and writer.awaited and writer.running
        return self._is_written or is_writing or not self._reader.has_received(self._needed)

    def _read_when_received(self, length: int) -> Generator[None, None, bytes]:
        self._needed = length
        while not self._reader.has_received(length):
            yield
        self._needed = 0
        return self._reader.take(length)

    def _run(self) -> Generator[None]:
        magic, group, vshards, index, term, state_bytes = HEAD.unpack((yield from self._read_when_received(HEAD.size)))
        expected = (self._manifest.group, self._manifest.index, self._manifest.entry_term)
        is_known = magic in (MAGIC, MAGIC_BYTES_DIGEST)
        if not is_known or (group, index, term) != expected or state_bytes > GROUP_STATE_BYTES_MAX:
            raise SnapshotDamaged("its head is another snapshot's")
        yield from self._read_when_received(state_bytes)
        try:
            with self._installs:
                for _ in range(vshards):
                    yield from self._read_section()
                if len(self._installs) > self._whole:  # otherwise the last run shares the header's transaction
                    yield from self._write_waiting_rows(is_last_whole=True)
                self._is_written = True
                while self.header is None:
                    yield
                if not self._reader.at_end():
                    raise SnapshotDamaged("bytes follow its end")
                yield from self._installs.wait()
                yield from _until_no_checkpoint_runs(self._store)
                yield from self._installs.commit(self._whole, self.header)
        except OSError as error:
            if error.errno == errno.EBADMSG:
                raise SnapshotDamaged("the rows of a vShard are not what its section says") from error
            raise

    def _read_section(self) -> Iterator[None]:
        vshard, *seal = SECTION.unpack((yield from self._read_when_received(SECTION.size)))
        installs, run_bytes = self._installs, self._store.txn_bytes_max
        if is_wanted := self.wanted is None or vshard in self.wanted:
            installs.begin(vshard, VShardSummary(*seal))
        while length := PIECE.unpack((yield from self._read_when_received(PIECE.size)))[0]:
            rows = yield from self._read_when_received(length)
            if is_wanted:
                installs.add(rows)
                if installs.waiting_bytes > run_bytes:
                    yield from self._write_waiting_rows(is_last_whole=False)
            yield
        if installs.waiting_bytes > run_bytes // 2:
            yield from self._write_waiting_rows(is_last_whole=True)
        yield

    def _write_waiting_rows(self, is_last_whole: bool) -> Iterator[None]:
        """Starts to write the waiting rows of whole vShards or, if there are none, those of the last one."""
        yield from self._finish_run()
        before, self._whole = self._whole, len(self._installs) - (not is_last_whole)
        self._installs.write(self._whole if self._whole > before else len(self._installs))

    def _finish_run(self) -> Iterator[None]:
        yield from self._installs.wait()
        if self.header is not None and self._whole:
            yield from _until_no_checkpoint_runs(self._store)
            yield from self._installs.commit(self._whole)
            self._whole = 0
            yield  # the caller may have to pause before the next commit


def clear_group(store: Store, group: int, vshards: Sequence[int]) -> Iterator[None]:
    """Resets the vShards and the group's header in one transaction. Empty vShards are reset too, because
    their applied index would make them skip the entries of a later replica.

    Only the last step changes anything, and the caller must then reset the group in the engine at once: a checkpoint in
    between would give the empty vShards the old index again."""
    with GroupInstaller(store, group) as installs:
        for vshard in vshards:
            installs.begin(vshard, VShardSummary(0, 0, 0))
        yield from _until_no_checkpoint_runs(store)
        yield from installs.commit(len(installs), GroupHeader(0, 0, b""))


def _until_no_checkpoint_runs(store: Store) -> Iterator[None]:
    """Yields until no checkpoint is running. The store has a single writer, so a commit during a checkpoint would block
    the whole process until the checkpoint ends."""
    while not store.wants_checkpoint(True):
        store.checkpoint_is_awaited = True
        yield
    store.checkpoint_is_awaited = False


def _read_manifest(fd: int) -> Manifest | None:
    data = os.pread(fd, MANIFEST_BYTES, 0)
    if len(data) < SLOT.size:
        return None
    crc, length = SLOT.unpack_from(data)
    head = data[SLOT.size : SLOT.size + length]
    if not length or len(head) != length or kernels.crc32c(head) != crc:
        return None
    return msgspec.msgpack.decode(head, type=Manifest)


def _require_free_space(fd: int, size_bytes: int, floor_bytes: int, path: str) -> None:
    """Raises OSError if writing size_bytes would leave less than floor_bytes free; below that, client writes fail."""
    disk = os.fstatvfs(fd)
    if disk.f_bavail * disk.f_frsize < floor_bytes + size_bytes:
        raise OSError(errno.ENOSPC, "a snapshot leaves the log no room above its floor", path)


def _pwrite_all(fd: int, data: bytes, offset: int) -> None:
    view = memoryview(data)
    while view:
        written = os.pwrite(fd, view, offset)
        view, offset = view[written:], offset + written
