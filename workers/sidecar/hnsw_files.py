"""Saves the HNSW graphs of a sidecar process, and reads them at its next start (docs/internals/formats/hnsw.md).

Invariant: the files are only a cache. A graph finds its documents by their vectors (csrc/search/hnsw_file.h), so a file
that is missing, stale or damaged costs time and nothing else. Does I/O: files, threads for them, and a clock.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import shutil
import struct
import time
import zlib
from collections.abc import Callable, Container, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import BinaryIO, Literal

from nodedb_node import log
from nodedb_node.native import hnsw
from nodedb_node.native.hnsw import GraphOwner
from workers.sidecar.wire import Begin

INDEXES, SETS = "hnsw/indexes", "hnsw/sets"  # subdirectories of the worker's directory
MAGIC = b"NDHNSW02"
FRAME = struct.Struct("<II")  # the length of a piece; the CRC-32 of all pieces up to its end
LOOK_S = 0.5
SETTLE_S = 30.0  # a loaded graph drops its vacant nodes after none has been matched to a document for this long
REST_S, REST_S_PER_NODE = 60.0, 0.001  # the minimum time between saves of a graph that changes little, or constantly
FAILURES = OSError, RuntimeError  # RuntimeError means that no thread could be started
MUCH = 0.1  # the share of unsaved nodes that counts as a large change


class DamagedFileError(Exception):
    """A graph file is truncated, corrupt or in another format."""


class FramedFile:
    """Reads or writes the checksummed frames of one graph file. The first frame holds the graph's label."""

    def __init__(self, file: BinaryIO) -> None:
        self._file, self._crc = file, 0

    def write(self, piece: bytes) -> None:
        self._crc = zlib.crc32(piece, self._crc)
        self._file.writelines((FRAME.pack(len(piece), self._crc), piece))

    def read_label(self) -> bytes:
        if self._file.read(len(MAGIC)) != MAGIC:
            raise DamagedFileError
        return self.read()

    def read(self) -> bytes:
        """Reads the next frame's contents, which are empty at the end of the file. Raises DamagedFileError."""
        frame = self._file.read(FRAME.size)
        if len(frame) < FRAME.size:
            raise DamagedFileError
        size, crc = FRAME.unpack(frame)
        piece = self._file.read(min(size, hnsw.PIECE_BYTES))
        self._crc = zlib.crc32(piece, self._crc)
        if (len(piece), self._crc) != (size, crc):
            raise DamagedFileError
        return piece


def file_name(label: bytes) -> str:
    return hashlib.sha256(label).hexdigest()[:32]


def list_files(directory: str) -> list[str]:
    try:
        return os.listdir(directory)
    except OSError:  # usually nothing was ever saved
        return []


def saved_labels(directory: str) -> list[bytes]:
    """Returns the labels of the readable graph files."""
    found = []
    for name in list_files(directory):
        with suppress(OSError, DamagedFileError), open(os.path.join(directory, name), "rb") as file:
            found.append(FramedFile(file).read_label())
    return found


async def prune_graph_files(directory: str, kept: Container[str] = ()) -> None:
    """Deletes all files but those with these names."""
    for name in list_files(directory):
        if name not in kept:
            await _delete_file(os.path.join(directory, name))


async def _delete_file(path: str) -> None:
    with suppress(*FAILURES):  # the next prune tries again
        await asyncio.to_thread(os.unlink, path)


def should_save(stats: hnsw.GraphStats, quiet: bool, since_s: float) -> bool:
    """Whether to save a graph. quiet: it is unchanged since the last check; since_s: the time since the last
    attempt."""
    rested = since_s > max(REST_S, REST_S_PER_NODE * stats.size)
    return stats.unsaved > 0 and not stats.vacant and quiet + rested + (stats.unsaved >= MUCH * stats.size) >= 2


@dataclass
class TrackedGraph:
    """One graph, with its last observed state."""

    slot: GraphOwner
    tried_at: float
    stats: hnsw.GraphStats | None = None  # at the last check
    claimed_at: float = 0.0  # when the number of vacant nodes last changed
    failed: bool = False
    on_disk: bool = True  # a file for this graph may exist


class GraphFiles:
    """Loads and saves one process's HNSW graphs. The process must await `wait_idle` before it changes a graph."""

    def __init__(self, begin: Begin, folder: str, room: Callable[[], int], changed: Callable[[], None]) -> None:
        """room: the memory that a graph may still take; changed is called when a graph has new work."""
        self._directory, self._floor_bytes = os.path.join(begin.directory, folder), begin.floor_bytes
        self._room, self._changed = room, changed
        self._kept = dict[bytes, TrackedGraph]()
        self._wanted: Mapping[bytes, GraphOwner] | None = None
        self._task: asyncio.Task[None] | None = None
        self._woken, self._idle = asyncio.Event(), asyncio.Event()
        self._idle.set()

    def set_graphs(self, slots: Mapping[bytes, GraphOwner]) -> None:
        """Sets the graphs to maintain, by label. New ones are loaded, and all other files are deleted."""
        self._wanted = slots
        self._idle.clear()
        self._woken.set()
        self._task = self._task or asyncio.ensure_future(self._run_save_loop())

    async def wait_idle(self) -> Literal[True]:
        """Returns when no graph is being read or written."""
        while not self._idle.is_set():
            await self._idle.wait()
        return True

    async def _run_save_loop(self) -> None:
        while True:
            self._idle.clear()
            self._woken.clear()
            wanted, self._wanted = self._wanted, None
            await (self._check_graphs() if wanted is None else self._load_new_graphs(wanted))
            if self._wanted is None:
                self._idle.set()
                with suppress(TimeoutError):
                    async with asyncio.timeout(LOOK_S if self._kept else None):
                        await self._woken.wait()

    async def _load_new_graphs(self, wanted: Mapping[bytes, GraphOwner]) -> None:
        self._kept = {label: kept for label, kept in self._kept.items() if wanted.get(label) == kept.slot}
        await prune_graph_files(self._directory, {*map(file_name, wanted)})
        for label, slot in wanted.items():
            if label not in self._kept:
                self._kept[label] = TrackedGraph(slot, time.monotonic())
                await self._load_graph(label, slot)

    async def _check_graphs(self) -> None:
        for label, kept in self._kept.items():
            before, now = kept.stats, time.monotonic()
            stats = kept.stats = hnsw.stats(kept.slot.graph())
            if stats is None:
                if kept.on_disk:
                    await _delete_file(self._path(label))
                kept.on_disk = False
            elif before is None or stats.vacant != before.vacant:
                kept.claimed_at = now
            elif stats.vacant and now > kept.claimed_at + SETTLE_S:
                kept.slot.settle()
                self._changed()
            elif should_save(stats, stats == before and not kept.failed, now - kept.tried_at):
                kept.on_disk, kept.failed = True, not await self._save_graph(label, kept.slot, stats)
                kept.tried_at = time.monotonic()

    def _path(self, label: bytes) -> str:
        return os.path.join(self._directory, file_name(label))

    async def _load_graph(self, label: bytes, slot: GraphOwner) -> None:
        path = self._path(label)
        try:
            with open(path, "rb") as file:
                pieces = FramedFile(file)
                if pieces.read_label() != label:
                    raise DamagedFileError
                reader = hnsw.GraphDeserializer(pieces.read(), self._room())
                while piece := await asyncio.to_thread(pieces.read):
                    reader.add(piece)
                reader.hand_over(slot)
            log.info("a saved HNSW graph is used", file=path)
            self._changed()
        except FileNotFoundError:
            return
        except (*FAILURES, DamagedFileError, hnsw.UnusableGraph) as error:
            log.warning("a saved HNSW graph cannot be used, and is built again", file=path, why=str(error) or "damaged")
            await _delete_file(path)

    async def _save_graph(self, label: bytes, slot: GraphOwner, stats: hnsw.GraphStats) -> bool:
        """Saves a graph, and returns whether that succeeded. There is no fsync: a torn file fails its checksum."""
        path = self._path(label)
        try:
            os.makedirs(self._directory, exist_ok=True)
            if shutil.disk_usage(self._directory).free < stats.bytes + 2 * self._floor_bytes:
                raise OSError("the disk is nearly full")
            with open(f"{path}.new", "wb") as file:
                file.write(MAGIC)
                pieces = FramedFile(file)
                pieces.write(label)
                for piece in hnsw.serialize(slot):
                    await asyncio.to_thread(pieces.write, piece)
                pieces.write(b"")
            await asyncio.to_thread(os.replace, f"{path}.new", path)
        except (*FAILURES, hnsw.UnusableGraph) as error:
            log.warning("an HNSW graph is not saved", file=path, why=str(error))
            await _delete_file(f"{path}.new")
            return False
        return True
