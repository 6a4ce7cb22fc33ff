"""csrc/net/udp.h: many datagrams per call on one UDP socket. Does I/O: it sends and receives them.

Invariant: an open C object is closed exactly once, and received bytes are copied out before the next call. Addresses
are (host, port) with a numeric host. They are interned, so equal addresses are the same object.
"""

from __future__ import annotations

import os
import select
import socket
from typing import Any, NamedTuple

from nodedb_node._native import ffi, lib

Address = tuple[str, int]

GSO: int = lib.ND_UDP_GSO
GRO: int = lib.ND_UDP_GRO
ERRQUEUE: int = lib.ND_UDP_ERRQUEUE
ALL = GSO | GRO | ERRQUEUE
ADDRESSES_MAX = 65_536


class UdpStats(NamedTuple):
    """A UDP socket's counters, which csrc/net/udp.h describes."""

    datagrams_in: int
    bytes_in: int
    datagrams_out: int
    bytes_out: int
    refused: int
    features: int
    receive_buffer: int


def bind_socket(host: str, port: int) -> socket.socket:
    """Returns a bound, non-blocking UDP socket. Raises OSError if the port is taken."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    made = socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
    try:
        made.bind((host, port))
    except OSError:
        made.close()
        raise
    return made


class UdpSocket:
    """A UDP socket with batched sends and receives. It owns the socket and its nd_udp."""

    def __init__(self, sock: socket.socket, buffer_bytes: int, features: int = ALL) -> None:
        out = ffi.new("nd_udp **")
        raise_if_errno(lib.nd_udp_open(sock.fileno(), features, buffer_bytes, out))
        self._handle: Any = out[0]
        self._socket = sock
        # libuv stops watching a descriptor that reports an error, such as an ICMP message, so it gets this epoll.
        self._watch = select.epoll()
        self._watch.register(sock.fileno(), select.EPOLLIN)
        self._datagrams = ffi.new("nd_udp_datagram[]", lib.ND_UDP_RECV_MAX)
        self._from = ffi.new("nd_udp_addr[]", lib.ND_UDP_RECV_MAX)
        self._diverted = ffi.new("uint8_t[]", lib.ND_UDP_DIVERTED_BYTES_MAX)
        self._addresses: dict[Address, Any] = {}
        self._names: dict[bytes, Address] = {}

    def watch(self, fd: int) -> None:
        """Makes fileno() also readable whenever `fd` is."""
        self._watch.register(fd, select.EPOLLIN)

    def fileno(self) -> int:
        """Returns a descriptor that is readable when a datagram or an error is pending."""
        return self._watch.fileno()

    @property
    def socket_fd(self) -> int:
        return self._socket.fileno()

    @property
    def handle(self) -> Any:
        """The nd_udp, for C that sends and receives on it; good until close()."""
        return self._handle

    @property
    def address(self) -> Address:
        name = self._socket.getsockname()
        return name[0], name[1]

    def receive(self) -> list[tuple[bytes, Address]]:
        """The datagrams that have come, at most about a thousand."""
        count = raise_if_errno(lib.nd_udp_recv(self._handle, self._datagrams, self._from))
        found: list[tuple[bytes, Address]] = []
        last, address = -1, ("", 0)
        for i in range(count):
            one = self._datagrams[i]
            if one.sender != last:
                last = one.sender
                address = self._from_c_address(self._from[last])
            found.append((ffi.buffer(one.data, one.len)[:], address))
        return found

    def divert_datagrams_with_prefix(self, prefix: bytes) -> None:
        """Sets aside datagrams with this prefix for `take_diverted_datagrams`, whether C or Python reads the socket."""
        raise_if_errno(lib.nd_udp_divert_prefix(self._handle, prefix, len(prefix)))

    def take_diverted_datagrams(self) -> list[tuple[bytes, Address]]:
        found = []
        while size := lib.nd_udp_next_diverted(self._handle, self._diverted, self._from):
            found.append((ffi.buffer(self._diverted, size)[:], self._from_c_address(self._from[0])))
        return found

    def send(self, to: Address, data: bytes, segment: int) -> int:
        """Sends `data` as datagrams of `segment` bytes. Returns how many were dropped for exceeding the
        outgoing MTU."""
        return raise_if_errno(lib.nd_udp_send(self._handle, self._to_c_address(to), data, len(data), segment))

    def unreachable(self) -> list[Address]:
        """Returns the addresses that ICMP has reported as unreachable. Anyone near the path can forge such reports."""
        found = []
        while lib.nd_udp_next_unreachable(self._handle, self._from) == 1:
            found.append(self._from_c_address(self._from[0]))
        return found

    def attach_tunnel(self, fd: int) -> tuple[Address, Any]:
        """Also exchanges datagrams with the peer of this TCP socket through it. Returns the peer and the nd_tunnel."""
        tunnel = ffi.new("nd_tunnel *")
        raise_if_errno(lib.nd_tunnel_attach(self._handle, tunnel, fd, self._watch.fileno()))
        return decode_host_and_port(tunnel.peer), tunnel

    def detach_tunnel(self, tunnel: Any) -> None:
        lib.nd_tunnel_detach(self._handle, tunnel)

    def probe_udp(self, tunnel: Any) -> None:
        lib.nd_tunnel_probe_udp(self._handle, tunnel)

    def confirm_udp(self, tunnel: Any) -> None:
        lib.nd_tunnel_confirm_udp(tunnel)

    def stats(self) -> UdpStats:
        out = ffi.new("nd_udp_stats *")
        lib.nd_udp_stats_get(self._handle, out)
        return UdpStats(*(getattr(out, field) for field in UdpStats._fields))

    def close(self) -> None:
        if self._handle is not None:
            lib.nd_udp_close(self._handle)
            self._handle = None
            self._watch.close()
            self._socket.close()

    def _to_c_address(self, to: Address) -> Any:
        found = self._addresses.get(to)
        if found is None:
            if len(self._addresses) >= ADDRESSES_MAX:
                self._addresses.clear()
            found = ffi.new("nd_udp_addr *")
            raise_if_errno(lib.nd_udp_parse_addr(to[0].encode(), to[1], found))
            self._addresses[to] = found
        return found

    def _from_c_address(self, addr: Any) -> Address:
        raw = ffi.buffer(addr.raw)[:]
        found = self._names.get(raw)
        if found is None:
            if len(self._names) >= ADDRESSES_MAX:
                self._names.clear()
            found = self._names[raw] = decode_host_and_port(addr)
        return found


def decode_host_and_port(addr: Any) -> Address:
    """The host and port in an nd_udp_addr."""
    text = ffi.new("char[64]")
    port = lib.nd_udp_addr_text(ffi.addressof(addr), text)
    return ffi.string(text).decode(), port


def raise_if_errno(code: int) -> int:
    if code < 0:
        raise OSError(-code, os.strerror(-code))
    return code
