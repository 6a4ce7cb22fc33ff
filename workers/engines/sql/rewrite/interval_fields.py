"""Casts to intervals with fields or a precision, such as `interval day to minute`. Pure."""

from __future__ import annotations

import re

from workers.engines.sql.schema.times import HOUR, MINUTE, Interval, parse_interval

# The bits by which PostgreSQL's parser lists the fields, from the smallest field on.
FIELD_BITS = {"second": 1 << 12, "minute": 1 << 11, "hour": 1 << 10, "day": 1 << 3, "month": 1 << 1, "year": 1 << 2}
LAST_NUMBER = re.compile(r"(^|\s)[+-]?[\d.]+\s*$")
SHORT_CLOCK = re.compile(r"(?<![\d:])\d+:[\d.]+(?![\d.:])")


def _truncate(value: int, step: int) -> int:
    return abs(value) // step * step * (-1 if value < 0 else 1)


def parse_with_fields(text: str, bits: int, precision: int = 6) -> Interval:
    """The smallest field is the unit of a bare number, and what is smaller is dropped. Raises SqlError."""
    fields = [name for name, bit in FIELD_BITS.items() if bits & bit] or ["second"]
    if LAST_NUMBER.search(text):
        text = f"{text} {fields[0]}"
    if fields == ["second", "minute"]:
        text = SHORT_CLOCK.sub(r"0:\g<0>", text)
    months, days, micros = parse_interval(text, min(precision, 6))
    return {
        "year": Interval(_truncate(months, 12)),
        "month": Interval(months),
        "day": Interval(months, days),
        "hour": Interval(months, days, _truncate(micros, HOUR)),
        "minute": Interval(months, days, _truncate(micros, MINUTE)),
        "second": Interval(months, days, micros),
    }[fields[0]]
