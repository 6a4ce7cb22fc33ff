"""Tells the SQL process of CLIENT PAUSE. Does I/O: it reads a clock, and memory that it shares with its worker.

Invariant: the worker stores a pause before it acknowledges it, so every later statement sees it, without a message.
"""

from __future__ import annotations

import mmap
import os
import struct

from nodedb_node.clocks.system import now_us
from nodedb_node.native.clients import PAUSE_NONE
from workers.engines.sql.rights_cache import COUNTER_BYTES

STATE = struct.Struct("<QQ")  # the mode and the end of the pause, behind the counter of changes


class SharedPause:
    """The worker's pause, which the worker sets and its SQL process reads."""

    def __init__(self, fd: int) -> None:
        os.ftruncate(fd, mmap.PAGESIZE)
        self._memory = mmap.mmap(fd, COUNTER_BYTES + STATE.size)

    @property
    def mode(self) -> int:
        mode, until_us = STATE.unpack_from(self._memory, COUNTER_BYTES)
        return int(mode) if mode != PAUSE_NONE and now_us() < until_us else PAUSE_NONE

    def set(self, mode: int, until_us: int) -> tuple[int, int]:
        """Overlapping pauses take the stricter mode and the later end, as in nd_engine_pause. Returns the result."""
        if PAUSE_NONE not in (mode, self.mode):
            mode, until_us = map(max, (mode, until_us), STATE.unpack_from(self._memory, COUNTER_BYTES))
        self._memory[COUNTER_BYTES:] = STATE.pack(mode, until_us)
        return mode, until_us
