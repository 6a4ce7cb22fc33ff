"""Benchmarks array writes and reads against zarr on local files, and aggregates and single cells with their effect on
other clients. Does I/O: processes, sockets and files."""

from __future__ import annotations

import statistics
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import numpy as np
import zarr
from zarr.core.sync import sync

from nodedb_node.arrays import Store, writing
from nodedb_node.arrays.dataset import ANY, STEP, split_into_batches
from nodedb_node.arrays.placement import hash_tag_for_tile
from tools.bench import proc
from tools.drilling.array_model import NumpyModelChecker
from tools.support.cluster import LocalCluster, down, wait_for
from tools.support.ports import free_ports
from tools.support.wire import Connection, ErrorReply, Reply

SIDE = 512  # a tile of SIDE × SIDE float32 has 1 MiB
TIMEOUT_S = 300.0
SETS = 300
GET_PAUSE_S = 0.001


def time_call(work: Callable[[], Any]) -> float:
    begun = time.monotonic()
    work()
    return time.monotonic() - begun


def call_or_raise(link: Connection, *words: str | int) -> Reply:
    if isinstance(reply := link.call(*words), ErrorReply):
        raise reply
    return reply


def random_walk_array(mib: int) -> np.ndarray:
    """Returns random walks rounded to a tenth, which compress about as well as real measurements."""
    steps = np.random.default_rng(1).standard_normal((mib, SIDE, SIDE), np.float32)
    return steps.cumsum(-1).round(1) + 280


def write_and_read(store: Any, cells: np.ndarray) -> tuple[float, float]:
    array = zarr.create_array(store, name="t", shape=cells.shape, chunks=(1, SIDE, SIDE), dtype="f4", overwrite=True)
    return time_call(lambda: array.__setitem__(..., cells)), time_call(lambda: array[...])


def measure_throughput(store: Store, directory: Path, mib: int, rounds: int) -> Iterator[str]:
    cells = random_walk_array(mib)
    times = np.array([[write_and_read(one, cells) for one in (directory / "files", store)] for _ in range(rounds)])
    files, ours = np.median(times, axis=0)
    for what, theirs, own in zip(("write", "read"), files, ours, strict=True):
        yield f"{what} {mib} MiB in tiles of 1 MiB: {own:.2f} s, on files {theirs:.2f} s, {own / theirs:.2f} ×"


def p99_of_get(port: int, work: Callable[[], Any]) -> float:
    """Returns the p99 latency in milliseconds of one client that reads keys of all vShards while `work` runs."""
    took, done = list[float](), threading.Event()

    def send_gets() -> None:
        with Connection(port, TIMEOUT_S) as link:
            while not done.wait(GET_PAUSE_S) or not took:
                took.append(time_call(lambda: link.call("GET", f"key{len(took)}")))

    asking = threading.Thread(target=send_gets)
    asking.start()
    try:
        work()
    finally:
        done.set()
        asking.join()
    return float(np.quantile(took, 0.99)) * 1000


def bytes_sent_between_nodes(cluster: LocalCluster) -> int:
    time.sleep(2)  # until the workers have published their counters
    return sum(lane.bytes_out for node in cluster.numbers for lane in cluster.document(node).lanes)


def measure_aggregates(cluster: LocalCluster, link: Connection, mib: int, rounds: int) -> Iterator[str]:
    def run(*reducers: str) -> None:
        for _ in range(rounds):
            call_or_raise(link, "ARRAY.AGG", "bench/t", ":,:,:", *reducers)

    run("count")  # starts the array processes
    roots, processes = [cluster.pid(node) for node in cluster.numbers], cluster.nodes * cluster.workers
    for reducers in (("mean",), ("min", "max", "std")):
        before = proc.sample_cpu(*roots)
        took = time_call(lambda: run(*reducers))  # noqa: B023 - it is called at once
        cpu_s, cells = proc.cpu_use_between(before, proc.sample_cpu(*roots)).server, mib * rounds
        rates = f"{cells / took / processes:.0f} MiB/s for each of {processes} processes, {cells / cpu_s:.0f} MiB"
        yield f"ARRAY.AGG {' '.join(reducers)}: {rates} for a second of all processes' CPU"
    yield f"p99 of GET beside aggregates: {p99_of_get(cluster.port(1), lambda: run('mean')):.1f} ms"
    if cluster.nodes > 1:
        stored, before = call_or_raise(link, "ARRAY.INFO", "bench/t")[-1], bytes_sent_between_nodes(cluster)
        run("mean")
        share = (bytes_sent_between_nodes(cluster) - before) / rounds / stored
        yield f"bytes between nodes for an aggregate, heartbeats included: {share:.2%} of its tiles"


def measure_cell_writes(link: Connection) -> Iterator[str]:
    call_or_raise(link, "ARRAY.CREATE", "bench/cells", "float32", "SHAPE", "128,128", "TILE", "128,128")
    call_or_raise(link, "ARRAY.SET", "bench/cells", ":,:", *map(str, random_walk_array(1)[0, :128, :128].ravel()))
    took = [time_call(lambda: call_or_raise(link, "ARRAY.SET", "bench/cells", f"{n % 128},5", n)) for n in range(SETS)]  # noqa: B023
    yield f"ARRAY.SET of one cell in a tile of 64 KiB: {statistics.median(took) * 1000:.1f} ms"


def measure_large_commit(url: str, port: int, tiles: int) -> Iterator[str]:
    """Times the commit of many tiles. They bypass zarr, whose encoding would take most of the time."""
    transaction = Store(url, "large").transaction()
    inner = transaction.__enter__()

    async def stage_tiles() -> None:
        for some in split_into_batches(range(tiles), STEP):
            new = {f"t/c/{n}": (hash_tag_for_tile("t", (n,), (tiles,)), ANY, b"tile") for n in some}
            await writing.replace_keys(inner.dataset, inner.view, new)

    sync(stage_tiles())
    begun = time.monotonic()
    p99 = p99_of_get(port, lambda: transaction.__exit__(None, None, None))
    yield f"a commit of {tiles} tiles: {time.monotonic() - begun:.1f} s, p99 of GET beside it {p99:.1f} ms"


def measure(
    directory: Path, nodes: int, workers: int, mib: int, tiles: int, operations: int, rounds: int
) -> Iterator[str]:
    settings = {"NODEDB_CLIENTS_DEADLINE_MS": "60000", "NODEDB_CPU_PIN": "auto" if nodes == 1 else "false"}
    cluster = LocalCluster(str(directory), nodes, workers, free_ports(100 * (nodes + 1)) - 100, "mtls", settings)
    try:
        cluster.up()
        if nodes > 1:
            wait_for(
                cluster.leaders_are_balanced, lambda: "a node leads more than its share", time.monotonic() + TIMEOUT_S
            )
        url = f"redis://127.0.0.1:{cluster.port(1)}"
        with Connection(cluster.port(1), TIMEOUT_S) as link:
            yield from measure_throughput(Store(url, "bench"), directory, mib, rounds)
            yield from measure_aggregates(cluster, link, mib, rounds)
            yield from measure_cell_writes(link)
            yield from measure_large_commit(url, cluster.port(1), tiles)
            NumpyModelChecker("model", link.call, Store(url, "model")).run(1, operations)
            yield f"{operations} random operations agree with numpy"
    finally:
        down(cluster)
