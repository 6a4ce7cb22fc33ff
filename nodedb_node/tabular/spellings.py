"""The ways in which people write numbers, dates and booleans, and their conversion to a standard spelling. Pure.

Invariant: a conversion keeps the value. Integers with a leading zero or a plus sign, and numbers that a column could
not hold exactly, are identifiers: they fit no spelling, and stay text.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import date
from functools import partial
from typing import NamedTuple

from nodedb_node.tabular.rows import (
    BOOLEAN,
    DATE,
    FLOAT,
    FLOAT_DIGITS,
    INTEGER,
    TIMESTAMP,
    ZONED,
    fits_double,
    is_printed_double,
)

PHONE_DIGITS = 9  # with this many digits, a number like +49.301234567 is taken for a telephone number
MONTHS = "january february march april may june july august september october november december"
_MONTH = {spelled: number for number, name in enumerate(MONTHS.split(), 1) for spelled in (name, name[:3])}
_SPACES = " \u00a0\u202f'"  # thousands separators
_INTEGER = re.compile(r"0|-?[1-9][0-9]{0,18}")
_NOT_FINITE = {"nan", "NaN", "inf", "-inf", "Infinity", "-Infinity"}
_CLOCK = re.compile(r"(.+?)[ T]([01]?\d|2[0-3]):([0-5]\d)(:[0-5]\d(?:\.\d{1,6}0*)?)?(?: ?([AP]M))?", re.ASCII)
_ZONE = re.compile(r"(.+:\d\d(?:\.\d+)?) ?(Z|UTC|[+-](?:0\d|1[0-4])(?::?[0-5]\d)?)", re.ASCII)
_DATES = {
    "ymd": r"(?P<y>\d{4})[-/.](?P<m>\d\d?)[-/.](?P<d>\d\d?)",
    "dmy": r"(?P<d>\d\d?)[-/.](?P<m>\d\d?)[-/.](?P<y>\d{4})",
    "mdy": r"(?P<m>\d\d?)[-/](?P<d>\d\d?)[-/](?P<y>\d{4})",
    "d month y": r"(?P<d>\d\d?)[- ](?P<m>[A-Za-z]+)[- ](?P<y>\d{4})",
    "month d y": r"(?P<m>[A-Za-z]+) (?P<d>\d\d?),? (?P<y>\d{4})",
}

Convert = Callable[[str], str | None]  # returns None if the text does not have this format


class ValueFormat(NamedTuple):
    """One way to write the values of a type."""

    type: str
    convert: Convert
    option: str = ""  # the command-line option that selects this spelling if several fit
    note: str = ""  # shown to the user if values were converted


def _convert_integer(text: str) -> str | None:
    return text if _INTEGER.fullmatch(text) and -(1 << 63) <= int(text) < 1 << 63 else None


def _number_converter(point: str, thousands: str, any_length: bool = False) -> Convert:
    whole = rf"0|[1-9]\d*|[1-9]\d{{0,2}}(?:[{thousands}]\d{{3}})+|(?=[{point}]\d)"
    pattern = re.compile(rf"([+-]?)({whole})(?:[{point}](\d+))?([eE][+-]?\d{{1,3}})?", re.ASCII)
    ungrouped = str.maketrans("", "", thousands)

    def convert(text: str) -> str | None:
        found = pattern.fullmatch(_normalize_minus(text))
        if found is None:
            return text if text in _NOT_FINITE else None
        sign, grouped, fraction, exponent = found.groups("")
        digits = grouped if grouped.isdigit() else grouped.translate(ungrouped) or "0"
        count = len(digits) + len(fraction)
        if not fraction and (" " in grouped or exponent[1:].isdigit()):  # a telephone number, or a code such as 12E45
            return None
        if sign == "+" and (not fraction or (count >= PHONE_DIGITS and digits != "0" and not exponent)):
            return None
        number = f"{'-' * (sign == '-')}{digits}{'.' if fraction else ''}{fraction}{exponent}"
        is_short = count <= FLOAT_DIGITS and not exponent
        return number if is_short or any_length or fits_double(number) or is_printed_double(number) else None

    return convert


def _normalize_minus(text: str) -> str:
    """Moves a number's minus sign to the front. Accountants write -1.50 as (1.50) or 1.50-."""
    if text[-1] in ")-" and not text.strip("()-").isdigit():
        if text[0] == "(" and text[-1] == ")":
            return "-" + text[1:-1]
        return "-" + text[:-1] if text[-1] == "-" else text
    return "-" + text[1:] if text[0] == "\u2212" else text


def _convert_date(pattern: re.Pattern[str], text: str) -> str | None:
    found = pattern.fullmatch(text)
    if found is None:
        return None
    month = int(found["m"]) if found["m"].isdigit() else _MONTH.get(found["m"].lower(), 0)
    try:
        return date(int(found["y"]), month, int(found["d"])).isoformat()
    except ValueError:
        return None


def _convert_timestamp(day: Convert, text: str) -> str | None:
    found = _CLOCK.fullmatch(text)
    if found is None:
        return day(text)
    first, hours, minutes, seconds, half_of_day = found.groups("")
    converted, hour = day(first), int(hours)
    if converted is None or (half_of_day and not 1 <= hour <= 12):
        return None
    if half_of_day:
        hour = hour % 12 + 12 * (half_of_day == "PM")
    return f"{converted}{text[len(first)]}{hour:02}:{minutes}{seconds}"


def _convert_zoned_timestamp(local: Convert, text: str) -> str | None:
    found = _ZONE.fullmatch(text)
    converted = found and local(found[1])
    return converted + text[found.end(1) :] if found and converted else None


def _date_and_time_formats(order: str, option: str = "", note: str = "") -> list[ValueFormat]:
    day = partial(_convert_date, re.compile(_DATES[order], re.ASCII))
    local = partial(_convert_timestamp, day)
    kinds = ((DATE, day), (TIMESTAMP, local), (ZONED, partial(_convert_zoned_timestamp, local)))
    return [ValueFormat(kind, convert, option, note) for kind, convert in kinds]


POINT, COMMA = "--decimal point", "--decimal comma"
# If several spellings give the same values, the first is chosen.
SPELLINGS = [
    ValueFormat(BOOLEAN, lambda text: text.lower() if text.lower() in ("true", "false") else None),
    ValueFormat(INTEGER, _convert_integer),
    ValueFormat(FLOAT, _number_converter(".", "," + _SPACES), POINT),
    ValueFormat(FLOAT, _number_converter(",", "." + _SPACES), COMMA, "a decimal comma"),
    *_date_and_time_formats("ymd"),
    *_date_and_time_formats("dmy", "--dates dmy", "the day first"),
    *_date_and_time_formats("mdy", "--dates mdy", "the month first"),
    *_date_and_time_formats("d month y"),
    *_date_and_time_formats("month d y"),
]
_ANY_LENGTH = [
    _number_converter(".", "," + _SPACES, any_length=True),
    _number_converter(",", "." + _SPACES, any_length=True),
]

_DAY = r"[1-9]\d{3}-(?:(?:0[1-9]|1[0-2])-(?:0[1-9]|1\d|2[0-8])|(?:0[13-9]|1[0-2])-(?:29|30)|(?:0[13578]|1[02])-31)"
_TIME = _DAY + r"[ T](?:[01]\d|2[0-3]):[0-5]\d(?::[0-5]\d(?:\.\d{1,6})?)?"
# Frequent values in the standard spelling. All values of one pattern fit the same spellings, and none of these changes
# them, so a column needs to try only one value of each pattern.
STANDARD = [
    re.compile(pattern, re.ASCII)
    for pattern in (
        r"0|-?[1-9]\d{0,14}",
        r"(?!-?[1-9]\d{0,2}\.\d{3}\Z|.{17})-?(?:0|[1-9]\d*)\.\d+",
        "true|false",
        _DAY,
        _TIME,
        _TIME + r"(?:Z|[+-](?:0\d|1[0-4])(?::[0-5]\d)?)",
    )
]


def is_number(text: str) -> bool:
    """Whether the text, which is not empty, is written like a number, however many digits it has."""
    return any(convert(text) for convert in _ANY_LENGTH)


def exceeds_double_precision(text: str) -> bool:
    """Whether the text, which is not empty, is a number whose digits a double would change."""
    return is_number(text) and not any(one.convert(text) for one in SPELLINGS if one.type == FLOAT)


def is_typed(text: str) -> bool:
    """Whether the text is a number, a boolean or a time in any spelling."""
    text = text.strip()
    return bool(text) and any(one.convert(text) for one in SPELLINGS)
