"""Spreads the connections of the PostgreSQL port evenly over the node's running SQL processes. Does I/O.

Each process listens, and passes an accepted socket to the one with the fewest connections. Invariant: the connections
of a dead process do not count, since a count is valid only under its process's file lock.
"""

from __future__ import annotations

import asyncio
import errno
import fcntl
import os
import socket
from collections.abc import Callable, Sequence
from contextlib import suppress

from nodedb_node.host.inboxes import Inbox

COUNT_BYTES = 4
TAKE_BACK_S = 1.0  # a process that leaves a socket in its inbox for so long has died or hangs
ACCEPT_AGAIN_S = 0.1


class ConnectionCounts:
    """Each SQL process's number of connections, in a memory file that they share."""

    def __init__(self, fd: int, worker: int, workers: int) -> None:
        self._fd, self.worker, self._workers = fd, worker, workers
        self.publish(0)
        self._lock(worker, fcntl.LOCK_EX)

    def publish(self, count: int) -> None:
        os.pwrite(self._fd, count.to_bytes(COUNT_BYTES), self.worker * COUNT_BYTES)

    def read(self) -> dict[int, int]:
        """The counts of the running processes, by worker."""
        running = [worker for worker in range(self._workers) if worker == self.worker or self._is_running(worker)]
        return {worker: int.from_bytes(os.pread(self._fd, COUNT_BYTES, worker * COUNT_BYTES)) for worker in running}

    def total(self) -> int:
        return sum(self.read().values())

    def _is_running(self, worker: int) -> bool:
        try:
            self._lock(worker, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
        self._lock(worker, fcntl.LOCK_UN)
        return False

    def _lock(self, worker: int, operation: int) -> None:
        fcntl.lockf(self._fd, operation, COUNT_BYTES, worker * COUNT_BYTES)


class Balancer:
    """Accepts connections until it is closed. `serve` takes a socket, and must count it before it returns."""

    def __init__(
        self,
        listening: socket.socket,
        inboxes: Sequence[Inbox],
        counts: ConnectionCounts,
        serve: Callable[[socket.socket], None],
    ) -> None:
        self._listening, self._inboxes, self._counts, self._serve = listening, inboxes, counts, serve
        self._loop, self._timers = asyncio.get_running_loop(), dict[int, asyncio.TimerHandle]()
        self._loop.add_reader(inboxes[counts.worker].receive_fd, self._serve_inbox, counts.worker)
        self._listen()

    def close(self) -> None:
        self._loop.remove_reader(self._inboxes[self._counts.worker].receive_fd)
        self._loop.remove_reader(self._listening.fileno())
        self._listening.close()
        for timer in self._timers.values():
            timer.cancel()

    def _listen(self) -> None:
        if self._listening.fileno() >= 0:
            self._loop.add_reader(self._listening.fileno(), self._accept)

    def _accept(self) -> None:
        try:
            client, _ = self._listening.accept()
        except OSError as error:
            if error.errno in (errno.EMFILE, errno.ENFILE):  # the socket stays readable, so the loop would spin
                self._loop.remove_reader(self._listening.fileno())
                self._loop.call_later(ACCEPT_AGAIN_S, self._listen)
            return
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        own, counts = self._counts.worker, self._counts.read()
        chosen = min(counts, key=lambda worker: (counts[worker] + self._inboxes[worker].waiting, worker != own))
        if chosen == own or not self._pass_on(client, chosen):
            self._serve(client)

    def _pass_on(self, client: socket.socket, worker: int) -> bool:
        with suppress(OSError):
            self._inboxes[worker].send(client)
            client.close()
            if worker not in self._timers:
                self._timers[worker] = self._loop.call_later(TAKE_BACK_S, self._serve_inbox, worker)
            return True
        return False

    def _serve_inbox(self, worker: int) -> None:
        self._timers.pop(worker, None)
        for client in self._inboxes[worker].receive_all():
            self._serve(client)
