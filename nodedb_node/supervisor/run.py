"""The supervisor's process: starts all children at once, waits for signals, exits and readiness, ends with them.
Does I/O.

Invariant: the supervisor holds the data directory's lock and the ports for as long as any child runs. A child is
restarted only after its predecessor was reaped and marked in the process table, and none outlives the supervisor
(child.py). This module is one poll loop and handles no client data; watch.py makes the decisions.
"""

import os
import select
import signal
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from typing import Any

from msgspec.structs import replace

from nodedb_node import log
from nodedb_node.clocks.system import now_us, wall_ms
from nodedb_node.config import Config, CpuSection, port_conflicts
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.families import FIXED, families_from_settings
from nodedb_node.host import descriptors, extras, pinplan, reserve, set_aside, syscalls
from nodedb_node.host.boot import BootParams, NodePorts, encode
from nodedb_node.host.budget import ring_bytes
from nodedb_node.host.child import inherited_fds, read_scheduler_files
from nodedb_node.host.datadir import DataDir, open_data_dir, reason_not_to_rejoin
from nodedb_node.host.ports import PortReservation
from nodedb_node.ids import Process, process_name
from nodedb_node.membership.cluster import Cluster
from nodedb_node.native.store import require_own_lmdb
from nodedb_node.routing.table import leaderless_routes, routes_after_splits, single_node_routes
from nodedb_node.spelling import is_address
from nodedb_node.supervisor.notify import SystemdNotifier
from nodedb_node.supervisor.shared import SharedResources
from nodedb_node.supervisor.watch import RestartPolicy
from nodedb_node.system import read_text

MODULES = {
    "control": "nodedb_node.control",
    "worker": "workers",
    "redistribute": "workers.redistribute",
    "check": "workers.check",
    "fill": "workers.fill",
}
ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
# Makes malloc return large buffers to the system at once. By default it learns to keep them, up to 32 MiB each.
HEAP = {"MALLOC_MMAP_THRESHOLD_": str(1 << 20), "MALLOC_TRIM_THRESHOLD_": str(8 << 20)}
CHECK_US = 1_000_000  # interval between heartbeat checks
STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)


def run(config: Config, started_us: int) -> int:
    """Runs the node until it is stopped, and returns the exit code. Raises StartError with one line for the user."""
    if not __debug__:
        raise StartError(ExitCode.USAGE, "python -O removes the assertions that guard the data; start without it")
    if missing := extras.find_missing_dependency(config):
        raise StartError(ExitCode.CONFIG, f"{missing.problem}; {missing.advice}")
    if config.rdma.mode == "on":
        _require_rdma(config)
    require_own_lmdb()
    descriptors.raise_open_file_limit()
    while (code := _run_until_exit_or_restart(config, started_us)) is None:
        started_us = now_us()
    return code


def _run_until_exit_or_restart(config: Config, started_us: int) -> int | None:
    """Returns the exit code, or None if the node has stopped in order to start again."""
    plan = _plan_pinning(config.cpu)
    data = open_data_dir(config.node.data_dir, plan.workers, families_from_settings(config).new_table())
    try:
        if reason := reason_not_to_rejoin(data.path):
            raise StartError(ExitCode.DATA, reason)
        set_aside.adopt_older_entries(data.path)
        _check_key_families_match(config, data)
        failed = 0
        if data.cluster is not None:
            plan, failed = _plan_for_member(config, data, data.cluster)
        with closing(_prepare_ports_and_layout(config, plan, data)) as reservation:
            if plan.allowed:
                os.sched_setaffinity(0, plan.allowed)  # children inherit it, pinned or not
            return Supervisor(config, plan, data, reservation, started_us, failed).run()
    finally:
        data.close()


def _check_key_families_match(config: Config, data: DataDir) -> None:
    """Raises StartError if the configured key families contradict the stored ones. Omitted rules are only logged."""
    wanted, stored = families_from_settings(config), data.node.families
    if conflict := wanted.conflict(stored):
        raise StartError(ExitCode.CONFIG, f"data directory {data.path} {conflict}; {FIXED}")
    if unnamed := wanted.unconfigured_rules(stored):
        log.warning("the data has key families that [keys] families does not name; they still apply", rules=unnamed)
    if not stored and wanted.built_in is None:
        log.info("the data was created without key families, and keeps its places")


def _prepare_ports_and_layout(config: Config, plan: pinplan.PinningPlan, data: DataDir) -> PortReservation:
    """Reserves the ports before it redistributes rows to the planned layout, so that a failing start moves none."""
    for line in port_conflicts(config, plan.workers):
        raise StartError(ExitCode.CONFIG, line)
    reservation = PortReservation(config, plan.workers, data.killed)
    with ExitStack() as undo:
        undo.callback(reservation.close)
        data.record_http_address(reservation.ports.http_host, reservation.ports.http)
        if data.cluster is not None:
            refuse_loopback_only_listener(data.cluster, data.node.node_id, reservation.ports.peers_host)
        if data.layout.workers != plan.workers:
            redistribute_rows_to_workers(config, data, plan.workers)
        data.remove_old_layouts()
        undo.pop_all()
    return reservation


def _plan_for_member(config: Config, data: DataDir, cluster: Cluster) -> tuple[pinplan.PinningPlan, int]:
    """Returns a member's pin plan, and the worker count that it failed to change to, or 0. A member uses the count in
    the member list, or the one that `node workers` requested."""
    node, failed = cluster.node(cluster.node_number_for_id(data.node.node_id)), 0
    if node.wanted_workers not in (0, data.layout.workers):
        try:
            _prepare_ports_and_layout(
                config, _plan_pinning(replace(config.cpu, workers=node.wanted_workers)), data
            ).close()
        except StartError as error:
            failed = node.wanted_workers
            log.error("this node keeps its number of workers", workers=data.layout.workers, wanted=failed, why=error)
    workers, named = data.layout.workers, config.cpu.workers
    if named not in ("auto", workers) and not node.wanted_workers:
        advice = f"start without --workers, and then run nodedb-node node workers {node.number} {named}"
        raise StartError(ExitCode.CONFIG, f"this member of a cluster has {workers} workers, not {named}; {advice}")
    if named not in ("auto", workers):
        log.warning("nodedb-node node workers overrides --workers: remove that option", workers=workers, named=named)
    return _plan_pinning(replace(config.cpu, workers=workers)), failed


def redistribute_rows_to_workers(
    config: Config,
    data: DataDir,
    workers: int,
    forsakes_others: bool = False,
    places: Sequence[int] = (),
    survivors: Sequence[str] = (),
    repairs: bool = False,
) -> None:
    """Bring the rows into a layout for this number of workers, in a process of its own, then switch to it."""
    layout, directory = data.next_layout(workers)
    code = run_offline_module(
        "redistribute",
        config,
        data,
        to_workers=workers,
        to_groups=layout.groups,
        to_layout_dir=directory,
        cluster=data.cluster,
        forsakes_others=forsakes_others,
        places=list(places),
        survivors=list(survivors),
        repairs=repairs,
    )
    if code != 0:
        line = f"the rows could not be redistributed from {data.layout.workers} to {workers} workers; see the log"
        line += f"; --workers {data.layout.workers} still works"
        line = "the rows could not be copied; see the log" if forsakes_others else line
        raise StartError(ExitCode.IO if code > 0 else ExitCode.SOFTWARE, line)
    data.switch_layout(layout)


def run_offline_module(program: str, config: Config, data: DataDir, **more: Any) -> int:
    """Runs one of MODULES on a directory where no node runs, and returns its exit code. more: fields of its
    BootParams."""
    processes = max(data.layout.workers, more.get("to_workers", 0)) + 1
    boot = BootParams(
        role="worker",
        process=1,
        generation=1,
        workers=data.layout.workers,
        supervisor_pid=os.getpid(),
        started_us=now_us(),
        node_id=data.node.node_id,
        cluster_id=data.node.cluster_id,
        node_generation=data.node.generation,
        groups=data.layout.groups,
        data_dir=data.path,
        layout_dir=data.layout_dir,
        ports=NodePorts("", 0, [], "", 0),
        pins=[[]] * processes,
        spares=[[]] * processes,
        memory_nodes=[-1] * processes,
        shm_fd=-1,
        bell_fds=[],
        status_fd=-1,
        config=config,
        families=data.node.families,
        **more,
    )
    pid = spawn(MODULES[program], boot, f"boot-{program}")
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


def spawn(module: str, boot: BootParams, name: str) -> int:
    """Starts a module as a child, with its BootParams in a memfd. The child inherits only the descriptors in the
    BootParams."""
    try:
        with open(syscalls.memfd_create(name, inheritable=True), "wb", buffering=0) as file, ExitStack() as undo:
            file.write(encode(boot))
            for descriptor in inherited_fds(boot):
                os.set_inheritable(descriptor, True)
                undo.callback(os.set_inheritable, descriptor, False)  # or every later child would get it too
            argv = [sys.executable, "-P", "-m", module, "--boot-fd", str(file.fileno())]
            # A process group of its own: Ctrl-C in a terminal reaches the supervisor alone, which drains in order.
            env = {**HEAP, **os.environ, "PYTHONPATH": ROOT}
            return os.posix_spawn(sys.executable, argv, env, setpgroup=0, setsigdef=(signal.SIGPIPE,))
    except OSError as error:
        line = (
            f"{sys.executable} cannot be started: {error.strerror}; check that it exists and that the process "
            "limit allows it"
        )
        raise StartError(ExitCode.OS, line) from error


def refuse_loopback_only_listener(cluster: Cluster, node_id: str, peers_host: str) -> None:
    """Raises StartError if this node listens only on loopback while other nodes are on other machines."""
    others = [node.host for node in cluster.nodes if node.node_id != node_id and is_address(node.host)]
    if is_loopback(peers_host) and not all(is_loopback(host) for host in others):
        known = cluster.node(cluster.node_number_for_id(node_id)).host
        where = f"--bind {known}" if known and not is_loopback(known) else "--bind with an address of this machine"
        reason = f"the other nodes are at {others[0]} and cannot reach this one at {peers_host}"
        raise StartError(ExitCode.CONFIG, f"{reason}: start it with {where}")


def is_loopback(host: str) -> bool:
    return host.startswith("127.") or host in ("::1", "localhost")


def planned_worker_count(config: Config) -> int:
    """How many workers a new directory gets on this machine."""
    return _plan_pinning(config.cpu).workers


def _require_rdma(config: Config) -> None:
    from nodedb_node.rpc.verbs import RdmaError
    from nodedb_node.transport.rdma.devices import Devices

    try:
        Devices.of(config).find()
    except RdmaError as error:
        advice = f"{error.advice}, or set" if error.advice else "set"
        raise StartError(ExitCode.CONFIG, f'[rdma] mode is "on", but: {error}; {advice} the mode to "auto"') from error


def _plan_pinning(cpu: CpuSection) -> pinplan.PinningPlan:
    try:
        return pinplan.plan_cpu_pinning(pinplan.read_topology(read_text, os.sched_getaffinity(0)), cpu)
    except pinplan.PlanError as error:
        raise StartError(ExitCode.CONFIG, str(error)) from error


class Supervisor:
    """Starts, monitors and stops the child processes during one run of the node."""

    def __init__(
        self,
        config: Config,
        plan: pinplan.PinningPlan,
        data: DataDir,
        reservation: PortReservation,
        started_us: int,
        failed: int,
    ) -> None:
        """`failed` is the requested worker count that could not be used, or 0."""
        self.restarts = False
        self.started_us = started_us
        self.plan = plan
        self.lane_fds = [lane.fileno() for lane in reservation.lanes]
        self.watch = RestartPolicy(plan.workers + 1, config.supervise)
        self.shared = SharedResources(plan.workers + 1, ring_bytes(config.ring, plan.workers))
        self.notifier = SystemdNotifier()
        self.pids: dict[int, int] = {}  # the process number of each running child, by pid
        self.killed: set[int] = set()  # killed but not yet exited, which a hung disk can delay indefinitely
        self.status_read, self.status_write = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
        self.wake_read, self.wake_write = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
        self.status = b""
        self.looked_us = 0
        self.boot = BootParams(
            role="control",
            process=0,
            generation=1,
            workers=plan.workers,
            supervisor_pid=os.getpid(),
            started_us=started_us,
            started_wall_ms=wall_ms() - (now_us() - started_us) // 1000,
            node_id=data.node.node_id,
            cluster_id=data.node.cluster_id,
            node_generation=data.node.generation,
            node_nonce=os.urandom(16),
            groups=data.layout.groups,
            data_dir=data.path,
            layout_dir=data.layout_dir,
            ports=reservation.ports,
            pins=plan.pins,
            spares=plan.spares,
            background=plan.background,
            memory_nodes=plan.memory_nodes,
            shm_fd=self.shared.fd,
            bell_fds=self.shared.bells,
            board_fds=self.shared.boards,
            background_fd=self.shared.background,
            journal_fds=self.shared.open_journal(data.layout_dir, config.wal),
            ledger_fd=self.shared.ledger_fd,
            inboxes=self.shared.open_inboxes(reservation.ports),
            sql_counts_fd=self.shared.sql_counts,
            settings_fd=self.shared.settings,
            door_fds=self.shared.door,
            status_fd=self.status_write,
            config=config,
            cluster=data.cluster,
            node_folders=data.node.folders,
            families=data.node.families,
            failed_workers=failed,
        )
        table = single_node_routes if data.cluster is None else leaderless_routes
        self.shared.publish_routes(routes_after_splits(table(data.layout.groups, plan.workers), self.boot.bound_splits))

    def run(self) -> int | None:
        """Returns the exit code, or None if the node is to start again."""
        with self._signals_to_pipe():
            poll = select.poll()
            poll.register(self.wake_read, select.POLLIN)
            poll.register(self.status_read, select.POLLIN)
            try:
                while not self.watch.all_stopped:
                    self._start_due_children()
                    for fd, _ in poll.poll(self._ms_until_next_deadline()):
                        if fd == self.wake_read:
                            self._on_signals(os.read(fd, 512))
                        else:
                            self._on_status(os.read(fd, 4096))
                    if self.watch.is_stop_due(now_us()):
                        self._terminate_children()
                    self._check_heartbeats(now_us())
            finally:
                self._kill_children(list(self.pids.values()), "the supervisor ends")
        if self.restarts and not self.watch.give_up:
            self._close()
            return None
        log.info("stopped", code=self.watch.give_up or 0)
        return self.watch.give_up or 0

    def _close(self) -> None:
        self.shared.close()
        for descriptor in (self.status_read, self.status_write, self.wake_read, self.wake_write):
            os.close(descriptor)

    @contextmanager
    def _signals_to_pipe(self) -> Iterator[None]:
        """Signals arrive as bytes in a pipe; nothing happens inside a handler."""
        wanted = (*STOP_SIGNALS, signal.SIGCHLD, signal.SIGHUP, signal.SIGUSR1)
        before = {number: signal.signal(number, lambda *_: None) for number in wanted}
        previous = signal.set_wakeup_fd(self.wake_write, warn_on_full_buffer=False)
        try:
            yield
        finally:
            signal.set_wakeup_fd(previous)
            for number, handler in before.items():
                signal.signal(number, handler)

    def _ms_until_next_deadline(self) -> int:
        """Returns the time until the next restart, stop, kill or heartbeat check."""
        deadline_us = min(self.watch.next_deadline_us() or (1 << 62), self.looked_us + CHECK_US)
        return max(0, (deadline_us - now_us() + 999) // 1000)

    # ---- children ----

    def _start_due_children(self) -> None:
        for process in self.watch.children_to_start(now_us()):
            try:
                pid = self._spawn(process)
            except StartError as error:
                if not self.watch.was_ready:
                    raise
                wait_ms = self.watch.on_spawn_failure(process, now_us()) // 1000
                name = process_name(Process(process))
                log.error("child cannot be started", child=name, why=error, again_in_ms=wait_ms)
                continue
            self.shared.record_start(process, pid)
            self.watch.on_start(process, now_us())
            self.pids[pid] = process

    def _spawn(self, process: int) -> int:
        role = "worker" if process else "control"
        boot = copy_boot_params(
            self.boot, role, process, self.watch.children[process].generation, self.lane_fds[process]
        )
        return spawn(MODULES[role], boot, f"boot-{process_name(Process(process))}")

    def _reap(self) -> None:
        """Reaps the children that have exited. As process 1 of a container, the supervisor also inherits the sidecars
        of a child that has died."""
        for pid, status in _reap_children():
            if (process := self.pids.pop(pid, None)) is not None:
                self.killed.discard(pid)
                self._on_exit(process, os.waitstatus_to_exitcode(status))

    def _on_exit(self, process: int, code: int) -> None:
        generation = self.shared.record_death(process)
        wait_us = self.watch.on_exit(process, code, now_us())
        assert generation == self.watch.children[process].generation, "the process table counts other lives"
        name = process_name(Process(process))
        if self._is_ending:
            log.debug("child ended", child=name, code=code)
        elif wait_us is None:
            log.error("child cannot start; the node gives up", child=name, code=code)
            self._announce_stop()
        else:
            child = self.watch.children[process]
            log.error("child died", child=name, code=code, restarts=child.restarts, restart_in_ms=wait_us // 1000)

    def _kill_children(self, processes: list[int], why: str) -> None:
        for pid, process in self.pids.items():
            if process in processes and pid not in self.killed:
                self.killed.add(pid)
                log.error("child killed", child=process_name(Process(process)), why=why)
                os.kill(pid, signal.SIGKILL)

    # ---- events ----

    def _on_signals(self, numbers: bytes) -> None:
        if signal.SIGCHLD in numbers:
            self._reap()
        for number in numbers:
            if number in STOP_SIGNALS:
                self._on_stop_signal(number)
            elif number == signal.SIGUSR1 and not self._is_ending:  # a child requests a restart
                leaves = reason_not_to_rejoin(self.boot.data_dir)
                log.info("stopping, to leave the cluster" if leaves else "restarting, for another number of workers")
                self.restarts = True
                self._announce_stop()
            elif number == signal.SIGHUP:
                log.info("nothing to do: certificates are reloaded automatically when their files change")

    def _on_stop_signal(self, number: int) -> None:
        if self.restarts:
            self.restarts = False
        elif self.watch.stopping:
            self._kill_children(list(self.pids.values()), "second signal")
        elif self.watch.is_stop_announced:
            self._terminate_children()
        else:
            log.info("stopping", signal=signal.Signals(number).name)
            self._announce_stop()

    @property
    def _is_ending(self) -> bool:
        return self.watch.is_stop_announced or self.watch.stopping

    def _announce_stop(self) -> None:
        """Makes the node unready. It serves for [supervise] unready_ms more, so that load balancers leave first."""
        now = now_us()
        self.notifier.notify("RELOADING=1" if self.restarts else "STOPPING=1")
        self.shared.record_stop()
        self.watch.announce_stop(now)
        if self.watch.is_stop_due(now):
            self._terminate_children()

    def _terminate_children(self) -> None:
        """Sends SIGTERM to all children. Children drain at the same time: they stop accepting, answer what is pending,
        sync, exit."""
        self.watch.stop(now_us())
        for pid in self.pids:
            os.kill(pid, signal.SIGTERM)

    def _on_status(self, raw: bytes) -> None:
        *lines, self.status = (self.status + raw).split(b"\n")
        for line in lines:
            word, process, generation = line.split()
            assert word == b"ready", f"unknown status {line!r}"
            if self.watch.on_ready(int(process), int(generation), now_us()):
                self._on_node_ready()

    def _on_node_ready(self) -> None:
        ports = self.boot.ports
        log.info(
            "ready",
            clients=f"{ports.clients_host}:{ports.clients}",
            workers=ports.workers,
            **({"tls": ports.tls, "tls_workers": ports.tls_workers} if ports.tls else {}),
            **({"sql": f"{ports.sql_host}:{ports.sql}"} if ports.sql else {}),
            **({"sentinel": ports.sentinel} if ports.sentinel else {}),
            http=f"{ports.http_host}:{ports.http}",
            peers=f"{ports.peers_host}:{ports.peers[0]}",
            lanes=ports.peers[1:],
            **pinning_log_fields(self.plan),
            data_dir=self.boot.data_dir,
            keys=self.shared.rows(),
            pid=os.getpid(),
            start_ms=(now_us() - self.started_us) // 1000,
        )
        self.notifier.notify("READY=1")

    def _check_heartbeats(self, now: int) -> None:
        """Once a second: kill children that hang, feed systemd's watchdog while none does."""
        if self.watch.drain_timed_out(now):
            self._kill_children(list(self.pids.values()), "not drained in time")
        if now - self.looked_us < CHECK_US:
            return
        if now - self.looked_us > 2 * CHECK_US:
            self.watch.on_resume(now)
        self.looked_us = now
        reserve.ensure_reserve_file(self.boot.data_dir, self.boot.workers)
        beats_us = self.shared.heartbeats_us()
        for pid, process in self.pids.items():
            waited_us = self.watch.children[process].cpu_wait_meter.total_us(now, *read_scheduler_files(pid))
            self.watch.on_cpu_wait(process, beats_us[process], waited_us)
        stalled = self.watch.stalled_children(now, beats_us)
        self._kill_children(stalled, "stalled")
        if self.notifier.watchdog_us and not stalled:
            self.notifier.notify("WATCHDOG=1")


def _reap_children() -> Iterator[tuple[int, int]]:
    """Reaps every child that has ended, and yields its process id and its wait status."""
    with suppress(ChildProcessError):  # none is left
        while (ended := os.waitpid(-1, os.WNOHANG))[0]:
            yield ended


def pinning_log_fields(plan: pinplan.PinningPlan) -> dict[str, object]:
    """Returns the CPU pinning of the node's processes, as fields for the "ready" log line."""
    if not plan.pinned:
        return {"pinned": False, "because": plan.why_not, "cores": pinplan.format_core_list(os.sched_getaffinity(0))}
    control, *workers = plan.pins
    return {"pinned": True, "control_core": control[0] if control else "any", "cores": [pins[0] for pins in workers]}


def copy_boot_params(boot: BootParams, role: str, process: int, generation: int, lane_fd: int) -> BootParams:
    """Returns a copy of the BootParams for another process or generation."""
    return replace(boot, role=role, process=process, generation=generation, lane_fd=lane_fd, spawned_us=now_us())
