"""Divides a node's memory among each worker's rows, checkpoints, writes in flight, clients and sidecar processes.

Invariant: pure. The shares of all workers, plus what the processes themselves take, stay below what the machine and the
cgroup allow, so that the kernel never has to kill one. Where that is too little, each share is the least that works. A
setting that names a number is taken as it is.

The shares for rows, clients and sidecars are pooled: a worker may use what the others leave, by the counters of
ledger.py. Sidecars also borrow from the rows, which are only a cache of the store, so a node without them loses
nothing.
"""

from collections.abc import Sequence
from typing import NamedTuple

from nodedb_node.config import ENTRY_BYTES_MAX, MIB, WORKERS_MAX, IndexSection, RingSection, StoreSection

NODE_BYTES = 54 * MIB  # the memory of the supervisor and control, and shared memory without the rings
WORKER_BYTES = 48 * MIB  # the memory of a worker without rows and clients
ROWS_BYTES_MIN = 16 * MIB
CLIENTS_BYTES_MIN = 2 * ENTRY_BYTES_MAX  # the largest command, and its answer
GATHER_BYTES_MIN = 2 * MIB
GATHER_BYTES_MAX = 32 * MIB
AUTO_WORKER_BYTES = 512 * MIB  # with less, a worker's sidecars leave little for data
RING_BYTES = 1 * MIB  # unless all rings together would exceed both of the next two
RINGS_BYTES, RINGS_BYTES_PER_PROCESS = 32 * MIB, 2 * MIB
GUARANTEED_PART = 8  # a worker never lends the last eighth of its share
GROWTH_PART = 8  # a worker asks for an eighth more than it uses
UNLIMITED = 1 << 62


class WorkerMemoryBudget(NamedTuple):
    """One worker's share of the node's memory, in bytes."""

    rows: int  # rows cached in memory
    dirty: int  # the amount of dirty rows that starts a checkpoint
    transaction: int  # one checkpoint transaction, whose pages stay in memory until it commits
    gather: int  # writes on their way to the log
    clients: int  # commands half read, replies not sent
    spare: int  # memory that none of the limits above claims
    sidecars: int | None  # all sidecar processes together: the spare bytes and half of the rows'; None = no limit
    sidecar_data: int  # the indexes, tables or other data that one sidecar may hold
    pools_rows: bool  # False if a setting names each worker's rows
    process: int  # what the limit per process leaves for all of these

    def rows_limit(self, used: Sequence[int], worker: int, sidecar_bytes: int) -> int:
        """Returns a worker's present limit for rows, from what each worker's rows and all the node's sidecars use."""
        share = self.rows - max(0, min(sidecar_bytes // len(used), self.sidecars or 0) - self.spare)
        if not self.pools_rows:
            return share
        guaranteed = max(self.rows // GUARANTEED_PART, 2 * self.dirty, ROWS_BYTES_MIN)
        return min(pooled_limit(share, guaranteed, used, worker), max(share, self.process // 2))

    def clients_limit(self, used: Sequence[int], worker: int) -> int:
        """Returns a worker's present limit for client buffers, from what each worker's buffers use."""
        guaranteed = max(self.clients // GUARANTEED_PART, CLIENTS_BYTES_MIN)
        return min(pooled_limit(self.clients, guaranteed, used, worker), max(self.clients, self.process // 4))

    def resident_limit(self, rows_limit: int, clients_limit: int, sidecar_bytes: int) -> int:
        """Returns all the memory that a worker may hold at present. sidecar_bytes: what sidecars use, per worker."""
        buffers = clients_limit + 2 * self.gather + 2 * self.transaction
        return WORKER_BYTES + rows_limit + buffers + max(0, self.spare - sidecar_bytes)

    @property
    def sidecar_data_max(self) -> int:
        """The most data that one sidecar may hold, however little the others do."""
        return max(self.sidecar_data, self.process // 8)


def pooled_limit(share: int, guaranteed: int, used: Sequence[int], worker: int) -> int:
    """Returns a worker's limit in a pool to which each has given `share`. All limits together never exceed the pool.

    The pool is divided by max-min fairness, and what nobody asks for is divided evenly. So a worker that grows always
    gets its share back, but beyond `guaranteed` only as fast as the borrowers release it.
    """
    left, count, guaranteed = share * len(used), len(used), min(guaranteed, share)
    released = max(0, left - sum(used))
    demands = [max(guaranteed, size + size // GROWTH_PART) for size in used]
    for satisfied, demand in enumerate(sorted(demands)):
        if demand > (level := left // (count - satisfied)):
            fair = min(demands[worker], level)
            break
        left -= demand
    else:
        fair = demands[worker] + left // count
    return max(guaranteed, min(fair, used[worker] + released))


def ring_bytes(ring: RingSection, workers: int) -> int:
    """Returns the size of each ring. Their number grows with the square of the workers, so "auto" shrinks them."""
    if ring.bytes != "auto":
        return ring.bytes
    each = max(RINGS_BYTES, RINGS_BYTES_PER_PROCESS * (workers + 1)) // (workers * (workers + 1))
    return min(RING_BYTES, 1 << each.bit_length() - 1)


def node_overhead_bytes(workers: int, ring: RingSection | None = None) -> int:
    """Returns the memory that belongs to no worker."""
    return NODE_BYTES + workers * (workers + 1) * ring_bytes(ring or RingSection(), workers)


def workers_for_memory(allowed: int | None) -> int:
    """Returns the most workers that `workers = "auto"` chooses for a node with this much memory."""
    return WORKERS_MAX if allowed is None else min(WORKERS_MAX, max(1, round(allowed / AUTO_WORKER_BYTES)))


def compute_worker_limits(
    allowed: int | None,
    process: int | None,
    workers: int,
    store: StoreSection,
    index: IndexSection | None = None,
    ring: RingSection | None = None,
) -> WorkerMemoryBudget:
    """Computes each worker's share. allowed: the node's memory under the machine's and cgroup's limits, or None if
    unknown; process: the limit per process, or None."""
    share = max(0, (allowed or 0) - node_overhead_bytes(workers, ring)) // workers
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
    data = rows // 4 if data == "auto" else data
    ceiling = UNLIMITED if process is None else process - WORKER_BYTES
    return WorkerMemoryBudget(
        rows, dirty, transaction, gather, clients, spare, sidecars, data, wanted == "auto", ceiling
    )


def min_node_bytes(workers: int) -> int:
    """Returns the memory that a node needs to be safe from the OOM killer."""
    each = WORKER_BYTES + ROWS_BYTES_MIN + CLIENTS_BYTES_MIN + 2 * ENTRY_BYTES_MAX
    return node_overhead_bytes(workers) + workers * each
