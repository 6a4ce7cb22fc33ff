"""Plans moves of groups between nodes and tracks their progress, using nodedb_node/placement/. Does I/O: clocks, and
requests for reports.

Invariant: only the node that leads group 0 asks the nodes for status reports regularly and changes the member list, and
only if the list still has the version (epoch) that it planned from. Two nodes that both believe they lead therefore do
no harm. That node passes its measurements on, so any node can answer for the cluster or take over.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from nodedb_node import log
from nodedb_node.admin.loops import LoopMetrics
from nodedb_node.clocks.system import wall_s
from nodedb_node.config import PlacementSection
from nodedb_node.control.liveness import LivenessMonitor
from nodedb_node.control.membership import MembershipManager
from nodedb_node.control.reports import PeerStatusCollector
from nodedb_node.membership.cluster import Cluster
from nodedb_node.membership.placement import SEQUENCER
from nodedb_node.membership.rules import Refused
from nodedb_node.membership.swim.messages import MemberState
from nodedb_node.placement import leader_zones, overview, planner, splits, table, tracker, workers
from nodedb_node.placement.load import LoadMeter
from nodedb_node.placement.overview import Overview, VShardRow
from nodedb_node.placement.shares import describe_lack_of_capacity
from nodedb_node.placement.steps import MoveReplica, Split, Step
from nodedb_node.placement.survey import ClusterView, build_cluster_view
from nodedb_node.placement.tracker import MoveProgress, MoveTracker
from nodedb_node.rpc.reports import LoadMeasurements, NodeReport, PlacementReport, encode_measured

CALM_S = 1.0
EAGER_S = 0.2  # poll interval shortly after a change: small groups move in a fraction of a second
EAGER_FOR_S = 10.0
# How soon the planner tries again when it had to postpone a move; during the first EAGER_FOR_S after a change, EAGER_S
# applies instead.
WAITING_S = 5.0
SPLITS_S = 8.0  # how long the `node workers` command waits for its group splits
BUSIEST = 10  # number of vShards listed in the status document


def _log_placement_step(step: Step) -> None:
    if isinstance(step, Split):
        log.info("a group begins to split", group=step.group, first=step.at, reason=step.reason)
    else:
        message = "a group begins to move" if isinstance(step, MoveReplica) else "a group gets another leader"
        log.info(message, group=step.group, source=step.source, target=step.target, reason=step.reason)


class PlacementBalancer:
    """Repairs and balances the placement of groups on nodes. Each control process in a cluster has one."""

    def __init__(
        self,
        limits: PlacementSection,
        membership: MembershipManager,
        reports: PeerStatusCollector,
        liveness: LivenessMonitor,
        holdings: Callable[[], PlacementReport],
        own_report: Callable[[], NodeReport],
    ) -> None:
        """holdings returns the state of this node's replicas; own_report its full, more costly status report."""
        self._limits, self._membership, self._reports = limits, membership, reports
        self._holdings, self._own_report = holdings, own_report
        self._liveness = liveness
        self._tracker, self._meter = MoveTracker(limits), LoadMeter()
        self._plans = False  # this node leads group 0, and therefore plans the placement of groups
        self._down_s: dict[int, float] = {}  # by node number: since when one of the node's workers has been down
        self.blocked: dict[int, str] = {}  # group → why its move is stalled; only on the node that plans the moves
        self._changed = asyncio.Event()
        self._changed_s = self._window_s = time.monotonic()
        self._plan_at_s = 0.0  # when the next plan is due

    def on_members_changed(self) -> None:
        """Wakes the balancer to plan again, because the member list has changed."""
        self._changed_s, self._plan_at_s = time.monotonic(), 0.0
        self._changed.set()

    async def run(self, loop: LoopMetrics) -> None:
        """Runs rounds of placement until cancelled. A failed round is counted, and the next one starts afresh."""
        while True:
            began, wait_s = time.perf_counter(), CALM_S
            self._changed.clear()
            try:
                wait_s = await self._run_round()
            except Refused as error:
                log.debug("placement is planned again", why=error)
            except Exception as error:  # noqa: BLE001 - the error is reported; clients do not need the balancer
                loop.record_error(error)
                log.error("placement failed; trying again soon", why=error)
            loop.record_run(time.perf_counter() - began)
            with suppress(TimeoutError):
                await asyncio.wait_for(self._changed.wait(), wait_s)

    async def _run_round(self) -> float:
        """Runs one round of planning group moves and tracking them. Returns the seconds until the next round."""
        cluster, now_s = self._cluster, time.monotonic()
        if self._membership.left:
            return CALM_S
        eager = now_s < self._changed_s + EAGER_FOR_S
        plans = any(state.group == SEQUENCER and state.leads for state in self._holdings().groups)
        # This node became or ceased to be the planner. Reset the move tracker, so that the time in which it did not
        # watch the moves does not count as a stall.
        if plans != self._plans:
            self._plans, self._tracker, self._plan_at_s, self.blocked = plans, MoveTracker(self._limits), 0.0, {}
        if not plans:
            return EAGER_S if eager else CALM_S
        if now_s >= self._window_s + self._limits.window_ms / 1000:
            self._window_s = now_s
            await self._reports.refresh(body=encode_measured(self._load_measurements()))
            self._meter.record_window(self._build_cluster_view(), self._limits, wall_s())
            await self._plan_placement(EAGER_S if eager else WAITING_S)
        elif now_s >= self._plan_at_s:
            await self._reports.refresh()
            await self._plan_placement(EAGER_S if eager else WAITING_S)
        elif cluster.moves:
            involved = {node for move in cluster.moves for node in (move.target, *move.before.holders)}
            await self._reports.refresh({node.node_id for node in cluster.nodes if node.number in involved})
            await self._record_ended_moves(self._build_cluster_view())
        return EAGER_S if eager else CALM_S

    async def _plan_placement(self, again_s: float) -> None:
        """Records the end of finished replica moves, or else plans and records new moves, splits and leader transfers.
        again_s: how soon to plan again if a needed step cannot begin yet."""
        found = self._build_cluster_view()
        if await self._record_ended_moves(found):
            return
        if (zones := leader_zones.agreed_zones(found)) != found.cluster.leader_zones:
            await self._commit_plan(found, lambda cluster: replace(cluster, leader_zones=zones))
            log.info("the leader zones have changed", zones=",".join(zones) or "none")
            return
        plan = planner.make_plan(found, self._limits, wall_s(), self._meter.costs, self._meter.hot_workers)
        if plan.steps:
            await self._commit_plan(found, partial(table.record_planned_steps, steps=plan.steps, now_s=wall_s()))
            for step in plan.steps:
                _log_placement_step(step)
        else:
            unplaced = any(
                not group.in_place and not found.cluster.find_group_move(group.number) for group in found.groups
            )
            self._plan_at_s = time.monotonic() + (
                again_s if plan.waiting or unplaced else self._limits.window_ms / 1000
            )

    async def _record_ended_moves(self, found: ClusterView) -> bool:
        """Records the moves that have finished or must be undone. Returns whether there were any."""
        self.blocked = {move.group: move.blocked for move in self._tracker.progress(found, time.monotonic())}
        verdicts = self._tracker.move_outcomes(found, time.monotonic())
        if verdicts:
            await self._commit_plan(found, partial(tracker.apply_move_outcomes, verdicts=verdicts, now_s=wall_s()))
        for move, why, _ in verdicts:
            if why:
                log.warning("a move is undone", group=move.group, source=move.source, target=move.target, why=why)
            else:
                log.info("a group has moved", group=move.group, source=move.source, target=move.target)
        return bool(verdicts)

    async def _commit_plan(self, found: ClusterView, decide: Callable[[Cluster], Cluster]) -> None:
        def decide_if_epoch_unchanged(cluster: Cluster) -> Cluster:
            table.reject_stale_plan(cluster, found.cluster.epoch)
            return decide(cluster)

        await self._membership.change_cluster(decide_if_epoch_unchanged)

    @property
    def _cluster(self) -> Cluster:
        assert self._membership.cluster is not None
        return self._membership.cluster

    def _reports_by_node(self) -> dict[int, NodeReport]:
        fresh = self._reports.recent_reports()
        return {node.number: fresh[node.node_id] for node in self._cluster.nodes if node.node_id in fresh}

    def _build_cluster_view(self) -> ClusterView:
        """Builds a view of all nodes and groups from the cached reports, and updates the progress of moves."""
        told = {number: report.holdings for number, report in self._reports_by_node().items() if report.holdings}
        told[self._membership.me.number] = self._holdings()
        found = build_cluster_view(self._cluster, told, *self._suspect_and_lost_nodes(told))
        self._tracker.observe(found, time.monotonic())
        self._meter.apply_splits(found.cluster)
        return found

    def _suspect_and_lost_nodes(self, told: Mapping[int, PlacementReport]) -> tuple[set[int], set[int]]:
        """Returns (nodes suspected of failure, lost nodes). A node is lost if it has been dead for `replace_after_s`
        and gives no report now, or if its control process lives but a worker has been down for as long."""
        cluster, members, now_s = self._cluster, self._liveness.members(), time.monotonic()
        known = {node.number: members[node.node_id] for node in cluster.nodes if node.node_id in members}
        suspect = {number for number, member in known.items() if member.state is not MemberState.ALIVE}
        dead_s = {number: member.seconds for number, member in known.items() if member.state is MemberState.DEAD}
        for number, holdings in told.items():
            if holdings.serves:
                self._down_s.pop(number, None)
            elif self._plans:
                self._down_s.setdefault(number, now_s)
        absent_s = {number: seconds for number, seconds in dead_s.items() if number not in told}
        absent_s |= {number: now_s - since_s for number, since_s in self._down_s.items() if number in told}
        return suspect, {number for number, seconds in absent_s.items() if seconds >= cluster.replace_after_s}

    def _load_measurements(self) -> LoadMeasurements:
        down_s = {number: time.monotonic() - since_s for number, since_s in self._down_s.items()}
        return replace(self._meter.export_state(), down_s=down_s)

    def import_load_measurements(self, measured: LoadMeasurements) -> None:
        """Copies the load measurements sent by the node that runs the placement planner."""
        if not self._plans:
            self._window_s = time.monotonic()
            self._meter.import_state(measured)
            self._down_s = {number: self._window_s - seconds for number, seconds in measured.down_s.items()}

    def _progress_of_moves(self, found: ClusterView) -> list[MoveProgress]:
        """Returns the progress of all replica moves. The reasons for stalls also come from the status report of the
        node that runs the planner, since only that node watches moves continuously."""
        told = {
            group: why for report in self._reports.recent_reports().values() for group, why in report.blocked.items()
        }
        moves = self._tracker.progress(found, time.monotonic())
        return [replace(move, blocked=move.blocked or told.get(move.group, "")) for move in moves]

    # ---- for operators ----

    def summary(self) -> tuple[tuple[MoveProgress, ...], tuple[VShardRow, ...]]:
        """Returns the group moves in progress and the busiest vShards, from reports that may be five seconds old."""
        found = self._build_cluster_view()
        active = overview.vshard_rows(found, idle=False)
        return tuple(self._progress_of_moves(found)), tuple(overview.busiest_vshards(active, BUSIEST))

    async def overview(self) -> Overview:
        """Returns the placement overview, after fetching new reports from all nodes."""
        await self._reports.refresh(absent=self._liveness.dead())
        found = self._build_cluster_view()
        reports: Mapping[int, NodeReport] = self._reports_by_node() | {self._membership.me.number: self._own_report()}
        groups = overview.group_rows(found, reports)
        found = found._replace(cluster=table.reconcile_table_with_nodes(found.cluster, wall_s()))
        plan = planner.make_plan(found, self._limits, wall_s(), self._meter.costs, self._meter.hot_workers)
        return overview.build_overview(found, groups, self._progress_of_moves(found), plan)

    async def move_vshard(self, vshard: int, target: int) -> Cluster:
        """Records the splits and the move that give the vShard to the target node, if that node can take the data."""
        await self._reports.refresh()
        found = self._build_cluster_view()
        size = sum(row.bytes for row in overview.vshard_rows(found) if row.vshard == vshard)

        def decide(cluster: Cluster) -> Cluster:
            wanted = splits.move_vshard(table.reconcile_table_with_nodes(cluster, wall_s()), vshard, target, wall_s())
            if wanted.moves != cluster.moves:
                self._check_move_target(found, target, size)
            return wanted

        cluster = await self._membership.change_cluster(decide)
        log.info("an operator moves a vShard", vshard=vshard, target=target)
        return cluster

    async def set_workers(self, number: int, count: int, check_stop: Callable[[int], Awaitable[None]]) -> None:
        """Changes node `number` to `count` workers: splits groups so that none spans two of the new workers' vShard
        ranges, and then tells the node to restart. check_stop raises QuorumAtRisk if a group would lose its quorum
        without the node."""
        listed = workers.prepare_count_change(self._cluster, number, count)
        if listed.workers_of(listed.node(number)) == count or listed.node(number).wanted_workers == count:
            return
        await self._reports.refresh()
        if why := workers.restart_blocker(self._build_cluster_view()):
            raise Refused(f"node {number} has to restart, so {why}: see nodedb-node status, and try again")
        listed = await self._membership.change_cluster(
            lambda cluster: workers.prepare_count_change(cluster, number, count)
        )
        end_s = time.monotonic() + SPLITS_S
        while True:
            try:
                if self._cluster.epoch < listed.epoch or workers.restart_blocker(self._build_cluster_view()):
                    raise Refused(f"groups are still splitting for {count} workers: run this again in a moment")
                await check_stop(number)
                break
            except Refused:
                if time.monotonic() > end_s:
                    raise
            await asyncio.sleep(EAGER_S)
            await self._reports.refresh()
        await self._membership.change_cluster(lambda cluster: workers.request_count_change(cluster, number, count))
        log.info("an operator changes a node's number of workers", node=number, workers=count)

    def _check_move_target(self, found: ClusterView, target: int, size: int) -> None:
        host = found.hosts.get(target)
        if host is None or not host.serves:
            raise Refused(f"node {target} does not answer or is still starting: start it, or choose another")
        if why := describe_lack_of_capacity(host, size, self._limits):
            raise Refused(f"{why}: make room there, or choose another node")

    async def move(self, group: int, source: int, target: int) -> Cluster:
        """Records an operator's request to move a group's replica, if the target node can take the data."""
        await self._reports.refresh()
        found = self._build_cluster_view()

        def decide(cluster: Cluster) -> Cluster:
            wanted = table.begin_manual_move(cluster, group, source, target, wall_s())
            if wanted != cluster:
                self._check_move_target(found, target, sum(one.bytes for one in found.groups if one.number == group))
            return wanted

        cluster = await self._membership.change_cluster(decide)
        log.info("an operator moves a group", group=group, source=source, target=target)
        return cluster
