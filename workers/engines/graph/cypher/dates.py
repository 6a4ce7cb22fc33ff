"""Makes dates, times and durations from ISO 8601 texts and from maps, and reads their components.

What such a value cannot hold, a time zone or a fraction of a second, is refused and not dropped.
"""

from __future__ import annotations

import datetime
import re
from collections.abc import Callable, Mapping
from fractions import Fraction

from workers.engines.graph.cypher import values
from workers.engines.graph.model import GraphError, Value
from workers.engines.graph.temporal import DAY_S, EPOCH, Date, DateTime, Duration, Instant, Temporal, Time, add_duration

WHOLE_SECONDS = "Times and durations have whole seconds: leave out the fraction"
NO_ZONE = "Times have no zone: convert the time to UTC, and leave out the offset"

_DATE = re.compile(
    r"(?P<year>\d{4})(?:-?(?:(?P<month>\d\d)(?:-?(?P<day>\d\d))?|W(?P<week>\d\d)(?:-?(?P<dayOfWeek>\d))?"
    r"|(?P<ordinalDay>\d{3})))?",
    re.ASCII,
)
_TIME = re.compile(
    r"(?P<hour>\d\d)(?::?(?P<minute>\d\d)(?::?(?P<second>\d\d)(?:[.,](?P<nanosecond>\d{1,9}))?)?)?"
    r"(?:Z|[-+](?P<offset>\d\d(?::?\d\d)?))?",
    re.ASCII,
)
_AMOUNT = r"[-+]?\d{1,18}(?:\.\d{1,9})?"
_DURATION = re.compile(
    rf"P(?=.)(?:(?P<years>{_AMOUNT})Y)?(?:(?P<months>{_AMOUNT})M)?(?:(?P<weeks>{_AMOUNT})W)?(?:(?P<days>{_AMOUNT})D)?"
    rf"(?:T(?=.)(?:(?P<hours>{_AMOUNT})H)?(?:(?P<minutes>{_AMOUNT})M)?(?:(?P<seconds>{_AMOUNT})S)?)?",
    re.ASCII,
)
# The ways to name a day of a year. The last key of each may be left out.
_CALENDARS = (("month", "day"), ("week", "dayOfWeek"), ("quarter", "dayOfQuarter"), ("ordinalDay",))
_CLOCK, _FRACTIONS = ("hour", "minute", "second"), ("millisecond", "microsecond", "nanosecond")
_MONTHS = {"years": 12, "months": 1}
_SECONDS: dict[str, int | Fraction] = {"weeks": 7 * DAY_S, "days": DAY_S, "hours": 3600, "minutes": 60, "seconds": 1}
_SECONDS |= {f"{unit}s": Fraction(1, 1000**power) for power, unit in enumerate(_FRACTIONS, 1)}


def _match_fields(form: re.Pattern[str], text: str) -> dict[str, str]:
    match = form.fullmatch(text)
    if match is None:
        raise ValueError("it is not in the form of ISO 8601")
    return {name: found for name, found in match.groupdict().items() if found}


def _parse_iso_fields(kind: type[Instant], text: str) -> dict[str, int]:
    date, time = ("", text) if kind is Time else [*re.split("[T ]", text, maxsplit=1), ""][:2]
    fields = ({} if kind is Time else _match_fields(_DATE, date)) | (
        _match_fields(_TIME, time) if time or kind is Time else {}
    )
    if fields.pop("offset", "").strip("0:"):
        raise GraphError(NO_ZONE)
    return {name: int(found) for name, found in fields.items() if kind is not Date or name not in _CLOCK + _FRACTIONS}


def _first_of_quarter(moment: datetime.datetime) -> datetime.datetime:
    return moment.replace(month=(moment.month - 1) // 3 * 3 + 1, day=1)


def _pop_date(fields: dict[str, int]) -> datetime.datetime:
    """Returns the date that `fields` specifies, and removes the keys that it has used."""
    if "year" not in fields:
        raise ValueError("the year is missing")
    first = EPOCH.replace(year=fields.pop("year"))
    keys = next((keys for keys in _CALENDARS if keys[0] in fields), ())
    numbers = [fields.pop(key, 1) for key in keys]
    if "week" in keys:
        return datetime.datetime.fromisocalendar(first.year, *numbers)
    if "month" in keys:
        return first.replace(month=numbers[0], day=numbers[1])
    if "quarter" in keys:
        first = first.replace(month=3 * numbers[0] - 2)
    if not keys:
        return first
    day = add_duration(first, 0, (numbers[-1] - 1) * DAY_S)
    if day.year != first.year or ("quarter" in keys and _first_of_quarter(day) != first):
        raise ValueError(f"{keys[-1]} is out of range")
    return day


def _make_instant(kind: type[Instant], given: Value) -> Instant:
    if isinstance(given, Instant):
        return kind.from_datetime(given.as_datetime)
    fields = _parse_iso_fields(kind, given) if type(given) is str else dict(given)
    if "timezone" in fields:
        raise GraphError(NO_ZONE)
    if any(type(number) is not int for number in fields.values()):
        raise ValueError("its components must be integers")
    moment = EPOCH if kind is Time else _pop_date(fields)
    if kind is not Date:
        hour, minute, second = (fields.pop(unit, 0) for unit in _CLOCK)
        moment = moment.replace(hour=hour, minute=minute, second=second)
        if any([fields.pop(unit, 0) for unit in _FRACTIONS]):  # noqa: C419 - all of them must be taken out
            raise GraphError(WHOLE_SECONDS)
    if fields:
        raise ValueError(f"'{next(iter(fields))[:40]}' does not belong to it")
    return kind.from_datetime(moment)


def _make_duration(given: str | Mapping[str, Value]) -> Duration:
    if not isinstance(given, str) and any(type(amount) not in values.NUMBER for amount in given.values()):
        raise ValueError("its components must be numbers")
    fields = _match_fields(_DURATION, given) if isinstance(given, str) else given
    if unknown := fields.keys() - _MONTHS - _SECONDS.keys():
        raise ValueError(f"'{min(unknown)[:40]}' does not belong to it")
    months, seconds = (
        sum(Fraction(str(fields.get(unit, 0))) * size for unit, size in sizes.items()) for sizes in (_MONTHS, _SECONDS)
    )
    if months % 1:
        raise ValueError("it must have whole months")
    if seconds % 1:
        raise GraphError(WHOLE_SECONDS)
    return Duration(0).plus(int(months), int(seconds))


def temporal_constructor(kind: type[Temporal]) -> Callable[[Value], Temporal]:
    """Returns the Cypher function that constructs values of this temporal type."""

    def make(given: Value) -> Temporal:
        try:
            return _make_instant(kind, given) if issubclass(kind, Instant) else _make_duration(given)
        except (ValueError, OverflowError) as error:
            shown = f" '{given[:40]}'" if type(given) is str else ""
            raise GraphError(f"Failed to parse {values.TYPE_NAMES[kind].lower()}{shown}: {error}") from None

    return make


_Components = dict[str, Callable[[datetime.datetime], int]]
_OF_DATES: _Components = {
    "year": lambda moment: moment.year,
    "quarter": lambda moment: (moment.month + 2) // 3,
    "month": lambda moment: moment.month,
    "week": lambda moment: moment.isocalendar().week,
    "weekyear": lambda moment: moment.isocalendar().year,
    "day": lambda moment: moment.day,
    "ordinalday": lambda moment: moment.timetuple().tm_yday,
    **dict.fromkeys(("dayofweek", "weekday"), lambda moment: moment.isoweekday()),
    **dict.fromkeys(("dayofquarter", "quarterday"), lambda moment: (moment - _first_of_quarter(moment)).days + 1),
}
_OF_TIMES: _Components = {
    "hour": lambda moment: moment.hour,
    "minute": lambda moment: moment.minute,
    "second": lambda moment: moment.second,
    **dict.fromkeys(_FRACTIONS, lambda moment: 0),
}
_COMPONENTS: dict[type, _Components] = {Date: _OF_DATES, Time: _OF_TIMES, DateTime: _OF_DATES | _OF_TIMES}


def temporal_component(value: Temporal, key: str) -> int:
    name = key.lower()
    if isinstance(value, Instant) and name in _COMPONENTS[type(value)]:
        return _COMPONENTS[type(value)][name](value.as_datetime)
    if isinstance(value, Duration) and name in value.components():
        return value.components()[name]
    raise GraphError(f"A {values.TYPE_NAMES[type(value)]} has no component '{key}'")
