"""Each readiness check fails for its own reason, alone, and says what to do."""

# Proves: M34

import msgspec
import pytest

from nodedb_node.admin.facts import DiskUsage, MemberLiveness, NodeFacts, ProcessState
from nodedb_node.admin.readiness import run_readiness_checks, without_excluded_checks
from nodedb_node.membership.swim.messages import MemberState as Liveness
from tests.admin.example import CLUSTER, HALTED, LEADS, MIB, STUCK, block, node, with_worker

UP = MemberLiveness(Liveness.ALIVE, 9.0)
ALIVE = {one.node_id: UP for one in CLUSTER.nodes[1:]}
FAILURES = [
    ("drain", node(draining=True), "clients should go elsewhere"),
    (
        "worker-1",
        with_worker(
            1, state=ProcessState.STARTING, counters=block({"log_read_percent": 100, "log_replayed_percent": 7})
        ),
        "recovering its log (100 % read, 7 % replayed)",
    ),
    ("worker-0", with_worker(0, state=ProcessState.DRAINING), "draining"),
    ("worker-0", with_worker(0, state=ProcessState.DOWN), "supervisor starts it again"),
    ("loop", with_worker(1, heartbeat_age_ms=5_001), "worker-1: loop has not turned for 5001 ms"),
    ("loop", with_worker(1, heartbeat_age_ms=None), "worker-1: has not turned its loop yet"),
    ("wal", with_worker(0, counters=block({"nospace": 1})), "worker-0: refuses writes for lack of disk space"),
    ("wal", with_worker(1, counters=block({"wal_backend": 0})), "worker-1: log is not open"),
    (
        "groups",
        with_worker(1, counters=msgspec.structs.replace(block(), groups={5: HALTED})),
        "worker-1: group 5 is halted: an entry of a newer version",
    ),
    ("store", with_worker(0, counters=block({"store_stalled_s": 61})), "none was written for 61 s"),
    ("disk", node(disk=DiskUsage(1 << 40, 127 * MIB)), "127 MiB free below /data, the floor is 128 MiB"),
    ("sql", with_worker(0, counters=block({"sql_port_opening": 1})), "PostgreSQL port is not open yet"),
    ("disk", node(disk=None), "the file system of /data does not answer"),
]


def test_a_healthy_node_passes_every_check() -> None:
    checks = run_readiness_checks(node())
    names = ["drain", "worker-0", "worker-1", "loop", "wal", "groups", "store", "disk"]
    assert [check.name for check in checks] == names
    assert all(check.ok and not check.detail for check in checks)


# Proves: P7
@pytest.mark.parametrize(("name", "facts", "detail"), FAILURES)
def test_one_thing_wrong_fails_one_check(name: str, facts: NodeFacts, detail: str) -> None:
    failed = [check for check in run_readiness_checks(facts) if not check.ok]
    assert [check.name for check in failed] == [name]
    assert detail in failed[0].detail


@pytest.mark.parametrize(
    "facts",
    [
        with_worker(0, heartbeat_age_ms=5_000),
        with_worker(0, counters=block({"store_dirty_bytes": 4096 * MIB, "store_stalled_s": 60})),
        node(disk=DiskUsage(1 << 40, 128 * MIB)),
    ],
)
def test_at_the_limit_is_ready(facts: NodeFacts) -> None:
    assert all(check.ok for check in run_readiness_checks(facts))


def test_a_node_of_a_cluster_is_ready_when_every_group_has_a_leader() -> None:
    led = msgspec.structs.replace(block(), groups=dict.fromkeys(range(4), LEADS))
    facts = with_worker(0, with_worker(1, node(cluster=CLUSTER, members=ALIVE), counters=led), counters=led)
    assert all(check.ok for check in run_readiness_checks(facts)) and "leaders" in [
        check.name for check in run_readiness_checks(facts)
    ]
    (failed,) = [
        check for check in run_readiness_checks(msgspec.structs.replace(facts, catching_up=(2, 5))) if not check.ok
    ]
    assert failed.name == "replicas" and "groups 2, 5 have not caught up" in failed.detail
    lost = msgspec.structs.replace(led, groups=dict(led.groups) | {2: STUCK})
    (failed,) = [check for check in run_readiness_checks(with_worker(1, facts, counters=lost)) if not check.ok]
    assert failed.name == "leaders" and "worker-1: 1 of 4 groups have no leader: a majority" in failed.detail


@pytest.mark.parametrize(
    ("members", "groups", "failed"),
    [
        ({"o" * 40: UP}, {0: LEADS, 1: STUCK}, ["leaders"]),
        ({"o" * 40: UP}, {0: STUCK}, ["leaders", "peers"]),
        ({"o" * 40: MemberLiveness(Liveness.DEAD, 9.0)}, {0: LEADS, 1: STUCK}, ["leaders", "peers"]),
        ({"o" * 40: MemberLiveness(Liveness.ALIVE, 9.0, indirect=True)}, {0: LEADS, 1: STUCK}, ["leaders", "peers"]),
        ({}, dict.fromkeys(range(4), LEADS), []),
    ],
)
def test_peers_fails_only_if_another_node_may_serve_more(members: dict, groups: dict, failed: list[str]) -> None:
    counters, facts = msgspec.structs.replace(block(), groups=groups), node(cluster=CLUSTER, members=members)
    facts = with_worker(0, with_worker(1, facts, counters=counters), counters=counters)
    assert [check.name for check in run_readiness_checks(facts) if not check.ok] == failed


def test_a_worker_that_does_not_run_is_not_blamed_twice() -> None:
    """Its last counters may say anything; the one thing to fix is that it is down."""
    facts = with_worker(
        0, state=ProcessState.DOWN, heartbeat_age_ms=99_999, counters=block({"nospace": 1, "wal_backend": 0})
    )
    assert [check.name for check in run_readiness_checks(facts) if not check.ok] == ["worker-0"]


def test_excluding_leaves_the_rest() -> None:
    checks = run_readiness_checks(node(draining=True, disk=None))
    assert [check.name for check in without_excluded_checks(checks, frozenset({"drain"})) if not check.ok] == ["disk"]
