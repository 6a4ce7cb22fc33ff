"""The share of the machine that this process's cgroup allows: processor time and memory, a pure function of the files
below /proc and /sys/fs/cgroup.

Invariant: the tightest limit of the group and of those above it counts, in version 2 and in version 1. A container
sees its own group as the root, so the root is looked at too. A file that is missing is no limit.
"""

import re
from collections.abc import Callable, Iterator

Read = Callable[[str], str | None]  # a file's text by absolute path; None when there is none

UNLIMITED_BYTES = 1 << 60  # cgroup v1 reports "no limit" as 2^63 - 1, rounded down to a page


def cores_quota(read: Read) -> float | None:
    """Returns the CPU quota in cores, or None if there is no limit."""
    limits = [
        limit for base in _cgroup_directories(read, "") for limit in _cgroup_v2_cpu_quota(read(f"{base}/cpu.max"))
    ]
    limits += [limit for base in _cgroup_directories(read, "cpu") for limit in _cgroup_v1_cpu_quota(read, base)]
    return min(limits, default=None)


def memory_limit_bytes(read: Read) -> int | None:
    """Returns the lowest of the machine's memory and the cgroups' limits, or None if none is known."""
    total = re.search(r"^MemTotal:\s+(\d+) kB", read("/proc/meminfo") or "", re.M)
    limits = [int(total[1]) << 10] if total else []
    for base in _cgroup_directories(read, ""):
        limits += _parse_byte_limit(read(f"{base}/memory.max")) + _parse_byte_limit(read(f"{base}/memory.high"))
    for base in _cgroup_directories(read, "memory"):
        limits += _parse_byte_limit(read(f"{base}/memory.limit_in_bytes"))
    return min(limits, default=None)


def _cgroup_directories(read: Read, controller: str) -> Iterator[str]:
    """Directories of this process's group and those above it, for a controller of version 1; empty = version 2."""
    for line in (read("/proc/self/cgroup") or "").splitlines():
        _, _, rest = line.partition(":")
        controllers, _, path = rest.partition(":")
        if controllers == controller == "":
            yield from (f"/sys/fs/cgroup{up}" for up in _path_and_parents(path))
        elif controller and controller in controllers.split(","):
            for mount in dict.fromkeys((controllers, controller)):
                yield from (f"/sys/fs/cgroup/{mount}{up}" for up in _path_and_parents(path))


def _path_and_parents(path: str) -> Iterator[str]:
    """Yields the path and its parents. The root comes last; a container finds its own cgroup there."""
    path = path.rstrip("/")
    while path:
        yield path
        path = path.rpartition("/")[0]
    yield ""


def _cgroup_v2_cpu_quota(text: str | None) -> list[float]:
    match = re.match(r"(\d+) (\d+)", text or "")
    return [int(match[1]) / int(match[2])] if match else []


def _cgroup_v1_cpu_quota(read: Read, base: str) -> list[float]:
    quota, period = int(read(f"{base}/cpu.cfs_quota_us") or -1), int(read(f"{base}/cpu.cfs_period_us") or 0)
    return [quota / period] if quota > 0 and period > 0 else []


def _parse_byte_limit(text: str | None) -> list[int]:
    """A number of bytes; "max" and version 1's largest number are no limit."""
    word = (text or "").strip()
    return [int(word)] if word.isdecimal() and int(word) < UNLIMITED_BYTES else []
