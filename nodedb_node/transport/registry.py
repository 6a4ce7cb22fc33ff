"""Decides which connection represents each lane of a peer. Pure.

Invariant: at most one session per lane is used for sending. A start of a process is a (generation, nonce) pair, and
generations only grow. A newer start replaces an older one, unless the older one is still connected from another
address: then the newer one runs on a copy of the data directory, and is refused. So is a second nonce of one
generation. When both sides dial at once, both keep the connection that the smaller node id dialled. A peer
that dials much later has lost that connection, so its new one wins, unless it asks for a handover (handover.py).
"""

from __future__ import annotations

from msgspec import Struct

from nodedb_node.ids import NodeId, Process
from nodedb_node.rpc.hello import CloseReason, Refusal

LANES_MAX = 65_536  # the most lanes whose starts are remembered
CONFIRM_US = 5_000_000  # a connection that survives this long has a live peer: keep-alives detect a dead one in 2 s
GREETING_US = 2_000_000  # the time limit for both greetings, from the end of the TLS handshake
AT_ONCE_US = 2 * GREETING_US  # a peer greets only while it has no session, so two dials at once end within this time


class PeerProcessKey(Struct, frozen=True):
    """Identifies one process of a peer."""

    peer: NodeId
    lane: Process


class ProcessStart(Struct, frozen=True, gc=False):
    """Identifies one run of a peer's process."""

    generation: int
    nonce: bytes


class Admission(Struct, frozen=True):
    """The link is accepted as a session. `close` has the links of earlier starts, with the reason, and `drain` the
    duplicate links of the same start. If `active` is false, this link is the duplicate and must be drained itself.
    `abandoned` is the link that the peer has given up, with whatever was under way on it. `continued` is the link that
    this one takes over from."""

    close: tuple[tuple[int, CloseReason], ...] = ()
    drain: tuple[int, ...] = ()
    active: bool = True
    abandoned: int | None = None
    continued: int | None = None


class ConnectionRegistry:
    """The latest known start of each peer's lane, and its link in use."""

    def __init__(self, us: NodeId) -> None:
        self._us = us
        self._starts: dict[PeerProcessKey, ProcessStart] = {}
        self._rivals: dict[
            PeerProcessKey, tuple[ProcessStart, int, int]
        ] = {}  # a refused start, the holder's link, and since when
        self._links: dict[PeerProcessKey, tuple[int, bool, int]] = {}  # the link, whether we dialled it, and when

    def admit(
        self, key: PeerProcessKey, start: ProcessStart, link: int, dialled: bool, now_us: int
    ) -> Admission | Refusal:
        """Registers a connection whose greeting is valid, or refuses it as stale or cloned."""
        known = self._starts.get(key)
        if known is not None and start.generation < known.generation:
            return Refusal(CloseReason.STALE_GENERATION, f"generation {start.generation} after {known.generation}")
        if known is not None and start.generation == known.generation and start.nonce != known.nonce:
            return Refusal(CloseReason.CLONE, f"another process is generation {start.generation} of this lane")
        if known is None and len(self._starts) >= LANES_MAX:
            return Refusal(CloseReason.BUSY, "too many lanes are known")
        close: tuple[tuple[int, CloseReason], ...] = ()
        if known is not None and start.generation > known.generation and key in self._links:
            close = ((self._links.pop(key)[0], CloseReason.REPLACED),)
        self._starts[key] = start
        return self._choose_active_link(key, link, dialled, close, now_us)

    def admit_successor(self, key: PeerProcessKey, link: int, dialled: bool, now_us: int) -> Admission:
        """Registers a connection that takes over from the lane's active link, which the same start holds."""
        continued = self._links[key][0]
        self._links[key] = (link, dialled, now_us)
        return Admission(continued=continued)

    def holder(self, key: PeerProcessKey, start: ProcessStart) -> int | None:
        """Returns the link of another process that holds the lane, and that `start` would compete with."""
        known = self._starts.get(key)
        if known is None or known == start or start.generation < known.generation:
            return None
        return self.active(key)

    def is_latest(self, key: PeerProcessKey, start: ProcessStart) -> bool:
        return self._starts.get(key) == start

    def record_rival(self, key: PeerProcessKey, start: ProcessStart, holder: int, now_us: int) -> bool:
        """Notes that `start` wants the holder's lane. Returns true once the holder has proved to be alive."""
        if self._rivals.get(key, ())[:2] != (start, holder):
            self._rivals[key] = (start, holder, now_us)
        return now_us - self._rivals[key][2] >= CONFIRM_US

    def remove_link(self, key: PeerProcessKey, link: int) -> None:
        """Forgets a link that has ended."""
        if self._links.get(key, (None, False))[0] == link:
            del self._links[key]
            self._rivals.pop(key, None)

    def active(self, key: PeerProcessKey) -> int | None:
        found = self._links.get(key)
        return None if found is None else found[0]

    def forget(self, peer: NodeId) -> None:
        """Forgets a removed node's starts. The caller has closed its links."""
        for key in [key for key in self._starts if key.peer == peer]:
            del self._starts[key]

    def _choose_active_link(
        self, key: PeerProcessKey, link: int, dialled: bool, close: tuple[tuple[int, CloseReason], ...], now_us: int
    ) -> Admission:
        old = self._links.get(key)
        if old is None:
            self._links[key] = (link, dialled, now_us)
            return Admission(close=close)
        old_link, old_dialled, since_us = old
        is_lost = not dialled and (not old_dialled or now_us - since_us > AT_ONCE_US)
        if dialled != old_dialled and self._is_preferred(old_dialled, key.peer) and not is_lost:
            return Admission(close=close, active=False)
        self._links[key] = (link, dialled, now_us)
        return Admission(close=close, abandoned=old_link) if is_lost else Admission(close=close, drain=(old_link,))

    def _is_preferred(self, dialled: bool, peer: NodeId) -> bool:
        """Whether a connection in this direction wins when both sides have dialled."""
        return dialled == (self._us < peer)
