"""The limits of snapshot transfers, the window of a transfer, and the token bucket that throttles senders."""

from collections import deque
from collections.abc import Sequence
from typing import NamedTuple

KIB = 1024
SECOND_US = 1_000_000
SHARE_BYTES_PER_S_MIN = 1024 * KIB  # a worker's lowest rate; slower transfers would look stalled


class SnapshotLimits(NamedTuple):
    """The limits of one process's snapshot transfers."""

    chunk_bytes: int = 256 * KIB  # size of outgoing chunks; each is one frame of bulk traffic
    chunk_bytes_max: int = 1024 * KIB  # the largest chunk that a receiver accepts
    window_chunks: int = 8  # in flight per transfer, unless its link is long and fast: 2 MiB unacknowledged
    size_bytes_max: int = 1 << 40
    outgoing_max: int = 2  # concurrent outgoing transfers; the others are queued
    per_peer_max: int = 1  # transfers that send chunks to one peer at a time
    waiting_max: int = 1024
    incoming_max: int = 4
    rate_bytes_per_s: int = 64 << 20  # for all outgoing transfers together; set_rate overrides this default
    stall_us: int = 2 * SECOND_US  # a transfer without progress for this long restarts with a new Offer
    offers_max: int = 10  # consecutive offers without progress before the sender gives up
    idle_us: int = 300 * SECOND_US  # a partial snapshot is discarded after this long without activity
    corrupt_max: int = 3  # damaged chunks tolerated in one transfer
    failures_max: int = 2
    quarantine_us: int = 60 * SECOND_US
    quarantine_rows_max: int = 256
    retry_us: int = SECOND_US
    kept_us: int = 30 * SECOND_US  # an unused snapshot file is kept this long, if a member may still need it

    @property
    def window_chunks_max(self) -> int:
        """The most that receivers of any version accept. It is also what a lane keeps in flight."""
        return 2 * self.window_chunks

    @property
    def patience_us(self) -> int:
        """The time without progress after which a sender has given up its transfer."""
        return self.stall_us * self.offers_max

    def check(self) -> None:
        assert 0 < self.chunk_bytes <= self.chunk_bytes_max
        assert self.window_chunks > 0 and 0 < self.per_peer_max <= self.outgoing_max
        assert self.rate_bytes_per_s >= self.chunk_bytes, "a chunk must fit in a second's tokens"
        assert self.idle_us > self.patience_us, "a partial outlives its sender's patience"


def worker_bandwidth_share(node_bytes_per_s: int, sending: Sequence[int], worker: int) -> int:
    """Returns one worker's share of the node's snapshot bandwidth, which is divided equally among the workers that are
    sending. `sending` has each worker's number of transfers. `worker` always counts, as it may be about to send."""
    others = sum(count > 0 for number, count in enumerate(sending) if number != worker)
    return max(SHARE_BYTES_PER_S_MIN, node_bytes_per_s // (others + 1))


class SendWindow:
    """The number of chunks that a transfer keeps in flight: those that were acknowledged within two of its shortest
    round trips. So it grows until the link is full. More would only delay the queries that share the lane."""

    __slots__ = ("_acknowledged_us", "_limits", "_requested_us", "_round_trip_us")

    def __init__(self, limits: SnapshotLimits) -> None:
        self._limits = limits
        self._requested_us: dict[int, int] = {}  # by chunk in flight
        self._acknowledged_us = deque[int](maxlen=limits.window_chunks_max)
        self._round_trip_us = limits.stall_us

    def on_requested(self, now_us: int, number: int) -> None:
        self._requested_us[number] = now_us

    def on_acknowledged(self, now_us: int, next_chunk: int) -> None:
        for number in [number for number in self._requested_us if number < next_chunk]:
            self._round_trip_us = min(self._round_trip_us, now_us - self._requested_us.pop(number))
            self._acknowledged_us.append(now_us)

    def chunks(self, now_us: int) -> int:
        recent = sum(at_us > now_us - 2 * self._round_trip_us for at_us in self._acknowledged_us)
        return max(self._limits.window_chunks, recent)


class Throttle:
    """Token bucket in bytes: at most `rate` per second on average, with bursts of one second. Uses integers only."""

    __slots__ = ("_rate", "_tokens", "_updated_us")

    def __init__(self, rate_bytes_per_s: int, now_us: int) -> None:
        self._rate = rate_bytes_per_s
        self._tokens = rate_bytes_per_s * SECOND_US  # scaled by 10^6, so that refills lose nothing to rounding
        self._updated_us = now_us

    def set_rate(self, rate_bytes_per_s: int) -> None:
        self._rate = rate_bytes_per_s

    def take(self, now_us: int, size_bytes: int) -> bool:
        """Takes the tokens for size_bytes and returns True, or takes none if there are too few."""
        elapsed_us = max(0, now_us - self._updated_us)
        self._updated_us = max(now_us, self._updated_us)
        self._tokens = min(self._rate * SECOND_US, self._tokens + elapsed_us * self._rate)
        if self._tokens < size_bytes * SECOND_US:
            return False
        self._tokens -= size_bytes * SECOND_US
        return True

    def ready_us(self, size_bytes: int) -> int:
        """Returns when there will be enough tokens for size_bytes. Valid after a failed take."""
        missing = size_bytes * SECOND_US - self._tokens
        return self._updated_us + max(0, -(-missing // self._rate))
