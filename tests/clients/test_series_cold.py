"""Parts of a series leave for objects and come back, and all answers stay what they were."""
# Proves: M17

import random
from collections.abc import Iterator
from typing import Any

import pytest

from tests.clients.command_harness import Harness
from tests.clients.test_series_model import change, decode, question, rows
from tests.seeds import chosen
from workers.engines.cold import records

LACKS = "-TRYAGAIN these samples are in object storage"


class Storage:
    """A harness that fetches what its commands lack, as a worker does."""

    def __init__(self, harness: Harness) -> None:
        self.harness = harness
        self.objects: dict[str, bytes] = {}
        self.fetched = 0

    def run(self, *argv: bytes, **options: Any) -> bytes:
        for _ in range(50):
            reply = self.harness.run(*argv, **options)
            if not reply.startswith(LACKS.encode()):
                return reply
            for want in {want.hash: want for want in records.decode_parts_to_fetch(self.harness.wants())}.values():
                part = self.objects[want.object][want.offset : want.offset + want.size]
                self.fetched += 1
                if want.back:
                    self.harness.run(b"nd.ts.warm", want.key, b"%d" % want.begin, part)
                else:
                    self.harness.fetched(part)
        raise AssertionError("what was fetched is not found")

    def cool(self, key: bytes, after_ms: int) -> int:
        """All parts that are due leave: how many."""
        parts = list(records.decode_parts_to_archive(self.harness.due(key, after_ms)))
        data, offsets = records.pack_object(parts)
        name = records.object_name("0001", "day", data)
        self.objects[name] = data
        for part, offset in zip(parts, offsets, strict=True):
            assert self.harness.run(*records.archive_command(part, name, offset)) == b":1\r\n"
        return len(parts)


@pytest.fixture(scope="module")
def storage(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Storage]:
    with Harness(tmp_path_factory.mktemp("store")) as opened:
        yield Storage(opened)


def ask(storage: Storage, *words: object) -> Any:
    return decode(iter(storage.run(*(str(word).encode() for word in words)).split(b"\r\n")))


@pytest.mark.slow
@pytest.mark.parametrize("seed", ["1", "2", "run"])
def test_a_series_with_cold_parts_is_as_the_model_has_it(storage: Storage, seed: str) -> None:
    rng, model, cooled = random.Random(chosen(seed)), dict[int, float](), 0
    storage.run(b"DEL", b"k")
    for step in range(6000):
        change(rng, storage, model)
        if step % 250 == 249:
            cooled += storage.cool(b"k", rng.choice([0, 1000, 10_000]))
            storage.harness.forget()
        if step % 100:
            continue
        assert rows(storage, "TS.RANGE", "k", "-", "+") == sorted(model.items())
        words, left = question(rng, model)
        count = rng.choice([1, 3, 10**6])
        assert rows(storage, "TS.RANGE", "k", *words, "COUNT", count) == left[:count]
        assert rows(storage, "TS.REVRANGE", "k", *words, "COUNT", count) == left[::-1][:count]
        assert ask(storage, "TS.INFO", "k")[1] == len(model)
    assert cooled > 5
    assert storage.fetched > cooled


def fill(storage: Storage, key: str, samples: int = 20_000) -> None:
    rng = random.Random(1)
    for number in range(samples):
        storage.run(b"TS.ADD", key.encode(), b"%d" % (number * 1000 + rng.randrange(9)), b"%.3f" % rng.uniform(0, 99))


QUESTIONS: list[tuple[object, ...]] = [
    ("TS.RANGE", "-", "+"),
    ("TS.REVRANGE", "-", "+", "COUNT", 7),
    ("TS.RANGE", "-", "+", "AGGREGATION", "avg,twa,std.p,last", 3_600_000),
    ("TS.RANGE", 5_000_500, 5_900_000, "ALIGN", 7, "AGGREGATION", "count", 60_000, "EMPTY"),
    ("TS.INFO", "DEBUG"),
    ("TS.GET",),
    ("DUMP",),
]


def answers(storage: Storage, key: str) -> list[Any]:
    found = []
    for command, *rest in QUESTIONS:
        found.append(ask(storage, command, key, *rest) if command != "DUMP" else storage.run(b"DUMP", key.encode()))
        if command == "TS.INFO":
            found[-1][3] = "memory"
    return found


def test_every_answer_is_the_same_before_and_after_a_part_has_moved(storage: Storage) -> None:
    fill(storage, "{a}same")
    before, hashed = answers(storage, "{a}same"), storage.harness.hash_of(b"{a}same")
    assert storage.cool(b"{a}same", 1_000_000) > 0
    assert storage.harness.hash_of(b"{a}same") != hashed
    assert answers(storage, "{a}same") == before
    for command in (b"COPY", b"RENAME"):
        storage.harness.forget()
        storage.run(command, b"{a}same", b"{a}" + command)
        assert answers(storage, "{a}" + command.decode())[:-3] == before[:-3]
    dump = storage.run(b"DUMP", b"{a}COPY").split(b"\r\n", 1)[1][:-2]
    assert storage.run(b"RESTORE", b"{a}restored", b"0", dump) == b"+OK\r\n"
    assert answers(storage, "{a}restored")[0] == before[0]


def test_rules_and_late_samples_reach_what_is_cold(storage: Storage) -> None:
    ask(storage, "TS.CREATE", "{b}hour", "DUPLICATE_POLICY", "LAST")
    ask(storage, "TS.CREATE", "{b}raw")
    ask(storage, "TS.CREATERULE", "{b}raw", "{b}hour", "AGGREGATION", "count", 3_600_000)
    fill(storage, "{b}raw")
    assert storage.cool(b"{b}raw", 0) > 0
    before = rows(storage, "TS.RANGE", "{b}hour", "-", "+")
    for late in (500, 3_600_500):
        assert ask(storage, "TS.ADD", "{b}raw", late, 1) == late
    after = rows(storage, "TS.RANGE", "{b}hour", "-", "+")
    assert [new[1] - old[1] for old, new in zip(before, after, strict=True)] == [1, 1, 0, 0, 0]
    assert ask(storage, "TS.DEL", "{b}raw", 500, 500) == 1
    assert rows(storage, "TS.RANGE", "{b}hour", "-", "+", "COUNT", 1) == before[:1]


def test_blocks_that_have_changed_stay(storage: Storage) -> None:
    fill(storage, "changed", 5000)
    (part, *_) = records.decode_parts_to_archive(storage.harness.due(b"changed", 0))
    ask(storage, "TS.ADD", "changed", 1_500, 1)
    before = storage.harness.hash_of(b"changed")
    assert storage.run(*records.archive_command(part, "0001/x", 8)) == b":0\r\n"
    assert storage.harness.hash_of(b"changed") == before


def test_retention_and_deletes_take_whole_parts_without_reading_them(storage: Storage) -> None:
    fill(storage, "old")
    assert storage.cool(b"old", 0) > 0
    storage.harness.forget()
    fetched, samples = storage.fetched, ask(storage, "TS.INFO", "old")[1]
    assert ask(storage, "TS.DEL", "old", 0, 30_000_000) == samples == 20_000
    assert ask(storage, "TS.ADD", "old", 1, 1) == 1
    assert rows(storage, "TS.RANGE", "old", "-", "+") == [(1, 1.0)]
    assert storage.fetched == fetched


def test_a_write_gets_many_parts_back_in_bounded_steps(storage: Storage) -> None:
    rng, parts, samples = random.Random(1), 0, 0
    ask(storage, "TS.CREATE", "{c}raw")
    while parts <= 70:
        for _ in range(600):
            samples += 1
            storage.run(b"TS.ADD", b"{c}raw", b"%d" % samples, b"%r" % rng.random())
        parts += storage.cool(b"{c}raw", 0)
    ask(storage, "TS.CREATE", "{c}all")
    ask(storage, "TS.CREATERULE", "{c}raw", "{c}all", "AGGREGATION", "count", 1000)
    assert storage.harness.run(b"TS.DEL", b"{c}raw", b"0", b"%d" % samples).startswith(LACKS.encode())
    assert 1 < len({want.hash for want in records.decode_parts_to_fetch(storage.harness.wants())}) <= 64
    assert ask(storage, "TS.DEL", "{c}raw", 0, samples) == samples
