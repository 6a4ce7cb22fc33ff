"""Arrays on a running node: the zarr store, transactions, history, the commands, HTTP, permissions and faults."""

import asyncio
import itertools
import os
import pickle
import re
import signal
import sys
import sysconfig
import venv
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import httpx
import numpy as np
import pytest
import xarray
import zarr
from zarr.core.buffer import cpu
from zarr.core.sync import sync
from zarr.testing.store import StoreTests

from nodedb_node.arrays import ArrayError, Conflict, Store, TooOld, client, writing
from nodedb_node.arrays.dataset import ANY, NEWEST, Dataset
from tests.process.node import node, wait_for
from tests.seeds import SEED
from tools.drilling.array_model import NumpyModelChecker
from tools.support import live
from tools.support.cluster import ROOT, run_verb
from tools.support.wire import Connection, ErrorReply

pytestmark = [pytest.mark.process, pytest.mark.filterwarnings("ignore:Consolidated metadata")]
NAMES = (f"set{number}" for number in itertools.count())


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with node(tmp_path_factory.mktemp("arrays"), {"clients.deadline_ms": 60_000}, workers=2) as running:
        yield running


@pytest.fixture
def link(server):
    with Connection(server.port, 90) as connection:
        yield connection


@pytest.fixture
def store(server):
    return Store(f"redis://127.0.0.1:{server.port}", next(NAMES))


@pytest.fixture
def ask(link, store):
    """Sends a line in which @ stands for the dataset."""
    return lambda line: link.call(*line.replace("@", store.name).split())


def refused(reply, text):
    return isinstance(reply, ErrorReply) and text in str(reply)


def weather(days=4):
    cells = np.random.default_rng(1).normal(size=(days, 6, 8)).astype("f4")
    return xarray.Dataset({"t": (("time", "y", "x"), cells)}, {"time": np.arange(days)}, {"title": "weather"})


def counters(store, tiles, size=1):
    return zarr.create_array(store, name="t", shape=(tiles * size,), chunks=(size,), dtype="i4")


def on_dataset(store, work):
    async def run():
        return await work(store.dataset)

    return sync(run())


def blob_keys(link, store):
    return [key for key in link.call("KEYS", f"array:{store.name}:*") if re.search(rb":\{\d+\}:", key)]


def let_a_day_pass(link, store):
    due = f"array:{store.name}:{{{store.name}}}:due"
    link.pipeline(("ZADD", due, 1, name) for name in link.call("ZRANGE", due, 0, -1))


class TestZarrsOwnTests(StoreTests):
    store_cls, buffer_cls = Store, cpu.Buffer
    pytestmark = pytest.mark.anyio
    test_get_sync = test_get_sync_missing = test_set_sync = None  # these are for stores without an event loop
    test_delete_sync = test_delete_sync_missing = test_delete_sync_visible_to_async_get = None
    test_sync_async_set_get_parity = test_get_sync_byte_range_parity = None

    @pytest.fixture
    def anyio_backend(self):
        return "asyncio"

    @pytest.fixture
    def store_kwargs(self, server):
        return {"url": f"redis://127.0.0.1:{server.port}", "name": next(NAMES)}

    @pytest.fixture
    def store(self, store_kwargs):
        return sync(Store.open(**store_kwargs))

    async def set(self, store, key, value):
        await writing.replace_keys(store.dataset, NEWEST, {key: (0, ANY, value.to_bytes())})

    async def get(self, store, key):
        view, (blob,) = await store.dataset.find(NEWEST, [key])
        return cpu.Buffer.from_bytes(await store.dataset.read(view, key, blob))

    def test_store_repr(self, store):
        assert repr(Store("redis://user:secret@host:1", "w")) == "Store('redis://host:1', 'w')"

    def test_store_supports_writes(self, store):
        assert store.supports_writes

    def test_store_supports_listing(self, store):
        assert store.supports_listing


# Proves: M12
def test_random_operations_agree_with_numpy(link, store):
    model = NumpyModelChecker(store.name, link.call, store)
    model.run(SEED, 500)
    model.check()


def test_xarray_writes_appends_and_reads_earlier_versions(store, ask):
    ds = weather()
    ds.chunk(time=2).to_zarr(store)
    first = store.snapshot()
    ((version, time_ms),) = ask("ARRAY.HISTORY @ COUNT 1")
    assert version == first.version
    wait_for(lambda: datetime.now(UTC).timestamp() * 1000 > time_ms + 2, "the next millisecond")
    with store.transaction() as tx:
        ds.assign_coords(time=ds.time + 4).to_zarr(tx, append_dim="time")
        assert (xarray.open_zarr(tx).sizes["time"], xarray.open_zarr(store).sizes["time"]) == (8, 4)
    assert tx.committed == version + 1 and xarray.open_zarr(store).sizes["time"] == 8
    moment = datetime.fromtimestamp(time_ms / 1000, UTC)
    for options in ({"at": time_ms / 1000}, {"at": moment}, {"version": version}):
        assert xarray.open_zarr(Store(store.url, store.name, **options)).load().identical(ds)
    assert refused(ask(f"ARRAY.GET @/t 7,0,0 ASOF {time_ms}"), "out of range") and ask("ARRAY.GET @/t 7,0,0")
    with pytest.raises(ValueError, match="read-only"):
        zarr.open_array(first, path="t", mode="r")[0] = 1
    with pytest.raises(ArrayError, match="did not exist at that time"):
        Store(store.url, store.name, at=1000.0)
    with pytest.raises(ArrayError, match="there is no version 999"):
        Store(store.url, store.name, version=999)


def test_a_transaction_spans_dasks_processes(store):
    ds = weather()
    with store.transaction() as tx:
        ds.chunk(time=1).to_zarr(tx, compute=False).compute(scheduler="processes", num_workers=1)
        assert not sync(store.exists("zarr.json"))
    assert tx.committed == 1 and xarray.open_zarr(pickle.loads(pickle.dumps(store))).load().identical(ds)


def test_transactions_conflict_only_over_the_same_tiles_or_metadata(store):
    array = counters(store, 3, size=2)

    def race(inside, outside):
        with store.transaction() as tx:
            inside(zarr.open_array(tx, path="t"))
            outside()

    race(lambda own: own.__setitem__(0, 1), lambda: array.__setitem__(2, 2))
    with pytest.raises(Conflict, match="t/c/0"):
        race(lambda own: own.__setitem__(slice(None), 7), lambda: array.__setitem__(1, 3))
    with pytest.raises(Conflict, match=r"t/zarr\.json"):
        race(lambda own: own.__setitem__(0, 7), lambda: array.update_attributes({"unit": "K"}))
    with pytest.raises(Conflict, match="a tile of the array"):  # which the deletion would leave behind
        race(lambda own: sync(own.store.delete_dir("t")), lambda: array.__setitem__(4, 4))
    with pytest.raises(ZeroDivisionError):
        race(lambda own: own.__setitem__(0, 7), lambda: 1 / 0)
    assert array[:].tolist() == [1, 3, 2, 0, 4, 0]


def test_a_transaction_that_has_ended_or_expired_takes_no_writes(store, link):
    array = counters(store, 2)
    with store.transaction() as tx:
        inner = zarr.open_array(tx, path="t")
        inner[0] = 1
    with pytest.raises(ArrayError, match="EXPIRED"):
        inner[1] = 1
    with pytest.raises(ArrayError, match="EXPIRED"), store.transaction() as tx:
        zarr.open_array(tx, path="t")[1] = 2
        let_a_day_pass(link, store)
    assert array[:].tolist() == [1, 0]


def test_a_write_outlasts_a_jump_of_the_date_unless_its_tiles_are_pruned(store, link, monkeypatch):
    store_blobs, prunes = Dataset.store_blobs, False

    async def store_and_jump(dataset, blobs):
        await store_blobs(dataset, blobs)
        let_a_day_pass(link, store)
        if prunes:
            await dataset.prune()

    monkeypatch.setattr(Dataset, "register_for_pruning", lambda _: asyncio.sleep(0))  # or the node would prune too
    array = counters(store, 2)
    monkeypatch.setattr(Dataset, "store_blobs", store_and_jump)
    array[0] = 1
    prunes = True
    with pytest.raises(ArrayError, match="EXPIRED"):
        array[1] = 2
    assert array[:].tolist() == [1, 0]


def test_writers_of_one_tile_lose_no_cells_and_readers_see_whole_assignments(store):
    array = zarr.create_array(store, name="t", shape=(4, 6), chunks=(4, 2), dtype="i4")

    def write(row):
        for number in range(1, 9):
            array[row] = number
            seen = array[:]
            assert (seen == seen[:, :1]).all() and seen[row, 0] == number

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(write, range(4)))
    assert (array[:] == 8).all()


def test_a_large_assignment_makes_again_only_the_tile_that_was_changed(store, ask, monkeypatch):
    array, begin = counters(store, 150, size=2), Dataset.begin

    async def interfere(dataset):
        monkeypatch.undo()
        await asyncio.to_thread(ask, "ARRAY.SET @/t 0 9")
        return await begin(dataset)

    monkeypatch.setattr(Dataset, "begin", interfere)
    before = store.snapshot().version
    array[1:] = 1
    assert array[:].tolist() == [9] + [1] * 299 and store.snapshot().version == before + 2
    assert on_dataset(store, lambda dataset: dataset.children(NEWEST, "t")) == ["c", "zarr.json"]


class Death(BaseException):
    """Ends a client without any cleaning up."""


# Proves: M12
def test_a_client_that_dies_at_any_step_leaves_no_partial_version_and_no_garbage(store, link, ask, monkeypatch):
    tiles, step, outcomes = 120, Dataset.call_script, []
    array, other = counters(store, tiles), zarr.create_array(store, name="other", shape=(1,), dtype="i4")
    for steps in itertools.count(1):
        left = iter(range(steps))

        async def mortal(dataset, *arguments, left=left):
            if next(left, None) is None:
                raise RuntimeError("the client has died")
            return await step(dataset, *arguments)

        with monkeypatch.context() as patch:
            patch.setattr(Dataset, "call_script", mortal)
            try:
                array[:] = steps
                break
            except RuntimeError:
                assert int(ask("ARRAY.AGG @/t : max")[0]) < steps
        other[0] = steps  # which finishes a commit that has begun
        low, high = map(int, ask("ARRAY.AGG @/t : min max"))
        assert low == high
        outcomes.append(low == steps)
    assert outcomes == sorted(outcomes) and outcomes.count(True) >= 3 and outcomes.count(False) >= 5
    let_a_day_pass(link, store)
    assert ask("ARRAY.KEEP @ 0") == b"OK"
    assert len(blob_keys(link, store)) == tiles + 4 and not link.call("KEYS", f"array:{store.name}:*stage*")
    assert (array[:] == steps).all()


@pytest.mark.parametrize("tiles", [1, 120])
def test_a_write_whose_replies_are_lost_is_applied_once(store, monkeypatch, tiles):
    array, call, seen = counters(store, tiles), client._call_once, set()
    before = store.snapshot().version

    async def lossy(connection, *words):
        reply = await call(connection, *words)
        if words[0] == "EVALSHA" and (words, str(reply)) not in seen:
            seen.add((words, str(reply)))
            raise ArrayError("UNKNOWN the worker died")
        return reply

    monkeypatch.setattr(client, "_call_once", lossy)
    array[:] = 5
    assert store.snapshot().version == before + 1 and (array[:] == 5).all()


def test_pruning_refuses_old_versions_and_a_drop_leaves_no_keys(store, link, ask):
    array = counters(store, 2)
    array[:] = 1
    old = store.snapshot()
    array[:] = 2
    assert ask("ARRAY.DEL @/t 1") == old.version + 2
    assert ask("ARRAY.KEEP @ 0") == b"OK" and len(ask("ARRAY.HISTORY @")) == 1
    with pytest.raises(TooOld, match="no longer kept"):
        zarr.open_array(old, path="t", mode="r")
    assert refused(ask(f"ARRAY.GET @/t : VERSION {old.version}"), "TOOOLD")
    assert len(blob_keys(link, store)) == 3 and array[:].tolist() == [2, 0]
    last = store.snapshot()
    assert ask("ARRAY.DROP @") == b"OK" and refused(ask("ARRAY.INFO @"), "no such dataset")
    assert link.call("KEYS", f"array:{store.name}:*") == [] and ask("SISMEMBER array:datasets @") == 0
    with pytest.raises(Conflict, match="deleted or replaced"):
        array[0] = 1
    counters(store, 2)
    with pytest.raises(TooOld, match="dropped"):
        sync(last.exists("zarr.json"))


def test_beyond_maxmemory_tiles_are_refused_and_space_can_be_freed(store, link, ask):
    ask("ARRAY.CREATE @/t int8 SHAPE 2 TILE 1"), ask("ARRAY.SET @/t : 1"), ask("CONFIG SET maxmemory 1")
    try:
        wait_for(lambda: refused(ask("ARRAY.SET @/t : 1"), "OOM"), "the limit to count")
        assert isinstance(ask("ARRAY.DEL @/t 0"), int) and ask("ARRAY.GET @/t :") == [b"0", b"1"]
        assert ask("ARRAY.KEEP @ 0") == ask("ARRAY.DROP @") == b"OK" and not link.call("KEYS", f"array:{store.name}:*")
    finally:
        ask("CONFIG SET maxmemory 0")
        wait_for(lambda: ask("ARRAY.CREATE @/u int8 SHAPE 1 TILE 1") == b"OK", "the limit to go")


def test_an_array_that_was_replaced_is_not_read_or_written_through_its_old_handle(store):
    old = counters(store, 2)
    zarr.create_array(store, name="t", shape=(2,), chunks=(1,), dtype="f4", overwrite=True)
    for use in (lambda: old[0], lambda: old.__setitem__(0, 1)):
        with pytest.raises(Conflict, match="open it again"):
            use()


def test_an_old_handle_keeps_what_others_have_appended_and_annotated(store):
    early, late = counters(store, 3, size=2), zarr.open_array(store, path="t")
    early.resize((5,))
    version = store.snapshot().version
    assert late.append([7, 8]) == (7,) and store.snapshot().version == version + 1
    early[:], early.attrs["unit"] = 1, "m"
    with pytest.raises(Conflict, match=r"resized to \(7,\)"):
        early.resize((6,))
    with pytest.raises(Conflict, match="attribute 'unit'"):
        late.attrs["name"] = "length"
    with ThreadPoolExecutor(3) as pool:
        list(pool.map(lambda value: zarr.open_array(store, path="t").append([value]), (9, 10, 11)))
    now = zarr.open_array(store, path="t")
    assert (now[:7].tolist(), sorted(now[7:]), dict(now.attrs)) == ([1] * 5 + [7, 8], [9, 10, 11], {"unit": "m"})
    now.resize((4,))
    assert late[:4].tolist() == [1] * 4
    for use in (lambda: late[:], lambda: late.__setitem__(6, 1)):
        with pytest.raises(Conflict, match=r"resized to \(4,\)"):
            use()


def test_consolidated_metadata_shows_the_members_as_they_are(server, store, ask):
    ask("ARRAY.CREATE @/t int32 SHAPE 2 TILE 2"), ask("ARRAY.CREATE @/gone int32 SHAPE 2 TILE 2")
    group = zarr.open_group(store)
    group["t"].append([5])
    group.create_array("g/u", shape=(2,), dtype="i4", dimension_names=["x"])
    sync(store.delete_dir("gone"))
    group.attrs["title"] = "writes the members as they were"
    for place in (store, f"http://127.0.0.1:{server.http_port}/arrays/{store.name}"):
        found = zarr.open_group(place, mode="r", use_consolidated=True)
        assert sorted(path for path, _ in found.members(max_depth=None)) == ["g", "g/u", "t"]
        assert xarray.open_zarr(place).t.values.tolist() == [0, 0, 5]


def test_adding_to_a_group_conflicts_with_its_deletion(store, ask):
    def add(to):
        zarr.create_array(to, name="run/new/b", shape=(2,), dtype="i4")

    def delete(to):
        del zarr.open_group(to)["run"]

    for inside, outside, left in ((add, delete, []), (delete, add, [b"run/a", b"run/new/b"])):
        zarr.create_array(store, name="run/a", shape=(2,), dtype="i4")
        with pytest.raises(Conflict), store.transaction() as tx:
            inside(tx), outside(store)
        assert ask("ARRAY.INFO @") == left


def test_a_dataset_without_its_head_is_refused_until_it_is_dropped(store, link, ask):
    counters(store, 2)[:] = 1
    link.call("DEL", f"array:{store.name}:{{{store.name}}}:head")
    with pytest.raises(ArrayError, match="DAMAGED"):
        counters(store, 2)
    assert refused(ask("ARRAY.GET @/t :"), "DAMAGED") and ask("ARRAY.DROP @") == b"OK"
    assert blob_keys(link, store) == [] and counters(store, 2)[:].tolist() == [0, 0]


def test_a_dataset_without_its_index_does_not_look_empty(store, link, ask):
    counters(store, 2)[:] = 1
    link.call("DEL", f"array:{store.name}:{{{store.name}}}:index")
    assert refused(ask("ARRAY.INFO @"), "DAMAGED") and ask("ARRAY.DROP @") == b"OK"
    assert counters(store, 2)[:].tolist() == [0, 0]


@pytest.mark.parametrize("writes_again", [False, True])
def test_a_transaction_that_lost_its_changes_fails(store, link, writes_again):
    array = counters(store, 2)
    with pytest.raises(ArrayError, match="deleted or evicted"), store.transaction() as tx:
        inside = zarr.open_array(tx, path="t")
        inside[0] = 5
        link.call("DEL", *link.call("KEYS", f"array:{store.name}:*stage*"))
        if writes_again:
            inside[1] = 6
    assert array[:].tolist() == [0, 0]


@pytest.mark.parametrize(("steps", "message", "stored"), [(1, "nothing was", 0), (3, "only a part", 99)])
def test_a_commit_that_loses_its_changes_fails(store, link, steps, message, stored):
    array = zarr.create_array(store, name="t", shape=(120,), chunks=(1,), dtype="i4")
    with pytest.raises(ArrayError, match=message), store.transaction() as tx:
        zarr.open_array(tx, path="t")[:] = 1
        for _ in range(steps):
            assert tx._run_sync(Dataset.call_script, "commit", tx.view, 0) == b"AGAIN"
        link.call("DEL", *link.call("KEYS", f"array:{store.name}:*stage*"))
    assert array[:].sum() == stored


def test_a_write_that_bypasses_the_pipeline_is_refused(store):
    counters(store, 2)
    own = {"codec_pipeline.path": "zarr.core.codec_pipeline.BatchedCodecPipeline"}
    with zarr.config.set(own), pytest.raises(ArrayError, match="without this store's codec pipeline"):
        zarr.open_array(store, path="t")[0] = 1
    with pytest.raises(ArrayError, match="zarr_format=3"):
        zarr.create_array(store, name="old", shape=(1,), dtype="i4", zarr_format=2)


def test_the_commands_of_the_manual(ask, link, store):
    assert ask("ARRAY.CREATE @/t float32 SHAPE 365,720,1440 TILE 1,360,360 FILL nan") == b"OK"
    assert ask("ARRAY.SET @/t 0,10,0:3 1.5 2.5 3.5") == 2
    assert ask("ARRAY.GET @/t 0,10,0:4") == [b"1.5", b"2.5", b"3.5", b"nan"]
    assert ask("ARRAY.CELLS @/t :,:,: COUNT 2") == [[0, 10, 0, b"1.5"], [0, 10, 1, b"2.5"]]
    assert ask("ARRAY.AGG @/t 0:2,:,: mean max BY 0") == [[b"2.5", b"3.5"], [b"nan", b"nan"]]
    info = ask("ARRAY.INFO @/t")
    assert info[:-1] == [b"shape", [365, 720, 1440], b"tile", [1, 360, 360], b"type", b"float32", b"tiles", 1, b"bytes"]
    assert ask("ARRAY.DEL @/t 0,:,:") == 3 and ask("ARRAY.INFO @/t")[-3:] == [0, b"bytes", 0]
    assert [version for version, _ in ask("ARRAY.HISTORY @")] == [3, 2, 1]
    assert ask("ARRAY.CREATE @/g/b bool SHAPE 2 TILE 2") == b"OK" and ask("ARRAY.INFO @") == [b"g/b", b"t"]
    assert xarray.open_datatree(store, engine="zarr")["g/b"].shape == (2,)
    assert ask("ARRAY.DROP @/t") == b"OK" and list(zarr.open_group(store, use_consolidated=True)) == ["g"]
    assert ask("ARRAY.GET @/t 0,10,0 VERSION 2") == [b"1.5"]


def test_a_sparse_array_of_two_to_the_eightieth_cells(ask):
    side = 1 << 40
    assert ask(f"ARRAY.CREATE @/t int8 SHAPE {side},{side} TILE 16,16 FILL 1") == b"OK"
    ask("ARRAY.SET @/t -1,5 7"), ask("ARRAY.SET @/t 3,-1 -2")
    assert ask("ARRAY.CELLS @/t :,:") == [[3, side - 1, b"-2"], [side - 1, 5, b"7"]]
    assert ask("ARRAY.AGG @/t :,: count sum min") == [b"%d" % side**2, b"%d" % (side**2 + 3), b"-2"]
    assert ask("ARRAY.DEL @/t 4:,:") == 4 and ask("ARRAY.CELLS @/t 0:40,:") == [[3, side - 1, b"-2"]]


def test_bad_commands_say_what_is_wrong(ask, link, store):
    ask("ARRAY.CREATE @/t int8 SHAPE 2000,200000 TILE 10,10")
    zarr.create_array(store, name="text", shape=(1,), dtype=str)
    errors = {
        "ARRAY.GET @/t 2000,0": "out of range for dimension 0",
        "ARRAY.GET @/t :,:": "has 400000000 cells, and the limit is 1000000",
        "ARRAY.SET @/t :,: 1": "the limit is 1000000",
        "ARRAY.SET @/t 0,0:3 1 2": "give one value or that many",
        "ARRAY.SET @/t 0,0:2 1 300": "'300' is not a value of type int8",
        "ARRAY.AGG @/t :,: mean BY 1": "200000 rows",
        "ARRAY.AGG @/t :,: mean BY 2": "BY 2 is out of range",
        "ARRAY.AGG @/t :,: median": "unknown reducer 'median'",
        "ARRAY.AGG @/t :,: BY 0": "a reducer is missing",
        "ARRAY.GET @/t 0,0 VERSION": "syntax error",
        "ARRAY.GET @/t 0,0 VERSION 1 ASOF 1": "either ASOF or VERSION",
        "ARRAY.GET @/t 0,0 VERSION 99": "NOVERSION",
        "ARRAY.CELLS @/t :,: COUNT -1": "COUNT must be an integer",
        "ARRAY.GET @/none 0": "no such array",
        "ARRAY.GET @ 0": "it is a group",
        "ARRAY.GET @/text 0": "take only the types",
        "ARRAY.GET @/../t 0": "invalid path",
        "ARRAY.GET a{b/t 0": "invalid dataset name",
        "ARRAY.CREATE @/t int8 SHAPE 1 TILE 1": "already exists",
        "ARRAY.CREATE @/t/u int8 SHAPE 1 TILE 1": "inside an array",
        "ARRAY.CREATE @/u int7 SHAPE 1 TILE 1": "unknown type",
        "ARRAY.CREATE @/u int8 SHAPE 1,1 TILE 1": "TILE has 1",
        "ARRAY.CREATE @/u int8 SHAPE 1 TILE 1 FILL nan": "not a value of type int8",
        "ARRAY.CREATE @/u int8 SHAPE 1,1 TILE 10000,10000": "64 MiB",
        "ARRAY.KEEP @/t 5": "the whole dataset",
        "ARRAY.KEEP none 5": "no such dataset",
        "ARRAY.DROP @/none": "no such array",
    }
    assert {line: reply for line, text in errors.items() if not refused(reply := ask(line), text)} == {}
    replies = link.pipeline([("MULTI",), ("SET", "k", 1), ("ARRAY.SET", f"{store.name}/t", "0,0", 1), ("EXEC",)])
    assert refused(replies[-1], "not allowed between MULTI and EXEC") and ask("GET k") is None
    assert isinstance(link.call("EVAL", f"return redis.call('ARRAY.INFO', '{store.name}')", 0), ErrorReply)
    assert ask("ARRAY.CELLS @/t :,:") == [] and ask("SELECT 1") and refused(ask("ARRAY.INFO @"), "database 0")


def test_a_missing_blob_is_an_error_everywhere(server, store, link, ask):
    array = counters(store, 1)
    before = set(blob_keys(link, store))
    array[0] = 1
    assert link.call("DEL", *set(blob_keys(link, store)) - before) == 1
    with ThreadPoolExecutor() as pool:
        response = pool.submit(httpx.get, f"http://127.0.0.1:{server.http_port}/arrays/{store.name}/t/c/0", timeout=60)
        read = pool.submit(array.__getitem__, 0)
        assert refused(ask("ARRAY.AGG @/t : sum"), "is missing")
        assert response.result().status_code == 500 and "is missing" in str(read.exception())


def test_http_serves_datasets_versions_and_ranges(server, store):
    ds, base = weather(), f"http://127.0.0.1:{server.http_port}/arrays/{store.name}"
    ds.to_zarr(store, encoding={"t": {"chunks": (1, 3, 8), "shards": (2, 6, 8)}})
    version = store.snapshot().version
    zarr.open_array(store, path="t")[:] = 0
    assert xarray.open_zarr(f"{base}@{version}").load().identical(ds)
    assert zarr.open_array(f"{base}@{version}/t", mode="r")[1, 4, 2] == ds.t[1, 4, 2]
    assert not xarray.open_zarr(base).t.values.any()
    data = np.random.default_rng(1).bytes(17 << 20)  # more than a value holds
    sync(store.set("large", cpu.Buffer.from_bytes(data)))
    with httpx.Client(base_url=base, timeout=60) as http:
        assert http.get("large").content == data
        assert http.head("large").headers["content-length"] == str(len(data))
        for wanted, part in {"262000-263000": data[262000:263001], "-5": data[-5:], "17825790-": data[-2:]}.items():
            response = http.get("large", headers={"range": f"bytes={wanted}"})
            assert (response.status_code, response.content) == (206, part)
        assert http.get("large", headers={"range": "bytes=99999999-"}).status_code == 416
        assert http.get("large", headers={"if-none-match": response.headers["etag"]}).status_code == 304
        assert [http.get(path).status_code for path in ("none", f"{base}@999/large", f"{base}@x/k")] == [404, 400, 400]
        assert http.put("large").status_code == 405


def test_one_key_pattern_grants_a_dataset(server, store, link):
    name, http = store.name, f"http://127.0.0.1:{server.http_port}/arrays"
    link.call("ACL", "SETUSER", "writer", "on", ">w", f"~array:{name}:*", "+@read", "+@write", "+@scripting", "+time")
    link.call("ACL", "SETUSER", "reader", "on", ">r", f"%R~array:{name}:*", "+@read", "+@write", "+@scripting")
    counters(Store(f"redis://writer:w@127.0.0.1:{server.port}", name), 2)[:] = 3
    assert link.call("SISMEMBER", "array:datasets", name) == 1
    array = zarr.open_array(Store(f"redis://reader:r@127.0.0.1:{server.port}", name), path="t")
    assert array[:].tolist() == [3, 3]
    with pytest.raises(ArrayError, match="NOPERM"):
        array[0] = 1
    with pytest.raises(ArrayError, match="WRONGPASS"):
        Store(f"redis://reader:wrong@127.0.0.1:{server.port}", name).snapshot()
    link.call("AUTH", "reader", "r")
    assert link.call("ARRAY.AGG", f"{name}/t", ":", "sum") == [b"6"]
    for words in (("ARRAY.SET", f"{name}/t", 0, 1), ("ARRAY.DROP", name), ("ARRAY.INFO", f"{name}x")):
        assert refused(link.call(*words), "NOPERM")
    requests = ((name, "r"), (name, "wrong"), (f"{name}x", "r"))
    responses = [httpx.get(f"{http}/{one}/zarr.json", auth=("reader", word), timeout=60) for one, word in requests]
    assert [response.status_code for response in responses] == [200, 401, 403]


def test_the_array_process_restarts_and_shows_in_status_and_metrics(server, ask):
    ask("ARRAY.CREATE @/t int8 SHAPE 64 TILE 1"), ask("ARRAY.SET @/t : 1")
    assert ask("ARRAY.AGG @/t : sum") == [b"64"]
    for worker in (pid for name, pid in server.pids().items() if name.startswith("worker")):
        for child in live.children(worker):
            os.kill(child, signal.SIGKILL)
    wait_for(lambda: ask("ARRAY.AGG @/t : sum") == [b"64"], "an answer", 90)
    status = f"http://127.0.0.1:{server.http_port}/status"
    restarted = {"starts": 4, "running": 2}.items()  # a start counts before its process runs
    wait_for(lambda: restarted <= (httpx.get(status, timeout=60).json()["arrays"] or {}).items(), "two restarts")
    assert "arrays: 2 processes" in run_verb("status", "--data-dir", str(server.data_dir))
    page = httpx.get(f"http://127.0.0.1:{server.http_port}/metrics", timeout=60).text
    assert sum(map(float, re.findall(r"^nodedb_arrays_tiles_read_total\S* (\S+)", page, re.M))) >= 64


def test_a_node_without_zarr_stores_and_prunes_datasets_and_refuses_commands(tmp_path, monkeypatch):
    venv.create(tmp_path / "env", symlinks=True)  # this environment without zarr, and with a short period of pruning
    hook = "import sys; sys.modules['zarr'] = None; import workers.engines.arrays.service as s; s.PRUNE_S = 0.2"
    (next(tmp_path.glob("env/lib/*/site-packages")) / "hook.pth").write_text(f"{sysconfig.get_path('purelib')}\n{hook}")
    monkeypatch.setattr(sys, "executable", str(tmp_path / "env/bin/python"))
    with node(tmp_path) as bare, Connection(bare.port, 60) as link:
        assert refused(link.call("ARRAY.INFO", "w"), "package zarr on every node: run pip install '.[arrays]'")
        worker = bare.pids()["worker-0"]
        assert not live.children(worker)
        store = Store(f"redis://127.0.0.1:{bare.port}", "w")
        array = counters(store, 1)
        array[0], array[0] = 1, 2
        on_dataset(store, lambda dataset: dataset.set_retention(NEWEST, 0))
        wait_for(lambda: len(blob_keys(link, store)) == 3, "the old tile to be pruned", 60)
        assert array[0] == 2


def test_the_manuals_example_draws_its_plot(server, tmp_path, monkeypatch):
    page = (ROOT / "docs/arrays.md").read_text()
    code = "\n".join(re.findall(r"```python\n(.*?)```", page, re.S))
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("MPLBACKEND", "agg")
    exec(code.replace(":6379", f":{server.port}").replace(":6480", f":{server.http_port}"), {})
    assert (tmp_path / "arrays.png").stat().st_size > 10_000
