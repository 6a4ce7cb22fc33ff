"""A simulated process that serves clients with the node's own engine: their connections, the rows, and transactions
over several groups; its turns are the worker's (workers/shard/turn.py), on the log that the simulator has.

What differs from a worker: logs are never compacted, and a new life or member begins with empty rows, not a checkpoint.
A new life makes the children of splits again from their parents' logs.
Invariants: the engine knows no time but the simulated one, and is told who leads a group before any message leaves that
lets another be elected. After a lock nothing but the slice of its transaction changes its keys (lock_rules.py).
"""

import os
import select
import shutil
import socket
import tempfile
from collections import deque
from collections.abc import Callable
from functools import cache
from typing import Any, Protocol
from zlib import crc32

import msgspec

from nodedb_node._native import ffi, lib
from nodedb_node.clocks.hlc import HybridLogicalClock
from nodedb_node.membership import levels
from nodedb_node.multiraft import splits
from nodedb_node.multiraft.wal_records import KIND_TO_WAL
from nodedb_node.native import engine as native
from nodedb_node.native.engine import Engine, EngineConfig
from nodedb_node.native.page import RoutingTableReader
from nodedb_node.native.ringset import NativeRingSet
from nodedb_node.native.splits import SplitEngine
from nodedb_node.native.store import Store, StoreConfig
from nodedb_node.partition import group_of_vshard, vshards_of_worker
from nodedb_node.raft.messages import DATA, Append, Busy, NotLeader, Role, Transferring
from tests.sim.checkers import require
from tests.sim.cold_rows import ColdRows
from tests.sim.lock_rules import LockRules
from tests.sim.process import Process
from tests.sim.replica import Log
from tests.sim.store import Snapshot
from workers.commands.table import build_cmdtab
from workers.runtime import expiry
from workers.shard.turn import TurnRunner

TICK_US = 100_000
TURN_US = 1_000
NO_SPACE_TICKS = 10
WALL_MS = 1_700_000_000_000  # when every run begins

table = cache(build_cmdtab)


class Client(Protocol):
    """With a connection to the process."""

    link: Any

    def look(self) -> None:
        """The process may have answered."""

    def lose(self, link: Any) -> None:
        """The process that had this connection has ended."""


class Died(Exception):
    """The process ended in the middle of a turn."""


class Rows:
    """A group's part of the engine's rows, as checkers ask for it."""

    def __init__(self, store: Store, vshards: Callable[[], list[int]]) -> None:
        """vshards: returns those of the group that the run's keys are in."""
        self.applied = self.chain = 0
        self.locks = set[int]()  # the vShards with an open lock
        self._store, self._vshards, self._lock = store, vshards, ffi.new("nd_lock *")

    def locked(self) -> bool:
        return bool(self.locks)

    def follow(self, index: int) -> set[int]:
        """The entry is applied. Returns the locks that were open before."""
        before, lock, hashes = self.locks, self._lock, []
        self.applied, self.locks = index, set()
        for vshard in self._vshards():
            hashes.append(self._store.hash(vshard))
            if lib.nd_lock_get(self._store.handle, vshard, lock) == 1 and lock.open:
                self.locks.add(vshard)
        self.chain = crc32(b"%d " * len(hashes) % tuple(hashes))
        return before

    def state(self) -> tuple[Any, ...]:
        return self.applied, self.chain


class Journal:
    """The process's log, as the worker's turns ask for it (turn.Log)."""

    lent, wake, alone, shared, behind = False, None, False, True, False

    def __init__(self, process: EngineProcess) -> None:
        self.process = process
        self._given: deque[tuple[int, int]] = deque()  # entries that are committed, by group
        self._rows = ffi.new("nd_commit[1]")

    @property
    def busy(self) -> bool:
        return self.process.writing is not None

    def propose(self, records: Any, n: int, reserve: bool) -> bool:
        process = self.process
        if process.log.full and not reserve:
            return False
        process.drain()
        rows = [(records[i].group + 1, records[i].len, records[i].data) for i in range(n)]
        asked = [(group, size, bytes(ffi.buffer(data, size))) for group, size, data in rows]
        for i, answer in enumerate(process.machine.multi.propose(process.round_us, asked)):
            record = records[i]
            if isinstance(answer, tuple):
                record.index, record.term = answer
                process.own[rows[i][0], answer[0]] = answer[1]
            elif isinstance(answer, Transferring | NotLeader):
                record.index, record.term = 0, native.TEXT_DEPOSED
            else:
                record.index = 0
                record.term = native.TEXT_OVERLOAD if isinstance(answer, Busy) else native.TEXT_CLUSTERDOWN
        return True

    def reap(self) -> tuple[Any, int]:
        return None, 0

    def commits(self) -> tuple[Any, int]:
        """One entry at a time, so that every state can be looked at."""
        process = self.process
        process.drain()
        if not self._given:
            rows, n = process.commits.take_for_engine()
            for row in rows[0:n]:
                process.note_committed(row.group, row.first, row.last)
                self._given.extend((row.group, index) for index in range(row.first, row.last + 1))
            if not n:
                return None, 0
        group, index = self._given[0]
        row = self._rows[0]
        row.group, row.first, row.last = group - 1, index, index
        return self._rows, 1

    def applied(self) -> None:
        process = self.process
        group, index = self._given.popleft()
        process.applied_one(group, index)
        if not self._given:
            process.commits.mark_applied()

    def send(self) -> None:
        self.process.drain()
        self.process.post_all()

    def take_halted(self) -> list[Any]:
        return []

    def stop(self, group: int, index: int) -> None:
        require(False, "apply", f"group {group + 1}: entry {index} is not understood")


class EngineProcess(Process):
    """One worker of one node, over all its lives."""

    def __init__(self, cluster: Any, node: int, worker: int) -> None:
        super().__init__(cluster, node, worker)
        self.directory = tempfile.mkdtemp(prefix="nodedb-sim-", dir="/dev/shm" if os.path.isdir("/dev/shm") else None)
        self.engine: Engine | None = None
        self.address = self.worker_address = b""
        self.remotes: dict[int, int] = {}  # nodes with a stream → its number
        self._clients: dict[int, Client] = {}  # by descriptor
        self._answers = select.poll()
        self._host = cluster.node_hosts[node]
        self.level = levels.OLDEST if cluster.spec.cluster.is_upgrading else levels.OWN
        self.command_ns = 1  # how long each timed command takes

    def start(self) -> None:
        self._close_engine()
        self.tell_time()
        self._host.record_start(self.worker)
        self._open_engine()
        self.journal = Journal(self)
        self._lock_rules = LockRules(self.checkers.slice_times, self.checkers.has_watches)
        self.turns = TurnRunner(
            self.engine, self.journal, HybridLogicalClock(), self, self.tell_time, self.wall_ms, self._draw_seed
        )
        self.own: dict[tuple[int, int], int] = {}  # entries that the engine has proposed, until the log has them → term
        self.outbox: list[tuple[int, list[Any]]] = []
        self.remotes = {}
        self._calls_again = False
        self._refused_ticks = 0
        self.splitting = SplitEngine(self.engine.handle)
        super().start()
        self.world.after(TICK_US, self._beat, self.life)

    def _open_engine(self) -> None:
        groups = self.cluster.spec.cluster.groups
        workers = self.cluster.spec.cluster.workers
        path = os.path.join(self.directory, str(self.life))
        os.mkdir(path)
        self._rows = Store(StoreConfig(path, 64 << 20, 1 << 30, 0, 1 << 32, 1000, 1 << 23, 0))
        for vshard in vshards_of_worker(self.worker, groups, workers):
            self._rows.assign_vshard(vshard, group_of_vshard(vshard, groups))
        self._cold_rows = ColdRows(self, self._rows) if self.cluster.spec.has_fault("checkpoint") else None
        sizes = {"output_bytes_max": 1 << 30, "query_bytes_max": 1 << 26, "forward_bytes_max": 1 << 24}
        shape = self.cluster.spec.transactions
        sizes |= {"gather_bytes_max": shape.queue_bytes, "admit_bytes_min": shape.queue_bytes // 4}
        config = EngineConfig(
            self.worker, workers, groups, self.life + 1, 64, shape.deadline_ms, **sizes, moved=False, turn_us=TURN_US
        )
        config = config._replace(slot_order=self.node <= shape.slot_order_nodes)
        self.engine = engine = Engine(config, self._rows, table(), self._host.memory.metrics(self.worker + 1))
        for kind, text in native.error_reply_texts(shape.deadline_ms).items():
            engine.set_error_text(kind, text)
        engine.level(self.level)
        engine.set_member_number(self.node)
        engine.share_maxmemory(self._host.memory)
        self._rings = NativeRingSet(self._host.memory, self.worker + 1, self._host.bells, 1 << 24)
        self._page = RoutingTableReader(self._host.memory)
        engine.attach_rings(self._rings.handle, self._page.handle)
        self._sockets = select.poll()
        self._sockets.register(engine.epoll_fd(), select.POLLIN)
        self.address = self._listen(native.PORT_SHARED)
        self.worker_address = self._listen(native.PORT_WORKER)
        for node in self.cluster.nodes:
            engine.advertise_node(node, f"node-{node}", 6390, 0)
        for worker in range(workers):
            engine.set_worker_address(worker, f"node-{self.node}", 6390 + worker)

    def _listen(self, port_kind: int) -> bytes:
        listener = socket.socket(socket.AF_UNIX)
        listener.bind("")  # to a name of the kernel's choice
        listener.listen(64)
        listener.setblocking(False)
        address = listener.getsockname()
        self.engine.listen(listener.detach(), port_kind)
        return address

    def _close_engine(self) -> None:
        """After its life: a turn may have been under way when it ended."""
        if self.engine is not None:
            self.engine.close()
            self._rings.close()
            self._page.close()
            self._rows.close()
            self.engine = None

    def die(self) -> None:
        if self.alive:
            super().die()
            self._host.record_death(self.worker)
            for client in list(self._clients.values()):
                self.leave(client)
                self.world.after(self.world.between(50, 500), client.lose, client.link)

    def unanswered(self) -> int:
        assert self.engine is not None
        return self.engine.pending()

    def close(self) -> None:
        """The run is over."""
        self._close_engine()
        lib.nd_clock_set(0)
        lib.nd_clock_set_step(0)
        shutil.rmtree(self.directory, ignore_errors=True)

    # ---- clocks and chance ----

    def tell_time(self) -> int:
        """The engine's clock is this process's, from now until another's turn."""
        now_us = self.now()
        lib.nd_clock_set(now_us)
        return now_us

    def wall_ms(self) -> int:
        return WALL_MS + self.world.now_us // 1000 + int(self.cluster.wall_ms[self.node])

    def _draw_seed(self) -> int:
        return self.world.rng.getrandbits(64)

    # ---- the turn ----

    def _handle(self, now_us: int, inbox: list[Any]) -> None:
        lib.nd_clock_set(now_us)
        lib.nd_clock_set_step(self.command_ns)
        try:
            super()._handle(now_us, inbox)
        except Died:
            return
        self.look_at_answers()
        self._host.deliver_bells()
        if self._cold_rows:
            self._cold_rows.start_fetch()

    def look_at_answers(self) -> None:
        for descriptor, _ in self._answers.poll(0):
            if descriptor in self._clients:
                self._clients[descriptor].look()

    def come(self, client: Client) -> None:
        """The client has a connection to this process."""
        self._clients[client.link.socket.fileno()] = client
        self._answers.register(client.link.socket, select.POLLIN)

    def leave(self, client: Client) -> None:
        if self._clients.get(client.link.socket.fileno()) is client:
            del self._clients[client.link.socket.fileno()]
            self._answers.unregister(client.link.socket)

    def _turn(self, applies: bool = True) -> None:
        self.stirred = False
        try:
            self.turns.on_members()
        except Died:
            return
        self._schedule()

    def drain(self) -> None:
        """Everything that the machines ask for, but for messages, which wait until the engine knows what they tell."""
        while self.alive:
            turn = self.machine.take_turn(self.round_us)
            if turn is not None:
                self._do(turn)
            elif not self._write():
                break
        if not self.alive:
            raise Died

    def _tell(self) -> None:
        """Not in the middle of a proposal: see post_all."""

    def _post(self, peer: int, frame: list[Any]) -> None:
        self.outbox.append((peer, frame))

    def _digest(self, frame: list[Any]) -> int:
        """Not of its bytes: marks of watched keys are drawn by the engine."""
        return len(frame)

    def post_all(self) -> None:
        """The engine hears whom it serves, and then messages leave."""
        self.service.update_engine(self.tell_time())
        outbox, self.outbox = self.outbox, []
        for peer, frame in outbox:
            super()._post(peer, frame)

    # ---- logs and rows ----

    def new_store(self, group: int, configuration: bytes, snapshot: Snapshot | None = None) -> Any:
        rows = Rows(
            self._rows, lambda: [v for v in self.cluster.vshards if v in self.splitting.stored_vshards(group - 1)]
        )
        if group in self.cluster.splits:
            rows.follow(self.cluster.splits[group][1])
        return rows

    def _first_records(self, group: int, indexed: Any) -> Any:
        """A child whose first records were lost begins again when its parent applies the split."""
        if group in self.cluster.splits and not indexed.known:
            self.present.pop(group, None)
        return super()._first_records(group, indexed)

    def _add_group(self, now: int, group: int, replica: int, restored: Any) -> None:
        assert self.engine is not None
        self.engine.share(group - 1, True)
        for index, entry in enumerate(self.logs[group].entries, self.logs[group].mark_index + 1):
            self.engine.keep(group - 1, index, entry.term, KIND_TO_WAL[entry.kind], entry.data or b"")
        super()._add_group(now, group, replica, self._up_to_children(group, restored))

    def _up_to_children(self, group: int, restored: Any) -> Any:
        """At a start, applies the group up to its last child that has begun here."""
        assert self.engine is not None
        born = [at for child, (of, at, _) in self.cluster.splits.items() if of == group and self._has_begun(child)]
        if not born:
            return restored
        commit = ffi.new("nd_commit *", {"group": group - 1, "first": restored.applied + 1, "last": max(born)})
        self.engine.commit(commit, 1, self.tell_time())
        while self.splitting.next():
            pass
        self.stores[group].follow(max(born))
        return msgspec.structs.replace(restored, applied=max(born))

    def _has_begun(self, child: int) -> bool:
        return child in self.present and child not in self.logs

    def raise_level(self, now: int) -> None:
        self.level = levels.OWN
        self.engine.level(self.level)

    # ---- splits ----

    def propose_split(self, now: int, child: int, first: int) -> None:
        if self.splitting.propose(child - 1, first):
            self.turns.propose()
            self.cluster.around_split(self, "split-proposed")

    def _begin_children(self) -> None:
        """As multiraft/children.py does it for members."""
        while found := self.splitting.next():
            split = found._replace(parent=found.parent + 1, child=found.child + 1)
            records, restored = splits.inherited_child_state(
                split, self.log.wal_index.group(split.parent), quarantined=False
            )
            self.cluster.split(split.child, split.parent, split.at, split.first, restored.configuration)
            log = self.logs[split.child] = Log(self.node, 0, split.child)
            log.mark_index, log.mark_term, log.durable, log.vote = split.at, split.term, split.at, (split.term, 0, 0)
            self.before.pop(split.child, None)
            self.present[split.child], self.stores[split.child] = 0, self.new_store(split.child, b"")
            self.pending.append((self.taken_turn, records, [(log, None, log.vote)]))
            self._add_group(self.now(), split.child, 0, restored)
            if self.machine.groups[split.parent].role is Role.LEADER:
                self.machine.multi.announce_commit(split.parent)
                self.world.after(
                    self.world.between(1_000, 4_000), self.complete, self.life, self._campaign, split.child
                )
            for other in self.cluster.hosts(split.parent):
                if other is not self and self.cluster.network.open(self.node, other.node):
                    self.world.after(self.world.between(100, 3_000), other.arrive, other.hear_split, found)
            self.cluster.around_split(self, "split-applied")

    def _campaign(self, now: int, group: int) -> None:
        self.machine.multi.campaign(now, group)
        self.stirred = True

    def hear_split(self, now: int, split: Any) -> None:
        """Another member has applied it. Like a member's list of splits, the news includes all earlier ones."""
        for child, (_, _, first) in self.cluster.splits.items():
            if child <= split.child + 1 and self.splitting.update_routes(child - 1, first):
                self.turns.on_remote(False)

    def _took(self, group: int, record: Any) -> None:
        """Entries of others go into the engine's tail; its own are there."""
        assert self.engine is not None
        if type(record) is not Append:
            return
        for index, entry in enumerate(record.entries, record.first):
            if self.own.pop((group, index), 0) != entry.term:
                self.engine.keep(group - 1, index, entry.term, KIND_TO_WAL[entry.kind], entry.data or b"")

    def note_committed(self, group: int, first: int, last: int) -> None:
        self._committed(group, first, last)

    def applied_one(self, group: int, index: int) -> None:
        """Checks the entry against the open locks. A leader may crash here if they have changed."""
        rows: Rows = self.stores[group]
        before = rows.follow(index)
        (entry,) = self.logs[group].slice(index, index)
        if entry.kind == DATA and self._lock_rules.take(entry.data):
            self.world.fault("lock.passed")
        self.checkers.applied(group, index, rows.chain)
        self._begin_children()
        if before != rows.locks and self.machine.groups[group].role is Role.LEADER:
            self.cluster.locks_changed(self, "locked" if len(rows.locks) > len(before) else "sliced")

    def _serve(self, group: int, leads: bool, lease_us: int, term: int, leader: int) -> None:
        assert self.engine is not None
        self.engine.serve(group - 1, leads, lease_us, term, leader)

    # ---- turn.Hooks ----

    def run_commands(self) -> None:
        assert self.engine is not None
        require(self.engine.next_command() is None, "commands", "Python is asked for one")

    def log_events(self) -> None:
        assert self.engine is not None
        while event := self.engine.next_event():
            require(
                event.kind == lib.ND_EVENT_PEER_RESTARTED,
                "events",
                f"node {self.node}: {native.EVENT_MESSAGES[event.kind]}: {event.text}",
            )

    def forward(self) -> None:
        assert self.engine is not None
        for member, kind, body in self.engine.pending_remote_messages():
            if kind == lib.ND_REMOTE_COMMANDS:
                self.cluster.late_writes.check_commands(self.node, self.round_us, body)
            self.cluster.streams[self.worker].send(self, member, kind, body)

    def schedule_turn(self) -> None:
        if not self._calls_again:
            self._calls_again = True
            self.world.after(1, self._again, self.life)

    def _again(self, life: int) -> None:
        if life == self.life:
            self._calls_again = False
            self.arrive(self._on_clients)

    def on_no_space(self) -> None:
        assert self.engine is not None
        self._refused_ticks = NO_SPACE_TICKS
        self.engine.refuse_writes(native.TEXT_NOSPACE)

    def on_committed(self) -> None:
        """Nothing else waits for entries."""

    # ---- clients, other nodes, time ----

    def call(self) -> None:
        """A client has said something."""
        self.arrive(self._on_clients)

    def _on_clients(self, now: int) -> None:
        self.turns.on_clients()
        self.poll_sockets()

    def poll_sockets(self) -> None:
        if self._sockets.poll(0):  # as the worker's loop would find
            self.schedule_turn()

    def on_bell(self, now: int) -> None:
        self.turns.on_bell()

    def begin_checkpoint(self, now: int) -> None:
        self._cold_rows.begin_checkpoint()

    def set_maxmemory(self, now: int, limit_bytes: int) -> None:
        self.engine.set_maxmemory(native.POLICIES["volatile-lru"], limit_bytes)
        self.turns.on_clients()

    def take_remote(self, now: int, node: int, number: int, kind: int, body: bytes) -> None:
        """A message of another node's engine, on that stream."""
        assert self.engine is not None
        if self.remotes.get(node, 0) < number:
            self.hear_stream(now, node, number, True)
        if self.remotes[node] != number:
            return
        self.world.events += 1
        if kind == lib.ND_REMOTE_COMMANDS and self.cluster.spec.transactions.checks_late_writes:
            self.cluster.late_writes.note_received(self.node, body)
        found = self.engine.take_remote(node, kind, body, self.tell_time(), self.turns.read_timestamp())
        require(found >= 0, "remote", f"node {self.node} cannot read what node {node} sent")
        self.turns.on_remote(found > 0)

    def hear_stream(self, now: int, node: int, number: int, up: bool) -> None:
        """A stream to the node's process began, or ended."""
        assert self.engine is not None
        known = self.remotes.get(node, 0)
        if number < abs(known) or (up and number == abs(known)) or known == -number:
            return
        if known > 0:
            self.engine.remote_up(node, False)
        self.remotes[node] = number if up else -number
        if up:
            shape = self.cluster.spec.cluster
            self.engine.remote_range(node, vshards_of_worker(self.worker, shape.groups, shape.workers))
            self.engine.remote_up(node, True)
        self.turns.on_remote(True)

    def hear_leaving(self, now: int, node: int, number: int) -> None:
        """The node's process is about to close this stream, as at a planned stop."""
        if self.remotes.get(node) == number:
            self.engine.set_remote_leaving(node)

    def _beat(self, life: int) -> None:
        if life == self.life:
            self.arrive(self._on_beat, self.now())
            self.world.after(TICK_US, self._beat, life)

    def _on_beat(self, now: int, due_us: int) -> None:
        assert self.engine is not None
        if self._refused_ticks:
            self._refused_ticks -= 1
            if not self._refused_ticks:
                self.engine.refuse_writes(-1)
        self.turns.on_deadlines(late=now - due_us > TICK_US)
        if self.cluster.spec.has_fault("full_memory"):  # only then do many keys expire
            self.engine.sweep_expired(self.turns.read_timestamp(), self.tell_time(), expiry.ROWS, expiry.COLD_ROWS)
        self.turns.propose()
