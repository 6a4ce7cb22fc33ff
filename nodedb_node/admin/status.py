"""The status document: a JSON summary of the node, for the command line, the web page and INFO.

Invariant: it is a pure function of the current facts and an earlier sample, and every rate states its interval. Each
cause of unreadiness or slowness has a description and a stable name. The document holds no secrets, so it can be pasted
into a bug report.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from nodedb_node.admin.activity import (
    NO_BOTTLENECK,
    Bottleneck,
    WorkerActivity,
    busiest_commands,
    find_wait_bottleneck,
    worker_activity,
)
from nodedb_node.admin.events import StatusEvent
from nodedb_node.admin.facts import (
    MemberLiveness,
    NodeFacts,
    PeerFacts,
    ProcessFacts,
    ProcessState,
    ResourceUsage,
    SidecarProcess,
    SubsystemHealth,
)
from nodedb_node.admin.loops import LoopMetrics
from nodedb_node.admin.readiness import ReadinessCheck, run_readiness_checks
from nodedb_node.host import fallbacks
from nodedb_node.ids import NodeId
from nodedb_node.membership import levels
from nodedb_node.membership.cluster import Cluster, node_of
from nodedb_node.membership.mirrors import ArchiveStatus, MirrorStatus, mirroring_warnings
from nodedb_node.membership.placement import planned_replica_nodes
from nodedb_node.membership.swim.messages import MemberState as Liveness
from nodedb_node.multiraft.messages import REASON_TEXT, StallReason
from nodedb_node.multiraft.replica import State as ReplicaState
from nodedb_node.native.metrics import GraphRow, Histogram, IndexRow, WaitReason
from nodedb_node.partition import ranges
from nodedb_node.placement.overview import VShardRow
from nodedb_node.placement.tracker import MoveProgress
from nodedb_node.raft.messages import Role
from nodedb_node.rpc.reports import NodeReport, ReplicaReport
from nodedb_node.transport.board import TransportStatus
from nodedb_node.transport.lane import LaneStatus

SCHEMA = 1
BACKENDS = {0: "not open", 1: "thread", 2: "io_uring"}


class ProcessStatus(Struct, frozen=True, kw_only=True):
    """One process of the node."""

    name: str
    state: str
    pid: int
    generation: int
    restarts: int
    cores: tuple[int, ...]
    cpu_seconds: float | None
    resident_bytes: int | None
    pss_bytes: int | None
    heartbeat_age_ms: int | None


class RecentActivity(Struct, frozen=True, kw_only=True):
    """One worker's activity during the document's interval. Quantiles are upper bounds. A command's latency runs from
    its arrival in the socket to its reply."""

    reads_per_second: float
    writes_per_second: float
    errors_per_second: float
    log_bytes_per_second: float
    command_us_p50: int
    command_us_p99: int
    wal_sync_us_p99: int
    loop_stall_us_p99: int
    load: float = 0.0  # the part of the time for which its event loop ran
    waiting: dict[str, float] = {}  # the mean number of waiting clients, by reason
    uses_journal: bool = False


class WorkerStatus(Struct, frozen=True, kw_only=True):
    """One worker's resources, and its activity since it started."""

    worker: int
    port: int | None
    groups: int
    vshards: int
    connections: int
    commands: int
    commands_per_second: float | None
    batch_commands_mean: float | None
    wal_backend: str
    wal_segments: int
    wal_bytes: int
    wal_sync_us_p50: int
    wal_sync_us_p99: int
    loop_stall_us_p99: int
    rows: int
    resident_rows: int
    memory_bytes: int
    dirty_bytes: int
    checkpoints: int
    checkpoint_ms_p50: int
    ring_depth_bytes_p99: int
    ring_full: int
    recent: RecentActivity | None = None
    waited_seconds: dict[str, float] = {}  # its clients' total waiting time, by reason
    rows_limit_bytes: int = 0  # this limit and the next move with what the other processes use
    clients_limit_bytes: int = 0


class SearchIndexStatus(Struct, frozen=True, kw_only=True):
    """A search index on all workers of this node: the documents of replicas count too, `state` is that of the worker
    that is worst off, and `reason` says why that one is down."""

    name: str
    state: str
    documents: int
    refused: int
    bytes: int
    scanned_percent: float
    reason: str = ""


class SqlTableStatus(Struct, frozen=True, kw_only=True):
    """An SQL table's totals over this node's workers. `refused` counts the values that do not fit their types."""

    name: str
    state: str
    rows: int
    refused: int
    bytes: int
    scanned_percent: float
    reason: str = ""


class ArrayEngineStatus(Struct, frozen=True):
    """The array processes of this node: how many run, and their work since their workers started."""

    running: int
    starts: int
    tiles_read: int
    tiles_written: int
    pruned_bytes: int
    prune_errors: int


class PeerEndpointStatus(Struct, frozen=True, kw_only=True):
    """A process's endpoint towards other nodes."""

    process: str
    host: str
    port: int
    insecure: bool
    carrier: str
    sessions: int
    datagram_bytes: int
    bytes_in: int
    bytes_out: int
    refused_peers: int
    peers: tuple[LaneStatus, ...]


class RaftGroupStatus(Struct, frozen=True, kw_only=True):
    """One Raft group, as seen by the worker with its local replica.

    leader: a node number, or 0 if unknown. reason: why the group makes no progress, or empty. Commands are counted in
    this worker. can_lose: how many more of its nodes may fail, according to its leader.
    """

    group: int
    worker: int
    role: str
    term: int
    leader: int
    commit: int
    applied: int
    last: int
    reason: str
    can_lose: int | None = None
    commands_per_second: float | None = None
    entries_per_second: float | None = None
    state: str = "live"


class NodeStatus(Struct, frozen=True, kw_only=True):
    """A node of the cluster, as this node sees it.

    reached: its workers that have a session with ours.
    led: the groups that it leads.
    behind: its largest count of unacknowledged entries in a group led here; None if it is in no such group.
    report: its own report; None if it has not replied recently.
    liveness: alive, suspect or dead, for `liveness_seconds`; empty if unknown, or if its version lacks SWIM.
    indirect: it replies to probes only through other nodes.
    round_trip_us, packet_loss: of the lane from here to it, with the loss as a fraction; None if unknown.
    """

    number: int
    node_id: str
    clients: str
    here: bool
    reached: int
    led: int
    behind: int | None
    report: NodeReport | None = None
    zone: str = ""
    liveness: str = ""
    liveness_seconds: float | None = None
    indirect: bool = False
    round_trip_us: int | None = None
    packet_loss: float | None = None
    workers: int = 0  # 0 in documents of older versions, where all nodes have the same number of workers
    wanted_workers: int = 0  # the worker count that `node workers` requested; 0 = none
    worker_groups: tuple[tuple[int, ...], ...] = ()  # for each of its workers, the groups of which it has a replica


class PeriodicJobStatus(Struct, frozen=True, kw_only=True):
    """A periodic job of the control process: how often it ran, how long all runs took, and what failed."""

    name: str
    runs: int
    seconds: float
    errors: int
    last_error: str


class StatusDocument(Struct, frozen=True, kw_only=True):
    """The complete status document."""

    schema: int
    version: str
    node_id: str
    cluster_id: str
    generation: int
    ready: bool
    reasons: tuple[str, ...]
    warnings: tuple[str, ...] = ()  # what needs an operator, although this node may be ready
    damage: tuple[str, ...] = ()  # the warnings about damaged disks, of any node
    fallbacks: tuple[str, ...] = ()  # the slower methods that this host forces on the node
    checks: tuple[ReadinessCheck, ...]
    uptime_seconds: float
    interval_seconds: float | None
    limited_by: Bottleneck
    clients_host: str
    clients_port: int
    connect_commands: tuple[str, ...] = ()  # for redis-cli, and for psql if its port is open
    http_host: str
    http_port: int
    data_dir: str
    groups: int
    vshards: int
    disk_size_bytes: int | None
    disk_free_bytes: int | None
    disk_floor_bytes: int
    dirty_bytes_max: int = 0  # per worker; exceeding it starts a checkpoint
    peers: PeerFacts = PeerFacts()
    processes: tuple[ProcessStatus, ...]
    workers: tuple[WorkerStatus, ...]
    lanes: tuple[PeerEndpointStatus, ...] = ()
    indexes: tuple[SearchIndexStatus, ...] = ()
    tables: tuple[SqlTableStatus, ...] = ()
    graphs: tuple[GraphRow, ...] = ()  # the largest graphs whose name is in a group that this node leads
    arrays: ArrayEngineStatus | None = None  # None until an array process has started
    replicas: tuple[RaftGroupStatus, ...]
    nodes: tuple[NodeStatus, ...] = ()  # empty on a single node
    level: int = levels.UNTOLD  # the cluster's apply level
    upgrade: str = ""  # the next step of an upgrade in progress
    leaders: dict[int, int] = {}  # group → node that operators want to lead it
    nodes_to_lose: int | None = None  # nodes that may fail before a key is unwritable; None if a group is unreported
    jobs: tuple[PeriodicJobStatus, ...] = ()
    subsystems: tuple[SubsystemHealth, ...] = ()  # the health of the control process's subsystems
    paused: bool = False  # balancing by count and load is paused
    pinned: tuple[int, ...] = ()  # groups that the planner moves only for a repair
    splits: dict[int, int] = {}  # the first vShard of each group that a split created, by group number
    moves: tuple[MoveProgress, ...] = ()  # the replica moves under way in the whole cluster
    busiest: tuple[VShardRow, ...] = ()  # the busiest vShards of the whole cluster
    archive: ArchiveStatus = ArchiveStatus()
    mirror: MirrorStatus = MirrorStatus()
    sidecars: tuple[SidecarProcess, ...] = ()
    events: tuple[StatusEvent, ...] = ()


Pairs = list[tuple[ProcessFacts, ProcessFacts | None]]


def build_status_document(
    now: NodeFacts, earlier: NodeFacts | None, loops: Iterable[LoopMetrics] = ()
) -> StatusDocument:
    """Builds the status document, with rates since `earlier` if that is given."""
    checks = run_readiness_checks(now)
    failed = _describe_failed_checks(checks)
    interval, pairs = _pair_with_earlier_sample(now, earlier)
    workers = tuple(_worker_status(worker, previous, interval) for worker, previous in pairs)
    replicas = tuple(group for pair in pairs for group in _replica_statuses(*pair, interval))
    nodes = tuple(_node_statuses(now, _build_report_for_peers(now, failed, pairs, interval, replicas)))
    used = now.cluster.level if now.cluster else levels.OWN
    reported = {node.number: node.report.level for node in nodes if node.report}
    damage = tuple(_damage_warnings(now, nodes))
    return StatusDocument(
        schema=SCHEMA,
        version=now.version,
        node_id=now.node_id,
        cluster_id=now.cluster_id,
        generation=now.generation,
        ready=not failed,
        reasons=failed,
        warnings=(*damage, *_collect_warnings(nodes, now.subsystems), *_service_warnings(now)),
        damage=damage,
        checks=checks,
        fallbacks=_describe_fallbacks(now),
        uptime_seconds=now.uptime_seconds,
        interval_seconds=interval,
        limited_by=worst_bottleneck(now, pairs, interval),
        clients_host=now.clients_host,
        clients_port=now.clients_port,
        connect_commands=now.connect_commands,
        http_host=now.http_host,
        http_port=now.http_port,
        data_dir=now.data_dir,
        groups=now.groups,
        splits=dict(now.splits),
        vshards=sum(worker.vshards for worker in now.workers),
        disk_size_bytes=now.disk.size_bytes if now.disk else None,
        disk_free_bytes=now.disk.free_bytes if now.disk else None,
        disk_floor_bytes=now.limits.floor_bytes,
        dirty_bytes_max=now.limits.dirty_bytes_max,
        peers=now.peers,
        processes=tuple(_process_status(process) for process in now.processes),
        workers=workers,
        lanes=tuple(_peer_endpoint_status(name, board, now) for name, board in now.lanes),
        indexes=tuple(
            SearchIndexStatus(documents=held, **rest)
            for held, rest in _merge_index_rows(worker.counters.indexes for worker in now.workers)
        ),
        tables=tuple(
            SqlTableStatus(rows=held, **rest)
            for held, rest in _merge_index_rows(worker.counters.tables for worker in now.workers)
        ),
        graphs=tuple(graph for worker in now.workers for graph in worker.counters.graphs),
        arrays=_array_engine_totals(now),
        replicas=replicas,
        nodes=nodes,
        level=used,
        upgrade=levels.describe_next_upgrade_step(used, reported, (node.number for node in nodes)),
        leaders=now.cluster.leaders if now.cluster else {},
        nodes_to_lose=_tolerated_node_failures(nodes, now.groups),
        jobs=tuple(_periodic_job_status(loop) for loop in loops),
        subsystems=now.subsystems,
        paused=now.cluster is not None and now.cluster.paused,
        pinned=now.cluster.pinned if now.cluster else (),
        moves=now.moves,
        busiest=now.busiest,
        archive=now.mirroring.archive,
        mirror=now.mirroring.mirror,
    )


def local_node_report(now: NodeFacts, earlier: NodeFacts | None) -> NodeReport:
    """Builds only the part of the status that other nodes request. The planner asks every node after each of its
    steps."""
    interval, pairs = _pair_with_earlier_sample(now, earlier)
    replicas = [group for pair in pairs for group in _replica_statuses(*pair, interval)]
    return _build_report_for_peers(now, _describe_failed_checks(run_readiness_checks(now)), pairs, interval, replicas)


def _collect_warnings(nodes: Iterable[NodeStatus], subsystems: Iterable[SubsystemHealth]) -> Iterator[str]:
    for node in (node for node in nodes if not node.here):
        if node.liveness == "dead":
            yield f"node {node.number} is down"
        elif node.indirect:
            yield f"node {node.number} is alive, but this node cannot reach it"
        elif node.liveness == "suspect" or not (node.liveness or node.report):
            yield f"node {node.number} does not answer"
        elif node.report is not None and not node.report.ready:
            yield f"node {node.number} is not ready: {node.report.reason}"
    yield from (f"subsystem {one.name} is {one.state}: {one.detail}" for one in subsystems if one.state != "ok")


def _describe_fallbacks(now: NodeFacts) -> tuple[str, ...]:
    uses_aioquic = any(board.carrier == "aioquic" for _, board in now.lanes)
    found = fallbacks.Fallback.NO_NGTCP2 if uses_aioquic else 0
    for worker in now.workers:
        found |= worker.counters.values["fallbacks"]
    return fallbacks.describe(found)


def _describe_store_damage(now: NodeFacts) -> str:
    """Says where this node's stores are known to be damaged. Returns "" if they are not."""
    if count := sum(worker.counters.values["store_damaged_vshards"] for worker in now.workers):
        return f"{count} of its vShards"
    return "a store's file" if any(worker.counters.values["store_file_damaged"] for worker in now.workers) else ""


def _service_warnings(now: NodeFacts) -> list[str]:
    return [*_sidecar_warnings(now), *_tcp_warnings(now), *mirroring_warnings(now.mirroring)]


def _tcp_warnings(now: NodeFacts) -> Iterator[str]:
    if count := sum(board.tcp_lanes for _, board in now.lanes):
        advice = "open the peers' ports for UDP, with an MTU of 1,280 or more"
        yield f"UDP is blocked, so TCP carries {count} of this node's lanes: {advice}"


def _sidecar_warnings(now: NodeFacts) -> list[str]:
    return sorted({row.why for worker in now.workers for row in worker.counters.sidecar_problems})


def _damage_warnings(now: NodeFacts, nodes: Iterable[NodeStatus]) -> Iterator[str]:
    others = {f"node {node.number}": node.report.disk_damage for node in nodes if node.report and not node.here}
    for name, damage in ({"this node": _describe_store_damage(now)} | others).items():
        if damage:
            yield f"{name} is DAMAGED on disk, in {damage}: see docs/runbook.md, Damage on a disk"
    if count := sum(worker.counters.values["replicas_differing"] for worker in now.workers):
        yield f"replicas differ, or did, in {count} of this node's groups: see docs/runbook.md, Replicas differ"


def _describe_failed_checks(checks: Iterable[ReadinessCheck]) -> tuple[str, ...]:
    return tuple(f"{check.name}: {check.detail}" for check in checks if not check.ok)


def _pair_with_earlier_sample(now: NodeFacts, earlier: NodeFacts | None) -> tuple[float | None, Pairs]:
    """Returns the seconds since `earlier`, and each worker's current and earlier facts."""
    if earlier is None or earlier.now_us >= now.now_us:
        return None, [(worker, None) for worker in now.workers]
    return (now.now_us - earlier.now_us) / 1e6, list(zip(now.workers, earlier.workers, strict=True))


def _array_engine_totals(now: NodeFacts) -> ArrayEngineStatus | None:
    sums = [
        sum(one.counters.values[f"arrays_{name}"] for one in now.workers)
        for name in ArrayEngineStatus.__struct_fields__
    ]
    return ArrayEngineStatus(*sums) if any(sums) else None


def _build_report_for_peers(
    now: NodeFacts, failed: Sequence[str], pairs: Pairs, interval: float | None, replicas: Sequence[RaftGroupStatus]
) -> NodeReport:
    """The report that this node gives the others about itself."""
    rates = [found for pair in pairs if (found := counter_rate("commands", *pair, interval)) is not None]
    led = [group.can_lose or 0 for group in replicas if group.role == "leader"]
    return NodeReport(
        version=now.version,
        uptime_seconds=now.uptime_seconds,
        ready=not failed,
        reason=failed[0] if failed else "",
        commands_per_second=sum(rates) if rates else None,
        disk_free_bytes=now.disk.free_bytes if now.disk else None,
        led=len(led),
        can_lose=min(led, default=None),
        replicas=tuple(_replica_report(group) for group in replicas),
        level=levels.OWN,
        http_host=now.http_host,
        http_port=now.http_port,
        memory_bytes=sum(worker.counters.values["store_memory_bytes"] for worker in now.workers),
        connections=sum(worker.counters.values["connections"] for worker in now.workers),
        disk_damage=_describe_store_damage(now),
        catching_up=now.catching_up,
        stopping=now.draining,
        clock_ahead_ms=max((_clock_ahead_ms(worker) for worker in now.workers), key=abs, default=0),
    )


def _clock_ahead_ms(worker: ProcessFacts) -> int:
    return worker.counters.values["clock_ahead_ms"] - worker.counters.values["clock_behind_ms"]


def _replica_report(group: RaftGroupStatus) -> ReplicaReport:
    return ReplicaReport(**{name: getattr(group, name) for name in ReplicaReport.__struct_fields__})


def _tolerated_node_failures(nodes: Sequence[NodeStatus], groups: int) -> int | None:
    told = [node.report for node in nodes if node.report is not None]
    if not nodes or sum(report.led for report in told) < groups:
        return None
    return min((report.can_lose for report in told if report.can_lose is not None), default=None)


def _node_statuses(now: NodeFacts, own: NodeReport) -> Iterator[NodeStatus]:
    leaders = Counter(node_of(row.leader) for worker in now.workers for row in worker.counters.groups.values())
    up = {(lane.peer, lane.lane) for _, board in now.lanes for lane in board.lanes if lane.up and lane.lane}
    sessions = Counter(peer for peer, _ in up)
    behind: dict[int, int] = {}
    for row in (row for worker in now.workers for row in worker.counters.members):
        behind[node_of(row.member)] = max(row.behind, behind.get(node_of(row.member), 0))
    for node in now.cluster.nodes if now.cluster else ():
        here = node.node_id == now.node_id
        report = own if here else now.reports.get(node.node_id)
        member = MemberLiveness(Liveness.ALIVE, now.uptime_seconds) if here else now.members.get(node.node_id)
        link = now.links.get(node.number)
        yield NodeStatus(
            number=node.number,
            node_id=node.node_id,
            clients=f"{node.host}:{node.clients}",
            here=here,
            reached=len(now.workers) if here else sessions[NodeId(node.node_id)],
            led=leaders[node.number],
            behind=behind.get(node.number),
            report=replace(report, holdings=None, blocked={}) if report else None,
            zone=node.zone,
            liveness=member.state.name.lower() if member else "",
            liveness_seconds=round(member.seconds, 1) if member else None,
            indirect=member is not None and member.indirect,
            round_trip_us=link.round_trip_us if link else None,
            packet_loss=link.loss if link else None,
            workers=now.cluster.workers_of(node) if now.cluster else 0,
            wanted_workers=node.wanted_workers,
            worker_groups=_groups_per_worker(now.cluster, node.number, report) if now.cluster else (),
        )


def _groups_per_worker(cluster: Cluster, number: int, report: NodeReport | None) -> tuple[tuple[int, ...], ...]:
    """Returns the groups on each of a node's workers. Without a report, the planned groups are used."""
    runs, bounds = cluster.ranges(), cluster.bounds(cluster.node(number))
    wanted = (group for group in range(len(runs)) if number in planned_replica_nodes(cluster, group))
    found: list[list[int]] = [[] for _ in bounds]
    for group in sorted(one.group for one in report.replicas if one.group < len(runs)) if report else wanted:
        found[bisect_right(bounds, runs[group][0]) - 1].append(group)
    return tuple(map(tuple, found))


def _peer_endpoint_status(name: str, board: TransportStatus, now: NodeFacts) -> PeerEndpointStatus:
    values = next(process.counters.values for process in now.processes if process.name == name)
    return PeerEndpointStatus(
        process=name,
        host=board.host,
        port=board.port,
        insecure=board.insecure,
        carrier=board.carrier,
        sessions=values["lane_sessions"],
        datagram_bytes=board.datagram_bytes,
        bytes_in=values["lane_bytes_in"],
        bytes_out=values["lane_bytes_out"],
        refused_peers=values["lane_refused_peers"],
        peers=board.lanes,
    )


def _merge_index_rows(workers: Iterable[Iterable[IndexRow]]) -> Iterator[tuple[int, dict[str, Any]]]:
    """Yields each index's or table's row count over all workers, with its other status fields."""
    found = dict[str, list[IndexRow]]()
    for row in (row for rows in workers for row in rows):
        found.setdefault(row.name, []).append(row)
    for name, rows in sorted(found.items()):
        worst = max(rows, key=lambda row: row.state)
        yield (
            sum(row.held for row in rows),
            {
                "name": name,
                "state": worst.state.name.lower(),
                "refused": sum(row.refused for row in rows),
                "bytes": sum(row.bytes for row in rows),
                "scanned_percent": round(sum(row.scanned_percent for row in rows) / len(rows), 1),
                "reason": worst.why,
            },
        )


def _periodic_job_status(loop: LoopMetrics) -> PeriodicJobStatus:
    errors = sum(loop.errors.values())
    return PeriodicJobStatus(
        name=loop.name, runs=loop.runs, seconds=round(loop.seconds, 3), errors=errors, last_error=loop.last_error
    )


def _replica_statuses(
    worker: ProcessFacts, earlier: ProcessFacts | None, interval: float | None
) -> Iterator[RaftGroupStatus]:
    assert worker.worker is not None
    known = earlier.counters.groups if earlier else {}
    for group, row in worker.counters.groups.items():
        if row.reason == StallReason.ELSEWHERE:
            continue
        before = known.get(group)
        yield RaftGroupStatus(
            group=group,
            worker=worker.worker,
            role=Role(row.role).name.lower(),
            term=row.term,
            leader=node_of(row.leader),
            commit=row.commit,
            applied=row.applied,
            last=row.last,
            reason=f"halted: {row.why}" if row.why else REASON_TEXT[StallReason(row.reason)],
            can_lose=row.spare - 1 if row.spare else None,
            state=ReplicaState(row.state).name.lower(),
            commands_per_second=increase_per_second(row.commands, before.commands if before else None, interval),
            entries_per_second=increase_per_second(row.commit, before.commit if before else None, interval),
        )


def _process_status(process: ProcessFacts) -> ProcessStatus:
    usage: ResourceUsage | None = process.usage
    return ProcessStatus(
        name=process.name,
        state=process.state.value,
        pid=process.pid,
        generation=process.generation,
        restarts=process.restarts,
        cores=process.cores,
        cpu_seconds=usage.cpu_seconds if usage else None,
        resident_bytes=usage.resident_bytes if usage else None,
        pss_bytes=usage.pss_bytes if usage else None,
        heartbeat_age_ms=process.heartbeat_age_ms,
    )


def _worker_status(worker: ProcessFacts, earlier: ProcessFacts | None, interval: float | None) -> WorkerStatus:
    values, histograms = worker.counters.values, worker.counters.histograms
    assert worker.worker is not None
    batches = histograms["batch_commands"]
    return WorkerStatus(
        worker=worker.worker,
        port=worker.port,
        groups=worker.groups,
        vshards=worker.vshards,
        connections=values["connections"],
        commands=values["commands"],
        commands_per_second=counter_rate("commands", worker, earlier, interval),
        batch_commands_mean=round(batches.sum / batches.count, 1) if batches.count else None,
        wal_backend=BACKENDS.get(values["wal_backend"], "unknown"),
        wal_segments=values["wal_segments"],
        wal_bytes=values["wal_segment_bytes"],
        wal_sync_us_p50=histograms["wal_sync_us"].quantile(0.5),
        wal_sync_us_p99=histograms["wal_sync_us"].quantile(0.99),
        loop_stall_us_p99=histograms["loop_stall_us"].quantile(0.99),
        rows=values["store_rows"],
        resident_rows=values["store_resident_rows"],
        memory_bytes=values["store_memory_bytes"],
        dirty_bytes=values["store_dirty_bytes"],
        checkpoints=values["store_checkpoints"],
        checkpoint_ms_p50=histograms["checkpoint_ms"].quantile(0.5),
        ring_depth_bytes_p99=histograms["ring_depth_bytes"].quantile(0.99),
        ring_full=values["ring_tx_full"],
        recent=_recent_activity(worker, earlier, interval) if earlier and interval else None,
        waited_seconds={reason.label: worker.counters.waits[reason].waited_us / 1e6 for reason in WaitReason},
        rows_limit_bytes=values["store_limit_bytes"],
        clients_limit_bytes=values["clients_limit_bytes"],
    )


def _activity(worker: ProcessFacts, earlier: ProcessFacts, interval: float) -> WorkerActivity:
    assert worker.worker is not None
    return worker_activity(worker.worker, worker.cores, earlier.counters, worker.counters, interval)


def _recent_activity(worker: ProcessFacts, earlier: ProcessFacts, interval: float) -> RecentActivity:
    commands = histogram_since("command_us", worker, earlier)
    activity = _activity(worker, earlier, interval)
    return RecentActivity(
        load=activity.load,
        waiting=activity.waiting,
        uses_journal=counter_increase("journal_appends", worker, earlier) > 0,
        reads_per_second=round(counter_increase("commands_read", worker, earlier) / interval, 1),
        writes_per_second=round(
            (counter_increase("commands_write", worker, earlier) + counter_increase("commands_noop", worker, earlier))
            / interval,
            1,
        ),
        errors_per_second=round(counter_increase("errors", worker, earlier) / interval, 1),
        log_bytes_per_second=round(counter_increase("wal_bytes", worker, earlier) / interval, 1),
        command_us_p50=commands.quantile(0.5),
        command_us_p99=commands.quantile(0.99),
        wal_sync_us_p99=histogram_since("wal_sync_us", worker, earlier).quantile(0.99),
        loop_stall_us_p99=histogram_since("loop_stall_us", worker, earlier).quantile(0.99),
    )


def counter_increase(name: str, now: ProcessFacts, earlier: ProcessFacts | None) -> int:
    """The growth of a counter since `earlier`; its whole value when the process was restarted in between."""
    value = now.counters.values[name]
    if earlier is None or earlier.counters.values[name] > value:
        return value
    return value - earlier.counters.values[name]


def increase_per_second(value: int, before: int | None, interval: float | None) -> float | None:
    """Returns a counter's increase per second, or None without an interval. A lower value means that it was reset."""
    if before is None or not interval:
        return None
    return round((value - before if value >= before else value) / interval, 1)


def counter_rate(name: str, now: ProcessFacts, earlier: ProcessFacts | None, interval: float | None) -> float | None:
    """A counter's gain per second; None without an interval."""
    return None if earlier is None or not interval else round(counter_increase(name, now, earlier) / interval, 1)


def histogram_since(name: str, now: ProcessFacts, earlier: ProcessFacts | None) -> Histogram:
    """Returns the part of a histogram that was recorded since `earlier`."""
    found = now.counters.histograms[name]
    return found if earlier is None else found.minus(earlier.counters.histograms[name])


SYNC_US_SLOW = 50_000
STALL_US_SLOW = 50_000
DISK_NEAR = 2


def worst_bottleneck(now: NodeFacts, pairs: Pairs, interval: float | None) -> Bottleneck:
    """Returns the node's most severe bottleneck, or `none`."""
    return next(_find_bottlenecks(now, pairs, interval), NO_BOTTLENECK)


def _find_bottlenecks(now: NodeFacts, pairs: Pairs, interval: float | None) -> Iterator[Bottleneck]:
    nospace = [worker.name for worker, _ in pairs if worker.counters.values["nospace"]]
    if nospace:
        yield Bottleneck("disk_space", f"{', '.join(nospace)} refuse writes: free disk space below {now.data_dir}")
    down = [worker.name for worker, _ in pairs if worker.state is ProcessState.DOWN]
    if down:
        yield Bottleneck("process_down", f"{', '.join(down)} not running: its keys are not served")
    known = [(worker, earlier) for worker, earlier in pairs if earlier is not None]
    if count := sum(counter_increase("overload_refusals", *pair) for pair in known):
        yield Bottleneck(
            "overload", f"{count} commands were refused because a queue was full: add workers or reduce the load"
        )
    if interval:
        commands = busiest_commands([(earlier.commands, worker.commands) for worker, earlier in known], interval)
        if found := find_wait_bottleneck([_activity(*pair, interval) for pair in known], commands):
            yield found
    if count := sum(counter_increase("ring_tx_full", *pair) for pair in known):
        advice = "use the workers' own ports, or raise [ring] bytes"
        yield Bottleneck("ring_full", f"{count} messages between workers found a full ring: {advice}")
    for name, source, limit, text in (
        ("disk_latency", "wal_sync_us", SYNC_US_SLOW, "log syncs take up to {ms} ms (p99): the disk is slow or shared"),
        (
            "cpu",
            "loop_stall_us",
            STALL_US_SLOW,
            "the loop is up to {ms} ms late (p99): the worker is short of CPU",
        ),
    ):
        for worker, earlier in pairs:
            slow = histogram_since(source, worker, earlier).quantile(0.99)
            if slow > limit:
                yield Bottleneck(name, f"{worker.name}: " + text.format(ms=slow // 1000))
    if now.disk is not None and now.disk.free_bytes < DISK_NEAR * now.limits.floor_bytes:
        yield Bottleneck(
            "disk_space_near",
            f"{now.disk.free_bytes >> 20} MiB free, writes stop at {now.limits.floor_bytes >> 20} MiB",
        )


def vshard_ranges_by_group(document: StatusDocument) -> Mapping[int, range]:
    """The vShards of each group, by ascending group number."""
    return {int(group): run for group, run in ranges(document.groups - len(document.splits), document.splits).items()}
