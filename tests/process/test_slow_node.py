"""One node of three has a slow disk or slow links, or loses packets."""

# Proves: R30

from contextlib import suppress

import pytest
import redis

from tests.process.cluster import three_nodes
from tests.process.node import wait_for
from tools.support.cluster import LocalCluster, run_verb
from tools.support.delays import InjectedDelays

pytestmark = [pytest.mark.process, pytest.mark.cluster]


def test_a_slow_node_leads_nothing_until_it_recovers(tmp_path):
    delays = InjectedDelays(tmp_path)

    class FirstDelayed(LocalCluster):
        def environment(self, node):
            delayed = delays.settings | {"NODEDB_PLACEMENT_SLOW_LINK_MS": "250"}
            return super().environment(node) | (delayed if node == 1 else {})

    with three_nodes(tmp_path, kind=FirstDelayed) as cluster:
        client = redis.Redis(port=cluster.port(2), retry=None)

        def is_excluded(why):
            with suppress(redis.RedisError):
                client.incr("key")
            return why in cluster.readiness_problem(1) and not cluster.count_led_groups(1)[1]

        delays.set(0, 0, loss_percent=25)
        wait_for(lambda: is_excluded("links are") and "packet loss" in cluster.log_of(1), "the loss to be found", 120)
        assert all(node.packet_loss for node in cluster.document(1).nodes if not node.here)
        assert not any("packet loss" in cluster.log_of(node) for node in (2, 3))
        delays.set(800, 0)
        wait_for(lambda: is_excluded("disk is much slower"), "the slow disk to be found", 120)
        listing = "node", "list", "--data-dir", str(cluster.data_dir(3))
        wait_for(lambda: "node 1 is not ready: speed" in run_verb(*listing), "another node to name it", 120)
        delays.set(0, 400)
        wait_for(lambda: "resource=links" in cluster.log_of(1), "the slow links to be found", 120)
        wait_for(lambda: is_excluded("links are much slower"), "the node to be excluded", 120)
        delays.set(0, 0)
        wait_for(
            lambda: not cluster.readiness_problem(1) and cluster.count_led_groups(1)[1], "node 1 to lead again", 120
        )
