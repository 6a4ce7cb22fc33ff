"""csrc/base/pin.h: sets kernel attributes of the calling process. Does I/O: calls change the process."""

import os

from nodedb_node._native import lib


def die_with_parent(parent_pid: int) -> None:
    """Makes the kernel kill this process when its parent dies. Raises OSError if the kernel refuses, and SystemExit if
    the parent is already dead."""
    code = lib.nd_pin_die_with_parent(parent_pid)
    if os.getppid() != parent_pid:
        raise SystemExit(1)
    if code != 0:
        raise OSError(-code, os.strerror(-code))


def set_process_name(name: str) -> None:
    """Sets the process name that ps and top show, truncated to 15 bytes."""
    lib.nd_pin_set_process_name(name.encode())


def prefer_numa_node(node: int) -> int:
    """Prefers this NUMA node for allocations. Returns 0 or an errno."""
    return -int(lib.nd_pin_memory(node))
