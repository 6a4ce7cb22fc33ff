"""Restarts each of three nodes in turn, behind HAProxy, while applications write through it.

    tools/drill rolling                 five restarts of each node, which has two workers
    tools/drill rolling --times 1 --library psycopg

The applications (tests/clients/rolling/) use redis-py, ioredis, go-redis, BullMQ and a psycopg pool that checks its
connections, all with default settings. None may see an error, and each acknowledged write must be stored exactly once.
HAProxy runs with docs/haproxy.cfg. `tools/setup --full` gets it, and Node.js and Go.
"""

from __future__ import annotations

import argparse
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import psycopg
import redis

from nodedb_node.errors import StartError
from tests.process import installs
from tools.support import haproxy
from tools.support.cluster import SQL_PORT_OFFSET, SQL_PORTS, LocalCluster, down, run_verb, wait_for
from tools.support.haproxy import HAProxy
from tools.support.node import HOST, ROOT, Failed
from tools.support.ports import free_ports

APPLICATIONS = ROOT / "tests/clients/rolling"
LIBRARIES = ("redis-py", "ioredis", "go-redis", "bullmq", "psycopg")
INSTALLERS = {"ioredis": "npm", "bullmq": "npm", "go-redis": "go"}
NODES = 3
TIMEOUT_S = 180
WRITES_BETWEEN_RESTARTS = 20
SHOWN_MAX = 5
SCHEMA = (
    "CREATE TABLE writes (id bigint PRIMARY KEY)",
    "CREATE TABLE totals (id int PRIMARY KEY, writes bigint NOT NULL)",
    "INSERT INTO totals VALUES (0, 0), (1, 0), (2, 0), (3, 0)",
)


class Application:
    """One library's program. Its first use installs the library, which needs the network."""

    def __init__(self, library: str, directory: Path) -> None:
        self.library = library
        self._output = directory / f"{library}.out"
        self._log = directory / f"{library}.log"
        self._env = dict(os.environ)
        self._argv: list[str | Path]
        if library == "go-redis":
            self._argv = [installs.go_program(APPLICATIONS / "work.go")]
        elif library in ("ioredis", "bullmq"):
            self._argv = ["node", APPLICATIONS / "work.cjs"]
            self._env["NODE_PATH"] = str(installs.javascript_packages(APPLICATIONS))
        else:
            self._argv = [sys.executable, APPLICATIONS / "work.py"]
            self._env["PYTHONPATH"] = str(installs.python_packages(APPLICATIONS / "requirements.txt"))

    @contextmanager
    def running(self, proxy: HAProxy) -> Iterator[None]:
        """Runs the program, and lets it finish its work after the block."""
        argv = [*self._argv, self.library, str(proxy.sql_port if self.library == "psycopg" else proxy.redis_port)]
        with (
            self._output.open("a") as output,
            self._log.open("a") as log,
            subprocess.Popen(argv, env=self._env, stdin=subprocess.PIPE, stdout=output, stderr=log) as process,
        ):
            try:
                yield
                process.communicate(timeout=TIMEOUT_S)
            except subprocess.TimeoutExpired:
                raise Failed(f"{self.library} does not finish its work; see {self._log}") from None
            finally:
                process.kill()
        if process.returncode:
            raise Failed(f"{self.library} exits with {process.returncode}; see {self._log}")

    def printed(self, word: str) -> list[str]:
        """Returns the rest of each complete line that begins with the word."""
        lines = (line.partition(" ") for line in self._output.read_text().split("\n")[:-1])
        return [rest for first, _, rest in lines if first == word]

    def wait_for_writes(self) -> None:
        wanted = len(self.printed("ok")) + WRITES_BETWEEN_RESTARTS
        wait_for(
            lambda: len(self.printed("ok")) >= wanted,
            lambda: f"{self.library} makes no progress; see {self._output} and {self._log}",
            time.monotonic() + TIMEOUT_S,
        )


def connect_sql(cluster: LocalCluster) -> psycopg.Connection[tuple[int]]:
    return psycopg.connect(host=HOST, port=cluster.port(1, SQL_PORT_OFFSET), user="default", autocommit=True)


def read_stored(application: Application, cluster: LocalCluster) -> tuple[list[str], bool]:
    """Returns the id of each write that took effect, and whether the transactions' counters agree with these."""
    if application.library == "bullmq":
        return application.printed("ran"), True
    if application.library == "psycopg":
        with connect_sql(cluster) as connection:
            ids = [str(row[0]) for row in connection.execute("SELECT id FROM writes")]
            return ids, len(ids) == sum(row[0] for row in connection.execute("SELECT writes FROM totals"))
    with redis.Redis(HOST, cluster.port(1), decode_responses=True) as client:
        reading = client.pipeline().lrange(f"{application.library}:ids", 0, -1)
        ids, transactions = reading.get(f"{application.library}:transactions").execute()
    return ids, int(transactions) == sum(int(number) % 2 == 0 for number in ids)


def find_violations(application: Application, cluster: LocalCluster) -> Iterator[str]:
    ids, is_consistent = read_stored(application, cluster)
    stored = Counter(ids)
    acknowledged = Counter(application.printed("ok"))
    for text, count in Counter(application.printed("error")).most_common(SHOWN_MAX):
        yield f"{application.library} got this error {count} times: {text}"
    for what, wrong in (("lost", acknowledged - stored), ("doubled or unacknowledged", stored - acknowledged)):
        if wrong:
            yield f"{application.library}: {wrong.total()} writes were {what}, such as {[*wrong][:SHOWN_MAX]}"
    if not is_consistent:
        yield f"{application.library}: a transaction was applied in part"


def restart(cluster: LocalCluster, proxy: HAProxy, node: int) -> None:
    """Restarts a node as the manual says."""
    run_verb("node", "can-stop", "--wait", str(TIMEOUT_S), "--data-dir", str(cluster.data_dir(node)))
    connections = proxy.connections(node)
    began = time.monotonic()
    cluster.signal(node, signal.SIGTERM)
    counts = f"{connections['redis']} Redis and {connections['postgresql']} SQL connections"
    print(f"node {node} stopped in {time.monotonic() - began:.1f} s, with {counts}", flush=True)
    cluster.spawn(node)
    cluster.wait_until_serving(node, time.monotonic() + TIMEOUT_S)
    wait_for(lambda: not cluster.missing(), lambda: "; ".join(cluster.missing()), time.monotonic() + TIMEOUT_S)
    proxy.wait_for_status(node, "UP")


def drill(cluster: LocalCluster, applications: list[Application], times: int) -> list[str]:
    """Returns the violations."""
    proxy = HAProxy(cluster)
    with connect_sql(cluster) as connection:
        for statement in SCHEMA:
            connection.execute(statement)
    with proxy.running(), ExitStack() as running:
        for application in applications:
            running.enter_context(application.running(proxy))
        for node in [*cluster.numbers] * times:
            for application in applications:
                application.wait_for_writes()
            restart(cluster, proxy, node)
        for application in applications:
            application.wait_for_writes()
    for application in applications:
        writes = len(application.printed("ok"))
        print(f"{application.library}: {writes} writes, {len(application.printed('error'))} errors")
    return [violation for application in applications for violation in find_violations(application, cluster)]


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="tools/drill rolling", formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.description = __doc__
    parser.add_argument("--times", type=int, default=5, help="restarts of each node")
    parser.add_argument("--workers", type=int, default=2, help="of each node")
    parser.add_argument("--library", action="append", choices=LIBRARIES, help="the default is all")
    options = parser.parse_args(arguments)
    libraries = dict.fromkeys(options.library or LIBRARIES)
    programs = [str(haproxy.PROGRAM), *(INSTALLERS[library] for library in libraries if library in INSTALLERS)]
    if missing := [program for program in programs if not shutil.which(program)]:
        parser.error(f"{missing[0]} is missing: run tools/setup --full")
    directory = Path(tempfile.mkdtemp(prefix="drill-"))
    settings = SQL_PORTS | {name: value for name, value in os.environ.items() if name.startswith("NODEDB_")}
    cluster = LocalCluster(str(directory), NODES, options.workers, free_ports(100 * (NODES + 1)), "mtls", settings)
    applications = [Application(library, directory) for library in libraries]
    try:
        try:
            cluster.up()
            violations = drill(cluster, applications, options.times)
        finally:
            down(cluster)
    except (Failed, StartError) as error:
        violations = [str(error)]
    if violations:
        print(*violations, f"the logs and the nodes' data are in {directory}", sep="\n", file=sys.stderr)
        return 1
    shutil.rmtree(directory)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
