"""Numbers the sessions and transactions of the PostgreSQL port. Pure.

Invariant: no two SQL processes of a cluster give out the same number. A pid is a positive `integer` that names the
node and worker of its session.
"""

from __future__ import annotations

from collections.abc import Container

PIDS_PER_NODE = 500_000
NODE_NUMBERS = 4096  # no cluster admits more nodes in its lifetime
WORKER_NUMBERS = 64
TICKS_PER_S = 10_000  # transaction ids fit into a `bigint` until 2081


def pids_of_worker(node: int, worker: int, workers: int) -> range:
    first = node % NODE_NUMBERS * PIDS_PER_NODE
    return range(first + 1 + worker, first + PIDS_PER_NODE, workers)


class SessionNumbers:
    """Gives out the numbers of one SQL process."""

    def __init__(self, node: int, worker: int, workers: int, start: int) -> None:
        """`start` is random, so that a pid from before a restart is unlikely to name a new session."""
        self._pids = pids_of_worker(node, worker, workers)
        self._position = start
        self._process = node % NODE_NUMBERS * WORKER_NUMBERS + worker
        self._tick = 0

    def next_pid(self, *in_use: Container[int]) -> int | None:
        """Returns None if all are in use."""
        for _ in self._pids:
            self._position = (self._position + 1) % len(self._pids)
            pid = self._pids[self._position]
            if not any(pid in pids for pids in in_use):
                return pid
        return None

    def next_transaction_id(self, now_s: float) -> int:
        self._tick = max(self._tick + 1, int(now_s * TICKS_PER_S))
        return self._tick * NODE_NUMBERS * WORKER_NUMBERS + self._process
