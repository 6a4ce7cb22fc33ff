"""The worker's side of search: passes requests from clients and other workers to its index process.

Does I/O: it waits.
"""

from __future__ import annotations

import asyncio
import re
from contextlib import suppress
from typing import Any, ClassVar, cast

import msgspec

from nodedb_node._native import lib
from nodedb_node.native.feed import ChangeFeed
from nodedb_node.native.index import PLACES
from nodedb_node.native.metrics import IndexRow, publish_index_metrics
from nodedb_node.partition import VSHARDS
from workers import resp
from workers.engines.search.dialects import USUAL_DIALECT
from workers.engines.search.dispatch import QueryDispatcher, worker_shares
from workers.engines.search.documents import DocumentReader
from workers.engines.search.info import Progress
from workers.engines.search.page import Page
from workers.engines.search.schema import IndexCatalog, Schema, to_bytes
from workers.engines.search.shared_sidecar import SharedSidecar
from workers.engines.search.wire import (
    UNKNOWN,
    UNSHARED,
    CompletePage,
    GetIndexProgress,
    GetIndexStats,
    IndexStats,
    OpenIndexes,
    PeerQuery,
    Poll,
    PublishCrossings,
    QueryIndex,
    ReadCursor,
    ReadDocuments,
    ReadMatches,
    Rescan,
    ResendRows,
    RunCommand,
    RunQuery,
    Scatter,
    StartOwnProcess,
    SyncIndex,
    ToWorker,
)
from workers.sidecar import hnsw_files
from workers.sidecar.copies import has_other_copies
from workers.sidecar.health import SILENT_S
from workers.sidecar.link import Link, Refused, decode
from workers.sidecar.manager import MOVED_S, OwningWorker, SidecarSpec
from workers.sidecar.metrics import MetricsPoller, index_state, metrics_row_or_down
from workers.sidecar.moments import RETRIED
from workers.sidecar.router import ClusterClient
from workers.sidecar.sharing import Sharing
from workers.sidecar.wire import Share

FENCE = "__fence__:"  # prefix of the channel on which a geofence's crossings are published
INDEXES = SidecarSpec(
    "workers.engines.search", "index", "index", UNKNOWN, base_bytes=36 << 20, buffer_bytes=1 << 16, only_reads=True
)
REPLY = bytes | Page
LARGE_DOCUMENTS = 100_000  # with so many in a worker, a scan is worth the cores of other nodes


class SearchService:
    """One worker's search service, which passes queries to its index process."""

    FEED: ClassVar[int] = lib.ND_FEED_SEARCH
    REQUESTS: ClassVar[tuple[type, ...]] = (
        QueryIndex,
        GetIndexProgress,
        ReadDocuments,
        ReadMatches,
        RunQuery,
        SyncIndex,
    )

    def __init__(self, host: OwningWorker, feed: ChangeFeed, peers: ClusterClient) -> None:
        self._host, self._ask, self._shares, self._publish = host, peers.ask, peers.shares, peers.publish
        self._feed, self._replicas, self._require_loaded = feed, peers.replicas, peers.require_loaded
        self._sharing = Sharing(host.boot, host.shm, feed)
        self.sidecar = SharedSidecar[Schema](
            host, feed, INDEXES, self._on_process_request, self._build_open_index_request, self._sharing
        )
        self._graph_directory = f"{host.boot.worker_dir}/{hnsw_files.INDEXES}"
        if hnsw_files.list_files(self._graph_directory):  # dropping the guests' documents could drop a loaded graph
            self.sidecar.stop_sharing()
        self.schemas = IndexCatalog()
        self._documents, self._dispatcher = (
            DocumentReader(host, feed, peers, self.sidecar),
            QueryDispatcher(host, peers, self),
        )
        self.command = self._dispatcher.command
        self._by_number = dict[int, Schema]()
        self._with_locations = set[int]()
        self._earlier = dict[int, Schema]()  # by the number of an altered index: the one that answers during its build
        self._rows = dict[int, IndexRow]()  # the metrics of each index, as of the last poll
        self.vectors: dict[int, int] = {}  # the number of vectors in each vShard, as of the last poll
        self._poller = MetricsPoller(self.sidecar.spawn, self._metric_rows, publish_index_metrics)

    def adopt(self, schemas: IndexCatalog) -> None:
        """Applies a new version of the cluster's index catalog."""
        before = {index.name: index for index in self.schemas.indexes}
        earlier, self._earlier = self._earlier, {}
        for index in schemas.indexes:
            old = earlier.get(last.number, last) if (last := before.get(index.name)) else None
            if old is not None and index.extends(old) and len(schemas.indexes) + len(self._earlier) < PLACES:
                self._earlier[index.number] = old
        self.schemas, self._by_number = schemas, {index.number: index for index in schemas.indexes}
        indexes = (*schemas.indexes, *self._earlier.values())
        self._with_locations = {index.number for index in indexes if index.has_locations}
        if self._with_locations:  # a later change of process would lose crossings of fences
            self.sidecar.start_own_process()
        self.sidecar.set_declarations(indexes)
        if not schemas.indexes:  # no index process will start, so delete the saved HNSW graphs here
            self.sidecar.spawn(hnsw_files.prune_graph_files(self._graph_directory))

    def _build_open_index_request(self, indexes: dict[int, Schema]) -> OpenIndexes:
        own = worker_shares(self._host.boot)[self._host.boot.worker]
        return OpenIndexes(indexes, self.schemas.fences, self.schemas.lexicon, own.vshards, self._host.boot.workers)

    # ---- requests ----

    def numbers_to_try(self, number: int, argv: list[bytes]) -> list[int]:
        """The index, and the one before FT.ALTER unless the command names an added field. Raises Refused."""
        if number not in self._by_number:
            raise Refused(UNKNOWN)
        if (old := self._earlier.get(number)) is None:
            return [number]
        added = b"|".join(
            re.escape(to_bytes(field.name)) for field in self._by_number[number].fields[len(old.fields) :]
        )
        named = re.compile(rb"^(?:%b)$|[@|](?:%b)(?!\w)" % (added, added))
        return [number] if any(named.search(word.replace(b"\\", b"")) for word in argv[2:]) else [number, old.number]

    def is_large_scan(self, number: int, argv: list[bytes]) -> bool:
        """Whether the command aggregates a whole large index, or compares all its vectors."""
        if number not in self._rows or self._rows[number].held < LARGE_DOCUMENTS or number not in self._by_number:
            return False
        matched, is_knn, _ = argv[2].partition(b"=>")
        has_graph = any(field.uses_hnsw for field in self._by_number[number].fields)
        return matched.strip(b"( )") == b"*" and (not has_graph if is_knn else argv[0].lower() == b"ft.aggregate")

    async def run(self, number: int, argv: list[bytes], version: int, shares: list[Share], since_us: int) -> bytes:
        """Runs a client's command on these shares, coordinated by this worker's index process. Raises ReplyError."""
        boot = self._host.boot
        place, others, vshards = (boot.node_number, int(boot.worker)), list[Share](), bytes(VSHARDS // 8)
        for share in shares:
            if (share.node, share.worker) == place:
                self._require_loaded(share)
                vshards = share.vshards
            else:
                others.append(share)
        joined = [share for share in others if share.node == place[0]] if self._sharing.includes_all_workers else []
        if joined:
            link = await self._catch_up_together(number, vshards, joined, since_us)
            bits = sum(int.from_bytes(share.vshards) for share in joined) | int.from_bytes(vshards)
            vshards, others = bits.to_bytes(len(vshards)), [share for share in others if share.node != place[0]]
        else:
            link = await self._catch_up(number, vshards, since_us)
        deadline_ms, usual_ms = self._host.engine.timeouts.command_ms, int(self.schemas.settings.get("TIMEOUT", 0))
        level, dialect = self.sidecar.cluster_apply_level, self.schemas.settings.get("DEFAULT_DIALECT", USUAL_DIALECT)
        scope = vshards, others, not others, since_us, bool(joined)
        asked = RunCommand(number, argv, version, deadline_ms, level, usual_ms, *scope, int(dialect))
        found: bytes | Page = await link.call(asked, REPLY)
        if isinstance(found, bytes):
            return found
        if await self._documents.fill_page(asked, found):
            return found.encode_reply(version)
        return bytes(await link.call(CompletePage(asked, found), bytes))

    async def _catch_up_together(self, number: int, vshards: bytes, joined: list[Share], since_us: int) -> Link:
        """Like `_catch_up`, also for these workers that share the process. In a cluster, each checks its replicas."""
        is_alone, now_ms = not self._host.boot.others, self._host.time_ms()
        behind = [share for share in joined if not (is_alone and self._sharing.is_confirmed(share.worker, now_ms))]
        own = self._catch_up(number, vshards, since_us)
        if not behind:
            return await own
        synced = (self._ask(share.worker, SyncIndex(number, share, since_us)) for share in behind)
        return cast(Link, (await asyncio.gather(own, *synced))[0])

    async def _catch_up(self, number: int, vshards: bytes, since_us: int) -> Link:
        """Returns when the index process has been sent all acknowledged writes to these vShards. Raises Refused, and
        does so early if another copy of the index may answer."""
        await self._wait_if_unshared(number)
        if number in self._earlier or has_other_copies(self._host.boot):
            self.sidecar.require_ready(number, vshards)
        if since_us:
            await self._replicas.wait(vshards, since_us)
        return await self.sidecar.wait_caught_up([number], vshards, since_us, is_optional=bool(since_us))

    async def _wait_if_unshared(self, number: int) -> None:
        """Waits for this worker's own process if the shared one does not hold the index. Raises Refused."""
        if self.sidecar.is_guest and number in self._with_locations:
            if number in self._earlier:
                raise Refused(UNSHARED)
            await self.sidecar.wait_for_own_process()

    async def wait_until_built(self, number: int) -> None:
        """Waits a few seconds at most until all leaders have scanned their rows for the index."""
        with suppress(TimeoutError):
            async with asyncio.timeout(self._host.engine.timeouts.retry_ms / 1000):
                while number in self._by_number and not await self._is_built(number):
                    await asyncio.sleep(MOVED_S)

    async def _is_built(self, number: int) -> bool:
        try:
            return not self.sidecar.vshards_left_to_scan(number) and not any(
                one.left for one in await self.indexing_progress(number)
            )
        except resp.ReplyError:
            return False

    def has_worker(self, node: int, worker: int) -> bool:
        boot = self._host.boot
        workers = {one.number: one.workers for one in boot.others} | {boot.node_number: boot.workers}
        return worker < workers.get(node, 0)

    async def read_cursor(self, question: ReadCursor, owner: Share) -> bytes:
        """Returns the reply of the index process that has the cursor. Raises ReplyError."""
        asked = QueryIndex(question.index, msgspec.msgpack.encode(question), owner)
        return msgspec.msgpack.decode(await self._ask(owner.worker, asked), type=bytes)

    async def answer(
        self, request: QueryIndex | GetIndexProgress | ReadDocuments | ReadMatches | RunQuery | SyncIndex
    ) -> Any:
        """The reply to another worker's request about this worker's share; raises Refused."""
        match request:
            case QueryIndex(index, question, share, since_us):
                link = await self._catch_up(index, share.vshards, since_us)
                return msgspec.Raw(bytes(await link.call(PeerQuery(question, share.vshards), msgspec.Raw)))
            case SyncIndex(index, share, since_us):
                await self._sharing.confirm(await self._catch_up(index, share.vshards, since_us))
                if not self._sharing.includes_all_workers:
                    raise Refused(UNSHARED)
                return None
            case RunQuery():
                return await self._dispatcher.answer(request)
            case GetIndexProgress(index, share):
                return await self.local_indexing_progress(index, share)
            case ReadDocuments(keys, names, _):
                return msgspec.Raw(self._feed.documents(keys, names))
            case ReadMatches(wanted, _):
                return self._documents.read_local(wanted)

    async def local_indexing_progress(self, number: int, share: Share) -> Progress:
        """Returns the index's backfill progress and statistics. Raises Refused."""
        await self._wait_if_unshared(number)
        left, link = self.sidecar.vshards_left_to_scan(number), self.sidecar.require_link()
        part, parts = (
            PeerQuery(msgspec.msgpack.encode(GetIndexStats(number)), share.vshards),
            VSHARDS // self._host.boot.workers,
        )
        return Progress(left, parts, await link.call(part, IndexStats))

    def copy_metrics(self, metrics: Any) -> None:
        """Writes the search metrics into the worker's nd_metrics."""
        metrics.index_behind, metrics.index_starts = self.sidecar.unsent_changes, self.sidecar.starts
        self._poller.poll(metrics, self.sidecar.active)

    async def _metric_rows(self) -> list[IndexRow]:
        self._rows = rows = {
            one.number: await metrics_row_or_down(one.name, self._metric_row(one)) for one in self.schemas.indexes
        }
        with suppress(Refused, TimeoutError):
            async with asyncio.timeout(SILENT_S):
                poll = Poll([number for number, row in rows.items() if row.ready])
                self.vectors = await self.sidecar.require_link().call(poll, dict[int, int]) if rows else {}
        for number in [*self._earlier]:
            if await self._is_built(number) and self._earlier.pop(number, None) is not None:
                self.adopt(self.schemas)
        return [*rows.values()]

    async def _metric_row(self, schema: Schema) -> IndexRow:
        found = await self.local_indexing_progress(schema.number, Share(0, 0, b""))
        figure, state = found.figure, index_state(found.figure.full, found.left)
        return IndexRow(schema.name, state, figure.held, figure.refused, figure.bytes, found.left, found.parts)

    async def indexing_progress(self, number: int) -> list[Progress]:
        """Returns the index's progress at every worker that leads vShards. It waits out temporary failures."""
        until = self._host.loop.time() + self._host.engine.timeouts.retry_ms / 1000
        while True:
            try:
                asked = (self._ask(share.worker, GetIndexProgress(number, share)) for share in self._shares())
                return [decode(answer, Progress) for answer in await asyncio.gather(*asked)]
            except resp.ReplyError as error:
                if (
                    not str(error).startswith(RETRIED)
                    or number not in self._by_number
                    or self._host.loop.time() > until
                ):
                    raise
            await asyncio.sleep(MOVED_S)

    def _on_process_request(self, body: bytes) -> Any:
        asked = decode(body, ToWorker)
        if isinstance(asked, PublishCrossings):
            for fence, vshard, key, enters in map(msgspec.structs.astuple, asked.crossings):
                # Only the leader publishes a crossing.
                if self.sidecar.leads_vshards((1 << vshard).to_bytes(VSHARDS // 8, "little")):
                    self._publish(to_bytes(f"{FENCE}{fence}"), (b"enter " if enters else b"leave ") + key)
            return None
        if isinstance(asked, ResendRows):
            return self._resend_rows(asked.indexes)
        if isinstance(asked, StartOwnProcess):
            return self.sidecar.start_own_process()
        if isinstance(asked, Scatter):
            index, question = asked.index, asked.question
            return asyncio.gather(
                *(self._ask(share.worker, QueryIndex(index, question, share, asked.since_us)) for share in asked.shares)
            )
        return self._documents.fetch(asked)

    async def _resend_rows(self, numbers: list[int]) -> None:
        """Sends all rows of these indexes again, unless they are dropped or the process ends meanwhile."""
        await self.sidecar.wait_for_own_process()
        link = self.sidecar.require_link()
        for number in numbers:
            await link.call(Rescan(number, done=False), None)
            with suppress(Refused):
                self.sidecar.rescan(number)
                while self.sidecar.vshards_left_to_scan(number):
                    await asyncio.sleep(MOVED_S)
                await link.call(Rescan(number, done=True), None)
