"""Groups, workers, epochs and slot ranges: every vShard has one place, whatever the numbers."""

# Proves: M36

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nodedb_node.host.datadir import initial_group_count
from nodedb_node.membership.cluster import WORKERS_MAX
from nodedb_node.partition import VSHARDS, groups_of_worker, vshards_of_group, vshards_of_worker
from nodedb_node.routing.table import (
    ALONE,
    SLOTS,
    Leader,
    leaderless_routes,
    routes_with_leaders,
    single_node_routes,
    vshard_of_slot,
    worker_slot_ranges,
)

GROUPS = st.integers(3, 10).map(lambda power: 1 << power)
WORKERS = st.integers(1, 256)


def member(node: int, worker: int) -> int:
    return (node - 1) * WORKERS_MAX + worker + 1


@given(st.integers(1, 256))
def test_a_new_data_directory_has_enough_groups_for_its_workers(workers: int) -> None:
    groups = initial_group_count(workers)
    assert groups >= max(8, 4 * workers) or groups == VSHARDS
    assert groups & (groups - 1) == 0


@settings(max_examples=30, deadline=None)
@given(GROUPS, WORKERS)
def test_every_vshard_has_one_group_and_one_worker(groups: int, workers: int) -> None:
    by_group = [vshard for group in range(groups) for vshard in vshards_of_group(group, groups)]
    assert by_group == list(range(VSHARDS))
    by_worker = [vshard for worker in range(workers) for vshard in vshards_of_worker(worker, groups, workers)]
    assert by_worker == list(range(VSHARDS))


@settings(max_examples=20, deadline=None)
@given(st.integers(1, 256))
def test_with_its_own_default_every_worker_has_work(workers: int) -> None:
    assert all(groups_of_worker(worker, initial_group_count(workers), workers, {}) for worker in range(workers))


@settings(max_examples=20, deadline=None)
@given(GROUPS, WORKERS)
def test_slot_ranges_cover_all_slots_once(groups: int, workers: int) -> None:
    routes = single_node_routes(groups, workers)
    slots = [
        slot
        for worker in range(workers)
        for first, last in worker_slot_ranges(routes, ALONE, worker)
        for slot in range(first, last + 1)
    ]
    assert slots == list(range(SLOTS))
    for worker in range(workers):
        for first, _ in worker_slot_ranges(routes, ALONE, worker):
            assert routes[vshard_of_slot(first)].worker == worker


def test_a_place_that_moves_takes_the_term_as_its_epoch() -> None:
    none = leaderless_routes(8, 2)
    assert worker_slot_ranges(none, 0, 0) and not any(route.serving for route in none)
    first = routes_with_leaders(none, {group: Leader(3, member(2, group // 4)) for group in range(8)})
    assert worker_slot_ranges(first, 2, 0) == [(0, SLOTS // 2 - 1)] and worker_slot_ranges(first, 2, 1) == [
        (SLOTS // 2, SLOTS - 1)
    ]
    assert {(row.epoch, row.serving) for row in first} == {(3, True)}
    again = routes_with_leaders(first, {0: Leader(5, member(2, 0)), 1: Leader(4, member(3, 0)), 2: Leader(4, 0)})
    assert [(row.node, row.epoch, row.serving) for row in again[:384:128]] == [
        (2, 3, True),
        (3, 4, True),
        (2, 3, False),
    ]
    assert again[384:] == first[384:]


@pytest.mark.parametrize(("slot", "vshard"), [(0, 0), (15, 0), (16, 1), (16383, 1023)])
def test_vshard_of_slot(slot: int, vshard: int) -> None:
    assert vshard_of_slot(slot) == vshard
