"""The recent events of the admin page."""

from itertools import pairwise

from nodedb_node.admin.events import with_new_events
from nodedb_node.admin.facts import MemberLiveness
from nodedb_node.membership.swim.messages import MemberState
from tests.admin.example import CLUSTER, node


def liveness_events(*states: tuple[MemberState, bool]) -> list[str]:
    members = [{"p" * 40: MemberLiveness(state, 1.0, is_starting=is_starting)} for state, is_starting in states]
    samples = [node(cluster=CLUSTER, members=one) for one in members]
    return [event.text.split()[-1] for pair in pairwise(samples) for event in with_new_events((), *pair)]


def test_a_joining_node_is_dead_only_if_it_does_not_start() -> None:
    joining = (MemberState.ALIVE, True), (MemberState.SUSPECT, True), (MemberState.DEAD, True)
    assert liveness_events(*joining, (MemberState.ALIVE, False)) == ["alive"]
    assert liveness_events(*joining, (MemberState.DEAD, False)) == ["dead"]
