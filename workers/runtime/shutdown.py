"""A worker's orderly shutdown after SIGTERM. Does I/O: timers of the event loop.

Invariant: within the time limit, every command that has begun gets its reply. A command may need any worker, sidecar
or lane of the node, so those who send commands go first: the clients of both ports, the other nodes, and then the
sidecars.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Coroutine, Iterator
from dataclasses import dataclass, field
from typing import Any

from nodedb_node import log
from nodedb_node.clocks.system import now_us
from nodedb_node.multiraft.log import RaftLog
from nodedb_node.native.engine import Dismissal, Engine
from workers.runtime.cluster_link import ClusterLink
from workers.runtime.stop_barriers import Barrier, StopBarriers
from workers.shard.turn import TurnRunner

LOOK_S = 0.01
HANDOVER_US = 2_000_000
PASSING_US = 100_000  # after the handover, for busy clients to leave after a reply
PIPELINES_US = 1_000_000  # how long a client may go on with a pipeline, which its library would repeat as a whole
SIGNAL_US = 1_000_000  # how much later the supervisor may act on a signal that was sent to all processes
LEAVING_MS = 2_000  # longest wait for the other nodes to stop forwarding commands
LANE_DRAIN_US = 2_000_000  # longer than it takes to detect a dead peer
# The shares of [supervise] drain_ms after which a worker gives up on its clients, and on everything else.
CLIENTS_SHARE = 5 / 8
WORKER_SHARE = 6 / 8

Condition = Callable[[], bool]


def after(duration_us: float) -> Condition:
    end_us = now_us() + duration_us
    return lambda: now_us() >= end_us


@dataclass(kw_only=True)
class Shutdown:
    loop: asyncio.AbstractEventLoop
    engine: Engine
    log: RaftLog
    turns: TurnRunner
    link: ClusterLink
    barriers: StopBarriers
    drain_ms: int
    stop_services: Callable[[], None]  # stops the services outside the C engine, such as the Sentinel port
    drain_sql_sessions: Callable[[], Coroutine[Any, Any, None]]
    remote_requests: Collection[asyncio.Future[Any]]  # what the engines are doing for other nodes
    begun: bool = field(default=False, init=False)
    _began_us: int = field(default=0, init=False)
    _sql_drain: asyncio.Task[None] = field(init=False)
    _stages: Iterator[Condition] = field(init=False)
    _is_stage_done: Condition = field(init=False)
    _is_advancing: bool = field(default=False, init=False)

    def begin(self) -> None:
        """Stops accepting clients, sends the pending replies, and then stops the loop."""
        if self.begun:
            return
        self.begun = True
        self._began_us = now_us()
        self._stages = self._run_stages()
        self._is_stage_done = lambda: False
        self.stop_services()
        self._sql_drain = self.loop.create_task(self.drain_sql_sessions())
        self.engine.stop_listening()
        self.engine.begin_drain()
        if self.link.reconciler is not None:
            self.link.reconciler.begin_shutdown_handover()
            self.turns.on_members()
        log.info("draining", pending=self.engine.pending())
        self.loop.call_later(WORKER_SHARE * self.drain_ms / 1000, self._give_up)
        self._is_stage_done = lambda: not self._awaits_leader_transfer()
        self._poll_until_done()

    def _poll_until_done(self) -> None:
        self.advance()
        self.loop.call_later(LOOK_S, self._poll_until_done)

    def advance(self) -> None:
        """Goes through the stages as far as possible."""
        if self._is_advancing:  # a stage's flush has called this method again
            return
        self._is_advancing = True
        while self._is_stage_done():
            self._is_stage_done = next(self._stages, lambda: False)
        self._is_advancing = False

    def _run_stages(self) -> Iterator[Condition]:
        """Yields the condition that ends each stage after the handover."""
        yield from self._drain_clients()
        yield from self._drain_other_nodes()
        yield lambda: not self._dismiss(Dismissal.SIDECARS) and self._is_idle()
        yield self._reach(Barrier.IDLE)
        yield self._is_idle
        if (lane := self.link.lane) is not None:
            is_overdue = after(LANE_DRAIN_US)  # a hung peer must not delay the exit
            lane.drain()
            yield lambda: lane.drained or is_overdue()
        # A command that has begun since is background work. It has no client, and can no longer reach a leader.
        yield lambda: not self.log.busy  # last, since a follower's log may never rest before
        self.turns.flush(now_us())
        self.loop.stop()

    def _drain_clients(self) -> Iterator[Condition]:
        if self.link.members is not None:
            yield after(PASSING_US)
        yield lambda: not self._dismiss(Dismissal.IDLE_CLIENTS) or self._has_lasted(self._pipelines_us)
        yield lambda: not self._dismiss(Dismissal.CLIENTS) or self._has_lasted(self._clients_us)
        if connections := self._dismiss(Dismissal.CLIENTS):
            log.warning("the stop is overdue: clients may miss replies", connections=connections)
        yield lambda: self._sql_drain.done() or self._has_lasted(self._clients_us)
        if not self._sql_drain.done():
            log.warning("the stop is overdue: SQL sessions may keep their locks until the lease ends")
        have_all_reached = self._reach(Barrier.CLIENTS_GONE)
        yield lambda: have_all_reached() or self._has_lasted(self._clients_us)

    def _drain_other_nodes(self) -> Iterator[Condition]:
        if (members := self.link.members) is not None:
            requests = list(self.remote_requests)
            yield lambda: all(request.done() for request in requests) or self._has_lasted(self._clients_us)
            yield self.loop.create_task(members.announce_leaving(LEAVING_MS)).done
            yield self._reach(Barrier.OTHER_NODES_SERVED)

    def _dismiss(self, whom: Dismissal) -> int:
        """Returns how many of their connections are still open."""
        connections = self.engine.dismiss(whom, now_us())
        self.turns.flush(now_us())
        return connections

    def _reach(self, barrier: Barrier) -> Condition:
        self.barriers.reach(barrier)
        return lambda: self.barriers.have_all_reached(barrier) or self._stops_alone()

    def _give_up(self) -> None:
        log.warning("the stop is overdue: the worker exits", pending=self.engine.pending())
        self.loop.stop()

    @property
    def _clients_us(self) -> float:
        return CLIENTS_SHARE * self.drain_ms * 1000

    @property
    def _pipelines_us(self) -> float:
        return min(PIPELINES_US, self._clients_us / 2)

    def _has_lasted(self, duration_us: float) -> bool:
        return now_us() >= self._began_us + duration_us

    def _stops_alone(self) -> bool:
        return not self.barriers.is_node_stopping and self._has_lasted(SIGNAL_US)

    def _is_idle(self) -> bool:
        return not (self.engine.pending() or self._awaits_leader_transfer())

    def _awaits_leader_transfer(self) -> bool:
        """Whether this worker still leads groups that another node can take over before the deadline."""
        return (
            self.link.reconciler is not None
            and self.link.reconciler.has_transferable_leadership
            and not self._has_lasted(min(HANDOVER_US, self._clients_us / 2))
        )
