"""Hashes, sets, sorted sets and lists beside redis-server: which cells are measured, and on what.

Writes and reads on collections of 10, 100 and many elements; `large` collections show what size costs.
"""

from __future__ import annotations

from collections.abc import Iterator

from tools.bench.cells import Cell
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


def cells(large: int) -> tuple[Cell, ...]:
    """Writes to a thousand keys, reads of 100 elements; then the same commands on 10 and on `large` elements."""
    each = [
        Cell(name, pipeline, words=tuple(line.format(f"{name}:__rand_int__").split()))
        for pipeline in PIPELINES
        for name, line in (WRITES | READS).items()
    ]
    sized = [
        Cell(f"{name} on {size:,}", 32, words=tuple(line.format(size).split()))
        for name, line in SIZED.items()
        for size in (10, large)
    ]
    return (*each, *sized)


def fill(server: Server, large: int) -> None:
    """The collections that the cells read and change."""
    for size in (10, 100, large):
        for words in _filling(size):
            answer = raw.ask(server.port, *words, timeout_s=60)
            if answer[:1] != b":":
                raise ConnectionError(f"the server refused a write while filling: {answer[:200]!r}")


def _filling(size: int) -> Iterator[list[bytes]]:
    for first in range(0, size, CHUNK):
        numbers = [b"%012d" % i for i in range(first, min(size, first + CHUNK))]
        yield [b"HSET", b"hash:%d" % size, *(word for n in numbers for word in (b"f:" + n, b"v"))]
        yield [b"ZADD", b"zset:%d" % size, *(word for n in numbers for word in (n, b"m:" + n))]
        yield [b"RPUSH", b"list:%d" % size, *numbers]
