"""Connections from a sidecar process to its worker, which speak the Redis protocol. World file: sockets.

They are in database 0, have no user whose rules could refuse a command, and are served wherever their keys are. They
alone may name keys of the hidden database (csrc/base/database.h) and send commands with the flag SIDECAR. MONITOR
does not show them.
"""

from __future__ import annotations

import socket
from functools import cache

from workers.sidecar.wire import Begin


@cache
def _door(fd: int) -> socket.socket:
    return socket.socket(fileno=fd)


def connect(begin: Begin) -> socket.socket:
    """A new blocking connection, for a process that was given a door. Any thread may call it.
    If the worker has no room for another client, the connection ends at once. Raises OSError."""
    own, other = socket.socketpair()
    with other:
        socket.send_fds(_door(begin.door), [b"\0"], [other.fileno()])
    return own
