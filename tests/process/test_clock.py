"""The wall clock is wrong by an hour and set right: keys expire by the clock as it is, and nothing else notices."""

import subprocess
import sys
import time
from pathlib import Path

import pytest
import redis

from nodedb_node.backup.restore import restore
from nodedb_node.backup.targets import members_of_directory
from tests.process.clock import Clock, needs_gcc
from tests.process.node import Node, node, wait_for

pytestmark = [pytest.mark.process, needs_gcc]
HOUR_S = 3600


def lock_lasts(client: redis.Redis, name: str) -> float:
    """For how long nobody else gets a lock of 300 ms."""
    began = time.monotonic()
    assert client.set(name, "mine", px=300, nx=True)
    wait_for(lambda: client.set(name, "yours", px=300, nx=True), "the lock to end")
    return time.monotonic() - began


def blpop_waits(client: redis.Redis) -> float:
    began = time.monotonic()
    assert client.blpop("nothing", 0.3) is None
    return time.monotonic() - began


# Proves: T1, T2
def test_expiry_follows_a_clock_that_is_set_ahead_and_back(tmp_path: Path) -> None:
    clock = Clock(tmp_path / "clock")
    with node(tmp_path, env=clock.environment) as one:
        with one.client() as client:
            client.set("two hours", 1, ex=2 * HOUR_S)
            client.set("ten minutes", 1, ex=600)
            clock.set_ahead(HOUR_S)
            wait_for(lambda: client.get("ten minutes") is None, "the clock to be looked at, each millisecond", 5)
            assert HOUR_S - 60 < client.ttl("two hours") <= HOUR_S
            assert lock_lasts(client, "ahead") > 0.25 and blpop_waits(client) > 0.25
            client.set("made ahead", 1, ex=60)
            clock.set_ahead(0)
            wait_for(lambda: client.ttl("made ahead") > HOUR_S, "its end, which is a moment, as in Redis", 5)
            assert client.ttl("made ahead") <= HOUR_S + 60
            expires_by_the_clock(client)
            with client.pipeline() as transaction:
                assert transaction.set("in exec", 1, px=5000).pttl("in exec").execute()[1] > 4000
        one.kill_all()
        with one.start().client() as client:
            expires_by_the_clock(client)
            assert client.get("two hours") == b"1" and client.flushall()
            expires_by_the_clock(client)


def expires_by_the_clock(client: redis.Redis) -> None:
    assert lock_lasts(client, "back") > 0.25 and blpop_waits(client) > 0.25
    client.set("swept", 1)
    rows = client.dbsize()  # before the key can expire
    assert client.pexpire("swept", 1)
    wait_for(lambda: client.dbsize() < rows, "what has expired to be deleted")


def test_a_backup_has_what_was_written_after_the_clock_was_set_back(tmp_path: Path) -> None:
    clock = Clock(tmp_path / "clock")
    clock.set_ahead(HOUR_S)
    with node(tmp_path, env=clock.environment) as one:
        with one.client() as client:
            client.set("ahead", 1)
            clock.set_ahead(0)
            client.set("back", 1)
        done = subprocess.run(
            [sys.executable, "-m", "nodedb_node", "backup", tmp_path / "saved", "--data-dir", one.data_dir],
            capture_output=True,
            text=True,
        )
        assert done.returncode == 0, done.stderr
    with Node(tmp_path / "again") as other:
        other.directory.mkdir()
        restore(members_of_directory(str(tmp_path / "saved")), str(other.data_dir))
        with other.start().client() as client:
            assert client.mget("ahead", "back") == [b"1", b"1"]


# Proves: T8
def test_a_node_whose_first_start_had_a_clock_ahead_starts_once_it_is_right(tmp_path: Path) -> None:
    clock = Clock(tmp_path / "clock")
    clock.set_ahead(400 * 24 * HOUR_S)
    with node(tmp_path, env=clock.environment) as one:
        with one.client() as client:
            client.set("key", 1, ex=3 * HOUR_S)
        assert one.stop() == 0
        clock.set_ahead(0)
        with one.start().client() as client:
            assert client.get("key") == b"1"
