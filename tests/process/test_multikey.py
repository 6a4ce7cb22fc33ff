"""Commands over several vShards, in every way that a client can send them: they do the same, and leave nothing else."""

import re
import threading
import urllib.request

import pytest
import redis

from tests.process.node import PATIENT, Node, wait_for

pytestmark = pytest.mark.process

CALL = "return redis.call(unpack(ARGV))"
OTHERS = list("abcdefgh")  # on two workers, a script that names these keys is distributed


@pytest.fixture(scope="module", params=[1, 2], ids=["one-worker", "two-workers"])
def node(request, tmp_path_factory):
    with Node(tmp_path_factory.mktemp("node"), PATIENT, workers=request.param) as running:
        yield running.start()


@pytest.fixture
def client(node):
    with node.client(protocol=2, decode_responses=True) as link:
        link.flushall()
        link.response_callbacks.clear()
        yield link


def alone(client, *command):
    return client.execute_command(*command)


def in_script(client, *command):
    return client.eval(CALL, 0, *command)


def in_distributed_script(client, *command):
    return client.eval(CALL, len(OTHERS), *OTHERS, *command)


def in_multi(client, *command):
    return client.pipeline().execute_command(*command).execute()[0]


def in_multi_beside_rename(client, *command):
    client.set("old", 1)
    return client.pipeline().execute_command(*command).rename("old", "new").execute()[0]


def in_multi_beside_script(client, *command):
    return client.pipeline().execute_command(*command).eval("return 1", 0).execute()[0]


WAYS = [alone, in_script, in_distributed_script, in_multi, in_multi_beside_rename, in_multi_beside_script]
every_way = pytest.mark.parametrize("send", WAYS)


def test_a_script_that_only_reads_several_keys_lets_nobody_undo_later_writes(client):
    client.sadd("red", 1)
    client.set("balance", "old")
    for _ in range(2):  # the second time it runs as a read
        assert client.eval("return redis.call('sunion', KEYS[1], KEYS[2])", 2, "red", "blue") == ["1"]
    client.set("balance", "new")
    client.eval("return redis.call('incr', KEYS[1])", 1, "visits")
    assert client.get("balance") == "new"


@every_way
@pytest.mark.parametrize("streams", [["jobs"], ["jobs", "mails"]])
def test_entries_that_a_group_has_read_are_pending_and_not_delivered_again(client, send, streams):
    for stream in streams:
        client.xadd(stream, {"n": 1}, "1-1")
        client.xgroup_create(stream, "g", 0)
    read = ("XREADGROUP", "GROUP", "g", "ann", "STREAMS", *streams, *">" * len(streams))
    assert send(client, *read) == [[stream, [["1-1", ["n", "1"]]]] for stream in streams]
    assert [client.xpending(stream, "g")[0] for stream in streams] == [1] * len(streams)
    assert client.execute_command(*read) is None


@every_way
def test_a_renamed_or_copied_document_is_found(client, send):
    client.execute_command("FT.CREATE", "books", "PREFIX", 1, "book:", "SCHEMA", "title", "TEXT")
    try:
        for n in range(8):
            client.hset("draft", "title", "sea")
            send(client, "RENAME" if n % 2 else "COPY", "draft", f"book:{n}")
        assert client.execute_command("FT.SEARCH", "books", "sea", "LIMIT", 0, 0) == [8]
    finally:
        client.execute_command("FT.DROPINDEX", "books")


def test_listeners_hear_nothing_of_a_key_that_a_script_only_borrows(client):
    client.sadd("source", 1)
    client.config_set("notify-keyspace-events", "KA")
    try:
        with client.pubsub(ignore_subscribe_messages=True) as listener:
            listener.psubscribe("__keyspace@0__:*")
            listener.get_message(timeout=10)
            assert in_script(client, "SUNIONSTORE", "target", "source") == 1
            client.set("last", 1)
            heard = set()
            while not {"target", "last"} <= heard:
                heard.add(listener.get_message(timeout=10)["channel"].partition(":")[2])
            assert heard == {"target", "last"}
    finally:
        client.config_set("notify-keyspace-events", "")


@every_way
def test_sort_finds_keys_of_any_slot(client, send):
    client.rpush("ids", 1, 2, 3)
    client.mset({"name_1": "ann", "name_2": "bob", "rank_1": 30, "rank_2": 20, "rank_3": 10})
    client.hset("user_2", "town", "Oslo")
    options = ("BY", "rank_*", "LIMIT", 1, 2, "GET", "name_*", "GET", "user_*->town")
    assert send(client, "SORT_RO", "ids", *options) == ["bob", "Oslo", "ann", None]
    client.set("name_2", "eve")
    assert send(client, "SORT", "ids", *options, "STORE", "sorted") == 4
    assert client.lrange("sorted", 0, -1) == ["eve", "Oslo", "ann", ""]


def test_sort_behind_once_gives_one_error_and_no_half_array(client):
    client.rpush("ids", 1, 2)
    now = f"{int(client.time()[0]) * 1000:012x}"
    with pytest.raises(redis.ResponseError, match="BY and GET"):
        client.execute_command("ONCE", f"{now[:8]}-{now[8:]}-7def-8123-456789abcdef", "SORT", "ids", "GET", "name_*")
    assert client.llen("ids") == 2


@every_way
def test_a_pop_takes_from_the_first_key_that_exists(client, send):
    client.rpush("second", "x", "y")
    client.set("third", "no list")
    assert send(client, "LMPOP", 3, "first", "second", "third", "LEFT") == ["second", ["x"]]
    assert send(client, "LMPOP", 2, "first", "none", "LEFT") is None
    with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
        send(client, "LMPOP", 2, "third", "second", "LEFT")
    assert client.lrange("second", 0, -1) == ["y"]


def sequencer_steps(node):
    with urllib.request.urlopen(f"http://127.0.0.1:{node.http_port}/metrics", timeout=60) as reply:
        return re.findall(r"^nodedb_orders_steps_total.*", reply.read().decode(), re.MULTILINE)


def moves_without_the_sequencer(node, client):
    first, second, text = "b", "c", "f"  # three vShards of the first worker
    before = sequencer_steps(node)
    assert client.lmove(first, second) is None
    client.rpush(first, *"wxyz")
    client.set(text, 1)
    assert [client.lmove(first, second), client.rpoplpush(first, second), client.blmove(first, second, 5)] == [*"wzx"]
    with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
        client.lmove(first, text)
    assert (client.lrange(first, 0, -1), client.lrange(second, 0, -1)) == (["y"], [*"zwx"])
    assert [client.delete(key) for key in (first, second)] == [1, 1] and client.sadd(first, "m")
    assert [client.smove(first, second, "m") for _ in range(2)] == [1, 0] and client.smembers(second) == ["m"]
    assert client.delete(second) == 1
    return before and sequencer_steps(node) == before


def test_an_element_moves_within_a_worker_without_locks(node, client):
    """The sequencer may still be cleaning up after earlier tests."""
    wait_for(lambda: moves_without_the_sequencer(node, client), "moves during which the sequencer takes no step")


@pytest.mark.parametrize("named", [[], ["count"], OTHERS], ids=["no key", "one key", "distributed"])
def test_a_script_gets_a_list_of_keys_only_if_it_reaches_keys(client, named):
    script = "local n = redis.call('incr', 'count') if n == 1 then return #redis.call('keys', '?') end return -n"

    def calls():
        return int(re.search(r"cmdstat_eval:calls=(\d+)", client.info("commandstats"))[1])

    client.mset(dict.fromkeys(OTHERS, 1))
    assert client.eval(script, len(named), *named) == len(OTHERS)
    before = calls()
    assert client.eval(script, len(named), *named) == -2, "the first attempt has left its increment"
    assert calls() == before + 1, "a dry run, which sees no keys, has fetched a list and sent the script again"


def test_a_script_that_keeps_to_its_keys_again_is_no_longer_run_to_predict_them(node, client):
    script = """for i = 1, 100 do redis.call('get', KEYS[1]) end
        if ARGV[1] == 'stray' then redis.call('get', 'undeclared') end
        return redis.call('incr', KEYS[2])"""

    def reads():
        return sum(map(int, re.findall(r"keyspace_(?:hits|misses):(\d+)", client.info("stats"))))

    def runs(argument):
        before = reads()
        client.eval(script, len(OTHERS), *OTHERS, argument)
        return (reads() - before) // 100

    runs("stray")
    assert runs("") >= node.workers
    for _ in range(64):
        client.eval(script, len(OTHERS), *OTHERS, "")
    wait_for(lambda: runs("") == 1, "a call that runs the script once")


def make_rule(client, source, target):
    client.execute_command("TS.CREATE", source)
    client.execute_command("TS.CREATE", target)
    client.execute_command("TS.CREATERULE", source, target, "AGGREGATION", "sum", 10)
    client.execute_command("TS.ADD", source, 1, 5)


def test_a_script_sees_what_a_rule_makes_of_its_own_sample(client):
    make_rule(client, "{t}raw", "{t}sums")
    script = "redis.call('ts.add', '{t}raw', 11, 7) return {redis.call('ts.get', '{t}sums', unpack(ARGV))}"
    assert client.eval(script, len(OTHERS), *OTHERS) == [[0, "5"]]
    latest = in_distributed_script(client, "TS.GET", "{t}sums", "LATEST")
    assert latest == client.execute_command("TS.GET", "{t}sums", "LATEST") == [10, "7"]


@pytest.mark.parametrize("send", [in_script, in_distributed_script])
def test_a_script_makes_a_rule_within_a_slot_and_feeds_one_to_another_slot(client, send):
    make_rule(client, "raw", "far")
    client.execute_command("TS.CREATE", "{raw}near")
    assert send(client, "TS.CREATERULE", "raw", "{raw}near", "AGGREGATION", "max", 10) == "OK"
    send(client, "TS.ADD", "raw", 2, 3)
    send(client, "TS.ADD", "raw", 11, 7)
    assert client.execute_command("TS.RANGE", "{raw}near", "-", "+") == [[0, "3"]]
    wait_for(lambda: client.execute_command("TS.RANGE", "far", "-", "+") == [[0, "8"]], "the far bucket")


@every_way
@pytest.mark.parametrize("renamed", ["raw", "{raw}sums"])
def test_a_series_with_a_rule_is_not_renamed_to_another_slot(client, send, renamed):
    make_rule(client, "raw", "{raw}sums")
    with pytest.raises(redis.ResponseError, match="series with rules"):
        send(client, "RENAME", renamed, "other")
    client.execute_command("TS.ADD", "raw", 11, 5)
    assert client.execute_command("TS.RANGE", "{raw}sums", "-", "+") == [[0, "5"]]


def test_scripts_of_a_pipeline_keep_their_order_while_another_client_locks_their_keys(node, client):
    done = threading.Event()

    def rename():
        with node.client() as other:
            while not done.is_set():
                other.set("draft", 1)
                other.rename("draft", "price")

    thread = threading.Thread(target=rename)
    thread.start()
    try:
        for _ in range(200):
            pipe = client.pipeline(transaction=False)
            for n in range(4):
                read = "" if n % 2 else "redis.call('get', 'price')"
                pipe.eval(f"{read} return redis.call('rpush', KEYS[1], {n})", 1, "order")
            assert pipe.execute() == [1, 2, 3, 4]
            client.delete("order")
    finally:
        done.set()
        thread.join()


def test_slow_distributed_scripts_of_a_pipeline_keep_their_order(client):
    """More scripts than one batch takes, of which the first ones use up the time of their batch."""
    pipe = client.pipeline(transaction=False)
    for n in range(300):
        text = "for _ = 1, ARGV[1] do end return redis.call('rpush', KEYS[1], 1)"
        pipe.eval(text, 1 + len(OTHERS), "order", *OTHERS, 3_000_000 if n < 4 else 1)
    assert pipe.execute() == list(range(1, 301))


def test_a_transaction_that_was_seen_does_not_abort_a_later_watch(node, client):
    """The workers apply a transaction one after the other. SQL validates its reads by WATCH, and so relies on this."""
    with node.client(protocol=2) as pooled:
        reader, writer = (pooled.connection_pool.get_connection() for _ in range(2))

        def read(*commands):
            reader.send_packed_command(reader.pack_commands(commands))
            return [reader.read_response() for _ in commands]

        for turn in range(200):
            seen, watched, value = OTHERS[turn % 8], OTHERS[turn // 8 % 8 :][: 1 + turn % 3], b"%d" % turn
            writer.send_command("MSET", *(part for key in OTHERS for part in (key, value)))
            while read(["UNWATCH"], ["GET", seen], ["WATCH", *watched])[1] != value:
                pass
            assert writer.read_response() == b"OK"
            assert read(["MULTI"], ["GET", seen], ["EXEC"])[2] == [value]
