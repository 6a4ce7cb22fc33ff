"""Apply levels, which let versions share a cluster: a new feature is disabled until every node supports it. Pure.

The level rises with each version that adds something that older ones would misread: a command, a log entry format
(csrc/commands/cmd.h), or a part of the shared documents that all nodes must obey. Each node reports the highest level
that it supports (rpc/reports.py), and the cluster has one level in use. Features above it are refused, so any node can
be downgraded until an operator raises the cluster's level to what all nodes support. Features that concern only two
nodes need no level, because their handshake negotiates them (rpc/hello.py).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from nodedb_node._native import lib

OWN: int = lib.ND_APPLY_LEVEL
OLDEST = 14  # that of the last release: no older node can be a peer, so every node uses at least this level
UNTOLD = 3  # that of a stored member list or a node that names none

# The level that each feature needs, in rising order. Commands state theirs in their rows (workers/commands).
# `python -m tools.docs` copies those that C uses, as ND_LEVEL_…, to csrc/base/levels.h.

DATABASES = 3  # databases 1 to 15: csrc/groups/log/batch.c

NAMED_LEADERS = 4  # leaders that the operator chooses
BUNDLES = 4  # bundled Raft messages: nodedb_node/multiraft/bundle.py

BALANCED = 5  # even numbers of replicas and leaders per node: old_data/member_lists.py

SPREAD = 6  # distributed transactions: csrc/groups/coordinator/coordinator.h
TIMED = 6  # entries that carry an explicit time for expiry: csrc/groups/rows/entry_time.h

COLD = 7  # time series samples in object storage: csrc/commands/series/cold.h
SCORERS = 7  # search scorers (workers/engines/search/scorers.py), and Chinese text
GATHERING = 7  # nodes that follow every group for a while: placement.py
REDIS_8_OPTIONS = 7  # the options of Redis 8.0 to 8.4: csrc/commands/forms.c
VECTOR_SETS = 7  # vector sets: csrc/commands/rdb/vset.h
REPLY_PARTS = 7  # replies between nodes in several parts: csrc/groups/queues/forward.c

SEARCH_RULES = 8  # Unicode's text rules (csrc/search/text.h), more field options, and 1,000 indexes and tables
VECTOR_TYPES = 8  # vector fields of BFLOAT16, INT8 and UINT8: workers/engines/search/schema.py
SERIES_SLICES = 8  # leaders that answer TS.MRANGE and its kin a slice at a time: csrc/commands/series/cmd_series_find.c
REPAIRS = 8  # repairs of damaged keys: csrc/groups/rows/damage.h
PLACES = 8  # the list of members says where each group is, and groups split: placement/table.py
SWIM = 8  # nodes that detect failures by datagrams, and ask for reports only when they need them: control/liveness.py
SQL_COLUMNS = 8  # columns with a unit, or with capitals in an unquoted name: engines/sql/schema/table.py
ARRAYS = 8  # array processes that reduce tiles for those of other nodes: workers/engines/arrays/aggregate.py
SQL_PAUSES = 8  # sequencers that pause for the snapshot of a query: workers/engines/sql/run/isolation.py
MIRRORS = 8  # the archive and mirrors: nodedb_node/mirror/
MANY_NODES = 8  # more than 16 nodes, most of them without a replica of vShard 0: workers/shard/document_copies.py
# writes read elements that follow one of more than 64 KiB correctly (store/coll.c). Any write may do so, so every
# entry of a cluster at this level has at least this level
LONG_OFFSETS = 8
UNLABELLED = 8  # the label index also lists series without labels (series/index.h)
KEPT_SHAPES = 8  # ONCE keeps both shapes of a reply whose shape depends on the protocol
FLUSHDB_KEEPS_REPLIES = 8  # FLUSHDB leaves the replies that ONCE keeps, which may belong to any database
# a group's counter follows a trim, XGROUP SETID takes "-" and "+", and a trim with ACKED removes whole runs of
# entries, which leaves other pages than removing them one by one: csrc/commands/stream/stream.h
STREAM_TRIMS = 8
WHOLE_BUCKETS = 8  # series that keep whole buckets for their rules: csrc/commands/series/series.h
UNOWNED_IN_DUMPS = 8  # RESTORE of streams whose pending entries have no owner: csrc/commands/rdb/stream_store.c

ADJACENT_PAGES = 9  # stores that keep a collection's pages together: csrc/store/page_order.h
PURGES = 9  # deletion of malformed keys: csrc/commands/cmd_check.c
REMOTE_TRACKING = 9  # leaders that send changed keys: csrc/channels/remote_changes.h
NEAR_MOVES = 9  # LMOVE and its kin within one group, without locks: csrc/groups/txn/element_move.h
UNLISTED_SCRIPTS = 9  # scripts that mention KEYS and run without a dry run: csrc/groups/scripts/keyspace.h
# workers that watch a prefix, for the scans of isolated transactions: workers/engines/sql/txn/marks.py
SQL_PREFIX_MARKS = 9
SQL_CHECKED_TEXT = 9  # columns of the types varchar(n) and json, whose values are checked: engines/sql/schema/table.py
SQL_OWNED_TABLES = 9  # tables with constraints and indexes, whose keys only SQL writes: engines/sql/schema/table.py
GRAPH_UNDO = 9  # writes that are taken back in spite of maxmemory: workers/engines/graph/storage/commits.py
# ordered indexes, and type maps of long lists of edges: workers/engines/graph/storage/trees.py, lists.py
GRAPH_ORDER = 9
GRAPH_DATES = 9  # dates, times and durations as properties: workers/engines/graph/temporal.py
GRAPH_PROFILE = 9  # graph processes that take GRAPH.PROFILE from other nodes: workers/engines/graph/service.py
GRAPH_RENAME = 9  # renaming of graphs, which GRAPH.COPY also uses: csrc/commands/cmd_graph.h

SEARCH_COLUMNS = 10  # index processes that run the first steps of FT.AGGREGATE: workers/engines/search/aggregate.py
SQL_DEFINITIONS = 10  # sequences, enums, comments and the actions of foreign keys: workers/engines/sql/schema/table.py
SQL_LOCKS = 10  # the lock table, and definitions that a rollback undoes: workers/engines/sql/locks/, ddl/block.py
CHECKSUMS = 10  # checksums of the rows in a store's file: csrc/store/damage.h
SNAPSHOT_CHECKSUMS = 10  # snapshots whose digest covers their chunks' checksums: multiraft/snapshot/spools.py
CLUSTER_EPOCH = 10  # lanes that refuse nodes from before a recovery: nodedb_node/rpc/hello.py
ONE_MASTER = 10  # clusters founded at this level name one master to Sentinel clients: workers/sentinel/discovery.py
HEALING = 10  # leaders that replace damaged replicas: nodedb_node/multiraft/replicas.py
PROGRESS = 10  # notices of progress between nodes: csrc/clients/progress.h
BLOOM = 10  # Bloom filters: csrc/commands/bloom/bloom.h
STAGING = 10  # large results that are staged in pieces: csrc/commands/cmd_staging.h
# consumers are created and marked as seen by attempts that get nothing, and have an active time; delivery counts have
# 63 bits; ENTRIESREAD is limited; and pending entries may have no owner: csrc/commands/stream/stream.h
STREAM_CLAIMS = 10
BATCHES = 10  # transactions commit in batches (batches.h), which have one time and lock by key: csrc/groups/txn/locks.h
MERGED_SCRIPTS = 10  # a run can stop between two operations: csrc/turn/pipeline_merge.c

SEARCH_RECHECK = 11  # hits that are compared with their documents: workers/engines/search/recheck.py
SEARCH_REPLICAS = 11  # searches and SQL queries that any node answers: workers/sidecar/copies.py
SQL_FURTHER_TYPES = 11  # arrays, time, interval, inet, timestamp(n), recorded indexes: engines/sql/schema/table.py
JOURNAL = 11  # appends that are durable only in the node's journal: nodedb_node/storage/journal.py
RDB_15 = 11  # RESTORE of format 15, and refusals that name the type: csrc/commands/rdb/cmd_dump.c
SCRIPT_CURSORS = 11  # SCAN in distributed scripts, a page at a time: csrc/groups/scripts/keyspace.h
RECONNAISSANCE = 11  # scripts that find their keys by reads: csrc/groups/scripts/reconnaissance.h
SPARSE_COPIES = 11  # strings and documents are copied in part too: csrc/groups/txn/partial.h

PARTITION_KEYS = 12  # PARTITIONKEY in search indexes: workers/engines/search/partitions.py
LARGE_PAGES = 12  # by default, since an older version may have an older LMDB: workers/shard/recovery.py
COMPARISON = 12  # replicas that compare their hashes all the time: workers/shard/replica_comparison.py

SQL_READABLE_CLAIMS = 12  # queries beside a block that only adds to a table: workers/engines/sql/schema/claims.py
GRAPH_LOCALITY = 12  # GRAPH.COPY … PARTITION, and PageRank on gathered edges: engines/graph/algorithms/whole_graph.py
GRAPH_DEFERRED = 12  # ghosts, and range indexes that are filled in steps: workers/engines/graph/deferred.py
SCRIPT_SCAN_STEPS = 12  # SCAN in distributed scripts takes the cursors of clients: csrc/groups/scripts/keyspace.h
DATA_IN_KEYS = 12  # entries of a script's KEYS that are too long for keys: csrc/groups/requests/call_header.h

PORTABLE_DISTANCES = 13  # geospatial writes compute alike on every host: csrc/base/trig.h
WORD_FORMS = 13  # index processes that score all forms of a word as one: workers/engines/search/plan.py
PROMETHEUS = 13  # remote read, and series of remote write that expire and take any value: commands/series/prometheus.h
RETURNED_WRITES = 13  # a leader returns a write that needs the coordinator to its sender: csrc/groups/queues/forward.h
REAPED_WORKERS = 13  # peers are told of a worker that has crashed: nodedb_node/control/reaped.py
RECEIPTS = 13  # forwarded writes have tags, by which a new leader finds their replies: csrc/groups/queues/questions.h
DIVIDED_REQUESTS = 13  # senders divide their transactions by vShard: csrc/groups/txn/shares.h
TIMED_READS = 13  # optimistic reads judge expiry by one time: csrc/groups/requests/validation.h

SQL_COMPUTED = 13  # generated columns, and unique indexes with WHERE or lower(): workers/engines/sql/schema/table.py
SQL_RECLAIMS = 13  # a new lock table asks all workers to reclaim their locks: workers/engines/sql/lock_placement.py
SQL_ORDERED_INDEXES = 13  # index entries in sorted sets: workers/engines/sql/values/ordered_keys.py

CONDITIONAL_RECORDS = 14  # a transaction with watches commits while it locks: csrc/sequencer/sequencer.h
GRAPH_DENSE_REPLIES = 14  # bitmaps of nodes without deleted ids: workers/engines/graph/algorithms/messages.py
INDEPENDENT_REQUESTS = 14  # a leader keeps no order for other nodes: csrc/groups/queues/older_nodes.h
LABEL_SETS = 14  # remote read looks up several values of a label: csrc/commands/series/table.h
LEADER_ZONES = 14  # the list of members names the zones that lead: nodedb_node/placement/leader_zones.py
SQL_LATE_PRIMARY_KEYS = 14  # an added primary key names the rows: workers/engines/sql/ddl/primary_keys.py
SQL_NOT_VALID = 14  # constraints whose older rows have not been checked: workers/engines/sql/schema/table.py
SQL_KEPT_SNAPSHOTS = 14  # a read-only transaction keeps a snapshot: workers/engines/sql/session/read_only_snapshot.py

JSON_ARRAY_REPLIES = 15  # searches in DIALECT 3 return all values of a path: csrc/commands/cmd_search.c
SPARED_TABLES = 15  # flushes and eviction leave the rows of SQL tables alone: csrc/store/table_usage.h


def format_nodes(numbers: Sequence[int]) -> str:
    """Formats node numbers for a message, as in "node 1 and node 3"."""
    return " and ".join(f"node {number}" for number in numbers)


def describe_next_upgrade_step(used: int, told: Mapping[int, int], nodes: Iterable[int]) -> str:
    """Describes the next step of an upgrade, given the levels that some of the nodes have reported; "" if none is in
    progress."""
    highest = max(told.values(), default=used)
    older = [number for number, level in sorted(told.items()) if level < highest]
    if highest <= used:
        return ""
    if older:
        return (
            f"an upgrade is under way: {format_nodes(older)} must get the newer version, "
            f"or the others must be rolled back"
        )
    if silent := [number for number in nodes if number not in told]:
        return f"an upgrade is under way, and the version of {format_nodes(silent)} is unknown"
    return "every node is upgraded, and can be rolled back until you run nodedb-node upgrade finish"
