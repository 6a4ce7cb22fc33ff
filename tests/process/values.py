"""Values of every kind that Redis stores in a form of its own, and how to read them back."""

import random

from tests.clients.differential import Command
from tests.clients.differential_streams import untimed
from tools.support.raw import RawConnection, elements


def element(rng: random.Random) -> bytes:
    """Returns a random element: an integer of any width, a text near a length boundary, or a compressible text."""
    number = rng.choice((0, 12, 13, 127, 128, 4095, 4096, 32767, 1 << 23, 1 << 31, (1 << 63) - 1)) * rng.choice((1, -1))
    text = rng.randbytes(rng.choice((0, 1, 20, 63, 64, 100, 253, 254, 300)))
    return rng.choice(
        (b"%d" % (number + rng.randint(-2, 1)), text, text[:1] * rng.choice((30, 300, 9000)), b"007", b"-0")
    )


def commands_for_all_types(rng: random.Random, key: bytes) -> list[Command]:
    """Commands that make a value of each kind."""
    many = [element(rng) for _ in range(rng.choice((1, 3, 40, 600)))]
    scores = [b"%r" % rng.choice((0.0, -1.5, 1e300, float("inf"), 3.0, rng.random())) for _ in many]
    return [
        (b"SET", key + b"string", many[0]),
        (b"RPUSH", key + b"list", *many),
        (b"SADD", key + b"set", *many),
        (b"SADD", key + b"numbers", *(b"%d" % rng.randint(-(1 << rng.choice((7, 15, 31, 62))), 100) for _ in many)),
        (b"HSET", key + b"hash", *(part for pair in zip(many, reversed(many), strict=True) for part in pair)),
        (b"ZADD", key + b"zset", *(part for pair in zip(scores, many, strict=True) for part in pair)),
        *stream(rng, key + b"stream", many),
    ]


def stream(rng: random.Random, key: bytes, many: list[bytes]) -> list[Command]:
    """Returns the commands that build a stream with deleted, trimmed, delivered and acknowledged entries."""
    names = [[b"a"], [b"a", b"b"], many[:3]]
    entries = [(i, rng.choice(names), value) for i, value in enumerate(many, 1)]
    added = [(b"XADD", key, b"%d" % i, *(part for name in own for part in (name, value))) for i, own, value in entries]
    read = [(b"XREADGROUP", b"GROUP", b"g", who, b"COUNT", b"9", b"STREAMS", key, b">") for who in (b"anna", b"bert")]
    gone = [(b"XDEL", key, b"2", b"20", b"300"), (b"XACK", key, b"g", b"3"), (b"XTRIM", key, b"MAXLEN", b"500")]
    return [
        (b"DEL", key),
        *added,
        (b"XGROUP", b"CREATE", key, b"g", b"0"),
        *read,
        *gone,
        (b"XGROUP", b"CREATE", key, b"h", b"$"),
    ]


def read_all_types(one: RawConnection, key: bytes) -> list[object]:
    read = {b"string": (b"GET",), b"list": (b"LRANGE", b"0", b"-1"), b"zset": (b"ZRANGE", b"0", b"-1", b"WITHSCORES")}
    read |= {b"set": (b"SMEMBERS",), b"numbers": (b"SMEMBERS",), b"hash": (b"HGETALL",)}
    found: list[object] = []
    for name, (command, *rest) in read.items():
        parts = elements(one.run(command, key + name, *rest)) if name != b"string" else [one.run(command, key + name)]
        if name == b"hash":
            parts = [field + value for field, value in zip(parts[::2], parts[1::2], strict=True)]
        found.append(parts if name in (b"string", b"list", b"zset") else sorted(parts))
    found.append(untimed(one.run(b"XINFO", b"STREAM", key + b"stream", b"FULL", b"COUNT", b"0")))
    return found
