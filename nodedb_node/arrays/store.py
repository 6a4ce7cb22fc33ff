"""The zarr store for a dataset, and the codec pipeline that goes with it. Does I/O: it talks to a node.

A store sees single keys, and cannot tell which of them belong to one read or assignment. A codec pipeline can, so
importing this module makes `Pipeline` zarr's default. It treats arrays in other stores as zarr's own pipeline does.
The import also installs the methods of handles.py.
"""

from __future__ import annotations

import copy
import math
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from datetime import datetime
from functools import partial
from typing import Any, Self

import zarr
from zarr.abc import store as abc
from zarr.core.array import create_codec_pipeline
from zarr.core.buffer import Buffer, BufferPrototype, NDBuffer
from zarr.core.codec_pipeline import BatchedCodecPipeline
from zarr.core.metadata import ArrayV3Metadata
from zarr.core.sync import sync
from zarr.registry import get_pipeline_class, register_pipeline

from nodedb_node.arrays import documents, handles, layout, placement, writing
from nodedb_node.arrays.client import Address, map_concurrently, shared_client_for_url
from nodedb_node.arrays.dataset import ANY, NEWEST, SAME, Dataset, KeyChange, ReadView
from nodedb_node.arrays.documents import parse_document
from nodedb_node.arrays.errors import ArrayError, Conflict, Unavailable
from nodedb_node.arrays.layout import Blob
from nodedb_node.arrays.opened import OpenedArray

READS_AT_ONCE = 10
ZARR_2 = (".zarray", ".zgroup", ".zattrs", ".zmetadata")
BYPASSED = (
    "ERR {key} is a tile, and was written without this store's codec pipeline, so concurrent writers could lose cells: "
    "leave zarr's setting codec_pipeline.path as importing Store has set it"
)


def _byte_range_bounds(wanted: abc.ByteRequest | None, size: int) -> tuple[int, int]:
    match wanted:
        case None:
            return 0, size
        case abc.RangeByteRequest():
            return wanted.start, wanted.end
        case abc.OffsetByteRequest():
            return wanted.offset, size
        case abc.SuffixByteRequest():
            return max(0, size - wanted.suffix), size
    raise TypeError(f"Unexpected byte_range, got {wanted!r}")


class Store(abc.Store):
    """The dataset `name` in the node at `url`: redis://[USER:PASSWORD@]HOST[:PORT], or rediss:// for TLS.

    With `at` (seconds since 1970, or a datetime) or `version`, the store is read-only and shows the dataset as it was.
    Failures raise ArrayError."""

    supports_writes = supports_deletes = supports_listing = True
    _expected: tuple[str, bytes] | None = None  # a key, and the blob that it must still have when it is set

    def __init__(
        self,
        url: str,
        name: str,
        *,
        at: float | datetime | None = None,
        version: int | None = None,
        read_only: bool = False,
    ) -> None:
        super().__init__(read_only=read_only or at is not None or version is not None)
        self._shown = Address(url).shown
        self.url, self.name, self.view = url, layout.checked_name(name), NEWEST
        self.committed: int | None = None  # the version that a transaction has made
        if at is not None and version is not None:
            raise ValueError("give either at or version")
        if version is not None:
            if version < 0:
                raise ValueError("a version cannot be negative")
            self.view = self._run_sync(Dataset.pin_view, ReadView(version))
        elif at is not None:
            seconds = at.timestamp() if isinstance(at, datetime) else at
            self.view = self._run_sync(Dataset.view_at_time, math.floor(round(seconds * 1000, 3)))

    @property
    def dataset(self) -> Dataset:
        """The store's Dataset, which is usable only in the running event loop."""
        return Dataset(shared_client_for_url(self.url), self.name)

    def _run_sync(self, method: Any, *arguments: Any) -> Any:
        async def call() -> Any:
            return await method(self.dataset, *arguments)

        return sync(call())

    def _with_view(self, view: ReadView, read_only: bool) -> Self:
        other = copy.copy(self)
        other.view, other._read_only, other._is_open = view, read_only, False
        return other

    def with_expected_blob(self, view: ReadView, key: str, blob: Blob | None) -> Self:
        """A store for a transaction's view, which sets the key only while it has this blob."""
        other = self._with_view(view, read_only=False)
        other._expected = key, layout.encode_blob_name(blob)
        return other

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Store) and (self.url, self.name, self.view) == (other.url, other.name, other.view)

    def __repr__(self) -> str:
        fixed = "" if self.version is None else f", version={self.version}"
        return f"Store({self._shown!r}, {self.name!r}{fixed})"

    # ---- versions ----

    @property
    def version(self) -> int | None:
        """The version that a snapshot shows or a transaction started from; otherwise None."""
        return self.view.version if self.view.version >= 0 else None

    def snapshot(self) -> Self:
        """A read-only store that is fixed at the newest version."""
        if self.view.stage:
            raise ValueError("a transaction has no snapshots")
        return self._with_view(self._run_sync(Dataset.pin_view, self.view), read_only=True)

    @contextmanager
    def transaction(self) -> Iterator[Self]:
        """A store whose writes, also from other processes, become one version when the block ends, or none if it
        raises. Leaving the block raises Conflict if another writer has changed one of the same tiles, or the metadata
        of an array that was written."""
        self._check_writable()
        if self.view.stage:
            raise ValueError("transactions cannot be nested")
        inner = self._with_view(self._run_sync(Dataset.begin), read_only=False)
        try:
            yield inner
        except Unavailable:
            raise
        except BaseException:
            with suppress(ArrayError):  # if the abort fails, the transaction expires
                self._run_sync(Dataset.abort, inner.view)
            raise
        inner.committed = self._run_sync(Dataset.commit, inner.view)

    def with_read_only(self, read_only: bool = False) -> Self:
        if not read_only and self.version is not None and not self.view.stage:
            raise ValueError("an earlier version cannot be written")
        return self._with_view(self.view, read_only)

    # ---- reading ----

    async def get(
        self, key: str, prototype: BufferPrototype, byte_range: abc.ByteRequest | None = None
    ) -> Buffer | None:
        return (await self.get_partial_values(prototype, [(key, byte_range)]))[0]

    async def get_partial_values(
        self, prototype: BufferPrototype, key_ranges: Iterable[tuple[str, abc.ByteRequest | None]]
    ) -> list[Buffer | None]:
        wanted = list(key_ranges)

        async def read(seen: ReadView, blobs: list[Blob | None]) -> list[Buffer | None]:
            getters = [_BlobReader(self.dataset, seen, key, blob) for (key, _), blob in zip(wanted, blobs, strict=True)]
            return await map_concurrently(
                lambda n: getters[n].get(prototype, wanted[n][1]), range(len(wanted)), READS_AT_ONCE
            )

        return await self.dataset.read_consistently(self.view, [key for key, _ in wanted], read)

    async def exists(self, key: str) -> bool:
        return (await self.dataset.find(self.view, [key]))[1] != [None]

    async def getsize(self, key: str) -> int:
        seen, (blob,) = await self.dataset.find(self.view, [key])
        if blob is None:
            raise FileNotFoundError(key)
        return (
            len(await documents.read_zarr_json(self.dataset, seen, key, blob)) if layout.is_metadata(key) else blob.size
        )

    async def getsize_prefix(self, prefix: str) -> int:
        return sum([blob.size async for _, blob in self.dataset.entries(self.view, layout.path_prefix(prefix))])

    async def list_prefix(self, prefix: str) -> AsyncIterator[str]:
        async for key, _ in self.dataset.entries(self.view, prefix):
            yield key

    async def list_dir(self, prefix: str) -> AsyncIterator[str]:
        for name in await self.dataset.children(self.view, prefix):
            yield name

    # ---- writing ----

    async def _reject_direct_tile_write(self, key: str) -> None:
        if layout.is_metadata(key):
            return
        keys = [layout.metadata_key(path) for path in layout.ancestor_paths(key)]
        seen, blobs = await self.dataset.find(self.view, keys)
        for above, blob in zip(keys, blobs, strict=True):
            if blob and parse_document(await self.dataset.read(seen, above, blob)).get("node_type") == "array":
                raise ArrayError(BYPASSED.format(key=f"{self.name}/{key}"))

    async def _parent_exists_condition(self, key: str) -> list[KeyChange]:
        """For a new array or group: the condition that the group above it is not deleted meanwhile."""
        if not layout.is_metadata(key):
            return []
        keys = [layout.metadata_key(path) for path in layout.ancestor_paths(key)]
        _, (*blobs, own) = await self.dataset.find(self.view, keys)
        above = [(one, blob) for one, blob in zip(keys, blobs, strict=False) if blob and own is None]
        return [KeyChange(one, ANY if self.view.stage else blob.name, SAME) for one, blob in above[-1:]]

    async def _compare_and_set(self, key: str, value: Buffer, expected: bytes) -> bool:
        """Sets the key. Returns False if the key does not have the expected blob."""
        if not key or key.startswith("\1"):
            raise ArrayError(f"ERR invalid key {key!r}")
        if key.rpartition("/")[2] in ZARR_2:
            raise ArrayError("ERR datasets have Zarr format 3: pass zarr_format=3")
        await self._reject_direct_tile_write(key)
        new = {key: (placement.hash_tag_for_tile(key), expected, value.to_bytes())}
        async for _ in writing.attempts_with_backoff():
            guard = await self._parent_exists_condition(key)
            version = await writing.replace_keys(self.dataset, self.view, new, guard)
            if version is not None or not guard:
                break
            if not await self.exists(guard[0].key):
                raise Conflict(f"CONFLICT another writer has deleted the group above {self.name}/{key}")
        return version is not None

    async def set(self, key: str, value: Buffer) -> None:
        self._check_writable()
        expected = self._expected[1] if self._expected and self._expected[0] == key else ANY
        if not await self._compare_and_set(key, value, expected):
            raise Conflict(f"CONFLICT another writer has changed {self.name}/{key}")

    async def set_if_not_exists(self, key: str, value: Buffer) -> None:
        self._check_writable()
        if not await self.exists(key):
            await self._compare_and_set(key, value, b"")

    async def delete(self, key: str) -> None:
        self._check_writable()
        if get_pipeline_class() is not Pipeline:  # otherwise zarr deletes tiles here only to shrink an array
            await self._reject_direct_tile_write(key)
        if self.view.stage or await self.exists(key):
            await self.dataset.put(self.view, [KeyChange(key, ANY, b"")])

    async def delete_dir(self, prefix: str) -> None:
        self._check_writable()
        async for _ in writing.attempts_with_backoff():
            changes = await writing.changes_to_delete_path(self.dataset, await self.dataset.pin_view(self.view), prefix)
            if not changes or isinstance(await self.dataset.put(self.view, changes), int):
                return

    def list(self) -> AsyncIterator[str]:  # last, because it hides the built-in name in the class
        return self.list_prefix("")


@dataclass
class _BlobReader:
    """A byte getter for zarr, which reads the blob that the key had when the read began."""

    dataset: Dataset
    view: ReadView
    key: str
    blob: Blob | None

    async def get(self, prototype: BufferPrototype, byte_range: abc.ByteRequest | None = None) -> Buffer | None:
        if self.blob is None:
            return None
        if layout.is_metadata(self.key):
            data = await documents.read_zarr_json(self.dataset, self.view, self.key, self.blob)
            return prototype.buffer.from_bytes(data[slice(*_byte_range_bounds(byte_range, len(data)))])
        data = await self.dataset.read(self.view, self.key, self.blob, *_byte_range_bounds(byte_range, self.blob.size))
        return prototype.buffer.from_bytes(data)


@dataclass
class _TileWriter:
    """A byte setter for zarr, which reads and writes one tile during an assignment."""

    tile: writing.TileUpdate

    async def get(self, prototype: BufferPrototype, byte_range: abc.ByteRequest | None = None) -> Buffer | None:
        data = await self.tile.read(*_byte_range_bounds(byte_range, self.tile.blob.size if self.tile.blob else 0))
        return None if data is None else prototype.buffer.from_bytes(data)

    async def set(self, value: Buffer) -> None:
        await self.tile.write(value.to_bytes())

    async def delete(self) -> None:
        await self.tile.write(None)


@dataclass(frozen=True)
class Pipeline(BatchedCodecPipeline):
    """A codec pipeline in which each read sees one version, and each assignment creates one version."""

    opened: OpenedArray | None = field(default=None, compare=False)  # None for other stores, and inside shards

    @classmethod
    def from_array_metadata_and_store(cls, array_metadata: Any, store: abc.Store) -> Self:
        if not isinstance(store, Store) or not isinstance(array_metadata, ArrayV3Metadata):
            raise NotImplementedError  # zarr then calls from_codecs
        plain: Any = create_codec_pipeline(array_metadata)  # a Pipeline whose codecs are prepared for the array
        pipeline: Self = replace(plain, opened=OpenedArray(array_metadata))
        return pipeline

    async def read(self, batch_info: Iterable[Any], out: NDBuffer, drop_axes: tuple[int, ...] = ()) -> Any:
        """Reads tiles from one version. From zarr 3.2 on, it returns for each tile whether it is stored."""
        batch, opened, decode = list(batch_info), self.opened, super().read
        if opened is None or not batch:
            return await decode(batch, out, drop_axes)
        store, keys = batch[0][0].store, [place.path for place, *_ in batch]
        dataset, path = store.dataset, opened.tiling.array_path_of_tile(keys[0])

        async def read(seen: ReadView, blobs: list[Blob | None]) -> tuple[Any, ...]:
            await opened.check_tiles(dataset, path, keys, seen, blobs[0])
            rows = zip(keys, blobs[1:], batch, strict=True)
            tiles: list[Any] = [(_BlobReader(dataset, seen, key, blob), *info[1:]) for key, blob, info in rows]
            results: list[Any] = await map_concurrently(
                lambda tile: self.read_batch([tile], out, drop_axes), tiles, _concurrency_limit()
            )
            return tuple(one for result in results for one in result or ())

        return await dataset.read_consistently(store.view, [layout.metadata_key(path), *keys], read)

    async def write(self, batch_info: Iterable[Any], value: NDBuffer, drop_axes: tuple[int, ...] = ()) -> None:
        batch, opened = list(batch_info), self.opened
        if opened is None or not batch:
            return await super().write(batch, value, drop_axes)
        store, infos = batch[0][0].store, {place.path: info for place, *info in batch}
        store._check_writable()
        dataset, tiling = store.dataset, opened.tiling
        path = tiling.array_path_of_tile(batch[0][0].path)
        places = {key: tiling.parse_tile_coordinates(path, key) or (0,) * len(tiling.grid) for key in infos}
        tags = {key: tiling.tag(path, place) for key, place in places.items()}
        for key, place in places.items():  # zarr replaces a tile at the edge unread, though others may have appended
            infos[key][-1] = infos[key][-1] and tiling.is_inside(place)

        async def write_tiles(tiles: list[writing.TileUpdate]) -> None:
            rows: list[Any] = [(_TileWriter(tile), *infos[tile.key]) for tile in tiles]
            await map_concurrently(lambda row: self.write_batch([row], value, drop_axes), rows, _concurrency_limit())

        await writing.write_tiles(
            dataset, store.view, path, tags, partial(opened.check_tiles, dataset, path, infos), write_tiles
        )
        return None


def _concurrency_limit() -> int:
    return int(zarr.config.get("async.concurrency") or READS_AT_ONCE)


handles.patch_zarr_methods()
register_pipeline(Pipeline)
if get_pipeline_class() is BatchedCodecPipeline:  # a pipeline that the application chose is kept
    zarr.config.set({"codec_pipeline.path": f"{__name__}.Pipeline"})
