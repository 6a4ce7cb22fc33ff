"""csrc/series/remotewrite.h: converts Prometheus remote-write bodies to time series commands. Pure: no call
does I/O."""

from __future__ import annotations

import errno
from typing import NamedTuple

from nodedb_node._native import ffi, lib

BYTES_MAX: int = lib.ND_METRICS_BYTES_MAX
STALE_BITS: int = lib.ND_METRICS_STALE
NAN_BITS: int = lib.ND_METRICS_NAN


class TooLarge(ValueError):
    """A body that holds more than BYTES_MAX, or would become very long commands."""


class SampleCommands(NamedTuple):
    """The samples of a body: commands in their order, and where each ends."""

    adds: bytes  # the encoded TS.MADD commands
    creates: bytes  # the encoded TS.CREATE commands
    ends: list[int]  # the end offsets of each TS.MADD and of its series' TS.CREATE
    samples: int
    left_out: dict[str, int]  # the number of unsupported items of each kind

    @property
    def commands(self) -> int:
        return len(self.ends) // 2

    def add(self, number: int) -> bytes:
        """Returns the TS.MADD with this number."""
        return self.adds[self.ends[2 * number - 2] if number else 0 : self.ends[2 * number]]

    def create(self, number: int) -> bytes:
        """Returns the TS.CREATE for this TS.MADD, or b"" if the previous TS.MADD has the same series."""
        return self.creates[self.ends[2 * number - 1] if number else 0 : self.ends[2 * number + 1]]


def decompress(block: bytes, bytes_max: int) -> bytes:
    """Decompresses a Snappy block (csrc/series/snappy.h). Raises TooLarge, or ValueError if it is malformed."""
    length = lib.snappy_length(block, len(block))
    if length > bytes_max:
        raise TooLarge
    out = ffi.new("uint8_t[]", max(length, 0))
    if length < 0 or not lib.snappy_unpack(block, len(block), out, length):
        raise ValueError
    return bytes(ffi.buffer(out))


def encode_xor_chunks(times: bytes, values: bytes) -> bytes:
    """Encodes samples for streamed remote read (csrc/series/xorchunk.h). Each time and each value has 8 bytes."""
    assert len(times) == len(values)
    count = len(times) // 8
    out = ffi.new("uint8_t[]", lib.xorchunk_bytes_max(count))
    return bytes(ffi.buffer(out, lib.xorchunk_encode(times, values, count, out)))


def decode_request_body(body: bytes, second: bool, retention_ms: int = 0) -> SampleCommands:
    """Decodes a body, of protocol version 2 if `second` is set. Raises ValueError if it is malformed."""
    out = ffi.new("nd_metrics_out *")
    code = lib.nd_metrics_read(body, len(body), second, retention_ms, out)
    try:
        if code < 0:
            raise TooLarge if code == -errno.EFBIG else ValueError
        counts = {"native histograms": out.histograms, "exemplars": out.exemplars}
        counts["samples with missing or repeated labels"] = out.mislabelled
        left_out = {what: int(count) for what, count in counts.items() if count}
        if out.n == 0:
            return SampleCommands(b"", b"", [], 0, left_out)
        ends = ffi.unpack(out.ends, 2 * out.n)
        adds, creates = bytes(ffi.buffer(out.adds, ends[-2])), bytes(ffi.buffer(out.creates, ends[-1]))
        return SampleCommands(adds, creates, ends, out.samples, left_out)
    finally:
        lib.nd_metrics_free(out)
