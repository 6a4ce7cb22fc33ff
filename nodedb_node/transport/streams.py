"""Offers QUIC connections as asyncio streams, on the lanes' carrier. Does I/O: a UDP socket and timers.

The bytes travel in one-way frames of the query class. Clients are anonymous, and verify the server's certificate
themselves. There is no backpressure, so the protocol on top must read at all times and bound what it sends.
"""

from __future__ import annotations

import asyncio
import math
import os
import socket
import time
from collections.abc import Awaitable, Callable
from typing import Any

from cryptography import x509

from nodedb_node.config import KIB, MIB
from nodedb_node.native.udp import UdpSocket, bind_socket
from nodedb_node.rpc import frame
from nodedb_node.rpc.frame import Flag, Frame, FrameError, FrameReader, Kind
from nodedb_node.rpc.messages import Type
from nodedb_node.transport.credentials.live import OwnCertificate
from nodedb_node.transport.quic import CarrierFactory, fastest_carrier

FRAME_BYTES = 64 * KIB
SOCKET_BYTES = 8 * MIB
PEER_TIMEOUT_S = 10.0  # longer than on lanes: the peer may run at a low priority, and across the internet
Serve = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


class QuicStream(asyncio.Transport):
    """One connection. `opened` gets the peer's certificate in DER, or an OSError."""

    def __init__(self, endpoint: StreamEndpoint, conn: int, serve: Serve | None = None) -> None:
        super().__init__({"peername": endpoint.carrier.path(conn).address})
        self._endpoint, self._conn, self._closed = endpoint, conn, False
        self._frames = FrameReader(Kind.QUERY)
        self.reader = asyncio.StreamReader(limit=1 << 40)  # it never asks for a pause
        self.protocol = asyncio.StreamReaderProtocol(self.reader, serve)
        self.opened: asyncio.Future[bytes | OSError] = asyncio.get_running_loop().create_future()

    def write(self, data: bytes | bytearray | memoryview[Any]) -> None:
        for at in range(0, 0 if self._closed else len(data), FRAME_BYTES):
            part = Frame(Type.STREAM, Flag.ONEWAY, Kind.QUERY, 0, 0, bytes(data[at : at + FRAME_BYTES]))
            self._endpoint.carrier.write(self._conn, Kind.QUERY, frame.encode(part))
        self._endpoint.schedule_turn()

    def is_closing(self) -> bool:
        return self._closed

    def close(self) -> None:
        if not self._closed:
            self._endpoint.end(self._conn, "the connection was closed")

    abort = close

    def on_data(self, data: Any) -> None:
        """Passes received frames to the stream's reader. Raises FrameError for an invalid frame."""
        for part in self._frames.feed(data):
            self.protocol.data_received(part.body)

    def on_closed(self, why: str) -> None:
        self._closed = True
        if not self.opened.done():
            self.opened.set_result(OSError(why))
        self.protocol.connection_lost(None)


class StreamEndpoint:
    """One socket; implements carrier.QuicEventHandler. Without `serve`, it admits nobody and closes with its last
    connection."""

    def __init__(
        self,
        sock: socket.socket,
        own: OwnCertificate,
        reset_key: bytes,
        serve: Serve | None,
        make: CarrierFactory | None = None,
    ) -> None:
        self._loop, self._serve = asyncio.get_running_loop(), serve
        self._udp = UdpSocket(sock, SOCKET_BYTES)
        self._streams: dict[int, QuicStream] = {}
        self._next_turn: asyncio.Handle | None = None
        self._closed = False
        self.carrier = (make or fastest_carrier())(self._udp, reset_key, self)
        self.carrier.set_certificate(own, demand=False)
        self.carrier.set_peer_timeout(PEER_TIMEOUT_S)
        self._loop.add_reader(self._udp.fileno(), self._turn)

    def dial(self, address: tuple[str, int]) -> QuicStream:
        self.schedule_turn()
        if not (conn := self.carrier.dial(address)):
            raise OSError("no such address")
        self._streams[conn] = QuicStream(self, conn)
        return self._streams[conn]

    def end(self, conn: int, why: str) -> None:
        self.carrier.end(conn, 0, why)
        self.on_closed(conn, 0, why)
        self.schedule_turn()

    def close(self) -> None:
        self._serve = None
        for stream in list(self._streams.values()):
            stream.close()
        self.schedule_turn()

    def schedule_turn(self, delay_s: float = 0.0) -> None:
        if self._next_turn is not None:
            self._next_turn.cancel()
        if not self._closed and delay_s < math.inf:
            self._next_turn = self._loop.call_later(max(delay_s, 0.001) if delay_s > 0 else 0, self._turn)

    def _turn(self) -> None:
        self.carrier.read()
        due_s = self.carrier.send()
        self._closed = self._serve is None and not self._streams
        self.schedule_turn(due_s - time.monotonic())
        if self._closed:
            self._loop.remove_reader(self._udp.fileno())
            self.carrier.close()
            self._udp.close()

    # ---- carrier.QuicEventHandler ----

    def on_open(self, conn: int, chain: list[bytes], inbound: bool, shown: x509.Certificate) -> None:
        if inbound and self._serve is not None:
            self._streams[conn] = QuicStream(self, conn, self._serve)
        if (stream := self._streams.get(conn)) is None:
            self.end(conn, "this port accepts no connections")
            return
        self.carrier.admit(conn)
        stream.protocol.connection_made(stream)
        stream.opened.set_result(chain[0] if chain else b"")

    def on_data(self, conn: int, kind: Kind, data: Any) -> None:
        if kind is not Kind.QUERY:
            self.on_flood(conn)
        elif conn in self._streams:
            try:
                self._streams[conn].on_data(data)
            except FrameError as error:
                self.end(conn, str(error))

    def on_acked(self, conn: int) -> None:
        """Does nothing, because no writer waits for acknowledgements."""

    def on_flood(self, conn: int) -> None:
        if conn in self._streams:
            self.end(conn, "this port carries one byte stream, and no lanes")

    def on_closed(self, conn: int, code: int | None, text: str) -> None:
        if stream := self._streams.pop(conn, None):
            stream.on_closed(text)


async def open_connection(
    host: str, port: int, own: OwnCertificate, make: CarrierFactory | None = None
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter, bytes]:
    """Returns the streams and the server's certificate in DER. Tries each address of the host. Raises OSError."""
    loop, outcome = asyncio.get_running_loop(), OSError("no such address")
    for family, *_, address in await loop.getaddrinfo(host, port, type=socket.SOCK_DGRAM):
        sock = bind_socket("::" if family == socket.AF_INET6 else "0.0.0.0", 0)
        stream = StreamEndpoint(sock, own, os.urandom(32), None, make).dial((str(address[0]), port))
        try:
            opened = await asyncio.shield(stream.opened)
        except asyncio.CancelledError:
            stream.close()
            raise
        if isinstance(opened, bytes):
            return stream.reader, asyncio.StreamWriter(stream, stream.protocol, stream.reader, loop), opened
        outcome = opened
    raise outcome
