"""How a leader with a compacted log finds a follower's last matching entry.

Snapshots are slow and can fail, so only a follower that lacks compacted entries may get one.
"""

# Proves: R16

import pytest

from nodedb_node.ids import NodeNumber
from nodedb_node.raft.messages import AppendEntries, AppendResponse, Ready, Role
from tests.raft.group import MS, Group


def compact(group: Group, node: int) -> None:
    """Compacts the replica's log up to its applied index."""
    raft, replica = group[node], group.replicas[node]
    index = raft.applied
    configuration = raft.configuration_at(index)
    raft.compacted(index)
    replica.disk.applied = index
    replica.disk.compact(index, configuration)
    del replica.memory[: index - replica.memory_mark]
    replica.memory_mark = index


def test_a_follower_that_returns_to_a_new_leader_needs_no_snapshot() -> None:
    group = Group(3)
    group.elect(1)
    for i in range(5):
        group.propose(1, f"a{i}")
        group.settle()
    group.run(500 * MS)
    for node in (1, 2, 3):
        compact(group, node)
    group.crash(1)
    group.elect(2)
    group.propose(2, "b")
    group.settle()
    wanted = []
    group.on_ready = lambda node, ready: wanted.extend(ready.snapshots)
    group.restart(1)
    group.run(3000 * MS)
    assert not wanted and group[1].commit == group[2].commit


@pytest.mark.parametrize("waits_for_snapshot", [False, True])
def test_a_restarted_follower_answers_an_append_before_it_gets_a_snapshot(waits_for_snapshot: bool) -> None:
    """A node that has lost its data starts a replica only for an append, so it would ignore the snapshot's offer."""
    group, wanted = Group(3), []
    group.elect(1)
    group.crash(3)
    for i in range(5):
        group.propose(1, f"a{i}")
        group.settle()
    compact(group, 1)
    if waits_for_snapshot:
        group.restart(3)
        group.settle()
        group.crash(3)
    group.on_ready = lambda node, ready: wanted.extend(ready.snapshots)
    group.restart(3)
    group.flush()
    assert not wanted and [type(m) for m in group.network if m.receiver == 3] == [AppendEntries]
    group.settle()
    assert [request.node for request in wanted] == [3]


def test_an_unanswered_probe_is_repeated_although_its_entries_are_compacted() -> None:
    group, wanted = Group(3), []
    group.elect(1)
    group.crash(3)
    group[1].peer_restarted(group.now_us, NodeNumber(3))
    for i in range(5):
        group.propose(1, f"a{i}")
        group.settle()
    compact(group, 1)
    group.on_ready = lambda node, ready: wanted.extend(ready.snapshots)
    group.now_us += 300 * MS
    group[1].tick(group.now_us)
    group.flush()
    assert not wanted and group[1].peers[NodeNumber(3)].next == group[1].log.mark_index + 1


@pytest.mark.parametrize("probing", [False, True])
@pytest.mark.parametrize("lost", [False, True])
def test_entries_are_sent_again_only_if_they_were_lost(probing: bool, lost: bool) -> None:
    group, sent = Group(3), []
    group.elect(1)
    group.on_ready = lambda _, ready: sent.extend(m for m in ready.free if m.receiver == 2)
    if probing:
        group[1].reachable(group.now_us, NodeNumber(2))
    group.propose(1, "large")
    group.flush()
    for _ in range(3):  # the link delivers nothing meanwhile
        group.now_us += 300 * MS
        group[1].tick(group.now_us)
        group.flush()
    assert len(sent) > 1
    if lost:
        group.network.remove(next(m for m in group.network if m.receiver == 2))
    group.settle()
    assert group[2].commit == group[1].log.last_index
    assert sum(m.last_index - m.prev_index for m in sent) == 1 + lost


def test_rejecting_an_acknowledged_entry_causes_no_immediate_retry() -> None:
    """A correct follower never does this, so the simulator cannot reach raft-drop-rejects-what-it-acknowledged.
    Immediate retries would be rejected in a tight loop."""
    group = Group(3)
    group.elect(1)
    group.propose(1, "a")
    group.settle()
    group[1].reachable(group.now_us, NodeNumber(2))
    group.flush()
    (probe,) = [m for m in group.network if isinstance(m, AppendEntries) and m.receiver == 2]
    group.network.clear()
    assert probe.prev_index == group[1].peers[NodeNumber(2)].match
    ends = (probe.receiver, probe.receiver_replica, probe.sender, probe.sender_replica)
    group.deliver(AppendResponse(probe.group, *ends, probe.term, probe.request, False, probe.prev_index))
    group.flush()
    assert group[1].role == Role.LEADER and not group.network


def test_a_follower_is_probed_again_after_a_snapshot_fails() -> None:
    """2 has everything, but 1 did not hear so, and compacted. Then 3 dies, and no snapshot can be made."""
    group = Group(3)
    group.elect(1)
    group.propose(1, "a")
    group.run(500 * MS)
    group.cut = {(2, 1)}
    for i in range(5):
        group.propose(1, f"b{i}")
        group.settle()
    group.run(3000 * MS)
    assert group[2].log.last_index == group[1].log.last_index and group[1].role == Role.LEADER
    compact(group, 1)

    def fail(node: int, ready: Ready) -> None:
        for wanted in ready.snapshots:
            group[node].snapshot_failed(group.now_us, wanted.node)

    group.on_ready = fail
    group.crash(3)
    group[1].unreachable(NodeNumber(3))
    group.cut = set()
    written = group.propose(1, "w")
    assert isinstance(written, tuple)
    group.run(10_000 * MS)
    assert group.leader.commit >= written[0]


# Proves: R26
def test_a_lagging_follower_gets_small_entries_in_bounded_batches() -> None:
    """A follower that got thousands at once was unresponsive for so long that it was declared dead."""
    group = Group(3, batch_entries_max=10, inflight_entries_max=30)
    group.elect(1)
    group.settle()
    group.crash(3)
    for i in range(200):
        group.propose(1, f"a{i}")
    group.settle()
    sent: list[int] = []
    group.restart(3)
    while group[3].commit < group[1].commit:
        group.flush()
        ahead = [m for m in group.network if isinstance(m, AppendEntries) and m.receiver == 3]
        sent.append(sum(len(m.entries) for m in ahead))
        assert all(len(m.entries) <= 10 for m in ahead) and sent[-1] <= 40
        group.exchange()
    assert max(sent) > 10, "several are on their way"


def test_the_log_is_retained_for_a_recently_seen_follower() -> None:
    """A restart of some seconds costs the entries it missed, not a copy of everything."""
    group = Group(3)
    group.elect(1)
    group.run(500 * MS)
    group.crash(3)
    behind = group[1].commit
    for text in "abc":
        group.propose(1, text)
        group.settle()
    group.run(60_000 * MS)
    assert group[1].commit == behind + 3 and group[1].retained_index(group.now_us) == behind
    group.run(group[1].config.absence_us)
    assert group[1].retained_index(group.now_us) == behind + 3, "it may never come back"
