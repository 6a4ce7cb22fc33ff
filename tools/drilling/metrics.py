"""Clients of a drill that send samples by remote write, and check them by remote read.

Invariant: a read that succeeds has every acknowledged sample, bit for bit. Each write also begins a series that expires
within the drill, on which the replicas must agree.
"""

from __future__ import annotations

import math
import random
import struct
from collections import Counter
from collections.abc import Iterable, Sequence
from functools import partial

import httpx

from tests.clients import remoteread, remotewrite
from tools.drilling.threads import ClientThreads

SERIES = 8
THINK_S_MAX = 1.0
VALUES = (1.0, 0.25, math.pi, math.inf, -math.inf, remoteread.NAN, remotewrite.STALE)


def _packed(samples: Iterable[tuple[int, float]]) -> bytes:
    return b"".join(struct.pack("<qd", *sample) for sample in samples)


class MetricClients(ClientThreads):
    """The clients that act as Prometheus. `ports` are the nodes' HTTP ports."""

    def __init__(self, ports: Sequence[int], count: int, seed: int) -> None:
        self.done = Counter[str]()
        self._ports, self._seed = ports, seed
        super().__init__(partial(self._run_client, number) for number in range(count))

    def _run_client(self, number: int) -> None:
        name = f"drill_{self._seed}_{number}"
        rng, samples = random.Random(name), [(0, 0.0)]  # the last sample is sent until it is acknowledged
        while not self._stopping.wait(rng.uniform(0, THINK_S_MAX)):
            try:
                self._write(rng, "1d", *(({"__name__": name, "n": str(n)}, samples[-1:]) for n in range(SERIES)))
                samples.append((len(samples), rng.choice(VALUES)))
                self._write(rng, "3s", ({"__name__": f"{name}_job", "n": str(len(samples))}, samples[-1:]))
                self._check(rng, name, samples[:-1])
            except httpx.HTTPError as error:
                if isinstance(error, httpx.HTTPStatusError) and error.response.status_code != 503:
                    self.strange.append(f"{error.request.url.path} got {error.response.text}")

    def _write(self, rng: random.Random, retention: str, *series: remotewrite.Series) -> None:
        remotewrite.post(rng.choice(self._ports), remotewrite.request_v1(*series), retention).raise_for_status()

    def _check(self, rng: random.Random, name: str, written: list[tuple[int, float]]) -> None:
        found = remoteread.read(rng.choice(self._ports), ("__name__", "=", name), last=written[-1][0])
        self.done["remote reads"] += 1
        if [_packed(samples) for _, samples in found] != [_packed(written)] * SERIES:
            self.strange.append(f"remote read of {name} gave {found}, but each series has {written}")
