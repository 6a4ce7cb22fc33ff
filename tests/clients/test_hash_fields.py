"""Fields of hashes that expire: answered as Redis 8.8 does, and never seen again once their time has passed."""
# Proves: M13

import ast
import random
from pathlib import Path

import pytest

from tests.clients.command_harness import Harness
from tests.seeds import chosen
from tools.support.raw import elements

REPLIES = Path(__file__).resolve().parents[1] / "golden" / "hash_fields.txt"  # a command, and below it Redis's reply
NOW = 1_700_000_000_000
HASHES, STEPS = 20, 150


def test_replies_are_those_of_redis_8(harness: Harness) -> None:
    lines = REPLIES.read_text().splitlines()
    for command, reply in zip(lines[::2], lines[1::2], strict=True):
        assert harness.run(*command.encode().split(), now_ms=NOW) == ast.literal_eval(reply.strip()).encode(), command


# Dumps of {a: 1, b: v…, c: 3}, where a and b expire: by Redis 8.8 with a short and a long b, and by Valkey 9.
DUMPS = (
    "1900204aa9d10100002d2d00000009008161020101f400204aa9d101000009816202817602f4f4214aa9d10100000981630203010001ff0e00"
    "29d800ae9a5911dc",
    "1800204aa9d101000003010161c001000163c00341f50162c3094046017676e039000176760e004188efd1c6d12998",
    "16030161c00100204aa9d101000001620176f4214aa9d10100000163c003ffffffffffffffff5000268aa474ef1a5d15",
)


def test_dumps_carry_the_times_of_fields(harness: Harness) -> None:
    times = b"*3\r\n:2000000000000\r\n:2000000000500\r\n:-1\r\n"
    for dump in map(bytes.fromhex, DUMPS):
        assert harness.run(b"RESTORE", b"d", b"0", dump, b"REPLACE", now_ms=NOW) == b"+OK\r\n"
        own = harness.run(b"DUMP", b"d", now_ms=NOW).split(b"\r\n", 1)[1][:-2]
        assert harness.run(b"RESTORE", b"d", b"0", own, b"REPLACE", now_ms=NOW) == b"+OK\r\n"
        assert harness.run(b"HPEXPIRETIME", b"d", b"FIELDS", b"3", b"a", b"b", b"c", now_ms=NOW) == times
        assert pairs(harness.run(b"HGETALL", b"d", now_ms=NOW)).keys() == {b"a", b"b", b"c"}
        late = harness.run(b"RESTORE", b"d", b"0", own, b"REPLACE", now_ms=2_000_000_000_200)
        assert late == b"+OK\r\n" and harness.run(b"HLEN", b"d", now_ms=NOW) == b":2\r\n", "a has expired"


def test_a_hash_that_is_all_expired_has_no_dump(harness: Harness) -> None:
    """Else it could not be restored: scripts and transactions take values to other workers so."""
    harness.run(b"HSETEX", b"gone", b"PX", b"5", b"FIELDS", b"1", b"f", b"v", now_ms=NOW)
    assert harness.run(b"DUMP", b"gone", now_ms=NOW + 5) == b"$-1\r\n"


def test_a_hash_without_times_is_dumped_for_any_redis(harness: Harness) -> None:
    harness.run(b"HSETEX", b"kept", b"PX", b"5", b"FIELDS", b"1", b"f", b"v", now_ms=NOW)
    harness.run(b"HPERSIST", b"kept", b"FIELDS", b"1", b"f", now_ms=NOW)
    dump = harness.run(b"DUMP", b"kept", now_ms=NOW).split(b"\r\n", 1)[1]
    assert dump.startswith(b"\x04\x01\x01f\x01v")


def test_a_hash_whose_fields_expire_may_get_the_longest_key(harness: Harness) -> None:
    """Its own row for the first of these times, whose key is longer, has no room."""
    longest, other = b"{h}" + b"k" * 65532, b"{h}" + b"l" * 65532
    harness.run(b"DEL", b"h")
    harness.run(b"HSETEX", b"h", b"PX", b"5", b"FIELDS", b"1", b"f", b"v", now_ms=NOW)
    harness.run(b"HSET", b"h", b"g", b"w", now_ms=NOW)
    dump = harness.run(b"DUMP", b"h", now_ms=NOW).split(b"\r\n", 1)[1][:-2]
    assert harness.run(b"COPY", b"h", longest, now_ms=NOW) == b":1\r\n"
    assert harness.run(b"RENAME", b"h", other, now_ms=NOW) == b"+OK\r\n"
    assert harness.run(b"RESTORE", longest, b"0", dump, b"REPLACE", now_ms=NOW) == b"+OK\r\n"
    for key in (longest, other):
        assert harness.run(b"HLEN", key, now_ms=NOW) == b":2\r\n"
        assert pairs(harness.run(b"HGETALL", key, now_ms=NOW + 5)) == {b"g": b"w"}
        harness.run(b"DEL", key)


def test_a_scan_goes_on_when_the_first_field_gets_a_time(harness: Harness) -> None:
    names = {b"field:%d" % number for number in range(500)}
    harness.run(b"DEL", b"h")
    harness.run(b"HSET", b"h", *(word for name in names for word in (name, b"v")), now_ms=NOW)
    cursor, seen = b"0", set[bytes]()
    while not seen or cursor != b"0":
        found = elements(harness.run(b"HSCAN", b"h", cursor, b"COUNT", b"50", b"NOVALUES", now_ms=NOW))
        cursor = found[0].split(b"\r\n")[1]
        seen |= {one.split(b"\r\n")[1] for one in elements(found[1])}
        harness.run(b"HPEXPIRE", b"h", b"1000", b"FIELDS", b"1", b"field:0", now_ms=NOW, seed=77)
    assert seen == names


class Model:
    """One hash: each field with its value and the time at which it expires, 0 = never."""

    def __init__(self) -> None:
        self.fields: dict[bytes, tuple[bytes, int]] = {}

    def pass_to(self, now: int) -> None:
        self.fields = {name: (val, at) for name, (val, at) in self.fields.items() if at == 0 or at > now}

    def shown(self) -> dict[bytes, bytes]:
        return {name: val for name, (val, _) in self.fields.items()}


def step(rng: random.Random, model: Model, names: list[bytes], now: int) -> tuple[bytes, ...]:
    """A random write: its command, done to the model."""
    name, value, at = rng.choice(names), rng.choice([b"", b"v", b"w" * 90]), now + rng.randint(1, 4000)
    old = model.fields.get(name)
    match rng.randrange(7):
        case 0 | 1:
            model.fields[name] = (value, 0)
            return b"HSET", b"h", name, value
        case 2 | 3:
            model.fields[name] = (value, at)
            return b"HSETEX", b"h", b"PXAT", b"%d" % at, b"FIELDS", b"1", name, value
        case 4:
            if old is not None:
                model.fields[name] = (old[0], at)
            return b"HPEXPIREAT", b"h", b"%d" % at, b"FIELDS", b"1", name
        case 5:
            if old is not None:
                model.fields[name] = (old[0], 0)
            return b"HPERSIST", b"h", b"FIELDS", b"1", name
        case _:
            model.fields.pop(name, None)
            return b"HDEL", b"h", name


def pairs(reply: bytes) -> dict[bytes, bytes]:
    found = [one.split(b"\r\n", 1)[1][:-2] for one in elements(reply)]
    return dict(zip(found[::2], found[1::2], strict=True))


@pytest.mark.parametrize("seed", ["1", "run"])
def test_no_command_sees_a_field_whose_time_has_passed(harness: Harness, seed: str) -> None:
    """It may have been deleted by then or not, and the hash may have pages or not."""
    rng, now = random.Random(chosen(seed)), NOW
    for _ in range(HASHES):
        model = Model()
        names = [b"field:%d" % number for number in range(rng.choice([3, 60]))]
        harness.run(b"DEL", b"h")
        for _ in range(STEPS):
            now += rng.randrange(60)
            model.pass_to(now)
            harness.run(*step(rng, model, names, now), now_ms=now)
            if rng.random() < 0.1:
                harness.run(b"nd.hexpire", b"h", now_ms=now)
            if rng.random() < 0.05:  # they carry the times
                harness.run(b"COPY", b"h", b"other", b"REPLACE", now_ms=now)
                harness.run(b"RENAME", b"other", b"h", now_ms=now)
            shown = model.shown()
            assert pairs(harness.run(b"HGETALL", b"h", now_ms=now)) == shown
            assert harness.run(b"HLEN", b"h", now_ms=now) == b":%d\r\n" % len(shown)
            drawn = harness.run(b"HRANDFIELD", b"h", b"1000", b"WITHVALUES", now_ms=now, seed=rng.randrange(1 << 30))
            assert pairs(drawn) == shown
            few = harness.run(b"HRANDFIELD", b"h", b"-5", b"WITHVALUES", now_ms=now, seed=rng.randrange(1 << 30))
            assert pairs(few).items() <= shown.items()
        last = max((at for _, at in model.fields.values()), default=0)
        model.pass_to(max(now, last))
        harness.run(b"nd.hexpire", b"h", now_ms=max(now, last))
        assert harness.run(b"EXISTS", b"h", now_ms=now) == b":%d\r\n" % bool(model.fields)
        assert pairs(harness.run(b"HGETALL", b"h", now_ms=now)) == model.shown()
