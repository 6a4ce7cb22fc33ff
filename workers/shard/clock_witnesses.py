"""Reads the clocks of a few more nodes in a large cluster.

Clock readings travel with heartbeats, so a worker hears only the leaders and followers of its own groups. These may be
too few for a median that a wrong clock cannot move. Each worker therefore also asks the next nodes by number. It does
no IO itself.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial

import msgspec

from nodedb_node.clocks.cluster import ClusterClock
from nodedb_node.ids import NodeNumber
from nodedb_node.membership.cluster import node_of

WITNESSES = 4  # with the worker's own clock, enough to outvote two wrong ones
ASK_US = 5_000_000


class PeerClockPoller:
    """Polls other nodes' clocks. `ask` sends the request on a lane, and calls back with the reply if one comes."""

    def __init__(
        self,
        own: int,
        clock: ClusterClock,
        ask: Callable[[NodeNumber, Callable[[bytes], None]], None],
        now_us: Callable[[], int],
    ) -> None:
        self._own, self._clock, self._ask, self._now_us = own, clock, ask, now_us
        self._due_us = 0

    def tick(self, lanes: Iterable[NodeNumber]) -> None:
        """Requests clock readings if they are due. `lanes` are the connected lanes."""
        now_us = self._now_us()
        if now_us < self._due_us:
            return
        by_node = {node_of(lane): lane for lane in lanes}
        self._due_us = now_us + (ASK_US if len(by_node) >= WITNESSES else ASK_US // 5)
        for node in sorted(by_node, key=lambda node: (node < self._own, node))[:WITNESSES]:
            self._ask(by_node[node], partial(self._on_clock_reading, node, now_us))

    def clock_reply(self, _: object) -> bytes:
        """Returns this worker's clock reading, as the reply to another worker's request."""
        return msgspec.msgpack.encode(self._clock.own_time_ms(self._now_us()))

    def _on_clock_reading(self, node: int, asked_us: int, reply: bytes) -> None:
        with suppress(msgspec.DecodeError):
            self._clock.record_reading(node, msgspec.msgpack.decode(reply, type=int), self._now_us(), asked_us)
