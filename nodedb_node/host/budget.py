"""Divides a node's memory among each worker's rows, checkpoints, writes in flight, clients and sidecar processes.

Invariant: pure. The shares of all workers, plus what the processes themselves take, stay below what the machine and the
cgroup allow, so that the kernel never has to kill one. Where that is too little, each share is the least that works. A
setting that names a number is taken as it is. Sidecars borrow from the rows, which are only a cache of the store
(workers/sidecar/memory.py), so a node without them loses nothing.
"""

from typing import NamedTuple

from nodedb_node.config import ENTRY_BYTES_MAX, MIB, IndexSection, StoreSection

NODE_BYTES = 56 * MIB  # the memory of the supervisor and control, and shared memory
WORKER_BYTES = 48 * MIB  # the memory of a worker without rows and clients
ROWS_BYTES_MIN = 16 * MIB
CLIENTS_BYTES_MIN = 2 * ENTRY_BYTES_MAX  # the largest command, and its answer
GATHER_BYTES_MIN = 2 * MIB
GATHER_BYTES_MAX = 32 * MIB


class WorkerMemoryBudget(NamedTuple):
    """One worker's memory limits, in bytes."""

    rows: int  # rows cached in memory
    dirty: int  # the amount of dirty rows that starts a checkpoint
    transaction: int  # one checkpoint transaction, whose pages stay in memory until it commits
    gather: int  # writes on their way to the log
    clients: int  # commands half read, replies not sent
    spare: int  # memory that none of the limits above claims
    sidecars: int | None  # all sidecar processes together: the spare bytes and half of the rows'; None = no limit
    sidecar_data: int  # the indexes, tables or other data that one sidecar may hold


def compute_worker_limits(
    allowed: int | None, process: int | None, workers: int, store: StoreSection, index: IndexSection | None = None
) -> WorkerMemoryBudget:
    """Computes each worker's limits. allowed: the node's memory under the machine's and cgroup's limits, or None if
    unknown; process: the limit per process, or None."""
    share = max(0, (allowed or 0) - NODE_BYTES) // workers
    free = max(0, (share if process is None else min(share, process)) - WORKER_BYTES)
    clients = max(free // 4, CLIENTS_BYTES_MIN)
    wanted, dirty, transaction = store.memory_bytes_max, store.dirty_bytes_max, store.txn_bytes_max
    rows = 0 if wanted == "auto" else wanted
    if wanted == "auto":
        rows = max((free - (clients - free // 4)) // 2, ROWS_BYTES_MIN)
        dirty, transaction = min(dirty, rows // 4), min(transaction, rows // 16)
    gather = min(GATHER_BYTES_MAX, max(GATHER_BYTES_MIN, free // 32))
    spare = max(0, share - WORKER_BYTES - rows - clients - 2 * gather - 2 * transaction)
    data = "auto" if index is None else index.memory_bytes_max
    sidecars = spare + rows // 2 if data == "auto" and allowed is not None else None
    return WorkerMemoryBudget(
        rows, dirty, transaction, gather, clients, spare, sidecars, rows // 4 if data == "auto" else data
    )


def min_node_bytes(workers: int) -> int:
    """Returns the memory that a node needs to be safe from the OOM killer."""
    each = WORKER_BYTES + ROWS_BYTES_MIN + CLIENTS_BYTES_MIN + 2 * ENTRY_BYTES_MAX
    return NODE_BYTES + workers * each
