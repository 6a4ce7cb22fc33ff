"""Graphs in a running node and cluster: commands, rights, limits, dead processes, and what else touches their keys."""

# Proves: M10, M14

import json
import os
import signal
import struct
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import redis

from tests.process.cluster import three_nodes
from tests.process.edited_program import version
from tests.process.node import Node, node, wait_for
from tests.seeds import run_seed
from tools.drilling.exact_clients import GRAPH_WRITE, EngineClient, RunningClients
from tools.drilling.graphs import GRAPH, GraphClients
from tools.support import live
from tools.support.cluster import run_verb
from workers.engines.graph.storage.layout import home_vshard

pytestmark = pytest.mark.process

PATIENT = {"clients.deadline_ms": 20_000, "graph.timeout_ms": 120_000, "graph.cache_bytes_max": 16 << 20}
SLOW = "UNWIND range(1, 100000) AS a UNWIND range(1, 100000) AS b WITH a + b AS c WHERE c < 0"


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with node(tmp_path_factory.mktemp("graphs"), PATIENT, workers=2) as running:
        yield running


def connect(server, port=None, **options):
    """It never sends a command again by itself."""
    return server.client(port, protocol=2, socket_timeout=None, retry=None, **options)


@pytest.fixture
def client(server):
    with connect(server) as client:
        client.flushall()
        yield client


def query(client, text, *options, name="g"):
    reply = client.execute_command("GRAPH.QUERY", name, text, *options)
    return reply[1] if len(reply) == 3 else reply[0][:-1]


def graph_processes(pids):
    return [child for pid in pids for child, name in live.children(pid).items() if name.startswith("nodedb-graph")]


def kill(pids):
    for pid in pids:
        os.kill(pid, signal.SIGKILL)
    wait_for(lambda: not any(Path(f"/proc/{pid}").exists() for pid in pids), "the workers to reap the processes")


def table(name, keys, rows):
    """A table of GRAPH.BULK. A row is its ends, if any, and integers."""
    head = name + b"\0" + struct.pack("<I", len(keys)) + b"".join(key + b"\0" for key in keys)
    ends = [struct.pack(f"<{len(row) - len(keys)}q", *row[: len(row) - len(keys)]) for row in rows]
    values = [b"".join(struct.pack("<Bq", 4, value) for value in row[len(row) - len(keys) :]) for row in rows]
    return head + b"".join(map(bytes.__add__, ends, values))


def test_listing_graphs_and_tables_starts_no_process(server, client):
    def sidecars():
        return {child for pid in server.pids().values() for child in live.children(pid)}

    before = sidecars()
    assert client.execute_command("GRAPH.LIST") == []
    assert client.execute_command("SQL", "show tables;") == [[b"name"]]
    assert sidecars() <= before


def test_both_reply_formats(client):
    created = query(client, "CREATE (:P {n: 1})-[:K {w: 0.5}]->(:P:Q)")
    assert created == [b"Labels added: 2", b"Nodes created: 2", b"Properties set: 2", b"Relationships created: 1"]
    text = "MATCH p = (a)-[e]->() RETURN a, e, [true, null, {k: 'é'}], vecf32([1.5]), p"
    a, e = [0, [0], [[0, 3, 1]]], [0, 0, 0, 1, [[1, 5, b"0.5"]]]
    nested = [6, [[4, b"true"], [1, None], [10, [b"k", [2, "é".encode()]]]]]
    path = [9, [[6, [[8, a], [8, [1, [0, 1], []]]]], [6, [[7, e]]]]]
    assert query(client, text, "--compact") == [[[8, a], [7, e], nested, [12, [b"1.5"]], path]]
    ((a, e, *texts),) = query(client, text)
    assert a == [[b"id", 0], [b"labels", [b"P"]], [b"properties", [[b"n", 1]]]]
    assert e == [[b"id", 0], [b"type", b"K"], [b"src_node", 0], [b"dest_node", 1], [b"properties", [[b"w", b"0.5"]]]]
    dates = "RETURN localdatetime('2020-03-04T10:11:12'), date('2020-03-04'), localtime('10:11:12'), duration('P1M')"
    assert query(client, dates, "--compact") == [[[13, 1583316672], [14, 1583280000], [15, -2208952128], [16, 2678400]]]
    assert query(client, dates) == [[b"2020-03-04T10:11:12", b"2020-03-04", b"10:11:12", b"P1M"]]
    assert texts == ["[true, NULL, {k: é}]".encode(), b"<1.5>", b"[(0), [0], (1)]"]


def test_a_graph_is_one_key_and_its_rows_go_with_it(server, client):
    client.execute_command("FT.CREATE", "everything", "SCHEMA", "t", "TEXT")
    client.hset("zebra", "t", "hello")
    query(client, "CREATE FULLTEXT INDEX FOR (n:P) ON (n.t)")
    query(client, "CREATE (:P {t: 'hello'})")
    assert query(client, "CALL db.idx.fulltext.queryNodes('P', 'hello') YIELD node RETURN node.t") == [[b"hello"]]
    assert client.execute_command("FT.SEARCH", "everything", "hello", "NOCONTENT") == [1, b"zebra"]
    assert client.execute_command("FT._LIST") == [b"everything"]
    assert (sorted(client.keys()), client.dbsize(), client.type("g")) == ([b"g", b"zebra"], 2, b"graphdata")
    assert client.execute_command("GRAPH.LIST") == [b"g"]
    for command in ("GET g", "HSET g a b", "GRAPH.QUERY zebra RETURN\t1", "GRAPH.DELETE zebra"):
        with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
            client.execute_command(*command.split(" "))
    for command in ("RENAME g elsewhere", "COPY g {g}2", "COPY g elsewhere", "MOVE g 1", "DUMP g"):
        with pytest.raises(redis.ResponseError, match="a graph cannot be renamed"):
            client.execute_command(*command.split())
    client.expire("g", 1000)
    query(client, "CREATE ()")
    assert client.ttl("g") > 0

    def status():
        return json.loads(run_verb("status", "--json", "--data-dir", str(server.data_dir)))

    wait_for(lambda: status()["graphs"] == [{"name": "g", "nodes": 2, "edges": 0}], "the status to show the graph")
    client.set("g", "replaced")
    wait_for(lambda: server.metric("store_hidden_rows") == 0, "the rows to be swept")
    wait_for(lambda: [index["name"] for index in status()["indexes"]] == ["everything"], "its index to be dropped")


def test_a_graph_is_copied_and_renamed_with_its_indexes(server, client):
    found = "CALL db.idx.fulltext.queryNodes('P', 'hello') YIELD node MATCH (node)-->(p:P) WHERE p.n > 0 RETURN p.n"
    query(client, "CREATE FULLTEXT INDEX FOR (p:P) ON (p.t)")
    query(client, "CREATE (:P {t: 'hello'})-[:K]->(:P {n: 1})")
    query(client, "CREATE ()", name="{shop}live")
    assert client.execute_command("GRAPH.COPY", "g", "{shop}next") == b"OK" and client.ttl("{shop}next") == -1
    with pytest.raises(redis.ResponseError, match="destination key already exists"):
        client.execute_command("GRAPH.COPY", "g", "{shop}live")
    query(client, "MATCH (p:P {n: 1}) SET p.n = 2", name="{shop}next")
    assert not client.renamenx("{shop}next", "{shop}live")
    client.eval("return redis.call('RENAME', KEYS[1], KEYS[2])", 2, "{shop}next", "{shop}later")
    client.rename("{shop}later", "{shop}live")
    assert client.execute_command("GRAPH.LIST") == sorted(client.keys()) == [b"g", b"{shop}live"]
    assert query(client, found) == [[1]] and client.delete("g")

    def status():
        return json.loads(run_verb("status", "--json", "--data-dir", str(server.data_dir)))

    wait_for(lambda: len(status()["indexes"]) == 1, "the deleted graph to be swept")
    wait_for(lambda: status()["graphs"] == [{"name": "{shop}live", "nodes": 2, "edges": 1}], "the new name to show")
    assert query(client, found, name="{shop}live") == [[2]]
    client.delete("{shop}live")
    wait_for(lambda: server.metric("store_hidden_rows") == 0, "the rows to be swept")


def test_profile_memory_and_info(server, client):
    (line,) = client.execute_command("GRAPH.PROFILE", "g", f"CREATE ({{t: '{'x' * (1 << 20)}'}})")
    assert line.startswith(b"Create | Records produced: 1, Execution time: ")
    reply = client.execute_command("GRAPH.MEMORY", "USAGE", "g")
    sizes = dict(zip(reply[::2], reply[1::2], strict=True))
    assert sizes[b"total_graph_sz_mb"] == sizes[b"amortized_node_block_sz_mb"] == 1 and sizes[b"indices_sz_mb"] == 0
    assert 0 < sizes[b"total_graph_sz_bytes"] - (1 << 20) < 2000
    assert client.execute_command("GRAPH.INFO") == [b"# Running queries", [], b"# Waiting queries", []]
    client.execute_command("ACL", "SETUSER", "bob", "on", ">pw", "+@all", "~other")
    with ThreadPoolExecutor(2) as pool, connect(server) as one, connect(server) as two:
        texts = f"CREATE () WITH 1 AS one {SLOW} RETURN c", "CREATE ()"
        for connection, text, section in zip((one, two), texts, ("RunningQueries", "WaitingQueries"), strict=True):
            pool.submit(query, connection, text)
            (row,) = wait_for(lambda section=section: client.execute_command("GRAPH.INFO", section)[1], section)
            assert row[2:6] == [b"Graph name", b"g", b"Query", text.encode()]
        with connect(server, username="bob", password="pw") as bob:
            assert bob.execute_command("GRAPH.INFO")[1::2] == [[], []]
        kill(graph_processes(server.pids().values()))


def test_fields_that_expire_do_not_hide_keys(client):
    """Their clocks are rows with a prefix like that of the hidden database."""
    client.hset("h", "f", 1)
    client.hexpire("h", 1000, "f")
    assert (client.keys(), client.dbsize()) == ([b"h"], 1)


@pytest.mark.parametrize(
    ("command", "error"),
    [
        (["GRAPH.RO_QUERY", "none", "RETURN 1"], "Invalid graph operation on empty key"),
        (["GRAPH.COPY", "g", "other", "PARTITIONS"], "syntax error"),
        (["GRAPH.COPY", "none", "other"], "Invalid graph operation on empty key"),
        (["GRAPH.MEMORY", "USAGE", "none"], "Invalid graph operation on empty key"),
        (["RENAME", "g", "{g}" + "x" * 1024], "may have 1024 bytes"),
        (["GRAPH.DELETE", "none"], "Invalid graph operation on empty key"),
        (["GRAPH.RO_QUERY", "g", "CREATE ()"], "only on read-only queries"),
        (["GRAPH.QUERY", "g", "RETURN 1", "TIMEOUT", "-1"], "non-negative integer"),
        (["GRAPH.QUERY", "g", "RETURN 1", "what"], "syntax error"),
        (["GRAPH.QUERY", "g", b"RETURN '\xff'"], "not valid UTF-8"),
        (["GRAPH.QUERY", b"\0once\0x", "RETURN 1"], "reserved prefix"),
        (["GRAPH.QUERY", "g", f"CREATE () WITH 1 AS one {SLOW} RETURN c", "TIMEOUT", 50], "Query timed out"),
        (["GRAPH.CONSTRAINT", "CREATE", "g", "UNIQUE", "NODE", "P", "PROPERTIES", 2, "a"], "as many as it announces"),
        (["GRAPH.CONSTRAINT", "CREATE", "g", "UNIQUE", "NODE", "P", "PROPERTIES", 1, "a"], "missing supporting"),
        (["GRAPH.BULK", "g", "BEGIN", 1, 0, 1, 0, table(b"P", [b"n"], [[1]])], "already exists"),
        (["GRAPH.BULK", "g", 2, 0, 1, 0, table(b"P", [b"n"], [[1], [2]])[:-1]], "cut off or malformed"),
        (["GRAPH.BULK", "g", 2, 0, 1, 0, table(b"P", [b"n"], [[1]])], "announces 2 nodes"),
        (["GRAPH.BULK", "g", 0, 2, 0, 1, table(b"K", [], [[0, 0], [0, 9]])], "names node 9"),
        (["GRAPH.CONFIG", "SET", "TIMEOUT", 1], "not supported"),
        (["nd.graph.get", "g"], "unknown command"),
    ],
)
def test_a_refused_command_changes_nothing(client, command, error):
    query(client, "CREATE ()")
    with pytest.raises(redis.ResponseError, match=error):
        client.execute_command(*command)
    assert query(client, "MATCH (n) OPTIONAL MATCH (n)-[e]->() RETURN count(n), count(e)") == [[1, 0]]
    assert client.keys() == [b"g"]


def test_graphs_are_refused_in_transactions_and_other_databases(server, client):
    with pytest.raises(redis.ResponseError, match="not allowed between MULTI and EXEC"):
        client.pipeline().set("k", 1).execute_command("GRAPH.QUERY", "g", "CREATE ()").execute()
    with connect(server, db=1) as other, pytest.raises(redis.ResponseError, match="only in database 0"):
        query(other, "CREATE ()")
    assert client.dbsize() == 0


def test_the_process_reconnects_when_its_connections_are_killed(client):
    query(client, "CREATE ()")
    assert len(client.client_list()) > 1 and client.client_kill_filter(_type="normal", skipme=True) > 0
    assert query(client, "CREATE () WITH 1 AS one MATCH (n) RETURN count(n)") == [[2]]


def test_rights_are_those_on_the_name(server, client):
    for name in ("mine", "shared", "secret"):
        query(client, "CREATE ()", name=name)
    client.execute_command("ACL", "SETUSER", "ann", "on", ">pw", "+@all", "~mine", "%R~shared")
    with connect(server, username="ann", password="pw") as ann:
        query(ann, "CREATE ()", name="mine")
        assert ann.execute_command("GRAPH.RO_QUERY", "shared", "MATCH (n) RETURN count(n)")[1] == [[1]]
        assert ann.execute_command("GRAPH.LIST") == [b"mine", b"shared"]
        constraint = "GRAPH.CONSTRAINT CREATE shared MANDATORY NODE P PROPERTIES 1 a"
        for command in ("GRAPH.QUERY shared x", "GRAPH.DELETE shared", "GRAPH.RO_QUERY secret x", constraint):
            with pytest.raises(redis.exceptions.NoPermissionError):
                ann.execute_command(*command.split())


def test_concurrent_merges_at_both_workers_make_no_duplicates(server, client):
    def merge(number):
        with connect(server, server.worker_ports[number % 2]) as own:
            for key in range(20):
                query(own, f"CYPHER k={key} MERGE (n:P {{k: $k}}) SET n.seen = coalesce(n.seen, 0) + 1")

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(merge, range(8)))
    assert query(client, "MATCH (n) RETURN count(n), min(n.seen), max(n.seen)") == [[20, 8, 8]]


def test_what_a_query_deletes_is_returned_as_it_was(client):
    query(client, f"CREATE (:P {{t: '{'x' * 300}'}})-[:K {{w: 1}}]->()")
    before = query(client, "MATCH p = (a)-[e]->() RETURN a, [e], p", "--compact")
    assert query(client, "MATCH p = (a)-[e]->() DELETE a RETURN a, [e], p", "--compact") == before


def test_merge_gets_its_index_after_the_reply(client):
    query(client, "UNWIND range(1, 1100) AS k CREATE (:P {k: k})")
    assert query(client, "MERGE (p:P {k: 7}) RETURN id(p)") == [[6]]
    wait_for(lambda: query(client, "CALL db.indexes() YIELD properties") == [[b"[k]"]], "the index")


def test_large_requests_and_replies_pass_between_workers(server, client):
    text = "x" * (3 << 20)
    for port in server.worker_ports:
        with connect(server, port) as own:
            assert query(own, f"CYPHER t='{text}' CREATE (n {{t: $t}}) RETURN n.t") == [[text.encode()]]
    with pytest.raises(redis.ResponseError, match="exceeds output_bytes_max"):
        query(client, "MATCH (n) UNWIND range(1, 1000) AS i RETURN n.t")


def test_a_killed_process_loses_nothing_and_others_go_on_meanwhile(server, client):
    query(client, "CREATE (:P)")
    wait_for(lambda: server.metric("store_data_bytes") < 1 << 20, "earlier graphs to be gone")
    before = server.metric("graph_commits_total")
    with ThreadPoolExecutor(1) as pool, connect(server) as writer:
        # The changes outgrow what the process holds back, so they are staged long before the query could end.
        staged = f"UNWIND range(1, 99) AS i CREATE (:P {{t: '{'x' * 100_000}'}}) WITH count(*) AS n {SLOW} RETURN c"
        write = pool.submit(query, writer, staged)
        wait_for(lambda: server.metric("store_data_bytes") > 3 << 20 or write.done(), "staged commits", 120)
        assert query(client, "MATCH (n) RETURN count(n)") == [[1]]
        with pytest.raises(redis.ResponseError, match="Query timed out"):
            query(client, "CREATE ()", "TIMEOUT", 10)
        kill(graph_processes(server.pids().values()))
        with pytest.raises(redis.ResponseError, match="UNKNOWN"):
            write.result()
    assert query(client, "MATCH (n) RETURN count(n)") == [[1]]
    assert query(client, "CREATE (n:P) WITH n MATCH (m:P) RETURN id(n), count(m)") == [[1, 2]]
    wait_for(lambda: server.metric("graph_commits_total") > before, "commits to be counted")


def test_indexes_are_filled_and_ghosts_are_swept_in_steps(server, client):
    query(client, "CREATE (h:Hub) WITH h UNWIND range(1, 5100) AS k CREATE (h)-[:R]->(:P {k: k})-[:R]->(h)")
    assert b"Indices created: 1" in query(client, "CREATE INDEX FOR (p:P) ON (p.k)")
    assert query(client, "CALL db.indexes() YIELD status") == [[b"OPERATIONAL"]]
    swept = client.execute_command("GRAPH.MEMORY", "USAGE", "g")[-1] - 10200 * 50
    assert b"Relationships deleted: 10200" in query(client, "MATCH (h:Hub) DELETE h")
    assert query(client, "MATCH (p:P) WHERE p.k > 5000 RETURN count(p), max(indegree(p))") == [[100, 0]]
    wait_for(lambda: client.execute_command("GRAPH.MEMORY", "USAGE", "g")[-1] < swept, "the sweeper", 120)
    wait_for(lambda: server.metric("graph_ghosts") == 0, "the ghost to go", 120)
    assert query(client, "MATCH (p:P) RETURN max(indegree(p) + outdegree(p))") == [[0]]


def test_a_partitioned_copy_reports_its_cut(client):
    tables = table(b"P", [b"n"], [[at] for at in range(4500)]), table(b"K", [], [[at, at + 4100] for at in range(400)])
    client.execute_command("GRAPH.BULK", "g", "BEGIN", 4500, 400, 1, 1, *tables)
    *reply, cut = client.execute_command("GRAPH.COPY", "g", "copy", "PARTITION")
    assert reply == [b"relationships", 400, b"cut_before", 400, b"cut_after"] and cut < 40
    assert query(client, "MATCH (a)-->(b) RETURN b.n - a.n, count(*)", name="copy") == [[4100, 400]]


def test_maxmemory_is_not_used_up_by_a_refused_write_or_by_former_values(server, client):
    query(client, "UNWIND range(1, 20) AS i CREATE (:Doc {t: 'apple'})")
    query(client, "CREATE FULLTEXT INDEX FOR (d:Doc) ON (d.t)")
    wait_for(lambda: server.metric("store_data_bytes") < 1 << 20, "earlier graphs to be gone")
    client.config_set("maxmemory", 4 << 20)
    try:
        blobs = f"UNWIND range(1, 300) AS i CREATE ({{b: '{'x' * 100_000}'}})"
        with pytest.raises(redis.exceptions.OutOfMemoryError):
            query(client, f"MATCH (d:Doc) SET d.t = 'pear' WITH count(*) AS n {blobs}")
        assert query(client, "CALL db.idx.fulltext.queryNodes('Doc', 'apple') YIELD node RETURN count(node)") == [[20]]
        wait_for(lambda: server.metric("store_data_bytes") < 1 << 19, "the space to come back")
        for turn in range(50):
            query(client, f"MATCH (d:Doc) SET d.other = '{turn:06000}'")
    finally:
        client.config_set("maxmemory", 0)


def test_a_loaded_graph_survives_eviction_a_restart_and_a_backup(tmp_path):
    edges = [[at, (at * 7 + 1) % 5000, at] for at in range(5000)]
    tables = table(b"P:Q", [b"n"], [[at] for at in range(5000)]), table(b"K", [b"w"], edges)
    totals = "MATCH (a:Q)-[e:K]->(b) RETURN count(e), sum(e.w - a.n), sum(b.n)"
    with node(tmp_path, PATIENT) as first, connect(first) as client:
        assert not graph_processes(first.pids().values())
        loaded = client.execute_command("GRAPH.BULK", "g", "BEGIN", 5000, 5000, 1, 1, *tables)
        assert loaded == b"5000 nodes created, 5000 relations created"
        client.set("other", 1)
        with pytest.raises(redis.ResponseError, match="cannot hold the key g "):
            client.execute_command("SYNC")
        client.config_set("maxmemory-policy", "allkeys-random", "maxmemory", 1)
        wait_for(lambda: client.keys() == [b"g"], "the other key to be evicted")
        client.config_set("maxmemory", 0)
        first.stop()
        run_verb("check", "--data-dir", str(first.data_dir))
        first.start()
        run_verb("backup", "--data-dir", str(first.data_dir), str(tmp_path / "backup"))
    (tmp_path / "second").mkdir()
    run_verb("restore", str(tmp_path / "backup"), "--data-dir", str(tmp_path / "second" / "data"))
    with node(tmp_path / "second", PATIENT, workers=2) as second, connect(second) as client:
        assert query(client, totals) == [[5000, 0, sum(range(5000))]]


def test_a_node_without_the_extra_says_what_is_missing(tmp_path):
    lacking = version(tmp_path / "program", "nodedb_node/host/extras.py", '"scipy"', '"absent"')
    env = {"PYTHONPATH": str(lacking)}
    with node(tmp_path, env=env) as server, connect(server) as client:
        with pytest.raises(redis.ResponseError, match=r"needs the package absent .*\[graph\]"):
            query(client, "RETURN 1")
        assert client.set("k", 1)


@pytest.mark.cluster
def test_a_cluster_keeps_a_graph_whole_through_splits_new_leaders_and_deaths(tmp_path):
    with three_nodes(tmp_path) as cluster:
        at = ("--data-dir", str(cluster.data_dir(1)))
        clients = GraphClients([cluster.port(number) for number in cluster.numbers], 3, run_seed())

        def progress():
            goal = clients.done["graph audits"] + 6
            wait_for(lambda: clients.done["graph audits"] >= goal or clients.strange, "the clients to go on", 120)

        def home(graph=GRAPH):
            vshard = home_vshard(graph.encode())
            return next(row for row in cluster.overview(1).groups if row.vshards[0] <= vshard <= row.vshards[1])

        wait_for(lambda: cluster.overview(1).status.settled, "placement to settle", 90)
        clients.start()
        try:
            progress()
            run_verb("group", "split", str(home().group), *at)
            progress()
            run_verb("group", "transfer", str(home().group), "2" if home().leader != 2 else "3", *at)
            progress()
            leader = cluster.places(cluster.document(1))[wait_for(lambda: home().leader, "a leader")]
            kill(graph_processes(cluster.pids(leader)))
            progress()
            cluster.signal(leader, signal.SIGKILL)
            progress()
        finally:
            clients.stop()
        clients.read_all()
        assert clients.strange == [] and clients.done["graph transfers"] > 0

        cluster.spawn(leader)
        wait_for(lambda: not cluster.missing() and cluster.leaders_are_balanced(), "the node to be back", 120)
        leader = cluster.places(cluster.document(1))[wait_for(lambda: home("counters").leader, "a leader")]
        exact = [EngineClient(GRAPH_WRITE, cluster.port(other)) for other in [*cluster.numbers] * 4 if other != leader]
        with RunningClients(exact):
            wait_for(lambda: all(len(one.waits) > 3 for one in exact), "the first writes", 120)
            cluster.signal(leader, signal.SIGKILL)
            goal = max(len(one.waits) for one in exact) + 3
            wait_for(lambda: all(len(one.waits) > goal for one in exact), "the writes after the kill", 120)
        assert not [one.errors for one in exact if one.errors]


def test_a_few_reads_start_no_further_process(tmp_path):
    with Node(tmp_path, {"clients.deadline_ms": 60_000}, workers=3) as server:
        query(server.start().client(), "CREATE (:P {n: 7})")
        for port in server.worker_ports:
            assert query(redis.Redis(port=port, protocol=2), "MATCH (p:P) RETURN p.n") == [[7]]
        assert len(graph_processes(server.pids().values())) == 1
