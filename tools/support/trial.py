"""Starts nodes of an installation, which may be in another system, and tries every engine from this one."""

from __future__ import annotations

import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path

import redis
import zarr

from nodedb_node.arrays import Store
from tools.support import roots
from tools.support.node import Node

DEADLINE_S = 600.0  # an emulated node on a busy machine needs minutes
HAS_MENDED_LMDB = "from nodedb_node.native.store import lmdb_version; assert lmdb_version() >= (0, 9, 30)"
SETTINGS = {"NODEDB_CPU_PIN": "false"}


class InstalledNode(Node):
    """A node with one worker. `command` runs the installation's `nodedb-node`, in whose file system `data_dir` lies."""

    def __init__(self, command: Sequence[str], data_dir: str) -> None:
        self._command, self._logs = list(command), tempfile.TemporaryDirectory()
        super().__init__(Path(self._logs.name))
        self.data_dir, self.peer_port, self.peer_worker_port = Path(data_dir), self.port + 3, self.port + 4
        self.ask = self.client(protocol=2, decode_responses=True, socket_timeout=DEADLINE_S).execute_command

    def __exit__(self, failure: type[BaseException] | None, *_: object) -> None:
        if self.process:
            self.stop()
        if failure and self.log_file.exists():
            print(self.log()[-4000:])
        self._logs.cleanup()

    def command(self) -> list[str]:
        return self._command

    def wait_ready(self, seconds: float = 3 * DEADLINE_S) -> None:  # tools/quickstart builds first
        super().wait_ready(seconds)

    def stop(self, seconds: float = DEADLINE_S) -> int:
        return super().stop(seconds)

    def join_options(self) -> list[str]:
        """Returns the options with which another node joins this one."""
        words = self.verb("token", "create").split()
        return [f"--join=127.0.0.1:{self.peer_port}", "--token", words[words.index("--token") + 1]]


def until[T](attempt: Callable[[], T]) -> T:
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


def write_with_every_engine(node: InstalledNode) -> None:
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


def read_with_every_engine(node: InstalledNode) -> None:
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


def _dataset(node: InstalledNode) -> Store:
    return Store(f"redis://127.0.0.1:{node.port}", "cells")
