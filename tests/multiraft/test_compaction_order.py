"""What compaction writes anew shares an append with what is new: the new must be the last word."""

from nodedb_node.multiraft.rows import RecordArray, prepend_records
from nodedb_node.multiraft.wal_records import to_wal_records
from nodedb_node.native import wal
from nodedb_node.native.wal import WalIndex
from nodedb_node.raft.messages import HardState, NodeNumber, ReplicaId


def test_a_vote_in_the_append_of_a_compaction_is_not_undone_by_it() -> None:
    (old,) = to_wal_records(3, HardState(7, NodeNumber(0), ReplicaId(0)))
    (new,) = to_wal_records(3, HardState(8, NodeNumber(2), ReplicaId(0)))
    array, keep = wal.to_c_record_array([new])
    both = prepend_records(RecordArray(array, 1, keep), [old.rewritten()])
    opened = [wal.record_from_c_struct(both.array[i]) for i in range(both.n)]
    log = [record if record.type != wal.REWRITE else old for record in opened]
    plain, kept = wal.to_c_record_array(log)
    with WalIndex() as wal_index:
        wal_index.write(plain, len(log), 1, wal.HEADER_BYTES, wal.to_c_array_by_group())
        assert wal_index.group(3).hard_state == (8, 2, 0)
    del kept
