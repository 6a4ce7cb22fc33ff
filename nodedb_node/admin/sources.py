"""Where the facts come from: shared memory, /proc, the file system. Does I/O: reads the machine, changes nothing.

Invariant: one call reads everything once and returns frozen facts; a process that dies while it is read is reported as
gone, never as an error. It never touches a worker: their counters lie in memory that control has mapped.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Mapping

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
    SubsystemHealth,
)
from nodedb_node.admin.usage import UsageReader
from nodedb_node.clocks.system import now_us
from nodedb_node.host.boot import BootParams
from nodedb_node.ids import CONTROL, Process, process_name
from nodedb_node.membership.mirrors import MirroringStatus
from nodedb_node.partition import groups_of_worker
from nodedb_node.placement.overview import VShardRow
from nodedb_node.placement.tracker import MoveProgress
from nodedb_node.rpc.reports import LinkQuality, NodeReport, PlacementReport, WorkerState
from nodedb_node.transport import board
from nodedb_node.transport.board import TransportStatus


class FactsCollector:
    """Collects the node's facts in the control process, which sets `is_draining`, `peers` and `admin_refusals`."""

    def __init__(self, boot: BootParams, lives: ProcessTable) -> None:
        self._boot = boot
        self._lives = lives
        self.usage = UsageReader(lambda: {lives.life(Process(n)).pid for n in range(boot.workers + 1)} - {0})
        self._groups = [groups_of_worker(n, boot.groups, boot.workers, boot.bound_splits) for n in range(boot.workers)]
        self.is_draining: Callable[[], bool] = bool
        self.cluster = boot.cluster
        self.reports: Callable[[], Mapping[str, NodeReport]] = dict  # returns the other nodes' reports
        self.members: Callable[[], Mapping[str, MemberLiveness]] = dict
        self.links: Callable[[], list[LinkQuality]] = list
        self.catching_up: Callable[[], tuple[int, ...]] = tuple
        self.datagram_refusals: Mapping[str, int] = {}
        self.placement: Callable[[], tuple[tuple[MoveProgress, ...], tuple[VShardRow, ...]]] = lambda: ((), ())
        self.subsystems: Callable[[], tuple[SubsystemHealth, ...]] = tuple
        self.mirroring: Callable[[], tuple[MirroringStatus, int]] = lambda: (MirroringStatus(), 0)
        self.peers = PeerFacts()
        self.admin_refusals = 0

    def facts(self, *, usage: bool, commands: bool = False) -> NodeFacts:
        """Reads the node's current facts, including the last reading of `self.usage` only if `usage` is set.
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
            connect_commands=_connect_commands(boot),
            http_host=boot.ports.http_host,
            http_port=boot.ports.http,
            draining=self.is_draining(),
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
            links={link.node: link for link in self.links()},
            catching_up=self.catching_up(),
            datagram_refusals=dict(self.datagram_refusals),
            moves=moves,
            busiest=busiest,
            subsystems=self.subsystems(),
            mirroring=mirroring,
            kept_log_bytes=kept_log_bytes,
        )

    def placement_report(self, states: Mapping[int, WorkerState], data_bytes: int) -> PlacementReport:
        """Describes this node for the planner. states: the workers' latest reports, by process."""
        boot, disk = self._boot, _read_disk_usage(self._boot.data_dir) or DiskUsage(0, 0)
        workers = [Process(worker + 1) for worker in range(boot.workers)]
        ready = all(worker in states and self._lives.life(worker).state is ProcessState.READY for worker in workers)
        return PlacementReport(
            serves=ready and not self.is_draining(),
            workers=tuple(states.get(worker, WorkerState()) for worker in workers),
            disk_bytes=disk.used_bytes + disk.free_bytes,
            disk_used_bytes=disk.used_bytes,
            disk_spare_bytes=max(0, disk.free_bytes - boot.config.wal.floor_bytes),
            data_bytes=data_bytes,
            leader_zones=tuple(boot.config.placement.leader_zones),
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
            state=ProcessState.DRAINING if self.is_draining() and state is ProcessState.READY else state,
            pid=pid if alive else 0,
            generation=generation,
            heartbeat_age_ms=max(0, now_us - beat) // 1000 if beat else None,
            counters=block,
            usage=self.usage.of_process(pid) if alive and usage else None,
            cores=_allowed_cores(pid) if alive and usage else (),
            commands=self._lives.commands(process) if usage or commands else {},
            port=None if worker is None else boot.ports.workers[worker],
            groups=len(groups) + sum(bool(row.start) for row in block.groups.values()),
            vshards=sum(map(len, groups.values())),
        )


def _allowed_cores(pid: int) -> tuple[int, ...]:
    """Returns the cores on which the process's main thread may run."""
    try:
        return tuple(sorted(os.sched_getaffinity(pid)))
    except OSError:  # the process has exited
        return ()


def _connect_commands(boot: BootParams) -> tuple[str, ...]:
    ports, config = boot.ports, boot.config
    redis_cli = f"redis-cli -h {ports.clients_host} -p {ports.clients}" + " --tls" * (config.clients.tls == "only")
    return (
        (redis_cli, f"psql -h {config.sql_bind} -p {config.sql.port} -U default") if config.sql.port else (redis_cli,)
    )


def _read_disk_usage(path: str) -> DiskUsage | None:
    try:
        found = os.statvfs(path)
    except OSError:
        return None
    blocks = found.f_blocks, found.f_bavail, found.f_blocks - found.f_bfree
    return DiskUsage(*(count * found.f_frsize for count in blocks))
