"""Imports modules at a low CPU priority. Does I/O: a thread and its priority.

A joining node has no clients yet, and its processes start by importing for 100 ms or more without a pause. That would
repeatedly delay other servers on the same cores. A temporary thread imports, while the main thread limits the time.
"""

import threading
from contextlib import suppress
from importlib import import_module
from types import ModuleType

from nodedb_node.host import priority

NICENESS = 10  # gives about a tenth of a contended core
SECONDS = 2.0  # after this time the normal priority returns


def lower_priority() -> None:
    """Lowers the calling thread's priority, if it can be restored."""
    priority.lower(threading.get_native_id(), NICENESS)


def restore_priority(thread: threading.Thread) -> None:
    if thread.native_id is not None and thread.is_alive():
        priority.restore(thread.native_id)


def import_at_low_priority(name: str) -> ModuleType:
    """Imports a module in a low-priority thread, waits, and returns the module."""
    thread = threading.Thread(target=_import_in_thread, args=(name,), daemon=True)
    thread.start()
    thread.join(SECONDS)
    restore_priority(thread)
    thread.join()
    return import_module(name)


def _import_in_thread(name: str) -> None:
    """Imports the module and ignores any error, which `import_at_low_priority` raises when it imports again."""
    lower_priority()
    with suppress(Exception):
        import_module(name)
