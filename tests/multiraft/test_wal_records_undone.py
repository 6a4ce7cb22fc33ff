"""A configuration that was truncated is not believed at the next start, whatever else of the log has died."""

# Proves: M31

from nodedb_node.ids import GroupId, NodeNumber
from nodedb_node.multiraft import wal_records
from nodedb_node.native import wal
from nodedb_node.native.wal import Record, WalIndex
from nodedb_node.raft import configuration as configurations

BASE = configurations.encode(configurations.initial_configuration([NodeNumber(1), NodeNumber(2), NodeNumber(3)]))
UNDONE = configurations.encode(configurations.initial_configuration([NodeNumber(1), NodeNumber(4), NodeNumber(5)]))
GROUP = GroupId(3)


def entry(index: int, term: int, kind: int = wal.DATA, data: bytes = b"x") -> Record:
    return Record(wal.ENTRY, GROUP, term, index, data, kind)


def test_an_undone_configuration_is_not_the_base_when_the_real_one_was_in_a_segment_that_died() -> None:
    """Found by the simulator (mixed, 21): a restart took the truncated one for the base, and led by it."""
    surviving = [
        entry(10, 6),
        entry(11, 6, wal.MEMBERS, UNDONE),
        Record(wal.TRUNCATE, GROUP, 0, 11),
        entry(11, 8),
        entry(12, 8),
        Record(wal.COMPACT, GROUP, 8, 12),
        Record(wal.REPLICA, GROUP, 0, 0, b"\1").rewritten(),
        Record(wal.CONFIG, GROUP, 0, 4, BASE).rewritten(),
        Record(wal.COMPACT, GROUP, 8, 12).rewritten(),
        wal_records.to_wal_records(GROUP, wal_records.HardState(8, NodeNumber(0), wal_records.ReplicaId(0)))[
            0
        ].rewritten(),
    ]
    array, keep = wal.to_c_record_array(surviving)
    with WalIndex() as wal_index:
        wal_index.write(array, len(surviving), 1, wal.HEADER_BYTES, wal.to_c_array_by_group())
        restored = wal_records.restore_raft_state(GROUP, wal_index, 12, promised=True)
    del keep
    assert (restored.mark_index, restored.config_index) == (12, 4)
    assert configurations.encode(restored.configuration) == BASE
