"""Falls back to TCP for peers that do not answer over UDP (csrc/net/tunnel.h). Does I/O: sockets and timers.

A tunnel connects the TCP ports with the numbers of the two UDP ports, so a peer has one address on both, and a pair has
one tunnel whichever side dials. Datagrams still go by UDP too. Small ones may pass where QUIC's do not, so only a
handshake answers a dial, a stalled session gets a tunnel too, and probes of full size show when UDP works again.

Invariant: a tunnel only carries datagrams, so QUIC and the failure detector authenticate its peer as on UDP. Tunnels
that neither of them uses are bounded in number and time.
"""

import asyncio
import socket
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from nodedb_node import log
from nodedb_node.native.udp import Address, UdpSocket
from nodedb_node.transport.carrier import NetworkPath
from nodedb_node.transport.peer_port import MAGIC, RESET_ON_CLOSE

TICK_S = 0.5
SILENCE_S = 2.0  # a peer that leaves UDP unanswered for this long is dialled by TCP
STALL_S, STALL_ROUND_TRIPS = 1.0, 8  # so is one that leaves data unacknowledged for the sum of these
CONNECT_S = 3.0
WANTED_S = 300.0  # longer than the failure detector takes to probe every node of a large cluster
UNUSED_S, UNUSED_MAX = 10.0, 64
STALLED_MS = 5_000  # TCP's back-off would keep a link down for long after a partition, so a stalled tunnel ends
NEVER = float("-inf")


@dataclass
class Contact:
    """What this process has sent to one address, and heard from it."""

    sent_s: float
    heard_s: float = NEVER
    silent_since_s: float | None = None
    awaits_handshake: bool = False


@dataclass
class Tunnel:
    connection: socket.socket
    native: Any  # nd_tunnel
    opened_s: float
    used_s: float
    hears_udp_s: float = NEVER
    peer_hears_udp_s: float = NEVER


class Tunnels:
    def __init__(
        self, loop: asyncio.AbstractEventLoop, udp: UdpSocket, paths: Callable[[], Collection[NetworkPath]]
    ) -> None:
        """paths: returns the paths of the authenticated connections."""
        self.in_use: frozenset[Address] = frozenset()  # the sessions that depend on a tunnel
        self._loop, self._udp, self._paths = loop, udp, paths
        self._contacts: dict[Address, Contact] = {}
        self._tunnels: dict[Address, Tunnel] = {}
        self._dials: dict[Address, asyncio.Task[None]] = {}
        self._timer: asyncio.TimerHandle | None = None

    def on_sent(self, address: Address, is_dial: bool) -> None:
        """Notes a dial or a datagram. A datagram to a peer that was just heard may be a reply, which gets none."""
        now_s = self._loop.time()
        contact = self._contacts.setdefault(address, Contact(now_s))
        contact.sent_s = now_s
        contact.awaits_handshake |= is_dial
        if contact.silent_since_s is None and (is_dial or now_s - contact.heard_s > TICK_S):
            contact.silent_since_s = now_s
            self._schedule_tick()

    def on_heard(self, address: Address, is_handshake: bool) -> None:
        if contact := self._contacts.get(address):
            contact.heard_s = self._loop.time()
            if is_handshake or not contact.awaits_handshake:
                contact.silent_since_s, contact.awaits_handshake = None, False

    def doubles_datagrams_of(self, address: Address) -> bool:
        """Whether the peer's datagrams may arrive twice, by UDP and by a tunnel."""
        return address in self._tunnels

    def dial_stalled_peers(self) -> None:
        """Opens tunnels for the sessions whose data does not arrive. The owner calls it periodically."""
        for path in self._paths():
            if path.stalled_s > STALL_S + STALL_ROUND_TRIPS * path.rtt_s:
                self._start_dial(path.address)

    def accept(self, connection: socket.socket) -> None:
        """Takes over a connection whose unread bytes begin with MAGIC."""
        with connection, suppress(OSError):
            connection.recv(len(MAGIC))
            connection.send(MAGIC)
            self._attach(connection)
        for address in self._unused(self._sessions())[:-UNUSED_MAX]:
            self._close(address)

    def close(self) -> None:
        for pending in (self._timer, *self._dials.values()):
            if pending is not None:
                pending.cancel()
        for address in list(self._tunnels):
            self._close(address)

    def _schedule_tick(self) -> None:
        self._timer = self._timer or self._loop.call_later(TICK_S, self._tick)

    def _tick(self) -> None:
        self._timer, now_s = None, self._loop.time()
        self._contacts = {address: one for address, one in self._contacts.items() if now_s - one.sent_s < WANTED_S}
        self._maintain_tunnels(now_s)
        for address, contact in self._contacts.items():
            if contact.silent_since_s is not None and now_s - contact.silent_since_s >= SILENCE_S:
                contact.silent_since_s, contact.awaits_handshake = None, False
                self._start_dial(address)
        if self._tunnels or any(one.silent_since_s is not None for one in self._contacts.values()):
            self._schedule_tick()

    def _start_dial(self, address: Address) -> None:
        if address not in self._tunnels and address not in self._dials:
            self._dials[address] = self._loop.create_task(self._dial(address))

    def _sessions(self) -> set[Address]:
        return {path.address for path in self._paths()}

    def _unused(self, sessions: Collection[Address]) -> list[Address]:
        return [address for address in self._tunnels if address not in sessions and address not in self._contacts]

    def _maintain_tunnels(self, now_s: float) -> None:
        sessions = self._sessions() if self._tunnels else ()
        unused = self._unused(sessions)
        for address, tunnel in list(self._tunnels.items()):
            tunnel.used_s = tunnel.used_s if address in unused else now_s
            if self._udp_works(tunnel, now_s) or tunnel.native.broken or now_s - tunnel.used_s > UNUSED_S:
                self._close(address)
            else:
                self._udp.probe_udp(tunnel.native)
        lasting = frozenset(address for address, one in self._tunnels.items() if now_s - one.opened_s > SILENCE_S)
        before, self.in_use = self.in_use, lasting.intersection(sessions)
        if self.in_use and not before:
            log.warning(
                "UDP is blocked or its MTU is too small, and lanes use TCP", peer="{}:{}".format(*min(self.in_use))
            )
        elif before and not self.in_use:
            log.info("no lane uses TCP any more")

    def _udp_works(self, tunnel: Tunnel, now_s: float) -> bool:
        """Tells the peer if its UDP arrives here, and returns whether UDP has lately worked in both directions."""
        native = tunnel.native
        if native.hears_udp:
            tunnel.hears_udp_s = now_s
            self._udp.confirm_udp(native)
        if native.peer_hears_udp:
            tunnel.peer_hears_udp_s = now_s
        native.hears_udp = native.peer_hears_udp = False
        return now_s - min(tunnel.hears_udp_s, tunnel.peer_hears_udp_s) < SILENCE_S

    async def _dial(self, address: Address) -> None:
        own, (host, port) = self._udp.address, address
        is_ipv6 = ":" in own[0]
        try:
            with socket.socket(socket.AF_INET6 if is_ipv6 else socket.AF_INET) as connection:
                connection.setblocking(False)
                connection.setsockopt(*RESET_ON_CLOSE)
                for option in (socket.SO_REUSEADDR, socket.SO_REUSEPORT):
                    connection.setsockopt(socket.SOL_SOCKET, option, 1)
                connection.bind(own)
                host = f"::ffff:{host}" if is_ipv6 and ":" not in host else host
                async with asyncio.timeout(CONNECT_S):
                    await self._loop.sock_connect(connection, (host, port))
                    connection.send(MAGIC)
                    if await self._loop.sock_recv(connection, len(MAGIC)) == MAGIC:
                        self._attach(connection)
        except OSError as error:
            log.debug("a peer does not answer over TCP either", host=host, port=port, why=repr(error))
        finally:
            del self._dials[address]

    def _attach(self, connection: socket.socket) -> None:
        """Takes the descriptor out of `connection`, unless it raises OSError."""
        connection.setsockopt(*RESET_ON_CLOSE)  # TIME_WAIT would keep the two ports from connecting again
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, STALLED_MS)
        address, native = self._udp.attach_tunnel(connection.fileno())
        if address in self._tunnels:
            self._close(address)
        now_s = self._loop.time()
        self._tunnels[address] = Tunnel(socket.socket(fileno=connection.detach()), native, now_s, now_s)
        self._udp.probe_udp(native)
        self._schedule_tick()

    def _close(self, address: Address) -> None:
        tunnel = self._tunnels.pop(address)
        self._udp.detach_tunnel(tunnel.native)
        tunnel.connection.close()
