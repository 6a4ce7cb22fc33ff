"""The planner repairs, spreads over zones, evens counts and loads, and then comes to rest."""

# Proves: M22, M35

import random
from collections import Counter

import pytest
from msgspec.structs import replace

from nodedb_node.membership import rules
from nodedb_node.membership.cluster import MoveCause
from nodedb_node.placement import load, table
from nodedb_node.placement.shares import GroupCpuCost
from nodedb_node.placement.steps import MoveReplica, Split, TransferLeader
from nodedb_node.placement.survey import build_cluster_view
from nodedb_node.rpc.reports import GroupState, PlacementReport, WorkerState
from tests.placement.world import GIB, LIMITS, World


def spread(counts, world):
    shares = [counts[one.number] for one in world.cluster.nodes]
    return max(shares) - min(shares)


@pytest.mark.parametrize("nodes", [3, 4, 5, 7, 16])
@pytest.mark.parametrize(("groups", "workers"), [(8, 1), (8, 2), (16, 3), (64, 4)])
def test_nodes_that_join_get_their_share(nodes, groups, workers):
    world = World(" " * nodes, groups, workers)
    steps = world.settle()
    assert spread(world.held(), world) <= 1 and spread(world.led(), world) <= 2
    needed = sum(count for number, count in world.held().items() if number > 3)
    assert sum(isinstance(step, MoveReplica) for step in steps) <= needed * 1.25, "few copies move twice"


@pytest.mark.parametrize(
    ("sizes", "groups"),
    [([1] * 3, 8), ([2] * 4, 8), ([1] * 5, 16), ([1] * 16, 16), ([1] * 40, 128), ([4, 4, 4, 16], 32)],
)
def test_groups_split_until_every_worker_can_lead_its_share(sizes, groups):
    world = World(" " * len(sizes), sizes=dict(enumerate(sizes, 1)))
    world.settle()
    assert len(world.places) == groups
    for number, size in enumerate(sizes, 1):
        assert abs(world.led()[number] * sum(sizes) - groups * size) <= groups * size / 4


def test_leaders_are_evened_through_nodes_in_between():
    for seed in range(20):
        world = World(" " * 8)
        world.scatter(random.Random(seed))
        world.settle()
        assert set(world.led().values()) == {1}


def test_shares_follow_the_number_of_workers():
    sizes = {1: 2, 2: 1, 3: 4, 4: 4, 5: 2, 6: 1, 7: 2}
    world = World(" " * 7, groups=64, sizes=sizes)
    world.settle()
    for number, size in sizes.items():
        assert world.led()[number] == pytest.approx(4 * size, rel=0.25)
        assert world.held()[number] == pytest.approx(12 * size, rel=0.25)


def test_copies_go_to_different_zones_even_if_counts_then_differ():
    world = World("aabbcb", groups=16)
    steps = world.settle()
    assert set(world.zones()) == {3} and world.held()[5] == 16 and world.held()[1] == world.held()[2] == 8
    assert steps[0].reason == "zone: zone a has two copies" and spread(world.led(), world) <= 1


def test_a_lost_zone_is_replaced_and_filled_again_when_it_returns():
    world = World("abcabc", groups=16)
    world.settle()
    world.silent = {3, 6}
    assert world.plan().steps == () and world.plan().waiting == ("balancing waits for a report from nodes 3, 6",)
    world.lost = {3, 6}
    assert world.settle()[0].cause is MoveCause.REPAIR and world.held().keys() == {1, 2, 4, 5}
    assert world.plan().waiting == ()
    world.silent = world.lost = set()
    world.settle()
    assert set(world.zones()) == {3} and spread(world.held(), world) == 0


def test_no_copy_goes_to_a_suspect_and_none_is_taken_from_it():
    world = World("     ", groups=16)
    world.settle()
    held = world.held()[4]
    world.suspect, world.lost = {4}, {5}
    steps = world.settle()
    assert steps and all(step.source == 5 and step.target != 4 for step in steps) and world.held()[4] == held


def test_a_drain_waits_for_the_busy_node_of_the_right_zone():
    world = World("abcab", groups=16)
    world.settle()
    world.rule(rules.start_drain, 1)
    assert {step.target for step in world.settle() if isinstance(step, MoveReplica)} == {4}
    assert set(world.zones()) == {3}


def test_pausing_and_pinning_stop_everything_but_repairs():
    world = World(" " * 5)
    world.change(table.set_balancing_paused(world.cluster, True))
    assert world.plan().steps == () and world.plan().paused
    world.change(replace(world.cluster, paused=False, pinned=tuple(range(9))))
    assert world.settle() == []
    world.change(table.set_balancing_paused(world.cluster, True))
    world.remove(2)
    assert {step.reason for step in world.settle()} == {"repair: node 2 was removed"} and 2 not in world.held()


def test_a_backup_holds_balancing_back():
    world = World(" " * 5)
    world.rule(rules.set_backup_follower, 2, True)
    assert world.plan()[:3] == ((), (), ("balancing waits for the backup of node 2",))


def test_a_node_that_operators_named_as_leader_keeps_its_copy():
    world = World(" " * 3)
    for group in range(8):
        world.rule(rules.set_preferred_leader, group, 1)
    world.join("  ")
    world.settle()
    assert world.held()[1] == 16 and world.held()[5] == 8


def test_copies_leave_a_full_disk_and_none_comes_to_a_nearly_full_one():
    world = World(" " * 5, groups=16)
    world.group_bytes = Counter(dict.fromkeys(range(1, 17), 2 * GIB))
    world.foreign_bytes = Counter({1: 65 * GIB, 5: 77 * GIB})
    steps = world.settle()
    assert steps[0].reason == "disk: the disk of node 1 is 97 % full"
    assert world.held()[1] <= 12 and world.held()[5] == 0


def test_a_repair_uses_the_reserve_of_a_disk_and_says_when_nothing_fits():
    world = World(" " * 5)
    world.group_bytes = Counter({0: GIB, 1: 20 * GIB})
    world.foreign_bytes = Counter({4: 85 * GIB, 5: 85 * GIB})
    world.remove(3)
    world.settle()
    assert world.held()[3] == 1
    assert world.plan().waiting[0].startswith("node 3 was removed, and no other node can take group 1")


def test_random_histories_end_repaired_and_at_rest():
    for seed in range(40):
        rng = random.Random(seed)
        world = World(rng.choices("abcd ", k=rng.randint(4, 9)), groups=16, workers=rng.choice([1, 2, 3]))
        for _ in range(6):
            numbers = [one.number for one in world.cluster.nodes]
            if len(numbers) > 4 and rng.random() < 0.5:
                world.remove(rng.choice(numbers))
                world.settle()
            else:
                world.join(rng.choice("abcd "))
                world.round()
        world.settle()
        zones = {one.failure_zone for one in world.cluster.nodes}
        assert set(world.zones()) == {min(3, len(zones))}, seed
        assert world.held().keys() <= {one.number for one in world.cluster.nodes} and world.plan().waiting == ()


@pytest.mark.slow
def test_a_thousand_nodes_come_to_rest():
    rng = random.Random(1)
    sizes = {number: rng.choice([2, 4, 8, 16]) for number in range(1, 1001)}
    world = World(["abcde"[number % 5] for number in range(1000)], groups=1024, sizes=sizes)
    world.scatter(rng)
    world.settle(rounds=25)
    assert set(world.zones()) == {3} and max(world.led().values()) <= 3
    assert all(world.held()[number] <= size for number, size in sizes.items()), "no worker has two copies"
    world.lost = set(rng.sample(range(1, 1001, 5), 20))
    world.settle(rounds=25)
    assert not world.lost & world.held().keys()


# ---- load ----


def windows(world, loads, count, rng=None):
    """Steps during `count` windows in which each group costs its leader about `loads` cores."""
    done = []
    for _ in range(count):
        world.now_s += 30
        for group, cores in enumerate(loads):
            old = world.meter.costs.get(group, GroupCpuCost()).lead
            lead = old + load.SMOOTH * (cores * (rng.lognormvariate(0, 0.3) if rng else 1) - old)
            world.meter.costs[group] = GroupCpuCost(lead, lead / 5)
        world.meter.count_busy_windows(world.survey(), LIMITS, world.now_s)
        done += world.round()
    return done


def test_a_busy_worker_gives_away_a_leadership_and_count_does_not_bring_it_back():
    world = World(" " * 5, groups=16)
    world.settle()
    own = [group for group, place in enumerate(world.cluster.places) if place.leader == 1][:2]
    loads = [0.45 if group in own else 0.005 for group in range(16)]
    assert windows(world, loads, 8) == [], "a short peak moves nothing"
    first = windows(world, loads, 60)[0]
    assert (first.cause, type(first), first.source) == (MoveCause.LOAD, TransferLeader, 1)
    assert len({world.cluster.places[group].leader for group in own}) == 2
    assert windows(world, loads, 120) == []


def test_a_single_group_that_fills_a_core_stays_where_it_is():
    world = World(" " * 5)
    world.settle()
    assert windows(world, [0.95] + [0.0] * 7, 60) == []
    assert "no single group can be moved to relieve it" in world.plan().notes[0]


def measured_windows(world, count):
    """Steps during `count` windows in which the meter reads the workers' reports."""
    done = []
    for _ in range(count):
        world.now_s += 30
        world.meter.record_window(world.survey(), LIMITS, world.now_s)
        while steps := world.round():
            done += steps
    return done


@pytest.mark.parametrize("busy", [1, 300, 703])
def test_a_busy_vshard_is_split_from_its_neighbours_and_then_the_planner_rests(busy):
    world = World(" " * 5, groups=16)
    world.settle()
    first = busy // 64 * 64
    world.rates = Counter(dict.fromkeys(range(max(1, first), first + 64), 700)) + Counter({busy: 50_000})
    steps = measured_windows(world, 120)
    assert isinstance(steps[0], Split) and steps[0].reason.startswith("load: node ")
    assert sum(isinstance(step, Split) for step in steps) <= 3
    assert max(host.holdings.workers[0].cores for host in world.survey().hosts.values()) < 0.65
    assert measured_windows(world, 120) == []


def test_few_costly_commands_are_spread_beside_many_cheap_ones_and_then_the_planner_rests():
    world, costly = World(" " * 3), range(400, 448, 8)
    world.settle()
    world.rates = Counter(dict.fromkeys(costly, 10) | {500: 5_000})
    world.cpu_us = Counter(dict.fromkeys(costly, 150_000))
    measured_windows(world, 120)
    assert max(host.holdings.workers[0].cores for host in world.survey().hosts.values()) < 0.65
    assert measured_windows(world, 120) == []


def test_a_split_that_would_relieve_nobody_is_not_made():
    world = World(" " * 5, groups=16)
    world.settle()
    world.rates = Counter({300: 90_000, 301: 3_000})
    assert measured_windows(world, 120) == [] and "no single group can be moved" in world.plan().notes[0]


def test_noisy_loads_come_to_rest():
    rng = random.Random(2)
    world = World("abcde" * 4, groups=64)
    world.settle()
    loads = [min(0.5, 0.06 * rng.lognormvariate(0, 1)) for _ in range(64)]
    assert any(step.cause is MoveCause.LOAD for step in windows(world, loads, 120, rng))
    assert len(windows(world, loads, 120, rng)) <= 4, "steps in the second hour"


def test_a_worker_s_cpu_time_is_divided_among_its_commands():
    def state(group, rate=None):
        return GroupState(group=group, term=1, leads=rate is not None, commands_per_second=(rate or 0, *[0] * 127))

    first = WorkerState((state(0, 3000), state(1, 1000), state(2)), cores=0.5, write_share=0.5)
    second = WorkerState((state(2, 2000),), cores=0.3, write_share=1.0, forwarded_per_second=2000)
    found = build_cluster_view(
        World("   ").cluster, {1: PlacementReport(workers=(first,)), 2: PlacementReport(workers=(second,))}
    )
    meter = load.LoadMeter()
    meter.record_window(found, LIMITS, 0)
    costs = [cores / load.SMOOTH for group in range(3) for cores in meter.costs[group]]
    assert costs == pytest.approx([0.3, 0.075, 0.1, 0.025, 0.2, 0.1])
