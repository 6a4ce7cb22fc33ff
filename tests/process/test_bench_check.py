"""`nodedb-bench check` against real servers, as an operator runs it."""

import os
import re
import signal
import subprocess
import sys
from contextlib import contextmanager

import pytest
import redis

from tests.clients import reference
from tests.process.node import wait_for

pytestmark = pytest.mark.process


@contextmanager
def checking(*arguments):
    """Yields the running check and the prefix of its keys."""
    command = [sys.executable, "-m", "nodedb_node.loadtest", "check", "--seconds", "600", *map(str, arguments)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, bufsize=0) as check:
        try:
            yield check, re.search(r"keys (\S+)\*", check.stdout.readline().decode())[1]
        finally:
            check.kill()


def output_of(check):
    return check.communicate(timeout=120)[0].decode()


def wait_for_transfers(client, prefix):
    counts = []

    def has_grown():
        try:
            counts.append(int(client.get(f"{prefix}transfers:0") or 0))
        except redis.RedisError:
            return False
        return counts[-1] > counts[0] + 50

    wait_for(has_grown, "further transfers", 60)


def test_a_node_passes_although_a_worker_is_killed(node):
    client = node.client()
    client.set("mine", 1)
    with checking(node.port) as (check, prefix):
        wait_for_transfers(client, prefix)
        os.kill(node.pids()["worker-1"], signal.SIGKILL)
        wait_for_transfers(client, prefix)
        check.terminate()
        output = output_of(check)
    assert check.returncode == 0, output
    assert re.search(rf":{node.port} +[\d,]+ +[\d.]+ s  \d", output)  # operations, pause and errors
    assert output.endswith("passed: 0 lost, 0 doubled, 0 reordered, 0 partial\n")
    assert [*map(len, client.keys())] == [len("mine")]


def test_a_redis_that_returns_to_its_snapshot_fails(tmp_path):
    options = "--dir", str(tmp_path), "--enable-debug-command", "yes"
    with reference.redis_server(*options) as port, redis.Redis(port=port) as client, checking(port) as (check, prefix):
        client.save()
        wait_for_transfers(client, prefix)
        client.execute_command("DEBUG", "RELOAD", "NOSAVE")
        check.terminate()
        output = output_of(check)
    assert check.returncode == 1
    assert re.search(r"FAILED: [1-9]\d* lost", output)


@pytest.mark.parametrize(
    ("options", "seconds", "reason"),
    [
        (["--rename-command", "BLMOVE", "OTHER"], 600, "cannot be checked: it replies ERR unknown command 'BLMOVE'"),
        (["--maxmemory", "1"], 0.2, "no transfer was applied"),
    ],
)
def test_a_server_that_does_not_run_the_commands_does_not_pass(options, seconds, reason):
    with reference.redis_server(*options) as port, checking(port, "--seconds", seconds) as (check, _):
        output = output_of(check)
    assert check.returncode == 69
    assert reason in output
    assert "passed" not in output
