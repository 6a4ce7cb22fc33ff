"""A worker's orderly shutdown after SIGTERM. Does I/O: timers of the event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from nodedb_node import log
from nodedb_node.clocks.system import now_us
from nodedb_node.multiraft.log import RaftLog
from nodedb_node.native.engine import Engine
from workers.runtime.cluster_link import ClusterLink
from workers.shard.turn import TurnRunner

if TYPE_CHECKING:
    from workers.shard.member_lanes import MemberLanes

DRAIN_S = 5.0
LOOK_S = 0.01
LANE_DRAIN_US = 2_000_000  # longer than it takes to detect a dead peer
HANDOVER_US = 2_000_000
LEAVING_MS = 2_000  # longest wait for the other nodes to stop forwarding commands
PASSING_S = 0.1  # grace period for busy clients to leave after a reply, and for nodes before 0.8.0
CLIENTS_US = 3_000_000  # longest wait for the clients of the other workers, whose commands may come here


def never() -> bool:
    return False


@dataclass(kw_only=True)
class Shutdown:
    loop: asyncio.AbstractEventLoop
    engine: Engine
    log: RaftLog
    turns: TurnRunner
    link: ClusterLink
    stop_services: Callable[[], None]  # stops the services outside the C engine, such as the Sentinel port
    node_has_clients: Callable[[], bool]
    begun: bool = field(default=False, init=False)
    _began_us: int = field(default=0, init=False)
    _stages: Iterator[Callable[[], bool]] = field(init=False)
    _is_stage_done: Callable[[], bool] = field(default_factory=lambda: never, init=False)

    def begin(self) -> None:
        """Stops accepting clients, sends the pending replies, and then stops the loop."""
        if self.begun:
            return
        self.begun, self._began_us, self._stages = True, now_us(), self._run_stages()
        self.stop_services()
        self.engine.stop_listening()
        self.engine.begin_drain()
        if self.link.reconciler is not None:
            self.link.reconciler.begin_shutdown_handover()
            self.turns.on_members()
        log.info("draining", pending=self.engine.pending())
        self.loop.call_later(DRAIN_S, self.loop.stop)
        self._is_stage_done = lambda: True
        self._poll_until_done()

    def _poll_until_done(self) -> None:
        self.advance()
        self.loop.call_later(LOOK_S, self._poll_until_done)

    def advance(self) -> None:
        """Goes through the stages as far as possible. No stage ends while this worker owes a reply."""
        while not (self.engine.pending() or self.log.busy or self._awaits_leader_transfer()) and self._is_stage_done():
            self._is_stage_done = never  # a stage's flush may call this method again
            self._is_stage_done = next(self._stages, never)

    def _run_stages(self) -> Iterator[Callable[[], bool]]:
        """Yields the condition that ends each stage. The lane comes last, because all others may need it."""
        if (members := self.link.members) is not None:
            yield self.loop.create_task(self._announce_leaving(members)).done
        self._close_clients()
        yield lambda: not self.node_has_clients() or now_us() >= self._began_us + CLIENTS_US
        if (lane := self.link.lane) is not None:
            until_us = now_us() + LANE_DRAIN_US
            lane.drain()
            yield lambda: lane.drained or now_us() >= until_us  # a hung peer must not delay the exit
        self._close_clients()
        self.loop.stop()

    async def _announce_leaving(self, members: MemberLanes) -> None:
        await members.announce_leaving(LEAVING_MS)
        await asyncio.sleep(PASSING_S)

    def _close_clients(self) -> None:
        self.turns.flush(now_us())
        self.engine.close_connections()

    def _awaits_leader_transfer(self) -> bool:
        """Whether this worker still leads groups that another node can take over before the deadline."""
        return (
            self.link.reconciler is not None
            and self.link.reconciler.has_transferable_leadership
            and now_us() < self._began_us + HANDOVER_US
        )
