/* metrics.h: the counters of one process, in shared memory.
 *
 * Written by one process (two words by the supervisor) with plain 64-bit stores, read by control at any time: each
 * word is atomic, a set of words is not. Histograms have four buckets per power of two, so a bucket's bounds are at
 * most 25 % apart: values 0 to 3 have one each, then v with 2^e <= v < 2^(e+1) is counted in bucket 4 (e - 1) + the two
 * bits below v's highest. The last bucket is unbounded.
 */
#ifndef ND_METRICS_H
#define ND_METRICS_H
#include "base/nd.h"

/* cffi:begin */
#define ND_HIST_BUCKETS 128
typedef struct nd_hist {
    uint64_t count, sum;
    uint64_t bucket[128];
} nd_hist;

/* A replica's view of its Raft group. The values are defined in nodedb_node/multiraft/messages.py. */
typedef struct nd_group_row {
    uint64_t held; /* 1 = this process has a replica */
    uint64_t role, term, leader, commit, applied, last, reason;
    uint64_t commands; /* commands that this process has run on the group's keys */
    uint64_t spare;    /* at the leader: 1 + how many more members may fail; elsewhere 0 */
    uint64_t start;    /* the group's first vShard if a split made it, else 0 */
    uint64_t state;    /* nodedb_node/multiraft/replica.py */
} nd_group_row;

/* A remote member of the groups that this process leads. */
#define ND_MEMBERS_MAX 256
typedef struct nd_member_row {
    uint64_t member; /* 0 = unused row */
    uint64_t groups; /* number of groups led here that have this member */
    uint64_t behind; /* the member's largest number of unacknowledged entries in any group */
} nd_member_row;

/* Why a group is halted, in words. */
#define ND_HALTS_MAX 16
typedef struct nd_halt_row {
    uint64_t held; /* 1 = the row is in use */
    uint64_t group;
    char why[240];
} nd_halt_row;

/* The status of a search index or table in this worker's sidecar. States: nodedb_node/native/metrics.py. */
#define ND_INDEX_ROWS 1000
typedef struct nd_index_row {
    uint64_t state; /* 0 = this row and all later ones are unused */
    uint64_t held, refused, bytes;
    uint64_t left, parts; /* vShards still to be scanned, and their total */
    char name[64];
    char why[160]; /* why the index cannot answer queries */
} nd_index_row;

/* What other workers need to know of one change feed (groups/engines/feed.h). */
typedef struct nd_feed_row {
    uint64_t lagging;     /* the set of indexes whose writers must slow down */
    uint64_t changes;     /* grows whenever the feed gets something to send */
    uint64_t slices;      /* of search: grows whenever that may be part of a distributed transaction */
    uint64_t pid;         /* of the sidecar */
    int64_t field_due_ms; /* no field that was sent expires earlier; 0 = none expires */
    /* For a process that the workers share (workers/sidecar/sharing.py). */
    uint64_t address, is_shared, confirmed, catalog;
} nd_feed_row;

/* The statistics of a graph whose home vShard this worker leads. */
#define ND_GRAPH_ROWS 50
typedef struct nd_graph_row {
    uint64_t held; /* 0 = this row and all later ones are unused */
    uint64_t nodes, edges;
    char name[64];
} nd_graph_row;

/* Statistics of one command from this process's clients. `timed` of its runs took timed_ns in total. */
#define ND_COMMAND_ROWS 1024 /* one for each possible command id */
typedef struct nd_command_row {
    uint64_t calls, runs, timed, timed_ns;
    char name[32]; /* "" = the command was never used */
} nd_command_row;

/* What clients wait for. The names are in nodedb_node/native/metrics.py. */
#define ND_WAIT_CPU 0
#define ND_WAIT_LOG 1
#define ND_WAIT_CHECKPOINT 2
#define ND_WAIT_DISK_READS 3
#define ND_WAIT_LOCKS 4
#define ND_WAIT_REPLICAS 5
#define ND_WAIT_ENGINE 6
#define ND_WAIT_MEMORY 7
#define ND_WAIT_REASONS 8
typedef struct nd_wait_figures { /* turn/wait_report.h */
    uint64_t connections[ND_WAIT_REASONS], waited_us[ND_WAIT_REASONS];
    uint64_t read_reason, write_reason, engine_reason; /* what holds up each kind of command at this worker */
    uint64_t is_saturated;                             /* the worker lacks CPU time */
} nd_wait_figures;

#define ND_ERROR_ROWS 128
typedef struct nd_error_row {
    uint64_t count; /* 0 = this row and all later ones are unused */
    char code[32];
} nd_error_row;

/* The figures that only INFO shows. Any worker reads them, so they are current before a turn's replies leave. */
typedef struct nd_info_figures {
    uint64_t memory_bytes, data_bytes, dirty_rows;
    uint64_t subscribed, watching; /* connections */
    uint64_t topics[4];            /* by kind, the channels and patterns that have subscribers on this node */
    uint64_t tracking_clients, tracked_keys, tracked_items, tracked_prefixes;
    uint64_t at_reset[24]; /* the counters at the last CONFIG RESETSTAT (workers/runtime/statistics.py) */
    uint64_t memory_peak_bytes, commands_per_second, bytes_in_per_second, bytes_out_per_second;
    nd_error_row errors[ND_ERROR_ROWS];
} nd_info_figures;

typedef struct nd_metrics {
    uint64_t started_ms;       /* wall clock, written by the supervisor (see also the process table in shm.h) */
    uint64_t heartbeat_us;     /* CLOCK_BOOTTIME of the last loop turn */
    uint64_t node_is_stopping; /* written by the supervisor */
    uint64_t stop_barrier;     /* workers/runtime/stop_barriers.py */
    uint64_t sql_port_opening; /* workers/engines/sql/port_gate.py */
    uint64_t log_read_percent, log_replayed_percent; /* workers/shard/recovery_progress.py */
    uint64_t commands, commands_write, commands_noop, commands_read, commands_stale, commands_python,
        commands_forwarded, commands_served_for_peers;
    uint64_t doubts_applied, doubts_resent, doubts_unknown; /* forwarded writes whose outcome was asked for */
    uint64_t errors, overload_refusals, halted_refusals, deadline_refusals, protocol_errors;
    uint64_t clients_blocked; /* clients in BLPOP and similar commands */
    uint64_t connections, connections_accepted, connections_closed, output_limit_closed;
    uint64_t tls_handshakes, tls_handshake_failures, tls_refusals, tls_not_after, tls_lists_end;
    uint64_t commands_denied, auth_failures, auth_refusals, protected_refusals, auth_timeouts;
    uint64_t acl_denied_commands, acl_denied_keys, acl_denied_channels, query_limit_closed, fields_expired;
    uint64_t bytes_in, bytes_out;
    uint64_t cpu_lag_ends_ms; /* clients/cpu_lag.h */
    uint64_t client_room;     /* free bytes of the budget for clients (clients/large_replies.h) */
    uint64_t turns, batches, batch_bytes;
    uint64_t wal_appends, wal_bytes, wal_backend, wal_segments, wal_segment_bytes, journal_appends, journal_writes;
    uint64_t store_rows, store_answers, store_resident_rows, store_dirty_rows, store_dirty_bytes, store_memory_bytes;
    uint64_t store_checkpoints, store_stalled_s;
    uint64_t store_damaged_vshards, store_file_damaged, store_lacks_checksums, scrub_bytes, scrubs, scrub_age_s;
    uint64_t commands_parked, commands_parked_now, store_fetches, store_fetches_outstanding, store_blocking_reads;
    uint64_t store_cold_reads, store_evictions, store_expired, store_data_bytes, keys_evicted;
    uint64_t maxmemory_counted_bytes;        /* store_data_bytes without learners' rows; 0 without a maxmemory */
    uint64_t keyspace_hits, keyspace_misses; /* key lookups by read-only commands */
    uint64_t index_behind;                   /* changes not yet sent to the index process */
    uint64_t index_starts;
    uint64_t tables_behind; /* changes not yet sent to the SQL process */
    uint64_t tables_starts;
    uint64_t sql_compiled, sql_duckdb, sql_scans; /* statements, by Way in workers/engines/sql/wire.py */
    uint64_t sql_unverified;
    uint64_t engines_state; /* EngineState in nodedb_node/native/metrics.py */
    uint64_t store_hidden_rows;
    uint64_t store_filter_bytes, store_filter_builds, store_filter_skips, store_absent_reads;
    uint64_t graphs, graph_nodes, graph_edges; /* totals of the graphs whose home this worker leads */
    uint64_t graph_ghosts, graph_ghost_references;
    uint64_t graph_requests, graph_errors, graph_commits, graph_conflicts, graph_cache_bytes, graph_starts;
    uint64_t vector_sets, vector_set_bytes, vector_set_linked, vector_set_queries, vector_set_refusals, vector_starts;
    uint64_t ring_tx_full;
    uint64_t arrays_running, arrays_starts, arrays_tiles_read, arrays_tiles_written;
    uint64_t arrays_pruned_bytes, arrays_prune_errors;
    uint64_t core_moves;                      /* times that a pinned worker left its core or returned to it */
    uint64_t nospace;                         /* 1 while writes are refused for lack of disk space */
    uint64_t clock_ahead_ms, clock_behind_ms; /* relative to the median of the nodes' clocks; one of them is 0 */
    /* Whether the node counts as slow; set in worker 0 (workers/shard/health_monitor.py). */
    uint64_t slow_disk, slow_links;
    uint64_t wal_append_age_us, write_copies, replicas_discarded, replicas_differing;
    uint64_t lane_sessions, lane_sessions_begun, lane_sessions_lost, lane_dials, lane_refused_peers,
        lane_refused_by_peers;
    uint64_t lane_frames_in, lane_frames_out, lane_bytes_in, lane_bytes_out, lane_datagrams_in, lane_datagrams_out;
    uint64_t lane_packets_lost, lane_calls, lane_calls_unknown, lane_calls_late, lane_full, lane_requests_repeated;
    uint64_t lane_bulk_bytes_in, lane_bulk_bytes_out;
    uint64_t orders_steps, orders_busy_permille; /* the sequencer's load (workers/shard/sequencer_load.py) */
    uint64_t transactions_staged_bytes;          /* bytes of large values sent to their new vShards */
    uint64_t transactions_damaged;
    uint64_t gathering_waits; /* groups/txn/gathering.h */
    uint64_t apply_pauses;    /* groups/queues/apply_pace.h */
    uint64_t fallbacks;       /* the bits of Fallback in nodedb_node/host/fallbacks.py */
    uint64_t transactions_copied_bytes, transactions_page_requests;
    uint64_t snapshots_sending, rdma_bytes, rdma_fallbacks;
    uint64_t loop_cpu_us, loop_run_queue_us; /* how long the event loop's thread has run, and waited for a core */
    uint64_t store_limit_bytes, clients_limit_bytes;
    nd_wait_figures waits;
    nd_info_figures info;
    nd_hist command_us; /* from a command's arrival to its reply (clients/latency.h) */
    nd_hist wal_sync_us;
    nd_hist batch_commands;
    nd_hist loop_stall_us; /* lateness of a timer, see timer.h */
    nd_hist checkpoint_ms;
    nd_hist ring_depth_bytes;
    nd_halt_row halts[ND_HALTS_MAX]; /* the first halted groups; the others are only in the log */
    nd_member_row members[ND_MEMBERS_MAX];
    nd_group_row groups[ND_GROUPS_MAX];
    nd_index_row indexes[ND_INDEX_ROWS];
    nd_index_row tables[ND_INDEX_ROWS];
    nd_index_row sidecar_problems[8]; /* by the name of the process */
    nd_feed_row feeds[2];
    nd_graph_row largest_graphs[ND_GRAPH_ROWS];
    nd_command_row by_command[ND_COMMAND_ROWS]; /* last, so that frequent readers can skip it */
} nd_metrics;
/* cffi:end */

#ifdef ND_CFFI_ONLY /* cffi's declaration of the function below */
/* cffi:begin */
void nd_hist_add(nd_hist *h, uint64_t v);
/* cffi:end */
#endif

static inline void nd_hist_add_many(nd_hist *h, uint64_t v, uint64_t times)
{
    unsigned high = v < 4 ? 1 : 63 - (unsigned)__builtin_clzll(v);
    uint64_t i = v < 4 ? v : 4 * (high - 1) + (v >> (high - 2) & 3);
    h->count += times;
    h->sum += v * times;
    h->bucket[i < ND_HIST_BUCKETS ? i : ND_HIST_BUCKETS - 1] += times;
}

static inline void nd_hist_add(nd_hist *h, uint64_t v) { nd_hist_add_many(h, v, 1); }
#endif
