"""What the simulated workers of one node share: the rings, their bells, the process table and the routes."""

import os
import select
from typing import Any

from nodedb_node._native import lib
from nodedb_node.native import page, shm
from nodedb_node.partition import VSHARDS, group_of_vshard, worker_of_vshard
from nodedb_node.routing.table import Route

BELL_US = (1, 100)
REAPED_US = (100, 15_000)  # from a worker's death until the others can know of it


class Host:
    """Does the supervisor's part. A worker's number in the process table is its own plus one."""

    def __init__(self, cluster: Any, node: int) -> None:
        shape = cluster.spec.cluster
        self._cluster = cluster
        self._world = cluster.world
        self._node = node
        self._descriptor = shm.create(shape.workers + 1, lib.ND_RING_BYTES_MIN)
        self.memory = shm.SharedMemory(self._descriptor)
        self.bells = [os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC) for _ in range(shape.workers + 1)]
        self._has_peers = shape.workers > 1
        self._unreaped = set[int]()
        self._poller = select.poll()
        for bell in self.bells[1:]:
            self._poller.register(bell, select.POLLIN)
        routes = []
        for vshard in range(VSHARDS):
            worker = worker_of_vshard(vshard, shape.groups, shape.workers)
            routes.append(Route(group_of_vshard(vshard, shape.groups), 0, worker, 1, here=worker + 1))
        page.publish_routing_table(self.memory, routes)

    def close(self) -> None:
        self.memory.unmap()
        for descriptor in (self._descriptor, *self.bells):
            os.close(descriptor)

    def record_start(self, worker: int) -> None:
        if self._has_peers:
            self._reap(worker)
            self.memory.started(worker + 1, os.getpid())
            self.memory.ready(worker + 1, [0, 0, 0, 0])
            self._ring_all()

    def record_death(self, worker: int) -> None:
        if self._has_peers:
            self._unreaped.add(worker)
            self._world.after(self._world.between(*REAPED_US), self._reap, worker)

    def deliver_bells(self) -> None:
        """Wakes the workers whose bells a turn has rung."""
        for bell, _ in self._poller.poll(0) if self._has_peers else ():
            os.eventfd_read(bell)
            process = self._cluster.process(self._node, self.bells.index(bell) - 1)
            self._world.after(self._world.between(*BELL_US), process.arrive, process.on_bell)

    def _reap(self, worker: int) -> None:
        if worker in self._unreaped:
            self._unreaped.remove(worker)
            self.memory.died(worker + 1)
            self._ring_all()

    def _ring_all(self) -> None:
        for bell in self.bells[1:]:
            os.eventfd_write(bell, 1)
        self.deliver_bells()
