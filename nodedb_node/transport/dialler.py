"""Dials the lanes that need a connection, one dial at a time for each, and numbers all connections. Pure."""

from __future__ import annotations

from nodedb_node.ids import Process
from nodedb_node.rpc.hello import ANYONE
from nodedb_node.transport.interface import Address
from nodedb_node.transport.lane import FlushSchedule, PeerProcess, PeerProcessTable, TransportStats
from nodedb_node.transport.links import ConnectionSet
from nodedb_node.transport.registry import PeerProcessKey


class Dialler:
    def __init__(
        self, links: ConnectionSet, stats: TransportStats, lanes: PeerProcessTable, schedule: FlushSchedule
    ) -> None:
        self.pending: dict[int, PeerProcessKey] = {}  # each dial's target, until the session begins
        self._links = links
        self._stats = stats
        self._lanes = lanes
        self._schedule = schedule
        self._last_link = 0

    def new_link(self) -> int:
        """Returns the number for a new connection, whichever side dialled it."""
        self._last_link += 1
        return self._last_link

    def dial_unknown_node(self, lane: Process, address: Address) -> None:
        """Dials an address once, without knowing which node is there. The session is kept if that node has none yet."""
        self._start_dial(PeerProcessKey(ANYONE, lane), address)

    def dial_successor(self, key: PeerProcessKey, address: Address) -> int:
        """Dials a lane that has a session, and returns the new link."""
        return self._start_dial(key, address)

    def is_dialling(self, key: PeerProcessKey) -> bool:
        return key in self.pending.values()

    def due_us(self, lane: PeerProcess) -> int | None:
        return lane.backoff.due_us() if lane.address is not None and lane.link is None else None

    def dial(self, lane: PeerProcess, now: int) -> None:
        due, key = self.due_us(lane), PeerProcessKey(lane.peer, lane.lane)
        if due is None or due > now or lane.address is None or self.is_dialling(key):
            return
        lane.backoff.on_dial_started()
        self._start_dial(key, lane.address)

    def failed(self, key: PeerProcessKey, why: str, now: int) -> None:
        lane = self._lanes.get((key.peer, key.lane))
        if lane is None or lane.link is not None:
            return
        if lane.backoff.due_us() is None:
            lane.backoff.failed(now, why)
            lane.breaker.unreachable(now)
        self._schedule.wake_at(lane.backoff.due_us())  # needed even if a session came and went during this dial

    def _start_dial(self, key: PeerProcessKey, address: Address) -> int:
        link = self.new_link()
        self.pending[link] = key
        self._stats.dials += 1
        self._links.dial(link, address, key.peer)
        return link
