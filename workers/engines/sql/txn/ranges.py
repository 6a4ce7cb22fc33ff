"""The scripts that read ranges of ordered indexes, and that compare them with earlier reads. Pure.

A bucket's mark ends with every insert, so a read between two marks would starve. A script sees one instant instead.
Invariant: a SeenRange holds exactly while its range has the same members, whatever else its buckets gain or lose.
"""

from __future__ import annotations

import hashlib
from bisect import bisect_left, insort
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import chain
from typing import NamedTuple

from workers.engines.sql.schema.table import Command, Table
from workers.engines.sql.values.ordered_keys import KeyRange

ROW_BYTES_MAX = 8 << 20  # the size of the rows that one script returns
VARIANTS = 32
# A script cannot write a table's keys, but a refusal inside it rolls back its whole MULTI (docs/transactions.md).
# The guard of a commit provokes this one.
GUARD_REFUSAL = b"key is longer than"

_COMMON = b"""
local at = 0
local function take() at = at + 1 return ARGV[at] end
local function take_list() local list = {} for i = 1, tonumber(take()) do list[i] = take() end return list end
local function take_range() return {buckets = take_list(), low = '[' .. take(), high = '(' .. take()} end
local function members_of(range, limit, backwards)
  local lists, places, merged = {}, {}, {}
  for i, bucket in ipairs(range.buckets) do
    lists[i] = backwards and redis.call('ZREVRANGEBYLEX', bucket, range.high, range.low, 'LIMIT', 0, limit)
      or redis.call('ZRANGEBYLEX', bucket, range.low, range.high, 'LIMIT', 0, limit)
    places[i] = 1
  end
  if #lists == 1 then return lists[1] end
  for count = 1, limit do
    local first, owner
    for i = 1, #lists do
      local member = lists[i][places[i]]
      if member and (not first or (member > first) == backwards) then first, owner = member, i end
    end
    if not first then break end
    merged[count], places[owner] = first, places[owner] + 1
  end
  return merged
end
"""
_READ = b"""
local prefix, fields, backwards = take(), take_list(), take() == '1'
local limit, rows_left, bytes_left = tonumber(take()), tonumber(take()), tonumber(take())
local ranges, pages = {}, {}
while at < #ARGV do ranges[#ranges + 1] = take_range() end
if limit == 0 then
  local count = 0
  for _, range in ipairs(ranges) do
    for _, bucket in ipairs(range.buckets) do count = count + redis.call('ZLEXCOUNT', bucket, range.low, range.high) end
  end
  if count > rows_left then return false end
  limit = rows_left
end
for i, range in ipairs(ranges) do
  pages[i] = {members_of(range, limit, backwards), {}}
  rows_left = rows_left - #pages[i][1]
  if rows_left < 0 then return false end
end
if #fields == 0 then return pages end
for _, page in ipairs(pages) do
  for i, member in ipairs(page[1]) do
    local length = member:byte(-2) * 256 + member:byte(-1)
    local row = redis.call('HMGET', prefix .. member:sub(-2 - length, -3), unpack(fields))
    for j = 1, #row do bytes_left = bytes_left - #(row[j] or '') end
    if bytes_left < 0 then return false end
    page[2][i] = row
  end
end
return pages
"""
_COMPARE = b"""
local is_guard, number, changed = take() == '1', 0, {}
while at < #ARGV do
  local members = members_of(take_range(), take() + 1, false)
  if redis.sha1hex(table.concat(members)) ~= take() then changed[#changed + 1] = number end
  number = number + 1
end
if is_guard and #changed > 0 then redis.call('EXISTS', string.rep('x', 65536)) end
return changed
"""


class SeenRange(NamedTuple):
    """A range of members as a read has found it."""

    span: KeyRange
    size: int
    digest: bytes

    @classmethod
    def of(cls, span: KeyRange, members: list[bytes]) -> SeenRange:
        return cls(span, len(members), hashlib.sha1(b"".join(sorted(members))).hexdigest().encode())


def _range_words(span: KeyRange) -> Command:
    return b"%d" % len(span.buckets), *span.buckets, span.low, span.high


def _script_call(script: bytes, spans: Iterable[KeyRange], words: Iterable[bytes]) -> Command:
    keys = {bucket for span in spans for bucket in span.buckets}
    return b"EVAL_RO", _COMMON + script, b"%d" % len(keys), *keys, *words


def read_command(
    table: Table, spans: Sequence[KeyRange], most: int, limit: int = 0, backwards: bool = False, with_rows: bool = True
) -> Command:
    """Reads the first `limit` members of each range, or all of them. The reply has each range's members and rows. It is
    None if they are more than `most`, or too large."""
    fields = table.encoded_paths * with_rows
    words = [table.prefix.encode(), b"%d" % len(fields), *fields]
    words += [b"%d" % number for number in (backwards, limit, most, ROW_BYTES_MAX)]
    # After conflicts, a script's next calls take locks. Quiet tables should not share that history with a busy one.
    variant = b"-- %d" % (table.origin % VARIANTS)
    return _script_call(_READ + variant, spans, chain(words, *map(_range_words, spans)))


def compare_command(ranges: Sequence[SeenRange], is_guard: bool = False) -> Command:
    """The reply has the positions of the changed ranges. A guard fails with GUARD_REFUSAL instead."""
    words = ((*_range_words(one.span), b"%d" % one.size, one.digest) for one in ranges)
    return _script_call(_COMPARE, (one.span for one in ranges), chain([b"%d" % is_guard], *words))


class PendingMembers:
    """The members that a transaction adds at its commit, including those that it removes again."""

    def __init__(self) -> None:
        self._sorted, self._unsorted = dict[bytes, list[bytes]](), dict[bytes, list[bytes]]()

    def note(self, commands: Iterable[Command]) -> Callable[[], None]:
        """Returns a function that forgets these members, once all later ones are forgotten."""
        additions = [command for command in commands if command[0] == b"ZADD"]
        for command in additions:
            self._unsorted.setdefault(command[1], []).extend(command[3::2])
        return partial(self._forget, additions)

    def _forget(self, additions: list[Command]) -> None:
        for command in reversed(additions):
            for member in reversed(command[3::2]):
                if newest := self._unsorted.get(command[1]):
                    newest.pop()
                else:
                    del self._sorted[command[1]][bisect_left(self._sorted[command[1]], member)]

    def within(self, span: KeyRange) -> Iterator[bytes]:
        for bucket in span.buckets:
            members = self._sorted.setdefault(bucket, [])
            for member in self._unsorted.pop(bucket, ()):
                insort(members, member)
            yield from members[bisect_left(members, span.low) : bisect_left(members, span.high)]
