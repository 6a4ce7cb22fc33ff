"""Scripts, transactions and commands on keys of several vShards act as in Redis, and copy only what they use.

The witness of a command is the oldest Redis that knows it. For the commands of modules, it is the node itself, on keys
with one hash tag.
"""

import random
import re
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from typing import NamedTuple

import pytest

from tests.clients import reference
from tests.process.cluster import three_nodes
from tests.process.command_costs import ELEMENT_BYTES, FEW, OPERANDS, Case, cases, command, element
from tests.process.node import PATIENT, Node, wait_for
from tools.support.raw import RawConnection, elements, run_command, text, texts
from workers.commands import table
from workers.commands.row import CommandSpec
from workers.frontend.command_syntax import complexity

pytestmark = pytest.mark.process

MANY = 2000
OPERAND_BYTES = MANY * ELEMENT_BYTES
PART_BYTES_MAX, WHOLE_BYTES_MAX = OPERAND_BYTES // 4, OPERAND_BYTES * 12
# These need all of a value, although Redis states O(1). So does every command on a JSON document.
USES_WHOLE_VALUE = {"rename", "renamenx", "dump", "set", "get", "getset", "getdel", "getex", "delifeq", "digest"}
APART = [b"a", b"b"]  # keys of the last and the first worker
CONTENTS = {
    b"string": ["GET @"],
    b"hash": ["HGETALL @"],
    b"set": ["SMEMBERS @"],
    b"zset": ["ZRANGE @ 0 -1 WITHSCORES"],
    b"list": ["LRANGE @ 0 -1"],
    b"stream": ["XLEN @", "XRANGE @ - + COUNT 9", "XPENDING @ g"],
    b"vectorset": ["VCARD @", "VGETATTR @ #5"],
}
Words = list[bytes]


def script(source: str, *words: bytes) -> Words:
    return [b"EVAL", source.encode(), b"2", *APART, *words]


WAYS: dict[str, Callable[[Words], list[Words]]] = {
    "script": lambda words: [script("return redis.pcall(unpack(ARGV))", *words)],
    "alone": lambda words: [words],
    "MULTI": lambda words: [[b"MULTI"], [b"SET", APART[0], b"1"], words, [b"EXEC"]],
}


class Server:
    """A server's keys with one prefix, and their events."""

    def __init__(self, port: int, prefix: str = "") -> None:
        self.link, self._events, self._prefix = RawConnection(port, timeout_s=120), RawConnection(port), prefix
        self._dumps: dict[tuple[str, int], bytes] = {}
        self._intact: dict[str, int] = {}  # the sizes of the operands that no write has used
        self.link.run(b"CONFIG", b"SET", b"notify-keyspace-events", b"KA")
        self._events.run(b"PSUBSCRIBE", b"__keyspace@0__:*")

    def close(self) -> None:
        self.link.close()
        self._events.close()

    def knows(self, row: CommandSpec) -> bool:
        """Whether the command is built in, and scripts may call it."""
        info = elements(self.link.run(b"COMMAND", b"INFO", row.name.encode()))[0]
        return info.startswith(b"*10") and not {b"noscript", b"module"} & set(texts(elements(info)[2]))

    def create(self, name: str, size: int) -> None:
        key = self._prefix + name
        size = size if name.isupper() else FEW
        self._intact.pop(name, None)
        if (name, size) not in self._dumps:
            self._dumps[name, size] = self._build(key, OPERANDS.get(name.lower(), lambda _: [])(size))
        if dump := self._dumps[name, size]:
            assert self.link.run(b"RESTORE", key.encode(), b"0", dump, b"REPLACE") == b"+OK\r\n"
        else:
            self.link.run(b"DEL", key.encode())

    def _build(self, key: str, lines: list[str]) -> bytes:
        """Returns the dump of the value that the lines create, in a database whose events have no subscriber."""
        commands = [command(line, key) for line in ("SELECT 1", *lines, "DUMP @", "DEL @", "SELECT 0")]
        replies = [one for at in range(0, len(commands), 100) for one in self.link.pipeline(commands[at : at + 100])]
        assert not [one for one in replies if one.startswith(b"-")]
        return text(replies[-3]) or b""

    def run(self, case: Case, way: str, size: int) -> dict[str, object]:
        """Returns all that a client can observe."""
        writes = "write" in row_of(case).marks
        for name in case.keys:
            if self._intact.get(name) != size:
                self.create(name, size)
            self._intact[name] = 0 if writes else size
        if writes:
            self.events(case.keys)
        reply = self.link.pipeline(WAYS[way](command(case.line, self._prefix)))[-1]
        reply = elements(reply)[-1] if way == "MULTI" and reply.startswith(b"*") else reply
        shown = reply[:1] if "any" in case.marks else sorted(elements(reply)) if "bag" in case.marks else reply
        if not writes:
            return {"reply": shown}
        contents = {name: self._content(name) for name in case.keys}
        if row_of(case).name == "spop":  # what was popped and what is left add up to the same
            popped = elements(reply) if reply.startswith(b"*") else [reply]
            contents = {name: sorted(content + popped) for name, content in contents.items()}
        return {"reply": shown, "events": self.events(case.keys), **contents}

    def _content(self, name: str) -> list[bytes]:
        key = self._prefix + name
        kind = text(self.link.run(b"TYPE", key.encode())) or b""
        replies = self.link.pipeline([command(line, key) for line in CONTENTS.get(kind, ["DUMP @"])])
        return sorted(elements(replies[0])) if kind in (b"hash", b"set") else replies

    def events(self, names: list[str]) -> dict[str, list[bytes]]:
        """The keys' events since the last call. A write beside each key marks their end."""
        token = random.getrandbits(64)
        ends = {f"{self._prefix}{{{name}}}{token}" for name in names}
        self.link.pipeline([(b"SET", end.encode(), b"1") for end in ends])
        heard: dict[str, list[bytes]] = {}
        while not ends <= heard.keys():
            *_, channel, event = texts(self._events.next())
            heard.setdefault(channel.decode().partition(":")[2], []).append(event)
        return {name: heard.get(self._prefix + name, []) for name in names}


class Tested(NamedTuple):
    """A node or a cluster."""

    __test__ = False
    port: int
    ports: list[int]

    def count(self, name: str) -> int:
        stats = (run_command(port, b"INFO", b"stats", timeout_s=60).decode() for port in self.ports)
        return sum(int(one.partition(f"transactions_{name}:")[2].split()[0]) for one in stats)


@pytest.fixture(
    scope="module", params=["one-worker", "four-workers", pytest.param("cluster", marks=pytest.mark.cluster)]
)
def tested(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Tested]:
    directory = tmp_path_factory.mktemp("costs")
    if request.param != "cluster":
        settings = PATIENT | {"clients.script_ms_max": 5000}
        with Node(directory, settings, workers=1 if request.param == "one-worker" else 4) as node:
            yield Tested(node.start().port, [node.port])
        return
    with three_nodes(directory, CLIENTS_DEADLINE_MS="60000", CLIENTS_SCRIPT_MS_MAX="5000") as cluster:
        wait_for(cluster.leaders_are_balanced, "leaders on all nodes", 120)
        for number in cluster.numbers:
            Server(cluster.port(number)).close()  # enables the events
        yield Tested(cluster.port(1), [cluster.port(number) for number in cluster.numbers])


@pytest.fixture
def ours(tested: Tested) -> Iterator[Server]:
    with closing(Server(tested.port)) as server:
        yield server


@pytest.fixture
def redis7(redis_port: int) -> Iterator[Server]:
    with closing(Server(redis_port)) as server:
        yield server


def row_of(case: Case) -> CommandSpec:
    row = table.find_command(command(case.line))
    assert row, case
    return row


def takes_several_keys(row: CommandSpec) -> bool:
    return len(row.specs) > 1 or any(spec.counted or spec.streams or spec.first != spec.last for spec in row.specs)


def test_no_command_is_left_out() -> None:
    keyed = [row for row in table.ROWS if row.function and row.specs and not row.name.startswith("nd.")]
    assert {row_of(case).name for case in cases()} == {row.name for row in keyed}


def test_only_commands_of_linear_complexity_may_copy_a_whole_operand() -> None:
    for name in {row_of(case).name for case in cases() if "all" in case.marks} - USES_WHOLE_VALUE:
        assert name.startswith("json.") or "N" in re.sub(r"log\(?N", "", complexity(name)), name


Observations = dict[tuple[str, str, int], dict[str, object]]  # by the case's line, the way and the size


@pytest.fixture(scope="module")
def witnessed() -> Observations:
    """Keeps Redis's results, which are the same for every node and cluster under test."""
    return {}


@pytest.mark.parametrize("size", [FEW, MANY])
def test_every_command(tested: Tested, ours: Server, redis7: Server, witnessed: Observations, size: int) -> None:
    wrong: list[str] = []
    total = tested.count("copied_bytes")
    with ExitStack() as stack:
        newer = stack.enter_context(reference.redis_server(version=reference.NEWER))
        redis8 = stack.enter_context(closing(Server(newer)))
        itself = stack.enter_context(closing(Server(tested.port, "{witness}")))
        for case in cases():
            row = row_of(case)
            others = () if "DOC" in case.keys else (redis7, redis8)
            witness = next((server for server in others if server.knows(row)), itself)
            for way in WAYS if takes_several_keys(row) else ["script"]:
                expected = witnessed.get((case.line, way, size)) or witness.run(case, way, size)
                if witness is not itself:
                    witnessed[case.line, way, size] = expected
                elif size == MANY:
                    total = tested.count("copied_bytes")
                found = ours.run(case, way, size)
                copied = tested.count("copied_bytes") - total if size == MANY else 0
                total += copied
                wrong += [
                    f"{case.line}, {way}, {part}: {found[part]!r:.150} instead of {expected[part]!r:.150}"
                    for part in expected
                    if found[part] != expected[part]
                ]
                if copied > (WHOLE_BYTES_MAX if "all" in case.marks else PART_BYTES_MAX):
                    wrong.append(f"{case.line}, {way}: copied {copied} bytes")
    assert not wrong, "\n".join(wrong)


LOOPS = {
    "independent calls": "n = n + redis.call('hstrlen', 'HASH', 'f' .. i) + redis.call('zadd', 'ZSET', i, i)",
    "a chain of reads": "n = tonumber(redis.call('hget', 'HASH', 'f' .. n + 1):sub(1, 5))",
    "pops": "n = n + redis.call('zpopmin', 'ZSET')[2]",
    "moves": "n = n + #redis.call('rpoplpush', 'LIST', 'list')",
    "reads and removals": "n = n + redis.call('zrem', 'ZSET', redis.call('zrange', 'ZSET', 0, 0)[1])",
    "bits": "n = n + redis.call('setbit', 'STRING', i * 3001, 1) + redis.call('getbit', 'STRING', n * 977)",
    "appends": "n = redis.call('append', 'STRING', i) + redis.call('bitcount', 'STRING', -1500, -1) + n",
    "random members": "n = n + #redis.call('spop', 'SET')",
}


@pytest.mark.parametrize("loop", LOOPS)
def test_a_thousand_calls_need_few_requests(tested: Tested, ours: Server, redis7: Server, loop: str) -> None:
    source = f"redis.call('mset', 'a', 1, 'b', 1) local n = 0 for i = 1, 1000 do {LOOPS[loop]} end return n"
    for server in (ours, redis7):
        for name in set(re.findall(r"'([A-Z]+|list)'", source)):
            server.create(name, MANY)
    before = tested.count("page_requests")
    assert ours.link.run(*script(source)) == redis7.link.run(*script(source))
    assert tested.count("page_requests") - before <= 100


def test_a_repeated_run_gets_the_same_time_and_random_numbers(tested: Tested, ours: Server) -> None:
    source = (
        "redis.call('mset', 'a', 1, 'b', 1) local member = redis.call('time')[2] .. math.random() "
        "redis.call('sadd', 'SET', member) return {member, redis.call('srandmember', 'SET')}"
    )
    ours.create("SET", MANY)
    before = tested.count("page_requests")
    members = texts(ours.link.run(*script(source)))
    assert tested.count("page_requests") - before <= 8
    assert texts(ours.link.run(b"SMISMEMBER", b"SET", *members)) == [b"1", b"1"]


def test_a_large_value_that_is_renamed_within_its_vshard_is_not_copied(tested: Tested, ours: Server) -> None:
    ours.create("LIST", MANY)
    before = tested.count("copied_bytes")
    write, read = "redis.call('mset', 'a', 1, 'b', 1) ", "return redis.call('lindex', '{LIST}new', ARGV[1] - 1)"
    renames = script(f"{write} redis.call('rename', 'LIST', '{{LIST}}new') {read}", b"500")
    replies = ours.link.pipeline([renames, script(write + read, b"900")])
    replies.append(ours.link.run(*script(write + read, b"1500")))
    assert list(map(text, replies)) == [element(n).encode() for n in (500, 900, 1500)]
    assert tested.count("copied_bytes") - before < OPERAND_BYTES // 2


def test_commands_around_a_rename_keep_their_events_and_replies(ours: Server, redis7: Server) -> None:
    lines = "MULTI; RPUSH list x; RENAME list new; LMOVE new LIST LEFT LEFT; EXPIRE new 99; SETRANGE text 20000000 x"
    names, seen = ["list", "LIST", "new", "text"], []
    for server in (ours, redis7):
        for name in names:
            server.create(name, MANY)
        server.events(names)
        *replies, refusal = elements(server.link.pipeline([*map(command, lines.split(";")), [b"EXEC"]])[-1])
        seen.append((replies, refusal[:4], server.events(names)))
    assert seen[0] == seen[1]
