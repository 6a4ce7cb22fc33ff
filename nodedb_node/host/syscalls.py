"""Linux system calls that Python lacks, in all builds or in those that were made for older systems. Does I/O."""

import ctypes
import os

_MFD_CLOEXEC = 1
_SYNC_FILE_RANGE_WRITE_AND_WAIT = 7
_SYS_PIDFD_OPEN = 434  # the same on all architectures; the C library has a function only from version 2.36

_libc = ctypes.CDLL(None, use_errno=True)


def memfd_create(name: str, inheritable: bool = False) -> int:
    """Returns the descriptor of a new, empty file in memory."""
    return _check_result(_libc.memfd_create(name.encode(), 0 if inheritable else _MFD_CLOEXEC))


def pidfd_open(pid: int) -> int:
    """Returns a descriptor that becomes readable when the process ends. Raises ProcessLookupError if it is gone."""
    return _check_result(_libc.syscall(*map(ctypes.c_long, (_SYS_PIDFD_OPEN, pid, 0))))


def write_back_range(fd: int, offset: int, length: int) -> None:
    """Writes these bytes of a file from the page cache, and waits for that. It does not make them durable."""
    _check_result(_libc.sync_file_range(fd, *map(ctypes.c_int64, (offset, length)), _SYNC_FILE_RANGE_WRITE_AND_WAIT))


def has_mincore() -> bool:
    """Whether this process may ask which pages are in the page cache."""
    return bool(_libc.mincore(None, ctypes.c_size_t(0), ctypes.create_string_buffer(1)) == 0)


def _check_result(result: int) -> int:
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return result
