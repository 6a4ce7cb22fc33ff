"""MULTI, EXEC, WATCH and commands over several keys: whole or not at all, whatever dies, and answered as Redis does."""

# Proves: M44

import contextlib
import os
import random
import signal
import socket
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis

from tests.clients.differential import Command, command, equal, settled
from tests.process.accounts import ACCOUNTS, OPENING, transfer
from tests.process.node import PATIENT, Node, wait_for
from tests.seeds import chosen
from tools.support.raw import RawConnection, elements
from tools.support.wire import encode

pytestmark = pytest.mark.process

SPREAD = [b"key:%d" % i for i in range(12)]  # of different vShards


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with Node(tmp_path_factory.mktemp("node"), PATIENT) as running:
        yield running.start()


@pytest.fixture(scope="module")
def two_workers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with Node(tmp_path_factory.mktemp("node"), PATIENT, workers=2) as running:
        yield running.start()


@pytest.fixture(params=["one worker", "two workers"])
def any_node(request: pytest.FixtureRequest) -> Node:
    found: Node = request.getfixturevalue("node" if request.param == "one worker" else "two_workers")
    return found


def over_several_keys(rng: random.Random) -> Command:
    keys = rng.choices(SPREAD, k=rng.randint(1, 8))
    name = rng.choice([b"MGET", b"MSET", b"DEL", b"EXISTS", b"TOUCH", b"UNLINK", b"GET", b"INCR"])
    if name == b"MSET":
        return (name, *(word for key in keys for word in (key, b"%d" % rng.randint(0, 99))), *rng.choice([(), (b"x",)]))
    return (name, *keys)


def session(rng: random.Random) -> list[Command]:
    """Transactions, good and bad, and commands around them."""
    sent: list[Command] = []
    for _ in range(rng.randint(1, 6)):
        inside = [rng.choice([command, over_several_keys])(rng) for _ in range(rng.randint(0, 8))]
        inside += [(word,) for word in (b"MULTI", b"PING", b"UNWATCH", b"NONE") if rng.random() < 0.08]
        inside += [(b"WATCH", b"a")] if rng.random() < 0.1 else []
        rng.shuffle(inside)
        sent += [rng.choice([command, over_several_keys])(rng) for _ in range(rng.randint(0, 3))]
        sent += [(b"MULTI",), *inside, (rng.choice([b"EXEC", b"EXEC", b"exec", b"DISCARD"]),)]
    return [*settled(sent), (b"EXEC",), (b"MGET", *SPREAD)]


@pytest.mark.parametrize(("seed", "resp"), [("1", b"2"), ("run", b"3")])
def test_random_transactions_are_answered_as_by_redis(any_node: Node, redis_port: int, seed: str, resp: bytes) -> None:
    rng = random.Random(chosen(seed))
    with RawConnection(any_node.port) as ours, RawConnection(redis_port) as theirs:
        for one in (ours, theirs):
            one.pipeline([(b"FLUSHALL",), (b"HELLO", resp)])
        for _ in range(150):
            sent = session(rng)
            for i, (got, expected) in enumerate(zip(ours.pipeline(sent), theirs.pipeline(sent), strict=True)):
                assert alike(sent[: i + 1], got, expected), (
                    f"{sent[i]}\nours   {got!r}\ntheirs {expected!r}\nbefore {sent[:i]}"
                )


ASIDE: list[Command] = [
    tuple(row.encode().split())
    for row in """SELECT 0 / SELECT 1 / SELECT 3 / SELECT 16 / SELECT x / FLUSHALL / FLUSHDB / FLUSHDB ASYNC
FLUSHALL no / CONFIG GET timeout / CLIENT SETNAME bob / CLIENT GETNAME / CLIENT SETNAME / CONFIG / SCRIPT EXISTS a
ACL WHOAMI / ECHO a / PUBLISH a b / SWAPDB""".replace("\n", "/").split("/")
]


@pytest.mark.parametrize("resp", [b"2", b"3"])
def test_what_c_does_not_answer_stands_in_transactions_as_in_redis(
    any_node: Node, redis_port: int, resp: bytes
) -> None:
    """SELECT counts for what is behind it, FLUSHALL for what is before it; neither if watched keys have changed."""
    rng = random.Random(chosen("run"))
    with RawConnection(any_node.port) as ours, RawConnection(redis_port) as theirs:
        for one in (ours, theirs):
            one.pipeline([(b"SELECT", b"0"), (b"FLUSHALL",), (b"HELLO", resp)])
        for _ in range(100):
            queued = [rng.choice((rng.choice(ASIDE), over_several_keys(rng))) for _ in range(rng.randint(0, 8))]
            queued = [*rng.choice(([], [(b"DBSIZE",)])), *queued, *rng.choice(([], [(b"DBSIZE",)]))]
            watched = rng.choice(([], [(b"WATCH", SPREAD[0]), *rng.choice(([], [(b"INCR", SPREAD[0])]))]))
            sent = [*watched, (b"MULTI",), *queued, (rng.choice((b"EXEC", b"EXEC", b"EXEC", b"DISCARD")),)]
            sent += [(b"MGET", *SPREAD), (b"DBSIZE",), (b"CLIENT", b"GETNAME"), (b"SELECT", b"0"), (b"MGET", *SPREAD)]
            for i, (got, expected) in enumerate(zip(ours.pipeline(sent), theirs.pipeline(sent), strict=True)):
                assert alike(sent[: i + 1], got, expected), (
                    f"{sent[i]}\nours   {got!r}\ntheirs {expected!r}\nbefore {sent[:i]}"
                )


def test_what_a_transaction_sets_it_tells(any_node: Node, redis_port: int) -> None:
    sent = """MULTI / CONFIG SET timeout 77 / CONFIG GET timeout / CLIENT SETNAME me / CLIENT GETNAME / SET a 1 / EXEC
CONFIG SET timeout 0 / CLIENT SETNAME bob"""
    commands = [tuple(row.encode().split()) for row in sent.replace("\n", "/").split("/")]
    with RawConnection(any_node.port) as ours, RawConnection(redis_port) as theirs:
        assert ours.pipeline(commands) == theirs.pipeline(commands)


# S: a set, L: a list, Z: a sorted set, T: a string; N: any of them, or none
APART = """RENAME N N / RENAMENX N N / COPY N N / COPY N N REPLACE / SMOVE S S 1 / SMOVE S N 2 / SINTERSTORE N S S
SUNIONSTORE S S S / SDIFFSTORE S S N / SINTERCARD 2 S S / LMOVE L L LEFT RIGHT / LMOVE N L RIGHT LEFT / RPOPLPUSH L N
BLMOVE L L LEFT LEFT 0.01 / LMPOP 2 L L LEFT COUNT 2 / ZUNIONSTORE Z 2 Z S / ZINTERSTORE Z 2 Z Z / ZMPOP 2 Z Z MIN
ZRANGESTORE Z Z 0 1 / ZDIFF 2 Z Z / ZUNION 2 Z N / MSETNX T 1 N 2 / BITOP OR T T T / LCS T T / MGET N T / PFCOUNT T N
SORT L STORE L / SORT S ALPHA STORE N / SADD S 1 2 / SADD S 2 3 / RPUSH L 1 2 3 / SET T ab / ZADD Z 1 a 2 b
ZADD Z 3 1 / PEXPIREAT N 4102444800000"""
APART_ROWS: list[Command] = [tuple(row.encode().split()) for row in APART.replace("\n", "/").split("/")]


def test_commands_whose_keys_lie_apart_are_answered_as_by_redis(any_node: Node, redis_port: int) -> None:
    """Alone and in transactions, on keys of many vShards, of the right type and of others."""
    rng = random.Random(chosen("run"))
    pools = {kind: [b"%s:%d" % (kind, i) for i in range(4)] for kind in (b"S", b"L", b"Z", b"T")}
    everything = [key for keys in pools.values() for key in keys]

    def filled(row: Command) -> Command:
        names = {b"N": everything} | pools
        return tuple(rng.choice(names[word]) if i and word in names else word for i, word in enumerate(row))

    with RawConnection(any_node.port) as ours, RawConnection(redis_port) as theirs:
        for one in (ours, theirs):
            one.pipeline([(b"FLUSHALL",)])
        for _ in range(120):
            sent = [filled(rng.choice(APART_ROWS)) for _ in range(6)]
            inside = [one for one in (filled(rng.choice(APART_ROWS)) for _ in range(3)) if one[0] != b"BLMOVE"]
            sent += [(b"MULTI",), *inside, (b"EXEC",)]
            sent += [(word, key) for key in everything for word in (b"TYPE", b"PEXPIRETIME")]
            for i, (got, expected) in enumerate(zip(ours.pipeline(sent), theirs.pipeline(sent), strict=True)):
                assert alike(sent[: i + 1], got, expected), (
                    f"{sent[i]}\nours   {got!r}\ntheirs {expected!r}\nbefore {sent[:i]}"
                )


SORTS = """BY w_*|BY w_* DESC GET d_*|GET d_* GET #|BY nosort GET d_*|BY h_*->f ALPHA GET h_*->f|BY h_*->f
BY w_* LIMIT 1 2|BY w_* LIMIT 1|BY x_*|BY d_* ALPHA DESC|BY w_* GET d_* STORE made|BY nosort DESC GET w_*
BY x_* LIMIT 9 9 STORE made"""


def test_sort_finds_the_values_of_all_keys(any_node: Node, redis_port: int) -> None:
    """BY and GET name keys that lie anywhere, in any database."""
    with RawConnection(any_node.port) as ours, RawConnection(redis_port) as theirs:
        for database in (b"0", b"5"):
            fill = [
                *[(b"SELECT", database), (b"FLUSHDB",), (b"RPUSH", b"list", b"3", b"1", b"2", b"10")],
                *[(b"SADD", b"set", b"1", b"2", b"3"), (b"ZADD", b"zset", b"5", b"1", b"4", b"2", b"3", b"3")],
                (
                    b"MSET",
                    b"w_1",
                    b"30",
                    b"w_2",
                    b"20",
                    b"w_3",
                    b"10",
                    b"d_1",
                    b"one",
                    b"d_2",
                    b"two",
                    b"d_3",
                    b"three",
                ),
                *[(b"HSET", b"h_1", b"f", b"a"), (b"HSET", b"h_2", b"f", b"b"), (b"SET", b"h_3", b"no hash")],
            ]
            assert ours.pipeline(fill) == theirs.pipeline(fill)
            for key in (b"list", b"set", b"zset", b"none", b"w_1"):
                for options in SORTS.replace("\n", "|").split("|"):
                    if key == b"set" and "nosort" in options:
                        continue  # in no order
                    sent = [(b"SORT", key, *options.encode().split()), (b"LRANGE", b"made", b"0", b"-1")]
                    assert ours.pipeline(sent) == theirs.pipeline(sent), sent


def alike(sent: list[Command], got: bytes, expected: bytes) -> bool:
    """The reply to the last of these; of EXEC, that to each queued command."""
    if sent[-1][0].upper() != b"EXEC" or got == expected or not got[:1] == expected[:1] == b"*":
        return equal(sent[-1], got, expected)
    begin = max(i for i, one in enumerate(sent) if one == (b"MULTI",) and (i == 0 or not inside(sent[:i])))
    queued = [one for one in sent[begin + 1 : -1] if one[0].upper() not in (b"MULTI", b"WATCH")]
    pairs = zip(queued, elements(got), elements(expected), strict=True)
    return all(equal(one, ours, theirs) for one, ours, theirs in pairs)


def inside(sent: list[Command]) -> bool:
    """Whether a transaction is open after these."""
    words = [one[0].upper() for one in sent if one[0].upper() in (b"MULTI", b"EXEC", b"DISCARD")]
    return bool(words) and words[-1] == b"MULTI"


@pytest.mark.parametrize("resp", [b"2", b"3"])
def test_watched_keys_as_in_redis(any_node: Node, redis_port: int, resp: bytes) -> None:
    """The other client writes between WATCH and EXEC; a write of the same value counts as a change."""
    rng = random.Random(chosen("run"))
    changes: list[Command] = [
        *((b"INCR", key) for key in SPREAD[:4]),
        *((b"DEL", key) for key in SPREAD[:4]),
        *((b"SETNX", key, b"1") for key in SPREAD[:4]),
        *((b"PERSIST", key) for key in SPREAD[:4]),
        *((b"SET", key, b"1") for key in SPREAD[:4]),
        (b"MSET", SPREAD[0], b"1", SPREAD[1], b"1"),
        (b"MULTI",),
        (b"EXEC",),
        (b"MSET", SPREAD[0], b"%d", SPREAD[1], b"%d"),
        (b"PEXPIREAT", SPREAD[2], b"41%d000000"),
        (b"BITOP", b"NOT", b"{%s}copy" % SPREAD[3], SPREAD[3]),  # which only reads the last one
        (b"FLUSHALL",),
    ]
    servers = (any_node.port, redis_port)
    watchers, writers = ([RawConnection(port) for port in servers] for _ in range(2))
    for one in (*watchers, *writers):
        one.pipeline([(b"FLUSHALL",), (b"HELLO", resp)])
    for i in range(300):
        watched = rng.sample(SPREAD[:6], rng.randint(1, 3))
        between = [
            tuple(word.replace(b"%d", b"%d" % (1000 + 10 * i)) for word in rng.choice(changes))
            for _ in range(rng.randint(0, 2))
        ]
        if (b"MULTI",) in between:  # FLUSHALL is refused there beside keys that lie apart (docs/differences.md)
            between = [command for command in between if command != (b"FLUSHALL",)]
        after = rng.choice([[], [], [], [(b"UNWATCH",)], [(b"INCR", SPREAD[5])]])
        answers = []
        for watcher, writer in zip(watchers, writers, strict=True):
            found = [watcher.run(b"WATCH", *watched)]
            found += writer.pipeline(between) if between else []
            found += watcher.pipeline([*after, (b"MULTI",), (b"INCR", SPREAD[0]), (b"MGET", *SPREAD), (b"EXEC",)])
            answers.append([*found, *writer.pipeline([(b"DISCARD",), (b"MGET", *SPREAD)])])
        assert answers[0] == answers[1], (watched, between, after)
    for one in (*watchers, *writers):
        one.close()


EQUAL_WRITES = """SET k 1: SET k 1, SET k 1 XX, SET k 1 NX, SET k 1 KEEPTTL, GETSET k 1, INCRBY k 0, INCRBYFLOAT k 0
SET k 1: SETRANGE k 0 1, SETRANGE k 0 "", MSET k 1, MSET k 1 {k}b 2, MSET k 1 far 2
SET k 1: MSETNX k 1, SETBIT k 0 0, APPEND k "", RENAME same k, RENAMENX same k, COPY same k, COPY same k REPLACE
SET k 1: BITOP OR k same, BITOP OR far k
SET k 1: PERSIST k, GETEX k, COPY {k}same k REPLACE, RENAME {k}same k, RENAME k k, BITOP OR k k, DEL {k}b
SET k 1 EXAT 4100000000: EXPIREAT k 4100000000, EXPIREAT k 4100000000 NX, GETEX k EXAT 4100000000
HSET k f 1: HSET k f 1, HMSET k f 1, HSETNX k f 1, HINCRBY k f 0, HINCRBYFLOAT k f 0, HDEL k g
SADD k m: SADD k m, SREM k x, SUNIONSTORE k k, SMOVE k k m, SUNIONSTORE k k none
ZADD k 1 m: ZADD k 1 m, ZINCRBY k 0 m, ZREM k x, ZUNIONSTORE k 1 k, ZUNIONSTORE k 2 k none
RPUSH k e: LSET k 0 e, LREM k 0 x, SORT k ALPHA STORE k, LTRIM k 0 -1, RPOPLPUSH k k, LMOVE k k LEFT LEFT
DEL k: LTRIM k 0 -1, RPOPLPUSH k k"""


def test_writes_that_leave_a_watched_key_as_it_was_abort_as_in_redis(any_node: Node, redis_port: int) -> None:
    def aborts(port: int, *commands: str) -> list[bool]:
        first, write = ([word.strip('"').encode() for word in command.split()] for command in commands)
        script = b"EVAL", b"return redis.call(unpack(ARGV))", b"1", b"k", *write
        with RawConnection(port) as watcher, RawConnection(port) as writer:
            outcomes = []
            for sent in [write], [(b"MULTI",), write, (b"INCR", b"far"), (b"EXEC",)], [script]:
                writer.run(b"DEL", b"k", b"{k}b", b"far")
                writer.pipeline([(b"MSET", b"same", b"1", b"{k}same", b"1"), first])
                watcher.run(b"WATCH", b"k")
                writer.pipeline(sent)
                outcomes.append(watcher.pipeline([(b"MULTI",), (b"PING",), (b"EXEC",)])[-1] == b"*-1\r\n")
            return outcomes

    lines = [line.split(": ") for line in EQUAL_WRITES.splitlines()]
    pairs = [(first, write) for first, writes in lines for write in writes.split(", ")]
    differing = [pair for pair in pairs if aborts(any_node.port, *pair) != aborts(redis_port, *pair)]
    assert not differing, str(differing)


def test_json_mset_that_fails_changes_no_document(any_node: Node) -> None:
    with any_node.client() as client:
        client.flushall()
        for missing in SPREAD[1:]:
            client.execute_command("JSON.MSET", SPREAD[0], "$", '{"cents":100}', "other", "$", "1")
            with pytest.raises(redis.ResponseError, match="root"):
                client.execute_command("JSON.MSET", SPREAD[0], "$.cents", 70, missing, "$.cents", 30)
            assert client.json().mget([SPREAD[0], "other"], "$") == [[{"cents": 100}], [1]]


def test_a_listing_sees_the_writes_before_it_or_is_refused(two_workers: Node) -> None:
    with two_workers.client() as client:
        client.flushall()
        assert client.pipeline().dbsize().set("job:1", 1).keys("job:*").execute() == [0, True, [b"job:1"]]
        with pytest.raises(redis.ResponseError, match="between the writes"):
            client.pipeline().set("job:2", 1).dbsize().delete("job:1").execute()
        for listing in "'KEYS', 'job:*'", "'SCAN', 0", "'DBSIZE'", "'RANDOMKEY'":
            with pytest.raises(redis.ResponseError, match="own writes"):
                client.eval(f"redis.call('SET', KEYS[1], 1) return redis.call({listing})", 1, "job:3")
        assert client.eval("redis.call('SET', KEYS[1], 1) return redis.call('KEYS', 'job:*')", 1, "a") == [b"job:1"]


def test_a_query_in_a_transaction_sees_exactly_the_writes_before_it(two_workers: Node) -> None:
    add, query = ("TS.ADD", "sensor", 1, 1, "LABELS", "room", "hall"), ("TS.QUERYINDEX", "room=hall")
    with two_workers.client() as client:
        replies = client.pipeline().execute_command(*query).execute_command(*add).execute_command(*query).execute()
        assert [[*replies[0]], [*replies[2]]] == [[], [b"sensor"]]
        with pytest.raises(redis.ResponseError, match="between the writes"):
            client.pipeline().execute_command(*add).execute_command(*query).delete("sensor").execute()


def test_time_rises_across_scripts_and_commands(two_workers: Node) -> None:
    with two_workers.client() as client:
        times = []
        for key in SPREAD * 20:
            in_script = client.eval("redis.call('INCR', KEYS[1]) return redis.call('TIME')", 2, b"t" + key, "far")
            times += [tuple(map(int, in_script)), client.time()]
        assert times == sorted(times)


@pytest.mark.parametrize("workers", [1, 2])
def test_the_sum_of_accounts_stays_whatever_is_killed(tmp_path: Path, workers: int) -> None:
    """Clients move money while each worker is killed, and then every process; then the node starts with one worker.
    Readers see the sum at any moment."""
    keys = [b"account:%d" % i for i in range(ACCOUNTS)]
    done, wrong, stop = [0], [], threading.Event()

    def move(number: int) -> None:
        rng = random.Random(f"{chosen('run')} {number}")
        while not stop.is_set():
            try:
                with node.client(socket_timeout=5, retry=None) as client:
                    while not stop.is_set():
                        with_watch_errors(client, rng)
                        done[0] += 1
                        if (total := sum(map(int, client.mget(keys)))) != ACCOUNTS * OPENING:
                            wrong.append(total)
            except redis.ConnectionError, redis.TimeoutError, redis.ResponseError:
                stop.wait(0.05)  # of unknown outcome, as the process died

    def with_watch_errors(client: redis.Redis, rng: random.Random) -> None:
        with contextlib.suppress(redis.WatchError):
            transfer(client, rng)

    with Node(tmp_path, {"store.dirty_bytes_max": 1 << 20}, workers=workers) as node:
        node.start()
        with node.client() as client:
            client.mset(dict.fromkeys(keys, OPENING))
        threads = [threading.Thread(target=move, args=(number,)) for number in range(6)]
        for thread in threads:
            thread.start()
        for round_ in range(3):
            enough = done[0] + 100
            wait_for(lambda enough=enough: done[0] > enough, "transfers", 30.0)
            if round_ == 2:
                node.kill_all()
                node.workers = 1  # of two: what was decided goes on in the other layout
                node.start(wait=False)
                node.wait_ready(60.0)
            else:
                os.kill(node.pids()[f"worker-{round_ % workers}"], signal.SIGKILL)
        stop.set()
        for thread in threads:
            thread.join()
        with node.client() as client:
            assert sum(map(int, client.mget(keys))) == ACCOUNTS * OPENING
    assert not wrong


def test_a_key_moves_to_another_database_beside_keys_that_lie_apart(any_node: Node) -> None:
    with any_node.client() as client, redis.Redis(port=any_node.port, db=1) as other:
        client.flushall()
        client.mset({"a": 1, "c": 2})
        assert client.pipeline().rename("a", "b").move("c", 1).execute() == [True, True]
        assert client.mget("a", "b", "c") == [None, b"1", None] and other.get("c") == b"2"
        client.set("c", 3)
        assert client.pipeline().rename("b", "a").move("c", 1).execute() == [True, False]
        assert client.mget("a", "b", "c") == [b"1", None, b"3"] and other.get("c") == b"2"


def test_a_result_may_be_larger_than_a_log_entry(any_node: Node) -> None:
    script = "return redis.call('sunionstore', KEYS[1], KEYS[2], KEYS[3])"
    with any_node.client() as client:
        client.flushall()
        for key in ("a", "b"):
            client.sadd(key, *(os.urandom(65536) for _ in range(150)))
        assert client.sunionstore("new", "a", "b") == client.eval(script, 3, "other", "a", "b") == 300
        assert client.sintercard(2, ["new", "other"]) == 300
        assert sorted(client.scan_iter()) == [b"a", b"b", b"new", b"other"]
        client.flushall()


def test_a_transaction_runs_where_its_keys_are(two_workers: Node) -> None:
    """Whatever worker the client is connected to."""
    by_worker = keys_by_worker(two_workers)
    for _ in range(8):  # connections go to either worker
        with two_workers.client() as client:
            for keys in by_worker:
                client.delete(*keys)
                assert client.pipeline().mset(dict.fromkeys(keys, 1)).incr(keys[0]).mget(keys).execute() == [
                    *(True, 2),
                    [b"2", *[b"1"] * (len(keys) - 1)],
                ]
                with client.pipeline() as pipe:
                    pipe.watch(keys[1])
                    pipe.multi()
                    assert pipe.incr(keys[1]).execute() == [2]
                    pipe.watch(keys[1])
                    client.incr(keys[1])
                    pipe.multi()
                    with pytest.raises(redis.WatchError):
                        pipe.incr(keys[1]).execute()


def keys_by_worker(node: Node) -> list[list[bytes]]:
    found = []
    for port in node.worker_ports:
        with RawConnection(port) as own:
            mine = [key for key in SPREAD if not own.run(b"GET", key).startswith(b"-MOVED")]
            found.append(mine)
    assert all(len(keys) > 2 for keys in found)
    return found


def test_a_command_that_miscounts_its_keys_goes_where_the_others_go(two_workers: Node) -> None:
    """It names no key that could say where, and its error is no reason to refuse the transaction."""
    for keys in keys_by_worker(two_workers):
        for _ in range(4):  # connections go to either worker
            with two_workers.client() as client:
                found = client.pipeline().execute_command("ZINTERCARD", -1, "k").set(keys[0], 1).execute(False)
                assert "at least 1 input key" in str(found[0]) and found[1] is True


def test_rules_of_access_hold_for_each_command(node: Node) -> None:
    with node.client() as client:
        client.execute_command("ACL", "SETUSER", "u", "on", ">p", "~a*", "+@transaction", "+incr", "+mget")
        client.delete("a", "b")
        with RawConnection(node.port) as user:
            user.run(b"AUTH", b"u", b"p")
            replies = user.pipeline([(b"MULTI",), (b"INCR", b"a"), (b"INCR", b"b"), (b"EXEC",)])
            assert [reply[:7] for reply in replies] == [b"+OK\r\n", b"+QUEUED", b"-NOPERM", b"-EXECAB"]
            user.pipeline([(b"MULTI",), (b"INCR", b"a")])
            client.execute_command("ACL", "SETUSER", "u", "-incr")
            assert user.run(b"EXEC").startswith(b"-NOPERM")
        assert client.mget("a", "b") == [None, None]


def test_one_that_is_too_long_does_nothing(node: Node) -> None:
    with node.client() as client:
        pipe = client.pipeline().delete("short")
        for i in range(20):
            pipe.set(f"long:{i}", bytes(1 << 20))
        with pytest.raises(redis.ResponseError, match="longer than 17 MiB"):
            pipe.execute()
        assert client.exists(*[f"long:{i}" for i in range(20)]) == 0
        assert client.pipeline(transaction=False).set("a", 1).get("a").execute() == [True, b"1"]


def test_a_transaction_that_arrives_whole_is_answered_in_one_packet(two_workers: Node) -> None:
    """A tick during EXEC sends the acknowledgements ahead, so not all replies are whole."""
    request = b"".join([encode("MULTI"), *(encode("SET", key, "1") for key in SPREAD), encode("EXEC")])
    queued, result = b"+OK\r\n" + b"+QUEUED\r\n" * len(SPREAD), b"*%d\r\n" % len(SPREAD) + b"+OK\r\n" * len(SPREAD)
    with socket.create_connection(("127.0.0.1", two_workers.port), 30) as client:
        whole = 0
        for _ in range(40):
            client.sendall(request)
            first = client.recv(1000)
            whole += first == queued + result
            assert first == queued + result or (first == queued and client.recv(1000) == result)
        assert whole > 5
