"""Starts a sidecar process, with its cores, its configuration and a stream to it. Does I/O: it starts a process."""

from __future__ import annotations

import os
import socket
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import NamedTuple, Protocol

import msgspec

from nodedb_node.host.boot import BootParams
from nodedb_node.partition import vshards_of_worker
from workers.sidecar.memory import SidecarMemory
from workers.sidecar.wire import Begin, DataPool


class SpawnedProcess(NamedTuple):
    pid: int
    stream: socket.socket


class ParentWorker(Protocol):
    """The part of the worker that starting a sidecar needs."""

    sidecar_memory: SidecarMemory

    @property
    def boot(self) -> BootParams: ...


def _inheritable_fds() -> Iterator[int]:
    """The descriptors that a child would inherit. A sidecar that outlived the node with one of them would keep a port
    or a file in use."""
    for fd in map(int, os.listdir("/proc/self/fd")):
        with suppress(OSError):  # listdir's own descriptor is already closed
            if fd > 2 and os.get_inheritable(fd):
                yield fd


def spawn(
    parent: ParentWorker,
    module: str,
    kind: str,
    bytes_max: int,
    base_bytes: int = 0,
    on_kill: Callable[[str], None] = lambda why: None,
    door: socket.socket | None = None,
    shared: int = -1,
    more_fds: Sequence[int] = (),
) -> SpawnedProcess:
    """Starts the process, named `kind` and the worker's number, and counts it against the memory budget (see
    SidecarMemory.add_sidecar). It inherits `door`, `shared` and `more_fds`. Raises OSError."""
    boot, door_fd = parent.boot, door.fileno() if door else -1
    inherited = {door_fd, shared, boot.ledger_fd, *more_fds} - {-1}
    closed = [(os.POSIX_SPAWN_CLOSE, fd) for fd in _inheritable_fds() if fd not in inherited]
    own, other = socket.socketpair()
    pins = boot.pins[boot.process]
    cores = boot.background_cores(pins[0] if pins else None) or sorted(os.sched_getaffinity(0))
    place, deadline_ms = (boot.node_number, int(boot.worker)), boot.config.clients.deadline_ms
    logs = boot.config.log.level, boot.config.log.format
    disk = boot.worker_dir, boot.config.wal.floor_bytes
    vshards = vshards_of_worker(boot.worker, boot.groups, boot.workers)
    budget, pool = parent.sidecar_memory.budget, None
    if budget.sidecars is not None:
        pool = DataPool(boot.ledger_fd, kind, bytes_max, bytes_max // boot.workers)
        bytes_max = min(bytes_max, budget.sidecar_data_max)
    begin = Begin(
        f"{kind}-{boot.worker}",
        *place,
        deadline_ms,
        *logs,
        bytes_max,
        cores,
        door_fd,
        *disk,
        boot.families,
        shared,
        pool,
        (vshards.start, vshards.stop),
    )
    with own, other:
        for fd in (other.fileno(), *inherited):
            os.set_inheritable(fd, True)
        rest = msgspec.msgpack.encode(begin).hex()
        argv = [sys.executable, "-P", "-m", module, str(other.fileno()), str(os.getpid()), rest]
        pid = os.posix_spawn(sys.executable, argv, os.environ, file_actions=closed, setpgroup=0)
        stream = own.dup()
    stream.setblocking(False)
    parent.sidecar_memory.add_sidecar(kind, pid, base_bytes, on_kill)
    return SpawnedProcess(pid, stream)
