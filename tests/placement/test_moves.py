"""Moves in the table: how they begin, show their progress, finish and are undone."""

import msgspec
import pytest
from msgspec.structs import replace

from nodedb_node.membership import placement, rules
from nodedb_node.membership.placement import GroupView, LeaderHandover, MembershipChange
from nodedb_node.membership.rules import Refused
from nodedb_node.placement import table, tracker
from nodedb_node.rpc.reports import GroupState, LearnerProgress
from tests.placement.world import DISK, LIMITS, World


def moving():
    """Five nodes, of which the first three hold everything; group 5 moves from node 1 to node 4."""
    world = World(" " * 5)
    before = world.cluster
    world.change(table.begin_manual_move(before, 5, 1, 4, world.now_s))
    return world, before


def leader(*catching_up, voters=(1, 2, 3), learners=(4,)):
    state = GroupState(group=5, term=1, leads=True, voters=voters, learners=learners, bytes=(800,))
    return {5: replace(state, catching_up=catching_up)}


@pytest.mark.parametrize(
    ("move", "line"),
    [
        ((9, 1, 4), "no group 9"),
        ((1, 9, 4), "no node 9"),
        ((1, 1, 9), "no node 9"),
        ((1, 4, 5), "node 4 has no copy of group 1: give --from as one of 1, 2, 3"),
        ((1, 1, 2), "has a copy of group 1 already: give --to as one of 4, 5, 6"),
        ((1, 1, 5), "two copies in zone b"),
        ((1, 1, 6), "node 6 is draining"),
        ((5, 2, 5), "is moving from node 1 to node 4"),
    ],
)
def test_refusals_say_what_to_do(move, line):
    world = World("abcabc")
    world.rule(rules.start_drain, 6)
    world.change(table.begin_manual_move(world.cluster, 5, 1, 4, 0))
    assert table.begin_manual_move(world.cluster, 5, 1, 4, 0) == world.cluster, "asking twice is harmless"
    with pytest.raises(Refused, match=line):
        table.begin_manual_move(world.cluster, *move, 0)


def test_a_plan_from_an_older_list_is_refused():
    world, before = moving()
    with pytest.raises(table.StalePlan):
        table.reject_stale_plan(world.cluster, before.epoch)


@pytest.mark.parametrize("how", ["cancel", "drain", "remove"])
def test_a_move_is_undone_when_it_is_cancelled_or_its_target_leaves(how):
    world, before = moving()
    assert world.cluster.pinned == (5,) and world.cluster.places[5].holders == (2, 3, 4)
    if how == "cancel":
        world.change(table.cancel_move(world.cluster, 5, 0))
    else:
        world.rule(rules.start_drain if how == "drain" else rules.without_node, 4)
    after = world.cluster
    assert (after.places[1:], after.moves, after.pinned) == (before.places[1:], (), ())
    assert after.undone[0].epoch == before.epoch + 1
    view = GroupView(5, 3, frozenset({1, 2, 3}), frozenset({4}), frozenset({1, 2}))
    assert placement.next_placement_step(view, after) == MembershipChange(remove=(4,))


def test_cancelling_pins_what_the_planner_began_and_spares_repairs():
    world = World(" " * 4)
    world.change(table.record_planned_steps(world.cluster, world.plan().steps, 0))
    group = world.cluster.moves[0].group
    cancelled = table.cancel_move(world.cluster, group, 0)
    assert cancelled.pinned == (group,) and table.unpin_group(cancelled, group).pinned == ()
    world = World(" " * 5)
    world.rule(rules.start_drain, 1)
    world.change(table.record_planned_steps(world.cluster, world.plan().steps, 0))
    with pytest.raises(Refused, match="node drain 1 --cancel"):
        table.cancel_move(world.cluster, world.cluster.moves[0].group, 0)
    world.rule(rules.cancel_drain, 1)
    assert world.cluster.moves == () and world.held()[1] == 8


def test_a_group_keeps_its_members_until_a_removed_node_is_replaced():
    world = World(" " * 5)
    world.remove(2)
    view = GroupView(5, 3, frozenset({1, 2, 3}), frozenset(), frozenset({1}))
    assert placement.next_placement_step(view, world.cluster) is None
    assert placement.next_placement_step(view._replace(voters=frozenset({3})), world.cluster) == MembershipChange(
        add=(1,)
    )


def test_a_leader_that_leaves_prefers_an_heir_that_does_not_decline():
    world, _ = moving()
    view = GroupView(5, 1, frozenset({1, 2, 3}), frozenset({4}), frozenset({2, 3, 4}), declining=frozenset({3}))
    assert placement.next_placement_step(view, world.cluster) == LeaderHandover(2)
    assert placement.next_placement_step(view._replace(declining=frozenset({2, 3})), world.cluster) == LeaderHandover(3)


def test_the_phases_of_a_move():
    world, _ = moving()
    found = tracker.MoveTracker(LIMITS)

    def look(states):
        seen = world.survey(states)
        found.observe(seen, 0)
        (row,) = found.progress(seen, 0)
        return row.phase, row.bytes, row.bytes_total, len(found.move_outcomes(seen, 0))

    assert look(leader(learners=())) == ("copy", 0, 800, 0)
    assert look(leader(LearnerProgress(4, sent_bytes=300, snapshot_bytes=900))) == ("copy", 300, 900, 0)
    assert look(leader(LearnerProgress(4, behind=5, log_share=0.5))) == ("catch-up", 400, 800, 0)
    assert look(leader()) == ("cut-over", 800, 800, 0)
    assert look(leader(voters=(2, 3, 4), learners=())) == ("cut-over", 800, 800, 1)
    fields = list(msgspec.to_builtins(found.progress(world.survey(), 0)[0]))
    assert fields[:8] == ["group", "from", "to", "phase", "bytes", "bytes_total", "reason", "blocked"]
    seen = world.survey(leader(LearnerProgress(4, snapshot_bytes=900, carrier="quic", carrier_reason="no RDMA device")))
    shown = msgspec.to_builtins(found.progress(seen, 0)[0])
    assert (shown["carrier"], shown["carrier_reason"]) == ("quic", "no RDMA device")


@pytest.mark.parametrize(
    ("fault", "after_s", "why"), [("silent", 61, "not answer"), ("full", 0, "is full"), ("still", 601, "no progress")]
)
def test_a_move_that_cannot_go_on_is_undone(fault, after_s, why):
    world, before = moving()
    found, states = tracker.MoveTracker(LIMITS), leader(LearnerProgress(4, sent_bytes=1, snapshot_bytes=700))
    found.observe(world.survey(states), 0)
    world.silent = {4} if fault == "silent" else set()
    world.foreign_bytes[4] = DISK if fault == "full" else 0
    seen = world.survey(states)
    found.observe(seen, after_s - 2)
    assert why in found.progress(seen, after_s - 2)[0].blocked
    assert bool(found.move_outcomes(seen, after_s - 2)) == (fault == "full")
    assert found.move_outcomes(world.survey(leader(voters=(2, 3, 4), learners=(1,))), after_s) == [], "too late to undo"
    after = tracker.apply_move_outcomes(world.cluster, found.move_outcomes(seen, after_s), 0)
    assert after.places == before.places and why in after.undone[0].why


def test_a_slow_move_goes_on_while_bytes_arrive():
    world, _ = moving()
    found = tracker.MoveTracker(LIMITS)
    for minute in range(0, 60, 5):
        seen = world.survey(leader(LearnerProgress(4, sent_bytes=minute, snapshot_bytes=700)))
        found.observe(seen, 60 * minute)
        assert found.move_outcomes(seen, 60 * minute) == []


def test_a_copy_that_keeps_beginning_again_is_blocked_and_then_undone():
    world, _ = moving()
    found, ends = tracker.MoveTracker(LIMITS), []
    for attempt in range(4):
        for sent in (10, 700):
            seen = world.survey(leader(LearnerProgress(4, sent_bytes=sent, snapshot_bytes=700)))
            found.observe(seen, attempt)
        ends.append(("began again" in found.progress(seen, attempt)[0].blocked, found.move_outcomes(seen, attempt)))
    assert [(blocked, bool(verdicts)) for blocked, verdicts in ends] == [(0, 0), (0, 0), (1, 0), (1, 1)]
    assert ends[-1][1][0].stalled and "copy_bytes_per_s" in ends[-1][1][0].why


def test_a_move_over_a_cut_link_says_so_and_is_undone():
    world, _ = moving()
    found, states = tracker.MoveTracker(LIMITS), leader(learners=())
    leads = world.survey(states).groups[5].leader
    world.unreached = {4: (leads,)}
    seen = world.survey(states)
    found.observe(seen, 0)
    why = f"node {leads}, which leads group 5, cannot reach node 4"
    assert found.progress(seen, 0)[0].blocked == why and found.move_outcomes(seen, 61)[0].why == why


def test_a_drain_avoids_a_cut_link_or_names_it():
    world = World(" " * 5)
    world.unreached = {4: (2,)}
    world.rule(rules.start_drain, 1)
    assert {step.target for step in world.settle() if step.cause == "drain"} == {5}
    world = World(" " * 4)
    world.unreached = {4: (2,)}
    world.rule(rules.start_drain, 1)
    assert world.settle() and "repair the network between node 2 and node 4" in world.plan().waiting[0]
