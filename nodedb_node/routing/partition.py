"""The arithmetic that assigns vShards to groups, and groups to workers.

Invariant: a group is a contiguous range of vShards, and a worker has a contiguous range of groups. A data directory is
created with a power of two of equal groups, its founding groups, and `groups` below is always their number. A split
divides a group within its worker, so the founding groups alone decide which worker has a vShard. `ranges` gives the
groups as they are after splits.
"""

from collections.abc import Mapping
from itertools import pairwise

from nodedb_node.ids import Group, VShard, Worker

VSHARDS = 1024
GROUPS_MIN = 8
GROUPS_PER_WORKER = 4


def default_groups(workers: int) -> int:
    """Groups of a new data directory: a power of two, at least 8 and four per worker, at most one per vShard."""
    assert 1 <= workers <= VSHARDS
    wanted = max(GROUPS_MIN, GROUPS_PER_WORKER * workers)
    return min(1 << (wanted - 1).bit_length(), VSHARDS)


def vshards_of_group(group: int, groups: int) -> range:
    """The vShards that a founding group began with."""
    assert 0 <= group < groups <= VSHARDS
    per = VSHARDS // groups
    return range(group * per, (group + 1) * per)


def group_of_vshard(vshard: int, groups: int) -> Group:
    return Group(vshard * groups // VSHARDS)


def worker_of_group(group: int, groups: int, workers: int) -> Worker:
    """By the group's first vShard."""
    return Worker(vshards_of_group(group, groups)[0] * workers // VSHARDS)


def worker_of_vshard(vshard: int, groups: int, workers: int) -> Worker:
    return worker_of_group(group_of_vshard(vshard, groups), groups, workers)


def groups_of_worker(worker: int, groups: int, workers: int) -> list[Group]:
    return [Group(group) for group in range(groups) if worker_of_group(group, groups, workers) == worker]


def vshards_of_worker(worker: int, groups: int, workers: int) -> list[VShard]:
    return [VShard(v) for group in groups_of_worker(worker, groups, workers) for v in vshards_of_group(group, groups)]


def ranges(groups: int, splits: Mapping[int, int]) -> dict[Group, range]:
    """The vShards of each group, by ascending group number. splits: the first vShard of each later group."""
    starts = {group: vshards_of_group(group, groups).start for group in range(groups)} | dict(splits)
    stops = dict(pairwise([*sorted(starts.values()), VSHARDS]))
    return {Group(group): range(start, stops[start]) for group, start in sorted(starts.items())}
