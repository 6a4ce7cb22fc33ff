"""A worker's old samples leave, whatever went wrong before."""
# Proves: M17

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from nodedb_node.native.cold import NeededParts, ScanResult
from nodedb_node.native.timeouts import derive_timeouts
from workers.engines.cold import records, service, storage
from workers.engines.cold.wire import Fetch, Put
from workers.sidecar.link import Refused

SIZE = 1000


class Rows:
    """The engine: one vShard has series, in as many scans as `scans`, each with a part that is due."""

    def __init__(self, scans: int) -> None:
        self.scans = scans

    def scan_due_parts(self, vshard: int, cursor: int, after_ms: int) -> ScanResult:
        if vshard:
            return ScanResult(0, b"")
        key, part = b"%d" % cursor, bytes(SIZE)
        head = len(key).to_bytes(4, "little") + key + records.DUE.pack(0, 0, SIZE)
        return ScanResult((cursor + 1) % self.scans, b"\0\0" + head + part)


class Objects:
    """Storage that fails at first."""

    def __init__(self, failures: int) -> None:
        self.failures, self.sizes = failures, list[int]()

    async def call(self, question: Any, _: Any) -> None:
        assert isinstance(question, Put)
        self.failures -= 1
        if self.failures >= 0:
            raise MemoryError
        self.sizes.append(len(question.data))


def cold_of(
    monkeypatch: pytest.MonkeyPatch, engine: Any, objects: Any, deadline_ms: int = 60_000
) -> service.ColdStorage:
    monkeypatch.setattr(service, "ColdStorageEngine", lambda *_: engine)
    monkeypatch.setattr(service, "ObjectStoreClient", lambda *_: objects)
    monkeypatch.setattr(service, "FIRST_S", 0.0)
    monkeypatch.setattr(service, "RETRY_S", 0.01)
    series = SimpleNamespace(cold_url="file:///x", cold_after_s=30 * 86_400, cold_keep_s=0, cold_memory_bytes_max=0)
    config = SimpleNamespace(series=series)
    boot = SimpleNamespace(config=config, worker=0, workers=1, vshards=range(1024), cluster=None, folders=("c",))

    async def call(*_: Any) -> bytes:
        return b":1\r\n"

    return service.ColdStorage(
        SimpleNamespace(boot=boot, engine=SimpleNamespace(timeouts=derive_timeouts(deadline_ms))), call, lambda: None
    )


def moved(monkeypatch: pytest.MonkeyPatch, scans: int, objects: Objects) -> list[int]:
    """The sizes of the objects that a round writes."""

    async def run() -> None:
        cold_of(monkeypatch, Rows(scans), objects).start_archiving()
        async with asyncio.timeout(60):
            while sum(objects.sizes) < scans * SIZE:
                await asyncio.sleep(0.01)

    asyncio.run(run())
    return objects.sizes


def test_a_write_that_fails_does_not_wait_for_the_next_day(monkeypatch: pytest.MonkeyPatch) -> None:
    assert len(moved(monkeypatch, 1, Objects(failures=1))) == 1


def test_what_leaves_a_vshard_is_cut_into_objects(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service, "OBJECT_BYTES", 10 * SIZE)
    assert max(moved(monkeypatch, 100, Objects(failures=0))) < 12 * SIZE


def test_a_storage_process_that_could_not_start_is_tried_again(monkeypatch: pytest.MonkeyPatch) -> None:
    tries = []

    def spawn(*_: Any) -> None:
        tries.append(1)
        raise BlockingIOError(11, "Resource temporarily unavailable")

    async def ask_twice() -> None:
        objects = storage.ObjectStoreClient(SimpleNamespace(boot=None), "file:///x")
        for _ in range(2):
            with pytest.raises(Refused, match="TRYAGAIN the storage process cannot start"):
                await objects.call(Put("a", b""), None)

    monkeypatch.setattr(storage, "spawn", spawn)
    asyncio.run(ask_twice())
    assert len(tries) == 2


class Waiting:
    """The engine: commands lack a part of each of these objects."""

    def __init__(self, *objects: str) -> None:
        self.objects = objects
        self.told = asyncio.get_running_loop().create_future()

    def needed_parts(self) -> NeededParts:
        data = b""
        for number, name in enumerate(self.objects):
            want = records.WANT.pack(0, 0, 0, number, 0, 1, len(name)) + name.encode() + b"key"
            data += len(want).to_bytes(4, "little") + want
        return NeededParts(1, data)

    def cache_part(self, part: bytes, mark: int) -> bool:
        return True

    def resume_commands(self, number: int, error: str) -> None:
        self.told.set_result(error)


class Damaged:
    """Storage that has lost the object "gone"."""

    async def call(self, question: Fetch, _: Any) -> list[bytes]:
        if question.name == "gone":
            raise Refused("ERR the object gone is not in storage any more")
        return [b"x"]


def test_an_object_that_is_gone_is_told_to_those_who_need_it(monkeypatch: pytest.MonkeyPatch) -> None:
    async def told(*objects: str) -> str:
        engine = Waiting(*objects)
        cold = cold_of(monkeypatch, engine, Damaged())
        cold.fetch_requested_parts()
        return str(await engine.told)

    assert asyncio.run(told("a", "b")) == ""
    assert asyncio.run(told("a", "gone")).startswith("TRYAGAIN")
    assert asyncio.run(told("gone")).startswith("ERR the object gone")


def test_a_slow_read_outlasts_its_command_and_serves_the_next_one(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run() -> None:
        engine, arrived, reads = Waiting("a"), asyncio.Event(), []

        async def call(question: Fetch, _: Any) -> list[bytes]:
            reads.append(question)
            await arrived.wait()
            return [b"x"]

        cold = cold_of(monkeypatch, engine, SimpleNamespace(call=call), deadline_ms=10)
        for _ in range(2):
            engine.told = asyncio.get_running_loop().create_future()
            cold.fetch_requested_parts()
            assert await engine.told == service.SLOW
        cached = asyncio.get_running_loop().create_future()
        engine.cache_part = lambda part, _: cached.set_result(part) or True
        arrived.set()
        assert (await cached, len(reads)) == (b"x", 1)

    asyncio.run(run())
