"""For each engine, one repetition that creates something under a new name, uses it, and drops it."""

import os
import signal
import struct
from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

import httpx

from nodedb_node.cli.ask import AdminClient
from nodedb_node.client import Connection, ErrorReply, Refused
from nodedb_node.rpc.orders import SuccessReply, TransferLeadership
from tests.clients import remoteread, remotewrite
from tools.support import live
from tools.support.cluster import LocalCluster
from tools.support.node import HOST, Failed, wait_for


@dataclass
class Client:
    cluster: LocalCluster
    link: Connection

    def run(self, *commands: str | tuple[str | bytes, ...]) -> None:
        """Runs the commands in turn. One that is a string is split at its spaces."""
        for command in commands:
            (reply,) = self.link.values([command.split() if isinstance(command, str) else command])
            if isinstance(reply, ErrorReply):
                raise Failed(f"{command}: {reply}")

    def sql(self, *statements: str) -> None:
        self.run(*(("SQL", statement) for statement in statements))


class Workload(NamedTuple):
    repeat: Callable[[Client, str], None]  # gets a new name
    repetitions: int  # in a round
    prepare: tuple[str, ...] = ()  # SQL statements
    needs_cluster: bool = False


def keys(client: Client, name: str) -> None:
    client.run(f"SET {name} 1 EX 1000000")  # outlasts a day's jump of the date
    client.run(f"HSET {name}:h a 1", f"RPUSH {name}:l a", f"ZADD {name}:z 1 a")
    client.run(f"XADD {name}:x * a 1", f"XGROUP CREATE {name}:x g 0", f"XREADGROUP GROUP g c STREAMS {name}:x >")
    client.run(f'JSON.SET {name}:j $ {{"a":1}}', f"RENAME {name} {name}:s", f"BLPOP {name}:l 1")
    client.run(f"DEL {name}:s {name}:h {name}:z {name}:x {name}:j")


def transactions(client: Client, name: str) -> None:
    client.run(f"WATCH {name}:a {name}:b", "MULTI", f"SET {name}:a 1", f"SET {name}:b 1", "EXEC")
    client.run(("EVAL", "return redis.call('DEL', KEYS[1], KEYS[2])", "2", f"{name}:a", f"{name}:b"))


def connections(client: Client, name: str) -> None:
    with Connection.to(HOST, client.cluster.port(1)) as link:
        Client(client.cluster, link).run(f"CLIENT SETNAME {name}", f"GET {name}", f"SUBSCRIBE {name}")
        client.run(f"PUBLISH {name} news")


def users(client: Client, name: str) -> None:
    client.run(f"ACL SETUSER {name} on nopass ~{name}:* +get", f"ACL DELUSER {name}")


def functions(client: Client, name: str) -> None:
    code = f"#!lua name={name}\nredis.register_function('{name}', function() return 1 end)"
    client.run(("FUNCTION", "LOAD", code), f"FCALL {name} 0", f"FUNCTION DELETE {name}")


def search(client: Client, name: str) -> None:
    client.run(f"FT.CREATE {name} PREFIX 1 {name}: SCHEMA body TEXT n NUMERIC", f"HSET {name}:1 body {name} n 1")
    client.run(f"FT.SEARCH {name} {name}", f"FT.DROPINDEX {name}", f"DEL {name}:1")


def vector_sets(client: Client, name: str) -> None:
    client.run(*(("VADD", name, "FP32", struct.pack("<2f", 1, number), f"m{number}") for number in range(4)))
    client.run(f"VSIM {name} ELE m1", f"DEL {name}")


def series(client: Client, name: str) -> None:
    port = client.cluster.port(1, 1)
    body = remotewrite.request_v1(({"__name__": "churn", "pod": name}, [(1, 1.0)]))
    HTTP.post(f"http://{HOST}:{port}/api/v1/write", content=body, headers=remotewrite.FIRST).raise_for_status()
    body = remoteread.request([("pod", "=~", f"{name}|other")], chunks=True)
    HTTP.post(f"http://{HOST}:{port}/api/v1/read", content=body, headers=remotewrite.FIRST).raise_for_status()
    client.run(("DEL", *client.link.call(b"TS.QUERYINDEX", f"pod={name}".encode())))


def graph_nodes(client: Client, name: str) -> None:
    client.run(("GRAPH.QUERY", "steady", f"CREATE (:User {{name: '{name}'}})-[:OWNS]->(:Device)"))
    client.run(("GRAPH.QUERY", "steady", "MATCH (n) DETACH DELETE n"))


def graphs(client: Client, name: str) -> None:
    client.run(("GRAPH.QUERY", name, "CREATE (:User)-[:OWNS]->(:Device)"))
    client.run(("GRAPH.QUERY", name, "MATCH (n:User) RETURN count(n)"), f"GRAPH.DELETE {name}")


def arrays(client: Client, name: str) -> None:
    client.run(f"ARRAY.CREATE {name}/t float32 SHAPE 8 TILE 4", f"ARRAY.SET {name}/t 0:2 1 2")
    client.run(f"ARRAY.AGG {name}/t : mean", f"ARRAY.DROP {name}")


def tables(client: Client, name: str) -> None:
    client.sql(f"CREATE TABLE {name} (id int PRIMARY KEY, n int)", f"INSERT INTO {name} VALUES (1, 1)")
    client.sql(f"SELECT sum(n) FROM {name}", f"DROP TABLE {name}")


def failing_statements(client: Client, name: str) -> None:
    for statement in f"SELECT {name} FROM once", f"SELECT * FROM {name}", "INSERT INTO once VALUES (1)", name:
        try:
            client.link.call(b"SQL", statement.encode())
        except Refused:
            continue
        raise Failed(f"{statement} has not failed")


def queue_table(client: Client, name: str) -> None:
    client.sql(f"INSERT INTO jobs VALUES ('{name}', 'new')", "SELECT count(*) FROM jobs WHERE state = 'new'")
    client.sql(f"UPDATE jobs SET state = 'done' WHERE id = '{name}'", f"DELETE FROM jobs WHERE id = '{name}'")


def joins(client: Client, name: str) -> None:
    client.sql("SELECT count(*) FROM pairs a JOIN pairs b ON a.n = b.n")


def leader_transfers(client: Client, name: str) -> None:
    cluster = client.cluster
    admin = AdminClient(data_dir=str(cluster.data_dir(1)))
    for leader in 2, 1:
        admin.send_request(TransferLeadership(0, leader), SuccessReply)
        wait_for(lambda leader=leader: cluster.overview(1).groups[0].leader == leader, "the new leader")
        keys(client, name)


def killed_workers(client: Client, name: str) -> None:
    cluster, last = client.cluster, client.cluster.nodes

    def worker() -> int:
        return next((pid for pid, title in live.children(cluster.pid(last)).items() if title == "nodedb-worker-0"), 0)

    killed = wait_for(worker, "a worker")
    os.kill(killed, signal.SIGKILL)
    wait_for(lambda: worker() not in (0, killed) and not cluster.missing(), "the worker's return", 120)
    keys(client, name)


HTTP = httpx.Client(verify=False, timeout=60)
WORKLOADS = {
    "keys": Workload(keys, 300),
    "transactions": Workload(transactions, 300),
    "connections": Workload(connections, 300),
    "users": Workload(users, 100),
    "functions": Workload(functions, 700),  # the script cache keeps 32 KB for each, up to 64 MiB
    "search": Workload(search, 100),
    "vector-sets": Workload(vector_sets, 200),
    "series": Workload(series, 200),
    "graph-nodes": Workload(graph_nodes, 300),
    "graphs": Workload(graphs, 100),
    "arrays": Workload(arrays, 100),
    "tables": Workload(tables, 100),
    "failing-statements": Workload(
        failing_statements, 300, ("CREATE TABLE once (id int PRIMARY KEY)", "INSERT INTO once VALUES (1)")
    ),
    "queue-table": Workload(queue_table, 300, ("CREATE TABLE jobs (id text PRIMARY KEY, state text)",)),
    # DuckDB keeps about 4 KB for each join, until it purges them at 32,768 records in each of its queues.
    "joins": Workload(
        joins, 4000, ("CREATE TABLE pairs (id int PRIMARY KEY, n int)", "INSERT INTO pairs VALUES (1, 1), (2, 2)")
    ),
    "leader-transfers": Workload(leader_transfers, 10, needs_cluster=True),
    "killed-workers": Workload(killed_workers, 3, needs_cluster=True),
}
