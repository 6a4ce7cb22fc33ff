"""Backups of a cluster's node while clients move money between accounts whose keys lie in the logs of all nodes: each
transfer is in the backup whole or not at all."""

import contextlib
import os
import random
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
import redis

from tests.process.accounts import ACCOUNTS, OPENING, transfer
from tests.process.cluster import three_nodes
from tests.process.node import Node, wait_for
from tests.seeds import chosen
from tools.support.cluster import LocalCluster

pytestmark = [pytest.mark.process, pytest.mark.cluster]

CLI = [sys.executable, "-m", "nodedb_node"]
KEYS = [f"account:{n}" for n in range(ACCOUNTS)]


# Proves: M44, M46
def test_a_backup_holds_each_transaction_whole_or_not_at_all(tmp_path: Path) -> None:
    done, stop = [0] * 4, threading.Event()

    def work(cluster: LocalCluster, number: int) -> None:
        rng = random.Random(f"{chosen('run')} {number}")
        with redis.Redis(port=cluster.port(number % 3 + 1)) as one:
            while not stop.is_set():
                with contextlib.suppress(redis.RedisError):  # a changed account, or a leader that is new
                    transfer(one, rng)
                    done[number] += 1

    with three_nodes(tmp_path, workers=2) as cluster:
        wait_for(cluster.leaders_are_balanced, "each node to lead its share", 60)
        with redis.Redis(port=cluster.port(1)) as one:
            assert one.mset(dict.fromkeys(KEYS, OPENING))
        threads = [threading.Thread(target=work, args=(cluster, number)) for number in range(len(done))]
        for thread in threads:
            thread.start()
        try:
            enough = [count + 20 for count in done]
            wait_for(lambda: all(map(int.__ge__, done, enough)), "some transfers", 60)
            with held_back(cluster, done):
                backup = subprocess.Popen(
                    [*CLI, "backup", tmp_path / "copy", "--allow-stale", "--data-dir", cluster.data_dir(1)], stderr=-1
                )
                wait_for((tmp_path / "copy.partial").exists, "the backup to begin", 60)
                time.sleep(0.3)
            told = backup.communicate(timeout=200)[1].decode()
            assert backup.returncode == 0, told
            if "in part" in told:  # the worker was away for so long that its lanes had to be opened anew
                wait_for(partial(takes_whole, cluster, tmp_path / "copy"), "a backup of one moment", 240)
        finally:
            stop.set()
            for thread in threads:
                thread.join()
    warning = nodedb("backup", tmp_path / "late", "--allow-stale", "--data-dir", cluster.data_dir(2))
    assert "in part: the node does not run" in warning
    for copy in ("copy", "late"):  # the second one has the form of earlier versions
        with Node(tmp_path / f"new-{copy}", workers=2) as restored:
            restored.directory.mkdir()
            nodedb("restore", tmp_path / copy, "--data-dir", restored.data_dir)
            if copy == "copy":
                with restored.start().client() as one:
                    found = [int(value) for value in one.mget(KEYS)]
                    assert sum(found) == ACCOUNTS * OPENING and found != [OPENING] * ACCOUNTS
                    assert one.mset(dict.fromkeys(KEYS, 1)), "no key is locked for ever"


# Proves: M44, M46
def test_a_node_that_has_some_of_the_keys_only_fetches_the_others_for_a_backup(tmp_path: Path) -> None:
    """Of four nodes each has three quarters of the keys. Money moves meanwhile."""
    stop, done = threading.Event(), [0, 0]

    def work(cluster: LocalCluster, number: int) -> None:
        rng = random.Random(f"{chosen('run')} {number}")
        with redis.Redis(port=cluster.port(number + 1)) as one:
            while not stop.is_set():
                with contextlib.suppress(redis.RedisError):
                    transfer(one, rng)
                    done[number] += 1

    with three_nodes(tmp_path, nodes=4) as cluster:
        with redis.Redis(port=cluster.port(1)) as one:
            assert wait_for(partial(stored, one), "the accounts", 60)
        threads = [threading.Thread(target=work, args=(cluster, number)) for number in range(len(done))]
        for thread in threads:
            thread.start()
        try:
            wait_for(lambda: all(done), "some transfers", 60)
            nodedb("backup", tmp_path / "copy", "--data-dir", cluster.data_dir(4))
        finally:
            stop.set()
            for thread in threads:
                thread.join()
        assert cluster.document(4).groups == 8
        wait_for(lambda: len(cluster.document(4).replicas) < 8, "the node to let go of what it fetched", 60)
    with Node(tmp_path / "new") as restored:
        restored.directory.mkdir()
        nodedb("restore", tmp_path / "copy", "--data-dir", restored.data_dir)
        with restored.start().client() as one:
            found = [int(value) for value in one.mget(KEYS)]
            assert sum(found) == ACCOUNTS * OPENING and found != [OPENING] * ACCOUNTS


def stored(one: redis.Redis) -> bool:
    with contextlib.suppress(redis.RedisError):
        return bool(one.mset(dict.fromkeys(KEYS, OPENING)))
    return False


@contextlib.contextmanager
def held_back(cluster: LocalCluster, done: list[int]) -> Iterator[None]:
    """Half of node 1's logs lack the newest transfers, and the others have them."""
    (pid,) = (process.pid for process in cluster.document(1).processes if process.name == "worker-1")
    before, end = sum(done), time.monotonic() + 2
    os.kill(pid, signal.SIGSTOP)
    try:
        while sum(done) < before + 20 and time.monotonic() < end:
            time.sleep(0.01)
        yield
    finally:
        with contextlib.suppress(ProcessLookupError):  # its supervisor ends a worker that stands still for too long
            os.kill(pid, signal.SIGCONT)


def takes_whole(cluster: LocalCluster, copy: Path) -> bool:
    shutil.rmtree(copy)
    return "in part" not in nodedb("backup", copy, "--allow-stale", "--data-dir", cluster.data_dir(1))


def nodedb(*words: object) -> str:
    """The text that the verb tells people."""
    done = subprocess.run([*CLI, *map(str, words)], capture_output=True, text=True, timeout=240, check=False)
    assert done.returncode == 0, done.stderr
    return done.stderr
