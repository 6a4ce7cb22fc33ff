"""Begins a new history for a group whose log will not continue as it did: after `recover`, `clone`, `restore` and
`wal cut`. Pure.

A vShard skips the entries up to its stored index, and an interrupted checkpoint or install leaves some vShards ahead of
their group. Invariant: a new history begins at the group's reach, the highest of those indexes, so that no vShard takes
a new entry for one that it has.
"""

from typing import NamedTuple

from nodedb_node.multiraft.wal_records import CheckpointState, encode_checkpoint_state
from nodedb_node.native.store import GroupHeader
from nodedb_node.raft.messages import Position


class NewHistory(NamedTuple):
    header: GroupHeader  # a start lets the log begin here, as after a snapshot
    warning: str  # for the operator; empty if all rows are from one moment


def begin_history(group: int, applied: Position, reach: int, state: CheckpointState) -> NewHistory:
    """applied: the last entry that all vShards have. state: the group's members and term in the new history."""
    index, term = applied
    if reach <= index:
        return NewHistory(GroupHeader(index, term, encode_checkpoint_state(state)), "")
    term = max(term, state.term) + 1  # so that no replica of the old history has an entry that matches
    state = CheckpointState(state.replica, term, 0, 0, state.config_index, state.configuration, installed=True)
    return NewHistory(
        GroupHeader(reach, term, encode_checkpoint_state(state)),
        f"group {group} mixes two moments: some of its vShards have the writes up to entry {reach}, "
        f"and others only those up to entry {index}",
    )
