"""The worker's side of graphs: takes each request to the right graph process, and brings back its reply.

Requests go to the process beside the graph's home: writes to its leader's, so that they share commits, and reads to
this node's, until this worker has enough of them for a process of its own. That only saves work: any process may read
and write. Invariant: a write whose reply is lost runs again only if its receipt shows that it was not applied.
Does I/O: it waits.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, ClassVar

import msgspec

from nodedb_node.errors import Kind, unreachable_error
from nodedb_node.host import extras
from nodedb_node.partition import worker_of_vshard
from workers import resp
from workers.engines.graph import registry, wire
from workers.engines.graph.forwarding import UnavailableError, WriteForwarder
from workers.engines.graph.maintenance import GraphMaintenance
from workers.engines.graph.model import CONTENDED
from workers.engines.graph.storage.layout import home_vshard, is_draft_name
from workers.engines.graph.wire import AskGraphs, Phase, Piece
from workers.sidecar.dependencies import missing_package_error
from workers.sidecar.link import Link, Refused
from workers.sidecar.manager import OwningWorker
from workers.sidecar.on_demand import OnDemandSidecar
from workers.sidecar.router import ClusterClient
from workers.sidecar.wire import Share

BASE_BYTES = 64 << 20
PIECE_BYTES = 1 << 20
BUSY_S, PERIOD_S = 2.0, 10.0  # A worker that waits so long in one period for others' processes starts its own.
MOVES_MAX = 4  # A write is routed again so often after conflicts. Then it stays, and tries until its timeout.
_CONTENDED = resp.error(CONTENDED)
LIST_QUERIES = msgspec.msgpack.encode(wire.ListQueries())
FORGOTTEN = "TRYAGAIN the worker that ran the query has restarted: try again"


@dataclass
class ForwardedRequest:
    """The state of a request that another worker has forwarded."""

    asked_at: float
    pieces: list[bytes] = field(default_factory=list)  # The chunks of the request received so far.
    task: asyncio.Task[bytes | Refused] | None = None
    sent: int = 0  # The number of reply bytes already sent.


class GraphService:
    """The graphs of one worker, served by its graph process."""

    REQUESTS: ClassVar[tuple[type, ...]] = (AskGraphs,)

    def __init__(self, host: OwningWorker, peers: ClusterClient, maxmemory: Callable[[], int]) -> None:
        self._host, self._peers = host, peers
        self._own = host.boot.node_number, int(host.boot.worker)
        graph, reply_bytes_max = host.boot.config.graph, host.boot.config.clients.output_bytes_max
        self.settings = wire.Configure(graph.timeout_ms, graph.rows_max, graph.cache_bytes_max, reply_bytes_max)
        self._process = OnDemandSidecar(
            host, "workers.engines.graph", "graph", BASE_BYTES, self.settings, self._on_process_request
        )
        self._maintenance = GraphMaintenance(host, peers, self._process, self._configured_link, maxmemory)
        self._forwarder = WriteForwarder(self._call_vshard)
        self._told: tuple[Link, wire.Conditions] | None = None
        self._tickets: dict[bytes, ForwardedRequest] = {}
        self._requests = self._errors = 0
        self._installed = False
        self._waited_s = self._period_ends = self._counted_until = 0.0

    def missing_package(self) -> str:
        """Returns the client's error if a required package is missing, or "". Success is cached: the check is slow."""
        why = "" if self._installed else missing_package_error(always=extras.GRAPH.modules)
        self._installed = not why
        return why

    # ---- clients ----

    async def run(self, work: wire.Work, may_write: bool) -> bytes:
        """Runs a client's request in the right graph process, and returns the encoded reply."""
        self._requests += 1
        try:
            reply = await self._route_request(work, may_write)
        except UnavailableError as error:
            reply = resp.error(str(error))
        except resp.ReplyError as error:
            reason = str(error) if str(error).startswith("OOM") else ""
            reply = resp.error(f"{Kind.UNKNOWN.value} {reason}".strip() if may_write else str(error))
        self._errors += reply.startswith(b"-")
        return reply

    @property
    def vshards_by_group(self) -> Sequence[range]:
        """The vShards of each group of the cluster."""
        return self._host.page.ranges()

    async def graph_names(self, homes: Iterable[int]) -> list[bytes]:
        """Returns the sorted names of the graphs that are registered in these vShards. Raises ReplyError."""
        found = await asyncio.gather(*(registry.graphs_in_vshard(self._call_vshard, vshard) for vshard in homes))
        return sorted({one.name for some in found for one in some if one.anchor and not is_draft_name(one.name)})

    async def _call_vshard(self, vshard: int, *argv: bytes) -> Any:
        worker = worker_of_vshard(vshard, self._host.boot.groups, self._host.boot.workers)
        return registry.decode_reply(await self._peers.call(worker, vshard, list(argv)))

    async def list_queries(self) -> list[wire.QueryState]:
        """Returns the queries that run or wait in the graph processes of this node. Raises ReplyError."""
        node, own = self._own
        others = [worker for worker in range(self._host.boot.workers) if worker != own]
        asked = (self._run_remote(node, worker, wire.ListQueries()) for worker in others)
        answers = await asyncio.gather(self._run_local(msgspec.Raw(LIST_QUERIES)), *asked)
        return [one for answer in answers for one in msgspec.msgpack.decode(answer, type=list[wire.QueryState])]

    async def _route_request(self, work: wire.Work, may_write: bool) -> bytes:
        if may_write and isinstance(work, wire.Write) and self._host.boot.others:
            # The leader's process wins every conflict with a distant one, so a write follows a new leader.
            for _ in range(MOVES_MAX):
                began_s = self._host.loop.time()
                if (reply := await self._run_at_home(work, wire.MovableWrite(work))) != _CONTENDED:
                    return reply
                if isinstance(work, wire.RunQuery) and work.timeout_ms:
                    left_ms = work.timeout_ms - round(1000 * (self._host.loop.time() - began_s))
                    work = msgspec.structs.replace(work, timeout_ms=max(1, left_ms))
        if may_write:
            return await self._run_at_home(work, work)
        return await (self._run_local(work) if self._process.starts else self._read_at_home(work))

    async def _run_at_home(self, work: wire.Work, request: wire.Work | wire.MovableWrite) -> bytes:
        """Runs a request that may write beside the home's leader, or here if that has not applied it. `request` is the
        form of `work` for this node's processes."""
        route = self._host.page.routes()[home_vshard(work.name)]
        if not route.serving or (route.node, route.worker) == self._own:
            return await self._run_local(request)
        if route.node != self._own[0]:
            return await self._write_at_other_node(route.node, int(route.worker), work) or await self._run_local(
                request
            )
        try:
            return await self._run_remote(route.node, int(route.worker), request)
        except UnavailableError:
            return await self._run_local(request)

    async def _write_at_other_node(self, node: int, worker: int, work: wire.Work) -> bytes | None:
        """Returns the write's reply, or None if that node has not applied it."""

        def is_replaced() -> bool:
            route = self._host.page.routes()[home_vshard(work.name)]
            return route.serving and route.node != node

        if not isinstance(work, wire.Write):  # A copy shares no commit with other writes.
            return None
        return await self._forwarder.run(work, partial(self._run_remote, node, worker), is_replaced)

    async def _read_at_home(self, work: wire.Work) -> bytes:
        """Runs a read of a worker that has had no process so far."""
        boot, began = self._host.boot, self._host.loop.time()
        home = worker_of_vshard(home_vshard(work.name), boot.groups, boot.workers)
        if home == boot.worker or self._waited_s >= BUSY_S:
            return await self._run_local(work)
        if began > self._period_ends:
            self._waited_s, self._period_ends = 0.0, began + PERIOD_S
        try:
            return await self._run_remote(boot.node_number, home, work)
        except UnavailableError:
            return await self._run_local(work)
        finally:
            now = self._host.loop.time()
            self._waited_s += now - max(began, self._counted_until)  # concurrent waits count once
            self._counted_until = now

    async def _configured_link(self) -> Link:
        """Returns the link to the graph process, after sending it any changed Conditions. Raises Refused."""
        link = await self._process.ensure_started()
        conditions = wire.Conditions(self._maintenance.journal_bytes_max)
        if self._told != (link, conditions):
            await link.call(conditions, None)
            self._told = link, conditions
        return link

    async def _run_local(self, work: wire.ToProcess | msgspec.Raw) -> bytes:
        # Do not start the process just to list its queries.
        if self._process.link is None and work == msgspec.Raw(LIST_QUERIES):
            return msgspec.msgpack.encode([])
        try:
            link = await self._configured_link()
        except Refused as error:
            raise UnavailableError(str(error)) from None
        reply: bytes = await link.call(work, bytes)
        return reply

    async def _run_remote(self, node: int, worker: int, work: wire.ToProcess) -> bytes:
        ticket, share, request = secrets.token_bytes(12), Share(node, worker, b""), msgspec.msgpack.encode(work)

        async def ask(phase: Phase, data: bytes) -> Piece:
            answer = await self._peers.ask(worker, AskGraphs(ticket, phase, data, share))
            return msgspec.msgpack.decode(answer, type=Piece)

        *starts, last = range(0, len(request), PIECE_BYTES)
        phase = Phase.UPLOAD
        try:
            for start in starts:
                await ask(phase, request[start : start + PIECE_BYTES])
            phase = Phase.RUN
            pieces = [await ask(phase, request[last:])]
        except resp.ReplyError as error:
            if phase is Phase.UPLOAD or str(error) == unreachable_error(node):
                raise UnavailableError(str(error)) from None
            raise
        while not pieces[-1].last:
            pieces.append(await ask(Phase.COLLECT, b""))
        if pieces[-1].unavailable:
            raise UnavailableError(pieces[-1].data.decode())
        return b"".join(piece.data for piece in pieces)

    # ---- other workers ----

    async def answer(self, request: AskGraphs) -> Piece:
        """Handles one phase of a forwarded request. Raises Refused if the request failed with an unknown outcome."""
        if request.phase is Phase.COLLECT and request.ticket not in self._tickets:
            raise Refused(FORGOTTEN)
        ticket = self._tickets.setdefault(request.ticket, ForwardedRequest(0))
        ticket.asked_at = self._host.loop.time()
        ticket.pieces.append(request.piece)
        if request.phase is Phase.UPLOAD:
            return Piece()
        if ticket.task is None:
            ticket.task = asyncio.ensure_future(self._run_forwarded(b"".join(ticket.pieces)))
        ticket.pieces = []
        if not ticket.task.done():
            await asyncio.wait([ticket.task], timeout=self._host.engine.timeouts.optional_ms / 1000)
        if not ticket.task.done():
            return Piece()
        outcome, start = ticket.task.result(), ticket.sent
        ticket.sent += PIECE_BYTES
        if isinstance(outcome, bytes) and ticket.sent < len(outcome):
            return Piece(outcome[start : ticket.sent])
        self._tickets.pop(request.ticket, None)
        if isinstance(outcome, UnavailableError):
            return Piece(str(outcome).encode(), last=True, unavailable=True)
        if isinstance(outcome, Refused):
            raise outcome
        return Piece(outcome[start:], last=True)

    async def _run_forwarded(self, work: bytes) -> bytes | Refused:
        """Runs a forwarded request. An error is returned instead of raised, since the sender may never collect it."""
        try:
            return await self._run_local(msgspec.Raw(work))
        except Refused as error:
            return error

    # ---- the process ----

    def _on_process_request(self, body: bytes) -> Any:
        request = msgspec.msgpack.decode(body, type=wire.ToWorker)
        if isinstance(request, wire.FindLeaders):
            return self._peers.shares()
        return self._run_remote(request.node, request.worker, request.step)

    def copy_metrics(self, metrics: Any) -> None:
        """Copies the counters into the worker's nd_metrics, and starts the periodic maintenance."""
        metrics.graph_requests, metrics.graph_errors = self._requests, self._errors
        metrics.graph_starts = self._process.starts
        self._maintenance.start_if_due(metrics)
        if self._tickets:
            oldest = self._host.loop.time() - self._host.engine.timeouts.slow_silence_ms / 1000
            self._tickets = {name: ticket for name, ticket in self._tickets.items() if ticket.asked_at > oldest}
