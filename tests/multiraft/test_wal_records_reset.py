"""A snapshot's configuration is the base of the log that begins behind it, also after a restart."""

from nodedb_node.multiraft import wal_records
from nodedb_node.native import wal
from nodedb_node.native.wal import WalIndex
from nodedb_node.raft import configuration as configurations
from nodedb_node.raft.messages import CONFIG, NOOP, Append, Entry, NodeNumber, Reset

FOUNDERS = configurations.initial_configuration([NodeNumber(1), NodeNumber(2)])
LATER = configurations.initial_configuration([NodeNumber(1), NodeNumber(2), NodeNumber(3)])


def test_the_configuration_of_an_installed_snapshot_takes_the_place_of_the_old_one() -> None:
    carried = wal_records.CheckpointState(configuration=configurations.encode(FOUNDERS))
    records = wal_records.new_replica_records(5, carried, 0, 0)
    records += wal_records.to_wal_records(5, Reset(50, 3, False, 40, configurations.encode(LATER)))
    with WalIndex() as wal_index:
        write(wal_index, records)
        restored = wal_records.restore_raft_state(5, wal_index, 50, True)
    assert (restored.mark_index, restored.config_index, restored.configuration) == (50, 40, LATER)


def test_what_is_rewritten_with_an_install_takes_no_configuration_that_the_install_gives_up() -> None:
    """A segment dies in the append that carries a Reset: the WAL index it is rewritten from still has the entries, and
    the configuration among them, that the snapshot takes away. A swarm found a restart that believed in it."""
    given_up = Entry(4, CONFIG, 9, configurations.encode(LATER))
    before = wal_records.new_replica_records(
        5, wal_records.CheckpointState(configuration=configurations.encode(FOUNDERS)), 0, 0
    )
    before += wal_records.to_wal_records(5, Append(1, [Entry(4, NOOP, 0, b""), given_up, Entry(4, NOOP, 0, b"")]))
    installed = Reset(3, 5, False, 0, configurations.encode(FOUNDERS))
    with WalIndex() as wal_index:
        write(wal_index, before)
        write(
            wal_index,
            [
                *wal_records.compaction_records(5, wal_index, (installed.index, installed.term)),
                *wal_records.to_wal_records(5, installed),
            ],
        )
        restored = wal_records.restore_raft_state(5, wal_index, 3, True)
    assert (restored.mark_index, restored.mark_term) == (3, 5)
    assert (restored.config_index, restored.configuration) == (0, FOUNDERS)


def write(wal_index: WalIndex, records: list[wal.Record]) -> None:
    array, keep = wal.to_c_record_array(records)
    wal_index.write(array, len(records), 1, wal.HEADER_BYTES, wal.to_c_array_by_group())
    del keep
