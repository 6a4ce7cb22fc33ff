"""Keeps background tasks alive that no caller awaits. Does I/O: the event loop."""

import asyncio
from collections.abc import Coroutine
from typing import Any


class Tasks(set[asyncio.Task[Any]]):
    """Holds tasks until they end, because the event loop has only weak references to them."""

    def start(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        task = asyncio.get_event_loop().create_task(work)
        self.add(task)
        task.add_done_callback(self.discard)
        return task
