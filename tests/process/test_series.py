"""Time series on a running node of two workers, by redis-py: all commands, and what a crash leaves."""
# Proves: M17

import os
import random
import re
import signal
from collections.abc import Callable

import pytest
import redis
from redis.exceptions import ClusterDownError, TryAgainError

from tests.process.node import Node, wait_for
from tests.seeds import chosen
from tools.support.raw import RawConnection
from workers import resp

pytestmark = pytest.mark.process


@pytest.mark.parametrize("protocol", [2, 3])
def test_redis_py(node: Node, protocol: int) -> None:
    """Each command of r.ts() that is about one series."""
    with redis.Redis(port=node.port, protocol=protocol, decode_responses=True) as link:
        link.flushall()
        series = link.ts()
        assert series.create("a", retention_msecs=5000, labels={"room": "cellar"}, duplicate_policy="last")
        assert series.add("a", 1000, 1.5) == 1000 and series.add("new", "*", 1, labels={"x": "y"}) > 10**12
        assert series.madd([("a", 2000, 2.5), ("new", 0, 7), ("none", 1, 1)])[:2] == [2000, 0]
        assert [tuple(row) for row in series.range("a", "-", "+")] == [(1000, 1.5), (2000, 2.5)]
        assert series.incrby("a", 1, timestamp=2000) == 2000 and series.decrby("a", 0.5, timestamp=3000) == 3000
        assert tuple(series.get("a")) == (3000, 3.0) and series.alter("a", labels={"room": "attic"})
        averages = series.revrange("a", 0, 9999, aggregation_type="avg", bucket_size_msec=2000, empty=True)
        assert [tuple(row) for row in averages] == [(2000, 3.25), (0, 1.5)]
        info = series.info("a")
        assert (info["totalSamples"], info["labels"], info["duplicatePolicy"]) == (3, {"room": "attic"}, "last")
        assert series.add("a", 8500, 1) and series.range("a", "-", "+")[0][0] == 8500
        with pytest.raises(redis.ResponseError, match="older than retention"):
            series.add("a", 3000, 1)
        assert series.delete("a", 0, 9000) == 1 and series.get("a") in (None, [])
        with pytest.raises(redis.ResponseError, match="the key does not exist"):
            series.get("none")


def test_rules_beside_keys_that_lie_apart(node: Node) -> None:
    """Scripts and transactions over several workers see what rules write."""
    with redis.Redis(port=node.port, decode_responses=True) as link:
        link.flushall()
        link.ts().create("{t}all")
        link.ts().create("{t}sums")
        link.ts().createrule("{t}all", "{t}sums", "sum", 1000)
        add = "redis.call('incr', KEYS[2]) return redis.call('ts.add', KEYS[1], ARGV[1], 1)"
        count = "redis.call('incr', KEYS[2]) return #redis.call('ts.range', KEYS[1], '-', '+')"
        for i in range(1, 7):
            link.eval(add, 2, "{t}all", f"other{i % 3}", i * 1000)
            assert link.eval(count, 2, "{t}sums", f"other{i % 3}") == i - 1
        pipe = link.pipeline().rename("other0", "new").execute_command("TS.ADD", "{t}all", 9000, 1)
        assert pipe.execute_command("TS.GET", "{t}sums", "LATEST").execute()[-1][0] == 9000
        assert len(link.ts().info("{t}all").rules) == 1 and link.exists("new")
        assert link.ts().get("{t}sums")[0] == 6000


def test_history_reaches_a_series_elsewhere_although_its_source_keeps_little(node: Node) -> None:
    """All at once: most samples are older than the retention before the other worker hears of them."""
    with redis.Redis(port=node.port, decode_responses=True) as link:
        link.flushall()
        link.ts().create("raw0", retention_msecs=1000)
        link.ts().create("sums0")
        link.ts().createrule("raw0", "sums0", "sum", 100)
        link.ts().madd([("raw0", at, 1) for at in range(0, 40_000, 10)])
        wanted = [(at, 10.0) for at in range(0, 39_900, 100)]
        wait_for(lambda: [tuple(row) for row in link.ts().range("sums0", "-", "+")] == wanted, "all buckets")


@pytest.mark.parametrize("ending", [("TS.DELETERULE", "raw0", "sums0"), ("DEL", "raw0")])
def test_complete_buckets_arrive_though_their_rule_ends_at_once(node: Node, ending: tuple[str, ...]) -> None:
    with redis.Redis(port=node.port, decode_responses=True) as link:
        link.flushall()
        link.ts().create("raw0")
        link.ts().create("sums0")
        link.ts().createrule("raw0", "sums0", "sum", 100)
        samples = [word for at in range(0, 100_001, 50) for word in ("raw0", at, 1)]
        link.pipeline(transaction=False).execute_command("TS.MADD", *samples).execute_command(*ending).execute()
        wait_for(lambda: len(link.ts().range("sums0", "-", "+")) == 1000, "all buckets")


def test_a_bucket_that_ends_behind_once_reaches_a_series_elsewhere(node: Node) -> None:
    with redis.Redis(port=node.port, decode_responses=True) as link:
        link.flushall()
        link.ts().create("sums0")
        link.ts().create("raw0")
        link.ts().createrule("raw0", "sums0", "sum", 100)
        link.ts().add("raw0", 1, 5)
        now = f"{link.time()[0] * 1000:012x}"
        link.execute_command("ONCE", f"{now[:8]}-{now[8:]}-7def-8123-456789abcdef", "TS.ADD", "raw0", 100, 1)
        wait_for(lambda: link.ts().range("sums0", "-", "+"), "the bucket")


@pytest.mark.parametrize(("protocol", "db"), [(2, 0), (3, 4)])
def test_latest_shows_the_open_bucket_of_a_source_in_another_slot(node: Node, protocol: int, db: int) -> None:
    """The replies are those for series that share a tag."""
    with redis.Redis(port=node.port, decode_responses=True, protocol=protocol, db=db) as link:
        link.flushall()
        link.response_callbacks.clear()
        ask = link.execute_command
        for source, target, kind in (("raw0", "sums0", "far"), ("{t}raw", "{t}sums", "near")):
            ask("TS.CREATE", source)
            ask("TS.CREATE", target, "LABELS", "kind", kind, "all", "yes")
            ask("TS.CREATERULE", source, target, "AGGREGATION", "sum", 100)
            ask("TS.MADD", source, 1, 2, source, 101, 3, source, 102, 4)
        wait_for(lambda: ask("TS.RANGE", "sums0", "-", "+"), "the first bucket")
        assert [float(x) for x in ask("TS.GET", "sums0", "LATEST")] == [100, 7]
        for command in ("TS.RANGE", "TS.REVRANGE"):
            assert ask(command, "sums0", "-", "+", "LATEST") == ask(command, "{t}sums", "-", "+", "LATEST")
        for command in (("TS.MGET",), ("TS.MRANGE", "-", "+")):
            far, near = (str(ask(*command, "LATEST", "FILTER", f"kind={kind}")) for kind in ("far", "near"))
            assert far.replace("sums0", "{t}sums") == near
        assert "14" in str(ask("TS.MRANGE", 100, "+", "LATEST", "FILTER", "all=yes", "GROUPBY", "all", "REDUCE", "sum"))
        for keys in (["sums0"], ["sums0", "{t}sums"]):
            ((at, values),) = ask("TS.NRANGE", len(keys), *keys, 100, "+", "LATEST")
            assert (at, [float(x) for x in values]) == (100, [7] * len(keys))
        with pytest.raises(redis.ResponseError, match="LATEST needs"):
            link.pipeline().execute_command("TS.GET", "sums0", "LATEST").execute()


def test_rules_reach_series_that_lie_elsewhere(node: Node) -> None:
    """Samples in order, late ones and deleted ranges, while workers die: targets have what their sources say."""
    rng, link = random.Random(chosen("run")), node.client(decode_responses=True)
    wait_for(lambda: answers(link.flushall), "all workers")
    pairs = [(f"raw{number}", f"sums{number}") for number in range(8)]
    for source, target in pairs:
        link.ts().create(source, duplicate_policy="last")
        link.ts().create(target)
        assert link.ts().createrule(source, target, "sum", 100)
    for step in range(400):
        source, _ = rng.choice(pairs)
        at = step * 10 - rng.choice([0, 0, 0, 500, 2000])
        if rng.random() < 0.05:
            wait_for(lambda s=source, a=at: answers(link.ts().delete, s, max(a - 300, 0), max(a, 0)), "its worker")
        else:
            wait_for(lambda s=source, a=at, v=step: answers(link.ts().add, s, max(a, 0), v), "its worker")
        if step in (150, 300):
            os.kill(node.pids()[f"worker-{step // 300}"], signal.SIGKILL)
    for source, target in pairs:
        wait_for(lambda s=source: answers(link.ts().add, s, 5000, 1), "its worker")  # all buckets before are over
        wanted = link.ts().range(source, "-", "+", aggregation_type="sum", bucket_size_msec=100)[:-1]
        wait_for(lambda t=target, w=wanted: link.ts().range(t, "-", "+") == w, f"{target} to be {wanted}")
    with pytest.raises(redis.ResponseError, match="destination key already has a src rule"):
        link.ts().createrule("raw0", "sums1", "sum", 100)
    with pytest.raises(redis.ResponseError, match="the key does not exist"):
        link.ts().createrule("raw0", "none", "sum", 100)
    assert link.ts().deleterule("raw0", "sums0") and link.ts().info("raw0").rules in ([], {})
    assert link.ts().createrule("raw0", "sums0", "max", 100), "as often as one likes"
    link.delete("sums1")
    link.ts().add("raw1", 10_000, 1)
    wait_for(lambda: link.ts().info("raw1").rules in ([], {}), "the rule to end with its target")


def answers(command: Callable[..., object], *args: object) -> bool:
    """The command was done. A worker that starts anew answers none, or closes the connection."""
    try:
        command(*args)
    except redis.ConnectionError, redis.TimeoutError, TryAgainError, ClusterDownError:
        return False
    except redis.ResponseError as error:
        assert str(error).startswith(("UNKNOWN", "DEADLINE")), error
        return False
    return True


def test_questions_about_labels_reach_all_workers(node: Node) -> None:
    with redis.Redis(port=node.port, protocol=2, decode_responses=True) as link:
        link.flushall()
        series = link.ts()
        for number in range(12):
            labels = {"host": f"h{number % 3}", "kind": "cpu" if number % 2 else "disk"}
            for ts in (1000, 2000, 3000):
                series.add(f"s{number}", ts, number + ts / 1000, labels=labels)
        asked = {"filters": ["kind=cpu", "host!=(h0,h9)"]}
        assert sorted(series.queryindex(asked["filters"])) == ["s1", "s11", "s5", "s7"]
        assert series.mget(asked["filters"], select_labels=["host"])[0] == {"s1": [{"host": "h1"}, 3000, 4.0]}
        found = series.mrange("-", "+", aggregation_type="sum", bucket_size_msec=2000, with_labels=True, **asked)
        assert found[2] == {"s5": [{"host": "h2", "kind": "cpu"}, [(0, 6.0), (2000, 15.0)]]}
        grouped = series.mrevrange("-", "+", ["kind=cpu"], groupby="host", reduce="max", count=2)
        assert grouped[1] == {"host=h1": [{}, [(3000, 10.0), (2000, 9.0)]]}
        counts = {"aggregation_type": "count", "bucket_size_msec": 1, "groupby": "kind", "reduce": "sum"}
        for most in (None, 2):
            found = series.mrange("-", "+", ["kind=cpu"], count=most, **counts)
            assert found == [{"kind=cpu": [{}, [(1000, 6.0), (2000, 6.0), (3000, 6.0)][:most]]}]
        assert series.querylabels() == {"host", "kind"} and series.querylabels("host", ["kind=disk"]) == {
            "h0",
            "h1",
            "h2",
        }
        link.ts().add("{s1}", 2000, 7)
        table = series.nrange(["{s1}", "s1"], 1500, 2500, aggregators=["min,max", "count"], bucket_size_msec=1000)
        assert table == [[2000, [7.0, 7.0, 1.0]]]
        with pytest.raises(redis.ResponseError, match="at least one matcher"):
            series.mget(["kind!=cpu"])
        link.acl_setuser("half", enabled=True, nopass=True, categories=["+@all"], keys=["s1*"])
        with redis.Redis(port=node.port, username="half", password="-", decode_responses=True) as half:
            assert half.ts().range("s1", "-", "+")
            with pytest.raises(redis.ResponseError, match="doesn't have read permission"):
                half.ts().mget(["kind=disk"])
        link.ts().create("s12", labels={"own": "1"})
        other = [("+ts.get", "~*")]
        link.acl_setuser("asker", enabled=True, nopass=True, commands=["+ts.mget"], keys=["s1*"], selectors=other)
        with redis.Redis(port=node.port, username="asker", password="-", protocol=2, decode_responses=True) as asker:
            assert len(asker.ts().mget(["own=1"])) == 1
            with pytest.raises(redis.ResponseError, match="doesn't have read permission"):
                asker.ts().mget(["kind=disk"])


def test_the_index_follows_what_becomes_of_series(node: Node) -> None:
    """Random changes of the labels and names of series, and of keys that hold some."""
    rng, link = random.Random(chosen("run")), node.client(decode_responses=True)
    link.flushall()
    model: dict[str, str] = {}
    for _ in range(600):
        one, other, label = f"{{{rng.randrange(9)}}}", str(rng.randrange(5)), f"v{rng.randrange(4)}"
        key, to = one + str(rng.randrange(5)), one + other
        kind = rng.randrange(8)
        if kind < 3:
            if key not in model:
                link.ts().create(key, labels={"l": label, "m": "1"})
            else:
                link.ts().alter(key, labels={"l": label, "m": "1"})
            model[key] = label
        elif kind == 3:
            link.delete(key)
            model.pop(key, None)
        elif kind == 4 and key in model and key != to:
            link.rename(key, to)
            model[to] = model.pop(key)
        elif kind == 5 and key in model and key != to:
            link.copy(key, to, replace=True)
            model[to] = model[key]
        elif kind == 6:
            link.set(key, "text")
            link.delete(key)
            model.pop(key, None)
        elif key in model:
            link.restore(to, 0, node.client().dump(key), replace=True)
            model[to] = model[key]
    for label in ("v0", "v1", "v2", "v3"):
        wanted = sorted(key for key, value in model.items() if value == label)
        assert sorted(link.ts().queryindex([f"l={label}"])) == wanted
    assert sorted(link.ts().queryindex(["m=1", "l!="])) == sorted(model)


def test_everything_is_there_after_a_crash_and_a_stop(node: Node) -> None:
    """From the log; and from the rows alone, which a node that stops has written."""
    rng, link = random.Random(chosen("run")), node.client()
    written: dict[int, float] = {}
    for _ in range(20):
        pipe = link.ts().pipeline(transaction=False)
        for _ in range(200):
            ts, value = rng.randrange(10**6), rng.randrange(1000) / 10
            written[ts] = value
            pipe.add("kept", ts, value, on_duplicate="last")
        pipe.execute()
    for end in (node.kill_all, node.stop):
        end()
        node.start()
        link = node.client()
        assert [tuple(row) for row in link.ts().range("kept", "-", "+")] == sorted(written.items())


def test_many_series_are_answered_in_slices(node: Node) -> None:
    """More in each group than one slice looks at: none is lost or repeated, and all are in order."""
    count = 6000
    with RawConnection(node.port) as one:
        one.run(b"FLUSHALL")
        keys = sorted(b"up:%d" % i for i in range(count))
        labels = (b"LABELS", b"job", b"pods", b"half")
        one.pipeline([(b"TS.ADD", key, b"5", b"1", *labels, b"%d" % (i % 2)) for i, key in enumerate(keys)])
        assert resp.decode(one.run(b"TS.QUERYINDEX", b"job=pods")) == keys
        assert re.findall(rb"up:\d+", one.run(b"TS.MGET", b"FILTER", b"job=pods")) == keys
        sums = one.run(*b"TS.MRANGE - + FILTER job=pods GROUPBY half REDUCE sum".split())
        assert sums.count(b"3000\r\n") == 2
        one.run(b"FLUSHALL")
