"""The QUIC endpoint of a process: connects a UDP socket, a carrier and a hub. Does I/O: the clock and timers.

Invariant: each turn receives, lets the hub act, and then sends once, so everything written in a turn leaves in that
turn. In both directions, the peer's certificate is verified before any stream data is delivered. A refused connection
is closed with its reason.
"""

from __future__ import annotations

import asyncio
import os
import random
import time
from collections.abc import Callable, Sequence
from typing import Any, Protocol

from cryptography import x509

from nodedb_node import __version__, log
from nodedb_node._native import ffi, lib
from nodedb_node.clocks.system import now_us, wall_ms
from nodedb_node.config import MIB
from nodedb_node.ids import ClusterId, NodeId, Process
from nodedb_node.lograte import LogRateLimiter
from nodedb_node.native.udp import UdpSocket, bind_socket
from nodedb_node.rpc.frame import Kind
from nodedb_node.rpc.hello import ANY_LANE, CloseReason, LocalIdentity
from nodedb_node.transport.carrier import NetworkPath, QuicBackend, QuicEventHandler
from nodedb_node.transport.credentials.live import OwnCertificate
from nodedb_node.transport.credentials.reasons import Refusal, RefusalReason
from nodedb_node.transport.credentials.verify import ExpectedPeer, PeerIdentity
from nodedb_node.transport.hub import PeerTransport
from nodedb_node.transport.interface import Address, TransportHandlers
from nodedb_node.transport.names import HostResolver
from nodedb_node.transport.tunnels import Tunnels

monotonic = time.monotonic
REFUSED_LINE, JOINING_LINE = 0, 1  # keys for rate limiting, so that unknown peers cannot flood the log
JOIN_S = 30.0  # the news of a join reaches all nodes well within this time
NEWCOMERS_MAX = 256
OTHER_CA_ADVICE = "a node from before a recovery must join again, with an empty data directory"
NEVER = float("inf")
NEVER_NS = 2**64 - 1
CODES = {why.value: why for why in CloseReason}

WHY_OF_REASON: dict[RefusalReason, CloseReason] = {
    RefusalReason.NO_CERTIFICATE: CloseReason.NO_CERTIFICATE,
    RefusalReason.OTHER_CLUSTER: CloseReason.CLUSTER_MISMATCH,
    RefusalReason.REMOVED_NODE: CloseReason.REMOVED,
    RefusalReason.UNKNOWN_NODE: CloseReason.NOT_MEMBER,
}


class CarrierFactory(Protocol):
    """A class that implements QuicBackend."""

    name: str

    def __call__(self, udp: UdpSocket, reset_key: bytes, owner: QuicEventHandler) -> QuicBackend: ...


class Credentials(Protocol):
    """This process's certificate, and the verifier of its peers. Both may change at any time."""

    def own(self) -> OwnCertificate: ...
    def verify_peer_chain(self, chain_der: Sequence[bytes], expected: ExpectedPeer) -> PeerIdentity | Refusal: ...

    @property
    def insecure(self) -> bool:
        """Whether certificates are ignored, so that only the cluster id and the generation are checked."""

    def reset_key(self) -> bytes:
        """Returns a secret for stateless resets, which survives a restart of the node."""

    def reload(self) -> bool:
        """Loads changed credentials. Returns true if the peers must be verified again."""


class Conn:
    """A connection that we dialled, or an inbound one whose certificate was accepted."""

    __slots__ = ("chain", "expected", "identity", "link", "number", "opened", "shown", "until")

    def __init__(self, number: int, link: int, expected: NodeId | None) -> None:
        self.number = number  # the carrier's number for the connection
        self.link = link  # the hub's number for it
        self.expected = expected
        self.opened = False
        self.shown: x509.Certificate | None = None  # the certificate that we presented
        self.chain: list[bytes] = []
        self.identity: PeerIdentity | None = None
        self.until = NEVER  # when the peer's certificate expires, on the monotonic clock


class NewPeerTracker:
    """Remembers when each peer was first seen that has a valid certificate of this cluster, but is no known member."""

    def __init__(self) -> None:
        self._first_s: dict[str, float] = {}

    def is_recent(self, peer: str, now_s: float) -> bool:
        """Whether the peer may simply have joined through another node a moment ago."""
        if peer not in self._first_s and len(self._first_s) >= NEWCOMERS_MAX:
            del self._first_s[next(iter(self._first_s))]
        return now_s - self._first_s.setdefault(peer, now_s) < JOIN_S


class Endpoint:
    """The connections of one process; implements links.ConnectionSet and carrier.QuicEventHandler."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        udp: UdpSocket,
        credentials: Credentials,
        local: LocalIdentity,
        handlers: TransportHandlers,
        make: CarrierFactory | None = None,
    ) -> None:
        """`make` is the carrier's class. It defaults to the fastest one available."""
        self.udp = udp
        self.tunnels: Tunnels | None = None
        self.refused = 0  # connections that were refused because of their certificate
        self._loop = loop
        self._credentials = credentials
        self._conns: dict[int, Conn] = {}
        self._by_link: dict[int, Conn] = {}
        self._turn_queued = False  # a turn is scheduled on the event loop
        self._in_turn = False  # a turn is running, and sends at its end
        self._until = NEVER  # the earliest expiry of a peer's certificate
        self._timers_due = NEVER  # the earliest deadline here or in the hub, as computed from _hub_due_us
        self._hub_due_us: int | None = None
        self._more = False  # the carrier needs another turn immediately
        self._unread = False  # keep_alive has received something, and a turn is queued for it
        self._lines = LogRateLimiter()
        self._newcomers = NewPeerTracker()
        self._closed = False
        self._deferred: list[Callable[[], None]] = []
        self._on_datagram: Callable[[bytes, Address], None] | None = None
        self._names = HostResolver(loop, udp.address[0])
        self.carrier = (make or fastest_carrier())(udp, credentials.reset_key(), self)
        self.table: Any = self.carrier.table() or ffi.new("nd_carrier *")  # the carrier's functions, if they are in C
        self.table.timer, self.table.armed = lib.nd_timer_open(), NEVER_NS
        udp.watch(self.table.timer)
        self._present_certificate()
        self.hub = PeerTransport(local, self, handlers, now_us, random.random, self.schedule_turn)
        loop.add_reader(udp.fileno(), self.turn)

    def hand_over_polling(self) -> int:
        """Stops polling the socket, and returns its descriptor. The caller polls it from now on, may read and send
        through `table`, and calls `turn`."""
        self._loop.remove_reader(self.udp.fileno())
        return self.udp.fileno()

    # ---- the owner's side ----

    def enable_tcp_fallback(self) -> None:
        self.tunnels = Tunnels(self._loop, self.udp, self.paths)

    def listen(self, prefix: bytes, on_datagram: Callable[[bytes, Address], None]) -> None:
        """Shares the socket with another protocol, which gets all datagrams with this prefix, unauthenticated. A
        later call, with the same prefix, replaces the receiver."""
        if self._on_datagram is None:
            self.udp.divert_datagrams_with_prefix(prefix)
        self._on_datagram = on_datagram

    def send_datagram(self, address: Address, datagram: bytes) -> None:
        """Sends a datagram outside of any connection. It is dropped if the host cannot be resolved."""

        def on_resolved(host: str, _: str) -> None:
            if host and not self._closed:
                self.udp.send((host, address.port), datagram, len(datagram))
                if self.tunnels is not None:
                    self.tunnels.on_sent((host, address.port), is_dial=False)

        self._names.find(address.host, on_resolved)

    def schedule_turn(self) -> None:
        """Schedules a turn, unless one is running or already scheduled."""
        if not (self._turn_queued or self._in_turn or self._closed):
            self._turn_queued = True
            self._loop.call_soon(self._run_queued_turn)

    def defer(self, work: Callable[[], None]) -> None:
        """Runs `work` after this turn's arrivals and before it sends. Outside of a turn, it schedules it on the
        loop."""
        if self._in_turn:
            self._deferred.append(work)
        else:
            self._loop.call_soon(work)

    def close(self) -> None:
        """Closes all connections immediately, and notifies the peers."""
        if not self._closed:
            self.hub.close()
            self.carrier.send()
            self.abort()

    def abort(self) -> None:
        """Closes the socket without notifying the peers, as a killed process would."""
        if self._closed:
            return
        self._closed = True
        self._loop.remove_reader(self.udp.fileno())
        if not self._in_turn:  # otherwise the turn frees it, because the carrier is still delivering events
            self._free()

    def reverify_peers(self) -> int:
        """Verifies all peers again after a change of the credentials. Closes those that fail, and returns their
        number."""
        self._present_certificate()
        ended = 0
        for conn in self.connections() if not self._credentials.insecure else ():
            found = self._credentials.verify_peer_chain(conn.chain, ExpectedPeer(conn.expected))
            if isinstance(found, Refusal):
                ended += 1
                log.warning("peer cut off", peer=self._address_text(conn.number), reason=found)
                self._refuse_connection(conn, CloseReason.CERTIFICATE_CHANGED, str(found))
            else:
                self._set_identity(conn, found)
        self.schedule_turn()
        return ended

    def renew_sessions(self, by_force: bool = False) -> int:
        """Starts to replace the sessions that were opened with our previous certificate, which peers will soon refuse,
        and returns their number. Call it until that is 0. `by_force` drains them without waiting for successors."""
        self._present_certificate()
        current = self._credentials.own().certificate
        sessions = self.hub.sessions
        older = [conn.link for conn in self.connections() if conn.shown != current and sessions.is_in_use(conn.link)]
        for link in older:
            (sessions.retire_session if by_force else sessions.replace_session)(link)
        self.schedule_turn()
        return len(older)

    def connection(self, peer: NodeId, lane: Process) -> Conn | None:
        """Returns the connection in use for a lane."""
        link = self.hub.link_of(peer, lane)
        return None if link is None else self._by_link.get(link)

    def connections(self) -> list[Conn]:
        return [conn for conn in self._conns.values() if conn.opened]

    def path(self, conn: Conn) -> NetworkPath:
        """Returns the current state of the connection's network path."""
        return self.carrier.path(conn.number)

    def path_of_link(self, link: int) -> NetworkPath | None:
        conn = self._by_link.get(link)
        return None if conn is None else self.path(conn)

    def paths(self) -> list[NetworkPath]:
        """Returns the paths of all open connections."""
        return [self.path(conn) for conn in self.connections()]

    # ---- links.ConnectionSet ----

    def dial(self, link: int, address: Address, expected: NodeId) -> None:
        def on_resolved(host: str, why: str) -> None:
            if self._closed:
                return
            number = self.carrier.dial((host, address.port)) if host else 0
            if number:
                self._add_connection(Conn(number, link, expected or None))
                if self.tunnels is not None:
                    self.tunnels.on_sent((host, address.port), is_dial=True)
                self.schedule_turn()
            else:
                self._loop.call_soon(self._on_dial_failed, link, why or "no such address, or too many connections")

        self._names.find(address.host, on_resolved)

    def write(self, link: int, kind: Kind, pieces: Sequence[bytes]) -> None:
        conn = self._by_link.get(link)
        if conn is not None:
            self.carrier.write(conn.number, kind, pieces)
            self.schedule_turn()

    def backlog(self, link: int, kind: Kind) -> int:
        conn = self._by_link.get(link)
        return 0 if conn is None else self.carrier.backlog(conn.number, kind)

    def address(self, link: int) -> Address:
        conn = self._by_link.get(link)
        return Address("", 0) if conn is None else Address(*self.path(conn).address)

    def number(self, link: int) -> int:
        conn = self._by_link.get(link)
        return 0 if conn is None else conn.number

    def set_slow_keepalive(self, link: int, quiet: bool) -> None:
        conn = self._by_link.get(link)
        if conn is not None:
            self.carrier.set_slow_keepalive(conn.number, quiet)
            self.schedule_turn()

    def end(self, link: int, why: CloseReason, text: str) -> None:
        conn = self._by_link.get(link)
        if conn is not None:
            self._remove_connection(conn)
            self.carrier.end(conn.number, why.value, text)
            self.schedule_turn()

    # ---- turns ----

    def _run_queued_turn(self) -> None:
        """Runs a scheduled turn to send what was written. It need not read, because the socket is polled."""
        if self._turn_queued:  # otherwise another turn has already done the work
            self.turn(read=self._more or bool(lib.nd_carrier_timer_expired(self.table)))

    def turn(self, read: bool = True, told: tuple[Any, int] | None = None) -> None:
        """Receives, runs the hub, and sends. `told` has the events that C code has already read and not handled."""
        if self._closed:
            return
        self._turn_queued, self._in_turn = False, True
        hub, now = self.hub, monotonic()
        try:
            if told is not None:
                self.carrier.deliver_events(*told)
            elif read:
                self.carrier.read()
            if self._on_datagram is not None:
                for datagram, source in self.udp.take_diverted_datagrams():
                    self._on_datagram(datagram, Address(*source))
                    if self.tunnels is not None:
                        self.tunnels.on_heard(source, is_handshake=False)
            if now >= self._timers_due:
                self._run_timers(now)
            if hub.dirty:
                hub.flush()
            while self._deferred:
                self._deferred.pop(0)()
            at = self.carrier.send()
        finally:
            self._in_turn = False
            if self._closed:
                self._free()
        self._more = at <= now
        if (self._more or hub.dirty) and not self._closed:
            self.schedule_turn()
        if hub.next_deadline_us() != self._hub_due_us:
            self._run_timers(now)
        if not self._closed:
            self.table.own = _to_nanoseconds(self._timers_due)
            lib.nd_carrier_arm_timer(self.table, _to_nanoseconds(at))

    def keep_alive(self, write: Callable[[], None]) -> None:
        """Keeps the connections open while the process is busy, also within a turn, and sends what `write` gives to the
        hub. Whatever comes is acknowledged, and handed on in the next turn."""
        if self._closed:
            return
        self.carrier.receive()
        write()
        self.hub.flush()
        self.carrier.send()
        if not self._unread:
            self._unread = True
            self._loop.call_soon(self._catch_up)

    def _catch_up(self) -> None:
        self._unread = False
        self.turn()

    def _run_timers(self, now: float) -> None:
        """Handles the hub's timeouts and expired certificates, and computes the next deadline."""
        if now >= self._until:
            for conn in self.connections():
                if conn.until <= now:
                    self._refuse_connection(conn, CloseReason.CERTIFICATE_CHANGED, "the certificate has ended")
            self._until = min((conn.until for conn in self._conns.values()), default=NEVER)
        hub, clock_us = self.hub, now_us()
        due_us = hub.next_deadline_us()
        if due_us is not None and due_us <= clock_us:
            hub.tick()
            due_us = hub.next_deadline_us()
        self._hub_due_us = due_us
        left = NEVER if due_us is None else max(0, due_us - clock_us) / 1e6
        self._timers_due = min(self._until, now + left)

    # ---- carrier.QuicEventHandler ----

    def on_open(self, conn: int, chain: list[bytes], inbound: bool, shown: x509.Certificate) -> None:
        """Verifies the peer's certificate, and only then passes the connection to the hub."""
        known = self._conns.get(conn)
        if known is None and not inbound:
            return
        if self.tunnels is not None:
            self.tunnels.on_heard(self.carrier.path(conn).address, is_handshake=True)
        expected = None if known is None else known.expected
        found = self._verify_chain(chain, expected)
        if isinstance(found, Refusal):
            self._refuse_certificate(conn, known, found)
            return
        if known is None:
            known = Conn(conn, self.hub.dialler.new_link(), None)
            self._add_connection(known)
        known.opened, known.chain, known.shown = True, chain, shown
        if found is not None:
            self._set_identity(known, found)
        self.carrier.admit(conn)
        self.hub.sessions.on_open(known.link, None if found is None else found.node_id)

    def on_data(self, conn: int, kind: Kind, data: Any) -> None:
        known = self._conns.get(conn)
        if known is not None:
            self.hub.receiver.on_data(known.link, kind, data)

    def on_acked(self, conn: int) -> None:
        known = self._conns.get(conn)
        if known is not None:
            self.hub.sessions.on_acked(known.link)

    def on_flood(self, conn: int) -> None:
        known = self._conns.get(conn)
        if known is not None:
            self._refuse_connection(known, CloseReason.FLOOD, "a stream of no class, or one that ends or is reset")

    def on_closed(self, conn: int, code: int | None, text: str) -> None:
        known = self._conns.get(conn)
        if known is not None:
            self._remove_connection(known)
            self.hub.sessions.on_closed(known.link, None if code is None else CODES.get(code), text)

    # ---- helpers ----

    def _free(self) -> None:
        self.table.endpoint = ffi.NULL
        os.close(self.table.timer)
        self.carrier.close()
        if self.tunnels is not None:
            self.tunnels.close()
        self.udp.close()

    def _on_dial_failed(self, link: int, why: str) -> None:
        self.hub.sessions.on_closed(link, None, why)
        self.schedule_turn()

    def _present_certificate(self) -> None:
        self.carrier.set_certificate(self._credentials.own(), not self._credentials.insecure)

    def _verify_chain(self, chain: list[bytes], expected: NodeId | None) -> PeerIdentity | Refusal | None:
        return (
            None if self._credentials.insecure else self._credentials.verify_peer_chain(chain, ExpectedPeer(expected))
        )

    def _set_identity(self, conn: Conn, identity: PeerIdentity) -> None:
        conn.identity = identity
        conn.until = time.monotonic() + max(0.0, identity.until_s - time.time())
        self._until = min(self._until, conn.until)
        self._timers_due = min(self._timers_due, self._until)

    def _refuse_certificate(self, number: int, known: Conn | None, refusal: Refusal) -> None:
        self.refused += 1
        joining = refusal.reason is RefusalReason.UNKNOWN_NODE and self._newcomers.is_recent(
            refusal.detail, monotonic()
        )
        unsaid = self._lines.take(JOINING_LINE if joining else REFUSED_LINE, now_us())
        if unsaid is not None:
            write, line = (log.info, "peer is not known as a member yet") if joining else (log.warning, "peer refused")
            advice: dict[str, Any] = (
                {"advice": OTHER_CA_ADVICE} if refusal.reason is RefusalReason.OTHER_AUTHORITY else {}
            )
            write(line, peer=self._address_text(number), reason=refusal, others_not_logged=unsaid, **advice)
        why = WHY_OF_REASON.get(refusal.reason, CloseReason.IDENTITY)
        if known is not None:
            self._refuse_connection(known, why, str(refusal))
        else:
            self.carrier.end(number, why.value, str(refusal))

    def _refuse_connection(self, conn: Conn, why: CloseReason, text: str) -> None:
        """Closes a connection that the hub knows, and reports that to the hub."""
        self._remove_connection(conn)
        self.carrier.end(conn.number, why.value, text)
        self.hub.sessions.on_closed(conn.link, None, text)

    def _add_connection(self, conn: Conn) -> None:
        self._conns[conn.number] = self._by_link[conn.link] = conn

    def _remove_connection(self, conn: Conn) -> None:
        self._conns.pop(conn.number, None)
        self._by_link.pop(conn.link, None)

    def _address_text(self, number: int) -> str:
        host, port = self.carrier.path(number).address
        return f"{host}:{port}"


def open_cli_endpoint(
    credentials: Credentials, cluster_id: ClusterId, node_id: NodeId, peer_host: str, handlers: TransportHandlers
) -> Endpoint:
    """Opens an endpoint for a command-line tool. It uses the node's credentials without displacing its sessions."""
    local = LocalIdentity(
        cluster_id=cluster_id,
        node_id=node_id,
        generation=wall_ms(),
        nonce=os.urandom(16),
        lane=ANY_LANE,
        software=__version__,
    )
    udp = UdpSocket(bind_socket("::" if ":" in peer_host else "0.0.0.0", 0), 8 * MIB)
    endpoint = Endpoint(asyncio.get_running_loop(), udp, credentials, local, handlers)
    endpoint.enable_tcp_fallback()
    return endpoint


def fastest_carrier() -> CarrierFactory:
    """Returns the ngtcp2 carrier if it was built, and otherwise the aioquic one."""
    try:
        from nodedb_node.transport.ngtcp2 import NativeQuic
    except ImportError:
        from nodedb_node.transport.pyquic import PyQuic

        return PyQuic
    return NativeQuic


def _to_nanoseconds(at: float) -> int:
    """Converts a time.monotonic() value to nanoseconds, for C."""
    return NEVER_NS if at == NEVER else int(at * 1e9)
