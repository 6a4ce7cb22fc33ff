"""Time zones as PostgreSQL's clients name them, and their offsets. Does I/O: it reads the names of the host's zones.

All offsets come from duckdb. With the host's rules, which may be older or newer, a time would be stored and printed by
other rules than expressions use.
"""

from __future__ import annotations

import bisect
import functools
import re
from array import array
from contextlib import suppress
from datetime import datetime
from zoneinfo import ZoneInfo, available_timezones

import duckdb

from workers.engines.sql.errors import SqlError
from workers.engines.sql.once import compute_once
from workers.engines.sql.parse.syntax_tree import empty_database

UTC_NAMES = {"utc", "gmt", "etc/utc", "zulu", "z"}
HOURS = re.compile(r"[+-]?\d{1,2}(\.\d{1,2})?", re.ASCII)  # an offset east of Greenwich
# An offset west of Greenwich.
POSIX = re.compile(r"(?:UTC|GMT)?([+-]?)(\d{1,2})(?::([0-5]\d))?", re.ASCII | re.IGNORECASE)
ISO_OFFSET = re.compile(r"([+-])(\d\d??):?(\d\d)?", re.ASCII)
FIXED = re.compile(r"GMT([+-])(\d\d):(\d\d)")  # duckdb's name for a fixed offset, east of Greenwich
# PostgreSQL takes these for so many hours east of Greenwich, or for this zone. duckdb takes them for other zones.
ABBREVIATIONS = {
    "HST": -10, "PST": -8, "MST": -7, "CST": -6, "ACT": -5, "EST": -5, "AST": -4, "NST": -3.5, "WET": 0,
    "BST": 1, "CET": 1, "MET": 1, "EET": 2, "IST": 2, "EAT": 3, "JST": 9, "ART": "America/Argentina/Buenos_Aires",
}  # fmt: skip
DAY_S = 86_400  # no zone has changed its offset twice in one day
BLOCK_DAYS = 512  # the offsets of so many days are fetched together, in about a millisecond
# No offset changed before 1800, and from 2200 on the rules repeat with the calendar. That bounds a result's blocks.
FIRST_S = -62_091 * DAY_S
REPEATING_S = 84_006 * DAY_S
CYCLE_S = 146_097 * DAY_S  # 400 years
OFFSETS = """SELECT list_transform(range(?, ?, ?),
    lambda unix_s: epoch_us(timezone(?, make_timestamptz(unix_s * 1000000))) // 1000000 - unix_s)"""


@compute_once
def zone_names() -> dict[str, str]:
    """The names of all zones, by their spellings in lower case."""
    return {name.lower(): name for name in available_timezones() - {"Factory", "localtime"}}


def resolve_zone(name: str) -> tuple[str, str]:
    """The zone's name as clients are told it, and as duckdb knows it. Raises SqlError."""
    if name.lower() in UTC_NAMES:
        return "UTC", "UTC"
    if HOURS.fullmatch(name):
        minutes = round(float(name) * 60)
    elif found := POSIX.fullmatch(name):
        minutes = (int(found[2]) * 60 + int(found[3] or 0)) * (1 if found[1] == "-" else -1)
    elif known := zone_names().get(name.lower()):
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
        return resolve_zone(str(ABBREVIATIONS[name.upper()]))[1]
    return resolve_zone(f"UTC{name}" if HOURS.fullmatch(name) else name)[1] if POSIX.fullmatch(name) else name


def zone_of_timestamp(name: str) -> str:
    """duckdb's name for the zone of make_timestamptz, where a bare offset is east of Greenwich. Raises SqlError."""
    if offset := ISO_OFFSET.fullmatch(name):
        name = f"{'+' if offset[1] == '-' else '-'}{offset[2]}:{offset[3] or '00'}"
    return zone_in_expression(name)


def abbreviation(zone: str, unix_s: str) -> str:
    """Such as CEST, for a zone that is named as in duckdb. It has no abbreviations, so they are the host's."""
    with suppress(LookupError, ValueError, OverflowError):
        return datetime.fromtimestamp(int(unix_s), ZoneInfo(zone)).tzname() or ""
    raise SqlError("0A000", f'the abbreviation of the time zone "{zone[:64]}" is not known at that time: use OF')


def _fetch_offsets(zone: str, instants: range) -> list[int]:
    try:
        with empty_database().cursor() as cursor:
            return list(cursor.execute(OFFSETS, [instants.start, instants.stop, instants.step, zone]).fetchall()[0][0])
    except duckdb.NotImplementedException:  # the host may know a zone that is newer than duckdb
        raise SqlError("22023", f'time zone "{zone[:64]}" not recognized') from None


@functools.lru_cache(1_024)
def _offsets_at_midnight(zone: str, block: int) -> array[int]:
    """The offsets at the start of each of the block's days in UTC, and at its end."""
    start = block * BLOCK_DAYS * DAY_S
    return array("i", _fetch_offsets(zone, range(start, start + BLOCK_DAYS * DAY_S + 1, DAY_S)))


@functools.lru_cache(4_096)
def _time_of_change(zone: str, day: int) -> int:
    """The first second that has the new offset, on a day that has two."""
    start = day * DAY_S
    for step, count in (1_800, 48), (30, 60), (1, 30):
        offsets = _fetch_offsets(zone, range(start, start + step * count + 1, step))
        start += step * (bisect.bisect([offset != offsets[0] for offset in offsets], False) - 1)
    return start + 1


def utc_offset_s(zone: str, unix_s: int) -> int:
    """How far the clocks of a zone, named as in duckdb, are ahead of UTC at that time. Raises SqlError."""
    if fixed := FIXED.fullmatch(zone):
        return (int(fixed[2]) * 3600 + int(fixed[3]) * 60) * (-1 if fixed[1] == "-" else 1)
    unix_s = max(unix_s, FIRST_S) if unix_s < REPEATING_S else REPEATING_S + (unix_s - REPEATING_S) % CYCLE_S
    day = unix_s // DAY_S
    block, place = divmod(day, BLOCK_DAYS)
    before, after = _offsets_at_midnight(zone, block)[place : place + 2]
    return before if before == after or unix_s < _time_of_change(zone, day) else after


def local_offset_s(zone: str, local_s: int) -> int:
    """The offset of a time on the zone's clocks. If they skip or repeat it, it gives the later instant, as in queries
    and in PostgreSQL. Raises SqlError."""
    before = utc_offset_s(zone, local_s - DAY_S)
    after = utc_offset_s(zone, local_s + DAY_S)
    return after if before == after or utc_offset_s(zone, local_s - after) == after else before
