"""Real nodes join by RDMA: on the twin of verbs everywhere, and on libibverbs where there is a device."""

# Proves: M32

import ipaddress
import os
import random
import re
import signal
import time
from dataclasses import dataclass, field

import pytest
import redis

from nodedb_node.errors import StartError
from tests.process.node import wait_for
from tests.transport.rdma import twin
from tools.support.cluster import LocalCluster, run_verb
from tools.support.ports import free_ports

pytestmark = [pytest.mark.process, pytest.mark.cluster]

WAIT_S = 900 if "VERBS_REQUIRED" in os.environ else 120  # the guest is emulated
VALUES = {f"{{one}}{n}": random.Random(n).randbytes(300_000) for n in range(20)} | {f"k{n}": b"v" for n in range(200)}
SETTINGS = {
    "NODEDB_RDMA_MODE": "on",
    "NODEDB_PEERS_MULTICAST": "",
    "NODEDB_STORE_LOG_BYTES_MAX": str(1 << 20),
    "NODEDB_WAL_SEGMENT_BYTES": str(20 << 20),
    "NODEDB_SUPERVISE_STALL_MS": "600000",
    "NODEDB_CLIENTS_DEADLINE_MS": "120000",
}


@dataclass
class Nodes(LocalCluster):
    """Each process runs twin.install() first."""

    more: dict = field(default_factory=dict)  # of the environment of nodes that start from now on
    printed: set = field(default_factory=set)

    def environment(self, node):
        return super().environment(node) | self.more | {"PYTHONPATH": f"{self.directory}/site:{self.checkout}"}

    def verb(self, line):
        done = self.node(1).run(*line.split())
        return done.stdout + done.stderr

    def join(self, node):
        self.spawn(node, *run_verb("token", "create", "--data-dir", str(self.data_dir(1))).split()[2:])
        self.nodes = node
        wait_for(lambda: self.shown("msg=ready", node), f"node {node} to serve", WAIT_S)
        wait_for(lambda: self._holds_all(node), f"node {node} to hold every group", WAIT_S)
        hashes = wait_for(self._equal_hashes, "equal hashes", WAIT_S)
        with redis.Redis(port=self.port(node), socket_timeout=WAIT_S) as client:
            assert client.get("{one}7") == VALUES["{one}7"]
        print(f"node {node} has joined:\n{hashes}")
        for number in self.numbers:
            for name in ("rdma_bytes_total", "rdma_fallbacks_total"):
                print(f"node {number}: nodedb_{name} {self.node(number).metric(name)}")

    def shown(self, text, node):
        """Prints the log lines that show progress, and looks for the text in a node's log."""
        time.sleep(WAIT_S / 500)  # looking takes CPU from the nodes
        for number in self.numbers:
            for line in re.findall(r".*(?:RDMA|snapshot|msg=ready|level=error|nodedb-node: ).*\n", self.log_of(number)):
                if line not in self.printed:
                    self.printed.add(line)
                    print(f"node {number}: {line}", end="", flush=True)
        return text in self.log_of(node)

    def _holds_all(self, node):
        self.shown("", node)
        try:
            found = self.document(node)
        except StartError:  # a busy machine
            return False
        return sum(row.applied > 0 for row in found.replicas) == found.groups

    def _equal_hashes(self):
        said = self.verb("hash compare")
        assert "DIFFERS" not in said
        return said if re.search(r"^(\d+) of \1 groups are equal", said, re.MULTILINE) else None


@pytest.fixture(params=["twin", "real"])
def cluster(request, tmp_path):
    """One node whose log no longer reaches back to its first entry."""
    if request.param == "twin":
        host, directory = twin.HOST, str(tmp_path / "site")
    elif isinstance(port := twin.real_port(), str):
        pytest.skip(port)
    else:
        host, directory = str(ipaddress.ip_address(port.gid[12:])), ""
    (tmp_path / "site").mkdir()
    (tmp_path / "site/sitecustomize.py").write_text("from tests.transport.rdma import twin\ntwin.install()\n")
    settings = SETTINGS | {"NODEDB_PEERS_BIND": host, "VERBS_TWIN": directory}
    nodes = Nodes(str(tmp_path), 1, 1, free_ports(400) - 100, "mtls", settings)
    try:
        nodes.spawn(1)
        wait_for(lambda: nodes.shown("msg=ready", 1), "the first node to serve", WAIT_S)
        with redis.Redis(port=nodes.port(1), socket_timeout=WAIT_S) as client:
            for _ in range(2):
                for key, value in VALUES.items():
                    client.set(key, value)
            wait_for(lambda: "msg=checkpoint" in nodes.log_of(1), "a checkpoint", WAIT_S)
        yield nodes
    finally:
        for node in filter(nodes.pid, nodes.numbers):
            nodes.signal(node, signal.SIGKILL)


def test_a_node_joins_by_rdma_and_the_next_survives_a_queue_pair_in_the_error_state(cluster):
    address = f"{cluster.settings['NODEDB_PEERS_BIND']}:{cluster.port(1, 3)}"
    said = cluster.verb(f"peer ping {address} --rdma --count 3 --mib 2 --timeout 60")
    print(said)
    assert re.search(r"^rdma \d+ MB/s$", said, re.MULTILINE)

    cluster.join(2)
    assert cluster.node(1).metric("rdma_bytes_total") > 0 and cluster.node(2).metric("rdma_bytes_total") > 0
    assert "carrier=rdma" in cluster.log_of(1)

    before = sum(cluster.node(node).metric("rdma_fallbacks_total") for node in (1, 2))
    cluster.more = {"VERBS_STOP_AT": "5"}
    cluster.join(3)
    assert cluster.node(3).metric("rdma_bytes_total") > 0
    # The sender always notices. The receiver may get the request to close before it sees the error itself.
    assert "RDMA failed; the snapshot continues by QUIC" in cluster.log_of(1) + cluster.log_of(2)
    assert sum(cluster.node(node).metric("rdma_fallbacks_total") for node in (1, 2)) > before
