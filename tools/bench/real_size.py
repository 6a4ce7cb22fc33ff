"""Fills a node that has default settings beside a light writer, kills and restarts it, scans it and backs it up.

Does I/O: it needs the disk space of the data, and about half as much again for the log.
"""

from __future__ import annotations

import itertools
import random
import socket
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from nodedb_node.client import Connection
from tools.bench.servers import NodeServer, python_executable
from tools.support import live
from tools.support.node import HOST, PROGRAM

PARTS = 12  # of the load, each with its own figures
PIPELINE = 4000
LIGHT_PAUSE_S = 0.02
SAMPLE = 3000
SCAN_COUNT = 10_000
PATIENCE_S = 3600.0
SPREAD = 0x9E3779B97F4A7C15  # odd, so that it permutes the numbers below 2⁶⁴
HASH_MASK = (1 << 64) - 1
KEY = b"user:%016x"
NUMBER = b"%012d"
NUMBER_DIGITS = len(NUMBER % 0)


class Rows:
    """Keys in no order, whose values begin with their number and do not compress."""

    def __init__(self, count: int, value_bytes: int) -> None:
        self.count = count
        self._filler = random.Random(0).randbytes(value_bytes - NUMBER_DIGITS)
        self._set_head = b"*3\r\n$3\r\nSET\r\n$21\r\n" + KEY + b"\r\n$%d\r\n" % value_bytes + NUMBER

    def key(self, number: int) -> bytes:
        return KEY % (number * SPREAD & HASH_MASK)

    def value(self, number: int) -> bytes:
        return NUMBER % number + self._filler

    def set_commands(self, numbers: range) -> bytes:
        """A general encoder would take as long as the node does, and hide how much the node slows down."""
        heads = [self._set_head % (number * SPREAD & HASH_MASK, number) for number in numbers]
        return (self._filler + b"\r\n").join([*heads, b""])


class LoadPart(NamedTuple):
    keys: int  # stored by its end
    writes_per_s: float
    longest_wait_s: float  # of the light writer


def write_rows(port: int, rows: Rows, numbers: range) -> None:
    with socket.create_connection((HOST, port), PATIENCE_S) as link, link.makefile("rb") as replies:
        for first in range(0, len(numbers), PIPELINE):
            batch = numbers[first : first + PIPELINE]
            link.sendall(rows.set_commands(batch))
            if refusals := [reply for reply in itertools.islice(replies, len(batch)) if reply != b"+OK\r\n"]:
                raise RuntimeError(f"a write got {refusals[0]!r}")


def longest_light_write_s(port: int, is_over: threading.Event) -> float:
    longest_s = 0.0
    with closing(Connection.to(HOST, port, timeout_s=PATIENCE_S)) as link:
        while True:
            began_s = time.monotonic()
            link.call(b"INCR", b"light")
            longest_s = max(longest_s, time.monotonic() - began_s)
            if is_over.wait(LIGHT_PAUSE_S):
                return longest_s


def load_part(port: int, rows: Rows, part: int) -> LoadPart:
    numbers = range(rows.count * part // PARTS, rows.count * (part + 1) // PARTS)
    is_over = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        light_writer = pool.submit(longest_light_write_s, port, is_over)
        began_s = time.monotonic()
        try:
            write_rows(port, rows, numbers)
        finally:
            is_over.set()
        return LoadPart(numbers.stop, len(numbers) / (time.monotonic() - began_s), light_writer.result())


def disk_gb(node: NodeServer, pattern: str) -> float:
    return sum(file.st_blocks * 512 for file in live.files(node.directory, pattern).values()) / 1e9


def restart_after_kill(node: NodeServer) -> str:
    node.kill()
    log_gb = disk_gb(node, "**/wal/*")
    began_s = time.monotonic()
    node.process = node.spawn()
    node.wait_ready(began_s + PATIENCE_S)
    return f"from a kill to ready, with a log of {log_gb:.1f} GB: {time.monotonic() - began_s:.1f} s"


def check_rows(port: int, rows: Rows) -> str:
    with closing(Connection.to(HOST, port, timeout_s=PATIENCE_S)) as link:
        for number in random.sample(range(rows.count), min(SAMPLE, rows.count)):
            if link.call(b"GET", rows.key(number)) != rows.value(number):
                raise RuntimeError(f"{rows.key(number)!r} has lost its value")
        began_s = time.monotonic()
        cursor, keys = link.call(b"SCAN", b"0", b"COUNT", b"%d" % SCAN_COUNT)
        scanned = len(keys)
        while cursor != b"0":
            cursor, keys = link.call(b"SCAN", cursor, b"COUNT", b"%d" % SCAN_COUNT)
            scanned += len(keys)
        if scanned != rows.count + 1:  # the light writer has a key too
            raise RuntimeError(f"SCAN gave {scanned:,} keys instead of {rows.count + 1:,}")
        return f"SCAN of all keys: {time.monotonic() - began_s:.1f} s"


def back_up(node: NodeServer) -> str:
    """The backup goes into a pipe, so that it needs no disk space."""
    argv = [python_executable(node.tree), *PROGRAM, "backup", "--data-dir", str(node.directory / "data"), "-"]
    began_s = time.monotonic()
    with subprocess.Popen(argv, cwd=node.tree, stdout=subprocess.PIPE) as backup:
        size = sum(map(len, iter(lambda: backup.stdout.read(1 << 20), b"")))
    if backup.returncode:
        raise RuntimeError("the backup has failed")
    return f"backup of {size / 1e9:.1f} GB: {time.monotonic() - began_s:.1f} s"


def measure(directory: Path, checkout: Path, rows: Rows) -> Iterator[str]:
    """Yields one line for each figure. Raises RuntimeError or Refused after an error or a wrong result."""
    node = NodeServer("node", directory.absolute(), tree=checkout)
    try:
        node.start()
        parts = []
        for number in range(PARTS):
            parts.append(part := load_part(node.port, rows, number))
            rate = f"{part.writes_per_s:,.0f} writes a second, longest light write {part.longest_wait_s:.2f} s"
            yield f"{part.keys:,} keys: {rate}, {disk_gb(node, '**/*'):.1f} GB on disk"
        yield f"writes a second, last part ÷ first: {parts[-1].writes_per_s / parts[0].writes_per_s:.2f}"
        yield f"longest light write, last part ÷ first: {parts[-1].longest_wait_s / parts[0].longest_wait_s:.1f}"
        yield restart_after_kill(node)
        yield check_rows(node.port, rows)
        yield back_up(node)
    finally:
        node.erase()
