"""Counts the round trips between zones that a command takes, with balanced leaders and with `leader_zones`. Does I/O.

The links are so slow that the machine's speed hardly matters. tools/support/delays.py delays them, so gcc is needed.
"""

from __future__ import annotations

import contextlib
import random
import statistics
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import redis

from tools.support.cluster import HOST, READY_S, LocalCluster, down, wait_for
from tools.support.delays import InjectedDelays
from tools.support.ports import free_ports

ZONES = ["a", "b", "c"]
ROUND_TRIP_MS = 100
SAMPLES = 12
SCRIPT = "for _, key in ipairs(KEYS) do redis.call('INCR', key) end"


def random_keys(count: int) -> list[str]:
    return [f"key:{random.getrandbits(30)}" for _ in range(count)]


def send_multi(client: redis.Redis) -> object:
    transaction = client.pipeline()
    for key in random_keys(5):
        transaction.incr(key)
    return transaction.execute()


COMMANDS: dict[str, Callable[[redis.Redis], object]] = {
    "GET": lambda client: client.get(*random_keys(1)),
    "SET": lambda client: client.set(random_keys(1)[0], 1),
    "MGET of 5 keys": lambda client: client.mget(random_keys(5)),
    "MULTI of 5 keys": send_multi,
    "a script on 5 keys": lambda client: client.eval(SCRIPT, 5, *random_keys(5)),
}


@contextlib.contextmanager
def running_zones(directory: Path, leader_zone: str) -> Iterator[LocalCluster]:
    """Runs a node in each zone. The delays begin when the leaders have settled."""
    directory.mkdir()
    delays = InjectedDelays(directory)
    settings = delays.settings | ({"NODEDB_PLACEMENT_LEADER_ZONES": leader_zone} if leader_zone else {})
    base_port = free_ports(100 * (len(ZONES) + 1)) - 100
    cluster = LocalCluster(str(directory), len(ZONES), 1, base_port, "mtls", settings, zones=ZONES)
    leaders = {ZONES.index(leader_zone) + 1} if leader_zone else set(cluster.numbers)
    try:
        cluster.up()
        wait_for(
            lambda: set(cluster.count_led_groups()) == leaders and cluster.leaders_are_balanced(),
            lambda: "the leaders do not settle",
            time.monotonic() + 2 * READY_S,
        )
        delays.set(0, ROUND_TRIP_MS / 2)
        yield cluster
    finally:
        delays.set(0)
        down(cluster)


def count_round_trips(client: redis.Redis, send: Callable[[redis.Redis], object]) -> float:
    time.sleep(2 * ROUND_TRIP_MS / 1000)  # the last transaction's locks are released after its reply
    began = time.monotonic()
    send(client)
    return 1000 * (time.monotonic() - began) / ROUND_TRIP_MS


def measure(base: Path) -> Iterator[str]:
    """Yields the lines of the table. The client is in the last zone, whose node does not coordinate by default."""
    for leader_zone in ("", ZONES[-1]):
        with (
            running_zones(base / f"leaders-{leader_zone}", leader_zone) as cluster,
            redis.Redis(HOST, cluster.port(len(ZONES))) as client,
        ):
            yield f"{'all leaders in the zone of the client' if leader_zone else 'balanced leaders'}: median (range)"
            for name, send in COMMANDS.items():
                trips = [count_round_trips(client, send) for _ in range(SAMPLES)]
                yield f"  {name:20}{statistics.median(trips):4.1f} ({min(trips):.1f}–{max(trips):.1f})"
