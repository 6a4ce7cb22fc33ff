"""Counters in shared memory, in which each worker and its sidecars say how much of the node's memory they use.

Invariant: each counter has one writer and is one aligned word, so no lock is needed. The supervisor clears a worker's
counters when it has died. Does I/O: it maps a memory file.
"""

import mmap
import os

from nodedb_node.host import syscalls

ROWS, CLIENTS = "rows", "clients"
SIDECARS = ("index", "sql", "vector", "graph", "array", "storage")  # the whole memory of the processes of each kind
DATA = {kind: f"{kind} data" for kind in SIDECARS}  # the indexes, tables or other data that they hold
ACCOUNTS = (ROWS, CLIENTS, *SIDECARS, *DATA.values())
WORD_BYTES = 8


def create_ledger(workers: int) -> int:
    """Returns the descriptor of a new ledger."""
    fd = syscalls.memfd_create("ledger")
    os.ftruncate(fd, len(ACCOUNTS) * workers * WORD_BYTES)
    return fd


class Ledger:
    """`ledger[account][worker]` is a number of bytes."""

    def __init__(self, fd: int) -> None:
        words = memoryview(mmap.mmap(fd, 0)).cast("Q")
        self.workers = count = len(words) // len(ACCOUNTS)
        self._accounts = {name: words[at * count : (at + 1) * count] for at, name in enumerate(ACCOUNTS)}

    def __getitem__(self, account: str) -> memoryview:
        return self._accounts[account]

    def clear(self, worker: int) -> None:
        for counters in self._accounts.values():
            counters[worker] = 0
