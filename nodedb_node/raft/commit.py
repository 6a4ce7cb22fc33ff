"""Advances the commit index, and acts on what is newly committed.

Invariant: the commit index and the delivered range never go back. A leader counts itself only for entries that are
durable locally, and commits by counting only entries of its current term (thesis, 3.6.2). An entry is delivered only
when it is durable locally.
"""

from nodedb_node.marks import mark
from nodedb_node.raft import configuration as configurations
from nodedb_node.raft import leadership, membership, proposals, quarantine, roles
from nodedb_node.raft.messages import LEADER, NOBODY, LogIndex, Micros
from nodedb_node.raft.progress import Progress
from nodedb_node.raft.quorum import INFINITY, majority_value
from nodedb_node.raft.state import State


def quorum_index(state: State) -> LogIndex:
    """Returns the highest index that a majority of each set of voters has stored. Quarantined replicas do not count."""
    index = majority_value(_match_indexes(state.voter_peers, state.voter_self, state.durable))
    if state.outgoing_peers or state.outgoing_self:
        index = min(index, majority_value(_match_indexes(state.outgoing_peers, state.outgoing_self, state.durable)))
    return index


def _match_indexes(peers: tuple[Progress, ...], own: bool, durable: LogIndex) -> list[LogIndex]:
    values = [0 if peer.quarantine else peer.match for peer in peers]
    if own:
        values.append(durable)
    return values


def maybe_commit(state: State, now_us: Micros) -> None:
    """Advances the leader's commit index if a quorum has stored more entries."""
    assert state.role is LEADER
    state.commit_due = False
    index = quorum_index(state)
    if index > state.commit and index >= state.noop_index:
        assert state.log.term(index) == state.term, "commits by counting are of the own term"
        advance_commit_index(state, now_us, index)


def advance_commit_index(state: State, now_us: Micros, index: LogIndex) -> None:
    """Commits all entries up to `index`."""
    assert state.commit < index <= state.log.last_index
    state.commit = index
    state.changed = True
    if state.role is LEADER:
        state.sends_due = True
        if not state.committed_in_term:
            _on_first_commit(state, now_us)
        if state.releases:
            quarantine.release_caught_up_followers(state)
    if index >= state.uncommitted_config:
        _on_config_committed(state, now_us)


def _on_first_commit(state: State, now_us: Micros) -> None:
    """Handles the first commit of the leader's term. From now on it knows every committed entry (thesis, 6.4)."""
    state.committed_in_term = True
    if state.configs[-1][0] <= state.commit:
        _leave_joint_configuration(state, now_us)


def _on_config_committed(state: State, now_us: Micros) -> None:
    index, configuration = state.configs[-1]
    assert index <= state.commit
    state.uncommitted_config = INFINITY
    membership.emit_configuration_changed(state)
    if state.role is LEADER:
        if configuration.outgoing:
            _leave_joint_configuration(state, now_us)
        elif not state.voter_self:
            mark("raft-leader-outside-steps-down")
            leadership.hand_over_to_successor(state)
            roles.become_follower(state, now_us, state.term, NOBODY)
    membership.detect_own_removal(state)


def _leave_joint_configuration(state: State, now_us: Micros) -> None:
    """Leaves a committed joint configuration, even if an earlier leader entered it (thesis, 4.3)."""
    configuration = membership.current_configuration(state)
    if configuration.outgoing and state.committed_in_term:
        proposals.append_configuration(state, now_us, configurations.leave_joint(configuration))
