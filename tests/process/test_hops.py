"""What a command costs the workers: system calls, and waking others."""

import os
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

from tests.process.node import wait_for
from tests.process.scene import key_of_worker, new_node, shared_connection

COMMANDS = 500


@pytest.mark.skipif(not shutil.which("strace"), reason="needs strace")
def test_a_get_takes_three_system_calls_and_a_hop_four_more(tmp_path: Path) -> None:
    with new_node(tmp_path, 2).start() as node, shared_connection(node, 0, 90) as link:
        pids = [node.pids()[f"worker-{worker}"] for worker in range(2)]

        def is_traced() -> bool:
            return all("TracerPid:\t0" not in Path(f"/proc/{pid}/status").read_text() for pid in pids)

        for worker, most in ((0, 3), (1, 7)):
            key, trace = key_of_worker(node, worker), tmp_path / "trace"
            with subprocess.Popen(["strace", "-qo", trace, *(f"-p{pid}" for pid in pids)]) as strace:
                wait_for(lambda: is_traced() or strace.poll() is not None, "strace to attach")
                if strace.returncode:
                    pytest.skip("strace may not attach")
                for _ in range(COMMANDS):
                    link.call("GET", key)
                strace.send_signal(signal.SIGINT)
            calls = "\n".join(line for line in trace.read_text().splitlines() if "resumed>" not in line)
            counts = sorted(between.count("\n") for between in calls.split('"$-1')[1:-1])
            assert 3 <= counts[len(counts) // 4] <= most, calls[-2000:]  # periodic work adds to some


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
