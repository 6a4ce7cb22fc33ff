"""A batch of distributed transactions takes one lock step and one slice step for each group."""

import os
import random
import signal

import pytest

from tests.process.node import PATIENT, Node
from tests.seeds import SEED
from tools.bench.pipelines import KEYS, SLOT_ORDER, random_pipelines, read_counts
from tools.bench.transactions import Load, mset, multi
from tools.support.raw import run_command

pytestmark = pytest.mark.process

WORKERS, CONNECTIONS, DEPTH, ROUNDS = 4, 50, 32, 10


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("node"), PATIENT, workers=WORKERS) as running:
        yield running.start()


def run_round(node, load):
    """The coordinator finds all requests waiting, so that the size of its batches does not depend on the machine."""
    coordinator = node.pids()["worker-0"]
    os.kill(coordinator, signal.SIGSTOP)
    try:
        load.send_all()
        for worker in range(1, WORKERS):
            run_command(node.worker_ports[0] + worker, b"PING", timeout_s=30)
    finally:
        os.kill(coordinator, signal.SIGCONT)
    load.finish()


def counts_per_key(node, requests, keys_each, greeting=None, connections=CONNECTIONS):
    with Load() as load:
        load.add_clients(connections, [node.port], requests, True, greeting)
        load.run_count(connections)
        before = read_counts([node.http_port])
        for _ in range(ROUNDS):
            run_round(node, load)
        counts = read_counts([node.http_port]).per_command_since(before, ROUNDS * connections * keys_each)
    print(counts)
    return counts


def test_pipelines_in_strict_order_take_few_steps_and_twice_the_log(node):
    requests = random_pipelines(random.Random(SEED), ROUNDS * CONNECTIONS, DEPTH)
    by_slot, strict = (counts_per_key(node, requests, DEPTH, greeting) for greeting in (SLOT_ORDER, None))
    assert by_slot.steps == 0 < strict.steps <= 0.1
    assert strict.log_bytes <= 2.1 * by_slot.log_bytes


@pytest.mark.parametrize(("request_of", "keys_each"), [(mset, 10), (multi, 5)])
def test_transactions_take_few_steps(node, request_of, keys_each):
    """With a step for each vShard, a key would take more than one."""
    random.seed(SEED)
    keys = [b"%b:%d" % (request_of.__name__.encode(), number) for number in range(KEYS)]
    assert 0 < counts_per_key(node, [request_of(keys) for _ in range(2000)], keys_each, connections=200).steps <= 0.3
