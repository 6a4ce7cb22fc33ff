"""The worker's side of search: passes requests from clients and other workers to its index process.

Does I/O: it waits.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any, ClassVar

import msgspec

from nodedb_node._native import lib
from nodedb_node.membership.levels import SEARCH_RULES
from nodedb_node.native.feed import ChangeFeed
from nodedb_node.native.kernels import slot_of_key
from nodedb_node.native.metrics import IndexRow, publish_index_metrics
from nodedb_node.partition import VSHARDS
from nodedb_node.routing.table import vshard_of_slot
from workers import resp
from workers.engines.search.info import Progress
from workers.engines.search.page import Document, Page
from workers.engines.search.schema import IndexCatalog, Schema, length_prefixed, to_bytes
from workers.engines.search.wire import (
    UNKNOWN,
    CompletePage,
    CountVectors,
    DocumentBatch,
    FetchDocuments,
    GetIndexProgress,
    GetIndexStats,
    IndexStats,
    OpenIndexes,
    PeerQuery,
    PublishCrossings,
    QueryIndex,
    ReadCursor,
    ReadDocuments,
    ReadMatches,
    Rescan,
    ResendRows,
    RunCommand,
    Scatter,
    ToWorker,
)
from workers.sidecar import hnsw_files
from workers.sidecar.link import Link, Refused, decode
from workers.sidecar.manager import MOVED, MOVED_S, PATIENCE, OwningWorker, Sidecar, SidecarSpec
from workers.sidecar.metrics import SILENT_S, MetricsPoller, index_state, metrics_row_or_down
from workers.sidecar.router import ClusterClient
from workers.sidecar.wire import Share

FENCE = "__fence__:"  # prefix of the channel on which a geofence's crossings are published
INDEXES = SidecarSpec("workers.engines.search", "index", "index", UNKNOWN, base_bytes=36 << 20)
FILLED_BYTES_MAX = 1 << 17  # the most document bytes in a page that the worker encodes itself
RETRIED = ("TRYAGAIN", "CLUSTERDOWN")  # not all of NOT_APPLIED: OVERLOAD and DEADLINE go to the client at once
REPLY = bytes | Page
DOCUMENTS = list[Document | str]  # a str is an error


class SearchService:
    """One worker's search service, which passes queries to its index process."""

    FEED: ClassVar[int] = lib.ND_FEED_SEARCH
    REQUESTS: ClassVar[tuple[type, ...]] = (QueryIndex, GetIndexProgress, ReadDocuments, ReadMatches)

    def __init__(self, host: OwningWorker, feed: ChangeFeed, peers: ClusterClient) -> None:
        self._host, self._ask, self._shares, self._publish = host, peers.ask, peers.shares, peers.publish
        self._feed = feed
        self.sidecar = Sidecar[Schema](host, feed, INDEXES, self._on_process_request, self._build_open_index_request)
        self.schemas = IndexCatalog()
        self.vectors: dict[int, int] = {}  # the number of vectors in each vShard, as of the last poll
        self._legacy = self.sidecar.cluster_apply_level < SEARCH_RULES
        self._poller = MetricsPoller(self.sidecar.spawn, self._metric_rows, publish_index_metrics)

    def adopt(self, schemas: IndexCatalog) -> None:
        """Applies a new version of the cluster's index catalog."""
        self.schemas = schemas
        self.sidecar.set_declarations(msgspec.structs.replace(index, legacy=self._legacy) for index in schemas.indexes)
        if not schemas.indexes:  # no index process will start, so delete the saved HNSW graphs here
            self.sidecar.spawn(hnsw_files.prune_graph_files(f"{self._host.boot.worker_dir}/{hnsw_files.INDEXES}"))

    def _rebuild_on_level_change(self) -> None:
        """Rebuilds the indexes when the cluster's apply level changes the tokenizer, which must agree on all nodes."""
        if self._legacy != (self.sidecar.cluster_apply_level < SEARCH_RULES):
            self._legacy = not self._legacy
            self.sidecar.restart()
            self.adopt(self.schemas)

    def _build_open_index_request(self, indexes: dict[int, Schema]) -> OpenIndexes:
        return OpenIndexes(indexes, self.schemas.fences, self.schemas.lexicon)

    # ---- requests ----

    async def command(self, number: int, argv: list[bytes], version: int) -> bytes:
        """Runs a client's command in the index process, and returns its reply. It waits out temporary failures, such as
        a change of leader. Raises Refused."""
        deadline_ms = self._host.boot.config.clients.deadline_ms
        until = self._host.loop.time() + deadline_ms * PATIENCE / 1000
        while True:
            try:
                async with asyncio.timeout(deadline_ms / 1000):
                    return await self._try_command(number, argv, version, deadline_ms)
            except TimeoutError:
                raise Refused("DEADLINE the index did not answer in time: narrow the query, or try again") from None
            except resp.ReplyError as error:
                if not str(error).startswith(RETRIED) or self._host.loop.time() > until:
                    raise
                await asyncio.sleep(MOVED_S)

    async def _try_command(self, number: int, argv: list[bytes], version: int, deadline_ms: int) -> bytes:
        boot = self._host.boot
        place, others, vshards = (boot.node_number, int(boot.worker)), list[Share](), bytes(VSHARDS // 8)
        for share in self._shares():
            if (share.node, share.worker) == place:
                vshards = share.vshards
            else:
                others.append(share)
        usual_ms = int(self.schemas.settings.get("TIMEOUT", 0))
        self._rebuild_on_level_change()
        link = await self.sidecar.wait_caught_up([number], vshards)
        asked = RunCommand(
            number, argv, version, deadline_ms, self.sidecar.cluster_apply_level, usual_ms, vshards, others, not others
        )
        found: bytes | Page = await link.call(asked, REPLY)
        if isinstance(found, bytes):
            return found
        return (
            found.encode_reply(version)
            if self._fill_page_with_documents(number, found)
            else bytes(await link.call(CompletePage(asked, found), bytes))
        )

    def _fill_page_with_documents(self, number: int, page: Page) -> bool:
        """Reads the page's documents. Returns False if they are large or unreadable, or have changed or moved."""
        assert page.unread is not None
        batch = self._read_batch(FetchDocuments(number, page.keys, page.fingerprints, [page.unread.names]))
        is_usable = not batch.changed and len(batch.contents[0]) <= FILLED_BYTES_MAX
        documents = decode(batch.contents[0], DOCUMENTS) if is_usable else []
        if len(documents) < len(page.rows) or str in map(type, documents):
            return False
        page.add_documents(documents)
        return True

    def has_worker(self, node: int, worker: int) -> bool:
        boot = self._host.boot
        workers = {one.number: one.workers for one in boot.others} | {boot.node_number: boot.workers}
        return worker < workers.get(node, 0)

    async def read_cursor(self, question: ReadCursor, owner: Share) -> bytes:
        """Returns the reply of the index process that has the cursor. Raises ReplyError."""
        asked = QueryIndex(question.index, msgspec.msgpack.encode(question), owner)
        return msgspec.msgpack.decode(await self._ask(owner.worker, asked), type=bytes)

    async def answer(self, request: QueryIndex | GetIndexProgress | ReadDocuments | ReadMatches) -> Any:
        """The reply to another worker's request about this worker's share; raises Refused."""
        match request:
            case QueryIndex(index, question, share):
                return msgspec.Raw(await self._query_worker_vshards(index, question, share))
            case GetIndexProgress(index, share):
                return await self.local_indexing_progress(index, share)
            case ReadDocuments(keys, names, _):
                return msgspec.Raw(self._feed.documents(keys, names))
            case ReadMatches(wanted, _):
                return self._read_batch(wanted)

    async def _query_worker_vshards(self, number: int, question: bytes, share: Share) -> bytes:
        self._rebuild_on_level_change()
        link = await self.sidecar.wait_caught_up([number], share.vshards)
        return bytes(await link.call(PeerQuery(question, share.vshards), msgspec.Raw))

    async def local_indexing_progress(self, number: int, share: Share) -> Progress:
        """Returns the index's backfill progress and statistics. Raises Refused."""
        left, link = self.sidecar.vshards_left_to_scan(number), self.sidecar.require_link()
        part, parts = (
            PeerQuery(msgspec.msgpack.encode(GetIndexStats(number)), share.vshards),
            VSHARDS // self._host.boot.workers,
        )
        return Progress(left, parts, await link.call(part, IndexStats))

    def copy_metrics(self, metrics: Any) -> None:
        """Writes the search metrics into the worker's nd_metrics."""
        metrics.index_behind, metrics.index_starts = self.sidecar.unsent_changes, self.sidecar.starts
        self._rebuild_on_level_change()
        self._poller.poll(metrics, self.sidecar.active)

    async def _metric_rows(self) -> list[IndexRow]:
        rows = [await metrics_row_or_down(schema.name, self._metric_row(schema)) for schema in self.schemas.indexes]
        with suppress(Refused, TimeoutError):
            async with asyncio.timeout(SILENT_S):
                self.vectors = await self.sidecar.require_link().call(CountVectors(), dict[int, int]) if rows else {}
        return rows

    async def _metric_row(self, schema: Schema) -> IndexRow:
        found = await self.local_indexing_progress(schema.number, Share(0, 0, b""))
        figure, state = found.figure, index_state(found.figure.full, found.left)
        return IndexRow(schema.name, state, figure.held, figure.refused, figure.bytes, found.left, found.parts)

    async def indexing_progress(self, number: int) -> list[Progress]:
        """Returns the index's progress at every worker that leads vShards."""
        asked = (self._ask(share.worker, GetIndexProgress(number, share)) for share in self._shares())
        return [msgspec.msgpack.decode(answer, type=Progress) for answer in await asyncio.gather(*asked)]

    def _on_process_request(self, body: bytes) -> Any:
        asked = decode(body, ToWorker)
        if isinstance(asked, PublishCrossings):
            for fence, vshard, key, enters in map(msgspec.structs.astuple, asked.crossings):
                # Only the leader publishes a crossing.
                if self.sidecar.leads_vshards((1 << vshard).to_bytes(VSHARDS // 8, "little")):
                    self._publish(to_bytes(f"{FENCE}{fence}"), (b"enter " if enters else b"leave ") + key)
            return None
        if isinstance(asked, ResendRows):
            return self._resend_rows(self.sidecar.require_link(), asked.indexes)
        if isinstance(asked, Scatter):
            index, question = asked.index, asked.question
            return asyncio.gather(
                *(self._ask(share.worker, QueryIndex(index, question, share)) for share in asked.shares)
            )
        return self._fetch_documents(asked)

    async def _resend_rows(self, link: Link, numbers: list[int]) -> None:
        """Sends all rows of these indexes again, unless they are dropped or the process ends meanwhile."""
        for number in numbers:
            await link.call(Rescan(number, done=False), None)
            with suppress(Refused):
                self.sidecar.rescan(number)
                while self.sidecar.vshards_left_to_scan(number):
                    await asyncio.sleep(MOVED_S)
                await link.call(Rescan(number, done=True), None)

    def _read_batch(self, wanted: FetchDocuments) -> DocumentBatch:
        """Reads the first documents from this worker's rows."""
        keys, place = length_prefixed(wanted.keys), self.sidecar.feed_slot(wanted.index)
        batch = _batch_of([self._feed.documents(keys, length_prefixed(names or ())) for names in wanted.selections])
        changed = self._feed.changed_records(place, keys, wanted.fingerprints[: batch.count])
        return DocumentBatch(batch.count, batch.contents, changed)

    def _fetch_documents(self, wanted: FetchDocuments) -> Any:
        """Reads documents from their leaders, synchronously if all are local."""
        routes, places = self._host.page.routes(), dict[tuple[int, int], list[int]]()
        for at, key in enumerate(wanted.keys):
            route = routes[vshard_of_slot(slot_of_key(key))]
            places.setdefault((route.node, int(route.worker)), []).append(at)
        if [*places] == [(self._host.boot.node_number, int(self._host.boot.worker))]:
            batch = self._read_batch(wanted)
            if batch.count == len(wanted.keys):
                return [([*range(batch.count)], batch)]
        return self._fetch_from_leaders(wanted, places)

    async def _fetch_from_leaders(
        self, wanted: FetchDocuments, places: dict[tuple[int, int], list[int]]
    ) -> list[tuple[list[int], DocumentBatch]]:
        told = (self._fetch_from_leader(Share(*place, b""), wanted, found) for place, found in places.items())
        return [part for parts in await asyncio.gather(*told) for part in parts]

    async def _fetch_from_leader(
        self, share: Share, wanted: FetchDocuments, places: list[int]
    ) -> list[tuple[list[int], DocumentBatch]]:
        parts = []
        while places:
            fingerprints = [wanted.fingerprints[at] for at in places if wanted.fingerprints]
            some = FetchDocuments(wanted.index, [wanted.keys[at] for at in places], fingerprints, wanted.selections)
            if (share.node, share.worker) == (self._host.boot.node_number, int(self._host.boot.worker)):
                batch = self._read_batch(some)
            elif fingerprints:
                batch = decode(await self._ask(share.worker, ReadMatches(some, share)), DocumentBatch)
            else:
                keys = length_prefixed(some.keys)
                asked = [ReadDocuments(keys, length_prefixed(names or ()), share) for names in some.selections]
                batch = _batch_of([await self._ask(share.worker, one) for one in asked])
            if not batch.count:
                raise Refused(MOVED)
            parts.append((places[: batch.count], batch))
            places = places[batch.count :]
        return parts


def _batch_of(contents: list[bytes]) -> DocumentBatch:
    """Each of `contents` is an array with a 32-bit length: csrc/groups/engines/search_documents.h."""
    return DocumentBatch(min(int.from_bytes(one[1:5]) for one in contents), [*map(msgspec.Raw, contents)])
