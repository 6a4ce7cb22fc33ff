"""An index process: holds the indexes of one worker's rows, and serves clients' and other index processes' requests.

Invariant: changes and requests arrive in order on one stream, so a reply reflects all changes before its request. The
process exits with its worker. Does I/O: it is a process, with a clock.
"""

from __future__ import annotations

import asyncio
import secrets
import socket
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, cast

import msgspec

from nodedb_node.clocks.system import now_us, wall_ms
from workers import resp
from workers.engines.search import aggregate, dialects, execute, hybrid, profile, spellcheck, table
from workers.engines.search.aggregation import Aggregation, Parser
from workers.engines.search.cursors import CursorRegistry, Rows
from workers.engines.search.evaluation import Check
from workers.engines.search.explain import explain_query
from workers.engines.search.guests import Guests
from workers.engines.search.indexes import LATE, IndexManager, MatchedColumns
from workers.engines.search.lexicon import Lexicon, Synonyms
from workers.engines.search.page import Document, Page
from workers.engines.search.partitions import ALL_VSHARDS, crowded_parts, vshards_of_matches
from workers.engines.search.plan import QueryPlan, with_synonyms
from workers.engines.search.query import QueryError
from workers.engines.search.recheck import Fetched, Fingerprints, records_by_key
from workers.engines.search.request import Request, parse_search
from workers.engines.search.schema import Schema, SchemaError, to_bytes, to_str
from workers.engines.search.wire import (
    UNKNOWN,
    UNSHARED,
    Aggregate,
    CompletePage,
    DocumentBatch,
    FetchDocuments,
    FindHits,
    IndexStats,
    OpenIndexes,
    PartialAggregate,
    PartQuestion,
    PeerQuery,
    Poll,
    PublishCrossings,
    Question,
    ReadCursor,
    Rescan,
    ResendRows,
    RunCommand,
    Scatter,
    ToIndex,
    ValidateShape,
)
from workers.sidecar.allowance import DataAllowance
from workers.sidecar.hnsw_files import INDEXES, GraphFiles
from workers.sidecar.link import Link, Refused, decode
from workers.sidecar.wire import Begin, Share
from workers.tasks import Tasks

BATCHES = list[tuple[list[int], DocumentBatch]]
DOCUMENTS = list[Document | str]  # a str is an error
FETCHED_AT_ONCE = 1000  # documents per request, which takes the worker about a millisecond
UNREAD_ROWS_MAX = 100  # the largest page whose documents the worker fills in itself
TEND_MS = 2  # time slice for HNSW work, for which a query may have to wait
TEND_REST_S = 0.01  # pause between those slices while rows arrive, since indexing them is more urgent
THREADS = 4  # the size of the thread pool for aggregations
THREAD_ROWS_MIN = 500  # smaller aggregations run on the event loop
SWITCH_S = 0.0002  # Python's thread switch interval, which bounds the event loop's wait after each call into C
PART_MS = 60_000  # time limit for another process's request; its sender gives up much earlier


class Process:
    """One index process."""

    def __init__(self, begin: Begin) -> None:
        self.indexes = IndexManager(begin.bytes_max, wall_ms)
        self.indexes.limit = DataAllowance(begin).limit
        self.cursors = CursorRegistry(begin.node, begin.worker, secrets.randbits)
        self.guests = Guests(self.indexes, self._start_graph_building)
        self.lexicon = Lexicon()
        self.ended = asyncio.Event()
        self.link = Link(self._handle_request, self._apply_changes, self.ended.set)
        self._tasks = Tasks()
        self._threads = ThreadPoolExecutor(THREADS)
        self._takes = 0
        self._tending = False
        self._files = GraphFiles(begin, INDEXES, self.indexes.graph_memory_available, self._start_graph_building)
        self._runs = {  # the handlers of all commands except FT.SEARCH
            b"ft.aggregate": self._aggregate,
            b"ft.tagvals": self._tag_values,
            b"ft.explain": self._explain,
            b"ft.explaincli": self._explain,
            b"ft.spellcheck": self._spellcheck,
            b"ft.profile": self._profile,
            b"ft.hybrid": self._run_hybrid_search,
        }

    def _apply_changes(self, records: bytes) -> None:
        """Indexes changed rows, and reports their geofence crossings."""
        self.guests.check_room(records)
        if crossings := self.indexes.apply_changes(records):
            self._tasks.start(self.link.call(PublishCrossings(crossings), None))
        self.guests.check_room()
        self._request_index_rebuilds()
        self._takes += 1
        self._start_graph_building()

    def _start_graph_building(self) -> None:
        """Guests' vectors get no nodes, which would stay in the graphs after the guests have left."""
        if self.indexes.graphed and not self._tending and not self.guests.are_served:
            self._tending = True
            self._tasks.start(self._build_hnsw_graphs())

    def _request_index_rebuilds(self) -> None:
        """Requests the rows of indexes that ran out of memory, once they may fit."""
        if numbers := self.indexes.take_indexes_to_rebuild():
            self._tasks.start(self.link.call(ResendRows(numbers), None))

    async def _build_hnsw_graphs(self) -> None:
        """Inserts new vectors into the HNSW graphs, in short time slices."""
        takes = self._takes
        while await self._files.wait_idle() and self.indexes.build_hnsw_graphs(wall_ms() + TEND_MS):
            rest, takes = TEND_REST_S * (takes != self._takes), self._takes
            await asyncio.sleep(rest)
        self._tending = False

    def _open_indexes(self, asked: OpenIndexes) -> None:
        self.indexes.on_replaced = lambda: self._files.set_graphs(self.indexes.hnsw_fields())
        self.indexes.workers = asked.workers
        self.indexes.open(asked.indexes, asked.fences)
        self.lexicon = asked.lexicon
        self._request_index_rebuilds()

    def _handle_request(self, body: bytes) -> Any:
        match decode(body, ToIndex):
            case RunCommand() as asked:
                return self._run_command(asked)
            case CompletePage(asked, page):
                return self._run_command(asked, page)
            case OpenIndexes() as opened:
                return self._open_indexes(opened)
            case Rescan(number, done):
                return self.indexes.track_rescan(number, done)
            case Poll(built):
                self.indexes.mark_built(built)
                self._request_index_rebuilds()
                return self.indexes.vectors_by_vshard()
            case PeerQuery(question, vshards):
                wanted = decode(question, PartQuestion)
                self.cursors.drop_expired(wall_ms())  # runs regularly, since the worker polls metrics every second
                if isinstance(wanted, ReadCursor):
                    return self._read_cursor(wanted)
                if isinstance(wanted, ValidateShape):
                    from workers.engines.search.shapes import parse_query_shape  # imported late: shapely is optional

                    parse_query_shape(to_bytes(wanted.shape), wanted.earth)
                    return None
                until_ms = wall_ms() + PART_MS
                found = self.indexes.answer(wanted, until_ms, vshards)
                if isinstance(wanted, Aggregate) and (held := self.indexes.find(wanted.index)):
                    return self.offload(
                        found.total, partial(_packed_partial_result, held.schema, wanted, found), until_ms
                    )
                return found

    async def offload[T](self, rows: int, work: Callable[[Check], T], until_ms: int) -> T:
        """Runs `work`, in a thread if there are many rows, so that other queries continue. It must not use an index."""

        def check() -> None:
            if wall_ms() > until_ms:
                raise Refused(LATE)

        if rows < THREAD_ROWS_MIN:
            return work(check)
        return await asyncio.get_running_loop().run_in_executor(self._threads, work, check)

    async def _run_command(self, asked: RunCommand, page: Page | None = None) -> bytes | Page:
        held = self.indexes.find(asked.index)
        if held is None:
            raise Refused(UNKNOWN)
        try:
            if (run := self._runs.get(asked.argv[0].lower())) is not None:
                return await run(held.schema, asked.argv[2:], asked)
            return await self._search_page(held.schema, asked.argv[2:], asked, asked.reads_documents, page)
        except (QueryError, SchemaError) as error:
            return resp.error(str(error))

    async def _search_page(
        self, schema: Schema, argv: list[bytes], asked: RunCommand, may_be_unread: bool, page: Page | None = None
    ) -> bytes | Page:
        """The reply to FT.SEARCH, or a page that the worker completes. `page` is one that it could not."""
        request = _parse_in_dialect(schema, argv, asked)
        if request.returns_arrays and not request.nocontent:
            dialects.check_arrays_are_supported(asked.level, bool(request.highlight or request.summary))
        others = DistributedQuery(self, schema.number, asked, request.timeout_ms)
        search = execute.SearchExecution(others, schema, request, self._synonym_groups(schema))
        if page is None:
            page = await search.run()
            is_plain = len(page.rows) <= UNREAD_ROWS_MAX and not (request.highlight or request.summary)
            if may_be_unread and page.unread is not None and is_plain:
                return page
        return (await search.complete(page)).encode_reply(asked.resp)

    async def _search(self, schema: Schema, argv: list[bytes], asked: RunCommand) -> bytes:
        return cast(bytes, await self._search_page(schema, argv, asked, may_be_unread=False))

    def _synonym_groups(self, schema: Schema) -> Synonyms:
        return self.lexicon.synonyms.get(schema.name, {})

    async def _explain(self, schema: Schema, argv: list[bytes], asked: RunCommand) -> bytes:
        request = _parse_in_dialect(schema, argv, asked)
        tree, nearest = request.parse_query(schema)
        tree = with_synonyms(tree, self._synonym_groups(schema), schema) if request.uses_synonyms else tree
        QueryPlan(schema, tree)  # raises for unknown fields
        told = explain_query(schema, tree, nearest, not request.uses_stemming, request.language or schema.language)
        return resp.encode([*told.split("\n")] if asked.argv[0].lower() == b"ft.explaincli" else told, asked.resp)

    async def _spellcheck(self, schema: Schema, argv: list[bytes], asked: RunCommand) -> bytes:
        others, check = DistributedQuery(self, schema.number, asked, 0), spellcheck.parse_spellcheck(argv)
        try:
            async with asyncio.timeout(asked.timeout_ms / 1000):
                found = await spellcheck.suggest_corrections(
                    others, schema, check, self.lexicon, lambda: asyncio.sleep(0)
                )
                return spellcheck.encode_reply(found, asked.resp)
        except TimeoutError:
            raise Refused(LATE) from None

    async def _run_hybrid_search(self, schema: Schema, argv: list[bytes], asked: RunCommand) -> bytes:
        begun, wanted = now_us(), hybrid.parse_hybrid(argv)
        _check_dialect(schema, wanted.after, asked, wanted.query, wanted.only)
        others = DistributedQuery(self, schema.number, asked, wanted.after.timeout_ms)
        total, rows = await hybrid.hybrid_search(others, schema, wanted, self._synonym_groups(schema))
        return hybrid.encode_reply(total, rows, (now_us() - begun) / 1000, asked.resp)

    async def _profile(self, schema: Schema, argv: list[bytes], asked: RunCommand) -> bytes:
        """FT.PROFILE index SEARCH|AGGREGATE [LIMITED] QUERY query …"""
        wanted = profile.parse_profile(argv)
        begun = now_us()
        run = self._search if wanted.searches else self._aggregate
        answer = await run(schema, wanted.argv, asked)
        whole_us = now_us() - begun
        profiler = profile.Profiler(DistributedQuery(self, schema.number, asked, 0), schema, now_us)
        return profile.encode_reply(answer, await profiler.profile(wanted), whole_us, asked.resp)

    async def _tag_values(self, schema: Schema, argv: list[bytes], asked: RunCommand) -> bytes:
        tags = await execute.distinct_tags(DistributedQuery(self, schema.number, asked, 0), schema, to_str(argv[0]))
        return resp.encode_set_header(len(tags), asked.resp) + b"".join(map(resp.bulk, tags))

    async def _aggregate(self, schema: Schema, argv: list[bytes], asked: RunCommand) -> bytes:
        wanted = Parser(argv).found
        _check_dialect(schema, wanted, asked, wanted.query)
        others = DistributedQuery(self, schema.number, asked, wanted.timeout_ms)
        rows = await aggregate.aggregate(others, schema, wanted, self._synonym_groups(schema))
        if not wanted.cursor:
            return await others.offload(len(rows), lambda _: aggregate.encode_reply(rows, asked.resp))
        return _cursor_reply(
            *self.cursors.open(_cursor_scope(schema), rows, wanted.cursor, wanted.idle_ms, wall_ms()), asked.resp
        )

    def _read_cursor(self, asked: ReadCursor) -> bytes:
        scope = _cursor_scope(held.schema) if (held := self.indexes.find(asked.index)) else ""
        try:
            if asked.count >= 0:
                return _cursor_reply(*self.cursors.read(scope, asked.number, asked.count, wall_ms()), asked.resp)
            self.cursors.drop(scope, asked.number)
            return resp.OK
        except SchemaError as error:
            return resp.error(str(error))


class GuestSession(Process):
    """The process as another worker sees it, while that shares it."""

    def __init__(self, begin: Begin, host: Process) -> None:
        super().__init__(begin)
        self.indexes, self.guests, self._threads = host.indexes, host.guests, host._threads
        self.cursors = host.cursors
        self.link = Link(self._handle_request, self._apply_changes, self.guests.on_stream_closed)
        self._vshards = b""

    def _apply_changes(self, records: bytes) -> None:
        self.guests.check_room(records)
        if self.guests.are_served:
            self.indexes.apply_guest_changes(self._vshards, records)
            self.guests.check_room()

    def _open_indexes(self, asked: OpenIndexes) -> None:
        self._vshards, self.lexicon, self.indexes.workers = asked.vshards, asked.lexicon, asked.workers
        shared = {place: schema for place, schema in asked.indexes.items() if not schema.has_locations}
        self.indexes.open_for_guest(asked.vshards, shared)

    def _handle_request(self, body: bytes) -> Any:
        if not self.guests.are_served:
            raise Refused(UNSHARED)
        found = super()._handle_request(body)
        if isinstance(found, IndexStats):  # the workers' figures are summed, and worker 0 reports these
            return msgspec.structs.replace(found, bytes=0, refused=0, held=0, drawn=0)
        return found


def _parse_in_dialect(schema: Schema, argv: list[bytes], asked: RunCommand) -> Request:
    request = parse_search(argv)
    dialect = request.dialect or asked.usual_dialect
    dialects.check_grouping(dialect, schema, request.query, request.parameters)
    request.returns_arrays = dialects.returns_arrays(dialect, schema)
    return request


def _check_dialect(schema: Schema, aggregation: Aggregation, asked: RunCommand, *queries: str) -> None:
    dialect = aggregation.dialect or asked.usual_dialect
    dialects.check_loads(dialect, schema, aggregation.loads_fields)
    for query in queries:
        dialects.check_grouping(dialect, schema, query, aggregation.parameters)


def _packed_partial_result(
    schema: Schema, question: Aggregate, matches: MatchedColumns, check: Check
) -> PartialAggregate:
    part = aggregate.partial_aggregation(schema, question, matches, check)
    return PartialAggregate(part.total, table.pack_table(part.table))


def _cursor_scope(schema: Schema) -> str:
    """Identifies an index across FT.ALTER. It includes the prefixes, since they decide who may read a cursor."""
    return repr((schema.name, schema.prefixes))


def _cursor_reply(rows: Rows, cursor: int, version: int) -> bytes:
    return b"*2\r\n" + aggregate.encode_reply(rows, version) + b":%d\r\n" % cursor


class DistributedQuery:
    """One query's access to all index processes and to the documents."""

    def __init__(self, process: Process, index: int, asked: RunCommand, timeout_ms: int) -> None:
        """timeout_ms: the client's TIMEOUT, or 0 for the default."""
        self._process, self._index, self._asked = process, index, asked
        self.fingerprints = Fingerprints()
        self.until_ms = wall_ms() + min(timeout_ms or asked.usual_ms or asked.timeout_ms, asked.timeout_ms)

    def now_ms(self) -> int:
        return wall_ms()

    async def query_all(self, question: Question, answer: Any) -> list[Any]:
        """Runs a request concurrently in all processes that may have matches, and returns the replies."""
        is_local, others = self._processes_to_ask(question)
        if not (isinstance(question, FindHits) and question.may_divide and is_local + len(others) > 1):
            return await self._query(question, answer, is_local, others)
        divided = msgspec.structs.replace(question, divided_among=is_local + len(others))
        parts = await self._query(divided, answer, is_local, others)
        if crowded := crowded_parts(parts, question.wanted.hits_max):
            others = [share for at, share in enumerate(others, is_local) if at in crowded]
            parts = [part for at, part in enumerate(parts) if at not in crowded]
            parts += await self._query(question, answer, is_local and 0 in crowded, others)
        return parts

    def _processes_to_ask(self, question: Question) -> tuple[bool, list[Share]]:
        """Whether this process is asked, and which others are. At least one is, since it may have an error."""
        asked, held = self._asked, self._process.indexes.find(self._index)
        wanted = ALL_VSHARDS
        if held is not None and asked.others:
            wanted = held.vshards
            if isinstance(question, FindHits | Aggregate):
                wanted = wanted & vshards_of_matches(held.schema, question.conditions) or wanted
        others = [share for share in asked.others if wanted & int.from_bytes(share.vshards, "little")]
        return bool(wanted & int.from_bytes(asked.vshards, "little")), others

    async def _query(self, question: Question, answer: Any, is_local: bool, others: list[Share]) -> list[Any]:
        """Returns this process's reply first."""
        if not others:
            return self._query_local(question)
        if not is_local:
            return await self._query_remote(question, answer, others)

        async def query_local_async() -> list[Any]:
            return self._query_local(question)

        parts, own = await asyncio.gather(self._query_remote(question, answer, others), query_local_async())
        return own + parts

    async def offload[T](self, rows: int, work: Callable[[Check], T]) -> T:
        return await self._process.offload(rows, work, self.until_ms)

    async def gather_partials(self, schema: Schema, question: Aggregate) -> list[aggregate.PartialResult]:
        """Collects all processes' partial results."""

        async def reduce_local_matches() -> list[aggregate.PartialResult]:
            work = partial(aggregate.partial_aggregation, schema, question)
            local = self._query_local(question) if is_local else []
            return [await self.offload(matches.total, partial(work, matches)) for matches in local]

        is_local, others = self._processes_to_ask(question)
        if not others:
            return await reduce_local_matches()
        remote = self._query_remote(question, PartialAggregate, others)
        theirs, mine = await asyncio.gather(remote, reduce_local_matches())
        return mine + await self.offload(
            sum(part.table.size for part in theirs),
            lambda _: [aggregate.PartialResult(part.total, table.unpack_table(part.table)) for part in theirs],
        )

    async def _query_remote(self, question: Question, answer: Any, others: list[Share]) -> list[Any]:
        scatter = Scatter(self._index, msgspec.msgpack.encode(question), others, self._asked.since_us)
        parts = await self._process.link.call(scatter, list[bytes])
        return [msgspec.msgpack.decode(part, type=answer) for part in parts]

    def _query_local(self, question: Question) -> list[Any]:
        if self._asked.is_shared and not self._process.guests.are_served:
            raise Refused(UNSHARED)
        if not any(self._asked.vshards):
            return []
        return [self._process.indexes.answer(question, self.until_ms, self._asked.vshards)]

    async def fetch_documents(
        self, keys: list[bytes], fingerprints: list[float], *selections: list[bytes] | None
    ) -> Fetched:
        """Reads documents in batches, between which the worker serves other clients."""
        found = Fetched([[None] * len(keys) for _ in selections], {})
        for at in range(0, len(keys), FETCHED_AT_ONCE):
            if wall_ms() > self.until_ms:
                raise Refused(LATE)
            some = slice(at, at + FETCHED_AT_ONCE)
            wanted = FetchDocuments(self._index, keys[some], fingerprints[some], [*selections], self._asked.since_us)
            for places, batch in await self._process.link.call(wanted, BATCHES):
                found.changed.update(records_by_key(batch.changed))
                for documents, contents in zip(found.contents, batch.contents, strict=True):
                    for place, document in zip(places, decode(contents, DOCUMENTS), strict=False):
                        if isinstance(document, str):
                            raise Refused(document)
                        documents[at + place] = document
        return found


async def serve(fd: int, begin: Begin) -> None:
    sys.setswitchinterval(SWITCH_S)
    process = Process(begin)
    if begin.shared >= 0:
        process.guests.listen(begin.shared, lambda: GuestSession(begin, process).link)
    await asyncio.get_running_loop().create_unix_connection(lambda: process.link, sock=socket.socket(fileno=fd))
    await process.ended.wait()
