"""Decides whether this node is unfit to lead: its disk or links are slow, it loses many packets, or it lacks a
worker. Pure.

A node is slow only in comparison with a majority, so nothing changes when all nodes are equally slow, or when the
others cannot commit without it. It becomes slow within seconds, and recovers only after a longer time, which doubles
with each relapse. workers/shard/health_monitor.py takes the measurements.
"""

from collections.abc import Iterable
from statistics import median_high

from msgspec import Struct

FACTOR = 8  # a slow node's latency is more than this many times its peers'
PEERS_MIN = 2
ONSET_US = 4_000_000
RECOVERY_US, RECOVERY_US_MAX = 15_000_000, 480_000_000
RELAPSE_US = 600_000_000  # a node that is slow again within this time after its recovery has relapsed
WORKER_RECOVERY_US = 10_000_000


class Latencies(Struct, frozen=True):
    """The reply to Type.HEALTH. None means not measured."""

    disk_us: int | None = None  # the latency of a small synced write
    link_us: int | None = None  # the round trip to the nearest peer
    loss_ppm: int | None = None  # the lost packets in a million, on the best link


class SlownessDetector:
    """Decides whether the disk or a link is slow. Latencies up to `limit_us` never count; 0 disables the check.
    It judges the loss of packets likewise, with parts per million in place of microseconds."""

    def __init__(self, limit_us: int) -> None:
        self.slow = False
        self._limit_us = limit_us
        self._disputed_us: int | None = None  # since when all measurements have contradicted the verdict
        self._recovery_us = RECOVERY_US
        self._relapse_until_us = 0

    def needs_comparison(self, latency_us: int | None) -> bool:
        return self.slow or self._disputed_us is not None or 0 < self._limit_us < (latency_us or 0)

    def update(self, now_us: int, own_us: int | None, peers_us: Iterable[int | None]) -> None:
        if self._is_outlier(own_us, [one for one in peers_us if one is not None]) == self.slow:
            self._disputed_us = None
            return
        if self._disputed_us is None:
            self._disputed_us = now_us
        if now_us - self._disputed_us < (self._recovery_us if self.slow else ONSET_US):
            return
        self.slow, self._disputed_us = not self.slow, None
        if not self.slow:
            self._relapse_until_us = now_us + RELAPSE_US
        elif now_us < self._relapse_until_us:
            self._recovery_us = min(2 * self._recovery_us, RECOVERY_US_MAX)
        else:
            self._recovery_us = RECOVERY_US

    def _is_outlier(self, own_us: int | None, peers_us: list[int]) -> bool:
        if not self._limit_us or own_us is None or len(peers_us) < PEERS_MIN:
            return False
        threshold_us = max(self._limit_us, FACTOR * median_high(peers_us))
        return own_us > (threshold_us // 2 if self.slow else threshold_us)


class MissingWorkerDetector:
    """Decides whether the node lacks a worker. A restarted worker may stall again while it catches up, so it counts
    only after WORKER_RECOVERY_US. That does not apply to the node's start."""

    def __init__(self) -> None:
        self._has_started = False
        self._lacks_until_us = 0

    def update(self, now_us: int, is_worker_away: bool) -> bool:
        """Returns the verdict."""
        if not is_worker_away:
            self._has_started = True
        elif self._has_started:
            self._lacks_until_us = now_us + WORKER_RECOVERY_US
        return is_worker_away or now_us < self._lacks_until_us
