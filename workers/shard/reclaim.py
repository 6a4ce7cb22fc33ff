"""Decides when a worker releases the memory and disk space of deleted rows. Pure.

Neither comes back by itself: malloc keeps the holes in its heap, and LMDB keeps the free pages of its file, which also
stay mapped. Returning them costs time and makes the next growth slower, so it happens only after a large drop, or
when the worker's memory nears its limit.
"""

from collections.abc import Callable
from typing import Protocol

MEMORY_DROP_BYTES = 32 << 20
DATA_DROP_BYTES = 32 << 20
DATA_DROP_SHARE = 4  # the data must also have shrunk by a quarter of its peak
SETTLE_US = 1_000_000  # the data must have stopped shrinking for this long
HEADROOM_PART = 8  # of the limit; the process goes on growing until it is measured again
REGROWTH_BYTES = 16 << 20  # a process near its limit must grow this much between two trims


class ReclaimableStore(Protocol):
    """The part of nodedb_node.native.store.Store that this needs."""

    def trim_heap(self) -> None: ...
    def punch_free_pages(self) -> None: ...


class Checkpoints(Protocol):
    """The part of checkpoint.Checkpointer that this needs."""

    requested: bool

    @property
    def running(self) -> bool: ...


class HeapLimiter:
    """Trims the heap before the process exceeds its limit.

    The limits on rows and buffers count only what is allocated. Buffers that come and go touch one hole of the heap
    after the other, and each then stays resident.
    """

    def __init__(self, trim_heap: Callable[[], None], resident_bytes: Callable[[], int]) -> None:
        self._trim_heap, self._resident_bytes = trim_heap, resident_bytes
        self._lowest = resident_bytes()  # since the last trim

    def trim_if_due(self, limit: int) -> None:
        resident = self._resident_bytes()
        self._lowest = min(self._lowest, resident)
        if resident > max(limit - limit // HEADROOM_PART, self._lowest + REGROWTH_BYTES):
            self._trim_heap()
            self._lowest = self._resident_bytes()


class Reclaimer:
    """Releases memory and disk space after one worker's store has shrunk."""

    def __init__(self, rows: ReclaimableStore, checkpoints: Checkpoints) -> None:
        self._rows, self._checkpoints = rows, checkpoints
        self._memory_peak = self._data_peak = self._data = self._shrank_us = 0
        self._awaits_checkpoint = False

    def reclaim_if_due(self, now_us: int, memory_bytes: int, data_bytes: int) -> None:
        """Reclaims space if the sizes have dropped enough. memory_bytes: the rows' memory use; data_bytes: the total
        size of all keys and values."""
        self._memory_peak, self._data_peak = max(self._memory_peak, memory_bytes), max(self._data_peak, data_bytes)
        if self._memory_peak - memory_bytes >= MEMORY_DROP_BYTES:
            self._memory_peak = memory_bytes
            self._rows.trim_heap()
        if data_bytes < self._data - (self._data >> 6):
            self._shrank_us = now_us
        self._data = data_bytes
        if self._awaits_checkpoint and not (self._checkpoints.requested or self._checkpoints.running):
            self._awaits_checkpoint = False
            self._rows.punch_free_pages()
            self._rows.trim_heap()  # a checkpoint that ran during the drop has freed its rows and buffers only now
        dropped = self._data_peak - data_bytes >= max(DATA_DROP_BYTES, self._data_peak // DATA_DROP_SHARE)
        if dropped and now_us - self._shrank_us >= SETTLE_US:
            self._data_peak = data_bytes
            self._checkpoints.requested = self._awaits_checkpoint = True  # only a checkpoint deletes from the file
