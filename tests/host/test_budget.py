"""How memory is shared out: all of a node together stays below what it may have, and each share is of use."""

import pytest

from nodedb_node.config import ENTRY_BYTES_MAX, GIB, MIB, StoreSection
from nodedb_node.host.budget import NODE_BYTES, WORKER_BYTES, compute_worker_limits, min_node_bytes


# Proves: S22d
@pytest.mark.parametrize("workers", [1, 2, 7, 64])
@pytest.mark.parametrize("allowed", [256 * MIB, 1 * GIB, 24 * GIB, 1024 * GIB])
def test_all_shares_together_are_less_than_the_node_may_have(allowed: int, workers: int) -> None:
    share = compute_worker_limits(allowed, None, workers, StoreSection())
    assert share.clients >= 2 * ENTRY_BYTES_MAX and share.rows >= 4 * share.dirty and share.transaction <= share.dirty
    if allowed >= min_node_bytes(workers):
        each = WORKER_BYTES + share.rows + share.clients + 2 * share.gather + 2 * share.transaction
        assert NODE_BYTES + workers * (each + share.spare) <= allowed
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
