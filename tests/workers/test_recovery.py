"""What a worker's start derives from the machine, and how it replays a log that holds more than memory."""

from contextlib import closing
from pathlib import Path

from nodedb_node.config import MIB
from nodedb_node.ids import Group
from nodedb_node.multiraft.splits import SplitTable
from nodedb_node.native import wal
from tests.storage.rows import engine_on, keys_of_group, open_store, set_entry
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
