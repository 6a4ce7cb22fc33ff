"""Compares QUIC lanes with TLS over TCP in the same run.

Each measurement uses two processes (lanepeer.py), on loopback or, as root, in two network namespaces. The transports
alternate, and medians are reported. A measurement that other processes disturbed can be repeated a few times.
"""

from __future__ import annotations

import contextlib
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tools.bench import lanecerts
from tools.bench.lanepeer import ALICE, BOB
from tools.bench.servers import repository_root

READY_S = 20.0
CELL_S = 90.0
OTHERS_ANY = 1000.0  # a limit on other processes' CPU use, in percent of a core, that stands for no limit
TRIES = 4  # attempts at a measurement that other processes disturb
CASES = ("bulk", "requests", "messages", "heartbeat")
KINDS = ("lanes", "tcp")
VETH = "veth"


@dataclass(frozen=True)
class NetworkSetup:
    """The network of a measurement: the prefixes of both command lines, and the server's address."""

    name: str
    server: tuple[str, ...] = ()
    client: tuple[str, ...] = ()
    host: str = "127.0.0.1"


@contextlib.contextmanager
def veth_namespaces() -> Iterator[NetworkSetup]:
    """Creates two network namespaces, joined by a veth pair with an MTU of 1,500 bytes. Needs root."""
    one, other = f"nd-a{os.getpid()}", f"nd-b{os.getpid()}"
    lines = [
        f"netns add {one}",
        f"netns add {other}",
        "link add nda type veth peer name ndb",
        f"link set nda netns {one}",
        f"link set ndb netns {other}",
        f"-n {one} addr add 10.97.0.1/24 dev nda",
        f"-n {other} addr add 10.97.0.2/24 dev ndb",
        f"-n {one} link set nda up",
        f"-n {other} link set ndb up",
    ]
    try:
        for line in lines:
            subprocess.run(["ip", *line.split()], check=True, capture_output=True)
        enter = ("ip", "netns", "exec")
        yield NetworkSetup(VETH, (*enter, other), (*enter, one), "10.97.0.2")
    finally:
        for name in (one, other):
            subprocess.run(["ip", "netns", "del", name], capture_output=True)


@contextlib.contextmanager
def running_server(place: NetworkSetup, kind: str, directory: Path, port: int = 0) -> Iterator[int]:
    """Runs the server process, and yields its port."""
    argv = [*place.server, *peer_command_line("serve", kind, "-", place, port, 0, directory)]
    env = environment(place, "server")
    process = subprocess.Popen(argv, env=env, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
    try:
        assert process.stdout is not None
        yield int(process.stdout.readline())
    finally:
        process.kill()
        process.wait()


def peer_command_line(
    role: str, kind: str, case: str, place: NetworkSetup, port: int, seconds: float, directory: Path
) -> list[str]:
    told = [role, kind, case, place.host, str(port), str(seconds), str(directory)]
    return [sys.executable, "-P", "-m", "tools.bench.lanepeer", *told]


def environment(place: NetworkSetup, role: str) -> dict[str, str]:
    bind = {} if place.name != VETH else {"BENCH_BIND": place.host if role == "server" else "10.97.0.1"}
    return {**os.environ, "PYTHONPATH": str(repository_root()), **bind}


def cpu_seconds_total_and_own() -> tuple[float, float]:
    """CPU seconds of the whole machine, and of this process with its children that have ended."""
    with open("/proc/stat") as file:
        ticks = [int(word) for word in file.readline().split()[1:9]]
    idle, waiting = ticks[3:5]
    return (sum(ticks) - idle - waiting) / os.sysconf("SC_CLK_TCK"), sum(os.times()[:4])


def measure_with_other_load(
    place: NetworkSetup, kind: str, case: str, seconds: float, directory: Path
) -> dict[str, Any]:
    """Measures once, and adds other processes' CPU use in percent of a core. Returns {} on a failure or timeout."""
    began, (all_before, own_before) = time.monotonic(), cpu_seconds_total_and_own()
    found = measure_case(place, kind, case, seconds, directory)
    all_after, own_after = cpu_seconds_total_and_own()
    others = (all_after - all_before) - (own_after - own_before)
    return {**found, "others_percent": 100 * others / (time.monotonic() - began)} if found else {}


def measure_case(place: NetworkSetup, kind: str, case: str, seconds: float, directory: Path) -> dict[str, Any]:
    with running_server(place, kind, directory) as port:
        argv = [*place.client, *peer_command_line("drive", kind, case, place, port, seconds, directory)]
        try:
            env = environment(place, "client")
            done = subprocess.run(argv, env=env, capture_output=True, text=True, timeout=CELL_S)
        except subprocess.TimeoutExpired:
            return {}
    lines = done.stdout.strip().splitlines()
    return json.loads(lines[-1]) if lines else {}  # type: ignore[no-any-return]


def measure_reconnects(place: NetworkSetup, rounds: int, directory: Path) -> dict[str, Any]:
    """Kills and restarts the server repeatedly, and measures the ms from its readiness to the first reply."""
    times = []
    with contextlib.ExitStack() as stack:
        first = contextlib.ExitStack()
        port = first.enter_context(running_server(place, "lanes", directory))
        argv = [*place.client, *peer_command_line("drive", "lanes", "reconnect", place, port, 0, directory)]
        client = subprocess.Popen(
            argv, env=environment(place, "client"), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        stack.callback(client.wait)
        stack.callback(client.kill)
        assert client.stdin is not None and client.stdout is not None
        client.stdout.readline()
        for _ in range(rounds):
            first.close()
            client.stdin.write("killed\n")
            client.stdin.flush()
            time.sleep(0.5)
            first = contextlib.ExitStack()
            first.enter_context(running_server(place, "lanes", directory, port))
            ready = time.time()
            found = json.loads(client.stdout.readline())
            times.append(max(0.0, (found["at"] - ready) * 1e3))
            time.sleep(1.5)
        first.close()
    return {"after_ready_ms": statistics.median(times), "worst_ms": max(times)}


def medians(rows: list[dict[str, Any]]) -> dict[str, float]:
    rows = [row for row in rows if row]
    return {name: statistics.median(row[name] for row in rows) for name in (rows[0] if rows else ())}


def measure_rounds(
    place: NetworkSetup, case: str, rounds: int, seconds: float, others_max: float, directory: Path
) -> dict[str, dict[str, float]]:
    """Returns each transport's medians, and as `cells` the number of measurements. Those in which other processes used
    more than `others_max` percent of a core are dropped."""
    rows: dict[str, list[dict[str, Any]]] = {kind: [] for kind in KINDS}
    for _ in range(rounds if others_max >= OTHERS_ANY else rounds * TRIES):
        for kind in [kind for kind in KINDS if len(rows[kind]) < rounds]:
            found = measure_with_other_load(place, kind, case, seconds, directory)
            if found and found["others_percent"] <= others_max:
                rows[kind].append(found)
    return {kind: {**medians(found), "cells": len(found)} for kind, found in rows.items()}


def run(
    rounds: int, seconds: float, cases: tuple[str, ...], with_veth: bool, others_max: float, tell: Any
) -> dict[str, Any]:
    """Runs all cases, and returns {network: {case: {transport: medians}}}."""
    found: dict[str, Any] = {}
    with tempfile.TemporaryDirectory(prefix="lanes-") as name, contextlib.ExitStack() as stack:
        directory = Path(name)
        lanecerts.write_certificates(directory, [ALICE, BOB])
        places = [NetworkSetup("loopback")]
        if with_veth:
            places.append(stack.enter_context(veth_namespaces()))
        for place in places:
            for case in cases if place.name != VETH else ("bulk", "requests"):
                if case == "reconnect":
                    found.setdefault(place.name, {})[case] = {
                        "lanes": measure_reconnects(place, max(3, rounds), directory)
                    }
                    continue
                of_kinds = measure_rounds(place, case, rounds, seconds, others_max, directory)
                found.setdefault(place.name, {})[case] = of_kinds
                tell(f"{place.name} {case}: {found[place.name][case]}")
    return found
