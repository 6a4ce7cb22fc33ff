"""Connects one worker to its engines: passes on catalog changes and changed rows, and routes requests.

The router knows engines only through the Service protocol; workers/engines/registry.py lists them.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, ClassVar, Generic, Protocol, TypeVar

import msgspec

from nodedb_node.errors import Kind
from nodedb_node.native.feed import FeedEngine
from nodedb_node.native.store import FENCE_LOADING
from nodedb_node.partition import VSHARDS, worker_of_vshard
from nodedb_node.routing.table import Route
from workers.sidecar.link import Refused
from workers.sidecar.manager import Host, Sidecar
from workers.sidecar.wire import Routed, Share

NO_LEADER = "CLUSTERDOWN some keys have no leader now: try again in a moment"

C = TypeVar("C")
C_contra = TypeVar("C_contra", contravariant=True)
S = TypeVar("S")


class Peers(Protocol):
    """How a service reaches the rest of the cluster."""

    def shares(self) -> list[Share]:
        """The current leaders' shares, which cover each vShard exactly once. Raises Refused."""

    def shares_of(self, vshards: Iterable[int]) -> list[Share]:
        """The same for only these vShards."""

    def require_loaded(self, share: Share) -> None:
        """Raises Refused while the rows of this worker's share are being replaced."""

    async def ask(self, worker: int, request: Routed) -> bytes:
        """The msgpack reply of the worker with this number on the node of the request's share. Raises ReplyError."""

    async def call(self, worker: int, vshard: int, argv: list[bytes]) -> bytes:
        """Runs an internal command in a worker of this node, and returns its RESP reply."""

    def publish(self, channel: bytes, message: bytes) -> None:
        """Sends a message to the channel's subscribers on all nodes."""


class Service(Protocol[C_contra]):
    """The part of an engine that runs in the worker."""

    FEED: ClassVar[int]  # its ND_FEED_* number in csrc/groups/engines/feed.h
    REQUESTS: ClassVar[tuple[type, ...]]  # the Routed message types that `answer` takes

    def __init__(self, host: Host, feed: FeedEngine, peers: Peers) -> None: ...

    @property
    def sidecar(self) -> Sidecar[Any]: ...

    def adopt(self, catalog: C_contra, /) -> None:
        """Takes its declarations from a new version of the catalog."""

    async def answer(self, request: Any) -> Any:
        """The reply to a request about this worker's share, ready for msgpack. Raises Refused."""

    def copy_metrics(self, metrics: Any) -> None:
        """Writes its metrics into the worker's nd_metrics."""


class Feedless(Protocol):
    """The part of an engine that runs in the worker, if it follows no rows (workers/sidecar/on_demand.py)."""

    REQUESTS: ClassVar[tuple[type, ...]]

    async def answer(self, request: Any) -> Any: ...
    def copy_metrics(self, metrics: Any) -> None: ...


class Calls(Protocol):
    """The worker's calls to other workers and to subscribers."""

    async def call(self, worker: int, vshard: int, argv: list[bytes]) -> bytes: ...
    async def ask(self, workers: Iterable[int], question: Routed, answer: Any) -> list[Any]: ...
    def publish(self, channel: bytes, message: bytes) -> None: ...


class Router(Generic[C]):
    """The services of one worker. It is also their Peers."""

    def __init__(self, host: Host, calls: Calls, engines: Sequence[type[Service[C]]], catalog: type[C]) -> None:
        assert len({engine.FEED for engine in engines}) == len(engines), "each engine needs its own feed"
        self._host, self._calls, self._catalog = host, calls, catalog
        self._routes: list[Route] = []  # from which _shares was computed
        self._shares: list[Share] = []
        self.version = 0  # of the catalog
        self._services = [engine(host, FeedEngine(host.engine, engine.FEED), self) for engine in engines]
        self._sidecars = [service.sidecar for service in self._services]
        self._attached: list[Feedless] = []
        self._by_request: dict[type, Feedless] = {}
        for service in self._services:
            self.attach(service)

    def attach(self, service: Feedless) -> None:
        """Routes the service's requests to it, and collects its metrics."""
        self._attached.append(service)
        self._by_request |= dict.fromkeys(service.REQUESTS, service)

    def service(self, engine: type[S]) -> S:
        """This worker's service of an engine."""
        return next(service for service in self._services if isinstance(service, engine))

    def adopt(self, version: int, data: bytes) -> None:
        """Hands the catalog to all services, unless they already have this version or a newer one."""
        if version > self.version:
            self.version = version
            catalog = msgspec.msgpack.decode(data, type=self._catalog)
            for service in self._services:
                service.adopt(catalog)
        elif not self.version:  # nothing was ever declared
            self._host.engine.protect_tables([])

    @property
    def active(self) -> bool:
        """Whether any sidecar follows rows."""
        for sidecar in self._sidecars:  # noqa: SIM110 - runs in every turn, where a generator costs too much
            if sidecar.active:
                return True
        return False

    @property
    def filling(self) -> bool:
        """Whether any sidecar is still being filled. The worker should not become a leader until then."""
        return any(sidecar.filling for sidecar in self._sidecars)

    def pump(self) -> None:
        """Sends changed rows to the sidecars that follow them."""
        for sidecar in self._sidecars:
            if sidecar.active:
                sidecar.pump()

    def copy_metrics(self, metrics: Any) -> None:
        """Writes all services' metrics into the worker's nd_metrics."""
        for service in self._attached:
            service.copy_metrics(metrics)

    async def answer(self, request: Routed) -> Any:
        """The reply of the service that declared the request's type. Raises Refused."""
        self.require_loaded(request.share)
        return await self._by_request[type(request)].answer(request)

    # ---- Peers ----

    def shares(self) -> list[Share]:
        routes = self._host.page.routes()
        if routes is not self._routes:
            self._shares, self._routes = self.shares_of(range(VSHARDS)), routes
        return self._shares

    def shares_of(self, vshards: Iterable[int]) -> list[Share]:
        routes, found = self._host.page.routes(), dict[tuple[int, int], int]()
        for vshard in vshards:
            route = routes[vshard]
            if not route.serving:
                raise Refused(NO_LEADER)
            leader = route.node, int(route.worker)
            found[leader] = found.get(leader, 0) | 1 << vshard
        return [Share(*leader, bits.to_bytes(VSHARDS // 8, "little")) for leader, bits in found.items()]

    def require_loaded(self, share: Share) -> None:
        bits = int.from_bytes(share.vshards, "little")
        if bits and self._host.store.fence(bits.bit_length() - 1) == FENCE_LOADING:
            raise Refused(Kind.LOADING.value)

    async def ask(self, worker: int, request: Routed) -> bytes:
        boot, node = self._host.boot, request.share.node
        if boot.cluster is not None and node != boot.node_number:  # the worker that relays it needs a lane to that one
            starts = next((boot.cluster.bounds(one) for one in boot.others if one.number == node), ())
            worker = worker_of_vshard(starts[worker] if worker < len(starts) else 0, boot.groups, boot.workers)
        return bytes((await self._calls.ask([worker], request, msgspec.Raw))[0])

    async def call(self, worker: int, vshard: int, argv: list[bytes]) -> bytes:
        return await self._calls.call(worker, vshard, argv)

    def publish(self, channel: bytes, message: bytes) -> None:
        self._calls.publish(channel, message)
