"""Elections: when one starts, who gets a vote, and how the votes are counted.

Invariant: a replica grants no vote, not even to itself, while it has a promise to a leader, unless that leader asked
for the election. Promises come from heartbeats, from appends, and from before a restart (the boot fence). PreVote
changes neither the voter nor the candidate's term (thesis, 9.6), so a replica that rejoins does not disrupt the group.

Clients wait from the loss of a leader to the next election. So its followers campaign as soon as their promises end,
and repeat a PreVote quickly, since the promises end at slightly different times. Later rounds wait for a whole timeout.
"""

from nodedb_node.ids import NodeNumber
from nodedb_node.marks import mark
from nodedb_node.raft import membership, proposals, reads, roles
from nodedb_node.raft.messages import (
    CANDIDATE,
    FOLLOWER,
    LEADER,
    NOBODY,
    PRE_CANDIDATE,
    Micros,
    NotReady,
    Refusal,
    RequestVote,
    Term,
    TimeoutNow,
    VoteResponse,
)
from nodedb_node.raft.quorum import VoteResult, tally_joint
from nodedb_node.raft.state import NEVER, State

# ---- starting an election ----


def on_election_timeout(state: State, now_us: Micros) -> None:
    """Starts a PreVote round, unless there is a live leader or this replica may not campaign yet."""
    assert state.role is not LEADER
    if state.removed:
        state.election_us = NEVER
        return
    leader = _leader_from_heartbeats(state, now_us)
    if leader != NOBODY:
        if state.leader != leader:
            mark("raft-leader-known-by-lane")
            roles.become_follower(state, now_us, state.term, leader)
        state.election_us = NEVER  # the lane monitors the leader, and lane_lost restarts the timer
        return
    if state.quarantine or not membership.may_campaign(state):
        _ask_whether_removed(state, now_us)
        return
    free_us = promised_until_us(state)
    if now_us < free_us:
        mark("raft-campaign-waits-for-promise")
        _campaign_promptly(state, free_us)
        return
    begin_pre_election(state, now_us)


def _campaign_promptly(state: State, free_us: Micros) -> None:
    """Sets the election timer to just after `free_us`, when this replica's promise ends."""
    state.election_us = free_us + state.rng.randrange(0, state.config.spread_us)
    state.hurry_until_us = free_us + state.config.election_min_us


def _repeat_soon_if_hurried(state: State, now_us: Micros) -> None:
    if now_us < state.hurry_until_us:
        state.election_us = now_us + state.rng.randrange(state.config.pre_vote_us, 2 * state.config.pre_vote_us)


def _ask_whether_removed(state: State, now_us: Micros) -> None:
    """Sends a PreVote only to learn from the responses whether this replica was removed, as it may have missed the
    leader's notice. It stays a follower, and counts no votes."""
    mark("raft-asks-whether-removed")
    send_request_votes(state, pre=True, transfer=False)
    state.election_us = now_us + 4 * state.config.election_max_us


def _leader_from_heartbeats(state: State, now_us: Micros) -> NodeNumber:
    """Returns the leader according to the lanes' heartbeats, or NOBODY. In an idle group, a returning replica gets no
    other sign of it."""
    since_us = now_us - state.config.election_min_us
    candidates = [state.leader] if state.leader != NOBODY else list(state.members)
    heard_us, watched = state.contacts.heard_us, state.contacts.watched
    return next((node for node in candidates if max(0, since_us) < heard_us(node) and watched(node)), NOBODY)


def campaign(state: State, now_us: Micros) -> Refusal | None:
    """Starts an election on request, unless a promise or the replica's state forbids it."""
    if state.halted or state.quarantine or state.removed or not membership.may_campaign(state):
        return NotReady("this replica may not lead now")
    if state.role is LEADER:
        return NotReady("this replica leads already")
    if now_us < promised_until_us(state):
        return NotReady("a promise to a leader holds")
    begin_pre_election(state, now_us)
    return None


def promised_until_us(state: State) -> Micros:
    """Returns the time before which this replica may vote only in a leadership transfer."""
    return max(state.fence_us, state.promise_us, state.contacts.promised_us())


def begin_pre_election(state: State, now_us: Micros) -> None:
    roles.become_pre_candidate(state, now_us)
    _repeat_soon_if_hurried(state, now_us)
    send_request_votes(state, pre=True, transfer=False)
    count_votes(state, now_us)


def begin_election(state: State, now_us: Micros, transfer: bool) -> None:
    if not transfer and now_us < promised_until_us(state):
        mark("raft-promise-during-pre-vote")
        roles.become_follower(state, now_us, state.term, NOBODY)
        return
    roles.become_candidate(state, now_us)
    send_request_votes(state, pre=False, transfer=transfer)
    count_votes(state, now_us)


def campaign_again(state: State, now_us: Micros) -> None:
    """Makes a leader that has given up its lease start a new term. The voters' promises were made to this leader, so
    they do not block it. If a quorum has not responded recently, it only steps down."""
    answered = reads.last_quorum_contact_us(state, now_us) + state.config.election_min_us > now_us
    roles.become_follower(state, now_us, state.term, NOBODY)
    if answered and membership.may_campaign(state):
        mark("raft-stands-again")
        begin_election(state, now_us, transfer=True)


def send_request_votes(state: State, pre: bool, transfer: bool) -> None:
    """Asks all other voters for their votes. A real request waits until term and vote are durable, but a PreVote does
    not."""
    current = membership.current_configuration(state)
    outputs = state.free if pre else state.after
    for member in sorted({*current.voters, *current.outgoing}):
        if member.node != state.node:
            outputs.append(
                RequestVote(
                    state.group,
                    state.node,
                    state.replica,
                    member.node,
                    member.replica,
                    state.term + 1 if pre else state.term,
                    state.request,
                    state.log.last_index,
                    state.log.last_term,
                    pre,
                    transfer,
                    state.bound,
                )
            )
    state.changed = True


# ---- voting ----


def on_request_vote(state: State, now_us: Micros, message: RequestVote) -> None:
    if membership.was_removed(state, message.sender, message.sender_replica):
        mark("raft-vote-asked-by-removed")
        send_vote_response(state, message, False, removed=True)
    elif message.term < state.term or membership.is_observer(state) or _may_have_leader(state, now_us, message):
        send_vote_response(state, message, False)
    elif message.pre:
        _on_pre_vote(state, now_us, message)
    else:
        if message.term > state.term:
            roles.become_follower(state, now_us, message.term, NOBODY)
        granted = _would_grant_vote(state, message)
        if granted:
            state.vote, state.vote_replica = message.sender, message.sender_replica
            state.save_hard_state()
            roles.arm_election_timer(state, now_us)
        send_vote_response(state, message, granted)


def _on_pre_vote(state: State, now_us: Micros, message: RequestVote) -> None:
    """Answers a PreVote that no promise forbids."""
    is_rival = state.role is PRE_CANDIDATE
    granted = _would_grant_vote(state, message) and (not is_rival or _sender_has_priority(state, message))
    send_vote_response(state, message, granted)
    if granted and is_rival:
        roles.become_follower(state, now_us, state.term, NOBODY)
    elif granted and now_us < state.hurry_until_us:  # a second candidate could split the vote
        state.election_us = max(state.election_us, now_us + state.config.pre_vote_us)
    elif is_rival and state.votes.get(message.sender) is False:
        mark("raft-pre-vote-again")  # the sender campaigns, so the promise for which it refused has ended
        begin_pre_election(state, now_us)


def _may_have_leader(state: State, now_us: Micros, message: RequestVote) -> bool:
    """Whether a current leader may exist, in which case a vote request changes neither vote nor term (thesis,
    4.2.3)."""
    if message.transfer:
        return False
    if now_us < promised_until_us(state):
        return True
    if state.role is LEADER:
        return reads.last_quorum_contact_us(state, now_us) + state.config.election_min_us > now_us
    if state.role is FOLLOWER and state.leader != NOBODY:
        heard_us = state.contacts.heard_us(state.leader)
        return heard_us > 0 and heard_us + state.config.election_min_us > now_us
    return False


def _would_grant_vote(state: State, message: RequestVote) -> bool:
    """Whether the candidate may have this replica's vote: one per term, only for a log that is at least as up to date,
    and none in quarantine or in a term with a known leader."""
    if state.quarantine or not state.log.is_up_to_date(message.last_index, message.last_term):
        return False
    if message.term > state.term:
        return True
    if state.vote == NOBODY:
        return state.leader == NOBODY
    return state.vote == message.sender and state.vote_replica == message.sender_replica


def _sender_has_priority(state: State, message: RequestVote) -> bool:
    """Breaks the tie between two simultaneous pre-candidates. If the third voter is down, they would otherwise split
    the vote."""
    last = (message.last_term, message.last_index)
    own = (state.log.last_term, state.log.last_index)
    return last > own or (last == own and message.sender < state.node)


def send_vote_response(state: State, message: RequestVote, granted: bool, removed: bool = False) -> None:
    assert not (granted and state.quarantine)
    state.send_after(
        VoteResponse(
            state.group,
            state.node,
            state.replica,
            message.sender,
            message.sender_replica,
            state.term,
            message.request,
            message.pre,
            granted,
            state.bound,
            removed,
        )
    )


# ---- counting ----


def on_vote_response(state: State, now_us: Micros, message: VoteResponse) -> None:
    if message.removed and state.role is not LEADER:
        membership.become_removed(state, 0)
        roles.become_follower(state, now_us, state.term, NOBODY)
        return
    if message.term > state.term and not (message.pre and message.granted):
        roles.become_follower(state, now_us, message.term, NOBODY)
        return
    asked = PRE_CANDIDATE if message.pre else CANDIDATE
    if state.role != asked or message.request != state.request:
        state.drop("raft-drop-vote-not-asked")
        return
    if message.granted and not message.pre and message.term != state.term:
        state.drop("raft-drop-vote-of-other-term")
        return
    if state.members.get(message.sender) != message.sender_replica:
        state.drop("raft-drop-vote-of-stranger")
        return
    state.votes[message.sender] = message.granted
    state.bound = max(state.bound, message.bound)
    count_votes(state, now_us)


def count_votes(state: State, now_us: Micros) -> None:
    """Acts on the votes received so far. The candidate's own vote counts only once it is durable, unless the group has
    no other member that could see a term which a crash undoes."""
    current = membership.current_configuration(state)
    voters = [member.node for member in current.voters]
    result = tally_joint(voters, [member.node for member in current.outgoing], state.votes)
    if result == VoteResult.LOST:
        was_pre_vote = state.role is PRE_CANDIDATE
        roles.become_follower(state, now_us, state.term, NOBODY)
        if was_pre_vote:
            _repeat_soon_if_hurried(state, now_us)
    elif result == VoteResult.WON and state.role is PRE_CANDIDATE:
        begin_election(state, now_us, transfer=False)
    elif result == VoteResult.WON and (state.vote_number <= state.saved or len(state.members) == 1):
        begin_leadership(state, now_us)


def begin_leadership(state: State, now_us: Micros) -> None:
    roles.become_leader(state, now_us)
    proposals.append_noop(state)
    assert state.sends_due and not state.committed_in_term


def on_timeout_now(state: State, now_us: Micros, message: TimeoutNow) -> None:
    """Starts an election at the leader's request. It skips PreVote, and overrides promises (thesis, 3.10)."""
    if message.term != state.term or state.leader != message.sender or state.role is not FOLLOWER:
        state.drop("raft-drop-timeout-now-of-another")
    elif state.quarantine or state.removed or not membership.may_campaign(state):
        state.drop("raft-drop-timeout-now-at-no-voter")
    else:
        mark("raft-timeout-now")
        begin_election(state, now_us, transfer=True)


# ---- CheckQuorum and lane events ----


def on_quorum_timeout(state: State, now_us: Micros) -> None:
    """CheckQuorum: the leader steps down if a quorum has not responded for an election timeout (thesis, 6.2). The timer
    runs only while a voter may be out of contact. A lost lane starts it, and so does a change of voters, because a new
    voter's lane may have been lost earlier."""
    assert state.role is LEADER
    config = state.config
    contact_us = max(reads.last_quorum_contact_us(state, now_us), state.voters_since_us)
    if now_us >= contact_us + config.election_max_us:
        mark("raft-quorum-lost")
        roles.become_follower(state, now_us, state.term, NOBODY)
        return
    # Stop the timer only if every lane is fresh: one that has already reported its loss will not report it again.
    oldest_us = min(
        (state.contacts.acked_us(peer.node) for peer in state.voter_peers + state.outgoing_peers), default=now_us
    )
    quiet = oldest_us + 2 * config.heartbeat_us > now_us
    state.quorum_us = NEVER if quiet else max(now_us + 1, contact_us + config.election_max_us)


def on_lane_up(state: State, now_us: Micros, peer: NodeNumber) -> None:
    """Moves the next election forward if there is no known leader, because earlier requests to this peer were lost. If
    a leader exists, the peer will refuse."""
    if state.leader == NOBODY and peer in state.members and membership.may_campaign(state) and not state.quarantine:
        spread_us = state.config.election_max_us - state.config.election_min_us
        state.election_us = min(state.election_us, now_us + state.rng.randrange(0, spread_us // 4))


def on_lane_lost(state: State, now_us: Micros, peer: NodeNumber, rank: int) -> None:
    """Starts the timer that replaces the lost heartbeats: CheckQuorum on a leader, the election timer on its
    follower."""
    config = state.config
    if state.role is LEADER:
        if state.members.get(peer) is not None and not membership.is_sole_voter(state):
            contact_us = max(reads.last_quorum_contact_us(state, now_us), state.voters_since_us)
            state.quorum_us = min(state.quorum_us, contact_us + config.election_max_us)
    elif state.leader == peer and state.election_us == NEVER:  # otherwise the timer is already running
        free_us = max(now_us, state.contacts.heard_us(peer) + config.election_min_us)
        _campaign_promptly(state, free_us + rank * config.rank_us)


def on_leader_exited(state: State, now_us: Micros, term: Term, rank: int) -> None:
    """Drops the promise and campaigns, because the process that led `term` has certainly exited. The leases of earlier
    terms ended before its election. The boot fence stays, since it may cover a term that the restart has undone."""
    if term == state.term and state.role is not LEADER and not state.removed:
        mark("raft-leader-exited")
        state.promise_us = 0
        _campaign_promptly(state, now_us + rank * state.config.rank_us)
