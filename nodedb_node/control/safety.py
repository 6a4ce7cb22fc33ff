"""Checks with fresh status reports whether every group keeps a quorum without a node, and whether this node has caught
up. Does I/O: the clock, requests for reports, and the workers' lists of peer connections."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Collection, Sequence
from functools import partial

from msgspec.structs import replace

from nodedb_node import log
from nodedb_node.admin.facts import NodeFacts, ProcessState
from nodedb_node.clocks.system import wall_s
from nodedb_node.control.membership import Decide, MembershipManager
from nodedb_node.control.reports import PeerStatusCollector
from nodedb_node.ids import CONTROL
from nodedb_node.membership import rules
from nodedb_node.membership.cluster import Cluster, node_of
from nodedb_node.membership.documents import MembersDocument
from nodedb_node.membership.placement import planned_replica_nodes
from nodedb_node.native.metrics import EngineState
from nodedb_node.placement import quorum
from nodedb_node.placement.catchup import CatchUpTracker
from nodedb_node.rpc.reports import NodeReport
from nodedb_node.transport import board

ELECTED_S = 6.0  # how long an operator's request waits for elections and late reports before it is refused
LOOK_S = 0.25
LATE_S = 1.0  # the catch-up check accepts reports this old, so that a slow reply still counts in the next check


class QuorumGuard:
    """The quorum and catch-up checks of one control process in a cluster."""

    def __init__(
        self,
        membership: MembershipManager,
        reports: PeerStatusCollector,
        own_report: Callable[[], NodeReport],
        starts: Callable[[], tuple[int, ...]],
        board_fds: Sequence[int],
        was_alone: bool,
        engines: Callable[[], list[int]],
    ) -> None:
        """starts: returns each worker's process generation. was_alone: the node had no peers until now, so it has
        nothing to catch up on. engines: returns each worker's EngineState."""
        self._membership, self._reports, self._own_report, self._starts = membership, reports, own_report, starts
        self._board_fds, self._engines = board_fds, engines
        self._is_starting = False  # since a worker started, the replicas and their indexes have not been complete
        self._started = starts() if was_alone else ()
        self._catch_up = CatchUpTracker(membership.me.number, set())

    @property
    def _cluster(self) -> Cluster:
        assert self._membership.cluster is not None
        return self._membership.cluster

    async def reports(self, since_s: float, numbers: Collection[int] | None = None) -> dict[int, NodeReport]:
        """Asks these nodes, or all, for reports. Returns, by node number, this node's report and those received after
        `since_s` on the monotonic clock."""
        asked = None if numbers is None else {node.node_id for node in self._cluster.nodes if node.number in numbers}
        await self._reports.refresh(asked)
        fresh = self._reports.recent_reports(since_s)
        found = {node.number: fresh[node.node_id] for node in self._cluster.nodes if node.node_id in fresh}
        return found | {self._membership.me.number: self._own_report()}

    async def fetch_apply_levels(self) -> dict[int, int]:
        """Returns the log format version (apply level) of each node that answers now. Cached reports could predate a
        downgrade."""
        since_s = time.monotonic()
        while True:
            told = await self.reports(since_s)
            if len(told) == len(self._cluster.nodes) or time.monotonic() > since_s + ELECTED_S:
                return {number: report.level for number, report in told.items()}
            await asyncio.sleep(LOOK_S)

    # ---- quorum checks before a node is stopped or removed ----

    def _is_connected_to(self, number: int) -> bool:
        """Whether a worker of that node is connected to one of this node's workers."""
        node_ids = {node.node_id for node in self._cluster.nodes if node.number == number}
        shown = [board.read_transport_status(descriptor) for descriptor in self._board_fds]
        lanes = [lane for one in shown if one is not None for lane in one.lanes]
        return any(lane.up and lane.lane != CONTROL and lane.peer in node_ids for lane in lanes)

    async def is_node_running(self, number: int) -> bool:
        """Whether the node is running. If only this node's link to it is cut, other nodes relay its status report."""
        if self._is_connected_to(number):
            return True
        report = (await self.reports(time.monotonic(), [number])).get(number)
        return report is not None and report.holdings is not None and report.holdings.serves

    async def plan_rejoin_removal(self, number: int) -> Decide:
        """Returns the member list change that removes a node so that it can rejoin with a new identity. This call and
        the change may both raise Refused."""
        reports = await self.reports(time.monotonic())
        return partial(quorum.without_replaced_node, reports, number, self._is_connected_to(number), wall_s())

    async def check_node_can_stop(self, number: int) -> None:
        """Raises QuorumAtRisk if some group would lose its quorum if the node stopped now."""
        reports = await self.reports(time.monotonic())
        quorum.check_quorum_without(self._cluster, reports, number, wall_s())

    async def remove(self, number: int) -> None:
        await self._change_if_quorum_holds(number, lambda members: rules.without_node(members, number))
        log.info("a node was removed from the cluster", node=number)

    async def bar_node(self, number: int) -> None:
        await self._change_if_quorum_holds(
            number, lambda members: replace(members, cluster=quorum.with_barred_node(members.cluster, number, wall_s()))
        )

    async def _change_if_quorum_holds(self, number: int, decide: Decide) -> None:
        """Changes the member list if every group keeps its quorum without the node. The check is part of the change, so
        it is repeated if another change commits first."""
        since_s = time.monotonic()

        def decide_if_quorum_holds(members: MembersDocument) -> MembersDocument:
            quorum.check_quorum_without(members.cluster, reports, number, wall_s())
            return decide(members)

        while True:
            reports = await self.reports(since_s)
            try:
                await self._membership.change(decide_if_quorum_holds)
                return
            except quorum.QuorumAtRisk:
                if time.monotonic() > since_s + ELECTED_S:
                    raise
            await asyncio.sleep(LOOK_S)

    # ---- catching up ----

    def lagging_groups(self) -> tuple[int, ...]:
        """Returns the groups whose local replica has not caught up since its worker started, or all of them
        while indexes or tables are being rebuilt."""
        if (starts := self._starts()) != self._started:
            self._started, self._is_starting = starts, True
            own = self._membership.me.number
            leaving = {move.group for move in self._cluster.moves if move.source == own}
            self._catch_up = CatchUpTracker(own, self._assigned_groups() | leaving)
        behind, states = self._catch_up.behind, self._engines()
        self._is_starting &= bool(behind) or EngineState.FILLING in states
        is_cold = EngineState.COLD in states or (self._is_starting and EngineState.FILLING in states)
        return tuple(sorted(behind | self._assigned_groups() if is_cold else behind))

    def _assigned_groups(self) -> set[int]:
        """Returns the groups that should have a replica here, except those that are still moving to this node."""
        cluster, own = self._cluster, self._membership.me.number
        arriving = {move.group for move in cluster.moves if move.target == own}
        return {group for group in range(cluster.count) if own in planned_replica_nodes(cluster, group)} - arriving

    async def catch_up(self, facts: NodeFacts) -> None:
        """Checks which local replicas have caught up since their worker started, using their leaders' reports."""
        catch_up = self._catch_up
        rows = (row for one in facts.workers if one.state is ProcessState.READY for row in one.counters.groups.items())
        if leaders := {node_of(row.leader) for group, row in rows if row.leader and group in facts.catching_up}:
            reports = await self.reports(time.monotonic() - LATE_S, leaders)
            catch_up.update_from_reports(reports, self._assigned_groups(), time.monotonic())
