"""Control's access to the node's shared memory: each process's state and counters, and its own heartbeat. Does I/O.

Invariant: control writes only its own data (its heartbeat and its row of the process table). It only reads the rest,
and each read is bounded. The mapping lives as long as the process.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from nodedb_node._native import ffi
from nodedb_node.admin.facts import ProcessEntry, ProcessState
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.ids import CONTROL, Process
from nodedb_node.native import shm
from nodedb_node.native.metrics import BLOCK_BYTES, CommandRow, ProcessCounters, decode, read_command_counters

STATES = {
    shm.NONE: ProcessState.STARTING,
    shm.STARTING: ProcessState.STARTING,
    shm.READY: ProcessState.READY,
    shm.DOWN: ProcessState.DOWN,
}


class SharedProcessTable:
    """Maps the shared memory block from an inherited file descriptor."""

    def __init__(self, descriptor: int, bells: Sequence[int]) -> None:
        try:
            self.shared = shm.SharedMemory(descriptor)
        except OSError as error:
            raise StartError(ExitCode.SOFTWARE, error.strerror or str(error)) from error
        self._bells = bells

    def life(self, process: Process) -> ProcessEntry:
        """Returns a process's state, pid and generation, as the supervisor recorded them."""
        info = self.shared.info(process)
        return ProcessEntry(STATES[info.state], info.pid, info.generation)

    def block(self, process: Process) -> ProcessCounters:
        """Returns a copy of a process's metrics counters."""
        return decode(ffi.buffer(self.shared.metrics(process), BLOCK_BYTES)[:])

    def commands(self, process: Process) -> dict[str, CommandRow]:
        """Returns a process's statistics for each client command."""
        return read_command_counters(self.shared.metrics(process))

    def own_metrics(self) -> Any:
        """Returns control's own nd_metrics struct in shared memory."""
        return self.shared.metrics(CONTROL)

    def record_heartbeat(self, now_us: int) -> None:
        """Records a heartbeat of control's loop. The supervisor kills a process whose heartbeats stop."""
        self.shared.metrics(CONTROL).heartbeat_us = now_us

    def ready(self, http_port: int) -> None:
        """Marks control as ready, publishes its HTTP port and wakes the other processes."""
        self.shared.ready(CONTROL, [0, 0, http_port, 0])
        shm.wake_all_processes(self._bells)
