"""The client programs of scaling.py: redis-benchmark, pgbench and, for MULTI, this module. Does I/O: processes."""

from __future__ import annotations

import re
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from typing import NamedTuple

from tools.bench import transactions

KEY = "key:__rand_int__"
SCRIPT = "redis.call('INCR', KEYS[1]) redis.call('INCR', KEYS[#KEYS])"
RATE = re.compile(r'^(?:".*?","|tps = |per second: )([\d.]+)', re.MULTILINE)  # as each of the programs prints it
SQL_ROWS = 20_000
RUN_S = 120


class Share(NamedTuple):
    """What one client process does."""

    port: int
    connections: int
    requests: int
    keys: int


class Workload(NamedTuple):
    command: Callable[[Share], Sequence[object]]
    depth: int = 1
    sql: str = ""  # the statement, which pgbench reads from its input


def redis_benchmark(*words: object, depth: int = 1) -> Workload:
    def command(share: Share) -> Sequence[object]:
        load = ("-c", share.connections, "-n", share.requests, "-r", share.keys, "-P", depth)
        return ("redis-benchmark", "-p", share.port, *load, "-d", len(transactions.VALUE), "--csv", *words)

    return Workload(command, depth)


def pgbench(statement: str) -> Workload:
    def command(share: Share) -> Sequence[object]:
        load = ("-c", share.connections, "-t", share.requests // share.connections, "-M", "prepared")
        return ("pgbench", "-h", "127.0.0.1", "-p", share.port, "-U", "test", *load, "-n", "-f", "-", "postgres")

    return Workload(command, sql=f"\\set id random(1, {SQL_ROWS})\n{statement}\n")


WORKLOADS = {
    "SET": redis_benchmark("-t", "set"),
    "GET": redis_benchmark("-t", "get"),
    "SET-32": redis_benchmark("-t", "set", depth=32),
    "GET-32": redis_benchmark("-t", "get", depth=32),
    "MSET": redis_benchmark("-t", "mset"),  # ten random keys
    "MGET": redis_benchmark("MGET", *[KEY] * 10),
    "MULTI": Workload(lambda share: (sys.executable, "-m", "tools.bench.scaling_clients", *share)),
    "script-1": redis_benchmark("EVAL", SCRIPT, 1, "a:__rand_int__"),
    "script-2": redis_benchmark("EVAL", SCRIPT, 2, "a:__rand_int__", "b:__rand_int__"),
    "SELECT": pgbench("SELECT n FROM items WHERE id = :id"),
    "UPDATE": pgbench("UPDATE items SET n = n + 1 WHERE id = :id"),
}


def run_client(workload: Workload, share: Share) -> float:
    """Returns the rate that the program reports, which leaves out its start."""
    words = [*map(str, workload.command(share))]
    done = subprocess.run(words, input=workload.sql, capture_output=True, text=True, timeout=RUN_S, check=False)
    rate = RATE.search(done.stdout)
    if done.returncode or not rate:
        raise RuntimeError(f"{' '.join(words)} failed: {(done.stderr or done.stdout)[-1000:]}")
    return float(rate[1])


def send_transactions(share: Share) -> None:
    keys = [b"multi:%d" % number for number in range(share.keys)]
    requests = [transactions.multi(keys) for _ in range(min(share.requests, transactions.REQUESTS))]
    with transactions.Load() as load:
        load.add_clients(share.connections, [share.port], requests, True)
        began = time.monotonic()
        load.run_count(share.requests)
        print(f"per second: {share.requests / (time.monotonic() - began):.1f}")


if __name__ == "__main__":
    send_transactions(Share(*map(int, sys.argv[1:])))
