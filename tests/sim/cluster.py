"""The simulated cluster: nodes with clocks, processes, a network, and who is asked for what.

Invariant: processes reach each other only through the network, and time only through their node's clock (BOOTTIME: it
drifts within bounds, goes on while a process is paused, and begins anew when a node's power was cut). What is shared
here otherwise is the simulator's: chance, checkers, clients' answers.
"""

from collections.abc import Callable
from typing import Any

from nodedb_node.raft import configuration as configurations
from nodedb_node.raft import reads
from nodedb_node.raft.messages import CaughtUp, Configuration, GroupConfig, Role, RoleChanged
from tests.sim.checkers import Checkers, Gone, require
from tests.sim.engines import EngineProcess
from tests.sim.hosts import Host
from tests.sim.late_writes import LateWrites
from tests.sim.machine import Machine
from tests.sim.network import Network, Weather
from tests.sim.process import Process, Request
from tests.sim.programs import Jobs
from tests.sim.spec import Spec
from tests.sim.streams import Streams
from tests.sim.world import World

ABSENCE_US = 2_000_000  # short, so that members need snapshots
MILLION = 1_000_000
WATCH_US = 500_000
WALL_MS = 500


class Clock:
    """One node's BOOTTIME."""

    def __init__(self, offset_us: int, ppm: int) -> None:
        self.offset_us, self.ppm = offset_us, ppm

    def read(self, now_us: int) -> int:
        return self.offset_us + now_us + now_us * self.ppm // MILLION

    def when(self, local_us: int) -> int:
        """The first world time at which the clock shows local_us or later."""
        at = (local_us - self.offset_us) * MILLION // (MILLION + self.ppm)
        while self.read(at) < local_us:
            at += 1
        return at


class Cluster:
    """Everything that runs."""

    def __init__(self, world: World, spec: Spec) -> None:
        self.world, self.spec = world, spec
        self.checkers, self.jobs = Checkers(), Jobs()
        self.splits: dict[int, tuple[int, int, int]] = {}  # applied somewhere; by child: parent, index, first vShard
        self.wanted = 0  # the first vShard of the next child, once an operator has asked for one
        shape = spec.cluster
        self.network = Network(world, shape.nodes, Weather(*_values(spec.network)))
        self.clocks = {node: self._clock() for node in self.nodes}
        self.settings = GroupConfig(
            absence_us=ABSENCE_US,
            group=0,
            node=1,
            lease_us=900_000,
            batch_bytes_max=shape.batch_bytes_max,
            inflight_bytes_max=shape.batch_bytes_max * shape.inflight_messages_max,
            inflight_messages_max=shape.inflight_messages_max,
            uncommitted_bytes_max=shape.uncommitted_bytes_max,
        )
        self.verbose = False
        self.client_messages = 0  # requests and answers that arrived
        self.late_writes = LateWrites()
        self.crashing = True
        self.out_of_contact: set[tuple[int, int, int, int]] = set()  # leaders that were, when last looked at
        self.on_candidate: Callable[[Process, int], None] = lambda process, group: None
        self.caught_up: dict[int, set[int]] = {group: set() for group in self.groups}
        self.wall_ms = {node: world.between(-WALL_MS, WALL_MS) for node in self.nodes}  # how far each is ahead
        kind: type[Process] = Process if spec.transactions is None else EngineProcess
        self.node_hosts = {node: Host(self, node) for node in self.nodes if spec.transactions}
        self.processes = {
            (node, worker): kind(self, node, worker) for node in self.nodes for worker in range(shape.workers)
        }
        self.streams = [
            Streams(world, self.network, {node: self.processes[node, worker] for node in self.nodes})
            for worker in range(shape.workers)
        ]
        for group in self.groups:
            self._found(group)

    @property
    def nodes(self) -> range:
        return range(1, self.spec.cluster.nodes + 1)

    @property
    def groups(self) -> range:
        return range(1, self.spec.cluster.groups + len(self.splits) + 1)

    def _found(self, group: int) -> None:
        shape = self.spec.cluster
        founders = sorted((group + i) % shape.nodes + 1 for i in range(shape.voters))
        configuration = configurations.initial_configuration(founders)  # type: ignore[arg-type]
        self.checkers.add_group(group, configuration)
        for node in founders:
            self.processes[node, self.worker_of(group)].found(group, configuration)

    def start(self) -> None:
        for process in self.processes.values():
            self.world.after(self.world.between(0, 5_000), process.start)
        self.world.after(WATCH_US, self._watch)
        if self.spec.transactions is not None:
            for streams in self.streams:
                streams.start()

    def close(self) -> None:
        """The run is over."""
        for process in self.processes.values():
            process.close()
        for host in self.node_hosts.values():
            host.close()

    def _watch(self) -> None:
        """CheckQuorum: whoever leads was answered by a quorum not long ago, of the voters it has since then. A process
        that was paused finds out at its own pace: what it slept through is not held against it. Looked at twice, as a
        voter that enters quarantine takes its contact back at once, and the leader hears of it before its clock."""
        before, self.out_of_contact = self.out_of_contact, set()
        for process in self.processes.values():
            if process.alive and not process.paused:
                now_us = process.now()
                for group, core in process.machine.groups.items():
                    if core.role is Role.LEADER:
                        contact_us = max(
                            reads.last_quorum_contact_us(core, now_us), core.voters_since_us, process.resumed_us
                        )
                        row = (process.node, process.life, group, core.term)
                        if now_us - contact_us >= 2 * core.config.election_max_us:
                            self.out_of_contact.add(row)
                            if row not in before:
                                continue
                        self.checkers.in_contact(group, process.node, core.term, now_us - contact_us, core.config)
        self.world.after(WATCH_US, self._watch)

    # ---- who and when ----

    def worker_of(self, group: int) -> int:
        shape = self.spec.cluster
        if self.spec.transactions is None:
            return group % shape.workers
        if group in self.splits:
            return self.worker_of(self.splits[group][0])
        return (group - 1) * shape.workers // shape.groups

    def any_worker(self) -> int:
        last = self.spec.cluster.workers - 1
        return self.world.between(0, last) if last else 0

    def process(self, node: int, worker: int) -> Process:
        return self.processes[node, worker]

    def hosts(self, group: int) -> list[Process]:
        """Processes where a replica of the group may be, one per node."""
        return [self.processes[node, self.worker_of(group)] for node in self.nodes]

    def logs_of(self, group: int) -> dict[int, Any]:
        logs = {}
        for process in self.hosts(group):
            log = process.logs.get(group)
            logs[process.node] = Gone(process.tombstones.get(group, -1)) if log is None else log
        return logs

    def leader(self, group: int) -> Process | None:
        """Who leads in the highest term, among those that run."""
        best, found = -1, None
        for process in self.hosts(group):
            core = process.machine.groups.get(group) if process.alive and not process.paused else None
            if core is not None and core.role is Role.LEADER and core.term > best:
                best, found = core.term, process
        return found

    def leader_of(self, group: int, node: int, term: int) -> Any:
        """That node's log, if it leads the group in that term now."""
        process = self.processes[node, self.worker_of(group)]
        core = process.machine.groups.get(group) if process.alive else None
        return process.logs.get(group) if core is not None and core.role is Role.LEADER and core.term == term else None

    def backing(self, group: int, core: Any, index: int) -> tuple[list[Configuration], dict[int, Any]]:
        """What a commit rests on: the configurations from the one in force at the entry on, at a replica that reports
        it and at the leader, whose count it was (a newer one may have come with the news); and the replicas' logs."""
        found = _since(core.configs, index)
        leader = self.leader(group)
        if leader is not None:
            found += _since(leader.machine.groups[group].configs, index)
        return found, self.logs_of(group)

    def _clock(self) -> Clock:
        drift = self.spec.cluster.drift_ppm
        return Clock(self.world.between(10 * MILLION, 900 * MILLION), self.world.between(-drift, drift))

    def machine(self, node: int, generation: int) -> Machine:
        now_us, crowd = self.clocks[node].read(self.world.now_us), self.spec.cluster.groups_per_turn
        steady = self.spec.cluster.steady and (node + generation) % 2 == 0
        return Machine(node, self.settings, generation, crowd, self.world.rng, now_us, steady)

    # ---- sessions ----

    def greet(self, process: Process) -> None:
        """A process that begins opens sessions with its peers' processes, as soon as it can reach them."""
        for node in self.nodes:
            if node != process.node:
                self.world.after(self.world.between(200, 5_000), self._session, process, process.life, node)

    def _session(self, process: Process, life: int, node: int) -> None:
        if process.life != life:
            return
        peer = self.process(node, process.worker)
        both_ways = self.network.open(process.node, node) and self.network.open(node, process.node)
        if not peer.alive or peer.paused or process.paused or not both_ways:
            self.world.after(300_000, self._session, process, life, node)
            return
        for one, other in ((process, peer), (peer, process)):
            one.arrive(one.lane_up, other.node, other.generation)

    def parted(self, process: Process) -> None:
        """Peers notice the end of a process after a while, some only when the next one greets. Some are told that it
        was reaped: at once, or when its successor already leads."""
        for node in self.nodes:
            peer = self.process(node, process.worker)
            if peer is not process and peer.alive and self.world.chance(0.6):
                delay = self.world.between(100, 400_000)
                self.world.after(delay, self._lane_down, peer, peer.life, process.node, process.generation)
            if peer is not process and peer.alive and self.world.chance(0.5):
                delay = self.world.between(100, self.world.rng.choice([30_000, 30_000, 6_000_000]))
                self.world.after(delay, peer.arrive, peer.peer_reaped, process.node, process.generation)

    def _lane_down(self, process: Process, life: int, node: int, generation: int) -> None:
        if process.life == life:
            process.arrive(process.lane_down, node, generation)

    # ---- chance, asked by processes ----

    def crash_at(self, point: str) -> bool:
        crash = self.spec.crash
        return point in crash and self.crashing and self.world.chance(crash[point])

    def disk_fails(self, process: Process) -> bool:
        """A write or sync that fails is the end of the process: what it wrote may be there or not."""
        fail = self.spec.disk.fail
        if not fail or not self.crashing or not self.world.chance(fail):
            return False
        self.world.fault("disk.failed")
        process.disk.cut_power(lambda: self.world.chance(0.5))
        return True

    def sync_us(self, process: Process, size: int) -> int:
        low, high = self.spec.disk.sync_us
        took = self.world.between(low, high) + size // 500
        return took * 200 if process.slow_until > self.world.now_us else took

    def restart_later(self, process: Process) -> None:
        low, high = self.spec.restart_ms
        self.world.after(self.world.between(low, high) * 1000, self.restart, process, process.life)

    def restart(self, process: Process, life: int) -> None:
        if not process.alive and process.life == life:
            process.start()

    def cut_power(self, node: int) -> None:
        """All processes of a node end, sectors that were not synced may be lost, and its clock begins anew."""
        low, high = self.spec.restart_ms
        delay = self.world.between(low, high) * 1000
        share = self.world.rng.choice([0.0, 0.3, 0.7, 1.0])
        for worker in range(self.spec.cluster.workers):
            process = self.processes[node, worker]
            process.die()
            process.life += 1
            lost = process.disk.cut_power(lambda: self.world.chance(share))
            if lost:
                self.world.fault("disk.sectors-lost")
            self.world.after(delay, self.restart, process, process.life)
        clock, now_us = self.clocks[node], self.world.now_us
        clock.offset_us += self.world.between(1, 100 * MILLION) - clock.read(now_us)

    # ---- what processes tell ----

    def answer(self, process: Process, request: Request, outcome: str, value: Any) -> None:
        """To the client, over a network of its own that only loses."""
        if self.world.chance(self.network.weather.loss):
            return
        self.world.after(self.world.between(100, 500), request.client.answered, request.serial, outcome, value)

    def elected(self, process: Process, group: int, term: int) -> None:
        log = process.logs[group]
        self.checkers.leader(group, log, term)
        self.checkers.chosen(group, log, term, process.machine.groups[group].configs[-1][1])
        for other in self.hosts(group):
            core = other.machine.groups.get(group) if other.alive and other is not process else None
            if core is not None and core.term < term:
                valid = core.lease_valid(other.now())
                require(not valid, "lease", f"group {group}: node {other.node} in {core.term}, elected in {term}")

    def locks_changed(self, process: Process, what: str) -> None:
        """A transaction has locked or changed something here: this process ends soon, or who leads the orders does."""
        if self.crash_at(what):
            orders = self.leader(1)
            victim = orders if orders is not None and self.world.chance(0.6) else process
            self.world.fault(f"crash.{what}")
            self.world.after(self.world.between(0, 3_000), self._end, victim, victim.life)

    def split(self, child: int, parent: int, index: int, first: int, members: Configuration) -> None:
        """A replica has applied a split."""
        if child not in self.splits:
            self.checkers.add_child(child, parent, index, members)
            self.splits[child], self.caught_up[child], self.wanted = (parent, index, first), set(), 0
        require(self.splits[child] == (parent, index, first), "one split", f"group {child} began twice")

    def around_split(self, process: Process, point: str) -> None:
        """The process has proposed or applied a split: it may end, or be cut off, a moment later."""
        if self.crash_at(point):
            self.world.fault(f"crash.{point}")
            delay_us = self.world.between(0, 2_000)
            if self.world.chance(0.5):
                self.world.after(delay_us, self._end, process, process.life)
            else:
                self.world.after(delay_us, self._cut_off, process.node)

    def _cut_off(self, node: int) -> None:
        if self.crashing:
            links = self.network.across({node})
            self.network.block(links)
            self.world.after(self.world.between(100_000, 2_500_000), self.network.unblock, links)

    def _end(self, process: Process, life: int) -> None:
        if process.alive and process.life == life:
            process.die()
            self.restart_later(process)

    def noticed(self, process: Process, group: int, event: Any) -> None:
        if type(event) is CaughtUp:
            self.caught_up[group].add(event.node)
        elif type(event) is RoleChanged and event.role is Role.CANDIDATE and self.crashing:
            self.on_candidate(process, group)


def _since(configs: list[tuple[int, Configuration]], index: int) -> list[Configuration]:
    """The one in force at index, and those after it."""
    begin = max((at for at, (entry, _) in enumerate(configs) if entry <= index), default=0)
    return [configuration for _, configuration in configs[begin:]]


def _values(struct: Any) -> tuple[Any, ...]:
    return tuple(getattr(struct, name) for name in struct.__struct_fields__)
