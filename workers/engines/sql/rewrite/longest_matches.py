"""Finds the matches of a regular expression as PostgreSQL does, where duckdb's functions would find others. Pure.

duckdb takes the match that backtracking finds first, and skips an empty match right after another. PostgreSQL takes the
longest, and skips none. The operations here are much slower, so they get only the patterns on which the two may
disagree. All patterns have been translated by patterns.py.
"""

from __future__ import annotations

import functools
import itertools
import json
import re
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from workers.engines.sql.errors import SqlError
from workers.engines.sql.rewrite.patterns import PART, narrow

TOKEN = re.compile(r"\(\?\w*[:)]|\{\d+(?:,\d*)?\}|" + PART.pattern, re.DOTALL)
QUANTIFIER = re.compile(r"[*+?]|\{\d.*")
ANCHORS = ("^", "$", r"\A", r"\z")
SAMPLES = "".join(map(chr, range(128))) + "éÉ中\u0663€"  # with a pattern's own characters, they tell its classes apart
TOKENS_MAX = 200  # a longer pattern is not analysed
REFERENCE = re.compile(rb"\\(.)", re.DOTALL)


@functools.lru_cache(256)
def _compile(pattern: str, flags: str = "") -> Any:
    import re2  # imported late: most queries never need it

    if unknown := flags.strip("cgilmnps"):
        raise SqlError("22023", f'invalid regular expression option: "{unknown[0]}"')
    options = re2.Options()
    options.log_errors, options.literal = False, "l" in flags
    options.case_sensitive = flags.rfind("i") <= flags.rfind("c")
    options.longest_match = not _is_lazy(TOKEN.findall(pattern))
    try:
        return re2.compile(pattern.encode(), options)
    except re2.error:
        raise SqlError("22023", "invalid regular expression") from None


def _is_lazy(tokens: list[str]) -> bool:
    return any(QUANTIFIER.fullmatch(first) and second == "?" for first, second in itertools.pairwise(tokens))


class _Part(NamedTuple):
    """A part of a pattern, with the atoms that can match its first and its last character."""

    may_be_empty: bool
    first: list[int]
    last: list[int]


class _Automaton:
    """Glushkov's automaton of a pattern. If it is deterministic, the first match is the longest."""

    def __init__(self, tokens: list[str]) -> None:
        self._tokens = tokens[::-1]
        self._atoms, self._followers = list[str](), list[list[int]]()
        self._has_empty_branch = False
        self.whole = self._read_branches()

    def _read_branches(self) -> _Part:
        branches = [_Part(True, [], [])]
        while self._tokens and (token := self._tokens.pop()) != ")":
            if token == "|":
                branches.append(_Part(True, [], []))
            else:
                branches[-1] = self._join(branches[-1], self._read_repeated(token))
        may_be_empty = any(branch.may_be_empty for branch in branches)
        self._has_empty_branch |= may_be_empty and len(branches) > 1
        first, last = ([atom for branch in branches for atom in getattr(branch, end)] for end in ("first", "last"))
        return _Part(may_be_empty, first, last)

    def _read_repeated(self, token: str) -> _Part:
        if token in ANCHORS or (token.startswith("(?") and token.endswith(")")):
            part = _Part(True, [], [])
        elif token.startswith("("):
            part = self._read_branches()
        else:
            part = _Part(False, [len(self._atoms)], [len(self._atoms)])
            self._atoms.append(token)
            self._followers.append([])
        while self._tokens and QUANTIFIER.fullmatch(self._tokens[-1]):
            if (quantifier := self._tokens.pop()) != "?":
                self._join(part, part)
            part = part._replace(may_be_empty=part.may_be_empty or quantifier.startswith(("*", "?", "{0")))
        return part

    def _join(self, left: _Part, right: _Part) -> _Part:
        for atom in left.last:
            self._followers[atom] += right.first
        first, last = left.first + right.first * left.may_be_empty, right.last + left.last * right.may_be_empty
        return _Part(left.may_be_empty and right.may_be_empty, first, last)

    def is_deterministic(self) -> bool:
        """Raises SqlError for an atom that it has misread."""
        samples = SAMPLES + "".join(self._atoms)

        def characters(atom: str) -> set[bytes]:
            pattern = f"(?s){narrow(atom, samples)}"
            return {one for flags in ("", "i") for one in _compile(pattern, flags).findall(samples.encode())}

        matched = {atom: characters(atom) for atom in {*self._atoms}}
        choices = ([matched[self._atoms[at]] for at in atoms] for atoms in (self.whole.first, *self._followers))
        return not self._has_empty_branch and all(sum(map(len, sets)) == len(set().union(*sets)) for sets in choices)


@functools.lru_cache(256)
def may_miss_longest(pattern: str) -> bool:
    """Without alternatives and repeated groups, greedy quantifiers always reach furthest."""
    tokens = TOKEN.findall(pattern)
    repeats_group = any(first == ")" and QUANTIFIER.fullmatch(second) for first, second in itertools.pairwise(tokens))
    if _is_lazy(tokens) or not (repeats_group or "|" in tokens):
        return False
    try:
        return len(tokens) > TOKENS_MAX or not _Automaton(tokens).is_deterministic()
    except SqlError:
        return True


def may_miss_any(pattern: str) -> bool:
    """Like `may_miss_longest`, for an operation on all matches."""
    tokens = TOKEN.findall(pattern)
    return len(tokens) > TOKENS_MAX or _Automaton(tokens).whole.may_be_empty or may_miss_longest(pattern)


def _matches(text: str, pattern: str, flags: str, start: str = "1") -> Iterator[Any]:
    """Their positions count bytes. `start` counts characters from 1."""
    compiled = _compile(pattern if "l" in flags else narrow(pattern, text) if r"\p" in pattern else pattern, flags)
    data, skipped = text.encode(), _at_least(start, 1) - 1
    position = len(text[:skipped].encode()) + (skipped > len(text))
    while position <= len(data) and (found := compiled.search(data, position)):
        yield found
        begin, position = found.span()
        position += begin == position
        while position < len(data) and data[position] & 0xC0 == 0x80:
            position += 1


def _at_least(text: str, low: int) -> int:
    if (number := int(text)) < low:
        raise SqlError("22023", f"invalid value for a parameter: {number}")
    return number


def _replace(text: str, pattern: str, replacement: str, start: str, number: str, flags: str) -> str:
    """The match with this number is replaced, or all if it is 0. Without a number, the flags decide."""
    wanted = _at_least(number, 0) if number else int("g" not in flags)
    data, parts, end = text.encode(), list[bytes](), 0

    def referenced(found: Any, reference: re.Match[bytes]) -> bytes:
        if not reference[1].isdigit():
            return reference[1]
        return found[int(reference[1])] or b"" if int(reference[1]) <= found.re.groups else b""

    for found in itertools.islice(_matches(text, pattern, flags, start), max(wanted - 1, 0), wanted or None):
        parts += data[end : found.start()], REFERENCE.sub(functools.partial(referenced, found), replacement.encode())
        end = found.end()
    return b"".join([*parts, data[end:]]).decode()


def _position(text: str, pattern: str, start: str, number: str, of_end: str, flags: str) -> str:
    if of_end not in ("0", "1"):
        raise SqlError("22023", "regexp_instr finds only the start or the end of a whole match")
    for found in itertools.islice(_matches(text, pattern, flags, start), _at_least(number, 1) - 1, None):
        return str(len(text.encode()[: found.span()[int(of_end)]].decode()) + 1)
    return "0"


def _groups(text: str, pattern: str, flags: str) -> str:
    """The groups of the first match, or the whole of it, as JSON."""
    for found in _matches(text, pattern, flags):
        return json.dumps([None if one is None else one.decode() for one in found.groups() or [found[0]]])
    return "null"


def _split(text: str, pattern: str, flags: str) -> str:
    """An empty match splits neither at an end of the text nor behind another match."""
    data, parts, end = text.encode(), list[bytes](), 0
    for found in _matches(text, pattern, flags):
        if found.start() < len(data) and found.end() > end:
            parts.append(data[end : found.start()])
            end = found.end()
    return json.dumps([part.decode() for part in (*parts, data[end:])])


OPERATIONS: dict[str, Callable[..., str]] = {
    "replace matches": _replace,
    "count matches": lambda text, pattern, start, flags: str(sum(1 for _ in _matches(text, pattern, flags, start))),
    "position of match": _position,
    "groups of match": _groups,
    "split at matches": _split,
}
