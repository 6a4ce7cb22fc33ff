"""A member whose group is halted can be no part of a majority, and its leader is told so."""

# Proves: R15

import pytest

from nodedb_node.ids import GroupId, NodeNumber
from nodedb_node.raft.messages import ConfigChange, NotCaughtUp
from tests.multiraft.cluster import Cluster, Process

GROUP = GroupId(0)


@pytest.fixture
def led(request: pytest.FixtureRequest) -> tuple[Cluster, Process, list[Process]]:
    """So many nodes, the leader, and the others."""
    cluster = Cluster(request.param, 1)
    cluster.until(cluster.led)
    number = cluster.leader(GROUP)
    others = [process for node, process in cluster.processes.items() if node != number]
    return cluster, cluster.processes[NodeNumber(number or 0)], others


def halt(process: Process) -> None:
    process.multi.raft(GROUP).halt("an entry of a newer version")
    process.multi._mark_busy(GROUP)


@pytest.mark.parametrize("led", [5], indirect=True)
def test_a_leader_that_reaches_only_one_whole_voter_of_four_steps_down(
    led: tuple[Cluster, Process, list[Process]],
) -> None:
    """Its lane held the one in reach loyal, and the three whole voters, all connected, got no leader."""
    cluster, leader, (halted, reached, *lost) = led
    halt(halted)
    cluster.run(500_000)
    for process in lost:
        cluster.cut |= {(leader.node, process.node), (process.node, leader.node)}
    cluster.run(1_000_000)
    cluster.propose(GROUP, b"x")
    before = reached.committed[GROUP]
    cluster.until(lambda: reached.committed[GROUP] > before)


@pytest.mark.parametrize("led", [2], indirect=True)
def test_a_halted_learner_is_not_promoted(led: tuple[Cluster, Process, list[Process]]) -> None:
    """A sole voter would give its majority away for ever."""
    cluster, leader, (other,) = led
    raft = leader.multi.raft(GROUP)
    assert isinstance(leader.multi.propose_config(cluster.now_us, GROUP, ConfigChange(demote=(other.node,))), tuple)
    cluster.until(lambda: not raft.configs[-1][1].outgoing and raft.configs[-1][0] <= raft.commit)
    cluster.until(lambda: raft.peers[other.node].caught_up)
    halt(other)
    cluster.run(5_000_000)
    answer = leader.multi.propose_config(cluster.now_us, GROUP, ConfigChange(promote=(other.node,)))
    assert isinstance(answer, NotCaughtUp)
