"""What a worker blames for its clients' waits, from its counters after a tick of 100 ms."""

import pytest

from nodedb_node.native.waits import QueueFacts
from workers.runtime.bottleneck import WorkerSample, diagnose

QUICK_LOG, SLOW_LOG = {"appends": 20, "append_us": 20_000}, {"appends": 2, "append_us": 99_000}


@pytest.mark.parametrize(
    ("counters", "reads", "writes"),
    [
        (SLOW_LOG, "cpu", "log"),
        (SLOW_LOG | {"cpu_us": 95_000}, "cpu", "log"),  # reads fill the CPU
        (SLOW_LOG | {"cpu_us": 95_000, "turns": 2}, "cpu", "cpu"),  # long turns only make the log look slow
        (QUICK_LOG | {"cpu_us": 30_000, "run_queue_us": 40_000}, "cpu", "cpu"),
        ({"append_age_us": 90_000}, "cpu", "log"),
        (SLOW_LOG | {"queues": QueueFacts(is_store_full=True)}, "cpu", "checkpoint"),
        (SLOW_LOG | {"queues": QueueFacts(has_locks=True)}, "locks", "log"),
        (QUICK_LOG | {"queues": QueueFacts(has_locks=True)}, "locks", "locks"),
        (QUICK_LOG | {"queues": QueueFacts(2, 200_000, is_replicated=True)}, "cpu", "replicas"),
        (SLOW_LOG | {"queues": QueueFacts(2, 200_000, is_replicated=True)}, "cpu", "log"),
        ({"queues": QueueFacts(is_replicated=True, awaits_leader=True)}, "replicas", "replicas"),
        (SLOW_LOG | {"cpu_us": 20_000, "run_queue_us": 33_000, "turns": 8}, "cpu", "log"),
        ({"appends": 1, "append_us": 25_000, "queues": QueueFacts(has_locks=True)}, "locks", "log"),
        (QUICK_LOG | {"parked": 3}, "disk_reads", "disk_reads"),
        (QUICK_LOG | {"queues": QueueFacts(awaits_sidecar=True)}, "engine", "log"),
    ],
)
def test_the_cause_is_named(counters, reads, writes):
    found = diagnose(WorkerSample(), WorkerSample(at_us=100_000, turns=200)._replace(**counters))
    assert (found.reads.label, found.writes.label) == (reads, writes)
