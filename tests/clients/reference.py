"""The redis-servers that replies are compared with: Redis 7.0.15, and Redis 8.8 as a second witness.

Nothing is installed or kept running: the server lives as long as the context, on a port of its own, without a disk.
"""

import contextlib
import os
import re
import shutil
import socket
import subprocess
import time
import unittest
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from tools.support.ports import free_ports

VERSION = "7.0.15"
NEWER = "8.8"  # any patch release
VALKEY = "9.1"  # a target of exports
START_S = 30.0
PROGRAMS = ("redis-server", "redis-check-rdb", "redis-check-aof")  # one binary: argv[0] says what it does
NEWER_PROGRAM = Path(__file__).resolve().parents[2] / "build/redis8/bin/redis-server"
VALKEY_PROGRAM = NEWER_PROGRAM.parents[2] / "valkey9/bin/valkey-server"


class MissingWitness(unittest.SkipTest):
    """That version of Redis is not installed. pytest skips the test and shows the reason."""


@cache
def program(version: str = VERSION) -> str:
    """The path of the server of that version."""
    if version == NEWER:
        names, remedy = (os.environ.get("NODEDB_TEST_REDIS8") or str(NEWER_PROGRAM),), "set NODEDB_TEST_REDIS8"
    elif version == VALKEY:
        names, remedy = (str(VALKEY_PROGRAM), "valkey-server"), "put its valkey-server on the PATH"
    else:
        names, remedy = PROGRAMS, "put its redis-server on the PATH"
    found = {path: _version_of(path) for path in filter(None, map(shutil.which, names))}
    for path, own in found.items():
        if f"{own}.".startswith(f"{version}."):
            return path
    others = "".join(f"; {path} is {own}" for path, own in found.items())
    raise MissingWitness(f"no Redis {version} to compare with{others}: run tools/test full, or {remedy}")


def _version_of(path: str) -> str:
    done = subprocess.run(["redis-server", "--version"], executable=path, capture_output=True, text=True, check=False)
    found = re.search(r"\bv=(\S+)", done.stdout)
    return found[1] if found else "of an unknown version"


@contextlib.contextmanager
def redis_server(*options: str, sentinel_file: str = "", version: str = VERSION) -> Iterator[int]:
    """Runs a redis-server without persistence, and yields its port. With `sentinel_file`, it runs as a Sentinel."""
    path, port = program(version), free_ports(1)
    argv = ["redis-server", "--port", str(port), "--bind", "127.0.0.1", "--save", "", "--appendonly", "no", *options]
    argv[1:1] = [sentinel_file, "--sentinel"] if sentinel_file else []
    process = subprocess.Popen(argv, executable=path, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        _await_listening(port, process)
        yield port
    finally:
        process.kill()
        process.wait()


def _await_listening(port: int, process: subprocess.Popen[bytes]) -> None:
    deadline = time.monotonic() + START_S
    while time.monotonic() < deadline and process.poll() is None:
        with contextlib.suppress(ConnectionRefusedError), socket.create_connection(("127.0.0.1", port)):
            return
        time.sleep(0.01)
    raise RuntimeError(f"redis-server does not listen on port {port}")
