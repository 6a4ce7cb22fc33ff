"""Ends the sessions of the PostgreSQL port in stages, each harsher than the last. Does I/O: it waits.

Invariant: a client that reads its replies learns the outcome of each commit, or is told that it is unknown.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Any, Protocol

from nodedb_node import log
from workers.engines.sql.errors import SqlError
from workers.engines.sql.wire import DrainSessions

INTERRUPT_AGAIN_S = 0.1  # a cancellation ends only the wait that is under way


class DrainedClient(Protocol):
    def end_after_transaction(self, farewell: SqlError) -> None: ...
    def interrupt_transaction(self) -> None: ...
    def abandon(self, farewell: SqlError) -> None: ...


async def drain_sessions(clients: Mapping[asyncio.Task[Any], DrainedClient], order: DrainSessions) -> None:
    """Returns when the tasks of these clients have ended, which roll back and release their locks last."""
    if not clients:
        return
    now = asyncio.get_running_loop().time
    abandon_at_s = now() + order.commits_s
    farewell = SqlError("57P01", order.reason)
    for client in clients.values():
        client.end_after_transaction(farewell)
    _, running = await asyncio.wait(clients, timeout=order.transactions_s)
    if running and order.transactions_s:
        log.warning("unfinished SQL transactions are rolled back", sessions=len(running))
    while running and now() < abandon_at_s:
        for task in running:
            clients[task].interrupt_transaction()
        _, running = await asyncio.wait(running, timeout=INTERRUPT_AGAIN_S)
    if running:
        log.warning("SQL sessions are cut: their clients may miss replies", sessions=len(running))
        for task in running:
            clients[task].abandon(farewell)
        await asyncio.wait(running)
