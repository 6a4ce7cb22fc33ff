"""Starts a sidecar process, with its cores, its configuration and a stream to it. World file: it starts a process."""

from __future__ import annotations

import os
import socket
import sys
from typing import NamedTuple

import msgspec

from nodedb_node.host.boot import Boot
from workers.sidecar.wire import Begin


class Spawned(NamedTuple):
    pid: int
    stream: socket.socket


def spawn(boot: Boot, module: str, kind: str, bytes_max: int) -> Spawned:
    """kind: of its name, before the worker's number."""
    own, other = socket.socketpair()
    pins = boot.pins[boot.process]
    cores = boot.background_cores(pins[0] if pins else None) or sorted(os.sched_getaffinity(0))
    place, deadline_ms = (boot.node_number, int(boot.worker)), boot.config.clients.deadline_ms
    logs = boot.config.log.level, boot.config.log.format
    begin = Begin(f"{kind}-{boot.worker}", *place, deadline_ms, *logs, bytes_max, cores)
    with own, other:
        other.set_inheritable(True)
        rest = msgspec.msgpack.encode(begin).hex()
        argv = [sys.executable, "-P", "-m", module, str(other.fileno()), str(os.getpid()), rest]
        pid = os.posix_spawn(sys.executable, argv, os.environ, setpgroup=0)
        stream = own.dup()
    stream.setblocking(False)
    return Spawned(pid, stream)
