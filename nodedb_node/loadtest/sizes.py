"""Parses a distribution of value sizes into a table of equally likely sizes for the generator. Pure."""

from __future__ import annotations

ROWS = 1000
BYTES_MAX = 64 << 20


class SizeError(ValueError):
    """The text is not a valid size distribution."""


def parse_distribution(text: str) -> tuple[int, ...]:
    """Parses a size distribution: 100 (fixed), 64-1024 (uniform), or 64:90,4096:10 (weighted sizes or ranges)."""
    parts = [part.partition(":") for part in text.split(",")]
    shares = [int(share) if share.isdecimal() else -1 for _, _, share in parts] if len(parts) > 1 else [1]
    if min(shares) < 0 or sum(shares) == 0:
        raise SizeError(f"{text}: each length of a list has a share, as in 64:90,4096:10")
    if len(parts) == 1 and "-" not in text:
        return (_parse_length(text, text),)
    rows: list[int] = []
    for (lengths, _, _), share in zip(parts, shares, strict=True):
        first, dash, last = lengths.partition("-")
        low = _parse_length(first, text)
        high = _parse_length(last, text) if dash else low
        if high < low:
            raise SizeError(f"{text}: {lengths} ends before it begins")
        count = max(1, round(ROWS * share / sum(shares))) if share else 0
        rows += [low + round((high - low) * (i + 0.5) / count) for i in range(count)]
    return tuple(rows)


def _parse_length(word: str, text: str) -> int:
    if not word.strip().isdecimal() or int(word) > BYTES_MAX:
        raise SizeError(f"{text}: lengths are whole numbers up to {BYTES_MAX}, as in 100, 64-1024 or 64:90,4096:10")
    return int(word)
