"""The leader's lease, under which it serves linearizable reads (thesis, 6.4.1).

Invariant: a leader has a lease only after it has committed and applied an entry of its term, and only while a quorum of
each set of voters has promised not to vote. The leader counts a promise from the time at which it sent the request.
"""

from nodedb_node.raft.messages import LEADER, Micros
from nodedb_node.raft.progress import Progress
from nodedb_node.raft.quorum import majority_value
from nodedb_node.raft.state import State


def last_quorum_contact_us(state: State, now_us: Micros, promised: bool = False) -> Micros:
    """Returns the latest send time for which a quorum of each set of voters has responded. With `promised`, only
    responses that granted a full lease count."""
    assert state.role is LEADER
    contact_us = majority_value(_voter_contact_times(state, state.voter_peers, state.voter_self, now_us, promised))
    if state.outgoing_peers or state.outgoing_self:
        outgoing = _voter_contact_times(state, state.outgoing_peers, state.outgoing_self, now_us, promised)
        contact_us = min(contact_us, majority_value(outgoing))
    return contact_us


def _voter_contact_times(
    state: State, peers: tuple[Progress, ...], own: bool, now_us: Micros, promised: bool
) -> list[Micros]:
    """Returns each voter's latest contact. An acknowledged lane heartbeat always grants a full lease."""
    acked_us = state.contacts.acked_us
    times = [
        0 if peer.quarantine else max(peer.lease.granted_us if promised else peer.lease.contact_us, acked_us(peer.node))
        for peer in peers
    ]
    if own:
        times.append(now_us)
    return times


def lease_valid(state: State, now_us: Micros) -> bool:
    """Whether no other replica can be the leader now.

    Check again after reading the data, because the process may have been paused in between.
    """
    return now_us < lease_until_us(state, now_us)


def lease_until_us(state: State, now_us: Micros) -> Micros:
    """Returns the end of the lease, or 0 if there is none. Reads see only applied entries, so there is no lease until
    everything from earlier terms is applied."""
    if state.role is not LEADER or not state.committed_in_term or state.lease_dropped or state.halted:
        return 0
    if state.applied < state.noop_index:
        return 0
    contact_us = last_quorum_contact_us(state, now_us, promised=True)
    return contact_us + state.config.lease_us if state.voters_since_us <= contact_us else 0
