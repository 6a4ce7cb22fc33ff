"""Clients with connections to the simulated nodes' engines, which run transactions (programs.py), and the judgement of
what they saw: a workload like those of workloads.py, with one history for all keys.
"""

import socket
from collections import Counter
from typing import Any

from nodedb_node.routing.table import vshard_of_slot
from tests.sim import transactions
from tests.sim.linearizability import Operation
from tests.sim.programs import Keys, Program, Programs, Shares, Words, names, texts
from tests.sim.spec import TransactionShape
from tests.sim.world import Violation
from tools.support.wire import RECEIVE_BYTES, Connection, ErrorReply, Reply, encode, slot

PATIENCE_US = 12_000_000
AGAIN_US = (1_000, 60_000)
NOT_STARTED = ErrorReply("TRYAGAIN the node closed the connection before this command")


def has_error(replies: list[Reply], kind: str) -> bool:
    return any(isinstance(reply, ErrorReply) and reply.kind == kind for reply in replies)


class Sessions:
    """All clients of a run; a workload like those of workloads.py."""

    def __init__(self, cluster: Any, shape: TransactionShape) -> None:
        self.cluster, self.world, self.shape = cluster, cluster.world, shape
        groups = cluster.spec.cluster.groups
        lists, registers = names("list", shape.lists, groups), names("register", shape.registers, groups)
        self.keys = Keys(lists, registers).crowded() if shape.neighbours else Keys(lists, registers)
        self.moved = set[bytes]()
        self.histories: dict[str, list[Operation]] = {"all": []}
        self.unknown: list[tuple[int, Operation]] = []  # those that got UNKNOWN, and when
        self.done: Counter[str] = Counter()
        self.undecided = self.marks = 0
        self.stopped = False

    def setup(self) -> None:
        self.clients = [Client(self, number) for number in range(self.shape.clients + 1)]
        self.final: dict[str, str] = {}
        self.cluster.vshards = sorted({0, *(vshard_of_slot(slot(key.encode())) for key in self.keys.all)})

    def start(self) -> None:
        for client in self.clients[1:]:
            self.world.after(self.world.between(1, 300_000), client.begin)

    def stop(self) -> None:
        """No new transactions; the first client reads everything when the others are done."""
        self.stopped = True
        self.clients[0].busy = True
        self.look()

    def mark(self) -> str:
        self.marks += 1
        return transactions.mark_of(self.marks)

    def look(self) -> None:
        if self.stopped and not any(client.busy for client in self.clients[1:]):
            self.clients[0].begin()

    def _check_late_writes(self) -> None:
        """Nothing is promised if a message was delayed for an eighth of the deadline meanwhile (docs/errors.md)."""
        delays = [delay for streams in self.cluster.streams for delay in streams.delays]
        delayed = [due for due, came in delays if came - due > self.shape.deadline_ms * 1000 / 8]
        for unknown_us, write in self.unknown:
            later = transactions.overtaking(write, unknown_us, self.histories["all"], self.final)
            if later and not any(write.call_us <= due <= unknown_us for due in delayed):
                raise Violation(f"late write: {write} got UNKNOWN at {unknown_us}, and landed after {later}")

    def check(self) -> None:
        if self.shape.checks_late_writes:
            self._check_late_writes()
        verdict = transactions.judge(self.histories["all"], self.final, self.keys.lists)
        self.undecided += verdict.undecided
        if not verdict.ok and not verdict.undecided:
            tail = "\n  ".join(str(operation) for operation in verdict.linearized[-6:])
            stuck = "\n  ".join(str(operation) for operation in verdict.stuck_at)
            raise Violation(f"serializability: after\n  {tail}\nnone of these fits:\n  {stuck}")


class Link(Connection):
    """A connection that never waits."""

    def __init__(self, address: bytes) -> None:
        self.socket = socket.socket(socket.AF_UNIX)
        self.socket.connect(address)
        self.socket.setblocking(False)
        self.pending = bytearray()
        self.is_closed = False  # by the node, as after a failed write

    def fill(self) -> None:
        """Takes what has come."""
        while True:
            try:
                data = self.socket.recv(RECEIVE_BYTES)
            except BlockingIOError:
                return
            if not data:
                self.is_closed = True
                return
            self.pending += data

    def more(self) -> None:
        raise BlockingIOError

    def take(self, count: int) -> list[Reply] | None:
        """So many replies; None: they are not all there."""
        before = self.pending.copy()
        try:
            return [self.read() for _ in range(count)]
        except BlockingIOError:
            self.pending = before
            return None


class Client:
    """One client, which has one transaction open at a time."""

    def __init__(self, sessions: Sessions, number: int) -> None:
        self.sessions, self.number = sessions, number
        self.cluster, self.world = sessions.cluster, sessions.world
        self.busy = False
        self.link: Link | None = None
        self.process: Any = None
        self.life = self.asked = self.wanted = 0
        self.program: Program | None = None
        shape = sessions.shape
        shares = Shares(shape.scripts, shape.renewals, shape.moves, shape.pipelines, shape.jobs, shape.watches)
        shared = sessions.mark, sessions.moved, self.cluster.jobs
        self.programs = Programs(number, self.world.rng, shares, lambda: int(self.world.now_us), *shared)

    def begin(self) -> None:
        """The next transaction."""
        if self.number == 0:
            self._run(self._read_all())
        elif not self.sessions.stopped:
            self._run(self.programs.draw(self.sessions.keys, self.sessions.histories["all"]))

    def _run(self, program: Program) -> None:
        self.busy, self.program = True, program
        if self.link is not None and self.link.is_closed:
            self._leave()
        if self.link is None and not self._connect():
            self._end("nowhere")
            return
        self._step(None)

    def _connect(self) -> bool:
        process = self.cluster.process(
            self.world.between(1, self.cluster.spec.cluster.nodes), self.cluster.any_worker()
        )
        if not process.alive:
            return False
        self.process, self.life, self.link = process, process.life, Link(process.address)
        process.come(self)
        return True

    def _leave(self) -> None:
        if self.link is not None:
            self.process.leave(self)
            self.link.close()
            self.link = None

    def _end(self, how: str) -> None:
        self.sessions.done[how] += 1
        self.program, self.busy = None, False
        if self.sessions.stopped and self.number:
            self.sessions.look()
        elif how != "read all":
            self.busy = not self.number
            wait = AGAIN_US if how in ("nowhere", "refused") else (0, self.sessions.shape.think_us)
            self.world.after(self.world.between(*wait), self.begin)

    # ---- what is asked and answered ----

    def _step(self, replies: list[Reply] | None) -> None:
        """Goes on with these replies; None: it begins."""
        assert self.program is not None and self.link is not None
        try:
            commands = self.program.send(replies) if replies is not None else next(self.program)
        except StopIteration as end:
            self._end(end.value)
            return
        self._ask(commands)

    def _ask(self, commands: list[Words]) -> None:
        self.asked += 1
        self.wanted = len(commands)
        self.world.after(self.world.between(100, 500), self._arrive, self.asked, commands)
        self.world.after(PATIENCE_US, self._time_out, self.asked)
        bound_us = self.sessions.shape.wait_us_max
        if bound_us and all(self.cluster.leader(group) for group in self.cluster.groups):
            self.world.after(bound_us, self._check_answered, self.asked, commands)

    def _check_answered(self, asked: int, commands: list[Words]) -> None:
        if asked == self.asked:
            raise Violation(f"starvation: client {self.number} still waits for {commands}")

    def _arrive(self, asked: int, commands: list[Words]) -> None:
        if asked != self.asked or self.link is None:
            return
        if self.process.life != self.life or self.link.is_closed:
            self._lose()
            return
        self.cluster.client_messages += 1
        self.link.socket.sendall(b"".join(encode(*words) for words in commands))
        self.process.call()

    def look(self) -> None:
        """The node may have answered."""
        if not self.wanted or self.link is None:
            return
        self.link.fill()
        replies = self.link.take(self.wanted)
        if replies is None and self.link.is_closed:
            replies = [(self.link.take(1) or [NOT_STARTED])[0] for _ in range(self.wanted)]
        if replies is not None:
            if self.sessions.shape.wait_us_max and has_error(replies, "OVERLOAD"):
                raise Violation(f"overload: client {self.number} got {replies}")
            if self.sessions.shape.knows_outcomes and has_error(replies, "UNKNOWN"):
                raise Violation(f"outcome: client {self.number} got {replies}")
            self.wanted = 0
            self.cluster.client_messages += 1
            self.world.after(self.world.between(100, 500), self._told, self.asked, replies)

    def _told(self, asked: int, replies: list[Reply]) -> None:
        if asked == self.asked and self.program is not None:
            self.asked += 1
            history = self.sessions.histories["all"]
            recorded = len(history)
            self._step(replies)
            for op in history[recorded:]:
                if op.return_us is None and not self._is_cut_off_from_leader_of(op):
                    self.sessions.unknown.append((int(self.world.now_us), op))

    def _is_cut_off_from_leader_of(self, write: Operation) -> bool:
        """A leader that has the write may keep it in a moving queue, without its notices arriving (docs/errors.md)."""
        own, has_way = self.process.node, self.cluster.network.open
        leaders = {leader.node for group in self.cluster.groups if (leader := self.cluster.leader(group))}
        return any(
            self.cluster.late_writes.has_received(node, mark)
            for node in leaders - {own}
            if not (has_way(own, node) and has_way(node, own))
            for mark in transactions.marks_in(write.request)
        )

    def _time_out(self, asked: int) -> None:
        if asked == self.asked:
            self._lose()

    def lose(self, link: Link) -> None:
        """The process that had this connection has ended."""
        if self.link is link:
            self._lose()

    def _lose(self) -> None:
        """The connection is gone, and with it what it was asked."""
        self._leave()
        self.asked += 1
        self.wanted = 0
        program = self.program
        if program is not None:
            try:
                program.throw(ConnectionResetError())
            except StopIteration as end:
                self._end(end.value)

    def _read_all(self) -> Program:
        keys = self.sessions.keys.all
        try:
            (values,) = yield [("MGET", *keys)]
        except ConnectionResetError:
            return "nowhere"
        if isinstance(values, ErrorReply):
            return "refused"
        self.sessions.final = dict(zip(keys, texts(values), strict=True))
        return "read all"
