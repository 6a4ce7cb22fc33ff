"""VSIM on large sets, which the vector process answers: a client sees its own writes, whatever happens."""

import os
import random
import signal
import struct
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from nodedb_node.native.timeouts import derive_timeouts
from tests.process.node import Node, wait_for
from tests.process.test_once import new_token
from tests.seeds import run_seed
from tools.support import live
from tools.support.wire import Connection, ErrorReply
from workers.engines.vectors import service

pytestmark = pytest.mark.process

Command = tuple[bytes | str | int, ...]
LARGE = 50
SETTINGS: dict[str, object] = {"index.vector_set_members_min": LARGE, "clients.deadline_ms": 60_000}


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with Node(tmp_path_factory.mktemp("node"), SETTINGS, workers=2) as one:
        yield one.start()


@pytest.fixture
def node(running: Node) -> Iterator[Node]:
    yield running
    running.client().flushall()
    wait_for(lambda: running.metric("vector_set_bytes") == 0, "the copies to be freed")


def vector_processes(node: Node) -> list[int]:
    return [pid for parent in node.pids().values() for pid, name in live.children(parent).items() if "vector" in name]


def vector(rng: random.Random, dimension: int = 8) -> Command:
    return "FP32", struct.pack(f"{dimension}f", *(rng.gauss(0, 1) for _ in range(dimension)))


def fill(link: Connection, key: str, rng: random.Random, members: int, dimension: int = 8) -> None:
    added = (("VADD", key, *vector(rng, dimension), n, "SETATTR", f'{{"n":{n}}}') for n in range(members))
    assert link.pipeline(added) == [1] * members


def copied(node: Node, link: Connection, key: str, member: int = 0) -> None:
    """Returns once the vector process answers for the set."""
    before = node.metric("vector_set_queries_total")
    ask = "VSIM", key, "ELE", member
    wait_for(lambda: link.call(*ask) and node.metric("vector_set_queries_total") > before, "the set to be copied")


def linked(node: Node, link: Connection, key: str, members: int) -> None:
    copied(node, link, key, members - 1)
    wait_for(lambda: node.metric("vector_set_linked") == members, "the graph to be built", 60)


def recall(link: Connection, key: str, rng: random.Random, *options: str | int) -> float:
    """Every answer is whole, and has the exact scores."""
    found = 0
    for _ in range(20):
        ask = "VSIM", key, *vector(rng), "WITHSCORES", *options
        near, exact = link.pipeline([(*ask, "EF", 20), (*ask, "COUNT", 100, "TRUTH")])
        scores = dict(zip(exact[::2], exact[1::2], strict=True))
        assert len(near) == 20 and [scores[name] for name in near[::2]] == near[1::2]
        found += len({*near[::2]} & {*exact[:20:2]})
    return found / 200


@pytest.mark.parametrize(
    ("before", "after", "db"), [((), (), 0), (("REDUCE", 6), ("NOQUANT",), 3), ((), ("BIN",), 0)], ids=str
)
def test_a_query_sees_the_writes_before_it_and_none_behind_it(
    node: Node, before: Command, after: Command, db: int
) -> None:
    """The set is too small for its graph to be used, so the process must give the exact answers."""
    rng = random.Random(run_seed())

    def add(key: str, member: int) -> Command:
        numbers = rng.choice((vector(rng), ("VALUES", 8, *(rng.randint(-9, 9) for _ in range(8)))))
        return "VADD", key, *before, *numbers, member, *after, "SETATTR", f'{{"n":{rng.randrange(9)}}}'

    def write() -> list[Command]:
        member = rng.randrange(1, 150)
        one = rng.choice((add("{v}", member), ("VREM", "{v}", member), ("VSETATTR", "{v}", member, '{"n":1}')))
        script = "return redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))"
        ways = (
            [one],
            [one],
            [("MULTI",), one, ("SET", "far", 1), ("EXEC",)],
            [("EVAL", script, 1, "{v}", one[0], *one[2:])],
        )
        return rng.choice((*ways, [("EXPIRE", "{v}", 1000)]))

    def ask() -> Command:
        options = ("WITHSCORES",), ("WITHATTRIBS",), ("COUNT", 200), ("EPSILON", "0.3"), ("FILTER", ".n < 4")
        target = rng.choice((vector(rng), ("ELE", rng.randrange(150))))
        return "VSIM", "{v}", *target, *(word for option in rng.sample(options, 3) for word in option)

    replacements: list[list[Command]] = [
        [("RENAME", "{v}", "{v}old"), add("{v}old", 999), ("RENAME", "{v}old", "{v}")],
        [("COPY", "{v}spare", "{v}", "REPLACE")],
        [("COPY", "{v}spare", "far away"), ("RENAME", "far away", "{v}")],
        *([gone, ("COPY", "{v}spare", "{v}")] for gone in (("DEL", "{v}"), ("PEXPIREAT", "{v}", 1))),
        [("FLUSHDB",)],
    ]
    with Connection(node.port) as link:
        link.pipeline([("SELECT", db), *(add(key, n) for key in ("{v}", "{v}spare") for n in range(150))])
        for replacement in replacements:
            copied(node, link, "{v}")
            commands = list[Command]()
            for step in [*(write() for _ in range(25)), *([one] for one in replacement)]:
                commands += [*step, query := ask(), (*query, "TRUTH")]
            replies = link.pipeline(commands)
            for at, command in enumerate(commands):
                assert command[-1] != "TRUTH" or repr(replies[at - 1]) == repr(replies[at]), commands[at - 2]
                assert command[0] == "VSIM" or not isinstance(replies[at], ErrorReply), command
    assert node.metric("vector_set_refusals_total") == 0


def test_errors_protocols_and_rights_are_those_of_the_worker(node: Node) -> None:
    with Connection(node.port) as link:
        fill(link, "v", random.Random(1), LARGE)
        copied(node, link, "v")
        for words in (("ELE", "none"), ("VALUES", 1, 1), ("ELE", 0, "FILTER", ".n >"), ("ELE", 0, "EF", 0)):
            there, here = link.pipeline([("VSIM", "v", *words), ("VSIM", "v", *words, "TRUTH")])
            assert isinstance(there, ErrorReply) and str(there) == str(here)
        for words in (("VALUES", 99, 1), ("VALUES", -9, 1), ("REDUCE", 1, "VALUES"), ("FP32", "x", 0)):
            kept = link.call("ONCE", new_token(), "VADD", "v", *words)  # a write, since the error is stored
            assert str(kept) == "ERR invalid vector specification"
        link.pipeline([("ACL", "SETUSER", "other", "on", "nopass", "+@all", "~w*"), ("AUTH", "other", "x")])
        assert str(link.call("VSIM", "v", "ELE", 0)).startswith("NOPERM")
    sets, options = node.client(protocol=3).vset(), {"with_scores": True, "with_attribs": True}
    assert sets.vsim("v", "0", **options) == sets.vsim("v", "0", truth=True, **options)


# Proves: M18
def test_a_graph_finds_nearly_all_neighbours_and_never_too_few(node: Node) -> None:
    rng = random.Random(run_seed())
    with Connection(node.port) as link:
        fill(link, "v", rng, 3000)
        linked(node, link, "v", 3000)
        link.pipeline(("VREM", "v", n) for n in range(0, 3000, 3))
        link.pipeline(("VADD", "v", *vector(rng), n) for n in range(1, 3000, 6))
        assert recall(link, "v", rng) > 0.9
        assert recall(link, "v", rng, "FILTER", ".n % 2 == 0") > 0.9
        assert recall(link, "v", rng, "FILTER", ".n < 20") == 1
        assert not any(int(name) % 3 == 0 for name in link.call("VSIM", "v", "ELE", 1, "COUNT", 100, "EF", 1))
        new = vector(rng)
        assert link.pipeline([("VADD", "v", *new, "new"), ("VSIM", "v", *new, "COUNT", 1, "EF", 20)])[1] == [b"new"]


def test_exact_queries_stay_in_the_worker(node: Node) -> None:
    with Connection(node.port) as link:
        fill(link, "v", random.Random(1), LARGE)
        copied(node, link, "v")
        ask, before = ("VSIM", "v", "ELE", 0), node.metric("vector_set_queries_total")
        script = "EVAL", "return redis.call('VSIM', KEYS[1], 'ELE', 0)", 1, "v"
        replies = link.pipeline([(*ask, "TRUTH"), (*ask, "NOTHREAD"), script, ("MULTI",), ask, ("EXEC",)])
        assert replies[:3] == replies[5] * 3 and node.metric("vector_set_queries_total") == before


def test_the_worker_answers_for_a_process_that_dies(node: Node) -> None:
    """Each query has its own connection, because a slow command may delay the next one of its client."""
    with Connection(node.port) as link, Connection(node.port) as same, Connection(node.port) as changed:
        for key in ("{v}same", "{v}changed"):
            fill(link, key, random.Random(1), LARGE + 1)
            copied(node, link, key)
        exact, pids = link.call("VSIM", "{v}same", "ELE", 0, "TRUTH"), vector_processes(node)
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        same.send(("INCR", "{v}sent"), ("VSIM", "{v}same", "ELE", 0))
        changed.send(("INCR", "{v}sent"), ("VSIM", "{v}changed", "ELE", 0))
        assert {same.read(), changed.read()} == {1, 2} and link.call("VREM", "{v}changed", 0) == 1
        for pid in pids:
            os.kill(pid, signal.SIGKILL)
        assert same.read() == exact and str(changed.read()).startswith("TRYAGAIN")
        assert link.call("VSIM", "{v}same", "ELE", 0) == exact
        copied(node, link, "{v}changed", 1)
        assert b"0" not in link.call("VSIM", "{v}changed", "ELE", 1, "COUNT", 100)


def test_a_process_that_leaves_questions_open_is_ended(monkeypatch: pytest.MonkeyPatch) -> None:
    engine, link, host = Mock(take_messages=lambda: (b"question", False)), Mock(full=False), Mock()
    monkeypatch.setattr(service, "VectorSetsEngine", lambda *_: engine)
    host.engine.timeouts = derive_timeouts(4000)
    sets = service.VectorSetService(host, Mock())
    sets._process.link = link

    def wait(seconds: float) -> None:
        while seconds > 0:
            after_s, check = host.loop.call_later.call_args.args
            seconds -= after_s
            check()

    sets.send_if_pending()
    wait(2)
    sets._on_answers(b"answer")
    wait(2)
    assert not link.close.called
    wait(0.5)
    assert link.close.called


def test_a_set_without_room_for_its_copy_stays_exact(tmp_path: Path) -> None:
    with Node(tmp_path, SETTINGS | {"index.memory_bytes_max": 1 << 20}) as node, Connection(node.start().port) as link:
        link.pipeline(("VADD", "v", "FP32", struct.pack("f", n - 30) * 8192, n, "NOQUANT") for n in range(LARGE))
        ask = "VSIM", "v", "ELE", 0
        wait_for(lambda: link.call(*ask) and node.metric("vector_set_refusals_total") == 1, "the refusal")
        assert link.call(*ask) == link.call(*ask, "TRUTH") and node.metric("vector_sets") == 0
        fill(link, "small", random.Random(1), LARGE)
        copied(node, link, "small")


def test_graphs_outlast_a_restart_and_go_with_their_owners(tmp_path: Path) -> None:
    rng, shape = (
        random.Random(run_seed()),
        ("TYPE", "FLOAT32", "DIM", 2, "DISTANCE_METRIC", "L2", "EF_CONSTRUCTION", 20),
    )

    def saved() -> list[str]:
        return sorted(path.parent.name for path in live.files(tmp_path, "data/*/*/hnsw/*/*") if not path.suffix)

    with Node(tmp_path, SETTINGS) as node:
        with Connection(node.start().port) as link:
            assert link.call("FT.CREATE", "i", "SCHEMA", "v", "VECTOR", "HNSW", 8, *shape) == b"OK"
            for first in range(0, 10_500, 500):
                link.pipeline(("HSET", n, "v", vector(rng, 2)[1]) for n in range(first, first + 500))
            for key, members in (("kept", 1000), ("deleted", LARGE)):
                fill(link, key, rng, members)
                copied(node, link, key)
            wait_for(lambda: saved() == ["indexes", "sets", "sets"], "the graphs to be saved")
            for pid in vector_processes(node):  # so that it deletes no file
                os.kill(pid, signal.SIGSTOP)
            link.pipeline([("DEL", "deleted"), *(("VREM", "kept", n) for n in range(100))])
        node.kill()
        with Connection(node.start().port) as link:
            for kind in ("indexes", "sets"):
                node.wait_log(f"a saved HNSW graph is used.*{kind}")
            wait_for(lambda: node.metric("vector_set_linked") == 900, "the members to have their nodes")
            wait_for(lambda: node.client().ft("i").info()["vectors_in_graph"] == 10_500, "the documents to have theirs")
            assert recall(link, "kept", rng) > 0.9 and saved() == ["indexes", "sets"]
            assert link.pipeline([("FT.DROPINDEX", "i"), ("DEL", "kept")]) == [b"OK", 1]
            wait_for(lambda: not saved(), "the files to be deleted")
