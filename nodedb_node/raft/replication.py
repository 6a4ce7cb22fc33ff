"""The leader's side of replication: sends appends to each follower, and handles their responses.

Invariant: a response advances a follower's match only if it has the current term and replica id, and answers a request
that was sent to the follower's current process. Batches and the in-flight window are bounded in bytes and in number.
Appends are built once per turn, so all proposals of a turn share one append per follower, with the latest commit index.
"""

from nodedb_node.marks import mark
from nodedb_node.raft import leadership, membership, quarantine, roles
from nodedb_node.raft.messages import (
    LEADER,
    NOBODY,
    AppendEntries,
    AppendResponse,
    CaughtUp,
    LogIndex,
    Micros,
    SnapshotWanted,
)
from nodedb_node.raft.progress import PROBE, REPLICATE, SNAPSHOT, LearnerCatchUp, Progress
from nodedb_node.raft.quorum import INFINITY
from nodedb_node.raft.state import NEVER, NO_BATCH, Batch, State

# ---- sending ----


def send_appends(state: State) -> None:
    """Sends each follower the entries that it lacks and its window allows, or an empty append if only the commit index
    is new.

    A new member is contacted only after the entry that adds it is committed. That entry's index is its replica id: if
    the entry were overwritten, the node would hold a higher id than a later leader might assign.
    """
    assert state.role is LEADER
    state.sends_due = False
    state.batch = NO_BATCH
    last, watched = state.log.last_index, state.uncommitted_config
    for peer in state.send_list:
        if not peer.reachable or peer.overdue or peer.replica == watched:
            continue
        if peer.flow is REPLICATE:
            _send_pipelined(state, peer, last)
        elif peer.flow is PROBE and not peer.inflight:
            send_append(state, peer, last)


def _send_pipelined(state: State, peer: Progress, last: LogIndex) -> None:
    config = state.config
    while peer.next <= last:
        full = len(peer.inflight) >= config.inflight_messages_max or peer.inflight_bytes >= config.inflight_bytes_max
        if (full or peer.next - peer.match > config.inflight_entries_max) and peer.inflight:
            return
        if not send_append(state, peer, last):
            return
    stale = peer.commit_sent < state.commit and peer.commit_sent < peer.next - 1
    if stale and len(peer.inflight) < config.inflight_messages_max:
        send_append(state, peer, last)


def send_append(state: State, peer: Progress, last: LogIndex) -> bool:
    """Sends one append that starts at peer.next. Returns false, and requests a snapshot, if the previous entry is
    compacted."""
    first = peer.next
    batch = state.batch
    if batch[0] != first or batch[1] != last:
        batch = _select_entries_for_append(state, first, last)
    _, _, prev_term, last, _, size_bytes = batch
    if prev_term < 0:
        request_snapshot_for_follower(state, peer)
        return False
    if peer.flow is REPLICATE:
        peer.next = last + 1
    peer.request += 1
    _queue_append(state, peer, batch)
    peer.record_append(size_bytes, state.now_us)
    peer.commit_sent = state.commit if state.commit < last else last
    retry_us = state.now_us + peer.retry_us
    if retry_us < state.retry_us:
        state.retry_us = retry_us
    return True


def _queue_append(state: State, peer: Progress, batch: Batch) -> None:
    first, _, prev_term, last, runs, _ = batch
    ending = peer.quarantine if peer.quarantine and peer.quarantine.release_index else None
    state.free.append(
        AppendEntries(
            state.group,
            state.node,
            state.replica,
            peer.node,
            peer.replica,
            state.term,
            peer.request,
            first - 1,
            prev_term,
            last,
            state.commit,
            peer.acked,
            runs,
            (),
            ending.number if ending else 0,
            ending.release_index if ending else 0,
            state.config.election_min_us,
        )
    )


def _select_entries_for_append(state: State, first: LogIndex, last: LogIndex) -> Batch:
    """Selects the entries of an append that starts at `first`. The result is cached for the turn, because most
    followers need the same batch."""
    log = state.log
    prev_term = log.term(first - 1)
    batch: Batch = (first, last, prev_term, first - 1, (), 0)
    if prev_term >= 0 and first <= last:
        end = min(log.last_within(first, state.config.batch_bytes_max), first + state.config.batch_entries_max - 1)
        batch = (first, last, prev_term, end, log.runs(first, end), log.size_bytes(first - 1, end))
    state.batch = batch
    return batch


def request_snapshot_for_follower(state: State, peer: Progress) -> None:
    """Asks the owner, once, for a snapshot for this follower. snapshot.py handles the rest."""
    mark("raft-snapshot-wanted")
    peer.become_snapshot(state.now_us)
    state.snapshots.append(SnapshotWanted(peer.node, peer.replica))
    state.changed = True


# ---- responses ----


def on_append_response(state: State, now_us: Micros, message: AppendResponse) -> None:
    if message.term != state.term:
        if message.term > state.term:
            roles.become_follower(state, now_us, message.term, NOBODY)
        else:
            state.drop("raft-drop-ack-of-old-term")
        return
    peer = state.peers.get(message.sender)
    if state.role is not LEADER or peer is None or peer.replica != message.sender_replica:
        state.drop("raft-drop-ack-not-asked")
        return
    if not peer.request_floor < message.request <= peer.request or message.index > state.log.last_index:
        state.drop("raft-drop-ack-of-unknown-request")
        return
    in_flight = peer.record_response(message.request, now_us)
    if in_flight and message.promise_us >= state.config.election_min_us:
        peer.lease.granted_us = peer.lease.contact_us
    peer.retry_us, peer.reachable = 2 * state.config.heartbeat_us, True
    if message.quarantine != (peer.quarantine.number if peer.quarantine else 0):
        quarantine.on_member_changed(state, now_us, peer, message.quarantine)
    if message.ok:
        _on_accepted(state, now_us, peer, message.index)
    elif in_flight:
        _on_rejected(state, now_us, peer, message)
    else:
        state.drop("raft-drop-old-rejection")


def _on_accepted(state: State, now_us: Micros, peer: Progress, index: LogIndex) -> None:
    """Handles a response that says that the follower's log matches up to `index`, durably."""
    if index > peer.match:
        peer.match = index
        if index > peer.acked:
            peer.acked = index
        if peer.next <= index:
            peer.next = index + 1
    if peer.flow is PROBE or (peer.flow is SNAPSHOT and peer.match >= state.log.mark_index):
        peer.become_replicate()
    if peer.next <= state.log.last_index or peer.commit_sent < state.commit:
        state.sends_due = state.changed = True
    if index > state.commit:
        state.commit_due = state.changed = True
    if peer.catch_up:
        _end_catch_up_round(state, now_us, peer, peer.catch_up)
    if state.transfer_to == peer.node:
        leadership.maybe_send_timeout_now(state, peer)
    if peer.forget_us != INFINITY:
        _maybe_forget_removed_member(state, peer)


def _on_rejected(state: State, now_us: Micros, peer: Progress, message: AppendResponse) -> None:
    """Handles a log mismatch at message.index, by going back one term as the follower's hint says (thesis, 3.5)."""
    if message.index <= peer.match and peer.flow is PROBE:
        state.drop("raft-drop-rejects-what-it-acknowledged")  # a retry would only be rejected again
        return
    # A pipelined append may overtake its predecessor and be rejected. It must be resent even if match has risen since.
    mark("raft-conflict-hint")
    known = state.log.last_of_term(message.hint_term) if message.hint_term else 0
    back = known + 1 if known else message.hint_index
    if peer.flow is not SNAPSHOT:
        peer.become_probe(now_us)
        peer.next = max(peer.match + 1, min(back, message.index))
    state.sends_due = state.changed = True


def _end_catch_up_round(state: State, now_us: Micros, peer: Progress, catch_up: LearnerCatchUp) -> None:
    """Ends a learner's catch-up round if it has reached the round's end. It has caught up if the round took less than
    an election timeout (thesis, 4.2.1)."""
    if catch_up.done or peer.match < catch_up.round_end:
        return
    last = state.log.last_index
    quick = now_us - catch_up.round_us <= state.config.election_min_us
    catch_up.round_end, catch_up.round_us = last, now_us
    if peer.match >= state.noop_index and (quick or peer.match == last):  # or the next round would be empty
        catch_up.done = True
        state.emit(CaughtUp(peer.node))


def _maybe_forget_removed_member(state: State, peer: Progress) -> None:
    """Forgets a removed member once it knows that its removal is committed."""
    index = state.configs[-1][0]
    if state.peers.get(peer.node) is not peer:
        return
    if index <= state.commit and peer.match >= index and peer.commit_sent >= index and not peer.inflight:
        membership.forget_removed_member(state, peer.node)


# ---- timeouts ----


def on_retry_timeout(state: State, now_us: Micros) -> None:
    """Asks again where responses are overdue. The timeout doubles, up to the election timeout."""
    state.retry_us = NEVER
    for peer in state.send_list:
        if peer.forget_us <= now_us:
            mark("raft-former-member-forgotten")
            membership.forget_removed_member(state, peer.node)
            continue
        due_us = _retry_deadline_us(state, peer)
        if due_us <= now_us:
            _resend_to_follower(state, now_us, peer)
            due_us = now_us + peer.retry_us
        state.retry_us = min(state.retry_us, due_us, peer.forget_us)


def _retry_deadline_us(state: State, peer: Progress) -> Micros:
    if peer.flow is SNAPSHOT:
        return peer.snapshot_retry_us if peer.offer is None else peer.active_us + state.config.election_max_us
    return peer.active_us + peer.retry_us if peer.inflight and peer.reachable else NEVER


def _resend_to_follower(state: State, now_us: Micros, peer: Progress) -> None:
    if peer.flow is SNAPSHOT and peer.offer is not None:
        mark("raft-offer-again")
        peer.active_us = now_us
        state.send_free(peer.offer)
        return
    peer.retry_us = min(2 * peer.retry_us, state.config.election_max_us)
    state.sends_due = state.changed = True
    if peer.flow is SNAPSHOT or peer.next <= state.log.mark_index:
        probe_before_snapshot(state, now_us, peer)
    else:
        _repeat_without_entries(state, now_us, peer)


def probe_before_snapshot(state: State, now_us: Micros, peer: Progress) -> None:
    """Probes a follower whose state is not known, at an entry that the log still has. Its responses may have been lost,
    so that it needs no snapshot. Or it has lost its replica, which only an append creates again."""
    peer.become_probe(now_us)
    peer.next = max(peer.next, state.log.mark_index + 1)


def _repeat_without_entries(state: State, now_us: Micros, peer: Progress) -> None:
    """Repeats the latest request as an empty append, because the entries may still be on a slow link or disk. It
    follows them on the lane's ordered stream, so the response shows whether they were lost."""
    mark("raft-append-overdue")
    peer.overdue, peer.active_us = True, now_us
    prev = peer.next - 1
    peer.commit_sent = min(peer.commit_sent, prev)
    _queue_append(state, peer, (peer.next, prev, state.log.term(prev), prev, (), 0))


# ---- reachability and retention ----


def resume_sending_to_follower(state: State, now_us: Micros, peer: Progress) -> None:
    """Resumes sending to a follower that is reachable again. Appends in flight may have been lost."""
    peer.reachable = True
    if peer.flow is not SNAPSHOT:
        peer.become_probe(now_us)
    peer.retry_us = 2 * state.config.heartbeat_us
    state.sends_due = state.changed = True


def pause_sending_to_follower(state: State, peer: Progress) -> None:
    """Stops sending to a follower whose lane is down, and stops waiting for its responses."""
    peer.reachable = False
    if peer.flow is not SNAPSHOT:
        peer.become_probe(state.now_us)


def max_compactable_index(state: State) -> LogIndex:
    """Returns the index up to which the log may be compacted. Every recently seen voter and learner has these entries,
    or is being sent a snapshot of them. A follower that still waits for a snapshot offer needs no entries."""
    index = state.commit
    since_us = state.now_us - state.config.absence_us
    observers = {member.node for member in membership.current_configuration(state).observers}
    for peer in state.send_list:
        # A follower that this leader has never heard from may have been alive just before the election.
        contact_us = max(peer.lease.contact_us, state.contacts.acked_us(peer.node), state.voters_since_us)
        if peer.node in observers or contact_us < since_us:
            continue
        if peer.offer is not None:
            index = min(index, peer.offer.snapshot_index)
        elif peer.flow is not SNAPSHOT:
            index = min(index, peer.match)
    return index
