"""Tokenizes SQL text, as far as the node needs before duckdb parses it. Pure.

Invariant: the time is linear in the length of the text. An unterminated comment extends to the end.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

STATEMENT_BYTES_MAX = 1 << 20  # one is looked at in some tenths of a second

PIECE = re.compile(
    r"""(?P<space>\s+|--[^\n\r]*|/\*.*?(?:\*/|\Z))
    |(?P<string>[eE]'(?:[^'\\]|\\.|'')*'|'(?:[^']|'')*'|\$(?P<tag>(?:[^\W\d]\w*)?)\$.*?(?:\$(?P=tag)\$|\Z))
    |(?P<quoted>"(?:[^"]|"")+")
    |(?P<parameter>\$\d+)
    |(?P<word>[^\W\d][\w$]*)
    |(?P<number>\d[\w.]*)
    |(?P<sign>.)""",
    re.DOTALL | re.VERBOSE,
)


class SqlError(Exception):
    """An answer that is none: an SQLSTATE, and what to do about it."""

    def __init__(self, code: str, message: str, hint: str = "") -> None:
        super().__init__(message)
        self.code, self.message, self.hint = code, message, hint


def pieces(text: str) -> list[tuple[str, str]]:
    """(kind, text) of all that is no space or comment."""
    return [(piece.lastgroup or "", piece[0]) for piece in PIECE.finditer(text) if piece.lastgroup != "space"]


def literal(value: str | None) -> str:
    return "NULL" if value is None else "'" + value.replace("'", "''") + "'"


def filled(text: str, parameters: Sequence[str | None]) -> str:
    """The text with values in the places of $1, $2 …"""

    def value(piece: re.Match[str]) -> str:
        if piece.lastgroup != "parameter":
            return piece[0]
        number = int(piece[0][1:7])
        if not 0 < number <= len(parameters):
            raise SqlError("08P01", f"there is no value for the parameter {piece[0][:8]}")
        return literal(parameters[number - 1])

    return PIECE.sub(value, text)


def unqualified(text: str) -> str:
    """Without the schema `public`, in which all tables are."""
    found = [(piece.lastgroup, piece[0]) for piece in PIECE.finditer(text)]
    told = [number for number, (kind, _) in enumerate(found) if kind != "space"]
    for before, at, behind in zip([-1, *told], told, told[1:], strict=False):
        word = found[at][1].strip('"')
        dotted = before >= 0 and found[before][1] == "."
        if word.lower() == "public" and found[behind][1] == "." and not dotted:
            found[at] = found[behind] = ("space", "")
    return "".join(piece for _, piece in found)


def explaining(text: str) -> tuple[str, str]:
    """EXPLAIN, EXPLAIN ANALYZE or nothing, and the statement behind it."""
    words, at = list[str](), 0
    found = (piece for piece in PIECE.finditer(text) if piece.lastgroup != "space")
    for word, piece in zip(("EXPLAIN", "ANALYZE"), found, strict=False):
        if piece[0].upper() != word:
            break
        words, at = [*words, word], piece.end()
    return " ".join(words), text[at:]


class Pieces:
    """The pieces of a statement, taken one after the other."""

    def __init__(self, text: str) -> None:
        self._left = pieces(text)[::-1]
        while self._left and self._left[0] == ("sign", ";"):
            del self._left[0]

    def __bool__(self) -> bool:
        return bool(self._left)

    @property
    def several(self) -> bool:
        """There are more statements behind the first one."""
        return ("sign", ";") in self._left

    def peek(self) -> str:
        """The next word or sign in capitals; nothing at the end."""
        return self._left[-1][1].upper() if self._left else ""

    def word(self, *words: str) -> str:
        """The next one, if it is one of these; else nothing is taken."""
        return self._left.pop()[1].upper() if self._left and self.peek() in words else ""

    def expect(self, word: str) -> None:
        if not self.word(word):
            raise SqlError("42601", f"syntax error at {self.near()}: {word} is missing")

    def near(self) -> str:
        return f'"{self._left[-1][1][:64]}"' if self._left else "the end"

    def name(self, what: str) -> str:
        """As it stands in quotes, else in small letters."""
        kind, text = self._left[-1] if self._left else ("", "")
        if kind not in ("word", "quoted"):
            raise SqlError("42601", f"syntax error at {self.near()}: {what} is missing")
        self._left.pop()
        return text[1:-1].replace('""', '"') if kind == "quoted" else text.lower()

    def any(self) -> str:
        """Whatever comes next; a text without its quotes."""
        kind, text = self._left.pop()
        return text[1:-1].replace("''", "'") if kind == "string" and text[0] == "'" else text

    def string(self, what: str) -> str:
        kind, text = self._left[-1] if self._left else ("", "")
        if kind != "string" or text[0] != "'":
            raise SqlError("42601", f"syntax error at {self.near()}: {what} is a text in single quotes")
        self._left.pop()
        return text[1:-1].replace("''", "'")

    def integer(self, what: str) -> int:
        kind, text = self._left[-1] if self._left else ("", "")
        if kind != "number" or not text.isdecimal() or len(text) > 9:
            raise SqlError("42601", f"syntax error at {self.near()}: {what} is a number")
        self._left.pop()
        return int(text)
