"""Finds the RDMA port that a node uses, or the reason why it has none. Does I/O: the library and host names.

The port is chosen anew for each queue pair, so a device that comes up late or changes its addresses needs no restart.
"""

from __future__ import annotations

import ipaddress
import socket
from collections.abc import Collection, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress

from nodedb_node.config import ANYWHERE, Config, RdmaSection
from nodedb_node.rpc.verbs import Gid, QueuePair, RdmaError, Verbs

LOOKUP_WAIT_S = 0.05  # how long an event loop waits for the name server


def load() -> Verbs:
    """Loads the verbs extension. Raises RdmaError if the extension was not built, or its library is gone."""
    try:
        from nodedb_node.native.verbs import NativeVerbs
    except ImportError as error:
        raise RdmaError("libibverbs is missing", "install libibverbs-dev and run tools/setup") from error
    return NativeVerbs()


def gid_for_ip_address(address: str) -> bytes:
    """The RoCE GID of a numeric IP address."""
    parsed = ipaddress.ip_address(address.partition("%")[0])
    return parsed.packed if parsed.version == 6 else bytes(10) + b"\xff\xff" + parsed.packed


def choose_gid(gids: Sequence[Gid], settings: RdmaSection, host: str, own: Collection[bytes]) -> Gid:
    """The best address that the settings allow. `own` has the GIDs of `host`, the node's peer address."""
    if settings.device:
        names = ", ".join(sorted({gid.device for gid in gids}))
        gids = [gid for gid in gids if gid.device == settings.device]
        if not gids:
            raise RdmaError(f"RDMA device {settings.device} is not active", f"set [rdma] device to one of {names}")
    if settings.gid_index != "auto":
        gids = [gid for gid in gids if gid.gid_index == settings.gid_index]
        if not gids:
            where = settings.device or "any RDMA device"
            raise RdmaError(f"there is no GID {settings.gid_index} on {where}", "ibv_devinfo -v lists the GIDs")
    elif not settings.device:
        gids = [gid for gid in gids if gid.gid in own]
        if not gids:
            raise RdmaError(f"no RDMA device has the address {host}", "set [rdma] device")
    # RoCE v2 can be routed, and a link-local address cannot. InfiniBand's usual GID is the first.
    return min(gids, key=lambda gid: (gid.gid not in own, -gid.version, gid.version and gid.gid[:2] == b"\xfe\x80"))


class Devices:
    """The RDMA devices as one node's settings see them. Its calls raise RdmaError."""

    def __init__(self, settings: RdmaSection, host: str) -> None:
        """host: the node's peer address."""
        self._settings, self._host = settings, host
        self._lookup: Future[set[bytes]] | None = None

    @classmethod
    def of(cls, config: Config, announced: str = "") -> Devices:
        """Creates Devices from the settings. The `announced` host is used if peers are served on all addresses."""
        bind = config.peers_bind
        return cls(config.rdma, (announced or config.node.announce or bind) if bind in ANYWHERE else bind)

    def find(self, wait_s: float | None = None) -> Gid:
        """Returns the RDMA port to use. It waits `wait_s` for the host name, whose lookup continues after that."""
        if self._settings.mode == "off":
            raise RdmaError("[rdma] mode is off")
        gids = load().gids()
        if not gids:
            raise RdmaError("no RDMA device", "check that rdma link shows an active port")
        return choose_gid(gids, self._settings, self._host, self._own_gids(wait_s))

    def open(self, slots: int, slot_bytes: int, receives: bool) -> QueuePair:
        at = self.find(LOOKUP_WAIT_S)
        return load().open(at, slots, slot_bytes, receives)

    def _own_gids(self, wait_s: float | None) -> set[bytes]:
        with suppress(ValueError):  # the host is a name, not an address
            return {gid_for_ip_address(self._host)}
        if self._lookup is None:
            thread = ThreadPoolExecutor(1)
            self._lookup = thread.submit(_resolve_host_to_gids, self._host)
            thread.shutdown(wait=False)
        try:
            return self._lookup.result(wait_s)
        except TimeoutError as error:
            raise RdmaError(f"{self._host} has not been resolved yet") from error
        except OSError as error:
            self._lookup = None
            raise RdmaError(f"{self._host}: {error.strerror}", "correct the node's peer address") from error


def _resolve_host_to_gids(host: str) -> set[bytes]:
    return {gid_for_ip_address(str(row[4][0])) for row in socket.getaddrinfo(host, None, type=socket.SOCK_DGRAM)}
