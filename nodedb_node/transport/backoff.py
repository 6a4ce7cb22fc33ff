"""The dial backoff and the circuit breaker of one lane. Pure: time and randomness are arguments.

Invariant: a lane has one dial at a time. The pause between dials is 50 ms for as long as a restart takes, and then
doubles up to 2 s, with jitter. The loss of a stable session causes an immediate dial. Only connection failures open the
breaker, never a peer's replies, and a half-open breaker admits one probe.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum

BACKOFF_FIRST_US = 50_000
BACKOFF_MAX_US = 2_000_000
QUICK_DIALS = 40  # enough to cover a peer's restart
# A shorter session counts as a failed dial, so that a peer that accepts and drops is not redialled in a tight loop.
STABLE_US = 1_000_000


class ReconnectBackoff:
    """Decides when to dial one lane."""

    def __init__(self, random: Callable[[], float]) -> None:
        self._random = random
        self._failures = 0
        self._due_us: int | None = 0
        self._up_since_us = 0
        self.dials = 0
        self.last_failure = ""

    def due_us(self) -> int | None:
        """Returns when to dial next, or None during a dial or a session."""
        return self._due_us

    def on_dial_started(self) -> None:
        assert self._due_us is not None, "one dial at a time"
        self._due_us = None
        self.dials += 1

    def failed(self, now_us: int, why: str) -> None:
        """Records a failed dial, and schedules the next."""
        self.last_failure = why
        wait = min(BACKOFF_MAX_US, BACKOFF_FIRST_US << min(max(0, self._failures - QUICK_DIALS), 10))
        self._failures += 1
        self._due_us = now_us + int(wait * (0.5 + self._random() / 2))

    def up(self, now_us: int) -> None:
        self._due_us = None
        self._up_since_us = now_us

    def lost(self, now_us: int, why: str) -> None:
        """Records the end of a session, and schedules the next dial."""
        if now_us - self._up_since_us >= STABLE_US:
            self._failures = 0
            self.last_failure = why
            self._due_us = now_us
        else:
            self.failed(now_us, why)

    def wake(self, now_us: int) -> None:
        """Resets the backoff, because the peer may be reachable now."""
        self._failures = 0
        if self._due_us is not None:
            self._due_us = min(self._due_us, now_us)


class BreakerState(Enum):
    CLOSED = 0
    HALF_OPEN = 1
    OPEN = 2


FAILURES_TO_OPEN = 3
OPEN_US = 500_000


class CircuitBreaker:
    """Fails queries to an unreachable lane immediately, instead of letting each wait for its deadline."""

    def __init__(self) -> None:
        self.state = BreakerState.CLOSED
        self._failures = 0
        self._open_until_us = 0
        self._probing = False

    def admit(self, now_us: int) -> int:
        """Returns 0 if a query may be sent, and otherwise the milliseconds after which to retry."""
        if self.state is BreakerState.CLOSED:
            return 0
        if now_us >= self._open_until_us and not self._probing:
            self.state, self._probing = BreakerState.HALF_OPEN, True
            return 0
        return max(1, (self._open_until_us - now_us) // 1000)

    def connected(self) -> None:
        self.state, self._failures, self._probing = BreakerState.CLOSED, 0, False

    def unreachable(self, now_us: int) -> None:
        """Records a failed dial or a lost session."""
        self._failures += 1
        self._probing = False
        if self._failures >= FAILURES_TO_OPEN or self.state is BreakerState.HALF_OPEN:
            self.state = BreakerState.OPEN
            self._open_until_us = now_us + OPEN_US
