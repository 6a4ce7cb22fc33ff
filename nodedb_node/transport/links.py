"""The connections below a hub, which the QUIC endpoint and the simulated network provide."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from nodedb_node.ids import NodeId
from nodedb_node.rpc.frame import Kind
from nodedb_node.rpc.hello import CloseReason
from nodedb_node.transport.interface import Address


class ConnectionSet(Protocol):
    """A set of connections, which the hub numbers."""

    def dial(self, link: int, address: Address, expected: NodeId) -> None:
        """Starts a connection. Either on_open or on_closed follows."""

    def write(self, link: int, kind: Kind, pieces: Sequence[bytes]) -> None:
        """Queues the pieces in order. They are not copied, and must not change."""

    def backlog(self, link: int, kind: Kind) -> int:
        """Returns the bytes that were written and not yet acknowledged. If it is not 0, on_acked follows when it
        shrinks."""

    def end(self, link: int, why: CloseReason, text: str) -> None:
        """Closes the connection. No on_closed follows."""

    def set_slow_keepalive(self, link: int, quiet: bool) -> None:
        """Sets whether the connection may use rare keep-alives; see Transport.set_slow_keepalive."""

    def address(self, link: int) -> Address:
        """Returns the peer's current address."""

    def number(self, link: int) -> int:
        """Returns the carrier's number for the connection, or 0."""
