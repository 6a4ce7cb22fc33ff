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
KEY, NEIGHBOURS, AT_ONCE, LATE_S = "vectors", 10, 200, 600.0
DIRECTIONS, TOPICS, NOISE = 48, 100, 0.3
BLOCK = 100  # queries that a server gets in a row, before it is the next one's turn
EXACT_QUERIES = 25


@dataclass
class Redis8(Server):
    """A redis-server with vector sets. It keeps nothing on disk, which makes no difference to reads."""

    program: Path = Path("redis-server")

    def argv(self) -> list[str]:
        return [str(self.program), "--port", str(self.port), "--bind", "127.0.0.1", "--save", ""]


class Variant(NamedTuple):
    """One way of asking."""

    server: Server
    options: Options = ()


class Figure(NamedTuple):
    p50_ms: float
    p99_ms: float
    cpu_ms: float  # of all processes of the server, for one query
    recall: float


def embeddings(count: int, dimension: int) -> Vectors:
    """Vectors like those of texts: around topics, mostly in few of the directions, and with a little noise in all."""
    rng = np.random.default_rng(1)
    few = rng.normal(size=(TOPICS, DIRECTIONS))[rng.integers(TOPICS, size=count)] / 2
    few += rng.normal(size=(count, DIRECTIONS))
    vectors = few @ rng.normal(size=(DIRECTIONS, dimension)) / DIRECTIONS**0.5
    vectors += NOISE * rng.normal(size=vectors.shape)
    return (vectors / np.linalg.norm(vectors, axis=1, keepdims=True)).astype(np.float32)


def fill(server: Server, members: Vectors) -> None:
    with Connection(server.port, LATE_S) as link:
        for first in range(0, len(members), AT_ONCE):
            some = enumerate(members[first : first + AT_ONCE], first)
            replies = link.pipeline(("VADD", KEY, "FP32", vector.tobytes(), number) for number, vector in some)
            if refused := [reply for reply in replies if isinstance(reply, ErrorReply)]:
                raise RuntimeError(f"{server.name} refused VADD: {refused[0]}")


def graph_seconds(node: NodeServer, members: int) -> float:
    """From the first VSIM until the graph has all members."""
    begun = time.monotonic()
    with Connection(node.port, LATE_S) as link:
        link.call("VSIM", KEY, "ELE", 0)

    def is_built() -> bool:
        time.sleep(0.2)
        with suppress(OSError):  # a worker may serve before the HTTP port does
            return scrape(node.http_port).total("vector_set_linked") == members
        return False

    wait_for(is_built, lambda: "the node has not built the graph", begun + LATE_S, pause_s=0.02)
    return time.monotonic() - begun


def timed(link: Connection, query: Vectors, options: Options) -> tuple[float, list[Reply]]:
    """Milliseconds, and the members."""
    command = encode("VSIM", KEY, "FP32", query.tobytes(), "COUNT", NEIGHBOURS, *options)
    begun = time.perf_counter()
    link.socket.sendall(command)
    reply = link.read()
    took_ms = 1000 * (time.perf_counter() - begun)
    if not isinstance(reply, list):
        raise RuntimeError(f"VSIM was answered with {reply}")
    return took_ms, reply


def figures(variants: list[Variant], queries: Vectors, members: Vectors) -> list[Figure]:
    """The variants take turns, so that all of them meet the same load of the machine. Each starts at other queries, so
    that none finds its neighbours in the processor's cache."""
    n = len(queries)
    truth = [{b"%d" % at for at in np.argpartition(-row, NEIGHBOURS)[:NEIGHBOURS]} for row in queries @ members.T]
    took, found, cpu_s = [list[float]() for _ in variants], [0] * len(variants), [0.0] * len(variants)
    for first, (at, (server, options)) in itertools.product(range(0, n, BLOCK), enumerate(variants)):
        with Connection(server.port, LATE_S) as link:
            cpu_s[at] -= cpu_seconds([server.pid])
            for number in ((one + at * BLOCK) % n for one in range(first, min(first + BLOCK, n))):
                ms, reply = timed(link, queries[number], options)
                took[at].append(ms)
                found[at] += len(truth[number].intersection(reply))
            cpu_s[at] += cpu_seconds([server.pid])
    return [
        Figure(statistics.median(ms), statistics.quantiles(ms, n=100)[-1], 1000 * cpu / n, hits / NEIGHBOURS / n)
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
            filled = pool.submit(fill, redis, members)
            fill(node, members)
            built_s = graph_seconds(node, count)
            filled.result()
        variants = [Variant(redis), Variant(node), *(Variant(node, ("EF", reach)) for reach in (100, 400))]
        variants.append(Variant(redis, ("EF", 200)))
        found = figures(variants, queries, members)
        variants.append(Variant(node, ("TRUTH",)))
        found += figures(variants[-1:], queries[:EXACT_QUERIES], members)
        for variant, one in zip(variants, found, strict=True):
            name = " ".join(map(str, (variant.server.name, *variant.options)))
            p50 = f"p50 {one.p50_ms:6.2f} ms ({one.p50_ms / found[0].p50_ms:5.2f} × Redis)"
            cpu = f"CPU {one.cpu_ms:6.2f} ms ({one.cpu_ms / found[0].cpu_ms:5.2f} ×)"
            yield f"{name:13} {p50}  p99 {one.p99_ms:6.2f} ms  {cpu}  recall {one.recall:.3f}"
        node.stop()
        node.start()
        yield f"the node's graph took {built_s:.1f} s to build, and {graph_seconds(node, count):.1f} s after a restart"
