"""Text for terminals: tables, sizes and durations. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence


def replace_control_characters(line: str) -> str:
    """Replaces control characters, so that text from other nodes cannot control the terminal."""
    return line if line.isprintable() else "".join(char if char.isprintable() else "?" for char in line)


def format_table(columns: Sequence[str], rows: Iterable[Sequence[str]]) -> Iterator[str]:
    """Yields the lines of an aligned table. The first column is left-aligned, and the others are right-aligned."""
    cells = [tuple(columns), *(tuple(row) for row in rows)]
    widths = [max(len(row[column]) for row in cells) for column in range(len(columns))]
    for row in cells:
        first, *rest = (cell.rjust(width) for cell, width in zip(row, widths, strict=True))
        yield "  ".join([row[0].ljust(len(first)), *rest]).rstrip()


def format_rate(rate: float | None) -> str:
    return "-" if rate is None else f"{rate:.0f}"


def format_bytes(count: int | None) -> str:
    """Formats a size in the largest binary unit that fits, such as "1.5 MiB"."""
    if count is None:
        return "-"
    for shift, unit in ((40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")):
        if count >= 1 << shift:
            return f"{count / (1 << shift):.1f} {unit}"
    return f"{count} B"


def format_latency_bound(bound: int) -> str:
    """Formats the upper bound of a latency bucket, which is given in microseconds."""
    if bound == 0:
        return "-"
    return f"<{(bound + 1) / 1000:.1f} ms" if bound >= 1000 else f"<{bound + 1} us"


def format_duration(seconds: float) -> str:
    """Formats a duration in its two largest units."""
    whole = int(seconds)
    days, hours, minutes = whole // 86_400, whole // 3_600 % 24, whole // 60 % 60
    if days:
        return f"{days} d {hours} h"
    if hours:
        return f"{hours} h {minutes} min"
    return f"{minutes} min {whole % 60} s" if minutes else f"{whole} s"
