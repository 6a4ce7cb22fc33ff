"""Commands that make collections grow to many pages and shrink again, and that move whole values between keys."""

import random
from collections.abc import Sequence

from tools.torturing.events import DATABASES, Command

MEMBERS = 3000
CROWD = 400
FAR_MS = 4_102_444_800_000
COLOURS = (b"red", b"green", b"blue")
DOCUMENTS = tuple(b"{t}doc%d" % i for i in range(6))
LARGE_KEYS = (b"{t}biglist", b"{t}bighash", b"{t}bigset", b"{t}bigzset", b"{t}log0", b"{t}log1")
TIDE_COMMANDS = 400  # collections mostly grow for so long, and then mostly shrink for half as long


def _numbered_member(number: int) -> bytes:
    size = 66_000 if number % 997 == 0 else 1100 if number % 101 == 0 else 200 if number % 17 == 0 else number % 30
    return (b"%d." % (number * 7919 % MEMBERS)).ljust(size, b"m")


_MEMBERS = [_numbered_member(number) for number in range(MEMBERS)]


def random_member(rng: random.Random) -> bytes:
    return rng.choice(_MEMBERS)


def random_blob(rng: random.Random) -> bytes:
    """A value near one of the sizes at which the store changes its form. No two parts of it are alike."""
    size = rng.choice((100, 500, 1000, 1000, 2100, 4000, 16_300, 65_400, 70_000, 140_000))
    return rng.randbytes(size + rng.randrange(200))


def random_element(rng: random.Random) -> bytes:
    return random_blob(rng) if rng.random() < 0.004 else b"%d" % rng.getrandbits(rng.choice((8, 40, 120)))


def random_count(rng: random.Random) -> int:
    return rng.choice((1, 1, 1, 1, 2, 5, 30, 200))


def random_members(rng: random.Random) -> list[bytes]:
    return rng.choices(_MEMBERS, k=random_count(rng))


def _random_number(rng: random.Random, low: int, high: int) -> bytes:
    return b"%d" % rng.randint(low, high)


def _random_range(rng: random.Random, length: int) -> tuple[bytes, bytes]:
    first = rng.randrange(rng.choice((10, 300, 2000)))
    last = first + rng.randrange(length)
    return (b"%d" % first, b"%d" % last) if rng.random() < 0.5 else (b"%d" % (-last - 1), b"%d" % (-first - 1))


def _random_key(rng: random.Random, kind: bytes) -> bytes:
    return b"{t}big" + kind if rng.random() < 0.8 else b"{t}%s%d" % (kind, rng.randrange(2))


class LargeValueCommands:
    """Draws commands; remembers the tide and the last stream id."""

    def __init__(self, rng: random.Random) -> None:
        self._rng, self._drawn, self._last_id = rng, 0, 100

    def command(self, kind: int) -> Command:
        """A command on the kind of key with this number; any number will do."""
        self._drawn += 1
        kinds = (
            self._random_list_command,
            self._random_hash_command,
            self._random_set_command,
            self._random_zset_command,
            self._random_stream_command,
            self._random_string_command,
            self._indexed_hash_command,
        )
        if self._rng.random() < 0.02:
            return self._many_small_keys_command(self._rng)
        return kinds[kind % len(kinds)](self._rng)

    def _should_grow(self) -> bool:
        rising = self._drawn // TIDE_COMMANDS % 3 != 2
        return self._rng.random() < (0.65 if rising else 0.15)

    def _random_list_command(self, rng: random.Random) -> Command:
        key, side = _random_key(rng, b"list"), rng.choice((b"L", b"R"))
        if self._should_grow():
            if rng.random() < 0.04:
                return (side + b"PUSH", key, random_blob(rng))
            return (side + b"PUSH", key, *(random_members(rng) if rng.random() < 0.3 else self._random_elements()))
        return rng.choice(
            (
                (side + b"POP", key, b"%d" % random_count(rng)),
                (b"LTRIM", key, b"%d" % random_count(rng), b"-%d" % random_count(rng)),
                (b"LSET", key, _random_range(rng, 1)[0], random_element(rng)),
                (b"LINSERT", key, b"BEFORE", random_member(rng), random_element(rng)),
                (b"LREM", key, _random_number(rng, -1, 1), random_member(rng)),
                (b"LMOVE", key, _random_key(rng, b"list"), b"LEFT", rng.choice((b"LEFT", b"RIGHT"))),
                (b"LRANGE", key, *_random_range(rng, 60)),
                (b"LINDEX", key, _random_range(rng, 1)[0]),
                (b"LLEN", key),
            )
        )

    def _random_elements(self) -> list[bytes]:
        return [random_element(self._rng) for _ in range(random_count(self._rng))]

    def _random_hash_command(self, rng: random.Random) -> Command:
        key, fields = _random_key(rng, b"hash"), random_members(rng)
        if self._should_grow():
            return (b"HSET", key, *(word for field in fields for word in (field, random_element(rng))))
        return rng.choice(((b"HDEL", key, *fields), (b"HDEL", key, *fields), (b"HMGET", key, *fields), (b"HLEN", key)))

    def _random_set_command(self, rng: random.Random) -> Command:
        key, other = _random_key(rng, b"set"), b"{t}set%d" % rng.randrange(3)
        if self._should_grow():
            return (b"SADD", key, *random_members(rng))
        return rng.choice(
            (
                (b"SREM", key, *random_members(rng)),
                (b"SPOP", key, b"%d" % random_count(rng)),
                (b"SMOVE", key, other, random_member(rng)),
                (rng.choice((b"SDIFFSTORE", b"SUNIONSTORE")), key, key, other),
                (b"SINTERCARD", b"2", key, other),
                (b"SCARD", key),
            )
        )

    def _random_zset_command(self, rng: random.Random) -> Command:
        key = _random_key(rng, b"zset")
        if self._should_grow():
            return (
                b"ZADD",
                key,
                *(word for name in random_members(rng) for word in (b"%d" % rng.getrandbits(9), name)),
            )
        low = rng.randrange(512)
        return rng.choice(
            (
                (b"ZREM", key, *random_members(rng)),
                (b"ZREMRANGEBYRANK", key, *_random_range(rng, 200)),
                (b"ZREMRANGEBYSCORE", key, b"%d" % low, b"%d" % (low + rng.randrange(40))),
                (rng.choice((b"ZPOPMIN", b"ZPOPMAX")), key, b"%d" % random_count(rng)),
                (b"ZINCRBY", key, _random_number(rng, 1, 99), random_member(rng)),
                (b"ZRANGE", key, *_random_range(rng, 60), b"WITHSCORES"),
                (b"ZRANK", key, random_member(rng)),
                (b"ZCOUNT", key, b"%d" % low, b"+inf"),
            )
        )

    def stream_id(self) -> bytes:
        """One that may have been added lately."""
        return b"%d-0" % max(1, self._last_id - self._rng.randrange(self._rng.choice((10, 200))))

    def _random_stream_command(self, rng: random.Random) -> Command:
        key, group, name = rng.choice(LARGE_KEYS[-2:]), rng.choice((b"g", b"h")), rng.choice((b"anna", b"bert"))
        if self._should_grow():
            self._last_id += 1
            return (b"XADD", key, b"%d-0" % self._last_id, b"n", random_element(rng), b"pad", b"p" * rng.randrange(300))
        read = (b"XREADGROUP", b"GROUP", group, name, b"COUNT", _random_number(rng, 1, 9), b"STREAMS")
        return rng.choice(
            (
                (b"XGROUP", b"CREATE", key, group, b"0", b"MKSTREAM"),
                (*read, key, b">"),
                (b"XACK", key, group, *(self.stream_id() for _ in range(9))),
                (b"XAUTOCLAIM", key, group, name, b"0", self.stream_id(), b"COUNT", b"5"),
                (b"XDEL", key, self.stream_id(), self.stream_id()),
                (b"XTRIM", key, b"MAXLEN", _random_number(rng, 20, 400)),
                (b"XPENDING", key, group),
            )
        )

    def _random_string_command(self, rng: random.Random) -> Command:
        key, value = b"{t}text%d" % rng.randrange(8), random_blob(rng)
        return rng.choice(
            (
                (b"SET", key, value),
                (b"SET", key, value, b"KEEPTTL", b"GET"),
                (b"APPEND", key, value[:3000]),
                (b"SETRANGE", key, _random_number(rng, 0, 70_000), value[:100]),
                (b"GETRANGE", key, *_random_range(rng, 3000)),
                (b"MSET", key, value[:5000], b"{t}text%d" % rng.randrange(8), value[:50]),
                (b"GETDEL", key),
            )
        )

    def _many_small_keys_command(self, rng: random.Random) -> Command:
        """Many small keys in one vShard, so that its table splits and its checkpoints take several transactions."""
        names = [b"{t}{crowd}%d" % rng.randrange(CROWD) for _ in range(random_count(rng))]
        if self._should_grow():
            return (b"MSET", *(word for name in names for word in (name, random_element(rng))))
        time = b"%d" % rng.choice((1, FAR_MS))
        return rng.choice(((b"DEL", *names), (b"MGET", *names), (b"PEXPIREAT", names[0], time)))

    def _indexed_hash_command(self, rng: random.Random) -> Command:
        """Hashes with the fields that indexes and tables read."""
        key, other = rng.sample(DOCUMENTS, 2)
        return rng.choice(
            (
                (b"HSET", key, b"colour", rng.choice(COLOURS), b"price", _random_number(rng, 0, 999)),
                (b"HSET", rng.choice((key, b"{t}bighash", b"{t}hash0")), b"colour", rng.choice(COLOURS)),
                (b"HINCRBY", key, b"price", _random_number(rng, 1, 9)),
                (b"HDEL", key, rng.choice((b"colour", b"price"))),
                (b"RENAME", key, other),
                (b"COPY", key, other, b"REPLACE"),
            )
        )


def read_both_streams(rng: random.Random) -> list[Command]:
    """XREADGROUP of two streams, behind commands that make sure that both have the group."""
    logs, group = LARGE_KEYS[-2:], rng.choice((b"g", b"h"))
    made: list[Command] = [(b"XGROUP", b"CREATE", key, group, b"0", b"MKSTREAM") for key in logs]
    return [*made, (b"XREADGROUP", b"GROUP", group, b"anna", b"COUNT", b"3", b"STREAMS", *logs, b">", b">")]


def add_large_element_at_end(rng: random.Random) -> list[Command]:
    """A new list or sorted set of about one page, or two, that then gets an element of more than 64 KiB at one end."""
    key, large = b"{t}edge", b"L" * rng.randrange(65_400, 67_000)
    small = [b"%020d" % number for number in range(rng.randint(40, 54) * rng.choice((1, 1, 2)))]
    if rng.random() < 0.3:
        filled = (b"ZADD", key, *(word for one in small for word in (b"0", one[8:])))
        added = (b"ZADD", key, rng.choice((b"-1", b"1")), large)
        return [(b"DEL", key), filled, added, (b"ZRANGE", key, b"0", b"-1")]
    push = rng.choice((b"LPUSH", b"LPUSH", b"RPUSH"))
    return [(b"DEL", key), (push, key, *small), (push, key, large), (b"LRANGE", key, b"0", b"-1")]


def overwrite_with_shorter_value(rng: random.Random) -> list[Command]:
    """A value, and then a somewhat shorter one that fits into its memory."""
    key, value = b"{t}text%d" % rng.randrange(8), random_blob(rng)
    return [(b"SET", key, value), (b"SET", key, value[rng.randrange(len(value) // 2) :])]


def move_copy_or_delete_command(rng: random.Random, keys: Sequence[bytes]) -> Command:
    """A command that moves, copies or deletes any of these keys, whatever its type."""
    key, other, db = rng.choice(keys), rng.choice(keys), b"%d" % rng.choice(DATABASES)
    return rng.choice(
        (
            (b"RENAME", key, other),
            (b"RENAMENX", key, other),
            (b"COPY", key, other, b"REPLACE"),
            (b"COPY", key, other, b"DB", db, b"REPLACE"),
            (b"MOVE", key, db),
            (b"DEL", key),
            (b"UNLINK", key, other),
            (b"PEXPIREAT", key, b"%d" % rng.choice((1, FAR_MS + rng.randrange(10**9)))),
        )
    )


def cross_slot_round_trip(rng: random.Random, key: bytes) -> list[Command]:
    """Commands that take a value to other slots and back, so that it keeps its key and its type."""
    away = b"{t}away%d" % rng.randrange(4)
    if rng.random() < 0.5:
        return [(b"DEL", away), (b"RENAME", key, away), (b"RENAME", away, key)]
    return [(b"DEL", away), (b"COPY", key, away), (b"DEL", key), (b"COPY", away, key)]
