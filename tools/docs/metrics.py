"""docs/metrics.md from the metric registry: every metric with its labels and help text."""

from nodedb_node.admin import registry
from nodedb_node.admin.registry import MetricDefinition, MetricType

HEAD = """# Metrics

Generated from nodedb_node/admin/registry.py by `python -m tools.docs`.

`GET /metrics` on the HTTP port (127.0.0.1:6480 by default) replies in Prometheus's text format, or in OpenMetrics 1.0
on request. Counters are kept in shared memory, so a scrape never disturbs a worker. Most survive the restart of a
worker or of control, but those of the log and the store restart with their worker, and all restart with the node. A
process that is down keeps its counters and reports no resource usage.

Names that end in `_total` are counters, and the others are gauges unless marked as histograms. Histogram bounds double,
so quantiles are accurate to a factor of two; those of commands, syncs and stalls are accurate to 25%.
The label `core` is a worker's number, `process` is `control` or
`worker-N`, and `loop` is a background task of the control process.

See also the [alert rules](alerts.yml) and the [runbook](runbook.md#alerts).
"""

PARTS = (
    ("The node", registry.NODE_METRICS),
    ("Peers", registry.PEER_METRICS),
    ("Processes", registry.PROCESS_METRICS),
    ("Lanes: connections to other nodes", registry.LANE_METRICS),
    ("Workers", registry.WORKER_METRICS),
    ("Search indexes", registry.INDEX_METRICS),
    ("SQL tables", registry.TABLE_METRICS),
    ("Raft groups", (*registry.GROUP_SUMS, *registry.GROUP_METRICS, registry.MEMBER_BEHIND)),
    ("Waits", registry.WAIT_METRICS),
    ("Commands", registry.COMMAND_METRICS),
    ("Loops of the control process", registry.LOOP_METRICS),
)


def document() -> str:
    """Returns the text of docs/metrics.md."""
    lines = [HEAD]
    for title, metrics in PARTS:
        common = [label for label in metrics[0].labels if all(label in metric.labels for metric in metrics)]
        lines += [f"## {title}", ""]
        if common:
            lines += [f"All are labelled by {' and '.join(f'`{label}`' for label in common)}.", ""]
        lines += ["| Metric | Description |", "|---|---|", *(_table_row(metric, common) for metric in metrics), ""]
    return "\n".join(lines)


def _table_row(metric: MetricDefinition, common_labels: list[str]) -> str:
    assert metric.exposed_name.endswith("_total") == (metric.kind is MetricType.COUNTER), (
        f"HEAD is wrong for {metric.exposed_name}"
    )
    labels = ",".join(label for label in metric.labels if label not in common_labels)
    name = f"{metric.exposed_name}{{{labels}}}" if labels else metric.exposed_name
    return f"| `{name}` | {metric.help}{_histogram_note(metric)} |"


def _histogram_note(metric: MetricDefinition) -> str:
    """Returns a sentence with a histogram's first and last bound, or nothing for other kinds of metric."""
    if metric.kind is not MetricType.HISTOGRAM:
        return ""
    first, last = ((1 << exponent) * metric.scale for exponent in (metric.exponents[0], metric.exponents[-1]))
    return f" Histogram from {first:.4g} to {last:.4g}."
