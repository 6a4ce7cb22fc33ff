"""A worker's listening sockets for clients, and the certificates of its TLS ports. Does I/O.

Invariant: the ports come from BootParams, and each speaks either TLS or plain text. Certificates and revocation lists
are checked once a second and reloaded when a file has changed. Open connections keep their certificates unless a new
list revokes them. Unusable files change nothing.

A connection is balanced only when it is accepted, and a load balancer may cut it while /readyz does not answer. So
while the node starts, those of the shared ports stay in the kernel's queue until all processes run, or for
START_WAIT_S.
"""

import asyncio
import socket
from collections.abc import Callable
from typing import Any

from nodedb_node import log
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.files import WatchedFiles
from nodedb_node.host.boot import BootParams
from nodedb_node.host.inboxes import wait_for_other_processes
from nodedb_node.host.ports import enable_tcp_keepalive
from nodedb_node.native import engine as native
from nodedb_node.native import tls
from nodedb_node.native.engine import Engine

LOOK_S = 1.0
BACKLOG = 4096


class Listeners:
    """The listening sockets of one worker. Raises StartError if the configured TLS certificate cannot be used."""

    def __init__(self, boot: BootParams, engine: Engine, metrics: Any, loop: asyncio.AbstractEventLoop) -> None:
        self._boot, self._engine, self._metrics, self._loop = boot, engine, metrics, loop
        self._opening: asyncio.Task[None] | None = None
        self._clients = clients = boot.config.clients
        self._files = WatchedFiles([clients.tls_cert, clients.tls_key, clients.tls_ca, clients.tls_crl])
        if clients.tls == "off":
            return
        for worker, port in enumerate(boot.ports.tls_workers or boot.ports.workers):
            tls.set_advertised_address(engine, worker, port)
        try:
            self._load_certificates()
        except tls.TlsError as error:
            raise StartError(ExitCode.CONFIG, f"[clients] TLS cannot be served: {error}") from error
        loop.call_later(LOOK_S, self._reload_certificates)

    def listen(self, are_others_running: Callable[[], bool]) -> None:
        """Opens the ports for clients."""
        ports, own = self._boot.ports, self._boot.worker
        first = tls.LISTEN_TLS if self._clients.tls == "only" else 0
        shared = {native.PORT_SHARED | first: self._open_port(ports.clients)}
        self._accept({native.PORT_WORKER | first: self._open_port(ports.workers[own])})
        if ports.tls_workers:
            shared[native.PORT_SHARED | tls.LISTEN_TLS] = self._open_port(ports.tls)
            self._accept({native.PORT_WORKER | tls.LISTEN_TLS: self._open_port(ports.tls_workers[own])})
        for name, kind in (("clients", first), ("tls", tls.LISTEN_TLS)):
            if len(inboxes := self._boot.inboxes.get(name, [])) > 1:
                self._engine.share_clients(inboxes, native.PORT_SHARED | kind)
        if self._boot.generation > 1 or are_others_running():
            self._accept(shared)
        else:
            self._opening = self._loop.create_task(self._accept_later(shared, are_others_running))

    def stop_opening(self) -> None:
        """Closes the ports that the engine has not been given yet."""
        if self._opening is not None:
            self._opening.cancel()

    async def _accept_later(self, sockets: dict[int, socket.socket], are_running: Callable[[], bool]) -> None:
        try:
            await wait_for_other_processes(are_running)
            self._accept(sockets)
        finally:
            for sock in sockets.values():
                sock.close()

    def _accept(self, sockets: dict[int, socket.socket]) -> None:
        """Gives the engine these listening sockets, by their kind of port."""
        for kind, sock in sockets.items():
            self._engine.listen(sock.detach(), kind)

    def _open_port(self, port: int) -> socket.socket:
        host = self._boot.ports.clients_host
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        sock = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        enable_tcp_keepalive(sock, self._clients.keepalive_s)
        sock.bind((host, port))
        sock.listen(BACKLOG)
        return sock

    def _load_certificates(self) -> tls.LoadedCertificates:
        shown = tls.load_certificates(self._engine, self._clients)
        self._metrics.tls_not_after, self._metrics.tls_lists_end = shown.ends_s, shown.lists_end_s
        return shown

    def _reload_certificates(self) -> None:
        self._loop.call_later(LOOK_S, self._reload_certificates)
        if not self._files.changed():
            return
        try:
            shown = self._load_certificates()
            log.info("certificate read again", **shown._asdict())
        except tls.TlsError as error:
            log.error("certificate cannot be used; keeping the previous one", reason=error)
