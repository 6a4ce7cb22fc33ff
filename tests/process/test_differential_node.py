"""A running node answers as redis-server 7.0.15 does, byte for byte (docs/differences.md lists the exceptions)."""

import random
from collections.abc import Iterator

import pytest
import redis

from tests.clients import reference
from tests.clients.differential import KEYS, Command, command, equal, settled
from tests.process.node import Node
from tests.seeds import chosen
from tools.support.raw import RawConnection
from workers.commands import table

pytestmark = pytest.mark.process

OPTIONS = ("--proto-max-bulk-len", "16777216")
SEEDS = ["1", "run"]
COMMANDS = 4000
PIPELINE_MAX = 40
LARGE = (b"1342177", b"1677721")  # offsets that make values of 16 MiB

CONNECTION = """HELLO 4|HELLO x|HELLO -1|HELLO 02|HELLO 99999999999999999999|HELLO 2 AUTH a b|HELLO 2 AUTH default
HELLO 2 SETNAME|AUTH x|AUTH a b|AUTH default x|AUTH a b c|AUTH
SELECT 0|SELECT x|SELECT -1|SELECT 1|SELECT 00|SELECT 99999999999
CLIENT GETNAME|CLIENT SETNAME abc|CLIENT GETNAME|CLIENT foo|CLIENT|CLIENT ID x|CLIENT NO-EVICT on|CLIENT NO-EVICT x
CONFIG GET save|CONFIG GET nosuch|CONFIG GET proto-max-bulk-len|CONFIG GET DATABASES|CONFIG GET|CONFIG foo|WAIT 0 0
WAIT x 0|WAIT 0 x|WAIT 0 -1|WAIT -1 0|DBSIZE|DBSIZE x|RANDOMKEY|KEYS *|KEYS|SCAN x|SCAN 0 COUNT 0|SCAN 0 COUNT x
SCAN 0 MATCH|SCAN 0 FOO x|FLUSHALL x|FLUSHALL sync|FLUSHALL ASYNC x|FLUSHDB async|COMMAND COUNT x
COMMAND GETKEYS SET a b|COMMAND GETKEYS MSET a 1 b 2|COMMAND GETKEYS PING|COMMAND GETKEYS FOO a
COMMAND GETKEYS GET a b|COMMAND GETKEYSANDFLAGS COPY a b|COMMAND GETKEYS BITOP AND a b c
COMMAND GETKEYS OBJECT ENCODING x|COMMAND INFO nosuch|COMMAND INFO get mset bitop
COMMAND INFO rename del ping scan incrbyfloat config!get|COMMAND FOO|COMMAND LIST FILTERBY MODULE x
COMMAND LIST FILTERBY FOO x|COMMAND LIST FOO|COMMAND DOCS nosuch|ECHO|ECHO a|PING a b|TIME x|OBJECT|OBJECT HELP
COMMAND GETKEYS|RESET|PING|CONFIG SET timeout x|CONFIG SET timeout -5|CONFIG SET timeout
CONFIG SET timeout 1 timeout 2|CONFIG SET nosuch 1|CONFIG SET slowlog-max-len x
CONFIG SET client-query-buffer-limit 5|CONFIG SET appendfsync always|CONFIG SET|CONFIG GET slowlog-max-len
CLIENT LIST TYPE x|CLIENT LIST ID x|CLIENT LIST ID|CLIENT LIST FOO|CLIENT LIST TYPE pubsub|CLIENT LIST ID 0
CLIENT KILL 1|CLIENT KILL|CLIENT KILL ID 0|CLIENT KILL ID x|CLIENT KILL TYPE q|CLIENT KILL USER q
CLIENT KILL SKIPME q|CLIENT KILL FOO q|CLIENT KILL ID 99 FOO|CLIENT KILL ID 99999999|CLIENT KILL TYPE replica
CLIENT PAUSE x|CLIENT PAUSE -1|CLIENT PAUSE 1 X|CLIENT PAUSE 0 WRITE|CLIENT UNPAUSE|CLIENT UNBLOCK x
CLIENT UNBLOCK 7777777|CLIENT UNBLOCK 77 X|CLIENT REPLY X|CLIENT REPLY ON|SLOWLOG GET x|SLOWLOG GET -2
SLOWLOG GET 1 2|SLOWLOG RESET|SLOWLOG LEN x|SLOWLOG|SLOWLOG FOO|LATENCY LATEST|LATENCY HISTORY foo|LATENCY HISTORY
LATENCY RESET|LATENCY RESET foo bar|LATENCY|MEMORY USAGE|MEMORY USAGE nosuch|MEMORY USAGE a FOO 1
MEMORY USAGE a SAMPLES|MEMORY USAGE a SAMPLES -1|MEMORY USAGE a SAMPLES x|MEMORY|SHUTDOWN ABORT|SHUTDOWN FOO
SHUTDOWN SAVE NOSAVE|MEMORY PURGE|MEMORY PURGE x"""


@pytest.fixture(scope="module")
def redis_port() -> Iterator[int]:
    with reference.redis_server(*OPTIONS) as port:
        yield port


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    """Two workers: half of the keys of each connection live in the other process."""
    running = Node(tmp_path_factory.mktemp("node"), workers=2).start()
    yield running
    running.stop()


@pytest.fixture
def pair(node: Node, redis_port: int) -> Iterator[tuple[RawConnection, RawConnection]]:
    with RawConnection(node.port) as ours, RawConnection(redis_port) as theirs:
        ours.run(b"FLUSHALL")
        theirs.run(b"FLUSHALL")
        yield ours, theirs


def compare(pair: tuple[RawConnection, RawConnection], commands: list[Command]) -> None:
    replies = zip(commands, pair[0].pipeline(commands), pair[1].pipeline(commands), strict=True)
    for i, (sent, got, expected) in enumerate(replies):
        assert equal(sent, got, expected), f"{sent}\nours   {got!r}\ntheirs {expected!r}\nbefore {commands[:i][-5:]}"


@pytest.mark.parametrize("resp", [b"2", b"3"])
@pytest.mark.parametrize("seed", SEEDS)
def test_random_commands(pair: tuple[RawConnection, RawConnection], seed: str, resp: bytes) -> None:
    rng = random.Random(chosen(seed))
    for connection in pair:
        connection.run(b"HELLO", resp)
    sent = 0
    while sent < COMMANDS:
        # Many values of 16 MiB at once fill the bounded queue between the workers: an overload error, not a difference.
        drawn = [command(rng) for _ in range(rng.randint(1, PIPELINE_MAX))]
        batch = settled([c for c in drawn if not any(large in argument for argument in c for large in LARGE)])
        compare(pair, batch)
        compare(pair, [(name, key) for key in KEYS for name in (b"GET", b"PEXPIRETIME")])
        sent += len(batch)


def spelled() -> list[Command]:
    lines = CONNECTION.replace("\n", "|").split("|")
    return [tuple(word.replace("!", "|").encode() for word in line.split()) for line in lines]


@pytest.mark.parametrize("resp", [b"2", b"3"])
@pytest.mark.parametrize("sent", spelled(), ids=lambda sent: b" ".join(sent).decode())
def test_connection_and_server(pair: tuple[RawConnection, RawConnection], sent: Command, resp: bytes) -> None:
    for connection in pair:
        connection.run(b"HELLO", resp)
    assert pair[0].run(*sent) == pair[1].run(*sent)


CONTAINERS = {
    b"acl",
    b"client",
    b"cluster",
    b"command",
    b"config",
    b"function",
    b"latency",
    b"memory",
    b"module",
    b"object",
    b"script",
    b"pubsub",
    b"slowlog",
    b"xgroup",
    b"xinfo",
}  # Redis has other subcommands, or another order
WITH_NOTES = set(b"bitfield getex georadius georadiusbymember pfcount set sort sort_ro xadd".split())
WITH_NOTES |= set(b"eval evalsha eval_ro evalsha_ro fcall fcall_ro".split())
MORE = {b"readonly"} | set(b"set xadd xreadgroup xtrim zrank zrevrank".split())  # have options that 7.0 lacks
OURS = {row.name.encode() for row in table.ROWS if row.name.startswith(("once", "sql", "fence."))}  # the node's own
OURS |= {row.name.encode() for row in table.ROWS if row.name.startswith(("json.", "ts.", "ft.", "graph."))}  # modules
OURS |= {row.name.encode() for row in table.ROWS if row.family in ("array", "bf")}
OURS |= {b"client|order", b"cluster|families", b"cluster|keyfamily", b"latency|top"}
LATER_CLIENT_FIELDS = [b"lib-name", b"lib-ver", b"tot-net-in", b"tot-net-out", b"tot-cmds", b"tot-wait-ms", b"wait"]
OURS |= {row.name.encode() for row in table.ROWS if row.since.startswith(("7.2.", "7.4.", "8.", "9."))}


def test_the_table_is_that_of_redis(pair: tuple[RawConnection, RawConnection]) -> None:
    """COMMAND INFO of every command and subcommand: arity, flags, categories, keys."""
    ours, theirs = (words_of(one.run(b"COMMAND", b"LIST")) for one in pair)
    assert ours - theirs == OURS
    assert {name for name in theirs if name.startswith((b"object|", b"command|"))} <= ours
    for name in sorted(ours - CONTAINERS - WITH_NOTES - MORE - OURS):
        mine, other = (sets_sorted(one.run(b"COMMAND", b"INFO", name)) for one in pair)
        assert mine == other, name
    for category in (b"read", b"write", b"keyspace", b"string", b"bitmap", b"connection", b"dangerous", b"admin"):
        mine, other = (words_of(one.run(b"COMMAND", b"LIST", b"FILTERBY", b"ACLCAT", category)) for one in pair)
        assert mine == other & ours | mine & OURS


def shape(reply: object) -> object:
    """Of arguments in COMMAND DOCS: all but their names, and from when to when there were such."""
    if isinstance(reply, list):
        return [shape(one) for one in reply]
    assert isinstance(reply, dict)
    return {name: shape(value) if name == b"arguments" else value for name, value in reply.items() if name not in NAMES}


NAMES = (b"name", b"since", b"deprecated_since")


def test_arguments_are_told_as_redis_tells_them(node: Node, redis_port: int) -> None:
    told = []
    for port in (node.port, redis_port):
        client = redis.Redis(port=port, protocol=3)
        client.response_callbacks.clear()
        found = client.execute_command("COMMAND", "DOCS")
        found |= {name: one for docs in list(found.values()) for name, one in docs.get(b"subcommands", {}).items()}
        told.append(found)
    ours, theirs = told
    assert len(ours) > 230
    shapes = [{name: shape(one.get(b"arguments", [])) for name, one in found.items()} for found in told]
    assert {name for name in ours.keys() - OURS if shapes[0][name] != shapes[1][name]} == MORE
    for name in ours.keys() - OURS:
        order = ours[name].get(b"complexity", b"")
        assert theirs[name].get(b"complexity", b"").replace(b" ", b"").startswith(order), name


PATTERNS = [b"C*E*", b"[^c]*", b"[^A-C]*", b"*[^a-m]", b"[" * 16_000, b"*" + b"[" * 16_000]


@pytest.mark.parametrize("pattern", PATTERNS, ids=lambda pattern: pattern[:8].decode())
def test_patterns_of_names(pair: tuple[RawConnection, RawConnection], pattern: bytes) -> None:
    """As for keys, and the worst cost no more than a moment."""
    known = words_of(pair[0].run(b"COMMAND", b"LIST")) - OURS
    mine, other = (words_of(one.run(b"COMMAND", b"LIST", b"FILTERBY", b"PATTERN", pattern)) for one in pair)
    assert mine - OURS == other & known
    known = set(pair[0].run(b"CONFIG", b"GET", b"*").split(b"\r\n")[2::4])
    mine, other = (set(one.run(b"CONFIG", b"GET", pattern).split(b"\r\n")[2::4]) for one in pair)
    assert mine == other & known


def test_a_pattern_without_end_is_refused(node: Node) -> None:
    with RawConnection(node.port) as ours:
        for sent in ((b"COMMAND", b"LIST", b"FILTERBY", b"PATTERN"), (b"CONFIG", b"GET", b"*")):
            assert ours.run(*sent, b"[" * 50_000) == b"-ERR patterns have at most 16384 bytes here\r\n"


def test_client_info_has_the_fields_of_redis(pair: tuple[RawConnection, RawConnection]) -> None:
    """Client libraries look for each by its name; also in what ACL LOG says about a client."""
    ours, theirs = (fields(one.run(b"CLIENT", b"INFO")) for one in pair)
    assert ours.pop(b"watch") == b"0" and list(ours) == [*theirs, *LATER_CLIENT_FIELDS]
    same = (b"name", b"flags", b"db", b"multi", b"argv-mem", b"events", b"cmd", b"user", b"redir", b"resp")
    assert [ours[name] for name in same] == [theirs[name] for name in same]
    for one in pair:
        one.run(b"AUTH", b"nosuch", b"x")
    ours, theirs = (fields(one.run(b"ACL", b"LOG", b"1")) for one in pair)
    assert ours.pop(b"watch") == b"0" and list(ours) == [*theirs, *LATER_CLIENT_FIELDS]
    assert ours[b"cmd"] == theirs[b"cmd"] == b"auth"


def fields(reply: bytes) -> dict[bytes, bytes]:
    """Of the line about a client in the reply."""
    (line,) = (line for line in reply.split(b"\r\n") if line.startswith(b"id="))
    return dict(pair.split(b"=") for pair in line.split())


def words_of(reply: bytes) -> set[bytes]:
    return set(reply.split(b"\r\n")[2::2])


def sets_sorted(reply: bytes) -> list[bytes]:
    """Lines of a reply with those of flags and categories, which have no order, sorted where they are neighbours."""
    found: list[bytes] = []
    for line in reply.split(b"\r\n"):
        found.append(line)
        at = len(found) - 1
        while line[:1] == b"+" and at and found[at - 1][:1] == b"+" and found[at - 1] > found[at]:
            found[at - 1], found[at] = found[at], found[at - 1]
            at -= 1
    return found


def test_all_writes_are_on_this_disk(node: Node) -> None:
    with RawConnection(node.port) as client:
        assert client.run(b"WAITAOF", b"1", b"2", b"0") == b"*2\r\n:1\r\n:0\r\n"
        for wrong in (b"2 0 0", b"x 0 0", b"0 -1 0", b"0 0 -1", b"0 0 x"):
            assert client.run(b"WAITAOF", *wrong.split()).startswith(b"-ERR")


def test_what_covers_the_node(node: Node, pair: tuple[RawConnection, RawConnection]) -> None:
    """DBSIZE, KEYS, SCAN and RANDOMKEY: all keys on the shared port, each worker's own on its port."""
    ours, _ = pair
    names = {b"key:%d" % i for i in range(500)}
    ours.pipeline([(b"SET", name, b"1") for name in names])
    assert scan_all(ours) == names == words_of(ours.run(b"KEYS", b"*"))
    assert ours.run(b"DBSIZE") == b":500\r\n"
    assert ours.run(b"RANDOMKEY").split(b"\r\n")[1] in names
    parts = []
    for port in node.worker_ports:
        with RawConnection(port) as worker:
            parts.append(scan_all(worker))
            assert words_of(worker.run(b"KEYS", b"key:*")) == parts[-1]
            assert worker.run(b"DBSIZE") == b":%d\r\n" % len(parts[-1])
    assert len(parts[0]) + len(parts[1]) == 500 and parts[0] | parts[1] == names


def scan_all(connection: RawConnection) -> set[bytes]:
    found, cursor = set(), b"0"
    for _ in range(10_000):
        lines = connection.run(b"SCAN", cursor, b"COUNT", b"20").split(b"\r\n")
        cursor = lines[2]
        assert int(cursor) < 1 << 53  # clients keep it as a double
        found |= set(lines[5::2])
        if cursor == b"0":
            return found
    raise AssertionError("SCAN does not end")
