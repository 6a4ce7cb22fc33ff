"""SQL with redis-py on a running node: a statement sees every write that was answered before it, whatever happens."""

import json
import os
import random
import signal
import threading
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
import redis

from tests.process.node import Node, wait_for
from tests.seeds import run_seed
from tools.support import live

pytestmark = pytest.mark.process

USERS = "CREATE TABLE IF NOT EXISTS users (name text, plan text, city bigint) WITH (prefix = 'user:')"
PASSING = (redis.exceptions.TryAgainError, redis.exceptions.ClusterDownError)


def sql(client: redis.Redis, text: str) -> Any:
    """The rows; a process that starts, and a leader that changes, are waited for."""

    def look() -> list[Any]:
        try:
            return [client.execute_command("SQL", text)]
        except redis.ConnectionError, redis.TimeoutError:
            return []
        except redis.ResponseError as error:
            if isinstance(error, PASSING) or str(error).startswith(("DEADLINE", "UNKNOWN")):
                return []
            raise

    found = wait_for(look, text, 90)[0]
    return found[1:] if isinstance(found, list) else found


def shown(node: Node, name: str) -> Any:
    """The table as the node's status has it."""
    with urllib.request.urlopen(f"http://127.0.0.1:{node.http_port}/status", timeout=10) as answer:
        return next((table for table in json.load(answer)["tables"] if table["name"] == name), {})


def refused(ask: Callable[[], Any]) -> str:
    with pytest.raises(redis.ResponseError) as error:
        ask()
    return str(error.value)


def test_a_statement_sees_what_was_written_before_it(node: Node) -> None:
    """Two clients at any workers: what one has been told is done, the other finds."""
    writer, reader, rng, held = node.client(), node.client(), random.Random(run_seed()), dict[str, int]()
    assert sql(writer, USERS) in (True, b"OK", "OK")
    for turn in range(100):
        key, city = f"user:{rng.randrange(40)}", rng.randrange(5)
        if rng.random() < 0.2:
            writer.delete(key)
            held.pop(key, None)
        else:
            writer.hset(key, mapping={"name": f"n{turn}", "plan": "free", "city": city})
            held[key] = city
        found = sql(reader, f"SELECT key FROM users WHERE city = {city} AND plan = 'free'")
        assert {row[0].decode() for row in found} == {key for key, at in held.items() if at == city}
    assert sql(reader, "SELECT plan, count(*) FROM users GROUP BY plan") == [[b"free", len(held)]]


def test_documents_rights_and_limits(node: Node) -> None:
    client = node.client()
    for number in range(20):
        client.json().set(
            f"doc:{number}", "$", {"in": {"n": 2**62 + number}, "tags": ["a", number], "on": number % 2 == 0}
        )
    sql(
        client,
        "CREATE TABLE IF NOT EXISTS docs (n bigint PATH '$.in.n', tags text, \"on\" boolean) "
        "WITH (prefix = 'doc:', type = 'json')",
    )
    assert sql(client, 'SELECT max(n), max(tags) FROM docs WHERE "on"') == [[2**62 + 18, b'["a",8]']]
    client.execute_command("ACL", "SETUSER", "ann", "on", ">pw", "~user:*", "+@all", "(~* +get)")
    ann = redis.Redis(port=node.port, username="ann", password="pw")
    assert "permission denied" in refused(lambda: sql(ann, "SELECT count(*) FROM docs"))
    assert "permission denied" in refused(lambda: sql(ann, "DROP TABLE docs"))
    assert [b"docs"] not in sql(ann, "SHOW TABLES")
    assert "access file" in refused(lambda: sql(client, "SELECT * FROM read_text('/etc/hostname')"))
    assert "add a LIMIT" in refused(lambda: sql(client, "SELECT * FROM range(2000000)"))
    endless = "SELECT count(*) FROM range(10000000000) a(x), range(1000) b(y) WHERE x%7=y%13"
    patient = node.client(socket_timeout=60)  # others ask again after 5 s
    assert "DEADLINE" in refused(lambda: patient.execute_command("SQL", endless))
    pipe = client.pipeline().set("not", "done")
    assert "MULTI" in refused(pipe.execute_command("SQL", "SELECT 1").execute)
    assert not client.exists("not")
    assert "script" in refused(lambda: client.eval("return redis.call('SQL', 'SELECT 1')", 0))
    assert sql(client, "SELECT 1") == [[1]]


def test_totals_are_those_of_all_rows_while_a_process_dies(node: Node) -> None:
    """There are enough rows that each process adds up its own."""
    client, pipe = node.client(), node.client().pipeline(transaction=False)
    for number in range(24_000):
        pipe.hset(f"many:{number}", mapping={"n": number, "note": "x" * 500})
    pipe.execute()
    sql(client, "CREATE TABLE IF NOT EXISTS many (n bigint, note text) WITH (prefix = 'many:')")
    wait_for(lambda: shown(node, "many").get("rows") == 24_000, "the table in the status")
    assert shown(node, "many")["state"] == "ready"
    assert [b"input0", b"many stays"] in sql(client, "EXPLAIN SELECT count(*) FROM many")
    for turn in range(6):
        found = sql(client, "SELECT n % 2, count(*), sum(n), max(key) FROM many GROUP BY 1 ORDER BY 1")
        assert found == [[0, 12_000, 143_988_000, b"many:9998"], [1, 12_000, 144_000_000, b"many:9999"]]
        if turn % 2:
            os.kill(next(iter(live.children(node.pids()[f"worker-{turn // 2 % 2}"]))), signal.SIGKILL)


def check_totals_during_transfers(ports: list[int], turns: int, disturb: Callable[[], None]) -> None:
    """Transfers between workers, and within one vShard over more rows than the feed sends at once."""
    readers, stop = [redis.Redis(port=port, protocol=2) for port in ports], threading.Event()
    apart, together = [f"bank:{n}" for n in range(20)], [f"bank:{{one}}{n}" for n in range(600)]
    total = "SELECT coalesce(sum(balance), 0), sum(balance * balance) FROM bank"
    looked_up = f"SELECT balance FROM bank WHERE key IN {tuple(apart)}"
    script = "for i, key in ipairs(KEYS) do redis.call('HINCRBY', key, 'balance', i <= #KEYS / 2 and -1 or 1) end"
    sql(readers[0], "CREATE TABLE IF NOT EXISTS bank (balance bigint) WITH (prefix = 'bank:')")
    sql(readers[0], total)

    def transfer(keys: list[str], count: int, scripted: bool) -> None:
        writer, rng = redis.Redis(port=ports[-1]), random.Random(run_seed())
        while not stop.wait(count / 20_000):
            chosen, pipe = rng.sample(keys, count), writer.pipeline()
            for place, key in enumerate(() if scripted else chosen):
                pipe.hincrby(key, "balance", -1 if place < count / 2 else 1)
            with suppress(redis.RedisError):  # whether it was done or not, the total stays
                writer.eval(script, count, *chosen) if scripted else pipe.execute()

    kinds = [(apart, 2, False), (apart, 8, False), (apart, 4, True), (together, 600, True)]
    with ThreadPoolExecutor(len(kinds)) as threads:
        writers, states = [threads.submit(transfer, *kind) for kind in kinds], set()
        try:
            for turn in range(turns):
                ((found, state),) = sql(readers[turn % len(readers)], total)
                assert found == 0
                assert sum(row[0] for row in sql(readers[turn % len(readers)], looked_up)) == 0
                states.add(state)
                if turn == turns * 2 // 3:
                    disturb()
        finally:
            stop.set()
    assert [writer.result() for writer in writers] and len(states) > 2, "the transfers went on meanwhile"
    sql(readers[0], "DROP TABLE IF EXISTS bank")
    readers[0].delete(*apart, *together)


def test_a_statement_sees_each_transaction_whole_while_the_sequencer_dies(node: Node) -> None:
    check_totals_during_transfers([node.port], 30, lambda: os.kill(node.pids()["worker-0"], signal.SIGKILL))


def test_series_without_labels_have_rows(node: Node) -> None:
    """The first statement finds the index complete, so the later ones rely on it alone."""
    client, keys = node.client(), "SELECT key FROM bare ORDER BY key"
    sql(client, "CREATE TABLE IF NOT EXISTS bare (host text) WITH (prefix = 'bare:', type = 'series')")
    assert sql(client, keys) == []
    for name in "abcd":
        client.ts().add(f"bare:{name}", 1, 1, labels={"host": "x"} if name == "c" else None)
    client.ts().alter("bare:b", labels={"host": "x"})
    client.execute_command("TS.ALTER", "bare:c", "LABELS")
    client.rename("bare:d", "bare:e")
    client.copy("bare:a", "bare:f")
    assert sql(client, keys) == [[b"bare:" + name] for name in (b"a", b"b", b"c", b"e", b"f")]


# Proves: M15, M17
def test_series_are_joined_with_tables(node: Node) -> None:
    client = node.client()
    for host, region in (("a", "eu"), ("b", "eu"), ("c", "us")):
        client.hset(f"host:{host}", "region", region)
        client.ts().create(f"cpu:{host}", labels={"host": host})
        client.ts().madd([(f"cpu:{host}", 1_767_225_600_000 + minute * 60_000, minute) for minute in range(100)])
    client.ts().add("other:a", 1, 1, labels={"host": "a"})
    sql(client, "CREATE TABLE IF NOT EXISTS hosts (region text) WITH (prefix = 'host:')")
    sql(client, "CREATE TABLE IF NOT EXISTS cpu (host text, rack text) WITH (prefix = 'cpu:', type = 'series')")
    by_region = "SELECT region, count(*), avg(value) FROM cpu JOIN hosts ON hosts.key = 'host:' || host"
    assert sql(client, f"{by_region} GROUP BY region ORDER BY 1") == [[b"eu", 200, 49.5], [b"us", 100, 49.5]]
    hour = "ts >= '2026-01-01 01:00' AND ts < '2026-01-01 02:00'"
    assert sql(client, f"SELECT min(value), max(value), max(rack) FROM cpu WHERE {hour} AND host = 'b'") == [
        [60.0, 99.0, None]
    ]
    client.ts().add("cpu:a", "*", 1000)
    assert sql(client, "SELECT key FROM cpu WHERE value = 1000") == [[b"cpu:a"]]


# Proves: P16
def test_tables_survive_the_death_of_their_process_and_flushall(tmp_path: Path) -> None:
    with Node(tmp_path) as node:
        client = node.start().client()
        for number in range(50):
            client.hset(f"user:{number}", mapping={"plan": "free"})
        sql(client, USERS)
        assert sql(client, "SELECT count(*) FROM users") == [[50]]
        os.kill(next(iter(live.children(node.pids()["worker-0"]))), signal.SIGKILL)
        client.hset("user:new", "plan", "free")
        assert sql(client, "SELECT count(*) FROM users") == [[51]]
        node.kill_all()
        node.start()
        assert sql(node.client(), "SELECT count(*) FROM users") == [[51]]
        node.client().flushall()
        node.client().hset("user:1", "plan", "pro")
        assert sql(node.client(), "SELECT plan FROM users") == [[b"pro"]]


def test_a_table_that_is_too_large_stops_no_other_and_recovers(tmp_path: Path) -> None:
    with Node(tmp_path, {"index.memory_bytes_max": 1 << 20}, workers=1) as node:
        client = node.start().client()
        client.hset("user:1", "plan", "free")
        for number in range(40):
            client.hset(f"page:{number}", "text", "x" * 60_000)
        sql(client, USERS)
        sql(client, "CREATE TABLE IF NOT EXISTS pages (text text) WITH (prefix = 'page:')")
        assert "OVERLOAD" in refused(lambda: sql(client, "SELECT count(text) FROM pages"))
        assert sql(client, "SELECT plan FROM users") == [[b"free"]]
        for text in ("UPDATE pages SET text = 'y' WHERE key = 'page:0'", "DELETE FROM pages WHERE key = 'page:39'"):
            assert client.execute_command("SQL", text) == 1  # they need no query
        client.delete(*(f"page:{number}" for number in range(3, 40)))

        def has_recovered() -> bool:
            with suppress(redis.ResponseError):
                return bool(client.execute_command("SQL", "SELECT count(text) FROM pages")[1:] == [[3]])
            return False

        wait_for(has_recovered, "the table", 90)
