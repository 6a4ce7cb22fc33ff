"""Jobs and notifications that commit with rows reach their consumers exactly once, while any node is killed."""

import itertools
import os
import re
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress

import psycopg
import pytest
import redis

from tests.process import installs
from tests.process.cluster import three_nodes
from tests.process.node import REPLY_S, ROOT, wait_for
from tests.process.test_postgresql import again
from tools.support.cluster import SQL_PORT_OFFSET

pytestmark = [pytest.mark.process, pytest.mark.cluster]

TASKS = """
def send_mail(order):
    with open("mailed", "a") as lines:
        lines.write(f"{order}\\n")
"""
JOBS_PER_PHASE = 6


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with three_nodes(tmp_path_factory.mktemp("jobs"), SQL_PORT="1", CLIENTS_DEADLINE_MS="60000") as running:
        with closing(connect(running, 1)) as session:
            again(lambda: session.execute("CREATE TABLE IF NOT EXISTS orders (id serial PRIMARY KEY, item text)"))
        yield running


@pytest.fixture
def packages(monkeypatch):
    directory = installs.python_packages(ROOT / "tests/clients/jobs/requirements.txt")
    monkeypatch.syspath_prepend(directory)
    return directory


@pytest.fixture
def start_worker(cluster, packages, tmp_path):
    (tmp_path / "tasks.py").write_text(TASKS)
    (tmp_path / "mailed").touch()
    with ExitStack() as workers:

        def start(node):
            argv = [
                sys.executable,
                "-m",
                "rq.cli",
                "worker",
                "--url",
                f"redis://127.0.0.1:{cluster.port(node)}",
                "mail",
            ]
            worker = subprocess.Popen(argv, cwd=tmp_path, env=os.environ | {"PYTHONPATH": str(packages)})
            workers.callback(worker.wait)
            workers.callback(worker.kill)
            return worker

        yield start


def connect(cluster, node):
    port = cluster.port(node, SQL_PORT_OFFSET)
    return again(lambda: psycopg.connect(host="127.0.0.1", port=port, user="default", autocommit=True))


def mailed(directory):
    return sorted(map(int, (directory / "mailed").read_text().split()))


def test_the_example_of_the_readme(cluster, start_worker, tmp_path):
    (example,) = re.findall(r"^```python\n(.*?)^```", (ROOT / "README.md").read_text(), re.MULTILINE | re.DOTALL)
    example = example.replace("6379", str(cluster.port(1))).replace("5432", str(cluster.port(2, SQL_PORT_OFFSET)))
    names = {}
    exec(example, names)
    names["db"].close()
    start_worker(3)
    wait_for(lambda: mailed(tmp_path) == [names["order"]], "the job", REPLY_S)


class Producers:
    """One thread for each node. Every third transaction is rolled back."""

    def __init__(self, cluster):
        import rq

        self.cluster, self.stopping = cluster, threading.Event()
        self.acknowledged = []
        self.queue = rq.Queue("mail", connection=redis.Redis(port=cluster.port(1)))
        self.queue.get_redis_server_version()  # from now on RQ only fills pipelines

    def run(self, node):
        turns = itertools.count(1)
        while not self.stopping.wait(0.05):
            port = self.cluster.port(node, SQL_PORT_OFFSET)
            with (
                suppress(psycopg.OperationalError),
                closing(psycopg.connect(host="127.0.0.1", port=port, user="default", autocommit=True)) as db,
            ):
                while not self.stopping.is_set():
                    self.order(db, self.queue, commits=next(turns) % 3 > 0)

    def order(self, db, queue, commits):
        insert = """INSERT INTO orders (item) VALUES ('bell')
            RETURNING id, redis_call('XADD', 'log', '*', 'id', id), pg_notify('orders', id::text)"""
        with db.transaction(force_rollback=not commits):
            order = db.execute(insert).fetchone()[0]
            queue.enqueue("tasks.send_mail", order, pipeline=(pipeline := queue.connection.pipeline()))
            for command, _ in pipeline.command_stack:
                db.execute(f"SELECT redis_call({', '.join(['%s'] * len(command))})", command)
        self.acknowledged += [order] * commits

    def await_more_orders(self, threads):
        wanted = len(self.acknowledged) + JOBS_PER_PHASE
        wait_for(lambda: len(self.acknowledged) >= wanted or any(one.done() for one in threads), "more orders", 120)


def consume(client, consumed):
    """Returns once the stream's last entry has come."""
    while True:
        with suppress(redis.exceptions.TryAgainError, redis.exceptions.ClusterDownError):
            for _, entries in client.xreadgroup("billing", "one", {"log": ">"}, block=1000):
                for entry, fields in entries:
                    if fields[b"id"] == b"last":
                        return
                    consumed.append(int(fields[b"id"]))
                    client.xack("log", "billing", entry)


@pytest.mark.parametrize("victim", [1, 2, 3])
def test_each_committed_job_arrives_once_through_a_kill(cluster, start_worker, tmp_path, victim):
    first, second = (node for node in cluster.numbers if node != victim)
    keys, producers, consumed = redis.Redis(port=cluster.port(first), protocol=2), Producers(cluster), []
    with closing(connect(cluster, second)) as listener, ThreadPoolExecutor(4) as pool:
        again(lambda: listener.execute("DELETE FROM orders"))
        keys.flushall()
        keys.xgroup_create("log", "billing", mkstream=True)
        listener.execute("LISTEN orders")
        worker, consumer = start_worker(second), pool.submit(consume, keys, consumed)
        threads = [pool.submit(producers.run, node) for node in cluster.numbers]
        try:
            producers.await_more_orders(threads)
            wait_for(lambda: mailed(tmp_path), "the worker's first job", REPLY_S)
            cluster.signal(victim, signal.SIGKILL)
            producers.await_more_orders(threads)
        finally:
            producers.stopping.set()
            errors = [thread.exception() for thread in threads]
            cluster.spawn(victim)
            wait_for(lambda: not cluster.readiness_problem(victim) and not cluster.missing(), "the node's return", 120)
            again(lambda: listener.execute("SELECT redis_call('XADD', 'log', '*', 'id', 'last'); NOTIFY orders"))
        consumer.result(REPLY_S)
        heard = [
            int(one.payload) for one in itertools.takewhile(lambda one: one.payload, listener.notifies(timeout=60))
        ]
        committed = sorted(order for (order,) in again(lambda: listener.execute("SELECT id FROM orders").fetchall()))
    assert errors == [None] * 3 and {*producers.acknowledged} <= {*committed}
    assert sorted(consumed) == committed and heard == consumed
    wait_for(lambda: len(mailed(tmp_path)) >= len(committed) and not keys.llen("rq:queue:mail"), "the jobs", 120)
    assert mailed(tmp_path) == committed and worker.poll() is None
