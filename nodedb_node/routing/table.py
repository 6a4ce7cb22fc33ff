"""The routing table: for each vShard the group, and the node and worker where it is led.

Invariant: one row per vShard, in order. The table only routes: what a group owns, and who leads it, is state of its own
log; a worker that holds a replica answers by that, whatever the table says. Publishing it to the node's processes is
native/page's part.
"""

from collections.abc import Iterable, Mapping, Sequence
from itertools import pairwise

from msgspec import Struct
from msgspec.structs import replace

from nodedb_node.ids import Group, VShard, Worker
from nodedb_node.membership.cluster import node_of, worker_number_of_lane
from nodedb_node.partition import VSHARDS, group_of_vshard, worker_of_vshard

SLOTS = 16384
SLOTS_PER_VSHARD = SLOTS // VSHARDS
ALONE = 1  # the number of a node without others
NOWHERE = 0


class Leader(Struct, frozen=True, gc=False):
    """The leadership of a group, as far as it is known. `member` is the leader's lane; 0 = nobody leads."""

    term: int
    member: int


class Route(Struct, frozen=True, gc=False):
    """Where a vShard is, or was last, served. Node 0 means that no leader has been known yet."""

    group: Group
    node: int  # number of the group's leader node
    worker: Worker  # the leader's worker on that node
    epoch: int  # never decreases; rises when the leader moves
    serving: bool = True  # False: the group has no leader now
    here: int = 0  # this node's worker that has a replica of the group, + 1; 0 = none


def vshard_of_slot(slot: int) -> VShard:
    assert 0 <= slot < SLOTS
    return VShard(slot // SLOTS_PER_VSHARD)


def groups_of_slots(ranges: Iterable[tuple[int, int]], routes: Sequence[Route]) -> list[Group]:
    """The groups that hold slots of these inclusive ranges, ascending."""
    vshards = (range(vshard_of_slot(first), vshard_of_slot(last) + 1) for first, last in ranges)
    return sorted({routes[vshard].group for row in vshards for vshard in row})


def vshard_ranges_by_group(routes: Sequence[Route]) -> list[range]:
    """The vShards of each group, in key order."""
    starts = [vshard for vshard in range(VSHARDS) if not vshard or routes[vshard].group != routes[vshard - 1].group]
    return [range(start, stop) for start, stop in pairwise([*starts, VSHARDS])]


def single_node_routes(groups: int, workers: int) -> list[Route]:
    """The table of a node that serves everything itself."""
    routes = []
    for vshard in range(VSHARDS):
        worker = worker_of_vshard(vshard, groups, workers)
        routes.append(Route(group_of_vshard(vshard, groups), ALONE, worker, 1, here=worker + 1))
    return routes


def leaderless_routes(groups: int, workers: int) -> list[Route]:
    """The table of a cluster's node that has heard of no leader yet."""
    alone = single_node_routes(groups, workers)
    return [Route(row.group, NOWHERE, row.worker, 0, serving=False, here=row.here) for row in alone]


def routes_with_leaders(now: Sequence[Route], leaders: Mapping[int, Leader]) -> list[Route]:
    """Returns `now` updated with each group's latest leader. A new route's epoch is the leader's term, which all nodes
    agree on. A group without a leader keeps its last route."""
    rows = []
    for row in now:
        leader = leaders.get(row.group)
        if leader is None:
            rows.append(row)
        elif not leader.member:
            rows.append(Route(row.group, row.node, row.worker, row.epoch, serving=False, here=row.here))
        else:
            node, worker = node_of(leader.member), Worker(worker_number_of_lane(leader.member))
            epoch = row.epoch if (row.node, row.worker) == (node, worker) else max(row.epoch, leader.term)
            rows.append(Route(row.group, node, worker, epoch, here=row.here))
    return rows


def worker_slot_ranges(routes: Sequence[Route], node: int, worker: int) -> list[tuple[int, int]]:
    """The slots of a worker: inclusive, ascending, adjacent ranges joined."""
    ranges: list[tuple[int, int]] = []
    for vshard, route in enumerate(routes):
        if (route.node, route.worker) != (node, worker):
            continue
        first = vshard * SLOTS_PER_VSHARD
        last = first + SLOTS_PER_VSHARD - 1
        if ranges and ranges[-1][1] + 1 == first:
            ranges[-1] = (ranges[-1][0], last)
        else:
            ranges.append((first, last))
    return ranges


def routes_after_splits(now: Sequence[Route], splits: Mapping[int, int]) -> list[Route]:
    """`now` with these splits, given as the first vShard of each child. A child has its parent's place at first."""
    rows = list(now)
    for child, first in splits.items():
        parent = rows[first].group
        for vshard in range(first, VSHARDS):
            if rows[vshard].group != parent:
                break
            rows[vshard] = replace(rows[vshard], group=Group(child))
    return rows
