"""Searches and SQL queries go on while one node's copy cannot answer."""

import os
import signal
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import redis

from tests.process.cluster import three_nodes
from tests.process.node import wait_for
from tools.support import live

pytestmark = [pytest.mark.process, pytest.mark.cluster]


def test_a_node_with_a_hung_sidecar_answers_and_holds_back_restarts(tmp_path: Path) -> None:
    # Proves: P16
    with three_nodes(tmp_path, CLIENTS_DEADLINE_MS="60000") as cluster:
        clients = [redis.Redis(port=cluster.port(node), protocol=2, socket_timeout=90) for node in cluster.numbers]
        clients[0].execute_command("FT.CREATE", "idx", "SCHEMA", "title", "TEXT")
        written = list[int]()

        def write_and_search() -> None:
            for client in clients:
                written.append(clients[0].hset(f"a:{len(written)}", mapping={"title": "word", "kind": "new"}))
                assert client.execute_command("FT.SEARCH", "idx", "word")[0] == len(written)

        write_and_search()
        wait_for(lambda: [one.state for one in cluster.document(3).indexes] == ["ready"], "the index", 60)
        calls = cluster.node(1).metric("lane_calls_total")
        for _ in range(50):
            clients[0].execute_command("FT.SEARCH", "idx", "word")
        assert cluster.node(1).metric("lane_calls_total") < calls + 100, "the node answers from its own replicas"
        (process,) = (pid for child in live.children(cluster.pid(3)) for pid in live.children(child))
        os.kill(process, signal.SIGSTOP)
        write_and_search()
        wait_for(lambda: not cluster.count_led_groups()[3], "node 3 to hand over its groups", 60)
        wait_for(lambda: "the index process does not answer" in cluster.document(3).warnings, "the warning")
        assert "search indexes" in cluster.readiness_problem(3)
        clients[0].execute_command("FT.ALTER", "idx", "SCHEMA", "ADD", "kind", "TAG")
        assert clients[2].execute_command("FT.SEARCH", "idx", "@kind:{new}")[0] == len(written)
        os.kill(process, signal.SIGKILL)
        write_and_search()
        wait_for(lambda: cluster.document(3).ready, "node 3 to rebuild its index", 60)

        clients[0].execute_command("SQL", "CREATE TABLE t (title text) WITH (prefix = 'a:')")
        scan = "SQL", "SELECT count(*) FROM t"
        assert [client.execute_command(*scan)[1] for client in clients] == [[len(written)]] * 3
        leader = max(led := cluster.count_led_groups(), key=led.get)
        sidecars = {name: pid for one in live.children(cluster.pid(leader)) for pid, name in live.children(one).items()}
        os.kill(sidecars["nodedb-sql-0"], signal.SIGSTOP)
        with ThreadPoolExecutor(3) as pool:
            assert [*pool.map(lambda client: client.execute_command(*scan)[1], clients)] == [[len(written)]] * 3
        os.kill(sidecars["nodedb-sql-0"], signal.SIGCONT)  # raises if it has been replaced
