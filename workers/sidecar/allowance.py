"""Tells a sidecar how much data it may hold, given what the node's other sidecars of its kind hold."""

from nodedb_node.host.ledger import DATA, Ledger
from workers.sidecar.wire import Begin


class DataAllowance:
    def __init__(self, begin: Begin) -> None:
        self._begin = begin
        self._held = Ledger(begin.pool.ledger_fd)[DATA[begin.pool.kind]] if begin.pool else None

    def limit(self, held_bytes: int) -> int:
        """Publishes how much this process holds, and returns its limit. Call it whenever that amount has changed.

        The limit never falls below the process's own share, so only one that has borrowed must give up data.
        """
        begin, held = self._begin, self._held
        if held is None or begin.pool is None:
            return begin.bytes_max
        held[begin.worker] = held_bytes
        return max(begin.share_bytes, min(begin.bytes_max, begin.pool.total_bytes - (sum(held) - held_bytes)))
