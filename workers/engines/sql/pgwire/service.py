"""Opens the SQL port in the SQL process at the address that the worker gives, and closes it when the process ends.
Does I/O: it listens.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from nodedb_node import log
from nodedb_node.host.ports import enable_tcp_keepalive, open_listening_socket
from workers.engines.sql.errors import SqlError
from workers.engines.sql.pgwire.balancer import ConnectionCounts
from workers.engines.sql.pgwire.catalog import CatalogCache
from workers.engines.sql.pgwire.dispatch import Dispatcher
from workers.engines.sql.pgwire.server import Server
from workers.engines.sql.pgwire.tls import Certificate
from workers.engines.sql.session.session import Session
from workers.engines.sql.session.state import SessionBackend
from workers.engines.sql.wire import Authenticate, AuthResult, CancelStatement, PortConfig
from workers.sidecar.link import Link, Refused


@asynccontextmanager
async def serve_port(node: SessionBackend, link: Link, door: PortConfig) -> AsyncIterator[Server]:
    """Serves the PostgreSQL port within the context."""
    catalogs, certificate = CatalogCache(), Certificate(door.clients)

    async def log_in_client(
        user: str, database: str, password: str | None, address: str, local: bool
    ) -> Dispatcher | None:
        try:
            told: AuthResult = await link.call(Authenticate(user, password, address, local), AuthResult)
        except Refused as error:
            raise SqlError("57P03", str(error)) from None
        if told.refused:
            raise SqlError(*told.refused)
        return Dispatcher(told.user, database, Session(node, told.user.encode()), catalogs) if told.user else None

    async def route_cancel(key: bytes) -> None:
        if not server.cancel(key):
            with suppress(Refused):  # the protocol has no reply to a cancel request
                await link.call(CancelStatement(key), int)

    only, login_s = door.clients.tls == "only", door.clients.auth_ms / 1000
    counts = ConnectionCounts(door.counts_fd, door.worker, len(door.inboxes))
    server = Server(log_in_client, door.connections_max, login_s, certificate.context, only, counts, route_cancel)
    listening = open_listening_socket(door.host, door.port)
    enable_tcp_keepalive(listening, door.clients.keepalive_s)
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
