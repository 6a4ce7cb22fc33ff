"""Composition root of a worker: opens its resources, recovers, serves clients and shuts down.

Invariant: no client is accepted before the log has been replayed into the store. An orderly exit writes a clean mark to
the log; after a crash, the next start recovers as usual. Does I/O: sockets, descriptors, clocks and the event loop.
"""

from __future__ import annotations

import asyncio
import gc
import os
import signal
import traceback
from typing import TYPE_CHECKING, Any

import msgspec
import uvloop

from nodedb_node import log
from nodedb_node.clocks.hlc import HybridLogicalClock
from nodedb_node.clocks.system import now_us, wall_ms
from nodedb_node.errors import EXIT_TO_HEAL, StartError
from nodedb_node.host import child, descriptors, fallbacks
from nodedb_node.host.boot import BootParams
from nodedb_node.host.ledger import ROWS, Ledger
from nodedb_node.ids import GroupId
from nodedb_node.membership.cluster import Cluster
from nodedb_node.membership.health import MissingWorkerDetector
from nodedb_node.membership.placement import SEQUENCER, planned_replica_nodes
from nodedb_node.native import engine as native
from nodedb_node.native import loop as native_loop
from nodedb_node.native import wake
from nodedb_node.native.access import AccessEngine
from nodedb_node.native.engine import Engine, EngineConfig
from nodedb_node.native.metrics import EngineState
from nodedb_node.native.page import RoutingTableReader
from nodedb_node.native.ringset import NativeRingSet
from nodedb_node.native.sequencer import set_paged_copy_threshold, set_staging_threshold
from nodedb_node.native.shm import SharedMemory, wake_all_processes
from nodedb_node.storage.recovery import LogDamaged
from workers.acl.access import AccessControl
from workers.acl.user import DEFAULT
from workers.commands.table import build_cmdtab
from workers.frontend.http_clients import HttpClients
from workers.frontend.listeners import Listeners
from workers.frontend.sessions import CommandDispatcher, OwningWorker
from workers.runtime.checkpoint_thread import CheckpointThread
from workers.runtime.cluster_link import ClusterLink
from workers.runtime.control_mail import ControlMessageHandler
from workers.runtime.event_log import EventLog
from workers.runtime.expiry import KeyExpirer
from workers.runtime.host_features import find_fallbacks
from workers.runtime.housekeeping import Housekeeping
from workers.runtime.memory_limits import MemoryLimits
from workers.runtime.shutdown import Shutdown
from workers.runtime.statistics import Statistics
from workers.runtime.stop_barriers import StopBarriers
from workers.runtime.store_health import StoreHealth, exit_code_for_disk_failure, is_file_marked
from workers.runtime.ticker import PeriodicWork
from workers.shard import recovery
from workers.shard.check import IntegrityChecker
from workers.shard.cluster_documents import SharedDocumentSync
from workers.shard.document_copies import DocumentCopies
from workers.shard.eviction import Eviction
from workers.shard.reclaim import Reclaimer
from workers.shard.recovery_progress import RecoveryProgress
from workers.shard.shared_disk import SharedDisk
from workers.shard.splitter import Splitter
from workers.shard.turn import TurnRunner
from workers.sidecar.memory import SidecarMemory
from workers.tasks import Tasks

if TYPE_CHECKING:
    from workers.frontend.mirror_requests import MirrorRequestHandler
    from workers.sentinel.service import Sentinel

ADMIT_BYTES = 1 << 20  # work in flight before any rate is known; more than four workers get less, as they share a disk
CLIENT_TURN_US = 5_000  # how long one connection's slow commands may run before others are served
LEADERS_LOOK_S = 0.01
LEADERS_US = 3_000_000  # longest wait for leaders at startup; longer than an election takes


def random_seed() -> int:
    """Returns a log entry's random seed, so that clients cannot predict where a collection's members are placed."""
    return int.from_bytes(os.urandom(8))


def run(boot: BootParams) -> int:
    """Serves until SIGTERM, and returns the process's exit code."""
    loop = uvloop.new_event_loop()
    asyncio.set_event_loop(loop)
    worker = Worker(boot, loop)
    try:
        worker.start()
        loop.run_forever()
        worker.stop()
    except StartError as error:
        if isinstance(error, LogDamaged) and recovery.set_aside_worker(boot, f"{error.file}: {error.what}"):
            return EXIT_TO_HEAL
        log.error("worker cannot start", reason=error)
        return error.code.value
    except OSError as error:
        # The disk or store failed. Unacknowledged writes may be lost; the restarted worker recovers all others.
        log.exception("worker stops", error=error)
        return worker.exit_code_after(error)
    return worker.exit_code


def format_traceback(error: BaseException | None) -> str:
    return "".join(traceback.format_exception(error)) if error is not None else ""


class Worker:
    """Builds the parts of one worker process, and hands the events of its turns to them."""

    control: ControlMessageHandler
    shutdown: Shutdown
    statistics: Statistics
    _ticker: PeriodicWork

    def __init__(self, boot: BootParams, loop: asyncio.AbstractEventLoop) -> None:
        self.boot = boot
        self.loop = loop
        self.exit_code = 0
        self.http_clients: HttpClients | None = None
        self.sentinel: Sentinel | None = None
        self._began_marked = is_file_marked(boot)
        self._missing_worker = MissingWorkerDetector()
        self._again = False
        self._time = self._time_until_us = 0
        self._tasks = Tasks()
        self.shm = SharedMemory(boot.shm_fd)
        self.rings = NativeRingSet(self.shm, boot.process, boot.bell_fds, boot.config.ring.overflow_bytes)
        self.page = RoutingTableReader(self.shm)
        self.metrics = self.shm.metrics(boot.process)
        self.place = child.CpuAffinity(boot)
        self.memory = recovery.worker_memory_budget(boot)
        self.ledger = Ledger(boot.ledger_fd)

    # ---- start and stop ----

    def _recover(self) -> None:
        boot = self.boot
        self.ledger[ROWS][boot.worker] = self.memory.rows  # so that the others make room for the log's replay
        progress = RecoveryProgress(self.metrics, now_us)
        self.store = recovery.open_or_rebuild_store(boot)
        self._began_marked &= self.store.file_damaged()  # a rebuilt file starts without a mark
        self._store_health = StoreHealth(lambda: self.boot, self.store, self.metrics, self._began_marked)
        self.sidecar_memory = SidecarMemory(self.memory, self.ledger, boot.worker)
        self.engine = self._build_engine()
        self.events = EventLog(self.engine)
        self.disk = SharedDisk(boot, self.metrics)
        self._preloader = recovery.build_preloader(boot)
        sync_us = native.histogram_pointer(self.metrics, "wal_sync_us")
        self.log = recovery.open_log(
            boot, self.store, self.engine, now_us, sync_us, self.disk, self._preloader, progress
        )
        self.groups = self.log.groups

    def start(self) -> None:
        """Recovers the data, then starts listening."""
        boot = self.boot
        self._recover()
        self._adapt_to_host()
        self.turns = TurnRunner(
            self.engine,
            self.log,
            HybridLogicalClock(self.engine.newest_timestamp()),
            self,
            now_us,
            self.time_ms,
            random_seed,
        )
        self.splitter = Splitter(self.log, self.turns, boot.vshards[1:], self.loop)
        if boot.cluster is not None:
            self._follow_member_list(boot.cluster)
        self.turns.reject_halted_group_commands()
        self._listeners = Listeners(boot, self.engine, self.metrics, self.loop)
        self.access = AccessControl(
            AccessEngine(self.engine, self._table),
            self.metrics,
            boot.config.clients,
            boot.cluster_id,
            boot.worker == 0,
            self.loop,
            now_us,
            self._flush,
            self._on_users_loaded,
            self._abort_start,
            lambda mail: self.control.dispatch(mail),
            boot.config.sql.scram,
        )
        self.documents = self._build_shared_document_sync() if boot.worker == 0 else None
        self.sessions = self._build_sessions()
        self.eviction = Eviction(self.engine, self.store, self.shm, self.metrics)
        self.sessions.local_admin.on_maxmemory_change(self.eviction.set_limit)
        self.engines = self.sessions.router
        self.sessions.local_admin.scripts.set_cpu_limit(
            boot.config.clients.script_ms_max, self._heartbeat_during_script
        )
        set_paged_copy_threshold(self.engine, boot.config.clients.copy_bytes_max)
        set_staging_threshold(self.engine, boot.config.clients.stage_bytes)
        self.checks = IntegrityChecker(lambda: self.boot, self.store, self.engine, self.sessions, self.page.ranges)
        self.sessions.local_admin.check = self.checks.check_local_slice
        self.sessions.local_admin.scrub = self._store_health.scrubber.handle_request
        self.checkpointer = recovery.build_checkpointer(boot, self.store, self.log, self.engine)
        self.checkpoint_thread = CheckpointThread(
            self.checkpointer, self.store, self.place, self.metrics, self.memory.dirty, self._preloader
        )
        self._build_messaging()
        self._build_periodic_work()
        watched = {wake.BELL: self.rings.bell, wake.DISK: self.log.fd}
        native_loop.attach(self.turns.hand_to_c(watched, self.log.clock.time, self._finish_wakeup), self.loop)
        self.loop.add_reader(self.store.checkpoint_fd(), self.checkpoint_thread.on_readable)
        self.loop.add_reader(self.checkpoint_thread.timer.fd, self.checkpoint_thread.on_timer)
        self.loop.set_exception_handler(self._stop_on_error)
        self._ticker.tick()
        # Install the handler from inside the loop, because uvloop drops a signal that arrives before it runs.
        self.loop.call_soon(self.loop.add_signal_handler, signal.SIGTERM, self.shutdown.begin)
        self.loop.call_soon(self.turns.on_bell)  # reads control's messages, and lets control and peers wake us

    def _build_sessions(self) -> CommandDispatcher:
        host = OwningWorker(
            access=self.access,
            documents=self.documents,
            engine=self.engine,
            log=self.log,
            loop=self.loop,
            metrics=self.metrics,
            page=self.page,
            shm=self.shm,
            sidecar_memory=self.sidecar_memory,
            store=self.store,
            turns=self.turns,
            time_ms=self.time_ms,
            current_boot=lambda: self.boot,
            remote_workers=lambda: self.link.members,
            mirror_source=lambda: self.control.source,
        )
        return CommandDispatcher(
            host,
            lambda worker: self.statistics.worker_stats(worker),
            lambda: self.statistics.reset_counters(),
            lambda: self.statistics.command_stats(),
        )

    def _build_messaging(self) -> None:
        """Builds the cluster link, the handler of control's messages, and the shutdown sequence."""
        self.link = ClusterLink(
            boot=lambda: self.boot,
            loop=self.loop,
            shm=self.shm,
            metrics=self.metrics,
            store=self.store,
            engine=self.engine,
            log=self.log,
            turns=self.turns,
            sessions=self.sessions,
            eviction=self.eviction,
            documents=self.documents,
            tell_control=self.access.send_to_control,
            again=self.schedule_turn,
        )
        self.sessions.sql.gate.is_cut_off = lambda: self.link.is_cut_off
        self.control = ControlMessageHandler(
            link=self.link,
            documents=self.documents,
            checks=self.checks,
            splitter=self.splitter,
            follow=self.update_cluster,
            tell_control=self.access.send_to_control,
            mirror_requests=self._build_mirror_requests,
        )
        self.shutdown = Shutdown(
            loop=self.loop,
            engine=self.engine,
            log=self.log,
            turns=self.turns,
            link=self.link,
            stop_services=self._stop_services,
            drain_sql_sessions=self.sessions.sql.gate.close_for_shutdown,
            barriers=StopBarriers(self.shm, self.boot.worker, self.boot.workers),
            drain_ms=self.boot.config.supervise.drain_ms,
            remote_requests=self.sessions.relay.remote_requests,
        )

    def _build_periodic_work(self) -> None:
        self.statistics = Statistics(
            shm=self.shm,
            started_us=self.boot.started_us,
            connections_max=min(self._node_connections_max, self.boot.workers * self.engine.config.connections_max),
            metrics=self.metrics,
            store=self.store,
            log=self.log,
            local_admin=self.sessions.local_admin,
            checks=self.checks,
            engines=self.engines,
        )
        self._housekeeping = Housekeeping(
            store=self.store,
            checkpoint_thread=self.checkpoint_thread,
            expiry=KeyExpirer(self.engine, self.turns, self.loop),
            preloader=self._preloader,
            reclaimer=Reclaimer(self.store, self.checkpointer),
        )
        self._memory_limits = MemoryLimits(
            budget=self.memory,
            ledger=self.ledger,
            worker=self.boot.worker,
            store=self.store,
            engine=self.engine,
            sidecars=self.sidecar_memory,
            loop=self.loop,
        )
        self._ticker = PeriodicWork(
            loop=self.loop,
            metrics=self.metrics,
            engine=self.engine,
            place=self.place,
            checkpoint_thread=self.checkpoint_thread,
            poll=self._poll_components,
            background=self._background_step,
            slow_step=self._slow_step,
            lend_log=self.turns.enable_fast_path,
            append_age_us=self.log.inflight_us,
            stopping=lambda: self.shutdown.begun,
        )

    def _build_sentinel(self) -> Sentinel:
        from workers.sentinel.service import Sentinel

        return Sentinel(
            boot=lambda: self.boot,
            client_files=self.engine.config.connections_max,
            access=self.access,
            shm=self.shm,
            link=self.link,
            control=self.control,
            sessions=self.sessions,
        )

    def _build_mirror_requests(self) -> MirrorRequestHandler:
        from workers.frontend.mirror_requests import MirrorRequestHandler

        return MirrorRequestHandler(
            boot=lambda: self.boot,
            store=self.store,
            engine=self.engine,
            log=self.log,
            checkpointer=self.checkpointer,
            documents=self.documents,
            sessions=self.sessions,
            time_ms=self.time_ms,
            committed=self.on_committed,
        )

    def _stop_services(self) -> None:
        self.sessions.rules.leaves = True
        self._listeners.stop_opening()
        if self.sentinel is not None:
            self.sentinel.withdraw_for_shutdown()
        if self.http_clients is not None:
            self.http_clients.close()

    def _flush(self) -> None:
        self.turns.flush(now_us())

    def _on_users_loaded(self) -> None:
        """Control has confirmed that this worker has the users, so it can now authenticate clients."""
        if self.shutdown.begun:
            return
        self.link.open()
        self._serve_once_leaders_known(now_us() + LEADERS_US)

    def _serve_once_leaders_known(self, end_us: int) -> None:
        """Accepts clients once every local group knows its leader and has applied its committed entries. At `end_us` it
        accepts them anyway, and their commands fail with the reason."""
        if self.shutdown.begun:
            return
        if self.link.members is not None and self._is_catching_up() and now_us() < end_us:
            self.loop.call_later(LEADERS_LOOK_S, self._serve_once_leaders_known, end_us)
        else:
            self._listeners.listen(self._are_other_processes_running)
            self.http_clients = HttpClients(self.boot, self.engine, self.access, self.sessions.sql.enter, self.loop)
            self.sessions.sql.start_postgres_port()
            if self.boot.ports.sentinel and self.boot.worker == 0:
                self.sentinel = self._build_sentinel()
            self._start_serving()

    def _are_other_processes_running(self) -> bool:
        is_worker_away = self.shm.is_other_worker_away(self.boot.worker, self.boot.workers, now_us())
        return self.shm.is_control_ready and not is_worker_away

    def _is_catching_up(self) -> bool:
        if self.log.leaderless or self.log.behind:
            return True
        cluster = self.boot.cluster
        if self.documents is None or cluster is None or not cluster.is_large:
            return False
        return not (
            self.documents.is_current(planned_replica_nodes(cluster, SEQUENCER))
            or self.log.has_member_replica(GroupId(SEQUENCER))
        )

    def _abort_start(self, error: StartError) -> None:
        log.error("worker cannot serve", reason=error)
        self.exit_code = error.code.value
        self.loop.stop()

    def _adapt_to_host(self) -> None:
        self.metrics.fallbacks = found = find_fallbacks(self.boot, self.log.stats(), self.store)
        if found & fallbacks.Fallback.ZFS:
            self.store.disable_page_waits()
        if found:
            log.info("the host forces slower methods", reasons="; ".join(fallbacks.describe(found)))

    def _start_serving(self) -> None:
        boot = self.boot
        self.statistics.publish()  # readiness reads these metrics, and an idle worker publishes them rarely
        self.shm.ready(boot.process, [boot.ports.clients, boot.ports.workers[boot.worker], 0, 0])
        wake_all_processes(boot.bell_fds)
        child.report_ready(boot)
        wal = self.log.stats()
        log.info("worker serves", port=boot.ports.workers[boot.worker], wal=wal.backend, direct=wal.direct)
        gc.collect()
        gc.freeze()
        self.link.start_ticking()
        self.sessions.local_admin.restore_settings()  # it has missed the changes since its start
        self.sessions.cold.start_archiving()
        self.sessions.arrays.start_pruning()
        self._tasks.start(self.sessions.vector_sets.resume_saved_sets())
        for shared in self.sessions.local_admin.shared.values():
            self._tasks.start(shared.load_at_start())

    def stop(self) -> None:
        """Closes the worker's resources after the loop has stopped. All commands have been answered or timed out."""
        if self.link.lane is not None:
            self.link.lane.close()
        if self.exit_code == 0:
            self.log.close(mark=True)
        self.engine.close()
        self._store_health.scrubber.close()
        self.checkpoint_thread.close()
        self.store.close()

    def _build_engine(self) -> Engine:
        boot, clients, memory = self.boot, self.boot.config.clients, self.memory
        config = EngineConfig(
            worker=boot.worker,
            workers=boot.workers,
            groups=boot.groups,
            generation=boot.life,
            connections_max=self._connections_max(),
            deadline_ms=clients.deadline_ms,
            output_bytes_max=clients.output_bytes_max,
            query_bytes_max=clients.query_bytes_max,
            forward_bytes_max=boot.config.ring.overflow_bytes // 2,
            gather_bytes_max=memory.gather,
            moved=clients.mode == "moved",
            slot_order=clients.pipeline_order == "slot",
            clients_bytes_max=memory.clients,
            admit_bytes_min=max(ADMIT_BYTES // 4, min(ADMIT_BYTES, 4 * ADMIT_BYTES // boot.workers)),
            turn_us=CLIENT_TURN_US,
            bound_splits=boot.bound_splits,
        )
        self._table = build_cmdtab()
        engine = Engine(config, self.store, self._table, self.metrics)
        for kind, text in native.error_reply_texts(clients.deadline_ms).items():
            engine.set_error_text(kind, text)
        self._advertise_nodes(engine)
        engine.attach_rings(self.rings.handle, self.page.handle)
        engine.share_connection_limit(self.shm.handle, self._node_connections_max)
        return engine

    def _advertise_nodes(self, engine: Engine) -> None:
        for worker, port in enumerate(self.boot.ports.workers):
            engine.set_worker_address(worker, self.boot.announced_host, port)
        for node in self.boot.others:
            tls_port = node.tls_workers if self.boot.ports.tls_workers else node.workers
            engine.advertise_node(node.number, node.host, node.workers, tls_port)

    @property
    def _node_connections_max(self) -> int:
        return max(descriptors.CLIENTS_MIN, self.boot.config.clients.connections_max)

    def _connections_max(self) -> int:
        """Returns how many of the node's connections fit within this worker's limit on open files."""
        fit = descriptors.max_clients(self._node_connections_max, descriptors.open_files_limit())
        if fit < (share := self._node_connections_max // self.boot.workers):
            log.warning("fewer clients: too few open files are allowed", clients=fit, wanted=share)
        return fit

    def _stop_on_error(self, _: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        """Stops the worker at once when a callback raises (a disk or store failure, or a bug), so that nothing more is
        acknowledged. The restarted worker recovers."""
        error = context.get("exception")
        log.error("worker stops", error=error or context.get("message"), trace=format_traceback(error))
        self.exit_code = self.exit_code_after(error) if isinstance(error, OSError) else 70
        self.loop.stop()

    def exit_code_after(self, error: OSError) -> int:
        return exit_code_for_disk_failure(error, self.boot, self._began_marked)

    # ---- periodic work ----

    def _poll_components(self, now: int, late: bool) -> None:
        """Lets each part check its deadlines and its state, on every tick."""
        admin = self.sessions.local_admin
        if self.link.members is not None and admin.tracking.has_clients:
            admin.tracking.subscribe(self.log.replicating_groups, now)
        self.turns.on_deadlines(late)
        self.eviction.refresh()
        if self.engines.tick():
            self.schedule_turn()
        self.log.filling = self.engines.state is EngineState.FILLING or self.access.find_user(DEFAULT) is None
        self.log.cold, self.log.slow = self.engines.state > EngineState.FILLING, self.link.is_slow
        if self.boot.worker == 0 and self.link.members is not None:
            is_worker_away = self.shm.is_other_worker_away(0, self.boot.workers, now)
            self.log.lacks_worker = self._missing_worker.update(now, is_worker_away)
        self._memory_limits.update()
        self.metrics.store_limit_bytes = self._memory_limits.rows_limit
        self.sessions.timer.tick()
        admin.profiler.tick()
        admin.record_sync_latency(self.metrics.wal_sync_us)
        if self.documents is not None and self.boot.cluster is not None:
            self.documents.publish_changes()
        for shared in admin.shared.values():
            shared.broadcast_if_changed()

    def _background_step(self, now: int) -> bool:
        """Does one step of the background work, and returns true if more is left."""
        unfinished = self._housekeeping.step(now)
        self._store_health.check_disk_errors()
        self.on_committed()
        self.turns.reject_halted_group_commands()
        self.link.pace_snapshots()
        return unfinished or self.log.busy

    def _slow_step(self) -> None:
        """Does the periodic work that may wait for half a second. It takes the log from C."""
        if self.link.members is None:  # otherwise they tick the log, and also send what that produces
            self.log.tick()
        self.events.write_suppressed_counts()
        self.statistics.publish()
        self.sessions.sql.gate.update()
        self.link.log_clock_offset()
        self.link.report_load_if_alone()

    # ---- shared cluster state ----

    def _build_shared_document_sync(self) -> SharedDocumentSync:
        copies = DocumentCopies(self.store, self.boot.data_dir, self.boot.cluster)
        return SharedDocumentSync(
            copies,
            lambda: self.boot.cluster,
            self.access.send_to_control,
            lambda argv: self.sessions.call(0, 0, argv),
            self._on_shared_document_change,
        )

    def _on_shared_document_change(self) -> None:
        """Announces a new version of a shared document to other nodes and workers, without waiting for a tick."""
        if self.link.members is not None:
            self.link.members.announce_state()
        for shared in self.sessions.local_admin.shared.values():
            shared.broadcast_if_changed()

    def update_cluster(self, cluster: Cluster) -> None:
        """Applies a new member list, after nodes have joined, left or moved."""
        if cluster == self.boot.cluster:
            return
        self.boot = msgspec.structs.replace(self.boot, cluster=cluster)
        self._advertise_nodes(self.engine)
        self._follow_member_list(cluster)
        self.link.update_cluster(cluster)

    def _follow_member_list(self, cluster: Cluster) -> None:
        """Adopts the list's addresses, apply level and splits."""
        self.log.follow(cluster)
        self.engine.level(cluster.level_in_use)
        if cluster.splits:
            self.splitter.set_requested_splits(cluster.children)

    # ---- services for sessions and engines ----

    def time_ms(self) -> int:
        """Returns the cluster time that commands use. The value is cached for a millisecond."""
        now = now_us()
        if now >= self._time_until_us:
            self._time, self._time_until_us = self.log.clock.read(wall_ms(), now), now + 1_000
        return self._time

    # ---- hooks of the turn ----

    def _finish_wakeup(self, what: int, bits: int) -> None:
        try:
            self.turns.finish_wakeup(what, bits)
        except Exception as error:  # noqa: BLE001 - C has called this, and would print it
            self._stop_on_error(self.loop, {"exception": error})

    def _heartbeat_during_script(self) -> None:
        """A long script blocks the loop: tell the supervisor and the other nodes that this worker is not dead."""
        try:
            self.metrics.heartbeat_us = now_us()
            if self.link.members is not None and self.link.lane is not None:
                self.link.lane.keep_alive(self.log.send_heartbeats)
        except Exception as error:  # noqa: BLE001 - C has called this, and would print it
            self._stop_on_error(self.loop, {"exception": error})

    def run_commands(self) -> None:
        self.sessions.run()

    def log_events(self) -> None:
        self.sessions.local_admin.collect_slow_commands()
        self.events.write_new_events()

    def forward(self) -> None:
        assert self.link.members is not None, "only groups with members elsewhere have something for other nodes"
        self.link.members.forward()

    def schedule_turn(self) -> None:
        if not self._again:
            self._again = True
            self.loop.call_soon(self._run_scheduled_turn)

    def _run_scheduled_turn(self) -> None:
        self._again = False
        self.turns.on_clients()

    def on_no_space(self) -> None:
        self._ticker.refuse_writes()

    def on_committed(self) -> None:
        if self.checkpointer.maybe_begin(now_us()):
            self.checkpoint_thread.on_begin()
        if self.documents is not None and self.documents.awaited:
            self.documents.publish_changes()
        self.engines.send_changes()
        if self.shutdown.begun:
            self.shutdown.advance()

    @property
    def awaits_commits(self) -> bool:
        """Whether a component must be notified of each commit. For others, such as checkpoints, the tick suffices."""
        awaits_document = self.documents is not None and self.documents.awaited
        return self.shutdown.begun or self.engines.awaits_commits or awaits_document
