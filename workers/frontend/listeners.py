"""A worker's listening sockets for clients, and the certificates of its TLS ports. Does I/O.

Invariant: the ports come from BootParams, and each speaks either TLS or plain text. Certificates and revocation lists
are checked once a second and reloaded when a file has changed. Open connections keep their certificates unless a new
list revokes them. Unusable files change nothing.
"""

import asyncio
import socket
from typing import Any

from nodedb_node import log
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.files import WatchedFiles
from nodedb_node.host.boot import BootParams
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

    def listen(self) -> None:
        """Opens the ports for clients."""
        ports, own = self._boot.ports, self._boot.worker
        first = tls.LISTEN_TLS if self._clients.tls == "only" else 0
        self._open_port(ports.clients, native.PORT_SHARED | first)
        self._open_port(ports.workers[own], native.PORT_WORKER | first)
        if ports.tls_workers:
            self._open_port(ports.tls, native.PORT_SHARED | tls.LISTEN_TLS)
            self._open_port(ports.tls_workers[own], native.PORT_WORKER | tls.LISTEN_TLS)
        for name, kind in (("clients", first), ("tls", tls.LISTEN_TLS)):
            if len(inboxes := self._boot.inboxes.get(name, [])) > 1:
                self._engine.share_clients(inboxes, native.PORT_SHARED | kind)

    def _open_port(self, port: int, kind: int) -> None:
        host = self._boot.ports.clients_host
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        sock = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        enable_tcp_keepalive(sock, self._clients.keepalive_s)
        sock.bind((host, port))
        sock.listen(BACKLOG)
        self._engine.listen(sock.detach(), kind)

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
