"""Decides in the worker whether its SQL process may have sessions on the PostgreSQL port. Does I/O: it waits.

Invariant: every login passes the gate, so a session is either refused or known to the drain.
"""

from __future__ import annotations

from contextlib import suppress

from workers.engines.sql.errors import SqlError
from workers.engines.sql.schema.table import Table
from workers.engines.sql.wire import DrainSessions
from workers.sidecar.link import Link, Refused
from workers.sidecar.manager import OwningWorker, Sidecar

STOPPING = "the node is shutting down: reconnect in a moment"
# Shares of [supervise] drain_ms. What remains of CLIENTS_SHARE (workers/runtime/shutdown.py) is for releasing locks.
TRANSACTIONS_SHARE = 3 / 8
COMMITS_SHARE = 9 / 16


class PortGate:
    def __init__(self, host: OwningWorker, sidecar: Sidecar[Table]) -> None:
        self._host = host
        self._sidecar = sidecar
        self._refusal = ""
        self._link_with_sessions: Link | None = None  # a stop does not wait for a process that is still starting

    def admit_login(self) -> None:
        """Raises SqlError with the code after which libpq tries its next host."""
        if self._refusal:
            raise SqlError("57P03", self._refusal)
        self._link_with_sessions = self._sidecar.require_link()

    async def close_for_shutdown(self) -> None:
        """Refuses logins, and returns when all sessions have ended and their locks are released."""
        self._refusal = STOPPING
        await self._drain_sessions(STOPPING)

    async def _drain_sessions(self, reason: str) -> None:
        if self._link_with_sessions is None:
            return
        drain_s = self._host.boot.config.supervise.drain_ms / 1000
        order = DrainSessions(reason, TRANSACTIONS_SHARE * drain_s, COMMITS_SHARE * drain_s)
        with suppress(Refused):  # the sessions have ended with their process
            await self._link_with_sessions.call(order, None)
