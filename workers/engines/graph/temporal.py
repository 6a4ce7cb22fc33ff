"""Dates, times and durations: their values, their texts and their arithmetic. Pure.

They have whole seconds and no time zone, which is all that replies can carry.
"""

from __future__ import annotations

import calendar
import datetime
import struct
from functools import total_ordering
from typing import ClassVar, Self

from workers.engines.graph.model import GraphError

DAY_S = 86_400
EPOCH = datetime.datetime(1970, 1, 1)
OUT_OF_RANGE = "A date must lie in the years 1 to 9999, and a duration between -1969 and 8029 years"

_SECOND = datetime.timedelta(seconds=1)
_FIELDS = struct.Struct("<qq")


def add_duration(moment: datetime.datetime, months: int, seconds: int) -> datetime.datetime:
    """Adds months and then seconds to a time. A day beyond the end of the new month becomes its last day."""
    year, month = divmod(moment.year * 12 + moment.month - 1 + months, 12)
    try:
        day = min(moment.day, calendar.monthrange(year, month + 1)[1])
        return moment.replace(year=year, month=month + 1, day=day) + seconds * _SECOND
    except ValueError, OverflowError:
        raise GraphError(OUT_OF_RANGE) from None


def _signed_divmod(number: int, size: int) -> tuple[int, int]:
    """Like divmod, but the quotient and the remainder both have the sign of `number`."""
    whole, rest = divmod(abs(number), size)
    return (whole, rest) if number >= 0 else (-whole, -rest)


@total_ordering
class Temporal:
    """A date, time or duration. Values of different types are never equal, and cannot be ordered."""

    __slots__ = ("months", "seconds")
    CODE: ClassVar[int]  # The number of the type in compact replies, and of its MessagePack extension.

    def __init__(self, seconds: int, months: int = 0) -> None:
        self.seconds, self.months = seconds, months

    @property
    def timestamp(self) -> int:
        """The Unix time that represents the value in compact replies."""
        return self.seconds

    def __eq__(self, other: object) -> bool:
        return isinstance(other, type(self)) and (self.seconds, self.months) == (other.seconds, other.months)

    def __lt__(self, other: Self) -> bool:
        return (self.timestamp, self.months) < (other.timestamp, other.months)

    def __hash__(self) -> int:
        return hash((self.CODE, self.seconds, self.months))

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self})"

    def __bytes__(self) -> bytes:
        return _FIELDS.pack(self.seconds, self.months)

    def plus(self, months: int, seconds: int) -> Self:
        raise NotImplementedError


class Instant(Temporal):
    """A point in time: a date, a time of day, or both."""

    __slots__ = ()

    @classmethod
    def from_datetime(cls, moment: datetime.datetime) -> Self:
        return cls((moment - EPOCH) // _SECOND)

    @property
    def as_datetime(self) -> datetime.datetime:
        return EPOCH + self.seconds * _SECOND

    def plus(self, months: int, seconds: int) -> Self:
        return self.from_datetime(add_duration(self.as_datetime, months, seconds))


class DateTime(Instant):
    __slots__ = ()
    CODE = 13

    def __str__(self) -> str:
        return self.as_datetime.isoformat()


class Date(Instant):
    __slots__ = ()
    CODE = 14

    @classmethod
    def from_datetime(cls, moment: datetime.datetime) -> Self:
        return cls((moment - EPOCH).days * DAY_S)

    def plus(self, months: int, seconds: int) -> Self:
        """Adds a duration, ignoring any fraction of a day."""
        return super().plus(months, _signed_divmod(seconds, DAY_S)[0] * DAY_S)

    def __str__(self) -> str:
        return self.as_datetime.date().isoformat()


class Time(Instant):
    """A time of day, in seconds since midnight."""

    __slots__ = ()
    CODE = 15

    @classmethod
    def from_datetime(cls, moment: datetime.datetime) -> Self:
        return cls((moment - EPOCH).seconds)

    @property
    def timestamp(self) -> int:
        return self.seconds - 2_208_988_800  # Replies carry a time of day as that time on 1 January 1900.

    def plus(self, months: int, seconds: int) -> Self:
        return type(self)((self.seconds + seconds) % DAY_S)

    def __str__(self) -> str:
        return self.as_datetime.time().isoformat()


class Duration(Temporal):
    """A duration. Months and seconds are separate, since months differ in length. A day always has 24 hours."""

    __slots__ = ()
    CODE = 16

    @property
    def timestamp(self) -> int:
        return DateTime.from_datetime(add_duration(EPOCH, self.months, self.seconds)).seconds

    def plus(self, months: int, seconds: int) -> Self:
        add_duration(EPOCH, self.months + months, self.seconds + seconds)  # Checks the range.
        return type(self)(self.seconds + seconds, self.months + months)

    def components(self) -> dict[str, int]:
        years, months = _signed_divmod(self.months, 12)
        days, rest = _signed_divmod(self.seconds, DAY_S)
        hours, rest = _signed_divmod(rest, 3600)
        minutes, seconds = _signed_divmod(rest, 60)
        return {"years": years, "months": months, "days": days, "hours": hours, "minutes": minutes, "seconds": seconds}

    def __str__(self) -> str:
        texts = [f"{count}{unit[0].upper()}" if count else "" for unit, count in self.components().items()]
        date, time = "".join(texts[:3]), "".join(texts[3:])
        return f"P{date}T{time}" if time else f"P{date or 'T0S'}"


TYPES: tuple[type[Temporal], ...] = (DateTime, Date, Time, Duration)  # In ascending order of ORDER BY.
BY_CODE = {kind.CODE: kind for kind in TYPES}


def decode(code: int, data: bytes | memoryview) -> Temporal:
    """The reverse of `bytes(value)`."""
    return BY_CODE[code](*_FIELDS.unpack(data))
