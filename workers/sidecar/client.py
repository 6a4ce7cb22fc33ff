"""Connections from a sidecar process to its worker, which speak the Redis protocol. Does I/O: sockets.

They are in database 0 and are served wherever their keys are. MONITOR does not show them. They have no user: the worker
checks a user's rights to a table, dataset or graph before the sidecar gets the request. C refuses reserved keys to them
as to any client (csrc/clients/databases.h). Only the graph process may name keys of the hidden database and send
commands with the flag SIDECAR, and only SQL processes may write the keys of owned tables (csrc/clients/owned_keys.h).
"""

from __future__ import annotations

import socket
from functools import cache

from workers.sidecar.wire import Begin


@cache
def _handoff_socket(fd: int) -> socket.socket:
    return socket.socket(fileno=fd)


def connect(begin: Begin) -> socket.socket:
    """Opens a blocking connection to the worker, through `begin.door`. Any thread may call this. At the worker's
    client limit, the connection closes at once. Raises OSError."""
    own, other = socket.socketpair()
    with other:
        socket.send_fds(_handoff_socket(begin.door), [b"\0"], [other.fileno()])
    return own
