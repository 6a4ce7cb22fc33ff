"""A wall clock that a test sets, for nodes that are started with its environment. Other clocks go on as they are."""

import shutil
import struct
import subprocess
from pathlib import Path

import pytest

SHIM = r"""
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t clock, struct timespec *out)
{
    static volatile long long *ahead_us;
    if (!ahead_us) {
        int fd = open(getenv("CLOCK_AHEAD"), O_RDONLY);
        ahead_us = mmap(NULL, 8, PROT_READ, MAP_SHARED, fd, 0);
        close(fd);
    }
    int code = (int)syscall(SYS_clock_gettime, clock, out);
    if (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE) {
        long long ns = out->tv_sec * 1000000000ll + out->tv_nsec + *ahead_us * 1000;
        out->tv_sec = ns / 1000000000;
        out->tv_nsec = ns % 1000000000;
    }
    return code;
}
"""

needs_gcc = pytest.mark.skipif(not shutil.which("gcc"), reason="needs gcc")


class Clock:
    """The wall clock of the nodes that start with `environment`. Objects with the same directory share one clock."""

    def __init__(self, directory: Path, ahead_s: float | None = None) -> None:
        source, library, self._ahead = directory / "clock.c", directory / "clock.so", directory / "ahead"
        self.environment = {"LD_PRELOAD": str(library), "CLOCK_AHEAD": str(self._ahead)}
        if not directory.exists():
            directory.mkdir()
            self._ahead.write_bytes(bytes(8))
            source.write_text(SHIM)
            subprocess.run(["gcc", "-shared", "-fPIC", "-o", str(library), str(source)], check=True)
        if ahead_s is not None:
            self.set_ahead(ahead_s)

    def set_ahead(self, seconds: float) -> None:
        """Sets the clock this far ahead of the real time, or behind it if `seconds` is negative."""
        with open(self._ahead, "r+b") as file:
            file.write(struct.pack("q", int(seconds * 1e6)))
