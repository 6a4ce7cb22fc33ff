"""csrc/base/page.h: the routing table in shared memory, written by one process and read by all. Does I/O.

Invariant: a table is published whole or not at all; a reader always holds one whole table. Lookups of single keys are
made in C; Python reads whole tables, to describe the cluster.
"""

from collections.abc import Sequence
from typing import Protocol

from nodedb_node._native import ffi
from nodedb_node._native import lib as _lib
from nodedb_node.ids import Group, Worker
from nodedb_node.native.shm import Pointer, SharedMemory, check
from nodedb_node.partition import VSHARDS
from nodedb_node.routing.table import Route, vshard_ranges_by_group


class _Lib(Protocol):
    """The functions used here, as csrc/base/page.h declares them."""

    ND_ROUTE_NONE: int
    ND_ROUTE_SERVING: int

    def nd_routing_table_open(self, shm: Pointer, out: Pointer) -> int: ...
    def nd_routing_table_close(self, page: Pointer) -> None: ...
    def nd_routing_table_refresh(self, page: Pointer) -> int: ...
    def nd_routing_table_version(self, page: Pointer) -> int: ...
    def nd_routing_table_routes(self, page: Pointer) -> Pointer: ...
    def nd_routing_table_publish(self, shm: Pointer, routes: Pointer) -> int: ...


lib: _Lib = _lib


def publish_routing_table(shm: SharedMemory, routes: Sequence[Route]) -> int:
    """Publish a table; the caller is the only writer. Returns its version."""
    assert len(routes) == VSHARDS
    table = ffi.new("nd_route[]", VSHARDS)
    for row, route in zip(table, routes, strict=True):
        row.epoch, row.node, row.group, row.worker = route.epoch, route.node, route.group, route.worker
        row.here = route.here
        row.state = lib.ND_ROUTE_SERVING if route.serving else lib.ND_ROUTE_NONE
    return lib.nd_routing_table_publish(shm.handle, table)


class RoutingTableReader:
    """A reader of the routing table. C uses the same handle for its lookups."""

    def __init__(self, shm: SharedMemory) -> None:
        out = ffi.new("nd_routing_table **")
        check(lib.nd_routing_table_open(shm.handle, out), "routing page")
        self.handle: Pointer = out[0]
        self._version = -1
        self._routes: list[Route] = []
        self._ranges: list[range] = []

    def close(self) -> None:
        lib.nd_routing_table_close(self.handle)
        self.handle = ffi.NULL

    @property
    def version(self) -> int:
        """The version of the newest table; 0 = none was written yet."""
        lib.nd_routing_table_refresh(self.handle)
        return lib.nd_routing_table_version(self.handle)

    def routes(self) -> list[Route]:
        """Returns the newest routing table. The list is rebuilt only when the version changes."""
        version = self.version
        if version != self._version:
            table = lib.nd_routing_table_routes(self.handle)
            serving = lib.ND_ROUTE_SERVING
            rows = (table[vshard] for vshard in range(VSHARDS))
            self._routes = [
                Route(Group(row.group), row.node, Worker(row.worker), row.epoch, row.state == serving, row.here)
                for row in rows
            ]
            self._ranges = vshard_ranges_by_group(self._routes)
            self._version = version
        return self._routes

    def ranges(self) -> list[range]:
        """The vShards of each group in the newest table, in key order."""
        self.routes()
        return self._ranges
