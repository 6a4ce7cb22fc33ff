"""Splits the text of a query into tokens, and gives the parser a cursor over them."""

from __future__ import annotations

import enum
import math
import re
from collections.abc import Iterator
from typing import NamedTuple

from workers.engines.graph.model import GraphError

INTEGER_MIN = -(1 << 63)
INTEGER_MAX = (1 << 63) - 1
TOKENS_MAX = 1_000_000  # Parsing has no deadline, so its input is bounded. Parameters do not count.

SPACE = r"(?:\s+|//[^\n]*|/\*.*?\*/)*+"
STRING = r"""'(?:[^'\\]++|\\.)*+'|"(?:[^"\\]++|\\.)*+\""""
QUOTED_NAME = r"(?:`[^`\0]*+`)++"
WORD = r"[^\W\d]\w*+"
NUMBER = r"(?:[0-9]++(?:\.[0-9]++)?|\.[0-9]++)(?:[eE][-+]?[0-9]++)?\w*+"

_TOKEN = re.compile(
    rf"{SPACE}(?:(?P<WORD>{WORD})|(?P<NUMBER>{NUMBER})|(?P<STRING>{STRING})|(?P<QUOTED_NAME>{QUOTED_NAME})"
    rf"|(?P<PARAMETER>\$(?:\w+|{QUOTED_NAME}))|(?P<SYMBOL><>|<=|>=|!=|=~|\+=|\.\.|/(?!\*)|[-+*%^=<>()\[\]{{}},.:;|])"
    r"|(?P<END>\Z)|(?P<INVALID>.))",
    re.DOTALL,
)
_INTEGER = re.compile(r"-?(?:0[xX][0-9a-fA-F]+|0o[0-7]+|0|[1-9][0-9]*)")
_OLD_OCTAL = re.compile(r"-?0[0-7]+")
_FLOAT = re.compile(r"-?(?:[0-9]*\.[0-9]+(?:[eE][-+]?[0-9]+)?|[0-9]+[eE][-+]?[0-9]+)")
_ESCAPE = re.compile(r"\\(u[0-9a-fA-F]{4}|U[0-9a-fA-F]{8}|.)", re.DOTALL)
_ESCAPED = {"\\": "\\", "'": "'", '"': '"', "b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t"}
_CLOSERS = {"(": ")", "[": "]", "{": "}"}


class TokenKind(enum.Enum):
    WORD = enum.auto()
    QUOTED_NAME = enum.auto()
    NUMBER = enum.auto()
    STRING = enum.auto()
    PARAMETER = enum.auto()
    SYMBOL = enum.auto()
    END = enum.auto()
    INVALID = enum.auto()


class Token(NamedTuple):
    kind: TokenKind
    text: str
    key: str  # What the parser compares: a word in upper case, or a symbol; otherwise empty.
    start: int


def number_value(text: str) -> int | float:
    """The value of a number literal, which may begin with a minus sign."""
    if _FLOAT.fullmatch(text):
        if math.isinf(real := float(text)):
            raise GraphError(f"Float overflow '{text[:40]}'")
        return real
    base = 0 if _INTEGER.fullmatch(text) else 8 if _OLD_OCTAL.fullmatch(text) else None
    if base is None:
        raise GraphError(f"Invalid number '{text[:40]}'")
    if len(text) > 100 or not INTEGER_MIN <= (whole := int(text, base)) <= INTEGER_MAX:
        raise GraphError(f"Integer overflow '{text[:40]}'")
    return whole


def string_value(text: str) -> str:
    """The value of a string literal. An unknown escape keeps its backslash, as in the regular expression '\\d'."""
    if "\\" not in text:
        return text[1:-1]
    try:
        # The round trip joins escaped surrogate pairs, and refuses a single surrogate.
        return _ESCAPE.sub(_unescape, text[1:-1]).encode("utf-16", "surrogatepass").decode("utf-16")
    except ValueError, OverflowError:
        raise GraphError("Invalid Unicode escape in a string") from None


def _unescape(match: re.Match[str]) -> str:
    escape = match[1]
    if escape[0] == "u" or len(escape) > 1:
        return chr(int(escape[1:], 16))
    return _ESCAPED.get(escape, match[0])


def unquote_name(text: str) -> str:
    return text[1:-1].replace("``", "`") if text[0] == "`" else text


def _tokenize(text: str) -> Iterator[Token]:
    for count, match in enumerate(_TOKEN.finditer(text)):
        group = match.lastgroup or ""
        kind, written = TokenKind[group], match[group]
        key = written.upper() if kind is TokenKind.WORD or kind is TokenKind.SYMBOL else ""
        if count > TOKENS_MAX:
            raise GraphError(f"The query has more than {TOKENS_MAX} tokens; pass data as parameters")
        yield Token(kind, written, key, match.start(group))
        if kind is TokenKind.END or kind is TokenKind.INVALID:
            return


class Cursor:
    """A position in the tokens of a query. It knows which brackets pair up, so the parser never has to go back."""

    def __init__(self, text: str) -> None:
        self.text = text
        self.tokens = list(_tokenize(text))
        self.position = 0
        self._closers: dict[int, int] = {}
        opened: list[int] = []
        for position, token in enumerate(self.tokens):
            if token.key in _CLOSERS:
                opened.append(position)
            elif opened and token.key == _CLOSERS[self.tokens[opened[-1]].key]:
                self._closers[opened.pop()] = position

    def peek(self, ahead: int = 0) -> Token:
        return self.tokens[min(self.position + ahead, len(self.tokens) - 1)]

    def advance(self) -> Token:
        token = self.peek()
        self.position += 1
        return token

    def at_token(self, *keys: str, ahead: int = 0) -> bool:
        """Whether these words or symbols come next, in this order."""
        for offset, key in enumerate(keys, ahead):  # noqa: SIM110 (this is the parser's inner loop)
            if self.peek(offset).key != key:
                return False
        return True

    def at_name(self, ahead: int = 0) -> bool:
        return self.peek(ahead).kind in (TokenKind.WORD, TokenKind.QUOTED_NAME)

    def accept(self, *keys: str) -> bool:
        found = self.at_token(*keys)
        if found:
            self.position += len(keys)
        return found

    def expect(self, *keys: str) -> None:
        for key in keys:
            if not self.accept(key):
                raise self.syntax_error(f"'{key}'")

    def expect_name(self) -> str:
        if not self.at_name():
            raise self.syntax_error("a name")
        return unquote_name(self.advance().text)

    def offset_after_token(self, ahead: int) -> int:
        """Returns the offset of the token after the one at `ahead`. An opening bracket is skipped with all its
        content."""
        position = self.position + ahead
        return self._closers.get(position, position) + 1 - self.position

    def bracket_contains(self, key: str) -> bool:
        """Whether the bracket at the cursor holds this symbol, other than within further brackets."""
        ahead, end = 1, self.offset_after_token(0)
        while ahead < end and self.peek(ahead).key != key:
            ahead = self.offset_after_token(ahead)
        return ahead < end

    def text_since(self, position: int) -> str:
        last = self.peek(-1)
        return self.text[self.tokens[position].start : last.start + len(last.text)]

    def syntax_error(self, expected: str) -> GraphError:
        token = self.peek()
        line = self.text.count("\n", 0, token.start) + 1
        column = token.start - self.text.rfind("\n", 0, token.start)
        found = "Unexpected end of the query" if token.kind is TokenKind.END else f"Invalid input '{token.text[:40]}'"
        if token.kind is TokenKind.INVALID and token.text in "'\"`/":
            found, expected = "Unclosed quote or comment", "its end"
        return GraphError(f"{found} at line {line}, column {column}: expected {expected}")
