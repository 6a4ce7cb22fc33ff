"""The benchmarks and drills count only what has happened."""

from types import SimpleNamespace

from tools.bench import paired
from tools.drilling.overload import BOTTLENECKS, count_right_diagnoses


def test_a_turn_without_operations_lasts_until_there_are_some(monkeypatch):
    counts, cpu_s = iter([10, 10, 10]), iter([0.0, 1.0])
    monkeypatch.setattr(paired, "TURN_S", 0)
    monkeypatch.setattr(paired.os, "killpg", lambda *_: None)
    monkeypatch.setattr(paired.proc, "process_cpu_seconds", lambda _: next(cpu_s))
    assert paired.run_turn(SimpleNamespace(process_group=0, completed=lambda: next(counts, 14)), [0]).cpu_us == 250_000


def test_a_wait_for_replicas_stands_only_for_the_coordinators_cpu():
    assert count_right_diagnoses(["cpu", "replicas", "replicas"], BOTTLENECKS["cpu"], True) == 3
    assert count_right_diagnoses(["cpu", "replicas", "replicas"], BOTTLENECKS["cpu"], False) == 1
    assert count_right_diagnoses(["replicas"] * 3, BOTTLENECKS["cpu"], True) == 0
    assert count_right_diagnoses(["checkpoint", "cpu", "replicas"], BOTTLENECKS["disk-bytes"], True) == 1
