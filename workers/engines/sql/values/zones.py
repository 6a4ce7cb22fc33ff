"""Time zones as PostgreSQL's clients name them, and their offsets. Does I/O: it reads the time zone database."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo, available_timezones

from workers.engines.sql.errors import SqlError
from workers.engines.sql.once import compute_once

UTC_NAMES = {"utc", "gmt", "etc/utc", "zulu", "z"}
HOURS = re.compile(r"[+-]?\d{1,2}(\.\d{1,2})?", re.ASCII)  # an offset east of Greenwich
# An offset west of Greenwich.
POSIX = re.compile(r"(?:UTC|GMT)?([+-]?)(\d{1,2})(?::([0-5]\d))?", re.ASCII | re.IGNORECASE)
FIXED = re.compile(r"GMT([+-])(\d\d):(\d\d)")  # duckdb's name for a fixed offset, east of Greenwich
# PostgreSQL takes these for so many hours east of Greenwich, and duckdb for the zones of cities.
ABBREVIATIONS = {"PST": -8, "CST": -6, "AST": -4, "WET": 0, "BST": 1, "CET": 1, "MET": 1, "EET": 2, "IST": 2}
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
SECONDS_MIN, SECONDS_MAX = -62_135_000_000, 253_402_000_000  # Python's dates have the years 1 to 9999


@compute_once
def _zone_names() -> dict[str, str]:
    return {name.lower(): name for name in available_timezones() - {"Factory", "localtime"}}


def resolve_zone(name: str) -> tuple[str, str]:
    """The zone's name as clients are told it, and as duckdb knows it. Raises SqlError."""
    if name.lower() in UTC_NAMES:
        return "UTC", "UTC"
    if HOURS.fullmatch(name):
        minutes = round(float(name) * 60)
    elif found := POSIX.fullmatch(name):
        minutes = (int(found[2]) * 60 + int(found[3] or 0)) * (1 if found[1] == "-" else -1)
    elif known := _zone_names().get(name.lower()):
        return known, known
    else:
        minutes = 24 * 60
    if abs(minutes) > 18 * 60:
        raise SqlError("22023", f'invalid value for parameter "TimeZone": "{name[:64]}"')
    clock = f"{abs(minutes) // 60:02}:{abs(minutes) % 60:02}"
    east, west = "+-" if minutes > 0 else "-+"
    return (f"GMT{west}{clock}", f"GMT{east}{clock}") if minutes else ("UTC", "UTC")


def zone_in_expression(name: str) -> str:
    """duckdb's name for the zone of AT TIME ZONE, where every offset is west of Greenwich. Raises SqlError."""
    if name.upper() in ABBREVIATIONS:
        return f"Etc/GMT{-ABBREVIATIONS[name.upper()]:+}"
    return resolve_zone(f"UTC{name}" if HOURS.fullmatch(name) else name)[1] if POSIX.fullmatch(name) else name


def utc_offset_s(zone: str, unix_s: int) -> int:
    """How far the clocks of a zone, named as in duckdb, are ahead of UTC at that time."""
    if fixed := FIXED.fullmatch(zone):
        return (int(fixed[2]) * 3600 + int(fixed[3]) * 60) * (-1 if fixed[1] == "-" else 1)
    time = EPOCH + timedelta(seconds=min(max(unix_s, SECONDS_MIN), SECONDS_MAX))
    return int((time.astimezone(ZoneInfo(zone)).utcoffset() or timedelta()).total_seconds())
