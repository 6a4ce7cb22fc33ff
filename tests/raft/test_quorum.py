"""Majorities against brute force, configurations against their rules."""

from itertools import combinations

from hypothesis import given
from hypothesis import strategies as st

from nodedb_node.ids import NodeNumber
from nodedb_node.raft import configuration as configurations
from nodedb_node.raft.messages import ConfigChange, Configuration, Member, ReplicaId
from nodedb_node.raft.quorum import INFINITY, VoteResult, majority_value, tally, tally_joint

VALUES = st.lists(st.integers(0, 9), max_size=9)
NODES = st.lists(st.integers(1, 9), max_size=9, unique=True)
ANSWERS = st.dictionaries(st.integers(1, 9), st.booleans())


def majorities(nodes: list[int]) -> list[tuple[int, ...]]:
    return list(combinations(nodes, len(nodes) // 2 + 1))


@given(VALUES)
def test_majority_value_agrees_with_brute_force(values: list[int]) -> None:
    expected = max((min(some) for some in majorities(values)), default=INFINITY) if values else INFINITY
    assert majority_value(list(values)) == expected


@given(NODES, ANSWERS)
def test_tally_of_a_simple_configuration(nodes: list[int], answers: dict[int, bool]) -> None:
    won = not nodes or any(all(answers.get(node) for node in some) for some in majorities(nodes))
    possible = not nodes or any(all(answers.get(node, True) for node in some) for some in majorities(nodes))
    assert tally(nodes, answers) == (VoteResult.WON if won else VoteResult.OPEN if possible else VoteResult.LOST)


@given(NODES, NODES, ANSWERS)
def test_tally_of_a_joint_configuration(voters: list[int], outgoing: list[int], answers: dict[int, bool]) -> None:
    both = {tally(voters, answers), tally(outgoing, answers)}
    expected = (
        VoteResult.LOST if VoteResult.LOST in both else VoteResult.WON if both == {VoteResult.WON} else VoteResult.OPEN
    )
    assert tally_joint(voters, outgoing, answers) == expected


@st.composite
def steady(draw: st.DrawFn) -> Configuration:
    nodes = draw(st.lists(st.integers(1, 9), min_size=1, unique=True))
    roles = [0, *(draw(st.integers(0, 2)) for _ in nodes[1:])]
    rows: tuple[list[Member], ...] = ([], [], [])
    for node, role in zip(nodes, roles, strict=True):
        rows[role].append(Member(NodeNumber(node), ReplicaId(draw(st.integers(0, 50)))))
    voters, learners, observers = (tuple(sorted(row)) for row in rows)
    return Configuration(voters, (), learners, observers)


FEW = st.lists(st.integers(1, 9), max_size=3, unique=True).map(tuple)


# Proves: M9
@given(steady(), FEW, FEW, FEW, FEW, FEW)
def test_a_change_is_refused_or_gives_a_valid_configuration(
    before: Configuration, learners: tuple, observers: tuple, promote: tuple, demote: tuple, remove: tuple
) -> None:
    """Whatever is asked: refused, or a configuration in which any two quorums of old and new intersect."""
    assert configurations.validation_error(before) == ""
    after = configurations.apply_change(before, ConfigChange(learners, observers, promote, demote, remove), 100)
    if isinstance(after, str):
        assert after
        return
    assert configurations.validation_error(after) == "" and configurations.decode(configurations.encode(after)) == after
    if after.voters != before.voters:
        assert after.outgoing == before.voters
        after = configurations.leave_joint(after)
    assert after.outgoing == () and after.voters
    old, new = configurations.members(before), configurations.members(after)
    for node in set(learners) | set(observers):
        assert new[node] == 100
    for node in new.keys() & old.keys():
        assert new[node] == old[node], "a member keeps its replica id"
    assert not set(remove) & new.keys()


def test_invalid_changes_are_refused() -> None:
    three = configurations.initial_configuration([NodeNumber(1), NodeNumber(2), NodeNumber(3)])
    ask = {
        "nothing": ConfigChange(),
        "twice": ConfigChange(add_learners=(4,), remove=(4,)),
        "a member": ConfigChange(add_learners=(2,)),
        "a stranger promoted": ConfigChange(promote=(4,)),
        "a learner demoted": ConfigChange(demote=(4,)),
        "a stranger removed": ConfigChange(remove=(4,)),
        "no voters left": ConfigChange(remove=(1, 2, 3)),
        "node 0": ConfigChange(add_learners=(0,)),
    }
    for name, change in ask.items():
        assert isinstance(configurations.apply_change(three, change, 7), str), name


def test_invalid_bytes_do_not_decode_as_a_configuration() -> None:
    good = configurations.encode(configurations.initial_configuration([NodeNumber(1), NodeNumber(2)]))
    twice = Configuration(voters=(Member(NodeNumber(1)), Member(NodeNumber(1), ReplicaId(5))))
    for data in (b"", b"\xc1", good[:-1], b"\x93\x01\x02\x03", configurations.encode(twice)):
        assert configurations.decode(data) is None
