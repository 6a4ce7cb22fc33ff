"""Late responses to appends of earlier terms, and promises from before a restart."""

# Proves: R14

import pytest

from nodedb_node.ids import NodeNumber
from nodedb_node.raft.messages import AppendEntries, AppendResponse, Role
from nodedb_node.raft.progress import PROBE
from tests.raft.group import MS, Group


@pytest.fixture
def late() -> tuple[Group, AppendEntries]:
    """Makes 1 lead again after 3. Returns an undelivered append to 2 from its earlier term, with a high request
    number."""
    group = Group(3)
    group.elect(1)
    for i in range(8):
        group.propose(1, f"a{i}")
        group.settle()
    group.propose(1, "late")
    group.flush()
    (append,) = [m for m in group.network if isinstance(m, AppendEntries) and m.receiver == 2]
    group.network = [m for m in group.network if m is not append]
    group.settle()
    group.elect(3)
    group.elect(1)
    assert group[1].peers[NodeNumber(2)].request < append.request and group[2].leader == 1
    return group, append


def test_a_response_from_an_earlier_term_does_not_renew_the_lease(late: tuple[Group, AppendEntries]) -> None:
    """Otherwise a read could miss what another leader has committed."""
    group, append = late
    group.deliver(append)
    group.flush()
    (answer,) = [m for m in group.network if isinstance(m, AppendResponse)]
    assert answer.term == group[1].term and not answer.ok
    group.network.clear()  # it takes its time
    group.cut = {(1, 2), (2, 1), (1, 3), (3, 1)}
    group.now_us += 1100 * MS  # promises are over, and 1 does not know yet that it is alone
    for node in (2, 3):
        group.replicas[node].lanes.heard, group.replicas[node].lanes.promised = {}, 0
    assert group[3].campaign(group.now_us) is None
    group.settle()
    group.propose(3, "new")
    group.settle()
    assert group[1].role == Role.LEADER and group[3].commit > group[1].commit

    group.now_us += 1 * MS
    assert not group[1].lease_valid(group.now_us)
    while group[1].peers[NodeNumber(2)].request < append.request:
        group.propose(1, "x")
        group.flush()
    group.deliver(answer)
    group.flush()
    assert not group[1].lease_valid(group.now_us)


def test_a_response_from_an_earlier_term_does_not_hide_a_lost_append(
    late: tuple[Group, AppendEntries],
) -> None:
    """Otherwise the lost append would never be resent, and its write would wait forever."""
    group, append = late
    group.crash(3)
    group[1].unreachable(NodeNumber(3))
    peer = group[1].peers[NodeNumber(2)]
    written = group.propose(1, "w")
    assert isinstance(written, tuple)
    while peer.request < append.request:  # sent again and again, and lost
        group.cut = set()
        group.beat()  # lanes are whole
        group.cut = {(1, 2)}
        group[1].reachable(group.now_us, NodeNumber(2))
        group.advance(50 * MS)
    assert peer.flow == PROBE and peer.inflight[0][0] == append.request
    group.cut = set()
    group.deliver(append)
    group.settle()
    group.run(10_000 * MS)
    assert group[1].role == Role.LEADER and group[1].commit >= written[0]


def test_promises_survive_a_restart_that_disables_leases() -> None:
    """Nodes may change their settings one after the other: 2 voted for 3 beside the lease of 1."""
    group = Group(3)
    group.elect(1)
    group.cut = {(1, 3), (3, 1)}
    group.now_us += 1900 * MS  # 3 has heard nothing for long
    group[1].lane_exception(group.now_us, NodeNumber(2), 1)  # an empty append, and its answer
    group.settle()
    assert group[1].lease_valid(group.now_us)
    group.cut |= {(1, 2), (2, 1)}
    group.crash(2)
    group.settings = {"lease_us": 0}
    group.replicas[1].alive = False  # it is cut off: nobody tells it that 2 is a new process
    group.restart(2)
    group.replicas[1].alive = True
    assert group[3].campaign(group.now_us) is None
    group.settle()
    assert group[3].role != Role.LEADER or not group[1].lease_valid(group.now_us)
