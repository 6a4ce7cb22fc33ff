"""The child's side of the supervisor: call init_process() first in main, and report_ready() once the child serves.

Invariant: a process that returned from init_process() dies with its supervisor (the kernel kills it, so even a hung one
goes; what it acknowledged is on disk), logs under its name and runs where the pin plan says. Does I/O: it touches the
system for the child and for nothing else.
"""

import os
from contextlib import suppress

import msgspec

from nodedb_node import log
from nodedb_node.host import heap
from nodedb_node.host.aside import CoreChooser, run_queue_wait_ns
from nodedb_node.host.boot import BootParams, decode
from nodedb_node.host.datadir import read_member_list
from nodedb_node.ids import Process, process_name
from nodedb_node.native import pin
from nodedb_node.native.kernels import set_key_family_table

BOOT_BYTES_MAX = 1 << 20


def init_process(argv: list[str], name: str = "") -> BootParams:
    """Read the BootParams of `python -m MODULE --boot-fd N`, tie this process to the supervisor, set up its log, pin
    it."""
    if len(argv) != 3 or argv[1] != "--boot-fd" or not argv[2].isdecimal():
        raise SystemExit("this module is started by nodedb-node, not by hand")
    fd = int(argv[2])
    boot = decode(os.pread(fd, BOOT_BYTES_MAX, 0))
    os.close(fd)
    if boot.shm_fd >= 0:  # the member list may have changed since the supervisor read it
        boot = msgspec.structs.replace(boot, cluster=read_member_list(boot.data_dir))
    set_key_family_table(boot.families)
    pin.die_with_parent(boot.supervisor_pid)
    name = name or process_name(Process(boot.process))
    pin.set_process_name(f"nodedb-{name}")
    log.setup(name, boot.config.log.level, boot.config.log.format)
    heap.report_on_signal()
    for fd in inherited_fds(boot):
        os.set_inheritable(fd, False)
    _pin_process_to_cores(boot)
    return boot


def inherited_fds(boot: BootParams) -> list[int]:
    """Descriptors that the BootParams names; a process that runs before the others has none."""
    several = (boot.commands_fd, boot.link_fd, *boot.bell_fds, *boot.board_fds, *boot.door_fds, *boot.journal_fds)
    single = (boot.shm_fd, boot.status_fd, boot.lane_fd, boot.background_fd, boot.ledger_fd, boot.sql_counts_fd)
    inboxes = (fd for of_port in boot.inboxes.values() for inbox in of_port for fd in inbox)
    return [fd for fd in (*single, boot.settings_fd, *several, *inboxes) if fd >= 0]


def _pin_process_to_cores(boot: BootParams) -> None:
    """Pins the process to its cores and NUMA node. A failure is only logged, since it costs only speed."""
    cores, node = boot.pins[boot.process], boot.memory_nodes[boot.process]
    if cores:
        try:
            os.sched_setaffinity(0, cores)
        except OSError as error:
            log.warning("not pinned", cores=cores, error=error)
    if node >= 0:
        error_number = pin.prefer_numa_node(node)
        if error_number:
            log.warning("memory not bound", node=node, error=os.strerror(error_number))


class CpuAffinity:
    """Chooses the cores of a process's main and background threads, after init_process() has pinned them all."""

    def __init__(self, boot: BootParams) -> None:
        self._boot = boot
        pins = boot.pins[boot.process]
        self._aside = CoreChooser(pins[0], boot.spares[boot.process], os.sysconf("SC_CLK_TCK")) if pins else None

    @property
    def is_off_own_core(self) -> bool:
        """Whether the process has moved off its own core."""
        return self._aside is not None and self._aside.core != self._aside.home

    def move_if_contended(self, now_us: int) -> bool:
        """Moves the process to a spare core or back if that is due. Returns whether it moved.

        Call it from the main thread several times a second, while the process is busy or away.
        """
        aside = self._aside
        if aside is None or not aside.update_core(
            now_us, _read_proc_file("/proc/self/schedstat"), lambda: _read_proc_file("/proc/stat")
        ):
            return False
        with suppress(OSError):  # an unpinned process is only slower
            os.sched_setaffinity(0, [aside.core])
        return True

    def pin_background_thread(self, thread_id: int, own_core: bool) -> None:
        """Keeps a pinned process's background thread on the other cores, if any. `own_core` also allows its own.

        On the same core, even a thread of the lowest priority stalls a busy loop for a scheduler tick (4 ms at 250 Hz)
        several times a second. But it starves if the other cores are busy, and then needs `own_core` for a while.
        """
        own = self._aside.core if self._aside else None
        cores = self._boot.background_cores(own)
        if cores:
            with suppress(OSError):
                os.sched_setaffinity(thread_id, [*cores, own] if own_core and own is not None else cores)


def cpu_wait_us() -> int:
    """Returns how long the main thread has waited for a core so far, or 0 if the kernel does not say."""
    return run_queue_wait_ns(_read_proc_file("/proc/self/schedstat")) // 1000


def read_scheduler_files(pid: int) -> tuple[str, str]:
    """Returns `schedstat` and `stat` of a process's main thread."""
    return _read_proc_file(f"/proc/{pid}/schedstat"), _read_proc_file(f"/proc/{pid}/task/{pid}/stat")


def _read_proc_file(path: str) -> str:
    """Returns a /proc file's text, or "" if the kernel lacks the file."""
    try:
        with open(path, "rb", buffering=0) as file:  # a text stream costs more to set up than the read
            return file.readall().decode()
    except OSError:
        return ""


def report_ready(boot: BootParams) -> None:
    """Tells the supervisor that this process is serving. The short write to the pipe is atomic."""
    os.write(boot.status_fd, f"ready {boot.process} {boot.generation}\n".encode())
