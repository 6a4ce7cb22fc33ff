"""Apply levels, which let versions share a cluster: a new feature is disabled until every node supports it. Pure.

The level rises with each version that adds something that the last one would misread: a command, a log entry format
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

# Levels up to OLDEST say only what stored data means. Those without a note are for csrc/commands/old_entries.h.
BALANCED = 5  # even numbers of replicas and leaders per node: nodedb_node/old_data/member_lists.py

FLUSHDB_KEEPS_REPLIES = 8
KEPT_SHAPES = 8
LONG_OFFSETS = 8
REPAIRS = 8
STREAM_TRIMS = 8
UNLABELLED = 8
UNOWNED_IN_DUMPS = 8
WHOLE_BUCKETS = 8

GRAPH_RENAME = 9

BLOOM = 10
CLUSTER_EPOCH = 10  # member lists agree on the number of recoveries: Cluster.lane_epoch
ONE_MASTER = 10  # clusters founded at this level name one master to Sentinel clients: workers/sentinel/discovery.py
STREAM_CLAIMS = 10

RDB_15 = 11

PORTABLE_DISTANCES = 13
PROMETHEUS = 13

# These wait until an upgrade from the last release is finished.
GROUP_STEPS = 15  # one command has the locks or slices of a group's vShards: csrc/groups/requests/group_steps.h
JSON_ARRAY_REPLIES = 15  # searches in DIALECT 3 return all values of a path: csrc/commands/cmd_search.c
JSON_FILTERS = 15  # writes compare objects by value, and refuse unsupported patterns: csrc/json/find.c
KEPT_RULES = 15  # a rename that would end a compaction rule is refused: csrc/commands/cmd_generic.c
KEY_JOURNALS = 15  # KEYS, DBSIZE and dumps show one moment: workers/frontend/snapshots.py
PAUSED_NODES = 15  # CLIENT PAUSE reaches all nodes: workers/frontend/handlers/clients.py
RULE_STARTS = 15  # a new compaction rule leaves earlier samples out: csrc/commands/series/series.h
SPARED_TABLES = 15  # flushes and eviction leave the rows of SQL tables alone: csrc/store/table_usage.h
SQL_OBJECTS = 15  # databases, and other definitions that the last release would misread: workers/engines/sql/ddl
SQL_COMMANDS = 15  # an SQL transaction can include Redis commands: workers/engines/sql/txn/effects.py
SQL_RULES = 15  # defaults, checks and generated columns record their rules: workers/engines/sql/schema/table.py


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
