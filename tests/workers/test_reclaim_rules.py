"""When a worker returns memory and disk space (workers/shard/reclaim.py)."""

from types import SimpleNamespace

from workers.shard.reclaim import SETTLE_US, Reclaimer

MIB = 1 << 20


def watched():
    calls = []
    rows = SimpleNamespace(trim_heap=lambda: calls.append("trim"), punch_free_pages=lambda: calls.append("punch"))
    checkpoints = SimpleNamespace(requested=False, running=False)
    return Reclaimer(rows, checkpoints), checkpoints, calls


def test_a_small_drop_returns_nothing():
    reclaimer, checkpoints, calls = watched()
    for second, size in enumerate([120, 100, 100, 100]):
        reclaimer.reclaim_if_due(second * SETTLE_US, size * MIB, size * MIB)
    assert calls == [] and not checkpoints.requested


def test_memory_that_a_checkpoint_held_during_a_large_drop_is_returned_after_it():
    reclaimer, checkpoints, calls = watched()
    checkpoints.running = True
    reclaimer.reclaim_if_due(0, 120 * MIB, 120 * MIB)
    reclaimer.reclaim_if_due(SETTLE_US, 29 * MIB, MIB)  # the checkpoint still holds 28 MiB of deleted rows
    reclaimer.reclaim_if_due(2 * SETTLE_US, 29 * MIB, MIB)
    assert calls == ["trim"] and checkpoints.requested
    checkpoints.requested = checkpoints.running = False
    reclaimer.reclaim_if_due(3 * SETTLE_US, MIB, MIB)
    assert calls == ["trim", "punch", "trim"]
