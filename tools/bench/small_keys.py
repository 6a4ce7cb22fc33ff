"""The data and the clients of the aged store's benchmark and drill: many keys with values of 100 bytes. Does I/O."""

from __future__ import annotations

import os
import random
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from pathlib import Path

from msgspec.structs import replace

from nodedb_node.lmdb_format import read_page_bytes
from nodedb_node.loadtest.crew import ClientOptions, GeneratorPool, PhaseResult, TargetServer
from nodedb_node.loadtest.mixes import COMMANDS, compile_template
from nodedb_node.native.load import SLOTS, IntervalCounts, LoadPhase
from tools.bench.servers import benchmark_key
from tools.support.node import HOST, Failed

VALUE_BYTES, CLIENTS = 100, 50
ROW_BYTES = len(benchmark_key(0)) + VALUE_BYTES
KEY_REPLY_BYTES = len(b"$%d\r\n%b\r\n" % (len(benchmark_key(0)), benchmark_key(0)))
WAIT_S = 1800.0
PATIENT = {"NODEDB_CLIENTS_DEADLINE_MS": "300000", "NODEDB_SUPERVISE_STALL_MS": "300000"}
# Each checkpoint rewrites most of the file, so a fill is quickest with few.
FILLING = PATIENT | {"NODEDB_STORE_DIRTY_BYTES_MAX": "1GiB", "NODEDB_STORE_LOG_BYTES_MAX": "2GiB"}
# Small checkpoints scatter the pages, as large ones do in hours.
AGING = PATIENT | {"NODEDB_STORE_DIRTY_BYTES_MAX": "256KiB"}


def uniform_phase(command: str, keys: int, seconds: float = 0) -> LoadPhase:
    ops = (compile_template(command, replace(COMMANDS[command], family="key"), 1, prefix=""),)
    return LoadPhase(
        ops=ops, order="uniform", keys=keys, sizes=(VALUE_BYTES,), seconds=seconds, slice_seconds=1, drain_seconds=300
    )


def connect(ports: Sequence[int], clients: int = CLIENTS, pipeline: int = 1) -> closing[GeneratorPool]:
    """Each port gets the commands for an equal share of the keys."""
    shares = [(n * SLOTS // len(ports), (n + 1) * SLOTS // len(ports) - 1) for n in range(len(ports))]
    targets = tuple(TargetServer(HOST, port, (share,)) for port, share in zip(ports, shares, strict=True))
    options = ClientOptions(targets=targets, count=clients, pipeline=pipeline, processes=1, seed=random.getrandbits(32))
    return closing(GeneratorPool(options))


def run_without_errors(
    clients: GeneratorPool, phase: LoadPhase, each_second: Callable[[IntervalCounts], None] = lambda _: None
) -> PhaseResult:
    result = clients.run(phase, each_second)
    (counts,) = result.counts
    if counts.failed or counts.missed or counts.lost or result.broken:
        raise Failed(f"requests have failed: {counts}, {result.broken} broken connections, {result.errors}")
    return result


def fill(port: int, keys: int) -> None:
    with connect([port], 8, 500) as clients:
        run_without_errors(clients, replace(uniform_phase("set", keys), order="sequential", requests=keys))


def age(port: int, keys: int, page_bytes: int) -> None:
    """Updates about three keys of each page, which moves 95 % of the pages. A node needs the settings AGING."""
    updates = 3 * max(1, 3 * keys * ROW_BYTES // 2 // page_bytes)  # pages are about two thirds full
    with connect([port], 4, 100) as clients:
        run_without_errors(clients, replace(uniform_phase("set", keys), requests=updates))


def page_bytes_of(data_dir: Path) -> int:
    return min(read_page_bytes(str(path)) or 4096 for path in data_dir.glob("layout-*/*/store"))


def scan_all(port: int) -> int:
    """Walks all keys by SCAN, and returns their number. Parsing them would take longer than the node does."""
    cursor, keys = b"", 0
    with socket.create_connection((HOST, port), WAIT_S) as link, link.makefile("rb") as replies:
        while cursor != b"0":
            link.sendall(b"SCAN %b COUNT 1000\r\n" % (cursor or b"0"))
            if (first := replies.readline()) != b"*2\r\n":
                raise Failed(f"SCAN got {first!r}")
            _, cursor, count = (replies.readline().strip() for _ in range(3))
            keys += int(count[1:])
            replies.read(int(count[1:]) * KEY_REPLY_BYTES)
    return keys


def back_up(data_dir: Path) -> float:
    """Takes a backup and discards it. Returns its MB a second."""
    words = [sys.executable, "-m", "nodedb_node", "backup", "--data-dir", str(data_dir), "-"]
    with subprocess.Popen(words, stdout=subprocess.PIPE) as backup:
        assert backup.stdout is not None
        size, began_s = 0, time.monotonic()
        while piece := os.read(backup.stdout.fileno(), 1 << 20):
            size, seconds = size + len(piece), time.monotonic() - began_s
    if backup.returncode:
        raise Failed(f"the backup has exited with {backup.returncode}")
    return size / seconds / 1e6
