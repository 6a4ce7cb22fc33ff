"""The heartbeat messages that all groups of two processes share, and the types that MultiRaft returns.

Invariant: a heartbeat lists only the groups that changed since the version (epoch) that the peer acknowledged, so on an
idle connection it has the same few bytes however many groups it covers. This file holds no logic.
"""

from collections.abc import Sequence
from enum import IntEnum

import msgspec

from nodedb_node.ids import GroupId, NodeNumber
from nodedb_node.multiraft.snapshot import messages as snapshot
from nodedb_node.multiraft.snapshot.work import Work
from nodedb_node.raft.messages import (
    Event,
    LogIndex,
    Message,
    Micros,
    Record,
    Role,
    Term,
)


class LeaderDoubtReason(IntEnum):
    """Why the receiver of a heartbeat does not confirm the sender as the leader of one of its groups."""

    ABSENT = 1  # the receiver has no replica of the group
    UNFIT = 2  # the replica is halted, or quarantined after a possible data loss, so it counts for no majority
    TERM = 3  # the receiver's replica is at a different Raft term than the heartbeat states


class LaneHeartbeat(msgspec.Struct, frozen=True, gc=False, array_like=True, tag=16):
    """Says that the sending process is alive and leads a set of groups. It carries the changes to the set from version
    `base` to version `epoch`, or the whole set if `base` is 0.

    The acknowledgement is a promise: for promise_us after the heartbeat's arrival, the receiver votes for nobody else
    in any group of the set whose term matches.
    """

    sender: NodeNumber
    generation: int  # the sender's process generation, which rises with each restart
    number: int  # increases by one with each heartbeat
    epoch: int
    base: int
    promise_us: Micros
    wall_ms: int = 0  # the sender's wall clock; 0 = its version does not send one
    present: tuple[tuple[GroupId, Term], ...] = ()
    absent: tuple[GroupId, ...] = ()


class LaneAck(msgspec.Struct, frozen=True, gc=False, array_like=True, tag=17):
    """Acknowledges heartbeat `number` of process generation `to_generation`.

    full: the heartbeat's changes refer to an unknown version of the group list, so no leadership is confirmed until the
    whole list is sent again. doubts: (group, reason, local term) for the groups in version `epoch` whose leader is not
    confirmed.
    """

    sender: NodeNumber
    generation: int
    to_generation: int
    number: int
    epoch: int
    full: bool = False
    wall_ms: int = 0  # the sender's wall clock; 0 = its version does not send one
    doubts: tuple[tuple[GroupId, LeaderDoubtReason, Term], ...] = ()
    # How long the acknowledging node promises not to vote for another leader; at most the time for which it refuses to
    # vote after a restart.
    promise_us: Micros = 0
    declines: bool = False  # the sender asks not to lead: its disk is full or slow, or it is catching up or exiting
    disk_us: Micros = 0  # the longest recent write to the sender's log (disks.py); 0 = fast, or its version sends none


type LaneMessage = Message | LaneHeartbeat | LaneAck


class GroupRecord(msgspec.Struct, frozen=True, gc=False):
    """A log record and its group. The records of one round of Raft output must be written in order."""

    group: GroupId
    record: Record


class RaftOutput(msgspec.Struct, frozen=True, gc=False):
    """One round of output from all groups: log records to write, messages to send, commits and events.

    Persist `records` in this order, in as few appends as possible; the turn is durable when the last one is. A turn
    without records is durable when the previous turn is. Send `free` immediately and `after` when this turn is durable,
    with each peer's messages in one frame. `bulk` goes out as bulk traffic, in any order relative to the rest. `work`
    is the disk and store work that snapshots need (snapshot/work.py).
    """

    number: int
    records: Sequence[GroupRecord]
    free: dict[NodeNumber, list[LaneMessage]]
    after: dict[NodeNumber, list[LaneMessage]]
    committed: Sequence[tuple[GroupId, LogIndex, LogIndex]]
    bulk: dict[NodeNumber, list[snapshot.Message]]
    work: Sequence[Work]
    events: Sequence[tuple[GroupId, Event]]


class StallReason(IntEnum):
    """Why a group makes no progress. MOVES means that the group is working normally."""

    MOVES = 0
    HALTED = 1
    QUARANTINED = 2
    NO_LEADER = 3
    DISK = 4
    APPLYING = 5
    ELSEWHERE = 6  # the replica here is not a member; other nodes serve the group


REASON_TEXT = {
    StallReason.MOVES: "",
    StallReason.HALTED: "halted: see the node's log",
    StallReason.QUARANTINED: (
        "quarantined: no vote until a leader has refilled it and a majority without it has committed"
    ),
    StallReason.NO_LEADER: "no leader: too few voters answer; see those that are down or in quarantine",
    StallReason.DISK: "the disk does not answer",
    StallReason.APPLYING: "committed entries wait to be applied",
    StallReason.ELSEWHERE: "other nodes hold it",
}


class GroupStatus(msgspec.Struct, frozen=True):
    """The state of a group's local replica, as the status page shows it."""

    group: GroupId
    role: Role
    term: Term
    leader: NodeNumber
    commit: LogIndex
    applied: LogIndex
    last: LogIndex
    lag: dict[NodeNumber, int]  # on the leader: number of entries that each member has not acknowledged
    reason: StallReason
    spare: int | None = None  # on the leader: how many more voters may fail before the group stops
