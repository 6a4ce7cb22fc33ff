"""The commands and data for comparing hashes, sets, sorted sets and lists with redis-server.

Writes and reads on collections of 10, 100 and many elements; `large` collections show what size costs.
"""

from __future__ import annotations

from collections.abc import Iterator

from tools.bench.cells import BenchCommand
from tools.bench.servers import Server
from tools.support import raw

CHUNK = 500
PIPELINES = (1, 32)
WRITES = {
    "hset": "HSET {} f:__rand_int__ v",
    "sadd": "SADD {} m:__rand_int__",
    "lpush": "LPUSH {} v",
    "zadd": "ZADD {} __rand_int__ m:__rand_int__",
}
READS = {"hgetall": "HGETALL hash:100", "lrange": "LRANGE list:100 0 -1", "zrange": "ZRANGE zset:100 0 -1"}
SIZED = {
    "hset": "HSET hash:{} f:__rand_int__ v",
    "lpush": "LPUSH list:{} v",
    "zadd": "ZADD zset:{} __rand_int__ m:__rand_int__",
    "zrank": "ZRANK zset:{} m:000000000001",
}


def bench_commands(large: int) -> tuple[BenchCommand, ...]:
    """Returns the workloads: writes to 1,000 keys, reads of 100 elements, and commands on 10 and `large` elements."""
    each = [
        BenchCommand(name, pipeline, words=tuple(line.format(f"{name}:__rand_int__").split()))
        for pipeline in PIPELINES
        for name, line in (WRITES | READS).items()
    ]
    sized = [
        BenchCommand(f"{name} on {size:,}", 32, words=tuple(line.format(size).split()))
        for name, line in SIZED.items()
        for size in (10, large)
    ]
    return (*each, *sized)


def fill_collections(server: Server, large: int) -> None:
    """Creates the collections that the benchmark reads and changes."""
    for size in (10, 100, large):
        for words in _fill_commands(size):
            answer = raw.run_command(server.port, *words, timeout_s=60)
            if answer[:1] != b":":
                raise ConnectionError(f"the server refused a write while filling: {answer[:200]!r}")


def _fill_commands(size: int) -> Iterator[list[bytes]]:
    for first in range(0, size, CHUNK):
        numbers = [b"%012d" % i for i in range(first, min(size, first + CHUNK))]
        yield [b"HSET", b"hash:%d" % size, *(word for n in numbers for word in (b"f:" + n, b"v"))]
        yield [b"ZADD", b"zset:%d" % size, *(word for n in numbers for word in (n, b"m:" + n))]
        yield [b"RPUSH", b"list:%d" % size, *numbers]
