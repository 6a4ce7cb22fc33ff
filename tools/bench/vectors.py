"""VSIM on one large vector set, beside Redis 8: the time of a query, and the share of true neighbours that it finds.
Does I/O: processes and sockets."""

from __future__ import annotations

import itertools
import statistics
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from tools.bench.graph import cpu_seconds
from tools.bench.scrape import scrape
from tools.bench.servers import NodeServer, Server
from tools.support.cluster import wait_for
from tools.support.wire import Connection, ErrorReply, Reply, encode

Vectors = NDArray[np.float32]
Options = tuple[str | int, ...]
KEY, NEIGHBOURS, AT_ONCE, TIMEOUT_S = "vectors", 10, 200, 600.0
DIRECTIONS, TOPICS, NOISE = 48, 100, 0.3
BLOCK = 100  # queries that a server gets in a row, before it is the next one's turn
EXACT_QUERIES = 25


@dataclass
class Redis8(Server):
    """A redis-server with vector sets. It keeps nothing on disk, which makes no difference to reads."""

    program: Path = Path("redis-server")

    def argv(self) -> list[str]:
        return [str(self.program), "--port", str(self.port), "--bind", "127.0.0.1", "--save", ""]


class QueryVariant(NamedTuple):
    """A server and the VSIM options with which it is queried."""

    server: Server
    options: Options = ()


class QueryStats(NamedTuple):
    p50_ms: float
    p99_ms: float
    cpu_ms: float  # the CPU time of all the server's processes per query
    recall: float


def embeddings(count: int, dimension: int) -> Vectors:
    """Returns vectors that resemble text embeddings: clustered by topic in a small subspace, with a little noise."""
    rng = np.random.default_rng(1)
    few = rng.normal(size=(TOPICS, DIRECTIONS))[rng.integers(TOPICS, size=count)] / 2
    few += rng.normal(size=(count, DIRECTIONS))
    vectors = few @ rng.normal(size=(DIRECTIONS, dimension)) / DIRECTIONS**0.5
    vectors += NOISE * rng.normal(size=vectors.shape)
    return (vectors / np.linalg.norm(vectors, axis=1, keepdims=True)).astype(np.float32)


def load_vectors(server: Server, members: Vectors) -> None:
    with Connection(server.port, TIMEOUT_S) as link:
        for first in range(0, len(members), AT_ONCE):
            some = enumerate(members[first : first + AT_ONCE], first)
            replies = link.pipeline(("VADD", KEY, "FP32", vector.tobytes(), number) for number, vector in some)
            if refused := [reply for reply in replies if isinstance(reply, ErrorReply)]:
                raise RuntimeError(f"{server.name} refused VADD: {refused[0]}")


def graph_build_seconds(node: NodeServer, members: int) -> float:
    """Returns the time from the first VSIM until the HNSW graph has all members."""
    begun = time.monotonic()
    with Connection(node.port, TIMEOUT_S) as link:
        link.call("VSIM", KEY, "ELE", 0)

    def is_built() -> bool:
        time.sleep(0.2)
        with suppress(OSError):  # a worker may serve before the HTTP port does
            return scrape(node.http_port).total("vector_set_linked") == members
        return False

    wait_for(is_built, lambda: "the node has not built the graph", begun + TIMEOUT_S, pause_s=0.02)
    return time.monotonic() - begun


def time_query(link: Connection, query: Vectors, options: Options) -> tuple[float, list[Reply]]:
    """Runs one VSIM, and returns its milliseconds and the members that it found."""
    command = encode("VSIM", KEY, "FP32", query.tobytes(), "COUNT", NEIGHBOURS, *options)
    begun = time.perf_counter()
    link.socket.sendall(command)
    reply = link.read()
    took_ms = 1000 * (time.perf_counter() - begun)
    if not isinstance(reply, list):
        raise RuntimeError(f"VSIM was answered with {reply}")
    return took_ms, reply


def measure_variants(variants: list[QueryVariant], queries: Vectors, members: Vectors) -> list[QueryStats]:
    """Measures each variant's latency and recall. They alternate, so that all meet the same load of the machine, and
    start at different queries, so that none finds its neighbours in the CPU cache."""
    n = len(queries)
    truth = [{b"%d" % at for at in np.argpartition(-row, NEIGHBOURS)[:NEIGHBOURS]} for row in queries @ members.T]
    took, found, cpu_s = [list[float]() for _ in variants], [0] * len(variants), [0.0] * len(variants)
    for first, (at, (server, options)) in itertools.product(range(0, n, BLOCK), enumerate(variants)):
        with Connection(server.port, TIMEOUT_S) as link:
            cpu_s[at] -= cpu_seconds([server.pid])
            for number in ((one + at * BLOCK) % n for one in range(first, min(first + BLOCK, n))):
                ms, reply = time_query(link, queries[number], options)
                took[at].append(ms)
                found[at] += len(truth[number].intersection(reply))
            cpu_s[at] += cpu_seconds([server.pid])
    return [
        QueryStats(statistics.median(ms), statistics.quantiles(ms, n=100)[-1], 1000 * cpu / n, hits / NEIGHBOURS / n)
        for ms, cpu, hits in zip(took, cpu_s, found, strict=True)
    ]


def measure(directory: Path, program: Path, count: int, dimension: int, asked: int) -> Iterator[str]:
    members, queries = np.split(embeddings(count + asked, dimension), [count])
    node, redis = NodeServer("node", directory / "node"), Redis8("Redis", directory / "redis", program=program)
    with ExitStack() as stack:
        for server in (node, redis):
            server.start()
            stack.callback(server.stop)
        with ThreadPoolExecutor() as pool:
            filled = pool.submit(load_vectors, redis, members)
            load_vectors(node, members)
            built_s = graph_build_seconds(node, count)
            filled.result()
        variants = [
            QueryVariant(redis),
            QueryVariant(node),
            *(QueryVariant(node, ("EF", reach)) for reach in (100, 400)),
        ]
        variants.append(QueryVariant(redis, ("EF", 200)))
        found = measure_variants(variants, queries, members)
        variants.append(QueryVariant(node, ("TRUTH",)))
        found += measure_variants(variants[-1:], queries[:EXACT_QUERIES], members)
        for variant, one in zip(variants, found, strict=True):
            name = " ".join(map(str, (variant.server.name, *variant.options)))
            p50 = f"p50 {one.p50_ms:6.2f} ms ({one.p50_ms / found[0].p50_ms:5.2f} × Redis)"
            cpu = f"CPU {one.cpu_ms:6.2f} ms ({one.cpu_ms / found[0].cpu_ms:5.2f} ×)"
            yield f"{name:13} {p50}  p99 {one.p99_ms:6.2f} ms  {cpu}  recall {one.recall:.3f}"
        node.stop()
        node.start()
        reloaded_s = graph_build_seconds(node, count)
        yield f"the node's graph took {built_s:.1f} s to build, and {reloaded_s:.1f} s after a restart"
