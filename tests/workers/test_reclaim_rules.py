"""When a worker returns memory and disk space (workers/shard/reclaim.py)."""

from types import SimpleNamespace

from workers.shard.reclaim import SETTLE_US, HeapLimiter, Reclaimer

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


def grow_heap(used_mib, holes_mib, limit_mib):
    """Lets the resident holes grow by 4 MiB on each tick. Returns the largest size in MiB, and the number of trims."""
    heap = SimpleNamespace(holes=0, trims=0, peak=0)

    def trim():
        heap.holes, heap.trims = 0, heap.trims + 1

    limiter = HeapLimiter(trim, lambda: (used_mib + heap.holes) * MIB)
    for _ in range(200):
        heap.holes = min(holes_mib, heap.holes + 4)
        heap.peak = max(heap.peak, used_mib + heap.holes)
        limiter.trim_if_due(limit_mib * MIB)
    return heap.peak, heap.trims


def test_holes_are_returned_before_the_process_exceeds_its_limit():
    peak, trims = grow_heap(used_mib=200, holes_mib=400, limit_mib=400)
    assert peak <= 400 and trims <= 5


def test_no_trim_without_need_or_without_gain():
    assert grow_heap(used_mib=200, holes_mib=100, limit_mib=400) == (300, 0)
    assert grow_heap(used_mib=500, holes_mib=8, limit_mib=400) == (508, 0)
