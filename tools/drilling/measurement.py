"""One run of `tools/drill overload`: what the clients see, and what the nodes use. Does I/O: sockets and /proc."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Awaitable, Collection, Sequence
from dataclasses import dataclass, replace

from tools.drilling.limited_cluster import (
    PATIENCE_S,
    SAMPLE_S,
    LimitedCluster,
    memory_mib,
)
from tools.drilling.loads import WORKS, Load, Tally, use_lightly

TRIAL_S = 1.0  # the shortest run
SETTLING_PART = 0.2  # of a run; its rate is taken afterwards, when the queues have filled


@dataclass
class Outcome:
    rate: float
    cores: float  # what the nodes have used meanwhile
    latencies_s: list[float]  # of the light clients
    memory_mib: int
    problems: list[str]
    names: Sequence[str] = ()  # the bottleneck that each node has named meanwhile
    idle_names: Collection[str] = ()  # those that they still named afterwards
    used: float = 0  # the part of the scarce resource


async def measure(
    cluster: LimitedCluster, peaks: dict[str, float], seconds: float, rate_max: float = math.inf
) -> Outcome:
    """Runs each work of `peaks` (see Load) and the light clients for `seconds`, and until all have had replies.
    It ends early if their rate exceeds `rate_max`."""
    ports, supervisors = [*map(cluster.port, cluster.numbers)], [*map(cluster.pid, cluster.numbers)]
    loads = {name: Load(WORKS[name], ports, peak) for name, peak in peaks.items()}
    light, latencies_s, memory = Tally(), [0.0], 0
    tallies = {name: load.tally for name, load in loads.items()} | {"light client": light}
    clients = [(client, load.tally) for load in loads.values() for client in load.clients()]
    clients += [(use_lightly(port, light, latencies_s), light) for port in (ports * 3)[:3]]
    tasks = [asyncio.create_task(_note_failure(*client)) for client in clients]
    samples = [(time.monotonic(), 0.0, cluster.cpu_seconds())]
    while time.monotonic() - light.began_s < (seconds if all(one.done for one in tallies.values()) else PATIENCE_S):
        await asyncio.sleep(SAMPLE_S)
        memory = max(memory, *map(memory_mib, supervisors))
        samples.append((time.monotonic(), sum(load.tally.done for load in loads.values()), cluster.cpu_seconds()))
        first = samples[int(len(samples) * SETTLING_PART)]
        passed_s, done, cpu_s = (now - then for now, then in zip(samples[-1], first, strict=True))
        rate, cores = done / passed_s, cpu_s / passed_s
        if rate > rate_max and light.done and time.monotonic() - light.began_s > TRIAL_S:
            break
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)
    problems = [f"{name}: {count} × {error}" for name, one in tallies.items() for error, count in one.errors.items()]
    problems += [f"{name}: no reply" for name, one in tallies.items() if not one.done]
    if memory > cluster.limit_mib:
        problems.append(f"a node held {memory} MiB, and its limit is {cluster.limit_mib}")
    return Outcome(rate, cores, latencies_s, memory, problems)


async def _note_failure(client: Awaitable[None], tally: Tally) -> None:
    try:
        await client
    except* Exception as failures:  # noqa: BLE001 - it is reported
        tally.note_error(repr(failures.exceptions[0]))


async def measure_and_diagnose(cluster: LimitedCluster, peaks: dict[str, float], seconds: float) -> Outcome:
    """Like `measure`, and also asks each node for its bottleneck meanwhile."""
    names = asyncio.gather(*(asyncio.to_thread(cluster.bottleneck, node, 0.9 * seconds) for node in cluster.numbers))
    return replace(await measure(cluster, peaks, seconds), names=await names)
