"""The worker's side of arrays: passes commands to its array process, relays that process's requests to other workers,
and has datasets pruned. It imports neither nodedb_node.arrays nor numpy. Does I/O: it waits.
"""

from __future__ import annotations

import asyncio
from typing import Any, ClassVar

import msgspec

from nodedb_node import log
from nodedb_node.membership import levels
from nodedb_node.partition import VSHARDS
from workers import resp
from workers.engines.arrays.wire import AskArrays, Command, Counts, Hello, Leaders, Prune, ToWorker
from workers.sidecar import on_demand
from workers.sidecar.dependencies import ARRAYS, lacking
from workers.sidecar.link import ENDED, Ended, Refused
from workers.sidecar.manager import Host
from workers.sidecar.router import Peers
from workers.sidecar.wire import Share

BASE_BYTES = 40 << 20  # with numpy and zarr
START_S = 15.0  # the process may take this long to start and import zarr; it keeps the deadline itself afterwards
PRUNE_S = 60.0
DATASETS, DATASETS_VSHARD = b"array:datasets", 659  # the set of nodedb_node/arrays/layout.py
LOST = "UNKNOWN the array process ended or hangs: the write may or may not have been applied"
HANGS = "TRYAGAIN the array process does not answer: try again in a moment"


class Arrays:
    """The arrays of one worker. Its process starts with the first command, or when there are datasets to prune."""

    REQUESTS: ClassVar[tuple[type, ...]] = (AskArrays,)

    def __init__(self, host: Host, peers: Peers) -> None:
        self._host, self._peers = host, peers
        self._process = on_demand.OnDemand(host, "workers.engines.arrays", "array", BASE_BYTES, Hello(), self._answer)
        self._counts, self._installed = Counts(), False
        self._pruning: asyncio.Task[None] | None = None

    def begin(self) -> None:
        """The worker serves from now on."""
        self._pruning = asyncio.ensure_future(self._prune())

    async def command(self, argv: list[bytes], protocol: int, writes: bool) -> bytes:
        """The reply to a client's command. Raises Refused."""
        self._check_packages()
        try:
            async with asyncio.timeout(START_S + self._host.boot.config.clients.deadline_ms / 1000):
                link = await self._process.ready()
                try:
                    return bytes(await link.call(Command(argv, protocol, writes), bytes))
                except Ended as ended:
                    if not writes:
                        raise
                    raise Refused(LOST if str(ended) == ENDED else f"{LOST} ({ended})") from None
        except TimeoutError:
            raise Refused(LOST if writes else HANGS) from None

    async def answer(self, asked: AskArrays) -> msgspec.Raw:
        """The reply to another array process. Raises Refused."""
        self._check_packages()
        link = await self._process.ready()
        return msgspec.Raw(bytes(await link.call(asked.request, msgspec.Raw)))

    def _check_packages(self) -> None:
        if not self._installed and (why := lacking(always=ARRAYS)):
            raise Refused(why)
        self._installed = True

    def copy_metrics(self, metrics: Any) -> None:
        counts = self._counts
        metrics.arrays_running, metrics.arrays_starts = self._process.link is not None, self._process.starts
        metrics.arrays_tiles_read, metrics.arrays_tiles_written = counts.tiles_read, counts.tiles_written
        metrics.arrays_pruned_bytes, metrics.arrays_prune_errors = counts.pruned_bytes, counts.prune_errors

    def _answer(self, body: bytes) -> Any:
        match msgspec.msgpack.decode(body, type=ToWorker):
            case Leaders():
                return self._shares()
            case AskArrays() as asked:
                return self._relayed(asked)
            case Counts() as more:
                self._counts = Counts(*map(sum, zip(*map(msgspec.structs.astuple, (self._counts, more)), strict=True)))
        return None

    def _shares(self) -> list[Share]:
        """Until all nodes are known to have array processes, this one reduces all tiles."""
        boot = self._host.boot
        if boot.cluster is not None and boot.cluster.level < levels.ARRAYS:
            return [Share(boot.node_number, int(boot.worker), b"\xff" * (VSHARDS // 8))]
        return self._peers.shares()

    async def _relayed(self, asked: AskArrays) -> msgspec.Raw:
        return msgspec.Raw(await self._peers.ask(asked.share.worker, asked))

    async def _prune(self) -> None:
        while True:
            await asyncio.sleep(PRUNE_S)
            try:
                if await self._has_datasets():
                    await (await self._process.ready()).call(Prune(), None)
            except resp.ReplyError as error:
                self._counts.prune_errors += 1
                log.warning("old versions of arrays stay for now", why=str(error))

    async def _has_datasets(self) -> bool:
        """Whether there are datasets and this worker leads their set, which makes it the one that prunes."""
        boot, route = self._host.boot, self._host.page.routes()[DATASETS_VSHARD]
        if not route.serving or (route.node, route.worker) != (boot.node_number, boot.worker):
            return False
        if not self._host.store.count(DATASETS_VSHARD):
            return False
        return await self._peers.call(int(boot.worker), DATASETS_VSHARD, [b"exists", DATASETS]) == b":1\r\n"
