"""Carries out an operator's request to split a group. Does I/O: it waits for workers.

In a cluster the split is recorded in the list of members, and the group's leader carries it out. A node without a
cluster has no such list, so its worker is told directly and the request ends when the split is applied. Invariant: the
new group's number is chosen only while every worker has recovered its log, so no log holds another split with that
number.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable

from nodedb_node import log
from nodedb_node.control.leaders import LeaderRoutePublisher
from nodedb_node.control.membership import MembershipManager
from nodedb_node.membership.cluster import Cluster
from nodedb_node.membership.rules import Refused
from nodedb_node.placement import splits

LOOK_S = 0.02
WAIT_S = 8.0


class GroupSplitter:
    """Splits groups on request. `tell` sends the wanted splits to the workers; `serves` says if all are ready."""

    def __init__(
        self,
        membership: MembershipManager,
        leaders: LeaderRoutePublisher,
        tell: Callable[[dict[int, int]], None],
        serves: Callable[[], bool],
    ) -> None:
        self._membership, self._leaders, self._tell, self._serves = membership, leaders, tell, serves

    def resend_pending(self) -> bool:
        """Reads the group splits that workers know of, and resends the pending ones. Returns whether any is pending."""
        self._leaders.sync_splits()
        self._membership.splits |= self._leaders.splits
        pending = self._membership.splits != self._leaders.splits
        if pending:
            self._tell(self._membership.splits)
        return pending

    async def split(self, group: int, at: int | None) -> int:
        """Splits the group at vShard `at`, or in the middle if None. Returns the new group's number. Raises Refused."""
        if not self._serves():
            raise Refused("a worker of this node is starting: try again in a moment")
        self.resend_pending()
        first = splits.middle_vshard(self._membership.members.cluster, group) if at is None else at

        def decide(cluster: Cluster) -> Cluster:
            return splits.split(cluster, group, first)

        if self._membership.cluster is not None:
            cluster = await self._membership.change_cluster(decide)
        else:
            cluster = decide(self._membership.members.cluster)
            self._membership.splits |= cluster.children
            end = time.monotonic() + WAIT_S
            while self.resend_pending() and time.monotonic() < end:
                await asyncio.sleep(LOOK_S)
        log.info("an operator splits a group", group=group, child=cluster.count - 1, first=first)
        return cluster.count - 1
