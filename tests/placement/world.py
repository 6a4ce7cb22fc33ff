"""A model of a cluster for the planner: reports follow the table at once, and every move takes one round."""

import random
from collections import Counter

from msgspec.structs import replace

from nodedb_node.config import PlacementSection
from nodedb_node.membership import levels, rules
from nodedb_node.membership.cluster import Cluster, GroupPlacement, Node
from nodedb_node.membership.documents import MembersDocument
from nodedb_node.placement import planner, sequencer, table
from nodedb_node.placement.load import LoadMeter
from nodedb_node.placement.steps import MoveReplica, Split
from nodedb_node.placement.survey import build_cluster_view
from nodedb_node.rpc.reports import GroupState, PlacementReport, WorkerState

LIMITS = PlacementSection()
GIB = 1 << 30
DISK = 100 * GIB
READS_PER_CORE = 100_000


def node(number, zone=""):
    return Node(number, f"{number:040x}", "h", 1, 2, 3, 4, zone=zone)


class World:
    """A simulated cluster. `zones` has a letter for each node, or a space. `sizes` gives nodes their numbers of
    workers."""

    def __init__(self, zones, groups=8, workers=1, sizes=None):
        self.now_s, self.meter = 1_000_000, LoadMeter()
        self.sizes = sizes or {}
        self.silent, self.suspect, self.lost = set(), set(), set()
        self.foreign_bytes, self.group_bytes = Counter(), Counter()
        self.unreached = {}  # by node, those that it cannot reach
        self.cpu_us = Counter()  # time in commands per second, by vShard
        self.rates = Counter()  # reads a second, by vShard
        first = tuple(node(number, zone.strip()) for number, zone in enumerate(zones[:3], 1))
        self.cluster = table.reconcile_table_with_nodes(
            Cluster("c" * 32, groups, workers, first, level=levels.OWN), self.now_s
        )
        self.join(zones[3:])

    def change(self, cluster):
        self.cluster = replace(table.reconcile_table_with_nodes(cluster, self.now_s), epoch=self.cluster.epoch + 1)

    def rule(self, rule, *arguments):
        self.change(rule(MembersDocument(self.cluster), *arguments).cluster)

    def join(self, zones):
        first = max(one.number for one in self.cluster.nodes) + 1
        new = (node(number, zone.strip()) for number, zone in enumerate(zones, first))
        self.change(replace(self.cluster, nodes=(*self.cluster.nodes, *new)))

    def remove(self, number):
        self.rule(rules.without_node, number)

    def scatter(self, rng: random.Random):
        numbers = [one.number for one in self.cluster.nodes]
        drawn = [rng.sample(numbers, len(place.holders)) for place in self.cluster.places]
        self.change(replace(self.cluster, places=tuple(GroupPlacement(tuple(sorted(row)), row[0]) for row in drawn)))

    def survey(self, states=None):
        """Returns the planner's view of the cluster. `states` overrides the reports of some groups' leaders."""
        held = {one.number: [] for one in self.cluster.nodes if one.number not in self.silent | self.lost}
        used = Counter(self.foreign_bytes)
        ranges = self.cluster.ranges()
        for group, place in enumerate(self.cluster.places):
            up = [number for number in place.holders if number in held]
            used.update(dict.fromkeys(up, self.group_bytes[group]))
            if 2 * len(up) > len(place.holders):
                size = (self.group_bytes[group],)
                state = GroupState(group=group, term=1, leads=True, voters=place.holders, bytes=size)
                if self.rates:
                    first, last = ranges[group]
                    state = replace(state, commands_per_second=tuple(self.rates[v] for v in range(first, last + 1)))
                    state = replace(state, cpu_us=tuple(self.cpu_us[v] for v in range(first, last + 1)))
                held[place.leader if place.leader in up else up[0]].append((states or {}).get(group, state))
        told = {number: holdings(groups, used[number]) for number, groups in held.items()}
        told |= {number: replace(told[number], unreached=far) for number, far in self.unreached.items()}
        found = build_cluster_view(self.cluster, told, self.suspect, self.lost)
        for number, size in self.sizes.items():
            found.hosts[number] = found.hosts[number]._replace(bounds=tuple(range(0, 1024, 1024 // size)))
        return found

    def plan(self):
        self.meter.apply_splits(self.cluster)
        return planner.make_plan(self.survey(), LIMITS, self.now_s, self.meter.costs, self.meter.hot_workers)

    def round(self):
        """Begins and finishes the steps of one plan, and returns them."""
        steps, found = self.plan().steps, self.survey()
        for step in steps:
            assert (step.leader if isinstance(step, Split) else step.target) not in self.silent | self.lost
        ends = [
            (step.target, worker_of(found, step.target, step.group)) for step in steps if isinstance(step, MoveReplica)
        ]
        assert len(set(ends)) == len(ends), "a worker receives one copy at a time"
        self.change(table.record_planned_steps(self.cluster, steps, self.now_s))
        self.change(replace(self.cluster, moves=()))
        sizes = [sequencer.wanted_replica_count(self.cluster), *[3] * (self.cluster.count - 1)]
        assert [len(set(place.holders)) for place in self.cluster.places] == sizes
        assert all(place.leader in place.holders for place in self.cluster.places)
        return steps

    def settle(self, rounds=400):
        done = []
        for _ in range(rounds):
            if not (steps := self.round()):
                return done
            done += steps
        raise AssertionError(f"the planner does not come to rest: {steps}")

    @property
    def places(self):
        """The places of the groups with three replicas, which leaves out a sequencer group with five."""
        return [place for place in self.cluster.places if len(place.holders) == 3]

    def held(self):
        return Counter(number for place in self.places for number in place.holders)

    def led(self):
        return Counter(place.leader for place in self.places)

    def zones(self):
        """The number of zones that each group is in."""
        zone = {one.number: one.failure_zone for one in self.cluster.nodes}
        return [len({zone[number] for number in place.holders}) for place in self.places]


def holdings(groups, used):
    disk = {"disk_bytes": DISK, "disk_used_bytes": used, "disk_spare_bytes": max(0, DISK - used)}
    cores = sum(sum(state.commands_per_second) for state in groups) / READS_PER_CORE
    cores += sum(sum(state.cpu_us) for state in groups) / 1e6
    return PlacementReport(serves=True, workers=(WorkerState(tuple(groups), cores=cores),), **disk)


def worker_of(found, number, group):
    return sum(bound <= found.groups[group].first for bound in found.hosts[number].bounds) - 1
