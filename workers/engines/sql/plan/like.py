"""The patterns of LIKE, for plans. Pure."""

from __future__ import annotations

import functools
import re
from itertools import takewhile
from typing import NamedTuple

from workers.engines.sql.values.scalars import UnsupportedByPlan

CHARS_MAX = 2_000


class LikePattern(NamedTuple):
    """A parsed pattern."""

    prefix: str  # every match begins with it
    regex: re.Pattern[str]

    def matches(self, text: str) -> bool:
        return self.regex.fullmatch(text, len(self.prefix)) is not None and text.startswith(self.prefix)


@functools.lru_cache(64)
def parse_like_pattern(has_escapes: bool, text: str) -> LikePattern:
    """Each part between two % takes its first match, so nothing is tried twice. Raises UnsupportedByPlan."""
    if len(text) > CHARS_MAX or ("\\" in text and not has_escapes) or "\\" in (signs := re.findall(r"(?s)\\?.", text)):
        raise UnsupportedByPlan
    prefix, parts = "".join(one[-1] for one in takewhile(lambda one: one not in ("%", "_"), signs)), [""]
    for sign in signs[len(prefix) :]:
        if sign == "%":
            parts.append("")
        else:
            parts[-1] += "." if sign == "_" else re.escape(sign[-1])
    middle = "".join(f"(?>.*?{part})" for part in parts[1:-1])
    return LikePattern(prefix, re.compile(parts[0] + middle + f".*{parts[-1]}" * (len(parts) > 1), re.DOTALL))
