"""Where the facts come from: shared memory, /proc, the file system. Does I/O: reads the machine, changes nothing.

Invariant: one call reads everything once and returns frozen facts; a process that dies while it is read is reported as
gone, never as an error. Pss, which costs the kernel a walk over a process's memory, is read only when asked for, and at
most once a second. It never touches a worker: their counters lie in memory that control has mapped.
"""

from __future__ import annotations

import mmap
import os
import time
from collections.abc import Callable, Mapping
from contextlib import suppress

from nodedb_node import __version__
from nodedb_node.admin.facts import (
    DiskUsage,
    HealthThresholds,
    MemberLiveness,
    NodeFacts,
    PeerFacts,
    ProcessFacts,
    ProcessState,
    ProcessTable,
    ResourceUsage,
    SidecarProcess,
    SubsystemHealth,
)
from nodedb_node.clocks.system import now_us
from nodedb_node.host.boot import BootParams
from nodedb_node.ids import CONTROL, Process, process_name
from nodedb_node.membership.mirrors import MirroringStatus
from nodedb_node.partition import groups_of_worker
from nodedb_node.placement.overview import VShardRow
from nodedb_node.placement.tracker import MoveProgress
from nodedb_node.rpc.reports import NodeReport, PlacementReport, WorkerState
from nodedb_node.transport import board
from nodedb_node.transport.board import TransportStatus

TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")
CHILDREN_AGE_US_MAX = 5_000_000
USAGE_AGE_US_MAX = 1_000_000
PSS_BYTES_MAX = 256 << 20  # the kernel takes about 10 ms to walk so much


class FactsCollector:
    """Collects the node's facts in the control process, which sets `draining`, `peers` and `admin_refusals`."""

    def __init__(self, boot: BootParams, lives: ProcessTable) -> None:
        self._boot = boot
        self._lives = lives
        self._usages: dict[int, tuple[int, ResourceUsage | None]] = {}
        self._groups = [groups_of_worker(n, boot.groups, boot.workers, boot.bound_splits) for n in range(boot.workers)]
        self._children: dict[int, str] = {}  # the sidecars' names, by pid
        self._children_us = 0
        self.draining = False
        self.cluster = boot.cluster
        self.reports: Callable[[], Mapping[str, NodeReport]] = dict  # returns the other nodes' reports
        self.members: Callable[[], Mapping[str, MemberLiveness]] = dict
        self.catching_up: Callable[[], tuple[int, ...]] = tuple
        self.datagram_refusals: Mapping[str, int] = {}
        self.placement: Callable[[], tuple[tuple[MoveProgress, ...], tuple[VShardRow, ...]]] = lambda: ((), ())
        self.subsystems: Callable[[], tuple[SubsystemHealth, ...]] = tuple
        self.mirroring: Callable[[], tuple[MirroringStatus, int]] = lambda: (MirroringStatus(), 0)
        self.peers = PeerFacts()
        self.admin_refusals = 0

    def facts(self, *, usage: bool, commands: bool = False) -> NodeFacts:
        """Reads the node's current facts, including the processes' resource usage only if `usage` is set.
        The commands' counters are read with either flag."""
        boot, read_at_us = self._boot, now_us()
        config = boot.config
        mirroring, kept_log_bytes = self.mirroring()
        moves, busiest = self.placement() if usage else ((), ())
        workers = tuple(
            self._read_process_facts(Process(worker + 1), read_at_us, usage, commands) for worker in range(boot.workers)
        )
        splits = {group: row.start for one in workers for group, row in one.counters.groups.items() if row.start}
        splits |= self.cluster.children if self.cluster else {}
        return NodeFacts(
            version=__version__,
            node_id=boot.node_id,
            cluster_id=boot.cluster_id,
            generation=boot.node_generation,
            now_us=read_at_us,
            started_us=boot.started_us,
            wall_ms=time.time_ns() // 1_000_000,
            data_dir=boot.data_dir,
            groups=boot.groups + len(splits),
            splits=splits,
            clients_host=boot.ports.clients_host,
            clients_port=boot.ports.clients,
            http_host=boot.ports.http_host,
            http_port=boot.ports.http,
            draining=self.draining,
            disk=_read_disk_usage(boot.data_dir),
            control=self._read_process_facts(CONTROL, read_at_us, usage, commands),
            workers=workers,
            limits=HealthThresholds(
                floor_bytes=config.wal.floor_bytes,
                dirty_bytes_max=config.store.dirty_bytes_max,
                stall_ms=config.supervise.stall_ms,
            ),
            peers=self.peers,
            admin_refusals=self.admin_refusals,
            lanes=self._read_lane_stats() if usage else (),
            cluster=self.cluster,
            reports=self.reports(),
            members=self.members(),
            catching_up=self.catching_up(),
            datagram_refusals=dict(self.datagram_refusals),
            moves=moves,
            busiest=busiest,
            subsystems=self.subsystems(),
            mirroring=mirroring,
            kept_log_bytes=kept_log_bytes,
        )

    def find_sidecar_processes(self) -> tuple[SidecarProcess, ...]:
        """Returns the sidecar processes. Finding them scans all of /proc, so a new one may appear some seconds late."""
        read_at_us = now_us()
        if read_at_us > self._children_us + CHILDREN_AGE_US_MAX:
            parents = {self._lives.life(Process(number)).pid for number in range(self._boot.workers + 1)}
            self._children, self._children_us = _find_child_processes(parents - {0}), read_at_us
        usages = ((name, pid, self._cached_usage(pid, read_at_us)) for pid, name in self._children.items())
        found = (SidecarProcess(name, pid, usage.cpu_seconds, usage.pss_bytes) for name, pid, usage in usages if usage)
        return tuple(sorted(found, key=lambda one: one.name))

    def placement_report(self, states: Mapping[int, WorkerState], data_bytes: int) -> PlacementReport:
        """Describes this node for the planner. states: the workers' latest reports, by process."""
        boot, disk = self._boot, _read_disk_usage(self._boot.data_dir) or DiskUsage(0, 0)
        workers = [Process(worker + 1) for worker in range(boot.workers)]
        ready = all(worker in states and self._lives.life(worker).state is ProcessState.READY for worker in workers)
        return PlacementReport(
            serves=ready and not self.draining,
            workers=tuple(states.get(worker, WorkerState()) for worker in workers),
            disk_bytes=disk.used_bytes + disk.free_bytes,
            disk_used_bytes=disk.used_bytes,
            disk_spare_bytes=max(0, disk.free_bytes - boot.config.wal.floor_bytes),
            data_bytes=data_bytes,
        )

    def _read_lane_stats(self) -> tuple[tuple[str, TransportStatus], ...]:
        """Returns the lane metrics of each running process, ignoring those that a dead process left."""
        found = []
        for process in (CONTROL, *(Process(worker + 1) for worker in range(self._boot.workers))):
            shown = board.read_transport_status(self._boot.board_fds[process])
            if shown is not None and shown.pid == self._lives.life(process).pid:
                found.append((process_name(process), shown))
        return tuple(found)

    def _read_process_facts(self, process: Process, now_us: int, usage: bool, commands: bool) -> ProcessFacts:
        boot, block = self._boot, self._lives.block(process)
        state, pid, generation = self._lives.life(process)
        alive = state is not ProcessState.DOWN and pid > 0
        beat = block.values["heartbeat_us"]
        worker = None if process == CONTROL else process - 1
        groups = {} if worker is None else self._groups[worker]
        return ProcessFacts(
            name=process_name(process),
            worker=worker,
            state=ProcessState.DRAINING if self.draining and state is ProcessState.READY else state,
            pid=pid if alive else 0,
            generation=generation,
            heartbeat_age_ms=max(0, now_us - beat) // 1000 if beat else None,
            counters=block,
            usage=self._cached_usage(pid, now_us) if alive and usage else None,
            cores=_allowed_cores(pid) if alive and usage else (),
            commands=self._lives.commands(process) if usage or commands else {},
            port=None if worker is None else boot.ports.workers[worker],
            groups=len(groups) + sum(bool(row.start) for row in block.groups.values()),
            vshards=sum(map(len, groups.values())),
        )

    def _cached_usage(self, pid: int, now_us: int) -> ResourceUsage | None:
        read_us, found = self._usages.get(pid, (0, None))
        if not read_us or now_us - read_us > USAGE_AGE_US_MAX:
            if len(self._usages) > 2 * (len(self._boot.pins) + len(self._children)):
                self._usages.clear()
            found = read_process_resource_usage(pid)
            self._usages[pid] = (now_us, found)
        return found


def _find_child_processes(parents: set[int]) -> dict[int, str]:
    found = {}
    for pid in map(int, filter(str.isdecimal, os.listdir("/proc"))):
        with suppress(OSError), open(f"/proc/{pid}/stat", encoding="utf-8", errors="replace") as file:
            head, _, rest = file.read().rpartition(")")
            if rest and int(rest.split()[1]) in parents:
                found[pid] = head.partition("(")[2].removeprefix("nodedb-")
    return found


def _allowed_cores(pid: int) -> tuple[int, ...]:
    """Returns the cores on which the process's main thread may run."""
    try:
        return tuple(sorted(os.sched_getaffinity(pid)))
    except OSError:  # the process has exited
        return ()


def proc_stat_fields(pid: int) -> list[str] | None:
    """The fields of /proc/PID/stat from the third (state) on; the second may hold blanks and brackets."""
    try:
        with open(f"/proc/{pid}/stat", encoding="utf-8", errors="replace") as file:
            return file.read().rpartition(")")[2].split()
    except (FileNotFoundError, ProcessLookupError):
        return None


def read_process_resource_usage(pid: int) -> ResourceUsage | None:
    """Returns the process's resource usage, or None if it has exited."""
    fields = proc_stat_fields(pid)
    if fields is None:
        return None
    try:
        resident_bytes = int(fields[21]) * mmap.PAGESIZE
        sizes = _read_smaps_rollup(pid) if resident_bytes <= PSS_BYTES_MAX else {}
        open_files = len(os.listdir(f"/proc/{pid}/fd"))
    except (FileNotFoundError, ProcessLookupError):
        return None
    return ResourceUsage(
        cpu_seconds=(int(fields[11]) + int(fields[12])) / TICKS_PER_SECOND,
        resident_bytes=sizes.get("Rss", resident_bytes),
        pss_bytes=sizes.get("Pss", resident_bytes),
        threads=int(fields[17]),
        open_files=open_files,
    )


def _read_smaps_rollup(pid: int) -> dict[str, int]:
    """Parses /proc/PID/smaps_rollup into bytes by name. While the kernel walks a mapping, such as a whole store, the
    process can neither allocate nor free memory."""
    sizes = {}
    with open(f"/proc/{pid}/smaps_rollup", encoding="ascii") as file:
        for line in file:
            name, _, rest = line.partition(":")
            if rest.endswith("kB\n"):
                sizes[name] = int(rest.split()[0]) * 1024
    return sizes


def _read_disk_usage(path: str) -> DiskUsage | None:
    try:
        found = os.statvfs(path)
    except OSError:
        return None
    blocks = found.f_blocks, found.f_bavail, found.f_blocks - found.f_bfree
    return DiskUsage(*(count * found.f_frsize for count in blocks))
