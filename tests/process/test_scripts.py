"""Scripts on a running node: answered as Redis does, whole or not at all, and known on every connection."""

import json
import os
import random
import re
import signal
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis
from redis.exceptions import NoScriptError, ResponseError

from nodedb_node.config import ENTRY_BYTES_MAX
from tests.process.node import PATIENT, Node, wait_for
from tests.seeds import chosen
from tools.support.cluster import run_verb
from tools.support.raw import RawConnection, elements

pytestmark = pytest.mark.process

ACCOUNTS, OPENING = 30, 100
SCRIPTS = 400
MOVE = """
local left = tonumber(redis.call('get', KEYS[1])) - ARGV[1]
redis.call('set', KEYS[1], left)
redis.call('incrby', KEYS[2], ARGV[1])
redis.call('rpush', 'moves:' .. KEYS[1], ARGV[1])
return redis.call('spop', 'bag')
"""
SEVERAL = """
local replies = {}
for i, words in ipairs(cjson.decode(ARGV[1])) do
    local reply = redis.pcall(unpack(words))
    replies[i] = type(reply) == 'table' and (reply.err or cjson.encode(reply)) or tostring(reply)
end
if ARGV[2] == 'fail' then error('at the end') end
return replies
"""
# Beside the commands: libraries, conversions, errors and their texts.
TEXTS = Path(__file__).with_name("scripts.lua").read_text().split("\n", 1)[1].split("\n----\n")


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with Node(tmp_path_factory.mktemp("node")) as running:
        yield running.start()


@pytest.fixture(scope="module")
def two_workers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with Node(tmp_path_factory.mktemp("node"), workers=2) as running:
        yield running.start()


def test_libraries_and_errors_are_those_of_redis(node: Node, redis_port: int) -> None:
    with RawConnection(node.port) as ours, RawConnection(redis_port) as theirs:
        for resp in (b"2", b"3"):
            for connection in (ours, theirs):
                connection.run(b"HELLO", resp)
                connection.run(b"FLUSHALL")
                connection.run(b"HSET", b"key", b"field", b"1")
            for text in TEXTS:
                sent = (b"EVAL", text.encode(), b"1", b"key", b"first", b"second")
                assert ours.run(*sent) == theirs.run(*sent), text


def drawn(rng: random.Random) -> list[str]:
    """A command on one of few keys, whose type follows from the name."""
    key = f"{rng.choice('hslzx')}{rng.randint(0, 5)}"
    many = [f"{rng.randint(0, 2000)}{'y' * rng.choice([0, 5, 40])}" for _ in range(rng.choice([1, 3, 40, 300]))]
    scored = [word for one in many for word in (str(rng.randint(0, 99)), one)]
    other = f"{key[0]}{rng.randint(0, 5)}"
    of_type = {
        "h": [["hset", key, *many, *many], ["hdel", key, *many], ["hincrby", key, "n", "3"]],
        "s": [
            ["sadd", key, *many],
            ["srem", key, *many],
            ["smove", key, other, many[0]],
            ["sinterstore", key, other, key],
        ],
        "l": [["rpush", key, *many], ["lpop", key, "5"], ["rpoplpush", key, other], ["ltrim", key, "5", "-5"]],
        "z": [["zadd", key, *scored], ["zremrangebyrank", key, "0", "9"], ["zunionstore", key, "2", key, other]],
        "x": [["append", key, many[0]], ["set", key, many[0]], ["setrange", key, "50", "zz"], ["rename", key, other]],
    }[key[0]]
    common = [["del", key], ["pexpire", key, "100000"], ["persist", key], ["exists", key, other], ["type", key]]
    return rng.choice(of_type * 4 + common)


def content(connection: RawConnection, key: bytes) -> list[bytes]:
    """What the key holds, in no order but that of lists."""
    if key[:1] == b"x":
        return [connection.run(b"GET", key)]
    if key[:1] == b"l":
        return elements(connection.run(b"LRANGE", key, b"0", b"-1"))
    read = {b"h": (b"HGETALL", key), b"s": (b"SMEMBERS", key), b"z": (b"ZRANGE", key, b"0", b"-1", b"WITHSCORES")}
    return sorted(elements(connection.run(*read[key[:1]])))


@pytest.mark.parametrize(("seed", "workers"), [("1", "node"), ("run", "two_workers")])
def test_random_scripts_leave_the_same_keys(
    request: pytest.FixtureRequest, redis_port: int, seed: str, workers: str
) -> None:
    rng, node = random.Random(chosen(seed)), request.getfixturevalue(workers)
    with RawConnection(node.port) as ours, RawConnection(redis_port) as theirs:
        for connection in (ours, theirs):
            connection.run(b"HELLO", b"2")
            connection.run(b"FLUSHALL")
        for _ in range(SCRIPTS // 8):
            sent = [
                (
                    b"EVAL",
                    SEVERAL.encode(),
                    b"0",
                    json.dumps([drawn(rng) for _ in range(rng.choice([1, 4, 12]))]).encode(),
                    end,
                )
                for end in rng.choices([b"", b"fail"], [4, 1], k=8)
            ]
            sent += [tuple(word.encode() for word in drawn(rng)) for _ in range(2)]  # others write to the same keys
            for one, got, expected in zip(sent, ours.pipeline(sent), theirs.pipeline(sent), strict=True):
                assert got == expected, one
        keys = sorted(elements(theirs.run(b"KEYS", b"*")))
        assert sorted(elements(ours.run(b"KEYS", b"*"))) == keys
        for key in [encoded.split(b"\r\n")[1] for encoded in keys]:
            assert content(ours, key) == content(theirs, key), key


def test_a_hash_is_known_on_every_connection(two_workers: Node) -> None:
    clients = [redis.Redis(port=port) for port in (*two_workers.worker_ports, two_workers.port)]
    sha = clients[0].script_load("return ARGV[1]")
    assert [client.evalsha(sha, 0, "x") for client in clients] == [b"x"] * 3
    assert clients[1].script_exists(sha, "0" * 40) == [True, False]
    assert clients[2].script_flush() is True
    for client in clients:
        with pytest.raises(NoScriptError):
            client.evalsha(sha, 0, "x")
    with pytest.raises(ResponseError, match="NOTBUSY"):
        clients[0].script_kill()


def test_keys_of_any_worker_and_database(two_workers: Node) -> None:
    two_workers.client().flushall()
    for db in (0, 5):
        client = redis.Redis(port=two_workers.port, db=db)
        for i in range(20):
            assert client.eval("return redis.call('incr', KEYS[1])", 1, f"{{{i}}}a") == 1
            assert client.eval("return redis.call('incr', ARGV[1] .. 'a')", 0, f"{{{i}}}") == 2
            assert client.get(f"{{{i}}}a") == b"2"
        assert client.dbsize() == 20


def test_scripts_find_the_keys_of_all_workers(two_workers: Node, redis_port: int) -> None:
    """By KEYS, SCAN and DBSIZE, also in transactions; what they find can be deleted at once."""
    scan = (
        "local r = redis.call('SCAN', '0', 'MATCH', ARGV[1], 'COUNT', 100, 'TYPE', ARGV[2]) table.sort(r[2]) return r"
    )
    library = b"#!lua name=all\nredis.register_function('all', function() return redis.call('dbsize') end)"
    sent = [
        (b"EVAL", b"local k = redis.call('keys', ARGV[1]) table.sort(k) return k", b"0", b"a:1*"),
        (b"EVAL", scan.encode(), b"0", b"a:*", b"hash"),
        (b"EVAL", b"redis.call('select', 3) return {redis.call('dbsize'), #redis.call('keys', '*')}", b"0"),
        (b"EVAL", b"return redis.pcall('scan', '0', 'count', 0)", b"0"),
        (b"EVAL", b"return redis.pcall('scan', 'x')", b"0"),
        (b"FUNCTION", b"LOAD", b"REPLACE", library),
        (b"FCALL", b"all", b"0"),
        (b"MULTI",),
        (b"EVAL", b"return #redis.call('keys', KEYS[1])", b"1", b"a:1*"),
        (b"EXEC",),
        (b"EVAL", b"return redis.call('del', unpack(redis.call('keys', ARGV[1])))", b"0", b"a:1*"),
        (b"EVAL", b'return redis.call( "DBSIZE" )', b"0"),
    ]
    with RawConnection(two_workers.port) as ours, RawConnection(redis_port) as theirs:
        for connection in (ours, theirs):
            connection.run(b"FLUSHALL")
            connection.pipeline([(b"SET", b"a:%d" % i, b"1") for i in range(30)])
            connection.run(b"HSET", b"a:hash", b"field", b"1")
            connection.pipeline([(b"SELECT", b"3"), (b"SET", b"other", b"1"), (b"SELECT", b"0")])
        assert ours.pipeline(sent) == theirs.pipeline(sent)
        assert b"by name" in ours.run(b"EVAL", b"local name = 'keys' return redis.call(name, '*')", b"0")


@pytest.mark.parametrize("keys", [(), (b"a",), (b"b",), (b"a", b"b")])
def test_a_script_lists_keys_by_patterns_that_it_has_read(two_workers: Node, keys) -> None:
    """As Dramatiq does for each consumer that has died. The script starts again for each, and writes only once."""
    script = b"""
        local found = {redis.call('incr', 'runs'), #redis.call('keys', ARGV[1])}
        for _, name in ipairs(redis.call('lrange', 'names', 0, -1)) do
            found[#found + 1] = #redis.call('keys', name .. '*')
        end
        return found"""
    call = (b"EVAL", script, b"%d" % len(keys), *keys)
    for _ in range(4):  # the connection's worker is random
        with RawConnection(two_workers.port) as ours:
            ours.run(b"FLUSHALL")
            ours.run(b"RPUSH", b"names", b"one:", b"t\0\r\n:", b"n" * 200)
            ours.run(b"MSET", b"one:1", b"", b"t\0\r\n:1", b"", b"t\0\r\n:2", b"")
            assert ours.run(*call, b"one:*") == b"*5\r\n:1\r\n:1\r\n:1\r\n:2\r\n:0\r\n"
            assert ours.run(*call, b"x" * 1000) == b"*5\r\n:2\r\n:0\r\n:1\r\n:2\r\n:0\r\n"
            for too_much in ([b"n" * 1000], [b"%d" % n for n in range(70)]):
                ours.run(b"LPUSH", b"names", *too_much)
                assert b"by name" in ours.run(*call, b"one:*")


def test_scripts_are_part_of_transactions(two_workers: Node, redis_port: int) -> None:
    """In their order among other commands, with WATCH; an error ends its script alone."""
    incr, fail = b"return redis.call('incr', KEYS[1])", b"redis.call('incr', KEYS[1]) return redis.call('incr')"
    sha = redis.Redis(port=two_workers.worker_ports[0]).script_load(incr.decode()).encode()
    with RawConnection(two_workers.port) as ours, RawConnection(redis_port) as theirs:
        theirs.run(b"SCRIPT", b"LOAD", incr)
        for connection in (ours, theirs):
            connection.run(b"FLUSHALL")
        for key in (b"a", b"b", b"c", b"d"):
            sent = [
                *[(b"WATCH", key), (b"MULTI",), (b"SET", key, b"5"), (b"EVAL", incr, b"1", key), (b"GET", key)],
                *[(b"EVALSHA", sha, b"1", key), (b"EVALSHA", b"0" * 40, b"0"), (b"EVAL", fail, b"1", key)],
                *[(b"EXEC",), (b"GET", key), (b"WATCH", key), (b"INCR", key)],
                *[(b"MULTI",), (b"EVAL", incr, b"1", key), (b"EXEC",), (b"GET", key)],
            ]
            assert ours.pipeline(sent) == theirs.pipeline(sent)


@pytest.mark.parametrize(("protocol", "other_protocol", "null"), [(b"2", b"3", b"*-1\r\n"), (b"3", b"2", b"_\r\n")])
def test_an_aborted_transaction_with_a_script_replies_in_its_own_protocol(node, protocol, other_protocol, null):
    incr = (b"EVAL", b"return redis.call('incr', KEYS[1])", b"1", b"watched")
    with RawConnection(node.port) as client, RawConnection(node.port) as other:
        client.pipeline([(b"HELLO", protocol), (b"WATCH", b"watched")])
        other.pipeline([(b"HELLO", other_protocol), incr])
        assert client.pipeline([(b"MULTI",), incr, (b"EXEC",)])[-1] == null


def test_transactions_with_scripts_have_keys_of_any_worker(two_workers: Node) -> None:
    """Whole, seen by the commands behind them, and not done when a watched key has changed."""
    client, other = redis.Redis(port=two_workers.port), redis.Redis(port=two_workers.port)
    client.flushall()
    script = "redis.call('incrby', KEYS[1], redis.call('get', KEYS[2])) return redis.call('rpush', 'found', ARGV[1])"
    for i in range(8):
        with client.pipeline() as pipe:
            pipe.watch(f"a{i}", "b")
            pipe.multi()
            pipe.set("b", i).eval(script, 2, f"a{i}", "b", i).mget(f"a{i}", "b").rpoplpush("found", f"moved{i}")
            if i % 2:
                other.incr(f"a{i}")
                with pytest.raises(redis.WatchError):
                    pipe.execute()
            else:
                assert pipe.execute() == [True, 1, [str(i).encode()] * 2, str(i).encode()]
    assert client.mget(*(f"a{i}" for i in range(8))) == [b"0", b"1", b"2", b"1", b"4", b"1", b"6", b"1"]
    assert not client.exists("found") and client.lrange("moved6", 0, -1) == [b"6"]


def test_scripts_over_several_workers_move_keys_to_another_database(two_workers: Node) -> None:
    client, other = redis.Redis(port=two_workers.port), redis.Redis(port=two_workers.port, db=1)
    client.flushall()
    move = "redis.call('incr', KEYS[2]) return redis.call('move', KEYS[1], 1)"
    for i in range(6):
        keys = (f"from{i}", f"count{i}")
        client.set(keys[0], "here")
        other.set(keys[0], "there")
        assert client.eval(move, 2, *keys) == 0 and other.get(keys[0]) == b"there"
        assert client.eval("return redis.call('mget', KEYS[1], KEYS[2])", 2, *keys) == [b"here", b"1"]
        other.delete(keys[0])
        assert client.eval(move, 2, *keys) == 1 and other.get(keys[0]) == b"here" and not client.exists(keys[0])


@pytest.mark.parametrize("way", ["script", "transaction"])
def test_a_value_that_outgrows_restore_is_staged(two_workers: Node, way: str) -> None:
    """A dump names the field once for many entries, so it is small, but RESTORE counts the name for each of them."""
    client, field = two_workers.client(retry=None), "f" * 60_000
    client.delete("a", "b")  # of different workers
    fill = client.pipeline(transaction=False)
    for number in range(560):
        fill.xadd("a", {field: number})
    fill.execute()
    grow = client.pipeline()
    if way == "script":
        text = (
            "redis.call('RENAME', KEYS[1], KEYS[2]) for i = 1, 50 do redis.call('XADD', KEYS[2], '*', ARGV[1], i) end"
        )
        grow = client.pipeline(transaction=False).eval(text, 2, "a", "b", field)
    else:
        grow.rename("a", "b")
        for number in range(50):
            grow.xadd("b", {field: number})
    grow.execute()
    assert (client.xlen("a"), client.xlen("b")) == (0, 610)
    assert client.rename("b", "a") and client.xlen("a") == 610 and client.delete("a")


FILL = b"for _, key in ipairs(KEYS) do redis.call('set', key, string.rep(string.rep('x', 10000), ARGV[1])) end"
FILL_AN_ENTRY = (b"EVAL", FILL, b"2", b"{k}1", b"{k}2", b"887")  # 20 kB less than a script may write


def test_commands_beside_a_script_count_toward_its_limit(node: Node) -> None:
    with RawConnection(node.port) as one:
        *_, reply = one.pipeline([(b"MULTI",), FILL_AN_ENTRY, (b"SET", b"{k}3", b"x" * 100_000), (b"EXEC",)])
        assert reply.startswith(b"-ERR the script writes too much and was rolled back")
        assert one.run(b"EXISTS", b"{k}1", b"{k}2", b"{k}3") == b":0\r\n"


def test_scripts_that_exceed_an_entry_together_are_logged_apart(tmp_path: Path) -> None:
    with Node(tmp_path, PATIENT) as own, RawConnection(own.start().port) as one:
        for _ in range(6):  # they meet in one append only if the first is quick
            assert one.pipeline([(b"EVAL", FILL, b"1", b"{k}3", b"10"), FILL_AN_ENTRY]) == [b"$-1\r\n"] * 2
        assert one.run(b"EXISTS", b"{k}1", b"{k}2", b"{k}3") == b":3\r\n"
        own.kill()
    sizes = re.findall(r"entry:data .* bytes=(\d+)", run_verb("wal", "dump", str(own.data_dir)))
    assert 17_740_000 < max(map(int, sizes)) <= ENTRY_BYTES_MAX


def test_commands_over_several_slots_beside_scripts(node: Node) -> None:
    client = node.client()
    client.flushall()
    client.rpush("from", 1, 2)
    with client.pipeline() as pipe:
        pipe.lmove("from", "to", "LEFT", "RIGHT").eval("return redis.call('lpop', KEYS[1])", 1, "to").rename(
            "from", "new"
        )
        assert pipe.execute() == [b"1", b"1", True]
    assert client.lrange("new", 0, -1) == [b"2"] and not client.exists("from", "to")


@pytest.mark.parametrize("refused", [(b"NOSUCH",), (b"GET",), (b"nd.scan", b"0")])
def test_a_refused_command_behind_a_script_gets_one_reply(node: Node, refused: tuple[bytes, ...]) -> None:
    with RawConnection(node.port) as client:
        script = (b"EVAL", b"return redis.call('incr', KEYS[1])", b"1", b"visits")
        replies = client.pipeline([script, refused, (b"ECHO", b"last")])
        assert [reply[:1] for reply in replies] == [b":", b"-", b"$"]


def test_no_script_makes_half_a_rule_between_series_that_lie_apart(node: Node, two_workers: Node) -> None:
    for client in (node.client(decode_responses=True), two_workers.client(decode_responses=True)):
        client.flushall()
        client.ts().create("raw0")
        client.ts().create("sums0")
        for command in (
            "'ts.createrule', KEYS[1], KEYS[2], 'AGGREGATION', 'sum', 100",
            "'ts.deleterule', KEYS[1], KEYS[2]",
        ):
            with pytest.raises(ResponseError):
                client.eval(f"return redis.call({command})", 2, "raw0", "sums0")
        assert client.ts().info("raw0").rules in ([], {})


def test_rules_hold_for_each_command_wherever_it_runs(two_workers: Node) -> None:
    admin = redis.Redis(port=two_workers.port)
    admin.execute_command("ACL SETUSER reader on >pass ~own:* +eval +get +set -flushall")
    reader = redis.Redis(port=two_workers.port, username="reader", password="pass")
    for i in range(10):
        assert reader.eval("return redis.call('set', KEYS[1], 1)", 1, f"own:{i}") == b"OK"
        with pytest.raises(ResponseError, match="can't run this command"):
            reader.eval("return redis.call('del', KEYS[1])", 1, f"own:{i}")
        with pytest.raises(ResponseError, match="can't access at least one of the keys"):
            reader.eval("return redis.call('get', 'other')", 1, f"own:{i}")


def test_what_takes_too_long_is_stopped_and_leaves_nothing(node: Node) -> None:
    client = redis.Redis(port=node.port)
    client.delete("a")
    for end in ("while true do end", "local t = {} for i = 1, 1e9 do t[i] = {i} end"):
        with pytest.raises(ResponseError, match="was rolled back"):
            client.eval(f"redis.call('incr', KEYS[1]) {end}", 1, "a")
    assert client.get("a") is None


@pytest.mark.parametrize("workers", ["node", "two_workers"])
def test_sums_stay_while_a_worker_is_killed(request: pytest.FixtureRequest, workers: str) -> None:
    node = request.getfixturevalue(workers)
    client = redis.Redis(port=node.port)
    client.flushall()
    client.mset({f"account:{i}": OPENING for i in range(ACCOUNTS)})
    client.sadd("bag", *range(10_000))
    popped: list[bytes] = []
    ends = threading.Event()

    def work(seed: int) -> None:
        rng, own = random.Random(seed), redis.Redis(port=node.port, retry=None)
        move = own.register_script(MOVE)
        try:
            while not ends.is_set():
                accounts = [f"account:{i}" for i in rng.sample(range(ACCOUNTS), 2)]
                popped.append(move(keys=accounts, args=[rng.randint(1, 9)]))
        except redis.RedisError:
            return

    for round_ in (1, 2):
        threads = [threading.Thread(target=work, args=(8 * round_ + number,)) for number in range(8)]
        for thread in threads:
            thread.start()
        wait_for(lambda seen=round_ * 200: len(popped) > seen, "moves")
        os.kill(node.pids()["worker-0"], signal.SIGKILL)
        ends.set()
        for thread in threads:
            thread.join()
        ends.clear()
        values = wait_for(lambda: _accounts(node), "the next worker")
        client = redis.Redis(port=node.port)
        assert sum(int(value) for value in values) == ACCOUNTS * OPENING
        moves = sum(client.llen(f"moves:account:{i}") for i in range(ACCOUNTS))
        assert client.scard("bag") == 10_000 - moves and moves >= len(popped)
        assert len(set(popped)) == len(popped) and not any(client.smismember("bag", popped))


def _accounts(node: Node) -> list[bytes]:
    """The values of all accounts; nothing until every worker serves."""
    try:
        return redis.Redis(port=node.port, socket_timeout=5).mget([f"account:{i}" for i in range(ACCOUNTS)])
    except redis.RedisError:
        return []
