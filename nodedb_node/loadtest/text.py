"""Formats a load test's progress and result for the terminal. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from nodedb_node.loadtest.charts import format_duration
from nodedb_node.loadtest.result import RateStepResult, Result
from nodedb_node.loadtest.run import Progress

SHOWN = ("50", "99", "99.9", "100")


def format_progress(now: Progress) -> str:
    point = now.point
    words = [f"{now.stage} {now.at:5.1f} s", f"{point.per_second:>9,.0f}/s"]
    words += [f"p50 {format_duration(point.p50_ms)}", f"p99 {format_duration(point.p99_ms)}"]
    words += [f"{point.failed} errors"] * bool(point.failed) + [f"{point.broken} connections lost"] * bool(point.broken)
    return "  ".join(words)


def format_text_report(result: Result) -> Iterator[str]:
    """Yields the text report: each step's measurements, then the server's events."""
    for step in result.steps:
        yield from _format_step_measurements(step)
    for mark in result.marks:
        yield f"at {mark.at:.1f} s: {mark.text}"
    if result.knee is not None:
        yield f"knee: it keeps up with {result.knee:,.0f} requests/s"
    if result.verified is not None:
        found = result.verified
        unread = f", {found.unread} gave no answer" if found.unread else ""
        yield f"verified {found.keys:,} keys: {found.wrong:,} are not as acknowledged{unread}"
        yield from (f"  {text}" for text in found.missing)
    yield from result.notes


def _format_step_measurements(step: RateStepResult) -> Iterator[str]:
    offered = f" of {step.offered:,.0f} offered" if step.offered else ""
    yield f"{step.per_second:,.0f} requests/s{offered} over {step.seconds:.1f} s"
    width = max(len(op.name) for op in step.ops)
    for op in step.ops:
        shown = "  ".join(
            f"{'longest' if name == '100' else f'p{name}'} {format_duration(op.percentiles_ms[name])}" for name in SHOWN
        )
        hits = f"  {1 - op.totals.missed / op.totals.done:.1%} hits" if op.reads and op.totals.done else ""
        yield f"  {op.name:<{width}} {op.totals.done:>10,}  {shown}{hits}"
    if step.waits:
        yield f"  {format_waits(step)}"
    yield from (f"  {count:,} x {error}" for error, count in step.errors.items())
    yield from (f"  {warning}" for warning in step_warnings(step))


def format_waits(step: RateStepResult) -> str:
    return "the node's clients waited for: " + ", ".join(f"{why} {share:.0%}" for why, share in step.waits.items())


def step_warnings(step: RateStepResult) -> Iterator[str]:
    """Yields the reasons to distrust a step's latencies. The HTML report shows them too."""
    if step.totals.lost or step.totals.unsent:
        yield f"{step.totals.lost:,} never answered, {step.totals.unsent:,} never sent: their wait counts as latency"
    if step.offered and step.late_ms_max > max(1.0, step.percentiles_ms["99"]):
        yield f"the load itself was up to {step.late_ms_max:.1f} ms late: this machine is too busy"
