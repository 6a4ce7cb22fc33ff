"""Implements `peer ping`: dials an address, and measures round trips and throughput. Does I/O.

Invariant: it uses the node's credentials with a tool's lane number, so it displaces no running process. Every step has
a deadline, and neither side changes any state.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from functools import partial

from msgspec import Struct, structs

from nodedb_node.ids import ClusterId, NodeId, Process
from nodedb_node.rpc.frame import CHUNK_BYTES, Kind
from nodedb_node.rpc.hello import ANY_LANE, ANYONE
from nodedb_node.rpc.messages import Type
from nodedb_node.rpc.status import AnyStatus, Status
from nodedb_node.rpc.verbs import RdmaError
from nodedb_node.transport.credentials.verify import PeerIdentity
from nodedb_node.transport.interface import Address, Answer, Full, Message, PeerDown, PeerUp, ReceivedMessage, Transport
from nodedb_node.transport.quic import Credentials, open_cli_endpoint
from nodedb_node.transport.rdma import ping as rdma
from nodedb_node.transport.rdma.channel import OpenPair

CALL_MS = 2_000
CHUNK_MS = 60_000
WINDOW_CHUNKS = 8  # unacknowledged chunks in flight, as for snapshots
SETTLE_S = 0.25  # time for path MTU discovery
BODY = bytes(100)


class Refused(Exception):
    """The measurement failed. The text is the peer's refusal, or the local reason."""


class PingReport(Struct, frozen=True, kw_only=True):
    """The results for one peer. Times are in µs, and a rate is None if it was not requested."""

    peer: NodeId
    lane: int
    generation: int
    version: int
    software: str
    identity: PeerIdentity | None
    datagram_bytes: int
    connect_us: float
    round_trips_us: tuple[float, ...]
    bulk_bytes_per_s: float | None
    rdma_bytes_per_s: float | None = None
    rdma_failure: str = ""  # why RDMA could not be measured

    def quantile(self, share: float) -> float:
        times = sorted(self.round_trips_us)
        return times[min(len(times) - 1, int(len(times) * share))]


async def send_throughput_test_data(transport: Transport, peer: NodeId, lane: Process, size: int) -> None:
    """Sends `size` bytes as a snapshot is sent: in chunks of the query class, with a window of unacknowledged ones.
    Raises Refused if a chunk is lost."""
    loop, chunk = asyncio.get_running_loop(), bytes(CHUNK_BYTES)
    in_flight = deque[asyncio.Future[Answer | AnyStatus]]()
    while size or in_flight:
        if size and len(in_flight) < WINDOW_CHUNKS:
            in_flight.append(loop.create_future())
            message, size = Message(Type.DISCARD, chunk[:size]), max(0, size - CHUNK_BYTES)
            if isinstance(
                full := transport.call(peer, lane, Kind.QUERY, message, CHUNK_MS, in_flight[-1].set_result), Full
            ):
                raise Refused(full.why)
        else:
            _reply_body_or_raise(await in_flight.popleft())


class Pinger:
    """Measures one peer. Implements interface.TransportHandlers."""

    def __init__(self, credentials: Credentials, cluster_id: ClusterId, node_id: NodeId, address: Address) -> None:
        self._address = address
        self._up: asyncio.Future[PeerUp] = asyncio.get_running_loop().create_future()
        self._endpoint = open_cli_endpoint(credentials, cluster_id, node_id, address.host, self)
        self._hub = self._endpoint.hub

    def on_frame(self, arrival: ReceivedMessage) -> None:
        """Ignores the message, as a tool expects none."""

    def on_peer(self, event: PeerUp | PeerDown) -> None:
        if isinstance(event, PeerUp) and not self._up.done():
            self._up.set_result(event)

    async def run(self, count: int, bulk_bytes: int, within_s: float, open_pair: OpenPair | None = None) -> PingReport:
        """Connects and measures, including RDMA if `open_pair` is given. Raises Refused if there is no session in time,
        or if it ends early."""
        try:
            began = time.perf_counter()
            self._hub.add_peer(ANYONE, ANY_LANE, self._address)
            up = await self._wait_for_session(within_s)
            connect_us = (time.perf_counter() - began) * 1e6
            self._hub.add_peer(up.peer, up.lane, self._address)
            self._hub.forget(ANYONE)
            await asyncio.sleep(SETTLE_S)
            times = [await self._measure_round_trip(up) for _ in range(count)]
            rate = await self._measure_throughput(up, bulk_bytes) if bulk_bytes else None
            report = self._build_report(up, connect_us, times, rate)
            return await self._with_rdma(report, up, open_pair, bulk_bytes) if open_pair else report
        finally:
            self._endpoint.close()

    async def _wait_for_session(self, within_s: float) -> PeerUp:
        """Waits for the session. Network errors are retried, but a refusal is final."""
        end = time.monotonic() + within_s
        while not self._up.done():
            failures = [lane.last_failure for lane in self._hub.lanes() if lane.last_failure]
            if time.monotonic() > end or (failures and not failures[0].startswith(("nobody", "nothing", "QUIC"))):
                raise Refused(failures[0] if failures else "no answer")
            await asyncio.wait([self._up], timeout=0.02)
        return self._up.result()

    async def _measure_round_trip(self, up: PeerUp) -> float:
        began = time.perf_counter()
        _reply_body_or_raise(await self._call(up, Type.ECHO, BODY))
        return (time.perf_counter() - began) * 1e6

    async def _call(self, up: PeerUp, type_: Type, body: bytes) -> Answer | AnyStatus | Full:
        done: asyncio.Future[Answer | AnyStatus] = asyncio.get_running_loop().create_future()
        taken = self._hub.call(up.peer, up.lane, Kind.QUERY, Message(type_, body), CALL_MS, done.set_result)
        return taken if isinstance(taken, Full) else await done

    async def _with_rdma(self, report: PingReport, up: PeerUp, open_pair: OpenPair, size: int) -> PingReport:
        try:
            rate = await rdma.measure_throughput(open_pair, partial(self._call, up, Type.RDMA), max(1, size))
        except RdmaError as error:
            return structs.replace(report, rdma_failure=f"{error}; {error.advice}" if error.advice else str(error))
        return structs.replace(report, rdma_bytes_per_s=rate)

    async def _measure_throughput(self, up: PeerUp, size: int) -> float:
        began = time.perf_counter()
        await send_throughput_test_data(self._hub, up.peer, up.lane, size)
        return size / (time.perf_counter() - began)

    def _build_report(self, up: PeerUp, connect_us: float, times: list[float], rate: float | None) -> PingReport:
        conn = self._endpoint.connection(up.peer, up.lane)
        session = self._hub.sessions.by_link.get(conn.link) if conn is not None else None
        if conn is None or session is None:
            raise Refused("the session ended before everything was measured")
        return PingReport(
            peer=up.peer,
            lane=up.lane,
            generation=up.generation,
            version=session.version,
            software=session.software,
            identity=conn.identity,
            datagram_bytes=self._endpoint.path(conn).datagram_bytes,
            connect_us=connect_us,
            round_trips_us=tuple(times),
            bulk_bytes_per_s=rate,
        )


def _reply_body_or_raise(end: Answer | AnyStatus | Full) -> bytes:
    if isinstance(end, Full):
        raise Refused(end.why)
    if isinstance(end, Status):
        raise Refused(f"it answers {type(end).__name__}: {end}")
    return end.body
