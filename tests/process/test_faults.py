"""Processes die, stop and return under load: nothing acknowledged is lost, nothing happens twice, the other cores serve
on.

Each test runs a whole node with two workers; seeds are printed with every failure.
"""

# Proves: M45

from __future__ import annotations

import os
import random
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.process.node import REPLY_S, Node, retried, wait_for
from tests.process.recorder import REPLY_SECONDS_MAX, Recorder
from tests.process.scene import key_of_worker, new_node, shared_connection, start_recorded_load
from tests.process.seccomp import filtered
from tests.seeds import run_seed
from tools.support.cluster import alive
from tools.support.wire import ErrorReply

RESTART_SECONDS_MAX = 30.0
PARENT_DEATH_SECONDS_MAX = 30.0


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    """Two workers, not started yet, so that a test can set its environment first."""
    with new_node(tmp_path) as found:
        yield found


@pytest.fixture
def seed() -> int:
    return run_seed()


def stop_and_kill(pid: int, recorder: Recorder, *serving: int) -> None:
    """The ports must serve while the process stands still, so they do not wait for it or its successor."""
    os.kill(pid, signal.SIGSTOP)
    try:
        for port in serving:
            recorder.wait_acked(50, RESTART_SECONDS_MAX, port)
    finally:
        os.kill(pid, signal.SIGKILL)


# Proves: P1
def test_killed_worker_loses_nothing_and_the_other_serves_on(node: Node, seed: int) -> None:
    node.start()
    recorder = start_recorded_load(node, seed)
    for victim in random.Random(seed).choices((0, 1), k=3):
        before = node.pids()
        stop_and_kill(before[f"worker-{victim}"], recorder, node.worker_ports[1 - victim])
        recorder.wait_acked(200, RESTART_SECONDS_MAX, node.worker_ports[victim])
        after = node.pids()
        assert after[f"worker-{victim}"] != before[f"worker-{victim}"]
        assert after[f"worker-{1 - victim}"] == before[f"worker-{1 - victim}"]
    recorder.wait_acked(300)
    recorder.stop()
    recorder.verify(node.port)


# Proves: P2b
def test_killed_control_does_not_touch_data_traffic(node: Node, seed: int) -> None:
    node.start()
    recorder = start_recorded_load(node, seed)
    before = node.pids()
    stop_and_kill(before["control"], recorder, *node.worker_ports)
    wait_for(lambda: node.pids().get("control") not in (None, before["control"]), "control restarted")
    recorder.wait_acked(300)
    recorder.stop()
    assert recorder.acked() == len(recorder.history), "a write failed"
    recorder.verify(node.port)
    after = node.pids()
    assert {role: pid for role, pid in before.items() if role != "control"} == {
        role: pid for role, pid in after.items() if role != "control"
    }


# Proves: P2
def test_killed_supervisor_takes_its_children_along_and_a_new_one_finds_everything(node: Node, seed: int) -> None:
    node.start()
    recorder = start_recorded_load(node, seed)
    for _ in range(2):
        children = list(node.pids().values())
        node.signal(signal.SIGKILL)
        node.wait(PARENT_DEATH_SECONDS_MAX)
        wait_for(lambda: not any(map(alive, children)), "children died", PARENT_DEATH_SECONDS_MAX)  # noqa: B023
        node.start()
        recorder.wait_acked(300)
    recorder.stop()
    recorder.verify(node.port)


# Proves: P1b
def test_write_in_flight_to_a_dying_worker_is_unknown_or_retryable_never_silent(node: Node) -> None:
    node.start()
    key = key_of_worker(node, 0)
    with shared_connection(node, 1, REPLY_SECONDS_MAX) as link:
        assert link.call("SET", key, "before") == b"OK"
        victim = node.pids()["worker-0"]
        os.kill(victim, signal.SIGSTOP)
        link.send(("SET", key, "during"), ("GET", key), ("PING",))
        os.kill(victim, signal.SIGKILL)
        write, read, pong = link.read(), link.read(), link.read()
        assert (isinstance(write, ErrorReply) and write.kind in ("UNKNOWN", "TRYAGAIN", "DEADLINE")) or write == b"OK"
        assert read in (b"before", b"during") or (
            isinstance(read, ErrorReply) and read.kind in ("TRYAGAIN", "DEADLINE")
        )
        assert pong == b"PONG"
    with shared_connection(node, 1, REPLY_SECONDS_MAX) as link:
        wait_for(
            lambda: link.call("GET", key) in (b"before", b"during"), "the key is readable again", RESTART_SECONDS_MAX
        )
        final = link.call("GET", key)
        assert final == b"during" if write == b"OK" else final in (b"before", b"during")
        if isinstance(write, ErrorReply) and write.kind != "UNKNOWN":
            assert final == b"before", f"answered {write} and applied all the same"


# Proves: P5
def test_stopped_worker_means_deadline_errors_in_time_and_others_unharmed(node: Node, seed: int) -> None:
    node.start()
    foreign, own = key_of_worker(node, 0), key_of_worker(node, 1)
    with shared_connection(node, 1, REPLY_S) as link, shared_connection(node, 1, REPLY_S) as other:
        assert retried(lambda: node.client().set(foreign, "before"))
        victim = node.pids()["worker-0"]
        os.kill(victim, signal.SIGSTOP)
        try:
            link.send(("SET", foreign, "during"), ("GET", foreign))
            assert other.call("SET", own, "x") == b"OK" and other.call("GET", own) == b"x"
            replies = [link.read(), link.read()]
        finally:
            os.kill(victim, signal.SIGCONT)
        for reply in replies:
            assert isinstance(reply, ErrorReply) and reply.kind in ("DEADLINE", "UNKNOWN", "TRYAGAIN"), reply
        refused = isinstance(replies[0], ErrorReply) and replies[0].kind != "UNKNOWN"
        assert link.socket.recv(1) == b"", "no command may follow the lost write"
        wait_for(lambda: other.call("GET", foreign) in (b"before", b"during"), "the stopped one serves")
        assert other.call("GET", foreign) in ((b"before",) if refused else (b"before", b"during"))


# Proves: P5
def test_hung_worker_is_replaced(node: Node, seed: int) -> None:
    node.settings["supervise.stall_ms"] = 4000  # healthy processes must stay below it on a busy machine
    node.start()
    recorder = start_recorded_load(node, seed)
    victim = node.pids()["worker-1"]
    os.kill(victim, signal.SIGSTOP)
    wait_for(lambda: node.pids().get("worker-1") not in (None, victim), "the hung worker was replaced")
    recorder.wait_acked(200, RESTART_SECONDS_MAX, node.worker_ports[1])
    recorder.stop()
    recorder.verify(node.port)


# Proves: S18
def test_io_uring_forbidden_still_keeps_what_it_acknowledges(node: Node, seed: int) -> None:
    with filtered(denied=["io_uring_setup"]) as (call, _):
        call(node.start)
        recorder = start_recorded_load(node, seed)
        os.kill(node.pids()["worker-0"], signal.SIGKILL)
        recorder.wait_acked(200, RESTART_SECONDS_MAX, node.worker_ports[0])
        recorder.stop()
        recorder.verify(node.port)
    assert "the log is written by a thread" in node.log()
