"""Where groups go: each step is one that Raft can take, and repeating them ends where the cluster wants the group."""

# Proves: M9

from itertools import count

import pytest
from msgspec.structs import replace

from nodedb_node.membership import levels
from nodedb_node.membership.cluster import Cluster, DesiredNodeState, Node
from nodedb_node.membership.placement import (
    GroupView,
    LeaderHandover,
    MembershipChange,
    leaders,
    next_placement_step,
    next_replica_repair_step,
    planned_replica_nodes,
)
from nodedb_node.old_data.member_lists import with_places


def cluster(*numbers: int, draining: tuple[int, ...] = (), groups: int = 8, level: int = 7) -> Cluster:
    """Returns a list whose places are those that an old release computed."""
    nodes = [
        Node(
            n,
            f"{n:040x}",
            "h",
            1,
            2,
            3,
            4,
            intent=DesiredNodeState.DRAINING if n in draining else DesiredNodeState.MEMBER,
        )
        for n in numbers
    ]
    return with_places(Cluster("c" * 32, groups, 1, tuple(nodes), max(numbers), level=level))


def settled(view: GroupView, wanted: Cluster) -> tuple[GroupView, list[MembershipChange]]:
    """The group after every step that leads nowhere else; each is carried out at once."""
    done: list[MembershipChange] = []
    for _ in count():
        now = next_placement_step(view, wanted)
        if now is None:
            return view, done
        assert len(done) < 8, "it never ends"
        if isinstance(now, LeaderHandover):
            view = view._replace(leader=now.to, reached=view.voters | view.learners - {now.to})
            continue
        done.append(now)
        voters = view.voters - set(now.demote) - set(now.remove) | set(now.promote)
        learners = (view.learners | set(now.add) | set(now.demote)) - set(now.promote) - set(now.remove)
        assert voters and len(voters) % 2 == 1, "an even number of voters survives no more than one less"
        leader = view.leader if view.leader in voters else min(voters)
        view = view._replace(voters=voters, learners=learners, leader=leader, reached=voters | learners)
    raise AssertionError


def alone(group: int) -> GroupView:
    return GroupView(group, 1, frozenset({1}), frozenset(), frozenset())


@pytest.mark.parametrize("group", [0, 5])
def test_a_node_alone_becomes_three_in_one_joint_change(group: int) -> None:
    view, steps = settled(alone(group), cluster(1, 2, 3))
    assert view.voters == {1, 2, 3} and steps == [MembershipChange(add=(2, 3)), MembershipChange(promote=(2, 3))]


def test_the_second_of_two_nodes_follows_without_a_vote() -> None:
    view, _ = settled(alone(5), cluster(1, 2))
    assert (view.voters, view.learners) == ({1}, {2})


def test_a_removed_node_is_replaced_by_the_one_that_joined() -> None:
    three, _ = settled(alone(5), cluster(1, 2, 3))
    view, steps = settled(three, cluster(1, 3, 4))
    assert view.voters == {1, 3, 4} and steps == [
        MembershipChange(add=(4,)),
        MembershipChange(promote=(4,), remove=(2,)),
    ]


def test_a_draining_node_loses_its_groups_to_the_others_but_follows_the_first_one() -> None:
    for group in range(8):
        before, _ = settled(alone(group), cluster(1, 2, 3, 4))
        view, _ = settled(before, cluster(1, 2, 3, 4, draining=(1,)))
        assert view.voters == {2, 3, 4} and view.learners == ({1} if group == 0 else set())


def test_a_leader_that_is_to_go_hands_over_before_it_goes() -> None:
    view = GroupView(5, 1, frozenset({1, 2, 3}), frozenset({4}), frozenset({2, 3, 4}))
    assert next_placement_step(view, cluster(1, 2, 3, 4, draining=(1,))) == LeaderHandover(3)


def test_a_replica_comes_when_its_node_can_be_reached_and_a_leader_goes_when_who_follows_it_can_vote() -> None:
    view = GroupView(4, 1, frozenset({1, 2, 3}), frozenset(), frozenset({2, 3}))
    wanted = cluster(1, 2, 3, 4, draining=(1,))
    assert next_placement_step(view._replace(absent=frozenset({4})), wanted) == MembershipChange(), (
        "until then all is as it was"
    )
    assert next_placement_step(view, wanted) == MembershipChange(add=(4,))
    follows = view._replace(learners=frozenset({4}), reached=frozenset({2, 3, 4}))
    assert next_placement_step(follows._replace(behind=frozenset({4})), wanted) == MembershipChange()
    assert next_placement_step(follows, wanted) == LeaderHandover(2), "4 would have its turn, and has no vote yet"


def test_a_leader_that_goes_is_followed_by_the_one_whose_turn_it_will_be() -> None:
    view = GroupView(3, 1, frozenset({1, 2, 3}), frozenset({4}), frozenset({2, 3, 4}))
    wanted = cluster(1, 2, 3, 4, draining=(1,))
    assert next_placement_step(view, wanted) == LeaderHandover(3), "one change of leaders, not two"
    assert next_placement_step(view, replace(wanted, leaders={3: 2})) == LeaderHandover(2), (
        "whom operators name comes first"
    )


def test_the_first_group_follows_everywhere_and_others_have_three_holders() -> None:
    nodes = cluster(1, 2, 3, 4, 5)
    first, _ = settled(alone(0), nodes)
    assert len(first.voters) == 3 and first.voters | first.learners == {1, 2, 3, 4, 5}
    held = [settled(alone(group), nodes)[0] for group in range(1, 8)]
    assert all(len(view.voters) == 3 and not view.learners for view in held)
    assert len({frozenset(view.voters) for view in held}) > 1, "one set of nodes would have everything"


def test_a_node_that_is_backed_up_follows_all_groups_until_that_is_done() -> None:
    nodes = cluster(1, 2, 3, 4, 5)
    for group in range(8):
        before, _ = settled(alone(group), nodes)
        view, _ = settled(before, replace(nodes, gathering=(5, 9)))
        assert view.voters == before.voters and view.voters | view.learners == before.voters | before.learners | {5}
        assert settled(view, nodes)[0]._replace(reached=frozenset()) == before._replace(reached=frozenset())


def test_leaders_are_spread_only_while_every_voter_answers() -> None:
    led = [settled(alone(group), cluster(1, 2, 3))[0].leader for group in range(8)]
    assert sorted(led) == [1, 1, 1, 2, 2, 3, 3, 3]
    view = GroupView(4, 1, frozenset({1, 2, 3}), frozenset(), frozenset({2}))
    assert next_placement_step(view, cluster(1, 2, 3)) is None


def test_whom_operators_name_leads_at_once_and_goes_on_while_it_votes() -> None:
    three = replace(cluster(1, 2, 3), leaders={6: 1})
    view = GroupView(6, 2, frozenset({1, 2, 3}), frozenset(), frozenset({1}))
    assert next_placement_step(view, three) == LeaderHandover(1, asked=True), "also while another node is away"
    led = view._replace(leader=1, reached=frozenset({2, 3}))
    assert (
        next_placement_step(led, cluster(1, 2, 3)) == LeaderHandover(2) and next_placement_step(led, three) is None
    ), "leaders are not spread over it"
    assert next_placement_step(view._replace(reached=frozenset({3})), three) is None, "it is waited for"
    assert next_placement_step(led, replace(three, leaders={6: 9})) == LeaderHandover(2), (
        "who has no vote leads nothing"
    )


@pytest.mark.parametrize("nodes", range(3, 10))
def test_no_node_holds_or_leads_two_groups_more_than_another(nodes: int) -> None:
    for groups in (8, 24):
        wanted = cluster(*range(1, nodes + 1), groups=groups)
        views = [settled(alone(group), wanted)[0] for group in range(groups)]
        for places in ([node for view in views for node in view.voters], [view.leader for view in views]):
            shares = [places.count(node) for node in range(1, nodes + 1)]
            assert max(shares) - min(shares) < 2


def test_a_node_that_joins_leaves_most_groups_where_they_are() -> None:
    before, after = cluster(1, 2, 3, 4, 5), cluster(1, 2, 3, 4, 5, 6)
    moved = sum(
        len(set(planned_replica_nodes(after, group)) - set(planned_replica_nodes(before, group))) for group in range(8)
    )
    assert 4 <= moved <= 6, "of 24 replicas each of six nodes has four"


def test_an_old_list_gets_the_places_that_its_release_computed() -> None:
    older = cluster(1, 2, 3, 4, 5, level=levels.BALANCED - 1)
    assert [sorted(planned_replica_nodes(older, group)) for group in range(1, 5)] == [
        [1, 3, 4],
        [1, 3, 4],
        [1, 3, 4],
        [1, 4, 5],
    ]
    three = cluster(1, 2, 3, level=levels.BALANCED - 1)
    assert [settled(alone(group), three)[0].leader for group in range(8)] == [1, 2, 3, 1, 2, 3, 1, 2]


def test_each_group_ends_with_the_leader_that_was_told() -> None:
    wanted = replace(cluster(1, 2, 3, 4, 5), leaders={4: 5, 3: 9})
    assert [settled(alone(group), wanted)[0].leader for group in range(8)] == leaders(wanted)
    assert leaders(wanted)[4] == 5 != leaders(cluster(1, 2, 3, 4, 5))[4]


def test_a_leader_whose_list_is_older_than_a_member_leaves_the_group_alone() -> None:
    """Of two nodes that join at once, the first may lead a group before it has heard of the second."""
    view = GroupView(1, 2, frozenset({1, 2, 3}), frozenset(), frozenset({1, 3}))
    assert next_placement_step(view, cluster(1, 2)) == MembershipChange()
    after, _ = settled(view, replace(cluster(1, 2), numbers=3))
    assert after.voters | after.learners == {1, 2}, "a list that has dropped the number does remove it"


@pytest.mark.parametrize(
    ("voters", "learners", "reached", "damaged", "expected"),
    [
        ({1, 2, 3}, set(), {2, 3}, {2, 3}, MembershipChange(remove=(2,))),
        ({1, 3}, {2}, {2, 3}, {3}, None),  # one voter at a time
        ({1, 3}, {2}, {2, 3}, {2, 3}, MembershipChange(remove=(2,))),
        ({1, 2, 3}, set(), {2}, {2}, None),  # the group needs its vote
        ({1, 2, 3}, set(), {2, 3}, {1, 2}, LeaderHandover(3)),
        ({1, 2, 3}, set(), {2, 3}, {1, 2, 3}, None),  # there is no intact copy
        ({1, 2, 3, 4, 5}, set(), {2, 3, 4}, {2}, MembershipChange(remove=(2,))),
    ],
)
def test_a_damaged_replica_is_removed_only_if_the_group_can_spare_it(voters, learners, reached, damaged, expected):
    assert next_replica_repair_step(GroupView(1, 1, voters, learners, reached, damaged=damaged)) == expected


def test_a_damaged_sole_voter_gives_its_vote_to_the_learner():
    view = GroupView(1, 1, frozenset({1}), frozenset({2}), frozenset({2}), damaged=frozenset({1}))
    assert next_replica_repair_step(view) is None and next_placement_step(view, cluster(1, 2)) == MembershipChange(
        promote=(2,), demote=(1,)
    )
