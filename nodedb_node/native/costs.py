"""csrc/clients/costs.h: the time of a worker's commands, by name, vShard, key and client."""

from collections.abc import Iterator
from typing import Any, NamedTuple

from nodedb_node._native import ffi, lib
from nodedb_node.native.engine import Engine

SAMPLE_RATIO: int = lib.ND_SAMPLE_RATIO


class Cost(NamedTuple):
    """What some commands have cost. `size` is the bytes of their arguments and replies."""

    calls: int = 0
    ns: int = 0
    size: int = 0

    def plus(self, other: Cost) -> Cost:
        return Cost(self.calls + other.calls, self.ns + other.ns, self.size + other.size)


class CommandCosts:
    def __init__(self, engine: Engine) -> None:
        self._engine = engine

    def set_sampling(self, is_watched: bool, ratio: int) -> None:
        lib.nd_engine_sample_costs(self._engine.handle, is_watched, min(ratio, SAMPLE_RATIO))

    def take_keys(self) -> list[tuple[tuple[int, bytes], Cost]]:
        """Returns the costliest (database, key) pairs since the last call."""
        return [((row.db, ffi.buffer(row.key, row.key_len)[:]), cost) for row, cost in self._take(lib.ND_COST_KEYS)]

    def take_clients(self) -> list[tuple[int, Cost]]:
        """Returns the ids of the costliest clients since the last call."""
        return [(row.id, cost) for row, cost in self._take(lib.ND_COST_CLIENTS)]

    def _take(self, table: int) -> Iterator[tuple[Any, Cost]]:
        for row in lib.nd_engine_cost_table(self._engine.handle, table)[0 : lib.ND_COST_ROWS]:
            if row.calls:
                yield row, Cost(row.calls, row.ns, row.bytes)
                row.calls = 0

    def vshard_ns(self) -> list[int]:
        """The total time of each vShard's commands, in this worker and its sidecars."""
        return list(ffi.unpack(lib.nd_engine_vshard_ns(self._engine.handle), lib.ND_VSHARDS))

    def sidecar_ns(self) -> int:
        return int(lib.nd_engine_sidecar_ns(self._engine.handle))

    def charge_sidecar_time(self, vshard: int, ns: int) -> None:
        """Charges work that would move with the vShard's leader."""
        lib.nd_engine_charge_sidecar_time(self._engine.handle, vshard, ns)

    def add_command_time(self, command_id: int, ns: int, runs: int = 1, uncounted_calls: int = 0) -> None:
        lib.nd_engine_add_command_time(self._engine.handle, command_id, uncounted_calls, runs, ns)
