"""A worker that shares groups with few nodes still finds out whose clock is wrong."""

import pytest

from nodedb_node.clocks.cluster import ClusterClock
from nodedb_node.membership.cluster import lane_number, node_of
from workers.shard.clock_witnesses import PeerClockPoller

NOW_US, WALL_MS, HOUR_MS = 50_000_000, 1_700_000_000_000, 3_600_000


@pytest.mark.parametrize("wrong", [{39}, {7, 8}, {39, 7}])
def test_four_more_clocks_outvote_two_wrong_ones(wrong):
    def clock_of(node):
        clock = ClusterClock()
        clock.read(WALL_MS + HOUR_MS * (node in wrong), NOW_US)
        return clock

    def ask(lane, done):
        asked.append(node_of(lane))
        done(PeerClockPoller(asked[-1], clock_of(asked[-1]), ask, lambda: NOW_US).clock_reply(None))

    asked, own = [], clock_of(39)
    for partner in (7, 8):
        own.record_reading(partner, clock_of(partner).own_time_ms(NOW_US), NOW_US, NOW_US)
    witnesses = PeerClockPoller(39, own, ask, lambda: NOW_US)
    for _ in range(2):
        witnesses.tick([lane_number(node, 0) for node in range(1, 41) if node != 39])
    assert asked == [40, 1, 2, 3] and own.is_wrong == (39 in wrong)
    assert own.time.judged + NOW_US // 1000 == WALL_MS
