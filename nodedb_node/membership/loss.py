"""Measures the loss of packets between two nodes, from the datagrams that both have counted on one connection. Pure.

QUIC's own count of lost packets would miss those that it repeats after a timeout, which are most on a quiet lane.
"""

from __future__ import annotations

from collections import deque
from statistics import fmean

from msgspec import Struct

INTERVALS = 7  # the figures cover so many intervals between samples
LASTING_INTERVALS = 5  # a loss lasts if so many of them have had it


class DatagramCounts(Struct, frozen=True):
    """What one end of a connection has counted. This is the reply to Type.DATAGRAMS."""

    sent: int
    received: int


class _Direction:
    def __init__(self) -> None:
        self._sent = 0
        self._lost = 0

    def update(self, sent: int, received: int) -> float:
        """Returns the share of the datagrams since the last call that were lost. The receiver counts a moment later
        than the sender, and may include some that the sender had not, so the highest difference so far is the best."""
        newly_lost = max(0, sent - received - self._lost)
        share = min(1.0, newly_lost / max(1, sent - self._sent))
        self._sent = sent
        self._lost += newly_lost
        return share


class LossMeter:
    """The loss on one connection, as the mean of both directions. A saturated link drops up to 1 in 16 packets, but
    only in one direction."""

    def __init__(self) -> None:
        self._outbound = _Direction()
        self._inbound = _Direction()
        self._has_sample = False
        self._losses = deque[float](maxlen=INTERVALS)

    def record(self, own: DatagramCounts, peer: DatagramCounts) -> None:
        """`own` has the datagrams that were sent before the request, and those received up to its reply."""
        loss = (self._outbound.update(own.sent, peer.received) + self._inbound.update(peer.sent, own.received)) / 2
        if self._has_sample:
            self._losses.append(loss)
        self._has_sample = True

    @property
    def mean(self) -> float | None:
        return fmean(self._losses) if self._losses else None

    @property
    def lasting(self) -> float:
        """The loss that most of the recent intervals have reached. A short outage does not raise it."""
        return sorted(self._losses)[-LASTING_INTERVALS] if len(self._losses) >= LASTING_INTERVALS else 0.0
