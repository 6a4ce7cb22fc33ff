"""The nodes of one cluster, as a receiver calls them. World file: connections.

Invariant: a call to a node that is gone or silent ends with Broken, and the next call connects again.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from typing import Any, Protocol

from nodedb_node.mirror import secure, wire
from nodedb_node.mirror.link import Broken, Link
from nodedb_node.mirror.source import Copies, Source

SILENT_S = 10.0
LOOK_S = 1.0
Address = tuple[str, int]


class Peers(Protocol):
    def nodes(self) -> list[str]:
        """Their ids."""

    async def call(self, node: str, request: wire.ToNode, kind: Any) -> Any:
        """Raises Refused."""

    def close(self) -> None: ...


class Connections:
    """One connection to each node that was called."""

    def __init__(self, fingerprint: bytes, hello: wire.Hello) -> None:
        self._fingerprint, self._hello = fingerprint, hello
        self._links: dict[str, Link] = {}
        self._connecting = defaultdict[str, asyncio.Lock](asyncio.Lock)

    async def call(self, node: str, addresses: list[Address], request: wire.ToNode, kind: Any) -> Any:
        """addresses: where the node may be, in the order in which they are tried."""
        link = await self._link(node, addresses)
        reply = asyncio.ensure_future(link.call(request, kind))
        try:
            while not (await asyncio.wait([reply], timeout=LOOK_S))[0]:
                if link.silent_s > SILENT_S and not isinstance(request, wire.Forward):
                    link.close()
            return reply.result()
        finally:
            reply.cancel()

    async def _link(self, node: str, addresses: list[Address]) -> Link:
        async with self._connecting[node]:
            failure = Broken(f"node {node[:8]} has not opened its mirror port")
            for host, port in addresses:
                if node in self._links and not self._links[node].ended.done():
                    break
                try:
                    self._links[node] = await secure.connect(host, port, self._fingerprint, self._hello)
                except Broken as error:
                    failure = error
            if node not in self._links or self._links[node].ended.done():
                raise failure
            return self._links[node]

    def close(self) -> None:
        for link in self._links.values():
            link.close()


class OwnPeers:
    """The nodes of this cluster. This node is called without a connection."""

    def __init__(self, source: Source) -> None:
        self._source, self._node, self._copies = source, source.node, Copies(source)
        identity = self._node.state.identity
        assert identity is not None
        self._connections = Connections(secure.fingerprint_of(identity), wire.Hello(0, identity.secret))

    def nodes(self) -> list[str]:
        return list(self._node.view.hosts) or [self._node.boot.node_id]

    async def call(self, node: str, request: wire.ToNode, kind: Any) -> Any:
        if node == self._node.boot.node_id:
            assert isinstance(request, wire.Fetch | wire.Copy)
            return await (
                self._source.fetch(0, request) if isinstance(request, wire.Fetch) else self._copies.copy(request)
            )
        host, port = self._node.view.hosts.get(node), self._node.state.ports.get(node)
        return await self._connections.call(node, [(host, port)] if host and port else [], request, kind)

    def close(self) -> None:
        self._connections.close()
        self._copies.close()
