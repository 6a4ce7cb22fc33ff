"""ONCE: a write that is asked for again, after a lost answer, a crash or a restart, has happened once."""

# Proves: U2, M29

import os
import signal
import time
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import redis

from tests.process.metrics import total, values
from tests.process.node import Node, wait_for
from tools.support.raw import RawConnection

pytestmark = pytest.mark.process


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    with Node(tmp_path) as made:
        yield made.start()


def new_token(age_ms: int = 0) -> str:
    """A UUID of version 7."""
    made = bytearray((time.time_ns() // 1_000_000 - age_ms).to_bytes(6, "big") + os.urandom(10))
    made[6] = made[6] & 0x0F | 0x70
    made[8] = made[8] & 0x3F | 0x80
    return str(uuid.UUID(bytes=bytes(made)))


def connect(node: Node, **options: Any) -> redis.Redis[bytes]:
    return redis.Redis(port=node.port, retry=None, socket_timeout=5, **options)


def insist(node: Node, token: str, *command: str | int) -> Any:
    """Ask with the same token until there is an answer."""

    def ask() -> list[Any] | None:
        try:
            with connect(node) as client:
                return [client.execute_command("ONCE", token, *command)]
        except redis.ConnectionError, redis.TimeoutError:
            return None
        except redis.ResponseError as error:
            assert str(error).split()[0] in ("UNKNOWN", "TRYAGAIN", "DEADLINE", "OVERLOAD"), error
            return None

    return wait_for(ask, f"an answer to {command}", 30.0)[0]


def test_each_of_many_writes_happens_once_while_the_worker_is_killed(node: Node) -> None:
    """The first asker is gone with its answer: nobody but the token can tell whether the write was done."""
    for i in range(1, 61):
        token = new_token()
        if i % 10 == 0:
            victim = node.pids()["worker-0"]
            with connect(node) as client:
                client.connection_pool.get_connection().send_command("ONCE", token, "INCR", "n")
            os.kill(victim, signal.SIGKILL)
        assert insist(node, token, "INCR", "n") == i
        assert insist(node, token, "INCR", "n") == i
    with connect(node) as client:
        assert client.get("n") == b"60"


def test_answers_survive_checkpoints_restarts_and_another_number_of_workers(tmp_path: Path) -> None:
    tokens = [new_token() for _ in range(50)]
    with Node(tmp_path, {"store.dirty_bytes_max": 1 << 20}) as node:
        node.start()
        for i, token in enumerate(tokens):
            assert insist(node, token, "APPEND", f"key-{i}", "x" * (i + 1)) == i + 1
        with connect(node) as client:
            for i in range(40):
                client.set(f"large-{i}", bytes(100_000))
        wait_for(lambda: node.find_log("msg=checkpoint"), "a checkpoint")
        node.stop()
        node.workers = 2
        node.start()
        for i, token in enumerate(tokens):
            assert insist(node, token, "APPEND", f"key-{i}", "x" * (i + 1)) == i + 1
        with connect(node) as client:
            assert client.dbsize() == 90
            assert {client.strlen(f"key-{i}") for i in range(50)} == set(range(1, 51))


def test_the_same_answer_in_both_protocols(node: Node) -> None:
    commands: list[tuple[str | int, ...]] = [
        ("GETDEL", "absent"),
        ("SET", "a", "1", "GET"),
        ("SET", "a", "2", "GET"),
        ("INCR", "a"),
        ("INCRBYFLOAT", "a", "0.5"),
        ("BITFIELD", "b", "OVERFLOW", "FAIL", "INCRBY", "u2", 0, 5, "SET", "u8", 0, 7, "GET", "u8", 0),
        ("DEL", "a", "{a}b"),
    ]
    with connect(node) as old, connect(node, protocol=3) as new:
        for command in commands:
            token = new_token()
            first = old.execute_command("ONCE", token, *command)
            assert first == new.execute_command("ONCE", token.upper(), *command), command
            assert first == old.execute_command("ONCE", token, *command), command
        token = new_token()
        old.set("word", "x")
        for client in (old, new, old):
            with pytest.raises(redis.ResponseError, match="not an integer"):
                client.execute_command("ONCE", token, "INCR", "word")


def test_what_is_refused_has_done_nothing(node: Node) -> None:
    used = new_token()
    with connect(node) as client:
        client.execute_command("ONCE", used, "SET", "n", 1)
        refused = [
            ("EXPIRED", new_token(600_001), "INCR", "n"),
            ("check the clocks", new_token(-700_000), "INCR", "n"),
            ("must be a version 7 UUID", str(uuid.uuid4()), "INCR", "n"),
            ("must be a version 7 UUID", "1", "INCR", "n"),
            ("for another command", used, "INCR", "n"),
            ("for another command", used, "SET", "n", 2),
            ("takes a command that writes keys", new_token(), "GET", "n"),
            ("takes a command that writes keys", new_token(), "FLUSHALL", "SYNC"),
            ("takes a command that writes keys", new_token(), "ONCE", new_token(), "INCR", "n"),
            ("unknown command", new_token(), "NONE", "n"),
            ("wrong number", new_token(), "INCR", "n", 1),
        ]
        for why, *command in refused:
            with pytest.raises(redis.ResponseError, match=why):
                client.execute_command("ONCE", *command)
        assert client.get("n") == b"1"


def test_the_keys_of_a_command_in_a_command(node: Node) -> None:
    with connect(node) as client:
        assert client.execute_command("COMMAND GETKEYS", "ONCE", "t", "MSET", "a", 1, "b", 2) == ["a", "b"]
        with pytest.raises(redis.ResponseError, match="Invalid command"):
            client.execute_command("COMMAND GETKEYS", *["ONCE", "t"] * 5000)


def test_answers_are_no_keys(node: Node) -> None:
    with connect(node) as client:
        for i in range(20):
            client.execute_command("ONCE", new_token(), "SET", f"{{same}}{i % 2}", i)
        assert client.dbsize() == 2 == len(client.keys()) == len(list(client.scan_iter()))
        assert {client.randomkey() for _ in range(30)} <= {b"{same}0", b"{same}1"}
        assert client.info("keyspace")["db0"] == {"keys": 2, "expires": 0, "avg_ttl": 0}
        wait_for(lambda: total(values(node), "nodedb_store_answers") == 20, "20 answers to be counted")
        token = uuid.UUID(new_token()).bytes
        with pytest.raises(redis.ResponseError, match="node's own"):
            client.set(b"\0once\0" + token, 1)


@pytest.mark.parametrize("in_transaction", [False, True])
@pytest.mark.parametrize("flushed", [0, 9])
def test_flushdb_keeps_the_replies_of_other_databases(node: Node, flushed: int, in_transaction: bool) -> None:
    with connect(node, db=9 - flushed) as client, connect(node, db=flushed) as other:
        request = ("ONCE", new_token(), "INCR", "{same}visits")
        assert client.execute_command(*request) == 1
        client.delete("{same}visits")
        other.rpush("{same}list", *range(5000))
        other.execute_command("TS.ADD", "{same}series", 1, 1, "LABELS", "room", "hall")
        assert other.pipeline(transaction=in_transaction).flushdb().execute() == [True]
        assert other.dbsize() == 0 and other.execute_command("TS.QUERYINDEX", "room=hall") == []
        assert client.execute_command(*request) == 1 and not client.exists("{same}visits")


def test_a_user_needs_the_permission_for_both(node: Node) -> None:
    with connect(node) as client:
        client.execute_command("ACL", "SETUSER", "u", "on", ">p", "~n*", "+incr")
        with connect(node, username="u", password="p") as user:
            with pytest.raises(redis.exceptions.NoPermissionError, match="'once'"):
                user.execute_command("ONCE", new_token(), "INCR", "n")
            client.execute_command("ACL", "SETUSER", "u", "+once")
            assert user.execute_command("ONCE", new_token(), "INCR", "n") == 1
            for command in (("INCR", "m"), ("DEL", "n")):
                with pytest.raises(redis.exceptions.NoPermissionError):
                    user.execute_command("ONCE", new_token(), *command)
        dryrun = ("ACL", "DRYRUN", "u", "ONCE", "token")
        assert "'m'" in str(client.execute_command(*dryrun, "INCR", "m"))
        assert "'del'" in str(client.execute_command(*dryrun, "DEL", "n"))
        assert client.execute_command(*dryrun, "INCR", "n") == b"OK"


def test_move_and_copy_reach_the_database_that_they_name(node: Node) -> None:
    with connect(node) as first, connect(node, db=3) as other:
        first.mset({"{a}moved": 1, "{a}copied": 2})
        assert first.execute_command("ONCE", new_token(), "MOVE", "{a}moved", 3) == 1
        assert first.execute_command("ONCE", new_token(), "COPY", "{a}copied", "{a}copy", "DB", 3) == 1
        assert first.keys() == [b"{a}copied"]
        assert other.mget("{a}moved", "{a}copy") == [b"1", b"2"]


def test_a_kept_reply_larger_than_any_value_moves_to_another_number_of_workers(node: Node) -> None:
    command = ("ONCE", new_token(), "HGETDEL", "parts", "FIELDS", 3, *"abc")
    values = [field.encode() * (8 << 20) for field in "abc"]
    with node.client() as client:
        for field, value in zip("abc", values, strict=True):
            client.hset("parts", field, value)
        assert client.execute_command(*command) == values
    assert node.stop() == 0
    node.workers = 2
    with node.start().client() as client:
        assert client.execute_command(*command) == values


def test_a_kept_reply_has_the_shape_of_the_protocol_in_which_it_is_asked_for(node: Node) -> None:
    def prepare(link: RawConnection) -> None:
        link.pipeline([(b"DEL", b"s"), (b"XADD", b"s", b"1", b"f", b"v"), (b"XGROUP", b"CREATE", b"s", b"g", b"0")])
        link.run(b"JSON.SET", b"j", b"$", b'{"a":1,"b":0.5}')

    with RawConnection(node.port) as old, RawConnection(node.port) as new:
        new.run(b"HELLO", b"3")
        for command in (b"XREADGROUP GROUP g c STREAMS s >".split(), b"JSON.NUMINCRBY j $.* 2".split()):
            once, plain = (b"ONCE", new_token().encode(), *command), []
            for link in (new, old):
                prepare(link)
                plain.append(link.run(*command))
            prepare(old)
            assert [new.run(*once), old.run(*once)] == plain
