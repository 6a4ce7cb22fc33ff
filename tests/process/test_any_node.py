"""A plain client gets from any node of a cluster, all the time, what it would get from one redis-server."""

import os
import random
import signal
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
import redis

from tests.clients import hunt, reference
from tests.process.cluster import EQUAL, three_nodes
from tests.process.node import REPLY_S, wait_for
from tests.process.test_sql import check_totals_during_transfers, sql
from tests.process.test_tracking import cached, seen, written
from tests.seeds import run_seed
from tests.sql import statements
from tools.drilling import queries
from tools.support import live
from tools.support.cluster import LocalCluster, run_verb
from tools.support.raw import RawConnection

pytestmark = [pytest.mark.process, pytest.mark.cluster]

SEEDS = range(110, 122)  # keys of each are in a vShard of their own, which some node leads


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    with three_nodes(tmp_path_factory.mktemp("cluster"), workers=2) as running:
        wait_for(running.leaders_are_balanced, "each node to lead its share", 30)
        yield running


def test_random_commands_at_all_nodes_in_turn(cluster: LocalCluster) -> None:
    """What is written at one is read at the others."""
    with reference.redis_server(*hunt.OPTIONS) as theirs:
        pair = hunt.ServerPair([cluster.port(node) for node in cluster.numbers], theirs)
        for seed in SEEDS:
            found = pair.first_difference(hunt.random_steps(seed), b"23"[seed % 2 :][:1])
            assert found is None, f"python -m tests.clients.hunt --nodes 3 --seed {seed}: {found[1]}"


def test_sort_finds_the_keys_of_its_patterns_at_any_node(cluster: LocalCluster) -> None:
    for node in cluster.numbers:
        with redis.Redis(port=cluster.port(node)) as client:
            client.delete("sort:ids")
            for i in range(20):
                client.pipeline(transaction=False).rpush("sort:ids", i).hset(f"sort:{i}", "rank", -i).execute()
            assert client.sort("sort:ids", by="sort:*->rank", store="sort:result") == 20
            assert client.lrange("sort:result", 0, 1) == [b"19", b"18"]
            client.delete("sort:ids", "sort:result", *(f"sort:{i}" for i in range(20)))


def searches(client: redis.Redis, index: str = "idx") -> bool:
    try:
        return client.execute_command("FT.SEARCH", index, "*") == [0]
    except redis.RedisError:
        return False


def test_a_search_at_any_node_finds_what_was_written_at_others(cluster: LocalCluster) -> None:
    """And all nodes give the same documents the same scores."""
    clients = [redis.Redis(port=cluster.port(node), protocol=2) for node in cluster.numbers]
    schema = ("SCHEMA", "title", "TEXT", "price", "NUMERIC")
    clients[0].execute_command("FT.CREATE", "idx", "PREFIX", 1, "found:", *schema)
    wait_for(lambda: all(map(searches, clients)), "all index processes to start", 60)
    held: dict[bytes, int] = {}
    for turn in range(150):
        key, price = b"found:%d" % (turn * 7 % 40), turn % 5
        clients[turn % 3].hset(key, mapping={"title": f"turn {turn}", "price": price})
        held[key] = price
        query = ("FT.SEARCH", "idx", f"@price:[{price} {price}]", "NOCONTENT", "LIMIT", 0, 100)
        _, *found = clients[(turn + 1) % 3].execute_command(*query)
        assert set(found) == {key for key, other in held.items() if other == price}
    query = ("FT.SEARCH", "idx", "turn | 140", "WITHSCORES", "NOCONTENT", "LIMIT", 0, 100)
    first, *others = (client.execute_command(*query) for client in clients)
    assert first[0] == 40 and others == [first, first]
    _, cursor = clients[0].execute_command("FT.AGGREGATE", "idx", "*", "LOAD", 1, "title", "WITHCURSOR", "COUNT", 30)
    assert clients[1].execute_command("FT.CURSOR", "READ", "idx", cursor)[0][0] == 10
    clients[2].execute_command("FT.DROPINDEX", "idx")
    assert clients[0].execute_command("FT._LIST") == []


def test_a_fence_tells_listeners_of_any_node_once(cluster: LocalCluster) -> None:
    clients = [redis.Redis(port=cluster.port(node), protocol=2, decode_responses=True) for node in cluster.numbers]
    clients[0].execute_command("FT.CREATE", "cars", "PREFIX", 1, "car:", "SCHEMA", "at", "GEO")
    wait_for(lambda: all(map(partial(searches, index="cars"), clients)), "all index processes to start", 60)
    clients[1].execute_command("FENCE.SET", "town", "cars", "at", "POLYGON((13 52, 14 52, 14 53, 13 53, 13 52))")
    listeners = [client.pubsub() for client in clients]
    for listener in listeners:
        listener.subscribe("__fence__:town")
        assert listener.get_message(timeout=30)
    for crossing, place in (("enter", "13.4,52.5"), ("leave", "12,52.5")):
        for number in range(30):
            clients[number % 3].hset(f"car:{number}", "at", place)
        for listener in listeners:
            told = [listener.get_message(timeout=30) for _ in range(30)]
            assert {message["data"] for message in told if message} == {f"{crossing} car:{n}" for n in range(30)}
    clients[2].execute_command("FT.DROPINDEX", "cars")
    assert clients[0].execute_command("FENCE.LIST") == []


def test_a_blocked_client_is_woken_by_a_push_on_another_node(cluster: LocalCluster) -> None:
    """`python -m tools.bench pauses` checks how soon."""
    clients = [redis.Redis(port=cluster.port(node), socket_timeout=REPLY_S) for node in cluster.numbers]
    with ThreadPoolExecutor(1) as pool:
        for number in range(24):
            waiting, pushing, key = clients[number % 3], clients[(number + 1) % 3], f"queue:{number}"
            popped = pool.submit(waiting.blpop, [key, "{other}" + key], timeout=20)
            wait_for(lambda one=waiting: one.info("clients")["blocked_clients"] == 1, "it to wait")
            pushing.rpush(key, "job")
            assert popped.result() == (key.encode(), b"job")


def test_consumers_of_all_nodes_share_a_stream(cluster: LocalCluster) -> None:
    clients = [redis.Redis(port=cluster.port(node), socket_timeout=REPLY_S) for node in cluster.numbers]
    for number in range(6):
        key, got = f"stream:{number}", list[tuple[str, bytes]]()
        clients[0].xgroup_create(key, "g", mkstream=True)

        def consume(one: redis.Redis, name: str, key: str = key, got: list[tuple[str, bytes]] = got) -> None:
            while found := one.xreadgroup("g", name, {key: ">"}, count=1, block=20_000):
                ((_, ((entry, fields),)),) = found
                got.append((name, entry))
                if b"end" in fields:
                    return

        def read(one: redis.Redis, key: str = key, got: list[tuple[str, bytes]] = got) -> None:
            got += [("reader", entry) for _, entries in one.xread({key: "$"}, block=20_000) for entry, _ in entries]

        threads = [threading.Thread(target=consume, args=(one, f"c{i}")) for i, one in enumerate(clients)]
        threads += [threading.Thread(target=read, args=(one,)) for one in clients]
        for each in threads:
            each.start()
        wait_for(lambda: sum(one.info("clients")["blocked_clients"] for one in clients) == 6, "all to wait")
        added = [clients[i % 3].xadd(key, {"n": i}) for i in range(9)]
        wait_for(lambda got=got: len([one for one in got if one[0] != "reader"]) == 9, "all to be taken")
        for _ in clients:
            clients[number % 3].xadd(key, {"end": 1})
        for each in threads:
            each.join()
        assert sorted(entry for name, entry in got if name != "reader")[:9] == sorted(added)
        assert sum(name == "reader" for name, _ in got) >= 3
    assert run_verb("hash", "compare", "--data-dir", str(cluster.data_dir(1))) == EQUAL


def test_what_is_about_all_keys_is_about_those_of_all_nodes(cluster: LocalCluster) -> None:
    clients = [redis.Redis(port=cluster.port(node), db=3) for node in cluster.numbers]
    clients[0].flushall()
    names = {b"key:%d" % number for number in range(100)}
    for number, name in enumerate(sorted(names)):
        clients[number % 3].set(name, number)
    redis.Redis(port=cluster.port(1)).set("elsewhere", 1)
    for one in clients:
        assert one.dbsize() == len(names) and set(one.keys()) == set(one.scan_iter(count=7)) == names
        assert one.scan(count=1000) == (0, one.keys()) and one.randomkey() in names
        assert one.info("keyspace")["db3"]["keys"] == len(names)
    clients[1].flushdb()
    assert [one.dbsize() for one in clients] == [0, 0, 0]
    assert redis.Redis(port=cluster.port(3)).keys() == [b"elsewhere"]
    clients[2].flushall()
    assert redis.Redis(port=cluster.port(1)).randomkey() is None


def test_changes_of_keys_are_told_wherever_somebody_asked_for_it(cluster: LocalCluster) -> None:
    asking, listening, writing = (redis.Redis(port=cluster.port(node)) for node in cluster.numbers)
    names, heard = {b"key:%d" % number for number in range(40)}, set[bytes]()
    asking.config_set("notify-keyspace-events", "K$")
    with listening.pubsub() as listener:
        listener.psubscribe("__keyspace@0__:*")
        assert listener.get_message(timeout=5)

        def hears() -> bool:
            for name in names - heard:
                writing.set(name, 1)
            while message := listener.get_message(timeout=0.05):
                heard.add(message["channel"].partition(b":")[2])
            return heard == names

        wait_for(hears, "the leaders of all keys to know")
    asking.config_set("notify-keyspace-events", "")


def _knows(client: redis.Redis, function: str) -> bool:
    return function.encode() in str(client.function_list()).encode()


def test_functions_are_those_of_all_nodes(cluster: LocalCluster) -> None:
    clients = [redis.Redis(port=cluster.port(node)) for node in cluster.numbers]
    code = "#!lua name=l\nredis.register_function('count', function(keys) return redis.call('incr', keys[1]) end)"
    for at, one in enumerate(clients):
        one.function_load(code.replace("count", f"count{at}"), replace=True)
        assert one.fcall(f"count{at}", 1, "counted") == 3 * at + 1  # at once where it was loaded
        for number, other in enumerate(clients[:at] + clients[at + 1 :]):
            wait_for(partial(_knows, other, f"count{at}"), "it to be known")
            assert other.fcall(f"count{at}", 1, "counted") == 3 * at + 2 + number
    clients[0].function_flush()


def _done(transaction: redis.client.Pipeline) -> bool:
    """Tried again while a busy machine has leaders change; what it does may be done twice."""
    queued = list(transaction.command_stack)
    try:
        return transaction.execute() == [True, True, True, 1]
    except redis.ResponseError as error:
        assert str(error).startswith(("TRYAGAIN", "UNKNOWN", "CLUSTERDOWN", "DEADLINE")), error
        transaction.command_stack = queued
        return False


def test_transactions_have_what_python_answers(cluster: LocalCluster) -> None:
    for node in cluster.numbers:
        with redis.Redis(port=cluster.port(node)) as client:
            name, value, settings = client.pipeline().client_getname().set("a", node).config_get("timeout").execute()
            assert (name, value, settings) == (None, True, {"timeout": "0"})
            client.mset({f"flushed:{number}": number for number in range(20)})
            emptied = client.pipeline().set("before", 1).flushall().set("behind", 1).dbsize()
            wait_for(partial(_done, emptied), "all groups to be led")
            assert client.keys() == [b"behind"]


def test_what_clients_keep_follows_writes_at_all_nodes(cluster: LocalCluster) -> None:
    writers = [redis.Redis(port=cluster.port(node)) for node in cluster.numbers]
    readers = [cached(cluster.port(node)) for node in cluster.numbers]
    for value in range(3):
        for number in range(24):
            assert written(writers[number % 3], f"kept:{number}", value)
            for one in readers:
                wait_for(lambda one=one, n=number, value=value: seen(one, f"kept:{n}", value), "the reader to see it")


def test_each_node_keeps_to_maxmemory_wherever_it_was_set(cluster: LocalCluster) -> None:
    clients = [redis.Redis(port=cluster.port(node)) for node in cluster.numbers]
    clients[0].flushall()
    clients[1].config_set("maxmemory-policy", "allkeys-lru")
    clients[2].config_set("maxmemory", "1mb")
    wanted = {"maxmemory": str(1 << 20), "maxmemory-policy": "allkeys-lru"}
    wait_for(lambda: all(one.config_get("maxmemory*") == wanted for one in clients), "all nodes to know")
    for number in range(600):
        wait_for(lambda n=number: written(clients[n % 3], f"{n}:" + "k" * 500, "v" * 4000), "the write to be taken")
    for one in clients:
        wait_for(lambda one=one: one.info("memory")["used_memory_dataset"] < 1.1 * (1 << 20), "keys to go")
    assert 0 < clients[0].dbsize() < 600 and sum(one.info("stats")["evicted_keys"] for one in clients) > 0
    clients[0].config_set("maxmemory", 0)
    wait_for(lambda: all(one.config_get("maxmemory") == {"maxmemory": "0"} for one in clients), "all nodes to know")
    clients[0].flushall()


def test_subscribers_of_all_nodes_count(cluster: LocalCluster) -> None:
    clients = [redis.Redis(port=cluster.port(node)) for node in cluster.numbers]
    listeners = [one.pubsub() for one in clients for _ in range(2)]
    for number, one in enumerate(listeners):
        one.psubscribe("ne*") if number == 0 else one.subscribe("news")
        assert one.get_message(timeout=5)
    for one in clients:
        wait_for(lambda one=one: one.pubsub_numsub("news") == [(b"news", 5)], "all to be counted")
        wait_for(lambda one=one: one.pubsub_numpat() == 1, "the pattern to be counted")
        assert one.pubsub_channels() == [b"news"] and one.publish("news", "!") == 6
    for one in listeners:
        one.close()


def test_sql_at_any_node_sees_what_was_written_at_others(cluster: LocalCluster) -> None:
    clients = [redis.Redis(port=cluster.port(node), protocol=2) for node in cluster.numbers]
    sql(clients[0], "CREATE TABLE IF NOT EXISTS goods (kind text, price bigint) WITH (prefix = 'good:')")
    held: dict[bytes, int] = {}
    for turn in range(24):
        key, price = b"good:%d" % (turn * 7 % 16), turn % 5
        clients[turn % 3].hset(key, mapping={"kind": "ab"[turn % 2], "price": price})
        held[key] = price
        found = sql(clients[(turn + 1) % 3], f"SELECT key FROM goods WHERE price = {price}")
        assert {row[0] for row in found} == {key for key, other in held.items() if other == price}
    for client in clients:
        assert sql(client, "SELECT count(*), sum(a.price) FROM goods a JOIN goods b USING (key)") == [
            [16, sum(held.values())]
        ]
    sql(clients[1], "DROP TABLE IF EXISTS goods")
    assert [b"goods"] not in sql(clients[2], "SHOW TABLES")


def test_sql_at_any_node_sees_each_transaction_whole(cluster: LocalCluster) -> None:
    check_totals_during_transfers([cluster.port(node) for node in cluster.numbers], 21, lambda: None)


# Proves: M15
def test_any_node_lists_the_graphs_of_all(cluster: LocalCluster) -> None:
    clients = [redis.Redis(port=cluster.port(node), protocol=2) for node in cluster.numbers]
    assert clients[0].execute_command("GRAPH.LIST") == []
    clients[0].execute_command("GRAPH.QUERY", "listed", "CREATE ()")
    assert [client.execute_command("GRAPH.LIST") for client in clients] == [[b"listed"]] * 3
    clients[0].delete("listed")


def test_joins_are_made_at_all_nodes_also_while_their_processes_die(cluster: LocalCluster) -> None:
    rng, client = random.Random(run_seed()), redis.Redis(port=cluster.port(1), protocol=2)
    whole = statements.tables(rng, queries.USERS)
    queries.send_with_retries(cluster.port(1), queries.fill_commands(whole))
    joins = {
        "users JOIN cities USING (city)": [b"users stays", b"cities is broadcast"],
        "users FULL JOIN orders ON name = buyer": [b"users is shuffled", b"orders is shuffled"],
        "cpu JOIN users ON host = name": [b"cpu stays", b"users is broadcast"],
    }
    for join, ways in joins.items():
        steps = dict(sql(client, f"EXPLAIN ANALYZE SELECT count(*) FROM {join}"))
        assert [steps[name].split(b" by ")[0] for name in (b"input0", b"input1")] == ways and b"analyzed" in steps
    asking = queries.QueryClients([cluster.port(node) for node in cluster.numbers], 2, run_seed())
    asking.start_on_tables(whole)
    try:
        for turn, node in enumerate(cluster.numbers, 1):
            wait_for(lambda turn=turn: asking.done >= 4 * turn or asking.strange, "some more answers", 120)
            beside = (child for worker in cluster.pids(node) for child in live.children(worker).items())
            os.kill(next(pid for pid, name in beside if "sql" in name), signal.SIGKILL)
        wait_for(lambda: asking.done >= 16 or asking.strange, "the last answers", 120)
    finally:
        asking.stop()
    assert not asking.strange
    sql(client, f"DROP TABLE IF EXISTS {', '.join(whole)}")
    client.flushall()


def test_a_pause_holds_the_writers_of_all_nodes(cluster: LocalCluster) -> None:
    first, _, third = (redis.Redis(port=cluster.port(node)) for node in cluster.numbers)
    assert first.client_pause(600_000, all=False)
    with RawConnection(cluster.port(2), timeout_s=0.5) as writer:
        try:
            with pytest.raises(TimeoutError):
                writer.run(b"SET", b"paused", b"1")
            assert not third.exists("paused")
        finally:
            assert third.client_unpause()
        wait_for(lambda: first.delete("paused"), "the write")


def test_the_death_of_a_node_is_noticed_by_who_waits_counts_and_keeps_values(cluster: LocalCluster) -> None:
    keys = [f"late:{number}" for number in range(12)]
    taken: list[object] = []

    def wait(key: str, port: int) -> None:
        with redis.Redis(port=port, socket_timeout=REPLY_S) as one:
            taken.append(one.blpop([key], timeout=60))

    waiters = [threading.Thread(target=wait, args=(key, cluster.port(1))) for key in keys]
    for one in waiters:
        one.start()
    first = redis.Redis(port=cluster.port(1))
    wait_for(lambda: first.info("clients")["blocked_clients"] == len(keys), "all to wait")
    reader = cached(cluster.port(1))
    for number in range(24):
        assert written(first, f"kept:{number}", 2) and seen(reader, f"kept:{number}", 2)
    lost = redis.Redis(port=cluster.port(3)).pubsub()
    lost.subscribe("news")
    wait_for(lambda: first.pubsub_numsub("news") == [(b"news", 1)], "its subscriber to be counted")
    cluster.signal(3, 9)
    wait_for(lambda: first.pubsub_numsub("news") == [(b"news", 0)], "it to be gone")
    wait_for(lambda: not {0, 3} & cluster.count_led_groups(3).keys(), "the others to lead", 20)
    with redis.Redis(port=cluster.port(2)) as pusher:
        for key in keys:
            pusher.rpush(key, "job")
        for number in range(24):
            wait_for(lambda n=number: written(pusher, f"kept:{n}", 7), "the write to be taken")
            wait_for(lambda n=number: seen(reader, f"kept:{n}", 7), "the reader to see it")
    for one in waiters:
        one.join(20)
    assert sorted(taken) == sorted((key.encode(), b"job") for key in keys)
