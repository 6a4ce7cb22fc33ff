"""MONITOR: every command of the node's clients, in Redis's form, and nobody waits for those who watch."""

import re
import time

import pytest
import redis

from tests.process.node import Node
from tests.process.test_transactions import any_node, node, two_workers
from tools.support.raw import RawConnection

__all__ = ["any_node", "node", "two_workers"]
pytestmark = pytest.mark.process

SENT = """SeT a 1 / GET / NONE / AUTH x / AUTH u x / HELLO 3 AUTH default x / HELLO 2 / CONFIG GET a
CONFIG SET timeout 0 / ACL WHOAMI / ACL SETUSER joe >secret / CLIENT ID / CLIENT LIST / CLIENT SETNAME x
MULTI / INCR a / CONFIG GET a / DISCARD / MULTI / INCR a / CLIENT GETNAME / NONE / EXEC / MULTI / INCR a
CLIENT GETNAME / EXEC / EXEC / WATCH a / UNWATCH / DBSIZE / SUBSCRIBE a / UNSUBSCRIBE a / PUBLISH a b
INFO server / KEYS * / MGET a b c d / BLPOP l 0.01 / SLOWLOG GET / ECHO end"""
BYTES = b"\x00\x01\n\r\t\\\"\x07\x08\x7f\xff\xc3\xa9 a'"


def shown(port: int, sent: list[tuple[bytes, ...]]) -> list[bytes]:
    """The lines that a monitor is told of these commands, without times and ports."""
    lines = list[bytes]()
    with RawConnection(port) as monitor, RawConnection(port) as one:
        assert monitor.run(b"MONITOR") == b"+OK\r\n"
        for command in sent:
            one.run(*command)
        while not lines or b'"end"' not in lines[-1]:
            lines.append(monitor.next())
    lines = [re.sub(rb"^\+\d+\.\d{6} (\[\d [a-z\d.]+)(:\d+)?\]", rb"\1]", line) for line in lines]
    return sorted(lines, key=lambda line: b" lua]" in line)  # another worker may tell of a script's calls


def test_commands_are_shown_as_by_redis(any_node: Node, redis_port: int) -> None:
    sent = [tuple(words.encode().split()) for words in SENT.replace("\n", " / ").split(" / ")]
    sent = [(b"SET", b"a", BYTES), (b"EVAL", b"return redis.call('get', KEYS[1])", b"1", b"a"), *sent]
    for _ in range(4):  # connections go to either worker
        assert shown(any_node.port, sent) == shown(redis_port, sent)


def test_no_password_is_shown_whatever_stands_beside_it(any_node: Node) -> None:
    """A client may have the name "auth", too."""
    hello = (b"HELLO", b"2", b"SETNAME", b"auth", b"AUTH", b"default", b"secret", b"AUTH", b"default", b"secret")
    lines = shown(any_node.port, [hello, (b"ECHO", b"end")])
    assert len(lines) == 2 and b"secret" not in b"".join(lines)


def test_who_reads_too_slowly_is_closed_and_others_are_served(two_workers: Node) -> None:
    with two_workers.client() as client, RawConnection(two_workers.port) as monitor:
        monitor.run(b"MONITOR")

        def watching() -> bool:
            return any("O" in str(one["flags"]) for one in client.client_list())

        assert watching()
        began = time.monotonic()
        while watching():
            client.pipeline(transaction=False).set("a", bytes(1 << 20)).set("a", bytes(1 << 20)).execute()
            assert time.monotonic() - began < 60, "it is owed more and more"
        assert client.set("a", 1)


def test_libraries_can_watch(two_workers: Node) -> None:
    with redis.Redis(port=two_workers.port) as client, client.monitor() as monitor:
        client.set("b", "x y")
        found = monitor.next_command()
        while found["command"] != "SET b x y":
            found = monitor.next_command()
        assert found["db"] == 0 and found["client_type"] == "tcp"
