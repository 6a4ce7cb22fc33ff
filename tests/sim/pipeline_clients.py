"""Simulated clients that go on sending while replies are outstanding, as ioredis and Lettuce do."""

import itertools
from collections import Counter
from typing import Any

from nodedb_node import client as node_client
from nodedb_node.loadtest.check.outcomes import UnexpectedError, Violation, reject_unexpected_error
from nodedb_node.loadtest.check.pipelines import Mix, Pipeline, draw_mix
from tests.sim.checkers import require
from tests.sim.programs import beside
from tests.sim.sessions import Link
from tools.support.wire import ErrorReply, encode

GAPS_US = (2_000, 10_000, 40_000, 200_000)
BURSTS = (1, 1, 3, 12)
DEPTHS = (2, 3, 10, 60)
PATIENCES_US = (150_000, 400_000, 60_000_000)  # a client sends no more after so long without a reply
PLAIN_SHARE = 0.4  # of the connections; they never wait for themselves, whatever the mix of the others
WIDE_SHARE = 0.4  # of those: they use all slots, so that later commands pass one that waits for its slot
DIRECT_SHARE = 0.2  # of those: they use a worker's own port, as cluster clients do
EXPIRING_SHARE = 0.3  # of the bursts, if memory runs out: they end with the write of a key that expires
EXPIRING_KEYS, LIFETIME_MS_MAX = 100, 2000
PLAIN_VERBS = [("string", "GET"), ("string", "INCRBY")]


def with_client_errors(reply: Any) -> Any:
    if isinstance(reply, list):
        return [*map(with_client_errors, reply)]
    if isinstance(reply, ErrorReply) and reply.kind == "MOVED":  # to these clients, a refusal like any other
        return node_client.ErrorReply(f"-TRYAGAIN {reply}".encode())
    return node_client.ErrorReply(f"-{reply}".encode()) if isinstance(reply, ErrorReply) else reply


class PipelineClients:
    """All such clients of a run, most of which share one mix; a workload like those of workloads.py."""

    undecided = 0

    def __init__(self, cluster: Any, anchors: list[str]) -> None:
        self.cluster = cluster
        self.anchors = [beside(anchor, "stream") for anchor in anchors]
        self.mix = draw_mix(cluster.world.rng, self.anchors)
        self.counters = Counter[str]()
        self.connection_numbers = itertools.count()
        self.histories: dict[str, list[Any]] = {"replies": []}
        self.stopped = False

    def setup(self) -> None:
        shape = self.cluster.spec.transactions
        self.clients = [PipelineClient(self, shape.clients + 1 + index) for index in range(shape.streaming_clients)]

    def start(self) -> None:
        for client in self.clients:
            client.tick()

    def stop(self) -> None:
        self.stopped = True

    def check(self) -> None:
        """Each reply was checked when it arrived."""


class PipelineClient:
    """Keeps its connection until the node ends it."""

    def __init__(self, workload: PipelineClients, number: int) -> None:
        self.workload = workload
        self.number = number
        self.cluster = workload.cluster
        self.world = workload.cluster.world
        self.link: Link | None = None
        self.gap_us = self.world.rng.choice(GAPS_US)
        self.burst = self.world.rng.choice(BURSTS)
        self.depth = self.world.rng.choice(DEPTHS)
        self.patience_us = self.world.rng.choice(PATIENCES_US)
        self.progress_us = 0

    @property
    def busy(self) -> bool:
        return self.link is not None and bool(self.pipeline.unanswered)

    def tick(self) -> None:
        if self.workload.stopped:
            return
        self.world.after(self.world.between(1, self.gap_us * self.burst), self.tick)
        if not self.busy:
            self.progress_us = self.world.now_us
        is_patient = self.world.now_us - self.progress_us < self.patience_us
        if self.link is None:
            self._connect()
        elif self.process.alive and is_patient and len(self.pipeline.unanswered) < self.depth:
            commands = self.pipeline.draw(self.world.between(1, self.burst))
            if self.cluster.spec.has_fault("full_memory") and self.world.chance(EXPIRING_SHARE):
                commands.append(self._draw_expiring_write())
            self.cluster.client_messages += 1
            self.link.socket.sendall(b"".join(encode(*words) for words in commands))
            self.process.call()

    def _draw_expiring_write(self) -> tuple[Any, ...]:
        """Nobody reads the key, so it may be evicted."""
        key = f"{self.world.rng.choice(self.workload.anchors)}-expiring-{self.world.between(1, EXPIRING_KEYS)}"
        self.pipeline.unanswered.append(None)
        return "SET", key, 1, "PX", self.world.between(1, LIFETIME_MS_MAX)

    def _connect(self) -> None:
        workload = self.workload
        self.process = self.cluster.process(self.world.rng.choice(self.cluster.nodes), self.cluster.any_worker())
        if self.process.alive:
            name = f"c{next(workload.connection_numbers)}n{self.process.node}"
            mix = workload.mix
            address = self.process.address
            if self.world.chance(PLAIN_SHARE):
                anchors = workload.anchors if self.world.chance(WIDE_SHARE) else [self.world.rng.choice(mix.anchors)]
                mix = Mix(["plain"], PLAIN_VERBS, anchors)
                address = self.process.worker_address if self.world.chance(DIRECT_SHARE) else address
            self.pipeline = Pipeline(name, self.world.rng, mix, workload.counters)
            self.link = Link(address)
            self.process.come(self)

    def look(self) -> None:
        """The node may have answered."""
        self.link.fill()
        self.process.poll_sockets()  # there is room for more of a large reply
        while replies := self.link.take(1):
            (reply,) = replies
            self.progress_us = self.world.now_us
            operation = self.pipeline.unanswered[0]
            self._check(with_client_errors(reply))
            if not isinstance(reply, ErrorReply):
                self.workload.histories["replies"].append(reply)
                continue
            self.world.fault(f"reply.{reply.kind}")
            if reply.kind == "UNKNOWN" and operation and operation.form == "plain":
                self.cluster.late_writes.note_unknown(self.process.node, self.process.now(), operation.steps[0])
            if self.cluster.spec.transactions.knows_outcomes:
                require(reply.kind != "UNKNOWN", "outcome", f"client {self.number} got {reply}")
        if self.link.is_closed:
            self.process.leave(self)
            self.lose(self.link)

    def _check(self, reply: Any) -> None:
        try:
            reject_unexpected_error(reply)
            self.pipeline.check(reply)
        except (Violation, UnexpectedError) as error:
            require(False, "order", str(error))

    def lose(self, link: Link) -> None:
        """The connection has ended."""
        link.close()
        self.link = None
