"""Measures Raft's CPU time without disk and network, with many busy or idle groups. Three MultiRaft instances exchange
messages within this process, and only the time of the first is counted."""

from __future__ import annotations

import random
import time
from collections.abc import Callable
from typing import Any, NamedTuple

import msgspec

from nodedb_node.ids import GroupId, NodeNumber
from nodedb_node.multiraft.core import MultiConfig, MultiRaft
from nodedb_node.multiraft.messages import RaftOutput
from nodedb_node.raft.configuration import initial_configuration
from nodedb_node.raft.messages import FOUNDER, AppendEntries, Entry, GroupConfig, Restored

NODES = (NodeNumber(1), NodeNumber(2), NodeNumber(3))
PAYLOAD = bytes(1024)
STEP_US = 100_000


class BusyGroupsCost(NamedTuple):
    """A leader's CPU time for a turn in which every group proposes, persists and commits an entry."""

    groups: int
    turns: int
    leader_us_per_turn: float


class IdleGroupsCost(NamedTuple):
    """The CPU share and messages per second of a process that leads and follows idle groups."""

    groups: int
    led: int
    core_percent: float
    messages_per_peer: float


class SimulatedCluster:
    """Three MultiRaft instances. Node 1 leads the first `led` groups and node 2 the rest. `clock_ns` is node 1's CPU
    time."""

    def __init__(self, groups: int, led: int) -> None:
        self.now_us, self.clock_ns, self.messages = 1_000_000, 0, 0
        self.groups = [GroupId(group) for group in range(groups)]
        self.processes = {node: self._create_multiraft(node) for node in NODES}
        for node, process in self.processes.items():
            for peer in NODES:
                if peer != node:
                    process.lane_up(self.now_us, peer, 1)
        for group in self.groups:
            leader = NODES[0] if group < led else NODES[1]
            self.processes[leader].campaign(self.now_us, group)
        for _ in range(20):
            self.run_until_idle()
        assert all(self.processes[NODES[0]].raft(group).leader for group in self.groups)

    def _create_multiraft(self, node: NodeNumber) -> MultiRaft:
        config = GroupConfig(group=GroupId(0), node=node)
        restored = Restored(configuration=initial_configuration([*NODES]))
        rows = dict.fromkeys(self.groups, (FOUNDER, restored))
        return MultiRaft(MultiConfig(config, 1, groups_per_turn=4096), rows, random.Random(node), self.now_us)

    def call_timed(self, node: NodeNumber, work: Callable[..., Any], *arguments: Any) -> Any:
        if node != NODES[0]:
            return work(*arguments)
        began = time.thread_time_ns()
        result = work(*arguments)
        self.clock_ns += time.thread_time_ns() - began
        return result

    def run_until_idle(self) -> None:
        """Runs the turns of all nodes until none has work left."""
        moved = True
        while moved:
            moved = False
            for node, process in self.processes.items():
                while (turn := self.call_timed(node, process.take_turn, self.now_us)) is not None:
                    moved = True
                    self._finish_turn(node, process, turn)

    def _finish_turn(self, node: NodeNumber, process: MultiRaft, turn: RaftOutput) -> None:
        self.call_timed(node, process.persisted, self.now_us, turn.number)
        self.call_timed(node, mark_applied, process, turn)
        for frames in (turn.free, turn.after):
            for peer, frame in frames.items():
                full = [attach_entries(message) for message in frame]
                self.messages += node == NODES[0] or peer == NODES[0]
                self.call_timed(peer, self.processes[peer].step, self.now_us, node, full)


def mark_applied(process: MultiRaft, turn: RaftOutput) -> None:
    """Marks all committed entries as applied. They are timed together, as reading the clock costs as much as a call."""
    for group, _, last in turn.committed:
        process.applied(group, last)


def attach_entries(message: Any) -> Any:
    """Returns an append with its entries attached, as the codec would deliver it. Other messages are unchanged."""
    if not isinstance(message, AppendEntries) or message.last_index == message.prev_index:
        return message
    entry = Entry(message.term, 1 if message.prev_index else 0, len(PAYLOAD), PAYLOAD)
    return msgspec.structs.replace(message, entries=(entry,) * (message.last_index - message.prev_index))


def measure_busy_groups(groups: int, turns: int) -> BusyGroupsCost:
    """Measures a leader whose groups each propose 1 KiB in every turn."""
    three = SimulatedCluster(groups, groups)
    leader = three.processes[NODES[0]]
    proposals = [(group, len(PAYLOAD), None) for group in three.groups]
    for turn in range(-20, turns):
        if turn == 0:
            three.clock_ns = 0
        three.now_us += 1_000
        three.call_timed(NODES[0], leader.propose, three.now_us, proposals)
        three.run_until_idle()
    assert all(leader.raft(group).commit >= turns for group in three.groups)
    return BusyGroupsCost(groups, turns, three.clock_ns / turns / 1000)


def measure_idle_groups(groups: int, seconds: int) -> IdleGroupsCost:
    """Measures an idle process that leads half of the groups and follows the others."""
    three = SimulatedCluster(groups, groups // 2)
    for second in range(-5, seconds):
        if second == 0:
            three.clock_ns = three.messages = 0
        for _ in range(1_000_000 // STEP_US):
            three.now_us += STEP_US
            for node, process in three.processes.items():
                due = three.call_timed(node, process.next_deadline_us)
                if due is not None and due <= three.now_us:
                    three.call_timed(node, process.tick, three.now_us)
            three.run_until_idle()
    percent = three.clock_ns / 1e9 / seconds * 100
    return IdleGroupsCost(groups, groups // 2, percent, three.messages / seconds / 2)
