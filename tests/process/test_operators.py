"""What operators ask of a running node with two workers: every answer covers the clients of both."""

import contextlib
import itertools
import os
import select
import signal
import time
import urllib.request
from collections.abc import Iterator
from functools import partial

import pytest
import redis

from nodedb_node.native.metrics import CommandRow
from tests.process.node import Node, wait_for
from tools.support.raw import RawConnection, encode

pytestmark = pytest.mark.process


@pytest.fixture
def clients(node: Node) -> Iterator[list[redis.Redis]]:
    """One of each worker."""
    found = [node.client(port, single_connection_client=True) for port in node.worker_ports]
    yield found
    for client in found:
        client.close()


def key_of(node: Node, worker: int) -> bytes:
    """A key of the worker."""
    with RawConnection(node.worker_ports[worker]) as one:
        return next(b"k%d" % i for i in range(1000) if not one.run(b"GET", b"k%d" % i).startswith(b"-MOVED"))


def test_lists_the_clients_of_all_workers(clients: list[redis.Redis]) -> None:
    for client, name in zip(clients, ("one", "two"), strict=True):
        client.client_setname(name)
    for client in clients:
        rows = {row["name"]: row for row in client.client_list()}
        assert {"one", "two"} <= rows.keys()
        assert [int(rows[name]["id"]) for name in ("one", "two")] == [one.client_id() for one in clients]
        assert client.client_list(client_id=[clients[0].client_id()])[0]["name"] == "one"
    assert clients[0].client_list(_type="pubsub") == [] == clients[0].client_list(_type="replica")


def test_counts_watches_and_subscribers(node: Node) -> None:
    client = node.client()
    with RawConnection(node.port) as watcher, RawConnection(node.port) as subscriber:
        watcher.run(b"WATCH", key_of(node, 0), key_of(node, 1), key_of(node, 0))
        subscriber.run(b"SUBSCRIBE", b"news")
        assert b" multi=-1 watch=2 " in watcher.run(b"CLIENT", b"INFO")
        assert [client.info()[name] for name in ("watching_clients", "pubsub_clients")] == [1, 1]
    wait_for(lambda: not client.info()["watching_clients"] + client.info()["pubsub_clients"], "both to be gone")


def test_counts_denials_and_expired_fields(node: Node) -> None:
    client = node.client()
    client.config_resetstat()
    client.execute_command("ACL SETUSER limited on nopass +get +publish")
    with RawConnection(node.port) as one:
        for line in (b"AUTH nobody x", b"AUTH limited x", *[b"DEL k"] * 2, *[b"GET k"] * 3, *[b"PUBLISH c m"] * 4):
            one.run(*line.split())
    client.acl_deluser("limited")
    assert [client.info()[f"acl_access_denied_{what}"] for what in ("auth", "cmd", "key", "channel")] == [1, 2, 3, 4]
    client.execute_command("HSETEX expiring PX 1 FIELDS 2 a 1 b 2")
    wait_for(lambda: client.info()["expired_subkeys"] == 2, "the fields to expire")


def test_wait_has_the_same_replies_in_a_script(node: Node) -> None:
    lines = b"WAIT 1 0|WAIT x 0|WAIT 0 x|WAIT 0 -1|WAITAOF 1 0 0|WAITAOF 2 0 0|WAITAOF 0 -1 0|WAITAOF 0 0 -1"
    with RawConnection(node.port) as one:
        for words in map(bytes.split, lines.split(b"|")):
            assert one.run(b"EVAL", b"return redis.pcall(unpack(ARGV))", b"0", *words) == one.run(*words)


def test_lists_many_clients(node: Node) -> None:
    """More than a worker tells in one go."""
    many = [RawConnection(node.worker_ports[1]) for _ in range(450)]
    numbers = {int(one.run(b"CLIENT", b"ID")[1:]) for one in many}
    assert numbers <= {int(row["id"]) for row in node.client().client_list()}
    for one in many:
        one.close()


def test_a_client_shows_what_it_does(clients: list[redis.Redis], node: Node) -> None:
    with RawConnection(node.port) as one:
        number = int(one.run(b"CLIENT", b"ID")[1:])
        one.pipeline([(b"SUBSCRIBE", b"a"), (b"PSUBSCRIBE", b"b*")])
        row = clients[0].client_list(client_id=[number])[0]
        assert (row["flags"], row["sub"], row["psub"], row["cmd"]) == ("P", "1", "1", "psubscribe")
    with RawConnection(node.port) as one:
        number = int(one.run(b"CLIENT", b"ID")[1:])
        one.pipeline([(b"MULTI",), (b"SET", b"a", b"b")])
        row = clients[1].client_list(client_id=[number])[0]
        assert (row["flags"], row["multi"], row["cmd"]) == ("x", "1", "set")


def test_ends_clients_of_all_workers_and_itself_last(node: Node, clients: list[redis.Redis]) -> None:
    others = [RawConnection(port) for port in node.worker_ports]
    numbers = [int(other.run(b"CLIENT", b"ID")[1:]) for other in others]
    assert [clients[0].client_kill_filter(_id=str(number)) for number in numbers] == [1, 1]
    for other in others:
        with pytest.raises((ConnectionResetError, BrokenPipeError)):
            other.run(b"PING")
    assert clients[0].client_kill_filter(_id=str(numbers[0])) == 0
    with RawConnection(node.port) as one:
        own = one.run(b"CLIENT", b"ID")[1:-2]
        assert one.run(b"CLIENT", b"KILL", b"ID", own) == b":0\r\n"  # SKIPME is yes unless said otherwise
        assert one.run(b"CLIENT", b"KILL", b"ID", own, b"SKIPME", b"no") == b":1\r\n"
        with pytest.raises((ConnectionResetError, BrokenPipeError)):
            one.run(b"PING")


@pytest.mark.parametrize("mode", [b"WRITE", b"ALL"])
def test_a_pause_holds_commands_of_both_workers_until_it_ends(node: Node, mode: bytes) -> None:
    keys = [key_of(node, worker) for worker in (0, 1)]
    with RawConnection(node.port) as operator:
        assert operator.run(b"CLIENT", b"PAUSE", b"60000", mode) == b"+OK\r\n"
        waiting = [RawConnection(port) for port in (*node.worker_ports, node.port)]
        for one, key in zip(waiting, (*keys, keys[0]), strict=True):
            if mode == b"WRITE":
                assert one.run(b"GET", key).startswith(b"$")
            one.socket.sendall(encode((b"SET", key, b"paused")) + encode((b"GET", key)))
            one.socket.settimeout(0.2)
            with pytest.raises(TimeoutError):
                one.next()
            one.socket.settimeout(10)
        assert operator.run(b"CLIENT", b"UNPAUSE") == b"+OK\r\n"
        for one in waiting:
            assert [one.next(), one.next()] == [b"+OK\r\n", b"$6\r\npaused\r\n"]
            one.close()


def test_a_pause_ends_by_itself(node: Node) -> None:
    with RawConnection(node.port) as one:
        began = time.monotonic()
        assert one.run(b"CLIENT", b"PAUSE", b"300") == b"+OK\r\n"
        assert one.run(b"SET", b"a", b"b") == b"+OK\r\n"
        assert time.monotonic() - began > 0.25, "never early; tests/c/test_timeouts.c checks the exact time"


@pytest.mark.parametrize("mode", [b"OFF", b"SKIP"])
def test_reset_turns_replies_on_again(node: Node, mode: bytes) -> None:
    with RawConnection(node.port) as client:
        client.socket.sendall(b"CLIENT REPLY %b\r\nRESET\r\nECHO heard\r\nQUIT\r\n" % mode)
        replies = client.socket.makefile("rb").read()
    assert replies.endswith(b"+RESET\r\n" * (mode == b"OFF") + b"$5\r\nheard\r\n+OK\r\n")


def test_replies_that_are_not_wanted(node: Node) -> None:
    """Of commands that C answers, that another worker does, that Python answers, and of errors."""
    keys = [key_of(node, worker) for worker in (0, 1)]
    quiet = [
        (b"SET", keys[0], b"1"),
        (b"INCR", keys[1]),
        (b"GET", keys[0]),
        (b"CLIENT", b"ID"),
        (b"NOSUCH",),
        (b"PING",),
    ]
    with RawConnection(node.port) as one:
        one.run(b"DEL", keys[1])
        for command in quiet:
            sent = [(b"ECHO", b"x"), (b"CLIENT", b"REPLY", b"SKIP"), command, (b"ECHO", b"y")]
            one.socket.sendall(b"".join(map(encode, sent)))
            assert [one.next(), one.next()] == [b"$1\r\nx\r\n", b"$1\r\ny\r\n"], command
        sent = [
            (b"GET", keys[0]),
            (b"CLIENT", b"REPLY", b"OFF"),
            *quiet,
            (b"CLIENT", b"REPLY", b"ON"),
            (b"GET", keys[1]),
        ]
        one.socket.sendall(b"".join(map(encode, sent)))
        assert [one.next() for _ in range(3)] == [b"$1\r\n1\r\n", b"+OK\r\n", b"$1\r\n2\r\n"]


@pytest.mark.parametrize(("reason", "reply"), [((), b"*-1\r\n"), ((b"ERROR",), b"-UNBLOCKED")])
def test_a_waiting_client_is_told_to_go_on(node: Node, reason: tuple[bytes, ...], reply: bytes) -> None:
    with RawConnection(node.port) as waiting, RawConnection(node.worker_ports[0]) as operator:
        number = waiting.run(b"CLIENT", b"ID")[1:-2]
        assert operator.run(b"CLIENT", b"UNBLOCK", number) == b":0\r\n"
        waiting.socket.sendall(encode((b"BLPOP", b"none", b"0")))
        wait_for(lambda: operator.run(b"CLIENT", b"UNBLOCK", number, *reason) == b":1\r\n", "it to wait")
        assert waiting.next().startswith(reply)
        assert waiting.run(b"PING") == b"+PONG\r\n"


def test_settings_change_in_all_workers(node: Node, clients: list[redis.Redis]) -> None:
    clients[0].config_set("slowlog-max-len", 77)
    assert [client.config_get("slowlog-max-len") for client in clients] == [{"slowlog-max-len": "77"}] * 2
    with pytest.raises(redis.ResponseError, match="connections_max"):
        clients[0].config_set("maxclients", 5)
    assert clients[0].config_set("appendonly", "yes")  # it is
    with pytest.raises(redis.ResponseError, match="no other value"):
        clients[0].config_set("appendonly", "no")
    clients[0].config_set("timeout", 1)
    with RawConnection(node.worker_ports[1]) as silent:
        assert silent.socket.recv(1) == b""  # closed
    clients[0].config_set("timeout", 0)


def test_restarted_workers_have_the_settings_and_the_pause_from_their_first_command(node: Node) -> None:
    changed = {"slowlog-max-len": "55", "notify-keyspace-events": "gE", "maxmemory": "500000000"}
    original, key = node.client().config_get(*changed), key_of(node, 1)
    node.client().config_set(*itertools.chain(*changed.items()))
    node.client().client_pause(120_000, all=False)
    before = {name: pid for name, pid in node.pids().items() if name.startswith("worker-")}
    for pid in before.values():
        os.kill(pid, signal.SIGKILL)
    wait_for(lambda: all(node.pids().get(name, pid) != pid for name, pid in before.items()), "new workers")

    def settings(port):
        with contextlib.suppress(redis.ConnectionError):
            return node.client(port).config_get(*changed)

    for port in node.worker_ports:
        assert wait_for(partial(settings, port), "the worker to serve") == changed
    with RawConnection(node.worker_ports[1]) as writer:
        writer.socket.sendall(encode((b"SET", key, b"paused")))
        assert not select.select([writer.socket], [], [], 0.2)[0]
        node.client().client_unpause()
        assert writer.next() == b"+OK\r\n"
    node.client().config_set(*itertools.chain(*original.items()))


def test_slow_commands_of_all_workers(node: Node, clients: list[redis.Redis]) -> None:
    clients[0].config_set("slowlog-log-slower-than", 0)
    clients[0].slowlog_reset()
    for worker, client in enumerate(clients):
        client.client_setname(f"slow-{worker}")
        client.set(key_of(node, worker), "x" * 500)
    with RawConnection(node.port) as one:  # one of its keys is another worker's
        one.run(b"CLIENT", b"SETNAME", b"shared")
        for worker in (0, 1):
            one.run(b"SETRANGE", key_of(node, worker), b"0", b"y")
        found = [entry for client in clients for entry in client.slowlog_get(-1)]
    told = {(entry["command"].split()[0], entry["client_name"]) for entry in found}
    assert {(b"SET", b"slow-0"), (b"SET", b"slow-1"), (b"SETRANGE", b"shared")} <= told
    assert any(entry["command"].endswith(b"x... (372 more bytes)") for entry in found)
    assert len({entry["id"] for entry in found}) == len(found)
    clients[0].config_set("slowlog-log-slower-than", -1)
    with node.client() as shared:
        assert len(shared.slowlog_get(1000)) == sum(client.slowlog_len() for client in clients) >= len(found)
    clients[0].config_set("slowlog-log-slower-than", 10_000)
    clients[1].slowlog_reset()
    assert clients[0].slowlog_len() == 0


def test_times_above_a_threshold(node: Node, clients: list[redis.Redis]) -> None:
    key = b"{" + key_of(node, 1) + b"}l"  # first, because its GET may exceed the threshold on a busy machine
    clients[0].config_set("latency-monitor-threshold", 1)
    many = range(200_000)
    clients[1].execute_command("RPUSH", key, *many)
    latest = {row[0]: row[1:] for row in clients[0].execute_command("LATENCY", "LATEST")}
    assert latest.keys() - {b"aof-fsync-always"} == {b"fast-command"}  # the disk may be slow, too
    at_s, ms, largest = latest[b"fast-command"]
    assert largest >= ms >= 1
    assert clients[0].execute_command("LATENCY", "HISTORY", "fast-command") == [[at_s, ms]]
    assert clients[0].execute_command("LATENCY", "RESET", "fast-command") == 1
    clients[0].config_set("latency-monitor-threshold", 0)


def test_info_is_of_the_whole_node(node: Node, clients: list[redis.Redis]) -> None:
    clients[0].flushall()
    clients[1].flushall()
    for worker, client in enumerate(clients):
        client.set(key_of(node, worker), "x")
    anywhere = node.client()
    whole, parts = anywhere.info(), [client.info() for client in clients]
    assert whole["db0"]["keys"] == 2 and [part["db0"]["keys"] for part in parts] == [1, 1]
    assert whole["used_memory_rss"] > whole["used_memory"] > 0
    wait_for(lambda: anywhere.info()["connected_clients"] == 3, "the clients of earlier tests to be gone")


def test_info_tells_the_hit_rate_and_the_calls_of_each_command(node: Node, clients: list[redis.Redis]) -> None:
    client = node.client()
    client.config_resetstat()
    client.mset({"{hit}a": 1, "{hit}b": 2})
    client.lpush("{hit}list", 1)
    assert client.get("{hit}a") and client.llen("{hit}list") and not client.get("{hit}none")
    assert client.mget("{hit}b", "{hit}none") == [b"2", None]
    stats, calls = client.info("stats"), client.info("commandstats")
    assert (stats["keyspace_hits"], stats["keyspace_misses"]) == (3, 2)
    assert calls["cmdstat_get"]["calls"] == 2 and calls["cmdstat_mget"]["calls"] == 1
    with urllib.request.urlopen(f"http://127.0.0.1:{node.http_port}/metrics", timeout=10) as answer:
        metrics = answer.read().decode()
    assert 'nodedb_command_calls_total{command="mget"' in metrics and "nodedb_keyspace_hits_total" in metrics
    assert "commandstats" not in node.client().execute_command("INFO")


def test_copies_between_workers_are_neither_hits_nor_misses(node: Node) -> None:
    with node.client() as client:
        client.config_resetstat()
        client.eval("redis.call('set', KEYS[1], 1) redis.call('set', KEYS[2], 1)", 2, "{a}copied", "{b}copied")
        client.rename("{a}copied", "{b}copied")
        assert client.delete("{b}copied") == 1
        stats = client.info("stats")
    assert (stats["keyspace_hits"], stats["keyspace_misses"]) == (0, 0)


def test_a_slow_run_before_a_reset_does_not_make_the_later_time_negative() -> None:
    earlier = CommandRow(calls=50, runs=50, timed=1, timed_ns=10**9)
    assert CommandRow(70, 70, 2, 10**9 + 1000).since(earlier).seconds == pytest.approx(20e-6)


def test_the_shared_port_is_no_cluster_to_clients_and_a_workers_port_is(node: Node, clients: list[redis.Redis]) -> None:
    for client, mode, state in ((node.client(), "standalone", "standalone"), (clients[0], "cluster", "ok")):
        assert client.info("server")["redis_mode"] == mode and client.info("cluster")["cluster_enabled"] == 1
        assert client.execute_command("CLUSTER INFO")["cluster_state"] == state
        assert client.execute_command("HELLO")[b"mode"] == mode.encode()


def test_info_counts_from_zero_again_when_asked(node: Node, clients: list[redis.Redis]) -> None:
    for _ in range(100):
        clients[0].ping()
    assert node.client().info("stats")["total_commands_processed"] >= 100
    assert node.client().config_resetstat()
    assert node.client().info("stats")["total_commands_processed"] < 20
    with pytest.raises(redis.ResponseError, match="edit the file yourself"):
        clients[0].config_rewrite()


def test_a_node_that_is_alone_is_a_master_without_replicas(node: Node) -> None:
    assert node.client().execute_command("ROLE") == [b"master", 0, []]


def test_shutdown_ends_the_node_and_keeps_what_it_acknowledged(node: Node) -> None:
    with RawConnection(node.port) as one:
        assert one.run(b"SET", b"kept", b"1") == b"+OK\r\n"
        with pytest.raises((ConnectionResetError, BrokenPipeError)):
            one.run(b"SHUTDOWN", b"NOSAVE")
    assert node.wait(20) == 0
    node.start()
    assert node.client().get("kept") == b"1"
