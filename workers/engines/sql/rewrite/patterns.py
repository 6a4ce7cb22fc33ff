r"""Translates PostgreSQL's regular expressions for RE2, whose own classes such as \w have only ASCII. Pure.

RE2 takes milliseconds to compile a class of Unicode, once for each repetition, and refuses \w{1,255}/\w{1,255} as too
large. But a class needs to be right only for the characters that the searched texts have. So `narrow` replaces it by a
few ranges. Invariant: a narrowed pattern finds the same matches in those texts.
"""

from __future__ import annotations

import itertools
import re
import unicodedata
from collections.abc import Iterator, Mapping

import pyarrow as pa
import pyarrow.compute as pc

from workers.engines.sql.errors import SqlError

PART = re.compile(r"\\.|\[\^?\]?(?:\\.|\[:\w+:\]|[^\]])*\]?|.", re.DOTALL)
CLASSES = {r"\w": r"\pL\p{Nd}_", "[:alpha:]": r"\pL", "[:alnum:]": r"\pL\p{Nd}"}
CLASSES |= {"[:upper:]": r"\p{Lu}", "[:lower:]": r"\p{Ll}"}
NOT_WORD = r"[^\pL\p{Nd}_]"
ESCAPES = {r"\w": r"[\pL\p{Nd}_]", r"\W": NOT_WORD, r"\Z": r"\z"}
WILDCARDS = {"%": ".*", "_": ".", ".": r"\.", "^": r"\^", "$": r"\$"}
ASCII_MEMBERS = {"L": "[:alpha:]", "Nd": "[:digit:]", "Lu": "[:upper:]", "Ll": "[:lower:]"}  # by Unicode category
CATEGORY = re.compile(r"\\p(L|\{(?:Nd|Lu|Ll)\})|\\.")


def translate_regex(pattern: str, flags: str = "", signs: Mapping[str, str] = ESCAPES) -> str:
    def translate(part: str) -> str:
        if part[0] != "[":
            return signs.get(part, part)
        found = re.sub(r"\\.|\[:\w+:\]", lambda one: CLASSES.get(one[0], one[0]), part)
        others = found.replace(r"\W", "") if r"\W" in re.findall(r"\\.", part) and len(part) > 4 else ""
        return f"(?:{others}|{NOT_WORD})" if others and part[1] != "^" else found

    mode = "(?m)" if {"n", "m"} & {*flags} else "" if "p" in flags else "(?s)"
    return pattern if "l" in flags else mode + "".join(map(translate, PART.findall(pattern)))


def translate_posix(pattern: str, flags: str = "") -> str:
    """Also prefers the longer of two alternatives, as PostgreSQL does. RE2 takes the first. Raises SqlError."""
    parts = [] if "l" in flags else PART.findall(pattern)
    if escape := next((part for part in parts if part in (r"\b", r"\B")), None):
        raise SqlError("0A000", rf"{escape} is no word boundary in PostgreSQL's patterns: write (^|\W) or (\W|$)")
    is_greedy = not any(first in "*+?}" and second == "?" for first, second in itertools.pairwise(parts))
    return translate_regex("".join(_longest_first(iter(parts))) if "|" in parts and is_greedy else pattern, flags)


def _longest_first(parts: Iterator[str]) -> list[str]:
    """Reorders the alternatives up to the end of a group. Those with groups keep their places, and so their numbers."""
    branches, closing = [list[str]()], list[str]()
    for part in parts:
        if part == ")":
            closing = [part]
            break
        if part == "|":
            branches.append([])
        else:
            branches[-1] += [part, *_longest_first(parts)] if part == "(" else [part]
    options = branches[0][: branches[0].index(":") + 1] if branches[0][:2] == ["?", ":"] else []
    del branches[0][: len(options)]
    if not any("(" in branch or branch[:1] == ["?"] for branch in branches):
        _sort_branches(branches)
    return options + [part for branch in branches for part in ("|", *branch)][1:] + closing


def _sort_branches(branches: list[list[str]]) -> None:
    """By their lengths if those are fixed. Otherwise a branch goes before those that it continues."""
    if not any(part in "*+?{" for branch in branches for part in branch):
        branches.sort(key=lambda branch: sum(part not in "^$" for part in branch), reverse=True)
        return
    known = {*map(tuple, branches)}
    lengths = {*map(len, known)}
    branches.sort(key=lambda branch: sum(tuple(branch[:n]) in known for n in lengths if n < len(branch)), reverse=True)


def translate_similar(pattern: str) -> str:
    return f"^(?:{translate_regex(pattern, signs=ESCAPES | WILDCARDS)})$"


def group_count(pattern: str) -> int:
    return sum(one == "(" and after != "?" for one, after in itertools.pairwise(PART.findall(pattern)))


def unicode_class_count(pattern: str) -> int:
    """How many classes of Unicode RE2 compiles for a translated pattern, with their repetitions."""
    counts, last = [0], 0  # of each open group, and of the latest atom
    for found in re.finditer(r"\{(?:\d+,)?(\d{1,4}),?\}|" + PART.pattern, pattern, re.DOTALL):
        if found[0] == "(":
            counts.append(0)
        elif found[1]:
            counts[-1] += last * (int(found[1]) - 1)
        else:
            last = counts.pop() if found[0] == ")" and counts[1:] else int(found[0][0] == "[" and r"\p" in found[0])
            counts[-1] += last
    return sum(counts)


def narrow(pattern: str, text: str = "") -> str:
    """A translated pattern whose classes are right only for ASCII and for the characters of this text."""
    others = "" if text.isascii() else "".join({*text})
    cases = others + others.upper() + others.lower()  # a match may ignore the case
    characters = sorted({one for one in cases if not one.isascii()})

    def members(found: re.Match[str]) -> str:
        if not found[1]:
            return found[0]
        category = found[1].strip("{}")
        runs = itertools.groupby(characters, lambda one: unicodedata.category(one).startswith(category))
        ranges = ([*run] for is_member, run in runs if is_member)
        return "".join(f"{run[0]}-{run[-1]}" for run in ranges).join([ASCII_MEMBERS[category]] * 2)

    return "".join(CATEGORY.sub(members, part) if part[0] == "[" else part for part in PART.findall(pattern))


def match_batch(texts: pa.ChunkedArray, patterns: pa.ChunkedArray) -> pa.ChunkedArray:
    """Whether each text matches a constant pattern, which is compiled once for all of them."""
    pattern = patterns[0].as_py() if len(patterns) else ""
    return pc.match_substring_regex(texts, narrow(pattern, "".join(texts.to_pylist())))
