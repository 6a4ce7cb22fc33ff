"""Implements carrier.QuicBackend on aioquic, for systems without ngtcp2. Does I/O: datagrams and the clock.

It is pinned to VERSION, because LaneConnection uses private attributes: to limit the streams, to see their backlog,
and to derive reset tokens that survive a restart. `missing_aioquic_attributes` checks that these exist. Session tickets
and 0-RTT are never used.
"""

from __future__ import annotations

import hashlib
import hmac
import os
import ssl
import time
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import aioquic
from aioquic.buffer import Buffer
from aioquic.quic import events
from aioquic.quic.configuration import SMALLEST_MAX_DATAGRAM_SIZE, QuicConfiguration
from aioquic.quic.connection import END_STATES, Limit, QuicConnection
from aioquic.quic.packet import (
    QuicFrameType,
    QuicPacketType,
    QuicProtocolVersion,
    encode_quic_version_negotiation,
    pull_quic_header,
)
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from nodedb_node import log
from nodedb_node.config import MIB
from nodedb_node.native.udp import UdpSocket
from nodedb_node.rpc.frame import Kind
from nodedb_node.rpc.hello import ALPN
from nodedb_node.transport.carrier import CarrierStats, NetworkPath, QuicEventHandler
from nodedb_node.transport.credentials.live import OwnCertificate

VERSION = "1.12.0"
CID_BYTES = 8
STREAMS = len(Kind)
IDLE_S = 1.3  # a peer that sends no authentic datagram for this long is dead
KEEPALIVE_S = 0.3
HANDSHAKE_S = 3.0  # the time limit of an inbound handshake
DIAL_S = 1.5
SUSPECT_S = 0.05
CLOSED_S = 1.0
CLOSE_REPEATS = 8  # a close may be lost, so it is repeated while the peer keeps sending
HANDSHAKES_MAX = 256  # concurrent inbound handshakes, and also queued initial packets
HANDSHAKES_TURN = 8  # handshakes that one turn may start
READS_TURN = 64  # reads per turn, of about 16 datagrams each
RESETS_PER_S = 100
RESET_ANSWERS_MIN = 43  # a stateless reset must be shorter than the packet that causes it
STREAM_WINDOW = 12 * MIB
CONNECTION_WINDOW = 24 * MIB
ENDED = tuple(END_STATES)
PACKETS_PER_KEY = 1 << 22  # half of what RFC 9001 allows AES-GCM


class LaneConnection(QuicConnection):
    """An aioquic connection, extended through its private attributes. `reset_token` derives a token from a connection
    id."""

    def __init__(
        self,
        configuration: QuicConfiguration,
        reset_token: Callable[[bytes], bytes],
        original_destination: bytes | None = None,
    ) -> None:
        super().__init__(configuration=configuration, original_destination_connection_id=original_destination)
        self._reset_token = reset_token
        self._keys_since = 0  # the packet number at the last update of the keys
        self._waiting_since_s: dict[tuple[int, int], float] = {}  # by stream and first unacknowledged offset
        self._local_max_streams_bidi = Limit(QuicFrameType.MAX_STREAMS_BIDI, "max_streams_bidi", 0)
        self._local_max_streams_uni = Limit(QuicFrameType.MAX_STREAMS_UNI, "max_streams_uni", STREAMS)
        if not self._is_client:
            self._host_cids[0].stateless_reset_token = reset_token(self.host_cid)

    @property
    def ended(self) -> bool:
        """Whether the connection is closing or closed, so that nothing more is sent."""
        return self._state in ENDED

    def update_keys_if_due(self) -> None:
        """aioquic follows the peer's updates, but starts none itself."""
        if self._packet_number - self._keys_since >= PACKETS_PER_KEY:
            self._keys_since = self._packet_number
            self.request_key_update()

    @property
    def can_close(self) -> bool:
        """Whether a close frame can be sent: the keys exist, and none was sent yet."""
        return not self.ended and self._version is not None

    @property
    def peer_reset_token(self) -> bytes:
        """The token of the stateless reset that the peer sends after a restart. It is empty if the peer gave none."""
        return self._peer_cid.stateless_reset_token or b""

    def stream_id_for_traffic_class(self, kind: Kind) -> int:
        return (2 if self._is_client else 3) + 4 * kind

    def traffic_class_of_stream(self, stream: int) -> Kind | None:
        """Returns the traffic class of a peer's stream, or None if the stream is not allowed."""
        return Kind(stream // 4) if stream % 4 == (3 if self._is_client else 2) and stream // 4 < STREAMS else None

    def backlog(self, kind: Kind) -> int:
        stream = self._streams.get(self.stream_id_for_traffic_class(kind))
        return 0 if stream is None else len(stream.sender._buffer)

    def stalled_s(self) -> float:
        """The longest wait of a stream for an acknowledgement, from the first call that saw it."""
        now_s, senders = time.monotonic(), ((number, one.sender) for number, one in self._streams.items())
        waits = [(number, one._buffer_start) for number, one in senders if one.highest_offset > one._buffer_start]
        self._waiting_since_s = {wait: self._waiting_since_s.get(wait, now_s) for wait in waits}
        return now_s - min(self._waiting_since_s.values(), default=now_s)

    def _replenish_connection_ids(self) -> None:
        super()._replenish_connection_ids()
        for one in self._host_cids:
            if not one.was_sent:
                one.stateless_reset_token = self._reset_token(one.cid)


class Conn:
    """A connection of the carrier."""

    __slots__ = (
        *("addr", "cids", "closing", "dialled", "done", "due", "heard", "number", "over", "ping_at", "quic", "repeats"),
        *("datagrams_in", "datagrams_out", "shown", "suspect", "until"),
    )

    def __init__(
        self, number: int, quic: LaneConnection, addr: tuple[str, int], dialled: bool, shown: x509.Certificate
    ) -> None:
        self.number = number
        self.quic = quic
        self.addr = addr
        self.dialled = dialled
        self.shown = shown
        self.done = False  # the handshake is complete
        self.over = False  # the owner knows that the connection has ended
        self.cids: set[bytes] = set()
        self.heard = 0.0
        self.due = float("inf")  # when the connection's next timer expires
        self.until = self.ping_at = float("inf")
        self.suspect = 0.0  # when ICMP last reported the peer's port as unreachable
        self.closing: list[bytes] = []
        self.repeats = 0
        self.datagrams_out = self.datagrams_in = 0


class PyQuic:
    """A QUIC carrier on aioquic, with one UDP socket and its connections."""

    name = "aioquic"

    def __init__(self, udp: UdpSocket, reset_key: bytes, owner: QuicEventHandler) -> None:
        self._udp = udp
        self._reset_key = reset_key
        self._owner = owner
        self._own: OwnCertificate | None = None
        self._demand = True
        self._idle_s = IDLE_S
        self._last = 0
        self._conns: dict[int, Conn] = {}
        self._by_cid: dict[bytes, Conn] = {}
        self._touched: dict[int, Conn] = {}
        self._tells = True  # False within receive(), which keeps events for later
        self._untold: list[Callable[[], None]] = []  # events that receive() has kept for the next read()
        self._strangers: deque[tuple[bytes, tuple[str, int]]] = deque()  # initial packets that wait for a handshake
        self._stats = CarrierStats()
        self._resets_at = 0.0

    def set_peer_timeout(self, seconds: float) -> None:
        self._idle_s = seconds

    def set_certificate(self, own: OwnCertificate, demand: bool) -> None:
        self._own, self._demand = own, demand

    def dial(self, address: tuple[str, int]) -> int:
        now = time.monotonic()
        quic = LaneConnection(self._configuration(True), self._reset_token)
        conn = self._add_connection(quic, address, True, quic.host_cid)
        conn.until = now + DIAL_S
        quic.connect(address, now)
        return conn.number

    def admit(self, conn: int) -> None:
        """Does nothing, because events are delivered in order and on_open precedes all data."""

    def set_slow_keepalive(self, conn: int, quiet: bool) -> None:
        """Does nothing, because IDLE_S is too short for rare keep-alives."""

    def write(self, conn: int, kind: Kind, pieces: Sequence[bytes]) -> None:
        found = self._conns.get(conn)
        if found is not None and not found.quic.ended:
            found.quic.send_stream_data(found.quic.stream_id_for_traffic_class(kind), b"".join(pieces))
            self._touched[conn] = found

    def backlog(self, conn: int, kind: Kind) -> int:
        found = self._conns.get(conn)
        return 0 if found is None or found.over else found.quic.backlog(kind)

    def end(self, conn: int, code: int, text: str) -> None:
        found = self._conns.get(conn)
        if found is None or found.over:
            return
        found.over = True
        if found.quic.can_close:
            self._transmit(found, time.monotonic())
            found.quic.close(error_code=code, reason_phrase=text[:200])
            self._transmit(found, time.monotonic())
            self._touched[conn] = found
        else:
            self._drop_connection(found)

    def table(self) -> Any:
        """Returns None, because this carrier has no C interface."""
        return None

    def deliver_events(self, events: Any, count: int) -> None:
        raise AssertionError("nobody reads beside this")

    def read(self) -> None:
        untold, self._untold = self._untold, []
        for tell in untold:
            tell()
        self._receive_datagrams()
        for conn in list(self._touched.values()):
            self._dispatch_events(conn)

    def receive(self) -> None:
        self._tells = False
        self._receive_datagrams()
        self._tells = True
        self._untold += [partial(self._dispatch_events, conn) for conn in self._touched.values()]

    def _receive_datagrams(self) -> None:
        now = time.monotonic()
        for _ in range(READS_TURN):  # existing connections are served before any new handshake
            received = self._udp.receive()
            for data, addr in received:
                conn = self._route_datagram(data, addr, now)
                if conn is not None:
                    self._feed_datagram(conn, data, addr, now)
            if not received:
                break
        for _ in range(min(HANDSHAKES_TURN, len(self._strangers))):
            data, addr = self._strangers.popleft()
            conn = self._by_cid.get(_long_header_connection_id(data)) or self._accept(data, addr, now)
            if conn is not None:
                self._feed_datagram(conn, data, addr, now)
        for addr in self._udp.unreachable():
            self._on_port_unreachable(addr, now)
        for conn in [conn for conn in self._conns.values() if conn.due <= now]:
            self._run_timers(conn, now)

    def send(self) -> float:
        now = time.monotonic()
        for conn in list(self._touched.values()):
            self._transmit(conn, now)
            conn.due = _next_deadline(conn)
        self._touched.clear()
        return 0.0 if self._strangers else min((conn.due for conn in self._conns.values()), default=float("inf"))

    def path(self, conn: int) -> NetworkPath:
        found = self._conns.get(conn)
        if found is None:
            return NetworkPath(("", 0), 0, 0.0)
        statistics = found.quic.get_statistics()
        return NetworkPath(
            address=found.addr,
            datagram_bytes=SMALLEST_MAX_DATAGRAM_SIZE,
            rtt_s=statistics.smoothed_rtt or 0.0,
            stalled_s=found.quic.stalled_s(),
            min_rtt_s=statistics.min_rtt or 0.0,
            datagrams_out=found.datagrams_out,
            datagrams_in=found.datagrams_in,
        )

    def stats(self) -> CarrierStats:
        self._stats.handshaking = sum(not (conn.dialled or conn.done) for conn in self._conns.values())
        return self._stats

    def close(self) -> None:
        self._conns.clear()
        self._by_cid.clear()

    # ---- connections ----

    def _configuration(self, is_client: bool) -> QuicConfiguration:
        """Returns the configuration of one connection. aioquic verifies no certificates, because the owner does."""
        assert self._own is not None, "show() comes first"
        asks_for_certificate = self._demand and not is_client
        return QuicConfiguration(
            alpn_protocols=[ALPN],
            connection_id_length=CID_BYTES,
            idle_timeout=self._idle_s,
            is_client=is_client,
            max_data=CONNECTION_WINDOW,
            max_datagram_frame_size=65535,  # accepts and discards the MTU probes of ngtcp2.py
            max_stream_data=STREAM_WINDOW,
            certificate=self._own.certificate,
            certificate_chain=list(self._own.chain),
            private_key=self._own.key,
            supported_versions=[QuicProtocolVersion.VERSION_1],
            verify_mode=ssl.CERT_OPTIONAL if asks_for_certificate else ssl.CERT_NONE,
            certificate_verifier=(lambda certificates, server_name: None) if asks_for_certificate else None,
        )

    def _add_connection(self, quic: LaneConnection, addr: tuple[str, int], dialled: bool, cid: bytes) -> Conn:
        assert self._own is not None
        self._last += 1
        conn = self._conns[self._last] = Conn(self._last, quic, addr, dialled, self._own.certificate)
        self._register_connection_id(conn, cid)
        self._touched[conn.number] = conn
        return conn

    def _register_connection_id(self, conn: Conn, cid: bytes) -> None:
        conn.cids.add(cid)
        self._by_cid[cid] = conn

    def _drop_connection(self, conn: Conn) -> None:
        self._conns.pop(conn.number, None)
        self._touched.pop(conn.number, None)
        for cid in conn.cids:
            self._by_cid.pop(cid, None)

    def _on_connection_lost(self, conn: Conn, code: int | None, text: str) -> None:
        """Drops the connection, and notifies the owner if it knows of it."""
        self._drop_connection(conn)
        if not conn.over and (conn.dialled or conn.done):
            conn.over = True
            if self._tells:
                self._owner.on_closed(conn.number, code, text)
            else:
                self._untold.append(partial(self._owner.on_closed, conn.number, code, text))

    def _feed_datagram(self, conn: Conn, data: bytes, addr: tuple[str, int], now: float) -> None:
        if conn.closing:
            if conn.repeats < CLOSE_REPEATS:
                conn.repeats += 1
                for part in conn.closing:
                    self._udp.send(addr, part, len(part))
            return
        conn.heard = now
        conn.datagrams_in += 1
        conn.ping_at = now + KEEPALIVE_S
        self._touched[conn.number] = conn
        try:
            conn.quic.receive_datagram(data, addr, now)
        except Exception as error:  # noqa: BLE001 - whatever a peer's bytes do to the library ends that peer only
            log.exception("a connection failed", peer=f"{addr[0]}:{addr[1]}", error=error)
            self._on_connection_lost(conn, None, "the connection failed")

    def _run_timers(self, conn: Conn, now: float) -> None:
        self._touched[conn.number] = conn
        if now >= conn.until:
            self._stats.handshakes_late += not conn.closing
            self._on_connection_lost(conn, None, "nothing was heard")
            return
        at = conn.quic.get_timer()
        if at is not None and at <= now:
            conn.quic.handle_timer(now)
        if conn.done and not conn.quic.ended and now >= conn.ping_at:
            conn.quic.send_ping(0)
            conn.ping_at = now + (SUSPECT_S if conn.suspect > conn.heard else KEEPALIVE_S)

    def _transmit(self, conn: Conn, now: float) -> None:
        """Sends the pending datagrams in batches of one size and address. A batch's last datagram may be shorter."""
        if conn.quic.ended:
            return
        conn.quic.update_keys_if_due()
        datagrams = conn.quic.datagrams_to_send(now)
        conn.datagrams_out += len(datagrams)
        first = 0
        while first < len(datagrams):
            size, addr, last = len(datagrams[first][0]), datagrams[first][1], first + 1
            while last < len(datagrams) and datagrams[last][1] == addr and len(datagrams[last - 1][0]) == size:
                if len(datagrams[last][0]) > size:
                    break
                last += 1
            self._udp.send(addr, b"".join([data for data, _ in datagrams[first:last]]), size)
            first = last
        if conn.quic.ended:
            conn.closing = [data for data, _ in datagrams]
            conn.until = now + CLOSED_S

    # ---- events ----

    def _dispatch_events(self, conn: Conn) -> None:
        while (event := conn.quic.next_event()) is not None:
            match event:
                case events.ConnectionIdIssued():
                    self._register_connection_id(conn, event.connection_id)
                case events.ConnectionIdRetired():
                    self._by_cid.pop(event.connection_id, None)
                    conn.cids.discard(event.connection_id)
                case events.ConnectionTerminated():
                    application = event.frame_type is None
                    text = event.reason_phrase or f"QUIC error {event.error_code:#x}"
                    text = "nothing was heard" if text == "Idle timeout" else text
                    self._on_connection_lost(conn, event.error_code if application else None, text[:200])
                case _ if conn.over:
                    continue
                case events.StreamDataReceived():
                    kind = conn.quic.traffic_class_of_stream(event.stream_id)
                    if kind is None or event.end_stream:
                        self._owner.on_flood(conn.number)
                    else:
                        self._owner.on_data(conn.number, kind, event.data)
                case events.HandshakeCompleted():
                    self._on_handshake(conn, [] if event.session_resumed else event.peer_certificates)
                case events.StreamReset() | events.StopSendingReceived():
                    self._owner.on_flood(conn.number)
        if conn.done and not conn.over:
            self._owner.on_acked(conn.number)

    def _on_handshake(self, conn: Conn, certificates: list[x509.Certificate]) -> None:
        """The key of the first certificate has signed this handshake."""
        self._stats.handshakes += 1
        conn.done, conn.until = True, float("inf")
        for kind in Kind:  # open them in order: aioquic treats a skipped stream as finished
            conn.quic.send_stream_data(conn.quic.stream_id_for_traffic_class(kind), b"")
        chain = [certificate.public_bytes(Encoding.DER) for certificate in certificates]
        self._owner.on_open(conn.number, chain, not conn.dialled, conn.shown)

    # ---- routing datagrams ----

    def _route_datagram(self, data: bytes, addr: tuple[str, int], now: float) -> Conn | None:
        if len(data) < 1 + CID_BYTES:
            return None
        if not data[0] & 0x80:
            conn = self._by_cid.get(data[1 : 1 + CID_BYTES])
            if conn is None:
                self._on_unknown_connection(data, addr, now)
            return conn
        conn = self._by_cid.get(_long_header_connection_id(data))
        if conn is None:
            self._stats.strangers += 1
            if len(data) >= SMALLEST_MAX_DATAGRAM_SIZE and len(self._strangers) < HANDSHAKES_MAX:
                self._strangers.append((data, addr))
        return conn

    def _accept(self, data: bytes, addr: tuple[str, int], now: float) -> Conn | None:
        """Starts an inbound connection for an initial packet, if it is valid and the limit allows."""
        if self.stats().handshaking >= HANDSHAKES_MAX:
            return None
        config = self._configuration(False)
        try:
            header = pull_quic_header(Buffer(data=data), host_cid_length=CID_BYTES)
        except ValueError:
            return None
        if header.version not in config.supported_versions:
            if header.packet_type != QuicPacketType.VERSION_NEGOTIATION:
                answer = encode_quic_version_negotiation(
                    source_cid=header.destination_cid,
                    destination_cid=header.source_cid,
                    supported_versions=config.supported_versions,
                )
                self._udp.send(addr, answer, len(answer))
            return None
        if header.packet_type != QuicPacketType.INITIAL:
            return None
        quic = LaneConnection(config, self._reset_token, header.destination_cid)
        conn = self._add_connection(quic, addr, False, header.destination_cid)
        conn.until = now + HANDSHAKE_S
        self._register_connection_id(conn, quic.host_cid)
        return conn

    def _on_unknown_connection(self, data: bytes, addr: tuple[str, int], now: float) -> None:
        """Handles a packet of an unknown connection. It is either a stateless reset for one of ours, or is answered
        with one."""
        self._stats.strangers += 1
        for conn in list(self._conns.values()):
            if conn.addr == addr and conn.dialled and conn.done and conn.quic.peer_reset_token == data[-16:]:
                self._stats.resets_in += 1
                self._on_connection_lost(conn, None, "the peer has started anew")
                return
        if len(data) < RESET_ANSWERS_MIN or now < self._resets_at:
            return
        self._resets_at = max(self._resets_at, now - 0.1) + 1 / RESETS_PER_S
        self._stats.resets_out += 1
        first = (os.urandom(1)[0] & 0x3F) | 0x40
        answer = bytes([first]) + os.urandom(24) + self._reset_token(data[1 : 1 + CID_BYTES])
        self._udp.send(addr, answer, len(answer))

    def _reset_token(self, cid: bytes) -> bytes:
        return hmac.digest(self._reset_key, cid, hashlib.sha256)[:16]

    def _on_port_unreachable(self, addr: tuple[str, int], now: float) -> None:
        """Handles ICMP "port unreachable". A dial fails at once. An established connection is pinged, and ends only if
        the error repeats without a response, because ICMP can be forged."""
        for conn in [conn for conn in self._conns.values() if conn.addr == addr and not conn.over]:
            if not conn.done or (conn.suspect > conn.heard and now - conn.suspect >= SUSPECT_S):
                self._on_connection_lost(conn, None, "nobody listens there")
            elif not conn.quic.ended and conn.suspect <= conn.heard:
                conn.suspect, conn.ping_at = now, now + SUSPECT_S
                conn.quic.send_ping(0)
                self._touched[conn.number] = conn


def _next_deadline(conn: Conn) -> float:
    at = conn.quic.get_timer()
    ping_at = conn.ping_at if conn.done and not conn.quic.ended else float("inf")
    return min(conn.until, ping_at, float("inf") if at is None else at)


def _long_header_connection_id(data: bytes) -> bytes:
    """Returns the destination connection id of a packet with a long header (RFC 9000, 17.2)."""
    return data[6 : 6 + data[5]]


RELIED_ON = (
    *("_host_cids", "_is_client", "_local_max_streams_bidi", "_local_max_streams_uni", "_packet_number"),
    *("_peer_cid", "_replenish_connection_ids", "_state", "_streams", "_version"),
)


def missing_aioquic_attributes() -> list[str]:
    """Returns the private attributes that this module needs and the installed aioquic lacks."""
    lacks = [] if aioquic.__version__ == VERSION else [f"version {VERSION}, found {aioquic.__version__}"]
    made = QuicConnection(configuration=QuicConfiguration(is_client=True))
    made.connect(("127.0.0.1", 1), 0.0)
    attributes: tuple[tuple[Any, tuple[str, ...]], ...] = (
        (made, RELIED_ON),
        (made._host_cids[0], ("stateless_reset_token", "was_sent", "cid")),
    )
    for where, names in attributes:
        lacks += [f"{type(where).__name__}.{name}" for name in names if not hasattr(where, name)]
    return lacks
