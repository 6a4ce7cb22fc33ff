"""Clients of real nodes that go on sending while replies are outstanding (tests/sim/pipelines.py). Does I/O."""

from __future__ import annotations

import itertools
import random
from collections import Counter
from collections.abc import Sequence
from functools import partial

from tests.sim.pipelines import Pipeline, draw_mix
from tests.sim.world import Violation
from tools.drilling.exact_clients import REPLY_S
from tools.drilling.histories import RECONNECT_S
from tools.drilling.threads import ClientThreads
from tools.support.wire import Connection, ErrorReply

BURSTS = 60  # for each connection


class StreamingClients(ClientThreads):
    """Each client uses one connection after another, with a new mix and new private keys."""

    def __init__(self, ports: Sequence[int], anchors: Sequence[str], count: int, seed: int, gap_s: float) -> None:
        """The keys share their slots with `anchors`. A client waits for up to `gap_s` between two bursts."""
        self.done = Counter[str]()
        self._ports = ports
        self._anchors = anchors
        self._gap_s = gap_s
        self._counters = Counter[str]()
        self._connection_numbers = itertools.count()
        super().__init__(partial(self._run_client, random.Random(seed * 1000 + index)) for index in range(count))

    def _run_client(self, rng: random.Random) -> None:
        while not self._stopping.is_set():
            port = rng.choice(self._ports)
            name = f"c{next(self._connection_numbers)}p{port}"
            try:
                with Connection(port, REPLY_S) as link:
                    self._stream(link, Pipeline(name, rng, draw_mix(rng, self._anchors), self._counters), rng)
            except OSError:
                self.done["broken streams"] += 1
                self._stopping.wait(RECONNECT_S)
            except Violation as violation:
                self.strange.append(str(violation))

    def _stream(self, link: Connection, pipeline: Pipeline, rng: random.Random) -> None:
        burst = rng.choice([1, 3, 12])
        depth = rng.choice([1, 10, 60])
        for _ in range(BURSTS):
            if self._stopping.wait(rng.uniform(0, self._gap_s)):
                break
            link.send(*pipeline.draw(rng.randint(1, burst)))
            self._check_replies(link, pipeline, depth)
        self._check_replies(link, pipeline, 0)

    def _check_replies(self, link: Connection, pipeline: Pipeline, unanswered_max: int) -> None:
        while len(pipeline.unanswered) > unanswered_max:
            reply = link.read()
            pipeline.check(reply)
            self.done["streamed errors" if isinstance(reply, ErrorReply) else "streamed commands"] += 1
