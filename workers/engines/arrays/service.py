"""The worker's side of arrays: passes commands to its array process, relays that process's requests to other workers,
and has datasets pruned. It imports neither nodedb_node.arrays nor numpy. Does I/O: it waits.
"""

from __future__ import annotations

import asyncio
from typing import Any, ClassVar

import msgspec

from nodedb_node import log
from workers import resp
from workers.engines.arrays.wire import Command, ForwardReduce, GetLeaders, Hello, Prune, ToWorker, WorkCounts
from workers.sidecar import on_demand
from workers.sidecar.dependencies import ARRAYS, missing_package_error
from workers.sidecar.link import ENDED, ProcessExited, Refused
from workers.sidecar.manager import OwningWorker
from workers.sidecar.router import ClusterClient

BASE_BYTES = 40 << 20  # the memory of an idle process with numpy and zarr
START_S = 15.0  # the process may take this long to start and import zarr; it keeps the deadline itself afterwards
PRUNE_S = 60.0
DATASETS, DATASETS_VSHARD = b"array:datasets", 659  # the set of all datasets: nodedb_node/arrays/layout.py
LOST = "UNKNOWN the array process ended or hangs: the write may or may not have been applied"
HANGS = "TRYAGAIN the array process does not answer: try again in a moment"


class ArrayService:
    """The arrays of one worker. Its process starts with the first command, or when there are datasets to prune."""

    REQUESTS: ClassVar[tuple[type, ...]] = (ForwardReduce,)

    def __init__(self, host: OwningWorker, peers: ClusterClient) -> None:
        self._host, self._peers = host, peers
        self._process = on_demand.OnDemandSidecar(
            host, "workers.engines.arrays", "array", BASE_BYTES, Hello(), self._on_process_request
        )
        self._counts, self._installed = WorkCounts(), False
        self._pruning: asyncio.Task[None] | None = None

    def start_pruning(self) -> None:
        """Starts the periodic pruning. Called when the worker begins to serve."""
        self._pruning = asyncio.ensure_future(self._prune_periodically())

    async def command(self, argv: list[bytes], protocol: int, writes: bool) -> bytes:
        """The reply to a client's command. Raises Refused."""
        self._require_installed_packages()
        try:
            async with asyncio.timeout(START_S + self._host.engine.timeouts.command_ms / 1000):
                link = await self._process.ensure_started()
                try:
                    return bytes(await link.call(Command(argv, protocol, writes), bytes))
                except ProcessExited as ended:
                    if not writes:
                        raise
                    raise Refused(LOST if str(ended) == ENDED else f"{LOST} ({ended})") from None
        except TimeoutError:
            raise Refused(LOST if writes else HANGS) from None

    async def answer(self, asked: ForwardReduce) -> msgspec.Raw:
        """The reply to another array process. Raises Refused."""
        self._require_installed_packages()
        link = await self._process.ensure_started()
        return msgspec.Raw(bytes(await link.call(asked.request, msgspec.Raw)))

    def _require_installed_packages(self) -> None:
        if not self._installed and (why := missing_package_error(always=ARRAYS)):
            raise Refused(why)
        self._installed = True

    def copy_metrics(self, metrics: Any) -> None:
        counts = self._counts
        metrics.arrays_running, metrics.arrays_starts = self._process.link is not None, self._process.starts
        metrics.arrays_tiles_read, metrics.arrays_tiles_written = counts.tiles_read, counts.tiles_written
        metrics.arrays_pruned_bytes, metrics.arrays_prune_errors = counts.pruned_bytes, counts.prune_errors

    def _on_process_request(self, body: bytes) -> Any:
        match msgspec.msgpack.decode(body, type=ToWorker):
            case GetLeaders():
                return self._peers.shares()
            case ForwardReduce() as asked:
                return self._forward_request(asked)
            case WorkCounts() as more:
                self._counts = WorkCounts(
                    *map(sum, zip(*map(msgspec.structs.astuple, (self._counts, more)), strict=True))
                )
        return None

    async def _forward_request(self, asked: ForwardReduce) -> msgspec.Raw:
        return msgspec.Raw(await self._peers.ask(asked.share.worker, asked))

    async def _prune_periodically(self) -> None:
        while True:
            await asyncio.sleep(PRUNE_S)
            try:
                if await self._has_datasets():
                    await (await self._process.ensure_started()).call(Prune(), None)
            except resp.ReplyError as error:
                self._counts.prune_errors += 1
                log.warning("old versions of arrays stay for now", why=str(error))

    async def _has_datasets(self) -> bool:
        """Whether this worker must prune: datasets exist, and it leads the vShard of the set that lists them."""
        boot, route = self._host.boot, self._host.page.routes()[DATASETS_VSHARD]
        if not route.serving or (route.node, route.worker) != (boot.node_number, boot.worker):
            return False
        if not self._host.store.count(DATASETS_VSHARD):
            return False
        return await self._peers.call(int(boot.worker), DATASETS_VSHARD, [b"exists", DATASETS]) == b":1\r\n"
