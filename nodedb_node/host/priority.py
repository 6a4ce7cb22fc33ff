"""Lowers the CPU priority of a background thread until somebody waits for its work. Does I/O: the scheduler.

Any process may lower a priority, but raising it again takes CAP_SYS_NICE or RLIMIT_NICE, which containers and ordinary
users lack. Without that right, the thread keeps the normal priority: on a busy core, the lowest gets about 1%.
"""

import os
import resource
from contextlib import suppress

HIGHEST, LOWEST = -20, 19  # as nice values
RLIMIT_BASE = 20  # RLIMIT_NICE allows a niceness down to this minus the limit


def lower(thread_id: int, niceness: int = LOWEST) -> None:
    """Lowers a thread's priority, but only if `restore` can raise it again."""
    normal = _normal_niceness()
    limit = resource.getrlimit(resource.RLIMIT_NICE)[0]
    with suppress(OSError):
        if limit != resource.RLIM_INFINITY and normal < RLIMIT_BASE - limit:
            if normal == HIGHEST:
                return
            os.setpriority(os.PRIO_PROCESS, thread_id, normal - 1)  # fails without the capability
        os.setpriority(os.PRIO_PROCESS, thread_id, max(niceness, normal))


def restore(thread_id: int) -> None:
    """Gives a thread the priority of the main thread. The thread may have ended."""
    with suppress(OSError):
        os.setpriority(os.PRIO_PROCESS, thread_id, _normal_niceness())


def _normal_niceness() -> int:
    return os.getpriority(os.PRIO_PROCESS, os.getpid())
