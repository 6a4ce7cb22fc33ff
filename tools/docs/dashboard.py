"""docs/dashboard.json: a Grafana dashboard over the metric registry.

Invariant: a panel names metrics only through the registry, so one over a metric that was renamed or removed is an error
here. It asks for the data source when it is imported, and shows the instances that are chosen above it.
"""

import json
from typing import NamedTuple

from nodedb_node.admin.registry import ALL

CHOSEN = '{instance=~"$instance"}'
METRICS = {metric.name: metric.exposed_name + CHOSEN for metric in ALL}
BUCKETS = {metric.name: f"{metric.exposed_name}_bucket{CHOSEN}" for metric in ALL}
WIDTH, HEIGHT, ACROSS = 8, 7, 3
SOURCE = {"type": "prometheus", "uid": "${source}"}


class Panel(NamedTuple):
    """A chart. `{name}` in `expression` stands for that metric of the selected instances. `unit` is a Grafana unit."""

    title: str
    unit: str
    expression: str
    legend: str

    @property
    def expr(self) -> str:
        return self.expression.format_map(METRICS)


def _rate_panel(
    title: str, unit: str, metric: str, by: str = "instance, core", legend: str = "{{instance}} {{core}}"
) -> Panel:
    return Panel(title, unit, f"sum by ({by}) (rate({{{metric}}}[$__rate_interval]))", legend)


def _p99_panel(title: str, metric: str) -> Panel:
    rate = f"rate({BUCKETS[metric]}[$__rate_interval])".replace("{", "{{").replace("}", "}}")
    inner = f"sum by (instance, core, le) ({rate})"
    return Panel(title, "s", f"histogram_quantile(0.99, {inner})", "{{instance}} {{core}}")


CORE, PROCESS = "{{instance}} {{core}}", "{{instance}} {{process}}"
PANELS = (
    Panel("Ready", "bool_yes_no", "{ready}", "{{instance}}"),
    Panel("Stuck groups", "short", "{groups_stuck}", CORE),
    Panel("Groups led", "short", "{groups_led}", CORE),
    _rate_panel("Commands", "ops", "commands"),
    _rate_panel("Writes", "ops", "write_commands"),
    _rate_panel("Errors sent to clients", "ops", "error_replies"),
    _p99_panel("Commands, p99", "command_seconds"),
    _rate_panel("Waiting clients", "short", "client_wait_seconds", "instance, reason", "{{instance}} {{reason}}"),
    _rate_panel("Load of workers", "percentunit", "loop_cpu_seconds"),
    _p99_panel("Log syncs, p99", "wal_sync_seconds"),
    _p99_panel("Event loop delay, p99", "loop_stall_seconds"),
    Panel("Clients", "short", "{client_connections}", CORE),
    Panel("Rows", "short", "{store_rows}", CORE),
    Panel("Dirty rows", "bytes", "{store_dirty_bytes}", CORE),
    _rate_panel("CPU", "percentunit", "process_cpu_seconds", "instance, process", PROCESS),
    Panel("Memory", "bytes", "{process_pss_bytes}", PROCESS),
    Panel("Log on disk", "bytes", "{wal_segment_bytes}", CORE),
    Panel("Free disk space above the floor", "bytes", "{disk_free_bytes} - {disk_floor_bytes}", "{{instance}}"),
    Panel("Follower lag, in entries", "short", "{member_behind}", "{{instance}} {{core}}, node {{node}}"),
    Panel("Process restarts", "short", "increase({process_restarts}[1h])", PROCESS),
)


def document() -> str:
    """Returns the text of docs/dashboard.json."""
    instances = {"name": "instance", "type": "query", "datasource": SOURCE, "multi": True, "includeAll": True}
    instances |= {
        "query": "label_values(nodedb_ready, instance)",
        "refresh": 2,
        "current": {"text": "All", "value": "$__all"},
    }
    board = {
        "title": "nodedb-node",
        "uid": "nodedb-node",
        "schemaVersion": 39,
        "refresh": "10s",
        "time": {"from": "now-1h", "to": "now"},
        "templating": {"list": [{"name": "source", "type": "datasource", "query": "prometheus"}, instances]},
        "panels": [_panel_json(number, panel) for number, panel in enumerate(PANELS)],
    }
    return json.dumps(board, indent=1) + "\n"


def _panel_json(number: int, panel: Panel) -> dict[str, object]:
    row, column = divmod(number, ACROSS)
    return {
        "id": number + 1,
        "type": "timeseries",
        "title": panel.title,
        "datasource": SOURCE,
        "gridPos": {"x": column * WIDTH, "y": row * HEIGHT, "w": WIDTH, "h": HEIGHT},
        "fieldConfig": {"defaults": {"unit": panel.unit, "min": 0}, "overrides": []},
        "targets": [{"refId": "A", "datasource": SOURCE, "expr": panel.expr, "legendFormat": panel.legend}],
    }
