"""DUMP and RESTORE beside redis-server: each takes what the other gives, in all forms that Redis stores values in."""

import random
from collections.abc import Iterator

import pytest

from nodedb_node.native.rdb import dump_payload_crc64
from tests.clients import reference
from tests.clients.differential import Command
from tests.process.node import Node
from tests.process.values import commands_for_all_types, read_all_types
from tests.seeds import chosen
from tools.support.raw import RawConnection

pytestmark = pytest.mark.process

# Limits of the packed forms: with 0 collections are kept in their large ones.
FORMS = {
    "packed": (),
    "large": (
        *("--list-max-listpack-size", "2", "--hash-max-listpack-entries", "0", "--zset-max-listpack-entries", "0"),
        *("--set-max-intset-entries", "0", "--rdbcompression", "no"),
    ),
}


@pytest.fixture(scope="module", params=FORMS)
def redis_port(request: pytest.FixtureRequest) -> Iterator[int]:
    with reference.redis_server(*FORMS[request.param]) as port:
        yield port


def test_each_takes_what_the_other_gives(node: Node, redis_port: int) -> None:
    rng = random.Random(chosen("run"))
    with RawConnection(node.port) as ours, RawConnection(redis_port) as theirs:
        ours.run(b"FLUSHALL")
        theirs.run(b"FLUSHALL")
        for i in range(25):
            for one, other in ((ours, theirs), (theirs, ours)):
                key = b"%d:" % i
                assert not any(reply.startswith(b"-") for reply in one.pipeline(commands_for_all_types(rng, key)))
                for name in (b"string", b"list", b"set", b"numbers", b"hash", b"zset", b"stream"):
                    dumped = one.run(b"DUMP", key + name)
                    payload = dumped[dumped.index(b"\n") + 1 : -2]
                    assert other.run(b"RESTORE", key + name, b"0", payload, b"REPLACE") == b"+OK\r\n", name
                assert read_all_types(one, key) == read_all_types(other, key)
                one.run(b"FLUSHALL")


def test_restore_says_what_redis_says(node: Node, redis_port: int) -> None:
    pair = [RawConnection(port) for port in (node.port, redis_port)]
    with pair[0], pair[1]:
        for one in pair:
            one.pipeline([(b"FLUSHALL",), (b"SET", b"a", b"value"), (b"RPUSH", b"l", b"1", b"22", b"x" * 100)])
        text, items = (
            reply[reply.index(b"\n") + 1 : -2] for reply in pair[1].pipeline([(b"DUMP", b"a"), (b"DUMP", b"l")])
        )
        sent: list[Command] = [
            (b"RESTORE", b"a", b"0", text),
            (b"RESTORE", b"b", b"-1", text),
            (b"RESTORE", b"b", b"x", text),
        ]
        sent += [(b"RESTORE", b"b", b"0", text, *words) for words in ((b"x",), (b"FREQ", b"256"), (b"IDLETIME", b"-1"))]
        sent += [(b"RESTORE", b"b", b"0", items[:i] + items[i + 1 :]) for i in range(0, len(items), 7)]
        sent += [
            (b"RESTORE", b"b", b"0", part) for part in (b"", b"x" * 9, b"x" * 30, text[:-10] + b"\x0b" + text[-9:])
        ]
        sent += [
            (b"RESTORE", b"b", b"1000000", text, b"IDLETIME", b"5"),
            (b"RESTORE", b"a", b"1", text, b"REPLACE", b"ABSTTL"),
        ]
        sent += [(b"EXISTS", b"a"), (b"GET", b"b"), (b"DUMP", b"none"), (b"RESTORE", b"b", b"0")]
        for command in sent:
            assert pair[0].run(*command) == pair[1].run(*command), command
        assert all(900 < int(one.run(b"TTL", b"b")[1:]) <= 1000 for one in pair)


def test_damaged_values_are_refused_whole(node: Node, redis_port: int) -> None:
    """With a good checksum, so that it is the value's own form that is looked at."""
    rng = random.Random(chosen("run"))
    with RawConnection(node.port) as ours, RawConnection(redis_port) as theirs:
        theirs.pipeline(commands_for_all_types(rng, b"d"))
        for name in (b"string", b"list", b"set", b"numbers", b"hash", b"zset", b"stream"):
            dumped = theirs.run(b"DUMP", b"d" + name)
            payload = dumped[dumped.index(b"\n") + 1 : -2]
            for _ in range(100):
                spoiled = bytearray(payload[:-8])
                for _ in range(rng.randint(1, 3)):
                    spoiled[rng.randrange(len(spoiled) - 2)] = rng.randrange(256)
                reply = ours.run(
                    b"RESTORE",
                    b"spoiled",
                    b"0",
                    bytes(spoiled) + dump_payload_crc64(bytes(spoiled)).to_bytes(8, "little"),
                    b"REPLACE",
                )
                assert reply == b"+OK\r\n" or reply.startswith(b"-ERR "), reply
        assert ours.run(b"PING") == b"+PONG\r\n"
