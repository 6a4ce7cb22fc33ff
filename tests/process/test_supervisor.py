"""The supervisor with toy children: deaths, restarts, signals, limits, and every refusal to start."""

# Proves: M19, M34, M39, M45

import ctypes
import json
import os
import signal
import socket
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.process.node import ROOT, Node, wait_for
from tools.support.cluster import alive

TOY = (str(ROOT / "tests/process/toy_node.py"),)
PTRACE_SEIZE = 0x4206


@pytest.fixture
def toy(tmp_path: Path) -> Iterator[Node]:
    with Node(tmp_path, workers=2, program=TOY) as node:
        yield node


def test_children_die_with_a_killed_supervisor(toy: Node) -> None:
    pids = list(toy.start().pids().values())
    assert len(pids) == 3
    os.kill(toy.pid, signal.SIGKILL)
    wait_for(lambda: not any(alive(pid) for pid in pids), "children to die")


# Proves: P2
def test_even_a_stopped_child_dies_with_the_supervisor(toy: Node) -> None:
    pid = toy.start().pids()["worker-1"]
    os.kill(pid, signal.SIGSTOP)
    os.kill(toy.pid, signal.SIGKILL)
    wait_for(lambda: not alive(pid), "the stopped child to die")


def test_a_child_that_the_supervisor_has_inherited_is_reaped(tmp_path: Path) -> None:
    """As an orphan is inherited by process 1."""
    inherits = "import os, sys; print('orphan', os.posix_spawnp('sleep', ['sleep', '600'], {}), file=sys.stderr)"
    program = ("-c", f"{inherits}; os.execv(sys.executable, [sys.executable, *sys.argv[1:]])", *TOY)
    with Node(tmp_path, program=program).start() as node:
        orphan = int(node.log().partition("orphan ")[2].split()[0])
        os.kill(orphan, signal.SIGKILL)
        wait_for(lambda: not Path(f"/proc/{orphan}").exists(), "the zombie to be reaped")
        assert node.stop() == 0 and not node.find_log("child died")


def test_sigterm_ends_the_node_with_code_0(toy: Node) -> None:
    toy.start()
    assert toy.stop(10.0) == 0
    assert toy.find_log("msg=stopped")


def test_a_deaf_child_is_killed_when_draining_took_too_long(toy: Node) -> None:
    toy.extra_env["TOY_WORKER_1"] = "deaf"
    toy.settings["supervise.drain_ms"] = 300
    toy.start()
    assert toy.stop(5.0) == 0
    assert toy.find_log('msg="child killed" child=worker-1 why="not drained in time"')


# Proves: S14b
def test_a_killed_child_that_cannot_end_is_waited_for_in_peace(toy: Node) -> None:
    """As one has it whose sync hangs in the kernel; here it waits for whoever traces it, which is this test."""
    toy.settings["supervise.drain_ms"] = 300
    pid = toy.start().pids()["worker-1"]
    assert ctypes.CDLL(None).ptrace(PTRACE_SEIZE, pid, 0, 0) == 0
    toy.signal(signal.SIGTERM)
    toy.wait_log('msg="child killed" child=worker-1')
    before_s = cpu_s(toy.pid)
    time.sleep(1.5)
    assert cpu_s(toy.pid) - before_s < 0.2
    assert toy.log().count('msg="child killed" child=worker-1') == 1
    os.waitpid(pid, 0)
    assert toy.wait(5.0) == 0


def cpu_s(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def test_a_second_signal_quits_at_once(toy: Node) -> None:
    toy.extra_env["TOY_CONTROL"] = "deaf"
    toy.start()
    toy.signal(signal.SIGINT)
    toy.wait_log("msg=stopping")
    toy.signal(signal.SIGTERM)
    assert toy.wait(10.0) == 0
    assert toy.find_log('why="second signal"')


def test_a_node_stops_when_its_unready_time_is_over(toy: Node) -> None:
    toy.settings["supervise.unready_ms"] = 500
    toy.start()
    began_s = time.monotonic()
    assert toy.stop() == 0
    assert time.monotonic() - began_s >= 0.5 and not toy.find_log("child killed")


def test_a_killed_child_is_restarted_with_the_next_generation(toy: Node) -> None:
    toy.start()
    old = toy.pids()
    os.kill(old["worker-0"], signal.SIGKILL)
    new = wait_for(lambda: toy.pids().get("worker-0", old["worker-0"]) != old["worker-0"] and toy.pids(), "a restart")
    assert new["worker-1"] == old["worker-1"] and new["control"] == old["control"]
    assert toy.find_log('msg="child died" child=worker-0 code=-9 restarts=1 restart_in_ms=0')


# Proves: P8
def test_restarts_back_off(toy: Node) -> None:
    toy.settings |= {"supervise.backoff_first_ms": 10, "supervise.backoff_max_ms": 40}
    toy.start()
    for wait_ms in (0, 10, 20, 40, 40):
        pid = wait_for(lambda: toy.pids().get("control"), "control to run")
        os.kill(pid, signal.SIGKILL)
        toy.wait_log(f'msg="child died" child=control .* restart_in_ms={wait_ms}\\b')
        wait_for(lambda pid=pid: toy.pids().get("control", pid) != pid, "control to be restarted")


def test_a_hanging_child_is_killed_and_restarted(toy: Node) -> None:
    toy.extra_env["TOY_WORKER_1"] = "hang"
    toy.settings["supervise.stall_ms"] = 1000
    toy.start()
    toy.wait_log('msg="child killed" child=worker-1 why=stalled')
    toy.wait_log('msg="child died" child=worker-1 code=-9 restarts=1')
    assert not toy.find_log('msg="child killed" child=worker-0')


# Proves: P5b
def test_children_that_were_paused_with_the_supervisor_do_not_count_as_hanging(toy: Node) -> None:
    """As by `docker pause` or a suspend; the supervisor is the first to go on."""
    toy.settings["supervise.stall_ms"] = 1000
    children = toy.start().pids()
    pids = [toy.pid, *children.values()]
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    time.sleep(2.5)
    for pid in pids:
        os.kill(pid, signal.SIGCONT)
        time.sleep(0.1)
    assert toy.stop() == 0
    assert not toy.find_log('msg="child killed"')


# Proves: P8b
def test_a_child_that_cannot_be_started_now_is_started_later(toy: Node, tmp_path: Path) -> None:
    """As while the virtual environment is rebuilt, or at a limit of processes."""
    python, away = tmp_path / "python", tmp_path / "away"
    python.write_text(f'#!/bin/sh\nexec {sys.executable} "$@"\n')
    python.chmod(0o700)
    toy.extra_env["TOY_PYTHON"] = str(python)
    old = toy.start().pids()
    python.rename(away)
    os.kill(old["worker-0"], signal.SIGKILL)
    toy.wait_log('msg="child cannot be started" child=worker-0 .*No such file.* again_in_ms=200')
    away.rename(python)
    new = wait_for(lambda: "worker-0" in toy.pids() and toy.pids(), "a restart")
    assert new["worker-1"] == old["worker-1"] and new["control"] == old["control"]


# Proves: P8
@pytest.mark.parametrize(("code", "expected"), [(65, 65), (74, 74), (1, 70)])
def test_a_node_that_cannot_come_up_gives_up(toy: Node, code: int, expected: int) -> None:
    toy.extra_env["TOY_WORKER_0"] = f"exit:{code}"
    toy.settings["supervise.backoff_first_ms"] = 1
    assert toy.start(wait=False).wait(10.0) == expected
    assert toy.find_log(f'msg="child cannot start; the node gives up" child=worker-0 code={code}')


def test_systemd_is_told(toy: Node, tmp_path: Path) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        address = str(tmp_path / "notify")
        listener.bind(address)
        listener.settimeout(10.0)
        toy.extra_env |= {"NOTIFY_SOCKET": address, "WATCHDOG_USEC": "2000000"}
        toy.start()
        assert listener.recv(64) in (b"READY=1", b"WATCHDOG=1")
        told = wait_for(lambda: listener.recv(64) == b"WATCHDOG=1", "the watchdog to be fed")
        assert told
        assert toy.stop() == 0
        wait_for(lambda: listener.recv(64) == b"STOPPING=1", "the stop to be told")


# ---- refusals: one clear line and an exit code ----


def refused(node: Node, code: int, *words: str, arguments: tuple[str, ...] = ()) -> None:
    assert node.start(*arguments, wait=False).wait(20.0) == code, node.log()
    lines = node.log().splitlines()
    assert len(lines) == 1, lines
    for word in words:
        assert word in lines[0]


# Proves: T5
@pytest.mark.parametrize("flag", ["--port", "--http-port", "--worker-port"])
@pytest.mark.parametrize("reuse", [False, True])
def test_a_port_in_use(toy: Node, flag: str, reuse: bool) -> None:
    with socket.socket() as other:
        if reuse:
            other.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        other.bind(("127.0.0.1", 0))
        other.listen()
        port = str(other.getsockname()[1])
        refused(toy, 69, f"port {port} ", "is in use", flag, arguments=(flag, port))


@pytest.mark.parametrize("flag", ["--peer-port", "--peer-worker-port"])
def test_a_datagram_port_in_use(toy: Node, flag: str) -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as other:
        other.bind(("127.0.0.1", 0))
        port = str(other.getsockname()[1])
        refused(toy, 69, f"port {port} ", "is in use", flag, arguments=(flag, port))


@pytest.mark.parametrize("kind", [socket.SOCK_STREAM, socket.SOCK_DGRAM])
def test_a_port_that_is_about_to_be_free_is_waited_for(toy: Node, kind: socket.SocketKind) -> None:
    """As processes of a node that was killed a moment ago have it: the kernel takes their memory away first."""
    with socket.socket(type=kind) as other:
        other.bind(("127.0.0.1", 0))
        port = str(other.getsockname()[1])
        toy.start("--port" if kind is socket.SOCK_STREAM else "--peer-port", port, wait=False)
        wait_for(lambda: (toy.data_dir / "LOCK").exists(), "the node to begin")
    toy.wait_ready()


def test_a_second_node_on_the_same_ports(toy: Node, tmp_path: Path) -> None:
    toy.start()
    (tmp_path / "second").mkdir()
    with Node(tmp_path / "second", program=TOY) as second:
        second.port = toy.port
        refused(second, 69, f"port {toy.port} ", "is in use")


def test_an_address_of_another_host(toy: Node) -> None:
    refused(toy, 69, "cannot listen on 192.0.2.1", "--bind", arguments=("--bind", "192.0.2.1"))


# Proves: T5
def test_a_locked_directory_names_the_holder(toy: Node, tmp_path: Path) -> None:
    toy.start()
    (tmp_path / "second").mkdir()
    with Node(tmp_path / "second", program=TOY) as second:
        second.data_dir = toy.data_dir
        refused(second, 75, "is locked by process", str(toy.pid))


def test_a_directory_that_cannot_be_made(toy: Node, tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    toy.data_dir = tmp_path / "file" / "data"
    refused(toy, 73, "cannot be used", "Not a directory", "--data-dir")


def test_a_directory_that_cannot_be_written(toy: Node) -> None:
    toy.data_dir = Path("/proc/self/fdinfo") if os.geteuid() == 0 else Path("/usr/share")
    refused(toy, 73, "cannot be used", "--data-dir")


# Proves: S19
def test_a_newer_format(toy: Node) -> None:
    toy.start()
    assert toy.stop() == 0
    file = toy.data_dir / "node.json"
    file.write_text(json.dumps(json.loads(file.read_text()) | {"format": 3}))
    before = file.read_bytes()
    refused(toy, 65, "has format 3, newer than 2")
    assert file.read_bytes() == before


# Proves: S19
def test_somebody_elses_directory(toy: Node) -> None:
    toy.data_dir.mkdir()
    (toy.data_dir / "letters").write_text("")
    refused(toy, 65, "'letters'", "no node.json")


def test_an_interrupted_first_start_is_finished(toy: Node) -> None:
    (toy.data_dir / "layout-1" / "worker-0" / "wal").mkdir(parents=True)
    (toy.data_dir / "layout.tmp").write_text('{"numb')
    toy.start()
    assert toy.stop() == 0


# Proves: T5
def test_an_impossible_core_list(toy: Node) -> None:
    toy.settings |= {"cpu.control_core": 4095}
    refused(toy, 78, "[cpu] control_core = 4095 is not one of the cores allowed")


# Proves: T5
def test_more_workers_than_a_node_can_have(toy: Node) -> None:
    toy.workers = 65
    refused(toy, 78, "[cpu] workers: expected an integer 1..64")


def test_no_core_left(toy: Node) -> None:
    toy.settings |= {"cpu.reserved": sorted(os.sched_getaffinity(0))}
    refused(toy, 78, "[cpu] reserved leaves no core")


# Proves: P8b
def test_children_that_cannot_be_started_at_all(toy: Node) -> None:
    toy.extra_env["TOY_PYTHON"] = "/none/python"
    refused(toy, 71, "/none/python cannot be started: No such file")


def test_python_without_assertions(toy: Node) -> None:
    toy.program = ("-O", *TOY)
    refused(toy, 64, "python -O")


def test_wrong_configuration(toy: Node) -> None:
    (toy.directory / "node.toml").write_text("[clients]\nprot = 1\n")
    refused(
        toy,
        78,
        "node.toml line 2: [clients] prot: no such key; did you mean port?",
        arguments=("--config", "node.toml"),
    )


def test_wrong_option(toy: Node) -> None:
    refused(toy, 64, "--prot", "--help", arguments=("--prot", "1"))


def test_missing_file(toy: Node) -> None:
    refused(toy, 66, "none.toml", "No such file", arguments=("--config", "none.toml"))


def test_identity_stays_and_starts_are_counted(toy: Node) -> None:
    seen = []
    for _ in range(2):
        toy.start()
        assert toy.stop() == 0
        seen.append((toy.data_dir / "node.json").read_text().partition(',"crc32"')[0])
    assert seen[0].replace('"generation":1', '"generation":2') == seen[1]
