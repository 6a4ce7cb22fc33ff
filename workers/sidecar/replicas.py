"""Lets a query read this worker's replicas, and still see every write that was acknowledged before it began.

The leaders are asked for their applied indexes (csrc/raft/closed.h), and the query waits until the replicas have
reached them. Queries that begin while such a request is open share the next one. Does I/O: it waits, with a clock.
"""

from __future__ import annotations

import asyncio
import os

from nodedb_node.clocks.system import now_us
from nodedb_node.native.feed import ASKING, CURRENT, UNUSABLE, ChangeFeed
from workers.sidecar.link import Refused
from workers.sidecar.manager import OwningWorker

BEHIND = "TRYAGAIN this node's replicas are behind their leaders: try again in a moment"
WAIT_US = 800_000


class ReplicaBarrier:
    """Waits until one worker's replicas are current."""

    def __init__(self, host: OwningWorker, feed: ChangeFeed) -> None:
        self._host, self._feed = host, feed
        self._waiting = list[asyncio.Future[None]]()
        self._eventfd = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
        feed.signal_leader_replies(self._eventfd)
        host.loop.add_reader(self._eventfd, self._on_leader_reply)

    @property
    def has_waiters(self) -> bool:
        return bool(self._waiting)

    async def wait(self, vshards: bytes, since_us: int) -> None:
        """Returns when these vShards have all writes that were acknowledged before `since_us`. Raises Refused."""
        until_us = now_us() + WAIT_US
        while (state := self._feed.check_replicas(vshards, since_us)) != CURRENT:
            if state == UNUSABLE or now_us() > until_us:
                raise Refused(BEHIND)
            self._waiting.append(changed := self._host.loop.create_future())
            if state == ASKING:
                self._host.turns.on_remote(propose=False)
            self._host.turns.flush(now_us())  # C then reports each commit
            await changed

    def _on_leader_reply(self) -> None:
        os.eventfd_read(self._eventfd)
        self.wake()

    def wake(self) -> None:
        """Lets the queries check again. The worker calls it after each commit and tick."""
        while self._waiting:
            if not (changed := self._waiting.pop()).done():
                changed.set_result(None)
