"""Clients that work on registers, counters and lists through the Redis protocol, and the judgement of what they saw.

Each client has one command open at a time, now and then as a transaction, and asks any node: most at the port that all
its workers share, the others at one worker's, following MOVED. A written key is often read at once, as programs do:
if the key's group has another leader by then, the read waits for that one. Invariant: a history holds every operation
that may have taken effect: one without an answer, or answered UNKNOWN, may have; one that was refused has not, and is
left out, so that seeing its value is a finding. A key is given up for a fresh one before its history is too long to be
searched, and every key is read again at the end.
"""

from __future__ import annotations

import itertools
import random
import time
from collections import defaultdict
from collections.abc import Iterable, Sequence
from functools import partial
from typing import Any, NamedTuple

from nodedb_node.errors import RETRYABLE
from nodedb_node.partition import group_of_vshard
from nodedb_node.routing.table import vshard_of_slot
from tests.sim import models
from tests.sim.linearizability import Operation
from tools.drilling.threads import ClientThreads
from tools.support.wire import Connection, ErrorReply, Reply, slot

KINDS = ("register", "counter", "list")
OPERATIONS_PER_KEY = 100
REPLY_S_MAX = 6.0  # past the default deadline of 4 s
THINK_S_MAX = 0.002
READ_BACK = 0.5  # of the acknowledged writes
PLAIN = 4  # of so many clients one follows redirections, and the others leave them to the nodes
IN_FAMILY = 3  # of so many keys one belongs to a key family (tools/support/tiny.py)
RECONNECT_S = 0.02
MOVES_MAX = 5
TRIES_MAX = 200

Key = tuple[str, str]
"""(kind, name)"""


class Finding(NamedTuple):
    """A key whose history no order explains."""

    key: Key
    shortest: list[Operation]
    stuck_at: list[Operation]


def words_of(key: Key, request: tuple[Any, ...]) -> tuple[bytes | str | int, ...]:
    """The command."""
    kind, name = key
    if request[0] == "read":
        return ("LRANGE", name, 0, -1) if kind == "list" else ("GET", name)
    if kind == "register":
        return ("SET", name, request[1])
    return ("INCR", name) if kind == "counter" else ("RPUSH", name, request[1])


def answer_of(key: Key, request: tuple[Any, ...], reply: Reply) -> Any:
    """The reply as the model gives it."""
    if isinstance(reply, list):
        return tuple(int(str(item, "ascii")) if isinstance(item, bytes) else item for item in reply)
    if request[0] == "write":
        return "ok"
    if key[0] == "counter" and reply is None:
        return 0
    return int(reply) if isinstance(reply, bytes) else reply


def insist(
    ports: Sequence[int],
    words: Sequence[bytes | str | int],
    seconds: float,
    reply_s: float = REPLY_S_MAX,
    done: str = "",
) -> Reply:
    """Asks the ports in turn until one succeeds or the time is over. An error containing `done` counts as success."""
    deadline, next_ports = time.monotonic() + seconds, itertools.cycle(ports)
    while True:
        try:
            with Connection(next(next_ports), reply_s) as link:
                reply = link.call(*words)
        except OSError as error:
            reply = ErrorReply(str(error))
        if isinstance(reply, ErrorReply) and done and done in str(reply):
            return b"OK"
        if not isinstance(reply, ErrorReply) or time.monotonic() > deadline:
            return reply
        time.sleep(RECONNECT_S)


class Clients(ClientThreads):
    """Threads that run until stop; what they saw is in `histories`."""

    def __init__(
        self, shared: Sequence[int], direct: Sequence[int], groups: int, count: int, keys: int, seed: int
    ) -> None:
        """shared: ports that all workers of a node share; direct: those of single workers."""
        self.histories: dict[Key, list[Operation]] = defaultdict(list)
        self.acknowledged: dict[int, list[int]] = {group: [] for group in range(groups)}  # times of writes, µs
        self._shared, self._direct, self._groups, self._seed = shared, direct, groups, seed
        self._places = itertools.cycle([(kind, i) for i in range(keys) for kind in KINDS])
        self._uses: dict[tuple[str, int], int] = defaultdict(int)
        self._serials = itertools.count(1)
        super().__init__(partial(self._client, number + 1) for number in range(count))

    def read_all(self) -> None:
        """Every key once more, when all nodes serve."""
        link = _Link(self._shared, random.Random(self._seed))
        for key in list(self.histories):
            for _ in range(TRIES_MAX):
                if self._ask(0, link, key, ("read",)):
                    break
                time.sleep(RECONNECT_S)
            else:
                self.strange.append(f"{key[1]} cannot be read at the end")
        link.close()

    def longest_silence_s(self, begun_us: int, ended_us: int) -> float:
        """The longest time without an acknowledged write in one group."""
        longest = 0
        for times in self.acknowledged.values():
            within = [begun_us, *(at for at in list(times) if begun_us <= at <= ended_us), ended_us]
            longest = max(longest, *(after - before for before, after in itertools.pairwise(within)))
        return longest / 1e6

    # ---- one client ----

    def _client(self, number: int) -> None:
        rng = random.Random(self._seed * 1000 + number)
        link = _Link(self._direct if number % PLAIN == 0 else self._shared, rng)
        while not self._stopping.is_set():
            kind, place = next(self._places)
            self._uses[kind, place] += 1
            family = f"family:{place}:" if place % IN_FAMILY == 0 else ""
            key = (kind, f"{family}{kind}-{place}.{self._uses[kind, place] // OPERATIONS_PER_KEY}")
            link.in_transactions = rng.random() < 0.25
            request = self._draw(kind, rng)
            done = self._ask(number, link, key, request)
            if done and request[0] != "read" and rng.random() < READ_BACK:
                done = self._ask(number, link, key, ("read",))
            if not done:
                self._stopping.wait(RECONNECT_S)
            self._stopping.wait(rng.uniform(0, THINK_S_MAX))
        link.close()

    def _draw(self, kind: str, rng: random.Random) -> tuple[Any, ...]:
        if rng.random() < 0.4:
            return ("read",)
        verb = {"register": "write", "counter": "add", "list": "append"}[kind]
        return (verb, 1 if kind == "counter" else next(self._serials))

    def _ask(self, number: int, link: _Link, key: Key, request: tuple[Any, ...]) -> bool:
        """False: it was not done, or nobody knows."""
        called = now_us()
        open_one = Operation(number, called, None, request)
        try:
            reply = link.ask(words_of(key, request))
        except OSError:
            reply = ErrorReply("UNKNOWN the connection ended")
        if not isinstance(reply, ErrorReply):
            answered = open_one._replace(return_us=now_us(), answer=answer_of(key, request, reply))
            self.histories[key].append(answered)
            if request[0] != "read":
                hashed = key[1].rpartition(":")[0] or key[1]  # the name of its family, if it has one
                group = group_of_vshard(vshard_of_slot(slot(hashed.encode())), self._groups)
                self.acknowledged[group].append(now_us())
            return True
        if reply.kind not in RETRYABLE:
            if request[0] != "read":
                self.histories[key].append(open_one)
            if reply.kind != "UNKNOWN":
                self.strange.append(f"{' '.join(map(str, words_of(key, request)))}: {reply}")
        return False


class _Link:
    """A client's connection; after a failure the next one goes anywhere."""

    def __init__(self, ports: Sequence[int], rng: random.Random) -> None:
        self._ports, self._rng = ports, rng
        self.in_transactions = False  # commands are sent between MULTI and EXEC
        self._connection: Connection | None = None

    def ask(self, words: tuple[bytes | str | int, ...]) -> Reply:
        """OSError: the command may have been done. One that could not be sent is refused."""
        reply: Reply = None
        port = 0
        for _ in range(MOVES_MAX):
            if self._connection is None:
                try:
                    self._connection = Connection(port or self._rng.choice(self._ports), REPLY_S_MAX)
                except OSError as error:
                    return ErrorReply(f"TRYAGAIN {error}")
            try:
                reply = (_transaction if self.in_transactions else Connection.call)(self._connection, *words)
            except OSError:
                self.close()
                raise
            if not isinstance(reply, ErrorReply) or reply.kind != "MOVED":
                break
            port = int(str(reply).rpartition(":")[2])
            self.close()
        return reply

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None


def _transaction(connection: Connection, *words: bytes | str | int) -> Reply:
    connection.call("MULTI")
    queued = connection.call(*words)
    if isinstance(queued, ErrorReply):
        connection.call("DISCARD")
        return queued
    reply = connection.call("EXEC")
    return reply[0] if isinstance(reply, list) else reply


def now_us() -> int:
    return time.monotonic_ns() // 1000


# ---- judgement ----


def judge(histories: dict[Key, list[Operation]]) -> tuple[list[Finding], int]:
    """(keys with a history that is not linearizable, keys that could not be decided)."""
    findings, undecided = [], 0
    for key, history in histories.items():
        verdict = models.judge(key[0], history)
        if verdict.undecided:
            undecided += 1
        elif not verdict.ok:
            shortest = shortened(key[0], history)
            findings.append(Finding(key, shortest, models.judge(key[0], shortest).stuck_at))
    return findings, undecided


def shortened(kind: str, history: Sequence[Operation]) -> list[Operation]:
    """The part that shows that a history is wrong: its shortest beginning that is, without reads that do not matter."""
    ends = sorted(op.return_us for op in history if op.return_us is not None)
    low, high = 0, len(ends) - 1  # ends[high] is late enough
    while low < high:
        middle = (low + high) // 2
        if _is_wrong(kind, _until(history, ends[middle])):
            high = middle
        else:
            low = middle + 1
    left = _until(history, ends[high])
    for operation in [op for op in left if op.request[0] == "read"]:
        without = [op for op in left if op is not operation]
        if _is_wrong(kind, without):
            left = without
    return left


def _is_wrong(kind: str, history: Sequence[Operation]) -> bool:
    verdict = models.judge(kind, history)
    return not verdict.ok and not verdict.undecided


def _until(history: Iterable[Operation], end_us: int) -> list[Operation]:
    """The history as it had been seen by then."""
    begun = [op for op in history if op.call_us <= end_us]
    return [op if op.return_us and op.return_us <= end_us else op._replace(return_us=None, answer=None) for op in begun]
