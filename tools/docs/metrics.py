"""docs/metrics.md from the metric registry: every metric with kind, unit, labels and help."""

from nodedb_node.admin import registry
from nodedb_node.admin.registry import Kind, Metric

HEAD = """# Metrics

Generated from nodedb_node/admin/registry.py by `python -m tools.docs`.

`GET /metrics` on the HTTP port (127.0.0.1:6480 by default) replies in Prometheus's text format, or in OpenMetrics 1.0
on request. Counters are kept in shared memory, so a scrape never disturbs a worker. Most survive the restart of a
worker or of control, but those of the log and the store restart with their worker, and all restart with the node. A
process that is down keeps its counters and reports no resource usage.

Histogram bounds are powers of two of microseconds, milliseconds, bytes or commands, exposed in base units, so quantiles
are accurate to a factor of two. The label `core` is a worker's number, `process` is `control` or `worker-N`, and `loop`
is a background task of the control process.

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
    ("Commands", registry.COMMAND_METRICS),
    ("Loops of the control process", registry.LOOP_METRICS),
)


def document() -> str:
    """The whole file."""
    lines = [HEAD]
    for title, metrics in PARTS:
        lines += [f"## {title}", "", "| Metric | Kind | Unit | Labels | Description |", "|---|---|---|---|---|"]
        lines += [row(metric) for metric in metrics]
        lines.append("")
    return "\n".join(lines)


def row(metric: Metric) -> str:
    """One line of a table."""
    labels = ", ".join(metric.labels) or "-"
    return f"| `{metric.exposed}` | {metric.kind.value}{bounds(metric)} | {metric.unit} | {labels} | {metric.help} |"


def bounds(metric: Metric) -> str:
    """First and last bound of a histogram, as they are exposed."""
    if metric.kind is not Kind.HISTOGRAM:
        return ""
    first, last = ((1 << exponent) * metric.scale for exponent in (metric.exponents[0], metric.exponents[-1]))
    return f", {first:.3g} .. {last:.3g}"
