"""The benchmarks and drills count only what has happened."""

import math
from types import SimpleNamespace

from nodedb_node.multiraft.messages import REASON_TEXT, StallReason
from tools.bench import cells, paired
from tools.drilling.overload import BOTTLENECKS, count_right_diagnoses
from tools.drilling.recovery import Recovery


def test_a_turn_without_operations_lasts_until_there_are_some(monkeypatch):
    counts, cpu_s = iter([10, 10, 10]), iter([0.0, 1.0])
    monkeypatch.setattr(paired, "TURN_S", 0)
    monkeypatch.setattr(paired.os, "killpg", lambda *_: None)
    monkeypatch.setattr(paired.proc, "process_cpu_seconds", lambda _: next(cpu_s))
    assert paired.run_turn(SimpleNamespace(process_group=0, completed=lambda: next(counts, 14)), [0]).cpu_us == 250_000


def test_a_rate_is_estimated_despite_the_coarse_clock_of_a_cluster_client(monkeypatch):
    def run(server, cell, load, requests):
        return {"rps": requests / (math.ceil(requests / 50_000 * 4) / 4)}

    monkeypatch.setattr(cells, "run_redis_benchmark", run)
    assert cells.estimate_rate(None, cells.BenchCommand("set", 1, cluster=True), cells.LoadSettings(), 1000) > 37_500


def test_a_wait_for_replicas_stands_only_for_the_coordinators_cpu():
    assert count_right_diagnoses(["cpu", "replicas", "replicas"], BOTTLENECKS["cpu"], True) == 3
    assert count_right_diagnoses(["cpu", "replicas", "replicas"], BOTTLENECKS["cpu"], False) == 1
    assert count_right_diagnoses(["replicas"] * 3, BOTTLENECKS["cpu"], True) == 0
    assert count_right_diagnoses(["checkpoint", "cpu", "replicas"], BOTTLENECKS["disk-bytes"], True) == 1


def test_a_busy_replica_has_recovered_unless_it_is_stuck_or_behind():
    recovery = Recovery()

    def has_recovered(applied, commit, reason=StallReason.APPLYING):
        row = SimpleNamespace(group=7, applied=applied, commit=commit, reason=REASON_TEXT[reason])
        return not recovery.problems(1, [row])

    assert not any(has_recovered(applied, commit) for applied, commit in ((4, 9), (4, 9), (8, 20), (15, 30)))
    assert has_recovered(30, 31)
    assert not has_recovered(31, 31, StallReason.NO_LEADER)
