"""Compares the throughput and latencies of two load test results. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from nodedb_node.loadtest.charts import format_duration, format_number
from nodedb_node.loadtest.result import RateStepResult, Result
from nodedb_node.loadtest.text import step_warnings

ASKED = ("mix", "commands", "clients", "pipeline", "keys", "data", "order", "cluster", "checkpoints")
SHOWN = ("50", "99", "99.9")


def format_result_comparison(a: Result, b: Result) -> Iterator[str]:
    """Compares result B with result A: for each rate that both have, throughput and latencies with their ratio."""
    for name, result in (("A", a), ("B", b)):
        yield "  ".join(filter(None, (name, describe_workers(result), result.target, result.made)))
        yield from (f"   {note}" for note in result.notes)
    for name in ASKED:
        if a.plan.get(name) != b.plan.get(name):
            yield f"NOT ALIKE: {name} is {a.plan.get(name, 'the default')} in A, {b.plan.get(name, 'the default')} in B"
    if a.knee is not None and b.knee is not None:
        yield f"knee: A keeps up with {a.knee:,.0f} requests/s, B with {b.knee:,.0f}"
        yield _format_comparison("knees, and B ÷ A", a.knee, b.knee, format_number)
        for name, result in (("A", a), ("B", b)):
            for step in result.steps:
                yield from (f"  {name} at {step.per_second:,.0f}/s: {text}" for text in step_warnings(step))
    pairs = list(steps_at_same_rate(a, b))
    if not pairs:
        yield "they have no rate in common"
    for one, two in pairs:
        yield ""
        yield f"{f'{one.offered:,.0f}/s offered' if one.offered else 'closed loop':<22}{'A':>10} {'B':>10}   B ÷ A"
        yield _format_comparison("requests/s", one.per_second, two.per_second, format_number)
        yield from (
            _format_comparison(f"p{name}", one.percentiles_ms[name], two.percentiles_ms[name], format_duration)
            for name in SHOWN
        )
        others = {op.name: op for op in two.ops}
        for op in one.ops:
            if op.name in others:
                values = (op.percentiles_ms["99"], others[op.name].percentiles_ms["99"])
                yield _format_comparison(f"p99 of {op.name}", *values, format_duration)
        yield _format_comparison("errors, no answer", _count_failures(one), _count_failures(two), format_number)
        yield from (f"  {name}: {text}" for name, step in (("A", one), ("B", two)) for text in step_warnings(step))


def describe_workers(result: Result) -> str:
    """Describes the node as in "2 workers, pinned to CPUs 2, 3". Returns "" for other servers."""
    cores = [cores for name, cores in result.pins if name.startswith("worker-")]
    if not (count := result.server.get("nodedb_workers")):
        return ""
    workers = "1 worker" if count == "1" else f"{count} workers"
    if not cores:
        return f"{workers}, pins unknown"
    if not (pins := [one for one in cores if one.isdecimal()]):
        return f"{workers}, not pinned"
    some = "" if len(pins) == len(cores) else f"{len(pins)} "
    return f"{workers}, {some}pinned to {'CPU' if len(pins) == 1 else 'CPUs'} {', '.join(pins)}"


def steps_at_same_rate(a: Result, b: Result) -> Iterator[tuple[RateStepResult, RateStepResult]]:
    """Yields the pairs of steps that have the same offered rate, in A's order. Closed-loop steps match each other."""
    rest = list(b.steps)
    for one in a.steps:
        two = next((step for step in rest if step.offered == one.offered), None)
        if two is not None:
            rest.remove(two)
            yield one, two


def _count_failures(step: RateStepResult) -> int:
    return step.totals.failed + step.totals.lost + step.totals.unsent


def _format_comparison(name: str, a: float, b: float, text: object) -> str:
    assert callable(text)
    return f"  {name:<20}{text(a):>10} {text(b):>10}   {f'{b / a:.2f}' if a else '-'}"
