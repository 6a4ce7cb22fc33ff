"""What a worker did during an interval, what its clients waited for, and whether that limits the node. Pure.

The status document and LATENCY TOP both use it, so they agree.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence

from msgspec import Struct

from nodedb_node.native.metrics import CommandRow, ProcessCounters, WaitReason

WAITING_MIN = 0.5  # clients that wait, on average
SLOW_US = 10_000  # a lower mean latency is normal for a durable write
SATURATED = 0.9  # of a worker's time
NOTABLE = 0.2  # of a worker's time
# For each reason: the stable name of the bottleneck, and what clients wait for.
BOTTLENECKS = {
    WaitReason.CPU.label: ("cpu", "CPU time"),
    WaitReason.LOG.label: ("disk_latency", "the log's disk"),
    WaitReason.CHECKPOINT.label: ("checkpoint", "a checkpoint to reach the disk"),
    WaitReason.DISK_READS.label: ("disk_reads", "rows that are only on disk"),
    WaitReason.LOCKS.label: ("locks", "locks"),
    WaitReason.REPLICAS.label: ("replicas", "other nodes"),
    WaitReason.ENGINE.label: ("engine", "an engine's process"),
    WaitReason.MEMORY.label: ("memory", "memory for their buffers"),
}


class Bottleneck(Struct, frozen=True):
    """The node's current bottleneck. `name` is stable, and `detail` is for people."""

    name: str
    detail: str


NO_BOTTLENECK = Bottleneck("none", "no known bottleneck")


class Consumer(Struct, frozen=True):
    """A command, client or key, with its part of one worker's time. Concurrent queries of engines can exceed 1."""

    name: str
    calls_per_second: float
    time: float
    bytes_per_second: float | None = None
    detail: str = ""


class WorkerActivity(Struct, frozen=True, kw_only=True):
    """One worker during an interval."""

    worker: int
    cores: tuple[int, ...]
    load: float  # the part of the time for which its event loop ran
    run_queue: float  # the part for which it waited for a core
    commands_per_second: float
    latency_us_mean: int  # 0 if no command was answered
    latency_us_p99: int
    sync_us_mean: int
    waiting: dict[str, float]  # the mean number of waiting clients, by reason


class BlockingSession(Struct, frozen=True, kw_only=True):
    """An SQL session that keeps others waiting for its locks, and does not wait itself."""

    pid: int
    node: int
    waiters: int
    transaction_seconds: float
    state: str
    user: str
    application: str
    address: str
    query: str


class TopReport(Struct, frozen=True, kw_only=True):
    """The reply to LATENCY TOP. The lists begin with what took the most time."""

    seconds: float
    limited_by: Bottleneck
    workers: list[WorkerActivity]
    commands: list[Consumer]
    clients: list[Consumer]
    keys: list[Consumer]
    notes: list[str]
    blocking_sessions: list[BlockingSession] = []


def worker_activity(
    worker: int, cores: tuple[int, ...], before: ProcessCounters, now: ProcessCounters, seconds: float
) -> WorkerActivity:
    def rate(name: str) -> float:
        return max(0, now.values[name] - before.values[name]) / seconds

    latency, syncs = (now.histograms[name].minus(before.histograms[name]) for name in ("command_us", "wal_sync_us"))
    # A worker adds to its times at its ticks, which are far apart while it is slow.
    ticked_us = now.values["heartbeat_us"] - before.values["heartbeat_us"]
    span_us = ticked_us if ticked_us > 0 and before.values["heartbeat_us"] else seconds * 1e6
    waited = {reason.label: now.waits[reason].waited_us - before.waits[reason].waited_us for reason in WaitReason}
    return WorkerActivity(
        worker=worker,
        cores=cores,
        load=round(rate("loop_cpu_us") * seconds / span_us, 2),
        run_queue=round(rate("loop_run_queue_us") * seconds / span_us, 2),
        commands_per_second=round(rate("commands"), 1),
        latency_us_mean=latency.sum // max(1, latency.count),
        latency_us_p99=latency.quantile(0.99),
        sync_us_mean=max(syncs.sum // max(1, syncs.count), now.values["wal_append_age_us"] * (not syncs.count)),
        waiting={reason: mean for reason, us in Counter(waited).most_common() if (mean := round(us / span_us, 1)) > 0},
    )


def busiest_commands(
    workers: Sequence[tuple[Mapping[str, CommandRow], Mapping[str, CommandRow]]], seconds: float
) -> list[Consumer]:
    """Sums the commands of some workers, whose counters are given as (before, now)."""
    rows = dict[str, list[CommandRow]]()
    for before, now in workers:
        for name, row in now.items():
            if row != before.get(name) and name != "latency|top":
                rows.setdefault(name.upper().replace("|", " "), []).append(row.since(before.get(name)))
    found = (
        Consumer(name, sum(row.calls for row in some) / seconds, sum(row.seconds for row in some) / seconds)
        for name, some in rows.items()
    )
    return sorted(found, key=lambda one: (-one.time, -one.calls_per_second))


def format_us(us: float) -> str:
    return f"{us / 1e6:.1f} s" if us >= 1e6 else f"{us / 1e3:.{int(us < 1e4)}f} ms" if us >= 1e3 else f"{us:.0f} us"


def find_wait_bottleneck(workers: Sequence[WorkerActivity], commands: Sequence[Consumer]) -> Bottleneck | None:
    """Returns what clients mostly wait for, if they wait long or a worker is saturated. `commands` are the busiest."""
    slow = [one for one in workers if one.waiting and not 0 < _delay_us(one) < SLOW_US]
    waiting = {reason: sum(one.waiting.get(reason, 0) for one in slow) for reason in BOTTLENECKS}
    reason = max(waiting, key=waiting.__getitem__)
    if sum(waiting.values()) >= WAITING_MIN:
        name, what = BOTTLENECKS[reason]
        count, latency_us = max(1, round(waiting[reason])), max(one.latency_us_mean for one in slow)
        who = f"{count} clients wait" if count > 1 else "1 client waits"
        how_long = f"a command takes {format_us(latency_us)}" if latency_us else "none was answered"
        return Bottleneck(name, "; ".join([f"{who} for {what}, and {how_long}", *_causes(reason, workers, commands)]))
    if any(one.load + one.run_queue >= SATURATED and one.waiting for one in workers):
        return Bottleneck("cpu", "; ".join(_causes(WaitReason.CPU.label, workers, commands)))
    return None


def _delay_us(worker: WorkerActivity) -> int:
    """Many quick reads must not hide that writes are slow."""
    return worker.latency_us_mean and max(worker.latency_us_mean, worker.latency_us_p99 // 5, worker.sync_us_mean)


def _causes(reason: str, workers: Sequence[WorkerActivity], commands: Sequence[Consumer]) -> list[str]:
    found = []
    if reason == WaitReason.CPU.label:
        busiest = max(workers, key=lambda one: one.load + one.run_queue)
        queued = f" and waits {busiest.run_queue:.0%} for a core" if busiest.run_queue >= NOTABLE else ""
        found.append(f"worker-{busiest.worker} runs {busiest.load:.0%} of the time{queued}")
    if reason == WaitReason.LOG.label:
        found.append(f"a sync takes {format_us(max(one.sync_us_mean for one in workers))}")
    if reason in (WaitReason.CPU.label, WaitReason.ENGINE.label) and commands and commands[0].time >= NOTABLE:
        found.append(f"{commands[0].name} takes {format_us(commands[0].time * 1e6)} of each second")
    return found
