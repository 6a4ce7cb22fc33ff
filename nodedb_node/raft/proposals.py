"""Appends the leader's own entries: proposals, configurations, and the no-op that starts its term.

Invariant: only a leader creates entries, at the end of its log and in its term. A refused proposal was never appended.
"""

from collections.abc import Container
from typing import Any

from nodedb_node.ids import NodeNumber
from nodedb_node.raft import configuration as configurations
from nodedb_node.raft import membership
from nodedb_node.raft.messages import (
    CONFIG,
    DATA,
    LEADER,
    NOBODY,
    NOOP,
    Append,
    BadChange,
    Busy,
    ChangePending,
    ConfigChange,
    Configuration,
    Entry,
    LogIndex,
    Micros,
    NotCaughtUp,
    NotReady,
    Position,
    Refusal,
    Transferring,
)
from nodedb_node.raft.progress import Progress
from nodedb_node.raft.state import State


def propose(state: State, now_us: Micros, size_bytes: int, data: Any) -> Position | Refusal:
    """Appends one DATA entry, or returns why it cannot."""
    assert size_bytes >= 0
    if state.role is not LEADER or state.halted:
        return not_leader_refusal(state)
    if state.transfer_to != NOBODY:
        return Transferring(state.transfer_to)
    log = state.log
    waiting_bytes = log.size_bytes(state.commit, log.last_index)
    if waiting_bytes and waiting_bytes + size_bytes > state.config.uncommitted_bytes_max:
        return Busy("uncommitted bytes")
    return append_leader_entry(state, DATA, size_bytes, data), state.term


def not_leader_refusal(state: State) -> Refusal:
    """Returns the refusal of a replica that is halted or does not lead."""
    if state.halted:
        return NotReady("the group is halted on this node; see its log")
    assert state.role is not LEADER
    return state.not_leader()


def append_leader_entry(state: State, kind: int, size_bytes: int, data: Any) -> LogIndex:
    """Appends an entry to the leader's log. It is sent with the turn's other entries, and the leader counts itself for
    it once it is durable."""
    assert state.role is LEADER
    records, log = state.records, state.log
    entry = Entry(state.term, kind, size_bytes, data)
    if records and type(records[-1]) is Append:
        records[-1].entries.append(entry)  # type: ignore[attr-defined]
    else:
        records.append(Append(log.last_index + 1, [entry]))
    state.unsaved = state.changed = state.sends_due = True
    return log.append(state.term, size_bytes)


def append_noop(state: State) -> None:
    """Appends the first entry of the term, which allows earlier entries to commit (thesis, 3.6.2 and 6.4)."""
    index = append_leader_entry(state, NOOP, 0, b"")
    assert index == state.noop_index


def append_configuration(state: State, now_us: Micros, configuration: Configuration) -> LogIndex:
    """Appends a configuration, which takes effect immediately."""
    data = configurations.encode(configuration)
    index = append_leader_entry(state, CONFIG, len(data), data)
    state.now_us = now_us
    membership.adopt_configuration(state, index, configuration)
    return index


def propose_config(
    state: State, now_us: Micros, change: ConfigChange, stalled: Container[NodeNumber]
) -> Position | Refusal:
    """Starts a membership change. Only one may be pending, and none may start before an entry of the leader's term is
    committed, since an earlier leader's change could still be."""
    if state.role is not LEADER or state.halted:
        return not_leader_refusal(state)
    if state.transfer_to != NOBODY:
        return Transferring(state.transfer_to)
    if not state.committed_in_term:
        return NotReady("no entry of this leader's term is committed yet")
    index, configuration = state.configs[-1]
    if index > state.commit or configuration.outgoing:
        return ChangePending(index)
    for node in change.promote:
        peer = state.peers.get(node)
        if peer is not None and peer.learner and (node in stalled or not _is_promotable(state, now_us, peer)):
            return NotCaughtUp(node)
    changed = configurations.apply_change(configuration, change, state.log.last_index + 1)
    if isinstance(changed, str):
        return BadChange(changed)
    missing = _voter_blocking_healthy_majority(state, now_us, changed, stalled)
    if missing != NOBODY:
        return NotCaughtUp(missing)
    return append_configuration(state, now_us, changed), state.term


def _is_promotable(state: State, now_us: Micros, peer: Progress) -> bool:
    """Whether the learner has caught up and is still in contact."""
    return peer.caught_up and _is_healthy(state, now_us, peer)


def _is_healthy(state: State, now_us: Micros, peer: Progress) -> bool:
    """Whether the follower responded within an election timeout, and its current process is not in quarantine."""
    contact_us = max(peer.lease.contact_us, state.contacts.acked_us(peer.node))
    answered = peer.lease.contact_us > 0 and not peer.quarantine
    return answered and now_us < contact_us + state.config.election_max_us


def _voter_blocking_healthy_majority(
    state: State, now_us: Micros, changed: Configuration, stalled: Container[NodeNumber]
) -> NodeNumber:
    """Returns an unhealthy voter if the new voters lack a healthy majority, or else NOBODY. Such a change would take
    effect without ever committing, and block all later entries."""
    if not changed.outgoing:
        return NOBODY
    others = [member.node for member in changed.voters if member.node != state.node]
    missing = [node for node in others if node in stalled or not _is_healthy(state, now_us, state.peers[node])]
    return NOBODY if 2 * len(missing) < len(changed.voters) else missing[0]
