"""Measures the round trip and the loss of packets to each other node, on the lanes of worker 0.

Does I/O: the event loop, and a small request to each node every few seconds.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

import msgspec

from nodedb_node.ids import NodeId, Process
from nodedb_node.membership.cluster import Node
from nodedb_node.membership.health import PEERS_MIN
from nodedb_node.membership.loss import DatagramCounts, LossMeter
from nodedb_node.rpc.reports import LinkQuality
from workers import resp

if TYPE_CHECKING:
    from nodedb_node.transport.interface import ReceivedMessage
    from nodedb_node.transport.nodelane import ProcessTransport

INTERVAL_S = 2.0
REQUESTS_PER_SECOND = 2  # a larger cluster is measured less often
WORKER_0 = Process(1)


class LinkMonitor:
    def __init__(
        self, others: Callable[[], Sequence[Node]], lane: ProcessTransport, request: Callable[[int], Awaitable[bytes]]
    ) -> None:
        """request: returns a node's reply to Type.DATAGRAMS, or raises ReplyError."""
        self._others = others
        self._lane = lane
        self._request = request
        self._meters: dict[int, LossMeter] = {}  # by link, since each connection counts from zero
        self.links: tuple[LinkQuality, ...] = ()

    def encode_counts_reply(self, request: ReceivedMessage) -> bytes:
        if (path := self._lane.path(self._lane.link_to(request.peer, request.lane))) is None:
            return b""
        return msgspec.msgpack.encode(DatagramCounts(path.datagrams_out, path.datagrams_in))

    def least_loss_ppm(self) -> int | None:
        """Returns the lasting loss on the best link, which is the node's own. With one link, the cause is unknown."""
        losses = [meter.lasting for meter in self._meters.values()]
        return round(1e6 * min(losses)) if len(losses) >= PEERS_MIN or losses == [0.0] else None

    async def run(self) -> None:
        while True:
            await asyncio.sleep(max(INTERVAL_S, len(self._others()) / REQUESTS_PER_SECOND))
            links = {node.number: self._lane.link_to(NodeId(node.node_id), WORKER_0) for node in self._others()}
            open_links = {node: link for node, link in links.items() if link is not None}
            self._meters = {link: self._meters.get(link) or LossMeter() for link in open_links.values()}
            measured = await asyncio.gather(*(self._measure(node, link) for node, link in open_links.items()))
            self.links = tuple(quality for quality in measured if quality is not None)

    async def _measure(self, node: int, link: int) -> LinkQuality | None:
        before = self._lane.path(link)
        peer = None
        with suppress(resp.ReplyError, msgspec.DecodeError):  # the node is down
            peer = msgspec.msgpack.decode(await self._request(node), type=DatagramCounts)
        if before is None or (after := self._lane.path(link)) is None:
            return None
        meter = self._meters[link]
        if peer is not None:
            meter.record(DatagramCounts(before.datagrams_out, after.datagrams_in), peer)
        return LinkQuality(node, round(after.rtt_s * 1e6), None if meter.mean is None else round(meter.mean, 4))
