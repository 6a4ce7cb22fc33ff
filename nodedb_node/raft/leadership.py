"""Transfers leadership to a chosen voter (thesis, 3.10).

Invariant: proposals are refused during a transfer. It ends when the leader steps down, or at a deadline. Once
TimeoutNow has been sent, the leader has no lease for the rest of its term, because the target may win despite the
voters' promises. If the target does not take over, the leader therefore starts a new term (election.campaign_again).
"""

from nodedb_node.ids import NodeNumber
from nodedb_node.marks import mark
from nodedb_node.raft.messages import (
    LEADER,
    NOBODY,
    BadChange,
    Micros,
    NotReady,
    Refusal,
    TimeoutNow,
    TransferEnded,
    Transferring,
)
from nodedb_node.raft.progress import Progress
from nodedb_node.raft.state import NEVER, State


def transfer(state: State, now_us: Micros, to: NodeNumber) -> Refusal | None:
    """Starts a transfer, or returns why it cannot. A TransferEnded event or a change of role reports its end."""
    if state.halted:
        return NotReady("the group is halted on this node; see its log")
    if state.role is not LEADER:
        return state.not_leader()
    if state.transfer_to != NOBODY:
        return Transferring(state.transfer_to)
    peer = state.peers.get(to)
    if to == state.node:
        return BadChange("this node leads already")
    if peer is None or peer not in state.voter_peers:
        return BadChange("only a voter can lead")
    if peer.quarantine:
        return BadChange("that replica is in quarantine")
    if not peer.reachable:
        return NotReady("that replica cannot be reached")
    if not state.committed_in_term:
        return NotReady("no entry of this leader's term is committed yet")
    state.transfer_to, state.transfer_sent = to, False
    state.transfer_us = now_us + state.config.election_min_us // 2  # writes wait for it, and the target may be dead
    maybe_send_timeout_now(state, peer)
    return None


def maybe_send_timeout_now(state: State, peer: Progress) -> None:
    """Sends TimeoutNow to the transfer's target, once, when it has every entry."""
    if peer.node == state.transfer_to and not state.transfer_sent and peer.match == state.log.last_index:
        state.transfer_sent = True
        send_timeout_now(state, peer)


def send_timeout_now(state: State, peer: Progress) -> None:
    state.lease_dropped = True
    state.send_free(TimeoutNow(state.group, state.node, state.replica, peer.node, peer.replica, state.term))


def hand_over_to_successor(state: State) -> None:
    """Picks a successor for a leader that is no longer a voter, which saves the group an election timeout."""
    last = state.log.last_index
    for peer in state.voter_peers:
        if peer.match == last and not peer.quarantine:
            send_timeout_now(state, peer)
            return


def on_transfer_timeout(state: State) -> None:
    """Abandons a transfer whose target did not take over in time, and accepts proposals again."""
    assert state.transfer_to != NOBODY
    mark("raft-transfer-timeout")
    state.emit(TransferEnded(state.transfer_to, False, "not taken over in time"))
    state.transfer_to, state.transfer_us = NOBODY, NEVER
