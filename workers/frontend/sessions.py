"""Dispatches the commands that are implemented in Python, and gives them their context and calls to workers.

Invariant: every command taken from the engine gets exactly one reply, even if its handler fails. A call ends with its
reply or at the engine's deadline, so nothing waits forever. Does I/O: it tells the supervisor to stop.
"""

import asyncio
import contextlib
import itertools
import os
import signal
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import msgspec

from nodedb_node import log
from nodedb_node.clocks.system import now_us, wall_ms
from nodedb_node.errors import Kind, NodeError
from nodedb_node.host.boot import BootParams
from nodedb_node.ids import GroupId, Worker, process_of_worker
from nodedb_node.membership import documents
from nodedb_node.membership.mirrors import SourceLink
from nodedb_node.multiraft.log import RaftLog
from nodedb_node.native import engine as native
from nodedb_node.native import shm as native_shm
from nodedb_node.native.clients import ClientConnections
from nodedb_node.native.costs import CommandCosts
from nodedb_node.native.engine import PythonCommand
from nodedb_node.native.metrics import CommandRow
from nodedb_node.native.page import RoutingTableReader
from nodedb_node.native.scripts import ScriptCache
from nodedb_node.native.sequencer import SequencerEngine
from nodedb_node.native.shm import SharedMemory
from nodedb_node.native.store import Store
from nodedb_node.native.tracking import ClientTracking, InvalidationReceiver, TrackingMode
from nodedb_node.native.waits import note_engine_wait, note_voluntary_wait
from nodedb_node.partition import bounds
from nodedb_node.routing import view
from nodedb_node.routing.table import Route
from workers import resp
from workers.acl.access import AccessControl, ClientDescription
from workers.engines.arrays.service import ArrayService
from workers.engines.cold.service import ColdStorage
from workers.engines.graph.service import GraphService
from workers.engines.registry import ENGINES, EngineCatalog
from workers.engines.search.service import SearchService
from workers.engines.sql.pgwire.auth import authenticate
from workers.engines.sql.service import SqlService
from workers.engines.vectors.service import VectorSetService
from workers.frontend import live_settings, server_info
from workers.frontend.context import HandlerContext, Session
from workers.frontend.function_libraries import FunctionRegistry, Libraries
from workers.frontend.handlers import (
    acl,
    admin,
    arrays,
    auth,
    clients,
    connection,
    flush,
    functions,
    graphs,
    keyspace,
    latest,
    profiles,
    scripts,
    search,
    search_config,
    series,
    server,
    sort,
    sql,
    sync,
    tracking,
    transactions,
)
from workers.frontend.local_admin import LocalAdmin, socket_address
from workers.frontend.profiler import Profiler
from workers.frontend.relay import RemoteWorkers, RequestRelay
from workers.frontend.requests import Request
from workers.frontend.saved_settings import SavedSettings
from workers.frontend.server_info import WorkerStats
from workers.frontend.shared_documents import SharedDocument
from workers.frontend.snapshots import KeySnapshots
from workers.frontend.timing import CommandTimer
from workers.frontend.versioned_requests import VersionedCalls
from workers.shard.cluster_documents import SharedDocumentSync
from workers.shard.series_outbox import OutboxSender
from workers.shard.turn import TurnRunner
from workers.sidecar.health import SidecarHealth
from workers.sidecar.memory import SidecarMemory
from workers.sidecar.router import Router
from workers.sidecar.wire import Routed
from workers.tasks import Tasks

PART_BYTES = 1 << 20
OWED_BYTES = 1 << 23  # limit on the unsent part of a streamed reply
LOOK_S = 0.01
NEW_US = 5_000_000
SYSTEM_BYTES = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
NO_CLUSTER = resp.error("ERR This instance has cluster support disabled")
FAMILY_COMMANDS = ("cluster|families", "cluster|keyfamily")  # Redis lacks them, so no client detects a cluster by them
HANDLERS = {**connection.HANDLERS, **server.HANDLERS, **acl.HANDLERS}
# A handler returns None to hand the command back to the engine, after supplying what the engine lacked.
ASYNC_HANDLERS: dict[str, Callable[[HandlerContext, list[bytes]], Awaitable[bytes | None]]] = {
    **keyspace.HANDLERS,
    **flush.HANDLERS,
    **sort.HANDLERS,
    **auth.HANDLERS,
    **acl.ASYNC_HANDLERS,
    **clients.HANDLERS,
    **sync.HANDLERS,
    **tracking.HANDLERS,
    **admin.HANDLERS,
    **scripts.HANDLERS,
    **scripts.UNKNOWN,
    **functions.HANDLERS,
    **functions.UNKNOWN,
    **transactions.HANDLERS,
    **search.HANDLERS,
    **search_config.HANDLERS,
    **series.HANDLERS,
    **latest.HANDLERS,
    **arrays.HANDLERS,
    **sql.HANDLERS,
    **graphs.HANDLERS,
    **profiles.HANDLERS,
}
ENGINE_COMMANDS = frozenset({*search.HANDLERS, *arrays.HANDLERS, *sql.HANDLERS, *graphs.HANDLERS})
# Administrative commands are not timed: the slow log must not get their passwords.
TIMED_COMMANDS = ENGINE_COMMANDS | {*keyspace.HANDLERS, *flush.HANDLERS, *series.HANDLERS}


@dataclass(kw_only=True)
class OwningWorker:
    """The components of the worker that commands and engine services may use."""

    access: AccessControl
    documents: SharedDocumentSync | None  # only worker 0 has the shared documents
    engine: native.Engine
    log: RaftLog
    loop: asyncio.AbstractEventLoop
    metrics: Any
    page: RoutingTableReader
    shm: SharedMemory
    sidecar_memory: SidecarMemory
    store: Store
    turns: TurnRunner
    time_ms: Callable[[], int]
    current_boot: Callable[[], BootParams]  # the BootParams is replaced when the member list changes
    remote_workers: Callable[[], RemoteWorkers | None]  # returns None until the node is in a cluster
    mirror_source: Callable[[], SourceLink | None]  # returns None unless the cluster is a mirror
    sidecar_health: SidecarHealth = field(default_factory=SidecarHealth)

    @property
    def boot(self) -> BootParams:
        return self.current_boot()


def connected_peers(boot: BootParams) -> set[tuple[str, int]]:
    """(node id, process) of the other nodes' processes that one of ours has a session with."""
    from nodedb_node.transport import board  # imported late: not needed at startup or on a single node

    shown = [board.read_transport_status(descriptor) for descriptor in boot.board_fds]
    return {(lane.peer, lane.lane) for one in shown if one is not None for lane in one.lanes if lane.up}


def _internal_error(command: PythonCommand, error: Exception) -> bytes:
    log.exception("command failed", command=command.name)
    return resp.error(Kind.INTERNAL.value.format(what=type(error).__name__))


class CommandContext:
    """Implements HandlerContext (workers/frontend/context.py) for one command of one connection."""

    def __init__(
        self, sessions: CommandDispatcher, command: PythonCommand, session: Session, db: int | None = None
    ) -> None:
        boot = sessions.host.boot
        self.session, self.conn = session, command.conn
        self.worker, self.workers, self.groups = int(boot.worker), boot.workers, boot.groups
        self.node = boot.node_number
        self.output_bytes_max = boot.config.clients.output_bytes_max
        self.closing = False
        self.access = sessions.host.access
        self.scripts, self.arrays = sessions.local_admin.scripts, sessions.arrays
        self.search, self.sql, self.indexes = sessions.search, sessions.sql, sessions.indexes
        self.graphs, self.snapshots = sessions.graphs, sessions.snapshots
        self.functions, self.libraries = sessions.functions, sessions.libraries
        self._sessions, self._command = sessions, command
        info = sessions.host.engine.connection(command.conn, command.gen)
        self._info = info or native.ConnectionInfo(native.PORT_SHARED, 2, -1, False, 0, 0, 0)
        if db is not None:
            self._info = self._info._replace(db=db)

    @property
    def resp(self) -> int:
        return self._info.resp

    def set_resp(self, version: int) -> None:
        self._set_connection_mode(version, self._info.readonly)

    @property
    def stale_ms(self) -> int:
        return self._sessions.host.boot.config.reads.stale_ms

    def set_readonly(self, readonly: bool, stale_ms: int = 0) -> None:
        self._set_connection_mode(self._info.resp, readonly)
        self._sessions.host.engine.set_max_staleness(self._command.conn, self._command.gen, stale_ms)

    def set_pipeline_order(self, order: str | None) -> None:
        host = self._sessions.host
        order = order or host.boot.config.clients.pipeline_order
        host.engine.set_slot_order(self._command.conn, self._command.gen, order == "slot")

    @property
    def db(self) -> int:
        return self._info.db

    def select(self, db: int) -> None:
        self._info = self._info._replace(db=db)
        self._sessions.host.engine.select(self._command.conn, self._command.gen, db)

    def set_reply_mode(self, quiet: int) -> None:
        self._sessions.local_admin.engine.set_reply_mode(self._command.conn, self._command.gen, quiet)

    def tracking_flags(self) -> TrackingMode:
        return self._sessions.local_admin.tracking.connection_tracking_mode(self._command.conn, self._command.gen)

    def set_tracking(self, how: TrackingMode, to: InvalidationReceiver, prefixes: list[bytes]) -> None:
        self._sessions.local_admin.tracking.track(self._command.conn, self._command.gen, how, to, prefixes)

    def apply_client_caching(self) -> None:
        self._sessions.local_admin.tracking.cache_next(self._command.conn, self._command.gen)

    def _set_connection_mode(self, version: int, readonly: bool) -> None:
        self._info = self._info._replace(resp=version, readonly=readonly)
        self._sessions.host.engine.set_connection(self._command.conn, self._command.gen, version, readonly)

    @property
    def user(self) -> bytes:
        return self.access.user_of_client(self._command.conn, self._command.gen)[0]

    @property
    def is_graph_process(self) -> bool:
        return self._info.of_graphs

    @property
    def authenticated(self) -> bool:
        return self.access.user_of_client(self._command.conn, self._command.gen)[1]

    async def authenticate(self, name: bytes, password: bytes, where: str) -> None:
        await self.access.authenticate(self._command.conn, self._command.gen, name, password, where, self.client())

    def reset_authentication(self) -> None:
        self.access.reset_authentication(self._command.conn, self._command.gen)

    def client(self) -> ClientDescription:
        return ClientDescription(socket_address(self._info.fd, local=False)[0], self.client_line(), wall_ms())

    @property
    def shared_port(self) -> bool:
        return self._info.port_kind != native.PORT_WORKER

    @property
    def standalone(self) -> bool:
        return self._info.port_kind == native.PORT_SHARED and self._sessions.host.boot.config.clients.standalone

    def hides_command(self) -> bool:
        """Whether the command is one that Redis has only in cluster mode, and the port must not show that mode."""
        name = self._command.name
        if not self.standalone or name in FAMILY_COMMANDS:
            return False
        if name in ("readonly", "readwrite"):  # READONLY with a staleness is not Redis's, and READWRITE ends it
            return len(self._command.argv) == 1 and not self._info.readonly
        return name.startswith("cluster|")

    @property
    def key_families(self) -> tuple[str, ...]:
        return self._sessions.host.boot.families

    def workers_in_scope(self) -> range:
        return range(self.workers) if self.shared_port else range(self.worker, self.worker + 1)

    def covered_groups(self) -> Sequence[range]:
        ranges, routes = self._sessions.host.page.ranges(), self.routes()
        if self.shared_port:
            return ranges
        led = (run for run in ranges if routes[run.start].serving)
        return [run for run in led if (routes[run.start].node, routes[run.start].worker) == (self.node, self.worker)]

    def served_groups(self) -> Sequence[range]:
        routes = self.routes()
        return [run for run in self.covered_groups() if routes[run.start].serving]

    def routes(self) -> Sequence[Route]:
        return self._sessions.host.page.routes()

    def replica_count(self) -> int:
        return self._sessions.host.log.guaranteed_follower_copies()

    async def call(self, worker: int, vshard: int, argv: list[bytes]) -> bytes:
        return await self._sessions.call(worker, vshard, argv)

    async def transact(self, worker: int, vshard: int, argv: list[bytes]) -> bytes:
        return await self._sessions.call(worker, vshard, argv, self.resp)

    def encode_flush(self, db: int) -> tuple[int, list[bytes]]:
        return self._sessions.host.engine.encode_flush(db)

    async def run_nested(self, name: str, argv: list[bytes], db: int) -> bytes:
        return await self._sessions.run_nested(self._command._replace(name=name, argv=argv), db)

    @property
    def member_id(self) -> str:
        return view.member_id(self._sessions.host.boot.node_id, self.worker)

    async def send_reply_part(self, part: bytes) -> bool:
        clients, number, gen = self._sessions.local_admin.engine, self._command.conn, self._command.gen
        while (one := clients.next(number)) and (one.conn, one.gen) == (number, gen) and one.output > OWED_BYTES:
            await asyncio.sleep(LOOK_S)
        return await self._sessions.send_reply_part(self._command, memoryview(part))

    async def query_all_workers(self, question: Request | Routed, answer: Any) -> list[Any]:
        return await self._sessions.ask(range(self.workers), question, answer)

    async def query_worker(self, worker: int, question: Request | Routed, answer: Any) -> Any:
        return (await self._sessions.ask([worker], question, answer))[0]

    async def query_workers_in_scope(self, question: Request | Routed, answer: Any) -> list[Any]:
        return await self._sessions.ask(self.workers_in_scope(), question, answer)

    @property
    def started_recently(self) -> bool:
        return now_us() - self._sessions.host.boot.spawned_us < NEW_US

    def members(self) -> list[view.Member]:
        host = self._sessions.host
        boot = host.boot
        up = [
            host.shm.info(process_of_worker(worker)).state == native_shm.READY
            for worker in map(Worker, range(boot.workers))
        ]
        name = view.advertised_host(boot.announced_host, socket_address(self._info.fd, local=True)[0])
        tls = self.access.uses_tls(self._command.conn, self._command.gen)
        both = tls and bool(boot.ports.tls_workers)
        ports = boot.ports.tls_workers if both else boot.ports.workers
        places = [
            view.NodeEndpoints(boot.node_number, boot.node_id, name, ports, up, bounds(boot.groups, boot.workers))
        ]
        heard = connected_peers(boot) if boot.others else set()
        for node in boot.others:
            first = node.tls_workers if both else node.workers
            starts = boot.cluster.bounds(node) if boot.cluster else ()
            serve = [(node.node_id, worker + 1) in heard for worker in range(len(starts))]
            theirs = range(first, first + len(starts))
            places.append(view.NodeEndpoints(node.number, node.node_id, node.host, theirs, serve, starts))
        return view.members(sorted(places, key=lambda place: place.number), host.page.routes(), tls)

    def client_line(self) -> str:
        local_admin = self._sessions.local_admin
        client = local_admin.engine.next(self._command.conn)
        return local_admin.client_line(client) if client is not None and client.gen == self._command.gen else ""

    def settings(self) -> Mapping[str, str]:
        changed = self._sessions.local_admin.live
        shown = {name: live_settings.format_value(name, value) for name, value in changed.items()}
        if self.standalone:
            shown["cluster-enabled"] = "no"
        return server_info.config_get_values(self._sessions.host.boot) | shown

    def metrics_of(self, worker: int) -> Any:
        return self._sessions.host.shm.metrics(worker + 1)

    def cores_of(self, worker: int) -> tuple[int, ...]:
        with contextlib.suppress(OSError):  # the worker has died
            return tuple(sorted(os.sched_getaffinity(self._sessions.host.shm.info(worker + 1).pid or -1)))
        return ()

    def note_voluntary_wait(self) -> None:
        note_voluntary_wait(self._sessions.host.engine, self._command.conn, self._command.gen)

    def worker_stats(self) -> list[WorkerStats]:
        return [self._sessions.worker_stats(worker) for worker in self.workers_in_scope()]

    def info(
        self, figures: list[WorkerStats], databases: list[tuple[int, int, int]]
    ) -> Mapping[str, Mapping[str, object]]:
        boot, machine = self._sessions.host.boot, server_info.MachineInfo(SYSTEM_BYTES, int(time.time()))
        sections = server_info.info(boot, figures, databases, self.role(), self.shared_port, machine)
        return {**sections, "cluster": {"cluster_enabled": 0}} if self.standalone else sections

    def role(self) -> view.Role:
        if source := self._sessions.host.mirror_source():
            return ["slave", source.host, source.port, source.state, 0]
        return ["master", 0, []] if self.shared_port else view.role_command_reply(self.members(), self.member_id)

    def stop_node(self) -> None:
        log.info("a client requested shutdown", client=self.client_line())
        self._sessions.host.engine.begin_drain()  # this connection closes before the signal arrives
        os.kill(self._sessions.host.boot.supervisor_pid, signal.SIGTERM)


class CommandDispatcher:
    """Dispatches one worker's Python commands, and owns its client sessions and engine services."""

    indexes: SharedDocument[EngineCatalog]

    def __init__(
        self,
        host: OwningWorker,
        worker_stats: Callable[[int], WorkerStats],
        reset_counters: Callable[[], None],
        calls: Callable[[], dict[str, CommandRow]],
    ) -> None:
        self.host, self.worker_stats = host, worker_stats
        clients = host.boot.config.clients
        self.local_admin = LocalAdmin(
            ClientConnections(host.engine),
            ScriptCache(host.engine),
            ClientTracking(host.engine),
            host.access,
            int(host.boot.worker),
            self._session_for_client,
            now_us,
            reset_counters,
            calls,
            {
                "client-query-buffer-limit": clients.query_bytes_max,
                live_settings.EVENTS: live_settings.parse_keyspace_events(clients.keyspace_events),
                live_settings.MAXMEMORY: host.boot.config.store.maxmemory,
                live_settings.POLICY: native.POLICIES[host.boot.config.store.maxmemory_policy],
            },
            SavedSettings(host.boot.settings_fd),
        )
        costs = CommandCosts(host.engine)
        self.local_admin.profiler = Profiler(costs, host.metrics, host.access)
        self.timer = CommandTimer(costs, host.metrics, self.local_admin, int(host.boot.worker))
        self.router = Router(host, VersionedCalls(host, self), ENGINES, EngineCatalog)
        self.relay = RequestRelay(host, self, self.router)
        self.search, self.sql = self.router.service(SearchService), self.router.service(SqlService)
        self.graphs = GraphService(host, self.router, lambda: self.local_admin.live[live_settings.MAXMEMORY])
        self.router.attach(self.graphs)
        self.functions = FunctionRegistry(self.local_admin.scripts)
        workers = host.boot.workers
        self.indexes = SharedDocument(documents.SCHEMAS, EngineCatalog, self.router, host, self)
        self.libraries = SharedDocument(documents.FUNCTIONS, Libraries, self.functions, host, self)
        self.local_admin.shared = {documents.SCHEMAS: self.indexes, documents.FUNCTIONS: self.libraries}
        self.rules = OutboxSender(host.engine, self.call, host.boot.groups, workers)
        self.cold = ColdStorage(host, self.call, self._propose_and_flush)
        self.vector_sets = VectorSetService(host, self.flush)
        self.arrays = ArrayService(host, self.router)
        self.router.attach(self.arrays)
        self.snapshots = KeySnapshots(host, self.router)
        self.router.attach(self.snapshots)
        tables = sql.AuthorizedCatalog(host.access, self.sql, self.indexes)
        self.sql.visible, self.sql.change, self.sql.may_write = tables.visible_tables, tables.change, tables.may_write
        self.sql.note_denial, self.sql.catch_up = tables.note_denial, self.indexes.require_latest
        self.sql.rights, self.sql.refresh = tables.rights, self.indexes.refresh
        self.sql.first_denial = tables.first_denial
        self.sql.wait_for_catalog = self.indexes.wait_until_loaded
        self.sql.directory.may_run = tables.may_run
        self.sql.note_activity = self.timer.record_port_activity
        self.local_admin.on_pause = self.sql.pause.set
        self.local_admin.restore_settings()
        self.sql.is_mirror = lambda: host.mirror_source() is not None
        host.access.on_deleted.append(self.sql.user_deleted)
        host.access.on_changed.append(self.sql.user_changed)
        self.router.moments.sequencer = SequencerEngine(host.engine, self.flush)
        self.sql.locks.terms = partial(host.log.leading_terms, GroupId(0))
        self.sql.locks.silent_lanes = host.log.silent_lanes
        self.sql.enter = partial(authenticate, host.access, clients.protected_mode)
        self._sessions: dict[int, Session] = {}
        self._calls: dict[int, asyncio.Future[bytes]] = {}
        self._tasks = Tasks()
        self._next_token = 1

    def run(self) -> None:
        """Runs pending commands and requests, and wakes the handlers whose calls have replies."""
        engine = self.host.engine
        self.host.access.process_control_messages()
        self.host.access.report_engine_denials(self._describe_client)
        self.local_admin.handle_pending_requests()
        while answer := engine.next_call_reply():
            token, data = answer
            future = self._calls.pop(token, None)
            if future is not None and not future.done():
                future.set_result(data)
        while command := engine.next_command():
            self._dispatch_command(command)
        if engine.has_series_updates():
            self.rules.deliver_pending()
        self.cold.fetch_requested_parts()
        self.vector_sets.send_if_pending()
        self.host.turns.flush(now_us())

    def publish(self, channel: bytes, message: bytes) -> None:
        """Sends a message to the channel's subscribers on all nodes."""
        self.local_admin.engine.publish(channel, message)
        self.flush()

    def _propose_and_flush(self) -> None:
        self.host.turns.propose()
        self.flush()

    async def call(self, worker: int, vshard: int, argv: list[bytes], version: int = 2) -> bytes:
        """Runs an internal command in a worker, and returns its raw reply in this RESP version."""
        token = self._next_token
        self._next_token = token % 0x7FFFFFFF + 1
        future: asyncio.Future[bytes] = self.host.loop.create_future()
        self._calls[token] = future
        self.host.engine.call(token, worker, vshard, argv, version, now_us())
        self.host.turns.propose()
        self.host.loop.call_soon(self.flush)
        return await future

    async def ask(self, workers: Iterable[int], question: Request | Routed, answer: Any) -> list[Any]:
        """Sends a request to these workers and returns their replies. Raises the first error."""
        argv = [b"nd.ask", msgspec.msgpack.encode(question)]
        boot = self.host.boot
        vshards = [bounds(boot.groups, boot.workers)[worker] for worker in workers]
        calls = [*map(self.call, workers, vshards, itertools.repeat(argv))]
        replies = [await calls[0]] if len(calls) == 1 else await asyncio.gather(*calls)  # a task costs two turns
        return [msgspec.msgpack.decode(resp.bulk_contents(reply), type=answer) for reply in replies]

    def flush(self) -> None:
        self.host.turns.flush(now_us())

    def _describe_client(self, conn: int, gen: int) -> ClientDescription:
        """The client of a connection whose command was refused."""
        command = PythonCommand(conn, gen, "", [])
        return CommandContext(self, command, self._session_for_client(conn, gen)).client()

    def _session_for_client(self, conn: int, gen: int) -> Session:
        session = self._sessions.get(conn)
        if session is None or session.gen != gen:
            session = self._sessions[conn] = Session(gen)
        return session

    def _dispatch_command(self, command: PythonCommand) -> None:
        ctx = CommandContext(self, command, self._session_for_client(command.conn, command.gen))
        if ctx.hides_command():
            self._send_reply(command, ctx, NO_CLUSTER)
        elif command.name in ASYNC_HANDLERS:
            self._tasks.start(self._run_and_reply(command, ctx))
        else:
            self._send_reply(command, ctx, self._call_handler(command, ctx))

    async def run_nested(self, command: PythonCommand, db: int) -> bytes:
        """Runs a nested command, such as one within a transaction, in database `db`, and returns its reply."""
        ctx = CommandContext(self, command, self._session_for_client(command.conn, command.gen), db)
        if ctx.hides_command():
            return NO_CLUSTER
        if command.name in ASYNC_HANDLERS:
            return await self._call_async_handler(command, ctx) or resp.error(
                Kind.INTERNAL.value.format(what=command.name)
            )
        return self._call_handler(command, ctx)

    def _call_handler(self, command: PythonCommand, ctx: CommandContext) -> bytes:
        handler = HANDLERS.get(command.name)
        if handler is None:
            name = command.argv[0].decode("latin-1").lower()  # a container without its subcommand
            return resp.error(Kind.WRONG_ARITY.value.format(name=name))
        try:
            return handler(ctx, command.argv)
        except Exception as error:  # noqa: BLE001 - one client's command must not end the worker
            return _internal_error(command, error)

    async def _call_async_handler(self, command: PythonCommand, ctx: CommandContext) -> bytes | None:
        if command.name in ENGINE_COMMANDS:
            note_engine_wait(self.host.engine, command.conn, command.gen)
        elif command.name in sync.HANDLERS:  # a dump takes as long as its data
            ctx.note_voluntary_wait()
        began_ns = time.monotonic_ns()
        reply = await self._reply_or_error(command, ctx)
        if reply is not None and command.name in TIMED_COMMANDS:
            self.timer.record_command(command, ctx.db, len(reply), time.monotonic_ns() - began_ns)
        return reply

    async def _reply_or_error(self, command: PythonCommand, ctx: CommandContext) -> bytes | None:
        try:
            return await ASYNC_HANDLERS[command.name](ctx, command.argv)
        except (resp.ReplyError, NodeError) as error:
            return resp.error(str(error))
        except Exception as error:  # noqa: BLE001 - the client must not wait for ever, whatever a handler did
            return _internal_error(command, error)

    async def _run_and_reply(self, command: PythonCommand, ctx: CommandContext) -> None:
        reply = await self._call_async_handler(command, ctx)
        if reply is None:
            self.host.engine.retry_command(command.conn, command.gen)
            self.host.turns.on_clients()
            return
        await self._stream_reply(command, ctx, memoryview(reply))
        self.flush()

    async def send_reply_part(self, command: PythonCommand, part: memoryview) -> bool:
        """Sends part of a reply, a bounded amount per turn. Returns False if the client has disconnected."""
        for at in range(0, len(part), PART_BYTES):
            if not self.host.engine.reply_part(command.conn, command.gen, part[at : at + PART_BYTES]):
                return False
            self.flush()
            await asyncio.sleep(0)
        return True

    async def _stream_reply(self, command: PythonCommand, ctx: CommandContext, reply: memoryview) -> None:
        """Sends the reply, a bounded amount per turn, so that other clients are served in between."""
        while len(reply) > PART_BYTES and self.host.engine.reply_part(command.conn, command.gen, reply[:PART_BYTES]):
            reply = reply[PART_BYTES:]
            self.flush()
            await asyncio.sleep(0)
        self._send_reply(command, ctx, reply)

    def _send_reply(self, command: PythonCommand, ctx: CommandContext, reply: bytes | memoryview) -> None:
        self.host.engine.reply(command.conn, command.gen, reply, ctx.closing)
