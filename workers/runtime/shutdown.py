"""A worker's orderly shutdown after SIGTERM. Does I/O: timers of the event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field

from nodedb_node import log
from nodedb_node.clocks.system import now_us
from nodedb_node.multiraft.log import RaftLog
from nodedb_node.native.engine import Engine
from workers.runtime.cluster_link import ClusterLink
from workers.shard.turn import TurnRunner

DRAIN_S = 5.0
LOOK_S = 0.01
LANE_DRAIN_US = 2_000_000  # longer than it takes to detect a dead peer
PASSING_US = 100_000  # grace period after handing over leadership, for commands already forwarded here


@dataclass(kw_only=True)
class Shutdown:
    loop: asyncio.AbstractEventLoop
    engine: Engine
    log: RaftLog
    turns: TurnRunner
    link: ClusterLink
    stop_services: Callable[[], None]  # stops the services outside the C engine, such as the Sentinel port
    begun: bool = field(default=False, init=False)
    _leads_until_us: int = field(default=0, init=False)
    _passed_us: int = field(default=0, init=False)
    _lane_until_us: int = field(default=0, init=False)

    def begin(self) -> None:
        """Stops accepting clients, sends the pending replies, and then stops the loop."""
        if self.begun:
            return
        self.begun = True
        self.stop_services()
        self.engine.stop_listening()
        self.engine.begin_drain()
        self._leads_until_us = now_us() + LANE_DRAIN_US
        if self.link.reconciler is not None:
            self.link.reconciler.begin_shutdown_handover()
            self.turns.on_members()
        log.info("draining", pending=self.engine.pending())
        self.loop.call_later(DRAIN_S, self.loop.stop)
        self._poll_until_done()

    def _poll_until_done(self) -> None:
        self.advance()
        self.loop.call_later(LOOK_S, self._poll_until_done)

    def advance(self) -> None:
        """Waits for clients first, then for the groups that are led here, then for the lane, which serves both."""
        lane = self.link.lane
        if self.engine.pending() or self.log.busy or self._awaits_leader_transfer():
            return
        if self.link.members is not None and now_us() < self._passed_us:
            return
        if lane is not None and not self._lane_until_us:
            self._lane_until_us = now_us() + LANE_DRAIN_US
            self._close_clients()  # without the lane, their commands could only fail
            lane.drain()
        if lane is None or lane.drained or now_us() >= self._lane_until_us:  # a hung peer must not delay the exit
            self._close_clients()
            self.loop.stop()

    def _close_clients(self) -> None:
        self.turns.flush(now_us())
        self.engine.close_connections()

    def _awaits_leader_transfer(self) -> bool:
        """Whether this worker still leads groups that another node can take over before the deadline."""
        leads = (
            self.link.reconciler is not None
            and self.link.reconciler.has_transferable_leadership
            and now_us() < self._leads_until_us
        )
        if leads:
            self._passed_us = now_us() + PASSING_US
        return leads
