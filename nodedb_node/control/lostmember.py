"""Stops a node that has started with an empty directory at a member's address, as when a volume is not mounted.
Does I/O: the data directory and a signal.

Members probe only the addresses in their member list, so a probe that reaches a single node shows that a cluster
expects a member here. The node has no key to verify it, and so it stops only while it is new or has no data.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable

from nodedb_node import log
from nodedb_node.clocks.system import now_us
from nodedb_node.host.boot import BootParams
from nodedb_node.host.datadir import mark_node_displacing
from nodedb_node.lograte import LogRateLimiter
from nodedb_node.membership.swim.datagrams import HEADER, MAC_BYTES
from nodedb_node.transport.interface import Address
from nodedb_node.transport.nodelane import NEW_NODE_US


class LostMemberGuard:
    """Receives the failure detector's datagrams while the node has no cluster."""

    def __init__(self, boot: BootParams, is_empty: Callable[[], bool]) -> None:
        self._boot, self._is_empty = boot, is_empty
        self._lines = LogRateLimiter()
        self._is_stopping = False

    def on_probe(self, datagram: bytes, source: Address) -> None:
        if self._is_stopping or len(datagram) <= HEADER.size + MAC_BYTES:
            return
        boot, line = self._boot, "a cluster expects one of its members at this node's address"
        is_new = boot.node_generation == 1 and now_us() - boot.started_us < NEW_NODE_US
        if is_new or self._is_empty():
            self._is_stopping = True
            log.error(line, peer=source)
            mark_node_displacing(boot.data_dir)
            os.kill(boot.supervisor_pid, signal.SIGUSR1)
        elif self._lines.take(0, now_us()) is not None:
            log.warning(line, peer=source, advice="see docs/runbook.md, A member starts with an empty directory")
