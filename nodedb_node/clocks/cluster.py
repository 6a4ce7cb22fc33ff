"""The time that a cluster's nodes agree on, so that one wrong clock neither deletes keys nor keeps them. Pure.

Each process tells the others what its wall clock reads. Clocks that lie within SKEW_MS_MAX of the median are good; the
time is that of the foremost good one, at every node, so that a key which has expired under one leader has under the
next. A process whose clock is further off judges by the others' time, and knows that it should lead nothing. Where as
many clocks stand on either side nobody knows which are right, and each process judges by its own.

Invariant: the time goes back only when clocks were set back by more than SKEW_MS_MAX; for less it stands still. Wall
clocks are kept as their distance from this machine's boot clock, which nobody sets. A message tells a distance at
least, as it was under way; the answer to one of ours tells it at most, too. Within these bounds a clock is taken to
agree with ours: slow messages make no clock wrong.
"""

from __future__ import annotations

from collections import deque
from typing import Any

from nodedb_node._native import ffi, lib
from nodedb_node.clocks.hlc import SKEW_MS_MAX

SAMPLES = 8  # the messages that were under way for the shortest time tell best
LATE_MS = 2_000  # no message is under way for longer: its lane would be lost long ago
REMEMBERED_US = 600_000_000  # of a node that is silent: afterwards its clock may have been set
UNKNOWN = -(1 << 62)  # of a clock that was never read
SETTLED = 0.8  # of the limit: a clock at its edge is not wrong and right in turns


class Peer:
    """Another process's clock: its distance from our boot clock is in least..most."""

    __slots__ = ("_high", "_least", "_low", "_most", "heard_us")

    def __init__(self) -> None:
        self.heard_us = self._low = self._high = 0
        self._least = deque[int](maxlen=SAMPLES)
        self._most = deque[int](maxlen=SAMPLES)

    def hear(self, wall_ms: int, now_us: int, asked_us: int) -> None:
        self.heard_us = now_us
        self._least.append(wall_ms - now_us // 1000)
        if asked_us:
            self._most.append(wall_ms - asked_us // 1000)
        if (
            self._most and max(self._least) > min(self._most) + 1
        ):  # beside rounding: it was set, and what was heard is over
            self._least = deque([self._least[-1]], SAMPLES)
            self._most = deque([self._most[-1]] if asked_us else [], SAMPLES)
        self._low = max(self._least)
        self._high = min((self._low + LATE_MS, *self._most))

    def near(self, own: int) -> int:
        """The distance nearest to our own clock's that may be."""
        return min(max(own, self._low), self._high)


class ClusterClock:
    """The cluster's time, as one process judges it. ahead_ms: by how much this machine's clock is ahead of the median,
    negative: behind it; differs: by more than clocks may; is_wrong: it does, and the others agree."""

    __slots__ = ("_forget_us", "_peers", "ahead_ms", "differs", "is_wrong", "time")

    def __init__(self, skew_ms_max: int = SKEW_MS_MAX) -> None:
        self.ahead_ms = 0
        self.differs = self.is_wrong = False
        self._peers: dict[int, Peer] = {}
        self._forget_us = 0  # no peer is too old before this
        self.time: Any = ffi.new("nd_time *", (UNKNOWN, 0, 0, skew_ms_max))  # C reads it too (csrc/base/clock.h)

    def read(self, wall_ms: int, now_us: int) -> int:
        """The time in ms since 1970, where this machine's wall clock says wall_ms."""
        boot_ms = now_us // 1000
        time_ms: int = lib.nd_time_read(self.time, wall_ms, boot_ms)
        if time_ms < 0:
            self.time.own = wall_ms - boot_ms
            self._judge()
            time_ms = lib.nd_time_read(self.time, wall_ms, boot_ms)
        return time_ms

    @property
    def latest_ms(self) -> int:
        """The time that was read last: a voter tells it to who wants to lead."""
        return int(self.time.latest)

    def follow(self, time_ms: int) -> None:
        """Somebody judged by this time before: as far as clocks may differ, ours is not behind it."""
        if self.time.latest < time_ms <= self.time.latest + self.time.skew_ms_max:
            self.time.latest = time_ms

    def told_ms(self, now_us: int) -> int:
        """The time on this machine's clock, for the others; 0 = it was never read."""
        return 0 if self.time.own == UNKNOWN else int(self.time.own) + now_us // 1000

    def hear(self, peer: int, wall_ms: int, now_us: int, asked_us: int = 0) -> None:
        """The peer's clock read this when its message left; 0: its version does not tell. asked_us: when the message
        left that it answers, 0 = it answers none."""
        if wall_ms == 0:
            return
        own, known = self.time.own, self._peers.get(peer)
        before = known.near(own) if known else None
        heard = self._peers[peer] = known or Peer()
        heard.hear(wall_ms, now_us, asked_us)
        if now_us >= self._forget_us:
            self._peers = {one: row for one, row in self._peers.items() if now_us - row.heard_us < REMEMBERED_US}
            self._forget_us = min(row.heard_us for row in self._peers.values()) + REMEMBERED_US
        elif heard.near(own) == before:  # as after nearly every heartbeat
            return
        self._judge()

    def _judge(self) -> None:
        if self.time.own == UNKNOWN:
            return
        own, limit = int(self.time.own), int(self.time.skew_ms_max)
        rows = sorted([own, *(peer.near(own) for peer in self._peers.values())])
        low, high = rows[(len(rows) - 1) // 2], rows[len(rows) // 2]
        agree = high - low <= limit
        if agree:
            median = (low + high) // 2
            self.time.judged = max(row for row in rows if abs(row - median) <= limit)
        else:
            median = low if own >= high else high  # of the other half
            self.time.judged = own
        self.ahead_ms = own - median
        self.differs = abs(self.ahead_ms) > limit * (SETTLED if self.differs else 1)
        self.is_wrong = agree and self.differs
