"""The tracker follows each move through its phases, and says when it has finished or must be undone. Pure.

    copy       the target is a learner and receives a snapshot
    catch-up   it receives the rest of the log
    cut-over   it is near the leader: a joint change makes it a voter and removes the source

The tracker only remembers since when a move has stood still. A new process starts counting again, so a crash can delay
an undo but never cause one. A move whose target already votes is never undone here. A copy that keeps beginning
again, because the log has left its snapshot behind, is not progress.
"""

from __future__ import annotations

from typing import NamedTuple

from msgspec import Struct, field

from nodedb_node.config import PlacementSection
from nodedb_node.membership.cluster import Cluster, ReplicaMove
from nodedb_node.membership.placement import SEQUENCER
from nodedb_node.placement import table
from nodedb_node.placement.survey import ClusterView, GroupView
from nodedb_node.rpc.reports import LearnerProgress

PHASES = COPY, CATCH_UP, CUT_OVER = "copy", "catch-up", "cut-over"
STUCK_S = 60.0  # a move is shown as blocked after this long without progress
RESTARTS_BLOCKED, RESTARTS_MAX = 2, 3  # snapshot restarts until a move is shown as blocked, or is undone
SLOWEST_BYTES_PER_S = 2 << 20  # writing and installing a snapshot show no progress, so large groups get more time


class MoveProgress(Struct, frozen=True):
    """A move as `placement status` shows it. `blocked` says what it waits for, and is empty while it advances."""

    group: int
    source: int = field(name="from")
    target: int = field(name="to")
    phase: str
    bytes: int
    bytes_total: int
    reason: str
    blocked: str
    carrier: str = ""  # the transport of the snapshot being sent: "rdma" or "quic"
    carrier_reason: str = ""  # why RDMA is not used


class MoveOutcome(NamedTuple):
    """The end of a move. `why` is empty if it has finished, and otherwise says why it is undone."""

    move: ReplicaMove
    why: str = ""
    stalled: bool = False


class _MoveState(NamedTuple):
    mark: tuple[str, int]  # the phase, and the bytes of the snapshot that have arrived
    least_behind: int  # the target's smallest lag in entries since `mark` changed
    advanced_s: float
    answered_s: float  # when the target was last known to serve, and to be reached by the leader
    sent: tuple[int, int] = (0, 0)  # the leader's term, and the bytes of its last snapshot that had arrived
    restarts: int = 0


class MoveTracker:
    """The moves as one control process has observed them. Times are seconds of a monotonic clock."""

    def __init__(self, limits: PlacementSection) -> None:
        self._limits = limits
        self._watches: dict[ReplicaMove, _MoveState] = {}

    def observe(self, survey: ClusterView, now_s: float) -> None:
        watches = {}
        for move in survey.cluster.moves:
            group = survey.groups[move.group]
            learner = _target_replica_progress(group, move)
            mark, behind = (_move_phase(group, move), learner.sent_bytes), learner.behind
            watch = self._watches.get(move) or _MoveState(mark, behind, now_s, now_s)
            if group.leader and (mark != watch.mark or behind < watch.least_behind):
                watch = watch._replace(mark=mark, least_behind=behind, advanced_s=now_s)
            if not survey.hosts[move.target].serves or _describe_unreachable_target(survey, move):
                watches[move] = watch._replace(sent=(0, 0))
                continue
            if group.state is not None and learner.snapshot_bytes:
                term, sent = watch.sent
                again = term == group.state.term and 2 * learner.sent_bytes < sent
                watch = watch._replace(sent=(group.state.term, learner.sent_bytes), restarts=watch.restarts + again)
            watches[move] = watch._replace(answered_s=now_s)
        self._watches = watches

    def progress(self, survey: ClusterView, now_s: float) -> list[MoveProgress]:
        """Returns the progress of each move. Call `observe` with the same survey first."""
        found = []
        for move in survey.cluster.moves:
            group = survey.groups[move.group]
            phase, learner = _move_phase(group, move), _target_replica_progress(group, move)
            total = learner.snapshot_bytes or group.bytes
            done = {COPY: learner.sent_bytes, CATCH_UP: int(total * learner.log_share), CUT_OVER: total}[phase]
            blocked = self._blocked_reason(survey, move, now_s)
            way = learner.carrier, learner.carrier_reason
            found.append(
                MoveProgress(move.group, move.source, move.target, phase, done, total, move.reason, blocked, *way)
            )
        return found

    def move_outcomes(self, survey: ClusterView, now_s: float) -> list[MoveOutcome]:
        """The moves that end now. Call `observe` with the same survey first."""
        found = [self._move_outcome(survey, move, now_s) for move in survey.cluster.moves]
        return [verdict for verdict in found if verdict is not None]

    def _move_outcome(self, survey: ClusterView, move: ReplicaMove, now_s: float) -> MoveOutcome | None:
        group, watch = survey.groups[move.group], self._watches[move]
        if group.in_place:
            return MoveOutcome(move)
        if not group.leader or group.state is None or move.target in group.state.voters:
            return None
        if full := _describe_target_disk_shortage(survey, move):
            return MoveOutcome(
                move, full, stalled=_target_replica_progress(group, move).snapshot_bytes > group.bytes
            )  # the group's size was underestimated
        if (silent_s := now_s - watch.answered_s) > self._limits.target_silent_ms / 1000:
            return MoveOutcome(
                move,
                _describe_unreachable_target(survey, move) or f"node {move.target} did not answer for {silent_s:.0f} s",
            )
        if watch.restarts >= RESTARTS_MAX:
            return MoveOutcome(move, _describe_copy_restarts(watch), stalled=True)
        if (still_s := now_s - watch.advanced_s) > self._limits.stall_ms / 1000 + group.bytes / SLOWEST_BYTES_PER_S:
            return MoveOutcome(move, f"it made no progress for {still_s:.0f} s", stalled=True)
        return None

    def _blocked_reason(self, survey: ClusterView, move: ReplicaMove, now_s: float) -> str:
        group = survey.groups[move.group]
        if not survey.hosts[move.target].serves:
            return f"node {move.target} does not answer"
        if not group.leader or group.state is None:
            return f"group {move.group} has no leader"
        if why := _describe_target_disk_shortage(survey, move) or _describe_unreachable_target(survey, move):
            return why
        watch = self._watches[move]
        if watch.restarts >= RESTARTS_BLOCKED and _move_phase(group, move) == COPY:
            return _describe_copy_restarts(watch)
        still_s = now_s - watch.advanced_s
        if still_s < STUCK_S + group.bytes / SLOWEST_BYTES_PER_S:
            return ""
        return f"no progress for {still_s:.0f} s" + (f": {group.state.refusal}" if group.state.refusal else "")


def apply_move_outcomes(cluster: Cluster, verdicts: list[MoveOutcome], now_s: int) -> Cluster:
    """Returns the list of members with each of these moves finished or undone."""
    for move, why, stalled in verdicts:
        cluster = table.undo_move(cluster, move, why, now_s, stalled) if why else table.finish_move(cluster, move)
    return cluster


def _target_replica_progress(group: GroupView, move: ReplicaMove) -> LearnerProgress:
    """Returns the leader's report on the move's target, or zero progress if there is no report."""
    told = group.state.catching_up if group.state else ()
    return next((learner for learner in told if learner.node == move.target), LearnerProgress(move.target))


def _move_phase(group: GroupView, move: ReplicaMove) -> str:
    state, learner = group.state, _target_replica_progress(group, move)
    if state is None or move.target not in (*state.voters, *state.learners):
        return COPY
    if move.target in state.voters or (state.leads and learner not in state.catching_up):
        return CUT_OVER
    return CATCH_UP if learner.log_share and not learner.snapshot_bytes else COPY


def _describe_copy_restarts(watch: _MoveState) -> str:
    line = f"the copy began again {watch.restarts} times, as the leader cannot keep all that is written meanwhile"
    return f"{line}: raise [placement] copy_bytes_per_s, or split the group"


def _describe_unreachable_target(survey: ClusterView, move: ReplicaMove) -> str:
    """Returns a message if the leader cannot reach the target, or cannot learn of the move. Only in a large cluster
    does the list of members travel through other nodes."""
    leader = survey.groups[move.group].leader
    needed = (move.target,) if survey.cluster.is_large else (move.target, survey.groups[SEQUENCER].leader)
    far = next((node for node in needed if survey.is_link_down(leader, node)), 0)
    return f"node {leader}, which leads group {move.group}, cannot reach node {far}" if far else ""


def _describe_target_disk_shortage(survey: ClusterView, move: ReplicaMove) -> str:
    """Returns a message if the rest of the snapshot no longer fits on the target's disk."""
    told, learner = survey.hosts[move.target].holdings, _target_replica_progress(survey.groups[move.group], move)
    if told is not None and told.disk_spare_bytes <= learner.snapshot_bytes - learner.sent_bytes:
        return f"the disk of node {move.target} is full"
    return ""
