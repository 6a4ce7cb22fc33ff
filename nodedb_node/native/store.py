"""csrc/store/store.h: the rows of one worker. Does I/O: it opens an LMDB environment.

Invariant: an owned C store is closed exactly once; every negative return becomes an OSError here and nowhere else.
Row operations are not wrapped: commands call them in C, a batch at a time.
"""

import errno
import os
from typing import Any, NamedTuple, Protocol, Self

from nodedb_node._native import ffi, lib
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.lmdb_format import PAGE_SIZES, ForeignFormat, refuse_foreign_format
from nodedb_node.native.shm import check, last_lmdb_error_text
from nodedb_node.partition import VSHARDS


class StoreConfig(NamedTuple):
    path: str
    map_bytes: int
    dirty_bytes_max: int
    floor_bytes: int
    memory_bytes_max: int
    txn_rows_max: int
    txn_bytes_max: int
    pause_us: int


class GroupHeader(NamedTuple):
    """A group's part of the last checkpoint; index 0 = none yet."""

    applied_index: int
    applied_term: int
    state: bytes


class GroupCut(NamedTuple):
    group: int
    applied_index: int
    applied_term: int
    state: bytes


GROUP_STATE_BYTES_MAX = 1 << 20
PAGE_POLL_S = 0.002  # how often a walk looks for the pages that it has requested (csrc/store/page_cache.h)
FENCE_OPEN: int = lib.ND_FENCE_OPEN
FENCE_LOADING: int = lib.ND_FENCE_LOADING
SPLITS_HEADER: int = lib.ND_STORE_SPLITS  # the pseudo group number under which the splits are stored
DAMAGED = errno.EBADE  # the errno of a call that met a damaged vShard: csrc/store/damage.h
LARGE_PAGES = (
    "the store {path} has pages larger than 4 KiB, with which LMDB {version} would fail sooner or later; "
    "convert it with `nodedb-node compact --data-dir DIR`, or install LMDB 0.9.30 or later, "
    "as docs/deploy.md describes under Large pages"
)


class StoreDamaged(StartError):
    """The store cannot be opened, because its headers or LMDB's own tables are damaged."""

    def __init__(self, path: str) -> None:
        advice = "run nodedb-node check --repair; if that fails, restore a backup or replace this node"
        super().__init__(
            ExitCode.DATA, f"the store {path} is damaged and cannot be opened{last_lmdb_error_text()}: {advice}"
        )


def lmdb_version() -> tuple[int, ...]:
    """The major, minor and patch number of the library that the stores use."""
    return tuple(int(lib.nd_lmdb_version()).to_bytes(3))


def require_own_lmdb() -> None:
    """Raises StartError if the loaded library has another file format than the stores."""
    if (version := lmdb_version()) >= (0, 9, 90):  # the prerelease of 1.0
        line = f"LMDB {'.'.join(map(str, version))} is loaded, whose file format is not that of the stores"
        raise StartError(ExitCode.CONFIG, f"{line}; install LMDB 0.9, or name its directory in LD_LIBRARY_PATH")


def supports_large_pages() -> bool:
    return lmdb_version() >= (0, 9, 30)


def require_page_size(page_bytes: int) -> None:
    """Raises StartError if the loaded library cannot write pages of this size."""
    if page_bytes not in PAGE_SIZES:
        raise StartError(ExitCode.CONFIG, f"[store] page_bytes must be a power of two, not {page_bytes}")
    if page_bytes > PAGE_SIZES[0] and not supports_large_pages():
        line = (
            f"[store] page_bytes = {page_bytes} needs LMDB 0.9.30, but {'.'.join(map(str, lmdb_version()))} is loaded"
        )
        raise StartError(ExitCode.CONFIG, f"{line}; see docs/deploy.md, Large pages")


def allocated_bytes(path: str) -> int:
    """Returns the disk space of a file's contents, without holes and without what is reserved beyond its end."""
    with open(path, "rb", buffering=0) as file:
        return check(lib.nd_file_allocated_bytes(file.fileno()), path)


def load_into_page_cache(fd: int, at: int, end: int) -> None:
    """Reads a part of a file, in turns with the node's other background work. It blocks."""
    lib.nd_page_cache_load(fd, at, end)


class WriterThread(Protocol):
    """A thread that writes to the store (native/move.py)."""

    awaited: bool  # the install is only waiting for this thread

    @property
    def running(self) -> bool: ...

    def stop(self) -> None:
        """Returns when the thread has ended."""


class Store:
    """One worker's rows, in memory and in LMDB. It owns an nd_store, and is a context manager."""

    def __init__(self, config: StoreConfig) -> None:
        require_own_lmdb()
        refuse_foreign_format(config.path)
        path = ffi.new("char[]", os.fsencode(config.path))
        cfg = ffi.new("nd_store_cfg *")
        cfg.path = path
        cfg.map_bytes = config.map_bytes
        cfg.dirty_bytes_max = config.dirty_bytes_max
        cfg.floor_bytes = config.floor_bytes
        cfg.memory_bytes_max = config.memory_bytes_max
        cfg.txn_rows_max = config.txn_rows_max
        cfg.txn_bytes_max = config.txn_bytes_max
        cfg.pause_us = config.pause_us
        out = ffi.new("nd_store **")
        if (code := lib.nd_store_open(cfg, out)) == -errno.EPROTO:
            line = LARGE_PAGES.format(path=config.path, version=".".join(map(str, lmdb_version())))
            raise StartError(ExitCode.CONFIG, line)
        if code == -errno.EMEDIUMTYPE:
            raise ForeignFormat(config.path)
        if code == -errno.EUCLEAN:
            raise StoreDamaged(config.path)
        check(code, f"store {config.path}")
        self.handle: Any = out[0]
        self.txn_bytes_max = config.txn_bytes_max
        self.writer: WriterThread | None = None  # the thread that writes an install's rows
        self.install_is_committing = False  # that thread switches vShards, so no checkpoint can begin
        self.checkpoint_is_awaited = False  # an install or a copy waits for the running checkpoint, or for the next
        self.snapshot_awaits_pages = False
        self.stats: Any = ffi.new("nd_store_stats *")
        self._data, self._length = ffi.new("const uint8_t **"), ffi.new("uint32_t *")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes the store, after any running transaction of a checkpoint or an install."""
        if self.writer is not None:
            self.writer.stop()
        if self.handle is not None:
            lib.nd_store_close(self.handle)
            self.handle = None

    def start_fetching(self, threads: int, delay_us: int) -> None:
        """Lets an engine that is created afterwards read cold rows on other threads (csrc/store/fetch.h)."""
        check(lib.nd_store_fetch_start(self.handle, threads, delay_us), "fetch threads")

    def fetch_stats(self) -> Any:
        """Returns the statistics of the threads that read cold rows (nd_fetch_stats)."""
        stats = ffi.new("nd_fetch_stats *")
        lib.nd_store_fetch_stats(self.handle, stats)
        return stats

    def defer_syncs(self, late: bool) -> None:
        """With `late`, installs are not synced. Calling it again without `late` syncs them all."""
        check(lib.nd_store_defer_syncs(self.handle, late), "sync of the store")

    def assign_vshard(self, vshard: int, group: int, founder: int | None = None) -> None:
        """Assigns the vShard to a group. founder: the group that had it before any split, if different."""
        founder = group if founder is None else founder
        check(lib.nd_store_acquire_split_vshard(self.handle, vshard, founder, group), f"vShard {vshard}")

    def set_adjacent_pages(self, adjacent: bool) -> None:
        """Sets whether vShards that are new to the disk keep each collection's pages together; older versions
        cannot."""
        lib.nd_store_set_adjacent_pages(self.handle, adjacent)

    def use_checksums(self) -> bool:
        """Writes rows with checksums from now on, which older versions cannot read. False: the disk is full."""
        code = lib.nd_store_use_checksums(self.handle)
        return code != -errno.ENOSPC and check(code, "checksums") == 0

    def damaged(self) -> list[int]:
        """The vShards that are marked as damaged on disk."""
        found, vshard = [], -1
        while (vshard := lib.nd_store_next_damaged(self.handle, vshard + 1)) < VSHARDS:
            found.append(vshard)
        return found

    def disable_page_waits(self) -> None:
        """Lets walks go on without waiting for their pages to appear in the page cache. Call it before any walk."""
        lib.nd_store_disable_page_waits(self.handle)

    def verifies_writes(self) -> bool:
        """Whether pages are verified before LMDB changes them, which depends on its build."""
        return bool(lib.nd_store_verifies_writes(self.handle))

    def file_damaged(self) -> bool:
        """Whether LMDB's structure is damaged, which only rebuilding the file can repair."""
        return bool(lib.nd_store_file_damaged(self.handle))

    def mark_damaged(self, vshard: int) -> None:
        lib.nd_store_mark_damaged(self.handle, vshard)

    def group(self, group: int) -> GroupHeader:
        """The group's header in the last synced checkpoint."""
        index, term, length = ffi.new("uint64_t *"), ffi.new("uint64_t *"), ffi.new("uint32_t *")
        state = ffi.new("uint8_t[]", GROUP_STATE_BYTES_MAX)
        found = check(
            lib.nd_store_group_get(self.handle, group, index, term, state, GROUP_STATE_BYTES_MAX, length),
            f"group {group}",
        )
        return GroupHeader(index[0], term[0], bytes(ffi.buffer(state, length[0]))) if found else GroupHeader(0, 0, b"")

    def document(self, number: int) -> tuple[int, bytes]:
        """Returns the version and contents of a shared document from the local vShard 0 (csrc/commands/state.h).
        Version 0 means that there is none."""
        version = self.document_version(number)
        return version, bytes(ffi.buffer(self._data[0], self._length[0])) if version else b""

    def document_version(self, number: int) -> int:
        return check(lib.nd_state_get(self.handle, number, self._data, self._length), "shared document")

    def lock_epoch(self, vshard: int) -> int:
        """The epoch of the last distributed transaction that locked the vShard; 0 if none did."""
        lock = ffi.new("nd_lock *")
        check(lib.nd_lock_get(self.handle, vshard, lock), "lock")
        return int(lock.last.epoch)

    def coordinator_epoch(self) -> int:
        """The newest epoch of the sequencer, as vShard 0 has it here."""
        return check(lib.nd_coordinator_epoch(self.handle), "orders")

    def raise_coordinator_epoch(self, least: int) -> None:
        """Raises the sequencer's epoch to `least`. It bypasses the log, so no node may run on the store."""
        check(lib.nd_coordinator_raise_epoch(self.handle, least), "orders")

    def put_document(self, number: int, version: int, data: bytes) -> None:
        """Stores a shared document. It bypasses the log, so no node may run on the store."""
        check(lib.nd_state_put(self.handle, number, version, data, len(data)), "shared document")

    def mirror_fence_state(self, vshard: int) -> int:
        """One of the FENCE_* states of a mirror's vShard."""
        return check(lib.nd_store_fence_state(self.handle, vshard), "fence")

    def count(self, vshard: int) -> int:
        return int(lib.nd_store_count(self.handle, vshard))

    def hash(self, vshard: int) -> int:
        return int(lib.nd_store_hash(self.handle, vshard))

    def has_orphans(self, vshard: int) -> bool:
        """Whether pages of deleted collections have yet to be freed."""
        return bool(lib.nd_has_orphan_pages(self.handle, vshard))

    def page(self, vshard: int, name: bytes) -> bytes:
        """The value of a page; empty if there is none."""
        value, size, _ = self._peek_page(vshard, name)
        return bytes(ffi.buffer(value, size)) if size else b""

    def page_hash(self, vshard: int, name: bytes) -> int:
        """Returns a page's contribution to its vShard's hash, or 0 if there is no such page."""
        return self._peek_page(vshard, name)[2]

    def _peek_page(self, vshard: int, name: bytes) -> tuple[Any, int, int]:
        value, size, term = ffi.new("const uint8_t **"), ffi.new("uint32_t *"), ffi.new("uint64_t *")
        check(lib.nd_store_peek_page(self.handle, vshard, name, len(name), value, size, term), "page")
        return value[0], size[0], term[0]

    def read_stats(self) -> Any:
        """Returns the current statistics, in a struct that the next call overwrites."""
        lib.nd_store_stats_get(self.handle, self.stats)
        return self.stats

    def vshard_bytes(self, vshard: int) -> int:
        """The vShard's part of data_bytes."""
        return int(lib.nd_store_vshard_bytes(self.handle, vshard))

    def data_bytes(self) -> int:
        """Returns the total size of keys and values, in memory and on disk."""
        return int(lib.nd_store_data_bytes(self.handle))

    def trim_heap(self) -> None:
        """Returns the memory of large rows that are gone to the system."""
        lib.nd_store_trim_heap()

    def punch_free_pages(self) -> None:
        """Returns the free pages of the store's file to the file system, in the background."""
        lib.nd_store_punch_free_pages(self.handle)

    def wants_checkpoint(self, asked: bool) -> bool:
        """Whether a checkpoint should start: none is running, and dirty rows exceed their limit or `asked` is set."""
        return bool(lib.nd_store_wants_checkpoint(self.handle, asked))

    def room(self, size: int) -> None:
        """Sets how many dirty bytes the disk can take. Beyond that, writes wait for a checkpoint."""
        lib.nd_store_set_disk_budget(self.handle, size)

    def cached_bytes(self) -> int:
        """The memory that counts against the limit."""
        return int(lib.nd_store_cached_bytes(self.handle))

    def fragmented_bytes(self) -> int:
        return int(lib.nd_store_fragmented_bytes(self.handle))

    def compact_step(self, rows: int) -> bool:
        """Moves rows together to free the memory between them. Returns False once it has visited all."""
        return bool(lib.nd_store_compact_step(self.handle, rows))

    def set_memory_limit(self, size: int) -> None:
        """Changes how many bytes of rows are kept in memory; housekeep evicts the rest."""
        lib.nd_store_set_memory_limit(self.handle, size)

    def changed(self) -> bool:
        """Whether a checkpoint would have rows to write or to delete."""
        return bool(lib.nd_store_is_dirty(self.handle))

    def checkpoint_begin(self, cuts: list[GroupCut]) -> None:
        """Freeze all vShards and start writing them; the groups' headers go in with the last transaction."""
        assert not self.install_is_committing, "it would store the vShards' old headers"
        groups = ffi.new("nd_store_group[]", len(cuts))
        states = [ffi.from_buffer(cut.state) for cut in cuts]
        for row, cut, state in zip(groups, cuts, states, strict=True):
            row.group, row.applied_index, row.applied_term = cut.group, cut.applied_index, cut.applied_term
            row.state, row.state_len = ffi.cast("const uint8_t *", state), len(cut.state)
        check(lib.nd_store_checkpoint_begin(self.handle, groups, len(cuts)), "checkpoint")

    def is_full(self) -> bool:
        """Whether writes must wait for a checkpoint."""
        return bool(lib.nd_store_is_full(self.handle))

    def commit_count(self) -> int:
        """Counts the transactions that were written to the store's file."""
        return int(lib.nd_store_write_count(self.handle))

    def checkpoint_thread(self) -> int:
        """Returns the kernel's id of the checkpoint thread."""
        return int(lib.nd_store_checkpoint_thread(self.handle))

    def set_checkpoint_urgent(self, urgent: bool) -> None:
        """An urgent checkpoint does not take turns with the node's other background work."""
        lib.nd_store_set_checkpoint_urgent(self.handle, urgent)

    def set_checkpoint_debt(self, debt: float) -> None:
        """Sets how much of its limit the log has used. The checkpoint's share of the disk rises with it."""
        lib.nd_store_set_checkpoint_debt(self.handle, round(100 * min(1.0, debt)))

    def checkpoint_fd(self) -> int:
        return int(lib.nd_store_checkpoint_fd(self.handle))

    def checkpoint_end(self) -> bool | None:
        """Polls the checkpoint: True if it is durable, False if it is running, None if the disk is full (retry
        later)."""
        code = lib.nd_store_checkpoint_end(self.handle)
        self.checkpoint_is_awaited &= code == 0
        if code == -errno.ENOSPC:
            return None
        return check(code, "checkpoint") == 1

    def housekeep(self, rows_max: int) -> int:
        return check(lib.nd_store_housekeep(self.handle, rows_max), "store housekeeping")
