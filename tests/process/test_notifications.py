"""Keyspace notifications: subscribers hear of changes what Redis would tell, once, and nothing while it is off."""

import random
from pathlib import Path

import pytest
import redis

from tests.clients import reference
from tests.clients.differential import command, settled
from tests.process.cluster import three_nodes
from tests.process.node import Node, wait_for
from tests.process.test_once import new_token
from tests.seeds import chosen
from tools.support.raw import RawConnection, encode

pytestmark = [pytest.mark.process, pytest.mark.cluster]

# A line begins with no keys, and goes on where the next one is indented. Keys of one command are in one worker.
LINES = (
    """
SET k 1 | SET k 1 | SET k 2 NX | SET k 2 XX | SET x 2 XX | SET x 1 NX GET | SET k 1 GET | SET k 1 EX 100 |
  SET k 2 KEEPTTL
SETNX k 1 | SETNX k 1 | SETEX k 100 keepttl | PSETEX k 100000 1 | GETSET k 1 | GETDEL k | GETDEL k
MSET k 1 k 2 | DEL k k | SADD k 1 | SADD {k}2 1 | SMOVE k {k}2 1
SET k 1 | GETEX k | GETEX k EX 100 | GETEX k | GETEX k PERSIST | GETEX k PERSIST | GETEX k EXAT 1 | GETEX k
MSET {k}1 1 {k}2 2 | MSETNX {k}1 1 {k}3 1 | MSETNX {k}3 1 {k}4 1 | DEL {k}1 {k}9 {k}2 | UNLINK {k}3 {k}9
APPEND k a | APPEND k a | APPEND k x | SETRANGE k 1 b | SETRANGE k 1 b | SETRANGE k 0 | SETRANGE x 0 | INCR k
INCR k | INCRBY k 0 | DECR k | DECRBY k 5 | INCRBYFLOAT k 0.5 | INCRBYFLOAT k 0 | INCR k
SETBIT k 1 1 | SETBIT k 1 1 | BITFIELD k GET u8 0 | BITFIELD k SET u8 0 1 | BITOP NOT {k}d k |
  BITOP AND {k}d {k}x {k}y
SET k 1 | BITOP NOT k2 k2 | BITOP NOT k x{k} | BITOP NOT k x{k}
HSET k a 1 | HSET k a 1 | HMSET k b 2 | HSETNX k b 1 | HSETNX k c 1 | HINCRBY k a 0 | HINCRBYFLOAT k a 1 |
  HDEL k x | HDEL k a b c
SADD k a b | SADD k a | SREM k x | SREM k a | SPOP k | SPOP k | SADD k 1 2 3 | SPOP k 0 | SPOP k 5
SADD {k}1 a b | SMOVE {k}1 {k}2 x | SMOVE {k}1 {k}2 a | SMOVE {k}1 {k}1 b | SMOVE {k}1 {k}2 b
SADD {k}1 a | SINTERSTORE {k}d {k}1 | SUNIONSTORE {k}d {k}1 | SDIFFSTORE {k}d {k}1 {k}1 | SDIFFSTORE {k}d {k}1 {k}1
ZADD k 1 a | ZADD k 1 a | ZADD k 2 a | ZADD k INCR 1 a | ZADD k INCR 0 a | ZADD k NX 5 a | ZADD k CH 9 incr |
  ZINCRBY k 1 a | ZREM k x | ZREM k a
ZADD k 1 a 2 b 3 c 4 d 5 e | ZREMRANGEBYRANK k 0 0 | ZREMRANGEBYSCORE k 2 2 | ZREMRANGEBYLEX k - + |
  ZREMRANGEBYLEX k - +
ZADD k 1 a 2 b 3 c 4 d | ZPOPMIN k | ZPOPMAX k | ZPOPMIN k 0 | ZMPOP 1 k MAX | ZMPOP 2 {k}x k MIN | ZPOPMIN k
ZADD k 1 a 2 b 3 c | BZPOPMIN k 1 | BZPOPMAX {k}x k 1 | BZMPOP 1 1 k MAX
ZADD {k}1 1 a | ZUNIONSTORE {k}d 1 {k}1 | ZINTERSTORE {k}d 1 {k}1 | ZDIFFSTORE {k}d 2 {k}1 {k}1 |
  ZRANGESTORE {k}d {k}1 0 -1
ZADD {k}1 1 a | ZRANGESTORE {k}d {k}1 0 -1 | ZRANGESTORE {k}d {k}1 5 6 | ZRANGESTORE {k}d {k}1 5 6
GEOADD {k}1 1 1 a | GEOADD {k}1 1 1 a | GEOSEARCHSTORE {k}d {k}1 FROMMEMBER a BYRADIUS 1 km |
  GEORADIUS {k}1 1 1 9 km STORE {k}d
GEOADD {k}1 1 1 a | GEORADIUS {k}1 1 1 9 km | GEORADIUS {k}1 1 1 9 km STORE {k}d | GEORADIUS {k}1 9 9 9 km STORE {k}d
LPUSH k a b | RPUSH k c | LPUSHX k d | RPUSHX k e | LPUSHX x e | LINSERT k BEFORE a x | LINSERT k BEFORE q x |
  LSET k 0 d
RPUSH k a b c | LREM k 0 x | LREM k 0 a | LTRIM k 0 -1 | LTRIM k 5 6 | LTRIM k 5 6 | RPUSH k a b c | LPOP k |
  RPOP k 2 | LPOP k
RPUSH {k}1 a b c d | LMOVE {k}1 {k}2 LEFT RIGHT | LMOVE {k}1 {k}2 RIGHT LEFT | RPOPLPUSH {k}1 {k}1 |
  RPOPLPUSH {k}1 {k}2
RPUSH {k}1 a | RPOPLPUSH {k}1 {k}1 | BLMOVE {k}1 {k}2 LEFT LEFT 1 | BRPOPLPUSH {k}2 {k}1 1 | LMOVE {k}x {k}1 LEFT LEFT
RPUSH b 1 2 | LMOVE b c LEFT RIGHT | BRPOPLPUSH b c 1 | LMOVE b c LEFT LEFT | SADD f 1 | SMOVE f b 1 | SMOVE f b 1
RPUSH k a b c d e f | LMPOP 1 k LEFT | LMPOP 2 {k}x k RIGHT | BLPOP k 1 | BRPOP k 1 | BLMPOP 1 1 k RIGHT |
  BLMPOP 1 1 k LEFT
XADD k 1 a b | XADD k 2 a b | XADD k MAXLEN 1 3 a b | XADD x NOMKSTREAM 1 a b | XTRIM k MAXLEN 1 | XTRIM k MAXLEN 0 |
  XDEL k 9 | XADD k 5 a b | XDEL k 5 | XSETID k 9
XGROUP CREATE k g 0 MKSTREAM | XGROUP SETID k g 0 | XGROUP CREATECONSUMER k g a | XGROUP CREATECONSUMER k g a |
  XADD k 1 a b | XREADGROUP GROUP g b STREAMS k > | XREADGROUP GROUP g a STREAMS k >
XADD k 1 a b | XGROUP CREATE k g 0 | XREADGROUP GROUP g b STREAMS k > | XCLAIM k g c 0 1 | XAUTOCLAIM k g d 0 0 |
  XACK k g 1 | XGROUP DELCONSUMER k g b | XGROUP DELCONSUMER k g x | XGROUP DESTROY k g | XGROUP DESTROY k g
SET k 1 | EXPIRE k 100 | EXPIRE k 100 NX | PERSIST k | PERSIST k | PEXPIREAT k 1 | EXPIRE k 100 | LPUSH k a |
  EXPIRE k -1
SET {k}1 1 | RENAME {k}1 {k}2 | RENAME {k}2 {k}2 | SET {k}1 1 | RENAMENX {k}1 {k}2 | RENAME {k}1 {k}2 |
  RENAME {k}1 {k}2
SET {k}1 1 | COPY {k}1 {k}2 | COPY {k}1 {k}2 | COPY {k}1 {k}2 REPLACE | MOVE {k}1 3 | MOVE {k}1 3
RPUSH {k}1 2 1 | SORT {k}1 | SORT {k}1 STORE {k}d | SORT {k}x STORE {k}d | SORT {k}x STORE {k}d
PFADD k a | PFADD k a | PFMERGE {k}d k | SELECT 5 | SET a 1 | GET b | MGET a b | COPY a {a}2 DB 6 | SELECT 0
GET k | EXISTS k | TTL k | TYPE k | HGET k f | ZRANGE k 0 -1 | OBJECT ENCODING k | STRLEN k | SET k 1 | GET k |
  MGET k {k}2
MULTI | SET k 1 | LPUSH k 1 | HSET {k}h a 1 | EXEC | FLUSHALL
""".replace(" |\n  ", " | ")
    .strip()
    .split("\n")
)

READ_AND_WRITE = ("SET", "GETSET", "GETDEL", "GETEX", "BITOP", "SORT", "PFMERGE")


class Listener:
    """Hears all events of a server, up to a message of its own."""

    def __init__(self, port: int) -> None:
        self.client = redis.Redis(port=port)
        self.pubsub = self.client.pubsub()
        self.pubsub.psubscribe("__key*__:*", "end")
        for _ in range(2):
            assert self.pubsub.get_message(timeout=5)

    def take(self) -> list[tuple[bytes, bytes]]:
        self.client.publish("end", "")
        found = []
        while (message := self.pubsub.get_message(timeout=5)) and message["channel"] != b"end":
            found.append((message["channel"], message["data"]))
        assert message, "the end was not heard"
        return found


def test_events_are_those_of_redis(node: Node) -> None:
    with reference.redis_server() as redis_port:
        heard = []
        for port in (node.port, redis_port):
            listener, of_port = Listener(port), []
            with RawConnection(port) as connection:
                connection.run(b"CONFIG", b"SET", b"notify-keyspace-events", b"KEAnm")
                for line in LINES:
                    connection.run(b"FLUSHALL")
                    for sent in line.split(" | "):
                        connection.run(*sent.encode().split(b" "))
                        events = listener.take()
                        if sent.split()[0] in READ_AND_WRITE:  # only reads tell of misses here
                            events = [event for event in events if b"keymiss" not in b"".join(event)]
                        of_port.append((line, sent, events))
                connection.run(b"CONFIG", b"SET", b"notify-keyspace-events", b"")
            heard.append(of_port)
    differences = [(ours, theirs[2]) for ours, theirs in zip(*heard, strict=True) if ours != theirs]
    assert not differences, "\n".join(map(str, differences))


def test_random_commands_tell_what_they_tell_in_redis(node: Node) -> None:
    """But `expired`, which Redis tells when it meets the key."""
    rng = random.Random(chosen("run"))
    with reference.redis_server("--proto-max-bulk-len", "16777216") as redis_port:
        ports = (node.port, redis_port)
        listeners, connections = [Listener(port) for port in ports], [RawConnection(port) for port in ports]
        for connection in connections:
            connection.pipeline([(b"FLUSHALL",), (b"CONFIG", b"SET", b"notify-keyspace-events", b"Kg$lshzn")])
        for _ in range(2000):
            for sent in settled([command(rng)]):
                if b"fail" in b" ".join(sent).lower():  # BITFIELD's (docs/differences.md)
                    continue
                replies = [connection.run(*sent) for connection in connections]
                heard = [listener.take() for listener in listeners]
                assert heard[0] == heard[1], (sent, replies)
        connections[0].run(b"CONFIG", b"SET", b"notify-keyspace-events", b"")


def test_nothing_is_told_while_it_is_off_and_only_what_is_chosen_else(node: Node) -> None:
    listener = Listener(node.port)
    with node.client() as client:
        assert client.config_get("notify-keyspace-events") == {"notify-keyspace-events": ""}
        client.set("a", 1)
        assert listener.take() == []
        client.config_set("notify-keyspace-events", "El")
        client.set("a", 1)
        client.rpush("b", 1)
        assert listener.take() == [(b"__keyevent@0__:rpush", b"b")]
        for letters, shown in {"AKE": "AKE", "KEAnm": "AKEm", "Kn": "nK", "m$gE": "g$Em"}.items():
            client.config_set("notify-keyspace-events", letters)
            assert client.config_get("notify-keyspace-events") == {"notify-keyspace-events": shown}
        with pytest.raises(redis.ResponseError, match="Invalid event class character"):
            client.config_set("notify-keyspace-events", "Kq")
        client.config_set("notify-keyspace-events", "")


def test_who_waited_for_an_element_takes_it_after_it_has_come(node: Node) -> None:
    listener = Listener(node.port)
    with node.client() as client, RawConnection(node.port) as waiting:
        client.config_set("notify-keyspace-events", "Elg")
        waiting.socket.sendall(encode((b"BLPOP", b"none", b"queue", b"0")))
        wait_for(lambda: client.info("clients")["blocked_clients"] == 1, "it to wait")
        client.rpush("queue", 1)
        assert b"queue" in waiting.next()
        assert [channel.rpartition(b":")[2] for channel, _ in listener.take()] == [b"rpush", b"lpop", b"del"]
        client.config_set("notify-keyspace-events", "")


def test_keys_that_expire_and_writes_done_once_are_told_once(tmp_path: Path) -> None:
    """The setting comes from the configuration, and holds for keys of both workers."""
    with Node(tmp_path, {"clients.keyspace_events": "Exg$"}, workers=2) as node, node.start().client() as client:
        listener = Listener(node.port)
        names = [b"key:%d" % i for i in range(20)]
        for name in names:
            client.set(name, 1, px=1)
        heard = list[tuple[bytes, bytes]]()
        wait_for(lambda: heard.extend(listener.take()) or len(heard) >= 60, "all events")
        for event in (b"set", b"expire", b"expired"):
            assert sorted(key for channel, key in heard if channel.endswith(b":" + event)) == sorted(names)
        token = new_token()
        for _ in range(2):
            assert client.execute_command("ONCE", token, "INCR", "n") == 1
        assert listener.take() == [(b"__keyevent@0__:incrby", b"n")]


def test_in_a_cluster_each_change_is_told_once_to_subscribers_of_every_node(tmp_path: Path) -> None:
    names = [b"key:%d" % i for i in range(40)]
    with three_nodes(tmp_path, CLIENTS_KEYSPACE_EVENTS="E$") as cluster:
        wait_for(cluster.leaders_are_balanced, "each node to lead its share", 30)
        listeners = [Listener(cluster.port(node)) for node in cluster.numbers]
        with redis.Redis(port=cluster.port(1)) as client:
            for name in names:
                client.set(name, 1)
            heard = [list[bytes]() for _ in listeners]

            def all_heard() -> bool:
                for listener, keys in zip(listeners, heard, strict=True):
                    keys.extend(key for _, key in listener.take())
                return all(len(keys) >= len(names) for keys in heard)

            wait_for(all_heard, "all events")
            client.set("last", 1)
            wait_for(lambda: all_heard() and all(b"last" in keys for keys in heard), "what was told after them")
        assert [sorted(keys) for keys in heard] == [sorted([*names, b"last"])] * 3
