"""Clients of a drill that write and aggregate one array.

Each client sets all cells of its own row to the next number. Every tile has cells of all rows, so the clients keep
colliding. Invariant: whatever happens to the nodes, a row has one value throughout, and it is the last one that was
acknowledged or one whose outcome is unknown.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from functools import partial

from nodedb_node.errors import NOT_APPLIED
from tools.drilling.histories import RECONNECT_S, REPLY_S_MAX
from tools.drilling.threads import ClientThreads
from tools.support.wire import Connection, ErrorReply, Reply

DATASET, ARRAY = "drill", "drill/rows"
COLUMNS, TILE_COLUMNS = 64, 8
THINK_S_MAX = 0.3


class ArrayWriters(ClientThreads):
    """The clients that use arrays."""

    def __init__(self, ports: Sequence[int], count: int, seed: int) -> None:
        self.done = 0  # aggregates that were checked
        self._ports, self._count, self._seed = ports, count, seed
        super().__init__(partial(self._run_client, row) for row in range(count))

    def _run_client(self, row: int) -> None:
        writer = _Writer(row, self._count, self.strange)
        rng = random.Random(self._seed * 1000 + row)
        while not self._stopping.is_set():
            try:
                with Connection(rng.choice(self._ports), REPLY_S_MAX) as link:
                    while not self._stopping.wait(rng.uniform(0, THINK_S_MAX)):
                        self.done += writer.step(link, prunes=rng.random() < 0.05)
            except OSError:
                self._stopping.wait(RECONNECT_S)


class _Writer:
    """One client's row, and the values that it may have."""

    def __init__(self, row: int, rows: int, strange: list[str]) -> None:
        self._row, self._rows, self._strange = row, rows, strange
        self._created, self._next, self._acknowledged = False, 0, 0
        self._unknown = set[int]()

    def _call(self, link: Connection, *words: str | int) -> Reply:
        reply = link.call(*words)
        # A retention of 0 may remove a version several times in a row while it is being read.
        if isinstance(reply, ErrorReply) and reply.kind not in (*NOT_APPLIED, "UNKNOWN", "TOOOLD"):
            if "already exists" in str(reply):
                return b"OK"
            self._strange.append(f"{words[0]} got {reply}")
        return reply

    def step(self, link: Connection, prunes: bool) -> bool:
        """Writes the row and reads all rows. Returns whether there was an answer to check."""
        if not self._created:
            sizes = ("SHAPE", f"{self._rows},{COLUMNS}", "TILE", f"{self._rows},{TILE_COLUMNS}")
            self._created = self._call(link, "ARRAY.CREATE", ARRAY, "int64", *sizes) == b"OK"
            return False
        self._next += 1
        self._unknown.add(self._next)
        written = self._call(link, "ARRAY.SET", ARRAY, f"{self._row},:", self._next)
        if isinstance(written, int):
            self._acknowledged = self._next
        if not isinstance(written, ErrorReply) or written.kind != "UNKNOWN":
            self._unknown.remove(self._next)
        if prunes:
            self._call(link, "ARRAY.KEEP", DATASET, 0)
        rows = self._call(link, "ARRAY.AGG", ARRAY, ":,:", "min", "max", "count", "BY", 0)
        if not isinstance(rows, list):
            return False
        if any(low != high or int(count) != COLUMNS for low, high, count in rows):
            self._strange.append(f"an aggregate saw a part of an assignment: {rows}")
        if int(rows[self._row][0]) not in (allowed := {self._acknowledged, *self._unknown}):
            self._strange.append(f"row {self._row} of the array is {rows[self._row][0]}, and may be {sorted(allowed)}")
        return True
