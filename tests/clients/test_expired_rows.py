"""Rows whose time has come are absent to every command, deleted or not; scans and the internal commands."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.clients.command_harness import Harness

BEFORE, AFTER = 1_000_000, 2_000_000
KEY, OTHER = b"{t}k", b"{t}other"


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[Harness]:
    with Harness(tmp_path) as opened:
        opened.run(b"SET", KEY, b"12345", b"PXAT", b"1500000", now_ms=BEFORE)
        yield opened


@pytest.mark.parametrize(
    ("argv", "reply", "value"),
    [
        ((b"GET", KEY), b"$-1\r\n", None),
        ((b"APPEND", KEY, b"a"), b":1\r\n", b"a"),
        ((b"SETRANGE", KEY, b"2", b"b"), b":3\r\n", b"\0\0b"),
        ((b"SETBIT", KEY, b"9", b"1"), b":0\r\n", b"\0\x40"),
        ((b"BITFIELD", KEY, b"INCRBY", b"u8", b"0", b"3"), b"*1\r\n:3\r\n", b"\x03"),
        ((b"INCR", KEY), b":1\r\n", b"1"),
        ((b"INCRBYFLOAT", KEY, b"0.5"), b"$3\r\n0.5\r\n", b"0.5"),
        ((b"GETSET", KEY, b"n"), b"$-1\r\n", b"n"),
        ((b"GETDEL", KEY), b"$-1\r\n", None),
        ((b"SET", KEY, b"n", b"KEEPTTL"), b"+OK\r\n", b"n"),
        ((b"SET", KEY, b"n", b"XX"), b"$-1\r\n", None),
        ((b"SETNX", KEY, b"n"), b":1\r\n", b"n"),
        ((b"MSETNX", KEY, b"n", OTHER, b"o"), b":1\r\n", b"n"),
        ((b"DEL", KEY), b":0\r\n", None),
        ((b"EXPIRE", KEY, b"100"), b":0\r\n", None),
        ((b"PERSIST", KEY), b":0\r\n", None),
        ((b"RENAME", KEY, OTHER), b"-ERR no such key\r\n", None),
        ((b"COPY", KEY, OTHER), b":0\r\n", None),
        ((b"BITOP", b"NOT", OTHER, KEY), b":0\r\n", None),
        ((b"TTL", KEY), b":-2\r\n", None),
        ((b"EXISTS", KEY), b":0\r\n", None),
    ],
)
def test_a_write_finds_no_row(harness: Harness, argv: tuple[bytes, ...], reply: bytes, value: bytes | None) -> None:
    assert harness.run(*argv, now_ms=AFTER) == reply
    expected = b"$-1\r\n" if value is None else b"$%d\r\n%s\r\n" % (len(value), value)
    assert harness.run(b"GET", KEY, now_ms=AFTER) == expected
    assert harness.run(b"PTTL", KEY, now_ms=AFTER) == (b":-2\r\n" if value is None else b":-1\r\n")


def test_an_expiry_delete_applies_only_to_the_expiry_it_saw(harness: Harness) -> None:
    assert harness.run(b"nd.expire", KEY, b"1500000", now_ms=BEFORE) == b":0\r\n"  # not due by the entry's stamp
    assert harness.run(b"nd.expire", KEY, b"1400000", now_ms=AFTER) == b":0\r\n"  # has another one by now
    assert harness.run(b"nd.dbsize", now_ms=AFTER).startswith(b"*32\r\n:1\r\n")
    assert harness.run(b"nd.expire", KEY, b"1500000", now_ms=AFTER) == b":1\r\n"
    assert harness.run(b"nd.dbsize", now_ms=AFTER).startswith(b"*32\r\n:0\r\n")
    harness.run(b"SET", KEY, b"kept")
    assert harness.run(b"nd.expire", KEY, b"0", now_ms=AFTER) == b":0\r\n"


def scan(harness: Harness, *options: bytes) -> list[bytes]:
    found, cursor = [], b"0"
    for _ in range(10_000):
        lines = harness.run(b"nd.scan", cursor, *options, now_ms=AFTER).split(b"\r\n")
        cursor = lines[2]
        assert len(cursor) <= 14  # Lua prints no more digits of a number
        found += lines[5::2]
        if cursor == b"0":
            return found
    raise AssertionError("the scan does not end")


@pytest.mark.parametrize("count", [b"1", b"7", b"100000"])
def test_a_scan_meets_every_row_once(harness: Harness, count: bytes) -> None:
    names = {b"key:%d" % i for i in range(300)} | {b"{same}%d" % i for i in range(50)}
    for name in names:
        harness.run(b"SET", name, b"v")
    found = scan(harness, b"COUNT", count)
    assert sorted(found) == sorted(names)  # each once; the expired row not at all
    assert set(scan(harness, b"COUNT", count, b"MATCH", b"{same}*1")) == {b"{same}%d" % i for i in (1, 11, 21, 31, 41)}
    assert scan(harness, b"COUNT", count, b"TYPE", b"list") == []
    slot = b"%d" % harness.slot_of(b"{same}")
    assert set(scan(harness, b"COUNT", count, b"nd.slot", slot)) == {b"{same}%d" % i for i in range(50)}


def test_a_cursor_of_another_store_loses_no_key(harness: Harness, tmp_path_factory: pytest.TempPathFactory) -> None:
    """As when the group has got another leader, whose store has another order."""
    names = {b"{same}%d" % i for i in range(400)}
    with Harness(tmp_path_factory.mktemp("other")) as other:
        for name in names:
            harness.run(b"SET", name, b"v")
            other.run(b"SET", name, b"v")
        cursor = int(other.run(b"nd.scan", b"0", b"COUNT", b"200").split(b"\r\n")[2])
        assert other.run(b"nd.scan", b"%d" % (cursor | 1 << 53)).startswith(b"*2")
    untagged = cursor & ~(0x7FFFF << 10)  # as older versions make them
    for foreign in (cursor, untagged):
        lines = harness.run(b"nd.scan", b"%d" % foreign, b"COUNT", b"1000", now_ms=AFTER).split(b"\r\n")
        assert set(lines[5::2]) == names
        assert harness.run(b"nd.scan", b"%d" % (foreign | 1 << 53)).startswith(b"-RESTART")


def test_a_copy_does_not_go_on_at_another_store(harness: Harness, tmp_path_factory: pytest.TempPathFactory) -> None:
    with Harness(tmp_path_factory.mktemp("other")) as other:
        for i in range(40):
            other.run(b"SET", b"{same}%d" % i, b"v" * 100_000)
        vshard = b"%d" % (other.slot_of(b"same") // 16)
        place = other.run(b"nd.records", vshard, b"0").split(b"\r\n")[3]
        assert place != b"0" and other.run(b"nd.records", vshard, place).startswith(b"*5")
    assert harness.run(b"nd.records", vshard, place).startswith(b"-RESTART")


def test_a_dear_pattern_is_held_against_few_rows_at_a_time(harness: Harness) -> None:
    """A row may cost the pattern's length times that of its key."""
    names = {b"%05d" % i + b"a" * 60_000 for i in range(20)}
    for name in names:
        harness.run(b"SET", name, b"v")
    pattern = b"*[" + b"x" * 1000 + b"0-9]*"
    assert len(harness.run(b"nd.scan", b"0", b"COUNT", b"4096", b"MATCH", pattern).split(b"\r\n")[5::2]) < 10
    assert set(scan(harness, b"COUNT", b"4096", b"MATCH", pattern)) == names
    assert harness.run(b"nd.scan", b"0", b"MATCH", b"x" * 1025).startswith(b"-ERR patterns")


def test_a_random_key_is_a_live_one(harness: Harness) -> None:
    assert harness.run(b"nd.randomkey", b"0", now_ms=AFTER) == b"*2\r\n:1\r\n$-1\r\n"
    harness.run(b"SET", b"a", b"1")
    harness.run(b"SET", b"b", b"1")
    seeds = [number * 0x9E3779B97F4A7C15 % (1 << 64) for number in range(99)]
    drawn = {harness.run(b"nd.randomkey", b"0", now_ms=AFTER, seed=seed) for seed in seeds}
    assert drawn == {b"*2\r\n:3\r\n$1\r\na\r\n", b"*2\r\n:3\r\n$1\r\nb\r\n"}
    assert harness.run(b"nd.flush") == b"+OK\r\n"
    assert harness.run(b"nd.randomkey", b"0", now_ms=AFTER) == b"*2\r\n:0\r\n$-1\r\n"
