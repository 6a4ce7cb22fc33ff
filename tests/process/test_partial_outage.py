"""An outage affects only the transactions that need what is away."""

import os
import signal

import pytest
import redis

from nodedb_node.native.kernels import slot_of_key
from tests.process.node import Node, retried

pytestmark = pytest.mark.process


def test_a_failed_mset_blocks_neither_its_other_keys_nor_their_neighbours(tmp_path):
    keys = [b"key:%d" % number for number in range(200)]
    healthy = [key for key in keys if slot_of_key(key) < 8192]
    away = max(keys, key=slot_of_key)
    with Node(tmp_path, workers=3) as node, node.start().client(node.worker_ports[0], retry=None) as client:
        assert retried(lambda: client.mset(dict.fromkeys(keys, 0)))
        os.kill(stopped := node.pids()["worker-2"], signal.SIGSTOP)
        for value in (1, 2):  # the second one finds its vShard known to be away
            with pytest.raises(redis.ResponseError):
                client.mset(dict.fromkeys([*healthy, away], -1))
            assert client.mset(dict.fromkeys(healthy, value))
            assert client.mset({b"{%s}neighbour" % key: value for key in healthy})
        os.kill(stopped, signal.SIGCONT)
        assert client.mset({healthy[0]: 3, away: 3})
        assert client.mget(healthy[0], healthy[1], away) == [b"3", b"2", b"3"]
