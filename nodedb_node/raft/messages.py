"""The data types of Raft: messages between replicas, log records, refusals, events, and a replica's inputs and outputs.

Invariant: a new field goes at the end, with a default. Every response carries its request's number and the responder's
term. There is no logic here; core.py lists the handlers.

Terms and indexes are aliases of int, because they are used in arithmetic. Identifiers are distinct types.
"""

from collections.abc import Sequence
from enum import IntEnum
from typing import Any, NewType, Protocol

import msgspec

from nodedb_node.ids import GroupId, NodeNumber

ReplicaId = NewType("ReplicaId", int)  # index of the configuration entry that added the replica; founders: 0
type Term = int  # 0: before the first election
type LogIndex = int  # the first entry is 1
type Micros = int  # microseconds of CLOCK_BOOTTIME

TERM_MAX: Term = 1 << 62  # the highest accepted from a peer, so that the next term fits in a record
ENTRY_BYTES_MAX = 1 << 32  # the largest accepted from a peer, so that a log's total fits in 64 bits

NOBODY = NodeNumber(0)  # stands for an unknown leader, or for no vote
FOUNDER = ReplicaId(0)

# Kinds of entries. An entry of another kind stops the group: it was written by a newer version.
NOOP, DATA, CONFIG = 0, 1, 2
KINDS = frozenset({NOOP, DATA, CONFIG})


class Rng(Protocol):
    """The part of random.Random the core uses."""

    def randrange(self, start: int, stop: int) -> int: ...


class Contacts(Protocol):
    """What the lanes' heartbeats show about one group's peers. multiraft/ implements it.

    The core combines these times with its own, because an acknowledged append is also contact and a promise.
    """

    def heard_us(self, leader: NodeNumber) -> Micros:
        """On a follower: when that node's latest heartbeat for this group and term arrived, or 0."""

    def watched(self, leader: NodeNumber) -> bool:
        """On a follower: whether that node's lane is alive, so that lane_lost will be called if it goes silent."""

    def acked_us(self, peer: NodeNumber) -> Micros:
        """On a leader: the *send* time of the latest heartbeat that the peer acknowledged for this group and term, or
        0."""

    def promised_us(self) -> Micros:
        """On a voter: until when it has promised, by acknowledging heartbeats, not to vote; or 0."""


# ---- configuration ----


class Member(msgspec.Struct, frozen=True, gc=False, array_like=True, order=True):
    """A replica: the node that holds it and the index of the entry that added it."""

    node: NodeNumber
    replica: ReplicaId = FOUNDER


class Configuration(msgspec.Struct, frozen=True, array_like=True):
    """The members of the group. `outgoing` not empty: joint, both sets of voters must agree (thesis, 4.3).

    Invariant: each tuple is sorted by node; a node is in at most one of voters, learners and observers, always with
    one replica id; only outgoing overlaps (with voters: stays; with learners: is demoted; with none: leaves).
    """

    voters: tuple[Member, ...] = ()
    outgoing: tuple[Member, ...] = ()
    learners: tuple[Member, ...] = ()
    observers: tuple[Member, ...] = ()


class ConfigChange(msgspec.Struct, frozen=True, array_like=True):
    """A membership change, given by node numbers. Only learners can become voters. All promotions and removals happen
    in one joint change: ConfigChange(promote=(2, 3)) goes from one voter to three."""

    add_learners: tuple[NodeNumber, ...] = ()
    add_observers: tuple[NodeNumber, ...] = ()
    promote: tuple[NodeNumber, ...] = ()  # learner → voter
    demote: tuple[NodeNumber, ...] = ()  # voter → learner
    remove: tuple[NodeNumber, ...] = ()  # members to remove, in any role


# ---- messages between replicas ----
# All messages begin with the same six fields. A replica drops a message that is addressed to another replica id, or
# comes from a replaced replica. The caller checks that `sender` is the authenticated peer.


class Entry(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """One log entry. `data` is opaque to Raft (bytes, or a handle to them), except that a CONFIG entry has bytes."""

    term: Term
    kind: int
    size_bytes: int
    data: Any = None


class RequestVote(msgspec.Struct, frozen=True, gc=False, array_like=True, tag=1):
    """Candidate → voter. With `pre`, it only asks whether the vote would be granted (thesis, 9.6). A replica that may
    not campaign also sends it, to learn whether it was removed."""

    group: GroupId
    sender: NodeNumber
    sender_replica: ReplicaId
    receiver: NodeNumber
    receiver_replica: ReplicaId
    term: Term  # the term of the election, also for a PreVote
    request: int
    last_index: LogIndex
    last_term: Term
    pre: bool
    transfer: bool  # the previous leader requested this election, so promises do not block it
    bound: int = 0  # the latest time that the candidate used to expire keys; opaque to Raft


class VoteResponse(msgspec.Struct, frozen=True, gc=False, array_like=True, tag=2):
    """Voter → candidate."""

    group: GroupId
    sender: NodeNumber
    sender_replica: ReplicaId
    receiver: NodeNumber
    receiver_replica: ReplicaId
    term: Term  # the voter's term after it handled the request
    request: int
    pre: bool
    granted: bool
    bound: int = 0  # as in RequestVote; the winner adopts the highest
    removed: bool = False  # the voter has a committed configuration without the candidate


class AppendEntries(msgspec.Struct, frozen=True, gc=False, array_like=True, tag=3):
    """Leader → follower: the entries from prev_index + 1 to last_index.

    When the core sends it, `entries` is empty and the encoder attaches them. `runs` gives their terms as (first index,
    term) pairs, starting at prev_index + 1. When the core receives it, `entries` is complete and `runs` is ignored.
    """

    group: GroupId
    sender: NodeNumber
    sender_replica: ReplicaId
    receiver: NodeNumber
    receiver_replica: ReplicaId
    term: Term
    request: int  # rises with every append to this peer
    prev_index: LogIndex
    prev_term: Term
    last_index: LogIndex
    commit: LogIndex
    acked: LogIndex  # the follower's highest acknowledgement in this term; a shorter log has lost entries
    runs: tuple[tuple[LogIndex, Term], ...] = ()
    entries: Sequence[Entry] = ()
    release_of: int = 0  # the number of a quarantine that ends once release_index is durable, or 0
    release_index: LogIndex = 0
    promise_us: Micros = 0  # how long the follower should promise not to vote; 0 = its minimum election timeout


class AppendResponse(msgspec.Struct, frozen=True, gc=False, array_like=True, tag=4):
    """Follower → leader. If `ok`, the log matches up to `index`, durably. Otherwise `index` is the rejected prev_index,
    and the hints give the follower's term there and that term's first index. If its log is too short, hint_term is 0
    and hint_index is one past its end."""

    group: GroupId
    sender: NodeNumber
    sender_replica: ReplicaId
    receiver: NodeNumber
    receiver_replica: ReplicaId
    term: Term
    request: int
    ok: bool
    index: LogIndex
    hint_term: Term = 0
    hint_index: LogIndex = 0
    quarantine: int = 0  # number of the quarantine this replica is in; 0 = none
    promise_us: Micros = 0  # how long after the append's arrival it will not vote, even if it restarts


class TimeoutNow(msgspec.Struct, frozen=True, gc=False, array_like=True, tag=5):
    """Leader → up-to-date voter: start an election now (thesis, 3.10)."""

    group: GroupId
    sender: NodeNumber
    sender_replica: ReplicaId
    receiver: NodeNumber
    receiver_replica: ReplicaId
    term: Term


class InstallSnapshot(msgspec.Struct, frozen=True, gc=False, array_like=True, tag=6):
    """Leader → follower: offers a snapshot in place of compacted entries. The owner transfers its data separately."""

    group: GroupId
    sender: NodeNumber
    sender_replica: ReplicaId
    receiver: NodeNumber
    receiver_replica: ReplicaId
    term: Term
    request: int
    snapshot_index: LogIndex
    snapshot_term: Term
    config_index: LogIndex
    configuration: bytes  # encoded, as in a CONFIG entry
    transfer: int = 0  # the owner's id for the data transfer; opaque to Raft


class SnapshotResponse(msgspec.Struct, frozen=True, gc=False, array_like=True, tag=7):
    """Follower → leader. If `ok`, the snapshot is durably installed up to `index`. Otherwise the leader should offer
    one again later."""

    group: GroupId
    sender: NodeNumber
    sender_replica: ReplicaId
    receiver: NodeNumber
    receiver_replica: ReplicaId
    term: Term
    request: int
    ok: bool
    index: LogIndex
    quarantine: int = 0


type Message = (
    RequestVote | VoteResponse | AppendEntries | AppendResponse | TimeoutNow | InstallSnapshot | SnapshotResponse
)

# ---- records: persist them in the order given, all of one Ready before its `after` ----


class HardState(msgspec.Struct, frozen=True, gc=False):
    """The current term and vote, which replace the previous record."""

    term: Term
    vote: NodeNumber
    vote_replica: ReplicaId


class Truncate(msgspec.Struct, frozen=True, gc=False):
    """Removes the entries after `last`."""

    last: LogIndex


class Append(msgspec.Struct, frozen=True, gc=False):
    """Adds entries at the end of the log, starting at index `first`."""

    first: LogIndex
    entries: Sequence[Entry]


class Reset(msgspec.Struct, frozen=True, gc=False):
    """Makes the log start after an installed snapshot at (index, term), with this configuration. The entries after
    `index` remain only if `keep` is set."""

    index: LogIndex
    term: Term
    keep: bool
    config_index: LogIndex
    configuration: bytes


class QuarantineMark(msgspec.Struct, frozen=True, gc=False):
    """Records that the replica entered quarantine (`on`) or left it. It must survive compaction."""

    on: bool


type Record = HardState | Truncate | Append | Reset | QuarantineMark

# ---- refusals: values, never exceptions ----


class NotLeader(msgspec.Struct, frozen=True, gc=False):
    """This replica does not lead. `leader` is another node, or NOBODY if the leader is unknown."""

    leader: NodeNumber


class Busy(msgspec.Struct, frozen=True, gc=False):
    """The limit that `what` names is reached. The caller may retry."""

    what: str


class Transferring(msgspec.Struct, frozen=True, gc=False):
    """Leadership is moving to node `to`, or to an unknown successor (NOBODY). The caller should retry there."""

    to: NodeNumber


class ChangePending(msgspec.Struct, frozen=True, gc=False):
    """The membership change at `index` must finish first."""

    index: LogIndex


class NotCaughtUp(msgspec.Struct, frozen=True, gc=False):
    """This member is too far behind, in quarantine or out of contact."""

    node: NodeNumber


class NotReady(msgspec.Struct, frozen=True, gc=False):
    """The leader has not committed an entry of its own term yet, or the replica is quarantined or halted."""

    why: str


class BadChange(msgspec.Struct, frozen=True, gc=False):
    """The requested change or transfer is invalid, for the reason given."""

    why: str


type Refusal = NotLeader | Busy | Transferring | ChangePending | NotCaughtUp | NotReady | BadChange
type Position = tuple[LogIndex, Term]

# ---- events: facts for the owner; never needed for safety ----


class Role(IntEnum):
    FOLLOWER = 0
    PRE_CANDIDATE = 1
    CANDIDATE = 2
    LEADER = 3


FOLLOWER, PRE_CANDIDATE, CANDIDATE, LEADER = Role  # module-level names are faster to look up than an enum's members


class RoleChanged(msgspec.Struct, frozen=True, gc=False):
    """The role, term or known leader has changed. For a new leader, `bound` is the latest expiry time of its voters."""

    role: Role
    term: Term
    leader: NodeNumber
    bound: int


class ConfigurationChanged(msgspec.Struct, frozen=True, gc=False):
    """The configuration of entry `index` is now in force, after an append, a truncation or a snapshot."""

    index: LogIndex
    configuration: Configuration
    committed: bool


class CaughtUp(msgspec.Struct, frozen=True, gc=False):
    """On a leader: a learner is close enough to be promoted (thesis, 4.2.1)."""

    node: NodeNumber


class TransferEnded(msgspec.Struct, frozen=True, gc=False):
    """On a leader: it has stepped down for the transfer (`done`), or has abandoned it."""

    to: NodeNumber
    done: bool
    why: str


class SnapshotOffered(msgspec.Struct, frozen=True, gc=False):
    """On a follower: the owner should fetch and install this snapshot, and then call snapshot_installed or
    snapshot_refused."""

    offer: InstallSnapshot


class QuarantineChanged(msgspec.Struct, frozen=True, gc=False):
    on: bool
    why: str


class Removed(msgspec.Struct, frozen=True, gc=False):
    """The committed configuration at `index`, or a later one, lacks this replica. The owner should write a tombstone
    and delete it."""

    index: LogIndex


class Halted(msgspec.Struct, frozen=True, gc=False):
    """The group has stopped until an operator intervenes. `dump` is its state as text."""

    why: str
    dump: str


type Event = (
    RoleChanged
    | ConfigurationChanged
    | CaughtUp
    | TransferEnded
    | SnapshotOffered
    | QuarantineChanged
    | Removed
    | Halted
)

# ---- a turn's outputs ----


class SnapshotWanted(msgspec.Struct, frozen=True, gc=False):
    """On a leader: this follower needs compacted entries. The owner must call offer_snapshot or snapshot_failed, and is
    not asked again before that."""

    node: NodeNumber
    replica: ReplicaId


class Ready(msgspec.Struct, frozen=True, gc=False):
    """One turn's outputs. The owner writes `records` in order, sends `free` immediately, and sends `after` once this
    Ready is durable.

    Numbers are consecutive. A Ready without records is durable when its predecessor is. `committed` is the (first,
    last) range to apply. Each entry is delivered once, in order and only when it is durable, starting after
    Restored.applied.
    """

    number: int
    records: Sequence[Record]
    after: Sequence[Message]
    free: Sequence[Message]
    committed: tuple[LogIndex, LogIndex] | None
    snapshots: Sequence[SnapshotWanted]
    events: Sequence[Event]


# ---- inputs at start-up ----


class GroupConfig(msgspec.Struct, frozen=True, gc=False):
    """The identity of this replica, and the cluster's settings. Durations are in µs, and sizes in bytes.

    A lease must end before the promises that it relies on, even if both clocks drift by drift_ppm. Nodes may change
    these settings one at a time, because each promise states its own duration. However, fence_us may be lowered only
    when no node has a longer election_min_us.
    """

    group: GroupId
    node: NodeNumber
    replica: ReplicaId = FOUNDER
    election_min_us: int = 1_000_000  # the shortest election timeout, and the duration of a promise
    election_max_us: int = 2_000_000
    heartbeat_us: int = 100_000
    lease_us: int = 900_000  # 0.9 × election minimum; 0: no lease reads
    drift_ppm: int = 10_000
    fence_us: int = 1_000_000  # the longest promise that any process may have given before a restart
    rank_us: int = 2_000  # a lost lane's groups start their elections this far apart
    batch_bytes_max: int = 1 << 20  # the size limit of one AppendEntries, unless one entry alone is larger
    batch_entries_max: int = 1024  # bounds the time that a follower spends on a batch of small entries
    inflight_bytes_max: int = 32 << 20  # unacknowledged bytes per peer, unless one entry alone is larger
    inflight_entries_max: int = 2048  # unacknowledged entries per peer
    inflight_messages_max: int = 64  # unacknowledged appends per peer
    uncommitted_bytes_max: int = 64 << 20  # proposals above it are refused as Busy
    absence_us: int = 600_000_000  # how long entries are retained for an unreachable member

    def __post_init__(self) -> None:
        million = 1_000_000
        assert 0 < self.heartbeat_us * 2 < self.election_min_us < self.election_max_us
        assert self.fence_us >= self.election_min_us, "a promise may outlive the fence"
        assert self.lease_us * (million + self.drift_ppm) ** 2 <= self.election_min_us * million**2, "lease too long"
        assert 0 < self.batch_bytes_max <= self.inflight_bytes_max <= self.uncommitted_bytes_max
        assert self.inflight_messages_max > 0 and self.rank_us >= 0
        assert self.node > 0 and self.replica >= 0

    @property
    def spread_us(self) -> int:
        """A follower that has lost its leader campaigns within this time after its promise has ended."""
        return self.election_min_us // 20

    @property
    def pre_vote_us(self) -> int:
        """Just after the loss of a leader, a PreVote round that has not won is repeated after once to twice this."""
        return self.election_min_us // 10


class Restored(msgspec.Struct, frozen=True, gc=False):
    """A replica's durable state at start-up. The defaults describe a new, empty replica.

    The log consists of the mark, which is the last compacted entry or 0, and the entries after it. `configuration` is
    in force at the mark. Only the term, kind and size of an entry are read, and the data of a CONFIG entry.
    """

    term: Term = 0
    vote: NodeNumber = NOBODY
    vote_replica: ReplicaId = FOUNDER
    mark_index: LogIndex = 0
    mark_term: Term = 0
    config_index: LogIndex = 0
    configuration: Configuration = Configuration()
    entries: Sequence[Entry] = ()
    applied: LogIndex = 0  # the state machine's durable index; delivery resumes after it
    promised: bool = False  # an earlier process may have given promises, so the boot fence applies
    quarantined: bool = False  # the last mark says so, or recovery found damage or no hard state
    bound: int = 0  # the latest time that it is known to have used to expire keys
    fault: str = ""  # if not empty, the group starts halted for this reason
    owing: bool = False  # it is the sole voter, but a departing leader may still rely on its promise
