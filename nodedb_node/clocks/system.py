"""The machine's clocks. Does I/O."""

import time


def wall_s() -> int:
    return time.time_ns() // 1_000_000_000


def wall_ms() -> int:
    return time.time_ns() // 1_000_000


def now_us() -> int:
    """A monotonic clock that all processes share, and that also runs while the machine sleeps."""
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME) // 1000
