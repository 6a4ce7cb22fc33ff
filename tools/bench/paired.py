"""Compares this checkout with another version and with Redis, on the workloads of applications.py.

All servers and their clients run throughout, but only one set of clients at a time is not stopped. They take turns
within a second, so a drift of the machine's speed affects both sides of a ratio. Does I/O: processes and signals.
"""

from __future__ import annotations

import contextlib
import os
import signal
import statistics
import time
from collections.abc import Generator, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from tools.bench import proc
from tools.bench.applications import (
    FIRST_OPERATION_S,
    REDIS,
    WARM_UP_S,
    RunningClients,
    RunningSetup,
    running_clients,
    running_setup,
)
from tools.bench.cluster import running_nodes
from tools.bench.servers import NodeServer, repository_root
from tools.support import raw
from tools.support.node import wait_for

TURN_S, RESUMING_S = 0.3, 0.04


class Turn(NamedTuple):
    rate: float
    cpu_us: float  # of all the server's processes, per operation


class Comparison(NamedTuple):
    """This checkout's figures divided by the other server's: the quartiles over all turns."""

    workload: str
    cpu_to_baseline: Sequence[float]
    rate_to_baseline: Sequence[float]
    rate_to_redis: Sequence[float]


def run_turn(clients: RunningClients, pids: Sequence[int]) -> Turn:
    os.killpg(clients.process_group, signal.SIGCONT)
    time.sleep(RESUMING_S)
    cpu_s, before, began_s = sum(map(proc.process_cpu_seconds, pids)), clients.completed(), time.monotonic()
    time.sleep(TURN_S)
    wait_for(lambda: clients.completed() > before, "an operation", FIRST_OPERATION_S)  # a stall lengthens the turn
    operations, elapsed_s = clients.completed() - before, time.monotonic() - began_s
    cpu_s = sum(map(proc.process_cpu_seconds, pids)) - cpu_s
    os.killpg(clients.process_group, signal.SIGSTOP)
    return Turn(operations / elapsed_s, 1e6 * cpu_s / operations)


def run_turns(servers: Sequence[RunningSetup], workload: str, count: int, directory: Path) -> list[list[Turn]]:
    """Returns each server's turns."""
    with contextlib.ExitStack() as stack:
        sides = []
        for server in servers:
            raw.run_command(server.port, b"FLUSHALL", timeout_s=30)
            (own := directory / f"clients-{server.name}").mkdir(exist_ok=True)
            clients = stack.enter_context(running_clients(workload, server.port, own))
            wait_for(clients.completed, "the first operation", FIRST_OPERATION_S)
            time.sleep(WARM_UP_S)
            os.killpg(clients.process_group, signal.SIGSTOP)
            sides.append((clients, [pid for root in server.pids for pid in proc.process_tree(root)], list[Turn]()))
        for number in range(count):
            for clients, pids, turns in reversed(sides) if number % 2 else sides:
                turns.append(run_turn(clients, pids))
        return [turns for _, _, turns in sides]


def quartiles(ours: Sequence[Turn], theirs: Sequence[Turn], figure: str) -> list[float]:
    return statistics.quantiles(getattr(a, figure) / getattr(b, figure) for a, b in zip(ours, theirs, strict=True))


@contextlib.contextmanager
def running_version(directory: Path, checkout: Path, workers: int, replicated: bool) -> Iterator[RunningSetup]:
    if replicated:
        with running_nodes(directory, workers, checkout) as nodes:
            yield RunningSetup(directory.name, nodes.port(1), [*map(nodes.pid, nodes.numbers)])
        return
    server = NodeServer(directory.name, directory, workers=workers, tree=checkout)
    try:
        server.start()
        yield RunningSetup(server.name, server.port, [server.pid])
    finally:
        server.erase()


def compare(
    directory: Path, baseline: Path, workers: int, replicated: bool, workloads: Sequence[str], turns: int
) -> Generator[Comparison]:
    with contextlib.ExitStack() as stack:
        servers = [
            stack.enter_context(running_version(directory / "baseline", baseline, workers, replicated)),
            stack.enter_context(running_version(directory / "checkout", repository_root(), workers, replicated)),
            stack.enter_context(running_setup(REDIS, directory / "redis")),
        ]
        for workload in workloads:
            old, new, redis = run_turns(servers, workload, turns, directory)
            yield Comparison(
                workload, quartiles(new, old, "cpu_us"), quartiles(new, old, "rate"), quartiles(new, redis, "rate")
            )
