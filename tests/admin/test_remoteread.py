"""The parts of remote read that need no node: sets of values, the spool, and the pauses for remote write."""

import asyncio
import itertools
import random
from contextlib import AsyncExitStack, closing

import pytest
import re2

from nodedb_node.admin import remoteread, spool
from nodedb_node.admin import remoteread_wire as wire
from nodedb_node.admin.regex_values import values_of_regex
from nodedb_node.admin.remoteread_responses import ChunkResponse
from nodedb_node.admin.spool import Spool, SpoolFull, SpoolPlace
from nodedb_node.native.kernels import crc32c


@pytest.mark.parametrize(
    ("pattern", "values"),
    [
        (rb"(web-7|web\-8)", {b"web-7", b"web-8"}),
        (rb"^(?:a|b)\.(c|)$", {b"a.c", b"b.c", b"a.", b"b."}),
        (rb"a|b+", None),
        (rb"(?i)a", None),
        (rb"\d", None),
        (rb"(a|b)" * 9, None),
    ],
)
def test_the_values_of_a_choice(pattern, values):
    assert values_of_regex(pattern) == values


def test_no_value_that_a_pattern_matches_is_left_out():
    chance, options, listed = random.Random(1), re2.Options(), 0
    options.log_errors = False
    texts = [bytes(text) for length in range(4) for text in itertools.product(b"ab|", repeat=length)]
    for _ in range(3000):
        pattern = b"".join(chance.choices([b"a", b"b", b"|", b"(", b")", b"(?:", b"\\", b"^", b"$", b"?", b"."], k=5))
        if (values := values_of_regex(pattern)) is not None:
            listed += 1
            assert values >= set(filter(re2.compile(pattern, options).fullmatch, texts)), pattern
    assert listed > 50


@pytest.fixture
def small(monkeypatch):
    monkeypatch.setattr(spool, "MEMORY_BYTES", 100)
    monkeypatch.setattr(spool, "PIECE_BYTES", 64)


def test_a_spool_returns_what_was_written(tmp_path, small):
    async def check():
        chance, model, starts = random.Random(1), bytearray(), []
        with closing(Spool(lambda: SpoolPlace(str(tmp_path), 0))) as held:
            for _ in range(60):
                starts.append(len(model))
                model += (data := chance.randbytes(chance.randrange(2, 70)))
                held.append(data)
                at = chance.choice(starts)
                model[at : at + 2] = data[:2]
                held.overwrite(at, data[:2])
                await held.spill()
                extents = [(at, len(model) - at), (0, at)]
                assert b"".join([piece async for piece in held.pieces(extents)]) == model[at:] + model[:at]
            assert not list(tmp_path.iterdir())

    asyncio.run(check())


@pytest.mark.parametrize(("bytes_max", "floor_bytes", "limit"), [(150, 0, "MiB"), (1000, 1 << 60, "disk")])
def test_a_spool_has_limits(tmp_path, small, monkeypatch, bytes_max, floor_bytes, limit):
    async def fill():
        with closing(Spool(lambda: SpoolPlace(str(tmp_path), floor_bytes))) as held:
            held.append(bytes(200))
            await held.spill()

    monkeypatch.setattr(spool, "BYTES_MAX", bytes_max)
    with pytest.raises(SpoolFull, match=limit):
        asyncio.run(fill())


def test_only_a_large_read_gives_way_to_writes(tmp_path, small, monkeypatch):
    async def check():
        no_writes = asyncio.Event()
        with closing(Spool(lambda: SpoolPlace(str(tmp_path), 0))) as held:
            pacer = remoteread.Pacer(held, no_writes, lambda: asyncio.sleep(0))
            await pacer.end_step()
            held.append(bytes(200))
            await pacer.end_step()
            step = asyncio.create_task(pacer.end_step())
            for _ in range(10):
                await asyncio.sleep(0)
            assert not step.done()
            no_writes.set()
            await step

    monkeypatch.setattr(remoteread, "PAUSE_PER_STEP", 1e9)
    asyncio.run(check())


def test_large_reads_wait_or_are_refused_and_leave_room_for_small_ones(tmp_path, small):
    async def check():
        admission, building = remoteread.Admission(), []

        async def read(size):
            async with AsyncExitStack() as until_sent:
                held = until_sent.enter_context(closing(Spool(lambda: SpoolPlace(str(tmp_path), 0))))
                async with admission.admit(held, until_sent) as become_large:
                    held.append(bytes(size))
                    if held.is_large:
                        await become_large()
                        building.append(held)
                        await may_end.wait()

        may_end = asyncio.Event()
        large_reads = [asyncio.create_task(read(200)) for _ in range(remoteread.LARGE_MAX + 1)]
        await asyncio.wait_for(read(10), 10)
        (refused,), others = await asyncio.wait(large_reads, timeout=10, return_when=asyncio.FIRST_COMPLETED)
        assert refused.exception().status == 503 and len(building) == remoteread.LARGE_AT_ONCE
        may_end.set()
        await asyncio.gather(*others)
        assert len(building) == remoteread.LARGE_MAX

    asyncio.run(check())


def test_a_long_series_is_one_frame_that_waits_in_the_file(tmp_path):
    labels, chunks = {b"a": b"b"}, random.Random(1).randbytes(1 << 20)

    async def respond():
        with closing(Spool(lambda: SpoolPlace(str(tmp_path), -spool.SPARE_BYTES))) as stored:
            response = ChunkResponse(stored)
            response.begin_query()
            for _ in range(10):
                response.add_samples(labels, chunks)
                await stored.spill()
            assert stored.is_large
            response.end_series()
            return b"".join([piece async for piece in response.body()])

    series = wire.encode_labels(labels) + 10 * chunks
    message = b"\x0a" + wire.varint(len(series)) + series + b"\x10\0"
    assert asyncio.run(respond()) == wire.varint(len(message)) + crc32c(message).to_bytes(4) + message


def test_a_response_waits_for_as_long_as_another_may_take_to_build():
    assert remoteread.STALLED_S > remoteread.SECONDS_MAX
