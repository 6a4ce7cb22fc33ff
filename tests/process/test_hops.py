"""What a command costs the workers: system calls, and waking others."""

import os
import re
import shutil
import signal
import subprocess
from functools import partial
from pathlib import Path

import pytest

from tests.process.node import Node, wait_for
from tests.process.scene import key_of_worker, new_node, shared_connection
from tools.support.wire import Connection


def trace_system_calls(node: Node, link: Connection, times: int, *command: str | bytes) -> str:
    """Returns a line for each system call of the workers' loop threads while the command is repeated."""
    pids, trace = [node.pids()[f"worker-{worker}"] for worker in range(node.workers)], node.directory / "trace"

    def is_traced() -> bool:
        return all("TracerPid:\t0" not in Path(f"/proc/{pid}/status").read_text() for pid in pids)

    if not shutil.which("strace"):
        pytest.skip("needs strace")
    with subprocess.Popen(["strace", "-qo", trace, *(f"-p{pid}" for pid in pids)]) as strace:
        wait_for(lambda: is_traced() or strace.poll() is not None, "strace to attach")
        if strace.returncode:
            pytest.skip("strace may not attach")
        try:
            for _ in range(times):
                link.call(*command)
        finally:
            strace.send_signal(signal.SIGINT)
    return "\n".join(line for line in trace.read_text().splitlines() if "resumed>" not in line)


def has_turns_in_c(node: Node, link: Connection, key: str | bytes) -> bool:
    """Python runs a worker's turns until its new log is durable, which is after the node is ready. Each of them passes
    through libuv."""
    return "epoll_pwait" not in trace_system_calls(node, link, 5, "GET", key)


def test_a_get_takes_three_system_calls_and_a_hop_four_more(tmp_path: Path) -> None:
    with new_node(tmp_path, 2).start() as node, shared_connection(node, 0, 90) as link:
        for worker, most in ((0, 3), (1, 7)):
            key = key_of_worker(node, worker)
            wait_for(partial(has_turns_in_c, node, link, key), "turns in C")
            calls = trace_system_calls(node, link, 500, "GET", key)
            counts = sorted(between.count("\n") for between in calls.split('"$-1')[1:-1])
            assert 3 <= counts[len(counts) // 4] <= most, calls[-2000:]  # periodic work adds to some


def test_a_worker_does_not_sleep_while_python_has_callbacks(tmp_path: Path) -> None:
    with new_node(tmp_path, 1).start() as node, Connection(node.port, 90) as link:
        commands = re.findall(r'DBSIZE.*?":0', trace_system_calls(node, link, 30, "DBSIZE"), re.DOTALL)
        assert set(re.findall(r"epoll_p?wait\(.*\], \d+, (-?\d+)", "".join(commands))) == {"0"}


def test_info_is_exact_without_asking_the_other_workers(tmp_path: Path) -> None:
    with new_node(tmp_path, 2).start() as node, shared_connection(node, 0, 90) as link:

        def shows(**fields: int) -> bool:
            info = link.call("INFO", "clients", "stats", "memory", "persistence")
            return all(f"\n{name}:{value}\r".encode() in info for name, value in fields.items())

        with shared_connection(node, 1, 90) as watcher, shared_connection(node, 1, 90) as subscriber:
            key, other = key_of_worker(node, 1), node.pids()["worker-1"]
            link.pipeline([("GET", key), ("CONFIG", "RESETSTAT"), ("GET", key), ("SET", key, "v")])
            subscriber.pipeline([("SUBSCRIBE", "a"), ("PSUBSCRIBE", "b*"), ("UNSUBSCRIBE", "a")])
            watcher.pipeline([("WATCH", key), ("WATCH", "k"), ("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "p")])
            os.kill(other, signal.SIGSTOP)
            assert shows(pubsub_clients=1, watching_clients=1, tracking_clients=1, tracking_total_prefixes=1)
            assert shows(keyspace_misses=1) and not shows(used_memory_dataset=0) and not shows(used_memory_rss=0)
            os.kill(other, signal.SIGCONT)
        wait_for(lambda: shows(pubsub_clients=0, watching_clients=0, tracking_total_prefixes=0), "the clients to go")
