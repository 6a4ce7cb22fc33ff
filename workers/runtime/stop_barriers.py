"""The barriers in shared memory that keep a stopping worker alive while the node's other workers may need it."""

from enum import IntEnum

from nodedb_node.native.shm import READY, SharedMemory


class Barrier(IntEnum):
    CLIENTS_GONE = 1
    OTHER_NODES_SERVED = 2
    IDLE = 3


class StopBarriers:
    def __init__(self, shm: SharedMemory, worker: int, workers: int) -> None:
        self._shm = shm
        self._metrics = shm.metrics(worker + 1)
        self._processes = range(1, workers + 1)
        self._metrics.stop_barrier = 0  # a predecessor may have stopped alone

    @property
    def is_node_stopping(self) -> bool:
        """False if only this worker has got the signal."""
        return bool(self._metrics.node_is_stopping)

    def reach(self, barrier: Barrier) -> None:
        self._metrics.stop_barrier = barrier

    def have_all_reached(self, barrier: Barrier) -> bool:
        serving = (process for process in self._processes if self._shm.info(process).state == READY)
        return all(self._shm.metrics(process).stop_barrier >= barrier for process in serving)
