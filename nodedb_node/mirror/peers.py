"""The nodes of one cluster, as a receiver calls them. Does I/O: connections.

Invariant: a call to a node that is gone or silent ends with ConnectionFailed, and the next call connects again.
"""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from typing import Any, Protocol

from nodedb_node.membership.mirrors import Address, UpstreamCluster
from nodedb_node.membership.rules import Refused
from nodedb_node.mirror import secure, wire
from nodedb_node.mirror.link import ConnectionFailed, RpcConnection
from nodedb_node.mirror.stream.source import CopyServer, LogServer

SILENT_S = 10.0
POLL_S = 1.0
STALL_WINDOW_S = 60.0  # after two stalled QUIC connections within this time, the next one uses TCP
Connect = Callable[[str, int, bytes, wire.Hello], Awaitable[RpcConnection]]


class ClusterClient(Protocol):
    def nodes(self) -> list[str]:
        """Returns the ids of the cluster's nodes."""

    async def call(self, node: str, request: wire.ToNode, kind: Any) -> Any:
        """Sends the request to the node, and returns its reply decoded as `kind`. Raises Refused."""

    def close(self) -> None: ...


class ConnectionPool:
    """A pool with one connection per node, opened on first use."""

    def __init__(self, connect: Connect, fingerprint: bytes, hello: Callable[[], wire.Hello]) -> None:
        self._connect, self._fingerprint, self._hello = connect, fingerprint, hello
        self._links: dict[str, RpcConnection] = {}
        self._connecting = defaultdict[str, asyncio.Lock](asyncio.Lock)
        self._stalls = defaultdict[str, dict[RpcConnection, float]](
            dict
        )  # by node: when QUIC connections were lost in a stall

    async def call(self, node: str, addresses: list[Address], request: wire.ToNode, kind: Any) -> Any:
        """Sends the request and returns the reply. addresses: the node's possible addresses, tried in order."""
        link = await self._get_or_connect(node, addresses)
        reply = asyncio.ensure_future(link.call(request, kind))
        is_stalled = False
        try:
            while not (await asyncio.wait([reply], timeout=POLL_S))[0]:
                is_stalled = link.silent_s > SILENT_S / 2
                if link.silent_s > SILENT_S and not isinstance(request, wire.ForwardAdminRequest):
                    link.close()
            return reply.result()
        except ConnectionFailed:
            if is_stalled and link.transport == "quic":
                self._stalls[node][link] = time.monotonic()
            raise
        finally:
            reply.cancel()

    def transport(self) -> str:
        return "+".join(sorted({link.transport for link in self._links.values() if not link.ended.done()}))

    async def _get_or_connect(self, node: str, addresses: list[Address]) -> RpcConnection:
        async with self._connecting[node]:
            failure = ConnectionFailed(f"node {node[:8]} has not opened its mirror port")
            for host, port in addresses:
                if node in self._links and not self._links[node].ended.done():
                    break
                try:
                    self._links[node] = await self._dial(node, host, port)
                except ConnectionFailed as error:
                    failure = error
            if node not in self._links or self._links[node].ended.done():
                raise failure
            return self._links[node]

    async def _dial(self, node: str, host: str, port: int) -> RpcConnection:
        """Connects to the node. Prefers TCP if QUIC keeps stalling, as on a path that drops only large UDP packets."""
        since_s = time.monotonic() - STALL_WINDOW_S
        self._stalls[node] = {link: at_s for link, at_s in self._stalls[node].items() if at_s > since_s}
        if len(self._stalls[node]) > 1:
            with suppress(ConnectionFailed):
                return await secure.connect_tcp(host, port, self._fingerprint, self._hello())
        return await self._connect(host, port, self._fingerprint, self._hello())

    def close(self) -> None:
        for link in self._links.values():
            link.close()


class LocalClusterClient:
    """Sends requests to the nodes of this cluster. Requests for the local node need no connection."""

    def __init__(self, source: LogServer) -> None:
        self._source, self._node, self._copies = source, source.node, CopyServer(source)
        identity = self._node.state.identity
        assert identity is not None
        self._connections = ConnectionPool(secure.connect_tcp, secure.identity_fingerprint(identity), self._hello)

    def _hello(self) -> wire.Hello:
        identity = self._node.state.identity
        assert identity is not None
        return wire.Hello(0, identity.secret)

    def nodes(self) -> list[str]:
        return list(self._node.view.hosts) or [self._node.boot.node_id]

    async def call(self, node: str, request: wire.ToNode, kind: Any) -> Any:
        if node == self._node.boot.node_id:
            if isinstance(request, wire.GetVShardHashes):
                return await self._source.hashes(request)
            if isinstance(request, wire.CheckStoredRows):
                return self._node.audits.poll(request.token)
            assert isinstance(request, wire.FetchLog | wire.CopyRows)
            return await (
                self._source.fetch(0, request) if isinstance(request, wire.FetchLog) else self._copies.copy(request)
            )
        host, port = self._node.view.hosts.get(node), self._node.state.ports.get(node)
        return await self._connections.call(node, [(host, port)] if host and port else [], request, kind)

    def close(self) -> None:
        self._connections.close()
        self._copies.close()


class SourceClusterClient:
    """Sends requests to the nodes of a mirror's source. For the seed node, the operator's address is tried first."""

    def __init__(self, upstream: UpstreamCluster, addresses: Callable[[], dict[str, Address]]) -> None:
        self._upstream, self._addresses, access = upstream, addresses, upstream.access
        self._connections = ConnectionPool(
            secure.connect, access.fingerprint, lambda: wire.Hello(access.id, access.secret)
        )
        self.transport = self._connections.transport

    def nodes(self) -> list[str]:
        return list(self._addresses()) or [self._upstream.seed_node]

    async def call(self, node: str, request: wire.ToNode, kind: Any) -> Any:
        known = (self._upstream.seed if node == self._upstream.seed_node else None, self._addresses().get(node))
        return await self._connections.call(node, [one for one in dict.fromkeys(known) if one], request, kind)

    def close(self) -> None:
        self._connections.close()


async def greet_source(upstream: UpstreamCluster, owner: str) -> wire.ClusterDescription:
    """Greets all nodes of the source at once, and returns the first reply. Raises Refused if all fail."""
    with closing(SourceClusterClient(upstream, lambda: upstream.addresses)) as peers:
        calls = [
            asyncio.ensure_future(peers.call(node, wire.DescribeCluster(owner), wire.ClusterDescription))
            for node in peers.nodes()
        ]
        failures = []
        try:
            for call in asyncio.as_completed(calls):
                try:
                    welcome: wire.ClusterDescription = await call
                    return welcome
                except Refused as error:
                    failures.append(error)
        finally:
            for task in calls:
                task.cancel()
    raise failures[0]
