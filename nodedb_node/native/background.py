"""csrc/base/background.h: the turns that background work takes on a node's disk. Does I/O: shared memory."""

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from nodedb_node._native import lib
from nodedb_node.native.shm import check

MEMORY_NAME = "nodedb-background"
SHARED_BYTES: int = lib.ND_BACKGROUND_SHARED_BYTES
TURN_BYTES: int = lib.ND_BACKGROUND_TURN_BYTES


def attach(fd: int) -> None:
    check(lib.nd_background_attach(fd), "the turns of background work")


def attach_to_node(supervisor_pid: str) -> bool:
    """Attaches a program that the node has not started. Returns False if it may not inspect the supervisor."""
    with suppress(OSError):
        for link in Path("/proc", supervisor_pid, "fd").iterdir():
            with suppress(FileNotFoundError):
                if os.readlink(link).startswith(f"/memfd:{MEMORY_NAME} "):
                    with link.open("r+b") as memory:
                        attach(memory.fileno())
                    return True
    return False


@contextmanager
def turn() -> Iterator[None]:
    """Waits for a turn, in which about TURN_BYTES may be read or written."""
    taken = lib.nd_background_begin_turn()
    try:
        yield
    finally:
        lib.nd_background_end_turn(taken)
