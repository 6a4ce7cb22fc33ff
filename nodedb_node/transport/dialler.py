"""Dials the lanes that need a connection, one dial at a time for each, and numbers all connections. Pure."""

from __future__ import annotations

from nodedb_node.ids import Process
from nodedb_node.rpc.hello import ANYONE
from nodedb_node.transport.interface import Address
from nodedb_node.transport.lane import Figures, Lane, Lanes, Schedule
from nodedb_node.transport.links import Links
from nodedb_node.transport.registry import Key


class Dialler:
    def __init__(self, links: Links, figures: Figures, lanes: Lanes, schedule: Schedule) -> None:
        self.pending: dict[int, Key] = {}  # link → whom it is to reach, until it is a session
        self._links = links
        self._figures = figures
        self._lanes = lanes
        self._schedule = schedule
        self._last_link = 0

    def new_link(self) -> int:
        """Returns the number for a new connection, whichever side dialled it."""
        self._last_link += 1
        return self._last_link

    def seek(self, lane: Process, address: Address) -> None:
        """Dial whoever is there, once: a session with a lane of this number that is not reached yet stays."""
        self._begin(Key(ANYONE, lane), address)

    def due_us(self, lane: Lane) -> int | None:
        if lane.address is None:
            return None
        if lane.link is None:
            return lane.reach.due_us()
        return lane.bulk_reach.due_us() if lane.outgoing and lane.bulk_link is None else None

    def dial(self, lane: Lane, now: int) -> None:
        due = self.due_us(lane)
        if due is None or due > now or lane.address is None:
            return
        bulk = lane.link is not None
        key = Key(lane.peer, lane.lane, bulk, bulk)
        if key in self.pending.values():
            return
        (lane.bulk_reach if bulk else lane.reach).dialling()
        self._begin(key, lane.address)

    def failed(self, key: Key, why: str, now: int) -> None:
        lane = self._lanes.get((key.peer, key.lane))
        if lane is None:
            return
        reach = lane.bulk_reach if key.bulk else lane.reach
        if (lane.bulk_link if key.bulk else lane.link) is not None:
            return
        if reach.due_us() is None:
            reach.failed(now, why)
            if not key.bulk:
                lane.breaker.unreachable(now)
        self._schedule.remind(reach.due_us())  # also where a session came and went meanwhile: one dial at a time

    def _begin(self, key: Key, address: Address) -> None:
        link = self.new_link()
        self.pending[link] = key
        self._figures.dials += 1
        self._links.dial(link, address, key.peer, key.bulk)
