"""Functions: taken and run as by Redis, known everywhere once they are loaded, and kept like keys."""

import os
import signal
from pathlib import Path

import pytest
import redis

from tests.process.node import Node, wait_for
from tests.process.test_backup import run
from tests.process.test_transactions import any_node, node, two_workers
from tools.support.raw import RawConnection

__all__ = ["any_node", "node", "two_workers"]
pytestmark = pytest.mark.process

LIBRARIES = Path(__file__).with_name("functions.lua").read_text().split("\n----\n")[1:]
CALLS = """FCALL told 2 a b c / FCALL told 0 / FCALL told x / FCALL told -1 / FCALL told 3 a / FCALL none 0
FCALL none x / FCALL TOLD 1 a / FCALL incr 1 n / FCALL liar 1 n / FCALL_RO incr 1 n / FCALL_RO liar 1 n
FCALL only 1 n / FCALL_RO only 1 n / FCALL fails 0 / FCALL refuses 0 / FCALL globals 0 / FCALL sets 0
FCALL registers 0 / FCALL calls 0 get n / FCALL calls 0 get / FCALL calls 0 no / FCALL calls 0 fcall told 0
FCALL calls 0 eval x 0 / FCALL calls 0 function list / FCALL catches 0 lpush n 1 / FCALL json 1 a b
FCALL map 0 / MULTI / FCALL incr 1 n / FCALL none 0 / FUNCTION STATS / EXEC / FUNCTION STATS / FUNCTION KILL
FUNCTION LIST LIBRARYNAME o* WITHCODE / FUNCTION LIST LIBRARYNAME / FUNCTION LIST no
FUNCTION LIST LIBRARYNAME no / FUNCTION FLUSH no / FUNCTION DELETE no / FUNCTION RESTORE x
FUNCTION RESTORE x no / FUNCTION LOAD no x / FUNCTION DELETE many / FCALL incr 1 n / FUNCTION STATS / FUNCTION
FUNCTION NO / COMMAND GETKEYS FCALL f 2 a b c"""
PLAIN = b"#!lua name=%s\nredis.register_function('%s', function(keys) return redis.call('incr', keys[1]) end)"


@pytest.mark.parametrize("version", [b"2", b"3"])
def test_libraries_and_functions_are_those_of_redis(any_node: Node, redis_port: int, version: bytes) -> None:
    sent = [(b"HELLO", version), (b"FLUSHALL",), (b"FUNCTION", b"FLUSH")]
    sent += [(b"FUNCTION", b"LOAD", text.encode()) for text in LIBRARIES]
    sent += [tuple(words.encode().split()) for words in CALLS.replace("\n", " / ").split(" / ")]
    with RawConnection(any_node.port) as ours, RawConnection(redis_port) as theirs:
        for one in sent:
            got, expected = ours.run(*one), theirs.run(*one)
            assert got == expected or one[0] == b"HELLO", f"{one}\nours   {got!r}\ntheirs {expected!r}"


def test_dumps_go_to_redis_and_back(any_node: Node, redis_port: int) -> None:
    """Redis compresses the texts."""
    with RawConnection(any_node.port) as ours, RawConnection(redis_port) as theirs:
        for there, here in ((theirs, ours), (ours, theirs)):
            for one in (there, here):
                one.run(b"FUNCTION", b"FLUSH", b"ASYNC")
            there.run(b"FUNCTION", b"LOAD", PLAIN % (b"one", b"f") + b" -- again" * 400)
            there.run(b"FUNCTION", b"LOAD", PLAIN % (b"two", b"g"))
            payload = b"".join(there.run(b"FUNCTION", b"DUMP").partition(b"\r\n")[2:])[:-2]
            for policy in ((), (), (b"REPLACE",), (b"APPEND",), (b"FLUSH",)):
                got = here.run(b"FUNCTION", b"RESTORE", payload, *policy)
                adds = policy in ((), (b"APPEND",))
                assert got == b"+OK\r\n" or (adds and got.endswith(b"already exists\r\n"))
            assert here.run(b"FCALL", b"f", b"1", b"n").startswith(b":")
            damaged = payload[:-1] + bytes([payload[-1] ^ 1])
            assert here.run(b"FUNCTION", b"RESTORE", damaged, b"FLUSH").startswith(b"-ERR DUMP payload")
            assert here.run(b"FCALL", b"g", b"1", b"n").startswith(b":")


def test_a_change_holds_on_every_connection_at_once(two_workers: Node) -> None:
    with RawConnection(two_workers.port) as one:
        one.run(b"FUNCTION", b"FLUSH")
        others = [RawConnection(port) for port in two_workers.worker_ports]
        for number in range(20):
            text = b"#!lua name=l\nredis.register_function('f', function() return %d end)" % number
            assert one.run(b"FUNCTION", b"LOAD", b"REPLACE", text) == b"$1\r\nl\r\n"
            assert [other.run(b"FCALL", b"f", b"0") for other in others] == [b":%d\r\n" % number] * 2
        for other in others:
            other.close()


def test_they_run_over_keys_of_all_workers_and_outlive_deaths(two_workers: Node, tmp_path: Path) -> None:
    text = (
        "#!lua name=l\nredis.register_function('both', function(keys) "
        "return redis.call('incr', keys[1]) + redis.call('incr', keys[2]) end)"
    )
    with two_workers.client() as client:
        client.flushall()
        client.function_flush()
        client.function_load(text)
        assert [client.fcall("both", 2, f"a:{i}", f"b:{i}") for i in range(12)] == [2] * 12
        for name, pid in two_workers.pids().items():
            if name.startswith("worker"):
                os.kill(pid, signal.SIGKILL)

        def again() -> bool:
            try:
                client.fcall("both", 2, "a:9", "b:9")  # other keys, because a call that fails may have counted
                return client.dbsize() == 24
            except redis.RedisError as error:
                assert "Function not found" not in str(error)
                return False

        wait_for(again, "the functions of before")
        assert client.fcall("both", 2, "a:0", "b:0") == 4
    done = run("backup", tmp_path / "copy", "--data-dir", two_workers.data_dir)
    assert done.returncode == 0, done.stderr
    done = run("restore", tmp_path / "copy", "--data-dir", tmp_path / "data")
    assert done.returncode == 0, done.stderr
    with Node(tmp_path) as other, other.start().client() as client:
        assert client.fcall("both", 2, "a:1", "b:1") == 4


@pytest.mark.parametrize(
    ("body", "is_refused"),
    [
        ("last = last + 1", True),
        ("count()", True),
        ("state.seen[keys[1]] = true", True),
        ("state.name = 'other'", True),
        ("last = last + 1 last = last - 1", False),
        ("local own = {state, count} own[3] = state.name .. last collectgarbage()", False),
    ],
)
def test_a_function_that_changes_its_library_is_rolled_back(two_workers: Node, body: str, is_refused: bool) -> None:
    library = f"""#!lua name=stateful
        local last, state = 0, {{seen = {{}}, name = 'first'}}
        local function count() last = last + 1 end
        redis.register_function('stateful', function(keys) {body} return redis.call('INCR', keys[1]) end)"""
    with RawConnection(two_workers.port) as client:
        client.pipeline([(b"DEL", b"calls"), (b"FUNCTION", b"LOAD", b"REPLACE", library.encode())])
        reply = client.run(b"FCALL", b"stateful", b"1", b"calls")
        assert b"changed a variable" in reply if is_refused else reply == b":1\r\n"
        assert client.run(b"EXISTS", b"calls") == b":%d\r\n" % (not is_refused)
