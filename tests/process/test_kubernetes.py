"""The pods of docs/kubernetes.yaml form one cluster by themselves, and never a second. Each test continues the last."""

import os
import signal

import pytest
import redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry

from nodedb_node.cli.http import http_get
from nodedb_node.host.datadir import read_member_list, read_node_identity
from tests.process.node import wait_for
from tests.process.pods import CONTAINER, DOMAIN, PORTS, STATEFUL_SET, Pods
from tests.transport.test_namespaces import CLONE_NEWNET, absent, lacking, libc, run

pytestmark = [pytest.mark.process, pytest.mark.cluster]

SECRETS = {"password": "sesame", "cluster-secret": "0123456789abcdef" * 4, "admin-token": "fedcba9876543210" * 4}
FOUNDERS = range(STATEFUL_SET["spec"]["replicas"])
PRE_STOP = CONTAINER["lifecycle"]["preStop"]["exec"]["command"]
KEYS = {f"key{n}": str(n) for n in range(20)}
WAIT_S = 180


@pytest.fixture(scope="module")
def pods(tmp_path_factory):
    if why := lacking("ip", "unshare"):
        absent(why)
    try:
        run("unshare", "--net", "--pid", "--fork", "--mount-proc", "ip", "link", "add", "pods", "type", "bridge")
        found = Pods(tmp_path_factory.mktemp("pods"))
    except RuntimeError as error:
        absent(f"no namespaces or bridges here: {error}")
    own = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
    try:
        found.connect()
        yield found
    finally:
        assert libc.setns(own, CLONE_NEWNET) == 0
        os.close(own)
        found.close()


def says(pod, text):
    wait_for(lambda: text in pod.log(), f"{pod.name} to say: {text}", WAIT_S)


def is_empty(pod):
    return not (pod.data / "node.json").exists()


def client(pod, port="redis"):
    """It repeats commands while leaders change; those of these tests can be applied twice."""
    return redis.Redis(
        pod.address,
        PORTS[port],
        password=SECRETS["password"],
        decode_responses=True,
        socket_timeout=WAIT_S,
        retry=Retry(ConstantBackoff(0.2), 100, (redis.RedisError,)),
    )


def whole(pods):
    """Waits until all pods are ready members of one cluster that can lose a node, and returns its nodes by pod."""
    running = list(pods.running.values())
    for pod in running:
        for probe in ("startupProbe", "readinessProbe"):
            wait_for(lambda: pod.passes(probe), f"the {probe} of {pod.name}", WAIT_S)  # noqa: B023
    identities = [read_node_identity(str(pod.data)) for pod in running]
    assert len({one.cluster_id for one in identities}) == 1

    def listed():
        return {node.node_id: node for node in read_member_list(str(running[-1].data)).nodes}

    wait_for(lambda: listed().keys() == {one.node_id for one in identities}, "exactly these nodes", WAIT_S)
    spare = f"any 1 of {len(running)} nodes may fail"
    wait_for(lambda: spare in running[0].exec("nodedb-node", "node", "list")[1], spare, WAIT_S)
    return {pod.name: listed()[one.node_id] for pod, one in zip(running, identities, strict=True)}


def test_nothing_is_founded_while_a_founder_is_missing_or_has_another_secret(pods):
    first, second = pods.create(0, SECRETS), pods.create(1, SECRETS)
    says(first, f"nodedb-2.{DOMAIN}:6490 (")
    says(second, "this node is waiting for its cluster")
    assert pods.delete(1, number=signal.SIGTERM) == [0]
    pods.create(1, SECRETS)
    third = pods.create(2, SECRETS | {"cluster-secret": "x" * 32})
    for pod in (first, third):
        says(pod, "does not accept this node: the secrets differ")
    assert all(map(is_empty, pods.running.values())) and not first.passes("startupProbe")


def test_the_founders_form_a_cluster(pods):
    pods[2].mount(SECRETS)
    nodes = whole(pods)
    assert [(node.host, node.zone) for _, node in sorted(nodes.items())] == [
        (f"nodedb-{n}.{DOMAIN}", f"zone-{zone}") for n, zone in enumerate("abc")
    ]
    with client(pods[1]) as one:
        assert all(one.set(key, value) for key, value in KEYS.items())
    assert pods[0].exec(*PRE_STOP) == (0, "")
    for pod in pods.running.values():
        assert b"nodedb_commands_total" in http_get(
            pod.address, PORTS["http"], SECRETS["admin-token"].encode(), path="/metrics"
        )

    def master(pod):
        with client(pod, "sentinel") as sentinel:
            return sentinel.sentinel_get_master_addr_by_name("mymaster", True)

    names = [{(f"nodedb-{n}.{DOMAIN}", PORTS["redis"])} for n in FOUNDERS]
    wait_for(lambda: set(map(master, pods.running.values())) in names, "all to name one pod", WAIT_S)


def test_the_first_pod_loses_its_volume_waits_while_it_is_cut_off_and_takes_its_old_place(pods):
    before = read_node_identity(str(pods[0].data))
    pods.delete(0, with_volumes=True)
    first = pods.create(0, SECRETS, plugged=False)
    says(first, "a cluster is founded only when all founders are known to be empty")
    code, text = pods[1].exec("nodedb-node", "node", "can-stop")
    assert is_empty(first) and code == 69 and "would have no majority" in text
    first.plug()
    assert whole(pods)["nodedb-0"].number == 4
    assert read_node_identity(str(first.data)).cluster_id == before.cluster_id
    with client(first) as one:
        assert {key: one.get(key) for key in KEYS} == KEYS


def test_all_pods_return_at_new_addresses_and_a_fourth_one_joins(pods):
    pods.delete(*FOUNDERS)
    for ordinal in range(4):
        pods.create(ordinal, SECRETS)
    assert sorted(node.number for node in whole(pods).values()) == [2, 3, 4, 5]
    with client(pods[3]) as one:
        assert {key: one.get(key) for key in KEYS} == KEYS


def test_empty_founders_do_not_start_anew_beside_a_pod_that_has_data(pods):
    pods.delete(*FOUNDERS, with_volumes=True)
    founders = [pods.create(ordinal, SECRETS) for ordinal in FOUNDERS]
    says(founders[0], "Recover from the loss of a majority")
    pods.delete(3)
    says(founders[0], "has seen a cluster, but none of its members answers now")
    assert all(map(is_empty, founders))
