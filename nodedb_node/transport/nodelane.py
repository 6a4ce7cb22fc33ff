"""Opens, maintains and drains the transport of a node's process. Does I/O: the event loop, clocks and the inherited
socket.

Invariant: a process serves clients before its lane is open. The lane's libraries are imported in a thread after
start-up, and a failure to open it is logged and retried. The lane's generation is the process's life, which Raft's
heartbeats carry too.
"""

from __future__ import annotations

import asyncio
import os
import secrets
import signal
import socket
import sys
import time
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Protocol

from msgspec.structs import replace

from nodedb_node import __version__, log
from nodedb_node.clocks.system import now_us, wall_s
from nodedb_node.errors import StartError
from nodedb_node.host.boot import BootParams
from nodedb_node.host.datadir import mark_node_outdated
from nodedb_node.ids import CONTROL, ClusterId, NodeId, Process
from nodedb_node.imports import without_garbage_collection
from nodedb_node.membership.cluster import FIRST_EPOCH
from nodedb_node.metadata.limits import SESSIONS_RENEWED_S
from nodedb_node.transport.peer_port import PeerPort

if TYPE_CHECKING:
    from nodedb_node.transport.carrier import NetworkPath
    from nodedb_node.transport.interface import ReceivedMessage, Transport
    from nodedb_node.transport.quic import Credentials, Endpoint
    from nodedb_node.transport.rdma.windows import ReceiveWindows
    from nodedb_node.transport.services import RequestDispatcher

RETRY_S = 5.0
SUCCESSORS_AWAITED_S = 60.0  # then a peer that cannot be dialled loses its session, and must dial itself
NEW_NODE_US = 60_000_000  # a node that has run for longer is not stopped as a copy: the peer may be the copy
IMPORT_TURN_S = 0.0003


class PeerEventHandler(Protocol):
    """The part of a process that talks to other nodes over the lane."""

    def opened(self, transport: Transport, defer: Callable[[Callable[[], None]], object]) -> None:
        """The lane is open. `defer` runs a function after a turn's arrivals, before its replies are sent
        (Endpoint.defer)."""

    def on_frame(self, arrival: ReceivedMessage) -> bool: ...
    def on_peer(self, event: Any) -> None: ...


class ProcessTransport:
    """The lane of one process. `tick` is called about once a second from the loop's thread."""

    def __init__(self, boot: BootParams, loop: asyncio.AbstractEventLoop, metrics: Any) -> None:
        """metrics: this process's nd_metrics."""
        self.endpoint: Endpoint | None = None
        self.tcp_port: PeerPort | None = None  # control sets the one that it shares with joins
        self._tcp_lanes = 0  # as the status shows it
        self._members: PeerEventHandler | None = None
        self._services: RequestDispatcher | None = None  # set while the endpoint is open
        self._windows: ReceiveWindows | None = None  # the RDMA windows; set while the endpoint is open
        self.answers: dict[int, Callable[[ReceivedMessage], bytes]] = {}  # by type, handlers that return their reply
        self.later: dict[
            int, Callable[[ReceivedMessage, Callable[[bytes], None]], None]
        ] = {}  # handlers that reply later
        self.on_open: Callable[[Endpoint], None] = lambda endpoint: None  # precedes `share`, and needs no peers
        self.share: Callable[[Endpoint], None] | None = None  # gets the endpoint before its first arrival
        self.transfers: Callable[[], Mapping[tuple[NodeId, Process], int]] = dict  # outgoing snapshots, by lane
        self._transfers: Mapping[tuple[NodeId, Process], int] = {}  # the outgoing snapshots that the status shows
        self._boot = boot
        self._loop = loop
        self._metrics = metrics
        self.credentials: Credentials | None = None
        self._opening: asyncio.Future[None] | None = None
        self._failed_at = 0.0
        self._renewal_date_s = float("inf")  # by the wall clock, like the expiry of certificates and pins
        self._forced_renewal_at = float("inf")
        self._reload_error = ""  # the last logged failure to reload the certificates
        self._stale = True
        self._draining = self._refused_as_outdated = False

    def tick(self) -> None:
        if self.endpoint is not None:
            self._maintain(self.endpoint)
            self._stop_if_outdated(self.endpoint.hub.sessions.outdated)
        elif self._should_open and time.monotonic() - self._failed_at > RETRY_S:
            self._opening = self._loop.run_in_executor(None, _import_libraries)
            self._opening.add_done_callback(self._open_after_import)

    def keep_alive(self, write: Callable[[], None]) -> None:
        """Keeps the connections open while the process is busy; see Endpoint.keep_alive."""
        if self.endpoint is not None:
            self.endpoint.keep_alive(write)

    def shortest_round_trip_us(self) -> int | None:
        """Returns QUIC's estimate for the nearest peer, or None if there is none."""
        paths = self.endpoint.paths() if self.endpoint is not None else []
        return min((round(path.rtt_s * 1e6) for path in paths if path.rtt_s), default=None)

    def longest_distance_s(self) -> float:
        """Returns the round trip to the farthest peer, without the time in queues."""
        paths = self.endpoint.paths() if self.endpoint is not None else []
        return max((path.min_rtt_s for path in paths), default=0.0)

    def link_to(self, peer: NodeId, lane: Process) -> int | None:
        """Returns the number of the connection to a peer's process, or None if there is none."""
        return None if self.endpoint is None else self.endpoint.hub.link_of(peer, lane)

    def path(self, link: int | None) -> NetworkPath | None:
        """Returns the state of a connection's path, or None if it has ended."""
        return None if self.endpoint is None or link is None else self.endpoint.path_of_link(link)

    def join(self, members: PeerEventHandler) -> None:
        """Passes the lane's one-way messages and peer events to `members` from now on."""
        self._members = members
        if self.endpoint is not None:
            self._connect(members, self.endpoint)

    def _connect(self, members: PeerEventHandler, endpoint: Endpoint) -> None:
        from nodedb_node.transport.interface import PeerUp

        assert self._services is not None, "made with the endpoint"
        self._services.raft = members.on_frame
        if self.share is not None:
            self.share(endpoint)
        if self._boot.config.peers.tcp_fallback and endpoint.tunnels is None:
            endpoint.enable_tcp_fallback()
            self._accept_tunnels(endpoint)
        members.opened(endpoint.hub, endpoint.defer)
        for lane in endpoint.hub.lanes():
            if lane.up:
                members.on_peer(PeerUp(lane.peer, lane.lane, lane.generation))

    def _accept_tunnels(self, endpoint: Endpoint) -> None:
        if endpoint.tunnels is not None:
            self.tcp_port = self.tcp_port or PeerPort(*endpoint.udp.address)
            self.tcp_port.on_tunnel = endpoint.tunnels.accept
            self.tcp_port.update(self._loop)

    def drain(self) -> None:
        """Starts a graceful shutdown. A lane that is not open yet stays closed."""
        self._draining = True
        if self.endpoint is not None:
            self.endpoint.hub.drain()

    @property
    def _should_open(self) -> bool:
        return not self._draining and self._opening is None and self._boot.lane_fd >= 0

    @property
    def drained(self) -> bool:
        return self.endpoint is None or self.endpoint.hub.drained

    def close(self) -> None:
        if self.endpoint is not None:
            self._copy_metrics(self.endpoint)
            if self._windows is not None:
                self._windows.close()
            if self.tcp_port is not None:
                self.tcp_port.on_tunnel = None
                self.tcp_port.update(self._loop)
            self.endpoint.close()
            self.endpoint = None

    def _open_after_import(self, done: asyncio.Future[None]) -> None:
        """Opens the lane after the import thread has finished, if the credentials exist by now."""
        self._opening = None
        try:
            done.result()
            if not self._draining:
                self._open()
        except (OSError, StartError, ValueError) as error:
            self._failed_at = time.monotonic()
            self.credentials = None  # reload() reports each change only once, so start over
            log.error("the lane cannot be opened; tried again soon", why=error)

    def _open(self) -> None:
        from nodedb_node.native.udp import ALL, ERRQUEUE, UdpSocket
        from nodedb_node.rpc.hello import VERSION_MAX, VERSION_MIN, LocalIdentity
        from nodedb_node.transport.quic import Endpoint
        from nodedb_node.transport.services import RequestDispatcher

        boot = self._boot
        if self.credentials is None:
            self.credentials = _load_credentials(boot)
        if not self.credentials.insecure and not self.credentials.reload():
            return
        local = LocalIdentity(
            cluster_id=ClusterId(boot.cluster_id),
            node_id=NodeId(boot.node_id),
            generation=boot.life,
            nonce=boot.nonce,
            lane=Process(boot.process),
            cluster_epoch=boot.cluster.lane_epoch if boot.cluster else FIRST_EPOCH,
            software=__version__,
            version_min=VERSION_MIN if boot.cluster and boot.cluster.admits_last_release else VERSION_MAX,
        )
        services = RequestDispatcher()
        services.changed = self._on_peer
        services.answers = self.answers
        services.later = self.later
        self._answer_rdma(services)
        sock = socket.socket(fileno=os.dup(boot.lane_fd))
        sock.setblocking(False)
        udp = UdpSocket(sock, boot.config.peers.socket_bytes, ALL if boot.config.peers.gso else ERRQUEUE)
        self.endpoint = Endpoint(self._loop, udp, self.credentials, local, services)
        services.transport = self.endpoint.hub
        self._services = services
        self.on_open(self.endpoint)
        if self._members is not None:
            self._connect(self._members, self.endpoint)
        carrier, insecure = self.endpoint.carrier.name, self.credentials.insecure
        log.info("lane open", port=udp.address[1], carrier=carrier, features=udp.stats().features, insecure=insecure)
        self._publish_status(self.endpoint)

    def _answer_rdma(self, services: RequestDispatcher) -> None:
        from nodedb_node.rpc.messages import Type
        from nodedb_node.transport.rdma.devices import Devices
        from nodedb_node.transport.rdma.windows import ReceiveWindows

        devices = Devices.of(self._boot.config, self._boot.announced_host)
        self._windows = ReceiveWindows(devices.open, self._loop, self._metrics, secrets.token_bytes, services.on_frame)
        self.answers[Type.RDMA] = self._windows.answer

    def _on_peer(self, event: Any) -> None:
        self._stale = True
        if self._members is not None:
            self._members.on_peer(event)
        why = getattr(event, "why", None)
        if why is not None and self._windows is not None:
            self._windows.peer_down(event.peer, event.lane)
        what = "peer up" if why is None else "peer down"
        on_demand = self._boot.process == CONTROL and event.lane == CONTROL
        (log.debug if on_demand else log.info)(
            what, peer=event.peer, lane=event.lane, generation=event.generation, why=why or "-"
        )

    def _maintain(self, endpoint: Endpoint) -> None:
        assert self.credentials is not None
        try:
            shown = self.credentials.own().certificate
            if self.credentials.reload():
                endpoint.reverify_peers()
            if self.credentials.own().certificate != shown:
                self._renewal_date_s = time.time() + SESSIONS_RENEWED_S
            if time.time() >= self._renewal_date_s:
                self._renew_sessions(endpoint)
            self._reload_error = ""
        except (OSError, StartError, ValueError) as error:
            if str(error) != self._reload_error:  # retried every second, but logged once per reason
                self._reload_error = str(error)
                log.error("changed certificates are not taken over", why=error)
        self._copy_metrics(endpoint)
        if self._windows is not None:
            self._windows.tick()
        self._accept_tunnels(endpoint)
        if endpoint.tunnels is not None:
            endpoint.tunnels.dial_stalled_peers()
        transfers, tcp_lanes = self.transfers(), len(endpoint.tunnels.in_use) if endpoint.tunnels else 0
        if self._stale or (transfers, tcp_lanes) != (self._transfers, self._tcp_lanes):
            self._stale, self._transfers, self._tcp_lanes = False, transfers, tcp_lanes
            self._publish_status(endpoint)

    def _renew_sessions(self, endpoint: Endpoint) -> None:
        self._forced_renewal_at = min(self._forced_renewal_at, time.monotonic() + SUCCESSORS_AWAITED_S)
        if not endpoint.renew_sessions(by_force=time.monotonic() >= self._forced_renewal_at):
            self._renewal_date_s = self._forced_renewal_at = float("inf")
            log.info("all sessions use the new certificate")

    def _stop_if_outdated(self, reason: str) -> None:
        """Stops a newly started node whose directory was rolled back. The directory is marked, because further starts
        would raise its generation until the peers accept it."""
        if not reason or self._refused_as_outdated:
            return
        self._refused_as_outdated = True
        advice = "unless that peer runs on a copy, remove this node, and join again with an empty data directory"
        log.error("a peer has seen this node with a later data directory", why=reason, advice=advice)
        if now_us() - self._boot.started_us < NEW_NODE_US:
            mark_node_outdated(self._boot.data_dir)
            os.kill(self._boot.supervisor_pid, signal.SIGUSR1)

    def _publish_status(self, endpoint: Endpoint) -> None:
        from nodedb_node.transport import board

        host, port = endpoint.udp.address
        sizes = [way.datagram_bytes for way in endpoint.paths()]
        lanes = endpoint.hub.lanes()
        shown = board.TransportStatus(
            pid=os.getpid(),
            generation=self._boot.life,
            host=host,
            port=port,
            insecure=bool(self.credentials and self.credentials.insecure),
            carrier=endpoint.carrier.name,
            datagram_bytes=max(sizes, default=0),
            tcp_lanes=self._tcp_lanes,
            lanes=tuple(replace(one, transfers=self._transfers.get((one.peer, one.lane), 0)) for one in lanes),
        )
        board.publish_transport_status(self._boot.board_fds[self._boot.process], shown)

    def _copy_metrics(self, endpoint: Endpoint) -> None:
        """Copies the counters into shared memory, for control to read."""
        m, hub, own, udp = self._metrics, endpoint.hub.stats, endpoint.carrier.stats(), endpoint.udp.stats()
        m.lane_sessions = len(endpoint.connections())
        m.lane_sessions_begun, m.lane_sessions_lost, m.lane_dials = hub.sessions, hub.lost, hub.dials
        m.lane_refused_peers = hub.refused_in + endpoint.refused
        m.lane_refused_by_peers = hub.refused_out
        beside = endpoint.table
        m.lane_frames_in, m.lane_frames_out = hub.frames_in + beside.frames_in, hub.frames_out + beside.frames_out
        m.lane_bytes_in, m.lane_bytes_out = hub.bytes_in + beside.bytes_in, hub.bytes_out + beside.bytes_out
        m.lane_datagrams_in, m.lane_datagrams_out = udp.datagrams_in, udp.datagrams_out
        m.lane_packets_lost = own.lost_packets
        m.lane_calls, m.lane_calls_unknown, m.lane_calls_late = hub.calls, hub.calls_unknown, hub.calls_late
        m.lane_full, m.lane_requests_repeated = hub.full, hub.duplicates
        m.lane_bulk_bytes_in, m.lane_bulk_bytes_out = hub.bulk_bytes_in, hub.bulk_bytes_out


def _import_libraries() -> None:
    """Imports the lane's libraries. It runs in a thread, because that takes as long as the rest of a worker's start.

    The event loop competes with this thread for the GIL, so the switch interval is shortened meanwhile.
    """
    interval = sys.getswitchinterval()
    sys.setswitchinterval(IMPORT_TURN_S)
    try:
        with without_garbage_collection():
            import nodedb_node.transport.board
            import nodedb_node.transport.rdma.devices
            import nodedb_node.transport.rdma.windows
            import nodedb_node.transport.services  # noqa: F401
            from nodedb_node.transport.quic import fastest_carrier

            fastest_carrier()
    finally:
        sys.setswitchinterval(interval)


def _load_credentials(boot: BootParams) -> Credentials:
    from nodedb_node.transport.credentials.files import CredentialFiles
    from nodedb_node.transport.credentials.live import InsecureCredentials, LiveCredentials

    if boot.config.peers.security == "insecure":
        return InsecureCredentials(ClusterId(boot.cluster_id), NodeId(boot.node_id), wall_s())
    return LiveCredentials(CredentialFiles(boot.data_dir), wall_s)
