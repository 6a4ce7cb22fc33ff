"""Proposes the splits that the member list requests, in the groups that this worker leads.

Invariant: its only state is the requested splits. Every worker keeps checking until it knows that a split is committed,
so a new leader continues the work, and no split is applied twice. Does I/O: timers of the event loop.
"""

import asyncio
from collections.abc import Container, Mapping

from nodedb_node.multiraft.log import RaftLog
from workers.shard.turn import TurnRunner

LOOK_S = 0.05


class Splitter:
    """Proposes one worker's group splits. `vshards` are the vShards at which its groups can split."""

    def __init__(
        self, raft_log: RaftLog, turns: TurnRunner, vshards: Container[int], loop: asyncio.AbstractEventLoop
    ) -> None:
        assert raft_log.children is not None
        self._log, self._turns, self._vshards, self._loop = raft_log, turns, vshards, loop
        self._known = raft_log.children.known
        self._wanted: dict[int, int] = {}
        self._looks = False

    def set_requested_splits(self, splits: Mapping[int, int]) -> None:
        """Sets the requested splits: the first vShard of each child group, by group number."""
        self._wanted = {child: first for child, first in splits.items() if first in self._vshards}
        if not self._looks:
            self._looks = True
            self._loop.call_soon(self._turns.when_idle, self._propose_splits)

    def _propose_splits(self) -> None:
        left = {child: first for child, first in self._wanted.items() if child not in self._known}
        proposed = [self._log.split(child, first) for child, first in left.items() if not self._log.busy]
        if any(proposed):
            self._turns.propose()
        self._looks = bool(left)
        if left:
            self._loop.call_later(LOOK_S, self._turns.when_idle, self._propose_splits)
