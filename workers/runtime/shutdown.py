"""A worker's orderly end after SIGTERM. Does I/O: timers of the event loop."""

from __future__ import annotations

from typing import TYPE_CHECKING

from nodedb_node import log
from nodedb_node.clocks.system import now_us

if TYPE_CHECKING:
    from workers.worker import Worker

DRAIN_S = 5.0
LOOK_S = 0.01
LANE_DRAIN_US = 2_000_000  # more than a dead peer takes to be noticed
PASSING_US = 100_000  # after leading: commands that others have sent here meanwhile are still answered


class Shutdown:
    def __init__(self, worker: Worker) -> None:
        self._worker, self._link = worker, worker.link
        self.begun = False
        self._leads_until_us = self._passed_us = self._lane_until_us = 0

    def begin(self) -> None:
        """Takes no more clients, answers what is owed, then stops the loop."""
        if self.begun:
            return
        worker = self._worker
        self.begun = worker.sessions.rules.leaves = True
        if worker.sentinel is not None:
            worker.sentinel.leave()
        worker.engine.unlisten()
        if worker.http_clients is not None:
            worker.http_clients.close()
        worker.engine.leave()
        self._leads_until_us = now_us() + LANE_DRAIN_US
        if self._link.reconciler is not None:
            self._link.reconciler.leave()
            worker.turns.on_members()
        log.info("draining", pending=worker.engine.pending())
        worker.loop.call_later(DRAIN_S, worker.loop.stop)
        self._poll()

    def _poll(self) -> None:
        self.advance()
        self._worker.loop.call_later(LOOK_S, self._poll)

    def advance(self) -> None:
        """Waits for clients first, then for the groups that are led here, then for the lane, which serves both."""
        worker, lane = self._worker, self._link.lane
        if worker.engine.pending() or worker.log.busy or self._leads():
            return
        if self._link.members is not None and now_us() < self._passed_us:
            return
        if lane is not None and not self._lane_until_us:
            self._lane_until_us = now_us() + LANE_DRAIN_US
            self._close_clients()  # without the lane they could only be refused
            lane.drain()
        if lane is None or lane.drained or now_us() >= self._lane_until_us:  # a hung peer must not delay the exit
            self._close_clients()
            worker.loop.stop()

    def _close_clients(self) -> None:
        self._worker.turns.flush(now_us())
        self._worker.engine.close_connections()

    def _leads(self) -> bool:
        """Whether others are about to take over what is led here, within their time."""
        leads = self._link.reconciler is not None and self._link.reconciler.leads and now_us() < self._leads_until_us
        if leads:
            self._passed_us = now_us() + PASSING_US
        return leads
