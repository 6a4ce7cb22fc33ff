"""Memory and disk space come back after keys are deleted."""

import re
from pathlib import Path

import pytest

from nodedb_node.lmdb_format import read_page_bytes
from nodedb_node.native.store import supports_large_pages
from tests.process.node import Node, wait_for

pytestmark = pytest.mark.process

MIB = 1 << 20
KEYS, VALUE_BYTES, KEPT_EVERY = 1200, 100_000, 100


def resident(pid):
    return int(re.search(r"VmRSS:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) << 10


def test_a_node_returns_what_deleted_keys_took_and_compact_shortens_its_file(tmp_path):
    with Node(tmp_path, {"store.dirty_bytes_max": "16MiB"}) as node:
        link, worker = node.start().client(), node.pids()["worker-0"]
        (file,) = node.data_dir.glob("layout-*/worker-0/store/data.mdb")
        empty = resident(worker)
        for n in range(KEYS):
            link.set(n, bytes([n % 256]) * VALUE_BYTES)
        wait_for(lambda: file.stat().st_blocks * 512 > 80 * MIB, "checkpoints", 120)
        link.delete(*(n for n in range(KEYS) if n % KEPT_EVERY))  # the others keep the heap from shrinking at its end
        wait_for(lambda: file.stat().st_blocks * 512 < 10 * MIB, "the disk space", 120)
        wait_for(lambda: resident(worker) < empty + 50 * MIB, "the memory", 120)
        assert "is locked" in node.run("compact").stderr
        link.set("only in the log", 1)
        node.kill_all()
        done = node.run("compact")
        assert done.returncode == 0 and file.stat().st_size < 10 * MIB, done.stderr
        link = node.start().client()
        assert link.dbsize() == KEYS // KEPT_EVERY + 1
        assert all(link.get(n) == bytes([n % 256]) * VALUE_BYTES for n in range(0, KEYS, KEPT_EVERY))
        node.stop()
        node.settings["store.page_bytes"] = "32KiB"
        if supports_large_pages():
            assert read_page_bytes(str(file.parent)) == 32768
            node.settings["store.page_bytes"] = "4KiB"
            assert node.run("compact").returncode == 0 and read_page_bytes(str(file.parent)) == 4096
            node.settings["store.page_bytes"] = "32KiB"
        done = node.run("compact")
        if supports_large_pages():
            assert done.returncode == 0 and read_page_bytes(str(file.parent)) == 32768, done.stderr
            link = node.start().client()
            assert all(link.get(n) == bytes([n % 256]) * VALUE_BYTES for n in range(0, KEYS, KEPT_EVERY))
        else:
            assert done.returncode and "needs LMDB 0.9.30" in done.stderr
