"""KEYS, SCAN and the keys of a slot: pieces that C wrote, put together without a look at each key."""

import asyncio
from types import SimpleNamespace

import pytest

from workers import resp
from workers.frontend.handlers import keyspace

# Two groups of 512 vShards; names that hold what separates names.
PIECES = {0: (512, [b"a", b"", b"\r\n$1"]), 512: (700, [b"b"]), 700: (0, [b"c", b"*2\r\n"])}
PIECES |= {562: (1024 + 562, [b"b"]), 1024 + 562: (700, [b"c", b"*2\r\n"])}  # the vShard of slot 9000
GROUPS = [range(512), range(512, 1024)]


async def call(worker: int, vshard: int, argv: list[bytes]) -> bytes:
    if b"bad" in argv:
        return b"-ERR syntax error\r\n"
    cursor, keys = PIECES[int(argv[1]) & ~keyspace.EXACT]
    assert (worker, vshard) == (int(argv[1]) % 1024 // 512, int(argv[1]) % 1024)
    return resp.encode([b"%d" % cursor, keys], 2)


CTX = SimpleNamespace(
    db=0, groups=2, workers=2, resp=2, output_bytes_max=1 << 20, covered_groups=lambda: GROUPS, call=call
)
CTX.shared_port = False
CTX.key_families, CTX.conn, CTX.session = (), 0, SimpleNamespace(gen=1)
CTX.access = SimpleNamespace(filter_key_names=lambda conn, gen, names: (names, 0))


def answer(handler, *argv: bytes) -> resp.Reply:
    return resp.decode(asyncio.run(handler(CTX, list(argv))))


def test_keys_joins_the_pieces_of_all_groups() -> None:
    assert answer(keyspace.keys, b"KEYS", b"*") == [b"a", b"", b"\r\n$1", b"b", b"c", b"*2\r\n"]


def test_scan_goes_on_through_the_groups_until_it_has_as_many_as_asked_for() -> None:
    assert answer(keyspace.scan, b"SCAN", b"0", b"COUNT", b"3") == [b"512", [b"a", b"", b"\r\n$1"]]
    assert answer(keyspace.scan, b"SCAN", b"0") == [b"700", [b"a", b"", b"\r\n$1", b"b"]]
    assert answer(keyspace.scan, b"SCAN", b"700") == [b"0", [b"c", b"*2\r\n"]]


def test_the_keys_of_a_slot_end_at_their_number() -> None:
    for limit in range(5):
        found = answer(keyspace.getkeysinslot, b"CLUSTER", b"GETKEYSINSLOT", b"9000", b"%d" % limit)
        assert found == [b"b", b"c", b"*2\r\n"][:limit]
    assert answer(keyspace.countkeysinslot, b"CLUSTER", b"COUNTKEYSINSLOT", b"9000") == 3


def test_a_group_is_listed_anew_when_its_leader_changes() -> None:
    changes = [2]

    async def changing(worker: int, vshard: int, argv: list[bytes]) -> bytes:
        if int(argv[1]) & keyspace.EXACT and changes[0]:
            changes[0] -= 1
            return b"-RESTART another leader\r\n"
        return await call(worker, vshard, argv)

    ctx = SimpleNamespace(**vars(CTX) | {"call": changing})
    assert asyncio.run(keyspace.keys(ctx, [b"KEYS", b"*"])) == asyncio.run(keyspace.keys(CTX, [b"KEYS", b"*"]))
    changes[0] = 1
    assert asyncio.run(keyspace.countkeysinslot(ctx, [b"CLUSTER", b"COUNTKEYSINSLOT", b"9000"])) == b":3\r\n"
    changes[0] = 100
    with pytest.raises(resp.ReplyError, match="TRYAGAIN"):
        asyncio.run(keyspace.keys(ctx, [b"KEYS", b"*"]))


def test_an_error_of_a_part_is_the_answer() -> None:
    try:
        asyncio.run(keyspace.scan(CTX, [b"SCAN", b"0", b"bad"]))
    except resp.ReplyError as error:
        assert str(error) == "ERR syntax error"
    else:
        raise AssertionError("the error was swallowed")


def test_a_group_that_has_split_is_asked_in_parts() -> None:
    ends = {0: 100, 100: 300, 300: 512, 512: 1024}

    async def splitting(worker: int, vshard: int, argv: list[bytes]) -> bytes:
        first, end = vshard & 0xFFFF, vshard >> 16
        return b":%d\r\n" % (end - first) if end == ends[first] else b"-SPLIT %d\r\n" % ends[first]

    ctx = SimpleNamespace(**vars(CTX) | {"call": splitting})
    assert asyncio.run(keyspace.call_each_group(ctx, GROUPS, [b"count"])) == [100, 200, 212, 512]
