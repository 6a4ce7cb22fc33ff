"""The text of a workbook's cell, given its stored value and its number format. Pure.

Invariant: a format never rounds a value. It only tells that a number is a date, a time or a code with fixed digits.
"""

from __future__ import annotations

import operator
import re
from datetime import datetime, time, timedelta
from functools import lru_cache
from typing import Any

from openpyxl.styles.numbers import is_date_format, is_timedelta_format
from openpyxl.utils.datetime import from_excel

# Built-in formats whose codes depend on the language, so that a workbook does not spell them out: East Asian and Thai.
LOCAL_FORMATS = dict.fromkeys((*range(27, 37), *range(50, 59), *range(71, 82)), "yyyy-mm-dd") | {79: "[h]:mm:ss"}
_ESCAPE = re.compile(r"_x(00[01][0-9A-Fa-f])_")  # how a workbook escapes a control character
_TOKEN = re.compile(r'"[^"]*"|\[[^\]]*\]|[\\_*].|.', re.DOTALL)
_CONDITION = re.compile(r"\[(<=|>=|<>|<|>|=)(-?\d+(?:\.\d*)?)\]")
_TESTS = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge, "=": operator.eq, "<>": operator.ne}
_DIGITS = ("0", "#")


class DateOutOfRange(ValueError):
    """A number lies outside the calendar, although its format is that of a date."""


def cell_text(value: Any, code: str, epoch: datetime, point: str) -> str:
    """Returns a cell's value as text. `code` is the number format, and `point` the decimal separator. Raises NoDate."""
    if value is None or isinstance(value, str):
        return _ESCAPE.sub(lambda found: chr(int(found[1], 16)), value or "")
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, int | float) and code != "General":
        if _is_date(code):
            value = _serial_to_time(value, code, epoch)
        elif value % 1 == 0 and (digits := _apply_digit_mask(int(value), code)):
            return digits
    if isinstance(value, datetime) and value.time() == time() and "h" not in code.lower():
        return value.date().isoformat()
    if isinstance(value, timedelta):
        minutes, seconds = divmod(abs(value).total_seconds(), 60)
        clock = f"{minutes // 60:.0f}:{minutes % 60:02.0f}:{seconds:06.3f}".removesuffix(".000")
        return "-" + clock if value < timedelta() else clock
    return str(value).replace(".", point) if isinstance(value, float) else str(value)


_is_date = lru_cache(1024)(is_date_format)


def _serial_to_time(serial: float, code: str, epoch: datetime) -> Any:
    try:
        return from_excel(serial, epoch, timedelta=is_timedelta_format(code))
    except OverflowError, ValueError:
        raise DateOutOfRange from None


@lru_cache(1024)
def _parse_format_sections(code: str) -> list[tuple[re.Match[str] | None, list[str]]]:
    """The condition and the mask of each section of a format. A section that shows an amount has an empty mask."""
    sections: list[list[str]] = [[]]
    for token in _TOKEN.findall(code):
        if token == ";":
            sections.append([])
        else:
            sections[-1].append(token)
    return [
        (next(filter(None, map(_CONDITION.fullmatch, tokens)), None), _zero_padding_mask(tokens)) for tokens in sections
    ]


def _zero_padding_mask(tokens: list[str]) -> list[str]:
    """The digits and literals of a section that pads a whole number with zeros, or puts text between its digits."""
    mask = [token for token in tokens if token[0] not in "[_*"]
    places = [at for at, token in enumerate(mask) if token in _DIGITS]
    if not places or any(token in ".,%Ee/?@" for token in mask):
        return []
    inner = "".join(
        map(_unquote_format_literal, (token for token in mask[places[0] : places[-1]] if token not in _DIGITS))
    )
    is_padded = any(mask[at] == "0" for at in places[:-1])
    groups_thousands = mask[places[0]] == "#" and mask[places[-1]] == "0" and not inner.strip(" \xa0.,'")
    return mask if is_padded or (inner and not groups_thousands) else []


def _unquote_format_literal(token: str) -> str:
    return token[1:-1] if token[0] == '"' else token[-1]


def _apply_digit_mask(number: int, code: str) -> str:
    """Formats a number by a digit mask, as for a postal code or telephone number. Returns "" for other formats."""
    sections = _parse_format_sections(code)
    if number < 0:
        return f"-{-number:0{len(code)}}" if set(code) == {"0"} else ""
    mask = next((mask for test, mask in sections if not test or _TESTS[test[1]](number, float(test[2]))), [])
    digits, parts = list(str(number).lstrip("0")), list[str]()
    places = sum(token in _DIGITS for token in mask)
    for token in reversed(mask):
        if token not in _DIGITS:
            parts.append(_unquote_format_literal(token))
            continue
        places -= 1
        taken = -1 if places else 0  # the first place takes all digits that are left
        parts.append("".join(digits[taken:]) or token.strip("#"))
        del digits[taken:]
    return "".join(reversed(parts)).strip()
