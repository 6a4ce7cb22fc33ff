"""A stream from each SQL process to worker 0, which has the node's replica of vShard 0. Does I/O: sockets.

It spares the calls to the lock table two passes through the process's own worker. That worker remains the judge of
whether the cluster has a lock table, so the first call goes there, and so does any that worker 0 does not answer.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from nodedb_node.host.inboxes import Inbox
from workers.engines.sql.locks.leases import LockCall, LockReply
from workers.sidecar.link import Link, Refused, decode
from workers.tasks import Tasks

LOCK_REPLY = LockReply | None


def _ignore(*_: object) -> None:
    pass


async def _attach(link: Link, stream: socket.socket) -> None:
    try:
        await asyncio.get_running_loop().create_unix_connection(lambda: link, sock=stream)
    except OSError as error:
        stream.close()
        link.connection_lost(error)


class ShortcutServer:
    """Worker 0's end of the streams."""

    def __init__(self, loop: asyncio.AbstractEventLoop, inbox: Inbox, answer: Callable[[LockCall], Any]) -> None:
        """answer: returns the reply or an awaitable for it, or raises Refused."""
        self._inbox = inbox
        self._answer = answer
        self._tasks = Tasks()
        loop.add_reader(inbox.receive_fd, self._accept_streams)

    def _accept_streams(self) -> None:
        with suppress(OSError):
            for stream in self._inbox.receive_all():
                link = Link(lambda body: self._answer(decode(body, LockCall)), _ignore, _ignore)
                self._tasks.start(_attach(link, stream))


class LockRoute:
    """Sends an SQL process's calls to the lock table."""

    def __init__(self, own_worker: Link) -> None:
        self.inbox: Inbox | None = None  # worker 0's, in the processes of the other workers
        self._own_worker = own_worker
        self._shortcut: Link | None = None
        self._connecting: asyncio.Task[None] | None = None

    async def call(self, call: LockCall) -> LockReply | None:
        """Raises Refused."""
        if (shortcut := self._shortcut) is not None:
            with suppress(Refused):
                direct_reply = await shortcut.call(call, LOCK_REPLY)
                if isinstance(direct_reply, LockReply):
                    return direct_reply
        reply: LockReply | None = await self._own_worker.call(call, LOCK_REPLY)
        if reply and self.inbox and (self._connecting is None or self._is_broken):
            self._shortcut = None
            self._connecting = asyncio.create_task(self._connect(self.inbox))
        return reply

    @property
    def _is_broken(self) -> bool:
        return self._shortcut is not None and self._shortcut.is_closed

    async def _connect(self, inbox: Inbox) -> None:
        try:
            stream, other_end = socket.socketpair()
        except OSError:
            self._connecting = None
            return
        with other_end, suppress(OSError):  # with a full inbox, the stream ends at once
            inbox.send(other_end)
        link = Link(_ignore, _ignore, _ignore)
        await _attach(link, stream)
        self._shortcut = link
