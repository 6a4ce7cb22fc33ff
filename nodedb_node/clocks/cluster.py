"""The time that a cluster's nodes agree on, so that one wrong clock expires keys neither early nor late. Pure.

Each process sends its wall clock to the others. Clocks within SKEW_MS_MAX of the median are good. Every node uses the
good clock that is furthest ahead, so a key that expired under one leader stays expired under the next. A process whose
clock is not good uses the others' time, and should not lead. If the clocks are split evenly, each process uses its own.

Invariant: the time goes back only if clocks were set back by more than SKEW_MS_MAX; after a smaller step it pauses.
Wall clocks are stored as offsets from this machine's boot clock, which is never set. A message gives a lower bound on
the offset, because it took time to arrive, and a reply to our own message also gives an upper bound. Within these
bounds a clock is assumed to agree with ours, so slow messages never make a clock seem wrong.
"""

from __future__ import annotations

from collections import deque
from typing import Any

from nodedb_node._native import ffi, lib
from nodedb_node.clocks.hlc import SKEW_MS_MAX

SAMPLES = 8  # readings kept per peer; the fastest messages give the tightest bounds
LATE_MS = 2_000  # the longest possible delay of a message, since its lane would have timed out
REMEMBERED_US = 600_000_000  # how long a silent node's offset is kept; its clock may be set meanwhile
UNKNOWN = -(1 << 62)  # the offset of a clock that was never read
SETTLED = 0.8  # hysteresis, as a share of the skew limit, so that a clock near the limit does not flap


class PeerClock:
    """Another process's clock, as lower and upper bounds on its offset from our boot clock."""

    __slots__ = ("_high", "_least", "_low", "_most", "heard_us")

    def __init__(self) -> None:
        self.heard_us = self._low = self._high = 0
        self._least = deque[int](maxlen=SAMPLES)
        self._most = deque[int](maxlen=SAMPLES)

    def record_reading(self, wall_ms: int, now_us: int, asked_us: int) -> None:
        self.heard_us = now_us
        self._least.append(wall_ms - now_us // 1000)
        if asked_us:
            self._most.append(wall_ms - asked_us // 1000)
        if (
            self._most and max(self._least) > min(self._most) + 1
        ):  # more than rounding: the clock was set, so earlier samples are obsolete
            self._least = deque([self._least[-1]], SAMPLES)
            self._most = deque([self._most[-1]] if asked_us else [], SAMPLES)
        self._low = max(self._least)
        self._high = min((self._low + LATE_MS, *self._most))

    def closest_offset(self, own: int) -> int:
        """Returns the offset within the bounds that is closest to our own clock's."""
        return min(max(own, self._low), self._high)


class ClusterClock:
    """One process's estimate of the cluster's time.

    ahead_ms: how far this machine's clock is ahead of the median (negative: behind). differs: that exceeds the allowed
    skew. is_wrong: it differs, and the other clocks agree with each other.
    """

    __slots__ = ("_forget_us", "_peers", "ahead_ms", "differs", "is_wrong", "time")

    def __init__(self, skew_ms_max: int = SKEW_MS_MAX) -> None:
        self.ahead_ms = 0
        self.differs = self.is_wrong = False
        self._peers: dict[int, PeerClock] = {}
        self._forget_us = 0  # no peer's samples expire before this time
        self.time: Any = ffi.new("nd_time *", (UNKNOWN, 0, 0, skew_ms_max))  # C reads it too (csrc/base/clock.h)

    def read(self, wall_ms: int, now_us: int) -> int:
        """Returns the cluster's time in ms since 1970, given this machine's wall clock."""
        boot_ms = now_us // 1000
        time_ms: int = lib.nd_cluster_time_read(self.time, wall_ms, boot_ms)
        if time_ms < 0:
            self.time.own = wall_ms - boot_ms
            self._compare_clocks()
            time_ms = lib.nd_cluster_time_read(self.time, wall_ms, boot_ms)
        return time_ms

    @property
    def latest_ms(self) -> int:
        """The latest time that was read, which a voter sends to candidates."""
        return int(self.time.latest)

    def follow(self, time_ms: int) -> None:
        """Advances to a time that another process has used, if it is within the allowed skew."""
        if self.time.latest < time_ms <= self.time.latest + self.time.skew_ms_max:
            self.time.latest = time_ms

    def own_time_ms(self, now_us: int) -> int:
        """The time on this machine's clock, for the others; 0 = it was never read."""
        return 0 if self.time.own == UNKNOWN else int(self.time.own) + now_us // 1000

    def record_reading(self, peer: int, wall_ms: int, now_us: int, asked_us: int = 0) -> None:
        """Records the clock reading that a peer's message carries; 0 means that its version sends none. asked_us: when
        we sent the request that the message replies to, or 0."""
        if wall_ms == 0:
            return
        own, known = self.time.own, self._peers.get(peer)
        before = known.closest_offset(own) if known else None
        heard = self._peers[peer] = known or PeerClock()
        heard.record_reading(wall_ms, now_us, asked_us)
        if now_us >= self._forget_us:
            self._peers = {one: row for one, row in self._peers.items() if now_us - row.heard_us < REMEMBERED_US}
            self._forget_us = min(row.heard_us for row in self._peers.values()) + REMEMBERED_US
        elif heard.closest_offset(own) == before:  # unchanged, as after nearly every heartbeat
            return
        self._compare_clocks()

    def _compare_clocks(self) -> None:
        if self.time.own == UNKNOWN:
            return
        own, limit = int(self.time.own), int(self.time.skew_ms_max)
        rows = sorted([own, *(peer.closest_offset(own) for peer in self._peers.values())])
        low, high = rows[(len(rows) - 1) // 2], rows[len(rows) // 2]
        agree = high - low <= limit
        if agree:
            median = (low + high) // 2
            self.time.judged = max(row for row in rows if abs(row - median) <= limit)
        else:
            median = low if own >= high else high  # compare with the other half of the clocks
            self.time.judged = own
        self.ahead_ms = own - median
        self.differs = abs(self.ahead_ms) > limit * (SETTLED if self.differs else 1)
        self.is_wrong = agree and self.differs
