"""Changes several keys of a dataset at once. Does I/O: it pauses for a random time after a collision.

Invariant: a tile that was read in order to be changed in part is committed only if it is still current. Otherwise
that tile is made again, so concurrent writers of one tile lose no cells.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import suppress

from nodedb_node.arrays import layout
from nodedb_node.arrays.dataset import (
    ANY,
    CONDITION,
    SAME,
    STEP,
    Dataset,
    KeyChange,
    ReadView,
    new_random_id,
    unwritten_since_condition,
)
from nodedb_node.arrays.errors import ArrayError, Conflict, TooOld, Unavailable
from nodedb_node.arrays.layout import BLOB_BYTES_MAX, Blob

BATCH_BYTES = 4 << 20  # new blobs are uploaded in batches of about this size
CONTENTION_S = 120.0  # a writer that loses every race for this long gives up
PAUSE_S, PAUSE_S_MAX = 0.002, 0.2


async def attempts_with_backoff() -> AsyncIterator[None]:
    """Yields at once, and again after growing random pauses. Raises Conflict in the end."""
    until, pause_s = time.monotonic() + CONTENTION_S, PAUSE_S
    while time.monotonic() < until:
        yield
        pause_s = min(2 * pause_s, PAUSE_S_MAX)
        await asyncio.sleep(random.random() * pause_s)
    raise Conflict(f"CONFLICT other writers kept changing the same tiles for {CONTENTION_S:g} s")


class BlobUploader:
    """New blobs, which are sent in batches."""

    def __init__(self, dataset: Dataset) -> None:
        self._dataset = dataset
        self._batch, self._batch_bytes = list[tuple[Blob, memoryview]](), 0
        self.names = list[bytes]()

    async def add(self, key: str, tag: int, data: bytes | memoryview) -> bytes:
        """Queues a new blob and returns its name. The blob is stored by the next `flush` at the latest."""
        if len(data) > BLOB_BYTES_MAX:
            limit = f"the limit is {BLOB_BYTES_MAX >> 20} MiB: use smaller tiles"
            raise ArrayError(f"ERR {self._dataset.name}/{key} has {len(data)} bytes, and {limit}")
        blob = Blob(tag, new_random_id(), len(data))
        self.names.append(blob.name)
        self._batch.append((blob, memoryview(data)))
        self._batch_bytes += len(data)
        if len(self._batch) >= STEP or self._batch_bytes >= BATCH_BYTES:
            await self.flush()
        return blob.name

    async def flush(self) -> None:
        batch, self._batch, self._batch_bytes = self._batch, [], 0
        if batch:
            await self._dataset.store_blobs(batch)


class TileUpdate:
    """One tile during an assignment. It remembers whether it was read, and which blob replaces it."""

    def __init__(
        self, dataset: Dataset, view: ReadView, uploads: BlobUploader, key: str, tag: int, blob: Blob | None
    ) -> None:
        self._dataset, self._view, self._uploads, self._tag = dataset, view, uploads, tag
        self.key, self.blob = key, blob
        self._expected, self._new = ANY, b""

    async def read(self, start: int = 0, stop: int | None = None) -> bytes | None:
        self._expected = layout.encode_blob_name(self.blob)
        return None if self.blob is None else await self._dataset.read(self._view, self.key, self.blob, start, stop)

    async def write(self, data: bytes | memoryview | None) -> None:
        """Replaces the tile's data; None deletes the tile."""
        self._new = b"" if data is None else await self._uploads.add(self.key, self._tag, data)

    @property
    def change(self) -> KeyChange:
        return KeyChange(self.key, self._expected, self._new)


async def write_tiles(
    dataset: Dataset,
    view: ReadView,
    path: str,
    tags: Mapping[str, int],
    check: Callable[[ReadView, Blob | None], Awaitable[None]],
    make: Callable[[list[TileUpdate]], Awaitable[None]],
    conditions: Sequence[KeyChange] = (),
) -> int | None:
    """Writes tiles of the array at `path` as one version, and returns it; None if one of the conditions failed.

    tags: the hash tag for each tile's key. check: raises if the array's metadata is not what the tiles are made for.
    make: reads and writes the tiles that it is given."""
    metadata_key, uploads = layout.metadata_key(path), BlobUploader(dataset)
    left, changes = list(tags), dict[str, KeyChange]()
    try:
        async for _ in attempts_with_backoff():
            seen, (metadata, *blobs) = await dataset.find(view, [metadata_key, *left])
            tiles = [
                TileUpdate(dataset, seen, uploads, key, tags[key], blob) for key, blob in zip(left, blobs, strict=True)
            ]
            try:
                await check(seen, metadata)
                await make(tiles)
            except TooOld:
                if view.version >= 0:
                    raise
                continue  # a short retention removed the version while it was being read
            await uploads.flush()
            changes = ({} if view.stage else changes) | {tile.key: tile.change for tile in tiles}
            guard = KeyChange(metadata_key, layout.encode_blob_name(metadata), SAME)
            outcome = await dataset.put(view, [guard, *conditions, *changes.values()])
            if isinstance(outcome, int):
                return outcome
            if any(key.startswith(CONDITION) for key in outcome):
                break
            left = [key for key in outcome if key in tags]
            await dataset.abandon_blobs([changes[key].new for key in left if changes[key].new])
    except Unavailable:
        raise
    except ArrayError:
        with suppress(ArrayError):  # if the cleanup fails, the blobs stay for a day
            if view.stage:  # the transaction may hold a part of the assignment
                await dataset.abort(view)
            await dataset.abandon_blobs(uploads.names)
        raise
    await dataset.abandon_blobs(uploads.names)
    return None


async def replace_keys(
    dataset: Dataset, view: ReadView, documents: Mapping[str, tuple[int, bytes, bytes]], more: Sequence[KeyChange] = ()
) -> int | None:
    """Writes whole keys, each given with its hash tag, the expected blob and its data, together with `more` changes.
    Returns the version, or None if a key does not have the expected blob."""
    uploads = BlobUploader(dataset)
    changes = [KeyChange(key, old, await uploads.add(key, tag, data)) for key, (tag, old, data) in documents.items()]
    await uploads.flush()
    outcome = await dataset.put(view, [*changes, *more])
    if isinstance(outcome, int):
        return outcome
    await dataset.abandon_blobs(uploads.names)
    return None


async def changes_to_delete_path(dataset: Dataset, seen: ReadView, path: str) -> list[KeyChange]:
    """The changes that delete all keys below a path in a fixed view. They fail if one of its arrays has changed or got
    new tiles since, which would otherwise stay behind."""
    changes = list[KeyChange]()
    async for key, blob in dataset.entries(seen, layout.path_prefix(path)):
        if layout.is_metadata(key):
            changes += (KeyChange(key, blob.name, b""), unwritten_since_condition(key, seen.version))
        else:
            changes.append(KeyChange(key, ANY, b""))
    return changes
