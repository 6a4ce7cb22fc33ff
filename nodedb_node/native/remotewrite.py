"""csrc/series/remotewrite.h: bodies of Prometheus' remote write as commands for series. Pure: no call here touches the
world."""

from __future__ import annotations

import errno
from typing import NamedTuple

from nodedb_node._native import ffi, lib

BYTES_MAX: int = lib.ND_METRICS_BYTES_MAX


class TooLarge(ValueError):
    """A body that holds more than BYTES_MAX, or would become very long commands."""


class Metrics(NamedTuple):
    """The samples of a body: commands in their order, and where each ends."""

    adds: bytes  # TS.MADD
    creates: bytes  # TS.CREATE
    ends: list[int]  # of each TS.MADD, and of its series' TS.CREATE
    samples: int
    left_out: dict[str, int]  # what a series cannot hold, and how many of each

    @property
    def commands(self) -> int:
        return len(self.ends) // 2

    def add(self, number: int) -> bytes:
        """One TS.MADD."""
        return self.adds[self.ends[2 * number - 2] if number else 0 : self.ends[2 * number]]

    def create(self, number: int) -> bytes:
        """The TS.CREATE of its series; empty: it is that of the one before."""
        return self.creates[self.ends[2 * number - 1] if number else 0 : self.ends[2 * number + 1]]


def read(body: bytes, second: bool, retention_ms: int = 0) -> Metrics:
    """second: the body is of version 2 of the protocol. Raises ValueError for one that is damaged."""
    out = ffi.new("nd_metrics_out *")
    code = lib.nd_metrics_read(body, len(body), second, retention_ms, out)
    try:
        if code < 0:
            raise TooLarge if code == -errno.EFBIG else ValueError
        counts = {"infinite values": out.infinite, "native histograms": out.histograms, "exemplars": out.exemplars}
        counts["samples with missing or repeated labels"] = out.mislabelled
        left_out = {what: int(count) for what, count in counts.items() if count}
        if out.n == 0:
            return Metrics(b"", b"", [], 0, left_out)
        ends = ffi.unpack(out.ends, 2 * out.n)
        adds, creates = bytes(ffi.buffer(out.adds, ends[-2])), bytes(ffi.buffer(out.creates, ends[-1]))
        return Metrics(adds, creates, ends, out.samples, left_out)
    finally:
        lib.nd_metrics_free(out)
