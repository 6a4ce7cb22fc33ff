"""csrc/load/load.h: one process's share of the clients of a load test. Does I/O: it owns sockets.

Invariant: data that several processes read is in SharedResults, which is mapped before the fork. So a process's results
can be read after it has exited. Latencies are in nanoseconds, in the histogram buckets that the header defines.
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
"""The number of recent time slices that are kept for the parent process to read."""


class RequestPart(NamedTuple):
    """A part of a request: `kind` is TEXT, KEY, INT or DATA."""

    kind: int
    text: bytes = b""


class WeightedCommand(Struct, frozen=True):
    """A command with its share of the requests. Values that it `writes` are remembered, those that it `checks` are
    compared."""

    name: str
    weight: int
    pieces: tuple[RequestPart, ...]
    reads: bool = False
    inserts: bool = False
    writes: bool = False
    checks: bool = False


class LoadPhase(Struct, frozen=True, kw_only=True):
    """The requests that one process sends, and for how long. 0 requests or seconds means no limit, and a rate of 0
    means a closed loop."""

    ops: tuple[WeightedCommand, ...]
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


class RequestCounts(NamedTuple):
    """The numbers of replies, error replies, read misses, unanswered requests and unsent requests."""

    done: int = 0
    failed: int = 0
    missed: int = 0
    lost: int = 0
    unsent: int = 0

    def plus(self, other: RequestCounts) -> RequestCounts:
        return RequestCounts(*(a + b for a, b in zip(self, other, strict=True)))


class IntervalCounts(NamedTuple):
    """The counts for one time interval of a phase."""

    counts: RequestCounts
    broken: int
    latency: list[int]


class PhaseOutcome(NamedTuple):
    """One process's result for a phase. `latency` has a histogram for each op. `wrong_keys` lists the first keys that
    failed verification, as (key, last acknowledged version, version found)."""

    seconds: float
    broken: int
    late_seconds_max: float
    counts: tuple[RequestCounts, ...]
    latency: tuple[list[int], ...]
    errors: dict[str, int]
    wrong: int
    wrong_keys: tuple[tuple[int, int, int], ...]


def latency_bucket_lower_bounds() -> list[int]:
    """The smallest latency of each bucket."""
    return [int(lib.nd_load_bucket_start(bucket)) for bucket in range(BUCKETS)]


class SharedResults:
    """Shared memory in which one load process publishes its progress and results."""

    def __init__(self) -> None:
        ring = ffi.sizeof("nd_load_watch") + RING * ffi.sizeof("nd_load_slice")
        self._map = mmap.mmap(-1, ring + ffi.sizeof("nd_load_result"))
        view = ffi.from_buffer(self._map)
        self.watch: Any = ffi.cast("nd_load_watch *", view)
        self.watch.slots = RING
        self.result: Any = ffi.cast("nd_load_result *", view + ring)
        self._view = view  # keeps the mapping alive

    def reset(self) -> None:
        """Resets the progress before a phase starts."""
        self.watch.now = 0

    def completed_time_slices(self, first: int) -> Iterator[IntervalCounts]:
        """Yields the completed slices from number `first` on, except those that the ring has overwritten."""
        for number in range(max(first, int(self.watch.now) - RING + 1), int(self.watch.now)):
            found = self.watch.ring[number % RING]
            yield IntervalCounts(
                _read_request_counts(found.counts), int(found.broken), ffi.unpack(found.latency, BUCKETS)
            )

    def outcome(self, ops: int) -> PhaseOutcome:
        """The outcome of the phase that has ended."""
        found = self.result
        errors = {ffi.string(e.text).decode(errors="replace"): int(e.count) for e in found.errors if e.count}
        return PhaseOutcome(
            found.elapsed_ns / 1e9,
            int(found.broken),
            found.late_ns_max / 1e9,
            tuple(_read_request_counts(found.counts[op]) for op in range(ops)),
            tuple(ffi.unpack(found.latency[op], BUCKETS) for op in range(ops)),
            errors,
            int(found.wrong_count),
            tuple(
                (int(w.key), int(w.acknowledged), int(w.found))
                for w in found.wrong[0 : min(found.wrong_count, WRONG_MAX)]
            ),
        )


def _read_request_counts(found: Any) -> RequestCounts:
    return RequestCounts(int(found.done), int(found.failed), int(found.missed), int(found.lost), int(found.unsent))


class SharedControl:
    """The memory that all processes of a test write."""

    def __init__(self) -> None:
        self._map = mmap.mmap(-1, ffi.sizeof("nd_load_common"))
        self._view = ffi.from_buffer(self._map)
        self.handle: Any = ffi.cast("nd_load_common *", self._view)

    @property
    def next_key(self) -> int:
        """The number of the first key that has not been written."""
        return int(self.handle.next_key)

    @next_key.setter
    def next_key(self, key: int) -> None:
        self.handle.next_key = key

    @property
    def stopped(self) -> bool:
        return bool(self.handle.stop)

    def stop(self) -> None:
        """Stops the current phase in every process, and any phase that starts before `resume`."""
        self.handle.stop = 1

    def resume(self) -> None:
        self.handle.stop = 0


class LoadGenerator:
    """The load-generating clients of one process."""

    def __init__(
        self,
        clients: int,
        pipeline: int,
        seed: int,
        preamble: tuple[bytes, int],
        common: SharedControl,
        share: SharedResults,
    ) -> None:
        """preamble: the commands that each connection sends first, and the number of their replies."""
        greeting, replies = preamble
        self._keep = (common, share)
        self._share = share
        self._handle: Any = lib.nd_load_new(
            clients, pipeline, seed, greeting, len(greeting), replies, common.handle, share.watch
        )

    def add_server(self, address: str, port: int, slots: list[tuple[int, int]]) -> None:
        """Adds a server by its numeric address, with the slot ranges that it serves."""
        number = int(lib.nd_load_add_target(self._handle, address.encode(), port))
        assert number >= 0, f"{address}:{port}: {os.strerror(-number)}"
        for first, last in slots:
            lib.nd_load_assign_slots(self._handle, first, last, number)

    def enable_tls(self, ca: str, cert: str, key: str, name: str) -> str:
        """Enables TLS for all connections. Returns an error message, or "" on success."""
        code = int(lib.nd_load_enable_tls(self._handle, ca.encode(), cert.encode(), key.encode(), name.encode()))
        return "" if code == 0 else self._error_text(code)

    def connect(self, seconds: float) -> str:
        """Connects all clients. Returns an error message, or "" on success."""
        code = int(lib.nd_load_connect(self._handle, int(seconds * 1e9)))
        return "" if code == 0 else self._error_text(code)

    def run(self, phase: LoadPhase) -> str:
        """Runs the phase, and writes the results to shared memory. Returns an error message, or "" on success."""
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
        return "" if code == 0 else self._error_text(code)

    def close(self) -> None:
        lib.nd_load_free(self._handle)

    def _error_text(self, code: int) -> str:
        return ffi.string(lib.nd_load_last_error(self._handle)).decode(errors="replace") or os.strerror(-code)
