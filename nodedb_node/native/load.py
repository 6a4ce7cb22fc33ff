"""csrc/load/load.h: one process's share of the clients of a load test. Does I/O: it owns sockets.

Invariant: what several processes look at lies in Shares, mapped before they part; it outlives them, so that what a
process did can be read after its death. Latencies are nanoseconds, by the buckets of the header.
"""

from __future__ import annotations

import mmap
import os
from collections.abc import Iterator
from typing import Any, NamedTuple

from msgspec import Struct

from nodedb_node._native import ffi, lib

TEXT: int = lib.ND_LOAD_TEXT
KEY: int = lib.ND_LOAD_KEY
INT: int = lib.ND_LOAD_INT
DATA: int = lib.ND_LOAD_DATA
ORDERS: dict[str, int] = {
    "sequential": lib.ND_LOAD_SEQUENTIAL,
    "uniform": lib.ND_LOAD_UNIFORM,
    "zipf": lib.ND_LOAD_ZIPF,
    "latest": lib.ND_LOAD_LATEST,
}
OPS_MAX: int = lib.ND_LOAD_OPS_MAX
WRONG_MAX: int = lib.ND_LOAD_WRONG_MAX
CHECKED_BYTES_MIN: int = lib.ND_LOAD_CHECKED_BYTES_MIN
BUCKETS: int = lib.ND_LOAD_BUCKETS
SLOTS: int = lib.ND_SLOTS
RING = 64
"""Slices that are kept for who watches."""


class Piece(NamedTuple):
    """A part of a request: `kind` is TEXT, KEY, INT or DATA."""

    kind: int
    text: bytes = b""


class Op(Struct, frozen=True):
    """A command with its share of the requests. Values that it `writes` are remembered, those that it `checks` are
    compared."""

    name: str
    weight: int
    pieces: tuple[Piece, ...]
    reads: bool = False
    inserts: bool = False
    writes: bool = False
    checks: bool = False


class Phase(Struct, frozen=True, kw_only=True):
    """The requests that one process sends, and for how long; 0 requests or seconds are no bound, a rate of 0 is a
    closed loop."""

    ops: tuple[Op, ...]
    order: str
    keys: int
    first_key: int = 0
    stride: int = 1
    ints: int = 1
    theta: float = 0.99
    sizes: tuple[int, ...] = (3,)
    requests: int = 0
    seconds: float = 0.0
    rate: float = 0.0
    poisson: bool = False
    drain_seconds: float = 5.0
    slice_seconds: float = 0.25


class Counts(NamedTuple):
    """Replies, those that were errors, reads that found nothing; requests never answered, and never sent."""

    done: int = 0
    failed: int = 0
    missed: int = 0
    lost: int = 0
    unsent: int = 0

    def plus(self, other: Counts) -> Counts:
        return Counts(*(a + b for a, b in zip(self, other, strict=True)))


class Slice(NamedTuple):
    """The counts of a part of a phase."""

    counts: Counts
    broken: int
    latency: list[int]


class Outcome(NamedTuple):
    """The result of one process in a phase. `latency` has a list of buckets for each op; `wrong_keys` are the first of
    them: key, the version that was acknowledged last, the one that was found."""

    seconds: float
    broken: int
    late_seconds_max: float
    counts: tuple[Counts, ...]
    latency: tuple[list[int], ...]
    errors: dict[str, int]
    wrong: int
    wrong_keys: tuple[tuple[int, int, int], ...]


def bucket_starts() -> list[int]:
    """The smallest latency of each bucket."""
    return [int(lib.nd_load_bucket_start(bucket)) for bucket in range(BUCKETS)]


class Share:
    """The memory of one process that others read."""

    def __init__(self) -> None:
        ring = ffi.sizeof("nd_load_watch") + RING * ffi.sizeof("nd_load_slice")
        self._map = mmap.mmap(-1, ring + ffi.sizeof("nd_load_result"))
        view = ffi.from_buffer(self._map)
        self.watch: Any = ffi.cast("nd_load_watch *", view)
        self.watch.slots = RING
        self.result: Any = ffi.cast("nd_load_result *", view + ring)
        self._view = view  # keeps the map

    def reset(self) -> None:
        """Before a phase is begun."""
        self.watch.now = 0

    def slices(self, first: int) -> Iterator[Slice]:
        """Those that are complete from number `first` on, as far as they are still there."""
        for number in range(max(first, int(self.watch.now) - RING + 1), int(self.watch.now)):
            found = self.watch.ring[number % RING]
            yield Slice(_counts(found.counts), int(found.broken), ffi.unpack(found.latency, BUCKETS))

    def outcome(self, ops: int) -> Outcome:
        """The outcome of the phase that has ended."""
        found = self.result
        errors = {ffi.string(e.text).decode(errors="replace"): int(e.count) for e in found.errors if e.count}
        return Outcome(
            found.elapsed_ns / 1e9,
            int(found.broken),
            found.late_ns_max / 1e9,
            tuple(_counts(found.counts[op]) for op in range(ops)),
            tuple(ffi.unpack(found.latency[op], BUCKETS) for op in range(ops)),
            errors,
            int(found.wrong_count),
            tuple(
                (int(w.key), int(w.acknowledged), int(w.found))
                for w in found.wrong[0 : min(found.wrong_count, WRONG_MAX)]
            ),
        )


def _counts(found: Any) -> Counts:
    return Counts(int(found.done), int(found.failed), int(found.missed), int(found.lost), int(found.unsent))


class Common:
    """The memory that all processes of a test write."""

    def __init__(self) -> None:
        self._map = mmap.mmap(-1, ffi.sizeof("nd_load_common"))
        self._view = ffi.from_buffer(self._map)
        self.handle: Any = ffi.cast("nd_load_common *", self._view)

    @property
    def next_key(self) -> int:
        """The first key that nobody has written."""
        return int(self.handle.next_key)

    @next_key.setter
    def next_key(self, key: int) -> None:
        self.handle.next_key = key

    @property
    def stopped(self) -> bool:
        return bool(self.handle.stop)

    def stop(self) -> None:
        """Ends the phase of every process, and each that begins until resume()."""
        self.handle.stop = 1

    def resume(self) -> None:
        self.handle.stop = 0


class Generator:
    """Clients of one process."""

    def __init__(
        self, clients: int, pipeline: int, seed: int, preamble: tuple[bytes, int], common: Common, share: Share
    ) -> None:
        """preamble: what each connection says first, and how many replies that gets."""
        greeting, replies = preamble
        self._keep = (common, share)
        self._share = share
        self._handle: Any = lib.nd_load_new(
            clients, pipeline, seed, greeting, len(greeting), replies, common.handle, share.watch
        )

    def target(self, address: str, port: int, slots: list[tuple[int, int]]) -> None:
        """One more server, by its numeric address, and the ranges of slots that are its own."""
        number = int(lib.nd_load_target(self._handle, address.encode(), port))
        assert number >= 0, f"{address}:{port}: {os.strerror(-number)}"
        for first, last in slots:
            lib.nd_load_slots(self._handle, first, last, number)

    def tls(self, ca: str, cert: str, key: str, name: str) -> str:
        """All connections speak TLS from now on; why that is not possible, empty = it is."""
        code = int(lib.nd_load_tls(self._handle, ca.encode(), cert.encode(), key.encode(), name.encode()))
        return "" if code == 0 else self._why(code)

    def connect(self, seconds: float) -> str:
        """Why it is not possible; empty = all clients are connected."""
        code = int(lib.nd_load_connect(self._handle, int(seconds * 1e9)))
        return "" if code == 0 else self._why(code)

    def run(self, phase: Phase) -> str:
        """Runs the phase to its end. Returns why it could not go on, empty = it did. The results are in the share."""
        pieces = [piece for op in phase.ops for piece in op.pieces]
        texts = [ffi.from_buffer(piece.text) for piece in pieces]
        rows = ffi.new("nd_load_piece[]", [(p.kind, len(p.text), t) for p, t in zip(pieces, texts, strict=True)])
        ops, first = ffi.new("nd_load_op[]", len(phase.ops)), 0
        for row, op in zip(ops, phase.ops, strict=True):
            row.weight, row.first, row.count = op.weight, first, len(op.pieces)
            row.flags = lib.ND_LOAD_READS * op.reads | lib.ND_LOAD_INSERTS * op.inserts
            row.flags |= lib.ND_LOAD_WRITES * op.writes | lib.ND_LOAD_CHECKS * op.checks
            first += len(op.pieces)
        sizes = ffi.new("uint32_t[]", phase.sizes)
        made = ffi.new("nd_load_phase *")
        made.pieces, made.ops, made.sizes = rows, ops, sizes
        made.op_count, made.size_count = len(phase.ops), len(phase.sizes)
        made.order, made.poisson, made.theta = ORDERS[phase.order], phase.poisson, phase.theta
        made.first_key, made.keys, made.ints = phase.first_key, phase.keys, phase.ints
        made.stride, made.requests = phase.stride, phase.requests
        made.time_ns, made.drain_ns = int(phase.seconds * 1e9), int(phase.drain_seconds * 1e9)
        made.slice_ns = int(phase.slice_seconds * 1e9)
        made.interval_ns = 1e9 / phase.rate if phase.rate else 0
        code = int(lib.nd_load_run(self._handle, made, self._share.result))
        return "" if code == 0 else self._why(code)

    def close(self) -> None:
        lib.nd_load_free(self._handle)

    def _why(self, code: int) -> str:
        return ffi.string(lib.nd_load_why(self._handle)).decode(errors="replace") or os.strerror(-code)
