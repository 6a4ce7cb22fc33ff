"""Implements carrier.QuicBackend on ngtcp2, through csrc/net/quic.h. Does I/O: it sends and receives datagrams.

Invariant: the C object is closed exactly once. Large buffers are lent to C instead of copied, and are kept alive here
until the peer acknowledges them. Importing this module raises ImportError if the extension was not built.
"""

from __future__ import annotations

import struct
from collections import deque
from collections.abc import Sequence
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from nodedb_node._quic import ffi, lib
from nodedb_node.native.udp import UdpSocket, decode_host_and_port, raise_if_errno
from nodedb_node.rpc.frame import LIMITS, Kind
from nodedb_node.rpc.hello import ALPN
from nodedb_node.transport.carrier import CarrierStats, NetworkPath, QuicEventHandler
from nodedb_node.transport.credentials.live import OwnCertificate

EVENTS = 1024
LENT_MIN = 32 * 1024  # pieces from this size on are lent to C, smaller ones are copied
TEXT_MAX = 200
OPEN, FRAMES, ACKED, FLOOD = lib.ND_QUIC_OPEN, lib.ND_QUIC_FRAMES, lib.ND_QUIC_ACKED, lib.ND_QUIC_FLOOD
KINDS = tuple(Kind)
NEVER = 2**64 - 1

assert len(KINDS) == lib.ND_QUIC_STREAMS


class NativeQuic:
    """A QUIC carrier on ngtcp2, with one UDP socket and its connections."""

    name = "ngtcp2"

    def __init__(self, udp: UdpSocket, reset_key: bytes, owner: QuicEventHandler) -> None:
        out = ffi.new("nd_quic **")
        raise_if_errno(lib.nd_quic_open(udp.socket_fd, udp.handle, ALPN.encode(), reset_key, list(LIMITS), out))
        self._handle: Any = out[0]
        self._owner = owner
        self._events = ffi.new("nd_quic_event[]", EVENTS)
        self._shown: dict[int, x509.Certificate] = {}
        # Lent buffers and their end offsets, by stream.
        self._lent: dict[int, tuple[deque[tuple[int, bytes]], ...]] = {}

    def set_certificate(self, own: OwnCertificate, demand: bool) -> None:
        if self._shown and own.certificate == self._shown[max(self._shown)]:
            return
        chain = b"".join(one.public_bytes(Encoding.PEM) for one in (own.certificate, *own.chain))
        key = own.key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        self._shown[raise_if_errno(lib.nd_quic_set_identity(self._handle, chain, key, demand))] = own.certificate

    def set_peer_timeout(self, seconds: float) -> None:
        lib.nd_quic_set_peer_timeout(self._handle, int(seconds * 1e9))

    def dial(self, address: tuple[str, int]) -> int:
        return int(lib.nd_quic_dial(self._handle, address[0].encode(), address[1]))

    def admit(self, conn: int) -> None:
        lib.nd_quic_admit_peer(self._handle, conn)

    def set_slow_keepalive(self, conn: int, quiet: bool) -> None:
        lib.nd_quic_set_slow_keepalive(self._handle, conn, quiet)

    def write(self, conn: int, kind: Kind, pieces: Sequence[bytes]) -> None:
        handle = self._handle
        if max(map(len, pieces)) < LENT_MIN:
            data = b"".join(pieces)
            lib.nd_quic_write(handle, conn, kind, data, len(data), False)
            return
        for piece in pieces:
            lent = len(piece) >= LENT_MIN
            end = lib.nd_quic_write(handle, conn, kind, ffi.from_buffer(piece), len(piece), lent)
            if lent and end >= 0:
                self._lent.setdefault(conn, tuple(deque() for _ in KINDS))[kind].append((end, piece))

    def backlog(self, conn: int, kind: Kind) -> int:
        return lib.nd_quic_backlog(self._handle, conn, kind)  # type: ignore[no-any-return]

    def end(self, conn: int, code: int, text: str) -> None:
        lib.nd_quic_close_connection(self._handle, conn, code, text.encode()[:TEXT_MAX])
        self._lent.pop(conn, None)

    def table(self) -> Any:
        out = ffi.new("nd_carrier *")
        lib.nd_quic_as_carrier(self._handle, out)
        return out

    def read(self) -> None:
        self.deliver_events(self._events, raise_if_errno(lib.nd_quic_read(self._handle, self._events, EVENTS)))

    def receive(self) -> None:
        raise_if_errno(lib.nd_quic_receive(self._handle))

    def deliver_events(self, events: Any, count: int) -> None:
        owner = self._owner
        for i in range(count):
            event = events[i]
            kind, conn = event.kind, event.conn
            if kind == FRAMES:
                owner.on_data(conn, KINDS[event.stream], ffi.buffer(event.data, event.len))
            elif kind == ACKED:
                if conn in self._lent:
                    self._release_acked(conn)
                owner.on_acked(conn)
            elif kind == OPEN:
                chain = _parse_certificate_chain(ffi.buffer(event.data, event.len)[:])
                owner.on_open(conn, chain, bool(event.code), self._shown[event.stream])
            elif kind == FLOOD:
                owner.on_flood(conn)
            else:
                self._lent.pop(conn, None)
                text = ffi.buffer(event.data, event.len)[:].decode("utf8", "replace")
                owner.on_closed(conn, None if event.code < 0 else event.code, text)

    def send(self) -> float:
        due = lib.nd_quic_send(self._handle)
        return float("inf") if due == NEVER else due / 1e9

    def path(self, conn: int) -> NetworkPath:
        out = ffi.new("nd_quic_conn_stats *")
        if lib.nd_quic_conn_stats_get(self._handle, conn, out) != 0:
            return NetworkPath(("", 0), 0, 0.0)
        return NetworkPath(
            address=decode_host_and_port(out.remote),
            datagram_bytes=out.datagram_bytes,
            rtt_s=out.rtt_ns / 1e9,
            stalled_s=out.stalled_ns / 1e9,
            min_rtt_s=out.min_rtt_ns / 1e9,
            datagrams_out=out.datagrams_out,
            datagrams_in=out.datagrams_in,
        )

    def stats(self) -> CarrierStats:
        out = ffi.new("nd_quic_stats *")
        lib.nd_quic_stats_get(self._handle, out)
        return CarrierStats(**{name: getattr(out, name) for name in CarrierStats.__struct_fields__})

    def close(self) -> None:
        if self._handle is not None:
            lib.nd_quic_close(self._handle)
            self._handle = None
            self._lent.clear()

    def _release_acked(self, conn: int) -> None:
        """Releases the lent buffers that the peer has acknowledged."""
        for stream, lent in enumerate(self._lent[conn]):
            acked = lib.nd_quic_acked(self._handle, conn, stream) if lent else 0
            while lent and lent[0][0] <= acked:
                lent.popleft()


def _parse_certificate_chain(data: bytes) -> list[bytes]:
    found, at = [], 0
    while at < len(data):
        (size,) = struct.unpack_from("=I", data, at)
        found.append(data[at + 4 : at + 4 + size])
        at += 4 + size
    return found
