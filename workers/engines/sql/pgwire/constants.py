"""Refuses the constants of a statement that a session's settings forbid, or would give another meaning. Pure."""

from __future__ import annotations

import re
from collections.abc import Sequence

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.scanner import identifiers_in_text, tokens

ESCAPED_QUOTE = re.compile(r"[eE]'(?:[^\\]|\\[^'])*+\\'")
LOCALIZED_FORMATS = {  # for a setting, the functions that follow it and the formats in which they do
    "lc_numeric": ({"to_number"}, re.compile("[09][GD]|[GD][09]", re.IGNORECASE)),
    "lc_time": ({"to_char", "to_date", "to_timestamp"}, re.compile("TM(Mon|Day|Dy)", re.IGNORECASE)),
}
CONSTANT_SETTINGS = ("backslash_quote", *LOCALIZED_FORMATS)


def check_constants(setting: str, text: str, parameters: Sequence[str | None]) -> None:
    """For one of CONSTANT_SETTINGS whose value is not neutral. Raises SqlError."""
    strings = (one.text for one in tokens(text) if one.kind == "string")
    if setting in LOCALIZED_FORMATS:
        functions, pattern = LOCALIZED_FORMATS[setting]
        if functions & identifiers_in_text(text) and any(pattern.search(one or "") for one in (*strings, *parameters)):
            message = f"this value of {setting} is not supported, and the statement has a format that needs it"
            raise SqlError("0A000", message, f"SET {setting} = 'C'")
    elif any(map(ESCAPED_QUOTE.match, strings)):
        raise SqlError("22P06", "backslash_quote forbids \\' in a string", "double the quote instead")
