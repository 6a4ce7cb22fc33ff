"""Creates the node's shared memory and doorbells in the supervisor. Does I/O.

Invariant: they exist before the first child and all children inherit them, so no process has to discover another. Only
this module writes process states to the process table, through C, and every change wakes all processes. It also
publishes the first routing table, so that no worker sees an empty one.
"""

import errno
import os
import socket
import time
from collections.abc import Sequence

from nodedb_node import log
from nodedb_node.config import WalSection
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.host import reserve, syscalls
from nodedb_node.host.boot import NodePorts
from nodedb_node.host.datadir import sync_dir
from nodedb_node.host.inboxes import Inbox, create_inbox
from nodedb_node.host.ledger import Ledger, create_ledger
from nodedb_node.native import background, page
from nodedb_node.native.shm import SharedMemory, create, wake_all_processes
from nodedb_node.native.walio import journal_file_bytes, journal_shared_bytes
from nodedb_node.routing.table import Route
from nodedb_node.storage import journal

JOURNAL_WORKERS_MIN = 3  # fewer have no more writes in flight than the journal has


class SharedResources:
    """The resources that children inherit: the shared memory, each process's eventfd and memory file for lane metrics,
    and the socket pairs through which they hand clients to each other."""

    def __init__(self, processes: int, ring_bytes: int) -> None:
        try:
            self.fd = create(processes, ring_bytes)
            self.memory = SharedMemory(self.fd)
        except OSError as error:
            raise StartError(ExitCode.OS, error.strerror or str(error)) from error
        self._metrics = [self.memory.metrics(process) for process in range(processes)]
        self.bells = [os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK) for _ in range(processes)]
        self.ledger_fd = create_ledger(processes - 1)
        self._door = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
        self.door = [end.fileno() for end in self._door]
        self.boards = [syscalls.memfd_create("board") for _ in range(processes)]
        self.background = syscalls.memfd_create(background.MEMORY_NAME)
        os.ftruncate(self.background, background.SHARED_BYTES)
        self.journal: list[int] = []
        self.sql_counts = syscalls.memfd_create("sql-connections")
        self.settings = syscalls.memfd_create("settings")
        self._inboxes: dict[str, list[Inbox]] = {}

    def open_inboxes(self, ports: NodePorts) -> dict[str, list[Inbox]]:
        """Returns BootParams.inboxes."""
        shared = {"clients": ports.clients, "tls": ports.tls, "sql": ports.sql}
        self._inboxes = {name: [create_inbox() for _ in ports.workers] for name, port in shared.items() if port}
        if ports.sql and len(ports.workers) > 1:
            self._inboxes["locks"] = [create_inbox()]
        return self._inboxes

    def open_journal(self, layout_dir: str, settings: WalSection) -> list[int]:
        """Prepares the journal if the node is to have one, and returns BootParams.journal_fds."""
        path, workers = os.path.join(layout_dir, journal.NAME), len(self.bells) - 1
        if settings.journal == "off" or (settings.journal == "auto" and workers < JOURNAL_WORKERS_MIN):
            return []
        try:
            needed = journal_file_bytes(workers) + reserve.reserve_file_size(workers)
            if not journal.read_id(path) and reserve.free_bytes(layout_dir) < needed:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), path)
            journal.prepare(path, workers)
            sync_dir(layout_dir)
        except OSError as error:
            log.warning("the node runs without a journal", error=error)
            return []
        memory = syscalls.memfd_create("journal")
        os.ftruncate(memory, journal_shared_bytes(workers))
        self.journal = [memory, *(os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK) for _ in range(workers))]
        return self.journal

    def close(self) -> None:
        """Releases everything, so that the supervisor can restart with another number of processes."""
        self._metrics.clear()
        self.memory.unmap()
        for end in self._door:
            end.close()
        inboxes = (fd for of_port in self._inboxes.values() for inbox in of_port for fd in inbox)
        files = (self.fd, self.ledger_fd, self.background, self.sql_counts, self.settings)
        for descriptor in (*files, *self.bells, *self.boards, *self.journal, *inboxes):
            os.close(descriptor)

    def publish_routes(self, routes: Sequence[Route]) -> None:
        """Publishes the initial routing table before any child starts. Later, only control writes it."""
        page.publish_routing_table(self.memory, routes)

    def record_start(self, process: int, pid: int) -> None:
        self._metrics[process].started_ms = int(time.time() * 1000)
        self.memory.started(process, pid)
        wake_all_processes(self.bells)

    def record_death(self, process: int) -> int:
        """Records the death of a process that has been reaped. Returns the generation of its successor."""
        if process:  # the other workers may use its connections and memory
            self._metrics[process].connections = 0
            Ledger(self.ledger_fd).clear(process - 1)
        generation = self.memory.died(process)
        for of_port in self._inboxes.values() if process else ():
            for inbox in of_port[process - 1 : process]:
                for client in inbox.receive_all():  # they would wait for a restart that may never succeed
                    client.close()
        wake_all_processes(self.bells)
        return generation

    def record_stop(self) -> None:
        """Makes the node unready, and tells the workers that the coming signal goes to all of them, so that they wait
        for each other."""
        for metrics in self._metrics:
            metrics.node_is_stopping = 1

    def rows(self) -> int:
        """Returns the number of keys in all workers, from their last published metrics."""
        return sum(int(metrics.store_rows) for metrics in self._metrics)

    def heartbeats_us(self) -> list[int]:
        """CLOCK_BOOTTIME of each process's last loop turn; 0 = none yet."""
        return [int(metrics.heartbeat_us) for metrics in self._metrics]
