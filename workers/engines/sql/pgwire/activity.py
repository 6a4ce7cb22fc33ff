"""Times the statements of the PostgreSQL port, and reports them to the worker in batches. Does I/O: a clock."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from nodedb_node.clocks.system import now_us
from nodedb_node.native.clients import SLOW_ARGUMENT_BYTES
from workers.engines.sql.locks.session_locks import SessionLocks
from workers.engines.sql.wire import PortActivity, TimedStatement
from workers.sidecar.link import Link, Refused

REPORT_S = 0.1
STATEMENTS_MAX = 50_000  # in one report; more can pile up only while the worker hangs, and are not counted


class ActivityMeter:
    def __init__(self) -> None:
        self._report, self._is_due = PortActivity(), asyncio.Event()
        self._running = dict[SessionLocks, int]()  # for each busy session, since when its time is unreported

    def begin(self, locks: SessionLocks) -> int:
        """Notes that a session begins a statement, and returns the time for `end`."""
        began_us = self._running[locks] = now_us()
        self._is_due.set()
        return began_us

    def end(self, locks: SessionLocks, began_us: int, text: str, address: str, application: str) -> None:
        ended_us, encoded = now_us(), text.encode(errors="replace")
        self._report.running_us += ended_us - self._running.pop(locks)
        if len(self._report.statements) < STATEMENTS_MAX:
            beginning, name = encoded[:SLOW_ARGUMENT_BYTES], application[:SLOW_ARGUMENT_BYTES]
            self._report.statements.append(TimedStatement(beginning, len(encoded), ended_us - began_us, address, name))

    async def report_to(self, link: Link) -> None:
        """Sends a report at short intervals while any client is active."""
        while await self._is_due.wait():
            await asyncio.sleep(REPORT_S)
            report, self._report, at_us = self._report, PortActivity(), now_us()
            for locks, since_us in self._running.items():
                if locks.is_waiting:
                    report.locked += 1
                    report.locked_us += at_us - since_us
                else:
                    report.running += 1
                    report.running_us += at_us - since_us
            self._running = dict.fromkeys(self._running, at_us)
            if not self._running:
                self._is_due.clear()
            with suppress(Refused):  # the worker has ended, and this process follows
                await link.call(report, None)
