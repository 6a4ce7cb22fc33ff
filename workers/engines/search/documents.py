"""Reads the documents that a query has found, from the workers that have them. Does I/O: it waits."""

from __future__ import annotations

import asyncio
from typing import Any

import msgspec

from nodedb_node.native.feed import ChangeFeed
from nodedb_node.native.kernels import slot_of_key
from nodedb_node.partition import worker_of_vshard
from nodedb_node.routing.table import vshard_of_slot
from workers.engines.search.page import Document, Page
from workers.engines.search.schema import Schema, length_prefixed
from workers.engines.search.wire import (
    DocumentBatch,
    FetchDocuments,
    ReadDocuments,
    ReadMatches,
    RunCommand,
)
from workers.sidecar.link import Refused, decode
from workers.sidecar.manager import MOVED, OwningWorker, Sidecar
from workers.sidecar.router import ClusterClient
from workers.sidecar.wire import Share

FILLED_BYTES_MAX = 1 << 17  # the most document bytes in a page that the worker encodes itself
DOCUMENTS = list[Document | str]  # a str is an error
Batches = list[tuple[list[int], DocumentBatch]]  # each with the positions of its keys


class DocumentReader:
    """One worker's access to documents."""

    def __init__(self, host: OwningWorker, feed: ChangeFeed, peers: ClusterClient, sidecar: Sidecar[Schema]) -> None:
        self._host, self._feed, self._ask, self._sidecar = host, feed, peers.ask, sidecar

    async def fill_page(self, asked: RunCommand, page: Page) -> bool:
        """Reads the page's documents. Returns False if they are large or unreadable, or have changed."""
        assert page.unread is not None
        wanted = FetchDocuments(asked.index, page.keys, page.fingerprints, [page.unread.names], asked.since_us)
        documents, size = dict[int, Any](), 0
        for places, batch in await self.fetch(wanted, whole=False):
            size += len(batch.contents[0])
            if batch.changed or size > FILLED_BYTES_MAX:
                return False
            documents.update(zip(places, decode(batch.contents[0], DOCUMENTS), strict=True))
        if len(documents) < len(page.rows) or str in map(type, documents.values()):
            return False
        page.add_documents([documents[at] for at in range(len(documents))])
        return True

    def read_local(self, wanted: FetchDocuments) -> DocumentBatch:
        """Reads the first documents from this worker's rows."""
        keys, place = length_prefixed(wanted.keys), self._sidecar.feed_slot(wanted.index)
        batch = _batch_of(
            [self._feed.documents(keys, length_prefixed(names or ()), wanted.since_us) for names in wanted.selections]
        )
        changed = self._feed.changed_records(place, keys, wanted.fingerprints[: batch.count])
        return DocumentBatch(batch.count, batch.contents, changed)

    async def fetch(self, wanted: FetchDocuments, whole: bool = True) -> Batches:
        """Reads documents from their leaders, or with `since_us` from this node's replicas. Without `whole`, it
        leaves out what does not fit into a worker's first reply."""
        if (batch := self.read_local(wanted)).count == len(wanted.keys):
            return [([*range(batch.count)], batch)]
        boot, routes, places = self._host.boot, self._host.page.routes(), dict[tuple[int, int], list[int]]()
        for at in range(batch.count, len(wanted.keys)):
            route = routes[vshard := vshard_of_slot(slot_of_key(wanted.keys[at]))]
            if wanted.since_us:
                places.setdefault((boot.node_number, worker_of_vshard(vshard, boot.groups, boot.workers)), []).append(
                    at
                )
            else:
                places.setdefault((route.node, route.worker), []).append(at)
        told = [self._fetch_from(Share(*place, b""), wanted, found, whole) for place, found in places.items()]
        rest = await asyncio.gather(*told) if len(told) > 1 else [await told[0]]
        return [([*range(batch.count)], batch), *(part for parts in rest for part in parts)]

    async def _fetch_from(self, share: Share, wanted: FetchDocuments, places: list[int], whole: bool) -> Batches:
        parts = []
        while places:
            fingerprints = [wanted.fingerprints[at] for at in places if wanted.fingerprints]
            some = msgspec.structs.replace(wanted, keys=[wanted.keys[at] for at in places], fingerprints=fingerprints)
            if (share.node, share.worker) == (self._host.boot.node_number, int(self._host.boot.worker)):
                batch = self.read_local(some)
            elif fingerprints:
                batch = decode(await self._ask(share.worker, ReadMatches(some, share)), DocumentBatch)
            else:
                keys = length_prefixed(some.keys)
                asked = [ReadDocuments(keys, length_prefixed(names or ()), share) for names in some.selections]
                batch = _batch_of([await self._ask(share.worker, one) for one in asked])
            if not batch.count:
                raise Refused(MOVED)
            parts.append((places[: batch.count], batch))
            places = places[batch.count :] if whole else []
        return parts


def _batch_of(contents: list[bytes]) -> DocumentBatch:
    """Each of `contents` is an array with a 32-bit length: csrc/groups/vshard/search_documents.h."""
    return DocumentBatch(min(int.from_bytes(one[1:5]) for one in contents), [*map(msgspec.Raw, contents)])
