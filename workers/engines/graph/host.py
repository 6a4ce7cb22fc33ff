"""Gives one query its clock, its limits and the other graph processes. Does I/O: clocks and random numbers.

QueryHost implements workers.engines.graph.access.QueryEnvironment, which documents its methods.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Hashable, Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, NamedTuple, cast

from nodedb_node.clocks.system import wall_ms
from workers.engines.graph.model import GraphError
from workers.engines.graph.storage import layout
from workers.engines.graph.storage.layout import Anchor, GraphKeys
from workers.engines.graph.wire import Exchange, FindLeaders, Step, ToWorker
from workers.sidecar.link import Refused
from workers.sidecar.wire import Share

TIMED_OUT = "Query timed out"

Place = tuple[int, int]  # A node number and a worker number, which identify a graph process.


class ClusterAccess(NamedTuple):
    """The context that a read-only query needs to call other graph processes."""

    own: Place
    call: Callable[[ToWorker, Any], Future[Any]]  # Sends a request to the worker; takes the reply's type too.
    keys: GraphKeys
    anchor: Anchor  # The graph's anchor, with `visible` set to the version that the query reads.


class QueryHost:
    def __init__(self, timeout_ms: int, rows_max: int) -> None:
        self.rows_max = rows_max
        self.gathered_bytes_max = 0
        self.deadline = time.monotonic() + timeout_ms / 1000
        self.cluster: ClusterAccess | None = None  # None: the query does all its work in this process.
        self._failed: set[Place] = set()

    def check_deadline(self) -> None:
        if time.monotonic() > self.deadline:
            raise GraphError(TIMED_OUT)

    def seconds_left(self) -> float:
        return max(0.0, self.deadline - time.monotonic())

    def now_ms(self) -> int:
        return wall_ms()

    def random(self) -> float:
        return random.random()

    def assign_parts(self, parts: Sequence[int]) -> Mapping[Hashable, Sequence[int]]:
        if self.cluster is None or len(parts) < 2:
            return {None: parts}
        leaders = list[tuple[Place, int]]()
        with suppress(Refused):  # While some vShard has no leader, this process does everything.
            shares = self.cluster.call(FindLeaders(), list[Share]).result()
            leaders = [((one.node, one.worker), int.from_bytes(one.vshards, "little")) for one in shares]
        alive = [place for place, _ in leaders if place not in self._failed] or [self.cluster.own]
        dealt: dict[Hashable, list[int]] = {}
        for part in parts:
            vshard = self.cluster.keys.vshard(part)
            place = next((place for place, vshards in leaders if vshards >> vshard & 1), None)
            if place not in alive:
                place = alive[part % len(alive)]
            dealt.setdefault(None if place == self.cluster.own else place, []).append(part)
        return dealt

    def run_superstep(
        self, requests: Mapping[Hashable, bytes], meanwhile: Callable[[], None]
    ) -> Mapping[Hashable, bytes]:
        calls: dict[Place, Future[bytes]] = {}
        for place, request in cast(Mapping[Place, bytes], requests).items():
            assert self.cluster is not None
            anchor, timeout_ms = layout.encode(self.cluster.anchor), int(self.seconds_left() * 1000)
            calls[place] = self.cluster.call(
                Exchange(*place, Step(self.cluster.keys.name, anchor, timeout_ms, request)), bytes
            )
        meanwhile()
        replies: dict[Hashable, bytes] = {}
        for place, call in calls.items():
            try:
                answer = call.result(self.seconds_left())
            except TimeoutError:
                raise GraphError(TIMED_OUT) from None
            except Refused:
                answer = b""
            if answer.startswith(b"+"):
                replies[place] = answer[1:]
            else:
                self._failed.add(place)
        return replies
