"""Inboxes, through which the processes that share a port pass accepted sockets to each other. Does I/O.

The supervisor creates one for each worker and shared port. A message is one byte with one descriptor. The workers use
theirs from C (csrc/turn/handoff.h).
"""

import asyncio
import fcntl
import os
import socket
import sys
import termios
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple

START_WAIT_S = 3.0  # the longest time for which a process that starts slowly keeps the port's clients waiting
START_LOOK_S = 0.01


class Inbox(NamedTuple):
    """The two ends of a socket pair. Every process of the port has both."""

    send_fd: int
    receive_fd: int

    def send(self, client: socket.socket) -> None:
        """Raises OSError if the inbox is full."""
        with _borrow(self.send_fd) as end:
            socket.send_fds(end, [b"\0"], [client.fileno()])

    def receive_all(self) -> Iterator[socket.socket]:
        with _borrow(self.receive_fd) as end, suppress(BlockingIOError):
            while fds := socket.recv_fds(end, 1, 1)[1]:
                os.set_inheritable(fds[0], False)
                yield socket.socket(fileno=fds[0])

    @property
    def waiting(self) -> int:
        """The number of sockets in the inbox."""
        return int.from_bytes(fcntl.ioctl(self.receive_fd, termios.FIONREAD, bytes(4)), sys.byteorder)


def create_inbox() -> Inbox:
    ends = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
    return Inbox(*(end.detach() for end in ends))


async def wait_for_other_processes(are_running: Callable[[], bool]) -> None:
    """Waits before a node's first accepts, or a pool that reconnects at once would stay with the first process."""
    with suppress(TimeoutError):
        async with asyncio.timeout(START_WAIT_S):
            while not are_running():
                await asyncio.sleep(START_LOOK_S)


@contextmanager
def _borrow(fd: int) -> Iterator[socket.socket]:
    end = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK, 0, fd)
    try:
        yield end
    finally:
        end.detach()
