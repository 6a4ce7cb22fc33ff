"""docs/alerts.yml: Prometheus alert rules over the metric registry.

Invariant: an expression names metrics only through the registry, so a rule over a metric that was renamed or removed is
an error here; each alert has a paragraph of its own name in docs/runbook.md. Thresholds are starting points.
"""

from typing import NamedTuple

from nodedb_node.admin import registry
from nodedb_node.admin.registry import ALL

METRICS = {metric.name: metric.exposed_name for metric in ALL}


class Alert(NamedTuple):
    """One rule; `{name}` in `expression` stands for the exposed name of that metric."""

    name: str
    expression: str
    minutes: int
    severity: str
    summary: str

    @property
    def expr(self) -> str:
        return self.expression.format_map(METRICS)


def _p99_expression(metric: str) -> str:
    return f"histogram_quantile(0.99, sum by (instance, core, le) (rate({{{metric}}}_bucket[5m])))"


ALERTS = (
    Alert("NodedbNotAnswering", 'up{{job="nodedb"}} == 0', 2, "critical", "the node or its control process is down"),
    Alert("NodedbNotReady", "{ready} == 0", 2, "critical", "the node is not ready: see /readyz?verbose"),
    Alert("NodedbWorkerDown", "{process_up} == 0", 1, "critical", "{{ $labels.process }} is not serving"),
    Alert(
        "NodedbGroupsStuck", "{groups_stuck} > 0", 1, "critical",
        "Raft groups of worker {{ $labels.core }} are stuck: no leader, halted, or an unresponsive disk",
    ),
    Alert(
        "NodedbDiskDamaged", "{store_damaged_vshards} + {store_file_damaged} > 0", 1, "critical",
        "the store of worker {{ $labels.core }} is damaged on disk",
    ),
    Alert(
        "NodedbReplicasDiffer", "{replicas_differing} > 0", 1, "critical",
        "a replica of worker {{ $labels.core }} has, or had, other rows than its peers",
    ),
    Alert(
        "NodedbNoSpareNode", "{groups_without_spare} > 0", 15, "warning",
        "losing one more node would stop writes to {{ $value }} groups",
    ),
    Alert("NodedbNodeDead", '{nodes}{{state="dead"}} > 0', 2, "warning", "{{ $value }} nodes of the cluster are down"),
    Alert("NodedbLinkCut", "{nodes_indirect} > 0", 10, "warning", "{{ $value }} living nodes cannot be reached"),
    Alert(
        "NodedbTransactionDamaged", "increase({transactions_damaged}[1h]) > 0", 1, "critical",
        "a committed transaction was applied only in part",
    ),
    Alert(
        "NodedbEngineDown", "{engines_state} > 1 or {index_ready} == 0 or {table_ready} == 0", 10, "warning",
        "a search index or SQL table of worker {{ $labels.core }} cannot answer",
    ),
    Alert("NodedbMoveStuck", "{moves_blocked} > 0", 5, "warning", "{{ $value }} moves of groups are blocked"),
    Alert(
        "NodedbMirrorBehind", "{mirror_lag_seconds} > 60 or {mirrors_not_following} > 0", 5, "warning",
        "a mirror lacks the latest writes",
    ),
    Alert("NodedbArchiveBehind", "{archive_lag_seconds} > 300", 5, "warning", "the archive lacks the latest writes"),
    Alert("NodedbArchiveDamaged", "{archive_damaged} > 0", 0, "warning", "the archive has lost objects"),
    Alert("NodedbMovesUndone", "{moves_undone_recently} > 2", 0, "warning", "moves of groups keep being undone"),
    Alert(
        "NodedbProcessRestarts", "increase({process_restarts}[30m]) > 2", 0, "warning",
        "{{ $labels.process }} restarted more than twice in half an hour",
    ),
    Alert(
        "NodedbWritesRefused", "{nospace} == 1", 0, "critical", "worker {{ $labels.core }} refuses writes: disk full"
    ),
    Alert(
        "NodedbDiskNearlyFull", "{disk_free_bytes} < 4 * {disk_floor_bytes}", 10, "warning",
        "free disk space is close to the floor, below which writes are refused",
    ),
    Alert(
        "NodedbDiskFillsUp", "predict_linear({disk_free_bytes}[6h], 86400) < {disk_floor_bytes}", 60, "warning",
        "at the current rate, the disk will be full within a day",
    ),
    Alert(
        "NodedbClientCertificateEnds",
        "{tls_certificate_end_seconds} > 0 and {tls_certificate_end_seconds} - time() < 14 * 86400",
        60, "warning", "the TLS certificate of worker {{ $labels.core }} expires within two weeks",
    ),
    Alert(
        "NodedbClientRevocationsEnd",
        "{tls_revocation_list_next_update_seconds} > 0 and {tls_revocation_list_next_update_seconds} - time() < 86400",
        60, "critical", "tls_crl expires within a day: worker {{ $labels.core }} will refuse client certificates",
    ),
    Alert(
        "NodedbNodeSlow", "{slow_disk} + {slow_links} > 0", 1, "warning",
        "the node's disk or links are much slower than its peers', so they lead its groups",
    ),
    Alert(
        "NodedbClockWrong", "{clock_ahead_seconds} + {clock_behind_seconds} > 0.5", 1, "warning",
        "the node's clock is off by {{ $value }} s, so other nodes lead its groups",
    ),
    Alert(
        "NodedbPasswordsGuessed", "increase({auth_refusals}[10m]) > 0", 0, "warning",
        "worker {{ $labels.core }} is refusing an address after too many failed logins",
    ),
    Alert(
        "NodedbPeersInsecure", "{peers_insecure} == 1", 5, "warning",
        "peers are not authenticated: anyone can act as a node",
    ),
    Alert(
        "NodedbCertificateEnds",
        "{peer_certificate_not_after_seconds} > 0 and {peer_certificate_not_after_seconds} - time() < 5 * 86400",
        60, "critical", "the node's certificate expires within five days, and automatic renewal has failed",
    ),
    Alert(
        "NodedbAuthorityEnds",
        "{peer_authority_not_after_seconds} > 0 and {peer_authority_not_after_seconds} - time() < 90 * 86400",
        60, "warning", "the cluster's CA expires within 90 days",
    ),
    Alert(
        "NodedbRevocationsStale",
        "{peer_revocation_list_next_update_seconds} > 0 and {peer_revocation_list_next_update_seconds} < time()",
        5, "warning", "the revocation list has expired, so this node may miss newer revocations",
    ),
    Alert(
        "NodedbSlowSyncs", _p99_expression("wal_sync_seconds") + " > 0.05", 10, "warning",
        "log syncs of worker {{ $labels.core }} take over 50 ms (p99): the disk is slow or shared",
    ),
    Alert(
        "NodedbLoopStalls", _p99_expression("loop_stall_seconds") + " > 0.05", 10, "warning",
        "the event loop of worker {{ $labels.core }} runs over 50 ms late (p99): it is short of CPU",
    ),
    Alert(
        "NodedbHeartbeatOld", "{process_heartbeat_age_seconds} > 5", 0, "critical",
        "the event loop of {{ $labels.process }} is blocked",
    ),
    Alert(
        "NodedbOverload",
        "rate({overload_refusals}[5m]) > 0 or (rate({client_wait_seconds}[5m]) > 1 and ignoring (reason) "
        "rate({command_seconds}_sum[5m]) > 0.25 * rate({command_seconds}_count[5m]))", 5, "warning",
        "worker {{ $labels.core }} refuses commands, or its clients wait long"
        "{{ with $labels.reason }} for {{ . }}{{ end }}",
    ),
    Alert(
        "NodedbDeadlines", "rate({deadline_refusals}[5m]) > 0", 5, "warning",
        "commands of worker {{ $labels.core }} miss their deadline",
    ),
    Alert(
        "NodedbSlowReaders", "increase({output_limit_closed}[10m]) > 0", 0, "info",
        "worker {{ $labels.core }} disconnected clients that read too slowly",
    ),
    Alert(
        "NodedbCheckpointBehind",
        "{store_dirty_bytes} > 256 * 1024 * 1024 and increase({store_checkpoints}[15m]) == 0", 15, "warning",
        "worker {{ $labels.core }} has many dirty rows and finishes no checkpoint: a restart will be slow",
    ),
    Alert(
        "NodedbDescriptorsHigh", "{process_open_files} > 15000", 10, "warning",
        "{{ $labels.process }} has many open descriptors: compare with its LimitNOFILE",
    ),
    Alert(
        "NodedbControlErrors",
        "increase({loop_errors}[15m]) > 0 or {loop_errors} unless {loop_errors} offset 15m",  # a series begins at 1
        0, "warning",
        "loop {{ $labels.loop }} of the control process fails with {{ $labels.error }}",
    ),
)  # fmt: skip


def document() -> str:
    """Returns the text of docs/alerts.yml."""
    lines = [
        "# Prometheus alert rules. Generated from tools/docs/alerts.py by `python -m tools.docs`.",
        f"# Metric names start with {registry.PREFIX}. The scrape job must be named nodedb.",
        "groups:",
        "  - name: nodedb-node",
        "    rules:",
    ]
    for alert in ALERTS:
        lines += [f"      - alert: {alert.name}", f"        expr: {_yaml_quote(alert.expr)}"]
        lines += [f"        for: {alert.minutes}m"] if alert.minutes else []
        lines += [f"        labels: {{ severity: {alert.severity} }}", "        annotations:"]
        lines += [f"          summary: {_yaml_quote(alert.summary)}"]
        lines += [f"          runbook: docs/runbook.md#{alert.name.lower()}"]
    return "\n".join(lines) + "\n"


def _yaml_quote(text: str) -> str:
    """A YAML scalar in single quotes."""
    return "'" + text.replace("'", "''") + "'"
