"""Channels: who is subscribed hears everything published from then on, whatever worker either is connected to."""

import contextlib
import os
import random
import signal
import socket

import pytest
import redis

from tests.process.node import Node, wait_for
from tests.seeds import chosen
from tools.support.raw import RawConnection, encode

pytestmark = pytest.mark.process

NAMES = [b"a", b"ab", b"b", b"news:1"]
PATTERNS = [b"*", b"a*", b"news:?", b"zz"]


class Listener:
    """A connection that gets more than answers: everything up to the answer to a PING of its own."""

    def __init__(self, port: int) -> None:
        self.connection = RawConnection(port)
        self.pings = 0

    def take(self, *sent: tuple[bytes, ...]) -> list[bytes]:
        self.pings += 1
        word = b"ping %d" % self.pings
        self.connection.socket.sendall(b"".join(map(encode, [*sent, (b"PING", word)])))
        found = [self.connection.next()]
        while word not in found[-1]:
            found.append(self.connection.next())
        return found


def step(rng: random.Random) -> tuple[bytes, ...]:
    names = rng.sample(NAMES, rng.randint(1, 3))
    commands: list[tuple[bytes, ...]] = [
        (b"SUBSCRIBE", *names),
        (b"SSUBSCRIBE", *names),
        (b"PSUBSCRIBE", *rng.sample(PATTERNS, 2)),
        (b"UNSUBSCRIBE", *names),
        (b"SUNSUBSCRIBE", *names),
        (b"PUNSUBSCRIBE", rng.choice(PATTERNS)),
        (b"GET", b"a"),
        (b"PUBLISH", b"a", b"own"),
        (b"SUBSCRIBE",),
        (b"RESET",),
    ]
    return rng.choice(commands)


@pytest.mark.parametrize("resp", [b"2", b"3"])
def test_subscribers_hear_what_they_hear_of_redis(node: Node, redis_port: int, resp: bytes) -> None:
    rng = random.Random(chosen("run"))
    ports = (node.port, redis_port)
    listeners = [[Listener(port) for port in ports] for _ in range(4)]
    publishers = [RawConnection(port) for port in ports]
    for pair in listeners:
        for one in pair:
            one.take((b"HELLO", resp))
    for i in range(400):
        pair, sent = rng.choice(listeners), step(rng)
        answers = [sorted(one.take(sent)) for one in pair]  # patterns have no order
        assert answers[0] == answers[1], sent
        if sent == (b"RESET",):
            for one in pair:
                one.take((b"HELLO", resp))
        said = [(rng.choice([b"PUBLISH", b"SPUBLISH"]), name, b"%d" % i) for name in rng.sample(NAMES, 2)]
        said += [(b"PUBSUB", b"NUMSUB", *NAMES), (b"PUBSUB", b"SHARDNUMSUB", *NAMES), (b"PUBSUB", b"NUMPAT")]
        assert publishers[0].pipeline(said) == publishers[1].pipeline(said)
        channels = [set(one.run(b"PUBSUB", b"CHANNELS").split(b"\r\n")) for one in publishers]
        assert channels[0] == channels[1]
    for pair in listeners:
        ours, theirs = ({m for m in one.take() if b"message" in m} for one in pair)
        assert ours == theirs


def test_who_was_told_that_it_is_subscribed_misses_nothing(node: Node) -> None:
    """The publisher's worker may be the other one, and knows of the subscription already."""
    publishers = [node.client() for _ in range(8)]
    with RawConnection(node.port) as listener, RawConnection(node.port) as other:
        for i in range(500):
            name = b"once:%d" % i
            for one in (listener, other):
                one.run(b"SUBSCRIBE", name)
            assert publishers[i % 8].publish(name, "x") == 2
            for one in (listener, other):
                assert one.next() == b"*3\r\n$7\r\nmessage\r\n$%d\r\n%s\r\n$1\r\nx\r\n" % (len(name), name)
                one.run(b"UNSUBSCRIBE", name)


def test_what_is_written_before_a_message_can_be_read_by_who_hears_it(node: Node) -> None:
    with (
        RawConnection(node.port) as listener,
        node.client() as reader,
        RawConnection(node.port) as writer,
    ):
        listener.run(b"SUBSCRIBE", b"done")
        for i in range(100):
            key = b"result:%d" % i
            transaction = [(b"MULTI",), (b"SET", key, b"1"), (b"PUBLISH", b"done", key), (b"EXEC",)]
            writer.pipeline([(b"SET", key, b"1"), (b"PUBLISH", b"done", key)] if i % 2 else transaction)
            listener.next()
            assert reader.get(key) == b"1"


def test_a_subscriber_that_does_not_read_is_closed_and_others_hear_everything(node: Node) -> None:
    slow = socket.create_connection(("127.0.0.1", node.port))
    slow.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    slow.sendall(encode((b"SUBSCRIBE", b"much")))
    with node.client() as client, RawConnection(node.port) as listener:
        wait_for(lambda: client.pubsub_numsub("much") == [(b"much", 1)], "the subscription")
        listener.run(b"SUBSCRIBE", b"much")
        heard, message = 0, bytes(1 << 20)
        while client.publish("much", message) == 2:
            listener.next()
            heard += 1
            assert heard < 200, "it was never closed"
        assert heard > 30
        slow.close()


def test_a_worker_that_starts_anew_hears_who_listens(node: Node) -> None:
    """Subscribers of the worker that lives on are reached by clients of its neighbour's successor."""
    listeners = [Listener(node.port) for _ in range(8)]
    for listener in listeners:
        listener.take((b"SUBSCRIBE", b"after"))
    os.kill(node.pids()["worker-1"], signal.SIGKILL)

    def alive(listener: Listener) -> bool:
        try:
            return bool(listener.take())
        except ConnectionError:
            return False

    left = [listener for listener in listeners if alive(listener)]

    def reached() -> bool:
        try:
            with node.client(port=node.worker_ports[1], retry=None) as client:
                return bool(client.publish("after", "x") == len(left))
        except redis.ConnectionError, redis.TimeoutError:
            return False

    wait_for(reached, f"the successor to know {len(left)} subscribers", 30.0)
    assert all(b"message" in listener.take()[0] for listener in left)


def test_rules_of_access_name_channels(node: Node) -> None:
    with node.client() as client, RawConnection(node.port) as user:
        client.execute_command("ACL", "SETUSER", "u", "on", ">p", "+@all", "~*", "&ch:*")
        user.run(b"AUTH", b"u", b"p")
        refused = b"-NOPERM this user has no permissions to access one of the channels used as arguments\r\n"
        assert user.run(b"SUBSCRIBE", b"x") == user.run(b"PUBLISH", b"x", b"1") == refused
        assert user.run(b"PSUBSCRIBE", b"ch:1") == user.run(b"SPUBLISH", b"x", b"1") == refused
        assert user.run(b"PUBLISH", b"ch:1", b"1") == b":0\r\n"
        assert b"psubscribe" in user.run(b"PSUBSCRIBE", b"ch:*")
        assert b"'x' channel" in client.execute_command("ACL", "DRYRUN", "u", "PUBLISH", "x", "1")
        assert client.acl_log(1)[0]["reason"] == "channel"


def test_a_message_arrives_after_those_that_were_answered_before_it_was_sent(node: Node) -> None:
    with contextlib.ExitStack() as stack:
        pool, listeners = ([stack.enter_context(RawConnection(port)) for port in node.worker_ports] for _ in range(2))
        for one in listeners:
            one.run(b"SUBSCRIBE", b"price")
        script = (b"EVAL", b"return redis.call('PUBLISH', 'price', ARGV[1])", b"0")
        for number in range(1500):
            pool[number % 2].run(*(script if number % 7 == 0 else (b"PUBLISH", b"price")), b"%d" % number)
        for one in listeners:
            assert [int(one.next().split()[-1]) for _ in range(1500)] == [*range(1500)]


def test_workers_ports_count_each_subscriber_once(node: Node) -> None:
    with contextlib.ExitStack() as stack:
        workers = [stack.enter_context(RawConnection(port)) for port in node.worker_ports]
        for command in (b"SUBSCRIBE", b"SSUBSCRIBE", b"PSUBSCRIBE"):
            stack.enter_context(RawConnection(node.worker_ports[0])).run(command, b"once")
        for command in (b"NUMSUB", b"SHARDNUMSUB"):
            assert sorted(one.run(b"PUBSUB", command, b"once")[-4:] for one in workers) == [b":0\r\n", b":1\r\n"]
        for command in (b"CHANNELS", b"SHARDCHANNELS"):
            assert sorted(one.run(b"PUBSUB", command, b"once")[:2] for one in workers) == [b"*0", b"*1"]
        wait_for(lambda: [one.run(b"PUBSUB", b"NUMPAT") for one in workers] == [b":1\r\n", b":0\r\n"], "one pattern")


@pytest.mark.parametrize("command", [b"SUBSCRIBE", b"PSUBSCRIBE"])
def test_leaving_costs_the_same_however_many_channels_a_connection_has(node: Node, command: bytes) -> None:
    def cpu_s(connections: int) -> float:
        def used() -> float:
            return sum(client.info("cpu").values())

        before, gateways = used(), [RawConnection(node.worker_ports[0]) for _ in range(connections)]
        for part in range(40):
            one = gateways[part % connections]
            one.socket.sendall(encode([command, *(b"user:%d:%d" % (part, n) for n in range(1000))]))
            for _ in range(1000):
                one.next()
        for one in gateways:
            one.socket.close()
        wait_for(lambda: not any(client.publish(f"user:{part}:0", "") for part in range(connections)), "all to go")
        return used() - before

    with node.client() as client:
        assert cpu_s(1) < 2 * cpu_s(40) + 0.5
