"""PostgreSQL's text formats of time and interval, and the rounding of fractional seconds. Pure."""

from __future__ import annotations

import math
import re
from datetime import datetime, timedelta
from fractions import Fraction
from typing import NamedTuple

from workers.engines.sql.errors import SqlError

SECOND, MINUTE, HOUR, DAY = 10**6, 60 * 10**6, 3_600 * 10**6, 86_400 * 10**6  # in microseconds
MONTH_DAYS = 30
MICROS_MAX = (1 << 63) // 1000  # Arrow counts an interval's hours, minutes and seconds in nanoseconds
TEXT_CHARS_MAX = 256
EPOCH = datetime(2000, 1, 1)  # PostgreSQL rounds half a unit away from this time


class Interval(NamedTuple):
    """The three parts of an interval, none of which converts exactly to another."""

    months: int = 0
    days: int = 0
    micros: int = 0

    @property
    def span(self) -> int:
        """The microseconds by which intervals are compared."""
        return (self.months * MONTH_DAYS + self.days) * DAY + self.micros


UNITS = {
    name: size
    for names, size in {
        "microsecond microseconds us usec usecs": Interval(micros=1),
        "millisecond milliseconds ms msec msecs": Interval(micros=1000),
        "second seconds s sec secs": Interval(micros=SECOND),
        "minute minutes m min mins": Interval(micros=MINUTE),
        "hour hours h hr hrs": Interval(micros=HOUR),
        "day days d": Interval(days=1),
        "week weeks w": Interval(days=7),
        "month months mon mons": Interval(1),
        "year years y yr yrs": Interval(12),
        "decade decades": Interval(120),
        "century centuries": Interval(1_200),
        "millennium millennia": Interval(12_000),
    }.items()
    for name in names.split()
}
_NUMBER = r"[+-]?(?:\d++\.?\d*+|\.\d++)"
_CLOCK = r"(\d++):(\d\d?)(?::(\d\d?(?:\.\d*+)?))?"
_TIME = re.compile(rf"(?:\d{{4}}-\d\d-\d\d )?{_CLOCK} ?([ap]m)? ?(?:z|utc|[+-]\d\d?(?::?\d\d)?)?", re.ASCII)
_ISO = re.compile("p(?=.)(?:(N)y)?(?:(N)m)?(?:(N)w)?(?:(N)d)?(?:t(?:(N)h)?(?:(N)m)?(?:(N)s)?)?".replace("N", _NUMBER))
_ISO_UNITS = ("y", "mon", "w", "d", "h", "m", "s")
_PART = re.compile(rf"(?:([+-]?)(?:{_CLOCK}|(\d++)-(\d\d?))(?![\d.:])|({_NUMBER})\s*+([a-z]*+))[\s,]*+", re.ASCII)


def _invalid(kind: str, text: str) -> SqlError:
    return SqlError("22007", f'invalid input syntax for type {kind}: "{text[:64]}"')


def round_micros(micros: int, precision: int | None) -> int:
    step: int = 1 if precision is None else 10 ** (6 - precision)
    return (abs(micros) + step // 2) // step * step * (-1 if micros < 0 else 1)


def round_timestamp(text: str, precision: int) -> str:
    """Rounds a stored timestamp or timestamptz. Raises SqlError."""
    if "." not in text:
        return text
    clock, plus, zone = text.partition("+")
    micros = round_micros((datetime.fromisoformat(clock) - EPOCH) // timedelta(microseconds=1), precision)
    try:
        return f"{EPOCH.date() + timedelta(micros // DAY)} {format_clock(micros % DAY)}{plus}{zone}"
    except OverflowError:
        raise SqlError("22008", f'timestamp out of range: "{text}"') from None


def format_clock(micros: int) -> str:
    clock = f"{micros // HOUR:02}:{micros // MINUTE % 60:02}:{micros // SECOND % 60:02}"
    return clock + f".{micros % SECOND:06}".rstrip("0").rstrip(".")


def parse_time(text: str, precision: int | None = None) -> int:
    """The microseconds since midnight. As in PostgreSQL, a date and a zone are left out. Raises SqlError."""
    if len(text) > TEXT_CHARS_MAX or (found := _TIME.fullmatch(text.strip().lower())) is None:
        raise _invalid("time", text)
    hour, minute, second, half = int(found[1]), int(found[2]), float(found[3] or 0), found[4]
    micros = (hour % 12 + 12 * (half == "pm") if half else hour) * HOUR + minute * MINUTE + round(second * SECOND)
    if minute > 59 or second >= 61 or micros > DAY or (half and hour > 12):
        raise SqlError("22008", f'date/time field value out of range: "{text[:64]}"')
    if (micros := round_micros(micros, precision)) == DAY:
        raise SqlError("0A000", "the time 24:00:00 is not supported")
    return micros


def _amounts_and_units(text: str) -> list[tuple[str, str]]:
    """Splits an interval in lower case. Returns nothing if it is malformed."""
    if iso := _ISO.fullmatch(text):
        return [*zip(iso.groups("0"), _ISO_UNITS, strict=True)]
    found, at = list[tuple[str, str]](), 0
    while part := _PART.match(text, at):
        (sign, hours, minutes, seconds, years, months, amount, unit), at = part.groups(""), part.end()
        if int(minutes or 0) > 59 or float(seconds or 0) >= 61 or int(months or 0) > 11:
            raise SqlError("22015", f'interval field value out of range: "{text[:64]}"')
        if hours:
            found += [(sign + hours, "h"), (sign + minutes, "m"), (sign + (seconds or "0"), "s")]
        elif years:
            found += [(sign + years, "y"), (sign + months, "mon")]
        else:  # a bare number counts seconds at the end, and days before a clock
            found.append((amount, unit or ("s" if at == len(text) else "d" if re.match(r"\S+:", text[at:]) else "")))
    return found if at == len(text) else []


def parse_interval(text: str, precision: int | None = None) -> Interval:
    """Reads PostgreSQL's own styles, that of the SQL standard, and ISO 8601 with designators. Raises SqlError."""
    plain = text.lower().strip().removeprefix("@").lstrip() if len(text) <= TEXT_CHARS_MAX and text.isascii() else ""
    parts = _amounts_and_units(plain.removesuffix(" ago"))
    amounts = {UNITS[unit]: Fraction(amount) for amount, unit in parts if unit in UNITS}
    if not parts or len(amounts) < len(parts):  # a unit is unknown or repeated
        raise _invalid("interval", text)
    months = days = micros = 0
    for size, amount in amounts.items():
        amount = -amount if plain.endswith(" ago") else amount
        # A fraction passes to the smaller parts, except that years are rounded to months.
        in_months = round(amount * size.months) if size.months > 1 else amount * size.months
        in_days = amount * size.days + (in_months - int(in_months)) * MONTH_DAYS
        months, days = months + int(in_months), days + int(in_days)
        micros += round(amount * size.micros + (in_days - int(in_days)) * DAY)
    if max(abs(months), abs(days)) >= 1 << 31 or abs(micros := round_micros(micros, precision)) > MICROS_MAX:
        raise SqlError("22015", f'interval field value out of range: "{text[:64]}"')
    return Interval(months, days, micros)


def divide_interval(value: Interval, divisor: float) -> Interval:
    """What remains of a part passes to the smaller ones, rounded to six places. Raises SqlError."""
    if not divisor:
        raise SqlError("22012", "division by zero")
    month_rest, months = math.modf(value.months / divisor)
    passed_rest, passed_days = math.modf(round(month_rest * MONTH_DAYS, 6))
    day_rest, days = math.modf(value.days / divisor)
    micros = round((day_rest + passed_rest) * DAY)
    days += passed_days + int(micros / DAY)
    return Interval(int(months), int(days), round(value.micros / divisor + math.fmod(micros, DAY)))


def format_interval(value: Interval) -> str:
    sign = -1 if value.months < 0 else 1
    years, months = divmod(abs(value.months), 12)
    parts, after_negative = list[str](), False  # a positive part after a negative one shows its sign
    for count, unit in ((sign * years, "year"), (sign * months, "mon"), (value.days, "day")):
        if count:
            parts.append(f"{'+' * (after_negative and count > 0)}{count} {unit}{'s' * (count != 1)}")
            after_negative = count < 0
    if value.micros or not parts:
        parts.append(("-" if value.micros < 0 else "+" * after_negative) + format_clock(abs(value.micros)))
    return " ".join(parts)
