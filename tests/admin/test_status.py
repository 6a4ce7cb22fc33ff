"""The status document: complete, with rates over a named interval, and the limit that matters first."""

# Proves: M8

import msgspec
import pytest

from nodedb_node.admin.facts import DiskUsage, MemberLiveness, NodeFacts, ProcessState, SubsystemHealth
from nodedb_node.admin.status import StatusDocument, build_status_document, local_node_report
from nodedb_node.cli.status import status_lines
from nodedb_node.host.fallbacks import TEXTS, Fallback
from nodedb_node.membership.swim.messages import MemberState as Liveness
from nodedb_node.multiraft.messages import StallReason
from nodedb_node.native.metrics import CommandRow, GroupRow, Histogram, IndexRow, IndexState, WaitReason, WaitRow
from nodedb_node.raft.messages import Role
from tests.admin.example import CLUSTER, MIB, block, histogram, node, with_worker


def test_document_survives_json() -> None:
    made = build_status_document(node(), None)
    assert msgspec.json.decode(msgspec.json.encode(made), type=StatusDocument) == made
    assert (made.ready, made.reasons, made.limited_by.name) == (True, (), "none")
    assert made.uptime_seconds == 60.0
    assert made.vshards == 1024
    assert [worker.wal_backend for worker in made.workers] == ["io_uring", "io_uring"]


@pytest.mark.parametrize("fallback", Fallback)
def test_a_fallback_of_any_worker_is_named(fallback: Fallback) -> None:
    made = build_status_document(with_worker(1, counters=block({"fallbacks": fallback})), None)
    assert made.ready and made.fallbacks == (TEXTS[fallback],) and f"fallback: {TEXTS[fallback]}" in status_lines(made)


def test_a_dead_node_and_a_failed_subsystem_are_warnings() -> None:
    members = {"o" * 40: MemberLiveness(Liveness.ALIVE, 9.0), "p" * 40: MemberLiveness(Liveness.ALIVE, 9.0)}
    assert build_status_document(node(cluster=CLUSTER, members=members), None).warnings == ()
    members["p" * 40] = MemberLiveness(Liveness.DEAD, 9.0)
    made = build_status_document(
        node(cluster=CLUSTER, members=members, subsystems=(SubsystemHealth("mirror", "failed", "why"),)), None
    )
    assert made.warnings == ("node 3 is down", "subsystem mirror is failed: why")


@pytest.mark.parametrize("counter", ["store_damaged_vshards", "store_file_damaged"])
def test_a_damaged_disk_is_a_warning_on_every_node(counter: str) -> None:
    damaged = with_worker(1, counters=block({counter: 1}))
    peer = node(cluster=CLUSTER, reports={"p" * 40: local_node_report(damaged, None)})
    for facts, name in (damaged, "this node"), (peer, "node 3"):
        made = build_status_document(facts, None)
        assert made.warnings[0].startswith(f"{name} is DAMAGED on disk") and made.warnings[0] in status_lines(made)


def test_rates_come_from_the_interval_between_two_facts() -> None:
    earlier = with_worker(0, node(now_us=90_000_000), counters=block({"commands": 1_000}))
    now = with_worker(0, counters=block({"commands": 6_000}))
    made = build_status_document(now, earlier)
    assert made.interval_seconds == 10.0
    assert [worker.commands_per_second for worker in made.workers] == [500.0, 0.0]


def test_what_groups_and_workers_did_lately() -> None:
    before, after = (GroupRow(Role.LEADER, 4, 1, n, n, n, StallReason.MOVES, commands=10 * n) for n in (100, 300))
    slow = block({"commands_write": 70, "wal_bytes": 5_000}, command_us=histogram(10, 900))
    earlier = with_worker(
        0,
        node(now_us=90_000_000),
        counters=msgspec.structs.replace(block(command_us=histogram(10)), groups={5: before}),
    )
    now = with_worker(0, counters=msgspec.structs.replace(slow, groups={5: after, 6: after}))
    made = build_status_document(now, earlier)
    assert [(group.commands_per_second, group.entries_per_second) for group in made.replicas[:2]] == [
        (200.0, 20.0),
        (None, None),
    ]
    recent = made.workers[0].recent
    assert recent and (recent.writes_per_second, recent.log_bytes_per_second) == (7.0, 500.0)
    assert 900 <= recent.command_us_p50 < 1125  # not the one before


def test_an_index_is_as_well_as_it_is_where_it_is_worst() -> None:
    down = msgspec.structs.replace(block(), indexes=(IndexRow("goods", IndexState.DOWN, why="no memory"),))
    both, one = (build_status_document(facts, None).indexes[0] for facts in (node(), with_worker(1, counters=down)))
    assert (both.state, both.documents, both.refused, both.bytes, both.scanned_percent) == ("filling", 60, 4, 8192, 75)
    assert (one.state, one.reason, one.documents, one.scanned_percent) == ("down", "no memory", 30, 37.5)


def test_a_table_is_shown_with_the_rows_of_all_workers() -> None:
    table = build_status_document(node(), None).tables[0]
    assert (table.name, table.state, table.rows, table.refused, table.bytes) == ("users", "ready", 14, 2, 1024)


def test_without_earlier_facts_there_are_no_rates() -> None:
    made = build_status_document(node(), None)
    assert made.interval_seconds is None
    assert made.workers[0].commands_per_second is None


def test_a_restarted_worker_counts_from_zero() -> None:
    earlier = with_worker(0, node(now_us=90_000_000), counters=block({"commands": 1_000}))
    now = with_worker(0, counters=block({"commands": 50}))
    assert build_status_document(now, earlier).workers[0].commands_per_second == 5.0


def test_reasons_name_the_failed_checks() -> None:
    made = build_status_document(with_worker(1, state=ProcessState.DOWN, usage=None), None)
    assert not made.ready
    assert made.reasons == ("worker-1: not running: the supervisor starts it again; see its last log lines",)
    assert made.limited_by.name == "process_down"


EARLIER = node(now_us=90_000_000)
LIMITS = [
    ("disk_space", with_worker(0, counters=block({"nospace": 1, "overload_refusals": 3})), "worker-0 refuse writes"),
    ("overload", with_worker(0, counters=block({"overload_refusals": 3})), "3 commands were refused"),
    ("ring_full", with_worker(1, counters=block({"ring_tx_full": 7})), "7 messages between workers"),
    ("disk_latency", with_worker(1, counters=block(wal_sync_us=histogram(100, 90_000))), "worker-1: log syncs"),
    ("cpu", with_worker(0, counters=block(loop_stall_us=histogram(70_000))), "worker-0: the loop is up to"),
    ("disk_space_near", node(disk=DiskUsage(1 << 40, 200 * MIB)), "200 MiB free, writes stop at 128 MiB"),
]


# Proves: S13
@pytest.mark.parametrize(("name", "facts", "detail"), LIMITS)
def test_the_limiting_factor(name: str, facts: NodeFacts, detail: str) -> None:
    found = build_status_document(facts, EARLIER).limited_by
    assert found.name == name
    assert detail in found.detail


def test_trouble_that_is_over_limits_nothing() -> None:
    """Counts and slow syncs of before the interval are history."""
    same = block({"overload_refusals": 3}, wal_sync_us=histogram(90_000))
    now, earlier = with_worker(0, counters=same), with_worker(0, EARLIER, counters=same)
    assert build_status_document(now, earlier).limited_by.name == "none"


@pytest.mark.parametrize(
    ("values", "share", "bound"), [((), 0.99, 0), ((0,), 0.5, 0), ((1, 1, 1, 1000), 0.5, 1), ((1, 1000), 0.99, 1023)]
)
def test_quantile_is_an_upper_bound(values: tuple[int, ...], share: float, bound: int) -> None:
    assert histogram(*values).quantile(share) == bound


def test_histogram_difference() -> None:
    assert histogram(1, 5, 9).minus(histogram(5)) == Histogram(2, 10, histogram(1, 9).buckets)
    assert histogram(1).minus(histogram(5, 6)) == histogram(1)


@pytest.mark.parametrize(
    ("reason", "latency_us", "cpu_us", "name", "detail"),
    [
        (WaitReason.CPU, 3_900_000, 9_900_000, "cpu", "60 clients wait for CPU time, and a command takes 3.9 s"),
        (WaitReason.CPU, 500, 9_900_000, "cpu", "worker-0 runs 99% of the time; EVALSHA takes 960 ms of each second"),
        (WaitReason.LOG, 40_000, 0, "disk_latency", "the log's disk"),
        (WaitReason.MEMORY, 40_000, 0, "memory", "memory for their buffers"),
        (WaitReason.LOG, 2_000, 0, "none", ""),
    ],
)
def test_long_waits_name_the_bottleneck(reason, latency_us, cpu_us, name, detail) -> None:
    waits = tuple(WaitRow(60, 600_000_000) if one is reason else WaitRow() for one in WaitReason)
    counters = msgspec.structs.replace(block({"loop_cpu_us": cpu_us}, command_us=histogram(latency_us)), waits=waits)
    facts = with_worker(0, counters=counters, commands={"evalsha": CommandRow(9, 9, 9, 9_600_000_000)})
    made = build_status_document(facts, EARLIER)
    assert made.limited_by.name == name and detail in made.limited_by.detail
    assert made.workers[0].recent.waiting == {reason.label: 60}
