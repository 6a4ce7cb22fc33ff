"""The leader's view of one follower: how far its log matches, and what has been sent to it.

    PROBE      The last matching index is unknown. The leader sends one append at a time, and waits for the response.
    REPLICATE  The logs match. The leader pipelines appends, up to a limit in number and bytes.
    SNAPSHOT   The follower needs compacted entries. The leader sends no appends until a snapshot succeeds or fails.

Invariant: match < next, and `inflight` holds consecutive requests, the newest last. A Progress lasts for one term of
leadership, and forgets what it knew only when the follower restarts or its quarantine changes.
"""

from collections import deque
from dataclasses import dataclass, field
from enum import IntEnum

from nodedb_node.ids import NodeNumber
from nodedb_node.raft.messages import InstallSnapshot, LogIndex, Micros, ReplicaId
from nodedb_node.raft.quorum import INFINITY


class ReplicationMode(IntEnum):
    PROBE = 0
    REPLICATE = 1
    SNAPSHOT = 2


PROBE, REPLICATE, SNAPSHOT = ReplicationMode  # module-level names are faster to look up than an enum's members


@dataclass(slots=True)
class Lease:
    """What a follower's responses contribute to the leader's lease and to CheckQuorum. Zero means never."""

    # Send time of the latest append that the follower answered.
    contact_us: Micros = 0
    # Send time of the latest append whose response granted a full lease.
    granted_us: Micros = 0


@dataclass(slots=True)
class Quarantine:
    """A follower's quarantine, during which its acknowledgements do not count (quarantine.py)."""

    # The random number by which the follower identifies this quarantine.
    number: int
    # The follower may leave quarantine once its log matches up to this index. Zero until the leader has decided.
    release_index: LogIndex = 0


@dataclass(slots=True)
class LearnerCatchUp:
    """Measures in rounds whether a learner is close enough to the leader to be promoted (thesis, 4.2.1)."""

    # The leader's last index when the current round began. The round ends when the learner reaches it.
    round_end: LogIndex
    # When the current round began.
    round_us: Micros
    # True once a round was short enough.
    done: bool = False


@dataclass(slots=True, eq=False)
class Progress:
    """The leader's view of one other replica, which may be a voter, a learner or an observer."""

    node: NodeNumber
    replica: ReplicaId
    # The index of the next entry to send.
    next: LogIndex
    # When the follower last responded, or when an append was sent with no other in flight. Timeouts count from here.
    active_us: Micros

    flow: ReplicationMode = PROBE
    # The follower's log is known to match the leader's, durably, up to this index.
    match: LogIndex = 0
    # The highest `match` of this term. It survives the follower's restart, which can thus detect lost entries.
    acked: LogIndex = 0
    # The commit index that the follower will have once the latest append arrives. Zero if unknown.
    commit_sent: LogIndex = 0
    # False from the loss of the follower's lane until there is a sign of life.
    reachable: bool = True

    # The number of the latest request sent.
    request: int = 0
    # Responses to requests up to this number are ignored, because they may predate the follower's restart.
    request_floor: int = 0
    # The unanswered appends, as (request number, bytes, send time), and the sum of their bytes.
    inflight: deque[tuple[int, int, Micros]] = field(default_factory=deque)
    inflight_bytes: int = 0
    # How long to wait for a response before sending again. It doubles with each retry.
    retry_us: Micros = 0
    # True from a timeout until the next response. The leader sends no further entries meanwhile.
    overdue: bool = False

    # The snapshot offer that awaits the follower's response.
    offer: InstallSnapshot | None = None
    # When to try again after a snapshot has failed.
    snapshot_retry_us: Micros = INFINITY
    # When to stop telling a removed replica about its removal. Infinite for a member.
    forget_us: Micros = INFINITY

    lease: Lease = field(default_factory=Lease)
    # None unless the follower has reported that it is in quarantine.
    quarantine: Quarantine | None = None
    # None unless the follower is a learner.
    catch_up: LearnerCatchUp | None = None

    def __post_init__(self) -> None:
        assert self.next > 0

    @property
    def learner(self) -> bool:
        return self.catch_up is not None

    @property
    def caught_up(self) -> bool:
        """Whether this is a learner that may be promoted."""
        return self.catch_up is not None and self.catch_up.done

    def become_probe(self, now_us: Micros) -> None:
        """Switches to probing from the last known match, because later appends may have been lost. A lost probe is
        repeated at the same index: `match` is 0 until the first response, and going back there would cause a needless
        snapshot."""
        if self.flow is not PROBE:
            self.next = self.match + 1
        self.flow = PROBE
        self.offer, self.snapshot_retry_us = None, INFINITY
        self.reset_inflight(now_us)

    def become_replicate(self) -> None:
        assert self.next > self.match
        self.flow = REPLICATE
        self.offer, self.snapshot_retry_us = None, INFINITY

    def become_snapshot(self, now_us: Micros) -> None:
        assert self.flow is not SNAPSHOT
        self.flow = SNAPSHOT
        self.offer, self.snapshot_retry_us = None, INFINITY
        self.reset_inflight(now_us)

    def restart(self, now_us: Micros) -> None:
        """Forgets what the follower has reported, because it has restarted or may have lost entries. Responses to
        earlier requests are ignored from now on."""
        # A follower that has acknowledged nothing may still have every entry. Probing it from the first index would
        # cause a needless snapshot.
        expected = max(self.match, self.acked) + 1 if self.acked else self.next
        self.match = 0
        self.request_floor = self.request
        self.lease = Lease()
        if self.catch_up:
            self.catch_up.done = False
        self.become_probe(now_us)
        self.next = expected

    def reset_inflight(self, now_us: Micros) -> None:
        """Treats the unanswered appends as lost, including the commit index that they carried."""
        self.commit_sent = 0
        self.inflight.clear()
        self.inflight_bytes = 0
        self.overdue, self.active_us = False, now_us

    def record_append(self, size_bytes: int, now_us: Micros) -> None:
        """Records that the append with the number `self.request` has just been sent."""
        if not self.inflight:
            self.active_us = now_us
        self.inflight.append((self.request, size_bytes, now_us))
        self.inflight_bytes += size_bytes

    def record_response(self, request: int, now_us: Micros) -> bool:
        """Records the response to a request, which also covers all earlier ones. Returns false if the request was not
        in flight."""
        inflight = self.inflight
        if not inflight or inflight[0][0] > request:
            return False
        while inflight and inflight[0][0] <= request:
            _, size_bytes, sent_us = inflight.popleft()
            self.inflight_bytes -= size_bytes
            if sent_us > self.lease.contact_us:
                self.lease.contact_us = sent_us
        self.overdue, self.active_us = False, now_us
        return True

    def check_invariants(self) -> None:
        assert 0 <= self.match < self.next
        assert self.match <= self.acked or self.acked == 0 or self.quarantine
        assert self.request_floor <= self.request
        assert self.inflight or not self.overdue
        if self.inflight:
            requests = [request for request, _, _ in self.inflight]
            assert requests == list(range(self.request - len(requests) + 1, self.request + 1))
        assert self.inflight_bytes == sum([size for _, size, _ in self.inflight])
        if self.flow is PROBE:
            assert len(self.inflight) <= 1
        elif self.flow is SNAPSHOT:
            assert not self.inflight
