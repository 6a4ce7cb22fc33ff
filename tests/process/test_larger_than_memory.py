"""Data larger than the memory that a node may use for rows: everything is there, from disk, also after a restart."""

from pathlib import Path

import pytest

from tests.process.metrics import total, values
from tests.process.node import Node, retried, wait_for
from tools.support.raw import RawConnection

pytestmark = pytest.mark.process

MIB = 1 << 20
SETTINGS = {"store.memory_bytes_max": 16 * MIB, "store.dirty_bytes_max": 4 * MIB}
ROWS = 48_000
ROW_BYTES = 1_000  # 48 MB in all


def value(number: int) -> bytes:
    return b"%d:" % number * (ROW_BYTES // len(b"%d:" % number))


# Proves: S22
def test_more_than_fits_in_memory_is_served_whole(tmp_path: Path) -> None:
    with Node(tmp_path, SETTINGS) as one:
        client = one.start().client()
        for first in range(0, ROWS, 500):
            pipe = client.pipeline(transaction=False)
            for number in range(first, first + 500):
                pipe.set(f"key:{number}", value(number))
            pipe.execute()
            if first % 2000 == 0:  # the next test has checkpoints that fall behind
                wait_for(lambda: total(values(one), "nodedb_store_dirty_bytes") < 5 * MIB, "a checkpoint")
        wait_for(lambda: total(values(one), "nodedb_store_resident_rows") < ROWS * 16 // 48, "rows to leave memory", 30)
        assert total(values(one), "nodedb_store_memory_bytes") < 1.25 * 16 * MIB
        check(one)
        wait_for(lambda: total(values(one), "nodedb_store_cold_reads_total") > 0, "reads from disk to be counted")
        one.kill_all()
        one.start()
        check(one)


# Proves: S22b
def test_writes_wait_for_a_checkpoint_that_is_slower_than_they_are(tmp_path: Path) -> None:
    """24 MB are sent, 16 may be changed, and the disk takes a MB a second."""
    with Node(tmp_path, {**SETTINGS, "store.txn_rows_max": 100, "store.pause_us": 100_000}) as one:
        pipe = one.start().client(retry=None, socket_timeout=120).pipeline(transaction=False)
        for number in range(24_000):
            pipe.set(f"key:{number}", value(number))
        assert all(pipe.execute())
        assert total(values(one), "nodedb_store_dirty_rows") < 22_000


# Proves: S22b
def test_writes_are_refused_while_a_checkpoint_stalls(tmp_path: Path) -> None:
    """160 MB are sent, and the checkpoint pauses for longer than the deadline: reads go on, memory keeps its bound."""
    slow = {**SETTINGS, "store.txn_rows_max": 100, "store.pause_us": 1_000_000, "clients.deadline_ms": 400}
    with Node(tmp_path, slow) as one:
        client = one.start().client(retry=None)
        retried(lambda: client.set("old", 1))
        refused = 0
        for first in range(0, 160_000, 4_000):
            with RawConnection(one.port) as link:
                answers = link.answers([(b"SET", b"key:%d" % n, value(n)) for n in range(first, first + 4_000)])
            refused += sum(answer != b"+OK\r\n" for answer in answers)
            assert client.get("old") == b"1"
        assert refused > 80_000
        assert total(values(one), "nodedb_store_memory_bytes") < 64 * MIB


def check(one: Node) -> None:
    client = one.client()
    assert client.dbsize() == ROWS
    for first in range(0, ROWS, 500):
        pipe = client.pipeline(transaction=False)
        for number in range(first, first + 500):
            pipe.get(f"key:{number}")
        assert pipe.execute() == [value(number) for number in range(first, first + 500)]
