"""Rate-limits log lines with a token bucket for each kind. Pure.

Invariant: each kind may write BURST lines at once, and RATE per second after that. Suppressed lines are counted, and
reported with the next line of their kind or by `unreported_suppressed_counts`. Clients' mistakes must not fill the
log's disk.
"""

BURST = 10
PER_SECOND = 1


class LogRateLimiter:
    """A rate limiter for log lines. The caller numbers the kinds, and passes times in µs from one clock."""

    def __init__(self) -> None:
        self._tokens: dict[int, tuple[float, int]] = {}  # kind → (tokens, time of the last update)
        self._suppressed: dict[int, int] = {}

    def take(self, kind: int, now_us: int) -> int | None:
        """Returns None if this line must be suppressed, and otherwise how many were suppressed before it."""
        tokens = self._available_tokens(kind, now_us)
        if tokens < 1:
            self.suppress(kind, 1)
            return None
        self._tokens[kind] = (tokens - 1, now_us)
        return self._suppressed.pop(kind, 0)

    def suppress(self, kind: int, count: int) -> None:
        """Adds `count` to the suppressed lines of this kind."""
        self._suppressed[kind] = self._suppressed.get(kind, 0) + count

    def unreported_suppressed_counts(self, now_us: int) -> list[tuple[int, int]]:
        """Returns (kind, count) for suppressed lines that are unreported although their kind may write again."""
        due = [kind for kind in self._suppressed if self._available_tokens(kind, now_us) >= 1]
        return [(kind, count) for kind in due if (count := self.take(kind, now_us))]

    def _available_tokens(self, kind: int, now_us: int) -> float:
        tokens, then_us = self._tokens.get(kind, (float(BURST), now_us))
        return min(float(BURST), tokens + PER_SECOND * (now_us - then_us) / 1e6)
