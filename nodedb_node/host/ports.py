"""Ports of the node, held by the supervisor for its whole life. Does I/O.

Invariant: a port is taken by an exclusive bind first, so another program that listens there (with SO_REUSEPORT too)
is noticed; the same socket then lets the node's own processes bind beside it, and never listens itself. So a port
cannot be lost while the worker that serves it is restarted, and port 0 means one free port for all.
"""

import errno
import os
import socket
import time
from collections.abc import Callable
from contextlib import suppress

from nodedb_node.config import Config
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.host.boot import NodePorts

BACKLOG = 1024
# The kernel may still be closing the sockets of a node that was killed a moment ago.
PATIENCE_S = 1.0
KILLED_PATIENCE_S = 10.0
RETRY_S = 0.02
KEEPALIVE_PROBES = 3


class PortReservation:
    """The node's ports; close() gives them back."""

    def __init__(self, config: Config, workers: int, killed: bool = False) -> None:
        """killed: the previous run was killed, so its processes may still hold the ports."""
        self.lanes: list[socket.socket] = []  # each process's UDP socket
        self._sockets: list[socket.socket] = []
        self._patience = time.monotonic() + (KILLED_PATIENCE_S if killed else PATIENCE_S)
        take = self._reserve_port
        try:
            clients = take(config.clients_bind, config.clients.port, "clients", "--port or [clients] port")
            host, knob = config.clients_bind, "--worker-port or [clients] worker_port"
            of_workers = self._reserve_consecutive(host, config.clients.worker_port, workers, knob)
            tls, tls_workers = self._reserve_tls_ports(config, workers)
            http = take(config.http_bind, config.http.port, "http", "--http-port or [http] port")
            sql = take(config.sql_bind, config.sql.port, "SQL", "[sql] port") if config.sql.port else 0
            if sentinel := config.clients.sentinel_port:
                take(config.clients_bind, sentinel, "Sentinel", "[clients] sentinel_port")
            lanes = self._bind_peer_udp_sockets(config, workers)
        except StartError:
            self.close()
            raise
        self.ports = NodePorts(
            clients_host=config.clients_bind,
            clients=clients,
            workers=of_workers,
            http_host=config.http_bind,
            http=http,
            peers_host=config.peers_bind,
            peers=lanes,
            tls=tls,
            tls_workers=tls_workers,
            sql_host=config.sql_bind,
            sql=sql,
            sentinel=sentinel,
        )

    def _bind_peer_udp_sockets(self, config: Config, workers: int) -> list[int]:
        """Binds a UDP socket for each process, and returns the ports."""
        peers = config.peers
        self._bind_lane(config.peers_bind, peers.port, "control's lane", "--peer-port or [peers] port")
        for i in range(workers):
            port = peers.worker_port + i if peers.worker_port else 0
            self._bind_lane(config.peers_bind, port, f"lane of worker {i}", "--peer-worker-port or [peers] worker_port")
        return [int(lane.getsockname()[1]) for lane in self.lanes]

    def _bind_lane(self, host: str, port: int, what: str, knob: str) -> None:
        self.lanes.append(self._bind_when_free(_bind_udp_socket, host, port, what, knob))

    def _reserve_consecutive(self, host: str, first: int, workers: int, knob: str) -> list[int]:
        """Reserves a port for each worker, from `first` on, or any free ports if `first` is 0."""
        return [self._reserve_port(host, first + i if first else 0, f"worker {i}", knob) for i in range(workers)]

    def _reserve_tls_ports(self, config: Config, workers: int) -> tuple[int, list[int]]:
        """Reserves the shared and per-worker TLS ports, if TLS is offered beside the plain ports."""
        clients = config.clients
        if clients.tls != "both":
            return 0, []
        shared = self._reserve_port(config.clients_bind, clients.tls_port, "clients, TLS", "[clients] tls_port")
        return shared, self._reserve_consecutive(
            config.clients_bind, clients.tls_worker_port, workers, "[clients] tls_worker_port"
        )

    def _reserve_port(self, host: str, port: int, what: str, knob: str) -> int:
        held = self._bind_when_free(_bind, host, port, what, knob)
        self._sockets.append(held)
        return int(held.getsockname()[1])

    def _bind_when_free(
        self, bind: Callable[[str, int], socket.socket | None], host: str, port: int, what: str, knob: str
    ) -> socket.socket:
        if port > 65535:
            raise StartError(ExitCode.CONFIG, f"port {port} ({what}) does not exist; choose a lower one with {knob}")
        while (held := bind(host, port)) is None:
            if time.monotonic() > self._patience:
                raise _port_in_use_error(host, port, what, knob)
            time.sleep(RETRY_S)
        return held

    def close(self) -> None:
        for held in (*self._sockets, *self.lanes):
            held.close()
        self._sockets.clear()
        self.lanes.clear()


def _bind(host: str, port: int) -> socket.socket | None:
    """Returns a socket that shares its port only with SO_REUSEPORT sockets, or None if the port is in use.

    It starts with SO_REUSEADDR, so that an earlier run's connections in TIME_WAIT are no obstacle. That also lets it
    share the port with a non-listening socket, such as a client's, which the second bind detects.
    """
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    held = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_CLOEXEC)
    try:
        held.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        held.bind((host, port))
        held.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 0)
        held.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        _make_port_exclusive(family, host, held.getsockname()[1])
    except OSError as error:
        held.close()
        if error.errno == errno.EADDRINUSE:
            return None
        raise _bind_error(error, host, port) from error
    return held


def _make_port_exclusive(family: int, host: str, port: int) -> None:
    """Keeps other SO_REUSEADDR sockets off the port. The kernel admits them until a socket binds without that option,
    or listens. Only listening works while closed connections of another server, such as Redis, remain."""
    with socket.socket(family, socket.SOCK_STREAM | socket.SOCK_CLOEXEC) as second:
        second.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        try:
            second.bind((host, port))
        except OSError as error:
            if error.errno != errno.EADDRINUSE or not _has_closed_connections(port):
                raise
            open_listening_socket(host, port).close()


def _has_closed_connections(port: int) -> bool:
    """Whether the kernel keeps connections on this port that no process has any more: these have no inode."""
    for table in ("/proc/net/tcp", "/proc/net/tcp6"):
        with suppress(OSError), open(table) as lines:
            if any(row[1].endswith(f":{port:04X}") and row[9] == "0" for row in map(str.split, lines)):
                return True
    return False


def _bind_udp_socket(host: str, port: int) -> socket.socket | None:
    """A bound UDP socket, None when the port is in use; a child of a killed node may still have it."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    lane = socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK)
    try:
        lane.bind((host, port))
    except OSError as error:
        lane.close()
        if error.errno == errno.EADDRINUSE:
            return None
        raise _bind_error(error, host, port) from error
    return lane


def _port_in_use_error(host: str, port: int, what: str, knob: str) -> StartError:
    line = f"port {port} ({what}) on {host} is in use; stop the program that uses it, or choose another with {knob}"
    return StartError(ExitCode.UNAVAILABLE, line)


def _bind_error(error: OSError, host: str, port: int) -> StartError:
    if error.errno == errno.EACCES:
        return StartError(ExitCode.CONFIG, f"port {port} on {host} needs privileges; choose one above 1023")
    reason = os.strerror(error.errno) if error.errno and error.errno > 0 else str(error)
    return StartError(
        ExitCode.UNAVAILABLE, f"cannot listen on {host}: {reason}; give an address of this host with --bind"
    )


def open_listening_socket(host: str, port: int) -> socket.socket:
    """A listening socket on one of the node's ports, for the process that serves it."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    listening = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK)
    listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
    listening.bind((host, port))
    listening.listen(BACKLOG)
    return listening


def enable_tcp_keepalive(listening: socket.socket, idle_s: int) -> None:
    """Enables TCP keepalive for new connections, unless `idle_s` is 0. They are probed after `idle_s` of silence, and
    closed after as long again without a reply."""
    if idle_s:
        listening.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        listening.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, idle_s)
        listening.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, max(1, idle_s // KEEPALIVE_PROBES))
        listening.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, KEEPALIVE_PROBES)
