"""No query sees the edges of a ghost after a crash, in a copy, in a restored backup or on a mirror."""

import pytest

from tests.process.node import wait_for
from tests.process.test_archive import verb
from tests.process.test_graphs import PATIENT, connect, query, table
from tests.process.test_mirror import at, founded, new_node

pytestmark = pytest.mark.process

NODES = 4200  # two parts; node 0 becomes the ghost
KEPT = [[n, n + 1] for n in (*range(1, 10), *range(4090, 4100))]
HIDDEN = [ends for n in (*range(20), *range(4080, 4110)) for ends in ([0, n], [n, 0])] * 300
ENDS = "MATCH (a {n: 1}), (b {n: 4095}) WITH a, b"
QUERIES = (
    "MATCH ()-[e]->() RETURN count(e)",
    "MATCH ()-[e:R]->() RETURN count(e)",
    "MATCH (a)-[e]-(b) RETURN a.n, b.n ORDER BY a.n, b.n",
    "MATCH (a) RETURN sum(indegree(a)), sum(outdegree(a, 'R'))",
    "MATCH (a) WHERE (a)<--() RETURN count(a)",
    "UNWIND range(20, 200) AS i MATCH ()-[e]->() WHERE id(e) = i RETURN count(e)",
    "MATCH ({n: 1})-[*1..3]-(b) RETURN count(b)",
    "MATCH ({n: 1})-[*]->(b) RETURN count(DISTINCT b)",
    f"{ENDS} RETURN shortestPath((a)-[*]->(b))",
    f"{ENDS} CALL algo.SPpaths({{sourceNode: a, targetNode: b}}) YIELD path RETURN count(path)",
    f"{ENDS} CALL algo.SSpaths({{sourceNode: a, pathCount: 50}}) YIELD path RETURN count(path)",
    f"{ENDS} CALL algo.BFS(a, 0, null) YIELD nodes, edges RETURN size(nodes), size(edges)",
    "CALL algo.WCC(null) YIELD componentId RETURN count(DISTINCT componentId)",
    "CALL algo.pageRank(null, null) YIELD score RETURN round(1e7 * min(score)), round(1e7 * max(score))",
)


def load(client, name, edges):
    tables = table(b"P", [b"n"], [[n] for n in range(NODES)]), table(b"R", [], edges)
    client.execute_command("GRAPH.BULK", name, "BEGIN", NODES, len(edges), 1, 1, *tables)


def answers(server, name="g"):
    with connect(server) as client:
        return {text: client.execute_command("GRAPH.RO_QUERY", name, text)[1] for text in QUERIES}


def test_a_ghost_stays_hidden_and_is_swept_wherever_its_graph_goes(tmp_path):
    """A node above maxmemory refuses the sweeper's writes, so it keeps the ghost for as long as the test needs."""
    full = {"store.maxmemory": 1}

    def assert_hidden(server):
        wait_for(lambda: server.metric("graph_ghosts") == 1, "the ghost to be counted", 120)
        assert answers(server) == expected

    def assert_swept(server):
        wait_for(lambda: server.metric("graph_ghosts") == 0, "the sweeper", 120)
        assert answers(server) == expected

    with new_node(tmp_path / "source", PATIENT, workers=2) as source, new_node(tmp_path / "mirror", PATIENT) as mirror:
        with connect(source.start()) as client:
            load(client, "plain", KEPT)
            query(client, "MATCH (h {n: 0}) DELETE h", name="plain")
            expected = answers(source, "plain")
            load(client, "g", KEPT + HIDDEN)
            founded(mirror, *verb("mirror", "token", *at(source)).split()[2:])
            verb("mirror", "wait", "--timeout", 120, *at(mirror))
            assert query(connect(mirror), "MATCH (a)-->(b) RETURN count(b.n)") == [[len(KEPT + HIDDEN)]]  # now cached
            deletion = client.pipeline(transaction=False)
            deletion.execute_command("GRAPH.QUERY", "g", "MATCH (h {n: 0}) DELETE h").config_set("maxmemory", 1)
            deletion.execute()
        assert_hidden(source)
        verb("mirror", "wait", "--timeout", 120, *at(mirror))
        assert_hidden(mirror)

        source.kill_all()
        wait_for(lambda: "disconnected" in verb("mirror", "status", "--json", *at(mirror)), "the lost link", 120)
        verb("mirror", "promote", *at(mirror))
        assert_swept(mirror)

        source.settings |= full
        assert_hidden(source.start())
        verb("backup", *at(source), tmp_path / "backup")
        source.client().config_set("maxmemory", 0)
        assert_swept(source)

    with new_node(tmp_path / "restored", PATIENT | full) as restored:
        verb("restore", tmp_path / "backup", *at(restored))
        assert_hidden(founded(restored))
        with connect(restored) as client:
            client.config_set("maxmemory", 0)
            client.execute_command("GRAPH.COPY", "g", "copy")
        assert answers(restored, "copy") == expected
        assert_swept(restored)
