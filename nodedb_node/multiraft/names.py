"""Translates between the members of a group and the connections ("lanes") that reach them. Pure.

Raft names a member by a number that never changes. A lane is named by the cluster-wide number of the worker process at
its other end, and which worker has a group depends on that node's worker count. Invariant: a group has at most one
member and one lane on each node. An outdated translation therefore loses messages, but never confuses two members.
"""

from collections.abc import Callable

from nodedb_node.ids import GroupId, NodeNumber
from nodedb_node.membership.cluster import Cluster, Node, lane_number, node_of
from nodedb_node.partition import worker_of_vshard
from nodedb_node.raft.messages import NOBODY


class MemberMap:
    """Maps Raft member numbers to the numbers of the worker processes that host those members. In this base class the
    two are equal."""

    def __init__(self, process: NodeNumber) -> None:
        self._process = process

    def follow(self, cluster: Cluster) -> set[int]:
        """Adopts a new member list. Returns the nodes whose groups are now reached over other connections."""
        return set()

    def own_member(self, group: int) -> NodeNumber:
        """Returns the number that identifies this process's replica in the group's Raft configuration."""
        return self._process

    def lane(self, group: int, member: NodeNumber) -> NodeNumber:
        """Returns the cluster-wide number of the worker process that hosts this member of the group."""
        return member

    def member(self, group: int, lane: NodeNumber) -> NodeNumber:
        """Returns the Raft member number of the group's replica on the remote worker `lane`, or NOBODY if another
        worker of that node has the group."""
        return lane

    def node(self, number: int) -> int:
        """Returns the node that a Raft member number or a cluster-wide worker number belongs to."""
        return number


class ClusterMemberMap(MemberMap):
    """Maps Raft member numbers to worker processes, using the cluster's member list. `process` is this worker's
    cluster-wide number, which encodes its node and its index on that node."""

    def __init__(self, process: NodeNumber, cluster: Cluster | None, first: Callable[[GroupId], int]) -> None:
        """cluster: None on a single node. first: returns a group's first vShard, or 0 if the group is not known."""
        super().__init__(process)
        self._first, self._cluster = first, cluster
        self._nodes: dict[int, Node] = {}  # includes former nodes, which Raft configurations may still name
        self._lanes: dict[tuple[int, NodeNumber], NodeNumber] = {}
        if cluster is not None:
            self.follow(cluster)

    def follow(self, cluster: Cluster) -> set[int]:
        self._cluster = cluster
        changed = {node.number for node in cluster.nodes if self._worker_count(node.number) != cluster.workers_of(node)}
        changed.discard(node_of(self._process))
        self._nodes |= {node.number: node for node in cluster.nodes}
        self._lanes.clear()
        return changed

    def _worker_count(self, node: int) -> int:
        assert self._cluster is not None
        return self._cluster.workers_of(self._nodes[node]) if node in self._nodes else self._cluster.workers

    def own_member(self, group: int) -> NodeNumber:
        return self._process if self._cluster is None else self.of_node(group, node_of(self._process))

    def of_node(self, group: int, node: int) -> NodeNumber:
        """Returns the number that `node` has, or would have, as a member of the group."""
        assert self._cluster is not None
        return self._cluster.member(self._nodes[node], self._first(GroupId(group)))

    def lane(self, group: int, member: NodeNumber) -> NodeNumber:
        if (lane := self._lanes.get((group, member))) is not None:
            return lane
        node, first = node_of(member), self._first(GroupId(group))
        if self._cluster is None or member == NOBODY:
            return member
        lane = lane_number(node, worker_of_vshard(first, self._cluster.groups, self._worker_count(node)))
        lane = self._process if node == node_of(self._process) else lane
        if first or not group:
            self._lanes[group, member] = lane
        return lane

    def member(self, group: int, lane: NodeNumber) -> NodeNumber:
        node = node_of(lane)
        return self.of_node(group, node) if node in self._nodes and self.lane(group, lane) == lane else NOBODY

    def node(self, number: int) -> int:
        return node_of(number)
