"""SORT by values of other vShards: what it asks for has a bound."""

import asyncio
from types import SimpleNamespace

import pytest

from workers import resp
from workers.frontend.handlers import sort


def test_fields_are_fetched_until_a_client_may_not_be_owed_more() -> None:
    asked: list[bytes] = []

    async def call(worker: int, vshard: int, argv: list[bytes]) -> bytes:
        asked.append(argv[0])
        replies = {b"type": b"+list\r\n", b"lrange": resp.encode([b"%d" % n for n in range(5000)], 2)}
        return replies.get(argv[0]) or resp.bulk(bytes(10_000))

    ctx = SimpleNamespace(db=0, groups=2, workers=2, resp=2, output_bytes_max=1 << 20, call=call, shared_port=False)
    with pytest.raises(resp.ReplyError, match="output_bytes_max"):
        asyncio.run(sort.sort(ctx, [b"SORT", b"ids", b"BY", b"nosort", b"GET", b"document:*->text"]))
    assert asked.count(b"hget") < 500


def test_weights_are_read_as_within_one_vshard() -> None:
    texts = (None, b"", b" 1.5\0x", b"0e9999", b"-inf", b"0x1p4", b"0x.8", b"1e300")
    assert [sort.parse_weight(text) for text in texts] == [0, 0, 1.5, 0, float("-inf"), 16, 0.5, 1e300]
    for text in (b" ", b"1 ", b"nan", b"1e", b"1e5000", b"1e-4951", b"1e-310", b"0x1p9999", b"0x"):
        with pytest.raises(resp.ReplyError, match="converted into double"):
            sort.parse_weight(text)
