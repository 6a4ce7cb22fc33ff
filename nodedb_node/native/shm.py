"""csrc/base/shm.h: the memory that a node's processes share: creation, mapping, the process table, bells. Does I/O.

Invariant: a mapping never moves, so the pointers that C takes into it stay valid until `unmap`. C is responsible for
memory ordering.
"""

import errno
import os
from collections.abc import Sequence
from typing import Any, NamedTuple, Protocol

from nodedb_node._native import ffi
from nodedb_node._native import lib as _lib
from nodedb_node.ids import CONTROL

Pointer = Any


class _Lib(Protocol):
    """The functions used here, as csrc/base/shm.h declares them."""

    ND_PROC_NONE: int
    ND_PROC_STARTING: int
    ND_PROC_READY: int
    ND_PROC_DOWN: int

    def nd_shm_create(self, processes: int, ring_bytes: int) -> int: ...
    def nd_shm_map(self, fd: int, out: Pointer) -> int: ...
    def nd_shm_unmap(self, shm: Pointer) -> None: ...
    def nd_shm_metrics(self, shm: Pointer, process: int) -> Pointer: ...
    def nd_shm_proc_get(self, shm: Pointer, process: int, out: Pointer) -> None: ...
    def nd_shm_proc_started(self, shm: Pointer, process: int, pid: int) -> None: ...
    def nd_shm_proc_ready(self, shm: Pointer, process: int, ports: Sequence[int]) -> None: ...
    def nd_shm_proc_died(self, shm: Pointer, process: int) -> int: ...
    def nd_eventfd_signal(self, fd: int) -> int: ...


lib: _Lib = _lib

NONE = lib.ND_PROC_NONE
STARTING = lib.ND_PROC_STARTING
READY = lib.ND_PROC_READY
DOWN = lib.ND_PROC_DOWN
SILENT_US = 1_000_000  # an idle worker's heartbeat comes four times in this time


class ProcessInfo(NamedTuple):
    """A row of the process table; ports by ND_PORT_*, 0 = none."""

    generation: int
    pid: int
    state: int
    ports: tuple[int, ...]


def last_lmdb_error_text() -> str:
    """LMDB's own words for its last failure, to be appended to a message; empty if there was none."""
    cause = _lib.nd_lmdb_failure()
    return f" (LMDB: {ffi.string(cause).decode()})" if cause else ""


def check(code: int, what: str) -> int:
    """Returns a C return code, or raises OSError if it is negative."""
    if code == -errno.EBADE:  # ND_STORE_DAMAGED
        raise OSError(-code, f"{what}: its rows are damaged on disk; see docs/runbook.md, Damage on a disk")
    if code < 0:
        detail = last_lmdb_error_text() if -code in (errno.EIO, errno.EUCLEAN) else ""
        raise OSError(-code, f"{what}: {os.strerror(-code)}{detail}")
    return code


def create(processes: int, ring_bytes: int) -> int:
    """Creates the shared memory block with a sealed size, and returns its close-on-exec descriptor."""
    return check(lib.nd_shm_create(processes, ring_bytes), f"shared memory for {processes} processes")


class SharedMemory:
    """A mapping of the node's shared memory. The caller keeps ownership of the descriptor."""

    def __init__(self, fd: int) -> None:
        out = ffi.new("nd_shm **")
        check(lib.nd_shm_map(fd, out), "mapping shared memory")
        self.handle: Pointer = out[0]

    def unmap(self) -> None:
        """Unmaps the block, which invalidates all pointers into it."""
        lib.nd_shm_unmap(self.handle)
        self.handle = ffi.NULL

    def metrics(self, process: int) -> Pointer:
        """Returns a pointer to the process's counters (nd_metrics)."""
        return lib.nd_shm_metrics(self.handle, process)

    def info(self, process: int) -> ProcessInfo:
        row = ffi.new("nd_proc_info *")
        lib.nd_shm_proc_get(self.handle, process, row)
        return ProcessInfo(row.generation, row.pid, row.state, tuple(row.ports))

    @property
    def is_control_ready(self) -> bool:
        return bool(self.info(CONTROL).state == READY)

    def is_other_worker_away(self, own: int, workers: int, now_us: int) -> bool:
        """Whether any worker but `own` is dead, starting or silent."""
        return any(
            self.info(worker + 1).state != READY or self.metrics(worker + 1).heartbeat_us + SILENT_US < now_us
            for worker in range(workers)
            if worker != own
        )

    def started(self, process: int, pid: int) -> None:
        lib.nd_shm_proc_started(self.handle, process, pid)

    def ready(self, process: int, ports: Sequence[int]) -> None:
        lib.nd_shm_proc_ready(self.handle, process, ports)

    def died(self, process: int) -> int:
        """Records the death of a process that has been reaped. Returns the generation of its successor."""
        return lib.nd_shm_proc_died(self.handle, process)


def wake_all_processes(bells: Sequence[int]) -> None:
    """Wakes all processes, so that they see a change of the process table."""
    for bell in bells:
        lib.nd_eventfd_signal(bell)
