"""The result of a load test as one page of HTML that needs nothing else. Pure.

Invariant: it loads nothing and runs no script; whatever comes from the server or the command line is escaped.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from html import escape

from nodedb_node.loadtest.charts import Axis, Line, format_duration, format_number, logarithmic_axis, render_chart
from nodedb_node.loadtest.latency import decode_histogram
from nodedb_node.loadtest.result import RateStepResult, Result
from nodedb_node.loadtest.text import format_waits, step_warnings

CURVE = (0, 25, 50, 75, 90, 95, 99, 99.5, 99.9, 99.95, 99.99, 99.999)
CURVE_TICKS = (0, 90, 99, 99.9, 99.99, 99.999)
STYLES = "abcdef"
MARK_STYLES = {"checkpoint": "e", "leader": "d"}


def render_page(result: Result, style: str) -> str:
    """Renders the HTML report; `style` is the text of report.css."""
    title = escape(f"Load test of {result.target}")
    head = f'<meta charset="utf-8"><meta name="viewport" content="width=device-width"><title>{title}</title>'
    body = "".join(_render_body(result))
    return f'<!doctype html><html lang="en"><head>{head}<style>{style}</style></head><body>{body}</body></html>\n'


def _render_body(result: Result) -> Iterator[str]:
    name = next(
        (f"{key.partition('_')[0]} {value}" for key, value in result.server.items() if key == "nodedb_version"), ""
    )
    name = name or f"redis {result.server.get('redis_version', '')}"
    yield f"<h1>Load test of {escape(result.target)}</h1><p class=soft>{escape(name)} · {escape(result.made)}</p>"
    if not result.steps:
        yield "<p>It was stopped before anything was measured.</p>"
        return
    best = headline_step(result)
    yield render_headline(best)
    yield from (f"<p class=note>{escape(text)}</p>" for text in (*summary_sentences(result), *result.notes))
    open_loop = sorted((step for step in result.steps if step.offered), key=lambda step: step.offered or 0)
    if len(open_loop) > 1:
        yield "<h2>Latency against throughput</h2>" + render_card(render_rate_chart(open_loop))
    yield "<h2>The test as it went</h2>" + render_card(render_timeline(result))
    yield f"<h2>Latency by percentile{_format_at_rate_suffix(best, result.steps)}</h2>" + render_card(
        render_percentile_chart(best)
    )
    yield "<h2>Figures</h2>" + render_card(render_steps_table(result.steps))
    errors = sum((Counter(step.errors) for step in result.steps), Counter[str]())
    if errors:
        yield "<h2>Errors</h2>" + render_card(
            render_properties({text: f"{count:,} times" for text, count in errors.items()})
        )
    yield "<h2>How it was measured</h2>" + render_card(render_properties(result.plan | result.server))
    yield "<h2>The machine that made the load</h2>" + render_card(render_properties(result.machine))
    if result.pins:
        yield "<h2>Cores of the node</h2>" + render_card(render_properties(dict(result.pins)))
    yield (
        "<p class=soft><small>Latencies count from when a request was due, not from when it could be sent: a server"
        " that stands still is charged for all who came meanwhile.</small></p>"
    )


def headline_step(result: Result) -> RateStepResult:
    """Returns the step at the knee, or else the fastest one."""
    return max(result.steps, key=lambda step: (step.per_second == result.knee, step.per_second))


def format_rate(step: RateStepResult) -> str:
    """Names a step by its rate, and also by the offered one if that differs."""
    reached, offered = f"{step.per_second:,.0f}", f"{step.offered or step.per_second:,.0f}"
    return f"{reached} requests/s" + (f" of {offered} offered" if offered != reached else "")


def summary_sentences(result: Result) -> Iterator[str]:
    """The test's conclusions, in a sentence each."""
    if result.knee is not None:
        yield f"It keeps up with {result.knee:,.0f} requests a second: this is the knee."
    if (fastest := max(result.steps, key=lambda step: step.per_second, default=None)) and fastest.waits:
        yield f"At {format_rate(fastest)}, {format_waits(fastest)}."
    if result.verified is not None:
        found = result.verified
        if found.wrong:
            yield f"Of {found.keys:,} keys {found.wrong:,} do not hold what was acknowledged:"
            yield from found.missing
        else:
            yield f"Every acknowledged write is there ({found.keys:,} keys)."
        if found.unread:
            yield f"{found.unread:,} keys could not be read."
    for step in result.steps:
        yield from (f"At {format_rate(step)}, {text}." for text in step_warnings(step))


def render_card(inner: str) -> str:
    return f"<div class=card>{inner}</div>"


def _format_at_rate_suffix(step: RateStepResult, steps: Sequence[RateStepResult]) -> str:
    return f" at {step.per_second:,.0f}/s" if len(steps) > 1 else ""


def render_headline(step: RateStepResult) -> str:
    """Renders the headline numbers."""
    trouble = step.totals.failed + step.totals.lost + step.totals.unsent
    shown = [(format_number(step.per_second), "requests/s", False)]
    shown += [(format_duration(step.percentiles_ms[name]), f"p{name}", False) for name in ("50", "99", "99.9")]
    shown.append((f"{trouble:,}", "failed, unanswered or unsent", trouble > 0))
    cells = (f"<div{' class=bad' * bad}><b>{text}</b><span class=soft>{name}</span></div>" for text, name, bad in shown)
    return f"<div class=tiles>{''.join(cells)}</div>"


def render_rate_chart(steps: Sequence[RateStepResult]) -> str:
    """Renders the chart of latency against request rate."""
    names = ("50", "99", "99.9")
    lines = [
        Line(f"p{name}", style, [(step.per_second, step.percentiles_ms[name]) for step in steps])
        for name, style in zip(names, STYLES, strict=False)
    ]
    x = Axis(0, max(step.per_second for step in steps) * 1.03, format_number, title="requests per second")
    values = [value for line in lines for _, value in line.points]
    return render_chart(x, logarithmic_axis(values, format_duration, "latency"), lines)


def render_timeline(result: Result) -> str:
    """Renders the charts of throughput and latency over time, with the server's events."""
    points = result.timeline
    if not points:
        return "<p>It was over before there was anything to draw.</p>"
    x = Axis(0, max(points[-1].at, 1.0), lambda value: f"{value:g} s")
    marks = [(mark.at, MARK_STYLES.get(mark.kind, "bad"), f"{mark.at:.1f} s: {mark.text}") for mark in result.marks]
    most = max(point.per_second for point in points) or 1
    up = Line("requests per second", "a", [(point.at, point.per_second) for point in points])
    has_checkpoints = any(mark.kind == "checkpoint" for mark in result.marks)
    legend = [Line("checkpoint", MARK_STYLES["checkpoint"], [])] if has_checkpoints else []
    lines = [
        Line("p50", "a", [(point.at, point.p50_ms) for point in points]),
        Line("p99", "b", [(point.at, point.p99_ms) for point in points]),
        Line("longest", "c", [(point.at, point.max_ms) for point in points]),
    ]
    y = logarithmic_axis([value for line in lines for _, value in line.points], format_duration, "latency")
    told = "".join(f"<li>{mark.at:.1f} s: {escape(mark.text)}</li>" for mark in result.marks[:50])
    return (
        "<small>requests per second</small>"
        + render_chart(x, Axis(0, most * 1.05, format_number, title="requests per second"), [up, *legend], 180, marks)
        + "<small>latency</small>"
        + render_chart(x, y, lines, 220, marks)
        + (f"<ul class=soft>{told}</ul>" if told else "")
    )


def render_percentile_chart(step: RateStepResult) -> str:
    """Renders each command's latency by percentile."""

    def percentile_to_x(percent: float) -> float:
        return 100 / (100 - percent)

    lines = []
    for op, style in zip(step.ops, STYLES * 8, strict=False):
        found = decode_histogram(op.histogram)
        shown = [percent for percent in CURVE if op.totals.done * (100 - percent) >= 100 or percent <= 90]
        points = [(percentile_to_x(percent), found.get_value_at_percentile(percent) / 1e6) for percent in shown]
        lines.append(Line(op.name, style, points if op.totals.done else []))
    most = max((point[0] for line in lines for point in line.points), default=10.0)
    ticks = tuple(percentile_to_x(percent) for percent in CURVE_TICKS if percentile_to_x(percent) <= most * 1.001)
    x = Axis(
        1,
        most,
        lambda value: f"{100 - 100 / value:.6g} %",
        log=True,
        title="of requests are at least as quick",
        ticks=ticks,
    )
    return render_chart(
        x, logarithmic_axis([value for line in lines for _, value in line.points], format_duration, "latency"), lines
    )


def render_steps_table(steps: Sequence[RateStepResult]) -> str:
    """Renders the table of all steps and commands."""
    names = tuple(steps[0].percentiles_ms)
    head = "".join(f"<th>{'longest' if name == '100' else f'p{name}'}</th>" for name in names)
    rows = []
    for step in steps:
        rate = f"{step.per_second:,.0f}/s" + (f" of {step.offered:,.0f}" if step.offered else "")
        rows.append(_render_row(f"<b>{rate}</b>", f"{step.totals.done:,}", "", step.percentiles_ms))
        for op in step.ops:
            hits = f"{1 - op.totals.missed / op.totals.done:.1%}" if op.reads and op.totals.done else ""
            rows.append(_render_row(escape(op.name), f"{op.totals.done:,}", hits, op.percentiles_ms))
    return f"<table><tr><th></th><th>replies</th><th>hits</th>{head}</tr>{''.join(rows)}</table>"


def _render_row(name: str, done: str, hits: str, percentiles: dict[str, float]) -> str:
    cells = "".join(f"<td>{format_duration(value)}</td>" for value in percentiles.values())
    return f"<tr><td>{name}</td><td>{done}</td><td>{hits}</td>{cells}</tr>"


def render_properties(rows: dict[str, str]) -> str:
    cells = (f"<tr><td>{escape(name)}</td><td>{escape(value)}</td></tr>" for name, value in rows.items())
    return f"<table class=facts>{''.join(cells)}</table>"
