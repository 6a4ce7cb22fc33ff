"""A script or command that outlasts an election timeout and the supervisor's stall limit finishes on a cluster."""

import time
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis

from tests.process.cluster import three_nodes
from tests.process.node import Node, wait_for

pytestmark = [pytest.mark.process, pytest.mark.cluster]

COUNTS = "local sum = 0 for i = 1, ARGV[1] do sum = sum + i % 7 end return redis.call('INCR', KEYS[1])"
# The keys that it names are 20 MB, more than a script may write; those that exist are few.
DELETES = """
local unused = {}
for i = 1, 100 do unused[i] = KEYS[1] .. string.rep('x', 1000) .. i end
for i = 1, 200 do
    redis.call('SET', KEYS[1], i)
    assert(redis.call('DEL', KEYS[1], unpack(unused)) == 1)
end
return redis.call('EXISTS', KEYS[1])
"""
LONG_S = 3.0


def growing_sizes(size: float) -> Iterator[int]:
    """Yields sizes of work until the caller takes LONG_S for one, however fast the machine is."""
    took_s = 0.0
    while took_s < LONG_S:
        began = time.monotonic()
        yield int(size)
        took_s = time.monotonic() - began
        size *= min(8.0, 1.2 * LONG_S / took_s)


def test_a_long_script_finishes_and_its_worker_goes_on_leading(tmp_path: Path) -> None:
    with three_nodes(tmp_path, CLIENTS_SCRIPT_MS_MAX="30000", SUPERVISE_STALL_MS="2500") as cluster:
        wait_for(cluster.leaders_are_balanced, "each node to lead its share", 30)
        clients = [redis.Redis(port=cluster.port(node), retry=None, socket_timeout=120) for node in cluster.numbers]
        for runs, rounds in enumerate(growing_sizes(1e6), 1):
            assert clients[runs % 3].eval(COUNTS, 1, "{job}", rounds) == runs
        assert [int(client.get("{job}")) for client in clients] == [runs] * 3
        assert clients[0].eval(DELETES, 1, "{job}") == 0

        members = clients[0].sadd("a", *range(1500))  # small enough to be copied whole
        for repeats in growing_sizes(2000):
            assert clients[0].zunionstore("b", ["a"] * repeats) == members
            assert clients[1].zscore("b", 0) == repeats


def test_the_time_in_which_a_worker_computes_fails_no_command_of_its_clients(tmp_path: Path) -> None:
    with Node(tmp_path, {"clients.deadline_ms": 2500}) as node:
        client = redis.Redis(port=node.start().port, retry=None, socket_timeout=120)
        members = client.sadd("a", *range(1500))
        for repeats in growing_sizes(2000):
            assert client.zunionstore("b", ["a"] * repeats) == members
