"""A worker's handle on its storage process, which is started on demand, and again after it dies. Does I/O: it starts a
process."""

from __future__ import annotations

import asyncio
import os
from typing import Any

from nodedb_node import log
from workers.engines.cold.wire import Open, ToStorage
from workers.sidecar.link import Link, Refused
from workers.sidecar.manager import OwningWorker
from workers.sidecar.spawn import spawn


def _ignore_message(_: bytes) -> None:
    """Placeholder handler: the storage process sends the worker no requests."""


class ObjectStoreClient:
    """Reads and writes named objects through the storage process."""

    def __init__(self, host: OwningWorker, url: str) -> None:
        self._host, self._url = host, url
        self._opening: asyncio.Task[Link] | None = None

    async def call(self, question: ToStorage, answer: Any) -> Any:
        """Sends a request to the storage process, and returns its reply as type `answer`. Raises Refused."""
        if self._opening is None:
            self._opening = asyncio.ensure_future(self._start_process())
        opening = self._opening
        try:
            link = await asyncio.shield(opening)
        except Refused:
            if self._opening is opening:  # the next call retries
                self._opening = None
            raise
        return await link.call(question, answer)

    async def _start_process(self) -> Link:
        try:
            pid, stream = spawn(self._host, "workers.engines.cold", "storage", 0)
        except OSError as error:
            raise Refused(f"TRYAGAIN the storage process cannot start: {error.strerror}") from None
        link = Link(_ignore_message, _ignore_message, lambda: self._on_process_exit(pid))
        await self._host.loop.create_unix_connection(lambda: link, sock=stream)
        self._host.sidecar_health.watch("storage", lambda: pid, link)
        try:
            await link.call(Open(self._url, self._host.boot.data_dir), None)
        finally:
            self._host.sidecar_health.report("storage", link.why)
        return link

    def _on_process_exit(self, pid: int) -> None:
        log.warning("the storage process has ended", pid=pid)
        self._opening = None
        os.kill(pid, 9)
        os.waitpid(pid, 0)
