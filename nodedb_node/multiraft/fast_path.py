"""Decides whether a group is run by Raft in Python, or by the fast path in C (csrc/raft/fast_path.h).

Invariant: exactly one of them runs a group at any time. A state machine taken from RaftStates is up to date and may be
changed, because the fast path's progress is copied back first. The fast path gets a group only when nothing is pending
that it cannot handle (see `_is_steady`), and never decides differently from Raft. Pure.
"""

from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from nodedb_node._native import ffi, lib
from nodedb_node.ids import GroupId
from nodedb_node.multiraft.names import MemberMap
from nodedb_node.raft.core import Raft
from nodedb_node.raft.messages import (
    FOLLOWER,
    LEADER,
    NOBODY,
    AppendResponse,
    GroupConfig,
    LogIndex,
    Micros,
)
from nodedb_node.raft.progress import PROBE, REPLICATE, Progress
from nodedb_node.raft.quorum import INFINITY
from nodedb_node.raft.state import NEVER

NEWS_US = 50_000  # longest wait for a new entry to piggyback the commit index on; then the index is sent by itself
MEMBERS_MAX: int = lib.ND_FAST_PATH_MEMBERS
FLIGHTS_MAX: int = lib.ND_FAST_PATH_FLIGHTS
TURNS_MAX: int = lib.ND_FAST_PATH_TURNS

Turns = Sequence[tuple[int, LogIndex]]
"""(write sequence number, last entry index) for each of a group's log writes that is not durable yet."""


class FastPath:
    """The groups of one process that the C fast path runs."""

    def __init__(self, config: GroupConfig, names: MemberMap) -> None:
        self._names = names  # maps Raft members to their worker processes, by which the C code addresses them
        limits = ffi.new("nd_fast_path_limits *")
        limits.batch_bytes, limits.flight_bytes = config.batch_bytes_max, config.inflight_bytes_max
        limits.uncommitted_bytes = config.uncommitted_bytes_max
        limits.flights = min(FLIGHTS_MAX, config.inflight_messages_max)
        limits.answer_us, limits.news_us = 2 * config.heartbeat_us, min(NEWS_US, config.heartbeat_us)
        self.handle: Any = ffi.gc(lib.nd_fast_path_new(limits), lib.nd_fast_path_free)
        self._answer_us: Micros = limits.answer_us
        self._groups = ffi.new("uint32_t[]", lib.ND_GROUPS_MAX)
        self._seen: dict[GroupId, int] = {}  # by group: C's change counter when its state was last copied to Python
        self.held: set[GroupId] = set()

    def has_group(self, group: GroupId) -> bool:
        return group in self.held

    def try_add_group(self, raft: Raft, turns: Turns) -> bool:
        """Moves the group to the fast path if it is in a steady state. Returns whether it did."""
        if not _is_steady(raft, self._answer_us) or len(turns) > TURNS_MAX:
            return False
        state, log = ffi.new("nd_fast_path_state *"), raft.log
        state.group, state.term, state.replica = raft.group, raft.term, raft.replica
        state.last, state.durable, state.commit, state.delivered = (
            log.last_index,
            raft.durable,
            raft.commit,
            raft.delivered,
        )
        state.turns_n = len(turns)
        for row, (turn, last) in zip(state.turns, turns, strict=False):
            row.turn, row.last = turn, last
        if raft.role is LEADER:
            state.leads, state.members_n = 1, len(raft.send_list)
            for row, peer in zip(state.members, raft.send_list, strict=False):
                row.node = self._names.lane(raft.group, peer.node)
                _copy_progress_to_c(row, peer)
        else:
            state.leader, state.leader_replica = self._names.lane(raft.group, raft.leader), raft.members[raft.leader]
        lib.nd_fast_path_adopt_group(self.handle, state, log.sizes(raft.commit + 1, log.last_index))
        raft.retry_us = _next_probe_us(raft)
        self.held.add(raft.group)
        return True

    def read_current_state(self, raft: Raft) -> None:
        """Copies the fast path's progress into `raft` for reading. The group stays on the fast path."""
        state = lib.nd_fast_path_get_state(self.handle, raft.group)
        if self._seen.get(raft.group) == state.changes:
            return
        self._seen[raft.group] = state.changes
        log = raft.log
        count = state.last - log.last_index
        if count:
            sizes = lib.nd_fast_path_entry_sizes(self.handle, raft.group, log.last_index + 1)
            log.extend(raft.term, ffi.unpack(sizes, count))
            lib.nd_fast_path_drop_entry_sizes(self.handle, raft.group, log.last_index)
        raft.durable, raft.commit = state.durable, state.commit
        raft.delivered = raft.applied = state.delivered
        if state.leads:
            raft.retry_us = _next_probe_us(raft)
            for row, peer in zip(state.members[0 : state.members_n], raft.send_list, strict=True):
                _copy_progress_from_c(raft, row, peer)

    def release(self, raft: Raft) -> Turns:
        """Takes the group off the C fast path. Returns its log writes that are not durable yet."""
        self.read_current_state(raft)
        state = lib.nd_fast_path_get_state(self.handle, raft.group)
        turns = [(int(row.turn), int(row.last)) for row in state.turns[0 : state.turns_n]]
        if state.leads:
            raft.sends_due = raft.commit_due = True
        else:
            self._queue_pending_reply(raft, state)
        raft.changed = True
        lib.nd_fast_path_release(self.handle, raft.group)
        self.held.discard(raft.group)
        self._seen.pop(raft.group, None)
        return turns

    def _queue_pending_reply(self, raft: Raft, state: Any) -> None:
        """Queues the reply to the newest AppendEntries that the C fast path left unanswered, to be sent when all
        entries are durable."""
        requests = [row.request for row in state.turns[0 : state.turns_n] if row.request] or [state.owed]
        if requests[-1]:
            to = (raft.leader, raft.members[raft.leader])
            row = (raft.group, raft.node, raft.replica, *to, raft.term, int(requests[-1]), True, raft.log.last_index)
            raft.send_after(AppendResponse(*row))

    # ---- time ----

    def due_us(self) -> Micros:
        return min(INFINITY, int(lib.nd_fast_path_next_deadline(self.handle))) if self.held else INFINITY

    def tick(self, now_us: Micros) -> list[GroupId]:
        """Returns the groups in which a follower has not answered an AppendEntries in time, for Python to handle."""
        count = lib.nd_fast_path_tick(self.handle, now_us, self._groups) if self.held else 0
        return ffi.unpack(self._groups, count) if count else []


def _is_steady(raft: Raft, answer_us: Micros) -> bool:
    """Whether the group has no pending work and only needs plain replication, as a leader or as a follower."""
    if raft.changed or raft.halted or raft.removed or raft.quarantine or raft.uncommitted_config != INFINITY:
        return False
    if raft.applied != raft.delivered or raft.log.last_term != raft.term:
        return False
    if raft.role is FOLLOWER:
        return raft.leader != NOBODY and raft.leader in raft.members and raft.election_us == NEVER
    if raft.role is not LEADER or not raft.committed_in_term or not raft.voter_self or raft.outgoing_peers:
        return False
    # A new leader gets its read lease only once its no-op entry is applied, and the C fast path would not report that.
    if raft.applied < raft.noop_index:
        return False
    if raft.releases or raft.transfer_to != NOBODY or not 0 < len(raft.send_list) <= MEMBERS_MAX:
        return False
    if raft.outgoing_self:
        return False
    return all(_is_follower_steady(raft, peer, answer_us) for peer in raft.send_list)


def _awaits_probe_response(peer: Progress) -> bool:
    """Whether the leader sends this follower nothing until it responds or a timeout passes. A follower with a slow disk
    is mostly in this state. The fast path treats it as unreachable, which leaves its response to Python."""
    return peer.reachable and (peer.overdue or (peer.flow is PROBE and bool(peer.inflight)))


def _next_probe_us(raft: Raft) -> Micros:
    """Returns when the first unanswered probe must be repeated."""
    probed = filter(_awaits_probe_response, raft.send_list)
    return min((peer.active_us + peer.retry_us for peer in probed), default=NEVER)


def _is_follower_steady(raft: Raft, peer: Progress, answer_us: Micros) -> bool:
    """Whether the C fast path can handle this follower: it is replicating normally, is being probed, or is
    unreachable (Python is told when it reconnects)."""
    if peer.quarantine or peer.offer is not None or peer.forget_us != INFINITY:
        return False
    if not peer.reachable or _awaits_probe_response(peer):
        return True
    if peer.learner and not peer.caught_up:
        return False  # stay in Python, which measures whether the learner has caught up
    ahead = peer.flow is REPLICATE and peer.next == raft.log.last_index + 1 and peer.match >= raft.noop_index
    return ahead and peer.retry_us <= answer_us and len(peer.inflight) <= FLIGHTS_MAX


def _copy_progress_to_c(row: Any, peer: Progress) -> None:
    row.replica, row.votes = peer.replica, not peer.learner
    row.reachable = peer.reachable and not _awaits_probe_response(peer)
    row.match, row.acked, row.next, row.commit_sent = peer.match, peer.acked, peer.next, peer.commit_sent
    row.request, row.request_floor = peer.request, peer.request_floor
    row.contact_us, row.moved_us = peer.lease.contact_us, peer.active_us
    row.flight_bytes, row.flights_n = peer.inflight_bytes, min(FLIGHTS_MAX, len(peer.inflight))
    for flight, (request, size, sent_us) in zip(row.flights, peer.inflight, strict=False):
        flight.request, flight.bytes, flight.sent_us = request, size, sent_us


def _copy_progress_from_c(raft: Raft, row: Any, peer: Progress) -> None:
    if not row.reachable:
        return
    peer.match, peer.acked, peer.next, peer.commit_sent = row.match, row.acked, row.next, row.commit_sent
    peer.request, peer.lease.contact_us, peer.active_us = row.request, row.contact_us, row.moved_us
    flights = row.flights[0 : row.flights_n]
    peer.inflight = deque((flight.request, flight.bytes, flight.sent_us) for flight in flights)
    peer.inflight_bytes = row.flight_bytes
    if flights:
        raft.retry_us = min(raft.retry_us, peer.active_us + peer.retry_us)


class RaftStates(Mapping[GroupId, Raft]):
    """The Raft states of one process's groups. Indexing takes the group off the fast path, so the result may be
    changed; the results of peek and read_current_state may only be read."""

    def __init__(self, fast_path: FastPath, released: Callable[[Raft, Turns], None]) -> None:
        """released: called for each group that leaves the fast path."""
        self._rafts: dict[GroupId, Raft] = {}
        self._fast_path, self._released, self._held = fast_path, released, fast_path.held

    def __getitem__(self, group: GroupId) -> Raft:
        raft = self._rafts[group]
        if group in self._held:
            self._released(raft, self._fast_path.release(raft))
        return raft

    def __setitem__(self, group: GroupId, raft: Raft) -> None:
        self._rafts[group] = raft

    def __delitem__(self, group: GroupId) -> None:
        assert not self._fast_path.has_group(group)
        del self._rafts[group]

    def __contains__(self, group: object) -> bool:
        return group in self._rafts

    def __iter__(self) -> Iterator[GroupId]:
        return iter(self._rafts)

    def __len__(self) -> int:
        return len(self._rafts)

    def peek(self, group: GroupId) -> Raft:
        """Returns the state for reading role, term, leader, members and lease. Its log positions may be stale."""
        return self._rafts[group]

    def peek_all(self) -> list[tuple[GroupId, Raft]]:
        return list(self._rafts.items())

    def read_current_state(self, group: GroupId) -> Raft:
        """Returns the up-to-date state, for reading only."""
        raft = self._rafts[group]
        if group in self._held:
            self._fast_path.read_current_state(raft)
        return raft
