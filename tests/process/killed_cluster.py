"""Has a release write the directories of a cluster that is killed under load, for test_old_cluster.py. Does I/O.

    python -m tests.process.killed_cluster NAME BUILT_RELEASE [BUILT_SUCCESSOR]

writes golden/NAME.tar.xz. With a successor, all nodes are upgraded to it first, and the upgrade is not finished.
"""

import itertools
import json
import os
import signal
import sys
import tarfile
import tempfile
import threading
import time
from contextlib import suppress
from pathlib import Path

import redis

from tests.old_data import GOLDEN
from tests.process.node import wait_for
from tools.support.cluster import LocalCluster, run_verb

BASE_PORT = 11_000  # below the ports of all tests
KEYS, WRITERS = 100, 8
ACKNOWLEDGED = "acknowledged.json"  # by writer: the numbers whose write was acknowledged
SETTINGS = {"NODEDB_CPU_PIN": "false", "NODEDB_WAL_SEGMENT_BYTES": str(20 << 20)}


def lists_of(writer: int) -> list[str]:
    """Even writers push each number to four lists in a transaction, and odd ones to one list."""
    return [f"list:{writer}:{part}" for part in range(1 if writer % 2 else 4)]


class Writers:
    """Clients of node 1 that push ascending numbers until it is gone."""

    def __init__(self, port: int) -> None:
        self.acknowledged: list[list[int]] = [[] for _ in range(WRITERS)]
        self._threads = [threading.Thread(target=self._write, args=(port, writer)) for writer in range(WRITERS)]
        for thread in self._threads:
            thread.start()

    def _write(self, port: int, writer: int) -> None:
        keys = lists_of(writer)
        with redis.Redis(port=port, retry=None) as client, suppress(redis.ConnectionError):
            for number in itertools.count():
                with suppress(redis.ResponseError), client.pipeline(transaction=len(keys) > 1) as pipeline:
                    for key in keys:
                        pipeline.rpush(key, number)
                    pipeline.execute()
                    self.acknowledged[writer].append(number)
                time.sleep(0.002)

    def wait_for_more(self, count: int) -> None:
        wanted = [len(numbers) + count for numbers in self.acknowledged]
        wait_for(lambda: all(map(int.__ge__, map(len, self.acknowledged), wanted)), "more writes", 120)

    def join(self) -> None:
        for thread in self._threads:
            thread.join()


def start(cluster: LocalCluster, node: int, *options: str) -> None:
    cluster.spawn(node, *options)
    cluster.wait_until_serving(node, time.monotonic() + 120)


def send(pids: list[int], number: int) -> None:
    for pid in pids:
        os.kill(pid, number)


def write_and_kill(cluster: LocalCluster, successor: str | None) -> list[list[int]]:
    """Node 3 is killed first. Node 2 is frozen before the end, so that node 1 has entries which nobody else has."""
    start(cluster, 1)
    token = run_verb(
        "token", "create", "--uses", "2", "--data-dir", str(cluster.data_dir(1)), checkout=cluster.checkout
    )
    for node in (2, 3):
        start(cluster, node, *token.split()[2:])
    time.sleep(20)  # the groups get their voters and leaders; the releases report that in different ways
    with redis.Redis(port=cluster.port(1)) as client:
        client.mset({f"key:{number}": number for number in range(KEYS)})
    cluster.checkout = successor or cluster.checkout
    for node in cluster.numbers:  # a clean stop puts the keys into the store
        cluster.signal(node, signal.SIGTERM)
        start(cluster, node)
        time.sleep(8)
    writers = Writers(cluster.port(1))
    writers.wait_for_more(30)
    cluster.signal(3, signal.SIGKILL)
    writers.wait_for_more(30)
    first, second = cluster.pids(1), cluster.pids(2)
    send(second, signal.SIGSTOP)
    time.sleep(0.1)
    send(first + second, signal.SIGKILL)
    writers.join()
    return writers.acknowledged


def without_reserve(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
    """The reserve of disk space is large, and a node creates it again."""
    return None if entry.name.endswith("/reserve") else entry


def main(name: str, release: str, successor: str | None = None) -> None:
    with tempfile.TemporaryDirectory() as directory:
        cluster = LocalCluster(directory, 3, 1, BASE_PORT, "insecure", SETTINGS, release)  # certificates would expire
        try:
            acknowledged = write_and_kill(cluster, successor)
        finally:
            for node in filter(cluster.pid, cluster.numbers):
                cluster.signal(node, signal.SIGKILL)
        Path(directory, ACKNOWLEDGED).write_text(json.dumps(acknowledged))
        with tarfile.open(GOLDEN / f"{name}.tar.xz", "w:xz") as packed:
            for entry in (ACKNOWLEDGED, *(cluster.data_dir(node).name for node in cluster.numbers)):
                packed.add(Path(directory, entry), entry, filter=without_reserve)


if __name__ == "__main__":
    main(*sys.argv[1:])
