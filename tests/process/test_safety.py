"""Commands that could cost a cluster its majority, and the probes for a rolling restart. The tests share three nodes,
of which the third is down at first."""

import shutil
import signal
import urllib.error
import urllib.request

import pytest
import redis
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from nodedb_node.cli.peer import load_node_credentials
from nodedb_node.host.datadir import read_node_identity
from nodedb_node.membership.cluster import lane_number
from nodedb_node.multiraft import wire
from nodedb_node.multiraft.messages import LaneHeartbeat
from nodedb_node.rpc.frame import Kind
from nodedb_node.rpc.messages import Type
from nodedb_node.transport.credentials.authority import SigningKey
from nodedb_node.transport.interface import Address, Answer, Message
from tests.process.node import BUSY_MACHINE, wait_for
from tests.transport.kit import QuicStage
from tools.support.cluster import HOST, Failed, LocalCluster, down, run_verb
from tools.support.ports import free_ports

pytestmark = [pytest.mark.process, pytest.mark.cluster]
WAIT_S = 90


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    found = LocalCluster(
        str(tmp_path_factory.mktemp("cluster")), 3, 1, free_ports(400) - 100, "mtls", dict(BUSY_MACHINE)
    )
    try:
        found.up()
        wait_for(lambda: probe(found, 1, "/stopz")[0] == 200, "a node to be spare", WAIT_S)
        found.signal(3, signal.SIGTERM)
        yield found
    finally:
        down(found)


def probe(cluster, node, path):
    try:
        with urllib.request.urlopen(f"http://{HOST}:{cluster.port(node, 1)}{path}", timeout=30) as answer:
            return answer.status, answer.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()
    except OSError as error:
        return 0, str(error)


def certificate(cluster, node):
    """The node's id, its pin and the serial."""
    node_id = read_node_identity(str(cluster.data_dir(node))).node_id
    return cluster.node(1).verb("cert", "pins", "--node", node_id).splitlines()[1].split()[:3]


def test_a_node_that_serves_may_not_be_stopped_while_another_is_down(cluster):
    wait_for(lambda: probe(cluster, 1, "/readyz")[0] == 200, "the others to serve", WAIT_S)
    code, text = probe(cluster, 1, "/stopz")
    assert code == 503 and "without node 1, groups 0, 1, " in text and "node 3 running" in text


def test_no_change_of_certificates_cuts_a_needed_node_off(cluster, tmp_path):
    node_id, pin, serial = before = certificate(cluster, 2)
    request = x509.load_der_x509_csr(SigningKey.make().request("x")).public_bytes(Encoding.PEM)
    (tmp_path / "csr").write_bytes(request)
    with pytest.raises(Failed, match=r"cuts node 2 off .* groups 0, 1, .* no majority: .*node 3 running.*--force"):
        cluster.node(1).verb("cert", "revoke", serial)
    for words in (
        ("remove", node_id, "--yes"),
        ("pins", "--node", node_id, "--drop", pin),
        ("issue", "--node", node_id, "--csr", tmp_path / "csr"),
    ):
        with pytest.raises(Failed, match=r"cuts node 2 off .* this node must run to check"):
            cluster.node(3).verb("cert", *words)
    with pytest.raises(Failed, match="node 1 and node 3 would be cut off when their certificates expire"):
        cluster.node(1).verb("cert", "keepers", node_id)
    assert certificate(cluster, 2) == before


def test_a_member_neither_goes_on_alone_nor_cuts_its_log_beside_running_nodes(cluster, tmp_path):
    with pytest.raises(Failed, match="a connection to node 1 and node 2 succeeded"):
        cluster.node(3).verb("recover", "--yes")
    copy = shutil.copytree(cluster.data_dir(3), tmp_path / "copy", ignore=shutil.ignore_patterns("store"))
    with min(copy.glob("layout-*/worker-0/wal/wal-*")).open("r+b") as segment:
        segment.write(b"damaged!")
    with pytest.raises(Failed, match="the other nodes refill it"):
        run_verb("wal", "cut", str(copy), "--yes")
    assert "cut-wal-" in run_verb("wal", "cut", str(copy), "--yes", "--force")


# Proves: N25, M30
def test_a_raft_message_with_a_forged_origin_ends_the_session(cluster):
    """The test takes the place of node 3's worker, with that node's certificate."""
    own, other = (read_node_identity(str(cluster.data_dir(node))) for node in (3, 1))
    credentials = load_node_credentials(str(cluster.data_dir(3)), False, own.cluster_id, own.node_id)
    life = next(one.generation for one in cluster.document(1).lanes[1].peers if one.peer == own.node_id)
    stage, answers = QuicStage(), []
    try:
        player = stage.start(own.node_id, life + 1, lane=1, credentials=credentials, cluster_id=own.cluster_id)
        hub = player.transport
        hub.add_peer(other.node_id, 1, Address(HOST, cluster.port(1, 40)))
        stage.run(lambda: hub.link_of(other.node_id, 1) is not None, WAIT_S)

        def claim(node):
            beat = LaneHeartbeat(lane_number(node, 0), life + 1, 1, 1, 0, 1000, 0)
            for kind, body in wire.encode_frames([beat], None):
                hub.send(other.node_id, 1, kind, Message(Type.RAFT, body))

        claim(3)
        hub.call(other.node_id, 1, Kind.CONTROL, Message(Type.ECHO, b"here"), 30_000, answers.append)
        stage.run(lambda: answers, WAIT_S)
        assert answers == [Answer(b"here")] and not hub.stats.refused_out
        claim(2)
        stage.run(lambda: hub.stats.refusals.get("out.spoofed"), WAIT_S)
    finally:
        stage.close()
    assert "a peer claims to be another node" in cluster.log_of(1)


def test_a_restarted_node_is_ready_only_when_it_has_caught_up(cluster):
    with redis.Redis(port=cluster.port(1)) as one:
        for n in range(100):
            one.set(f"key{n}", bytes(100_000))
    cluster.spawn(3)
    wait_for(lambda: probe(cluster, 3, "/readyz")[0] == 200, "the node to be ready", WAIT_S)
    assert not [row for node in (1, 2) for row in cluster.document(node).replicas if row.can_lose == 0]
    assert "[+] replicas ok" in probe(cluster, 3, "/readyz?verbose")[1]
    wait_for(lambda: probe(cluster, 1, "/stopz") == (200, "ok\n"), "the next node to be spare", WAIT_S)


def test_of_two_revocations_at_different_nodes_the_second_is_refused(cluster):
    serials = {node: certificate(cluster, node)[2] for node in (1, 3)}
    assert "is revoked" in cluster.node(1).verb("cert", "revoke", serials[3])
    with pytest.raises(Failed, match="no majority"):
        cluster.node(2).verb("cert", "revoke", serials[1])
    with redis.Redis(port=cluster.port(2)) as one:
        assert one.mset({f"key{n}": n for n in range(100)})
