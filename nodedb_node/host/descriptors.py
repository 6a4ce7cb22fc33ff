"""The limit on a process's open files, and how many clients fit within it. Does I/O: resource limits.

Invariant: a worker limits its clients so that descriptors remain for its own files. A listener that cannot accept for
lack of descriptors stays readable, so the loop would spin while the waiting clients get no reply.
"""

import resource

OWN = 1_000
"""The descriptors that a process reserves for segments, rings, stores, listeners and connections to other nodes."""
CLIENTS_MIN = 64


def raise_open_file_limit() -> None:
    """Raises the soft limit on open files to the hard limit, for this process and its children."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


def open_files_limit() -> int:
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return soft if soft >= 0 else 1 << 62


def max_clients(wanted: int, files: int) -> int:
    """Returns how many of the wanted clients fit within a limit of `files`. The process reserves OWN descriptors for
    itself, or half of the limit if that is less."""
    return max(CLIENTS_MIN, min(wanted, files - min(OWN, files // 2)))
