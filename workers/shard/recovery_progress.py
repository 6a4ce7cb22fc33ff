"""Publishes how far a worker's recovery has come, for /readyz, and logs that while it takes long."""

from collections.abc import Callable
from typing import Any

from nodedb_node import log

LOG_EVERY_US = 5_000_000


class RecoveryProgress:
    """Counts in segments of the log."""

    def __init__(self, metrics: Any, now_us: Callable[[], int]) -> None:
        self._metrics = metrics
        self._now_us = now_us
        self._logged_us = now_us()
        metrics.log_read_percent = metrics.log_replayed_percent = 0  # they outlive the previous process

    def on_read(self, done: int, total: int) -> None:
        self._metrics.log_read_percent = 100 * done // total
        self._log_if_due()

    def on_replayed(self, done: int, total: int) -> None:
        self._metrics.log_replayed_percent = 100 * done // total
        self._log_if_due()

    def _log_if_due(self) -> None:
        if self._now_us() - self._logged_us >= LOG_EVERY_US:
            self._logged_us = self._now_us()
            read, replayed = self._metrics.log_read_percent, self._metrics.log_replayed_percent
            log.info("recovering the log", read_percent=read, replayed_percent=replayed)
