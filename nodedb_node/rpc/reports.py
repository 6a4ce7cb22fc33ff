"""The health report that each node gives the others (Type.NODE_REPORT), so that any node can show the whole cluster.
Pure.

Fields are named on the wire, so newer and older nodes can add or omit some.
"""

from __future__ import annotations

import msgspec
from msgspec import Struct

from nodedb_node.membership import levels


class ReplicaReport(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A replica, as its own node sees it. `leader` is a node number, or 0 if unknown. `reason` says why it makes no
    progress. `can_lose` is how many more of the group's nodes may fail, which only its leader knows."""

    group: int
    role: str
    term: int = 0
    leader: int = 0
    commit: int = 0
    applied: int = 0
    reason: str = ""
    can_lose: int | None = None
    state: str = "live"  # one of multiraft/replica.py


class LearnerProgress(Struct, frozen=True, omit_defaults=True):
    """A learner that has not caught up, as its leader sees it."""

    node: int
    behind: int = 0  # the learner's lag in log entries
    log_share: float = 0.0  # the fraction of the group's entries that the learner has
    sent_bytes: int = 0  # the bytes of the current snapshot that were sent
    snapshot_bytes: int = 0  # the size of the snapshot being sent; 0 if there is none
    carrier: str = ""  # the snapshot's transport: "rdma" or "quic"
    carrier_reason: str = ""  # why RDMA is not used


class GroupState(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A group as one of its members sees it; members are node numbers. Only the leader fills the fields after
    `changing`."""

    group: int
    term: int = 0
    leads: bool = False
    votes: bool = False
    voters: tuple[int, ...] = ()
    learners: tuple[int, ...] = ()
    outgoing: tuple[int, ...] = ()  # the former voters, during a joint change
    follow_us: int = 0  # a follower's time in the group's commands, per second
    changing: bool = False  # a change of members is not complete
    catching_up: tuple[LearnerProgress, ...] = ()
    refusal: str = ""  # why Raft refuses the next change of members
    bytes: tuple[int, ...] = ()  # each vShard's size, starting with the group's first vShard
    commands_per_second: tuple[int, ...] = ()  # each vShard's command rate
    vectors: tuple[int, ...] = ()  # each vShard's vectors in search indexes; empty if there are none
    cpu_us: tuple[int, ...] = ()  # each vShard's time in commands per second; empty if none


class LinkQuality(Struct, frozen=True, omit_defaults=True):
    """The network between this node and another."""

    node: int
    round_trip_us: int
    loss: float | None = None  # the recent share of lost packets; None if it is not known


class WorkerState(Struct, frozen=True, omit_defaults=True):
    """A worker's groups, and its load during the last few seconds."""

    groups: tuple[GroupState, ...] = ()
    cores: float = 0.0  # with the work of its sidecars that moves with a group's leader
    write_share: float = 0.0  # the fraction of the worker's commands that were writes
    forwarded_per_second: float = 0.0
    maxmemory: int = 0  # the whole node's limit; 0 = no limit
    sequencer_cores: float = 0.0  # the part of `cores` that orders distributed transactions
    links: tuple[LinkQuality, ...] = ()  # only worker 0 measures them


class PlacementReport(Struct, frozen=True, kw_only=True):
    """What the planner needs to know of a node. The disk's figures are those of `df`."""

    serves: bool = False  # all of the node's workers are serving
    workers: tuple[WorkerState, ...] = ()
    disk_bytes: int = 0  # used plus available space
    disk_used_bytes: int = 0
    disk_spare_bytes: int = 0  # available above the floor at which writes stop
    data_bytes: int = 0  # the total size of keys and values
    unreached: tuple[int, ...] = ()  # nodes that are alive, but reply to this one only through others
    leader_zones: tuple[str, ...] = ()  # the node's own setting

    @property
    def groups(self) -> list[GroupState]:
        return [state for worker in self.workers for state in worker.groups]

    @property
    def maxmemory(self) -> int:
        return max((worker.maxmemory for worker in self.workers), default=0)


class NodeReport(Struct, frozen=True, kw_only=True):
    """A node, as it sees itself. `reason` says why it is not ready. `led` counts the groups that it leads, and
    `can_lose` is how many more nodes may fail before one of them stops, or None if it leads none."""

    version: str = ""
    uptime_seconds: float = 0.0
    ready: bool = False
    reason: str = ""
    commands_per_second: float | None = None
    disk_free_bytes: int | None = None
    led: int = 0
    can_lose: int | None = None
    replicas: tuple[ReplicaReport, ...] = ()
    level: int = levels.UNTOLD  # the highest apply level that the node supports
    clock_ahead_ms: int = 0  # how far the node's clock is ahead of the cluster's median; negative if behind
    http_host: str = ""  # the bind address of the node's admin page
    http_port: int = 0
    memory_bytes: int = 0  # the memory that the workers' rows use
    connections: int = 0
    disk_damage: str = ""  # describes the known damage to the node's stores
    catching_up: tuple[int, ...] = ()  # groups whose replica has not caught up since its worker started
    holdings: PlacementReport | None = None  # None in the status document
    blocked: dict[int, str] = {}  # only from the planner's node: by group, what its move waits for
    stopping: bool = False  # the node has got its signal, although it may still serve


class LoadMeasurements(Struct, frozen=True):
    """What the planner has learned over time. Once in a window its requests for reports carry this, so that any node
    can show the plan or take over."""

    costs: dict[int, tuple[float, float]] = {}  # by group: the cores that it takes at its leader and at a follower
    busy: tuple[tuple[int, int, int], ...] = ()  # node, worker, and the windows in a row in which it was busy
    down_s: dict[int, float] = {}  # by node, how long it has reported that a worker does not serve
    rates: dict[int, float] = {}  # by vShard: smoothed commands a second
    ranges: tuple[tuple[int, int], ...] = ()  # the first and last vShard of the groups that `costs` is for


class RelayReportRequest(Struct, frozen=True):
    """Asks for the report of `node`, by a request that carries `body`. The answer is empty if that node gives none."""

    node: str
    body: bytes = b""


_decoder = msgspec.msgpack.Decoder(NodeReport)


def encode(report: NodeReport | RelayReportRequest) -> bytes:
    return msgspec.msgpack.encode(report)


def encode_measured(measured: LoadMeasurements) -> bytes:
    return msgspec.msgpack.encode(measured)


def decode_measured(raw: bytes) -> LoadMeasurements:
    return msgspec.msgpack.decode(raw, type=LoadMeasurements)


def decode_relay(raw: bytes) -> RelayReportRequest:
    return msgspec.msgpack.decode(raw, type=RelayReportRequest)


def decode(raw: bytes) -> NodeReport:
    """Decodes a node's report. Raises msgspec.DecodeError for invalid bytes."""
    return _decoder.decode(raw)
