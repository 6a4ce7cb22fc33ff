"""Copies each group's leader from the workers' metrics into the shared-memory routing table. Does I/O: shared memory.

Invariant: the worker that has the group's replica is authoritative, a higher term wins, and workers that are down are
ignored. The table is used for commands that reach a worker without a replica, and for the cluster topology that clients
see. A worker with a replica uses Raft's current state, whether or not control is running.
"""

from __future__ import annotations

from nodedb_node.control.memory import SharedProcessTable
from nodedb_node.host.boot import BootParams
from nodedb_node.ids import Group, Process
from nodedb_node.membership.cluster import lane_number, node_of
from nodedb_node.native import page, shm
from nodedb_node.native.metrics import read_group_splits, routing_fingerprint
from nodedb_node.partition import groups_of_worker
from nodedb_node.routing.table import Leader, routes_after_splits, routes_with_leaders

NOBODY = Leader(0, 0)


class LeaderRoutePublisher:
    """Tracks the group leaders, and publishes them in the node's routing table."""

    def __init__(self, boot: BootParams, memory: SharedProcessTable) -> None:
        self._shared = memory.shared
        self._node = boot.node_number
        self._groups = {
            Process(worker + 1): list(groups_of_worker(worker, boot.groups, boot.workers, boot.bound_splits))
            for worker in range(boot.workers)
        }
        self.splits = boot.bound_splits  # splits that workers know of: new group → its first vShard
        self._known: dict[int, Leader] = {}
        self._seen: list[tuple[bytes, int]] = []  # each worker's routing data and state at the last refresh_routes()
        self._routes = page.RoutingTableReader(self._shared).routes()

    def sync_splits(self) -> None:
        """Updates the routing table with the group splits that workers have learned of."""
        new = {}
        for process, groups in self._groups.items():
            for child, first in read_group_splits(self._shared.metrics(process)).items():
                if child not in self.splits:
                    self.splits[child] = new[child] = first
                    groups.append(Group(child))
        if new:
            self._routes = routes_after_splits(self._routes, new)
            page.publish_routing_table(self._shared, self._routes)

    def refresh_routes(self) -> None:
        """Updates the routing table with changed leaders and group splits. It is cheap when nothing has changed."""
        seen = [(routing_fingerprint(self._shared.metrics(one)), self._shared.info(one).state) for one in self._groups]
        if seen == self._seen:
            return
        self._seen = seen
        self.sync_splits()
        changed = {}
        for process, groups in self._groups.items():
            if self._shared.info(process).state != shm.READY:
                continue
            rows = self._shared.metrics(process).groups
            for group in groups:
                row, known = rows[group], self._known.get(group, NOBODY)
                is_own = node_of(row.leader) == self._node
                heard = Leader(row.term, lane_number(self._node, process - 1) if is_own else row.leader)
                if row.held and heard != known and heard.term >= known.term:
                    changed[int(group)] = heard
        if changed:
            self._known |= changed
            self._routes = routes_with_leaders(self._routes, changed)
            page.publish_routing_table(self._shared, self._routes)
