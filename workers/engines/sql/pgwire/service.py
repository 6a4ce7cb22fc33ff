"""Opens the SQL port in the SQL process at the address that the worker gives, and closes it when the process ends.
Does I/O: it listens.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any

from nodedb_node import log
from nodedb_node.host.inboxes import wait_for_other_processes
from nodedb_node.host.ports import enable_tcp_keepalive, open_listening_socket
from workers.engines.sql.database import to_sql_error
from workers.engines.sql.errors import SqlError
from workers.engines.sql.pgwire.balancer import ConnectionCounts
from workers.engines.sql.pgwire.catalog import CatalogCache
from workers.engines.sql.pgwire.dispatch import Dispatcher
from workers.engines.sql.pgwire.live_facts import Connection, FactSource
from workers.engines.sql.pgwire.pids import SessionNumbers
from workers.engines.sql.pgwire.scram import ScramExchange
from workers.engines.sql.pgwire.server import Server
from workers.engines.sql.pgwire.tls import Certificate
from workers.engines.sql.schema.table import Command
from workers.engines.sql.session.session import Session
from workers.engines.sql.session.state import SessionBackend
from workers.engines.sql.txn.marks import KeyClient
from workers.engines.sql.wire import Authenticate, AuthResult, MayRun, PortConfig, SignalOutcome, SignalSession
from workers.sidecar.link import Link, Refused

NONCE_BYTES = 18


class PortBackend:
    """What the port's connections need from their process and its worker. Methods raise SqlError."""

    def __init__(self, node: SessionBackend, link: Link, numbers: SessionNumbers) -> None:
        self._node = node
        self._link = link
        self._numbers = numbers
        self._catalogs = CatalogCache()

    async def log_in(
        self, user: str, database: str, password: str | ScramExchange | None, connection: Connection
    ) -> Dispatcher | ScramExchange | None:
        credential = password.proof if isinstance(password, ScramExchange) else password
        request = Authenticate(user, credential, connection.client_host, connection.is_local, database)
        try:
            result: AuthResult = await self._link.call(request, AuthResult)
        except Refused as error:
            raise SqlError("57P03", str(error)) from None
        if result.refused:
            raise SqlError(*result.refused)
        if not result.user:
            return ScramExchange(result.scram, secrets.token_bytes(NONCE_BYTES)) if result.scram else None
        if isinstance(password, ScramExchange):
            password.signature = result.scram
        facts = FactSource(
            result.user, connection, self._numbers, self._call_worker, self._read_keys, database, result.database
        )
        session = Session(self._node, result.user.encode(), result.database)
        session.pid = connection.pid
        return Dispatcher(result.user, database, session, self._catalogs, facts)

    async def is_administrator(self, user: str) -> bool:
        """Whether the user may end the sessions of others."""
        return not await self._node.may_run(MayRun(user.encode(), [(b"client", b"kill", b"id", b"1")]))

    async def forward_cancel(self, request: SignalSession) -> None:
        with suppress(Refused):  # the protocol has no reply to a cancel request
            await self._link.call(request, SignalOutcome)

    async def _call_worker(self, request: Any, reply_type: Any) -> Any:
        try:
            return await self._link.call(request, reply_type)
        except Refused as error:
            raise to_sql_error(error) from None

    async def _read_keys(self, commands: Sequence[Command]) -> list[Any]:
        keys = KeyClient(self._node.connections)
        try:
            return await keys.call(commands)
        finally:
            keys.release()


@asynccontextmanager
async def serve_port(node: SessionBackend, link: Link, door: PortConfig) -> AsyncIterator[Server]:
    """Serves the PostgreSQL port within the context."""
    certificate = Certificate(door.clients)
    numbers = SessionNumbers(door.node, door.worker, len(door.inboxes), secrets.randbits(32))
    backend = PortBackend(node, link, numbers)
    only, login_s = door.clients.tls == "only", door.clients.auth_ms / 1000
    counts = ConnectionCounts(door.counts_fd, door.worker, len(door.inboxes))
    server = Server(
        backend.log_in,
        door.connections_max,
        login_s,
        certificate.context,
        only,
        counts,
        numbers,
        backend.forward_cancel,
        backend.is_administrator,
    )
    listening = open_listening_socket(door.host, door.port)
    enable_tcp_keepalive(listening, door.clients.keepalive_s)
    if door.starts_with_others:
        await wait_for_other_processes(lambda: len(counts.read()) == len(door.inboxes) or link.is_closed)
    server.start(listening, door.inboxes)
    log.info("PostgreSQL's clients are served", port=door.port)
    watching = asyncio.create_task(server.watch_revocations(certificate.revoked))
    reporting = asyncio.create_task(server.activity.report_to(link))
    try:
        yield server
    finally:
        watching.cancel()
        reporting.cancel()
        server.stop()
