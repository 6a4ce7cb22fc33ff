"""The transitions between roles. Each prepares the whole state for the new role, and nothing else changes role or term.

    FOLLOWER → PRE_CANDIDATE → CANDIDATE → LEADER, and from each back to FOLLOWER

Invariant: the term never decreases. A replica votes once per term, forgets that vote only in a higher term, and records
it before anything that depends on it. election.py and the message handlers decide when a transition happens.
"""

from nodedb_node.ids import NodeNumber
from nodedb_node.raft import membership
from nodedb_node.raft.messages import (
    CANDIDATE,
    FOLLOWER,
    LEADER,
    NOBODY,
    PRE_CANDIDATE,
    Micros,
    ReplicaId,
    Term,
    TransferEnded,
)
from nodedb_node.raft.state import NEVER, State


def become_follower(state: State, now_us: Micros, term: Term, leader: NodeNumber) -> None:
    """Becomes a follower in the same or a higher term. Within one term, the vote is kept."""
    assert term >= state.term
    assert leader != state.node, "a node does not follow itself"
    before = (state.role, state.term, state.leader)
    if state.role is LEADER:
        _leave_leadership(state, leader)
    state.role, state.leader = FOLLOWER, leader
    state.votes = {}
    if term > state.term:
        state.term = term
        state.vote, state.vote_replica = NOBODY, ReplicaId(0)
        state.save_hard_state()
    arm_election_timer(state, now_us)  # runs until the lane's heartbeats monitor the leader
    if before != (state.role, state.term, state.leader):
        state.emit_role()


def become_pre_candidate(state: State, now_us: Micros) -> None:
    """Starts a PreVote round, which changes neither term nor vote (thesis, 9.6)."""
    assert state.role in (FOLLOWER, PRE_CANDIDATE, CANDIDATE)
    state.role, state.leader = PRE_CANDIDATE, NOBODY
    _begin_campaign(state, now_us)


def become_candidate(state: State, now_us: Micros) -> None:
    """Starts a new term, and votes for itself."""
    assert state.role is not LEADER
    assert not state.quarantine and not state.halted
    state.role, state.leader = CANDIDATE, NOBODY
    state.term += 1
    state.vote, state.vote_replica = state.node, state.replica
    state.save_hard_state()
    state.vote_number = state.number + 1
    _begin_campaign(state, now_us)


def become_leader(state: State, now_us: Micros) -> None:
    """Becomes the leader, with fresh progress for all followers. The caller must append the term's first entry at
    once."""
    assert state.role is CANDIDATE and state.vote == state.node
    assert not state.quarantine
    state.role, state.leader = LEADER, state.node
    state.voters_since_us = now_us
    state.noop_index = state.log.last_index + 1
    state.committed_in_term = state.lease_dropped = state.transfer_sent = False
    state.transfer_to = NOBODY
    state.peers = {}
    membership.recompute_members(state)
    state.election_us = state.transfer_us = NEVER
    state.quorum_us = NEVER if membership.is_sole_voter(state) else now_us + state.config.election_max_us
    state.emit_role()


def arm_election_timer(state: State, now_us: Micros) -> None:
    """Restarts the election timer with a random timeout."""
    config = state.config
    state.election_us = now_us + state.rng.randrange(config.election_min_us, config.election_max_us)


def _begin_campaign(state: State, now_us: Micros) -> None:
    state.votes = {state.node: True}
    state.request += 1
    arm_election_timer(state, now_us)
    state.emit_role()


def _leave_leadership(state: State, successor: NodeNumber) -> None:
    """Ends a pending transfer, and discards the followers' progress."""
    state.releases.clear()
    if state.transfer_to != NOBODY:
        done = state.transfer_sent and successor in (NOBODY, state.transfer_to)
        state.emit(TransferEnded(state.transfer_to, done, "stepped down"))
        state.transfer_to = NOBODY
    state.peers, state.send_list, state.voter_peers, state.outgoing_peers = {}, (), (), ()
    state.quorum_us = state.retry_us = state.transfer_us = NEVER
    state.sends_due = state.commit_due = False
