"""A cluster is upgraded node by node: what is new waits until all have it and operators say so; then none goes back."""

# Proves: M41
import signal
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest
import redis

from nodedb_node.membership import levels
from nodedb_node.native.store import supports_large_pages
from tests.old_data import unpack
from tests.process.cluster import Mixed
from tests.process.edited_program import version
from tests.process.node import BUSY_MACHINE, PATIENT, Node, retried, wait_for
from tools.support.cluster import Failed, down, run_verb
from tools.support.ports import free_ports

pytestmark = [pytest.mark.process, pytest.mark.cluster]

LEVEL = levels.OWN - 1  # of the older version
BUSY = "UNKNOWN|DEADLINE|OVERLOAD|try again|timeout"


def test_what_is_new_is_refused_until_every_node_has_it_and_the_way_back_is_open_till_then(tmp_path: Path) -> None:
    old = version(tmp_path / "old", "nodedb_node/membership/levels.py", "lib.ND_APPLY_LEVEL", str(LEVEL))
    new = version(
        tmp_path / "new", "workers/commands/strings.py", 'function="append"', f'function="append", level={LEVEL + 1}'
    )
    cluster = Mixed(
        str(tmp_path), 3, 1, free_ports(500) - 100, "mtls", dict(BUSY_MACHINE), programs=dict.fromkeys(range(1, 5), old)
    )
    first = ["--data-dir", str(cluster.data_dir(1))]

    def append() -> object:
        with redis.Redis(port=cluster.port(1)) as one:
            return one.append("key", "x")

    def push_by_sql() -> object:
        with redis.Redis(port=cluster.port(1)) as one:
            return retried(lambda: one.execute_command("SQL", "SELECT redis_call('SADD', 'jobs', 1)"), BUSY)

    def status() -> str:
        return run_verb("node", "list", *first)

    try:
        cluster.up()
        third = next(number for number, place in cluster.places(cluster.document(1)).items() if place == 3)
        for node in (1, 2):
            cluster.restart(node, new)
        with pytest.raises(redis.ResponseError, match="upgrade all of them"):
            append()
        wait_for(lambda: f"node {third} must get the newer version" in status(), "the older node to be named")
        with pytest.raises(Failed, match=f"node {third} must get the newer version"):
            run_verb("upgrade", "finish", *first)

        cluster.restart(2, old)
        cluster.restart(2, new)
        cluster.signal(3, signal.SIGTERM)
        wait_for(lambda: f"the version of node {third} is unknown" in status(), "the stopped node to be named", 60)
        cluster.start(3, new)
        wait_for(lambda: "every node is upgraded" in status(), "all to tell so")
        with pytest.raises(redis.ResponseError, match="upgrade finish"):
            append()
        with pytest.raises(redis.ResponseError, match="until the cluster's upgrade is finished"):
            push_by_sql()
        assert "the upgrade is finished" in run_verb("upgrade", "finish", *first)
        wait_for(lambda: cluster.document(3).level == LEVEL + 1, "every node to know")
        assert append() == 1 and "upgrade" not in status()
        assert push_by_sql()

        with pytest.raises(Failed, match="the cluster's upgrade to a newer version was finished"):
            cluster.restart(3, old)
        line = run_verb("token", "create", *first).split()[2:]
        cluster.spawn(4, *line)
        wait_for(
            lambda: "too old for this cluster" in cluster.log_of(4), "a node of the older version to be refused", 20
        )
    finally:
        down(cluster)


@pytest.mark.skipif(not supports_large_pages(), reason="its stores have pages of 32 KiB")
def test_older_sql_indexes_get_their_order_beside_a_writer(tmp_path: Path) -> None:
    unpack("data-v9", tmp_path)
    top = "SELECT code FROM orders WHERE customer = 99 ORDER BY total LIMIT 1"
    with Node(tmp_path, PATIENT, workers=2) as node, node.start().client(protocol=2) as client:
        sql = partial(client.execute_command, "SQL")
        sql("INSERT INTO orders (code, customer, total) SELECT 'n' || i, 99, -i FROM range(1500) r(i)")
        assert not client.keys("sql:index:orders:order:*")
        with ThreadPoolExecutor() as pool:
            ordering, moved = pool.submit(sql, "REINDEX TABLE orders"), 0
            while not ordering.done() and (moved := moved + 1) < 1499:
                assert sql(f"UPDATE orders SET total = -total WHERE code = 'n{moved}'") == 1
        ordering.result()
        assert sql(top)[1:] == [[b"n1499"]] and client.keys("sql:index:orders:order:*")
        assert sql("CHECK TABLE orders")[1:] == []
