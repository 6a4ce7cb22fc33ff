"""Line charts as inline SVG: axes with round numbers, linear or logarithmic, marks at moments. Pure.

Invariant: colours are classes of the page's style, so that a chart follows light and dark; every text is escaped here.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from html import escape
from itertools import groupby

from msgspec import Struct

WIDTH, LEFT, RIGHT, TOP, BOTTOM = 900, 64, 12, 14, 34
Points = Sequence[tuple[float, float]]


class Axis(Struct, frozen=True):
    """A chart axis from `low` to `high`. `text` formats its labels."""

    low: float
    high: float
    text: Callable[[float], str]
    log: bool = False
    title: str = ""
    ticks: tuple[float, ...] = ()

    def position_of(self, value: float) -> float:
        """Returns the value's position on the axis, from 0 to 1."""
        if self.log:
            value, low, high = (math.log(max(x, self.low)) for x in (value, self.low, self.high))
        else:
            low, high = self.low, self.high
        return min(1.0, max(0.0, (value - low) / ((high - low) or 1)))

    def tick_values(self) -> tuple[float, ...]:
        """Returns the values of the labelled ticks."""
        if self.ticks:
            return self.ticks
        if self.log:
            first, last = math.floor(math.log10(self.low)), math.ceil(math.log10(self.high))
            steps = (1, 2, 5) if last - first < 3 else (1,)
            found = (step * 10.0**power for power in range(first, last + 1) for step in steps)
            return tuple(value for value in found if self.low * 0.999 <= value <= self.high * 1.001)
        step = round_up_axis_step((self.high - self.low) / 5)
        first = math.ceil(self.low / step - 1e-9)
        return tuple(i * step for i in range(first, math.floor(self.high / step + 1e-9) + 1))


class Line(Struct, frozen=True):
    """A series; `style` is its CSS class: a to f. On a logarithmic axis a value of 0 is a gap."""

    name: str
    style: str
    points: Points


def round_up_axis_step(least: float) -> float:
    """Rounds up to the next of 1, 2, 5, 10, 20 and so on."""
    power = 10.0 ** math.floor(math.log10(least)) if least > 0 else 1.0
    return next(power * factor for factor in (1, 2, 5, 10) if power * factor >= least * 0.999)


def logarithmic_axis(values: Sequence[float], text: Callable[[float], str], title: str = "") -> Axis:
    """Returns a logarithmic axis that spans the positive values."""
    shown = [value for value in values if value > 0] or [1.0]
    low, high = min(shown), max(shown)
    return Axis(low / 1.2, max(high * 1.2, low * 2), text, log=True, title=title)


def render_chart(
    x: Axis, y: Axis, lines: Sequence[Line], height: int = 240, marks: Sequence[tuple[float, str, str]] = ()
) -> str:
    """Renders a chart as SVG. Each of `marks` is an event: (x value, CSS class, text)."""
    inner, tall = WIDTH - LEFT - RIGHT, height - TOP - BOTTOM

    def svg_coordinates(point: tuple[float, float]) -> str:
        return f"{LEFT + x.position_of(point[0]) * inner:.1f},{TOP + (1 - y.position_of(point[1])) * tall:.1f}"

    def draw() -> Iterator[str]:
        yield f'<svg viewBox="0 0 {WIDTH} {height}" role="img" aria-label="{escape(y.title)}">'
        for value in y.tick_values():
            level = TOP + (1 - y.position_of(value)) * tall
            yield f'<path class="grid" d="M{LEFT} {level:.1f}H{WIDTH - RIGHT}"/>'
            yield f'<text class="y" x="{LEFT - 6}" y="{level + 4:.1f}">{escape(y.text(value))}</text>'
        for value in x.tick_values():
            side = LEFT + x.position_of(value) * inner
            yield f'<text class="x" x="{side:.1f}" y="{height - 16}">{escape(x.text(value))}</text>'
        yield f'<text class="x" x="{LEFT + inner / 2}" y="{height - 2}">{escape(x.title)}</text>'
        for where, style, text in marks:
            side = LEFT + x.position_of(where) * inner
            yield f'<g class="mark {style}"><title>{escape(text)}</title><path d="M{side:.1f} {TOP}v{tall}"/>'
            yield f'<circle cx="{side:.1f}" cy="{TOP}" r="4"/></g>'
        for line in lines:
            for drawn, part in groupby(line.points, lambda point: point[1] > 0 or not y.log):
                if drawn:
                    yield f'<polyline class="line {line.style}" points="{" ".join(map(svg_coordinates, part))}"/>'
            if len(line.points) <= 40:
                for point in (one for one in line.points if one[1] > 0 or not y.log):
                    left, top = svg_coordinates(point).split(",")
                    told = f"{line.name}: {y.text(point[1])} at {x.text(point[0])}"
                    yield f'<circle class="dot {line.style}" cx="{left}" cy="{top}" r="3.5">'
                    yield f"<title>{escape(told)}</title></circle>"
        yield "</svg>"

    return "".join(draw()) + render_legend(lines)


def render_legend(lines: Sequence[Line]) -> str:
    """Returns the legend's HTML, or "" for a single line."""
    if len(lines) < 2:
        return ""
    return (
        '<p class="legend">' + "".join(f'<span class="{one.style}">{escape(one.name)}</span>' for one in lines) + "</p>"
    )


def format_number(value: float) -> str:
    """Formats a number compactly, such as 12345 as 12.3k."""
    for size, unit in ((1e6, "M"), (1e3, "k")):
        if value >= size:
            return f"{value / size:.3g}{unit}"
    return f"{value:.3g}"


def format_duration(value: float) -> str:
    """Formats a duration in µs, ms or s, whichever fits."""
    if value >= 1000:
        return f"{value / 1000:.3g} s"
    return f"{value:.3g} ms" if value >= 1 else f"{value * 1000:.3g} µs"
