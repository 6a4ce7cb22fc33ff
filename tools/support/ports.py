"""Free ports for the servers that tests and tools start.

A process goes through its range in order, so it does not hand out a port again while a stopped node may come back to
it. Each of pytest's parallel workers has a range of its own.
"""

import os
import random
import socket

PORTS = range(12_000, 32_000)  # below the kernel's ephemeral ports

_next: int | None = None


def free_ports(count: int = 16) -> int:
    """The first of `count` consecutive ports that a node can take."""
    global _next
    share = _own_port_range()
    first = random.SystemRandom().choice(share) if _next is None else _next
    for _ in share:
        if first + count > share.stop:
            first = share.start
        taken = next((port for port in range(first, first + count) if not _is_free(port)), None)
        if taken is None:
            _next = first + count
            return first
        first = taken + 1
    raise RuntimeError(f"no {count} consecutive free ports found; free some and try again")


def _own_port_range() -> range:
    workers = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
    worker = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw")) % workers
    size = len(PORTS) // workers
    return PORTS[worker * size : (worker + 1) * size]


def _is_free(port: int) -> bool:
    """Tries to bind the port, without SO_REUSEADDR, because a client's socket in TIME_WAIT also blocks a server."""
    try:
        for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
            with socket.socket(type=kind) as probe:
                probe.bind(("127.0.0.1", port))
    except OSError:
        return False
    return True
