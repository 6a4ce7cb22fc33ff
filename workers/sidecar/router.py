"""Connects one worker to its engines: passes on catalog changes and changed rows, and routes requests.

The router knows engines only through the Service protocol; workers/engines/registry.py lists them. Does I/O: it
waits for leaders.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any, ClassVar, Protocol

import msgspec

from nodedb_node.errors import Kind
from nodedb_node.native.feed import ChangeFeed, resume_paced_clients, start_pacing
from nodedb_node.native.metrics import EngineState
from nodedb_node.native.store import DAMAGED, FENCE_LOADING
from nodedb_node.partition import VSHARDS, worker_of_vshard
from nodedb_node.routing.table import Route
from workers.sidecar.link import Refused
from workers.sidecar.manager import MOVED_S, OwningWorker, Sidecar
from workers.sidecar.moments import Moments
from workers.sidecar.replicas import ReplicaBarrier
from workers.sidecar.wire import Routed, Share

NO_LEADER = "CLUSTERDOWN some keys have no leader now: try again in a moment"
HAND_OVER_S = 0.5  # how long a query waits for groups that are between two leaders


class ClusterClient(Protocol):
    """How a service reaches the rest of the cluster."""

    moments: Moments
    replicas: ReplicaBarrier

    def shares(self) -> list[Share]:
        """The current leaders' shares, which cover each vShard exactly once. Raises Refused."""

    async def recent_shares(self) -> list[Share]:
        """Like `shares`, but the groups need not have their leaders at the same instant. Raises Refused."""

    def group_vshards_by_leader(self, vshards: Iterable[int]) -> list[Share]:
        """Groups these vShards by their current leader. Raises Refused if one has none."""

    def require_loaded(self, share: Share) -> None:
        """Raises Refused while the rows of this worker's share are being replaced."""

    async def ask(self, worker: int, request: Routed) -> bytes:
        """Sends a request to a worker on the node in `request.share`, and returns its msgpack reply. Raises
        ReplyError."""

    async def call(self, worker: int, vshard: int, argv: list[bytes]) -> bytes:
        """Runs an internal command in a worker of this node, and returns its RESP reply."""

    def publish(self, channel: bytes, message: bytes) -> None:
        """Sends a message to the channel's subscribers on all nodes."""


class Service[C](Protocol):
    """The part of an engine that runs in the worker."""

    FEED: ClassVar[int]  # the engine's ND_FEED_* number in csrc/groups/engines/feed.h
    REQUESTS: ClassVar[tuple[type, ...]]  # the Routed message types that `answer` takes

    def __init__(self, host: OwningWorker, feed: ChangeFeed, peers: ClusterClient) -> None: ...

    @property
    def sidecar(self) -> Sidecar[Any]: ...

    def adopt(self, catalog: C, /) -> None:
        """Applies the engine's declarations from a new version of the catalog."""

    async def answer(self, request: Any) -> Any:
        """The reply to a request about this worker's share, ready for msgpack. Raises Refused."""

    def copy_metrics(self, metrics: Any) -> None:
        """Writes the engine's metrics into the worker's nd_metrics."""


class FeedlessService(Protocol):
    """The worker's side of an engine that has no change feed (workers/sidecar/on_demand.py)."""

    REQUESTS: ClassVar[tuple[type, ...]]

    async def answer(self, request: Any) -> Any: ...
    def copy_metrics(self, metrics: Any) -> None: ...


class WorkerCalls(Protocol):
    """The worker's calls to other workers and to subscribers."""

    async def call(self, worker: int, vshard: int, argv: list[bytes]) -> bytes: ...
    async def ask(self, workers: Iterable[int], question: Routed, answer: Any) -> list[Any]: ...
    def publish(self, channel: bytes, message: bytes) -> None: ...


class Router[C]:
    """Owns one worker's engine services, and implements ClusterClient for them."""

    def __init__(
        self, host: OwningWorker, calls: WorkerCalls, engines: Sequence[type[Service[C]]], catalog: type[C]
    ) -> None:
        assert len({engine.FEED for engine in engines}) == len(engines), "each engine needs its own feed"
        self._host, self._calls, self._catalog = host, calls, catalog
        self._routes: list[Route] = []  # the routing table from which _shares was computed
        self._shares: list[Share] = []
        self.version = 0  # the version of the catalog
        self._has_catalog = False
        self.state = host.metrics.engines_state = EngineState.FILLING  # as of the last tick
        self.replicas = ReplicaBarrier(host, ChangeFeed(host.engine, 0))
        self.moments = Moments(host, self)
        start_pacing(host.engine, host.shm)
        self._services = [engine(host, ChangeFeed(host.engine, engine.FEED), self) for engine in engines]
        self._sidecars = [service.sidecar for service in self._services]
        self._attached: list[FeedlessService] = []
        self._by_request: dict[type, FeedlessService] = {}
        self.attach(self.moments)
        for service in self._services:
            self.attach(service)

    def attach(self, service: FeedlessService) -> None:
        """Routes the service's requests to it, and collects its metrics."""
        self._attached.append(service)
        self._by_request |= dict.fromkeys(service.REQUESTS, service)

    def service[S](self, engine: type[S]) -> S:
        """This worker's service of an engine."""
        return next(service for service in self._services if isinstance(service, engine))

    def adopt(self, version: int, data: bytes) -> None:
        """Hands the catalog to all services, unless they already have this version or a newer one."""
        self._has_catalog = True
        if version > self.version:
            self.version = version
            catalog = msgspec.msgpack.decode(data, type=self._catalog)
            for service in self._services:
                service.adopt(catalog)
        elif not self.version:  # nothing was ever declared
            self._host.engine.protect_tables([])

    @property
    def awaits_commits(self) -> bool:
        """Whether a sidecar or a query must hear of each commit."""
        for sidecar in self._sidecars:  # runs in every turn, where a generator costs too much
            if sidecar.active and not sidecar.gathers_changes:
                return True
        return self.replicas.has_waiters

    def tick(self) -> bool:
        """Checks the sidecars, and updates `state`. Returns True if clients have been resumed, which need a turn."""
        host = self._host
        host.sidecar_health.tick(host.loop.time(), host.engine.timeouts.command_ms / 1000, host.metrics)
        if self._has_catalog:
            for sidecar in self._sidecars:
                sidecar.tick()
            self.state = host.metrics.engines_state = max(sidecar.state for sidecar in self._sidecars)
        self.replicas.wake()
        return resume_paced_clients(host.engine)

    def send_changes(self) -> None:
        """Sends changed rows to the sidecars that follow them."""
        self.replicas.wake()
        for sidecar in self._sidecars:
            if sidecar.active:
                sidecar.send_changes()

    def copy_metrics(self, metrics: Any) -> None:
        """Writes all services' metrics into the worker's nd_metrics."""
        for service in self._attached:
            service.copy_metrics(metrics)

    async def answer(self, request: Routed) -> Any:
        """Passes a request to the service that handles its type, and returns the reply. Raises Refused."""
        self.require_loaded(request.share)
        return await self._by_request[type(request)].answer(request)

    # ---- ClusterClient ----

    def shares(self) -> list[Share]:
        routes = self._host.page.routes()
        if routes is not self._routes:
            self._shares, self._routes = self.group_vshards_by_leader(range(VSHARDS)), routes
        return self._shares

    async def recent_shares(self) -> list[Share]:
        with suppress(Refused):
            return self.shares()
        routes, until_s = self._host.page.routes(), self._host.loop.time() + HAND_OVER_S
        while not all(route.serving for route in routes) and self._host.loop.time() < until_s:
            await asyncio.sleep(MOVED_S)
            routes = [new if new.serving else old for old, new in zip(routes, self._host.page.routes(), strict=True)]
        return _shares_of(routes, range(VSHARDS))

    def group_vshards_by_leader(self, vshards: Iterable[int]) -> list[Share]:
        return _shares_of(self._host.page.routes(), vshards)

    def require_loaded(self, share: Share) -> None:
        bits = int.from_bytes(share.vshards, "little")
        try:
            if bits and self._host.store.mirror_fence_state(bits.bit_length() - 1) == FENCE_LOADING:
                raise Refused(Kind.LOADING.value)
        except OSError as error:
            if error.errno != DAMAGED:
                raise
            raise Refused(Kind.DAMAGED.value.format(vshard=bits.bit_length() - 1)) from error

    async def ask(self, worker: int, request: Routed) -> bytes:
        boot, node = self._host.boot, request.share.node
        if boot.cluster is not None and node != boot.node_number:  # relay through a worker with a lane to the target
            starts = next((boot.cluster.bounds(one) for one in boot.others if one.number == node), ())
            worker = worker_of_vshard(starts[worker] if worker < len(starts) else 0, boot.groups, boot.workers)
        return bytes((await self._calls.ask([worker], request, msgspec.Raw))[0])

    async def call(self, worker: int, vshard: int, argv: list[bytes]) -> bytes:
        return await self._calls.call(worker, vshard, argv)

    def publish(self, channel: bytes, message: bytes) -> None:
        self._calls.publish(channel, message)


def _shares_of(routes: list[Route], vshards: Iterable[int]) -> list[Share]:
    found = dict[tuple[int, int], int]()
    for vshard in vshards:
        route = routes[vshard]
        if not route.serving:
            raise Refused(NO_LEADER)
        leader = route.node, int(route.worker)
        found[leader] = found.get(leader, 0) | 1 << vshard
    return [Share(*leader, bits.to_bytes(VSHARDS // 8, "little")) for leader, bits in found.items()]
