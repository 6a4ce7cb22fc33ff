"""What a mirror costs its source, how far it lags, and how long a switch pauses writes.

Two sources of one worker take the same paced load in turn, and only one has a mirror. Invariant: the lag and the pause
are what clients see, not what the nodes report. Does I/O: processes, sockets and the clock.
"""

from __future__ import annotations

import statistics
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

import numpy
import redis

from tools.bench import proc
from tools.bench.servers import NodeServer, send_paced_sets
from tools.support.cluster import READY_S, run_verb, wait_for
from tools.support.ports import free_ports

PROBE_S = 0.01
WRITE_S = 0.002
WARM_S = 1.0


@dataclass(frozen=True)
class MirrorResults:
    """The results of the mirror benchmark. CPU times are those of the source's worker, as medians of the rounds."""

    us_per_set_alone: float
    us_per_set_mirrored: float
    cpu_ratio: float
    cpu_ratios: list[float]
    lag_p50_ms: float
    lag_p99_ms: float
    lag_samples: int
    switch_pauses_ms: list[int]
    others_percent: float


def measure(directory: Path, rate: int, rounds: int, seconds: float, switches: int) -> MirrorResults:
    alone, source, mirror = nodes = [NodeServer(name, directory / name) for name in ("alone", "source", "mirror")]
    lags = list[float]()

    def record_lags(begun_s: float) -> None:
        lags.extend(_measure_lags(source, mirror, begun_s + seconds))

    with ExitStack() as stack:
        for node in nodes:
            node.environment = {"NODEDB_CPU_PIN": "false", "NODEDB_MIRROR_PORT": str(free_ports(1))}
            stack.callback(node.erase)
        _start_node(alone)
        _start_node(source)
        mirror.options = run_verb("mirror", "token", *_data_dir_option(source)).split()[2:]
        _start_node(mirror)
        _wait_caught_up(mirror)
        for node in (alone, source):
            _cpu_us_per_set(node, rate, WARM_S)
        began, costs = proc.sample_cpu(*(node.pid for node in nodes)), []
        for _ in range(rounds):
            _wait_caught_up(mirror)
            costs.append((_cpu_us_per_set(alone, rate, seconds), _cpu_us_per_set(source, rate, seconds, record_lags)))
        others = proc.cpu_use_between(began, proc.sample_cpu(*(node.pid for node in nodes))).foreign_percent
        pauses = [round(pause * 1000) for pause in _measure_switch_pauses(source, mirror, switches)]
    ratios = [round(mirrored / plain, 2) for plain, mirrored in costs]
    plain_us, mirrored_us = (statistics.median(some) for some in zip(*costs, strict=True))
    p50, p99 = (float(value) * 1000 for value in numpy.percentile(lags, [50, 99]))
    return MirrorResults(plain_us, mirrored_us, statistics.median(ratios), ratios, p50, p99, len(lags), pauses, others)


def _start_node(node: NodeServer) -> None:
    """Starts a node and waits for its control process, which is ready later than the workers."""
    node.start()
    deadline = time.monotonic() + READY_S
    wait_for(lambda: "supervisor msg=ready" in node.log.read_text(), lambda: f"{node.name} is not ready", deadline)


def _data_dir_option(node: NodeServer) -> tuple[str, str]:
    return "--data-dir", str(node.directory / "data")


def _wait_caught_up(mirror: NodeServer) -> None:
    run_verb("mirror", "wait", "--timeout", "60", *_data_dir_option(mirror))


def _cpu_us_per_set(
    node: NodeServer, rate: int, seconds: float, meanwhile: Callable[[float], None] = lambda _: None
) -> float:
    (worker,) = node.worker_pids()
    before = proc.process_cpu_seconds(worker)
    (sets,) = send_paced_sets(node.port, rate, seconds, meanwhile).counts
    if sets.failed or sets.lost or sets.unsent:
        raise RuntimeError(f"{node.name} refused {sets.failed} SETs, and did not answer {sets.lost + sets.unsent}")
    return (proc.process_cpu_seconds(worker) - before) / sets.done * 1e6


def _measure_lags(source: NodeServer, mirror: NodeServer, end_s: float) -> Iterator[float]:
    """For each of a series of writes, the time from its reply until the mirror shows it."""
    with redis.Redis(port=source.port) as one, redis.Redis(port=mirror.port) as other:
        waiting = dict[int, float]()
        while waiting or time.monotonic() < end_s:
            if time.monotonic() < end_s:
                number = one.incr("probe")
                waiting[number] = time.monotonic()
            time.sleep(PROBE_S)
            shown = int(other.get("probe") or 0)
            yield from [time.monotonic() - waiting.pop(number) for number in list(waiting) if number <= shown]


def _measure_switch_pauses(source: NodeServer, mirror: NodeServer, switches: int) -> Iterator[float]:
    """Yields the longest gap between acknowledged writes during each switch. The client tries both clusters."""
    for _ in range(switches):
        _wait_caught_up(mirror)
        stop = threading.Event()
        with ThreadPoolExecutor(1) as pool:
            writer = pool.submit(_write_until_stopped, source, mirror, stop)
            try:
                run_verb("mirror", "switch", *_data_dir_option(source))
            finally:
                stop.set()
        yield max(later - earlier for earlier, later in pairwise(writer.result()))
        source, mirror = mirror, source


def _write_until_stopped(source: NodeServer, mirror: NodeServer, stop: threading.Event) -> list[float]:
    """Writes to whichever cluster accepts, and returns the times of the replies. The last write follows `stop`."""
    with redis.Redis(port=source.port) as one, redis.Redis(port=mirror.port) as other:
        times, is_last = [], False
        while not is_last:
            is_last = stop.wait(WRITE_S)
            for client in (one, other):
                with suppress(redis.ReadOnlyError):
                    client.incr("switched")
                    times.append(time.monotonic())
                    break
        return times
