"""The rules that add intervals to a timestamptz, once or in a series. Pure.

PostgreSQL adds months and then days on the zone's clocks, and then the time. duckdb reverses that order when it goes
back, and may take the earlier instant for a time that the clocks repeat.
"""

from __future__ import annotations

from typing import NamedTuple

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.syntax_tree import Node, inspect_constant
from workers.engines.sql.rewrite.bound_call import Call
from workers.engines.sql.rewrite.sql_type import Family
from workers.engines.sql.schema.times import parse_interval

MONTHS = "to_months(12 * year({0}) + month({0}))"
DAYS = "to_days(day({0}))"
UNEVEN_SERIES = "SQLSTATE 0A000: generate_series with this step is not supported here: use one unit, such as hours"


class UsedFields(NamedTuple):
    """Which fields of a constant interval are not zero."""

    months: bool
    days: bool
    time: bool


def _used_fields(text: str) -> UsedFields | None:
    try:
        return UsedFields(*map(bool, parse_interval(text)))
    except SqlError:  # duckdb has further units
        return None


def _sum_template(time: str, sign: str, interval: str, used: UsedFields | None = None) -> str:
    """Without `used`, each row tests its own interval's fields."""
    months = MONTHS.format(interval)
    days = DAYS.format(interval)
    for field, is_used in zip((months, days), used or (True, True), strict=False):
        moved = f"({time}::TIMESTAMP {sign} {field})::TIMESTAMPTZ"
        if is_used:
            time = moved if used else f"(CASE WHEN {field} = INTERVAL 0 DAY THEN {time} ELSE {moved} END)"
    return time if used and not used.time else f"({time} {sign} ({interval} - {months} - {days}))"


def add_interval(call: Call) -> Node | str:
    place = int(call.kinds[0].family is not Family.INTERVAL)
    used = inspect_constant(call.arguments[place], _used_fields)
    if used and not (used.months or used.days):
        return call.node
    time, interval = "xy" if place else "yx"
    return _sum_template(time, call.name, interval, used)


def series(call: Call) -> Node | str:
    """The list of a series. With a step of days or of months, duckdb's local times are right. With several fields, one
    wrong element would shift all later ones, so each step is checked."""
    used = inspect_constant(call.arguments[2], _used_fields)
    if used and not (used.months or used.days):
        return call.node
    start, stop, step = (f"series['{name}']" for name in ("start", "stop", "step"))
    native = f"generate_series({start}, {stop}, {step})"
    later = f"list_transform({native}, lambda instant: if(instant = {start}, instant, instant::TIMESTAMP::TIMESTAMPTZ))"
    with_one_field = f"list_filter({later}, lambda instant: instant <= greatest({start}, {stop}))"
    agrees = f"{_sum_template('instant', '+', step, used)} = instant + {step}"
    checked = f"list_transform({native}, lambda instant: if({agrees}, instant, error('{UNEVEN_SERIES}')))"
    if used:
        elements = with_one_field if sum(used) == 1 else checked
    else:
        months = MONTHS.format(step)
        elements = f"""CASE WHEN {months} = INTERVAL 0 DAY AND day({step}) = 0 THEN {native}
            WHEN {step}::VARCHAR IN ({months}::VARCHAR, {DAYS.format(step)}::VARCHAR) THEN {with_one_field}
            ELSE {checked} END"""
    # A lambda cannot contain an argument, which may be a subquery.
    return f"list_transform([{{'start': x, 'stop': y, 'step': z}}], lambda series: {elements})[1]"
