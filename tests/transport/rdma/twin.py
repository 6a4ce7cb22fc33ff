"""A twin of libibverbs that works between the processes of any machine, and faults to put on top of either.

A queue pair is two files in a shared directory: its window, which the peer maps and writes into, and a FIFO with its
completions. tests/conformance/test_verbs.py compares it with real verbs.
"""

import contextlib
import mmap
import os
import random
import struct
import sys
from pathlib import Path

from nodedb_node.rpc.verbs import Completion, Gid, PairAddress, RdmaError
from nodedb_node.transport.rdma import devices

HOST = "127.0.0.2"
GID = Gid("twin0", 1, 1, 2, devices.gid_for_ip_address(HOST))
COMPLETION = struct.Struct("<?II31s")
OPEN, READ_ONLY, STOPPED = range(3)  # the byte behind a window
FLUSHED, UNANSWERED, FORBIDDEN = "Work Request Flushed Error", "retry counter exceeded", "remote access error"


class Twin:
    def __init__(self, directory):
        self.directory = Path(directory)

    def gids(self):
        return [GID]

    def open(self, at, slots, slot_bytes, receives):
        if at != GID:
            raise RdmaError(f"cannot open a queue pair on {at.device}: No such device")
        while True:
            with contextlib.suppress(FileExistsError):
                return TwinPair(self.directory, random.SystemRandom().getrandbits(24), slots, slot_bytes, receives)


class TwinPair:
    def __init__(self, directory, number, slots, slot_bytes, receives):
        self._directory, self._slots, self._slot_bytes, self._receives = directory, slots, slot_bytes, receives
        os.mkfifo(directory / f"{number}.fifo")
        state = OPEN if receives else READ_ONLY
        (directory / f"{number}.window").write_bytes(bytes(slots * slot_bytes) + bytes([state]))
        self.address = PairAddress(GID.gid, 0, 3, number, 0, 0, number)
        self.fd, self._window = self._attach(number)
        self._peer = None

    def _attach(self, number):
        with open(self._directory / f"{number}.window", "r+b") as file:
            window = mmap.mmap(file.fileno(), 0)
        return os.open(self._directory / f"{number}.fifo", os.O_RDWR | os.O_NONBLOCK), window

    def connect(self, peer):
        self._peer = peer

    def write(self, slot, data):
        start = self._start(slot, len(data))
        error = FLUSHED if self._window[-1] == STOPPED else self._put(start, slot, data)
        if error:
            self._window[-1] = STOPPED
        os.write(self.fd, COMPLETION.pack(False, slot, len(data), error.encode()))

    def _put(self, start, slot, data):
        try:
            fd, window = self._attach(self._peer.pair)
        except FileNotFoundError:
            return UNANSWERED
        with window, open(fd, "wb", buffering=0) as completions:
            if window[-1] == STOPPED:
                return UNANSWERED
            if window[-1] == READ_ONLY or self._peer.key != self._peer.pair or start + len(data) >= len(window):
                return FORBIDDEN
            window[start : start + len(data)] = data
            completions.write(COMPLETION.pack(True, slot, len(data), b""))
        return ""

    def poll(self):
        try:
            rows = COMPLETION.iter_unpack(os.read(self.fd, 4096 * COMPLETION.size))
        except BlockingIOError:
            return []
        return [Completion(*row[:3], row[3].rstrip(b"\0").decode()) for row in rows]

    def read(self, slot, size_bytes):
        start = self._start(slot, size_bytes)
        return self._window[start : start + size_bytes]

    def stop(self):
        self._window[-1] = STOPPED
        if self._receives:
            os.write(self.fd, COMPLETION.pack(True, 0, 0, FLUSHED.encode()))

    def close(self):
        for suffix in ("window", "fifo"):
            (self._directory / f"{self.address.pair}.{suffix}").unlink()
        self._window.close()
        os.close(self.fd)

    def _start(self, slot, size_bytes):
        if not (0 <= slot < self._slots and 0 < size_bytes <= self._slot_bytes):
            raise RdmaError(f"{size_bytes} bytes in slot {slot} lie outside the window")
        return slot * self._slot_bytes


class Faulty:
    """Verbs with faults. `fault` is called for each arrival, with its number in its pair, and returns what happens to
    it: "lose", "damage", "repeat", "stop" (the pair goes to the error state) or None."""

    def __init__(self, verbs, fault):
        self.gids, self._verbs, self._fault = verbs.gids, verbs, fault

    def open(self, at, slots, slot_bytes, receives):
        pair = self._verbs.open(at, slots, slot_bytes, receives)
        return FaultyPair(pair, self._fault) if receives else pair


class FaultyPair:
    def __init__(self, pair, fault):
        self._pair, self._fault, self._arrivals, self._damaged = pair, fault, 0, set()

    def __getattr__(self, name):
        return getattr(self._pair, name)

    def poll(self):
        found = []
        for completion in self._pair.poll():
            self._arrivals += 1
            fault = None if completion.error else self._fault(self._arrivals)
            if fault == "damage":
                self._damaged.add(completion.slot)
            elif fault == "stop":
                self._pair.stop()
            found += [completion] * {"lose": 0, "repeat": 2}.get(fault, 1)
        return found

    def read(self, slot, size_bytes):
        data = bytearray(self._pair.read(slot, size_bytes))
        data[size_bytes // 2] ^= slot in self._damaged
        return bytes(data)


def install():
    """For a node's sitecustomize.py. VERBS_TWIN is the twin's directory, or empty for real verbs. With VERBS_STOP_AT, a
    receiving pair goes to the error state at that arrival."""
    directory, stop_at, real = os.environ["VERBS_TWIN"], int(os.environ.get("VERBS_STOP_AT", "0")), devices.load

    def load():
        return Faulty(Twin(directory) if directory else real(), lambda arrival: "stop" if arrival == stop_at else None)

    devices.load = load
    if "start" in sys.orig_argv:
        from nodedb_node.supervisor import run

        run.ROOT = os.environ["PYTHONPATH"]  # so that the children find sitecustomize.py too


def real_port():
    """The first real port with an IPv4 address, or why there is none. `tools/test rdma` does not accept none."""
    try:
        found = [gid for gid in devices.load().gids() if gid.version == 2 and gid.gid[:12] == GID.gid[:12]]
    except RdmaError as error:
        found, reason = [], str(error)
    else:
        reason = "no RDMA device"
    assert found or "VERBS_REQUIRED" not in os.environ, reason
    return found[0] if found else f"{reason}; tools/test rdma runs this in a guest with soft-RoCE"
