"""The archive of a node and of a cluster, and restores from it to a moment."""

import json
import os
import random
import shutil
import signal
import subprocess
import sys
import time
import urllib.request
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest

from nodedb_node.cli.ask import AdminClient
from nodedb_node.membership.mirrors import MirroringStatus
from nodedb_node.mirror.archive import integrity, replay
from nodedb_node.mirror.archive.shelf import ArchiveStorage
from nodedb_node.mirror.texts import format_iso_time
from nodedb_node.rpc.orders import GetMirroringStatus
from tests.mirror.test_integrity import old_archive
from tests.process.accounts import balance, some_more, transfer, transfers
from tests.process.cluster import three_nodes
from tests.process.node import Node, wait_for
from tests.seeds import run_seed
from tools.support import live

pytestmark = [pytest.mark.process]
LIBRARY = "#!lua name=kept\nredis.register_function('seven', function() return 7 end)"


def verb(*words, fails=False):
    done = subprocess.run([sys.executable, "-m", "nodedb_node", *map(str, words)], capture_output=True, text=True)
    assert bool(done.returncode) == fails and "Traceback" not in done.stderr, done.stderr
    return done.stdout + done.stderr


def now_ms():
    return time.time_ns() // 1_000_000


def quiet_moment():
    """A millisecond in which no write of this thread falls, also by a clock that a worker has read a moment ago."""
    began = now_ms()
    wait_for(lambda: now_ms() > began + 10, "some milliseconds")
    return began + 5


def contents(client):
    keys = sorted(client.scan_iter(count=1000))
    with client.pipeline(transaction=False) as pipe:
        for key in keys:
            pipe.dump(key).pexpiretime(key)
        found = list(map(repr, pipe.execute(raise_on_error=False)))  # a graph cannot be dumped
    return dict(zip(keys, zip(found[::2], found[1::2], strict=True), strict=True))


def write_many_vshards(client, rng):
    """One transaction, whose slices for each group share a command of the log."""
    with client.pipeline() as pipe:
        for n in rng.sample(range(200), 40):
            pipe.sadd(f"wide:set:{n}", *range(20)).spop(f"wide:set:{n}", 5).xadd(f"wide:stream:{n}", {"n": 1})
            pipe.set(f"wide:text:{n}", n, ex=100_000)
        pipe.execute()


def write_some(client, rng, count):
    """Commands whose results depend on their time, seed or number, alone and in every kind of transaction."""
    write_many_vshards(client, rng)
    for _ in range(count):
        one, other = rng.sample(range(6), 2)
        members = [rng.randbytes(40) for _ in range(rng.choice((2, 300)))]
        script = "redis.call('incr', KEYS[1]); return redis.call('xadd', KEYS[2], '*', 'n', 1)"
        command = rng.choice(
            [
                ("SADD", f"set:{one}", *members),
                ("SPOP", f"set:{one}", 2),
                ("RPUSH", f"list:{one}", *members),
                ("LMOVE", f"list:{one}", f"list:{other}", "LEFT", "RIGHT"),
                ("SUNIONSTORE", f"union:{one}", f"set:{one}", f"set:{other}"),
                ("XADD", f"stream:{one}", "*", "n", 1),
                ("SET", f"text:{one}", members[0], "EX", 100_000),
                ("MSET", f"text:{one}", members[0], f"text:{other}", members[1]),
                ("DEL", f"list:{one}", f"union:{other}"),
                ("EVAL", script, 2, f"count:{one}", f"stream:{other}"),
                None,
            ]
        )
        client.execute_command(*command) if command else transfer(client, rng)


@contextmanager
def restored(directory, url, *options, workers=1):
    directory.mkdir()
    with Node(directory, workers=workers) as node:
        verb("restore", url, *options, "--data-dir", node.data_dir)
        yield node.start()


@pytest.fixture(scope="module")
def archived(tmp_path_factory):
    """A node's archive across a split, a crash and a FLUSHALL, with the contents at some moments."""
    directory, rng = tmp_path_factory.mktemp("archived"), random.Random(run_seed())
    url, moments = f"file://{directory}/archive", {}
    with Node(directory, {"clients.stage_bytes": 4096}, workers=2) as node:
        client, here = node.start().client(), ("--data-dir", node.data_dir)
        write_some(client, rng, 100)
        client.function_load(LIBRARY)
        client.acl_setuser("auditor", enabled=True, passwords=["+secret"], commands=["+ping"])
        assert "following" in verb("archive", "start", url, *here)
        client.execute_command("FT.CREATE", "names", "PREFIX", 1, "person:", "SCHEMA", "name", "TAG")
        client.hset("person:1", "name", "ada")
        for step in (lambda: verb("group", "split", 0, *here), node.kill_all, lambda: None):
            write_some(client, rng, 60)
            moments[quiet_moment()] = contents(client)
            step()
            client = client if node.running else node.start().client()
        client.flushall()
        client.set("afterwards", 1)
        assert "already archives" in verb("archive", "start", f"{url}-2", *here, fails=True)
        status = json.loads(verb("archive", "status", "--json", *here))
        assert 0 < status["from_ms"] <= min(moments)
        assert "it ends at" in verb("archive", "stop", *here)
        wait_for(lambda: not live.files(node.data_dir, "layout-*/worker-*/wal/kept"), "the kept segments to go")
    return url, moments


def test_a_restore_to_a_moment_has_what_the_node_had_then(archived, tmp_path):
    url, moments = archived
    moment = random.Random(run_seed()).choice(list(moments))
    with restored(tmp_path / "new", url, "--at", format_iso_time(moment), workers=3) as node:
        assert contents(node.client()) == moments[moment]
        assert "another cluster" in verb("archive", "start", url, "--data-dir", node.data_dir, fails=True)


def test_a_restore_before_a_flush_has_keys_indexes_functions_and_users(archived, tmp_path):
    url, moments = archived
    assert verb("archive", "list", url, "--command", "flushall").count("FLUSHALL") == 1
    with restored(tmp_path / "new", url, "--before", "FLUSHALL") as node:
        client = node.client()
        assert contents(client) == moments[max(moments)]
        assert client.fcall("seven", 0) == 7 and "auditor" in client.acl_users()
        assert "person:1" in str(client.execute_command("FT.SEARCH", "names", "@name:{ada}"))
        verb("check", "--data-dir", node.data_dir)


def test_a_restore_refuses_what_it_cannot_reach(archived, tmp_path):
    url, _ = archived
    new = ("--data-dir", tmp_path / "new")
    assert "has no time zone" in verb("restore", url, "--at", "2026-12-25T14:03:00", *new, fails=True)
    assert "it reaches from" in verb("restore", url, "--at", "2001-01-01T00:00:00Z", *new, fails=True)
    assert "has no FLUSHDB" in verb("restore", url, "--before", "FLUSHDB", *new, fails=True)
    assert "holds no archive" in verb("restore", f"file://{tmp_path}", *new, fails=True)
    copy = Path(shutil.copytree(url.removeprefix("file://"), tmp_path / "copy"))
    max(copy.glob("*/log/*")).unlink()
    assert "DAMAGED: from" in verb("archive", "verify", f"file://{copy}", fails=True)
    assert "is missing; --at" in verb("restore", f"file://{copy}", *new, fails=True)
    part = min(copy.glob("*/base/*/0*"))
    part.write_bytes(part.read_bytes()[:-1])
    assert "is damaged" in verb("restore", f"file://{copy}", *new, fails=True)
    assert [path.name for path in tmp_path.iterdir()] == ["copy"]


def test_an_archive_is_verified_by_a_restore(archived, tmp_path):
    assert "ok: from" in verb("archive", "verify", archived[0], "--scratch", tmp_path)
    assert list(tmp_path.iterdir()) == []


def test_an_archive_of_the_first_format_restores(tmp_path):
    with restored(tmp_path / "new", old_archive(tmp_path)) as node:
        assert sorted(node.client().keys()) == [b"in the base", b"list", b"two"]
        assert node.client().lrange("list", 0, -1) == [b"a", b"b", b"c"]


def archive_status(node):
    return AdminClient(data_dir=str(node.data_dir)).send_request(GetMirroringStatus(), MirroringStatus).archive


def await_archived(node):
    began = now_ms()
    wait_for(lambda: (found := archive_status(node)).until_ms > began and found.from_ms, "the archive to catch up", 90)


def test_a_lost_range_is_reported_and_begins_again_and_a_failing_one_is_not_stopped(tmp_path):
    folder = tmp_path / "archive"
    with Node(tmp_path) as node:
        client, here, url = node.start().client(), ("--data-dir", node.data_dir), f"file://{folder}"
        verb("archive", "start", url, "--keep", "30d", *here)
        client.set("kept", 1)
        next(folder.glob("*-*")).rename(tmp_path / "gone")
        wait_for(lambda: "is missing" in archive_status(node).damage, "the node to notice", 90)
        await_archived(node)
        request = urllib.request.Request(f"http://127.0.0.1:{node.http_port}/metrics")
        request.add_header("Authorization", f"Bearer {(node.data_dir / 'admin.token').read_text().strip()}")
        with urllib.request.urlopen(request) as reply:
            assert b"\nnodedb_archive_damaged 1" in reply.read()
        shelf = ArchiveStorage(url, create=False)
        assert replay.read_archive_owner(shelf) and integrity.check_newest_objects(shelf, shelf.histories()[-1])
        verb("archive", "start", url, *here)
        assert (archive_status(node).damage, archive_status(node).keep_s) == ("", 30 * 86_400)

        folder.rename(tmp_path / "away")
        folder.touch()
        assert "--force" in verb("archive", "stop", *here, fails=True)
        verb("archive", "stop", "--force", *here)


@pytest.mark.parametrize("loss", ["a range", "a range, before a gap", "any part of a range"])
def test_what_is_lost_while_the_archive_is_not_written_is_reported(tmp_path, loss):
    folder, rng = tmp_path / "archive", random.Random(run_seed())
    with Node(tmp_path) as node:
        verb("archive", "start", f"file://{folder}", "--data-dir", node.start().data_dir)
        node.client().set("kept", 1)
        await_archived(node)
        node.stop()
        (history,) = folder.glob("*-*")
        parts = sorted(path for path in history.rglob("*") if "#" not in path.name)  # "#" marks an unfinished upload
        lost_path = rng.choice(parts) if loss == "any part of a range" else history
        lost_path.rename(tmp_path / "gone")
        if loss == "a range, before a gap":
            node.workers = 2  # its logs begin anew
        node.start()
        await_archived(node)
        assert history.name in archive_status(node).damage, lost_path


def mirror_process(node):
    (pid,) = live.children(node.pids()["control"])
    return pid


def test_an_archive_whose_share_has_vanished_is_not_created_again(tmp_path):
    folder, share = tmp_path / "archive", tmp_path / "share"
    with Node(tmp_path) as node:
        start = "archive", "start", f"file://{folder}", "--data-dir", node.start().data_dir
        verb(*start)
        from_ms = archive_status(node).from_ms
        folder.rename(share)
        wait_for(lambda: "has vanished" in archive_status(node).problem, "the node to notice", 90)
        assert "--discard" in verb(*start, fails=True) and not (folder / "owner").exists()
        shutil.rmtree(folder, ignore_errors=True)  # a write may have been under way
        share.rename(folder)
        await_archived(node)
        assert (archive_status(node).from_ms, archive_status(node).damage) == (from_ms, "")
        folder.rename(share)
        wait_for(lambda: archive_status(node).state == "failing", "the node to notice", 90)
        verb(*start, "--discard")
        assert archive_status(node).from_ms > from_ms


def test_kept_segments_bridge_a_pause_a_gap_begins_a_new_range_and_old_ranges_expire(tmp_path):
    url, rng = f"file://{tmp_path}/archive", random.Random(run_seed())
    with Node(tmp_path, {"store.log_bytes_max": 1 << 20, "wal.segment_bytes": 20 << 20}) as node:
        client, here = node.start().client(), ("--data-dir", node.data_dir)
        verb("archive", "start", url, *here)
        os.kill(paused := mirror_process(node), signal.SIGSTOP)
        client.set("first", 1)
        for _ in range(25):
            client.set("large", rng.randbytes(1 << 20))
        kept = partial(live.files, node.data_dir, "layout-*/worker-*/wal/kept/*")
        manifests = partial(live.files, tmp_path, "archive/*/base/*/manifest")
        wait_for(kept, "a segment to be kept")
        os.kill(paused, signal.SIGCONT)
        wait_for(lambda: len(manifests()) == 2, "a second base", 60)
        wait_for(lambda: not kept(), "the kept segments to be released")
        expected = contents(client)
        await_archived(node)  # so it has checked the new base, and does not miss the part
        part = max(live.files(tmp_path, "archive/*/base/*/000000"))
        part.rename(tmp_path / "part")
        with restored(tmp_path / "new", url) as other:  # by the first base
            assert contents(other.client()) == expected
        (tmp_path / "part").rename(part)

        (history,) = tmp_path.glob("archive/*-*")
        node.stop()
        node.workers = 2  # its logs begin anew
        node.start()
        wait_for(lambda: len({path.parents[2] for path in manifests()}) == 2, "a base", 60)
        assert verb("archive", "list", url).count("from") == 2
        shorten = "archive", "start", url, "--keep", "1s", *here
        assert "would delete the moments from" in verb(*shorten, fails=True)
        verb(*shorten, "--discard")
        wait_for(lambda: not history.exists(), "the first range to expire", 60)


@pytest.mark.cluster
def test_the_archive_of_a_cluster_goes_on_without_its_writer_and_has_whole_transactions(tmp_path):
    url = f"file://{tmp_path}/archive"
    with three_nodes(tmp_path) as cluster:
        writer = wait_for(lambda: cluster.document(1).replicas[0].leader, "a leader of group 0")
        other = writer % 3 + 1
        here = ("--data-dir", cluster.data_dir(other))
        with transfers([cluster.port(node) for node in cluster.numbers]) as done:
            verb("archive", "start", url, *here)
            began = now_ms()
            verb("group", "split", 3, *here)
            some_more(done)
            cluster.signal(writer, 9)
            some_more(done)
        ended = now_ms()
        wait_for(lambda: cluster.document(other).archive.until_ms > ended, "the archive to go on", 90)
    assert verb("archive", "list", url).count("from") == 1
    moment = random.Random(run_seed()).randint(began, ended)
    with restored(tmp_path / "new", url, "--at", format_iso_time(moment)) as node:
        assert balance(node.client()) == 0 and node.client().dbsize() > 0
