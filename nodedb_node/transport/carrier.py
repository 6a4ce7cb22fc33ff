"""The interface of a QUIC library: encrypted connections over UDP, with four ordered streams in each direction.

There are two implementations, which interoperate: ngtcp2.py in C, and pyquic.py on aioquic for systems without ngtcp2.
The carrier numbers its connections.

Invariant: a carrier calls its owner only from read(), and the owner must ignore events for a connection that it has
ended. No stream data is delivered before admit(). Unauthenticated peers can use only a bounded amount of memory. The
owner verifies certificates.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Protocol

from cryptography import x509
from msgspec import Struct

from nodedb_node.rpc.frame import Kind
from nodedb_node.transport.credentials.live import OwnCertificate


class QuicEventHandler(Protocol):
    def on_open(self, conn: int, chain: list[bytes], inbound: bool, shown: x509.Certificate) -> None:
        """The handshake is complete, and the owner must admit or end the connection. `chain` has the peer's
        certificates in DER, leaf first, and may be empty. `shown` is the certificate that we presented."""

    def on_data(self, conn: int, kind: Kind, data: Any) -> None:
        """Delivers a stream's next bytes. The buffer is valid only during the call."""

    def on_acked(self, conn: int) -> None:
        """Some of the backlog was acknowledged. It is called once after each nonzero result of backlog()."""

    def on_flood(self, conn: int) -> None:
        """The peer has opened, finished or reset a stream against the protocol. The owner must end the connection."""

    def on_closed(self, conn: int, code: int | None, text: str) -> None:
        """The connection has ended. `code` is the peer's application close code, or None if the connection was lost."""


class CarrierStats(Struct):
    """Counters since the start. `handshaking` is a gauge."""

    handshakes: int = 0
    handshakes_late: int = 0
    strangers: int = 0  # datagrams that belong to no connection
    resets_in: int = 0
    resets_out: int = 0
    holes: int = 0  # times that a path's MTU shrank
    lost_packets: int = 0
    handshaking: int = 0  # inbound handshakes in progress


class NetworkPath(Struct, frozen=True):
    """The current state of the path to a peer."""

    address: tuple[str, int]
    datagram_bytes: int  # the largest datagram size in use
    rtt_s: float  # the smoothed round-trip time; 0 = not measured
    stalled_s: float = 0.0  # the longest time for which a stream has had data in flight, and none of it acknowledged
    min_rtt_s: float = 0.0  # the shortest round trip so far, which includes no queue; 0 = not measured
    datagrams_out: int = 0
    datagrams_in: int = 0


class QuicBackend(Protocol):
    name: str

    def set_certificate(self, own: OwnCertificate, demand: bool) -> None:
        """Sets the certificate for future handshakes. With `demand`, peers are asked for theirs."""

    def set_peer_timeout(self, seconds: float) -> None:
        """Sets how long a peer may be silent, up to 15 s. Call it before the first connection."""

    def dial(self, address: tuple[str, int]) -> int:
        """Starts a connection and returns its number, or 0 if the address is invalid or there are too many
        connections."""

    def admit(self, conn: int) -> None: ...

    def set_slow_keepalive(self, conn: int, quiet: bool) -> None:
        """Sets whether keep-alives may be rare while only the control class is in use."""

    def write(self, conn: int, kind: Kind, pieces: Sequence[bytes]) -> None:
        """Queues data for the next send()."""

    def backlog(self, conn: int, kind: Kind) -> int:
        """Returns the number of bytes that were written and not yet acknowledged."""

    def end(self, conn: int, code: int, text: str) -> None:
        """Closes the connection after sending what was written. The owner gets no further events for it."""

    def read(self) -> None:
        """Processes received datagrams and timers, and reports the events to the owner."""

    def receive(self) -> None:
        """Processes datagrams and timers, but keeps the events for the next read(). It may be called from one of the
        owner's callbacks."""

    def table(self) -> Any:
        """Returns an nd_carrier *, through which C code reads and sends directly, or None for a carrier in Python."""

    def deliver_events(self, events: Any, count: int) -> None:
        """Reports to the owner the events that C code has read and not handled."""

    def send(self) -> float:
        """Sends everything that is due. Returns the time.monotonic() of the next read(): 0 means now, and inf means on
        the next datagram."""

    def path(self, conn: int) -> NetworkPath: ...

    def stats(self) -> CarrierStats: ...

    def close(self) -> None:
        """Drops all connections without notifying the peers. The socket stays open."""
