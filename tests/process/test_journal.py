"""The journal in running nodes: stopped and killed workers, power cuts, a full disk and the offline commands."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from nodedb_node.storage import journal
from tests.process.loopfs import LoopFilesystem, unavailable
from tests.process.node import Node, wait_for
from tests.process.scene import new_node, start_recorded_load
from tests.process.test_faults_disk import fill_disk, write_until_refused
from tools.support.wire import Connection

WAIT_S = 60.0


@pytest.fixture
def disk() -> Iterator[LoopFilesystem]:
    if unavailable():
        pytest.skip(unavailable())
    with closing(LoopFilesystem(400)) as filesystem:
        yield filesystem


def session_files(node: Node) -> list[Path]:
    return list(node.data_dir.glob(f"layout-*/worker-*/wal/{journal.SESSION_FILE}"))


def test_workers_stop_and_die_while_the_others_write(tmp_path: Path) -> None:
    with new_node(tmp_path, 3, wal__journal="on").start() as node:
        recorder = start_recorded_load(node, seed=1)
        for turn in range(14):
            pid = node.pids()[f"worker-{turn % 3}"]
            os.kill(pid, signal.SIGSTOP)
            recorder.wait_acked(30, WAIT_S, node.worker_ports[(turn + 1) % 3])
            os.kill(pid, signal.SIGKILL if turn >= 12 else signal.SIGCONT)
            recorder.wait_acked(30, WAIT_S, node.worker_ports[turn % 3])
        before = node.metric("journal_appends_total")
        wait_for(lambda: node.metric("journal_appends_total") > before + 50, "the journal to be used again")
        recorder.stop()
        recorder.verify(node.port)
        assert len(session_files(node)) == 3
        attaches = f"from nodedb_node.native import background; assert background.attach_to_node('{node.pid}')"
        subprocess.run([*node.wrapper, node.python, "-c", attaches], env=node.environment(), check=True)  # as a backup
        assert node.stop() == 0 and not session_files(node)


def test_every_reader_replays_the_journal_after_a_power_cut(disk: LoopFilesystem, tmp_path: Path) -> None:
    node = new_node(tmp_path / "node", 2, wal__journal="on")
    node.data_dir = disk.path / "data"
    with node.start():
        recorder = start_recorded_load(node, seed=2)
        disk.cut()
        node.kill_all()
        recorder.stop()
        disk.unmount()
        disk.mount()
        logs = [(file.parent, journal.JournaledAppends(str(file.parent))) for file in session_files(node)]
        assert any(
            append not in (log / f"wal-{found.segment:016d}").read_bytes()
            for log, found in logs
            for append in found.appends.values()
        ), "only the journal has some appends"

        with new_node(tmp_path / "lost", 2) as lost:
            shutil.copytree(node.data_dir, lost.data_dir, ignore=shutil.ignore_patterns(journal.NAME, "reserve"))
            assert lost.start(wait=False).wait(WAIT_S) == 65 and "the journal was removed" in lost.log()

        node.verb("backup", tmp_path / "backup")
        with new_node(tmp_path / "restored", 2) as restored:
            restored.verb("restore", tmp_path / "backup")
            recorder.verify(restored.start().port)

        node.verb("check")
        assert not session_files(node)
        disk.cut()
        disk.unmount()
        disk.mount()
        recorder.verify(node.start().port)


def test_a_full_disk_loses_nothing_that_the_journal_has(disk: LoopFilesystem, tmp_path: Path) -> None:
    node = new_node(tmp_path, 2, wal__journal="on")
    node.data_dir = disk.path / "data"
    with node.start():
        recorder = start_recorded_load(node, seed=3)
        fill_disk(disk, 0)
        with Connection(node.port, WAIT_S) as link:
            assert write_until_refused(link) == "NOSPACE"
        recorder.stop()
        node.kill_all()
        recorder.verify(node.start().port)
        with node.client() as client:
            assert client.delete(client.randomkey()) == 1
        assert not node.find_log("child died")
