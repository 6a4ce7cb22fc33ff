"""Records the group splits applied to a worker's rows, and builds the first log records of each new group. Pure.

Invariant: only checkpoints store the list of splits, in the transaction that stores the groups' headers. Until a
checkpoint has the newest split, the table is not `settled`: a restart would need the parent group's log to rebuild the
new (child) group's rows, so no replica may be deleted or replaced by a snapshot. See docs/internals/splits.md.
"""

from collections.abc import Mapping, Sequence

import msgspec

from nodedb_node.ids import NodeNumber
from nodedb_node.multiraft import wal_records
from nodedb_node.native import wal
from nodedb_node.native.splits import AppliedSplit
from nodedb_node.native.store import SPLITS_HEADER, GroupCut
from nodedb_node.raft import configuration as configurations
from nodedb_node.raft.messages import Configuration, Restored

Pairs = Sequence[tuple[int, int]]
"""Group splits as (number of the new group, its first vShard)."""

decode = msgspec.msgpack.Decoder(list[tuple[int, int]]).decode


class SplitTable:
    """The splits applied to this worker's rows. `own` maps each group that a split created to its first vShard."""

    def __init__(self, stored: bytes = b"") -> None:
        """stored: the encoded list of splits that the last checkpoint saved."""
        self.own: dict[int, int] = dict(decode(stored)) if stored else {}
        self._cut = self._durable = len(self.own)

    @property
    def settled(self) -> bool:
        return self._durable == len(self.own)

    def checkpoint_headers(self) -> list[GroupCut]:
        """Returns the encoded list of splits, if any, as a pseudo group header that the checkpoint stores with the real
        groups' headers. Call it when the checkpoint begins."""
        self._cut = len(self.own)
        return [GroupCut(SPLITS_HEADER, 0, 0, encode(self.own))] if self.own else []

    def on_checkpoint_durable(self) -> None:
        """Notes that the checkpoint is durable, and with it the list of splits that cuts() last returned."""
        self._durable = self._cut


def encode(splits: Mapping[int, int]) -> bytes:
    return msgspec.msgpack.encode(sorted(splits.items()))


def is_member(split: AppliedSplit, parent: wal.GroupIndex, node: NodeNumber) -> bool:
    """Whether the local replica was a member of the parent group when it split. A replica added later only replays the
    split's entry."""
    found = wal_records.decode_configuration(
        split.parent, wal_records.raft_state_for_checkpoint(parent, split.at).configuration
    )
    members = (*found.voters, *found.outgoing, *found.learners, *found.observers)
    return any((member.node, member.replica) == (node, parent.replica or 0) for member in members)


def inherited_child_state(
    split: AppliedSplit, parent: wal.GroupIndex, quarantined: bool
) -> tuple[list[wal.Record], Restored]:
    """Returns the first log records and the Raft state of the group that a split creates. It has the parent group's
    members, and its log continues the parent's indexes."""
    base = wal_records.raft_state_for_checkpoint(parent, split.at)
    state = wal_records.CheckpointState(base.replica, config_index=base.config_index, configuration=base.configuration)
    records = wal_records.new_replica_records(split.child, state, split.at, split.term)
    start = Restored(
        term=split.term,
        mark_index=split.at,
        mark_term=split.term,
        config_index=base.config_index,
        configuration=wal_records.decode_configuration(split.child, base.configuration),
        applied=split.at,
        quarantined=quarantined,
    )
    return [*records, _quarantine_record(split.child)] if quarantined else records, start


def empty_child_state(child: int) -> tuple[list[wal.Record], Restored]:
    """Returns the first records and the Raft state of a child group without rows, which must wait for a snapshot."""
    carried = wal_records.CheckpointState(configuration=configurations.encode(Configuration()))
    return [*wal_records.new_replica_records(child, carried, 0, 0), _quarantine_record(child)], Restored(
        quarantined=True
    )


def _quarantine_record(group: int) -> wal.Record:
    return wal.Record(wal.QUARANTINE, group, data=b"\x01")
