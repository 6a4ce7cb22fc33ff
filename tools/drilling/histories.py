"""Clients that use registers, counters and lists, and the check that their histories are linearizable.

Each client has one command in flight, sometimes inside MULTI or a script. Most use a node's shared port, and the others
a worker's port, following MOVED. A written key is often read back at once, to test reads across a change of leader.
Invariant: a history holds every operation that may have taken effect, including those without a reply or with UNKNOWN.
After UNKNOWN, the client reads the key at the same port, and the write must not take effect after that read. A
refused write is left out, so seeing its value is a violation. A key is replaced before its history is too long to
check, and every key is read again at the end.
"""

from __future__ import annotations

import itertools
import random
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any, NamedTuple

from nodedb_node.errors import RETRYABLE
from tests.sim import models
from tests.sim.linearizability import Operation
from tools.drilling.threads import ClientThreads
from tools.support.wire import Connection, ErrorReply, Reply

KINDS = ("register", "counter", "list")
OPERATIONS_PER_KEY = 100
REPLY_S_MAX = 6.0  # past the default deadline of 4 s
THINK_S_MAX = 0.002
READ_BACK = 0.5  # the share of acknowledged writes whose key is read at once
PLAIN = 4  # one client in this many uses the workers' ports and follows MOVED
IN_FAMILY = 3  # one key in this many belongs to a key family (tools/support/tiny.py)
RECONNECT_S = 0.02
MOVES_MAX = 5
TRIES_MAX = 200

Key = tuple[str, str]
"""A key's kind (one of KINDS) and its name."""


class NonLinearizableHistory(NamedTuple):
    """A key whose history is not linearizable."""

    key: Key
    shortest: list[Operation]
    stuck_at: list[Operation]


def command_for_request(key: Key, request: tuple[Any, ...]) -> tuple[bytes | str | int, ...]:
    """Returns the Redis command for a request of the model."""
    kind, name = key
    if request[0] == "read":
        return ("LRANGE", name, 0, -1) if kind == "list" else ("GET", name)
    if kind == "register":
        return ("SET", name, request[1])
    return ("INCR", name) if kind == "counter" else ("RPUSH", name, request[1])


def model_result(key: Key, request: tuple[Any, ...], reply: Reply) -> Any:
    """Converts a Redis reply to the form that the model uses."""
    if isinstance(reply, list):
        return tuple(int(str(item, "ascii")) if isinstance(item, bytes) else item for item in reply)
    if request[0] == "write":
        return "ok"
    if key[0] == "counter" and reply is None:
        return 0
    return int(reply) if isinstance(reply, bytes) else reply


def call_with_retries(
    ports: Sequence[int],
    words: Sequence[bytes | str | int],
    seconds: float,
    reply_s: float = REPLY_S_MAX,
    done: str = "",
) -> Reply:
    """Sends a command to each port in turn until it succeeds or `seconds` pass. An error with `done` counts as
    success."""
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


class HistoryClients(ClientThreads):
    """Client threads that record each key's operations in `histories`."""

    def __init__(self, shared: Sequence[int], direct: Sequence[int], count: int, keys: int, seed: int) -> None:
        """`shared` lists the nodes' shared ports, and `direct` the ports of single workers."""
        self.histories: dict[Key, list[Operation]] = defaultdict(list)
        self._pending_us: dict[int, int] = {}  # by client: when it sent the first request since its last success
        self._waits_us: list[tuple[int, int]] = []  # from such a time to the next success
        self._shared, self._direct, self._seed = shared, direct, seed
        self._places = itertools.cycle([(kind, i) for i in range(keys) for kind in KINDS])
        self._uses: dict[tuple[str, int], int] = defaultdict(int)
        self._serials = itertools.count(1)
        super().__init__(partial(self._run_client, number + 1) for number in range(count))

    def read_all(self) -> None:
        """Adds a final read to every key's history. All nodes must be serving."""
        link = _RedirectingConnection(self._shared, random.Random(self._seed))
        for key in list(self.histories):
            for _ in range(TRIES_MAX):
                if self._run_and_record(0, link, key, ("read",)):
                    break
                time.sleep(RECONNECT_S)
            else:
                self.strange.append(f"{key[1]} cannot be read at the end")
        link.close()

    def longest_wait_s(self, begun_us: int) -> float:
        """The longest time for which a client got only errors or no reply, from `begun_us` until now."""
        waits = [*((called, now_us()) for called in list(self._pending_us.values())), *self._waits_us]
        return max([0, *(ended - max(called, begun_us) for called, ended in waits)]) / 1e6

    # ---- one client ----

    def _run_client(self, number: int) -> None:
        rng = random.Random(self._seed * 1000 + number)
        link = _RedirectingConnection(self._direct if number % PLAIN == 0 else self._shared, rng)
        while not self._stopping.is_set():
            kind, place = next(self._places)
            self._uses[kind, place] += 1
            family = f"family:{place}:" if place % IN_FAMILY == 0 else ""
            key = (kind, f"{family}{kind}-{place}.{self._uses[kind, place] // OPERATIONS_PER_KEY}")
            link.send = rng.choice((Connection.call, Connection.call, _call_in_multi, _call_in_script))
            request = self._random_request(kind, rng)
            done = self._run_and_record(number, link, key, request)
            if done and request[0] != "read" and rng.random() < READ_BACK:
                done = self._run_and_record(number, link, key, ("read",))
            if not done:
                self._stopping.wait(RECONNECT_S)
            self._stopping.wait(rng.uniform(0, THINK_S_MAX))
        link.close()

    def _random_request(self, kind: str, rng: random.Random) -> tuple[Any, ...]:
        if rng.random() < 0.4:
            return ("read",)
        verb = {"register": "write", "counter": "add", "list": "append"}[kind]
        return (verb, 1 if kind == "counter" else next(self._serials))

    def _run_and_record(self, number: int, link: _RedirectingConnection, key: Key, request: tuple[Any, ...]) -> int:
        """Runs a request and records it in the key's history. Returns the time of its call, or 0 after an error."""
        called = now_us()
        self._pending_us.setdefault(number, called)
        open_one = Operation(number, called, None, request)
        try:
            reply = link.call(command_for_request(key, request))
        except OSError:
            reply = ErrorReply("UNKNOWN the connection ended")
        if not isinstance(reply, ErrorReply):
            answered = open_one._replace(return_us=now_us(), answer=model_result(key, request, reply))
            self.histories[key].append(answered)
            self._waits_us.append((self._pending_us.pop(number), now_us()))
            return called
        if reply.kind not in RETRYABLE:
            if request[0] != "read":
                self.histories[key].append(open_one._replace(settled_us=self._read_outcome(number, link, key)))
            if reply.kind != "UNKNOWN":
                self.strange.append(f"{' '.join(map(str, command_for_request(key, request)))}: {reply}")
        return 0

    def _read_outcome(self, number: int, link: _RedirectingConnection, key: Key) -> int | None:
        """Reads the key until that succeeds, and returns the time of that call; None if the connection has ended."""
        connection = link.connection
        while connection and link.connection is connection and not self._stopping.wait(RECONNECT_S):
            if (called := self._run_and_record(number, link, key, ("read",))) and link.connection is connection:
                return called
        return None


class _RedirectingConnection:
    """A connection that follows MOVED, and reconnects to a random port after a failure."""

    def __init__(self, ports: Sequence[int], rng: random.Random) -> None:
        self._ports, self._rng = ports, rng
        self.send: Callable[..., Reply] = Connection.call
        self.connection: Connection | None = None

    def call(self, words: tuple[bytes | str | int, ...]) -> Reply:
        """Runs a command. Raises OSError if it may have run, and returns TRYAGAIN if no connection could be opened."""
        reply: Reply = None
        port = 0
        for _ in range(MOVES_MAX):
            if self.connection is None:
                try:
                    self.connection = Connection(port or self._rng.choice(self._ports), REPLY_S_MAX)
                except OSError as error:
                    return ErrorReply(f"TRYAGAIN {error}")
            try:
                reply = self.send(self.connection, *words)
                if isinstance(reply, ErrorReply) and reply.kind == "UNKNOWN":
                    self.connection.reconnect()
            except OSError:
                self.close()
                raise
            if not isinstance(reply, ErrorReply) or reply.kind != "MOVED":
                break
            port = int(str(reply).rpartition(":")[2])
            self.close()
        return reply

    def close(self) -> None:
        if self.connection is not None:
            self.connection.close()
            self.connection = None


def _call_in_multi(connection: Connection, *words: bytes | str | int) -> Reply:
    connection.call("MULTI")
    queued = connection.call(*words)
    if isinstance(queued, ErrorReply):
        connection.call("DISCARD")
        return queued
    reply = connection.call("EXEC")
    return reply[0] if isinstance(reply, list) else reply


def _call_in_script(connection: Connection, *words: bytes | str | int) -> Reply:
    name, key, *others = words
    return connection.call("EVAL", "return redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))", 1, key, name, *others)


def now_us() -> int:
    return time.monotonic_ns() // 1000


# ---- the linearizability check ----


def check_linearizability(histories: dict[Key, list[Operation]]) -> tuple[list[NonLinearizableHistory], int]:
    """Returns the histories that are not linearizable, and the number of those too complex to decide."""
    findings, undecided = [], 0
    for key, history in histories.items():
        verdict = models.judge(key[0], history)
        if verdict.undecided:
            undecided += 1
        elif not verdict.ok:
            shortest = shrink_history(key[0], history)
            findings.append(NonLinearizableHistory(key, shortest, models.judge(key[0], shortest).stuck_at))
    return findings, undecided


def shrink_history(kind: str, history: Sequence[Operation]) -> list[Operation]:
    """Shrinks a history that is not linearizable to its shortest such prefix, without the irrelevant reads."""
    ends = sorted(op.return_us for op in history if op.return_us is not None)
    low, high = 0, len(ends) - 1  # the prefix up to ends[high] is not linearizable
    while low < high:
        middle = (low + high) // 2
        if _violates_linearizability(kind, _history_until(history, ends[middle])):
            high = middle
        else:
            low = middle + 1
    left = _history_until(history, ends[high])
    for operation in [op for op in left if op.request[0] == "read"]:
        without = [op for op in left if op is not operation]
        if _violates_linearizability(kind, without):
            left = without
    return left


def _violates_linearizability(kind: str, history: Sequence[Operation]) -> bool:
    verdict = models.judge(kind, history)
    return not verdict.ok and not verdict.undecided


def _history_until(history: Iterable[Operation], end_us: int) -> list[Operation]:
    """Returns the history as it stood at `end_us`, when later replies had not arrived."""
    begun = [op for op in history if op.call_us <= end_us]
    return [op if op.return_us and op.return_us <= end_us else op._replace(return_us=None, answer=None) for op in begun]
