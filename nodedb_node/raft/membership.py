"""Tracks a replica's configurations as they are appended, truncated and compacted, and derives the voters from them.

Invariant: a configuration takes effect when it is appended, and is undone if its entry is truncated (thesis, 4.1).
state.configs is sorted by index, and its last item is in force. Configurations are stored only in the log and in
snapshots. commit.py acts on their commit.
"""

from nodedb_node.ids import NodeNumber
from nodedb_node.marks import mark
from nodedb_node.raft import configuration as configurations
from nodedb_node.raft.messages import (
    LEADER,
    Configuration,
    ConfigurationChanged,
    LogIndex,
    Member,
    Removed,
    ReplicaId,
)
from nodedb_node.raft.progress import LearnerCatchUp, Progress
from nodedb_node.raft.quorum import INFINITY
from nodedb_node.raft.state import State


def current_configuration(state: State) -> Configuration:
    return state.configs[-1][1]


def committed_configuration(state: State) -> tuple[LogIndex, Configuration]:
    """Returns the latest configuration that is known to be committed, with the index of its entry."""
    return configuration_at_index(state, state.commit)


def configuration_at_index(state: State, index: LogIndex) -> tuple[LogIndex, Configuration]:
    """Returns the configuration in force at an index that is not compacted, with the index of its entry."""
    for entry, configuration in reversed(state.configs):
        if entry <= index:
            return entry, configuration
    return state.configs[0]


def adopt_configuration(state: State, index: LogIndex, configuration: Configuration) -> None:
    """Puts the configuration of the newly appended entry `index` into force."""
    assert index > state.configs[-1][0], "configurations rise"
    assert configuration.voters and not configurations.validation_error(configuration)
    state.configs.append((index, configuration))
    recompute_members(state)
    emit_configuration_changed(state)


def discard_truncated_configurations(state: State, last: LogIndex) -> None:
    """Discards the configurations after index `last`, whose entries were truncated."""
    assert last >= state.commit, "a committed configuration is never undone"
    if state.configs[-1][0] <= last:
        return
    mark("raft-configuration-undone")
    while state.configs[-1][0] > last:
        state.configs.pop()
    assert state.configs
    recompute_members(state)
    emit_configuration_changed(state)


def install_snapshot_configuration(state: State, index: LogIndex, configuration: Configuration) -> None:
    """Replaces all configurations up to a snapshot with the snapshot's. Later ones remain if their entries did."""
    log = state.log
    kept = [row for row in state.configs if log.mark_index < row[0] <= log.last_index]
    state.configs[:] = [(index, configuration), *kept]
    recompute_members(state)
    emit_configuration_changed(state)


def compact_configurations(state: State, index: LogIndex) -> None:
    """Discards the configurations up to `index`, except for the latest of them."""
    while len(state.configs) > 1 and state.configs[1][0] <= index:
        del state.configs[0]


def recompute_members(state: State) -> None:
    """Recomputes the members, the voters and the leader's followers from the configuration in force."""
    index, configuration = state.configs[-1]
    state.uncommitted_config = index if index > state.commit else INFINITY
    state.members = configurations.members(configuration)
    voters, outgoing = configuration.voters, configuration.outgoing
    state.voter_self, state.outgoing_self = _includes_self(voters, state), _includes_self(outgoing, state)
    if state.role is LEADER:
        _sync_follower_progress(state, configuration)
        old = (state.voter_peers, state.outgoing_peers)
        state.voter_peers = tuple(state.peers[member.node] for member in voters if member.node != state.node)
        state.outgoing_peers = tuple(state.peers[member.node] for member in outgoing if member.node != state.node)
        if old != (state.voter_peers, state.outgoing_peers):
            _on_voters_changed(state)


def _on_voters_changed(state: State) -> None:
    """Ends the lease, which relied on the former voters, and gives the new ones an election timeout to respond."""
    state.voters_since_us = state.now_us
    if not is_sole_voter(state):
        state.quorum_us = min(state.quorum_us, state.now_us + state.config.election_max_us)


def emit_configuration_changed(state: State) -> None:
    """Tells the owner that the configuration in force has changed or has been committed."""
    index, configuration = state.configs[-1]
    state.emit(ConfigurationChanged(index, configuration, index <= state.commit))


def _includes_self(members: tuple[Member, ...], state: State) -> bool:
    return Member(state.node, state.replica) in members


def _sync_follower_progress(state: State, configuration: Configuration) -> None:
    """Creates a Progress for each new member. A removed member keeps its own for a while, so that it learns of its
    removal and does not disrupt the group (thesis, 4.2.2)."""
    wanted = state.members
    learners = {member.node for member in configuration.learners}
    for node, progress in list(state.peers.items()):
        if wanted.get(node) == progress.replica:
            progress.forget_us = INFINITY
        elif node in wanted:
            del state.peers[node]
        elif progress.forget_us == INFINITY:
            progress.forget_us = state.now_us + 4 * state.config.election_max_us
            state.retry_us = min(state.retry_us, state.now_us + 2 * state.config.heartbeat_us)
    for node, replica in wanted.items():
        if node == state.node:
            continue
        if node not in state.peers:
            progress = Progress(node, replica, state.log.last_index + 1, state.now_us)
            progress.retry_us = 2 * state.config.heartbeat_us
            state.peers[node] = progress
        progress = state.peers[node]
        if progress.learner != (node in learners):
            progress.catch_up = LearnerCatchUp(state.log.last_index, state.now_us) if node in learners else None
    state.send_list = tuple(state.peers.values())
    state.sends_due = state.changed = True


def forget_removed_member(state: State, node: NodeNumber) -> None:
    """Stops sending to a removed member."""
    del state.peers[node]
    state.send_list = tuple(state.peers.values())


def is_sole_voter(state: State) -> bool:
    configuration = current_configuration(state)
    return state.voter_self and len(configuration.voters) == 1 and configuration.outgoing in ((), configuration.voters)


def may_campaign(state: State) -> bool:
    """Whether this replica is a voter, or was one before a change that is not committed yet. Its election may be the
    only way to commit the entry that removes it (thesis, 4.2.2)."""
    if state.voter_self or state.outgoing_self:
        return True
    if state.configs[-1][0] <= state.commit or len(state.configs) < 2:
        return False
    before = state.configs[-2][1]
    return _includes_self(before.voters, state) or _includes_self(before.outgoing, state)


def is_observer(state: State) -> bool:
    return _includes_self(current_configuration(state).observers, state)


def was_removed(state: State, node: NodeNumber, replica: ReplicaId) -> bool:
    """Whether the replica was once a member, and a committed configuration lacks it. Replica ids are never reused."""
    index, configuration = committed_configuration(state)
    if replica > index or not configuration.voters or (replica == index == 0):
        return False
    return configurations.members(configuration).get(node) != replica


def detect_own_removal(state: State) -> None:
    """Notices that this replica was removed. Call it whenever another configuration is known to be committed."""
    if was_removed(state, state.node, state.replica):
        become_removed(state, committed_configuration(state)[0])


def become_removed(state: State, index: LogIndex) -> None:
    """Marks this replica as removed, and tells the owner to delete it. Until then it responds, but sends nothing
    else."""
    if not state.removed:
        state.removed = True
        state.emit(Removed(index))
