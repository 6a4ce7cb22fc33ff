"""Reads what the kernel tells: small files (/proc, /sys), limits of this process. Does I/O.

Invariant: a file that is missing, forbidden or vanishes is None, never an error: callers have defaults. Nothing here
knows what a file means; the pure functions of pinplan.py, cgroup.py and cli/examine.py do.
"""

import resource

BYTES_MAX = 1 << 20


def read_text(path: str) -> str | None:
    try:
        with open(path, encoding="ascii", errors="replace") as file:
            return file.read(BYTES_MAX)
    except OSError:
        return None


def process_data_limit_bytes() -> int | None:
    """How much memory a process may take for its data (ulimit -d); None = any."""
    soft = resource.getrlimit(resource.RLIMIT_DATA)[0]
    return None if soft == resource.RLIM_INFINITY else soft
