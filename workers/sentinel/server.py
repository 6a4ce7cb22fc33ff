"""The connections of the Sentinel port. Does I/O: sockets, TLS and the clock.

Invariant: the rules of admission are those of [clients], and no client can hold the worker's loop or fill its memory.
With `tls = "both"` the one port serves both kinds of client, which differ in their first byte.
"""

from __future__ import annotations

import asyncio
import itertools
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field

from cryptography import x509

from nodedb_node import log
from nodedb_node.clocks.system import wall_ms
from nodedb_node.config import ClientsSection
from nodedb_node.errors import Kind
from nodedb_node.native.scanner import CommandScanner, ProtocolError
from nodedb_node.routing.view import advertised_host
from workers import resp
from workers.acl.access import PROTECTED, AccessControl, ClientDescription
from workers.engines.sql.pgwire.tls import Certificate
from workers.sentinel.conversation import SentinelSession, allows_anonymous_access
from workers.sentinel.discovery import MasterSwitch, TopologyView
from workers.sentinel.replies import ClientContext
from workers.tasks import Tasks

COMMAND_BYTES_MAX = 32 << 10
UNREAD_BYTES_MAX = 1 << 20  # a subscriber with more unread output is disconnected
READ_BYTES = 4096
TLS_HANDSHAKE = b"\x16"
ACCEPT_AGAIN_S = 0.1  # pause before accepting again after the file descriptors ran out


@dataclass(eq=False)
class Connection:
    """A client that has passed the handshake."""

    conversation: SentinelSession
    writer: asyncio.StreamWriter
    certificate: x509.Certificate | None
    opened_s: float = field(default_factory=time.monotonic)


class _StreamProtocol(asyncio.StreamReaderProtocol):
    def connection_lost(self, exc: Exception | None) -> None:
        """Treats a broken connection as a closed one. asyncio would keep the error in a future that nobody may await,
        and an exception that is never retrieved stops the worker."""
        super().connection_lost(None)


class Server:
    """Serves a listening socket."""

    def __init__(
        self, clients: ClientsSection, connections_max: int, access: AccessControl, view: Callable[[], TopologyView]
    ) -> None:
        self._clients, self._connections_max, self._access, self._view = clients, connections_max, access, view
        self._certificate = Certificate(clients, "Sentinel")
        self.listening: socket.socket | None = None
        self._numbers = itertools.count(1)
        self._tasks = Tasks()
        self._connections: set[Connection] = set()
        self._handshakes = asyncio.Semaphore(clients.tls_handshakes_max)

    def listen(self, listening: socket.socket) -> None:
        """Takes over the socket, and accepts its connections until stop_listening."""
        self.listening = listening
        asyncio.get_event_loop().add_reader(listening.fileno(), self._accept, listening)

    def stop_listening(self) -> None:
        if self.listening is not None:
            asyncio.get_event_loop().remove_reader(self.listening.fileno())
            self.listening.close()
            self.listening = None

    def _accept(self, listening: socket.socket) -> None:
        try:
            sock, _ = listening.accept()
        except BlockingIOError:
            return
        except OSError:
            loop = asyncio.get_running_loop()
            loop.remove_reader(listening.fileno())
            loop.call_later(ACCEPT_AGAIN_S, self._resume_accepting, listening)
            return
        sock.setblocking(False)
        self._tasks.start(self._serve_client(sock))

    def _resume_accepting(self, listening: socket.socket) -> None:
        if self.listening is listening:
            self.listen(listening)

    def announce_master_switch(self, switch: MasterSwitch) -> None:
        for one in self._connections:
            if one.writer.is_closing() or not one.conversation.subscriptions:
                continue
            if one.writer.transport.get_write_buffer_size() > UNREAD_BYTES_MAX:
                one.writer.transport.abort()
            elif messages := one.conversation.switch_master_messages(switch):
                one.writer.write(messages)

    def close_unauthorized(self) -> None:
        """Closes connections that have not logged in in time, or whose certificate is revoked."""
        overdue_s = time.monotonic() - self._clients.auth_ms / 1000 if self._clients.auth_ms else 0
        for one in self._connections:
            is_overdue = one.opened_s < overdue_s and not one.conversation.authenticated
            is_revoked = one.certificate is not None and self._certificate.revoked(one.certificate)
            if is_overdue or is_revoked:
                one.writer.transport.abort()

    def close_user_connections(self, name: bytes) -> None:
        for one in self._connections:
            if one.conversation.user == name:
                one.writer.transport.abort()

    def close_connections_older_than(self, seconds: float) -> None:
        """Closes the connections older than `seconds`, except those of subscribers."""
        before_s = time.monotonic() - seconds
        for one in self._connections:
            if one.opened_s < before_s and not one.conversation.subscriptions:
                one.writer.close()

    async def _serve_client(self, sock: socket.socket) -> None:
        try:
            with sock, suppress(OSError):  # the client has gone, is too slow, or has failed the handshake
                if refusal := self._admission_error(sock):
                    sock.send(b"" if self._clients.tls == "only" else refusal)
                else:
                    await self._run_connection(sock)
        except Exception as error:  # noqa: BLE001 - one client must not end the worker
            log.exception("a connection of the Sentinel port failed", error=error)

    def _admission_error(self, sock: socket.socket) -> bytes:
        address = advertised_host("", sock.getpeername()[0])
        is_local = address == "::1" or address.startswith("127.")
        if self._clients.protected_mode and not is_local and allows_anonymous_access(self._access):
            return PROTECTED.encode()
        return resp.error(Kind.MAXCLIENTS.value) if len(self._tasks) > self._connections_max else b""

    async def _run_connection(self, sock: socket.socket) -> None:
        address, local_host = sock.getpeername()[0], advertised_host("", sock.getsockname()[0])
        tls = self._clients.tls == "only"
        if self._clients.tls == "both":
            async with asyncio.timeout(self._clients.auth_ms / 1000 or None):
                await _wait_readable(sock)
            tls = sock.recv(1, socket.MSG_PEEK) == TLS_HANDSHAKE
        reader, writer = await self._open_streams(sock, tls)
        shown = writer.get_extra_info("ssl_object").getpeercert(binary_form=True) if tls else None

        def client() -> ClientDescription:
            return ClientDescription(address, f"addr={address}", wall_ms())

        asker = ClientContext(self._clients.sentinel_name, tls, local_host)
        conversation = SentinelSession(next(self._numbers), asker, self._access, self._view, client)
        connection = Connection(conversation, writer, x509.load_der_x509_certificate(shown) if shown else None)
        self._connections.add(connection)
        try:
            await _serve_commands(conversation, reader, writer)
            writer.close()
            async with asyncio.timeout(self._clients.deadline_ms / 1000):
                await writer.wait_closed()
        finally:
            self._connections.discard(connection)
            writer.transport.abort()

    async def _open_streams(self, sock: socket.socket, tls: bool) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Wraps the socket in asyncio streams, with a TLS handshake if needed. The transport takes over its
        descriptor."""
        loop, reader = asyncio.get_running_loop(), asyncio.StreamReader(READ_BYTES)
        protocol = _StreamProtocol(reader)
        if not tls:
            transport, _ = await loop.connect_accepted_socket(lambda: protocol, socket.socket(fileno=sock.detach()))
        elif (context := self._certificate.context()) is None:
            raise ConnectionAbortedError("the certificate cannot be used")
        else:
            seconds = self._clients.tls_handshake_ms / 1000
            async with self._handshakes:
                transport, _ = await loop.connect_accepted_socket(
                    lambda: protocol, socket.socket(fileno=sock.detach()), ssl=context, ssl_handshake_timeout=seconds
                )
        return reader, asyncio.StreamWriter(transport, protocol, reader, loop)


async def _serve_commands(
    conversation: SentinelSession, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Answers one command in each round of the loop, so that the worker's other clients do not wait for a pipeline."""
    scanner = CommandScanner(COMMAND_BYTES_MAX)
    while not conversation.closing:
        try:
            argv = scanner.next(conversation.authenticated)
        except ProtocolError as error:
            reply, conversation.closing = resp.error(f"ERR {error}"), True
        else:
            if argv is None:
                scanner.feed(data := await reader.read(READ_BYTES))
                conversation.closing = not data
            reply = await conversation.handle_command(argv) if argv else b""
        if writer.is_closing():
            return
        if reply:
            writer.write(reply)
            await writer.drain()
        await asyncio.sleep(0)


async def _wait_readable(sock: socket.socket) -> None:
    loop, ready = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(sock.fileno(), ready.set)
    try:
        await ready.wait()
    finally:
        loop.remove_reader(sock.fileno())
