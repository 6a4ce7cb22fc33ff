"""A sole voter that starts as the node does, from the log's WAL index."""

import msgspec

from nodedb_node.ids import NodeNumber
from nodedb_node.multiraft import wal_records
from nodedb_node.native import wal
from nodedb_node.native.wal import WalIndex
from nodedb_node.raft import configuration as configurations
from nodedb_node.raft.messages import CONFIG, AppendResponse, ConfigChange, HardState, Restored, Role
from tests.raft.group import MS, Group

ONE, TWO = NodeNumber(1), NodeNumber(2)


def settled(group: Group, node: NodeNumber) -> Restored:
    """What a start makes of the records that this replica's disk holds."""
    disk, founders = group.replicas[node].disk, configurations.initial_configuration([ONE, TWO])
    records = wal_records.new_replica_records(
        1, wal_records.CheckpointState(configuration=configurations.encode(founders)), 0, 0
    )
    for index, row in enumerate(disk.entries, 1):
        data = row.data if row.kind == CONFIG else b"x"
        records.append(wal_records.entry_record(1, index, msgspec.structs.replace(row, data=data)))
    records += wal_records.to_wal_records(1, HardState(disk.term, disk.vote, disk.vote_replica))
    array, keep = wal.to_c_record_array(records)
    with WalIndex() as wal_index:
        wal_index.write(array, len(records), 1, wal.HEADER_BYTES, wal.to_c_array_by_group())
        restored = wal_records.restore_sole_voter(1, wal_index, node)
    del keep
    return restored


def test_it_keeps_its_promise_to_a_leader_that_does_not_know_of_its_own_removal() -> None:
    """The last configuration was durable at 1, and 2 had not heard so: it read under its lease what 1 had replaced."""
    group = Group(2)
    group.elect(2)
    group.propose(2, "a")
    group.settle()
    assert isinstance(group[2].propose_config(group.now_us, ConfigChange(remove=(TWO,))), tuple)
    final = group[2].log.last_index + 1
    group.flush()
    while group.replicas[1].disk.last < final:
        group.exchange()
        group.flush()
    group.network = [m for m in group.network if not isinstance(m, AppendResponse)]
    group.now_us += 1 * MS
    group.beat()
    assert group[2].role is Role.LEADER and group[2].lease_valid(group.now_us)

    old = group.replicas[1]
    group.crash(1)
    group.cut = {(1, 2), (2, 1)}
    made = group._start(1, 0, old.disk, settled(group, ONE))
    made.state, made.memory_mark, made.memory = ["?"] * old.disk.last, old.disk.last, []
    group.advance(10 * MS)
    assert group[2].lease_valid(group.now_us)
    assert group[1].role is not Role.LEADER
