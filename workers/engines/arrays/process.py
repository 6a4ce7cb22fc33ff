"""An array process: runs ARRAY.* commands, reduces tiles for other array processes, and prunes datasets.

It is a client of its worker and holds no data. numpy and zarr are imported with the first command, so a node that only
stores datasets prunes them without these packages. Does I/O: sockets and time.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

import msgspec

from nodedb_node import log
from nodedb_node.arrays import layout
from nodedb_node.arrays.client import Client
from nodedb_node.arrays.dataset import Dataset
from nodedb_node.arrays.errors import ArrayError, Unavailable
from nodedb_node.async_client import AsyncConnection
from workers.engines.arrays.wire import Command, Prune, Reduce, ToProcess, WorkCounts
from workers.sidecar import client, dependencies
from workers.sidecar.link import Link, Refused
from workers.sidecar.wire import Begin
from workers.tasks import Tasks

AT_ONCE = 4  # the limit on concurrent commands, and separately on reductions; each holds some decoded tiles


class Process:
    """The state that all requests share."""

    def __init__(self, begin: Begin) -> None:
        self.begin, self.counts = begin, WorkCounts()
        self.client = Client(lambda: AsyncConnection.from_socket(client.connect(begin)))
        self.ended = asyncio.Event()
        self.link = Link(self._handle_request, lambda _: None, self.ended.set)
        # Separate limits: commands wait for other processes' reductions, which must not wait for commands.
        self._commands, self._reductions = asyncio.Semaphore(AT_ONCE), asyncio.Semaphore(AT_ONCE)
        self.tasks = Tasks()  # work that outlives its request

    async def _handle_request(self, body: bytes) -> Any:
        try:
            match msgspec.msgpack.decode(body, type=ToProcess):
                case Command(argv, protocol, writes):
                    from workers.engines.arrays import commands

                    async with self._admit_with_deadline(self._commands, writes):
                        return await commands.run_command(self, argv, protocol)
                case Reduce() as request:
                    from workers.engines.arrays import aggregate

                    async with self._admit_with_deadline(self._reductions, writes=False):
                        return await aggregate.reduce_tiles(self, request)
                case Prune():
                    await self._prune_all_datasets()
            return None
        except ModuleNotFoundError as error:
            raise Refused(dependencies.install_message(error.name or str(error))) from None
        except ArrayError as error:
            raise Refused(str(error)) from None
        finally:
            self.tasks.start(self._report_metrics())

    @asynccontextmanager
    async def _admit_with_deadline(self, room: asyncio.Semaphore, writes: bool) -> AsyncIterator[None]:
        """Runs a block under the semaphore and the deadline. An error says whether a write may have been applied."""
        deadline_ms, began = self.begin.deadline_ms, False
        try:
            async with asyncio.timeout(deadline_ms / 1000), room:
                began = True
                yield
        except TimeoutError:
            late = f"the command did not finish within {deadline_ms} ms"
            if writes and began:
                raise Refused(f"UNKNOWN {late}, and may or may not have been applied") from None
            raise Refused(f"DEADLINE {late}: try again, select less, or raise [clients] deadline_ms") from None
        except Unavailable as error:
            raise Refused(str(error) if writes else f"TRYAGAIN {str(error).partition(' ')[2]}") from None

    async def _report_metrics(self) -> None:
        counts, self.counts = self.counts, WorkCounts()
        if counts != self.counts:
            with suppress(Refused):  # the worker has gone
                await self.link.call(counts, None)

    async def _prune_all_datasets(self) -> None:
        cursor = b"0"
        while True:
            cursor, names = await self.client.call("SSCAN", layout.DATASETS, cursor)
            for name in names:
                await self.prune_old_versions(name.decode(errors="replace"))
            if cursor == b"0":
                return

    async def prune_old_versions(self, name: str) -> None:
        """Frees a dataset's expired versions. A failure is logged and counted, and the next round retries."""
        try:
            freed = await Dataset(self.client, name).prune()
            self.counts.pruned_bytes += freed
        except ArrayError as error:
            if error.code != "READONLY":  # a mirror's datasets are pruned by its source
                self.counts.prune_errors += 1
                log.warning("a dataset could not be pruned", dataset=name, why=str(error))
        await self._report_metrics()


async def serve(fd: int, begin: Begin) -> None:
    process = Process(begin)
    await asyncio.get_running_loop().create_unix_connection(lambda: process.link, sock=socket.socket(fileno=fd))
    await process.ended.wait()
