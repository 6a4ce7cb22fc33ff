"""Throughput and CPU time per command by a node's number of workers, from redis-benchmark on the shared port.

Every round measures each command on all nodes back to back, so that the machine's drift affects them alike. Does I/O.
"""

from __future__ import annotations

import statistics
from collections.abc import Iterator, Sequence

from rich.table import Table

from tools.bench import cells
from tools.bench.cells import BenchCommand, LoadSettings, Measurement
from tools.bench.servers import Server

KEY = "key:__rand_int__"
CELLS = (
    BenchCommand("set", 1),
    BenchCommand("get", 1),
    BenchCommand("set", 32),
    BenchCommand("get", 32),
    BenchCommand("mset", 1),  # ten random keys
    BenchCommand("mget", 1, words=("mget", *[KEY] * 10)),
)


def worker_counts(cores: int) -> list[int]:
    """Returns the powers of two below the number of cores, and that number."""
    return [1 << power for power in range((cores - 1).bit_length())] + [cores]


def measure(servers: Sequence[Server], load: LoadSettings, rounds: int) -> Iterator[Measurement]:
    rates: dict[tuple[str, str], float] = {}
    for number in range(1, rounds + 1):
        for cell in CELLS:
            for server in servers:
                yield cells.measure_command(server, cell, load, number, rates)


def predicted_gain(own: Sequence[Measurement], first: Sequence[Measurement]) -> str:
    """Formats the gain on a host with a core for each process, where the busiest one bounds the throughput."""
    pairs = [(a.busiest_cpu_us, b.busiest_cpu_us) for a, b in zip(own, first, strict=True)]
    gains = [first_us / own_us for own_us, first_us in pairs if own_us and first_us]  # 0: less than a clock tick
    return f"{statistics.median(gains):.2f}" if gains else "-"


def results_table(found: Sequence[Measurement]) -> Table:
    """Returns the medians of the rounds, and each server's rate against that of the first one."""
    names = list(dict.fromkeys(one.server for one in found))
    made = Table("command", "workers", "per s", "gain", "predicted", "CPU µs", "p99 ms", "foreign")
    for cell in CELLS:
        rounds = {name: [one for one in found if (one.server, one.cell) == (name, cell.name)] for name in names}
        for name, own in rounds.items():
            ratio = statistics.median(a.rate / b.rate for a, b in zip(own, rounds[names[0]], strict=True))
            made.add_row(
                cell.name,
                name,
                f"{statistics.median(one.rate for one in own):,.0f}",
                f"{ratio:.2f}",
                predicted_gain(own, rounds[names[0]]),
                f"{statistics.median(one.server_cpu_us for one in own):.2f}",
                f"{statistics.median(one.p99_ms for one in own):.2f}",
                f"≤ {max(one.foreign_percent for one in own):.0f} %",
            )
        made.add_section()
    return made
