"""Mixes all workloads for a given time, while the nodes' date advances by a year. Does I/O."""

import itertools
import random
import time
from collections.abc import Iterator, Sequence

from tests.process.clock import Clock
from tools.churn.growth import Sizes, second_half_growth
from tools.churn.measuring import measure_cluster
from tools.churn.workloads import Client, Workload
from tools.support.cluster import LocalCluster
from tools.support.node import Failed

DAY_S = 86_400
DAYS = 365
DAY_S_MIN = 3.0  # the real time that a node gets to do a day's renewals
RENEWAL_DAYS_MAX = 21  # a certificate is renewed after 18 to 20 days
ROUNDS_MIN = 6
ROUND_SHARE = 3  # a mixed round has a third of each workload's repetitions
JUDGED_REPETITIONS = 100  # a mixed round may gain as much as so many repetitions of one workload


class Calendar:
    """Advances the date a day at a time, and counts the certificates that each node has had."""

    def __init__(self, cluster: LocalCluster, clock: Clock, seconds: float) -> None:
        self._cluster = cluster
        self._clock = clock
        self._day_s = max(DAY_S_MIN, seconds / DAYS)
        self._began_s = self._advanced_s = time.monotonic()
        self._expiry_dates: dict[int, set[float]] = {number: set() for number in cluster.numbers}
        self.days = 0

    def advance_if_due(self) -> None:
        now_s = time.monotonic()
        if now_s < max(self._began_s + (self.days + 1) * self._day_s, self._advanced_s + DAY_S_MIN):
            return
        for number, dates in self._expiry_dates.items():
            dates.add(self._cluster.node(number).metric("peer_certificate_not_after_seconds"))
        self.days += 1
        self._advanced_s = now_s
        self._clock.set_ahead(self.days * DAY_S)

    def fewest_renewals(self) -> int:
        return min(map(len, self._expiry_dates.values())) - 1


def soak(client: Client, workloads: Sequence[Workload], names: Iterator[str], clock: Clock, minutes: float) -> Sizes:
    """Returns the gain of each quantity that has grown in the second half. Any error raises Failed."""
    mixed_round = []
    for workload in workloads:
        client.sql(*workload.prepare)
        mixed_round += itertools.repeat(workload.repeat, workload.repetitions // ROUND_SHARE)
    calendar = Calendar(client.cluster, clock, 60 * minutes)
    end_s = time.monotonic() + 60 * minutes
    samples: list[Sizes] = []
    while time.monotonic() < end_s or len(samples) < ROUNDS_MIN:
        random.shuffle(mixed_round)
        for repeat in mixed_round:
            repeat(client, next(names))
            calendar.advance_if_due()
        samples.append(sizes := measure_cluster(client.cluster))
        heaps_mb = sum(size for (_, quantity), size in sizes.items() if quantity == "malloc_bytes") / 1e6
        print(f"round {len(samples)}: day {calendar.days}, {heaps_mb:.1f} MB in all native heaps", flush=True)
    renewals = calendar.fewest_renewals()
    print(f"{len(samples) * len(mixed_round):,} repetitions, and at least {renewals} renewals for each node")
    if renewals < calendar.days // RENEWAL_DAYS_MAX:
        raise Failed("a node has not renewed its certificate in time")
    if any('msg="peer cut off"' in client.cluster.log_of(number) for number in client.cluster.numbers):
        raise Failed("a session has outlived its certificate")
    growing = second_half_growth(samples, JUDGED_REPETITIONS)
    for name in sorted(growing):
        print(*name, "after each round:", *(sizes.get(name, "-") for sizes in samples))
    return growing
