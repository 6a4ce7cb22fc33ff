"""The nodes of a cluster and the numbers of its Raft members. Pure.

Node numbers begin at 1 and are never reused. Each node has 64 numbers for its workers' lanes, from
(node number - 1) * 64 + 1 on. A member of a group has one of its node's numbers too, for good: that of the worker which
would have the group if the node had as many workers as the founder had. The founder itself is member 1 of every group.
multiraft/names.py translates between the two.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum
from functools import lru_cache

from msgspec import Struct

from nodedb_node.ids import NodeNumber
from nodedb_node.membership import levels
from nodedb_node.partition import bounds, ranges, vshards_of_worker, worker_of_vshard

WORKERS_MAX = 64  # the most workers of a node
REPLACE_AFTER_S = 600
FIRST_EPOCH = 1
REPLICAS = 3  # replicas per group, if the cluster has that many nodes
LARGE = 5  # from so many nodes on, group 0 has this many voters, and other nodes have no replica of it


class DesiredNodeState(StrEnum):
    """The role that operators want a node to have."""

    MEMBER = "member"
    DRAINING = "draining"  # the node is handing over its groups, so that it can be removed


class Node(Struct, frozen=True):
    """One node: who it is, and where clients and peers reach it. Ports of workers are consecutive, from worker 0 on."""

    number: int  # ≥ 1
    node_id: str  # 40 hex digits
    host: str
    clients: int  # the client port that its workers share
    workers: int  # worker 0's own port for clients
    peers: int  # UDP port of control's lane, and TCP port for join requests
    peer_workers: int  # UDP, worker 0's lane
    tls_workers: int = 0  # worker 0's TLS port, if there are plain ports too
    was_alone: bool = False  # the node started as a single node, so all its workers are member 1
    intent: DesiredNodeState = DesiredNodeState.MEMBER
    zone: str = ""  # nodes of one zone may fail together
    worker_count: int = 0  # 0 means the cluster's default, Cluster.workers
    wanted_workers: int = 0  # set by `node workers`; the node restarts if it has another number

    @property
    def failure_zone(self) -> str:
        """The node's zone. A node without one gets a unique name, with a space that no configured zone can have."""
        return self.zone or f"node {self.number}"

    def member(self, worker: int) -> NodeNumber:
        """The number by which a worker of this node names itself."""
        return lane_number(self.number, 0 if self.was_alone else worker)


class GroupPlacement(Struct, frozen=True, omit_defaults=True):
    """The nodes that should hold a group, in ascending order, and the one that should lead it."""

    holders: tuple[int, ...]
    leader: int
    rests_until_s: int = 0  # seconds since 1970; until then only a repair or an operator changes the place


class MoveCause(StrEnum):
    """Why a copy or a leadership moves."""

    REPAIR = "repair"
    DRAIN = "drain"
    ZONE = "zone"
    DISK = "disk"
    COUNT = "count"
    LOAD = "load"
    OPERATOR = "operator"


class ReplicaMove(Struct, frozen=True):
    """A copy of a group on its way from one node to another. The group's place already names the target."""

    group: int
    source: int
    target: int
    cause: MoveCause
    reason: str
    before: GroupPlacement  # restored if the move is undone
    epoch: int  # the epoch of the member list that started the move
    was_pinned: bool = False


class UndoneMove(Struct, frozen=True):
    """A move that was undone. If it had stalled, the planner avoids this target for this group for a while."""

    group: int
    target: int
    epoch: int  # the epoch of the move
    why: str
    at_s: int  # seconds since 1970
    stalled: bool = False


class Cluster(Struct, frozen=True):
    """The member list: the cluster's nodes, groups and placement, on which all nodes agree."""

    cluster_id: str  # 32 hex digits
    groups: int  # the number of groups at the cluster's founding
    workers: int  # the number of workers that the founding node had
    nodes: tuple[Node, ...]
    numbers: int = 0  # the highest node number ever assigned
    epoch: int = 0  # incremented by every change to this struct
    replicas: int = REPLICAS
    replace_after_s: int = REPLACE_AFTER_S  # a node that is unreachable this long has its replicas moved, if possible
    level: int = levels.UNTOLD  # the apply level of the last finished upgrade; see `level_in_use`
    leaders: dict[int, int] = {}  # group → node that operators want to lead it; other leaders are balanced
    gathering: tuple[int, ...] = ()  # nodes that follow every group, for as long as a backup needs that
    # The table of nodedb_node/placement/table.py. Old lists get it when they are read (old_data/member_lists.py).
    places: tuple[GroupPlacement, ...] = ()  # the planned nodes of each group, by group number
    moves: tuple[ReplicaMove, ...] = ()
    undone: tuple[UndoneMove, ...] = ()  # the moves that were undone most recently
    pinned: tuple[int, ...] = ()  # groups that the planner moves only for a repair
    paused: bool = False  # balancing by count and load is paused
    splits: tuple[int, ...] = ()  # the first vShard of each group from number `groups` on; some may be pending
    folders: tuple[str, ...] = ()  # folders in object storage; see BootParams.folders
    recoveries: int = 0  # the number of recoveries to a single node, each of which may have truncated logs
    barred: dict[int, int] = {}  # nodes being cut off → the time until which operators' requests ignore them
    founding_level: int = 0  # the apply level at the founding, for defaults that only new clusters get; 0 = below 10
    leader_zones: tuple[str, ...] = ()  # the zones that should lead, the most preferred first

    @property
    def count(self) -> int:
        """The number of groups."""
        return self.groups + len(self.splits)

    @property
    def level_in_use(self) -> int:
        """The apply level of new entries. It is above `level` if all nodes of an old cluster were upgraded at once."""
        return max(self.level, levels.OLDEST)

    @property
    def admits_last_release(self) -> bool:
        """Whether nodes of the last release may be members. Below its own level, it would write the old forms."""
        return self.level == levels.OLDEST

    @property
    def lane_epoch(self) -> int:
        """The cluster epoch, which both sides of a lane must share. It rises with each recovery and restore. It
        is 0, which matches any, in a list of a release that could drop `recoveries` from it."""
        return FIRST_EPOCH + self.recoveries if self.level >= levels.CLUSTER_EPOCH else 0

    @property
    def is_large(self) -> bool:
        """Whether nodes may be without a replica of vShard 0, and lanes without a shared group."""
        return len(self.nodes) >= LARGE

    @property
    def children(self) -> dict[int, int]:
        """The first vShard of each group that a split makes, by group number."""
        return dict(enumerate(self.splits, self.groups))

    def ranges(self) -> list[tuple[int, int]]:
        """The first and the last vShard of each group, by group number."""
        return list(_vshard_ranges_by_group(self.groups, self.splits))

    def workers_of(self, node: Node) -> int:
        return node.worker_count or self.workers

    def member(self, node: Node, vshard: int) -> NodeNumber:
        """The node's number as a member of the group that has this vShard. Splits do not change it."""
        return node.member(worker_of_vshard(vshard, self.groups, self.workers))

    def splits_at_bounds(self, workers: int) -> dict[int, int]:
        """The splits that a node with more workers than founding groups depends on: first vShards by group number."""
        return {child: first for child, first in self.children.items() if first in bounds(self.groups, workers)}

    def workers_sharing(self, node: Node, vshards: range) -> dict[int, range]:
        """Returns the node's workers that own some of these vShards, each with all of its own."""
        workers = self.workers_of(node)
        runs = {worker: vshards_of_worker(worker, self.groups, workers) for worker in range(workers)}
        return {worker: run for worker, run in runs.items() if run.start < vshards.stop and vshards.start < run.stop}

    def bounds(self, node: Node) -> tuple[int, ...]:
        """The first vShard of each of the node's workers. A group runs in the worker that has its first vShard."""
        return bounds(self.groups, self.workers_of(node))

    def zone_rank(self, zone: str) -> int:
        """The zone's position in `leader_zones`. All other zones share the last."""
        return self.leader_zones.index(zone) if zone in self.leader_zones else len(self.leader_zones)

    def preferred_leaders(self, numbers: Iterable[int]) -> list[int]:
        """Returns those of these nodes whose zone has the best rank among them, in ascending order."""
        if not self.leader_zones:
            return sorted(numbers)
        zones = {node.number: node.zone for node in self.nodes}
        ranks = {number: self.zone_rank(zones.get(number, "")) for number in numbers}
        return sorted(number for number, rank in ranks.items() if rank == min(ranks.values()))

    def find_group_move(self, group: int) -> ReplicaMove | None:
        return next((move for move in self.moves if move.group == group), None)

    def node(self, number: int) -> Node:
        """Returns the node with this number. Raises KeyError."""
        for node in self.nodes:
            if node.number == number:
                return node
        raise KeyError(number)

    def has_removed(self, number: int) -> bool:
        """Whether a node had this number, and is no longer listed."""
        return 0 < number <= self.numbers and all(node.number != number for node in self.nodes)

    def node_number_for_id(self, node_id: str) -> int:
        """The number of the node with this id; 0 = it is not one of the cluster's."""
        return next((node.number for node in self.nodes if node.node_id == node_id), 0)


@lru_cache(maxsize=8)
def _vshard_ranges_by_group(groups: int, splits: tuple[int, ...]) -> tuple[tuple[int, int], ...]:
    return tuple((run[0], run[-1]) for run in ranges(groups, dict(enumerate(splits, groups))).values())


def lane_number(node: int, worker: int) -> NodeNumber:
    assert 0 <= worker < WORKERS_MAX
    return NodeNumber((node - 1) * WORKERS_MAX + worker + 1)


def worker_number_of_lane(lane: int) -> int:
    """The number of the worker at the end of a lane."""
    return (lane - 1) % WORKERS_MAX


def node_of(member: int) -> int:
    """The number of a member's or a lane's node; 0 for nobody."""
    return (member - 1) // WORKERS_MAX + 1 if member else 0
