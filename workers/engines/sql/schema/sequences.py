"""Sequences, each of which belongs to a column. CREATE SEQUENCE makes a definition with just that column. Pure.

A sequence's key holds a counter: the last value minus `base`. So a missing key stands for an unused sequence.
"""

from __future__ import annotations

from collections.abc import Iterable

from workers.engines.sql.errors import SqlError
from workers.engines.sql.schema.owned_keys import sequence_key
from workers.engines.sql.schema.table import INTEGERS, NAME_BYTES_MAX, Column, SequenceOptions, Table

LIMITS = dict(zip(INTEGERS, (1 << 15, 1 << 31, 1 << 63), strict=True))
SUFFIX = "_seq"


class LastValues:
    """What currval and lastval give in one session. Sequences are named by their identities."""

    def __init__(self) -> None:
        self.by_sequence = dict[str, int]()
        self.last_drawn = ""  # the sequence of the latest nextval


class ColumnSequence:
    """A column's sequence, with all its options. Methods raise SqlError."""

    def __init__(self, table: Table, column: Column) -> None:
        given = column.sequence or SequenceOptions()
        self.table, self.column, self.key = table, column, sequence_key(table, column)
        self.identity = given.first_key or self.key  # identifies the sequence across renames
        stem = f"{table.name}_{column.name}".encode()[: NAME_BYTES_MAX - len(SUFFIX)].decode(errors="ignore")
        self.name = (given.name or stem + SUFFIX) if table.is_table else table.name
        self.type, self.increment = given.type or column.type, given.increment
        least, most = (1, LIMITS[self.type] - 1) if self.increment > 0 else (-LIMITS[self.type], -1)
        self.least = least if given.minvalue is None else given.minvalue
        self.most = most if given.maxvalue is None else given.maxvalue
        self.start = (self.least if self.increment > 0 else self.most) if given.start is None else given.start
        self.base = self.start - self.increment

    def check_options(self) -> None:
        if not self.increment:
            raise SqlError("22023", "INCREMENT must not be zero")
        if not -LIMITS[self.type] <= self.least < self.most < LIMITS[self.type]:
            raise SqlError("22023", f"MINVALUE must be less than MAXVALUE, and both must fit {self.type.lower()}")
        self.counter_for_value(self.start, False, "22023")

    def counter_for_value(self, value: int, is_used: bool, code: str = "22003") -> int:
        """Returns the counter at which `value` comes next, or was the last one if `is_used`."""
        counter = value - (self.base if is_used else self.start)
        if not self.least <= value <= self.most or abs(counter) >= LIMITS["BIGINT"]:
            raise SqlError(
                code, f'value {value} is out of bounds for sequence "{self.name}" ({self.least}..{self.most})'
            )
        return counter

    def counter_after(self, old: ColumnSequence, counter: int) -> int:
        """The counter that continues a sequence with other options. The old one may have been set to its next value,
        so a smaller increment must not lead to a value before that."""
        if not counter or 0 < self.increment / old.increment < 1:
            return counter + old.start - self.start
        return counter + old.base - self.base

    def values(self, counter: int, count: int) -> range:
        """Returns the last `count` values up to this counter."""
        if not self.least <= (last := self.base + counter) <= self.most:
            end, limit = ("maximum", self.most) if last > self.most else ("minimum", self.least)
            raise SqlError("2200H", f'nextval: reached {end} value of sequence "{self.name}" ({limit})')
        return range(last - (count - 1) * self.increment, last + self.increment, self.increment)


def column_sequences(tables: Iterable[Table]) -> list[ColumnSequence]:
    return [ColumnSequence(table, column) for table in tables for column in table.columns if column.has_sequence]


def find_sequence(tables: Iterable[Table], name: str) -> ColumnSequence | None:
    """Raises SqlError if the name is ambiguous, as it is for the columns a_b.c and a.b_c."""
    found = [one for one in column_sequences(tables) if one.name.lower() == name.lower()]
    if len(found) > 1:
        raise SqlError("42P09", f'several sequences are called "{name}"', "give one a SEQUENCE NAME")
    return found[0] if found else None
