"""Scans query text for the ends of statements, their leading keywords and their parameters. Pure.

Invariant: the contents of strings, quoted names and comments are ignored.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from workers.sql.lexer import PIECE


def split(text: str) -> list[str]:
    """The statements of a text, without empty ones."""
    found, at, filled = list[str](), 0, False
    for piece in PIECE.finditer(text):
        if piece[0] == ";":
            found += [text[at : piece.start()].strip()] * filled
            at, filled = piece.end(), False
        elif piece.lastgroup != "space":
            filled = True
    return found + [text[at:].strip()] * filled


def words(text: str) -> Iterator[str]:
    """Words, signs and quoted things, one after the other; words in small letters."""
    for piece in PIECE.finditer(text):
        if piece.lastgroup != "space":
            yield piece[0].lower() if piece.lastgroup == "word" else piece[0]


def replaced(text: str, parameter: Callable[[int], str]) -> str:
    """The text with other words for its parameters."""
    return PIECE.sub(lambda piece: parameter(_number(piece[0])) if piece.lastgroup == "parameter" else piece[0], text)


def parameters(text: str) -> int:
    """The highest number of a parameter."""
    return max((_number(piece[0]) for piece in PIECE.finditer(text) if piece.lastgroup == "parameter"), default=0)


def _number(parameter: str) -> int:
    return int(parameter[1:6])  # there are no more than 65535


def plain(word: str) -> str:
    """A name or a string without its quotes."""
    if len(word) > 1 and word[0] == word[-1] and word[0] in "'\"":
        return word[1:-1].replace(word[0] * 2, word[0])
    return word
