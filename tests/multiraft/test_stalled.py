"""A process whose disk stalls: heartbeats stop, nothing spins while they do, and it does not go on leading."""

# Proves: M29

import functools
import random
from typing import Any

import pytest

from nodedb_node.ids import GroupId, NodeNumber
from nodedb_node.multiraft.core import MultiConfig, MultiRaft
from nodedb_node.multiraft.messages import LaneAck, LaneHeartbeat
from nodedb_node.raft.configuration import initial_configuration
from nodedb_node.raft.messages import ConfigChange, GroupConfig, NotCaughtUp, ReplicaId, Restored, Role, VoteResponse
from tests.multiraft.cluster import Cluster, Process

GROUP, ME, OTHER = GroupId(1), NodeNumber(1), NodeNumber(2)
GROUP_0 = GroupId(0)
START_US = 10_000_000


def leading() -> tuple[MultiRaft, int]:
    """A leader of one group with two voters, and now."""
    config = MultiConfig(GroupConfig(group=GROUP, node=ME), generation=1)
    restored = {GROUP: (ReplicaId(0), Restored(configuration=initial_configuration([ME, OTHER])))}
    multi = MultiRaft(config, restored, random.Random(1), START_US)
    multi.lane_up(START_US, OTHER, 1)
    now_us = START_US
    for _ in range(10):
        now_us += 2_100_000
        multi.tick(now_us)
        while (turn := multi.take_turn(now_us)) is not None:
            multi.persisted(now_us, turn.number)
            for request in [m for m in turn.free.get(OTHER, []) + turn.after.get(OTHER, []) if hasattr(m, "pre")]:
                row = (GROUP, OTHER, ReplicaId(0), ME, ReplicaId(0), request.term, request.request, request.pre, True)
                multi.step(now_us, OTHER, [VoteResponse(*row)])
        if multi.raft(GROUP).role == Role.LEADER:
            return multi, now_us
    raise AssertionError("no leader")


# Proves: R5
def test_a_stalled_disk_stops_heartbeats_and_asks_for_no_tick_at_once() -> None:
    multi, now_us = leading()
    now_us += 100_000
    multi.disk_age(now_us, 600_000)
    multi.tick(now_us)
    assert multi.take_turn(now_us) is None, "silence"
    due_us = multi.next_deadline_us()
    assert due_us is None or due_us > now_us, "a deadline in the past makes the loop spin"
    multi.disk_age(now_us, 0)
    multi.tick(now_us)
    turn = multi.take_turn(now_us)
    assert turn is not None
    assert [type(m) for m in turn.free[OTHER]] == [LaneHeartbeat]


# Proves: R5
def test_a_stalled_leader_that_nobody_answers_steps_down() -> None:
    """It sends no heartbeats that could go unanswered, and a partition keeps the new term from it."""
    multi, now_us = leading()
    answer = None
    for _ in range(30):
        if answer is not None:
            multi.step(now_us, OTHER, [answer])
        now_us += multi.config.group.heartbeat_us
        multi.tick(now_us)
        turn = multi.take_turn(now_us)
        assert turn is not None
        (beat,) = (message for message in turn.free[OTHER] if isinstance(message, LaneHeartbeat))
        answer = LaneAck(OTHER, 1, 1, beat.number, beat.epoch, False, 0, (), beat.promise_us)
    began_us = now_us
    now_us += 600_000
    while multi.raft(GROUP).role is Role.LEADER:
        multi.disk_age(now_us, now_us - began_us)
        multi.tick(now_us)
        while multi.take_turn(now_us) is not None:
            pass
        due_us = multi.next_deadline_us()
        assert due_us is not None, "nothing would end this leadership"
        now_us = max(now_us, due_us)
        assert now_us <= began_us + 2 * multi.config.group.election_max_us
    multi.disk_age(now_us, now_us - began_us)
    multi.tick(now_us)
    while multi.take_turn(now_us) is not None:
        pass
    assert (multi.next_deadline_us() or now_us + 1) > now_us, "it resigns once"


def a_led_group(voters: int) -> tuple[Cluster, int]:
    cluster = Cluster(voters, 1)
    cluster.until(cluster.led)
    leader = cluster.leader(0)
    assert leader is not None
    return cluster, leader


def pause_disks(cluster: Cluster, delays_us: dict[int, int], us: int) -> None:
    """Runs the cluster for `us`. After its delay, each of these nodes begins a write that does not end."""
    began_us = cluster.now_us
    while cluster.now_us < began_us + us:
        for node, delay_us in delays_us.items():
            age_us = max(0, cluster.now_us - began_us - delay_us)
            cluster.processes[NodeNumber(node)].multi.disk_age(cluster.now_us, age_us)
        cluster.step()


# Proves: R5
@pytest.mark.parametrize(
    ("voters", "delays_ms"),
    [(3, [0, 0, 0]), (3, [0, 700, 700]), (3, [700, 0, 0]), (3, [0, 0]), (3, [9000, 0, 0]), (5, [0, 0, 0])],
)
def test_a_leader_stays_unless_a_majority_has_faster_disks(voters: int, delays_ms: list[int]) -> None:
    """The first delay is the leader's."""
    cluster, leader = a_led_group(voters)
    multi = cluster.processes[NodeNumber(leader)].multi
    term, nodes = multi.raft(GROUP_0).term, [leader, *cluster.processes.keys() - {leader}]
    pause_disks(cluster, {node: 1000 * ms for node, ms in zip(nodes, delays_ms, strict=False)}, 8_000_000)
    assert multi.raft(GROUP_0).term == term and multi.raft(GROUP_0).lease_valid(cluster.now_us)
    cluster.propose(0, b"x")


def test_a_transfer_between_slow_disks_takes_one_election() -> None:
    cluster, leader = a_led_group(3)
    multi, target = cluster.processes[NodeNumber(leader)].multi, NodeNumber(leader % 3 + 1)
    term = multi.raft(GROUP_0).term
    assert multi.transfer(cluster.now_us, GROUP_0, target) is None
    for process in cluster.processes.values():
        process.disk_waits = True
    for _ in range(5):
        pause_disks(cluster, dict.fromkeys(cluster.processes, 0), 1_100_000)
        for process in cluster.processes.values():
            cluster.sync(process)
    assert (cluster.leader(0), multi.raft(GROUP_0).term) == (target, term + 1)


def test_three_healthy_disks_of_five_replace_the_leader() -> None:
    cluster, leader = a_led_group(5)
    cluster.processes[NodeNumber(leader)].disk_waits = True
    pause_disks(cluster, {leader: 0, leader % 5 + 1: 0}, 3_000_000)
    assert cluster.leader(0) not in (None, leader)


def test_a_voter_with_a_hung_disk_does_not_count_for_a_new_majority() -> None:
    cluster, leader = a_led_group(3)
    hung, healthy = cluster.processes.keys() - {leader}
    pause_disks(cluster, {hung: 0}, 3_000_000)
    multi = cluster.processes[NodeNumber(leader)].multi
    assert multi.propose_config(cluster.now_us, GROUP_0, ConfigChange(remove=(healthy,))) == NotCaughtUp(hung)


def test_a_process_without_disk_space_hands_its_groups_over() -> None:
    """To one that has space; when no member has, they stay."""
    cluster, first = a_led_group(3)
    full = cluster.processes[NodeNumber(first)].multi
    third = next(process for number, process in cluster.processes.items() if number != first)
    third.multi.declines = full.declines = True
    cluster.run(200_000)
    full.hand_over(cluster.now_us)
    cluster.until(lambda: cluster.leader(0) not in (None, first, third.node), us=200_000)
    last = cluster.leader(0)
    assert last is not None
    cluster.processes[NodeNumber(last)].multi.declines = True
    cluster.run(300_000)
    cluster.processes[NodeNumber(last)].multi.hand_over(cluster.now_us)
    cluster.run(300_000)
    assert cluster.leader(0) == last


# Proves: R5
def test_a_leader_with_a_stalled_disk_is_replaced_though_its_clients_go_on() -> None:
    """Found by the simulator (disks, 3287000899): its appends kept the followers loyal."""
    cluster, number = a_led_group(3)
    process = cluster.processes[NodeNumber(number)]
    process.disk_waits = True
    began_us = cluster.now_us
    taken = 0

    def replaced() -> bool:
        nonlocal taken
        process.multi.disk_age(cluster.now_us, cluster.now_us - began_us)
        (answer,) = process.multi.propose(cluster.now_us, [(GroupId(0), 1, b"x")])
        taken += isinstance(answer, tuple)
        return cluster.leader(0) not in (None, number)

    cluster.until(replaced, us=4_000_000)
    assert taken, "a short wait for the disk refuses nothing"


# Proves: R5
@pytest.mark.parametrize("quiet_us", [300_000, 600_000, 900_000, 1_100_000])
def test_an_append_does_not_stand_for_a_lane_that_has_gone_silent(quiet_us: int) -> None:
    """Found by the simulator (disks, 3287000899): the lane had said that it was lost, the append found its last
    heartbeat young enough to leave the watch to it, and nobody watched the leader."""
    cluster, number = a_led_group(3)
    send = cluster.send

    def without_heartbeats(process: Process, messages: dict[NodeNumber, list[Any]]) -> None:
        send(process, {p: [m for m in frame if not isinstance(m, LaneHeartbeat)] for p, frame in messages.items()})

    cluster.send = without_heartbeats
    cluster.run(quiet_us)
    cluster.propose(0, b"x")
    cluster.run(20_000)
    cluster.isolate(number)
    cluster.until(lambda: cluster.leader(0) not in (None, number), us=5_000_000)


# Proves: R5
def test_a_stalled_leader_is_replaced_though_a_member_catches_up_by_what_it_sends(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Appends of what is old go on, keep that member from voting, and its answers are contact."""
    slow = functools.partial(GroupConfig, batch_bytes_max=1, inflight_messages_max=1)
    monkeypatch.setattr("tests.multiraft.cluster.GroupConfig", slow)
    cluster, number = a_led_group(3)
    leader = cluster.processes[NodeNumber(number)]
    behind = cluster.processes[next(node for node in cluster.processes if node != number)]
    cluster.isolate(behind.node)
    for _ in range(30):
        for _ in range(100):
            cluster.propose(0, b"x")
        cluster.step()
    cluster.heal()
    leader.disk_waits = True
    began_us, end = cluster.now_us, leader.multi.raft(GROUP_0).log.last_index

    def replaced() -> bool:
        leader.multi.disk_age(cluster.now_us, cluster.now_us - began_us)
        return cluster.leader(0) not in (None, number)

    cluster.until(replaced, us=6_000_000)
    assert behind.multi.raft(GROUP_0).log.last_index < end, "it was still catching up"
