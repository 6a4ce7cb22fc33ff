"""Merges what a script has read of a range with the transaction's own writes. Pure.

Invariant: no row of the range that a page lacks comes before one of its rows in the query's order.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from workers.engines.sql.plan.searches import RangeSearch
from workers.engines.sql.values.ordered_keys import SORT_KEY_BYTES, KeyRange, sort_key_of_member
from workers.engines.sql.values.storing import Texts


class Page(NamedTuple):
    """The first rows of a range."""

    rows: dict[str, Texts]
    is_complete: bool


def covered_span(span: KeyRange, members: list[bytes], limit: int, backwards: bool) -> KeyRange:
    """The part of a range of members that has no others than those which were read."""
    if not 0 < limit <= len(members):
        return span
    return span._replace(low=members[-1]) if backwards else span._replace(high=members[-1] + b"\0")


def build_page(
    search: RangeSearch, asked: KeyRange, members: dict[bytes, str], rows: Mapping[str, Texts | None], is_complete: bool
) -> Page:
    """`members` has their rows' keys, in the order of the search. One whose row has other values now is left out."""
    layout, found = search.layout, dict[str, Texts]()
    last = b"" if is_complete else sort_key_of_member(next(reversed(members)))
    may_tie = bool(last) and (search.has_ties or len(last) == SORT_KEY_BYTES)
    for member, key in members.items():
        if (row := rows[key]) is None:
            continue
        sort_key = b"".join(parts := layout.parts(row))
        if may_tie:
            part = b"".join(parts[: search.sorted_columns])
            if (search.has_ties or len(part) > SORT_KEY_BYTES) and last.startswith(part[:SORT_KEY_BYTES]):
                continue  # a row that was not read may come before it
        if asked.low <= sort_key < asked.high and member.startswith(sort_key[:SORT_KEY_BYTES]):
            found[key] = row
    return Page(found, is_complete)
