"""Delays the syncs and datagrams of nodes, by the preloaded library delays.c. Does I/O, and needs gcc."""

from __future__ import annotations

import struct
import subprocess
from pathlib import Path

MICROSECONDS = struct.Struct("II")  # the layout of the delays' file: the delay of a sync, and that of a datagram


class InjectedDelays:
    """The delays of the nodes that are started with `settings`."""

    def __init__(self, directory: Path, sync_ms: float = 0) -> None:
        library, self._file = directory / "delays.so", directory / "delays"
        subprocess.run(["gcc", "-shared", "-fPIC", "-o", library, Path(__file__).with_suffix(".c")], check=True)
        self._file.touch()
        self.set(sync_ms)
        self.settings = {
            "LD_PRELOAD": str(library),
            "ROUNDS_DELAYS": str(self._file),
            "NODEDB_WAL_BACKEND": "thread",  # the library cannot delay io_uring
        }

    def set(self, sync_ms: float, datagram_ms: float = 0) -> None:
        """Changes the delays at once, also in running nodes."""
        with self._file.open("r+b") as file:  # in place, as the nodes have mapped it
            file.write(MICROSECONDS.pack(int(sync_ms * 1000), int(datagram_ms * 1000)))
