"""Who may join, drain and go: every refusal is a line that says what to do, and no number is given twice."""

import pytest
from msgspec.structs import replace

from nodedb_node.membership import levels, rules
from nodedb_node.membership.cluster import Cluster, DesiredNodeState, Node
from nodedb_node.membership.documents import MembersDocument
from nodedb_node.membership.placement import planned_replica_nodes
from nodedb_node.membership.rules import Refused
from nodedb_node.old_data.member_lists import with_places

NOW = 1_000_000


def node(number: int, letter: str = "") -> Node:
    base = 1000 * ord(letter or chr(96 + number))
    return Node(number, (letter or chr(96 + number)) * 40, "10.0.0.1", base, base + 1, base + 50, base + 51)


def members(*numbers: int, uses: int = 2) -> tuple[MembersDocument, str]:
    made = MembersDocument(
        with_places(Cluster("c" * 32, 8, 2, tuple(map(node, numbers)), max(numbers), level=levels.OWN))
    )
    _, token = rules.new_join_token(bytes(28), NOW, 60, uses)
    return rules.add_join_token(made, token, NOW), token.id


def test_numbers_rise_and_the_same_node_keeps_its_own_without_another_use() -> None:
    now, token = members(1, uses=2)
    now, second = rules.add_node_using_token(now, token, node(0, "x"), NOW)
    again, same = rules.add_node_using_token(now, token, node(0, "x"), NOW)
    assert (second.number, same.number, again) == (2, 2, now)
    now = rules.without_node(now, 2)
    now, third = rules.add_node_using_token(now, token, node(0, "y"), NOW)
    assert third.number == 3, "a number is never given again"
    with pytest.raises(Refused, match="used up"):
        rules.add_node_using_token(now, token, node(0, "z"), NOW)


def test_a_used_up_token_admits_its_node_again_after_other_tokens_were_created() -> None:
    now, token = members(1, uses=1)
    now, joined = rules.add_node_using_token(now, token, node(0, "x"), NOW)
    others = [rules.new_join_token(bytes([n + 1]) * 28, NOW, 60, 1)[1] for n in range(rules.TOKENS_MAX)]
    for other in others:
        assert rules.add_node_using_token(now, token, node(0, "x"), NOW) == (now, joined)
        now = rules.add_join_token(now, other, NOW)
    assert now.tokens == tuple(others), "it gives way to a valid one"


def test_expired_revoked_and_foreign_tokens_let_nobody_in() -> None:
    now, token = members(1)
    with pytest.raises(Refused, match="expired"):
        rules.add_node_using_token(now, token, node(0, "x"), NOW + 61)
    with pytest.raises(Refused, match="not known"):
        rules.add_node_using_token(rules.remove_join_token(now, token), token, node(0, "x"), NOW)
    with pytest.raises(Refused, match="token list"):
        rules.remove_join_token(now, "nobody's")
    with pytest.raises(Refused, match="whole token"):
        rules.parse_token_id("abc.")


def test_a_node_that_wants_another_ones_ports_is_refused() -> None:
    now, token = members(1)
    with pytest.raises(Refused, match="same ports"):
        rules.add_node_using_token(now, token, Node(0, "x" * 40, "10.0.0.1", 5, 97_002, 6, 7), NOW)


def test_draining_is_refused_where_replicas_would_get_fewer() -> None:
    three, _ = members(1, 2, 3)
    with pytest.raises(Refused, match="join another node first"):
        rules.start_drain(three, 2)
    with pytest.raises(Refused, match="the only one"):
        rules.start_drain(members(1)[0], 1)
    with pytest.raises(Refused, match="no node 7"):
        rules.start_drain(three, 7)
    four, _ = members(1, 2, 3, 4)
    now = rules.start_drain(four, 2)
    assert now.cluster.node(2).intent is DesiredNodeState.DRAINING and rules.cancel_drain(now, 2) == four


def test_the_last_node_is_not_removed() -> None:
    with pytest.raises(Refused, match="the only one"):
        rules.without_node(members(1)[0], 1)


def test_a_node_that_moved_keeps_its_place() -> None:
    three, _ = members(1, 2, 3)
    elsewhere = replace(three.cluster.node(2), host="10.9.9.9", clients=7000)
    now = rules.update_address(three, elsewhere)
    assert now.cluster.node(2) == elsewhere and [node.number for node in now.cluster.nodes] == [1, 2, 3]


def test_only_a_node_with_a_vote_is_named_to_lead_and_it_is_forgotten_when_it_goes() -> None:
    five, _ = members(1, 2, 3, 4, 5)
    able = planned_replica_nodes(five.cluster, 6)
    chosen, other = able[0], next(number for number in range(1, 6) if number not in able)
    now = rules.set_preferred_leader(five, 6, chosen)
    assert now.cluster.leaders == {6: chosen} and rules.clear_preferred_leader(now, 6) == five
    assert rules.without_node(now, chosen).cluster.leaders == {}
    with pytest.raises(Refused, match=f"node {other} has no replica of group 6"):
        rules.set_preferred_leader(five, 6, other)
    with pytest.raises(Refused, match="they are 0 to 7"):
        rules.clear_preferred_leader(five, 8)
    with pytest.raises(Refused, match="join a third one"):
        rules.set_preferred_leader(members(1, 2)[0], 6, 2)


def test_an_upgrade_is_finished_when_every_node_answers_and_has_it() -> None:
    three, _ = members(1, 2, 3)
    used = three.cluster.level
    with pytest.raises(Refused, match="start node 2"):
        rules.finish_upgrade(three, {1: used + 1, 3: used + 1})
    with pytest.raises(Refused, match="node 1 and node 3 must get the newer version"):
        rules.finish_upgrade(three, {1: used, 2: used + 1, 3: used})
    with pytest.raises(Refused, match="no upgrade is under way"):
        rules.finish_upgrade(three, dict.fromkeys((1, 2, 3), used))
    done = rules.finish_upgrade(three, {1: used + 2, 2: used + 1, 3: used + 1})
    assert done.cluster.level == used + 1, "what one node alone can do waits on"


def test_who_gathers_all_groups_is_known_until_it_ends_or_goes() -> None:
    now, _ = members(1, 2, 3, 4)
    both = rules.set_backup_follower(rules.set_backup_follower(now, 2, True), 4, True)
    assert rules.set_backup_follower(both, 4, True).cluster.gathering == (2, 4)
    assert (
        rules.set_backup_follower(both, 2, False).cluster.gathering
        == rules.without_node(both, 2).cluster.gathering
        == (4,)
    )


def test_a_full_cluster_refuses_another_node_but_not_one_that_asks_again() -> None:
    (now, token), most = members(1, uses=200), 128
    joiners = [Node(0, f"{number:040x}", f"10.0.1.{number}", 1, 2, 3, 4) for number in range(most)]
    for joiner in joiners[1:]:
        now, _ = rules.add_node_using_token(now, token, joiner, NOW)
    assert len(now.cluster.nodes) == most and rules.add_node_using_token(now, token, joiners[1], NOW)[0] == now
    with pytest.raises(Refused, match=f"{most} nodes, which is the limit"):
        rules.add_node_using_token(now, token, joiners[0], NOW)
