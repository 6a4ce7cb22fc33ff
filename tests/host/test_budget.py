"""How memory is shared out: all of a node together stays below what it may have, and each share is of use."""

import os

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodedb_node.config import ENTRY_BYTES_MAX, GIB, MIB, RingSection, StoreSection
from nodedb_node.host.budget import (
    WORKER_BYTES,
    compute_worker_limits,
    min_node_bytes,
    node_overhead_bytes,
    pooled_limit,
    ring_bytes,
)
from nodedb_node.host.ledger import Ledger, create_ledger
from workers.sidecar.allowance import DataAllowance
from workers.sidecar.wire import Begin, DataPool


# Proves: S22d
@pytest.mark.parametrize("workers", [1, 2, 7, 64])
@pytest.mark.parametrize("allowed", [256 * MIB, 1 * GIB, 24 * GIB, 1024 * GIB])
def test_all_shares_together_are_less_than_the_node_may_have(allowed: int, workers: int) -> None:
    share = compute_worker_limits(allowed, None, workers, StoreSection())
    assert share.clients >= 2 * ENTRY_BYTES_MAX and share.rows >= 4 * share.dirty and share.transaction <= share.dirty
    if allowed >= min_node_bytes(workers):
        each = WORKER_BYTES + share.rows + share.clients + 2 * share.gather + 2 * share.transaction
        assert node_overhead_bytes(workers) + workers * (each + share.spare) <= allowed
        assert share.sidecars - share.spare <= share.rows // 2


def test_half_of_a_large_machine_is_for_rows() -> None:
    share = compute_worker_limits(24 * GIB, None, 3, StoreSection())
    assert 0.97 * 4 * GIB < share.rows < 4 * GIB
    assert (share.dirty, share.transaction, share.gather) == (64 * MIB, 32 * MIB, 32 * MIB)


def test_a_setting_is_taken_as_it_is_and_clients_keep_to_the_process_limit() -> None:
    share = compute_worker_limits(
        24 * GIB, 700 * MIB, 1, StoreSection(memory_bytes_max=160 * MIB, dirty_bytes_max=80 * MIB)
    )
    assert (share.rows, share.dirty) == (160 * MIB, 80 * MIB)
    assert share.clients == (700 * MIB - WORKER_BYTES) // 4


def test_nothing_known_is_the_least_that_works() -> None:
    share = compute_worker_limits(None, None, 1, StoreSection())
    assert share.rows == 16 * MIB and share.clients == 2 * ENTRY_BYTES_MAX


@given(st.lists(st.integers(0, 5000), min_size=1, max_size=8))
def test_the_limits_of_a_pool_never_exceed_it(used: list[int]) -> None:
    limits = [pooled_limit(1000, 100, used, worker) for worker in range(len(used))]
    assert min(limits) >= 100 and sum(limits) <= 1000 * len(used)


def test_a_hot_worker_borrows_the_rows_and_gives_them_back() -> None:
    share, used = compute_worker_limits(32 * GIB, None, 15, StoreSection()), [0] * 15

    def fill(workers: int, sidecar_bytes: int = 0) -> None:
        for worker in [*range(workers)] * 60:
            used[worker] = share.rows_limit(used, worker, sidecar_bytes)

    fill(1)
    assert used[0] > 13 * share.rows
    fill(15)
    assert used == [share.rows] * 15
    fill(15, 15 * (share.spare + MIB))
    assert used == [share.rows - MIB] * 15


def test_neither_a_setting_nor_the_limit_per_process_is_exceeded_by_borrowing() -> None:
    named = compute_worker_limits(32 * GIB, None, 4, StoreSection(memory_bytes_max=GIB))
    assert named.rows_limit([GIB, 0, 0, 0], 0, 0) == GIB
    limited = compute_worker_limits(32 * GIB, GIB, 4, StoreSection())
    assert limited.rows_limit([GIB, 0, 0, 0], 0, 0) == limited.rows
    assert limited.clients_limit([GIB, 0, 0, 0], 0) == limited.clients


def test_the_workers_and_their_sidecars_together_stay_within_the_node() -> None:
    share = compute_worker_limits(640 * MIB, None, 1, StoreSection())
    for sidecar_bytes in (0, share.spare, share.sidecars):
        rows, clients = share.rows_limit([0], 0, sidecar_bytes), share.clients_limit([0], 0)
        assert share.resident_limit(rows, clients, sidecar_bytes) + sidecar_bytes + node_overhead_bytes(1) == 640 * MIB


def test_rings_grow_no_faster_than_the_workers() -> None:
    assert [ring_bytes(RingSection(), workers) >> 10 for workers in (1, 5, 15, 64)] == [1024, 1024, 128, 32]
    assert ring_bytes(RingSection(bytes=MIB), 64) == MIB


def test_a_sidecar_holds_what_the_others_leave_and_at_least_its_share() -> None:
    pool = DataPool(create_ledger(4), "sql", 400, 100)
    hot, other = (DataAllowance(Begin("", 1, worker, 0, "", "", 400, [], pool=pool)) for worker in (0, 1))
    assert (hot.limit(390), other.limit(50), hot.limit(390)) == (400, 100, 350)
    Ledger(pool.ledger_fd).clear(0)
    assert other.limit(50) == 400
    os.close(pool.ledger_fd)
