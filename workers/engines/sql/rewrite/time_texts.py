"""Respells the texts of dates and times that duckdb would read differently from PostgreSQL. Pure."""

from __future__ import annotations

import re
from contextlib import suppress
from datetime import datetime, timedelta

from workers.engines.sql.errors import SqlError
from workers.engines.sql.values.zones import ABBREVIATIONS, zone_in_expression

# Times that duckdb misreads: the year is not first, or they have AM or PM.
MISREAD = re.compile(r"^\s*\d\d?[-/ ]\d\d?[-/ ]\d|\d ?[AP]M\b", re.IGNORECASE)
# Zones that duckdb misreads. It takes UTC+3 for an offset east of Greenwich.
MISREAD_ZONE = re.compile(rf" ({'|'.join(ABBREVIATIONS)}|(?:UTC|GMT)[+-]\d\d?(?::\d\d)?)\s*$", re.IGNORECASE)
# duckdb wants the era in parentheses behind the date, and otherwise takes it for a time zone.
BEFORE_CHRIST = re.compile(r"(?i)^(\s*\d+[-/]\d+[-/]\d\d?)([^(]{0,64}?) ?BC\b")
SPACED_OFFSET = re.compile(r"(:\d\d(?:\.\d+)?) ([+-]\d\d(?::?\d\d)?)$")
# The expression that respells a text x. Usual texts do not reach Python.
RESPELLED = f"""CASE WHEN regexp_matches(x, '{MISREAD.pattern}|{MISREAD_ZONE.pattern}|BC', 'i')
    THEN text_operation('time', [x]) ELSE x END"""

# duckdb drops the digits below a microsecond.
LONG_FRACTION = re.compile(r"(?:(\d{4})[-/](\d\d?)[-/](\d\d?)[ T])?(\d\d?):(\d\d):(\d\d)(\.\d{7,})", re.ASCII)
ROUNDED = f"""CASE WHEN regexp_matches(x, '{MISREAD.pattern}|{MISREAD_ZONE.pattern}|BC|\\.\\d{{7}}', 'i')
    THEN text_operation('rounded time', [x]) ELSE x END"""


def round_fraction(text: str) -> str:
    """Rounds the seconds of a time or a timestamp to microseconds."""

    def rounded(time: re.Match[str]) -> str:
        *day, hour, minute, second = (int(part or 1) for part in time.groups()[:6])
        with suppress(ValueError, OverflowError):  # duckdb reports an invalid time
            start = datetime(day[0], day[1], day[2], hour, minute, second)
            moment = start + timedelta(microseconds=round(float(time[7]) * 1_000_000))
            return moment.isoformat(" ") if time[1] else str(moment.time()) if moment.day == 1 else "24:00:00"
        return time[0]

    return LONG_FRACTION.sub(rounded, text)


def respell_time(text: str) -> str:
    """Raises SqlError."""
    if MISREAD.search(text):
        raise SqlError("22007", f'unsupported date or time format: "{text[:64]}"', "write 2026-03-01 22:00:00")
    text = BEFORE_CHRIST.sub(r"\1 (BC)\2", text)
    return SPACED_OFFSET.sub(r"\1\2", MISREAD_ZONE.sub(lambda name: f" {zone_in_expression(name[1])}", text))
