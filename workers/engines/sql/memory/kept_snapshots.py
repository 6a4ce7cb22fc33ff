"""The snapshots that read-only transactions keep in one process, and the memory that they cost. Pure.

A snapshot shares its rows with the tables. It costs memory only for the batches that the tables have since replaced.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

import pyarrow as pa

from workers.engines.sql.memory.snapshot import Snapshot
from workers.sidecar.link import Refused

KEPT_MAX = 1_024
TOO_MANY = f"OVERLOAD {KEPT_MAX} read-only transactions keep a snapshot already: try again later"
LOST = "TOOOLD the snapshot of this transaction was lost with an SQL process: begin the transaction again"
OUT_OF_MEMORY = (
    "TOOOLD snapshot too old: the rows that have changed since need too much memory; "
    "use shorter transactions, or raise [index] memory_bytes_max"
)


@dataclass
class _Kept:
    snapshot: Snapshot | None  # None after it has given up its memory
    until_ms: int
    batches: dict[int, pa.Table]  # by identity
    mask_bytes: int = 0


class KeptSnapshots:
    """The snapshots by their numbers, the oldest first."""

    def __init__(self) -> None:
        self._kept = dict[int, _Kept]()
        self._sizes = dict[int, int]()  # of the batches that only snapshots hold, by identity

    def add(self, number: int, snapshot: Snapshot, batches: Iterable[pa.Table]) -> None:
        """`batches` hold the snapshot's rows. Raises Refused."""
        if len(self._kept) >= KEPT_MAX:
            raise Refused(TOO_MANY)
        masks = (part.alive for table in snapshot.tables.values() for part in table.parts)
        mask_bytes = sum(mask.nbytes for mask in masks if mask is not None)
        self._kept[number] = _Kept(snapshot, snapshot.until_ms, {id(batch): batch for batch in batches}, mask_bytes)

    def find(self, number: int) -> Snapshot:
        """Raises Refused."""
        if (kept := self._kept.get(number)) is None:
            raise Refused(LOST)
        if kept.snapshot is None:
            raise Refused(OUT_OF_MEMORY)
        return kept.snapshot

    def renew(self, number: int, until_ms: int) -> None:
        if kept := self._kept.get(number):
            kept.until_ms = until_ms

    def release(self, number: int) -> None:
        if self._kept.pop(number, None):
            self._sizes.clear()

    def release_expired(self, now_ms: int) -> None:
        for number in [number for number, kept in self._kept.items() if kept.until_ms < now_ms]:
            self.release(number)

    def give_up_oldest(self) -> bool:
        """Frees the rows of the oldest snapshot that has any. Returns whether there was one."""
        for number, kept in self._kept.items():
            if kept.snapshot is not None:
                self._kept[number] = _Kept(None, kept.until_ms, {})
                self._sizes.clear()
                return True
        return False

    def extra_bytes(self, current: Iterable[pa.Table]) -> int:
        """The memory that the snapshots hold beyond the tables' current batches."""
        if not self._kept:
            return 0
        shared = {*map(id, current)}
        for kept in self._kept.values():
            for identity in kept.batches.keys() - shared - self._sizes.keys():
                self._sizes[identity] = kept.batches[identity].nbytes
        return sum(self._sizes.values()) + sum(kept.mask_bytes for kept in self._kept.values())
