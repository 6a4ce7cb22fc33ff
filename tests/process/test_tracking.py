"""CLIENT TRACKING: clients that keep what they read are told of changes as by Redis, and never keep old values."""

import os
import re
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis
from redis.cache import CacheConfig

from tests.clients import reference
from tests.process.node import PATIENT, Node, wait_for
from tools.support.raw import RawConnection, encode

pytestmark = pytest.mark.process

# Each line begins with its sender: a and b speak RESP3, c and d RESP2. Behind each line all say what they were told.
LINES = """
a CLIENT TRACKING
a CLIENT TRACKING maybe
a CLIENT TRACKING ON PREFIX a
a CLIENT TRACKING ON BCAST OPTIN
a CLIENT TRACKING ON OPTIN OPTOUT
a CLIENT TRACKING ON REDIRECT x
a CLIENT TRACKING ON REDIRECT 0
a CLIENT TRACKING ON REDIRECT 99999
a CLIENT TRACKING ON REDIRECT
a CLIENT TRACKING OFF nonsense
a CLIENT TRACKING ON BCAST PREFIX foo PREFIX foobar
a CLIENT TRACKING ON BCAST PREFIX foo PREFIX foo
a CLIENT CACHING yes
a CLIENT GETREDIR
a CLIENT TRACKINGINFO
a CLIENT TRACKING ON
a CLIENT CACHING yes
a CLIENT TRACKING ON BCAST
a CLIENT GETREDIR
b SET k 1
a GET k
b SET k 2
b SET k 3
a GET k
a SET k 4
a MGET k l
b RENAME k l
a EXISTS l
b EXPIRE l 100
a TTL l
b DEL l
a HGET h f
b HSET h f 1
a GET k
b FLUSHALL
a MULTI | GET k | GET l | EXEC
b SET l 1
b SET k 1
a CLIENT TRACKING OFF
a GET k
b SET k 2
a CLIENT TRACKING ON NOLOOP
a GET k
a SET k 3
b SET k 4
a GET k
b SET k 5
a MULTI | SET k 8 | GET k | EXEC
b SET k 9
a CLIENT TRACKINGINFO
a CLIENT TRACKING ON OPTIN
a GET k
b SET k 6
a CLIENT CACHING no
a CLIENT CACHING maybe
a CLIENT CACHING yes
a CLIENT TRACKINGINFO
a GET k
a GET l
b SET k 7
b SET l 7
a CLIENT CACHING yes
a MULTI | GET k | EXEC
b SET k 8
a CLIENT TRACKING ON OPTOUT
a CLIENT TRACKING OFF
a CLIENT TRACKING ON OPTOUT
a CLIENT CACHING no
a GET k
a GET l
b SET k 9
b SET l 9
a CLIENT TRACKING OFF
a CLIENT TRACKING ON BCAST PREFIX p: PREFIX q:
a CLIENT TRACKING ON BCAST PREFIX p
a CLIENT TRACKING ON BCAST PREFIX r: NOLOOP
a CLIENT TRACKINGINFO
b SET p:1 1
b SET other 1
b MSET p:1 2 p:2 2
a SET p:1 3
b FLUSHALL
a RESET
a CLIENT TRACKINGINFO
c CLIENT TRACKING ON REDIRECT <d>
c GET k
b SET k 1
d SUBSCRIBE __redis__:invalidate
c GET k
b SET k 2
b FLUSHALL
c CLIENT GETREDIR
c CLIENT TRACKINGINFO
b CLIENT TRACKING ON REDIRECT <d>
b GET k
c SET k 3
c CLIENT KILL ID <d>
b GET k
c SET k 4
b CLIENT TRACKINGINFO
""".strip().splitlines()


class Talk:
    """Four connections to one server, and all that they are sent."""

    def __init__(self, port: int) -> None:
        self.connections = {name: RawConnection(port) for name in "abcd"}
        for name in "ab":
            self.connections[name].run(b"HELLO", b"3")
        self.ids = {name: one.run(b"CLIENT", b"ID").strip(b":\r\n") for name, one in self.connections.items()}

    def say(self, line: str) -> list[bytes]:
        """The reply, and what each connection is told meanwhile; ids as the names of their connections."""
        name, _, commands = line.partition(" ")
        argvs = [[word.encode() for word in command.split()] for command in commands.split("|")]
        argvs = [[self.ids["d"] if word == b"<d>" else word for word in argv] for argv in argvs]
        found = [self.connections[name].run(*argv) for argv in argvs]
        for one in list(self.connections):
            found += self._hear(one)
        for one, number in self.ids.items():
            found = [re.sub(rb"(?<=:)%s(?=\r)" % number, one.encode(), reply) for reply in found]
        return found

    def _hear(self, name: str) -> Iterator[bytes]:
        try:
            reply = self.connections[name].run(b"PING", b"the end")
            while b"the end" not in reply:
                yield name.encode() + b" " + reply
                reply = self.connections[name].next()
        except ConnectionError:
            self.connections.pop(name).close()
            yield name.encode() + b" has gone"


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with Node(tmp_path_factory.mktemp("node"), PATIENT) as running:
        yield running.start()


def test_clients_are_told_what_redis_tells_them(node: Node) -> None:
    with reference.redis_server() as port:
        ours, theirs = Talk(node.port), Talk(port)
        for line in LINES:
            assert ours.say(line) == theirs.say(line), line


def test_a_broadcast_names_only_keys_that_the_user_may_read(node: Node) -> None:
    with RawConnection(node.port) as one, RawConnection(node.port) as writer:
        writer.run(b"ACL", b"SETUSER", b"tenant", b"on", b">pw", b"+@all", b"~own:*", b"%W~drop:*", b"(%R~shared:*)")
        one.run(b"HELLO", b"3", b"AUTH", b"tenant", b"pw")
        assert one.run(b"CLIENT", b"TRACKING", b"ON", b"BCAST") == b"+OK\r\n"
        for key in (b"other:1", b"drop:1", b"own:1", b"other:2", b"shared:1"):
            writer.run(b"SET", key, b"1")
        told = b""
        while b"shared:1" not in told:
            told += one.next()
        assert re.findall(rb"\w+:\d", told) == [b"own:1", b"shared:1"]


def test_pushed_messages_reach_a_client_that_wants_no_replies(node: Node) -> None:
    with RawConnection(node.port) as one, RawConnection(node.port) as writer:
        one.run(b"HELLO", b"3")
        one.run(b"CLIENT", b"TRACKING", b"ON")
        sent = [(b"CLIENT", b"REPLY", b"OFF"), (b"GET", b"quiet"), (b"SUBSCRIBE", b"news"), (b"PING",)]
        one.socket.sendall(b"".join(map(encode, sent)))
        assert one.next().startswith(b">3\r\n$9\r\nsubscribe")
        writer.run(b"PUBLISH", b"news", b"hello")
        assert one.next().endswith(b"hello\r\n")
        writer.run(b"SET", b"quiet", b"1")
        assert one.next() == b">2\r\n$10\r\ninvalidate\r\n*1\r\n$5\r\nquiet\r\n"
        assert one.run(b"CLIENT", b"REPLY", b"ON") == b"+OK\r\n"


def test_the_keys_of_a_script_in_a_transaction_are_tracked(node: Node) -> None:
    with RawConnection(node.port) as one:
        one.run(b"HELLO", b"3")
        one.run(b"CLIENT", b"TRACKING", b"ON")
        one.pipeline([(b"MULTI",), (b"EVAL", b"return redis.call('get', KEYS[1])", b"1", b"scripted"), (b"EXEC",)])
        node.client().set("scripted", 1)
        assert one.next() == b">2\r\n$10\r\ninvalidate\r\n*1\r\n$8\r\nscripted\r\n"


def test_a_key_that_a_pipeline_writes_and_then_reads_is_tracked_with_noloop(node: Node) -> None:
    with RawConnection(node.port) as reader:
        reader.run(b"HELLO", b"3")
        reader.run(b"CLIENT", b"TRACKING", b"ON", b"NOLOOP")
        reader.pipeline([(b"SET", b"own", b"1"), (b"GET", b"own")])
        node.client().set("own", 2)
        assert reader.next() == b">2\r\n$10\r\ninvalidate\r\n*1\r\n$3\r\nown\r\n"


def cached(port: int) -> redis.Redis:
    """A client that keeps what it reads, until it is told otherwise."""
    return redis.Redis(port=port, protocol=3, cache_config=CacheConfig())


def test_what_clients_keep_follows_the_keys_of_all_workers(tmp_path: Path) -> None:
    """Proves: also when a worker dies, and the changes that it had not told are lost."""
    with Node(tmp_path, workers=2) as node:
        node.start()
        writer, readers = node.client(), [cached(node.port) for _ in range(4)]  # of both workers, as a rule
        keys = [f"key:{number}" for number in range(12)]
        for value in range(6):
            if value == 3:
                os.kill(node.pids()["worker-1"], signal.SIGKILL)
            for key in keys:
                wait_for(lambda key=key, value=value: written(writer, key, value), "the write to be taken")
                for reader in readers:
                    wait_for(lambda key=key, one=reader, value=value: seen(one, key, value), "the reader to see it")
        hits = int(writer.info("stats")["keyspace_hits"])
        for key in keys:
            assert [int(reader.get(key)) for reader in readers for _ in range(20)] == [5] * 80
        assert int(writer.info("stats")["keyspace_hits"]) - hits < 40 * len(keys), "nothing was kept"


def written(client: redis.Redis, key: str, value: int | str) -> bool:
    """False: its worker starts anew."""
    try:
        return bool(client.set(key, value))
    except redis.RedisError:
        return False


def seen(client: redis.Redis, key: str, value: int) -> bool:
    """The value that the client gets, from its cache or not, is the newest one."""
    try:
        return client.get(key) == b"%d" % value
    except redis.RedisError:
        return False


def test_more_keys_than_may_be_followed_are_told_as_changed(node: Node) -> None:
    client = node.client()
    client.config_set("tracking-table-max-keys", 10)
    with RawConnection(node.port) as reading:
        reading.run(b"HELLO", b"3")
        reading.run(b"CLIENT", b"TRACKING", b"ON")
        for number in range(30):
            client.set(f"many:{number}", 1)
        replies = reading.pipeline([(b"GET", b"many:%d" % number) for number in range(30)])
        told = {reply for reply in replies if b"invalidate" in reply}
        while len(told) < 20:
            told.add(reading.next())
        assert client.info("stats")["tracking_total_keys"] == 10 and client.info("clients")["tracking_clients"] == 1
    client.config_set("tracking-table-max-keys", 1_000_000)


@pytest.mark.parametrize("pending", [0, 1])
def test_an_invalidation_precedes_the_replies_to_commands_sent_after_the_write(node: Node, pending: int) -> None:
    with RawConnection(node.port) as writer, RawConnection(node.port) as reader:
        reader.run(b"HELLO", b"3")
        reader.run(b"CLIENT", b"TRACKING", b"ON")
        for number in range(150):
            key = b"cached:%d:%d" % (pending, number)
            reader.run(b"GET", key)
            owed = [(b"SET", b"other:%d" % number, b"1")] * pending
            reader.socket.sendall(b"".join(map(encode, owed)))
            writer.run(b"SET", key, b"new") if number % 3 else writer.run(b"MSET", key, b"new", b"beside", b"1")
            reader.socket.sendall(encode([b"PING"]))
            assert [reader.next() for _ in range(2 + len(owed))][-1] == b"+PONG\r\n"


def test_a_tracked_script_may_read_only_its_declared_keys(node):
    script = b"return redis.call('EXISTS', 'price')"
    with RawConnection(node.port) as client:
        client.pipeline([(b"HELLO", b"3"), (b"CLIENT", b"TRACKING", b"ON", b"OPTIN")])
        for declared in [b"0"], *([b"1", b"other:%d" % number] for number in range(8)):  # on both workers
            assert client.run(b"EVAL_RO", script, *declared) == b":0\r\n"
            client.run(b"CLIENT", b"CACHING", b"YES")
            assert b"only the keys that it declares" in client.run(b"EVAL_RO", script, *declared)
        client.run(b"CLIENT", b"CACHING", b"YES")
        assert client.run(b"EVAL_RO", script, b"2", b"other", b"price") == b":0\r\n"
