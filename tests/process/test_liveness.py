"""Five real nodes find out who is alive: at rest, with a cut link, under bad datagrams, and when one is lost."""

# Proves: M24, M40

import os
import re
import shutil
import signal
import socket
import time
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import count

import pytest
import redis

from nodedb_node.host.datadir import read_node_identity
from nodedb_node.membership.swim.datagrams import DatagramCodec, pair_key_context
from nodedb_node.membership.swim.messages import MemberState, MemberUpdate, Message, MessageKind
from nodedb_node.routing.table import vshard_of_slot
from nodedb_node.transport.credentials.files import CredentialFiles
from tests.process.cluster import EQUAL
from tests.process.edited_program import version
from tests.process.node import BUSY_MACHINE, wait_for
from tests.transport.test_namespaces import CLONE_NEWNET, libc, run
from tools.support.cluster import HOST, LocalCluster, down, run_verb
from tools.support.ports import free_ports
from tools.support.wire import Connection, slot

pytestmark = [pytest.mark.process, pytest.mark.cluster]

PERIOD_S = 0.5
SETTINGS = BUSY_MACHINE | {"NODEDB_SWIM_PERIOD_MS": "500"}
WAIT_S = 90


@pytest.fixture(scope="module")
def own_network():
    """Whether this thread and its children have a network of their own, in which links may be cut."""
    before = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
    entered = bool(shutil.which("ip")) and libc.unshare(CLONE_NEWNET) == 0
    try:
        if entered:
            run("ip", "link", "set", "lo", "up")
        yield entered
    finally:
        assert not entered or libc.setns(before, CLONE_NEWNET) == 0
        os.close(before)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, own_network):
    directory = tmp_path_factory.mktemp("cluster")
    code = version(directory / "code", "nodedb_node/membership/cluster.py", "AFTER_S = 600", "AFTER_S = 5")
    found = LocalCluster(str(directory), 5, 1, free_ports(700) - 100, "mtls", SETTINGS, str(code))
    try:
        found.up()
        wait_for(found.leaders_are_balanced, "placement to settle", WAIT_S)
        wait_for(lambda: all_alive(found), "all nodes to know each other", WAIT_S)
        yield found
    finally:
        down(found)


def all_alive(cluster):
    return all(cluster.node(node).metric('nodes{state="alive"}') == 4 for node in cluster.numbers)


def node_list(cluster, node):
    return run_verb("node", "list", "--data-dir", str(cluster.data_dir(node)))


def has_lane(cluster, node, other):
    """Whether the workers of these nodes are connected, by the first one's log."""
    peer = cluster.document(other).node_id
    events = re.findall(f'process=worker-0 msg="peer (up|down)" peer={peer} lane=1 ', cluster.log_of(node))
    return events[-1:] == ["up"]


@contextmanager
def cut(cluster, one, other):
    """Drops all packets between two nodes."""
    ports = [f"{cluster.port(node)}:{cluster.port(node, 99)}" for node in (one, other)]
    try:
        for source, target in (ports, ports[::-1]):
            for protocol in ("udp", "tcp"):
                run("iptables", "-A", "INPUT", "-p", protocol, "--sport", source, "--dport", target, "-j", "DROP")
    except (RuntimeError, FileNotFoundError) as error:
        pytest.skip(f"no firewall here: {error}")
    try:
        yield
    finally:
        run("iptables", "-F", "INPUT")


def test_control_lanes_close_at_rest_and_open_for_a_status(cluster):
    def sessions():
        return sum(cluster.node(node).metric('lane_sessions{process="control"}') for node in cluster.numbers)

    wait_for(lambda: sessions() <= 2 * 4, "all lanes but the planner's to close", WAIT_S)
    wait_for(lambda: cluster.document(4).nodes_to_lose == 1, "reports of all nodes", WAIT_S)
    wait_for(lambda: node_list(cluster, 4).count("alive for") == 5, "all nodes to be alive", WAIT_S)


def test_bad_datagrams_are_counted_and_change_nothing(cluster):
    ids = [read_node_identity(str(cluster.data_dir(node))) for node in (1, 2)]
    keys = [CredentialFiles(str(cluster.data_dir(node))).sealing_key() for node in (1, 2)]
    secret = keys[1].shared_secret(keys[0].public, pair_key_context(ids[0].cluster_id, ids[0].node_id, ids[1].node_id))
    slander = Message(MessageKind.PING, 1, 1, 1 << 60, 0, 1 << 60, (MemberUpdate(3, 1 << 60, 0, MemberState.DEAD),))

    def datagram(sender, life, key):
        codec = DatagramCodec(sender, life)
        codec.set_secrets({1: key})
        return codec.encode(1, slander)

    bad = {
        "forged": datagram(2, 1 << 60, bytes(32)),
        "unknown_sender": datagram(9, 1 << 60, secret),
        "replayed": datagram(2, 1, secret),  # genuine, but of an earlier life
        "malformed": datagram(2, 1 << 60, secret)[:40],
    }
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        for reason, data in bad.items():
            name = f'swim_refusals_total{{reason="{reason}"}}'
            before = cluster.node(1).metric(name)
            sock.sendto(data, (HOST, cluster.port(1, 3)))
            wait_for(lambda: cluster.node(1).metric(name) > before, f"a refusal as {reason}")  # noqa: B023
    wait_for(lambda: all_alive(cluster), "all nodes to be alive")
    assert cluster.node(1).metric('swim_refusals_total{reason="replayed"}') == 1, "node 2's own datagrams still pass"


def test_a_cut_link_kills_nobody_and_is_named(cluster, own_network):
    if not own_network:
        pytest.skip("network namespaces need root and ip")
    deaths = [cluster.log_of(node).count("a node is dead") for node in cluster.numbers]
    with cut(cluster, 4, 5):
        end = time.monotonic() + 12 * PERIOD_S  # three rounds of probes
        for node, other in ((4, 5), (5, 4)):
            line = f"node {other} is alive, but this node cannot reach it"
            wait_for(lambda: line in node_list(cluster, node), "the cut to be named", WAIT_S)  # noqa: B023
        wait_for(lambda: time.monotonic() > end and all_alive(cluster), "further probes", WAIT_S)
        assert [cluster.log_of(node).count("a node is dead") for node in cluster.numbers] == deaths
    wait_for(lambda: not cluster.node(4).metric("nodes_indirect"), "the link to be used again", WAIT_S)


def test_blocked_consumers_are_served_behind_a_cut_link(cluster, own_network):
    if not own_network:
        pytest.skip("network namespaces need root and ip")
    row = next(row for row in cluster.overview(1).groups[1:] if row.leader)
    node = max(set(row.voters) - {row.leader})
    tag = next(f"{{{n}}}" for n in count() if vshard_of_slot(slot(b"%d" % n)) == row.vshards[0])
    jobs, events, retyped = (tag + name for name in ("jobs", "events", "retyped"))
    with ExitStack() as stack:
        producer, *consumers = (stack.enter_context(Connection(cluster.port(node), WAIT_S)) for _ in range(6))
        commands = [("BLPOP", jobs, 0)] * 2 + [("XREAD", "BLOCK", 0, "STREAMS", events, 0)] * 2
        for consumer, command in zip(consumers, [*commands, ("BLPOP", retyped, 0)], strict=True):
            consumer.send(command)
        wait_for(lambda: b"blocked_clients:5" in producer.call("INFO", "clients"), "the consumers to block", WAIT_S)
        wait_for(lambda: has_lane(cluster, node, row.leader), "the lane to return after an earlier cut", WAIT_S)
        with cut(cluster, node, row.leader):
            wait_for(lambda: not has_lane(cluster, node, row.leader), "the lane to end", WAIT_S)
            assert producer.call("SET", retyped, "text") == b"OK"
            assert producer.call("BLPOP", retyped, 0).kind == "WRONGTYPE"
            assert producer.call("RPUSH", jobs, "a", "b", "c") == 3
            assert {one.read()[1] for one in consumers[:2]} == {b"a", b"b"}
            assert producer.call("BLPOP", jobs, 0) == [jobs.encode(), b"c"]
            assert producer.call("BLPOP", jobs, "0.3") is None
            producer.call("XADD", events, "1-1", "name", "value")
            assert [one.read()[0][1] for one in consumers[2:4]] == [[[b"1-1", [b"name", b"value"]]]] * 2
            producer.pipeline([("DEL", retyped), ("RPUSH", retyped, "d")])
            assert consumers[4].read() == [retyped.encode(), b"d"]
    wait_for(cluster.leaders_are_balanced, "the link to be used again", WAIT_S)


# Proves: R35
def test_the_peers_of_a_crashed_worker_are_told(cluster):
    def notices():
        return [cluster.log_of(node).count("its process has exited") for node in cluster.numbers]

    for victim in (3, 4):  # the second notice must also reach the worker that has restarted
        for peer in set(cluster.numbers) - {victim}:  # a lane may still be down after a cut or a restart
            wait_for(partial(has_lane, cluster, peer, victim), f"node {peer}'s lane to {victim}", WAIT_S)
        wanted = [count + (node != victim) for node, count in zip(cluster.numbers, notices(), strict=True)]
        (worker,) = (one.pid for one in cluster.document(victim).processes if one.name == "worker-0")
        os.kill(worker, signal.SIGKILL)
        wait_for(lambda wanted=wanted: notices() == wanted, "each peer to close its lane", WAIT_S)
        wait_for(lambda: not cluster.missing() and cluster.leaders_are_balanced(), "the worker to lead again", WAIT_S)
    wait_for(lambda: cluster.node(1).metric('lane_sessions{process="worker-0"}') == 4, "control to leave", WAIT_S)


def test_a_dead_node_is_replaced_and_alive_again_after_a_restart(cluster):
    with redis.Redis(port=cluster.port(2)) as one:
        one.mset({f"key{n}": n for n in range(100)})
    assert any(5 in row.voters for row in cluster.overview(2).groups)
    cluster.signal(5, signal.SIGKILL)
    wait_for(lambda: all(cluster.node(node).metric('nodes{state="dead"}') for node in range(1, 5)), "its death", WAIT_S)
    listed = node_list(cluster, 2)
    assert "dead for" in listed and "node 5 is down" in listed

    def replaced():
        found = cluster.overview(2)
        others = found.groups[1:]  # no node is left that could become the fifth voter of group 0
        return found.status.settled and all(len(row.voters) == 3 and 5 not in row.voters for row in others)

    wait_for(replaced, "its copies to be rebuilt", WAIT_S)
    assert any("node 5 is lost" in cluster.log_of(node) for node in range(1, 5))
    cluster.spawn(5)
    wait_for(
        lambda: not cluster.readiness_problem(5).startswith("does not") and all_alive(cluster), "its return", WAIT_S
    )
    with redis.Redis(port=cluster.port(2)) as one:
        assert one.mget([f"key{n}" for n in range(100)]) == [b"%d" % n for n in range(100)]


def test_a_cluster_forms_and_heals_without_udp_and_returns_to_it(tmp_path, own_network):
    if not own_network or not shutil.which("iptables"):
        pytest.skip("needs root and iptables")
    found = LocalCluster(str(tmp_path), 3, 1, free_ports(400) - 100, "mtls", BUSY_MACHINE)
    rule = ("INPUT", "-p", "udp", "--dport", f"{found.port(1)}:{found.port(3, 99)}", "-j", "DROP")

    def nodes_on_tcp():
        return sum(any("UDP is blocked" in line for line in found.document(node).warnings) for node in found.numbers)

    run("iptables", "-A", *rule)
    try:
        found.up()
        with Connection(found.port(2), WAIT_S) as client:  # unlike redis-py, it repeats nothing
            assert client.call("MSET", *(word for n in range(20) for word in (f"key:{n}", "x" * 50_000))) == b"OK"
        found.wipe(3)
        found.spawn(3)
        wait_for(lambda: "replica caught up" in found.log_of(3) and not found.missing(), "the refill", WAIT_S)
        assert run_verb("hash", "compare", "--timeout", "60", "--data-dir", str(found.data_dir(3))) == EQUAL
        wait_for(lambda: nodes_on_tcp() == 3, "the warnings", WAIT_S)
        run("iptables", "-D", *rule)
        wait_for(lambda: not nodes_on_tcp(), "the return to UDP", WAIT_S)
        replays = [found.node(node).metric('swim_refusals_total{reason="replayed"}') for node in (1, 2)]
        assert replays == [0, 0], "a datagram that comes by both UDP and TCP is no replay"
    finally:
        run("iptables", "-F", "INPUT")
        down(found)
