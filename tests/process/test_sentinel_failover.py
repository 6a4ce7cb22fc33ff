"""The Sentinel ports of four nodes and their mirror, with unchanged clients that must go on writing.

The tests share the clusters, and each leaves them as it has found them, except for the last two.
"""

import os
import re
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager, suppress

import pytest

from tests.clients.reference import redis_server
from tests.process import installs
from tests.process.cluster import three_nodes
from tests.process.node import ROOT, wait_for
from tests.process.test_archive import verb
from tools.support.cluster import SENTINEL_PORT_OFFSET, Failed, LocalCluster, down, run_verb
from tools.support.ports import free_ports
from tools.support.raw import RawConnection
from tools.support.wire import Connection

pytestmark = [pytest.mark.process, pytest.mark.cluster]
CLIENTS = ROOT / "tests/clients/failover"
PATIENCE_S = 120


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    settings = {"CLIENTS_SENTINEL_PORT": "1", "CLIENTS_SENTINEL_MASTER": "each"}
    with three_nodes(tmp_path_factory.mktemp("source"), nodes=4, **settings) as running:
        yield running


def sentinel(cluster, node):
    return cluster.port(node, SENTINEL_PORT_OFFSET)


def call(port, *words):
    with Connection(port, PATIENCE_S) as link:
        return link.call(*words)


def named(port):
    """The port of the master that this Sentinel port names, if it names one."""
    with suppress(ConnectionError):
        return (address := call(port, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")) and int(address[1])


def listed(port, kind):
    with suppress(ConnectionError):
        rows = call(port, "SENTINEL", kind, "mymaster")
        return {int(row[row.index(b"port") + 1]) for row in rows}


def ports_without(cluster, node, offset=0):
    return {cluster.port(other, offset) for other in cluster.numbers if other != node}


def await_whole(cluster):
    def is_whole(node):
        port = sentinel(cluster, node)
        others = [ports_without(cluster, node), ports_without(cluster, node, SENTINEL_PORT_OFFSET)]
        return named(port) == cluster.port(node) and [listed(port, "SLAVES"), listed(port, "SENTINELS")] == others

    wait_for(lambda: all(map(is_whole, cluster.numbers)), "each node to name itself and the others", PATIENCE_S)


@contextmanager
def subscriber(port):
    with Connection(port, PATIENCE_S) as link:
        assert link.call("SUBSCRIBE", "+switch-master") == [b"subscribe", b"+switch-master", 1]
        yield link


def next_switch(link, old_port):
    """The port to which the clients of that one are sent."""
    while True:
        name, _, old, _, new = link.read()[2].split()
        if (name, int(old)) == (b"mymaster", old_port):
            return int(new)


def shape(reply):
    """Without the values of maps' fields, and with one entry of a list of maps."""
    reply = re.sub(rb"\$\d+\r\n", b"$", reply)
    entries = re.split(rb"(?=[*%]\d\d\r\n\$name\r\n)", reply)
    if len(entries) > 1:
        head, *parts = entries[1].split(b"\r\n")
        return entries[0][:1], head, parts[::2], {part[:1] for part in parts[1::2]}
    return re.sub(rb"[$:][\d.a-f]+\r\n", b"#", reply)


@pytest.mark.parametrize("protocol", [2, 3])
def test_replies_have_the_shapes_of_redis_sentinel(cluster, witness, protocol):
    await_whole(cluster)
    lines = [f"HELLO {protocol}", "ROLE", "PING", "PING a", "PING a b", "SENTINEL", "SENTINEL MASTER", "SENTINEL X"]
    for word in ("GET-MASTER-ADDR-BY-NAME", "master", "REPLICAS", "SLAVES", "SENTINELS"):
        lines += [f"SENTINEL {word} mymaster", f"SENTINEL {word} other"]
    lines += ["SENTINEL MASTERS", "SENTINEL MYID", "CLIENT GETNAME", "CLIENT SETNAME x", "CLIENT GETNAME", "CLIENT ID"]
    lines += ["AUTH x", "UNSUBSCRIBE", "SUBSCRIBE x", "PSUBSCRIBE *x", "PING", "PING x", "UNSUBSCRIBE", "PUNSUBSCRIBE"]
    with RawConnection(witness) as theirs, RawConnection(sentinel(cluster, 1)) as ours:
        for line in lines:
            argv = line.encode().split()
            assert shape(ours.run(*argv)) == shape(theirs.run(*argv)), line


@pytest.fixture(scope="module")
def witness(tmp_path_factory):
    """The port of a Redis Sentinel that knows a master, a replica and another Sentinel."""
    directory = tmp_path_factory.mktemp("witness")
    with ExitStack() as stack:
        options = "--dir", str(directory), "--repl-diskless-sync-delay", "0"
        master = stack.enter_context(redis_server(*options))
        stack.enter_context(redis_server(*options, "--replicaof", "127.0.0.1", str(master)))
        wait_for(lambda: b"state=online" in call(master, "INFO"), "the replica", PATIENCE_S)
        for name in "ab":
            lines = f"monitor mymaster 127.0.0.1 {master} 2", "down-after-milliseconds mymaster 3600000"
            (directory / name).write_text("".join(f"sentinel {line}\n" for line in lines))
            port = stack.enter_context(redis_server(sentinel_file=str(directory / name)))
        wait_for(lambda: listed(port, "SENTINELS") and listed(port, "REPLICAS"), "the Sentinels", PATIENCE_S)
        yield port


def test_a_node_that_stops_sends_its_clients_to_another(cluster):
    await_whole(cluster)
    with subscriber(sentinel(cluster, 3)) as own, subscriber(sentinel(cluster, 1)) as other:
        cluster.signal(3, signal.SIGTERM)
        assert next_switch(own, cluster.port(3)) in ports_without(cluster, 3)
        assert next_switch(other, cluster.port(3)) == cluster.port(1)
    cluster.spawn(3)


def test_a_node_that_is_cut_off_names_nobody_and_closes_its_connections(cluster):
    await_whole(cluster)
    frozen = [pid for node in (2, 3, 4) for pid in cluster.pids(node)]
    with (
        Connection(cluster.port(1), PATIENCE_S) as idle,
        Connection(cluster.port(1, 10), PATIENCE_S) as of_cluster_client,
    ):
        assert idle.call("PING") == of_cluster_client.call("PING") == b"PONG"
        try:
            for pid in frozen:
                os.kill(pid, signal.SIGSTOP)
            with pytest.raises(ConnectionError):
                idle.read()
            wait_for(lambda: listed(sentinel(cluster, 1), "SENTINELS") == set(), "the last peer to be missed")
            assert named(sentinel(cluster, 1)) is None and call(sentinel(cluster, 1), "SENTINEL", "MASTERS") == []
            assert "cannot reach a majority" in str(call(sentinel(cluster, 1), "SENTINEL", "MASTER", "mymaster"))
            assert of_cluster_client.call("PING") == b"PONG"
        finally:
            for pid in frozen:
                os.kill(pid, signal.SIGCONT)
    await_whole(cluster)


class Writers:
    """The clients, each as a program that prints a line for every write."""

    def __init__(self, directory, stack):
        self.directory, self.stack, self.names = directory, stack, []

    def start(self, ports):
        python, words = (
            installs.python_with(ROOT / "tests/clients/applications/requirements.txt"),
            list(map(str, ports)),
        )
        environment = {"NODE_PATH": str(installs.javascript_packages(CLIENTS)), "SENTINEL_PORTS": " ".join(words)}
        programs = {
            "redis-py": [sys.executable, "write.py", *words],
            "ioredis": ["node", "write.cjs", *words],
            # It takes the first answer, so it gets only one node of each cluster, and has to discover the others.
            "go-redis": [installs.go_program(CLIENTS / "write.go"), words[0], words[-1]],
            "celery": [python, "tasks.py"],
        }
        self.names = list(programs)
        programs["worker"] = [python, "-m", "celery", "-A", "tasks", "worker", "-c", "1", "--without-mingle"]
        for name, argv in programs.items():
            out, err = (self.stack.enter_context((self.directory / (name + end)).open("w")) for end in (".out", ".err"))
            process = subprocess.Popen(
                argv, cwd=CLIENTS, env=os.environ | environment, stdout=out, stderr=err, start_new_session=True
            )
            self.stack.callback(process.wait)
            self.stack.callback(os.killpg, process.pid, signal.SIGKILL)

    def go_on(self, after):
        """Two more lines, because the first may be of a write from before."""
        counts = {name: self.count(name) for name in self.names}
        for name, count in counts.items():
            wait_for(lambda: self.count(name) >= count + 2, f"{name} {after}; see {self.directory}", PATIENCE_S)  # noqa: B023

    def count(self, name):
        return (self.directory / f"{name}.out").read_text().count("\n")


def role(port):
    with suppress(ConnectionError):
        return call(port, "ROLE")[0]


def switches(cluster):
    """On a busy machine the mirror may lag for longer than the command waits."""
    try:
        return run_verb("mirror", "switch", "--data-dir", str(cluster.data_dir(2)))
    except Failed as error:
        assert "does not follow within a second" in str(error)


def test_clients_go_on_writing_after_a_kill_a_switch_and_a_promotion(cluster, tmp_path):
    await_whole(cluster)
    here = "--data-dir", cluster.data_dir(2)
    mirror = LocalCluster(str(tmp_path), 1, 2, free_ports(100) - 100, "mtls", cluster.settings)
    of_mirror = sentinel(mirror, 1)
    with ExitStack() as stack:
        mirror.spawn(1, *verb("mirror", "token", *here).split()[2:])
        stack.callback(down, mirror)
        writers = Writers(tmp_path, stack)
        writers.start([*(sentinel(cluster, node) for node in cluster.numbers), of_mirror])
        mirror.wait_until_serving(1, time.monotonic() + PATIENCE_S)
        verb("mirror", "wait", "--timeout", PATIENCE_S, "--data-dir", mirror.data_dir(1))
        for port in (mirror.port(1), mirror.port(1, 10), mirror.port(1, 11)):
            wait_for(lambda: call(port, "ROLE")[::3] == [b"slave", b"connected"], "the link", PATIENCE_S)  # noqa: B023
            assert b"role:slave" in call(port, "INFO", "replication") and b"replica" in call(port, "HELLO")
        assert named(of_mirror) is None and call(of_mirror, "SENTINEL", "MASTERS") == []
        writers.go_on("to begin")

        cluster.signal(1, signal.SIGKILL)
        writers.go_on("after the kill")
        cluster.spawn(1)
        await_whole(cluster)

        with subscriber(of_mirror) as told:
            wait_for(lambda: switches(cluster), "the mirror to be near enough", 2 * PATIENCE_S)
            assert int(told.read()[2].split()[-1]) == mirror.port(1) == named(of_mirror)
        writers.go_on("after the switch")
        wait_for(
            lambda: {role(cluster.port(node)) for node in cluster.numbers} == {b"slave"}, "the new roles", PATIENCE_S
        )
        assert not any(named(sentinel(cluster, node)) for node in cluster.numbers) and role(mirror.port(1)) == b"master"

        verb("mirror", "wait", "--timeout", PATIENCE_S, *here)
        mirror.signal(1, signal.SIGKILL)
        forwards = 3 if cluster.overview(2).groups[0].leader == 2 else 2  # its reply comes from another node
        assert "promoted" in verb("mirror", "promote", "--data-dir", cluster.data_dir(forwards))
        writers.go_on("after the promotion")


def test_a_node_that_is_drained_names_another(cluster):
    await_whole(cluster)
    with subscriber(sentinel(cluster, 3)) as told:
        verb("node", "drain", 3, "--no-wait", "--data-dir", cluster.data_dir(1))
        assert next_switch(told, cluster.port(3)) in ports_without(cluster, 3)
    assert named(sentinel(cluster, 3)) != cluster.port(3)
    wait_for(lambda: 'this_node="is being drained"' in cluster.log_of(3), "the reason in the log")
