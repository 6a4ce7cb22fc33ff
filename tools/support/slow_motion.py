"""Slows the clocks of nodes, by the preloaded library slow_motion.c. Does I/O, and needs gcc.

To its nodes, a small machine then seems so much faster. Many workers on few cores no longer spend them on their timers,
nor take each other for slow.
"""

from __future__ import annotations

import struct
import subprocess
import time
from pathlib import Path

LAYOUT = struct.Struct("qq")  # of the pace's file: the monotonic time in ns at which it begins, and the factor
NOTICE_NS = 100_000_000  # no process may have read a later time at full speed, or its clock would go back


class SlowMotion:
    """The pace of the nodes that are started with `settings`."""

    def __init__(self, directory: Path) -> None:
        library, self._file = directory / "slow_motion.so", directory / "pace"
        source = Path(__file__).with_suffix(".c")
        subprocess.run(["gcc", "-O2", "-shared", "-fPIC", "-o", library, source], check=True)
        self._file.write_bytes(bytes(LAYOUT.size))
        self.settings = {"LD_PRELOAD": str(library), "SLOW_MOTION": str(self._file)}

    def begin(self, factor: int) -> None:
        """Call it once, when the nodes are ready. An orderly stop then takes as much longer."""
        with self._file.open("r+b") as file:  # in place, as the nodes have mapped it
            file.write(LAYOUT.pack(time.monotonic_ns() + NOTICE_NS, factor))
