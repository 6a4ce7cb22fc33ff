"""Every metric of the node, once: name, kind, unit, help and where its value comes from.

Invariant: the exposition, docs/metrics.md and docs/alerts.yml are made from or compared with these tables, so no
metric exists without a help text, a unit and a producer. Names follow Prometheus: prefix nodedb_, base units,
counters end in _total. Label `core` is the worker's number, label `process` is control or worker-N. Nothing is read
or formatted here.
"""

from __future__ import annotations

from enum import Enum
from functools import partial

from msgspec import Struct

PREFIX = "nodedb_"


class MetricType(Enum):
    """The Prometheus type of a metric."""

    COUNTER = "counter"
    GAUGE = "gauge"
    HISTOGRAM = "histogram"


class MetricDefinition(Struct, frozen=True, kw_only=True):
    """One metric. `name` has neither prefix nor _total; `source` is a word of csrc/base/metrics.h or of the facts."""

    name: str
    kind: MetricType
    unit: str
    help: str
    source: str
    labels: tuple[str, ...]
    scale: float = 1.0
    exponents: range = range(0)
    steps: int = 1  # histogram buckets per power of two: 1, or 4 for a p99 that is accurate to 25%

    @property
    def family(self) -> str:
        """The name as Prometheus groups it."""
        return PREFIX + self.name

    @property
    def exposed_name(self) -> str:
        """The name as it is written in a query."""
        return self.family + ("_total" if self.kind is MetricType.COUNTER else "")


CORE = ("core",)
PROCESS = ("process",)


def _define_counter(name: str, source: str, unit: str, text: str) -> MetricDefinition:
    return MetricDefinition(name=name, kind=MetricType.COUNTER, unit=unit, help=text, source=source, labels=CORE)


def _define_gauge(name: str, source: str, unit: str, text: str) -> MetricDefinition:
    return MetricDefinition(name=name, kind=MetricType.GAUGE, unit=unit, help=text, source=source, labels=CORE)


def _define_time_counter(name: str, source: str, text: str, labels: tuple[str, ...] = CORE) -> MetricDefinition:
    return MetricDefinition(
        name=name, kind=MetricType.COUNTER, unit="seconds", help=text, source=source, labels=labels, scale=1e-6
    )


def _define_clock_gauge(side: str, text: str) -> MetricDefinition:
    return MetricDefinition(
        name=f"clock_{side}_seconds",
        kind=MetricType.GAUGE,
        unit="seconds",
        help=text,
        source=f"clock_{side}_ms",
        labels=CORE,
        scale=1e-3,
    )


def _define_histogram(
    name: str, source: str, unit: str, scale: float, exponents: range, text: str, steps: int = 1
) -> MetricDefinition:
    return MetricDefinition(
        name=name,
        kind=MetricType.HISTOGRAM,
        unit=unit,
        help=text,
        source=source,
        labels=CORE,
        scale=scale,
        exponents=exponents,
        steps=steps,
    )


WORKER_METRICS: tuple[MetricDefinition, ...] = (
    _define_counter("commands", "commands", "commands", "Commands answered."),
    _define_counter("write_commands", "commands_write", "commands", "Commands that went through the log."),
    _define_counter("noop_commands", "commands_noop", "commands", "Writes that changed nothing and were not logged."),
    _define_counter("read_commands", "commands_read", "commands", "Commands that only read the store."),
    _define_counter("stale_reads", "commands_stale", "commands", "Reads served by a follower."),
    _define_counter(
        "python_commands",
        "commands_python",
        "commands",
        "Commands handled in Python, such as CLIENT and INFO.",
    ),
    _define_counter(
        "forwarded_commands", "commands_forwarded", "commands", "Commands forwarded to the worker that owns their key."
    ),
    _define_counter(
        "peer_commands", "commands_served_for_peers", "commands", "Commands run for other workers of this node."
    ),
    _define_counter(
        "failover_replies", "doubts_applied", "commands", "Writes whose lost reply was taken from a replica's receipt."
    ),
    _define_counter(
        "failover_resends", "doubts_resent", "commands", "Writes sent again, as the leader knew they were not applied."
    ),
    _define_counter(
        "failover_unknown", "doubts_unknown", "commands", "Writes that got UNKNOWN, as the leader lacked a receipt."
    ),
    _define_counter("error_replies", "errors", "replies", "Error replies."),
    _define_counter("overload_refusals", "overload_refusals", "commands", "Commands refused because a queue was full."),
    _define_counter(
        "halted_refusals", "halted_refusals", "commands", "Commands refused because their Raft group is halted."
    ),
    _define_counter(
        "deadline_refusals", "deadline_refusals", "commands", "Commands refused because their deadline had passed."
    ),
    _define_counter("protocol_errors", "protocol_errors", "connections", "Connections closed for malformed RESP."),
    _define_gauge("client_connections", "connections", "connections", "Open client connections."),
    _define_gauge(
        "blocked_clients", "clients_blocked", "connections", "Clients blocked in BLPOP and similar commands."
    ),
    _define_counter("accepted_connections", "connections_accepted", "connections", "Client connections accepted."),
    _define_counter(
        "closed_connections", "connections_closed", "connections", "Client connections closed, by either side."
    ),
    _define_counter(
        "query_limit_closed", "query_limit_closed", "connections", "Connections closed for too much input."
    ),
    _define_counter(
        "output_limit_closed",
        "output_limit_closed",
        "connections",
        "Connections closed because the client read too slowly.",
    ),
    _define_counter("tls_handshakes", "tls_handshakes", "handshakes", "Completed client TLS handshakes."),
    _define_counter("tls_handshake_failures", "tls_handshake_failures", "handshakes", "Failed client TLS handshakes."),
    _define_counter(
        "tls_refusals", "tls_refusals", "pauses", "Times that new clients had to wait for tls_handshakes_max."
    ),
    _define_gauge(
        "tls_certificate_end_seconds",
        "tls_not_after",
        "seconds",
        "Expiry of the certificate presented to clients, in Unix seconds; 0 without TLS.",
    ),
    _define_gauge(
        "tls_revocation_list_next_update_seconds",
        "tls_lists_end",
        "seconds",
        "Earliest expiry of the lists in [clients] tls_crl, in Unix seconds; 0 if there is none.",
    ),
    _define_counter(
        "denied_commands", "commands_denied", "commands", "Commands refused: not authenticated, or not allowed."
    ),
    _define_counter("acl_denied_commands", "acl_denied_commands", "commands", "Commands that their user may not run."),
    _define_counter(
        "acl_denied_keys", "acl_denied_keys", "commands", "Commands with a key that their user may not use."
    ),
    _define_counter("acl_denied_channels", "acl_denied_channels", "commands", "Commands with a forbidden channel."),
    _define_counter("auth_failures", "auth_failures", "attempts", "Logins with a wrong name or password."),
    _define_counter("auth_refusals", "auth_refusals", "attempts", "Logins refused unchecked after too many failures."),
    _define_counter(
        "auth_timeouts", "auth_timeouts", "connections", "Connections closed because they never authenticated."
    ),
    _define_counter(
        "protected_refusals", "protected_refusals", "connections", "Connections refused by protected mode."
    ),
    _define_counter("received_bytes", "bytes_in", "bytes", "Bytes read from clients."),
    _define_counter("sent_bytes", "bytes_out", "bytes", "Bytes written to clients."),
    _define_counter(
        "gathering_waits", "gathering_waits", "waits", "Times that a batch of transactions waited for more clients."
    ),
    _define_counter(
        "orders_steps",
        "orders_steps",
        "commands",
        "Steps of distributed transactions (orders), such as locks, that the sequencer sent.",
    ),
    _define_counter(
        "transactions_damaged",
        "transactions_damaged",
        "transactions",
        "Distributed transactions that were committed, but of which a write was refused.",
    ),
    _define_counter(
        "transactions_copied_bytes",
        "transactions_copied_bytes",
        "bytes",
        "Values and pages that were copied or written back for scripts and commands whose keys span vShards.",
    ),
    _define_counter(
        "transactions_page_requests",
        "transactions_page_requests",
        "requests",
        "Requests for further pages of a large collection by scripts and commands that span vShards.",
    ),
    _define_counter(
        "transactions_staged_bytes",
        "transactions_staged_bytes",
        "bytes",
        "Large results of commands such as RENAME that were sent to their vShards in chunks.",
    ),
    MetricDefinition(
        name="orders_busy_ratio",
        kind=MetricType.GAUGE,
        unit="ratio",
        help="Estimated share of a core that the sequencer uses. Near 1, distributed transactions cannot get faster.",
        source="orders_busy_permille",
        labels=CORE,
        scale=1e-3,
    ),
    _define_gauge("snapshots_sending", "snapshots_sending", "transfers", "Snapshots whose chunks are being sent."),
    _define_counter("rdma_bytes", "rdma_bytes", "bytes", "Bytes of snapshots sent or received by RDMA."),
    _define_counter(
        "rdma_fallbacks", "rdma_fallbacks", "transfers", "Outgoing snapshots that lost RDMA and continued by QUIC."
    ),
    _define_counter("loop_turns", "turns", "turns", "Turns of the worker's event loop that did work."),
    _define_counter("batches", "batches", "batches", "Batches proposed to the log."),
    _define_counter("batch_bytes", "batch_bytes", "bytes", "Bytes of the batches proposed to the log."),
    _define_counter("wal_appends", "wal_appends", "appends", "Durable appends to the write-ahead log."),
    _define_counter("journal_appends", "journal_appends", "appends", "Appends that the node's journal made durable."),
    _define_counter("journal_writes", "journal_writes", "writes", "Batches of appends written to the journal."),
    _define_counter("wal_appended_bytes", "wal_bytes", "bytes", "Bytes appended to the write-ahead log."),
    _define_gauge("wal_backend", "wal_backend", "1", "Log backend: 2 io_uring, 1 thread, 0 not open yet."),
    _define_gauge("fallbacks", "fallbacks", "1", "Above 0 if the host forces a slower method, which `status` names."),
    _define_gauge("wal_segments", "wal_segments", "files", "Segment files of the write-ahead log."),
    _define_gauge("wal_segment_bytes", "wal_segment_bytes", "bytes", "Disk space of the segment files."),
    _define_gauge("store_rows", "store_rows", "rows", "Keys in the store, on disk and in memory."),
    _define_gauge("store_hidden_rows", "store_hidden_rows", "rows", "Rows that hold graphs, or values in transit."),
    _define_gauge(
        "store_answers", "store_answers", "rows", "Replies (answers) that are stored so that ONCE can repeat them."
    ),
    _define_gauge("store_resident_rows", "store_resident_rows", "rows", "Rows held in memory."),
    _define_gauge("store_dirty_rows", "store_dirty_rows", "rows", "Rows changed since they were last checkpointed."),
    _define_gauge(
        "store_dirty_bytes",
        "store_dirty_bytes",
        "bytes",
        "Bytes of the rows changed since they were last checkpointed.",
    ),
    _define_gauge(
        "store_stalled_seconds", "store_stalled_s", "seconds", "Time for which a due checkpoint has written nothing."
    ),
    _define_gauge("store_memory_bytes", "store_memory_bytes", "bytes", "Memory used by the store."),
    _define_gauge(
        "store_data_bytes", "store_data_bytes", "bytes", "Size of all keys and values, in memory and on disk."
    ),
    _define_gauge(
        "maxmemory_counted_bytes",
        "maxmemory_counted_bytes",
        "bytes",
        "Size of the keys and values that count for maxmemory: all but learners'. Measured only while it is set.",
    ),
    _define_counter("keys_evicted", "keys_evicted", "keys", "Keys evicted because of maxmemory."),
    _define_counter("store_checkpoints", "store_checkpoints", "checkpoints", "Checkpoints finished."),
    _define_counter("keyspace_hits", "keyspace_hits", "keys", "Keys found by read-only commands."),
    _define_counter("keyspace_misses", "keyspace_misses", "keys", "Keys not found by read-only commands."),
    _define_counter("store_cold_reads", "store_cold_reads", "reads", "Reads that went to disk."),
    _define_counter(
        "store_absent_reads", "store_absent_reads", "reads", "Reads that went to disk for a key that is not there."
    ),
    _define_counter(
        "store_filter_skips", "store_filter_skips", "reads", "Reads of absent keys that a filter kept from disk."
    ),
    _define_counter(
        "store_filter_builds", "store_filter_builds", "filters", "Filters for absent keys built from the disk."
    ),
    _define_gauge("store_filter_bytes", "store_filter_bytes", "bytes", "Memory of the filters for absent keys."),
    _define_counter(
        "store_fetches", "store_fetches", "reads", "Rows and ranges that the fetch threads have read from disk."
    ),
    _define_gauge("store_fetches_outstanding", "store_fetches_outstanding", "reads", "Fetches queued or in progress."),
    _define_counter(
        "store_blocking_reads", "store_blocking_reads", "reads", "Slow disk reads that held up the whole worker."
    ),
    _define_counter(
        "apply_pauses", "apply_pauses", "pauses", "Times that a follower paused entries that kept waiting for the disk."
    ),
    _define_gauge("store_damaged_vshards", "store_damaged_vshards", "vShards", "Number of vShards damaged on disk."),
    _define_gauge(
        "store_file_damaged", "store_file_damaged", "1", "1 if the structure of the store's file is damaged."
    ),
    _define_gauge(
        "store_lacks_checksums", "store_lacks_checksums", "1", "1 while some stored rows may have no checksum."
    ),
    _define_counter("scrubs", "scrubs", "scrubs", "Scrubs that have read the whole store."),
    _define_counter("scrub_bytes", "scrub_bytes", "bytes", "Keys and values that scrubs have verified."),
    _define_gauge(
        "scrub_age_seconds", "scrub_age_s", "seconds", "Time since the last scrub ended, or since the first start."
    ),
    _define_counter("commands_parked", "commands_parked", "commands", "Commands that have waited for rows from disk."),
    _define_gauge(
        "commands_parked_now", "commands_parked_now", "commands", "Commands that are waiting for rows from disk."
    ),
    _define_counter("store_evictions", "store_evictions", "rows", "Clean rows dropped from memory."),
    _define_counter("store_expired_rows", "store_expired", "rows", "Rows deleted because they expired."),
    _define_counter("expired_fields", "fields_expired", "fields", "Hash fields deleted because they expired."),
    _define_gauge(
        "engines_state",
        "engines_state",
        "1",
        "Search indexes and SQL tables: 0 ready, 1 scanning new data, 2 failed, 3 rebuilding or not answering.",
    ),
    _define_gauge("index_behind", "index_behind", "rows", "Changed rows not yet sent to the index process."),
    _define_gauge("arrays_running", "arrays_running", "1", "1 while the array process runs."),
    _define_counter(
        "arrays_starts", "arrays_starts", "starts", "Starts of the array process; more than one means it died."
    ),
    _define_counter("arrays_tiles_read", "arrays_tiles_read", "tiles", "Tiles that the array process decoded."),
    _define_counter("arrays_tiles_written", "arrays_tiles_written", "tiles", "Tiles that the array process changed."),
    _define_counter("arrays_pruned_bytes", "arrays_pruned_bytes", "bytes", "Bytes of old and abandoned tiles deleted."),
    _define_counter("arrays_prune_errors", "arrays_prune_errors", "errors", "Failed attempts to prune a dataset."),
    _define_counter(
        "sql_compiled_statements", "sql_compiled", "statements", "SQL queries and writes that ran without DuckDB."
    ),
    _define_counter(
        "sql_duckdb_statements", "sql_duckdb", "statements", "SQL queries and writes that needed DuckDB, but no scan."
    ),
    _define_counter("sql_scan_statements", "sql_scans", "statements", "SQL queries and writes that scanned a table."),
    _define_counter(
        "sql_unverified_statements",
        "sql_unverified",
        "statements",
        "Queries and writes of the PostgreSQL port with an operation that may mean something else in PostgreSQL.",
    ),
    _define_gauge("tables_behind", "tables_behind", "rows", "Changed rows not yet sent to the SQL process."),
    _define_counter(
        "tables_starts", "tables_starts", "starts", "Starts of the SQL process; more than one means that it died."
    ),
    _define_counter(
        "index_starts", "index_starts", "starts", "Starts of the index process; more than one means that it died."
    ),
    _define_gauge("vector_sets", "vector_sets", "sets", "Large vector sets of which the vector process has a copy."),
    _define_gauge(
        "vector_set_bytes", "vector_set_bytes", "bytes", "Memory of copied vector sets and their HNSW graphs."
    ),
    _define_gauge("vector_set_linked", "vector_set_linked", "members", "Members of vector sets in an HNSW graph."),
    _define_counter(
        "vector_set_queries", "vector_set_queries", "commands", "VSIM commands that the vector process answered."
    ),
    _define_counter(
        "vector_set_refusals", "vector_set_refusals", "sets", "Copies that were given up, for lack of memory."
    ),
    _define_counter(
        "vector_starts", "vector_starts", "starts", "Starts of the vector process; more than one means it died."
    ),
    _define_gauge("graphs", "graphs", "graphs", "Graphs whose name is in a group that this worker leads."),
    _define_gauge("graph_nodes", "graph_nodes", "nodes", "Nodes of the graphs led here."),
    _define_gauge("graph_edges", "graph_edges", "edges", "Relationships of the graphs led here."),
    _define_gauge("graph_ghosts", "graph_ghosts", "nodes", "Deleted nodes whose relationships are still stored."),
    _define_gauge(
        "graph_ghost_references", "graph_ghost_references", "edges", "Relationships of deleted nodes left to sweep."
    ),
    _define_counter(
        "graph_requests", "graph_requests", "commands", "Graph queries, loads and other changes from clients."
    ),
    _define_counter("graph_errors", "graph_errors", "commands", "Graph requests that failed."),
    _define_counter("graph_commits", "graph_commits", "commits", "Commits of the graph process. Queries share them."),
    _define_counter("graph_conflicts", "graph_conflicts", "commits", "Refused commits, after which queries ran again."),
    _define_gauge("graph_cache_bytes", "graph_cache_bytes", "bytes", "Upper estimate of the graph process's cache."),
    _define_counter(
        "graph_starts", "graph_starts", "starts", "Starts of the graph process; more than one means that it died."
    ),
    _define_counter("ring_full", "ring_tx_full", "messages", "Messages to another process that found its ring full."),
    _define_counter("core_moves", "core_moves", "moves", "Times a pinned worker left its busy core or returned to it."),
    _define_gauge("nospace", "nospace", "1", "1 while writes are refused for lack of disk space."),
    _define_gauge("slow_disk", "slow_disk", "1", "1 on core 0 while the node's disk is much slower than its peers'."),
    _define_gauge(
        "slow_links", "slow_links", "1", "1 on core 0 while the node's links are much slower than its peers'."
    ),
    _define_gauge(
        "write_copies", "write_copies", "nodes", "Other nodes that are certain to have each acknowledged write."
    ),
    _define_counter(
        "replicas_discarded", "replicas_discarded", "replicas", "Damaged replicas deleted in order to be refilled."
    ),
    _define_gauge(
        "replicas_differing", "replicas_differing", "groups", "Groups whose replicas differ, or whose rows were saved."
    ),
    MetricDefinition(
        name="wal_append_age_seconds",
        kind=MetricType.GAUGE,
        unit="seconds",
        help="Age of the unfinished append to the log; 0 if there is none.",
        source="wal_append_age_us",
        labels=CORE,
        scale=1e-6,
    ),
    _define_time_counter("loop_cpu_seconds", "loop_cpu_us", "CPU time of the thread that serves clients."),
    _define_time_counter("loop_run_queue_seconds", "loop_run_queue_us", "Time that this thread waited for a core."),
    _define_gauge("store_limit_bytes", "store_limit_bytes", "bytes", "Present limit on the memory of cached rows."),
    _define_gauge("clients_limit_bytes", "clients_limit_bytes", "bytes", "Present limit on all clients' buffers."),
    _define_clock_gauge("ahead", "How far this clock is ahead of the cluster's median."),
    _define_clock_gauge("behind", "How far this clock is behind the cluster's median."),
    _define_histogram(
        "command_seconds",
        "command_us",
        "seconds",
        1e-6,
        range(4, 24),
        "Time from a command's arrival in the socket to its reply, without blocking commands.",
        steps=4,
    ),
    _define_histogram(
        "wal_sync_seconds",
        "wal_sync_us",
        "seconds",
        1e-6,
        range(4, 24),
        "Time from submitting an append until it is durable.",
        steps=4,
    ),
    _define_histogram("batch_commands", "batch_commands", "commands", 1.0, range(13), "Commands in a batch."),
    _define_histogram(
        "loop_stall_seconds",
        "loop_stall_us",
        "seconds",
        1e-6,
        range(6, 24),
        "Event loop delay, sampled every 100 or 250 ms, and every 1 ms during a checkpoint.",
        steps=4,
    ),
    _define_histogram(
        "checkpoint_seconds", "checkpoint_ms", "seconds", 1e-3, range(3, 20), "Duration of a checkpoint."
    ),
    _define_histogram(
        "ring_depth_bytes",
        "ring_depth_bytes",
        "bytes",
        1.0,
        range(6, 23),
        "Bytes found waiting in a ring when drained.",
    ),
)
"""One metric for each field of a worker's counter block, except those in PROCESS_WORDS."""

PROCESS_WORDS = frozenset(
    {
        "started_ms",
        "heartbeat_us",
        "client_room",
        "cpu_lag_ends_ms",
        "node_is_stopping",
        "stop_barrier",
        "sql_port_opening",
        "log_read_percent",
        "log_replayed_percent",
    }
)
"""The fields of the counter block that are exposed through PROCESS_METRICS, or that only other processes read."""


def _define_process_metric(name: str, kind: MetricType, source: str, unit: str, text: str) -> MetricDefinition:
    return MetricDefinition(name="process_" + name, kind=kind, unit=unit, help=text, source=source, labels=PROCESS)


PROCESS_METRICS: tuple[MetricDefinition, ...] = (
    _define_process_metric(
        "up", MetricType.GAUGE, "up", "1", "1 while the process serves, 0 while it starts, drains or is gone."
    ),
    _define_process_metric(
        "generation", MetricType.GAUGE, "generation", "1", "Starts of the process since the node started."
    ),
    _define_process_metric("restarts", MetricType.COUNTER, "restarts", "restarts", "Restarts of the process."),
    _define_process_metric(
        "heartbeat_age_seconds",
        MetricType.GAUGE,
        "heartbeat_age",
        "seconds",
        "Time since the process's event loop last ran.",
    ),
    _define_process_metric(
        "start_time_seconds", MetricType.GAUGE, "start_time", "seconds", "Start time of the process, in Unix seconds."
    ),
    _define_process_metric(
        "cpu_seconds", MetricType.COUNTER, "cpu_seconds", "seconds", "User and system time of the running process."
    ),
    _define_process_metric(
        "resident_bytes",
        MetricType.GAUGE,
        "resident_bytes",
        "bytes",
        "Resident memory; shared pages count in each process.",
    ),
    _define_process_metric(
        "pss_bytes",
        MetricType.GAUGE,
        "pss_bytes",
        "bytes",
        "Proportional memory: a shared page counts once over all processes. Above 256 MiB, the resident memory.",
    ),
    _define_process_metric("threads", MetricType.GAUGE, "threads", "threads", "Threads of the process."),
    _define_process_metric("open_files", MetricType.GAUGE, "open_files", "files", "Open descriptors of the process."),
)


def _define_node_gauge(name: str, unit: str, text: str, labels: tuple[str, ...] = ()) -> MetricDefinition:
    return MetricDefinition(name=name, kind=MetricType.GAUGE, unit=unit, help=text, source=name, labels=labels)


INFO = _define_node_gauge(
    "info", "1", "Always 1; the labels identify the node and its version.", ("version", "node_id", "cluster_id")
)
READY = _define_node_gauge("ready", "1", "1 while /readyz answers 200.")
READY_CHECK = _define_node_gauge("ready_check", "1", "1 while the named readiness check passes.", ("check",))
START_TIME = _define_node_gauge("start_time_seconds", "seconds", "Start time of the node, in Unix seconds.")
DISK_SIZE = _define_node_gauge("disk_size_bytes", "bytes", "Size of the data directory's file system.")
DISK_FREE = _define_node_gauge("disk_free_bytes", "bytes", "Free space on the data directory's file system.")
DISK_FLOOR = _define_node_gauge("disk_floor_bytes", "bytes", "Free space below which writes are refused.")
GROUPS_THIN = _define_node_gauge(
    "groups_without_spare",
    "groups",
    "Groups led here that would stop if one more node failed (clusters of three or more).",
)
MOVES = _define_node_gauge("moves", "moves", "Moves of groups under way in the whole cluster, by phase.", ("phase",))
MOVES_BLOCKED = _define_node_gauge(
    "moves_blocked", "moves", "Moves in the whole cluster that wait for something or stand still."
)
MOVES_LEFT = _define_node_gauge("moves_remaining_bytes", "bytes", "Bytes that the moves under way have yet to copy.")
MOVES_UNDONE = _define_node_gauge(
    "moves_undone_recently", "moves", "Moves in the whole cluster that were undone in the last hour."
)
PLACEMENT_PAUSED = _define_node_gauge("placement_paused", "1", "1 while balancing by count and load is paused.")
NODES = _define_node_gauge("nodes", "nodes", "Other nodes that this one considers alive, suspect or dead.", ("state",))
NODES_INDIRECT = _define_node_gauge(
    "nodes_indirect", "nodes", "Living nodes that reply to this one's probes only through others."
)
SWIM_REFUSALS = MetricDefinition(
    name="swim_refusals",
    kind=MetricType.COUNTER,
    unit="datagrams",
    help="Datagrams of the failure detector that were refused, by reason.",
    source="swim_refusals",
    labels=("reason",),
)
ADMIN_REFUSALS = MetricDefinition(
    name="admin_refusals",
    kind=MetricType.COUNTER,
    unit="requests",
    help="HTTP requests refused for lack of the admin token (401).",
    source="admin_refusals",
    labels=(),
)
ARCHIVE_LAG = _define_node_gauge(
    "archive_lag_seconds", "seconds", "Age of the last moment in the archive; 0 without an archive."
)
ARCHIVE_DAMAGED = _define_node_gauge(
    "archive_damaged", "1", "1 if objects of the archive were found missing or damaged."
)
MIRROR_LAG = _define_node_gauge(
    "mirror_lag_seconds", "seconds", "Lag of this mirror, or of the slowest one of this source; else 0."
)
MIRRORS_AILING = _define_node_gauge(
    "mirrors_not_following",
    "mirrors",
    "Mirrors of this cluster that do not follow it. On a mirror: 1 if it does not follow its source.",
)
KEPT_LOG = _define_node_gauge(
    "kept_log_bytes", "bytes", "Log segments that this node keeps for the archive and for mirrors."
)
NODE_METRICS: tuple[MetricDefinition, ...] = (
    *(INFO, READY, READY_CHECK, START_TIME, DISK_SIZE, DISK_FREE, DISK_FLOOR, GROUPS_THIN, ADMIN_REFUSALS),
    *(MOVES, MOVES_BLOCKED, MOVES_LEFT, MOVES_UNDONE, PLACEMENT_PAUSED),
    *(NODES, NODES_INDIRECT, SWIM_REFUSALS),
    *(ARCHIVE_LAG, ARCHIVE_DAMAGED, MIRROR_LAG, MIRRORS_AILING, KEPT_LOG),
)

PEERS_INSECURE = _define_node_gauge("peers_insecure", "1", "1 while peers are not authenticated.")
PEERS_INSECURE_WARNINGS = MetricDefinition(
    name="peers_insecure_warnings",
    kind=MetricType.COUNTER,
    unit="warnings",
    help="Warnings about insecure mode: one at startup and one per minute.",
    source="insecure_warnings",
    labels=(),
)
PEER_CERTIFICATE = _define_node_gauge(
    "peer_certificate_not_after_seconds",
    "seconds",
    "Expiry of this node's certificate, in Unix seconds; 0 if there is none.",
)
PEER_AUTHORITY = _define_node_gauge(
    "peer_authority_not_after_seconds",
    "seconds",
    "Latest expiry of the trusted CAs, in Unix seconds; 0 if there is none.",
)
PEER_LIST = _define_node_gauge(
    "peer_revocation_list_next_update_seconds",
    "seconds",
    "Earliest due date of the revocation lists, in Unix seconds; 0 if there is none.",
)
PEER_AUTHORITIES = _define_node_gauge("peer_authorities", "authorities", "Trusted CAs: 1, or 2 during a rotation.")
PEER_TRUST_GENERATION = _define_node_gauge(
    "peer_trust_generation", "1", "Version of the certificates, pins and lists that peers are verified against."
)
PEER_METRICS: tuple[MetricDefinition, ...] = (
    PEERS_INSECURE,
    PEERS_INSECURE_WARNINGS,
    PEER_CERTIFICATE,
    PEER_AUTHORITY,
    PEER_LIST,
    PEER_AUTHORITIES,
    PEER_TRUST_GENERATION,
)


def _define_engine_gauge(
    what: str, name: str, source: str, unit: str, text: str, scale: float = 1.0
) -> MetricDefinition:
    return MetricDefinition(
        name=f"{what}_{name}",
        kind=MetricType.GAUGE,
        unit=unit,
        help=text,
        source=source,
        labels=("core", what),
        scale=scale,
    )


_index, _table = partial(_define_engine_gauge, "index"), partial(_define_engine_gauge, "table")

INDEX_METRICS = (
    _index("documents", "held", "documents", "Documents in the search index, including replicas."),
    _index("refused", "refused", "documents", "Documents whose values did not fit their fields."),
    _index("bytes", "bytes", "bytes", "Memory of the search index."),
    _index("scanned_ratio", "scanned_percent", "1", "Fraction of the rows scanned to build the index.", 0.01),
    _index("ready", "ready", "1", "1 while the index serves queries; 0 while it is building, full or down."),
)
TABLE_METRICS = (
    _table("rows", "held", "rows", "Rows of the SQL table that are in memory, including replicas."),
    _table("refused", "refused", "values", "Values that do not fit their column's type, and fail statements."),
    _table("bytes", "bytes", "bytes", "Memory of the SQL table."),
    _table("scanned_ratio", "scanned_percent", "1", "Fraction of the rows scanned to build the table.", 0.01),
    _table("ready", "ready", "1", "1 while the table serves queries; 0 while it is building, full or down."),
)

GROUP = ("core", "group")
GROUPS_SHOWN_MAX = 128  # a node with more groups exposes only the sums per worker


def _define_raft_group_gauge(name: str, source: str, unit: str, text: str) -> MetricDefinition:
    return MetricDefinition(
        name="group_" + name,
        kind=MetricType.GAUGE,
        unit=unit,
        help=f"{text} Not exposed above {GROUPS_SHOWN_MAX} groups.",
        source=source,
        labels=GROUP,
    )


GROUP_METRICS: tuple[MetricDefinition, ...] = (
    _define_raft_group_gauge(
        "role", "role", "1", "Role of the local replica: 0 follower, 1 pre-candidate, 2 candidate, 3 leader."
    ),
    _define_raft_group_gauge("term", "term", "1", "Raft term."),
    _define_raft_group_gauge("leader", "leader", "1", "Number of the node that leads the group, 0 = not known."),
    _define_raft_group_gauge("commit_index", "commit", "entries", "Entries of the group's log known to be committed."),
    _define_raft_group_gauge("applied_index", "applied", "entries", "Entries of the group's log applied here."),
    _define_raft_group_gauge("last_index", "last", "entries", "Entries of the group's log here."),
)

MEMBER_BEHIND = MetricDefinition(
    name="member_behind",
    kind=MetricType.GAUGE,
    unit="entries",
    help="Largest number of entries that a node has not acknowledged, over the groups led here.",
    source="behind",
    labels=("core", "node"),
)

COMMAND = ("core", "command")
COMMAND_CALLS = MetricDefinition(
    name="command_calls",
    kind=MetricType.COUNTER,
    unit="commands",
    help="Commands that clients sent, by name.",
    source="calls",
    labels=COMMAND,
)
COMMAND_SECONDS = MetricDefinition(
    name="command_run_seconds",
    kind=MetricType.COUNTER,
    unit="seconds",
    help="Execution time by command, for the calls that were timed.",
    source="seconds",
    labels=COMMAND,
)
COMMAND_METRICS: tuple[MetricDefinition, ...] = (COMMAND_CALLS, COMMAND_SECONDS)

WAITING = _define_node_gauge(
    "waiting_clients",
    "connections",
    "Clients that wait for a reply now, by what they wait for.",
    ("core", "reason"),
)
WAITED = _define_time_counter(
    "client_wait_seconds",
    "waited_us",
    "Time that clients have waited for replies. Its rate is the mean number of waiting clients.",
    ("core", "reason"),
)
WAIT_METRICS: tuple[MetricDefinition, ...] = (WAITING, WAITED)

GROUPS_LED = _define_gauge("groups_led", "led", "groups", "Raft groups that this worker leads.")
GROUPS_STUCK = _define_gauge(
    "groups_stuck", "stuck", "groups", "Raft groups that are stuck: leaderless, halted, quarantined or stalled."
)
GROUPS_HALTED = _define_gauge("groups_halted", "halted", "groups", "Raft groups that are halted.")
GROUP_SUMS: tuple[MetricDefinition, ...] = (GROUPS_LED, GROUPS_STUCK, GROUPS_HALTED)

LOOP = ("loop",)
LOOP_RUNS = MetricDefinition(
    name="loop_runs",
    kind=MetricType.COUNTER,
    unit="runs",
    help="Runs of a control loop.",
    source="runs",
    labels=LOOP,
)
LOOP_SECONDS = MetricDefinition(
    name="loop_seconds",
    kind=MetricType.COUNTER,
    unit="seconds",
    help="Time a control loop spent working.",
    source="seconds",
    labels=LOOP,
)
LOOP_ERRORS = MetricDefinition(
    name="loop_errors",
    kind=MetricType.COUNTER,
    unit="errors",
    help="Runs of a control loop that failed, by kind of error.",
    source="errors",
    labels=("loop", "error"),
)


def _define_peer_transport_metric(
    name: str, unit: str, text: str, kind: MetricType = MetricType.COUNTER
) -> MetricDefinition:
    return MetricDefinition(name="lane_" + name, kind=kind, unit=unit, help=text, source="lane_" + name, labels=PROCESS)


LANE_METRICS: tuple[MetricDefinition, ...] = (
    _define_peer_transport_metric(
        "sessions", "sessions", "Open sessions with processes of other nodes.", MetricType.GAUGE
    ),
    _define_peer_transport_metric("sessions_begun", "sessions", "Sessions established."),
    _define_peer_transport_metric("sessions_lost", "sessions", "Sessions ended, cleanly or not."),
    _define_peer_transport_metric("dials", "connections", "Connections that this process dialled."),
    _define_peer_transport_metric(
        "refused_peers",
        "connections",
        "Connections that this process refused for their certificate, greeting or generation.",
    ),
    _define_peer_transport_metric(
        "refused_by_peers", "connections", "Connections of this process that a peer refused or cut off."
    ),
    _define_peer_transport_metric("frames_in", "frames", "Frames received from peers."),
    _define_peer_transport_metric("frames_out", "frames", "Frames sent to peers."),
    _define_peer_transport_metric("bytes_in", "bytes", "Bytes of streams received from peers."),
    _define_peer_transport_metric("bytes_out", "bytes", "Bytes of frames sent to peers."),
    _define_peer_transport_metric("datagrams_in", "datagrams", "UDP datagrams received."),
    _define_peer_transport_metric("datagrams_out", "datagrams", "UDP datagrams sent."),
    _define_peer_transport_metric("packets_lost", "packets", "QUIC packets lost on connections that have ended."),
    _define_peer_transport_metric("calls", "calls", "Requests to peers."),
    _define_peer_transport_metric(
        "calls_unknown", "calls", "Requests whose outcome is unknown because the session ended."
    ),
    _define_peer_transport_metric("calls_late", "calls", "Requests not answered within their deadline."),
    _define_peer_transport_metric(
        "full", "messages", "Messages and requests refused because a queue was full or there was no session."
    ),
    _define_peer_transport_metric(
        "requests_repeated", "requests", "Requests that a peer resent and that were not run again."
    ),
    _define_peer_transport_metric(
        "bulk_bytes_in", "bytes", "Bytes of snapshots and `peer ping --mib` received over QUIC."
    ),
    _define_peer_transport_metric("bulk_bytes_out", "bytes", "Bytes of snapshots sent over QUIC."),
)
"""One metric for each lane counter in a process's counter block."""

LOOP_METRICS: tuple[MetricDefinition, ...] = (LOOP_RUNS, LOOP_SECONDS, LOOP_ERRORS)

ALL: tuple[MetricDefinition, ...] = (
    *(*NODE_METRICS, *PEER_METRICS, *PROCESS_METRICS, *LANE_METRICS, *WORKER_METRICS, *INDEX_METRICS, *TABLE_METRICS),
    *(*GROUP_SUMS, *GROUP_METRICS, MEMBER_BEHIND, *WAIT_METRICS, *COMMAND_METRICS, *LOOP_METRICS),
)
