"""csrc/store/store.h, cut and install: copies one vShard's rows from one store to another. Does I/O.

Invariant: the rows appear in the target all at once, in one synced transaction, and only if their count and hash match
the source's. They are read from the source's last completed checkpoint.
"""

import errno
import threading
from collections.abc import Iterator
from typing import Any, NamedTuple, Self

from nodedb_node._native import ffi, lib
from nodedb_node.native.shm import check
from nodedb_node.native.store import GroupHeader, Store

# Bounds on the bytes that copy_vshard moves per transaction. It starts small, since most vShards are small.
MOVE_BYTES_MIN = 64 << 10
MOVE_BYTES_MAX = 16 << 20

_allocate = ffi.new_allocator(should_clear_after_alloc=False)


class VShardSummary(NamedTuple):
    """A summary of a vShard's rows, which the cut provides and the install verifies."""

    applied_index: int
    rows: int
    digest: int  # incremental hash, csrc/base/hash.h


class VShardSnapshot:
    """Owner of an nd_vshard_export, a snapshot of one vShard's rows; a context manager."""

    def __init__(self, source: Store, vshard: int) -> None:
        cut, index, count, digest = ffi.new("nd_vshard_export **"), *(ffi.new("uint64_t *") for _ in range(3))
        check(lib.nd_vshard_export_open(source.handle, vshard, cut, index, count, digest), f"cut of vShard {vshard}")
        self._handle: Any = cut[0]
        self._what = f"cut of vShard {vshard}"
        self.seal = VShardSummary(index[0], count[0], digest[0])

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        lib.nd_vshard_export_close(self._handle)

    def is_cached(self, size_bytes: int) -> bool:
        """Whether `read` would not wait for the disk. Otherwise it requests pages; ask again after PAGE_POLL_S."""
        return bool(lib.nd_vshard_export_is_cached(self._handle, size_bytes))

    def read(self, size_bytes: int) -> bytes:
        """Returns the next whole rows, b"" after the last. They take more than size_bytes only if the first one does:
        a row has no bound of its own, since a reply that ONCE keeps may hold any number of values."""
        while True:
            buffer = _allocate("uint8_t[]", size_bytes)
            length = lib.nd_vshard_export_next_chunk(self._handle, buffer, size_bytes)
            if length != -errno.ENOBUFS:
                return bytes(ffi.buffer(buffer, check(length, self._what)))
            size_bytes *= 2


class VShardInstaller:
    """Owner of an nd_install: one vShard's new rows, invisible until `commit`. Leaving without a commit
    discards them."""

    def __init__(self, target: Store, vshard: int, group: int) -> None:
        out = ffi.new("nd_install **")
        self._what = f"install of vShard {vshard}"
        check(lib.nd_install_begin(target.handle, vshard, group, out), self._what)
        self._handle: Any = out[0]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self._handle is not None:
            lib.nd_install_abort(self._handle)

    def write(self, rows: bytes) -> None:
        """Adds rows in the format that VShardSnapshot.read returns."""
        check(lib.nd_install_chunk(self._handle, ffi.from_buffer("uint8_t[]", rows), len(rows)), self._what)

    def commit(self, seal: VShardSummary) -> None:
        """Makes the rows visible. Raises OSError (EBADMSG), changing nothing, if they do not match the seal."""
        handle, self._handle = self._handle, None
        check(lib.nd_install_commit(handle, *seal), self._what)


class StoreWriter:
    """A thread that writes to the store, so that the event loop waits for no sync."""

    def __init__(self) -> None:
        self._stopping = False
        self.awaited = False
        self.result = 0  # a negative errno after a failure
        self._thread = threading.Thread(target=self._write, name="install", daemon=True)
        try:
            self._thread.start()
        except RuntimeError:
            self.result = -errno.EAGAIN

    @property
    def running(self) -> bool:
        return self._thread.is_alive()

    def stop(self) -> None:
        """Waits for the running transaction, and skips any further ones."""
        self._stopping = True
        if self.running:
            self._thread.join()

    def _write(self) -> None:
        raise NotImplementedError


class RunWriter(StoreWriter):
    """Sorts pieces of rows and writes them (csrc/store/install.h)."""

    def __init__(self, pieces: list[tuple[Any, bytes]]) -> None:
        """`pieces` has pairs of an nd_install and the rows to write to it."""
        self._buffers = [ffi.from_buffer("uint8_t[]", rows) for _, rows in pieces]
        fields = [(install, rows, len(rows)) for (install, _), rows in zip(pieces, self._buffers, strict=True)]
        self._pieces = ffi.new("nd_run_piece[]", fields)
        super().__init__()

    def _write(self) -> None:
        run = ffi.new("nd_run **")
        self.result = lib.nd_install_run_open(self._pieces, len(self._pieces), run)
        if self.result == 0:
            self.result = 1
            while self.result == 1 and not self._stopping:
                self.result = lib.nd_install_run_write(run[0])
            lib.nd_install_run_close(run[0])


class CommitWriter(StoreWriter):
    """Writes the transaction that switches vShards to their installed rows."""

    def __init__(self, seals: Any, group: int, header: GroupHeader | None) -> None:
        self._seals, self._group, self._header = seals, group, header
        super().__init__()

    def _write(self) -> None:
        row = ffi.NULL if self._header is None else _header_row(self._group, self._header)
        self.result = lib.nd_installs_commit_write(self._seals, len(self._seals), row)


class GroupInstaller:
    """The installs of several vShards of a group, which share their transactions. Leaving it undoes those that are not
    committed. Rows wait in memory until `write`, and more can be added while a thread writes those."""

    def __init__(self, target: Store, group: int) -> None:
        self._store, self._group = target, group
        self._open: list[tuple[Any, VShardSummary]] = []
        self._pieces: list[tuple[Any, bytes]] = []
        self._writer: StoreWriter | None = None
        self.waiting_bytes = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._stop_writer()
        if self._open and self._store.handle is not None:
            lib.nd_installs_abort(*self._take_seals(len(self._open)))

    def __len__(self) -> int:
        return len(self._open)

    def begin(self, vshard: int, seal: VShardSummary) -> None:
        out = ffi.new("nd_install **")
        check(lib.nd_install_begin(self._store.handle, vshard, self._group, out), f"install of vShard {vshard}")
        self._open.append((out[0], seal))

    def add(self, rows: bytes) -> None:
        """Takes rows, as VShardSnapshot.read gave them, for the vShard that was begun last."""
        self._pieces.append((self._open[-1][0], rows))
        self.waiting_bytes += len(rows)

    def write(self, count: int) -> None:
        """Starts a thread that writes the waiting rows of the first `count` vShards. `wait` must follow."""
        installs = {install for install, _ in self._open[:count]}
        pieces = [piece for piece in self._pieces if piece[0] in installs]
        if not pieces:
            return
        del self._pieces[: len(pieces)]
        self.waiting_bytes -= sum(len(rows) for _, rows in pieces)
        assert self._store.writer is None or not self._store.writer.running, "one run at a time"
        self._store.writer = self._writer = RunWriter(pieces)

    def wait(self) -> Iterator[None]:
        """Yields until the writer thread has finished."""
        if (writer := self._writer) is None:
            return
        writer.awaited = True
        while writer.running:
            yield
        self._stop_writer()
        check(writer.result, f"install of group {self._group}")

    def commit(self, count: int, header: GroupHeader | None = None) -> Iterator[None]:
        """Makes the first `count` vShards visible, after their rows are written, in one transaction with the group's
        `header`. Raises OSError (EBADMSG), changing nothing, if any of them does not match its seal.

        It yields while a thread writes the transaction, and no checkpoint can begin meanwhile. The vShards switch in
        the last step, or when the generator is closed.
        """
        assert self._writer is None, "wait for it first"
        if not count:
            if header is not None:
                write_group_header(self._store, self._group, header)
            return
        seals, _ = self._take_seals(count)
        result = lib.nd_installs_commit_begin(seals, count)
        if result == 0:
            self._store.writer = self._writer = writer = CommitWriter(seals, self._group, header)
            self._store.install_is_committing = writer.awaited = True
            try:
                while writer.running:
                    yield
            finally:
                self._stop_writer()
                self._store.install_is_committing = False
                if self._store.handle is not None:
                    result = lib.nd_installs_commit_end(seals, count, writer.result)
        else:
            lib.nd_installs_commit_end(seals, count, result)
        check(result, f"install of group {self._group}")

    def _stop_writer(self) -> None:
        if self._writer is not None:
            self._writer.stop()
            if self._store.writer is self._writer:
                self._store.writer = None
            self._writer = None

    def _take_seals(self, count: int) -> tuple[Any, int]:
        taken, self._open = self._open[:count], self._open[count:]
        return ffi.new("nd_install_seal[]", [(install, *seal) for install, seal in taken]), count


def copy_vshard(source: Store, target: Store, vshard: int, group: int) -> int:
    """Copies a vShard with its index, and returns its number of keys. An empty one is skipped if the group's header in
    the target covers that index. One without keys may still hold pages, such as those of an unfinished transaction."""
    with VShardSnapshot(source, vshard) as cut:
        is_ahead = cut.seal.applied_index > lib.nd_store_applied_index(target.handle, vshard)
        if cut.seal.rows or cut.seal.digest or is_ahead:
            with VShardInstaller(target, vshard, group) as install:
                size_bytes = MOVE_BYTES_MIN
                while rows := cut.read(size_bytes):
                    install.write(rows)
                    size_bytes = min(MOVE_BYTES_MAX, max(MOVE_BYTES_MIN, 4 * len(rows)))
                install.commit(cut.seal)
        return cut.seal.rows


def write_group_header(target: Store, group: int, header: GroupHeader) -> None:
    """Writes the group's header in a synced transaction of its own."""
    check(lib.nd_store_group_put(target.handle, _header_row(group, header)), f"header of group {group}")


def _header_row(group: int, header: GroupHeader) -> Any:
    """Returns an nd_store_group, which borrows the header's state."""
    row = ffi.new("nd_store_group *")
    row.group, row.applied_index, row.applied_term = group, header.applied_index, header.applied_term
    row.state, row.state_len = ffi.cast("const uint8_t *", ffi.from_buffer(header.state)), len(header.state)
    return row
