"""The result of a load test, as it is saved in JSON and shown in reports. Pure.

Invariant: times are seconds since the first measured request, latencies milliseconds; the histograms are whole, so that
results can be merged and compared later. It holds no password.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec
from msgspec import Struct

from nodedb_node.errors import UNREADABLE, ExitCode, StartError
from nodedb_node.loadtest.crew import PhaseResult
from nodedb_node.loadtest.latency import encode_histogram, percentiles_ms, sum_histograms
from nodedb_node.native.load import RequestCounts, WeightedCommand

SCHEMA = 1


class RequestTotals(Struct, frozen=True, kw_only=True):
    """Counts of replies, errors among them, reads that found nothing, requests never answered, requests never sent."""

    done: int
    failed: int
    missed: int
    lost: int
    unsent: int

    @staticmethod
    def of(counts: RequestCounts) -> RequestTotals:
        return RequestTotals(**counts._asdict())


class OpResult(Struct, frozen=True, kw_only=True):
    """The measurements for one command of the mix."""

    name: str
    reads: bool
    totals: RequestTotals
    percentiles_ms: dict[str, float]
    histogram: str


class RateStepResult(Struct, frozen=True, kw_only=True):
    """The measurements for the mix at one rate; `offered` is None in a closed loop."""

    at: float
    seconds: float
    offered: float | None
    per_second: float
    totals: RequestTotals
    percentiles_ms: dict[str, float]
    histogram: str
    ops: tuple[OpResult, ...]
    errors: dict[str, int]
    broken: int
    late_ms_max: float
    cpu_us_per_request: float
    waits: dict[str, float] = {}  # each reason's part of the time that the node's clients waited, largest first


class TimelinePoint(Struct, frozen=True, kw_only=True):
    """Throughput, errors and latency during one time slice."""

    at: float
    per_second: float
    failed: int
    lost: int
    broken: int
    p50_ms: float
    p99_ms: float
    max_ms: float


class ServerEvent(Struct, frozen=True):
    """Something that happened to the server; `kind` has a colour in the report."""

    at: float
    kind: str
    text: str


class WriteVerification(Struct, frozen=True, kw_only=True):
    """The result of verifying acknowledged writes. `unread` keys got no reply; `missing` lists the first wrong ones."""

    keys: int
    wrong: int
    unread: int
    missing: tuple[str, ...]


class Result(Struct, frozen=True, kw_only=True):
    """The result of a whole test. `knee` is the highest rate sustained without queueing; `notes` are for the reader."""

    schema: int = SCHEMA
    made: str
    target: str
    plan: dict[str, str]
    server: dict[str, str]
    machine: dict[str, str]
    pins: tuple[tuple[str, str], ...] = ()
    steps: tuple[RateStepResult, ...]
    timeline: tuple[TimelinePoint, ...]
    marks: tuple[ServerEvent, ...]
    knee: float | None = None
    verified: WriteVerification | None = None
    notes: tuple[str, ...] = ()


def step_from_phase_result(
    done: PhaseResult, ops: Sequence[WeightedCommand], at: float, offered: float | None
) -> RateStepResult:
    """Converts a phase's combined result to a RateStepResult."""
    totals = RequestCounts(*map(sum, zip(*done.counts, strict=True)))
    latency = sum_histograms(done.latency)
    rows = zip(ops, done.counts, done.latency, strict=True)
    return RateStepResult(
        at=at,
        seconds=done.seconds,
        offered=offered,
        per_second=totals.done / done.seconds if done.seconds else 0.0,
        totals=RequestTotals.of(totals),
        percentiles_ms=percentiles_ms(latency),
        histogram=encode_histogram(latency),
        ops=tuple(
            OpResult(
                name=op.name,
                reads=op.reads,
                totals=RequestTotals.of(counts),
                percentiles_ms=percentiles_ms(buckets),
                histogram=encode_histogram(buckets),
            )
            for op, counts, buckets in rows
        ),
        errors=done.errors,
        broken=done.broken,
        late_ms_max=done.late_seconds_max * 1e3,
        cpu_us_per_request=done.cpu_seconds * 1e6 / max(1, totals.done),
    )


def decode(raw: bytes, name: str) -> Result:
    """Decodes a saved result. Raises StartError if it is invalid."""
    try:
        schema = msgspec.json.decode(raw, type=dict[str, msgspec.Raw]).get("schema", b"")
        if bytes(schema) != str(SCHEMA).encode():
            line = f"{name} is a result of schema {bytes(schema).decode() or 'none'}, this version reads {SCHEMA}"
            raise StartError(ExitCode.DATA, line)
        return msgspec.json.decode(raw, type=Result)
    except UNREADABLE as error:
        raise StartError(ExitCode.DATA, f"{name} is no result of a load test: {error}") from error
