"""Group 0 of a large cluster is vShard 0 alone, with five voters and no learners."""

from collections import Counter

import pytest
from msgspec.structs import replace

from nodedb_node.membership import placement, rules
from nodedb_node.membership.cluster import MoveCause
from nodedb_node.membership.placement import GroupView, MembershipChange
from nodedb_node.placement import table
from nodedb_node.placement.steps import TransferLeader
from nodedb_node.rpc.reports import GroupState
from tests.placement.world import LIMITS, World

FIVE = frozenset(range(1, 6))


def test_the_fifth_node_splits_group_0_and_its_departure_brings_the_learners_back():
    world = World("    ")
    assert world.cluster.splits == () and placement.followers(world.cluster, 0) == {1, 2, 3, 4}
    world.change(table.set_balancing_paused(world.cluster, True))
    world.join(" ")
    assert world.cluster.ranges()[0] == (0, 0) and world.cluster.places[0].holders == (1, 2, 3, 4, 5)
    assert world.cluster.places[8].holders == (1, 2, 3) and not placement.followers(world.cluster, 0)
    world.rule(rules.start_drain, 1)
    assert world.cluster.places[0].holders == (2, 3, 4) and placement.followers(world.cluster, 0) == FIVE
    world.rule(rules.cancel_drain, 1)
    assert world.cluster.splits == (1,) and len(world.cluster.places[0].holders) == 5


def test_a_move_of_group_0_ends_first():
    world = World("    ")
    world.change(table.begin_manual_move(world.cluster, 0, 1, 4, 0))
    world.join(" ")
    assert world.cluster.splits == ()
    world.change(table.finish_move(world.cluster, world.cluster.moves[0]))
    assert world.cluster.splits == (1,)


def test_no_zone_keeps_a_majority_of_the_five_voters():
    world = World("aaabc")
    world.join("abc")
    world.settle()
    zones = Counter(world.cluster.node(number).zone for number in world.cluster.places[0].holders)
    assert sorted(zones.values()) == [1, 2, 2]


def test_balance_by_count_leaves_group_0_alone():
    world = World(" " * 5)
    world.join(" " * 11)
    assert all(step.group for step in world.settle())


def test_a_lost_voter_is_replaced_and_holds_nothing_up_if_it_cannot_be():
    world = World(" " * 6)
    world.settle()
    world.lost = {2}
    world.settle()
    assert world.cluster.places[0].holders == (1, 3, 4, 5, 6)
    world.lost = {2, 3, 4}
    world.change(replace(world.cluster, places=(world.cluster.places[0], *[world.places[0]] * 16)))
    assert not any("group 0" in line or "groups 0" in line for line in world.plan().waiting)


@pytest.mark.parametrize(
    ("voters", "lost", "change"),
    [
        (FIVE, {5}, None),
        (FIVE, {4, 5}, MembershipChange(demote=(4, 5))),
        ({1, 2, 3}, {5}, None),
        ({1, 2, 3}, set(), MembershipChange(promote=(4, 5))),
    ],
)
def test_five_voters_become_three_while_two_are_lost(voters, lost, change):
    world = World(" " * 5)
    leader = world.cluster.places[0].leader
    view = GroupView(
        0, leader, frozenset(voters), FIVE - voters, FIVE - lost - {leader}, frozenset(lost), frozenset(lost)
    )
    assert placement.next_placement_step(view, world.cluster) == change
    world.lost = lost
    state = GroupState(group=0, term=1, leads=True, voters=tuple(voters), learners=tuple(FIVE - voters))
    assert world.survey({0: state}).groups[0].in_place == (len(voters) == 5 or bool(lost))


def test_the_sequencer_counts_as_load_of_group_0():
    world = World(" " * 5, groups=16)
    world.settle()
    leader = world.cluster.places[0].leader
    group = next(number for number, place in enumerate(world.cluster.places) if number and place.leader == leader)
    world.rates = Counter({world.cluster.ranges()[group][0]: 30_000})
    for _ in range(40):
        found = world.survey()
        told = found.hosts[leader].holdings
        worker = replace(told.workers[0], cores=0.8, sequencer_cores=0.5)
        found.hosts[leader] = found.hosts[leader]._replace(holdings=replace(told, workers=(worker,)))
        world.meter.record_window(found, LIMITS, world.now_s)
    assert [world.meter.costs[number].lead for number in (0, group)] == pytest.approx([0.5, 0.3], rel=0.05)
    (step,) = world.plan().steps
    assert (step.cause, step.source, type(step)) == (MoveCause.LOAD, leader, TransferLeader)
