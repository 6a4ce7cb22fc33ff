"""ARRAY.AGG: reduces each tile in the array process of its leader, and merges the results. Does I/O: it waits.

Invariant: each tile counts exactly once. Blobs never change and any process can read any of them, so after a death, a
move or a split the unanswered tiles are simply sent to the new leaders.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Sequence
from typing import cast

import msgspec
import numpy as np

from nodedb_node.arrays import placement
from nodedb_node.arrays.client import map_concurrently
from nodedb_node.arrays.dataset import Dataset, ReadView, split_into_batches
from nodedb_node.arrays.errors import ArrayError, exception_from_reply
from nodedb_node.arrays.layout import Blob
from nodedb_node.errors import NOT_APPLIED
from workers.engines.arrays import values
from workers.engines.arrays.moments import RunningStatistics
from workers.engines.arrays.process import Process
from workers.engines.arrays.selection import Box
from workers.engines.arrays.stored import StoredArray
from workers.engines.arrays.wire import ForwardReduce, GetLeaders, PartialMoments, Reduce, TileSelection
from workers.sidecar.link import Refused
from workers.sidecar.wire import Share

ROWS_MAX = 100_000
REQUEST_BYTES, REQUEST_TILES_MAX = 64 << 20, 256  # the limits on decoded bytes and on tiles in one request
RETRY_S = 0.05
LOOK_S = 0.25  # how often a pending request checks that its worker is still a leader
PASSING = (*NOT_APPLIED, "LOADING", "UNKNOWN")


async def reduce_tiles(process: Process, request: Reduce) -> PartialMoments:
    """Reduces tiles in this process."""
    dataset, view = Dataset(process.client, request.dataset), ReadView(request.version, request.birth)
    array = StoredArray(process, dataset, view, "", request.metadata)
    moments = RunningStatistics.empty(request.rows, array.coder.dtype)

    async def add(piece: TileSelection) -> None:
        cells = await array.read_tile(piece.key, Blob.parse(piece.blob))
        selected = np.asarray(cells[tuple(map(slice, piece.starts, piece.stops))])
        moments.add(piece.row, selected, request.by, request.reducers)

    await map_concurrently(add, request.pieces, array.window)
    return moments.pack()


class _DistributedReduction:
    """Distributes the tiles of one aggregation to their leaders, and merges the partial results."""

    def __init__(self, array: StoredArray, request: Reduce, moments: RunningStatistics) -> None:
        self._process, self._request, self._moments = array.process, request, moments
        self._batch = max(1, min(REQUEST_TILES_MAX, REQUEST_BYTES // array.coder.tile_bytes))

    async def run(self, pieces: list[TileSelection]) -> None:
        """Returns when all pieces are merged. The caller's deadline ends the retries."""
        by_leader = dict[Share, list[TileSelection]]()
        shares = await self._fetch_leaders() if pieces else []
        leader_of = dict[int, Share]()
        for piece in pieces:
            tag = Blob.parse(piece.blob).tag
            if tag not in leader_of:
                vshard = placement.vshard_of_tag(tag)
                leader_of[tag] = next(share for share in shares if share.vshards[vshard // 8] >> vshard % 8 & 1)
            by_leader.setdefault(leader_of[tag], []).append(piece)
        await map_concurrently(lambda item: self._send_tile_batches(*item), by_leader.items(), len(by_leader))

    async def _fetch_leaders(self) -> list[Share]:
        while True:
            try:
                return cast(list[Share], await self._process.link.call(GetLeaders(), list[Share]))
            except Refused as error:
                if not str(error).startswith(PASSING):
                    raise
            await asyncio.sleep(RETRY_S)

    async def _send_tile_batches(self, share: Share, pieces: list[TileSelection]) -> None:
        for number, some in enumerate(split_into_batches(pieces, self._batch)):
            partial = await self._request_partial_result(
                share, msgspec.structs.replace(self._request, pieces=list(some))
            )
            if partial is None:
                await asyncio.sleep(RETRY_S)
                return await self.run(pieces[number * self._batch :])
            self._moments.merge_packed(partial)
        return None

    async def _request_partial_result(self, share: Share, request: Reduce) -> PartialMoments | None:
        """Has a worker's array process reduce tiles. Returns None if the request must be retried."""
        process = self._process
        if (share.node, share.worker) == (process.begin.node, process.begin.worker):
            return await reduce_tiles(process, request)
        reply = asyncio.ensure_future(process.link.call(ForwardReduce(request, share), PartialMoments))
        try:
            while not (await asyncio.wait([reply], timeout=LOOK_S))[0]:
                if all((one.node, one.worker) != (share.node, share.worker) for one in await self._fetch_leaders()):
                    return None
            return cast(PartialMoments, reply.result())
        except Refused as error:
            if not str(error).startswith(PASSING):
                raise exception_from_reply(str(error)) from None
            return None
        finally:
            reply.cancel()


async def aggregate(array: StoredArray, box: Box, reducers: Sequence[str], by: int | None) -> bytes:
    if by is not None and not 0 <= by < len(box.shape):
        raise ArrayError(f"ERR BY {by} is out of range: the array has {len(box.shape)} dimensions, counted from 0")
    rows = 1 if by is None else box.shape[by]
    if rows > ROWS_MAX:
        raise ArrayError(f"ERR the result has {rows} rows, and the limit is {ROWS_MAX}: select less")
    pieces, stored = list[TileSelection](), np.zeros(rows, np.int64)
    for tile in await array.tiles_in_box(box):
        overlap = box.overlap(tile.place, array.tile_shape)
        in_rows = slice(0, 1) if by is None else overlap.in_box[by]
        stored[in_rows] += math.prod(overlap.shape) // (in_rows.stop - in_rows.start)
        starts, stops = [part.start for part in overlap.in_tile], [part.stop for part in overlap.in_tile]
        pieces.append(TileSelection(tile.key, tile.blob.name, starts, stops, in_rows.start))
    moments, view = RunningStatistics.empty(rows, array.coder.dtype), array.view
    request = Reduce(array.dataset.name, view.version, view.birth, array.metadata, [], by, rows, list(reducers))
    await _DistributedReduction(array, request, moments).run(pieces)
    moments.add_fill_cells(box.cell_count // max(1, rows) - stored.astype(object), array.coder.fill)
    columns = [values.bulk_strings(moments.result(reducer)) for reducer in reducers]
    lines = (f"*{len(reducers)}\r\n{''.join(row)}" for row in zip(*columns, strict=True))
    return (("" if by is None else f"*{rows}\r\n") + "".join(lines)).encode()
