"""The state that a process keeps for each lane of a peer: its address, its session and its queues. The hub acts on
it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from msgspec import Struct

from nodedb_node._native import ffi
from nodedb_node.ids import NodeId, Process
from nodedb_node.rpc.frame import Kind
from nodedb_node.transport.backoff import CircuitBreaker, ReconnectBackoff
from nodedb_node.transport.interface import Address
from nodedb_node.transport.queues import TrafficClassQueue


class TransportStats(Struct):
    """Counters since the process started, for metrics and status."""

    sessions: int = 0  # sessions that have begun
    refused_in: int = 0  # connections that we refused
    refused_out: int = 0  # connections that a peer refused
    lost: int = 0
    dials: int = 0
    frames_in: int = 0
    frames_out: int = 0
    bytes_in: int = 0
    bytes_out: int = 0
    calls: int = 0
    calls_unknown: int = 0
    calls_late: int = 0
    full: int = 0
    duplicates: int = 0  # resent requests that were not run again
    bulk_bytes_in: int = 0
    bulk_bytes_out: int = 0
    refusals: dict[str, int] = {}

    def count(self, name: str) -> None:
        self.refusals[name] = self.refusals.get(name, 0) + 1


class PeerProcess:
    """One process of a peer."""

    def __init__(self, peer: NodeId, lane: Process, random: Callable[[], float]) -> None:
        self.peer = peer
        self.lane = lane
        self.address: Address | None = None
        self.link: int | None = None  # the session to send on
        self.generation = 0
        self.version = 0
        self.quiet = False
        self.backoff = ReconnectBackoff(random)
        self.breaker = CircuitBreaker()
        self.line: Any = ffi.new("nd_lane *")  # shared with the C code that reads and writes the lane directly
        self.room: Any = self.line.room  # by class, the bytes that may bypass the queue; 0 while frames are queued
        self.queues = {kind: TrafficClassQueue(kind) for kind in (Kind.CONTROL, Kind.LOG, Kind.QUERY)}

    def set_session(self, link: int | None, conn: int) -> None:
        """Sets the session to send on, or None, and the carrier's number for its connection."""
        self.link, self.line.conn, self.line.begun = link, conn, 0
        self.room[0] = self.room[1] = self.room[2] = 0

    def begin(self, kind: Kind, begun: bool) -> None:
        """Tells the C code whether a message of this class is partly received."""
        bit = 1 << kind
        self.line.begun = self.line.begun | bit if begun else self.line.begun & ~bit

    @property
    def queued_bytes(self) -> int:
        return sum(queue.bytes for queue in self.queues.values())


class PeerProcessTable(dict[tuple[NodeId, Process], PeerProcess]):
    """All lanes that a process knows."""

    def __init__(self, random: Callable[[], float]) -> None:
        self._random = random

    def ensure(self, peer: NodeId, lane: Process) -> PeerProcess:
        """Returns the lane, and adds it first if it is new."""
        found = self.get((peer, lane))
        if found is None:
            found = self[(peer, lane)] = PeerProcess(peer, lane, self._random)
        return found


class FlushSchedule:
    """The lanes that the hub's next flush() must visit, and the time of its next tick()."""

    def __init__(self, wake: Callable[[], None]) -> None:
        self.touched: set[PeerProcess] = set()
        self.due_us: int | None = None
        self._wake = wake

    def mark_dirty(self, lane: PeerProcess) -> None:
        if not self.touched:
            self._wake()
        self.touched.add(lane)

    def wake_at(self, at_us: int | None) -> None:
        """Asks for a tick() by this time."""
        if at_us is not None and (self.due_us is None or at_us < self.due_us):
            self.due_us = at_us


class LaneStatus(Struct, frozen=True):
    """A lane for status and metrics."""

    peer: NodeId
    lane: Process
    address: str
    up: bool
    generation: int
    version: int
    queued_bytes: int
    breaker: str
    dials: int
    last_failure: str
    transfers: int = 0  # snapshots that are being sent to it; ProcessTransport fills this in


def build_lane_status(lane: PeerProcess) -> LaneStatus:
    where = lane.address
    return LaneStatus(
        peer=lane.peer,
        lane=lane.lane,
        address=f"{where.host}:{where.port}" if where else "",
        up=lane.link is not None,
        generation=lane.generation,
        version=lane.version,
        queued_bytes=lane.queued_bytes,
        breaker=lane.breaker.state.name.lower(),
        dials=lane.backoff.dials,
        last_failure=lane.backoff.last_failure,
    )
