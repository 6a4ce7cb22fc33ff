"""Decides in the worker whether its SQL process may have sessions on the PostgreSQL port. Does I/O: it waits.

Invariant: every login passes the gate, so a session is either refused or known to the drain.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import cast

from nodedb_node import log
from workers.engines.sql.errors import SqlError
from workers.engines.sql.schema.table import Table
from workers.engines.sql.wire import DrainSessions, ListSessions, SignalSession
from workers.sidecar.link import Link, ProcessExited, Refused
from workers.sidecar.manager import OwningWorker, Sidecar

STOPPING = "the node is shutting down: reconnect in a moment"
CUT_OFF = "the node cannot reach a majority of its cluster: connect to another"
# Shares of [supervise] drain_ms. What remains of CLIENTS_SHARE (workers/runtime/shutdown.py) is for releasing locks.
TRANSACTIONS_SHARE = 3 / 8
COMMITS_SHARE = 9 / 16


class PortGate:
    def __init__(self, host: OwningWorker, sidecar: Sidecar[Table]) -> None:
        self._host = host
        self._sidecar = sidecar
        self.is_cut_off: Callable[[], bool]
        self._is_stopping = False
        self._has_new_sessions = False  # since clients were last sent away
        self._link_with_sessions: Link | None = None  # a stop does not wait for a process that is still starting
        self.set_opening(False)

    def set_opening(self, is_opening: bool) -> None:
        """The node is not ready while the port is opening."""
        self._host.metrics.sql_port_opening = is_opening

    def update(self) -> None:
        """Sends clients away while the node is cut off, since their pools' checks would still succeed."""
        if self._sidecar.has_failed:  # the other ports must stay in use
            self.set_opening(False)
        if self._has_new_sessions and self.is_cut_off():
            log.warning("the PostgreSQL port sends its clients away", reason=CUT_OFF)
            self._has_new_sessions = False
            self._sidecar.spawn(self._drain_sessions(CUT_OFF))

    def admit_login(self) -> None:
        """Raises SqlError with the code after which libpq tries its next host."""
        if self._is_stopping:
            raise SqlError("57P03", STOPPING)
        if self.is_cut_off():
            raise SqlError("57P03", CUT_OFF)
        self._has_new_sessions = True
        self._link_with_sessions = self._sidecar.require_link()

    async def ask_sessions[T](self, request: ListSessions | SignalSession, reply_type: type[T]) -> T | None:
        """Returns None if no running process has had a login. Raises Refused."""
        if self._link_with_sessions is None or self._link_with_sessions.is_closed:
            return None
        with suppress(ProcessExited):
            return cast(T, await self._link_with_sessions.call(request, reply_type))
        return None

    async def close_for_shutdown(self) -> None:
        """Refuses logins, and returns when all sessions have ended and their locks are released."""
        self._is_stopping = True
        await self._drain_sessions(STOPPING)

    async def _drain_sessions(self, reason: str) -> None:
        if self._link_with_sessions is None:
            return
        drain_s = self._host.boot.config.supervise.drain_ms / 1000
        order = DrainSessions(reason, TRANSACTIONS_SHARE * drain_s, COMMITS_SHARE * drain_s)
        with suppress(Refused):  # the sessions have ended with their process
            await self._link_with_sessions.call(order, None)
