"""Whether the cluster can do without a node, and whether a node that has started has caught up."""

import pytest
from msgspec.structs import replace

from nodedb_node.membership.documents import MembersDocument
from nodedb_node.membership.rules import Refused
from nodedb_node.multiraft.messages import REASON_TEXT, StallReason
from nodedb_node.placement import quorum, table
from nodedb_node.placement.catchup import NOTICED_S, ROUND_S, CatchUpTracker
from nodedb_node.rpc.reports import GroupState, NodeReport, ReplicaReport
from tests.placement.world import World, holdings

QUARANTINED = REASON_TEXT[StallReason.QUARANTINED]


def reports(world, states=None):
    """Those of the nodes that are not silent. Nodes 1 to 3 hold every group, and nodes 4 and 5 only group 0."""
    found = {}
    for number, host in world.survey(states).hosts.items():
        held = [group for group, place in enumerate(world.cluster.places) if number in place.holders]
        if host.holdings:
            replicas = tuple(ReplicaReport(group=group, role="follower") for group in held)
            found[number] = NodeReport(replicas=replicas, holdings=host.holdings)
    return found


def refusal(world, number, told=None):
    try:
        quorum.check_quorum_without(world.cluster, told or reports(world), number, world.now_s)
    except quorum.QuorumAtRisk as error:
        return str(error)
    return ""


def test_one_node_may_go_but_not_one_of_two_that_are_down():
    world = World(" " * 5)
    assert not any(refusal(world, number) for number in range(1, 6))
    world.silent = {2}
    assert not refusal(world, 2) and not refusal(world, 4)
    world.silent = {2, 3}
    said = refusal(world, 2)
    assert "without node 2, groups 1, 2, 3, 4, 5, 6, 7, 8 would have no majority: first have node 3 running" in said


def test_a_successor_replaces_only_a_node_that_is_down_and_not_needed():
    world = World(" " * 3)

    def vacated(is_reached=False):
        return quorum.without_replaced_node(reports(world), 1, is_reached, world.now_s, MembersDocument(world.cluster))

    with pytest.raises(Refused, match="is running"):
        vacated()
    world.silent = {1}
    with pytest.raises(Refused, match="is running"):
        vacated(is_reached=True)
    assert [node.number for node in vacated().cluster.nodes] == [2, 3]
    world.silent = {1, 2}
    with pytest.raises(Refused, match=r"cannot be replaced: .* first have node 2 running"):
        vacated()


def test_the_second_of_two_orders_is_refused_although_its_reports_are_from_before_the_first():
    for first in (
        World.remove,
        lambda world, node: world.change(quorum.with_barred_node(world.cluster, node, world.now_s)),
    ):
        world = World(" " * 5)
        told = reports(world)
        first(world, 2)
        assert "no majority" in refusal(world, 3, told) and not refusal(world, 4, told)
    world.now_s += quorum.BARRED_S
    assert not refusal(world, 3, told), "a node that still reports after so long was not cut off"


@pytest.mark.parametrize("how", ["quarantined", "catching up", "no replica"])
def test_a_voter_that_answers_but_lacks_the_data_does_not_count(how):
    world = World(" " * 3)
    told = reports(world)
    others = tuple(one for one in told[3].replicas if one.group != 5)
    told[3] = {
        "quarantined": replace(
            told[3], replicas=(*others, ReplicaReport(group=5, role="follower", reason=QUARANTINED))
        ),
        "catching up": replace(told[3], catching_up=(5,)),
        "no replica": replace(told[3], replicas=others),
    }[how]
    assert "group 5 would have no majority" in refusal(world, 2, told) and not refusal(world, 3, told)


def test_a_node_that_is_stopping_does_not_count_although_it_still_serves():
    world = World(" " * 3)
    told = reports(world)
    told[3] = replace(told[3], stopping=True)
    assert "first have node 3 running" in refusal(world, 2, told) and not refusal(world, 3, told)


def test_both_halves_of_a_joint_change_count():
    world = World(" " * 5)
    world.change(table.begin_manual_move(world.cluster, 5, 1, 4, world.now_s))
    joint = GroupState(group=5, term=1, leads=True, voters=(2, 3, 4), outgoing=(1, 2, 3), changing=True)
    assert "group 5 would" in refusal(world, 2, reports(world, {5: joint}))
    assert not refusal(world, 2), "the move is done"


def leading(commit, can_lose=1, voters=(1, 2, 3)):
    replica = ReplicaReport(group=0, role="leader", commit=commit, can_lose=can_lose)
    return NodeReport(replicas=(replica,), holdings=holdings([GroupState(group=0, leads=True, voters=voters)], 0))


def following(applied, reason=""):
    return NodeReport(replicas=(ReplicaReport(group=0, role="follower", applied=applied, reason=reason),))


def is_behind(*looks, planned=(0,)):
    """looks: the time, the leader's report and that of node 2."""
    catch_up = CatchUpTracker(2, {0})
    for now_s, leader, own in looks:
        catch_up.update_from_reports({1: leader, 2: own}, planned, now_s)
    return bool(catch_up.behind)


def test_a_replica_has_caught_up_when_it_has_what_was_committed_a_moment_ago():
    first = 0, leading(100), following(10)
    assert is_behind(first) and not is_behind(first, (1, leading(200), following(100)))
    assert is_behind(first, (ROUND_S + 1, leading(900), following(100))), "that round took too long"
    assert is_behind((0, leading(100), following(100, QUARANTINED))) and is_behind((0, leading(100), NodeReport()))
    assert not is_behind((0, leading(100), following(100)), (1, leading(900), following(100))), "and stays so"


def test_only_needed_replicas_are_waited_for_and_not_other_nodes():
    assert not is_behind((0, leading(100, voters=(1, 3, 4)), NodeReport()), planned=())
    assert is_behind((0, leading(100), NodeReport()), planned=())
    alone = leading(100, can_lose=0), following(100)
    assert is_behind((0, *alone)) and not is_behind((0, *alone), (NOTICED_S, *alone))
