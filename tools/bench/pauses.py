"""Measures how long clients wait during failures and wake-ups, and gives each wait's upper bound.

The tests check only the outcomes of these situations, because a busy machine can miss any bound on time.
"""

from __future__ import annotations

import contextlib
import os
import signal
import statistics
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from tests.loadtest.test_load import ping, slow_server
from tools.support import cluster as clusters
from tools.support.ports import free_ports
from tools.support.wire import Connection, slot, slot_ports

DEADLINE_S = 4.0  # the default deadline of a command
GAP_S = 3.0
WAKE_S = 0.25  # a waiting node asks the leader again only every two seconds
MALFORMED = (b"*x\r\n", b"*99999999999\r\n", b"*1\r\n" * 5000, b"x" * 70_000 + b"\r\n")


class MeasuredPause(NamedTuple):
    what: str
    seconds: float
    bound_s: float


@contextlib.contextmanager
def _running_cluster(directory: Path, nodes: int, workers: int) -> Iterator[clusters.LocalCluster]:
    cluster = clusters.up(str(directory), nodes, workers, free_ports(100 * (nodes + 1)) - 100, "mtls")
    try:
        yield cluster
    finally:
        clusters.down(cluster)


def _wait_until(condition: Callable[[], bool], what: str) -> None:
    clusters.wait_for(condition, lambda: what, time.monotonic() + 60)


def _time_call(action: Callable[[], object]) -> float:
    began = time.monotonic()
    action()
    return time.monotonic() - began


def _longest_write(cluster: clusters.LocalCluster, disturb: Callable[[], None]) -> float:
    """Returns the duration of the slowest write on worker 1 while `disturb` runs."""
    port, owners = cluster.port(1, 11), slot_ports(cluster.port(1))
    key = next(key for key in (b"key:%d" % n for n in range(1000)) if owners[slot(key)] == port)
    with Connection(port) as link, ThreadPoolExecutor(1) as pool:
        disturbing, longest = pool.submit(disturb), 0.0
        while not disturbing.done():
            longest = max(longest, _time_call(lambda: link.call("INCR", key)))
        disturbing.result()
    return longest


def _kill_and_await_restart(cluster: clusters.LocalCluster, name: str) -> None:
    (pid,) = (process.pid for process in cluster.document(1).processes if process.name == name)
    os.kill(pid, signal.SIGKILL)
    _wait_until(lambda: pid not in cluster.pids(1) and not cluster.readiness_problem(1), f"{name} does not come back")


def _run_misbehaving_clients(cluster: clusters.LocalCluster) -> None:
    port = cluster.port(1)
    for data in MALFORMED * 25:
        with contextlib.suppress(ConnectionError), Connection(port) as link:
            link.socket.sendall(data)
            link.socket.recv(1)
    with Connection(port, receive_buffer=4096) as link:
        link.call("SET", "large", b"v" * (10 << 20))
        link.call("MGET", *["large"] * 1000)
        link.send(*[("GET", "large")] * 100)
        link.read()


def _measure_wake_up(cluster: clusters.LocalCluster, number: int) -> float:
    """Returns the time from a push on one node until a client that is blocked on another has the element."""
    with (
        Connection(cluster.port(number % 3 + 1)) as waiter,
        Connection(cluster.port(number % 3 + 1)) as observer,
        Connection(cluster.port((number + 1) % 3 + 1)) as pusher,
        ThreadPoolExecutor(1) as pool,
    ):
        popped: Future[object] = pool.submit(waiter.call, "BLPOP", f"queue:{number}", "{other}queue", 20)
        _wait_until(lambda: "blocked_clients:1" in str(observer.call("INFO", "clients")), "the client does not block")
        return _time_call(lambda: (pusher.call("RPUSH", f"queue:{number}", "job"), popped.result()))


def run(base: Path) -> Iterator[MeasuredPause]:
    with slow_server() as port:
        (step,) = ping(port, clients=40, rates=(1000.0,), requests=3000).steps
    for percentile, delay_s in (("50", 0.005), ("95", 0.02)):
        what = f"p{percentile} that nodedb-bench reports for a server's delay of {1000 * delay_s:.0f} ms"
        yield MeasuredPause(what, step.percentiles_ms[percentile] / 1000, 2 * delay_s)
    with _running_cluster(base / "one", 1, 2) as node:
        for name in ("worker-0", "control"):
            gap = _longest_write(node, lambda name=name: _kill_and_await_restart(node, name))
            yield MeasuredPause(f"a write on worker 1 while {name} is killed and restarted", gap, GAP_S)
        yield MeasuredPause(
            "a write beside misbehaving clients", _longest_write(node, lambda: _run_misbehaving_clients(node)), GAP_S
        )
    with _running_cluster(base / "three", 3, 1) as cluster:
        median = statistics.median(_measure_wake_up(cluster, number) for number in range(24))
        yield MeasuredPause("a blocked client after a push on another node (median)", median, WAKE_S)
        for number in (2, 3):
            cluster.signal(number, signal.SIGKILL)
        with Connection(cluster.port(1), 60) as link:
            yield MeasuredPause(
                "the refusal of a write without a majority",
                _time_call(lambda: link.call("SET", "k", "v")),
                2 * DEADLINE_S,
            )
