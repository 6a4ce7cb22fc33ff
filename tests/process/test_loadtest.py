"""nodedb-bench against a real node, as a user sees it."""

# Proves: M46

import json
import subprocess
import sys
import threading

import pytest
from msgspec.structs import replace

from nodedb_node.loadtest.compare import describe_workers
from nodedb_node.loadtest.crew import LoadError
from nodedb_node.loadtest.mixes import MIXES
from nodedb_node.loadtest.report import render_page
from nodedb_node.loadtest.run import Plan, run
from nodedb_node.loadtest.server import Door
from tests.process.node import node, wait_for

BENCH = [sys.executable, "-m", "nodedb_node.loadtest"]


def bench(*words):
    return subprocess.run([*BENCH, *map(str, words)], capture_output=True, text=True, timeout=120)


def test_a_load_test_survives_the_death_of_a_worker_and_loses_nothing(tmp_path):
    with node(tmp_path, workers=2) as one:
        saved, page = tmp_path / "a.json", tmp_path / "a.html"
        options = ["-r", 1000, "-c", 8, "--seconds", 6, "--rate", 500, "-d", "100", "--verify", "--warm-up", 0]

        def kill():
            # two workers serve: the victim's clients are cut off, the others' keys answer that it restarts
            # The fill reads nothing, and a death before the measurement gets no mark.
            wait_for(lambda: one.client().info("stats")["keyspace_hits"], "the measurement to begin", 30)
            subprocess.run(["kill", "-9", str(one.pids()["worker-1"])], check=True)

        killer = threading.Thread(target=kill)
        killer.start()
        done = bench(f"127.0.0.1:{one.port}", *options, "--json", saved, "--report", page)
        killer.join()
        assert done.returncode == 0, done.stdout + done.stderr
        found = json.loads(saved.read_text())
        assert found["verified"]["wrong"] == found["verified"]["unread"] == 0
        assert any("worker-1 died" in mark["text"] for mark in found["marks"])
        assert "worker-1 died" in page.read_text() and "<script" not in page.read_text()
        assert one.client().dbsize() == 0


def test_a_writing_test_warns_unless_it_runs_through_checkpoints(tmp_path):
    with node(tmp_path, {"store.dirty_bytes_max": 1 << 18}, workers=2) as one:
        plan = Plan(door=Door(host="127.0.0.1", port=one.port), mix="write-heavy", seconds=0.5, warm_up=0, processes=1)
        brief = run(replace(plan, keys=10, requests=20))
        assert "no checkpoint ended" in render_page(brief, "")
        assert describe_workers(brief).startswith("2 workers, ")
        assert run(replace(plan, mix="get=1", keys=10, requests=20)).notes == ()
        with pytest.raises(LoadError, match="a workload that writes"):
            run(replace(plan, mix="get=1", checkpoints=1))

        sustained = run(replace(plan, checkpoints=2, data="1000", keys=2000, rates=(1000.0, 2000.0), verify=True))
        assert len(sustained.steps) == 2 and sustained.verified.wrong == sustained.verified.unread == 0
        (note,) = sustained.notes
        assert int(note.split()[-1]) >= 2 * 2 * 2
        assert '<g class="mark e">' in render_page(sustained, "")
        assert one.client().dbsize() == 0

        filled = run(replace(plan, mix="queue", data="100", pipeline=8, checkpoints=1, keep=True))
        assert int(filled.plan["keys"]) >= one.client().dbsize() > MIXES["queue"].keys


def test_what_cannot_be_done_is_one_line(tmp_path):
    done = bench("127.0.0.1:1")
    assert done.returncode == 69 and done.stderr.count("\n") == 1 and "no server answers" in done.stderr
    done = bench("127.0.0.1:x")
    assert done.returncode == 64 and done.stderr.count("\n") == 1
    broken = tmp_path / "a.json"
    broken.write_text("{")
    done = bench("compare", broken, broken)
    assert done.returncode == 65 and done.stderr.count("\n") == 1
