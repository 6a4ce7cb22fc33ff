"""Delays the syncs and datagrams of nodes, by the preloaded library delays.c. Does I/O, and needs gcc."""

from __future__ import annotations

import struct
import subprocess
from pathlib import Path

LAYOUT = struct.Struct(
    "III"
)  # of the delays' file: microseconds for a sync and for a datagram, and the loss in percent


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

    def set(self, sync_ms: float, datagram_ms: float = 0, loss_percent: int = 0) -> None:
        """Changes the delays at once, also in running nodes."""
        with self._file.open("r+b") as file:  # in place, as the nodes have mapped it
            file.write(LAYOUT.pack(int(sync_ms * 1000), int(datagram_ms * 1000), loss_percent))
