"""Deletes the files that were set aside once the node has been refilled, and reports them until then. Does I/O.

Invariant: an entry is deleted only on the evidence of reports that were made after it was set aside.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING

from nodedb_node import log
from nodedb_node.host import set_aside
from nodedb_node.membership.cluster import REPLICAS, Cluster
from nodedb_node.placement.planner import format_numbered
from nodedb_node.rpc.reports import NodeReport

if TYPE_CHECKING:
    from nodedb_node.control.safety import QuorumGuard

CHECK_S = 2.0
ELECTION_S = 10.0  # a group that has no leader for longer is reported


def groups_at_risk(cluster: Cluster, reports: Collection[NodeReport]) -> tuple[set[int], set[int]]:
    """Returns the groups that no node leads, and all those that may lack an intact replica."""
    groups, spare = set(range(cluster.count)), int(len(cluster.nodes) >= REPLICAS)
    leaders = [replica for report in reports for replica in report.replicas if replica.role == "leader"]
    whole = {replica.group for replica in leaders if (replica.can_lose or 0) >= spare}
    has_damage = any(report.disk_damage for report in reports)  # a report does not say in which groups
    return groups - {replica.group for replica in leaders}, groups if has_damage else groups - whole


class RefillMonitor:
    def __init__(self, data_dir: str, cluster: Callable[[], Cluster | None], workers_ready: Callable[[], bool]) -> None:
        self.warnings: tuple[str, ...] = ()  # for the node's status
        self._data_dir, self._cluster, self._workers_ready = data_dir, cluster, workers_ready
        self._led_s = time.monotonic()  # when no group was last known to lack a leader

    async def run(self, guard: QuorumGuard) -> None:
        await asyncio.to_thread(set_aside.finish_deletion, self._data_dir)
        while True:
            try:
                await self._check(guard)
            except OSError as error:
                self._warn(f"the files that were set aside cannot be deleted: {error}")
            await asyncio.sleep(CHECK_S)

    async def _check(self, guard: QuorumGuard) -> None:
        entries, cluster, now_s = set_aside.list_entries(self._data_dir), self._cluster(), time.monotonic()
        if not entries or cluster is None or not self._workers_ready():  # a starting worker shows outdated metrics
            self.warnings, self._led_s = (), now_s
            return
        leaderless, at_risk = groups_at_risk(cluster, (await guard.reports(now_s)).values())
        if not leaderless:
            self._led_s = now_s
        if now_s - self._led_s > ELECTION_S and (command := set_aside.put_back_command(entries)):
            self._warn(
                f"no node can refill {format_numbered('group', sorted(leaderless))}, so the files that were set aside "
                f"may be the last copy: start all nodes; if that does not help, stop them and run `{command}`; "
                "see docs/runbook.md, Files that were set aside"
            )
        elif at_risk or guard.lagging_groups():
            self._warn(f"damaged files stay in {entries[0].path.parent} until every group has its replicas again")
        else:
            for entry in entries:
                await asyncio.to_thread(set_aside.delete, entry)
                log.info("the node is refilled, and its damaged files are deleted", path=entry.path)
            self.warnings = ()

    def _warn(self, text: str) -> None:
        if self.warnings != (text,):
            self.warnings = (text,)
            log.warning(text)
