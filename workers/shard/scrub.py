"""The scrub: reads all of a worker's stored rows in the background, so that damage is found before they are needed.

It also gives checksums to the rows of older versions, and measures their size. Does I/O: a thread, the clock, and a
file with its position.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec

from nodedb_node import log
from nodedb_node.native import scrub as native
from nodedb_node.native.store import Store
from nodedb_node.partition import VSHARDS
from nodedb_node.rpc.orders import Scrub, ScrubState

SETTLE_S = 0.1
SAVE_S = 10.0
RETRY_S = 3600.0  # after a pass that failed, or could not give all rows their checksums or measure them


class Position(msgspec.Struct, frozen=True):
    """The contents of scrub.json."""

    ended_s: float  # the last complete pass, or the first start
    vshard: int | None = None  # where an interrupted pass continues


class ScrubPass(threading.Thread):
    """One pass over the vShards from `first` on. It rests between them, so that it holds no transaction meanwhile."""

    def __init__(self, store: Store, first: int, bytes_per_s: float) -> None:
        super().__init__(name="scrub", daemon=True)
        self._store, self._bytes_per_s = store, bytes_per_s
        self._adds_checksums = native.lacks_checksums(store)
        self.vshard = 0 if self._adds_checksums else first
        self.bytes = 0
        self.damaged: list[int] = []
        self.intact = deque[native.ScrubbedVShard]()  # until the loop's thread has taken their sizes
        self.problem = ""
        self.cancelled = threading.Event()

    def run(self) -> None:
        try:
            self._scrub()
        except OSError as error:
            self.problem = str(error)

    def _scrub(self) -> None:
        while self._adds_checksums and not native.is_settled(self._store):
            if self.cancelled.wait(SETTLE_S):
                return
        due_s = time.monotonic()
        while self.vshard < VSHARDS:
            if self.cancelled.wait(due_s - time.monotonic()):
                return
            began_s = time.monotonic()
            found = native.scrub_vshard(self._store, self.vshard, self._adds_checksums)
            if found.is_damaged:
                self.damaged.append(self.vshard)
            else:
                self.intact.append(found)
            self.bytes += found.read_bytes
            self.vshard += 1
            due_s = began_s + found.read_bytes / self._bytes_per_s
        if self._adds_checksums and not self.damaged:
            native.mark_checksums_added(self._store)


class Scrubber:
    """Starts a worker's scrub passes when they are due or requested. An `interval_s` of 0 disables periodic passes."""

    def __init__(self, store: Store, worker_dir: str, interval_s: int, bytes_per_s: float, metrics: Any) -> None:
        self._store, self._interval_s, self._bytes_per_s, self._metrics = store, interval_s, bytes_per_s, metrics
        self._file = Path(worker_dir, "scrub.json")
        self._pass: ScrubPass | None = None
        self._last: ScrubPass | None = None
        self._request: Scrub | None = None
        self._counted_bytes, self._saved_s, self._retry_s, self._measure_s = 0, 0.0, 0.0, 0.0
        try:
            self._position = msgspec.json.decode(self._file.read_bytes(), type=Position)
        except OSError, ValueError, msgspec.DecodeError:  # as after a restore: existing rows are scrubbed at once
            self._save_progress(Position(time.time(), 0 if interval_s and store.data_bytes() else None))

    def _save_progress(self, position: Position) -> None:
        self._position, self._saved_s = position, time.monotonic()
        with suppress(OSError):  # without the file, a pass merely begins early
            self._file.write_bytes(msgspec.json.encode(position))

    def handle_request(self, order: Scrub) -> ScrubState:
        """Starts a pass if requested, cancelling any running one. Returns the state of the newest pass."""
        if order.start:
            self._request = order
            if self._pass is not None:
                self._pass.cancelled.set()
        self.step()
        newest = None if self._request else self._pass or self._last
        return ScrubState(
            done=self._pass is None,
            share=newest.vshard / VSHARDS if newest else 0.0,
            damaged=sorted({*self._store.damaged(), *(newest.damaged if newest else ())}),
            file_damaged=self._store.file_damaged(),
            problem=newest.problem if newest else "",
        )

    def step(self) -> None:
        """Tracks the running pass, or starts one that is due. Call it about once a second."""
        if self._pass is not None:
            self._track_pass_progress(self._pass)
        if self._pass is None and (self._request or self._is_due()):
            self._begin_pass()
        self._metrics.scrub_age_s = max(0, int(time.time() - self._position.ended_s))

    def _is_due(self) -> bool:
        expired = 0 < self._interval_s <= abs(time.time() - self._position.ended_s)  # the clock may have gone back
        wanted = expired or self._position.vshard is not None or native.lacks_checksums(self._store)
        now_s = time.monotonic()
        measures = self._interval_s > 0 and now_s >= self._measure_s and native.estimates_size(self._store)
        return (wanted or measures) and now_s >= self._retry_s

    def _begin_pass(self) -> None:
        request, self._request = self._request, None
        first = 0 if request else max(0, self._position.vshard or 0)
        self._pass = ScrubPass(self._store, first, float("inf") if request and request.fast else self._bytes_per_s)
        self._counted_bytes = 0
        self._save_progress(Position(self._position.ended_s, first))
        try:
            self._pass.start()
        except RuntimeError as error:  # the system allows no further thread
            self._pass.problem = str(error)

    def _track_pass_progress(self, current: ScrubPass) -> None:
        running, size = current.is_alive(), current.bytes
        self._metrics.scrub_bytes += size - self._counted_bytes
        self._counted_bytes = size
        while current.intact:
            native.correct_size(self._store, current.intact.popleft())
        if running:
            if time.monotonic() - self._saved_s > SAVE_S:
                self._save_progress(Position(self._position.ended_s, current.vshard))
            return
        self._pass, self._last, self._measure_s = None, current, time.monotonic() + RETRY_S
        if current.problem or (current.damaged and native.lacks_checksums(self._store)):
            self._retry_s = time.monotonic() + RETRY_S
        if current.problem:
            log.warning("scrub failed", error=current.problem)
        elif current.vshard >= VSHARDS:
            self._metrics.scrubs += 1
            self._save_progress(Position(time.time()))
            log.info("scrub ended", bytes=size, damaged_vshards=len(current.damaged))

    def close(self) -> None:
        """Ends the thread. The store must still be open."""
        if self._pass is not None and self._pass.is_alive():
            self._pass.cancelled.set()
            native.cancel_scrub(self._store)
            self._pass.join()
