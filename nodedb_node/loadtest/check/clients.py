"""Runs the workloads against the nodes of one cluster. Does I/O: a thread for each client."""

import itertools
import random
import threading
import time
import uuid
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from functools import partial
from typing import Any, Protocol

from msgspec import Struct

from nodedb_node.client import PATIENCE_S
from nodedb_node.loadtest.check.jobs import JobQueue
from nodedb_node.loadtest.check.outcomes import Exchange, Fault, UnexpectedError, Violation, Words, has_failed
from nodedb_node.loadtest.check.pipelines import Pipeline, counter_key, draw_mix
from nodedb_node.loadtest.check.session import Session
from nodedb_node.loadtest.check.switches import Switch, scenes
from nodedb_node.loadtest.check.tours import Tours
from nodedb_node.loadtest.check.transfers import Transfers
from nodedb_node.loadtest.crew import LoadError
from nodedb_node.loadtest.server import Door

SLOTS_USED = 6  # by the pipelines; so few make the clients meet
BURSTS = 200  # for each connection
BURST_SIZES = (1, 1, 3, 12)
DEPTHS = (1, 3, 10, 60)
PAUSE_SHARE = 0.5  # other bursts follow a reply at once, while the next commands are still under way
RETRY_S = 0.1
EXAMPLES_MAX = 3  # for each kind of fault
DELETED_AT_ONCE = 100
CLIENTS_OF_A_SWITCH = 2  # at each node, so that one reads while the other writes


class Workload(Protocol):
    """A workload whose clients wait for each reply."""

    keys: list[str]

    def next_exchange(self, client: int, rng: random.Random) -> Exchange: ...
    def final_read(self) -> list[Words]: ...
    def check_final_state(self, values: list[Any]) -> list[Violation]: ...


class CheckPlan(Struct, frozen=True, kw_only=True):
    doors: Sequence[Door]
    prefix: str  # of all keys; none may exist yet
    seed: int
    pipelines: int  # at each node
    gap_s: float  # the longest wait of a client between two sends
    all_commands: bool = False  # adds the tours and the switches


class CheckingClients:
    """At each node: the pipelines, one client that transfers, and one that pushes and consumes jobs. With
    `all_commands`, also those of the tours and the switches."""

    def __init__(self, plan: CheckPlan) -> None:
        self.plan = plan
        self.sessions: list[Session] = []
        self.faults = Counter[Fault]()
        self.examples: list[str] = []
        self.failure: LoadError | None = None  # what has ended the check early
        self.transfers = Transfers(plan.prefix, len(plan.doors))
        self.stopping = threading.Event()
        self._lock = threading.Lock()  # for the workloads and the violations
        self._threads: list[threading.Thread] = []
        self._workloads: list[Workload] = [self.transfers, JobQueue(plan.prefix)]
        self._tours = Tours(plan.prefix, lambda: str(uuid.uuid7()))
        self._switches: list[Switch] = []  # those that have begun to write
        self._anchors = [f"{plan.prefix}{{{plan.seed}.{number}}}" for number in range(SLOTS_USED)]
        self._counters = Counter[str]()
        self._connection_numbers = itertools.count()
        self._keys = {*map(counter_key, self._anchors), *(key for workload in self._workloads for key in workload.keys)}

    def start(self) -> None:
        """Raises LoadError."""
        if self.plan.all_commands:
            self._record_expected_replies()
        workloads = [*self._workloads, *self._switches * CLIENTS_OF_A_SWITCH]
        tours = [self._run_tour] if self.plan.all_commands else []
        for node, door in enumerate(self.plan.doors):
            exchanges = [partial(self._run_exchange, workload, node) for workload in workloads]
            for work in [*exchanges, *[self._run_pipeline] * self.plan.pipelines, *tours]:
                session = Session(door)
                rng = random.Random(f"{self.plan.seed}.{len(self.sessions)}")
                thread = threading.Thread(target=self._run_client, args=(work, session, rng), daemon=True)
                thread.start()
                self.sessions.append(session)
                self._threads.append(thread)

    def stop(self) -> None:
        """Waits for the outstanding replies."""
        self.stopping.set()
        for thread in self._threads:
            thread.join()

    def check_final_state(self) -> None:
        """Call it after `stop`. Raises LoadError if the check is incomplete."""
        if self.failure is not None:
            raise self.failure
        for workload in (*self._workloads, *self._switches):
            for violation in workload.check_final_state(self._call_any_node(workload.final_read())):
                self._record(violation, "at the end")

    def delete_keys(self) -> None:
        """Raises LoadError."""
        for switch in self._switches:
            self._call_any_node(switch.clean_up())
        keys = sorted(self._keys)
        for start in range(0, len(keys), DELETED_AT_ONCE):
            self._call_any_node([("DEL", *keys[start : start + DELETED_AT_ONCE])])

    def _record_expected_replies(self) -> None:
        """Runs the switches and the tours one command at a time. No node may fail meanwhile."""
        door = self.plan.doors[0]
        with closing(Session(door)) as session:

            def call(commands: list[Words]) -> Any:
                if has_failed(reply := session.call(commands)):
                    raise UnexpectedError(f"{reply} before the check has begun")
                return reply

            try:
                session.connect()
                for scene in scenes(self.plan.prefix):
                    if scene.database and call([("SELECT", scene.database), ("DBSIZE",)]):
                        raise LoadError(f"database {scene.database} must be empty for a check of all commands")
                    self._switches.append(switch := Switch(scene))
                    self._drive(switch.prepare(), call)
                call([("SELECT", 0)])
                for visit in self._tours.first_visits():
                    self._keys.update(visit.keys.values())
                    self._tours.record(visit, [call([words]) for words in visit.commands()])
            except UnexpectedError as error:
                raise _cannot_check(door, error) from error

    def _run_client(self, work: Callable[[Session, random.Random], None], session: Session, rng: random.Random) -> None:
        with closing(session):
            while not self._pause(rng):
                try:
                    if session.connect():
                        work(session, rng)
                    else:
                        self.stopping.wait(RETRY_S)
                except Violation as violation:
                    self._record(violation, session.door.address)
                except Exception as error:  # noqa: BLE001 - a check must not pass because its clients have died
                    self.failure = _cannot_check(session.door, error)
                    self.stopping.set()

    def _pause(self, rng: random.Random) -> bool:
        """Returns whether the client must stop."""
        return self.stopping.wait(rng.uniform(0, self.plan.gap_s))

    def _run_exchange(self, workload: Workload, client: int, session: Session, rng: random.Random) -> None:
        self._drive(workload.next_exchange(client, rng), session.call)

    def _drive(self, exchange: Exchange, call: Callable[[list[Words]], Any]) -> None:
        reply = None
        with suppress(StopIteration):
            while True:
                with self._lock:
                    commands = exchange.send(reply)
                reply = call(commands)

    def _run_tour(self, session: Session, rng: random.Random) -> None:
        visit = self._tours.draw(rng)
        keys = visit.keys.values()
        replies = session.pipeline([*visit.commands(), ("DEL", *keys)])
        if any(map(has_failed, replies)):
            self._keys.update(keys)
            session.close()  # it may be inside MULTI
        self._tours.check(visit, replies[:-1])

    def _run_pipeline(self, session: Session, rng: random.Random) -> None:
        """Uses up one connection, with new private keys. Those of one round share a mix, so they compete."""
        number = next(self._connection_numbers)
        round_number = number // (self.plan.pipelines * len(self.plan.doors))
        mix = draw_mix(random.Random(f"{self.plan.seed} {round_number}"), self._anchors)
        pipeline = Pipeline(f"c{number}", rng, mix, self._counters)
        burst_size = rng.choice(BURST_SIZES)
        depth = rng.choice(DEPTHS)
        errors_before = session.errors.total()
        are_keys_deleted = False
        try:
            for _ in range(BURSTS):
                session.send(pipeline.draw(rng.randint(1, burst_size)))
                _check_replies(session, pipeline, depth)
                if not session.is_connected or (rng.random() < PAUSE_SHARE and self._pause(rng)):
                    break
            _check_replies(session, pipeline, 0)
            if pipeline.private_keys and session.errors.total() == errors_before:  # else a write may still come
                are_keys_deleted = not has_failed(session.call([("DEL", *pipeline.private_keys)]))
        finally:
            session.close()
            if not are_keys_deleted:
                self._keys.update(pipeline.private_keys)

    def _record(self, violation: Violation, place: str) -> None:
        with self._lock:
            self.faults[violation.fault] += 1
            if self.faults[violation.fault] <= EXAMPLES_MAX:
                self.examples.append(f"{time.strftime('%H:%M:%S')} {place}: {violation}")

    def _call_any_node(self, commands: list[Words]) -> Any:
        """Repeats the commands until a node runs them. Raises LoadError."""
        deadline_s = time.monotonic() + PATIENCE_S
        while time.monotonic() < deadline_s:
            for door in self.plan.doors:
                with closing(Session(door)) as session:
                    try:
                        if session.connect() and not has_failed(reply := session.call(commands)):
                            return reply
                    except UnexpectedError as error:
                        raise _cannot_check(door, error) from error
            time.sleep(RETRY_S)
        raise LoadError(f"no node has served the keys for {PATIENCE_S:.0f} s")


def _check_replies(session: Session, pipeline: Pipeline, unanswered_max: int) -> None:
    """Checks the replies that have arrived, and waits for more while too many are outstanding."""
    while len(pipeline.unanswered) > unanswered_max or (pipeline.unanswered and session.has_reply()):
        pipeline.check(session.receive(ends_operation=pipeline.unanswered[0] is not None))


def _cannot_check(door: Door, error: Exception) -> LoadError:
    reason = f"it replies {error}" if isinstance(error, UnexpectedError) else f"a reply is not understood ({error!r})"
    return LoadError(f"{door.address} cannot be checked: {reason}")
