"""Manages a worker's index process, which is worker 0's while the indexes are small (workers/sidecar/sharing.py).

Invariant: a guest's own process, its successor, gets every change while it is filled, and no query until it has all
rows. Does I/O: it starts a process.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any

import msgspec

from nodedb_node.native.feed import ChangeFeed
from workers.sidecar.link import Link, Refused
from workers.sidecar.manager import AGAIN_S, MOVED_S, IndexOrTable, OwningWorker, Sidecar, SidecarSpec
from workers.sidecar.sharing import Sharing
from workers.sidecar.spawn import SpawnedProcess

SUCCESSOR_S = 30.0  # the longest wait for a reply of the process that is to replace a shared one


class SharedSidecar[D: IndexOrTable](Sidecar[D]):
    """A sidecar that may begin as the host or a guest of a shared process."""

    def __init__(
        self,
        host: OwningWorker,
        feed: ChangeFeed,
        program: SidecarSpec,
        answer: Callable[[bytes], Any],
        opened: Callable[[dict[int, D]], msgspec.Struct],
        sharing: Sharing,
    ) -> None:
        super().__init__(host, feed, program, answer, opened)
        self._sharing, self.is_guest = sharing, False
        self._successor: Link | None = None  # a guest's own process, while it is being filled

    def tick(self) -> None:
        if self._opened and self._host.store.damaged():  # queries must ask, and get the error
            self._sharing.withdraw_confirmation()
        super().tick()

    def set_declarations(self, declared: Iterable[D]) -> None:
        indexes = list(declared)
        self._sharing.set_catalog(hash(frozenset(one.number for one in indexes)))
        super().set_declarations(indexes)

    def _start(self) -> None:
        sharing = self._sharing
        if stream := sharing.join():
            link = Link(self._answer, lambda _: None, self._on_dismissal, self._program.buffer_bytes)
            self.is_guest = True
            self._attach(link, sharing.host_pid)
            self.spawn(self._connect(link, stream))
        else:
            self._start_process(sharing.listener.fileno() if sharing.listener else -1)
            sharing.close_listener()

    def _followers(self) -> list[Link]:
        return super()._followers() + ([] if self._successor is None else [self._successor])

    def _on_link_lost(self, link: Link) -> None:
        if link is self._link:  # `_fill_successor` handles the loss of a successor
            self.stop_sharing()
            super()._on_link_lost(link)

    def stop_sharing(self) -> None:
        """Makes the next start that of a process of its own."""
        self._sharing.leave()
        if self.is_guest:
            self.is_guest = False
            self.require_link().close()
            self._detach()
        if self._successor is not None:
            self._successor.close()
            self._successor = None

    def start_own_process(self) -> None:
        """Like `stop_sharing`, but a shared process that can answer does so until this worker's own is filled."""
        if not self.is_guest:
            self.stop_sharing()
        elif self._successor is None:
            with suppress(Refused, OSError):  # the ordinary start reports the reason
                if self._opened and self.active and not self._rebuilding:
                    self._successor, process = self._spawn_process(-1)
                    self.spawn(self._fill_successor(self._successor, process))
                    return
            self.stop_sharing()
            self._restart()

    async def _fill_successor(self, link: Link, process: SpawnedProcess) -> None:
        """Copies the rows to a guest's own process, and then switches to it. If that fails, it starts another."""
        await self._host.loop.create_unix_connection(lambda: link, sock=process.stream)
        if link is not self._successor:
            return
        self._send_declarations()
        self._feed.start_copy()
        self.send_changes()
        try:
            await asyncio.wait_for(link.ping(), SUCCESSOR_S)
            while self._feed.is_copying():
                await asyncio.sleep(MOVED_S)
                await asyncio.wait_for(link.ping(), SUCCESSOR_S)
            await asyncio.wait_for(link.ping(), SUCCESSOR_S)
        except Refused, TimeoutError:
            link.close()
        if link is not self._successor:
            return
        if not link.is_closed:
            self.is_guest, self._successor = False, None
            self.require_link().close()
            self._attach(link, lambda: process.pid)
        self.stop_sharing()
        self._restart()
        self.send_changes()

    async def wait_for_own_process(self) -> None:
        """Returns when no process is being filled to replace a shared one."""
        while self._successor is not None:
            await asyncio.sleep(MOVED_S)

    def _on_dismissal(self) -> None:
        """Starts this guest's own process: at once if the data has grown, and else only if the node keeps running."""
        if self.is_guest:
            has_grown = bool(self.require_link().why)
            self.stop_sharing()
            self._rebuilding |= not has_grown and self.active
            self._host.loop.call_later(0 if has_grown else AGAIN_S, self._restart)
