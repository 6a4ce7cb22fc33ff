"""The metrics of the registry as Prometheus families, computed from one set of facts.

Invariant: every metric of the registry is present in every scrape, in the registry's order, with its labels; a
process that is gone keeps its counters' last values (they lie in shared memory) and has no usage samples. Buckets
become cumulative ones whose bound is the next bucket's start: a truncated duration below it came from a real one
below it. Reads nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import accumulate

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from nodedb_node.admin import registry
from nodedb_node.admin.facts import NodeFacts, PeerFacts, ProcessFacts, ProcessState
from nodedb_node.admin.loops import LoopMetrics
from nodedb_node.admin.readiness import run_readiness_checks
from nodedb_node.membership.cluster import REPLICAS, node_of
from nodedb_node.membership.swim.datagrams import DropReason
from nodedb_node.membership.swim.messages import MemberState as Liveness
from nodedb_node.multiraft.messages import StallReason
from nodedb_node.native.metrics import (
    GroupRow,
    Histogram,
    IndexRow,
    WaitReason,
    bucket_lower_bound,
    histogram_bucket_index,
)
from nodedb_node.placement.tracker import PHASES
from nodedb_node.raft.messages import Role

GROUP_COUNTS: dict[str, Callable[[GroupRow], bool]] = {
    "led": lambda row: row.role == Role.LEADER,
    "halted": lambda row: row.reason == StallReason.HALTED,
    "stuck": lambda row: row.reason not in (StallReason.MOVES, StallReason.APPLYING, StallReason.ELSEWHERE),
}

RECENT_S = 3600

Samples = Iterable[tuple[list[str], float]]


class NodeCollector(Collector):
    """A prometheus_client collector that reads the node's facts at each scrape."""

    def __init__(self, facts: Callable[[], NodeFacts], loops: Callable[[], Iterable[LoopMetrics]]) -> None:
        self._facts = facts
        self._loops = loops

    def describe(self) -> Iterable[Metric]:
        """Returns no families, so that registration reads nothing. The registry's test checks that names are unique."""
        return ()

    def collect(self) -> Iterator[Metric]:
        return metric_families(self._facts(), tuple(self._loops()))


def metric_families(facts: NodeFacts, loops: tuple[LoopMetrics, ...]) -> Iterator[Metric]:
    """Yields a Prometheus metric family for every metric in the registry."""
    yield from _node_metrics(facts)
    yield from _placement_metrics(facts)
    yield from _liveness_metrics(facts)
    yield from _mirroring_metrics(facts)
    yield from _peer_metrics(facts.peers)
    for metric in registry.PROCESS_METRICS:
        yield _counter_or_gauge(metric, _per_process_metric_samples(metric, facts.processes))
    for metric in registry.LANE_METRICS:
        yield _counter_or_gauge(metric, _peer_transport_samples(metric, facts.processes))
    for metric in registry.WORKER_METRICS:
        if metric.kind is registry.MetricType.HISTOGRAM:
            yield _histogram_family(metric, facts.workers)
        else:
            yield _counter_or_gauge(metric, _per_worker_metric_samples(metric, facts.workers))
    for metric in registry.INDEX_METRICS:
        yield _counter_or_gauge(
            metric, _index_or_table_samples(metric, ((w.worker, w.counters.indexes) for w in facts.workers))
        )
    for metric in registry.TABLE_METRICS:
        yield _counter_or_gauge(
            metric, _index_or_table_samples(metric, ((w.worker, w.counters.tables) for w in facts.workers))
        )
    yield from _group_metrics(facts)
    yield from _wait_metrics(facts)
    for metric in registry.COMMAND_METRICS:
        yield _counter_or_gauge(
            metric,
            (
                ([str(worker.worker), name], getattr(row, metric.source))
                for worker in facts.workers
                for name, row in worker.commands.items()
            ),
        )
    yield _counter_or_gauge(registry.LOOP_RUNS, (([loop.name], loop.runs) for loop in loops))
    yield _counter_or_gauge(registry.LOOP_SECONDS, (([loop.name], loop.seconds) for loop in loops))
    yield _counter_or_gauge(
        registry.LOOP_ERRORS,
        (([loop.name, kind], count) for loop in loops for kind, count in sorted(loop.errors.items())),
    )


def _wait_metrics(facts: NodeFacts) -> Iterator[Metric]:
    rows = [([str(one.worker), why.label], one.counters.waits[why]) for one in facts.workers for why in WaitReason]
    yield _counter_or_gauge(registry.WAITING, ((labels, row.connections) for labels, row in rows))
    yield _counter_or_gauge(registry.WAITED, ((labels, row.waited_us / 1e6) for labels, row in rows))


def _node_metrics(facts: NodeFacts) -> Iterator[Metric]:
    checks = run_readiness_checks(facts)
    yield _counter_or_gauge(registry.INFO, [([facts.version, facts.node_id, facts.cluster_id], 1)])
    yield _counter_or_gauge(registry.READY, [([], all(check.ok for check in checks))])
    yield _counter_or_gauge(registry.READY_CHECK, (([check.name], check.ok) for check in checks))
    yield _counter_or_gauge(registry.START_TIME, [([], facts.wall_ms / 1e3 - facts.uptime_seconds)])
    disk: list[tuple[registry.MetricDefinition, int]] = [(registry.DISK_FLOOR, facts.limits.floor_bytes)]
    if facts.disk is not None:
        disk = [(registry.DISK_SIZE, facts.disk.size_bytes), (registry.DISK_FREE, facts.disk.free_bytes), *disk]
    counts = [
        (registry.GROUPS_THIN, _count_groups_without_spare_voter(facts)),
        (registry.ADMIN_REFUSALS, facts.admin_refusals),
    ]
    for metric, value in (*disk, *counts):
        yield _counter_or_gauge(metric, [([], value)])


def _placement_metrics(facts: NodeFacts) -> Iterator[Metric]:
    moves, undone = facts.moves, facts.cluster.undone if facts.cluster else ()
    yield _counter_or_gauge(registry.MOVES, (([phase], sum(move.phase == phase for move in moves)) for phase in PHASES))
    values = {
        registry.MOVES_BLOCKED: sum(bool(move.blocked) for move in moves),
        registry.MOVES_LEFT: sum(move.bytes_total - move.bytes for move in moves),
        registry.MOVES_UNDONE: sum(facts.wall_ms // 1000 < one.at_s + RECENT_S for one in undone),
        registry.PLACEMENT_PAUSED: int(facts.cluster is not None and facts.cluster.paused),
    }
    yield from (_counter_or_gauge(metric, [([], value)]) for metric, value in values.items())


def _liveness_metrics(facts: NodeFacts) -> Iterator[Metric]:
    states = [member.state for member in facts.members.values()]
    yield _counter_or_gauge(registry.NODES, (([state.name.lower()], states.count(state)) for state in Liveness))
    yield _counter_or_gauge(registry.NODES_INDIRECT, [([], sum(member.indirect for member in facts.members.values()))])
    yield _counter_or_gauge(
        registry.SWIM_REFUSALS, (([why.value], facts.datagram_refusals.get(why, 0)) for why in DropReason)
    )


def _mirroring_metrics(facts: NodeFacts) -> Iterator[Metric]:
    yield _counter_or_gauge(registry.ARCHIVE_LAG, [([], facts.mirroring.archive.lag_ms / 1000)])
    yield _counter_or_gauge(registry.ARCHIVE_DAMAGED, [([], int(bool(facts.mirroring.archive.damage)))])
    mirror = facts.mirroring.mirror
    states = [mirror.state] if mirror.role == "mirror" else [row.state for row in mirror.mirrors]
    yield _counter_or_gauge(registry.MIRROR_LAG, [([], (mirror.lag_ms or 0) / 1000)])
    yield _counter_or_gauge(registry.MIRRORS_AILING, [([], sum(state != "following" for state in states))])
    yield _counter_or_gauge(registry.KEPT_LOG, [([], facts.kept_log_bytes)])


def _count_groups_without_spare_voter(facts: NodeFacts) -> int:
    if facts.cluster is None or len(facts.cluster.nodes) < REPLICAS:
        return 0
    rows = [row for worker in facts.workers for row in worker.counters.groups.values()]
    return sum(row.role == Role.LEADER and row.spare == 1 for row in rows)


def _peer_metrics(peers: PeerFacts) -> Iterator[Metric]:
    values = {
        registry.PEERS_INSECURE: int(peers.insecure),
        registry.PEERS_INSECURE_WARNINGS: peers.insecure_warnings,
        registry.PEER_CERTIFICATE: peers.certificate_not_after_s,
        registry.PEER_AUTHORITY: peers.authority_not_after_s,
        registry.PEER_LIST: peers.list_next_update_s,
        registry.PEER_AUTHORITIES: peers.authorities,
        registry.PEER_TRUST_GENERATION: peers.trust_generation,
    }
    return (_counter_or_gauge(metric, [([], value)]) for metric, value in values.items())


def _group_metrics(facts: NodeFacts) -> Iterator[Metric]:
    """Yields the metrics of Raft groups: sums per worker, and per group if there are few."""
    for metric in registry.GROUP_SUMS:
        counted = GROUP_COUNTS[metric.source]
        yield _counter_or_gauge(
            metric,
            (
                ([str(worker.worker)], sum(counted(row) for row in worker.counters.groups.values()))
                for worker in facts.workers
            ),
        )
    shown = facts.workers if facts.groups <= registry.GROUPS_SHOWN_MAX else ()
    for metric in registry.GROUP_METRICS:
        yield _counter_or_gauge(
            metric,
            (
                ([str(worker.worker), str(group)], _group_metric_value(row, metric.source))
                for worker in shown
                for group, row in worker.counters.groups.items()
            ),
        )
    yield _counter_or_gauge(
        registry.MEMBER_BEHIND,
        (
            ([str(worker.worker), str(node_of(row.member))], row.behind)
            for worker in facts.workers
            for row in worker.counters.members
        ),
    )


def _group_metric_value(row: GroupRow, source: str) -> int:
    return node_of(row.leader) if source == "leader" else getattr(row, source)


def _counter_or_gauge(metric: registry.MetricDefinition, samples: Samples) -> Metric:
    family: CounterMetricFamily | GaugeMetricFamily
    if metric.kind is registry.MetricType.COUNTER:
        family = CounterMetricFamily(metric.family, metric.help, labels=metric.labels)
    else:
        family = GaugeMetricFamily(metric.family, metric.help, labels=metric.labels)
    for labels, value in samples:
        family.add_metric(labels, value)
    return family


def _per_worker_metric_samples(metric: registry.MetricDefinition, workers: Iterable[ProcessFacts]) -> Samples:
    return (([str(worker.worker)], worker.counters.values[metric.source] * metric.scale) for worker in workers)


def _index_or_table_samples(
    metric: registry.MetricDefinition, workers: Iterable[tuple[int | None, Iterable[IndexRow]]]
) -> Samples:
    """Returns one metric's samples for indexes or tables. If truncated names collide, only one is shown."""
    found = {(worker, row.name): row for worker, rows in workers for row in rows}
    return (([str(worker), name], getattr(row, metric.source) * metric.scale) for (worker, name), row in found.items())


def _peer_transport_samples(metric: registry.MetricDefinition, processes: Iterable[ProcessFacts]) -> Samples:
    return (([process.name], process.counters.values[metric.source]) for process in processes)


def _per_process_metric_samples(
    metric: registry.MetricDefinition, processes: Iterable[ProcessFacts]
) -> Iterator[tuple[list[str], float]]:
    for process in processes:
        value = _process_metric_value(metric.source, process)
        if value is not None:
            yield [process.name], value


def _process_metric_value(source: str, process: ProcessFacts) -> float | None:
    match source:
        case "up":
            return process.state is ProcessState.READY
        case "generation":
            return process.generation
        case "restarts":
            return process.restarts
        case "heartbeat_age":
            return None if process.heartbeat_age_ms is None else process.heartbeat_age_ms / 1e3
        case "start_time":
            started_ms = process.counters.values["started_ms"]
            return started_ms / 1e3 if started_ms else None
        case _:
            value: float | None = getattr(process.usage, source) if process.usage is not None else None
            return value


def _histogram_family(metric: registry.MetricDefinition, workers: Iterable[ProcessFacts]) -> Metric:
    family = HistogramMetricFamily(metric.family, metric.help, labels=metric.labels)
    for worker in workers:
        found = worker.counters.histograms[metric.source]
        family.add_metric(
            [str(worker.worker)],
            cumulative_buckets(found, metric.exponents, metric.scale, metric.steps),
            found.sum * metric.scale,
        )
    return family


def cumulative_buckets(found: Histogram, exponents: range, scale: float, steps: int = 1) -> list[tuple[str, float]]:
    """Prometheus buckets at 2^e for each exponent and, with 4 steps, at the quarters between them, then +Inf.

    Values below the first bound are counted in it.
    """
    first, last = histogram_bucket_index(1 << exponents[0]), histogram_bucket_index(1 << exponents[-1])
    below = list(accumulate(found.buckets, initial=0))  # below[i] is the total count of the buckets before i
    if steps == 1:
        wanted = [histogram_bucket_index(1 << exponent) for exponent in exponents]
    else:
        wanted = list(range(first, last + 1))
    bounds = [(format(bucket_lower_bound(bucket) * scale, ".9g"), float(below[bucket])) for bucket in wanted]
    return [*bounds, ("+Inf", float(below[-1]))]
