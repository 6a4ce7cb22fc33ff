"""Holds a response that is being built: in memory while it is small, and then in a file without a name. Does I/O: that
file, in threads.

Invariant: the file never takes the disk space that the node needs to accept writes.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import tempfile
from collections.abc import AsyncIterator, Callable, Iterable
from functools import cached_property
from typing import IO, NamedTuple

from nodedb_node.config import GIB, KIB, MIB

MEMORY_BYTES = 2 * MIB
BYTES_MAX = 1 * GIB
SPARE_BYTES = 256 * MIB  # the disk space that stays free above the floor
PIECE_BYTES = 256 * KIB

Extent = tuple[int, int]  # an offset and a length


class SpoolFull(Exception):
    """The message names the limit."""


class SpoolPlace(NamedTuple):
    directory: str
    floor_bytes: int  # the free space below which the node refuses writes


class Spool:
    """Only one of its coroutines may run at a time."""

    def __init__(self, find_place: Callable[[], SpoolPlace]) -> None:
        self._find_place = find_place
        self._file: IO[bytes] | None = None
        self._file_bytes = 0
        self._tail = bytearray()
        self._patches: list[tuple[int, bytes]] = []  # not yet applied to the file
        self._in_thread: asyncio.Future[bytes] | None = None

    def __len__(self) -> int:
        return self._file_bytes + len(self._tail)

    @cached_property
    def _place(self) -> SpoolPlace:
        return self._find_place()

    @property
    def is_large(self) -> bool:
        return len(self) > MEMORY_BYTES

    def append(self, data: bytes | bytearray) -> None:
        self._tail += data

    def overwrite(self, offset: int, data: bytes) -> None:
        """Replaces bytes that one call of `append` has added."""
        if offset < self._file_bytes:
            self._patches.append((offset, data))
        else:
            self._tail[offset - self._file_bytes : offset - self._file_bytes + len(data)] = data

    async def spill(self) -> None:
        """Moves the bytes in memory to the file, if they are many. Raises SpoolFull or OSError."""
        if len(self) > BYTES_MAX:
            raise SpoolFull(f"{BYTES_MAX >> 20} MiB")
        if len(self._tail) > MEMORY_BYTES:
            await self._run_in_thread(None)

    async def pieces(self, extents: Iterable[Extent]) -> AsyncIterator[bytes]:
        """Yields the bytes of these extents in their order, at most PIECE_BYTES at a time."""
        batch: list[Extent] = []
        room = PIECE_BYTES
        for offset, length in extents:
            while length:
                taken = min(length, room)
                batch.append((offset, taken))
                offset, length, room = offset + taken, length - taken, room - taken
                if not room:
                    yield await self._read(batch)
                    batch, room = [], PIECE_BYTES
        if batch:
            yield await self._read(batch)

    def close(self) -> None:
        """Frees everything now, although the traceback of a failed request may refer to the spool for long."""
        if self._in_thread is not None and not self._in_thread.done():
            self._in_thread.add_done_callback(lambda _: self.close())
            return
        self._tail = bytearray()
        if self._file is not None:
            asyncio.get_running_loop().run_in_executor(None, self._file.close)  # freeing its blocks takes a while

    async def _read(self, extents: list[Extent]) -> bytes:
        if self._file is not None:
            return await self._run_in_thread(extents)
        await asyncio.sleep(0)
        return b"".join([self._tail[offset : offset + length] for offset, length in extents])

    async def _run_in_thread(self, extents: list[Extent] | None) -> bytes:
        self._in_thread = asyncio.get_running_loop().run_in_executor(None, self._use_file, self._place, extents)
        return await asyncio.shield(self._in_thread)

    def _use_file(self, place: SpoolPlace, extents: list[Extent] | None) -> bytes:
        """Moves the tail to the file, or reads these extents from both."""
        if self._file is None:
            self._file = tempfile.TemporaryFile(dir=place.directory)  # noqa: SIM115 - close() closes it
        descriptor = self._file.fileno()
        while self._patches:
            offset, data = self._patches.pop()
            if os.pwrite(descriptor, data, offset) < len(data):
                raise OSError("a write to the temporary file was cut short")
        if extents is not None:
            return b"".join([self._read_extent(descriptor, *extent) for extent in extents])
        if shutil.disk_usage(place.directory).free < place.floor_bytes + SPARE_BYTES:
            raise SpoolFull("the free disk space")
        self._file.write(self._tail)
        self._file.flush()
        self._file_bytes += len(self._tail)
        self._tail = bytearray()
        return b""

    def _read_extent(self, descriptor: int, offset: int, length: int) -> bytes:
        stored = os.pread(descriptor, length, offset)
        in_tail = max(0, offset - self._file_bytes)
        return stored + self._tail[in_tail : in_tail + length - len(stored)]
