"""Turns clients' requests into jobs that run on a StoredGraph and return a reply. Does I/O: it reads a clock."""

from __future__ import annotations

import time
from collections.abc import Callable

from nodedb_node import log
from nodedb_node.errors import Kind
from workers import resp
from workers.engines.graph import bulk, replies
from workers.engines.graph.cypher.query import prepare
from workers.engines.graph.host import QueryHost
from workers.engines.graph.model import Constraint, EntityKind, GraphError, Index
from workers.engines.graph.storage.graph import StoredGraph
from workers.engines.graph.storage.receipts import Receipt
from workers.engines.graph.wire import ChangeConstraint, Configure, Load, Mode, RunQuery

LOAD_TIMEOUTS = 10  # GRAPH.BULK has no TIMEOUT option, so it may take this many times as long as a query.
INDEXES_LEFT, GHOSTS_LEFT = b"indexes", b"ghosts"  # What a deferred step replies if there is more to do.
VERSION_MISMATCH = b"*2\r\n-version mismatch\r\n:%d\r\n"
READ_ONLY = "ERR graph.RO_QUERY is to be executed only on read-only queries"


def as_graph_error(error: Exception) -> GraphError:
    """The client's error for anything that a job has raised."""
    if isinstance(error, GraphError):
        return error
    if isinstance(error, RecursionError):
        return GraphError("ERR a value is nested too deeply")
    if isinstance(error, MemoryError):
        return GraphError("OOM the query needs more memory than the graph process can get")
    log.exception("a graph query failed", error=error)
    return GraphError(Kind.INTERNAL.value.format(what=type(error).__name__))


class Job:
    """Implements workers.engines.graph.storage.writer.Job."""

    def __init__(
        self, host: QueryHost, work: Callable[[StoredGraph], bytes], writes: bool, creates: bool = True
    ) -> None:
        self.host, self.writes, self.creates, self._work = host, writes, creates, work
        self.check_deadline = host.check_deadline
        self.receipt: Receipt | None = None
        self.may_move = False
        self.began: float | None = None  # The monotonic time at which the job first ran.
        self.missing_indexes: list[Index] = []  # The indexes that the last run requested but did not create.
        # CREATE INDEX sets this if steps remain. It returns the reply to send after them.
        self.deferred_reply: Callable[[], bytes] | None = None

    def run(self, graph: StoredGraph) -> bytes:
        self.began = self.began or time.monotonic()
        try:
            reply = self._work(graph)
            if self.writes:
                graph.finish_query()
        except Exception as error:  # noqa: BLE001 - the other queries of a commit go on, whatever is wrong
            self.missing_indexes = [] if self.host.seconds_left() else graph.requested_indexes
            raise as_graph_error(error) from None
        self.missing_indexes = [
            index for index in graph.requested_indexes if graph.schema.index_position(index) is None
        ]
        return reply


def query_job(request: RunQuery, settings: Configure) -> Job:
    """Parses the query. Raises GraphError."""
    host = QueryHost(request.timeout_ms or settings.timeout_ms, settings.rows_max)
    try:
        query, parameters = prepare(request.text.decode())
    except UnicodeDecodeError:
        raise GraphError("ERR the query is not valid UTF-8") from None
    if request.mode is Mode.EXPLAIN:
        return Job(host, lambda graph: resp.array(list(map(replies.bulk, query.explain(graph)))), writes=False)
    if request.mode is Mode.READ_ONLY and query.writes:
        raise GraphError(READ_ONLY)

    def execute(graph: StoredGraph) -> Callable[[], bytes]:
        if request.names_version not in (None, version := graph.schema.names_version):
            return lambda: VERSION_MISMATCH % version
        if request.mode is Mode.PROFILE:
            lines = query.profile(graph, parameters, host, time.monotonic)
            return lambda: resp.array(list(map(replies.bulk, lines)))
        began, statistics = time.monotonic(), graph.statistics
        result = query.run(graph, parameters, host)
        limit = settings.reply_bytes_max
        table = replies.encode_table(result, graph, request.compact, request.protocol, limit, host.check_deadline)
        return lambda: resp.array([*table, replies.encode_statistics(statistics, (time.monotonic() - began) * 1000)])

    if not query.creates_index:
        return Job(host, lambda graph: execute(graph)(), query.writes)

    def declare_index(graph: StoredGraph) -> bytes:
        reply = execute(graph)
        job.deferred_reply = reply if graph.has_unfilled_indexes() else None
        return reply()

    job = Job(host, declare_index, writes=True)
    return job


def constraint_job(request: ChangeConstraint, settings: Configure) -> Job:
    constraint = Constraint(request.kind, EntityKind(request.entity), request.label, request.keys)

    def run(graph: StoredGraph) -> bytes:
        (graph.create_constraint if request.create else graph.drop_constraint)(constraint)
        # Clients expect PENDING, although the constraint is already enforced.
        return b"+PENDING\r\n" if request.create else b"+OK\r\n"

    return Job(QueryHost(LOAD_TIMEOUTS * settings.timeout_ms, settings.rows_max), run, writes=True)


def load_job(request: Load, settings: Configure) -> Job:
    host = QueryHost(LOAD_TIMEOUTS * settings.timeout_ms, settings.rows_max)
    return Job(host, lambda graph: replies.bulk(bulk.load(graph, request, host.check_deadline)), writes=True)


def index_job(index: Index, settings: Configure) -> Job:
    """Makes an index that MERGE has requested."""

    def run(graph: StoredGraph) -> bytes:
        if graph.schema.index_position(index) is None:
            graph.create_index(index, in_steps=True)
        return b""

    return Job(QueryHost(LOAD_TIMEOUTS * settings.timeout_ms, settings.rows_max), run, writes=True, creates=False)


def deferred_step_job(settings: Configure) -> Job:
    def run(graph: StoredGraph) -> bytes:
        graph.run_deferred_step()
        return INDEXES_LEFT if graph.has_unfilled_indexes() else GHOSTS_LEFT if graph.has_ghosts() else b""

    return Job(QueryHost(LOAD_TIMEOUTS * settings.timeout_ms, settings.rows_max), run, writes=True, creates=False)


def memory_job(settings: Configure) -> Job:
    def run(graph: StoredGraph) -> bytes:
        sizes = graph.stored_bytes()
        megabytes = {"total_graph": sum(sizes.values())} | sizes
        fields = {f"{name}_sz_mb": size >> 20 for name, size in megabytes.items()}
        fields["total_graph_sz_bytes"] = sum(sizes.values())
        return resp.array([word for name, size in fields.items() for word in (replies.bulk(name), b":%d\r\n" % size)])

    return Job(QueryHost(LOAD_TIMEOUTS * settings.timeout_ms, settings.rows_max), run, writes=False)


def empty_job(settings: Configure) -> Job:
    return Job(QueryHost(settings.timeout_ms, settings.rows_max), lambda _: b"", writes=True, creates=False)
