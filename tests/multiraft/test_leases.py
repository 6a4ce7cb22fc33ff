"""A lease for reads is given for what the engine has applied, not for what it is still to be given."""

# Proves: R28

from collections import defaultdict
from typing import Any

import pytest

from nodedb_node.ids import GroupId, NodeNumber
from nodedb_node.multiraft import wire
from nodedb_node.multiraft.log import RaftLog
from nodedb_node.multiraft.start import CheckpointedGroup, open_log
from nodedb_node.raft.messages import LEADER
from nodedb_node.rpc.frame import Kind
from tests.conformance.wal_disk import SimSegments
from tests.multiraft.test_halted import CONFIG

GROUP = GroupId(0)
STEP_US = 10_000


class Rows:
    """An engine that keeps entries and notes what it has applied; clients read as soon as it has a lease."""

    handle = None

    def __init__(self) -> None:
        self.tail: dict[int, bytes] = {}
        self.index = self.lease_us = 0
        self.read_at: list[int] = []  # what was applied when reads could begin, for each lease after none

    def share(self, group: int, shared: bool) -> None:
        pass

    def suspend_follower_reads(self, group: int, suspended: bool) -> None:
        pass

    def applied(self, group: int) -> tuple[int, int]:
        return self.index, 0

    def reach(self, group: int) -> int:
        return 0

    def serve(self, group: int, leads: bool, lease_us: int, term: int, leader: int) -> None:
        if lease_us and not self.lease_us:
            self.read_at.append(self.index)
        self.lease_us = lease_us

    def keep(self, group: int, index: int, term: int, kind: int, data: bytes) -> None:
        self.tail[index] = wire.PART.pack(len(data), kind) + data

    def take_postponed(self) -> list[tuple[int, int, int]]:
        return []

    def kept_from(self, group: int) -> int:
        return min(self.tail, default=0)

    def entries_bytes(self, group: int, first: int, last: int) -> int:
        return sum(len(self.tail[index]) for index in range(first, last + 1))

    def entries(self, group: int, first: int, last: int, buffer: Any, at: int) -> None:
        data = b"".join(self.tail[index] for index in range(first, last + 1))
        buffer[at : at + len(data)] = data

    def commit(self, rows: Any, n: int) -> None:
        for row in rows[0:n]:
            assert row.first == self.index + 1
            self.index = row.last


class Pair:
    """Nodes 1 and 2 with one group, in virtual time."""

    def __init__(self) -> None:
        self.now_us = 1_000_000
        self.sent: dict[int, list[tuple[int, bytes]]] = defaultdict(list)
        self.rows = {node: Rows() for node in (1, 2)}
        self.logs = {node: self._opened(node) for node in (1, 2)}
        for node, log in self.logs.items():
            log._multi.enter_fast_path = lambda group: False  # the lane carries only Python's messages
            log.connect(_Lane(self, node))
            log.lane_up(NodeNumber(3 - node), 1)

    def _opened(self, node: int) -> RaftLog:
        config = CONFIG._replace(node=NodeNumber(node), members=(NodeNumber(1), NodeNumber(2)))
        rows = self.rows[node]
        return open_log(
            SimSegments(), config, {GROUP: CheckpointedGroup()}, lambda *_: None, lambda: self.now_us, machine=rows
        )

    def step(self) -> None:
        self.now_us += STEP_US
        for node, log in self.logs.items():
            log.tick()
            self.go_on(node)
            while self.sent[node]:
                sender, body = self.sent[node].pop(0)
                log.step(NodeNumber(sender), wire.decode_messages(body))
                log.send()  # as a turn does that has something to propose
                self.go_on(node)

    def go_on(self, node: int) -> None:
        """What workers/shard/turn.py does for members."""
        log, rows = self.logs[node], self.rows[node]
        while True:
            if log.busy:
                log._io.complete()  # type: ignore[attr-defined]
                self.apply(node, *log.reap())
            commits, n = log.commits()
            if n:
                self.apply(node, commits, n)
            elif not log.busy:
                break
        log.send()
        assert rows.index == log.raft(GROUP).applied

    def apply(self, node: int, commits: Any, n: int) -> None:
        if n:
            self.rows[node].commit(commits, n)
            self.logs[node].applied()

    def until_reads(self, node: int) -> None:
        for _ in range(2000):
            if self.rows[node].lease_us:
                return
            self.step()
        pytest.fail("no lease")


class _Lane:
    def __init__(self, pair: Pair, node: int) -> None:
        self._pair, self._node = pair, node

    def send(self, member: NodeNumber, kind: Kind, body: bytes) -> None:
        self._pair.sent[member].append((self._node, body))

    send_bundle = send


def test_a_new_leader_has_no_lease_before_the_engine_has_applied_its_first_entry() -> None:
    """Committed entries are noted first, and given to the engine a little later: GETs that waited for the new leader
    were answered in between, from rows that lacked the last writes of the leader before."""
    pair = Pair()
    while not any(log.raft(GROUP).role is LEADER for log in pair.logs.values()):
        pair.step()
    leader = next(node for node, log in pair.logs.items() if log.raft(GROUP).role is LEADER)
    for _ in range(5):
        pair.until_reads(leader)
        assert pair.logs[leader].transfer(GROUP, NodeNumber(3 - leader)) is None
        leader = 3 - leader
        pair.until_reads(leader)
        first = pair.logs[leader].raft(GROUP).noop_index
        assert pair.rows[leader].read_at[-1] >= first
