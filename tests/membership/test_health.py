"""The verdict on a node's disk, links and workers, on a simulated clock."""

import pytest

from nodedb_node.membership.health import MissingWorkerDetector, SlownessDetector


def changes(own_ms, peers_ms=(1, 2), limit_ms=100):
    """Feeds one latency a second, and returns the seconds at which the verdict changed."""
    verdict, found = SlownessDetector(limit_ms * 1000), []
    for second, ms in enumerate(own_ms):
        before = verdict.slow
        if verdict.needs_comparison(ms * 1000):
            verdict.update(second * 1_000_000, ms * 1000, [one and one * 1000 for one in peers_ms])
        if verdict.slow != before:
            found.append(second)
    return found


def test_a_node_becomes_slow_sooner_than_it_recovers():
    assert changes([800] * 20 + [1] * 60) == [4, 35]


@pytest.mark.parametrize("peers_ms", [(700, 900), (1, 800), (1, None), (), (1, 1, 800, 800)])
def test_a_node_is_not_slow_unless_a_majority_is_faster(peers_ms):
    assert changes([800] * 60, peers_ms) == []


def test_two_slow_nodes_of_five_are_found():
    assert changes([800] * 60, (1, 1, 1, 800)) == [4]


def test_short_stalls_and_small_latencies_change_nothing():
    assert changes([5000, 5000, 5000, 1] * 50) == changes([99] * 60) == changes([800] * 60, limit_ms=0) == []


def test_a_latency_around_the_limit_does_not_flap():
    assert changes(([110] * 30 + [90] * 30) * 20) == [4]


def test_a_node_that_keeps_relapsing_stays_slow():
    assert changes(([800] * 10 + [1] * 50) * 30) == [4, 25, 64, 100, 124]


def test_a_worker_that_stalls_after_its_restart_is_missing_only_once():
    detector, away = MissingWorkerDetector(), {0, 1, 20, 21, 24, 25}
    lacking = [second for second in range(60) if detector.update(second * 1_000_000, second in away)]
    assert lacking == [0, 1, *range(20, 35)]
