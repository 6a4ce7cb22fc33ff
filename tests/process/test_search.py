"""Search with redis-py on a running node: a query finds every write that was answered before it, whatever happens."""

import json
import os
import random
import signal
import struct
import subprocess
import sys
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import redis
from redis.commands.search import reducers
from redis.commands.search.aggregation import AggregateRequest, Asc
from redis.commands.search.field import GeoField, GeoShapeField, NumericField, TagField, TextField, VectorField
from redis.commands.search.index_definition import IndexDefinition, IndexType
from redis.commands.search.query import Query

from tests.process.node import Node, wait_for
from tests.seeds import run_seed
from tools.support import live
from tools.support.wire import Connection

pytestmark = pytest.mark.process

FIELDS = (TextField("title", weight=2), TagField("tag"), NumericField("price", sortable=True))
PASSING = (redis.ConnectionError, redis.TimeoutError, redis.exceptions.TryAgainError, redis.exceptions.ClusterDownError)


def index(client: redis.Redis, name: str, prefix: str, *fields: Any, kind: IndexType = IndexType.HASH) -> Any:
    found = client.ft(name)
    found.create_index(fields or FIELDS, definition=IndexDefinition(prefix=[prefix], index_type=kind))
    patiently(lambda: found.search("*"))  # its process may still start
    return found


def patiently[T](ask: Callable[[], T]) -> T:
    """While a process starts anew, its questions are to be asked again."""

    def look() -> list[T]:
        try:
            return [ask()]
        except PASSING:
            return []
        except redis.ResponseError as error:
            assert str(error).startswith("DEADLINE"), error
            return []

    return wait_for(look, "the index to answer", 60)[0]


def keys(found: Any) -> set[str]:
    return {document.id for document in found.docs}


def test_a_query_finds_what_was_written_before_it(node: Node) -> None:
    """Two clients: what one has been told is done, the other finds, at whichever worker it is."""
    writer, reader, rng, held = node.client(), node.client(), random.Random(run_seed()), dict[str, int]()
    found = index(reader, "fresh", "fresh:")
    for turn in range(400):
        key, price = f"fresh:{rng.randrange(50)}", rng.randrange(5)
        if rng.random() < 0.2:
            writer.delete(key)
            held.pop(key, None)
        else:
            writer.hset(key, mapping={"title": f"turn {turn}", "tag": "a,b", "price": price})
            held[key] = price
        wanted = rng.randrange(5)
        answer = found.search(Query(f"@price:[{wanted} {wanted}] @tag:{{b}}").no_content().paging(0, 100))
        assert keys(answer) == {key for key, price in held.items() if price == wanted}


def test_words_tags_numbers_and_order(node: Node) -> None:
    client = node.client()
    for number in range(60):
        colour = "red,blue" if number % 2 else "green"
        client.hset(f"doc:{number}", mapping={"title": f"hello number {number}", "tag": colour, "price": number})
    found = index(client, "docs", "doc:")
    assert client.execute_command("FT._LIST") != []
    assert found.search("hello").total == 60
    assert keys(found.search("@title:(number 7)")) == {"doc:7"}
    assert found.search("hello -@tag:{red}").total == 30
    answer = found.search(Query("hel* @tag:{blue}").sort_by("price", asc=False).paging(1, 2))
    assert [document.price for document in answer.docs] == ["57", "55"]
    answer = found.search(Query("@price:[(3 5]").return_field("price", as_field="cost").sort_by("price"))
    assert [(document.id, document.cost) for document in answer.docs] == [("doc:4", "4"), ("doc:5", "5")]
    told = found.info()
    assert (int(told["num_docs"]), told["index_name"], float(told["percent_indexed"])) == (60, "docs", 1)
    with pytest.raises(redis.ResponseError, match="Unknown field"):
        found.search("@nothing:{a}")
    with pytest.raises(redis.ResponseError, match="Index already exists"):
        index(client, "docs", "doc:")
    found.dropindex()
    with pytest.raises(redis.ResponseError, match="no such index"):
        found.search("hello")


def test_what_clients_teach_is_known_at_every_worker(node: Node) -> None:
    client = node.client()
    found = index(client, "taught", "taught:")
    client.hset("taught:1", mapping={"title": "a small boat", "tag": "x"})
    client.execute_command("FT.SYNUPDATE", "taught", "ships", "Ship", "boat")
    assert client.execute_command("FT.DICTADD", "right", "bat", "boats") == 2
    assert client.execute_command("FT.CONFIG", "SET", "TIMEOUT", "30000")
    with pytest.raises(redis.ResponseError, match="TIMEOUT"):
        client.execute_command("FT.CONFIG", "SET", "TIMEOUT", "soon")
    for port in (node.port, *node.worker_ports):
        reader = redis.Redis(port=port, decode_responses=True)
        assert patiently(partial(reader.ft("taught").search, "ship")).total == 1
        assert set(reader.execute_command("FT.DICTDUMP", "right")) == {"bat", "boats"}
        assert "30000" in str(reader.execute_command("FT.CONFIG", "GET", "*"))
        assert reader.ft("taught").spellcheck("boot", include="right")["boot"][0]["suggestion"] == "boat"
    found.dropindex()
    with pytest.raises(redis.ResponseError, match="Unknown index"):
        client.execute_command("FT.SYNDUMP", "taught")


# Proves: P16
def test_an_index_survives_a_restart_and_the_death_of_its_process(tmp_path: Path) -> None:
    with Node(tmp_path) as node:
        client = node.start().client()
        for number in range(100):
            client.hset(f"a:{number}", mapping={"title": "word", "price": number})
        assert index(client, "idx", "a:").search("word").total == 100
        node.kill_all()
        node.start()
        found = node.client().ft("idx")
        assert patiently(lambda: found.search("word @price:[0 9]").total) == 10
        process = next(iter(live.children(node.pids()["worker-0"])))
        assert not set(descriptors(process)) & set(descriptors(node.pids()["worker-0"]))
        os.kill(process, signal.SIGKILL)
        patiently(lambda: node.client().hset("a:new", mapping={"title": "word", "price": 5}))
        assert patiently(lambda: found.search("word @price:[0 9]").total) == 11
        (process,) = live.children(node.pids()["worker-0"])
        os.kill(process, signal.SIGSTOP)
        assert node.client().hset("a:newer", mapping={"title": "word", "price": 5}) == 2
        with pytest.raises(redis.ResponseError, match=r"DEADLINE|did not answer"):
            found.search("word")
        os.kill(process, signal.SIGCONT)
        assert patiently(lambda: found.search("word @price:[0 9]").total) == 12


def program_after(tmp_path: Path, shell_command: str) -> tuple[str, str]:
    """A node whose processes each run the shell command before they start."""
    python = tmp_path / "python"
    python.write_text(f'#!/bin/sh\n{shell_command}\nexec {sys.executable} "$@"')
    python.chmod(0o755)
    return "-c", f"import sys; sys.executable = '{python}'; from nodedb_node.__main__ import main; sys.exit(main())"


@pytest.mark.parametrize("cause", ["size", "locations"])
def test_workers_share_one_process_until_their_own_are_filled(tmp_path: Path, cause: str) -> None:
    hold = tmp_path / "hold"
    program = program_after(tmp_path, f"while [ -e {hold} ]; do sleep 0.1; done")
    with Node(tmp_path, {"clients.deadline_ms": 60_000}, workers=3, program=program) as node:
        clients = [node.start().client(), *(node.client() for _ in range(5))]
        found, written = index(clients[0], "idx", "a:"), list[int]()
        for number in range(20):
            clients[0].hset(f"a:{number}", "price", "no number")

        def processes() -> list[int]:
            return [pid for worker in range(3) for pid in live.children(node.pids()[f"worker-{worker}"])]

        def write_and_search(count: int) -> None:
            for client in clients:
                with clients[0].pipeline(transaction=False) as pipe:
                    for number in range(count + 1):
                        pipe.hset(f"a:{len(written)}:{number}", "title", "walking")
                    pipe.delete(f"a:0:{len(written)}").execute()
                written.append(count)
                assert [client.ft("idx").search("walks").total for _ in range(2)] == [sum(written)] * 2

        write_and_search(100)
        assert len(processes()) == 1
        hold.touch()
        if cause == "size":
            write_and_search(1600)
        else:
            clients[0].execute_command("FT.CREATE", "places", "PREFIX", 1, "p:", "SCHEMA", "at", "GEO")
        wait_for(lambda: len(processes()) == 3, "the workers' own processes")
        write_and_search(10)
        os.kill(processes()[2], signal.SIGKILL)
        hold.unlink()
        write_and_search(10)
        wait_for(lambda: int(found.info()["hash_indexing_failures"]) == 20, "each failure to be counted once", 60)
        wait_for(lambda: status(node)["indexes"][0]["documents"] == sum(written), "each to be held once", 60)
        write_and_search(10)


def test_operators_see_each_index_and_why_one_is_down(tmp_path: Path) -> None:
    """A package that its process needs is missing until it is installed. SQL's parser fails to load."""
    package = tmp_path / "packages/Stemmer.py"
    package.parent.mkdir()
    package.write_text("raise ModuleNotFoundError(name='Stemmer')")
    package.with_name("postgast.py").write_text("raise OSError('/lib/parser.so: undefined symbol: strlcpy')")
    with Node(tmp_path, program=program_after(tmp_path, f'export PYTHONPATH="{package.parent}:$PYTHONPATH"')) as node:
        client, found = node.start().client(), node.client().ft("goods")
        for price in ("1", "2", "none"):
            client.hset(f"a:{price}", mapping={"title": "word", "price": price})
        found.create_index(FIELDS, definition=IndexDefinition(prefix=["a:"]))

        def shown() -> dict[str, Any]:
            return next(iter(status(node)["indexes"]), {})

        def refusal() -> str:
            try:
                return str(found.search("word"))
            except redis.RedisError as error:
                return str(error)

        wait_for(lambda: "package PyStemmer" in refusal(), "the error", 60)
        wait_for(lambda: "package PyStemmer" in shown().get("reason", ""), "the reason", 60)
        package.unlink()
        wait_for(lambda: shown().get("state") == "ready", "the process to start", 90)
        assert patiently(lambda: found.search("word").total) == 2
        told = shown()
        assert (told["name"], told["documents"], told["refused"], told["scanned_percent"]) == ("goods", 2, 1, 100)
        found.dropindex()
        wait_for(lambda: not shown(), "the index to go")
        with pytest.raises(redis.ResponseError, match=r"sql process cannot start: OSError.*strlcpy"):
            client.execute_command("SQL", "SELECT 1")
        wait_for(lambda: ["strlcpy" in line for line in status(node)["warnings"]] == [True], "the warning")
    argv = [tmp_path / "python", "-m", "nodedb_node", "doctor", "--data-dir", tmp_path]
    assert "postgast fails to load: OSError" in subprocess.run(argv, capture_output=True, text=True, check=False).stdout


def status(node: Node) -> Any:
    with urllib.request.urlopen(f"http://127.0.0.1:{node.http_port}/status", timeout=10) as answer:
        return json.load(answer)


def descriptors(pid: int) -> Iterator[str]:
    """The sockets and files that the process has open, besides its standard streams and the node's memory counters."""
    for path in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            if (
                int(path.name) > 2
                and (target := os.readlink(path)).startswith(("socket:", "/"))
                and not target.startswith(("/dev/null", "/memfd:ledger"))
            ):
                yield target


# Proves: M13, M18
def test_documents_and_vectors(node: Node) -> None:
    client = node.client()
    for number in range(20):
        vector, tags = [float(number), 1.0, 0.0], ["odd", "x"] if number % 2 else ["even"]
        client.json().set(f"j:{number}", "$", {"in": {"name": f"item {number}"}, "tags": tags, "v": vector})
        client.hset(f"v:{number}", mapping={"tag": tags[0], "v": struct.pack("3f", *vector)})
    vector = {"TYPE": "FLOAT32", "DIM": 3, "DISTANCE_METRIC": "L2"}
    names = {"as_name": "name"}, {"as_name": "tag"}, {"as_name": "v"}
    fields = [TextField("$.in.name", **names[0]), TagField("$.tags[*]", **names[1])]
    documents = index(client, "j", "j:", *fields, VectorField("$.v", "FLAT", vector, **names[2]), kind=IndexType.JSON)
    hashes = index(client, "v", "v:", TagField("tag"), VectorField("v", "HNSW", vector))
    assert keys(documents.search("item @tag:{x} 3")) == {"j:3"}
    assert [document.tag for document in documents.search(Query("2 | 3").sort_by("tag")).docs] == ["even", "odd"]
    near = Query("@tag:{odd}=>[KNN 2 @v $near AS far]").sort_by("far").return_fields("far").dialect(2)
    for found, prefix in ((documents, "j"), (hashes, "v")):
        answer = found.search(near, {"near": struct.pack("3f", 6.9, 1, 0)})
        assert [document.id for document in answer.docs] == [f"{prefix}:7", f"{prefix}:5"]
        assert float(answer.docs[0].far) == pytest.approx(0.01, rel=0.01)
    client.json().set("j:3", "$.in.name", "changed")
    assert keys(documents.search("changed")) == {"j:3"} and documents.search("item").total == 19
    assert documents.dropindex(delete_documents=True) and not client.exists("j:3")


def test_vectors_of_bytes_in_hashes_and_documents(node: Node) -> None:
    client, shape = node.client(), {"TYPE": "INT8", "DIM": 2, "DISTANCE_METRIC": "L2"}
    client.hset("bh:1", "v", struct.pack("2b", -100, 3))
    client.json().set("bj:1", "$", {"v": [-100, 3]})
    client.json().set("bj:2", "$", {"v": [-200, 3]})
    hashes = index(client, "bh", "bh:", VectorField("v", "HNSW", shape))
    documents = index(client, "bj", "bj:", VectorField("$.v", "FLAT", shape, as_name="v"), kind=IndexType.JSON)
    for found, refused in ((hashes, 0), (documents, 1)):
        answer = found.search(Query("*=>[KNN 2 @v $near AS far]").dialect(2), {"near": struct.pack("2b", -97, 7)})
        assert [float(document.far) for document in answer.docs] == [25]
        assert int(found.info()["hash_indexing_failures"]) == refused and "INT8" in str(found.info()["attributes"])
        found.dropindex(delete_documents=True)


# Proves: M18
def test_many_vectors_get_a_graph_that_hides_nothing_new(node: Node) -> None:
    """More than each of two workers compares one by one."""
    client, rng = node.client(), random.Random(run_seed())
    shape = {"TYPE": "FLOAT32", "DIM": 2, "DISTANCE_METRIC": "L2", "M": 6, "EF_CONSTRUCTION": 20}
    found = index(client, "many", "m:", VectorField("v", "HNSW", shape))
    for _ in range(12):
        with client.pipeline(transaction=False) as pipe:
            for _ in range(2000):
                pipe.hset(f"m:{rng.random()}", "v", struct.pack("2f", rng.random(), rng.random()))
            pipe.execute()
    wait_for(lambda: int(found.info()["vectors_in_graph"]) == 24_000, "the graphs to have all vectors", 120)
    near = Query("*=>[KNN 5 @v $near]=>{$EF_RUNTIME: 60; $YIELD_DISTANCE_AS: far}").sort_by("far").dialect(2)
    exact = Query("*=>[KNN 5 @v $near HYBRID_POLICY ADHOC_BF]").sort_by("__v_score").dialect(2)
    same = 0
    for number in range(10):
        place = {"near": struct.pack("2f", rng.random(), rng.random())}
        same += len(keys(found.search(near, place)) & keys(found.search(exact, place)))
        client.hset(f"m:new{number}", "v", place["near"])
        assert found.search(near, place).docs[0].id == f"m:new{number}"
    assert same >= 40
    found.dropindex()


# Proves: M16
def test_a_partition_key_finds_each_tenant_through_every_worker(node: Node) -> None:
    client = node.client()
    client.execute_command("FT.CREATE tenants PREFIX 1 tenants: SCHEMA t TAG PARTITIONKEY g GEO")
    for number in range(20):
        client.hset(f"tenants:{{T{number}}}", "t", f"T{number}")
    client.hset("tenants:{T1}:misplaced", "t", "T2")
    for number in range(20):
        found = patiently(partial(node.client().ft("tenants").search, f"@t:{{T{number}}}"))
        assert keys(found) == {f"tenants:{{T{number}}}"}
    assert int(client.ft("tenants").info()["hash_indexing_failures"]) == 1
    client.ft("tenants").dropindex(delete_documents=True)


def test_shapes_and_fences(node: Node) -> None:
    client, listener = node.client(decode_responses=True), node.client(decode_responses=True).pubsub()
    shape = GeoShapeField("shape", GeoShapeField.FLAT)
    found = index(client, "shapes", "s:", shape, GeoField("at"), TextField("name"))
    client.hset("s:small", mapping={"shape": "POLYGON((1 1, 1 100, 100 100, 100 1, 1 1))", "name": "green"})
    client.hset("s:large", mapping={"shape": "POLYGON((1 1, 1 200, 200 200, 200 1, 1 1))", "name": "red"})
    client.hset("s:point", mapping={"shape": "POINT(150 150)", "at": "13.4,52.5"})
    client.hset("s:wrong", mapping={"shape": "POLYGON"})
    middle, box = "POLYGON((2 2, 2 50, 50 50, 50 2, 2 2))", "POLYGON((0 0, 0 150, 150 150, 150 0, 0 0))"
    for query, place, wanted in (
        ("@shape:[WITHIN $place]", box, {"s:small", "s:point"}),
        ("@shape:[CONTAINS $place] -red", middle, {"s:small"}),
        ("@shape:[INTERSECTS $place]", "POINT(150 150)", {"s:large", "s:point"}),
        ("@shape:[DISJOINT $place]", middle, {"s:point"}),
    ):
        assert keys(found.search(Query(query).dialect(3), query_params={"place": place})) == wanted
    with pytest.raises(redis.ResponseError, match="WKT"):
        found.search("@shape:[WITHIN POLYGON((0 0))]")
    listener.psubscribe("__fence__:*")
    assert listener.get_message(timeout=30)
    berlin = "POLYGON((13 52, 14 52, 14 53, 13 53, 13 52))"
    assert client.execute_command("FENCE.SET", "berlin", "shapes", "at", berlin)
    assert client.execute_command("FENCE.LIST") == [["berlin", "shapes", "at", berlin]]
    client.hset("s:point", "at", "13.5,52.5")
    for number in range(8):
        client.hset(f"s:{number}", "at", "13.2,52.2" if number % 2 else "12,52")
    told = {listener.get_message(timeout=30)["data"] for _ in range(4)}
    assert told == {f"enter s:{key}" for key in (1, 3, 5, 7)}
    client.hset("s:1", "at", "0,0")
    client.delete("s:3")
    client.pexpire("s:5", 1)
    assert {listener.get_message(timeout=30)["data"] for _ in range(3)} == {f"leave s:{key}" for key in (1, 3, 5)}
    assert client.execute_command("FENCE.DEL", "berlin") == 1 and client.execute_command("FENCE.LIST") == []


def test_aggregates_are_read_piece_by_piece(node: Node) -> None:
    client = node.client(decode_responses=True)
    for number in range(100):
        client.hset(f"g:{number}", mapping={"tag": "abc"[number % 3], "price": number, "note": f"n{number}"})
    found = index(client, "g", "g:")
    grouped = AggregateRequest("@price:[10 inf]").group_by("@tag", reducers.count().alias("n")).sort_by(Asc("@tag"))
    assert found.aggregate(grouped).rows == [["tag", tag, "n", "30"] for tag in "abc"]
    answer = found.aggregate(AggregateRequest("*").load("note").cursor(count=40))
    notes = {row[1] for row in answer.rows}
    while answer.cursor.cid:
        answer = found.aggregate(answer.cursor)
        notes |= {row[1] for row in answer.rows}
    assert notes == {f"n{number}" for number in range(100)}


def test_aggregates_of_json_documents(node: Node) -> None:
    client = node.client(decode_responses=True, protocol=2)
    client.execute_command(
        *["FT.CREATE", "aj", "ON", "JSON", "PREFIX", "1", "aj:", "SCHEMA", "$.kind", "AS", "kind", "TAG"]
    )
    for number in range(12):
        client.json().set(f"aj:{number}", "$", {"kind": ("007", "7")[number % 2], "size": number + 0.5})

    def rows(steps: str) -> list[list[str]]:
        return [row[1::2] for row in client.execute_command("FT.AGGREGATE", "aj", "*", *steps.split())[1:]]

    count = "GROUPBY 1 @kind REDUCE COUNT 0 AS n SORTBY 1 @kind"
    assert rows(count) == [["007", "6"], ["7", "6"]]
    largest = "LOAD 3 $.size AS size FILTER @kind=='7' SORTBY 2 @size DESC MAX 2"
    assert rows(largest) == [["11.5", "7"], ["9.5", "7"]]
    client.json().set("aj:0", "$.kind", ["a", "b"])  # the index holds only the first element
    assert rows(count) == [["007", "5"], ["7", "6"], ['["a","b"]', "1"]]


def test_an_invalid_json_path_is_an_error(node: Node) -> None:
    client, workers = node.client(decode_responses=True, protocol=2), node.pids()
    client.execute_command("FT.CREATE", "bad", "ON", "JSON", "PREFIX", "1", "bad:", "SCHEMA", "$.a", "AS", "a", "TAG")
    client.json().set("bad:1", "$", {"a": "x"})
    for command in ("FT.SEARCH bad * RETURN 1 $.[", "FT.SEARCH bad * RETURN 2 a b*2", "FT.AGGREGATE bad * LOAD 1 $.["):
        with pytest.raises(redis.ResponseError, match="position"):
            client.execute_command(*command.split())
    assert client.execute_command("FT.AGGREGATE", "bad", "*", "LOAD", "1", "$.a") == [1, ["$.a", "x"]]
    assert node.pids() == workers


def test_rights_and_flushes(node: Node) -> None:
    client = node.client()
    index(client, "rights", "a:")
    other = [("+get", "~*")]  # what a command may read is said beside it
    client.acl_setuser("half", enabled=True, nopass=True, commands=["+@all"], keys=["a:1*"], selectors=other)
    client.acl_setuser("whole", enabled=True, nopass=True, commands=["+@all"], keys=["a:*"])
    with pytest.raises(redis.exceptions.NoPermissionError):
        node.client(username="half", password="x").ft("rights").search("*")
    assert node.client(username="whole", password="x").ft("rights").search("*").total == 0
    client.hset("a:2", mapping={"title": "word"})
    client.hset("a:3", mapping={"title": "word"})
    answer = client.ft("rights").aggregate(AggregateRequest("*").load("title").cursor(count=1))
    client.acl_setuser("reader", enabled=True, nopass=True, commands=["+@all"], keys=["%R~a:*"])
    for user, command in (("half", f"FT.CURSOR READ rights {answer.cursor.cid}"), ("reader", "FT.DROPINDEX rights DD")):
        with pytest.raises(redis.exceptions.NoPermissionError):
            node.client(username=user, password="x").execute_command(*command.split())
    assert client.exists("a:2", "a:3") == 2
    client.flushall()
    assert client.execute_command("FT._LIST") == []


def test_keys_that_move_expire_or_change_their_type(node: Node) -> None:
    client = node.client()
    found = index(client, "moves", "m:", TagField("tag"))

    def seen() -> set[str]:
        return keys(found.search(Query("@tag:{a}").no_content()))

    client.hset("m:1", mapping={"tag": "a"})
    client.rename("m:1", "m:2")
    assert seen() == {"m:2"}
    client.rename("m:2", "away")
    client.copy("away", "m:3")
    client.restore("m:4", 0, client.dump("away"))
    assert seen() == {"m:3", "m:4"}
    client.pexpire("m:3", 1)
    client.set("m:4", "a text")
    client.eval("redis.call('hset', KEYS[1], 'tag', 'a')", 1, "m:5")
    assert wait_for(lambda: seen() == {"m:5"}, "the key to expire")
    client.move("m:5", 1)
    node.client(db=1).hset("m:6", mapping={"tag": "a"})
    assert seen() == set()


def test_an_index_that_is_made_later_has_hashes_whose_fields_expire(node: Node) -> None:
    client = node.client()
    client.hset("timed:1", mapping={"tag": "a", "price": 1})
    client.execute_command("HEXPIRE", "timed:1", 1000, "FIELDS", 1, "price")
    assert keys(index(client, "timed", "timed:").search("@tag:{a}")) == {"timed:1"}


def test_a_path_that_is_none_is_refused(node: Node) -> None:
    with pytest.raises(redis.ResponseError, match="path"):
        index(node.client(), "broken", "p:", TextField("$.a[", as_name="a"), kind=IndexType.JSON)


def test_indexes_that_are_filled_at_the_same_time(node: Node) -> None:
    """All documents are in one vShard, which is scanned in several steps."""
    client, pipe = node.client(), node.client().pipeline(transaction=False)
    for number in range(5000):
        pipe.hset(f"{{one}}:{number}", mapping={"title": "word", "price": number})
    pipe.execute()
    found = [index(client, f"fill{number}", "{one}:") for number in range(4)]
    assert [one.search("word").total for one in found] == [5000] * 4


def test_an_index_over_unreadable_keys_is_out_of_reach(node: Node) -> None:
    client = node.client()
    index(client, "theirs", "theirs:", GeoField("at"))
    index(client, "mine", "mine:", GeoField("at"))
    square = "POLYGON((0 0,1 0,1 1,0 1,0 0))"
    client.execute_command("FT.ALIASADD", "live", "theirs")
    client.execute_command("FENCE.SET", "gate", "theirs", "at", square)
    client.acl_setuser("tenant", enabled=True, nopass=True, commands=["+@all"], keys=["mine:*"])
    tenant = node.client(username="tenant", password="x", decode_responses=True)
    for command in (
        *("FT.INFO theirs", "FT.SYNDUMP theirs", "FT.SYNUPDATE theirs g a b", "FT.ALTER live SCHEMA ADD w TEXT"),
        *("FT.ALIASUPDATE live mine", "FT.ALIASDEL live", "FT.ALIASADD other theirs", "FT.ALIASLIST theirs"),
        *("FT.DROPINDEX theirs", "FT.CREATE more PREFIX 1 theirs: SCHEMA t TEXT", "FENCE.DEL gate"),
        f"FENCE.SET gate mine at {square}",
    ):
        with pytest.raises(redis.exceptions.NoPermissionError):
            tenant.execute_command(*command.split(maxsplit=4 if "POLYGON" in command else -1))
    with pytest.raises(redis.ResponseError, match="already exists"):
        tenant.execute_command("FT.ALIASUPDATE", "theirs", "mine")
    assert tenant.execute_command("FT._LIST") == ["mine"] and tenant.execute_command("FENCE.LIST") == []


def test_documents_without_fields_and_with_several_values(node: Node) -> None:
    client = node.client()
    client.json().set("several:1", "$", {"tags": "a,b", "sizes": [1, 5, 9], "at": ["1,1", "50,50"]})
    client.json().set("several:2", "$", {"other": 1})
    client.hset("several:3", "other", 1)
    schema = "$.tags AS split TAG SEPARATOR , $.tags AS whole TAG $.sizes AS size NUMERIC $.at[*] AS at GEO"
    client.execute_command(*f"FT.CREATE several ON JSON PREFIX 1 several: SCHEMA {schema}".split())
    found = client.ft("several")
    for query in ("@split:{b}", r"@whole:{a\,b}", "@size:[1 1]", "@size:[4 6]", "@at:[1 1 1 km]", "@at:[50 50 1 km]"):
        assert keys(patiently(partial(found.search, query))) == {"several:1"}, query
    assert found.search("@whole:{b} | @size:[2 4]").total == 0
    assert keys(found.search("ismissing(@size)")) == {"several:2"}
    assert keys(index(client, "several-hashes", "several:").search("ismissing(@tag)")) == {"several:3"}


def test_each_of_many_indexes_gets_exactly_its_keys(node: Node) -> None:
    """Prefixes such as 1, 12 and 121 contain each other, and each index has a second one that adds nothing."""
    client, numbers = node.client(), range(1, 131)
    for number in numbers:
        client.hset(f"n{number}", "tag", "before")
    for number in numbers:
        client.execute_command(
            "FT.CREATE", f"n{number}", "PREFIX", 2, f"n{number}", f"n{number}0", "SCHEMA", "tag", "TAG"
        )
        client.hset(f"n{number}:x", "tag", "after")
    for number in numbers:
        covered = {f"n{other}{end}" for other in numbers for end in ("", ":x") if str(other).startswith(str(number))}
        assert keys(patiently(partial(client.ft(f"n{number}").search, Query("*").paging(0, 200)))) == covered
    shown = {f"n{number}" for number in numbers}
    wait_for(lambda: shown <= {one["name"] for one in status(node)["indexes"]}, "the status of each", 60)
    client.flushall()


def test_a_full_index_answers_again_after_deletes(tmp_path: Path) -> None:
    with Node(tmp_path, {"index.memory_bytes_max": 1 << 20}, workers=1) as node:
        client = node.start().client()
        found = index(client, "idx", "a:", TextField("title", sortable=True))
        for number in range(40):
            client.hset(f"a:{number}", "title", "word " * 10_000)
        with pytest.raises(redis.ResponseError, match="OVERLOAD"):
            found.search("word")
        client.delete(*(f"a:{number}" for number in range(35)))
        assert patiently(lambda: found.search(Query("word").no_content()).total) == 5


def test_a_worker_that_leads_all_keys_replies_as_its_index_process_would(tmp_path: Path) -> None:
    """FT.PROFILE has the process read the documents. So does a page with the large document, or with too many."""
    with Node(tmp_path, workers=1) as node, Connection(node.start().port, 60) as link:
        link.call("FT.CREATE", "i", "SCHEMA", "t", "TEXT", "n", "NUMERIC")
        link.pipeline(("HSET", f"k{n}", "t", "a cat", "n", n, "more", "x" * (n == 20) * 200_000) for n in range(120))
        wait_for(lambda: isinstance(link.call("FT.SEARCH", "i", "cat"), list), "the index")
        for count in (3, 30, 120):
            for options in ("", "WITHSCORES WITHSORTKEYS RETURN 5 more none n AS m", "HIGHLIGHT"):
                query = ("cat", "SORTBY", "n", "LIMIT", 0, count, *options.split())
                found = link.call("FT.SEARCH", "i", *query)
                assert len(found) > 2 * count and found == link.call("FT.PROFILE", "i", "SEARCH", "QUERY", *query)[0]


def test_skipinitialscan_is_refused_while_it_would_have_to_skip_a_document(node: Node) -> None:
    call = node.client().execute_command
    create = ("FT.CREATE", "fresh", "PREFIX", 1, "[new]*:", "SKIPINITIALSCAN", "SCHEMA", "body", "TEXT")
    call("HSET", "n:beside the prefix", "body", "other")
    call("SET", "[new]*:no hash", "other")
    call(*create)
    call("HSET", "[new]*:1", "body", "keep")
    with pytest.raises(redis.ResponseError, match="Index already exists"):
        call(*create)
    with pytest.raises(redis.ResponseError, match="only while there are none"):
        call("FT.ALTER", "fresh", "SKIPINITIALSCAN", "SCHEMA", "ADD", "title", "TEXT")
    call("FT.DROPINDEX", "fresh")
    with pytest.raises(redis.ResponseError, match="only while there are none"):
        call(*create)


def test_dialect_3_returns_all_values_of_a_path(node: Node) -> None:
    with redis.Redis(port=node.port, protocol=2, decode_responses=True, socket_timeout=60) as client:
        index(client, "colours", "painted:", TagField("$.colours[*]", as_name="colours"), kind=IndexType.JSON)
        client.json().set("painted:1", "$", {"colours": ["red", "blue"]})

        def fields(*options: str | int) -> Any:
            return client.execute_command("FT.SEARCH", "colours", "*", *options)[2]

        assert fields("RETURN", 2, "colours", "$.none", "DIALECT", 3) == ["colours", '["red","blue"]']
        assert fields("DIALECT", 4) == ["$", '[{"colours":["red","blue"]}]']
        with pytest.raises(redis.ResponseError, match="needs DIALECT 2"):
            client.execute_command("FT.AGGREGATE", "colours", "*", "LOAD", 1, "@colours", "DIALECT", 3)
        client.execute_command("FT.CONFIG", "SET", "DEFAULT_DIALECT", 3)
        try:
            assert fields("RETURN", 1, "colours") == ["colours", '["red","blue"]']
            assert fields("RETURN", 1, "colours", "DIALECT", 2) == ["colours", "red"]
        finally:
            client.execute_command("FT.CONFIG", "SET", "DEFAULT_DIALECT", 2)
