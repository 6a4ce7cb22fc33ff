"""A worker's link to other nodes: opens its lane, and connects the lane's users. Does I/O: timers of the event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import cached_property
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from nodedb_node import log
from nodedb_node.acl.messages import encode
from nodedb_node.clocks.system import now_us
from nodedb_node.errors import Kind
from nodedb_node.host.boot import BootParams
from nodedb_node.ids import GroupId
from nodedb_node.membership.cluster import Cluster
from nodedb_node.membership.documents import WORKER_STATE
from nodedb_node.multiraft.log import RaftLog
from nodedb_node.multiraft.snapshot.limits import worker_bandwidth_share
from nodedb_node.native import engine as native
from nodedb_node.native.engine import Engine
from nodedb_node.native.sequencer import SequencerEngine
from nodedb_node.native.shm import SharedMemory
from nodedb_node.native.store import Store
from nodedb_node.rpc import hashes
from nodedb_node.rpc.reports import GroupState
from nodedb_node.transport.nodelane import ProcessTransport
from workers.frontend.sessions import CommandDispatcher
from workers.sentinel import discovery
from workers.shard.cluster_documents import SharedDocumentSync
from workers.shard.eviction import Eviction
from workers.shard.load_sampler import LoadSampler
from workers.shard.transaction_drain import TransactionDrain
from workers.shard.turn import TurnRunner
from workers.tasks import Tasks

if TYPE_CHECKING:
    from workers.shard.member_lanes import MemberLanes
    from workers.shard.reconciler import PlacementReconciler
    from workers.shard.reporter import StatusReporter

TICK_S = 1.0
WRITE_ROUND_TRIPS = 2  # to the leader, and from there to its nearest follower, which is no farther than this node
FETCH_MS = 30_000  # deadline for fetching a shared document, which can be 16 MiB


@dataclass(kw_only=True)
class ClusterLink:
    """One worker's connection to the cluster. `members` and `reconciler` are None until the lane is open and the
    node belongs to a cluster."""

    boot: Callable[[], BootParams]  # returns the worker's BootParams, with the current member list
    loop: asyncio.AbstractEventLoop
    shm: SharedMemory
    metrics: Any
    store: Store
    engine: Engine
    log: RaftLog
    turns: TurnRunner
    sessions: CommandDispatcher
    eviction: Eviction
    documents: SharedDocumentSync | None
    tell_control: Callable[[int, int, bytes], bool]
    again: Callable[[], None]  # schedules a turn
    lane: ProcessTransport | None = field(default=None, init=False)
    members: MemberLanes | None = field(default=None, init=False)
    reconciler: PlacementReconciler | None = field(default=None, init=False)
    _is_ticking: bool = field(default=False, init=False)
    _clock_differs: bool = field(default=False, init=False)  # the state that was last logged
    _tasks: Tasks = field(default_factory=Tasks, init=False)

    @property
    def is_slow(self) -> bool:
        """Whether the node is much slower than its peers (workers/shard/health_monitor.py)."""
        verdict = self.shm.metrics(1)
        return bool(verdict.slow_disk or verdict.slow_links)

    @property
    def is_cut_off(self) -> bool:
        """Whether the node has lost its cluster's majority, so that clients would do better at another node."""
        if self.members is None:
            return False
        others = {node.number for node in self.boot().others}
        unreachable = self.members.unreachable_nodes(discovery.CUT_OFF_MS * 1000) & others
        return bool(unreachable) and discovery.is_cut_off(
            1 + len(others), unreachable, self.sessions.host.page.routes()
        )

    def open(self) -> None:
        if self.lane is not None:
            return
        boot = self.boot()
        self.lane = ProcessTransport(boot, self.loop, self.metrics)
        self.lane.share = self.turns.share_lanes_with_c
        if boot.cluster is not None:
            self._build_cluster_components(boot.cluster, self.lane)

    def update_cluster(self, cluster: Cluster) -> None:
        if self.members is not None and self.reconciler is not None:
            self.members.update_cluster(cluster)
            self.reconciler.update_cluster(cluster)
        elif self.lane is not None:
            self._build_cluster_components(cluster, self.lane)

    def start_ticking(self) -> None:
        if not self._is_ticking:
            self._is_ticking = True
            self.loop.call_later(TICK_S, self._tick)

    def log_clock_offset(self) -> None:
        """Logs when this machine's clock starts or stops to differ from the other nodes'. Only worker 0 does."""
        clock = self.log.clock
        if self.boot().worker or clock.differs == self._clock_differs:
            return
        self._clock_differs = clock.differs
        if clock.differs:
            line = "this machine's clock differs from the other nodes': correct it; other nodes lead meanwhile"
            log.warning(line, ahead_ms=clock.ahead_ms)
        else:
            log.info("this machine's clock agrees with the other nodes' again", ahead_ms=clock.ahead_ms)

    def pace_snapshots(self) -> None:
        """Divides the node's snapshot rate among the workers that are sending, as their metrics show."""
        if self.members is not None:
            boot = self.boot()
            sending = [self.shm.metrics(number + 1).snapshots_sending for number in range(boot.workers)]
            rate = worker_bandwidth_share(boot.config.placement.copy_bytes_per_s, sending, boot.worker)
            self.metrics.snapshots_sending = self.log.pace_snapshots(rate)

    @cached_property
    def _sampler(self) -> LoadSampler:
        return LoadSampler(self.store, self.engine, self.metrics, lambda: self.sessions.search.vectors)

    def report_load_if_alone(self) -> None:
        """Tells control the loads of the vShards, which in a cluster the reconciler does."""
        boot, sampler = self.boot(), self._sampler
        if self.reconciler is not None or boot.others or not sampler.is_due:
            return
        runs = self.sessions.host.page.ranges()
        routes = self.sessions.host.page.routes()
        vshards = {routes[run.start].group: run for run in runs if run.start in boot.vshards}
        sampler.update(vshards)
        states = (GroupState(group=group, leads=True, votes=True, voters=(boot.node_number,)) for group in vshards)
        self.tell_control(
            WORKER_STATE, 0, encode(replace(sampler.worker, groups=tuple(map(sampler.with_load, states))))
        )

    def _tick(self) -> None:
        assert self.lane is not None
        self.lane.tick()
        self.engine.set_distance(int(WRITE_ROUND_TRIPS * self.lane.longest_distance_s() * 1000))
        self.sessions.rules.deliver_pending()  # this worker may have become the leader of more groups
        self.loop.call_later(TICK_S, self._tick)

    def _build_cluster_components(self, cluster: Cluster, lane: ProcessTransport) -> None:
        """Builds the components that a worker needs when its groups have members on other nodes."""
        from nodedb_node.rpc.messages import Type
        from nodedb_node.transport.rdma.devices import Devices
        from workers.shard.member_lanes import MemberLanes  # imported late: a single node never needs these
        from workers.shard.reconciler import PlacementReconciler
        from workers.shard.replica_comparison import ReplicaComparison
        from workers.shard.reporter import StatusReporter

        boot, engine = self.boot(), self.engine
        engine.set_member_number(boot.member)
        self.members = members = MemberLanes(
            cluster,
            boot.node_number,
            boot.vshards,
            self.log,
            self.turns,
            self.loop,
            now_us,
            self._explain_no_leader,
            engine,
            self.sessions.local_admin,
            Devices.of(boot.config, boot.announced_host).open,
            self.metrics,
        )
        members.comparison = ReplicaComparison(self.log, engine, self.store, boot.data_dir, self.metrics)
        if (shared := self.documents) is not None:
            members.documents = shared
            shared.ask = lambda node, body: members.ask(node, 0, Type.DOCUMENTS, body, FETCH_MS)
            lane.answers[Type.DOCUMENTS] = lambda arrival: shared.handle_fetch_request(arrival.body)
        way = members.carrier.transport_in_use
        reporter = StatusReporter(self.log, self._sampler, self.eviction, self.metrics, self.tell_control, way)
        idle, lost, loop = self.turns.when_idle, self._lost_nodes, self.loop
        drain = TransactionDrain(SequencerEngine(engine, self.again), loop, idle, engine.timeouts)
        self.reconciler = PlacementReconciler(
            cluster, boot.node_number, self.log, idle, lost, loop, now_us, reporter, drain
        )
        lane.answers[Type.STATE_HASHES] = self._state_hashes
        lane.answers[Type.CLOCK] = members.witnesses.clock_reply
        lane.answers[Type.REAPED] = members.on_worker_reaped
        lane.later[Type.INDEX] = self.sessions.relay.on_remote_request
        lane.later[Type.LEAVING] = members.on_member_leaving
        lane.transfers = members.transfers
        if boot.worker == 0:
            self._monitor_health(lane, members, reporter)
        lane.join(members)
        lane.tick()

    def _monitor_health(self, lane: ProcessTransport, members: MemberLanes, reporter: StatusReporter) -> None:
        from nodedb_node.rpc.messages import Type
        from workers.shard.health_monitor import REQUEST_MS, HealthMonitor
        from workers.shard.link_monitor import LinkMonitor

        links = LinkMonitor(
            lambda: self.boot().others, lane, lambda node: members.ask(node, 0, Type.DATAGRAMS, b"", REQUEST_MS)
        )
        reporter.links = lambda: links.links
        lane.answers[Type.DATAGRAMS] = links.encode_counts_reply
        self._tasks.start(links.run())
        monitor = HealthMonitor(
            self.boot,
            self.shm,
            lane.shortest_round_trip_us,
            links.least_loss_ppm,
            unreachable=lambda: members.unreachable_nodes(0),
            request=lambda node: members.ask(node, 0, Type.HEALTH, b"", REQUEST_MS),
        )
        lane.answers[Type.HEALTH] = monitor.encode_health_reply
        self._tasks.start(monitor.run())

    def _lost_nodes(self) -> frozenset[int]:
        cluster = self.boot().cluster
        assert self.members is not None and cluster is not None
        return self.members.unreachable_nodes(cluster.replace_after_s * 1_000_000)

    def _state_hashes(self, _: object) -> bytes:
        held = [group for group in self.log.groups if self.log.has_member_replica(GroupId(group))]
        return hashes.encode({int(group): self.engine.state_hashes(group) for group in held})

    def _explain_no_leader(self, why: str) -> None:
        self.engine.set_error_text(native.TEXT_CLUSTERDOWN, Kind.NO_LEADER.value.format(why=why))
