"""The machine's clocks, as workers and their sidecars read them. Does I/O: clocks."""

import time


def now_us() -> int:
    """CLOCK_BOOTTIME, which all processes of the node share."""
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME) // 1000


def wall_ms() -> int:
    return time.time_ns() // 1_000_000
