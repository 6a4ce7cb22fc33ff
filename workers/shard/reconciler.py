"""Changes the members of the groups that this worker leads to match their placement (membership/placement.py).

Invariant: each group takes one step at a time, and none while an append is in flight. No essential state is kept: a new
leader reads the same cluster description and continues. Does I/O: timers of the event loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from functools import partial

from nodedb_node import log
from nodedb_node.ids import GroupId, NodeNumber
from nodedb_node.membership import placement
from nodedb_node.membership.cluster import Cluster, node_of
from nodedb_node.membership.placement import GroupView, LeaderHandover, MembershipChange
from nodedb_node.multiraft.log import RaftLog
from nodedb_node.multiraft.replica import HANDS_OVER
from nodedb_node.raft.core import Raft
from nodedb_node.raft.messages import LEADER, ConfigChange
from nodedb_node.raft.progress import Progress
from workers.shard.reporter import StatusReporter
from workers.shard.transaction_drain import TransactionDrain

LOOK_S = 0.1  # check interval while changes are pending
CALM_S = 1.0
REACHED_US = 1_000_000
HANDOVER_S = 0.5  # minimum time between leadership transfers that only balance leaders
MOVED_S = 2.0  # balancing waits this long after a membership change, so as not to delay the next change
LED_S = 2.0  # minimum time as leader before balancing, since the previous leader may be shutting down


class PlacementReconciler:
    """Moves the replicas and the leadership of the groups that this worker leads to their planned nodes."""

    def __init__(
        self,
        cluster: Cluster,
        own: int,
        raft_log: RaftLog,
        idle: Callable[[Callable[[], None]], None],
        lost: Callable[[], frozenset[int]],
        loop: asyncio.AbstractEventLoop,
        now_us: Callable[[], int],
        reporter: StatusReporter,
        drain: TransactionDrain,
    ) -> None:
        """own: this node's number; idle: runs a callback when no append is in flight; lost: returns the nodes that have
        been unreachable for a long time."""
        self.cluster, self.reporter = cluster, reporter
        self._own, self._log, self._drain = own, raft_log, drain
        self._idle, self._lost, self._loop, self._now_us = idle, lost, loop, now_us
        self._said: dict[GroupId, str] = {}
        self._handover_at = loop.time() + HANDOVER_S
        self._leaving = False
        self._led: dict[GroupId, float] = {}  # when this worker became each group's leader
        self._next = loop.call_soon(self._schedule_step)
        raft_log.replicas.on_damage = lambda: self.update_cluster(self.cluster)

    def update_cluster(self, cluster: Cluster) -> None:
        """Sets the cluster description to reconcile with, and schedules a check."""
        self.cluster = cluster
        self._next.cancel()
        self._next = self._loop.call_soon(self._schedule_step)

    def begin_shutdown_handover(self) -> None:
        """Transfers leadership to other nodes where possible, because the process is shutting down."""
        self._leaving = True
        self._drain.run_when_drained(self._log.transfer_all_leaderships)

    @property
    def has_transferable_leadership(self) -> bool:
        """Whether this worker leads a group that a reachable voter could take over."""
        rafts = [self._log.raft(group) for group in self._log.locally_placed_groups]
        return any(
            raft.role is LEADER and any(map(partial(self._is_responsive, raft), raft.voter_peers)) for raft in rafts
        )

    def _schedule_step(self) -> None:
        if not self._leaving:
            self._idle(self._reconcile_groups)

    def _reconcile_groups(self) -> None:
        """Takes the next reconciliation step in every group that this worker leads."""
        present, lost = self._log.locally_placed_groups, self._lost()
        # A hand-over may bring a moving group here.
        done = sum(move.group in present or move.target == self._own for move in self.cluster.moves)
        led = {group: raft for group in present if (raft := self._log.raft(group)).role is LEADER}
        for group in self._led.keys() - led.keys():
            del self._led[group]
            self._said.pop(group, None)
        for group, raft in led.items():
            if raft.role is LEADER and not self._log.busy:
                self._led.setdefault(group, self._loop.time())
                done += self._reconcile_group(group, raft, lost)
        self.reporter.report(self.cluster, present, self._said)
        self._next.cancel()
        self._next = self._loop.call_later(LOOK_S if done else CALM_S, self._schedule_step)

    def _reconcile_group(self, group: GroupId, raft: Raft, lost: frozenset[int]) -> bool:
        """Takes one group's next step. Returns whether the group still differs from its placement."""
        index, configuration = raft.configs[-1]
        if index > raft.commit or configuration.outgoing or group >= self.cluster.count:
            return True  # a change is under way, or the group is a child whose place is not known here yet
        numbers = {node_of(member): member for member in raft.members}
        view = GroupView(
            group=group,
            leader=node_of(raft.node),
            voters=frozenset(node_of(member.node) for member in configuration.voters),
            learners=frozenset(node_of(member.node) for member in configuration.learners),
            reached=frozenset(node_of(peer.node) for peer in raft.peers.values() if self._is_responsive(raft, peer)),
            lost=lost,
            absent=self._unavailable_nodes(group),
            behind=frozenset(
                node_of(peer.node) for peer in raft.peers.values() if not self._is_voter_or_ready_learner(raft, peer)
            ),
            declining=frozenset(node for node, member in numbers.items() if self._should_not_lead(group, member)),
            damaged=frozenset(node for node, member in numbers.items() if self._is_replica_damaged(raft, member)),
        )
        healing = placement.next_replica_repair_step(view)
        if isinstance(healing, LeaderHandover):
            self._log.transfer(group, numbers[healing.to])
            return True
        if healing is None and self._awaits_split(view):
            return True
        wanted = healing or placement.next_placement_step(view, self.cluster)
        if wanted is None:
            self._said.pop(group, None)
            return False
        if isinstance(wanted, LeaderHandover):
            return self._transfer_leadership(
                group, numbers[wanted.to], at_once=self._is_group_moving_away(view), asked=wanted.asked
            )
        if wanted == MembershipChange():
            return True
        self._handover_at = self._loop.time() + MOVED_S
        numbers |= {
            node.number: self.cluster.member(node, self._vshards_of_group(group).start) for node in self.cluster.nodes
        }
        refusal = self._log.change(group, self._build_membership_change(wanted, numbers))
        if refusal is None:
            self._said.pop(group, None)
            log.info("group changes its members", group=group, **_log_fields(wanted))
        elif str(refusal) != self._said.get(group):
            self._said[group] = str(refusal)
            log.debug("group waits for a change of its members", group=group, why=refusal, **_log_fields(wanted))
        return True

    def _should_not_lead(self, group: GroupId, member: NodeNumber) -> bool:
        return self._log.declines(group, member) or self._log.is_flapping(self._now_us(), group, member)

    def _is_replica_damaged(self, raft: Raft, member: NodeNumber) -> bool:
        if member == raft.node:
            return self._log.replicas.state(raft.group) in HANDS_OVER
        return self._log.replicas.is_reported_damaged(raft.group, member, raft.members[member])

    def _awaits_split(self, view: GroupView) -> bool:
        """Whether a membership change must wait for the group's pending split, so that the child is not moved along.
        The replacement of a lost replica does not wait."""
        group = GroupId(view.group)
        is_whole = not view.lost and len(view.voters) % 2 == 1
        return is_whole and self._vshards_of_group(group).stop > self.cluster.ranges()[group][1] + 1

    def _vshards_of_group(self, group: GroupId) -> range:
        assert self._log.children is not None
        return self._log.children.engine.stored_vshards(group)

    def _build_membership_change(self, wanted: MembershipChange, numbers: Mapping[int, NodeNumber]) -> ConfigChange:
        rows = (wanted.promote, wanted.demote, wanted.remove)
        promote, demote, remove = (tuple(numbers[node] for node in row) for row in rows)
        add = tuple(numbers[node] for node in wanted.add)
        return ConfigChange(add_learners=add, promote=promote, demote=demote, remove=remove)

    def _transfer_leadership(self, group: GroupId, to: NodeNumber, at_once: bool, asked: bool) -> bool:
        """Transfers leadership to `to`. Transfers that only balance leaders are rate-limited, since clients notice
        them, and skip a node that declines to lead or is flapping. An operator may choose a flapping one."""
        now = self._loop.time()
        calm = now >= self._handover_at and now - self._led[group] >= LED_S
        if at_once or (not self._log.declines(group, to) if asked else calm and not self._should_not_lead(group, to)):
            self._handover_at = now + HANDOVER_S
            if group != 0:
                self._log.transfer(group, to)
            elif not self._leaving:
                self._drain.run_when_drained(partial(self._log.transfer, group, to))
        return at_once

    def _is_group_moving_away(self, view: GroupView) -> bool:
        """Whether the placement moves the group off this node."""
        return view.leader not in placement.planned_replica_nodes(self.cluster, view.group)

    def _unavailable_nodes(self, group: GroupId) -> frozenset[int]:
        """Nodes that should have a replica but cannot take one now: there is no lane, or the group must first split
        between two workers."""
        rows, cluster = self._vshards_of_group(group), self.cluster
        wanted = {*placement.planned_replica_nodes(cluster, group), *placement.followers(cluster, group)}
        return frozenset(
            node.number
            for node in cluster.nodes
            if node.number in wanted
            if not self._log.reaches(group, cluster.member(node, rows.start))
            or any(bound in rows[1:] for bound in cluster.bounds(node))
        )

    def _is_voter_or_ready_learner(self, raft: Raft, peer: Progress) -> bool:
        """Whether the peer is a voter, or a reachable learner that has caught up."""
        return not peer.learner or (peer.caught_up and self._is_responsive(raft, peer))

    def _is_responsive(self, raft: Raft, peer: Progress) -> bool:
        contact_us = max(peer.lease.contact_us, raft.contacts.acked_us(peer.node))
        return not peer.quarantine and contact_us > self._now_us() - REACHED_US


def _log_fields(change: MembershipChange) -> dict[str, tuple[int, ...]]:
    return {name: nodes for name, nodes in change._asdict().items() if nodes}
