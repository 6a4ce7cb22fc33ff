"""Quarantine: a replica that may have lost acknowledged entries or a vote neither votes nor leads until it has caught
up.

Invariant: the quarantine is recorded durably before any message that depends on it is sent. Meanwhile the replica's
acknowledgements do not count. When a leader learns of the quarantine, it appends an entry. The quarantine ends when
that entry is committed and the replica has everything that was committed by then.

The entry makes a forgotten vote harmless. Any candidate that got such a vote asked for it before the quarantine began,
so its log lacks the entry. The entry was committed without this replica, and every later leader has it (thesis, 3.6.3),
so that candidate can never lead a term after the current leader's. Acknowledgements in such terms are void for the same
reason, and the leader has whatever was committed in earlier terms. In the leader's own term, the replica records a vote
for the leader. The argument holds for any candidate, even one that has since been demoted or removed.
"""

from nodedb_node.marks import mark
from nodedb_node.raft import proposals, roles
from nodedb_node.raft.messages import (
    FOLLOWER,
    NOBODY,
    NOOP,
    AppendEntries,
    LogIndex,
    Micros,
    QuarantineChanged,
    QuarantineMark,
)
from nodedb_node.raft.progress import LearnerCatchUp, Progress, Quarantine
from nodedb_node.raft.state import State


def enter(state: State, now_us: Micros, why: str) -> None:
    """Puts this replica into quarantine. The owner also calls this when it finds damage while running."""
    if state.quarantine or state.halted:
        return
    mark("raft-quarantine")
    state.quarantine = state.rng.randrange(1, 1 << 32)
    state.records.append(QuarantineMark(True))
    state.emit(QuarantineChanged(True, why))
    if state.role is not FOLLOWER:
        roles.become_follower(state, now_us, state.term, NOBODY)


# ---- the follower ----


def on_leader_append(state: State, message: AppendEntries, agreed: LogIndex) -> None:
    """Leaves quarantine if the leader has released this replica and the log matches far enough. `agreed` is the last
    matching index."""
    assert state.quarantine and state.term == message.term
    if message.release_of != state.quarantine or agreed < message.release_index:
        return
    if state.vote == NOBODY:  # it may have voted in this term and forgotten it
        state.vote, state.vote_replica = message.sender, message.sender_replica
        state.save_hard_state()
    state.quarantine = 0
    state.records.append(QuarantineMark(False))
    state.emit(QuarantineChanged(False, f"whole up to entry {message.release_index}"))


# ---- the leader ----


def on_member_changed(state: State, now_us: Micros, peer: Progress, number: int) -> None:
    """Handles a follower that entered a new quarantine, or left one (`number` is 0). Responses to earlier requests may
    predate the change, so they are ignored."""
    peer.quarantine = Quarantine(number) if number else None
    peer.restart(now_us)
    peer.acked = 0
    state.releases.pop(peer.node, None)
    state.commit_due = state.sends_due = state.changed = True
    if number:
        if peer.catch_up:
            peer.catch_up = LearnerCatchUp(state.log.last_index, now_us)
        state.releases[peer.node] = proposals.append_leader_entry(state, NOOP, 0, b"")


def release_caught_up_followers(state: State) -> None:
    """Releases the followers whose entry is now committed. Each must first catch up to the current commit index, since
    it may have lost any entry before that."""
    for node, index in list(state.releases.items()):
        if index > state.commit:
            continue
        del state.releases[node]
        peer = state.peers.get(node)
        if peer is not None and peer.quarantine:
            mark("raft-quarantine-release")
            peer.quarantine.release_index = state.commit
            peer.commit_sent = 0
