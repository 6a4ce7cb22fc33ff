"""Decides which owned tables leave a worker's memory until a scan needs them. Pure.

Statements by index read the store, so a large table that nobody scans needs no copy, and should not delay a restart.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator
from contextlib import contextmanager

LARGE_BYTES = 8 << 20  # at one worker


class IdleTables:
    """When each table was last scanned, by its number."""

    def __init__(self, idle_s: int) -> None:
        """idle_s: 0 keeps all tables."""
        self._idle_s, self._used_s, self._scanned = idle_s, dict[int, float](), set[int]()
        self._readers = Counter[int]()

    def keep_only(self, numbers: Collection[int], now_s: float) -> None:
        self._used_s = {number: self._used_s.get(number, now_s) for number in numbers}
        self._scanned &= self._used_s.keys()

    @contextmanager
    def scanning(self, numbers: Collection[int], now_s: float) -> Iterator[None]:
        self._used_s |= dict.fromkeys(numbers, now_s)
        self._scanned.update(numbers)
        self._readers += Counter(numbers)
        try:
            yield
        finally:
            self._readers -= Counter(numbers)

    def should_unload(self, number: int, size: int, is_loading: bool, now_s: float) -> bool:
        """A load stops when the table proves large, unless a scan has asked for it."""
        if not self._idle_s or size < LARGE_BYTES or self._readers[number]:
            return False
        return number not in self._scanned if is_loading else now_s - self._used_s[number] > self._idle_s
