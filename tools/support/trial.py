"""Starts nodes of an installation, which may be in another system, and tries every engine from this one."""

from __future__ import annotations

import subprocess
import tempfile
import time
from collections.abc import Callable, Sequence
from typing import TypeVar

import redis
import zarr

from nodedb_node.arrays import Store
from tools.support import roots
from tools.support.ports import free_ports

DEADLINE_S = 600.0  # an emulated node on a busy machine needs minutes
PORTS = {"port": 0, "http-port": 1, "peer-port": 3, "worker-port": 10, "peer-worker-port": 12}
HAS_MENDED_LMDB = "from nodedb_node.native.store import lmdb_version; assert lmdb_version() >= (0, 9, 30)"
SETTINGS = {"NODEDB_CPU_PIN": "false"}

T = TypeVar("T")


class Node:
    """A node with one worker. `program` is the command that runs its `nodedb-node`, in whose file system `data_dir`
    lies."""

    def __init__(self, program: Sequence[str], data_dir: str) -> None:
        self.program, self.data_dir, self.port = list(program), data_dir, free_ports(14)
        self.client = redis.Redis(port=self.port, protocol=2, decode_responses=True, socket_timeout=DEADLINE_S)
        self._log = tempfile.TemporaryFile("a+")  # noqa: SIM115 - closed by __exit__
        self._process: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Node:
        return self

    def __exit__(self, failure: type[BaseException] | None, *_: object) -> None:
        self.stop()
        if failure:
            print(self.log()[-4000:])
        self._log.close()

    def log(self) -> str:
        self._log.seek(0)
        return self._log.read()

    def start(self, *options: str, by: Sequence[str] = ()) -> Node:
        """Starts the node and waits until it is ready. `by` replaces the command `nodedb-node start`."""
        ports = [f"--{name}={self.port + offset}" for name, offset in PORTS.items()]
        argv = [*(by or [*self.program, "start"]), f"--data-dir={self.data_dir}", "--workers=1", *ports, *options]
        self._log.truncate(0)
        self._process = subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=self._log, stderr=self._log)
        deadline = time.monotonic() + 3 * DEADLINE_S  # tools/quickstart builds first
        while "process=supervisor msg=ready " not in self.log():
            if self._process.poll() is not None or time.monotonic() > deadline:
                raise roots.Failed(f"the node does not start:\n{self.log()[-4000:]}")
            time.sleep(0.2)
        return self

    def stop(self) -> None:
        if self._process:
            self._process.terminate()
            self._process.wait(DEADLINE_S)

    def verb(self, *words: str) -> str:
        return roots.run(*self.program, *words, f"--data-dir={self.data_dir}")

    def join_options(self) -> list[str]:
        """Returns the options with which another node joins this one."""
        words = self.verb("token", "create").split()
        return [f"--join=127.0.0.1:{self.port + PORTS['peer-port']}", "--token", words[words.index("--token") + 1]]

    def ask(self, *command: str) -> object:
        return self.client.execute_command(*command)


def until(attempt: Callable[[], T]) -> T:
    """Repeats an attempt until it returns something true. Errors of a node count as "not yet"."""
    deadline = time.monotonic() + DEADLINE_S
    while True:
        try:
            if result := attempt():
                return result
            problem = f"the result is still {result!r}"
        except redis.RedisError as error:
            problem = str(error)
        if time.monotonic() > deadline:
            raise roots.Failed(problem)
        time.sleep(0.5)


def write_with_every_engine(node: Node) -> None:
    until(lambda: node.ask("SET", "greeting", "hello"))
    node.ask("HSET", "user:1", "name", "Ann", "place", "POINT(1 1)")
    node.ask("JSON.SET", "city", "$", '{"name":"Ghent"}')
    node.ask("TS.ADD", "heat", "1000", "21.5")
    node.ask("VADD", "points", "VALUES", "9", *"123456789", "rising")
    node.ask("VADD", "points", "VALUES", "9", *"987654321", "falling")
    node.ask("FT.CREATE", "users", "PREFIX", "1", "user:", "SCHEMA", "name", "TEXT", "place", "GEOSHAPE", "FLAT")
    node.ask("SQL", "CREATE TABLE people (name text) WITH (prefix = 'user:')")
    node.ask("GRAPH.QUERY", "town", "CREATE (:Person {name: 'Ann'})-[:KNOWS]->(:Person {name: 'Bob'})")
    zarr.create_array(_dataset(node), shape=(4,), dtype="int32")[:] = [1, 2, 3, 4]


def read_with_every_engine(node: Node) -> None:
    """Raises Failed unless the node has what `write_with_every_engine` wrote."""
    square = "POLYGON((0 0, 0 2, 2 2, 2 0, 0 0))"
    expected = {
        ("GET", "greeting"): "hello",
        ("JSON.GET", "city", "$.name"): "Ghent",
        ("TS.GET", "heat"): "21.5",
        ("VSIM", "points", "VALUES", "9", *"123456788", "COUNT", "1"): "rising",
        ("FT.SEARCH", "users", "ann @place:[WITHIN $s]", "PARAMS", "2", "s", square, "DIALECT", "3"): "user:1",
        ("SQL", "SELECT upper(name) FROM people"): "ANN",
        ("GRAPH.RO_QUERY", "town", "MATCH ({name: 'Ann'})-->(friend) RETURN friend.name"): "Bob",
        ("EVAL", "return redis.call('GET', KEYS[1]):upper()", "1", "greeting"): "HELLO",
    }
    for command, text in expected.items():
        until(lambda command=command, text=text: text in str(node.ask(*command)))
    if (cells := zarr.open_array(_dataset(node))[:].tolist()) != [1, 2, 3, 4]:
        raise roots.Failed(f"the array holds {cells}")


def _dataset(node: Node) -> Store:
    return Store(f"redis://127.0.0.1:{node.port}", "cells")
