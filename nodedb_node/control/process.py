"""Assembles and runs the control process: catalog, metrics, admin HTTP, heartbeat and shutdown. Does I/O.

Invariant: control is off the data path. It reads the workers' counters from shared memory instead of asking for them,
and can die and restart at any moment without a client noticing. Its idle loop wakes once a second, or every 100 ms in a
cluster to check who leads. When told to stop, it first reports itself unready, keeps answering while the workers drain,
and exits after the last of them.
"""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import time
from collections.abc import Callable
from typing import TYPE_CHECKING

import msgspec
import uvloop
from msgspec.structs import replace

from nodedb_node import log
from nodedb_node.admin import events
from nodedb_node.admin.app import HttpEndpoints, build_asgi_app
from nodedb_node.admin.door import WorkerConnector
from nodedb_node.admin.facts import NodeFacts, ProcessState
from nodedb_node.admin.guard import RequestGuard
from nodedb_node.admin.loops import LoopRegistry
from nodedb_node.admin.sources import FactsCollector
from nodedb_node.admin.status import StatusDocument, build_status_document, local_node_report
from nodedb_node.admin.token import AdminToken
from nodedb_node.clocks.system import now_us, wall_s
from nodedb_node.control.joinserver import JoinServer
from nodedb_node.control.leaders import LeaderRoutePublisher
from nodedb_node.control.lostmember import LostMemberGuard
from nodedb_node.control.membership import MembershipManager, initial_addresses
from nodedb_node.control.memory import SharedProcessTable
from nodedb_node.control.mirroring import MirrorProcessManager
from nodedb_node.control.orders import AdminRequestHandler
from nodedb_node.control.peersecurity import PeerSecurity
from nodedb_node.control.refill import RefillMonitor
from nodedb_node.control.server import AdminServer
from nodedb_node.control.sharedsecurity import SharedSecurity
from nodedb_node.control.splitting import GroupSplitter
from nodedb_node.control.subsystems import Subsystem, SubsystemRunner
from nodedb_node.control.usersync import UserSync
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.host import syscalls
from nodedb_node.host.boot import BootParams
from nodedb_node.host.child import report_ready
from nodedb_node.host.ports import open_listening_socket
from nodedb_node.ids import Process
from nodedb_node.lograte import LogRateLimiter
from nodedb_node.membership import levels
from nodedb_node.membership.cluster import Cluster, DesiredNodeState, Node
from nodedb_node.membership.documents import LeadGroupsRequest
from nodedb_node.membership.placement import SEQUENCER
from nodedb_node.membership.rules import Refused
from nodedb_node.membership.swim.datagrams import PREFIX as SWIM_PREFIX
from nodedb_node.metadata.catalog import Catalog
from nodedb_node.metadata.securitycatalog import encode_state
from nodedb_node.multiraft.messages import StallReason
from nodedb_node.placement.overview import Overview, single_node_overview
from nodedb_node.placement.quorum import QuorumAtRisk
from nodedb_node.raft.messages import Role
from nodedb_node.rpc import reports
from nodedb_node.rpc.reports import NodeReport, PlacementReport
from nodedb_node.storage.audit import StoreAuditRunner
from nodedb_node.transport.nodelane import NEW_NODE_US, ProcessTransport

if TYPE_CHECKING:
    from nodedb_node.control.balancer import PlacementBalancer
    from nodedb_node.control.discovery import NodeDiscovery
    from nodedb_node.control.liveness import LivenessMonitor
    from nodedb_node.control.reports import PeerStatusCollector
    from nodedb_node.control.safety import QuorumGuard
    from nodedb_node.transport.interface import ReceivedMessage

TICK_SECONDS = 1.0
LANE_DRAIN_SECONDS = 1.0
LANE_LOOK_SECONDS = 0.02
SAMPLE_TICKS = 5
LEADERS_SECONDS = 0.1
CATCH_UP_SECONDS = 0.25


def run(boot: BootParams, memory: SharedProcessTable, catalog: Catalog, users: UserSync) -> None:
    """Runs control until it is told to stop. Raises StartError if the process cannot do its work."""
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(ControlProcess(boot, memory, catalog, users).main())


class ControlProcess:
    """Creates, connects and runs the subsystems of one control process."""

    def __init__(self, boot: BootParams, memory: SharedProcessTable, catalog: Catalog, users: UserSync) -> None:
        self._boot = boot
        self._memory = memory
        self._catalog = catalog
        self._users = users
        self._sources = FactsCollector(boot, self._memory)
        self._loops = LoopRegistry()
        self._sampling = self._loops.add("sample")
        self._following = self._loops.add("cluster")
        self._renewing = self._loops.add("credentials")
        self._placing = self._loops.add("placement")
        self._mirroring = MirrorProcessManager(boot, users, lambda: self._sources.cluster, self._loops.add("mirror"))
        self._sources.mirroring = self._mirroring.facts
        self._audits = StoreAuditRunner(boot.layout_dir, boot.workers)
        self._refill = RefillMonitor(boot.data_dir, lambda: self._sources.cluster, self._workers_are_ready)
        self._has_peers = asyncio.Event()
        self._samples: list[NodeFacts] = []
        self._events: tuple[events.StatusEvent, ...] = ()
        self._lines = LogRateLimiter()
        self._ticks = 0
        self._refused_as_copy = self._superseded = self._reported_old_peers = False
        self._reports: PeerStatusCollector | None = (
            None  # None on a single node, like the other cluster-only parts below
        )
        self._finder: NodeDiscovery | None = None
        self._liveness: LivenessMonitor | None = None
        self._balancer: PlacementBalancer | None = None
        self._safety: QuorumGuard | None = None
        self._stop = asyncio.Event()
        self._tasks = set[asyncio.Task[None]]()

    async def main(self) -> None:
        """Starts all subsystems, serves until SIGTERM, waits for the workers to exit, and stops."""
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, self._stop.set)
        subsystems = SubsystemRunner()
        self._sources.subsystems = subsystems.health
        self._sources.is_draining = lambda: self._stop.is_set() or bool(self._memory.own_metrics().node_is_stopping)
        await subsystems.start(self._subsystems())
        self._memory.ready(self._boot.ports.http)
        report_ready(self._boot)
        log.info("control serves", http=self._boot.ports.http, catalog_engine=self._catalog.engine)
        await self._stop.wait()
        await self._wait_for_workers_to_exit()
        await subsystems.stop()

    def _subsystems(self) -> list[Subsystem]:
        return [
            Subsystem("users", start=self._start_user_sync),
            Subsystem("credentials", ("users",), start=self._start_credentials, loop=self._renewing),
            Subsystem("lane", ("credentials",), start=self._start_peer_transport, stop=self._drain_peer_connections),
            Subsystem("membership", ("users", "lane"), start=self._start_membership),
            Subsystem("http", ("membership",), start=self._start_http, stop=lambda: self._server.stop()),
            Subsystem("heartbeat", ("http",), run=self._tick, loop=self._sampling),
            Subsystem("cluster", ("membership",), run=self._run_cluster_maintenance, loop=self._following),
            Subsystem("mirror", ("membership",), run=self._mirroring.run, loop=self._mirroring.loop),
            Subsystem("placement", ("membership",), run=self._run_balancer, loop=self._placing),
            Subsystem("catch-up", ("membership",), run=self._track_replica_catch_up),
            Subsystem("refill", ("membership",), run=self._monitor_refill),
        ]

    async def _start_user_sync(self) -> None:
        asyncio.get_running_loop().add_reader(self._users.bell, self._on_worker_messages)
        self._on_worker_messages()

    async def _start_credentials(self) -> None:
        security = self._catalog.security()
        self._peers = PeerSecurity(security, self._boot, self._renewing)
        self._sources.peers = self._peers.open(wall_s())
        self._security = SharedSecurity(
            security, self._users.documents, self._boot.node_id, self._peers.with_complete_crls
        )

    async def _start_peer_transport(self) -> None:
        self._lane = ProcessTransport(self._boot, asyncio.get_running_loop(), self._memory.own_metrics())
        guard = LostMemberGuard(self._boot, self._is_empty)  # the failure detector replaces it once there are peers
        self._lane.on_open = lambda endpoint: endpoint.listen(SWIM_PREFIX, guard.on_probe)

    def _is_empty(self) -> bool:
        blocks = (self._memory.shared.metrics(Process(worker + 1)) for worker in range(self._boot.workers))
        return self._workers_are_ready() and not any(block.store_rows for block in blocks)

    async def _start_membership(self) -> None:
        self._places = initial_addresses(self._boot)
        self._membership = MembershipManager(self._boot, self._users, self._places)
        self._membership.host = lambda known: known if self._finder is None else self._finder.host(known)
        self._membership.changed = self._on_cluster_changed
        self._users.lead = self._take_over_groups
        self._leaders = LeaderRoutePublisher(self._boot, self._memory)
        self._splitting = GroupSplitter(
            self._membership, self._leaders, self._users.broadcast_splits, self._workers_are_ready
        )
        self._splitting.resend_pending()
        self._joining = JoinServer(
            self._boot,
            self._membership,
            self._issue_node_certificate,
            self._users.shared.for_joining_node,
            lambda: self._safety,
        )
        self._lane.tcp_port = self._joining.port
        if self._membership.cluster is not None:
            self._on_cluster_changed(self._membership.cluster)

    async def _start_http(self) -> None:
        self._server = self._create_admin_server()
        await self._server.start()

    async def _run_balancer(self) -> None:
        """Runs the balancer, which moves groups between nodes, once the node has peers."""
        await self._has_peers.wait()
        assert self._balancer is not None
        await self._balancer.run(self._placing)

    async def _track_replica_catch_up(self) -> None:
        """After each start of a worker, compares its replicas with their leaders until they have caught up."""
        await self._has_peers.wait()
        assert self._safety is not None
        while True:
            if behind := self._safety.lagging_groups():
                await self._safety.catch_up(self._sources.facts(usage=False))
            await asyncio.sleep(CATCH_UP_SECONDS if behind else TICK_SECONDS)

    async def _monitor_refill(self) -> None:
        await self._has_peers.wait()
        assert self._safety is not None
        await self._refill.run(self._safety)

    def _on_worker_messages(self) -> None:
        """Handles the workers' messages. A failure leaves the shared-memory queues half read, so the process exits."""
        try:
            self._users.process_worker_messages()
        except Exception as error:  # noqa: BLE001 - after any error, no worker may be left waiting for a reply
            log.exception("control stops", error=error)
            os._exit(ExitCode.SOFTWARE.value)

    # ---- the cluster ----

    def _on_cluster_changed(self, cluster: Cluster) -> None:
        """Passes a new member list to the parts that need it, and creates them when the node first has peers."""
        if self._reports is None:
            self._poll_leaders(asyncio.get_running_loop(), self._leaders)
            self._reports = self._set_up_status_exchange()
            self._reports.on_members_changed(cluster)
            self._liveness = self._create_failure_detector(cluster, self._reports)
            self._balancer = self._create_balancer(self._reports, self._liveness)
            self._safety = self._create_safety_checks(self._reports)
            self._lane.join(self._reports)
            self._report_reaped_workers()
        assert self._balancer is not None and self._liveness is not None
        self._balancer.on_members_changed()
        self._reports.on_members_changed(cluster)
        self._liveness.on_members_changed(cluster)
        assert self._finder is not None
        self._finder.on_members_changed(cluster)
        before, self._sources.cluster = self._sources.cluster, cluster
        for gone in before.nodes if before else ():
            if not cluster.node_number_for_id(gone.node_id):
                self._peers.remove(gone.node_id, wall_s())
        self._peers.in_cluster()
        self._security.synchronize(wall_s())

    def _take_over_groups(self, wanted: LeadGroupsRequest, ended: Callable[[str], None]) -> None:
        """Handles a worker's request to take over groups that another node leads. `ended` gets the error, or ""."""

        async def lead() -> None:
            try:
                await self._membership.take_over(wanted.groups)
                ended("")
            except (Refused, TimeoutError) as error:
                ended(str(error) or "the cluster did not decide in time: try again")

        task = asyncio.create_task(lead())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def _set_up_status_exchange(self) -> PeerStatusCollector:
        """Sets up the exchange of status reports and addresses with the other nodes."""
        from nodedb_node.control.discovery import NodeDiscovery
        from nodedb_node.control.reports import PeerStatusCollector  # imported late: a single node never needs it
        from nodedb_node.rpc.messages import Type
        from nodedb_node.transport.interface import Message

        self._finder = NodeDiscovery(
            self._boot, self._places, self._lane, lambda: self._membership.apply_discovered_addresses()
        )
        found = PeerStatusCollector(self._boot.node_id, self._finder.exchange_addresses)
        self._sources.reports = found.recent_reports
        self._lane.answers[Type.NODE_REPORT] = self._answer_report_request
        self._lane.answers[Type.AUDIT] = self._answer_audit_request
        self._lane.answers[Type.JOINS] = lambda _: self._joining.own_records()
        self._joining.fetch_records = lambda: found.call_all(Message(Type.JOINS, b""))
        self._lane.later[Type.RELAYED_REPORT] = found.relay_report_request
        return found

    def _report_reaped_workers(self) -> None:
        from nodedb_node.control.reaped import ReapedWorkerReporter

        reporter = ReapedWorkerReporter(self._boot, asyncio.get_running_loop())

        def report(process: int, generation: int) -> None:
            cluster, endpoint = self._membership.cluster, self._lane.endpoint
            if cluster is not None and endpoint is not None and not self._stop.is_set():
                reporter.report(endpoint.hub, cluster, Process(process), generation)

        self._users.on_reaped = report

    def _create_failure_detector(self, cluster: Cluster, found: PeerStatusCollector) -> LivenessMonitor:
        from nodedb_node.control.liveness import LivenessMonitor

        liveness = LivenessMonitor(self._boot, cluster, self._catalog.security())
        self._lane.share, found.opening, found.members = liveness.open, liveness.probe_now, liveness.members
        assert self._finder is not None
        self._finder.replies_elsewhere = liveness.replies_elsewhere
        self._sources.members, self._sources.datagram_refusals = liveness.members, liveness.refusals
        return liveness

    def _create_balancer(self, found: PeerStatusCollector, liveness: LivenessMonitor) -> PlacementBalancer:
        """Creates the balancer, and lets the tasks that wait for peers start."""
        from nodedb_node.control.balancer import PlacementBalancer

        limits = self._boot.config.placement
        balancer = PlacementBalancer(limits, self._membership, found, liveness, self._replica_states, self._own_report)
        self._sources.placement = balancer.summary
        self._sources.links = lambda: [link for state in self._users.worker_states.values() for link in state.links]
        self._has_peers.set()
        return balancer

    def _create_safety_checks(self, found: PeerStatusCollector) -> QuorumGuard:
        from nodedb_node.control.safety import QuorumGuard

        def worker_start_counts() -> tuple[int, ...]:
            return tuple(self._memory.life(Process(worker + 1)).generation for worker in range(self._boot.workers))

        def engine_states() -> list[int]:
            return [self._memory.shared.metrics(worker + 1).engines_state for worker in range(self._boot.workers)]

        was_alone = self._boot.cluster is None
        safety = QuorumGuard(
            self._membership,
            found,
            self._own_report,
            worker_start_counts,
            self._boot.board_fds,
            was_alone,
            engine_states,
        )
        self._sources.catching_up = safety.lagging_groups
        return safety

    def _replica_states(self) -> PlacementReport:
        blocks = (self._memory.shared.metrics(Process(worker + 1)) for worker in range(self._boot.workers))
        found = self._sources.placement_report(
            self._users.worker_states, sum(block.store_data_bytes for block in blocks)
        )
        return replace(found, unreached=self._liveness.indirectly_reachable_nodes() if self._liveness else ())

    def _workers_are_ready(self) -> bool:
        return all(
            self._memory.life(Process(worker + 1)).state is ProcessState.READY for worker in range(self._boot.workers)
        )

    async def _placement_overview(self) -> Overview:
        if self._balancer:
            return await self._balancer.overview()
        self._splitting.resend_pending()
        return single_node_overview(self._membership.members.cluster, self._leaders.splits, self._replica_states())

    def _own_report(self) -> NodeReport:
        own = local_node_report(self._sources.facts(usage=False), self._samples[0] if self._samples else None)
        return replace(own, holdings=self._replica_states())

    def _answer_report_request(self, request: ReceivedMessage) -> bytes:
        """Answers another node's request for this node's status report."""
        assert self._reports is not None and self._balancer is not None
        self._reports.note_request_from(request.peer)
        if request.body:
            self._balancer.import_load_measurements(reports.decode_measured(request.body))
        return reports.encode(replace(self._own_report(), blocked=self._balancer.blocked))

    def _answer_audit_request(self, request: ReceivedMessage) -> bytes:
        return msgspec.msgpack.encode(self._audits.poll(bytes(request.body).decode(errors="replace")))

    async def _refresh_facts(self, only_moves: bool) -> None:
        cluster = self._membership.cluster
        if self._reports and self._liveness and cluster and (cluster.moves or not only_moves):
            await self._reports.refresh_stale(self._liveness.dead())
        await self._sources.usage.refresh()

    async def _supported_apply_levels(self) -> dict[int, int]:
        """Returns the highest log format version (apply level) that each responding node supports, by node number."""
        return await self._safety.fetch_apply_levels() if self._safety else {}

    async def _issue_node_certificate(
        self, node: Node, request: bytes, sealing_key: bytes
    ) -> tuple[bytes, dict[bytes, bytes]]:
        """Returns a joining node's certificate and the cluster's certificate data; both empty in insecure mode."""
        if not request:
            return b"", {}
        certificate = self._peers.issue_node_certificate(node.node_id, request, sealing_key, wall_s())
        self._security.synchronize(wall_s())
        return certificate, encode_state(self._security.read())

    async def _run_cluster_maintenance(self) -> None:
        """Does the cluster's periodic work every second, which also retries failures. It has its own task, because some
        of that work waits for other nodes."""
        while True:
            began = time.perf_counter()
            try:
                await self._maintain_cluster()
            except Exception as error:  # noqa: BLE001 - the error is reported, and the next round tries again
                self._following.record_error(error)
                log.error("could not update the cluster's shared documents; will retry", why=error)
            self._following.record_run(time.perf_counter() - began)
            await asyncio.sleep(TICK_SECONDS)

    async def _maintain_cluster(self) -> None:
        if self._finder is not None and self._finder.was_removed:
            self._membership.leave()
        if self._membership.left:
            self._stop_removed_node()
            return
        self._users.tick()
        await self._joining.update_listener()
        await self._membership.sync_splits()
        if self._membership.cluster is None:
            return
        self._security.synchronize(wall_s())
        await self._membership.update_own_entry()
        self._membership.restart_if_workers_changed()
        await self._membership.expire_backup_replication()
        if self._membership.me.intent is DesiredNodeState.DRAINING and self._is_drained() and not self._membership.left:
            assert self._safety is not None
            try:
                # The removal checks quorums, because this node may still vote in group 0.
                await self._safety.remove(self._membership.me.number)
            except QuorumAtRisk as error:
                log.warning("this node is drained, but cannot leave yet", why=error)
                return
            self._membership.leave()
            self._stop_removed_node()

    def _stop_removed_node(self) -> None:
        """Stops this node after its removal from the cluster. A node that an operator drained shuts down normally. Any
        other node is restarted, so that its start-up fails with an error that reports the removal."""
        if self._sources.is_draining():
            return
        drained = self._membership.me.intent is DesiredNodeState.DRAINING
        if drained:
            log.info("this node is drained and is stopping")
        os.kill(self._boot.supervisor_pid, signal.SIGTERM if drained else signal.SIGUSR1)

    def _stop_if_duplicate_node(self) -> None:
        """Stops a newly started node whose identity is in use. If it kept dialling, it would replace the original
        in the next network fault. A node that has run for longer may be the original itself, so it keeps trying."""
        reason = self._lane.endpoint.hub.sessions.in_use if self._lane.endpoint else ""
        if reason and not self._refused_as_copy:
            self._refused_as_copy = True
            advice = "one of the two data directories is a copy; run nodedb-node clone on that one"
            log.error("another process has this node's identity", why=reason, advice=advice)
            if now_us() - self._boot.started_us < NEW_NODE_US:
                os.kill(self._boot.supervisor_pid, signal.SIGTERM)

    def _report_if_superseded(self) -> None:
        """Logs once that a peer has a later cluster epoch. The node keeps running, because that peer may be a clone."""
        if self._lane.endpoint and self._lane.endpoint.hub.sessions.superseded and not self._superseded:
            self._superseded = True
            advice = "unless that peer is a clone, stop this node, and join again with an empty data directory"
            log.error("the cluster was recovered without this node: a peer has a later cluster epoch", advice=advice)

    def _report_if_peers_are_too_old(self) -> None:
        """Logs once that this node cannot take part in a rolling upgrade, and the ways on."""
        cluster, endpoint = self._membership.cluster, self._lane.endpoint
        if cluster is None or endpoint is None or cluster.level >= levels.OLDEST or self._reported_old_peers:
            return
        if endpoint.hub.sessions.met_other_version:
            self._reported_old_peers = True
            advice = (
                "run 0.10.0 on all nodes, this one too, and finish that upgrade with nodedb-node upgrade finish; "
                "or stop all nodes, and start them with this version"
            )
            log.error("a peer runs an older version, and the upgrade to 0.10.0 is not finished", advice=advice)

    def _is_drained(self) -> bool:
        """Whether this node is fully drained: it is assigned no replicas, and its workers hold none, except possibly a
        follower of group 0."""
        cluster, number = self._membership.cluster, self._membership.me.number
        assert cluster is not None
        if any(number in place.holders for place in (*cluster.places, *(move.before for move in cluster.moves))):
            return False
        workers = [Process(worker + 1) for worker in range(self._boot.workers)]
        if any(self._memory.life(worker).state is not ProcessState.READY for worker in workers):
            return False
        held = {group: row for worker in workers for group, row in self._memory.block(worker).groups.items()}
        held = {group: row for group, row in held.items() if row.reason != StallReason.ELSEWHERE}
        return held.keys() <= {SEQUENCER} and all(row.role != Role.LEADER for row in held.values())

    def _create_admin_server(self) -> AdminServer:
        http = self._boot.config.http
        token = AdminToken(http.token_file, self._boot.data_dir)
        own = socket.gethostname()
        names = [*http.hosts, self._boot.announced_host, own, own.partition(".")[0]]
        guarded = RequestGuard(
            build_asgi_app(self._build_http_endpoints()), token.matches, self._log_refused_admin_request, names
        )
        return AdminServer(guarded, self._open_http_socket(), http.tls_cert, http.tls_key)

    def _log_refused_admin_request(self, address: str) -> None:
        self._sources.admin_refusals += 1
        suppressed = self._lines.take(0, now_us())
        if suppressed is not None:
            log.warning("admin request without the token refused", address=address, suppressed=suppressed)

    def _open_http_socket(self) -> socket.socket:
        host, port = self._boot.ports.http_host, self._boot.ports.http
        try:
            return open_listening_socket(host, port)
        except OSError as error:
            reason = os.strerror(error.errno or 0)
            line = f"cannot serve HTTP on {host}:{port}: {reason}; choose another with --http-port"
            raise StartError(ExitCode.UNAVAILABLE, line) from error

    def _build_http_endpoints(self) -> HttpEndpoints:
        sources = self._sources
        door = WorkerConnector(self._boot.door_fds[0])
        return HttpEndpoints(
            facts=lambda: sources.facts(usage=False),
            measured=lambda: sources.facts(usage=True),
            document=self._status_document,
            loops=self._loops.all,
            order=AdminRequestHandler(
                self._membership,
                self._joining,
                self._supported_apply_levels,
                lambda: self._balancer,
                lambda: self._safety,
                self._splitting,
                self._mirroring,
                self._audits,
            ).handle_request,
            enter=door.open_client,
            connect=door.connect,
            only_tls=self._boot.config.clients.tls == "only",
            placement=self._placement_overview,
            fetch=self._refresh_facts,
        )

    def _status_document(self) -> StatusDocument:
        earlier = self._samples[0] if self._samples else None
        found = build_status_document(self._sources.facts(usage=True), earlier, self._loops.all())
        found = replace(found, warnings=(*found.warnings, *self._refill.warnings))
        return replace(found, sidecars=self._sources.usage.sidecars, events=self._events)

    def _poll_leaders(self, loop: asyncio.AbstractEventLoop, leaders: LeaderRoutePublisher) -> None:
        leaders.refresh_routes()
        loop.call_later(LEADERS_SECONDS, self._poll_leaders, loop, leaders)

    async def _tick(self) -> None:
        """Records control's heartbeat and does its periodic work every second. Samples the metrics every five seconds,
        so that reported rates average over 5 to 10 seconds."""
        while True:
            self._memory.record_heartbeat(now_us())
            self._security.log_changes("command")
            self._sources.peers = self._peers.tick(wall_s())
            self._security.log_changes("renewal")
            self._lane.tick()
            self._stop_if_duplicate_node()
            self._report_if_superseded()
            self._report_if_peers_are_too_old()
            if self._reports and self._liveness and self._finder:
                self._reports.tick()
                self._liveness.tick()
                self._finder.tick(self._liveness.responsive_node_addresses())
            self._server.reload_certificate()
            self._splitting.resend_pending()
            if self._ticks % SAMPLE_TICKS == 0:
                self._sample_metrics()
            self._ticks += 1
            await asyncio.sleep(TICK_SECONDS)

    def _sample_metrics(self) -> None:
        began = time.perf_counter()
        try:
            self._samples = [*self._samples[-1:], self._sources.facts(usage=False, commands=True)]
            self._events = events.with_new_events(self._events, self._samples[0], self._samples[-1])
        except Exception as error:  # noqa: BLE001 - counted and shown; a report that fails must not end control
            self._sampling.record_error(error)
        self._sampling.record_run(time.perf_counter() - began)

    async def _drain_peer_connections(self) -> None:
        """Tells peers that the connections are closing, answers their pending requests for a limited time, and closes
        the connections."""
        self._lane.drain()
        end = time.monotonic() + LANE_DRAIN_SECONDS
        while not self._lane.drained and time.monotonic() < end:
            await asyncio.sleep(LANE_LOOK_SECONDS)
        if self._liveness is not None:
            self._liveness.close()
        self._lane.close()

    async def _wait_for_workers_to_exit(self) -> None:
        """Waits until every worker has exited. The supervisor kills any process that takes too long, even control."""
        lives = [self._memory.life(Process(worker + 1)) for worker in range(self._boot.workers)]
        await asyncio.gather(
            *(_wait_for_exit(life.pid) for life in lives if life.state is not ProcessState.DOWN and life.pid)
        )


async def _wait_for_exit(pid: int) -> None:
    """Waits until the process has exited, using a pidfd."""
    try:
        descriptor = syscalls.pidfd_open(pid)
    except ProcessLookupError:
        return
    gone = asyncio.Event()
    loop = asyncio.get_running_loop()
    loop.add_reader(descriptor, gone.set)
    try:
        await gone.wait()
    finally:
        loop.remove_reader(descriptor)
        os.close(descriptor)
