"""Compares the node's disk and links with its peers', in worker 0, and publishes the verdict in the worker's metrics.

Leadership, readiness and the Sentinel port all read that one verdict. Nothing is probed or sent until a log or the
lanes are worse than their limit. Does I/O: the event loop and the disk probe.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import msgspec

from nodedb_node import log
from nodedb_node.clocks.system import now_us
from nodedb_node.host.boot import BootParams
from nodedb_node.host.disk_probe import DiskProbe
from nodedb_node.membership.health import Latencies, SlownessDetector
from nodedb_node.native.shm import SharedMemory
from workers import resp

INTERVAL_S = 0.5
PEERS = 4
REQUEST_MS = 3_000


class HealthMonitor:
    def __init__(
        self,
        boot: Callable[[], BootParams],
        shm: SharedMemory,
        link_us: Callable[[], int | None],
        loss_ppm: Callable[[], int | None],
        unreachable: Callable[[], frozenset[int]],
        request: Callable[[int], Awaitable[bytes]],
    ) -> None:
        """request: returns a node's reply to Type.HEALTH, or raises ReplyError."""
        self._boot, self._link_us, self._unreachable, self._request = boot, link_us, unreachable, request
        limits = boot().config.placement
        self._disk, self._links = (
            SlownessDetector(limits.slow_disk_ms * 1000),
            SlownessDetector(limits.slow_link_ms * 1000),
        )
        self._loss_ppm = loss_ppm
        self._loss = SlownessDetector(limits.slow_loss_percent * 10_000)
        self._probe = DiskProbe(boot().worker_dir)
        self._workers = [shm.metrics(number + 1) for number in range(boot().workers)]
        self._syncs = [(0, 0)] * len(self._workers)  # each log's count and total duration, at the last check

    def encode_health_reply(self, _: object) -> bytes:
        return msgspec.msgpack.encode(self._measure_latencies())

    async def run(self) -> None:
        while True:
            self._workers[0].slow_disk = self._disk.slow
            self._workers[0].slow_links = self._links.slow or self._loss.slow
            await asyncio.sleep(INTERVAL_S)
            if self._needs_comparison():
                own, peers = (
                    self._measure_latencies(),
                    await asyncio.gather(*map(self._fetch_node_latencies, self._peers())),
                )
                _update_slow_verdict(self._disk, "disk", own.disk_us, [peer.disk_us for peer in peers])
                _update_slow_verdict(self._links, "links", own.link_us, [peer.link_us for peer in peers])
                _update_slow_verdict(
                    self._loss,
                    "packet loss",
                    own.loss_ppm,
                    [peer.loss_ppm for peer in peers],
                    ("loss_ppm", "peers_ppm"),
                )

    def _needs_comparison(self) -> bool:
        return (
            self._disk.needs_comparison(self._slowest_log_us())
            or self._links.needs_comparison(self._link_us())
            or self._loss.needs_comparison(self._loss_ppm())
        )

    def _measure_latencies(self) -> Latencies:
        return Latencies(self._probe.measure(), self._link_us(), self._loss_ppm())

    def _slowest_log_us(self) -> int:
        """Returns the highest mean duration of a log's appends since the last call, or the age of an unfinished one."""
        before, self._syncs = self._syncs, [(m.wal_sync_us.count, m.wal_sync_us.sum) for m in self._workers]
        pairs = zip(self._syncs, before, strict=True)
        means = [(new[1] - old[1]) // (new[0] - old[0]) for new, old in pairs if new[0] > old[0]]
        return int(max(means + [m.wal_append_age_us for m in self._workers]))

    def _peers(self) -> list[int]:
        """Returns the next reachable nodes by number."""
        boot = self._boot()
        reachable = {node.number for node in boot.others} - self._unreachable()
        return sorted(reachable, key=lambda node: (node < boot.node_number, node))[:PEERS]

    async def _fetch_node_latencies(self, node: int) -> Latencies:
        try:
            return msgspec.msgpack.decode(await self._request(node), type=Latencies)
        except resp.ReplyError, msgspec.DecodeError:  # the node is down
            return Latencies()


def _update_slow_verdict(
    verdict: SlownessDetector,
    resource: str,
    own: int | None,
    peers: list[int | None],
    log_fields: tuple[str, str] = ("latency_us", "peers_us"),
) -> None:
    was_slow = verdict.slow
    verdict.update(now_us(), own, peers)
    if verdict.slow and not was_slow:
        line = "this node is much slower than its peers, which take over its groups"
        log.warning(line, resource=resource, **dict(zip(log_fields, (own, peers), strict=True)))
    elif was_slow and not verdict.slow:
        log.info("this node is no longer slower than its peers", resource=resource)
