"""Example facts of a node. Each test changes the fields that it is about."""

from collections.abc import Mapping
from typing import Any

import msgspec

from nodedb_node.admin.facts import DiskUsage, HealthThresholds, NodeFacts, ProcessFacts, ProcessState, ResourceUsage
from nodedb_node.membership import levels
from nodedb_node.membership.cluster import Cluster, Node
from nodedb_node.multiraft.messages import StallReason
from nodedb_node.native.metrics import (
    HISTOGRAMS,
    WORDS,
    CommandRow,
    GroupRow,
    Histogram,
    IndexRow,
    IndexState,
    MemberRow,
    ProcessCounters,
    histogram_bucket_index,
)
from nodedb_node.old_data.member_lists import with_places
from nodedb_node.raft.messages import Role

MIB = 1 << 20
LEADS = GroupRow(Role.LEADER, 4, 1, 90, 89, 91, StallReason.MOVES)
STUCK = GroupRow(Role.FOLLOWER, 5, 0, 7, 7, 9, StallReason.NO_LEADER)
HALTED = GroupRow(Role.FOLLOWER, 5, 0, 7, 7, 9, StallReason.HALTED, why="an entry of a newer version")
INDEX = IndexRow("goods", IndexState.FILLING, held=30, refused=2, bytes=4096, left=128, parts=512)
TABLE = IndexRow("users", IndexState.READY, held=7, refused=1, bytes=512, parts=512)
EMPTY = Histogram(0, 0, (0,) * 128)


NODES = tuple(Node(n, c * 40, f"10.0.0.{n}", 6379, 7000, 6490, 6500) for n, c in enumerate("nop", 1))
CLUSTER = with_places(Cluster("c" * 32, 8, 2, NODES, level=levels.OWN))


def histogram(*values: int) -> Histogram:
    """Returns the histogram that nd_hist_add would build from the values."""
    buckets = [0] * 128
    for value in values:
        buckets[min(histogram_bucket_index(value), 127)] += 1
    return Histogram(len(values), sum(values), tuple(buckets))


def block(values: Mapping[str, int] | None = None, **histograms: Histogram) -> ProcessCounters:
    healthy = {"wal_backend": 2, "started_ms": 1_700_000_000_000} | dict(values or {})
    assert healthy.keys() <= WORDS.keys()
    groups = {0: LEADS, 3: STUCK}
    members = (MemberRow(NODES[1].member(0), 1, 12),)
    words, spreads = dict.fromkeys(WORDS, 0) | healthy, dict.fromkeys(HISTOGRAMS, EMPTY) | histograms
    return ProcessCounters(words, spreads, groups, members, (INDEX,), (TABLE,))


def process(number: int, **changes: Any) -> ProcessFacts:
    facts = ProcessFacts(
        name="control" if number == 0 else f"worker-{number - 1}",
        worker=number - 1 if number else None,
        state=ProcessState.READY,
        pid=100 + number,
        generation=1,
        heartbeat_age_ms=5,
        counters=block(),
        usage=ResourceUsage(cpu_seconds=1.5, resident_bytes=40 * MIB, pss_bytes=20 * MIB, threads=2, open_files=12),
        cores=(number,),
        commands={"get": CommandRow(calls=100, runs=128, timed=2, timed_ns=500)} if number else {},
        port=6999 + number if number else None,
        groups=4 if number else 0,
        vshards=512 if number else 0,
    )
    return msgspec.structs.replace(facts, **changes)


def node(**changes: Any) -> NodeFacts:
    facts = NodeFacts(
        version="1.2.3",
        node_id="n" * 40,
        cluster_id="c" * 32,
        generation=3,
        now_us=100_000_000,
        started_us=40_000_000,
        wall_ms=1_700_000_000_000,
        data_dir="/data",
        groups=8,
        clients_host="127.0.0.1",
        clients_port=6379,
        http_host="127.0.0.1",
        http_port=6480,
        draining=False,
        disk=DiskUsage(size_bytes=1 << 40, free_bytes=1 << 39),
        control=process(0),
        workers=(process(1), process(2)),
        limits=HealthThresholds(floor_bytes=128 * MIB, dirty_bytes_max=64 * MIB, stall_ms=10_000),
    )
    return msgspec.structs.replace(facts, **changes)


def with_worker(number: int, facts: NodeFacts | None = None, **changes: Any) -> NodeFacts:
    """Returns the node's facts with some fields of one worker changed."""
    facts = facts or node()
    workers = list(facts.workers)
    workers[number] = msgspec.structs.replace(workers[number], **changes)
    return msgspec.structs.replace(facts, workers=tuple(workers))
