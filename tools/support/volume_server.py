"""The disk behind volume.py: one file, served by FUSE at a limited rate. Does I/O.

A request takes effect when it arrives, and only its reply is delayed. The structures are those of <linux/fuse.h>.
Arguments: the FUSE descriptor, the descriptor of the shared figures, the size, and optionally a directory that keeps
the contents, which are otherwise in memory. It ends with its standard input.
"""

import ctypes
import errno
import mmap
import os
import select
import stat
import struct
import sys
import threading
import time
from collections import deque
from contextlib import suppress

from nodedb_node.host import syscalls

COSTS = struct.Struct("3d")  # at the start of the shared figures: seconds per request, per byte, and of latency
COUNTS = struct.Struct("4Q")  # after them: writes, bytes written, reads, bytes read
REQUEST_BYTES_MAX = 256 << 10
BURST_REQUESTS = 16  # an idle disk has saved up the time of this many
WRITE_BACK_S, WAIT_AND_WRITE = 0.05, 3  # the second has the flags of sync_file_range

REQUEST, REPLY, TRANSFER = struct.Struct("IIQ24x"), struct.Struct("IiQ"), struct.Struct("8xQI20x")
FORGET, GETATTR, OPEN, READ, WRITE, INIT, INTERRUPT = 2, 3, 14, 15, 16, 26, 36
FEATURES = 1 << 0 | 1 << 5 | 1 << 15 | 1 << 22  # ASYNC_READ, BIG_WRITES, ASYNC_DIO, MAX_PAGES


class Disk:
    def __init__(self, fuse: int, figures: mmap.mmap, size: int, data: int) -> None:
        self._fuse, self._figures = fuse, figures
        self._data = data
        os.ftruncate(self._data, size)
        self._delayed: deque[tuple[float, int, bytes]] = deque()  # (time due, request id, reply)
        self._requests_paid_s = self._bytes_paid_s = 0.0
        self._counts = [0, 0, 0, 0]
        self._constant_replies = {
            INIT: struct.pack("4I2H2IH34x", 7, 31, 0, FEATURES, 1024, 1024, REQUEST_BYTES_MAX, 1, 256),
            GETATTR: struct.pack("Q8x2Q44x2I20x", 1 << 20, 1, size, stat.S_IFREG | 0o600, 1),
            OPEN: bytes(16),
        }

    def serve(self) -> None:
        buffer = memoryview(bytearray(REQUEST_BYTES_MAX + 8192))
        while True:
            while self._delayed and self._delayed[0][0] <= time.monotonic():
                self._reply(*self._delayed.popleft()[1:])
            wait_s = max(0.0, self._delayed[0][0] - time.monotonic()) if self._delayed else None
            readable = select.select([self._fuse, 0], [], [], wait_s)[0]
            if 0 in readable:
                return
            if readable:
                self._handle(buffer[: os.readv(self._fuse, [buffer])])

    def _handle(self, request: memoryview) -> None:
        _, operation, number = REQUEST.unpack_from(request)
        if operation in (READ, WRITE):
            offset, size = TRANSFER.unpack_from(request, REQUEST.size)
            if operation == WRITE:
                data = bytes(request[REQUEST.size + TRANSFER.size :])
                if data != bytes(size) or data != os.pread(self._data, size, offset):  # so that zeros take no memory
                    os.pwrite(self._data, data, offset)
            reply = struct.pack("I4x", size) if operation == WRITE else os.pread(self._data, size, offset)
            self._delayed.append((self._charge(size, operation == WRITE), number, reply))
        elif operation in self._constant_replies:
            self._reply(number, self._constant_replies[operation])
        elif operation not in (FORGET, INTERRUPT):
            self._reply(number, b"", errno.ENOSYS)

    def _charge(self, size: int, writes: bool) -> float:
        """Counts a request, and returns the time at which it completes."""
        first = 0 if writes else 2
        self._counts[first] += 1
        self._counts[first + 1] += size
        self._figures[COSTS.size :] = COUNTS.pack(*self._counts)
        request_s, byte_s, latency_s = map(float, COSTS.unpack_from(self._figures))
        now_s = time.monotonic()
        saved_s = now_s - BURST_REQUESTS * request_s
        self._requests_paid_s = max(self._requests_paid_s, saved_s) + request_s
        self._bytes_paid_s = max(self._bytes_paid_s, saved_s) + size * byte_s
        return max(now_s, self._requests_paid_s, self._bytes_paid_s) + latency_s

    def _reply(self, number: int, body: bytes, error: int = 0) -> None:
        with suppress(FileNotFoundError):  # the kernel has given the request up
            os.writev(self._fuse, [REPLY.pack(REPLY.size + len(body), -error, number), body])


def write_back_steadily(data: int) -> None:
    """Left alone, the kernel writes hundreds of MB at once, and all volumes on that disk stall for seconds."""
    sync_file_range = ctypes.CDLL(None).sync_file_range
    while True:
        sync_file_range(data, ctypes.c_int64(0), ctypes.c_int64(0), WAIT_AND_WRITE)
        time.sleep(WRITE_BACK_S)


def main() -> None:
    fuse, figures, size = map(int, sys.argv[1:4])
    data = os.open(sys.argv[4], os.O_TMPFILE | os.O_RDWR, 0o600) if sys.argv[4:] else syscalls.memfd_create("volume")
    if sys.argv[4:]:
        threading.Thread(target=write_back_steadily, args=(data,), daemon=True).start()
    try:
        Disk(fuse, mmap.mmap(figures, 0), size, data).serve()
    except OSError as error:
        if error.errno not in (errno.ENODEV, errno.ECONNABORTED):  # unmounted
            raise
    finally:
        os.close(fuse)


if __name__ == "__main__":
    main()
