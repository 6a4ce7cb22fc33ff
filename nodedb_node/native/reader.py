"""`python -m nodedb_node.native.reader copy|audit DIR [BYTES/S]`: reads a store, also while its worker runs.

Such a reader has a process of its own for two reasons. A damaged page can crash LMDB. And LMDB locks a byte at each
reader's process id, which a worker in another PID namespace may have too; a new process gets another id. The reader
ends when nobody reads its output. Does I/O: child processes and standard output.
"""

from __future__ import annotations

import errno
import fcntl
import os
import resource
import sys
import time
from contextlib import suppress
from typing import TYPE_CHECKING

from nodedb_node._native import ffi, lib

if TYPE_CHECKING:
    from subprocess import Popen

ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
ERRNO_BASE = 100  # the exit code is this plus an errno
TRIES = 80  # exceeds the number of a node's processes that can have one environment open
PIPE_BYTES = 1 << 20
NICENESS = 10
VSHARDS = 1024
PROGRESS_VSHARDS = 16


def start(*arguments: str) -> Popen[bytes]:
    """Starts a reader process, and returns it once its output has begun or it has exited."""
    import subprocess  # imported late, so that the reader process starts faster

    argv = [sys.executable, "-P", "-m", __name__, *arguments]
    options = {"env": os.environ | {"PYTHONPATH": ROOT}, "stdin": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    for tries_left in reversed(range(TRIES)):
        child: Popen[bytes] = subprocess.Popen(argv, PIPE_BYTES, stdout=subprocess.PIPE, **options)  # type: ignore[call-overload]
        assert child.stdout is not None
        if child.stdout.peek(1) or wait_for_result(child) != -errno.EAGAIN or not tries_left:  # type: ignore[attr-defined]
            break
        child.stdout.close()
    return child


def wait_for_result(child: Popen[bytes]) -> int:
    """Waits for the reader, and returns 0 or -errno. A crash counts as a damaged file."""
    import signal

    code = child.wait()
    if -code in (signal.SIGSEGV, signal.SIGBUS, signal.SIGABRT, signal.SIGFPE):
        return -errno.EUCLEAN
    return ERRNO_BASE - code if code > ERRNO_BASE else -errno.ECANCELED if code else 0


def _copy_store(path: bytes) -> int:
    with suppress(OSError):  # the user's pipes may be at their limit, and a small one is only slower
        fcntl.fcntl(1, fcntl.F_SETPIPE_SZ, PIPE_BYTES)
    return int(lib.nd_store_copy(path, 1))


def _audit_store(path: bytes, bytes_per_second: float) -> int:
    """Prints `VSHARD 1` for each damaged vShard, and `VSHARD 0` now and then as progress."""
    audit, size, began = ffi.new("nd_audit **"), ffi.new("uint64_t *"), time.monotonic()
    if (code := lib.nd_audit_open(path, audit)) < 0:
        return int(code)
    for vshard in range(VSHARDS):
        if (code := lib.nd_audit_vshard(audit[0], vshard, size)) < 0:
            break
        if code or vshard % PROGRESS_VSHARDS == 0:
            os.write(1, b"%d %d\n" % (vshard, code))
        if bytes_per_second and (ahead_s := began + size[0] / bytes_per_second - time.monotonic()) > 0:
            time.sleep(ahead_s)
    lib.nd_audit_close(audit[0])
    return min(0, int(code))


def main(task: str, path: str, bytes_per_second: str = "0") -> int:
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    os.nice(NICENESS)
    code = (
        _copy_store(os.fsencode(path)) if task == "copy" else _audit_store(os.fsencode(path), float(bytes_per_second))
    )
    return ERRNO_BASE - code if code else 0


if __name__ == "__main__":
    os._exit(main(*sys.argv[1:]))  # an orderly exit takes long at a low priority
