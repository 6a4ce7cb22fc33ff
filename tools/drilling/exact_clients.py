"""Clients that repeat nothing, check each reply exactly, and record their errors and waits. Does I/O."""

from __future__ import annotations

import itertools
import time
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NamedTuple

from nodedb_node.routing.table import vshard_of_slot
from tools.drilling.threads import ClientThreads
from tools.support.wire import Connection, ErrorReply, Reply, slot

REPLY_S = 60.0
THINK_S = 0.02
PLAIN = "a plain write"
WRONG_REPLY = "a wrong reply"
CONSUMERS = ("BLPOP", "BLMOVE", "XREADGROUP")
INCREMENT_BOTH = "return {redis.call('INCR', KEYS[1]), redis.call('INCR', KEYS[2])}"
UPSERT = "INSERT INTO exact VALUES ({}, 1) ON CONFLICT (id) DO UPDATE SET n = exact.n + 1 RETURNING n"

Command = tuple[bytes | str | int, ...]
Request = Callable[[bytes, bytes, int], tuple[list[Command], Reply]]
"""(a key, a key in another group, n) → the commands for the n-th use of these keys, and the last one's reply."""

REQUESTS: dict[str, Request] = {
    PLAIN: lambda key, _, n: ([("INCR", key)], n),
    "a pipeline": lambda key, far, n: ([("INCR", key), ("INCR", far), ("INCR", key), ("GET", key)], b"%d" % (2 * n)),
    "a script": lambda key, _, n: ([("EVAL", INCREMENT_BOTH, 2, key, key + b"+")], [n, n]),
    "a script across groups": lambda key, far, n: ([("EVAL", INCREMENT_BOTH, 2, key, far)], [n, n]),
    "MULTI": lambda key, _, n: ([("MULTI",), ("INCR", key), ("GET", key), ("EXEC",)], [n, b"%d" % n]),
    "MULTI across groups": lambda key, far, n: ([("MULTI",), ("INCR", key), ("INCR", far), ("EXEC",)], [n, n]),
    "BLPOP": lambda key, _, n: ([("RPUSH", key, n), ("BLPOP", key, 20)], [key, b"%d" % n]),
    "BLMOVE": lambda key, _, n: ([("LPUSH", key, n), ("BLMOVE", key, key + b"+", "RIGHT", "LEFT", 20)], b"%d" % n),
    "XREADGROUP": lambda key, _, n: (
        [
            ("XADD", key, f"{n}-0", "job", n),
            *[("XGROUP", "CREATE", key, "all", 0)] * (n == 1),
            ("XREADGROUP", "GROUP", "all", "one", "BLOCK", 20_000, "STREAMS", key, ">"),
        ],
        [[key, [[b"%d-0" % n, [b"job", b"%d" % n]]]]],
    ),
}


class Wait(NamedTuple):
    """The time from a request to the connection's next success."""

    began_s: float
    seconds: float


class Client:
    """One connection."""

    def __init__(self, kind: str) -> None:
        self.kind = kind
        self.errors = Counter[str]()
        self.waits: list[Wait] = []

    def request(self) -> str:
        """Sends the next request. Returns the kind of its error, or an empty string."""
        raise NotImplementedError

    def close(self) -> None:
        raise NotImplementedError


class NodeClient(Client):
    """Writes keys of its own in one group after the other."""

    _numbers = itertools.count()

    def __init__(self, kind: str, port: int, tags: Sequence[bytes]) -> None:
        super().__init__(kind)
        self._link, self._tags = Connection(port, REPLY_S), tags
        self._take_new_keys()

    def _take_new_keys(self) -> None:
        self._name, self._sent = b"client:%d" % next(self._numbers), 0

    def request(self) -> str:
        rounds, group = divmod(self._sent, len(self._tags))
        self._sent += 1
        key, far = self._name + self._tags[group], self._name + b":far" + self._tags[group - len(self._tags) // 2]
        commands, expected = REQUESTS[self.kind](key, far, rounds + 1)
        split = -1 if self.kind in CONSUMERS else len(commands)  # a consumer must not wait for a job that failed
        replies = self._link.pipeline(commands[:split])
        if not _find_error(replies):
            replies += self._link.pipeline(commands[split:])
        error = _find_error(replies) or _compare(replies[-1], expected)
        if error:
            self._take_new_keys()  # the values of the present ones are uncertain
        return error

    def close(self) -> None:
        self._link.close()


class EngineCounter(NamedTuple):
    """A counter that an engine keeps for each client."""

    setup: Command
    increment: Callable[[int], Command]  # by the counter's number
    value_in: Callable[[Any], Reply]  # of the increment's reply


GRAPH_WRITE, SQL_WRITE = "a graph write", "an SQL write"
ENGINE_COUNTERS = {
    GRAPH_WRITE: EngineCounter(
        ("GRAPH.QUERY", "counters", "RETURN 1"),
        lambda n: ("GRAPH.QUERY", "counters", f"MERGE (c:C {{id: {n}}}) SET c.n = coalesce(c.n, 0) + 1 RETURN c.n"),
        lambda reply: reply[1][0][0],
    ),
    SQL_WRITE: EngineCounter(
        ("SQL", "CREATE TABLE IF NOT EXISTS exact (id int PRIMARY KEY, n int)"),
        lambda n: ("SQL", UPSERT.format(n)),
        lambda reply: reply[1][0],
    ),
}


class EngineClient(Client):
    """Increments a counter of its own in a graph or a table."""

    _numbers = itertools.count()

    def __init__(self, kind: str, port: int) -> None:
        super().__init__(kind)
        self._link, self._counter = Connection(port, REPLY_S), ENGINE_COUNTERS[kind]
        self._number, self._sent = next(self._numbers), 0

    def request(self) -> str:
        self._sent += 1
        reply = self._link.call(*self._counter.increment(self._number))
        if not isinstance(reply, ErrorReply):
            return _compare(self._counter.value_in(reply), self._sent)
        self._number, self._sent = next(self._numbers), 0
        return str(reply)

    def close(self) -> None:
        self._link.close()


def _compare(reply: Reply, expected: Reply) -> str:
    return "" if reply == expected else f"{WRONG_REPLY} ({reply!r} for {expected!r})"


def _find_error(reply: Reply) -> str:
    if isinstance(reply, list):
        return next(filter(None, map(_find_error, reply)), "")
    return reply.kind if isinstance(reply, ErrorReply) else ""


def hash_tag_in(vshard: int) -> bytes:
    return next(b"{%d}" % n for n in itertools.count() if vshard_of_slot(slot(b"%d" % n)) == vshard)


class RunningClients(ClientThreads):
    """Runs the clients for the time of a `with` block. Each ends its last wait before it stops."""

    def __init__(self, clients: Sequence[Client]) -> None:
        super().__init__(partial(self._run, client) for client in clients)
        self.clients = clients

    def __enter__(self) -> RunningClients:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()
        for client in self.clients:
            client.close()

    def _run(self, client: Client) -> None:
        while not self._stopping.wait(THINK_S):
            began_s = time.monotonic()
            try:
                while (error := client.request()) and time.monotonic() < began_s + REPLY_S:
                    client.errors[error] += 1
                    time.sleep(THINK_S)
            except OSError:
                client.errors["a lost connection"] += 1
                return
            finally:
                client.waits.append(Wait(began_s, time.monotonic() - began_s))
