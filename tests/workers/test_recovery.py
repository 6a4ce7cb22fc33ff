"""What a worker's start derives from the machine, and how it replays a log that holds more than memory."""

import os
import resource
from contextlib import closing
from pathlib import Path

from nodedb_node.config import MIB
from nodedb_node.ids import Group
from nodedb_node.multiraft.splits import SplitTable
from nodedb_node.native import wal
from tests.storage.rows import engine_on, fill, keys_of_group, open_store, set_entry
from workers.shard.recovery import checkpoint_during_replay, log_segment_bytes

GROUP = 3


def test_log_segments_are_smaller_on_small_disks_and_hold_the_largest_entry() -> None:
    wanted = 64 * MIB
    assert log_segment_bytes(wanted, 10_000 * MIB, 2) == wanted
    assert log_segment_bytes(wanted, 800 * MIB, 1) == 50 * MIB
    assert log_segment_bytes(wanted, 300 * MIB, 1) == log_segment_bytes(wanted, 1_000 * MIB, 8) == 20 * MIB


# Proves: S22c
def test_a_replay_writes_rows_to_disk_before_they_fill_the_memory(tmp_path: Path) -> None:
    keys, memory = keys_of_group(GROUP, 20), []
    with open_store(tmp_path / "rows", [GROUP]) as store, closing(engine_on(store)) as engine:

        def make_room() -> None:
            memory.append(store.read_stats().memory_bytes)
            assert checkpoint_during_replay([Group(GROUP)], store, engine, SplitTable())

        entries = [set_entry([(key, b"x" * (10 * MIB))]) for key in keys]
        records = [wal.Record(wal.ENTRY, GROUP, 1, i, entry, wal.DATA) for i, entry in enumerate(entries, 1)]
        array, keep = wal.to_c_record_array(records)
        engine.replay(array, len(records), make_room)
        assert engine.applied(GROUP) == (20, 1) and store.read_stats().rows == 20
        assert len(memory) >= 2 and max(memory) < 2 * 64 * MIB
        del keep


def test_a_replay_reads_no_rows_for_vshards_that_an_interrupted_checkpoint_has_written(tmp_path: Path) -> None:
    (tag,) = keys_of_group(GROUP, 1)
    pairs = [(b"{%s}%d" % (tag, number), bytes(1000)) for number in range(5000)]
    with open_store(tmp_path / "rows", [GROUP]) as store:
        fill(store, GROUP, pairs, 1)
    with open(tmp_path / "rows" / "data.mdb", "rb") as file:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    with open_store(tmp_path / "rows", [GROUP]) as store:
        store.start_fetching(1, 0)
        with closing(engine_on(store)) as engine:
            engine.set_applied(GROUP, 0, 0)  # a checkpoint writes the group's index last
            array, keep = wal.to_c_record_array([wal.Record(wal.ENTRY, GROUP, 2, 1, set_entry(pairs), wal.DATA)])
            blocks_before = resource.getrusage(resource.RUSAGE_THREAD).ru_inblock
            engine.replay(array, 1)
            blocks_read = resource.getrusage(resource.RUSAGE_THREAD).ru_inblock - blocks_before
            assert engine.applied(GROUP) == (1, 2) and store.read_stats().rows == len(pairs)
            assert blocks_read * 512 < MIB
            del keep
