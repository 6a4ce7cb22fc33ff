"""A graph process: runs queries for its worker, as a client of the node. Does I/O: threads and an event loop.

It has a cache and no state of its own, so it may die at any moment. Each query that reads gets a thread. The writes of
one graph wait in a queue, and one thread at a time runs all that wait and commits them together.
"""

from __future__ import annotations

import asyncio
import gc
import secrets
import socket
import sys
import threading
import time
from collections import Counter, deque
from collections.abc import Awaitable, Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing
from functools import partial
from typing import Any

import msgspec
from msgspec.structs import replace

from nodedb_node import log
from nodedb_node.clocks.system import wall_ms
from nodedb_node.host import extras
from workers import resp
from workers.engines.graph import jobs, replies, wire
from workers.engines.graph.algorithms.shares import SuperstepServer
from workers.engines.graph.connection import WorkerStore
from workers.engines.graph.deferred import DeferredWork
from workers.engines.graph.host import TIMED_OUT, ClusterAccess, QueryHost
from workers.engines.graph.jobs import Job
from workers.engines.graph.model import EMPTY_KEY, GraphError, Index
from workers.engines.graph.storage import layout, lifetime
from workers.engines.graph.storage.cache import CacheManager
from workers.engines.graph.storage.changes import UncommittedChanges
from workers.engines.graph.storage.copying import GraphCopy
from workers.engines.graph.storage.graph import StoredGraph
from workers.engines.graph.storage.journal import TrimmedError
from workers.engines.graph.storage.receipts import Receipt
from workers.engines.graph.storage.store import read_anchor
from workers.engines.graph.storage.view import DeletedError, GraphSnapshot
from workers.engines.graph.storage.writer import Writer
from workers.sidecar import client
from workers.sidecar.dependencies import missing_package_error
from workers.sidecar.link import Link, Refused
from workers.sidecar.wire import Begin
from workers.tasks import Tasks

# The sizes of the thread pools. Supersteps have their own pool, because readers wait for those of other processes.
READERS, WRITERS, STEPS = 32, 16, 8
STACK_BYTES = 32 << 20  # Enough for Python's recursion limit, also through C.
SWITCH_S = 0.0005  # Python's thread switch interval, so that a long query does not delay the others.
BATCH_MAX = 256
SHORT_TEXT_BYTES = 2048  # Queries up to this length are parsed on the event loop instead of in a thread.
SHOWN_TEXT_BYTES = 1024  # GRAPH.INFO shows this much of a query.
EXPIRE_S = 0.1
INDEX_AGAIN_S = 60.0
GATHERED_SHARE = 4  # The edges that PageRank gathers may use the caches' memory limit divided by this.
READ_ATTEMPTS = 3  # A query starts again if the journal no longer reaches its version.

Waiting = tuple[Job, "asyncio.Future[bytes]"]
_decode = msgspec.msgpack.Decoder(wire.ToProcess).decode


def _error_reply(error: Exception) -> bytes:
    return replies.error(str(jobs.as_graph_error(error)))


class Process:
    def __init__(self, begin: Begin) -> None:
        self._begin, self._loop = begin, asyncio.get_running_loop()
        self._readers, self._writers = ThreadPoolExecutor(READERS), ThreadPoolExecutor(WRITERS)
        self._steps, self._sweeps = ThreadPoolExecutor(STEPS), ThreadPoolExecutor(1)
        self._of_thread = threading.local()
        self._queues: dict[bytes, deque[Waiting]] = {}
        self._queries: dict[Job, tuple[wire.RunQuery, float]] = {}  # The unanswered queries, with their arrival times.
        self._indexing: set[tuple[bytes, str | None, str]] = set()
        self._tasks = Tasks()
        self._deferred = DeferredWork(lambda name: self._queue_write(name, jobs.deferred_step_job(self._settings)))
        self._shares = SuperstepServer()
        self._commits = self._conflicts = 0
        self._write_ns = Counter[int]()
        self.journal_bytes_max = 0
        self._settings: wire.Configure
        self._caches: CacheManager
        self.ended = asyncio.Event()
        self.link = Link(self._handle_request, lambda _: None, self.ended.set)

    def now_ms(self) -> int:
        return wall_ms()

    def random_token(self) -> bytes:
        return secrets.token_hex(8).encode()

    # ---- on the event loop ----

    def _handle_request(self, body: bytes) -> Any:
        request = _decode(body)
        receipt = request.receipt if isinstance(request, wire.ForwardedWrite) else None
        may_move = isinstance(request, wire.MovableWrite)
        if isinstance(request, wire.ForwardedWrite | wire.MovableWrite):
            request = request.work
        match request:
            case wire.RunQuery():
                return self._run_query(request, receipt, may_move)
            case wire.ChangeConstraint():
                return self._queue_write(request.name, jobs.constraint_job(request, self._settings), receipt, may_move)
            case wire.Load():
                return self._queue_write(request.name, jobs.load_job(request, self._settings), receipt, may_move)
            case wire.TakeBack():
                is_writing = request.name in self._queues  # A write that is still running must not be rolled back.
                return b"" if is_writing else self._queue_write(request.name, jobs.empty_job(self._settings))
            case wire.RunDeferred():
                self._tasks.start(self._deferred.run_in_background(request.name))
                return None
            case wire.Delete():
                return self._run_for_reply(self._readers, self._delete_graph, request.name, receipt)
            case wire.Copy() | wire.CopyPartitioned():
                return self._run_for_reply(self._writers, self._copy_graph, request)
            case wire.MeasureMemory():
                return self._measure_memory(request.name)
            case wire.ListQueries():
                return msgspec.msgpack.encode(
                    [self._describe_query_state(job, *rest) for job, rest in self._queries.items()]
                )
            case wire.Step():
                return self._run_for_reply(self._steps, self._run_superstep, request)
            case wire.Sweep():
                return self._run_in_pool(self._sweeps, partial(self._sweep_deleted_graph, request.name, request.uid))
            case wire.Measure():
                figures = wire.ProcessMetrics(self._commits, self._conflicts, self._caches.size, dict(self._write_ns))
                self._write_ns.clear()
                self._commits = self._conflicts = 0
                return figures
            case wire.Conditions():
                self.journal_bytes_max = request.journal_bytes_max
                return None
            case wire.Configure():
                self._settings = request
                self._caches = CacheManager(min(request.cache_bytes_max, self._begin.share_bytes), threading.Lock())
                return None

    async def _run_in_pool[T](self, pool: ThreadPoolExecutor, function: Callable[[], T]) -> T:
        try:
            return await self._loop.run_in_executor(pool, function)
        except GraphError as error:
            raise Refused(str(error)) from None

    def _run_for_reply[T](
        self, pool: ThreadPoolExecutor, function: Callable[..., T], *arguments: Any
    ) -> Awaitable[T | bytes]:
        """Runs the function in the pool. Gives its result, or an error reply if it raises."""
        future: asyncio.Future[T | bytes] = self._loop.create_future()

        def run() -> None:
            try:
                result: T | bytes = function(*arguments)
            except Exception as error:  # noqa: BLE001 - the client must not wait for ever, whatever is wrong
                result = _error_reply(error)
            self._loop.call_soon_threadsafe(future.set_result, result)

        pool.submit(run)
        return future

    async def _run_query(self, request: wire.RunQuery, receipt: Receipt | None, may_move: bool) -> bytes:
        job: Job | bytes
        if len(request.text) > SHORT_TEXT_BYTES:
            job = await self._run_for_reply(self._readers, jobs.query_job, request, self._settings)
        else:
            try:
                job = jobs.query_job(request, self._settings)
            except Exception as error:  # noqa: BLE001 - as above
                job = _error_reply(error)
        if isinstance(job, bytes):
            return job
        self._queries[job] = request, time.monotonic()
        try:
            reply = (
                None
                if job.writes
                else await self._run_for_reply(self._readers, self._run_read_query, request.name, job)
            )
            if reply is None and request.mode in (wire.Mode.READ_ONLY, wire.Mode.EXPLAIN):
                return replies.error(EMPTY_KEY)
            # Any GRAPH.QUERY creates the graph.
            reply = reply or await self._queue_write(request.name, job, receipt, may_move)
            if job.deferred_reply is None or reply.startswith(b"-"):
                return reply
            timeout_ms = request.timeout_ms or jobs.LOAD_TIMEOUTS * self._settings.timeout_ms
            deadline = self._queries[job][1] + timeout_ms / 1000
            return await self._deferred.fill_indexes(request.name, deadline) or job.deferred_reply()
        finally:
            del self._queries[job]

    def _describe_query_state(self, job: Job, request: wire.RunQuery, received: float) -> wire.QueryState:
        now, text = time.monotonic(), request.text[:SHOWN_TEXT_BYTES]
        received_ms = self.now_ms() - int(1000 * (now - received))
        return wire.QueryState(request.name, text, received_ms, bool(job.began), 1000 * (now - (job.began or received)))

    async def _measure_memory(self, name: bytes) -> bytes:
        reply = await self._run_for_reply(self._readers, self._run_read_query, name, jobs.memory_job(self._settings))
        return reply or replies.error(EMPTY_KEY)

    def _queue_write(
        self, name: bytes, job: Job, receipt: Receipt | None = None, may_move: bool = False
    ) -> asyncio.Future[bytes]:
        job.receipt, job.may_move = receipt, may_move
        future: asyncio.Future[bytes] = self._loop.create_future()
        if name not in self._queues:
            self._queues[name] = deque()
            self._tasks.start(self._drain_write_queue(name))
        self._queues[name].append((job, future))
        return future

    async def _drain_write_queue(self, name: bytes) -> None:
        queue = self._queues[name]
        timer = self._loop.call_later(EXPIRE_S, self._expire_queued_writes, name, queue)
        while queue:
            batch = [queue.popleft() for _ in range(min(len(queue), BATCH_MAX))]
            writer = await self._run_for_reply(self._writers, self._commit_batch, name, [job for job, _ in batch])
            if isinstance(writer, bytes):
                answers = [b"-UNKNOWN the write may have been applied; " + writer[1:]] * len(batch)
            else:
                answers, commits, conflicts, cpu_ns = writer
                self._write_ns[layout.home_vshard(name)] += cpu_ns
                self._commits, self._conflicts = self._commits + commits, self._conflicts + conflicts
            for (job, future), answer in zip(batch, answers, strict=False):
                future.set_result(answer)
                for index in job.missing_indexes:
                    self._create_automatic_index(name, index)
            queue.extendleft(reversed(batch[len(answers) :]))
        timer.cancel()
        del self._queues[name]

    def _create_automatic_index(self, name: bytes, index: Index) -> None:
        """Queues the job that makes an automatic index. If that fails, it is not tried again for a while."""
        key = name, index.label, index.key
        if key not in self._indexing:
            self._indexing.add(key)
            self._queue_write(name, jobs.index_job(index, self._settings)).add_done_callback(
                lambda done: self._loop.call_later(INDEX_AGAIN_S if done.result() else 0, self._indexing.remove, key)
            )

    def _expire_queued_writes(self, name: bytes, queue: deque[Waiting]) -> None:
        """Fails the queued writes whose deadline has passed, so that they need not wait for a long write to end."""
        if self._queues.get(name) is not queue:
            return
        for _ in range(len(queue)):
            job, future = queue.popleft()
            if job.host.seconds_left():
                queue.append((job, future))
            else:
                future.set_result(replies.error(TIMED_OUT))
        self._loop.call_later(EXPIRE_S, self._expire_queued_writes, name, queue)

    # ---- in threads ----

    def _thread_connection(self) -> WorkerStore:
        if not hasattr(self._of_thread, "store"):
            self._of_thread.store = WorkerStore(partial(client.connect, self._begin), self._begin.deadline_ms)
        store: WorkerStore = self._of_thread.store
        return store

    def _call_worker(self, request: wire.ToWorker, answer: Any) -> Future[Any]:
        async def call() -> Any:
            return await self.link.call(request, answer)

        return asyncio.run_coroutine_threadsafe(call(), self._loop)

    def _run_read_query(self, name: bytes, job: Job) -> bytes | None:
        """Runs a read-only job and returns its reply, or None if the graph does not exist."""
        store, own = self._thread_connection(), (self._begin.node, self._begin.worker)
        attempts = READ_ATTEMPTS
        job.host.gathered_bytes_max = self._caches.bytes_max // GATHERED_SHARE
        while (anchor := read_anchor(store, name)) is not None:
            job.check_deadline()
            try:
                with closing(GraphSnapshot.open(store, self._caches, name, anchor)) as view:
                    job.host.cluster = ClusterAccess(
                        own, self._call_worker, view.keys, replace(anchor, visible=view.version)
                    )
                    return job.run(StoredGraph(UncommittedChanges(view), job.check_deadline))
            except DeletedError:
                job.host.cluster = None
            except TrimmedError:
                if not (attempts := attempts - 1):
                    raise
        return None

    def _commit_batch(self, name: bytes, batch: list[Job]) -> tuple[list[bytes], int, int, int]:
        """Runs and commits a prefix of the batch. Returns its replies, commits, conflicts and CPU time in ns."""
        began_ns = time.thread_time_ns()
        writer = Writer(self._thread_connection(), self._caches, self)
        answers = [one if isinstance(one, bytes) else replies.error(str(one)) for one in writer.run(name, batch)]
        return answers, writer.commits, writer.conflicts, time.thread_time_ns() - began_ns

    def _run_superstep(self, step: wire.Step) -> bytes:
        host, anchor = QueryHost(step.timeout_ms, self._settings.rows_max), layout.decode_anchor(step.anchor)
        with closing(
            GraphSnapshot.open(self._thread_connection(), self._caches, step.name, anchor, exact=True)
        ) as view:
            return b"+" + self._shares.handle_request(
                StoredGraph(UncommittedChanges(view), host.check_deadline), step.request, host
            )

    def _delete_graph(self, name: bytes, receipt: Receipt | None) -> bytes:
        uid = lifetime.delete_graph(
            self._thread_connection(), name, QueryHost(self._settings.timeout_ms, 0).check_deadline, receipt, wall_ms
        )
        if uid is None:
            raise GraphError(EMPTY_KEY)
        self._sweeps.submit(self._sweep_deleted_graph, name, uid).add_done_callback(_log_failed_sweep)
        return b"+OK\r\n"

    def _copy_graph(self, request: wire.Copy | wire.CopyPartitioned) -> bytes:
        timeout_ms = jobs.LOAD_TIMEOUTS * self._settings.timeout_ms
        copy = GraphCopy(self._thread_connection(), self._caches, self, QueryHost(timeout_ms, 0).check_deadline)
        if isinstance(request, wire.Copy):
            copy.run(request.name, request.destination, timeout_ms)
            return b"+OK\r\n"
        if why := missing_package_error(always=extras.PARTITION.modules):
            raise GraphError(why)
        split = copy.run_partitioned(request.name, request.destination, timeout_ms, self._settings.rows_max)
        return resp.encode(
            [b"relationships", split.edges, b"cut_before", split.cut_before, b"cut_after", split.cut_after], 2
        )

    def _sweep_deleted_graph(self, name: bytes, uid: bytes) -> None:
        lifetime.sweep_deleted_graph(self._thread_connection(), name, uid)
        self._caches.drop_graph(name, uid)


def _log_failed_sweep(sweep: Future[None]) -> None:
    if error := sweep.exception():
        log.warning("the rows of a deleted graph stay for now", why=str(error))


async def serve(fd: int, begin: Begin) -> None:
    threading.stack_size(STACK_BYTES)
    sys.setswitchinterval(SWITCH_S)
    gc.set_threshold(100_000, 50, 100)  # Cells have no cycles, and there are millions of them.
    process = Process(begin)
    await asyncio.get_running_loop().create_unix_connection(lambda: process.link, sock=socket.socket(fileno=fd))
    await process.ended.wait()
