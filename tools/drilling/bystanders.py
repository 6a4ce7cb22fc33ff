"""Clients at every node that repeat nothing, and the check that a fault of one node gives the others' clients no error.

Invariant: a request may fail only if it overlaps a fault of its own node, or one of several nodes. It never gets a
wrong reply.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import closing
from functools import partial
from typing import NamedTuple

from tools.drilling.exact_clients import ENGINE_COUNTERS, REQUESTS, WRONG_REPLY, EngineClient, NodeClient
from tools.drilling.queries import send_with_retries
from tools.drilling.threads import ClientThreads

THINK_S = 0.1


class Failure(NamedTuple):
    """A request that got an error."""

    node: int
    kind: str
    error: str
    began_s: float
    ended_s: float


class Fault(NamedTuple):
    """The time from a fault until the cluster was whole again."""

    victims: frozenset[int]
    began_s: float
    ended_s: float

    def excuses(self, failure: Failure) -> bool:
        is_hit = failure.node in self.victims or len(self.victims) > 1
        return is_hit and failure.began_s <= self.ended_s and self.began_s <= failure.ended_s


class Bystanders(ClientThreads):
    """One connection of each kind at each node."""

    def __init__(self, ports: Mapping[int, int], tags: Sequence[bytes], engines: Sequence[str]) -> None:
        """`ports` has the shared port of each node, `tags` a hash tag in each group, and `engines` the kinds of
        ENGINE_COUNTERS to use."""
        for kind in engines:
            send_with_retries(ports[1], [ENGINE_COUNTERS[kind].setup])
        kinds = [*REQUESTS, *engines]
        self.done = Counter[str]()
        self._tags = tags
        self._failures: list[Failure] = []
        self._faults: list[Fault] = []
        super().__init__(partial(self._run, node, port, kind) for node, port in ports.items() for kind in kinds)

    def judge(self, fault: Fault, description: str) -> None:
        """Checks the errors up to the end of this fault."""
        self._faults.append(fault)
        for _ in range(len(self._failures)):
            one = self._failures.pop(0)
            if one.error.startswith(WRONG_REPLY) or not any(known.excuses(one) for known in self._faults):
                when = f"{one.ended_s - fault.began_s:.1f} s into the fault, after {one.ended_s - one.began_s:.1f} s"
                self.strange.append(f"{one.kind} at node {one.node} got {one.error}, {when}: {description}")

    def _run(self, node: int, port: int, kind: str) -> None:
        while not self._stopping.wait(THINK_S):
            began_s = time.monotonic()
            try:
                client = NodeClient(kind, port, self._tags) if kind in REQUESTS else EngineClient(kind, port)
                with closing(client):
                    while not self._stopping.wait(THINK_S):
                        began_s = time.monotonic()
                        if error := client.request():
                            self._failures.append(Failure(node, kind, error, began_s, time.monotonic()))
                        else:
                            self.done["requests without retries"] += 1
            except OSError as error:
                self._failures.append(Failure(node, kind, repr(error), began_s, time.monotonic()))
