"""Polls a sidecar for the metrics of its indexes or tables, and writes them into the worker's nd_metrics. Does I/O:
it waits.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from nodedb_node.native.metrics import IndexRow, IndexState
from workers.sidecar.health import SILENT_S
from workers.sidecar.link import Refused

MEASURED_S = 1.0  # maximum age of the metrics
ROW_S = 0.01  # extra age allowed per index or table, so that polling many does not slow the worker


class MetricsPoller:
    """Polls a sidecar periodically while it has indexes or tables."""

    def __init__(
        self,
        spawn: Callable[[Coroutine[Any, Any, None]], None],
        rows: Callable[[], Awaitable[list[IndexRow]]],
        show: Callable[[Any, list[IndexRow]], None],
    ) -> None:
        self._spawn, self._rows, self._show = spawn, rows, show
        self._asks = self._shown = False

    def poll(self, metrics: Any, active: bool) -> None:
        """Starts a poll unless one is running. Its results reach the nd_metrics a little later."""
        if not self._asks and (active or self._shown):
            self._asks = True
            self._spawn(self._fetch_metrics(metrics))

    async def _fetch_metrics(self, metrics: Any) -> None:
        try:
            rows = await self._rows()
            self._shown = bool(rows)
            self._show(metrics, rows)
            await asyncio.sleep(max(MEASURED_S, ROW_S * len(rows)))
        finally:
            self._asks = False


async def metrics_row_or_down(name: str, row: Awaitable[IndexRow]) -> IndexRow:
    """Awaits a metrics row. On a failure or timeout, returns a row with the reason."""
    try:
        async with asyncio.timeout(SILENT_S):
            return await row
    except (Refused, TimeoutError) as error:
        return IndexRow(name, IndexState.DOWN, why=str(error) or "its process does not answer")


def index_state(full: bool, left: int) -> IndexState:
    return IndexState.FULL if full else IndexState.FILLING if left else IndexState.READY
