"""Chooses the next membership change that brings a group to its planned nodes (nodedb_node/placement/). Pure.

Every leader runs `next_placement_step` for its own groups on the same description of the cluster, again and again;
nothing is remembered between two calls, so a leader that dies in the middle is followed by one that goes on. Raft keeps
each step safe: it refuses what would leave a group without a majority.

Voters are an odd number, so two nodes have one voter and one learner that follows it. All nodes of a small cluster
follow the group of vShard 0, whose rows hold the shared documents. A node that is being backed up follows all groups.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from nodedb_node.membership.cluster import LARGE, REPLICAS, Cluster

SEQUENCER = 0  # the group of vShard 0


class GroupView(NamedTuple):
    """A group as its leader sees it; all by node number."""

    group: int
    leader: int
    voters: frozenset[int]
    learners: frozenset[int]
    reached: frozenset[int]  # followers that answer
    lost: frozenset[int] = frozenset()  # followers that have not answered for very long
    absent: frozenset[int] = frozenset()  # nodes that cannot be reached now
    behind: frozenset[int] = frozenset()  # learners that could not vote yet
    declining: frozenset[int] = frozenset()  # members that ask not to lead
    damaged: frozenset[int] = frozenset()  # members whose stored rows are damaged


class MembershipChange(NamedTuple):
    """A change of the group's members, in which all voter changes apply together. An empty one means that the wanted
    members are not available yet."""

    add: tuple[int, ...] = ()
    promote: tuple[int, ...] = ()
    demote: tuple[int, ...] = ()
    remove: tuple[int, ...] = ()


class LeaderHandover(NamedTuple):
    """A leadership transfer. asked: an operator requested it, so it is not rate-limited."""

    to: int
    asked: bool = False


def planned_replica_nodes(cluster: Cluster, group: int) -> tuple[int, ...]:
    """The nodes that should hold the group."""
    return cluster.places[group].holders


def followers(cluster: Cluster, group: int) -> set[int]:
    """The nodes that should have a replica of the group even if they are not among its holders."""
    everywhere = group == SEQUENCER and not has_five_voters(cluster, group)
    if not (everywhere or cluster.gathering):
        return set()
    return {node.number for node in cluster.nodes if everywhere or node.number in cluster.gathering}


def has_five_voters(cluster: Cluster, group: int) -> bool:
    """Whether this is group 0 of a large cluster (nodedb_node/placement/sequencer.py)."""
    return len(cluster.places[group].holders) == LARGE


def leaders(cluster: Cluster) -> list[int]:
    """The node that leads each group while every node is there."""
    asked = [cluster.leaders.get(group, 0) for group in range(cluster.count)]
    return [
        named if named in place.holders else place.leader for named, place in zip(asked, cluster.places, strict=True)
    ]


def next_replica_repair_step(view: GroupView) -> MembershipChange | LeaderHandover | None:
    """Returns the next step against damaged replicas, or None if there is none now. It goes before
    `next_placement_step`, which adds a removed node again, as an empty learner.

    Only a leader with intact rows removes a replica, so the last copy is never deleted. Voters go one at a time, and
    only if those that remain have a responsive majority.
    """
    if view.leader in view.damaged:
        heirs = (view.voters & view.reached) - view.damaged
        return LeaderHandover(min(heirs - view.declining or heirs)) if heirs else None
    if learners := view.damaged & view.learners:
        return MembershipChange(remove=(min(learners),))
    for node in sorted(view.damaged & view.voters) if len(view.voters) % 2 else ():
        others = view.voters - {node}
        if 2 * len(others & (view.reached | {view.leader})) > len(others):
            return MembershipChange(remove=(node,))
    return None


def next_placement_step(view: GroupView, cluster: Cluster) -> MembershipChange | LeaderHandover | None:
    """The next step towards the plan; None: the group is as it should be.

    A replica is added when its node can be reached, and a leader goes when its successor can vote: until then the
    group works as usual.
    """
    if max(view.voters | view.learners) > max([cluster.numbers, *(node.number for node in cluster.nodes)]):
        return (
            MembershipChange()
        )  # a member joined after this list was written, and must not be taken for a removed one
    wanted = planned_replica_nodes(cluster, view.group)
    following = set(wanted) | followers(cluster, view.group)
    removed = set(wanted) - {node.number for node in cluster.nodes}  # until the planner has replaced them
    view = view._replace(absent=view.absent | removed, reached=view.reached - view.damaged)
    present = view.voters | view.learners
    if missing := following - present - view.absent:
        return MembershipChange(add=tuple(sorted(missing)))
    voters = _choose_voters(view, wanted)
    if (voters - view.voters) & (view.behind | view.absent):
        return MembershipChange()
    heirs = voters & view.voters & view.reached
    if view.leader not in voters and heirs:  # transfer first: an election would take longer
        heirs = heirs - view.declining or heirs
        asked, turn = cluster.leaders.get(view.group), _planned_leader(view, cluster, voters)
        preferred = cluster.preferred_leaders(heirs)
        return LeaderHandover(asked if asked in heirs else turn if turn in preferred else preferred[0])
    change = MembershipChange(
        promote=tuple(sorted(voters - view.voters)),
        demote=tuple(sorted((view.voters - voters) & following)),
        remove=tuple(sorted(present - following)),
    )
    if change != MembershipChange():
        return change
    return _due_leader_transfer(view, cluster) or (MembershipChange() if following - present else None)


def _choose_voters(view: GroupView, wanted: Sequence[int]) -> frozenset[int]:
    """Chooses an odd number of voters among `wanted`, preferring current voters. Five voters of which two are lost
    could survive no further failure, so they shrink to three until all five are back."""
    count, lost = len(wanted) - (len(wanted) + 1) % 2, view.lost & set(wanted)
    if count == LARGE and (len(lost) > 1 or lost - view.voters):
        count = REPLICAS
    answering = view.reached | ({view.leader} - view.damaged)
    order = sorted(wanted, key=lambda node: (node not in answering, node not in view.voters, wanted.index(node)))
    return frozenset(order[:count])


def _due_leader_transfer(view: GroupView, cluster: Cluster) -> LeaderHandover | None:
    """Returns the leader transfer that is due, or None. The operator's preferred node leads if it is a voter. Otherwise
    the first healthy one of the leader zones does, and the planned leader once all voters are reachable."""
    asked = cluster.leaders.get(view.group)
    if asked == view.leader:
        return None
    if asked in view.voters and asked in view.reached:
        return LeaderHandover(asked, asked=True)
    turn = _planned_leader(view, cluster, view.voters)
    preferred = cluster.preferred_leaders(((view.voters & view.reached) - view.declining) | {view.leader})
    if view.leader not in preferred:
        return LeaderHandover(turn if turn in preferred else preferred[view.group % len(preferred)])
    if asked in view.voters or view.voters - view.reached - {view.leader}:
        return None
    return LeaderHandover(turn) if turn != view.leader else None


def _planned_leader(view: GroupView, cluster: Cluster, voters: frozenset[int]) -> int:
    """Returns the planned leader, or another voter if that node has no vote."""
    leader = cluster.places[view.group].leader
    preferred = cluster.preferred_leaders(voters)
    return leader if leader in preferred else preferred[view.group % len(preferred)]
