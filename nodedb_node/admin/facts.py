"""The facts about one node at one moment, from which readiness, the status document and the metrics are computed.

Invariant: everything the admin endpoints say is a pure function of one NodeFacts (and, for rates, an earlier one),
so that a table of facts tests it. It reads nothing itself: sources.py does. Words of a counter block are each whole
but were written at slightly different moments; nothing here relates two of them exactly.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum
from typing import NamedTuple, Protocol

from msgspec import Struct

from nodedb_node.ids import Process
from nodedb_node.membership.cluster import Cluster
from nodedb_node.membership.mirrors import MirroringStatus
from nodedb_node.membership.swim.messages import MemberState as Liveness
from nodedb_node.native.metrics import CommandRow, ProcessCounters
from nodedb_node.placement.overview import VShardRow
from nodedb_node.placement.tracker import MoveProgress
from nodedb_node.rpc.reports import LinkQuality, NodeReport
from nodedb_node.transport.board import TransportStatus


class ProcessState(Enum):
    """The state of a process, as the supervisor knows it."""

    STARTING = "starting"
    READY = "ready"
    DRAINING = "draining"
    DOWN = "down"


class ProcessEntry(NamedTuple):
    """A row of the supervisor's process table. Once the process is down, `generation` is its successor's."""

    state: ProcessState
    pid: int
    generation: int


class ResourceUsage(Struct, frozen=True):
    """The resources that a process uses, as the kernel counts them."""

    cpu_seconds: float
    resident_bytes: int
    pss_bytes: int
    threads: int
    open_files: int


class SidecarProcess(Struct, frozen=True):
    """A process that a worker or the control process has started, such as an index or SQL process."""

    name: str
    pid: int
    cpu_seconds: float
    pss_bytes: int


class ProcessFacts(Struct, frozen=True, kw_only=True):
    """One process. `usage` is None when it is gone or was not asked for, `heartbeat_age_ms` before its first turn."""

    name: str
    worker: int | None
    state: ProcessState
    pid: int
    generation: int
    heartbeat_age_ms: int | None
    counters: ProcessCounters
    usage: ResourceUsage | None
    cores: tuple[int, ...] = ()
    port: int | None = None
    commands: Mapping[str, CommandRow] = {}  # read only on request
    groups: int = 0
    vshards: int = 0

    @property
    def restarts(self) -> int:
        """How often the process was started again."""
        return max(0, self.generation - 1)


class DiskUsage(Struct, frozen=True):
    """The file system of the data directory."""

    size_bytes: int
    free_bytes: int
    used_bytes: int = 0  # used plus free is less than the size if the file system reserves blocks


class SubsystemHealth(Struct, frozen=True):
    """A part of the control process: `state` is ok, degraded or failed, and `detail` says why it is not ok."""

    name: str
    state: str
    detail: str = ""


class MemberLiveness(Struct, frozen=True):
    """Another node's SWIM state, and how long it has had it. `indirect`: it replies only through other nodes.
    `is_starting`: it has just joined, and has not replied yet."""

    state: Liveness
    seconds: float
    indirect: bool = False
    is_starting: bool = False


class HealthThresholds(Struct, frozen=True, kw_only=True):
    """The settings that readiness and status compare facts with; config.py has the units."""

    floor_bytes: int
    dirty_bytes_max: int
    stall_ms: int


class PeerFacts(Struct, frozen=True, kw_only=True):
    """The state of peer authentication. Times are Unix seconds, or 0 if there is no certificate (insecure, or
    not yet)."""

    insecure: bool = False
    insecure_warnings: int = 0
    certificate_not_after_s: int = 0
    authority_not_after_s: int = 0
    list_next_update_s: int = 0
    authorities: int = 0
    trust_generation: int = 0


class NodeFacts(Struct, frozen=True, kw_only=True):
    """One node at one moment. `now_us` and `started_us` are CLOCK_BOOTTIME, `wall_ms` is milliseconds since 1970."""

    version: str
    node_id: str
    cluster_id: str
    generation: int
    now_us: int
    started_us: int
    wall_ms: int
    data_dir: str
    groups: int
    clients_host: str
    clients_port: int
    http_host: str
    http_port: int
    draining: bool
    disk: DiskUsage | None
    control: ProcessFacts
    workers: tuple[ProcessFacts, ...]
    limits: HealthThresholds
    peers: PeerFacts = PeerFacts()
    splits: Mapping[int, int] = {}  # the first vShard of each group that a split created, by group number
    admin_refusals: int = 0  # requests without the token, since control started
    lanes: tuple[tuple[str, TransportStatus], ...] = ()  # the lane statistics of each process that has a lane endpoint
    cluster: Cluster | None = None  # None: the node is alone
    reports: Mapping[str, NodeReport] = {}  # the other nodes' reports, by node id
    members: Mapping[str, MemberLiveness] = {}  # SWIM states by node id; omits nodes whose state is unknown
    links: Mapping[int, LinkQuality] = {}  # by the other node's number
    catching_up: tuple[int, ...] = ()  # groups whose replica here has not caught up since its worker started
    datagram_refusals: Mapping[str, int] = {}  # counts of rejected SWIM datagrams, by reason
    moves: tuple[MoveProgress, ...] = ()  # the whole cluster's moves; read only together with resource usage
    busiest: tuple[VShardRow, ...] = ()  # the whole cluster's busiest vShards; read only together with resource usage
    subsystems: tuple[SubsystemHealth, ...] = ()
    mirroring: MirroringStatus = MirroringStatus()
    kept_log_bytes: int = 0  # the size of the log that is retained for the archive and mirrors
    connect_commands: tuple[str, ...] = ()

    @property
    def uptime_seconds(self) -> float:
        return (self.now_us - self.started_us) / 1e6

    @property
    def processes(self) -> tuple[ProcessFacts, ...]:
        """All processes: control first, then the workers in order."""
        return (self.control, *self.workers)


class ProcessTable(Protocol):
    """The source of process states and counters: shared memory, or a table in a test."""

    def life(self, process: Process) -> ProcessEntry:
        """The supervisor's record of a process."""

    def block(self, process: Process) -> ProcessCounters:
        """A process's counters."""

    def commands(self, process: Process) -> Mapping[str, CommandRow]:
        """The commands that clients sent to a process."""
