"""csrc/net/verbs.h: transport.rdma.verbs on libibverbs. Does I/O: it opens devices.

The extension is optional, so importing this module may raise ImportError.
"""

from __future__ import annotations

import errno
import os
from typing import Any

from nodedb_node._verbs import ffi, lib
from nodedb_node.rpc.verbs import Completion, Gid, PairAddress, RdmaError

GIDS_MAX = 512
COMPLETIONS_MAX = 64


def _check_result(result: int, what: str) -> int:
    if result < 0:
        raise RdmaError(f"cannot {what}: {os.strerror(-result)}")
    return result


def _decode_c_string(pointer: Any) -> str:
    return str(ffi.string(pointer).decode(errors="replace"))


class NativeVerbs:
    """Implements verbs.Verbs with libibverbs."""

    def gids(self) -> list[Gid]:
        rows = ffi.new("nd_verbs_gid[]", GIDS_MAX)
        count = _check_result(lib.nd_verbs_gids(rows, GIDS_MAX), "open an RDMA device")
        return [
            Gid(_decode_c_string(row.device), row.port, row.index, row.version, bytes(row.gid)) for row in rows[0:count]
        ]

    def open(self, at: Gid, slots: int, slot_bytes: int, receives: bool) -> NativeQueuePair:
        place = ffi.new("nd_verbs_gid *", [at.device.encode(), at.port, at.gid_index, at.version, at.gid])
        out, own = ffi.new("nd_verbs_pair **"), ffi.new("nd_verbs_address *")
        result = lib.nd_verbs_open(place, slots, slot_bytes, receives, out, own)
        if result in (-errno.ENOMEM, -errno.EPERM):
            raise RdmaError("too little locked memory for an RDMA window", "raise ulimit -l, or LimitMEMLOCK=")
        _check_result(result, f"open a queue pair on {at.device}")
        address = PairAddress(bytes(own.gid), own.lid, own.mtu, own.pair, own.sequence, own.window, own.key)
        return NativeQueuePair(out[0], address, slots, slot_bytes)


class NativeQueuePair:
    """Implements verbs.QueuePair with libibverbs. It owns an nd_verbs_pair."""

    def __init__(self, handle: Any, address: PairAddress, slots: int, slot_bytes: int) -> None:
        self._handle, self._slots, self._slot_bytes = handle, slots, slot_bytes
        self._completions = ffi.new("nd_verbs_completion[]", COMPLETIONS_MAX)
        self.address = address
        self.fd: int = lib.nd_verbs_fd(handle)

    def connect(self, peer: PairAddress) -> None:
        fields = [peer.gid, peer.lid, peer.mtu, peer.pair, peer.sequence, peer.window, peer.key]
        _check_result(
            lib.nd_verbs_connect(self._handle, ffi.new("nd_verbs_address *", fields)), "connect the queue pair"
        )

    def write(self, slot: int, data: bytes) -> None:
        ffi.memmove(self._slot_pointer(slot, len(data)), data, len(data))
        _check_result(lib.nd_verbs_write(self._handle, slot, len(data)), "post an RDMA write")

    def poll(self) -> list[Completion]:
        found: list[Completion] = []
        count = COMPLETIONS_MAX
        while count == COMPLETIONS_MAX:
            count = _check_result(
                lib.nd_verbs_poll(self._handle, self._completions, COMPLETIONS_MAX), "poll the queue pair"
            )
            for row in self._completions[0:count]:
                found.append(
                    Completion(bool(row.arrived), row.slot, row.bytes, _decode_c_string(row.error) if row.error else "")
                )
        return found

    def read(self, slot: int, size_bytes: int) -> bytes:
        return bytes(ffi.buffer(self._slot_pointer(slot, size_bytes), size_bytes))

    def stop(self) -> None:
        _check_result(lib.nd_verbs_stop(self._handle), "stop the queue pair")

    def close(self) -> None:
        handle, self._handle = self._handle, None
        lib.nd_verbs_close(handle)

    def _slot_pointer(self, slot: int, size_bytes: int) -> Any:
        if not (0 <= slot < self._slots and 0 < size_bytes <= self._slot_bytes):
            raise RdmaError(f"{size_bytes} bytes in slot {slot} lie outside the window")
        return lib.nd_verbs_window(self._handle) + slot * self._slot_bytes
