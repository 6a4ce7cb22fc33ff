"""Runs the admin HTTP server: uvicorn on a given socket, without its polling loop. Does I/O.

Invariant: an idle server costs nothing: uvicorn's own main loop wakes ten times a second, so only its start and its
shutdown are used here and the caller decides how long to serve. Connections and their request heads are bounded.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
import time
from functools import partial

import uvicorn
from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send
from uvicorn.protocols.http.h11_impl import H11Protocol

from nodedb_node import log
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.files import WatchedFiles

CONNECTIONS_MAX = 128
REQUEST_HEAD_BYTES_MAX = 16 << 10
KEEP_ALIVE_SECONDS = 75
SHUTDOWN_SECONDS = 1
CIPHERS = "ECDHE+AESGCM:ECDHE+CHACHA20"  # for TLS 1.2; all TLS 1.3 ciphers are acceptable


class HttpConnection(H11Protocol):
    """One HTTP connection. When there are too many, the oldest idle one is closed, which may be the new one.

    uvicorn's own limit refuses requests, including health checks, and counts silent connections, which it never times
    out. Anyone who can reach the port could then make the node look unready.
    """

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        super().connection_made(transport)
        self.made_ns = time.monotonic_ns()
        if len(self.connections) > CONNECTIONS_MAX:
            idle = [one for one in self.connections if isinstance(one, HttpConnection) and one.idle]
            min(idle, key=lambda one: one.made_ns, default=self).shutdown()

    @property
    def idle(self) -> bool:
        return not self.transport.is_closing() and (self.cycle is None or self.cycle.response_complete)


async def _serve_request(application: ASGIApp, scope: Scope, receive: Receive, send: Send) -> None:
    """Answers 503 if the shutdown cancels the request, which uvicorn would report as a defect."""
    has_begun = False

    async def note_and_send(message: Message) -> None:
        nonlocal has_begun
        has_begun = True
        await send(message)

    try:
        await application(scope, receive, note_and_send)
    except asyncio.CancelledError:
        if not has_begun:
            text = "the node is stopping; the request may have taken effect\n"
            await PlainTextResponse(text, 503, {"retry-after": "1"})(scope, receive, send)


class AdminServer:
    """Serves one application from start() to stop()."""

    def __init__(self, application: ASGIApp, listening: socket.socket, cert: str = "", key: str = "") -> None:
        self._cert, self._key = cert, key
        self._files = WatchedFiles([cert, key])
        self._listening = listening
        self._server = uvicorn.Server(
            uvicorn.Config(
                partial(_serve_request, application),
                http=HttpConnection,
                ws="none",
                lifespan="off",
                interface="asgi3",
                log_config=None,
                access_log=False,
                proxy_headers=False,
                server_header=False,
                date_header=False,
                timeout_keep_alive=KEEP_ALIVE_SECONDS,
                timeout_graceful_shutdown=SHUTDOWN_SECONDS,
                h11_max_incomplete_event_size=REQUEST_HEAD_BYTES_MAX,
                ssl_certfile=cert or None,
                ssl_keyfile=key or None,
                ssl_ciphers=CIPHERS,
            )
        )

    async def start(self) -> None:
        """Starts accepting connections."""
        config = self._server.config
        if self._cert:
            self._validate_certificate()
        config.load()
        if config.ssl is not None:
            config.ssl.minimum_version = ssl.TLSVersion.TLSv1_2
        self._server.lifespan = config.lifespan_class(config)
        await self._server.startup(sockets=[self._listening])

    def reload_certificate(self) -> None:
        """Reloads the certificate if its files have changed. Open connections keep the old one."""
        context = self._server.config.ssl
        if context is None or not self._files.changed():
            return
        try:
            self._validate_certificate()
        except StartError as error:
            log.error("certificate cannot be used; keeping the previous one", reason=error)
            return
        context.load_cert_chain(self._cert, self._key)
        log.info("certificate read again", file=self._cert)

    def _validate_certificate(self) -> None:
        """Raises StartError unless the certificate and key load. Uses a scratch context, because a failed load would
        leave the live context with no usable certificate."""
        try:
            ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(self._cert, self._key, password=lambda: "")
        except (OSError, ssl.SSLError) as error:
            line = f"[http] TLS cannot be served with {self._cert} and {self._key}: {error}"
            raise StartError(ExitCode.CONFIG, line) from error

    async def stop(self) -> None:
        """Lets running requests finish, for a limited time, and closes all connections."""
        await self._server.shutdown(sockets=[self._listening])
