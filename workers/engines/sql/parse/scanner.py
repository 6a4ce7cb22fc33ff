"""The tokens of a statement, as PostgreSQL's scanner finds them. duckdb has the same strings, names and comments. Pure.

Access control never depends on tokens: statement.py has duckdb's parser tell what a query contains.
"""

from __future__ import annotations

import bisect
import functools
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from workers.engines.sql.errors import SqlError

STATEMENT_BYTES_MAX = 17 << 20  # as large as a command
TOKENS_MAX = 1 << 20  # a tree takes a hundred bytes and more for each
# A token with the spaces before it. Where the scanner might see it end elsewhere, nothing matches.
PLAIN_TOKEN = re.compile(
    rb"""\s*+(?:[eE]'(?>(?:[^'\\]+|\\.|'')*)'(?!\s*+['-])|'[^']*+'|"[^"]*+"|--[^\r\n]*+|(?>/\*.*?(?=/\*|\*/))\*/|"""
    rb"(?>(\$(?!\d)[\w\x80-\xff]*+\$).*?\1)|"
    rb"""\$?\d++|(?![eE]')[\w\x80-\xff][\w$\x80-\xff]*+|(?!/\*)[^\w'"$])""",
    re.DOTALL,
)
SHORT_CHARS = 4_096  # a shorter text is always scanned within milliseconds
KEPT_CHARS = 1 << 17  # the total length of the texts in one cache, besides the latest
REPAIRS_MAX = 100  # the most retries after errors in one text
MESSAGE_CHARS = 200
QUERY_STARTS = ("SELECT", "WITH", "VALUES", "TABLE", "FROM", "(")
WRITES = ("INSERT", "UPDATE", "DELETE")
DEFINING = ("CREATE", "DROP", "ALTER", "REINDEX", "COMMENT", "DO")
HAS_NUL = "22021", "statements and parameters cannot contain the character NUL"
LONG_RUN = re.compile(rb"(?<![-+*/<>=~!@#%^&|`?])[-+*/<>=~!@#%^&|`?]{256,}")
RESCANNED_BYTES_MAX = 1 << 24
OPENING, CLOSING = ("(", "[", "{"), (")", "]", "}")
KINDS = {"IDENT": "word", "UIDENT": "quoted", "PARAM": "parameter", "ICONST": "number", "FCONST": "number"}
KINDS |= dict.fromkeys(("SCONST", "USCONST", "BCONST", "XCONST"), "string") | {"SQL_COMMENT": "", "C_COMMENT": ""}


class Token(NamedTuple):
    """A token. Positions count the bytes of UTF-8, as the locations in a tree do."""

    kind: str  # word, quoted, string, number, parameter or sign
    text: str
    start: int
    end: int
    depth: int  # the number of brackets around it; a bracket is outside its own pair


class Edit(NamedTuple):
    """The replacement for some bytes of a text."""

    start: int
    end: int
    text: str


def encode_statement(text: str) -> bytes:
    """Encodes a statement for libpg_query, and refuses text that it cannot handle, such as NUL. Raises SqlError."""
    if "\0" in text:
        raise SqlError(*HAS_NUL)
    try:
        data = text.encode()
    except UnicodeEncodeError:
        raise SqlError("22021", "the statement is not valid UTF-8") from None
    if most_tokens(data) > TOKENS_MAX:
        raise SqlError("54000", f"the statement is too long: the limit is {TOKENS_MAX} tokens")
    if len(data) > SHORT_CHARS and (b"+" in data or b"/*" in data):
        _check_operator_runs(data)
    return data


def most_tokens(data: bytes) -> int:
    """An upper bound on the number of tokens, which needs no memory for them."""
    count = at = 0
    while count <= TOKENS_MAX < count + len(data) - at and (token := PLAIN_TOKEN.match(data, at)):
        count, at = count + 1, token.end()
    return count + len(data) - at


def _check_operator_runs(data: bytes) -> None:
    """Refuses input that takes quadratic time. Outside strings, the scanner reads a run of operator characters again
    for each `+` and `/*` in it."""
    runs = [*LONG_RUN.finditer(data)]
    if sum(len(run[0]) * (run[0].count(b"+") + run[0].count(b"/*")) for run in runs) <= RESCANNED_BYTES_MAX:
        return
    found = _scan_leniently(LONG_RUN.sub(lambda run: b" " * len(run[0]), data).decode())
    bounds = [at for one in found if _load_scanner()[1].get(one.token) == "string" for at in (one.start, one.end)]
    if not all(bisect.bisect(bounds, run.start()) % 2 for run in runs):
        raise SqlError("54000", "the statement has too many operator characters in a row")


def syntax_error(message: str) -> SqlError:
    """The error for a message of the library, which may quote the rest of the text."""
    if message.startswith("memory exhausted"):
        return SqlError("54001", "the statement is nested too deeply")
    hint = "comments nest: each /* needs its own */" * message.startswith("unterminated /*")
    return SqlError("22021" if message.startswith("invalid byte") else "42601", message[:MESSAGE_CHARS], hint)


@functools.cache
def _load_scanner() -> tuple[Any, dict[int, str]]:
    """Imports the optional package postgast on first use."""
    import postgast

    return postgast, {postgast.pg_query_pb2.Token.Value(name): kind for name, kind in KINDS.items()}


def is_loaded() -> bool:
    return _load_scanner.cache_info().currsize > 0


def _scan_leniently(text: str) -> Any:
    """duckdb takes `1day` for two tokens. PostgreSQL refuses it, so it is scanned as one word."""
    library, repairs = _load_scanner()[0], 0
    while True:
        try:
            return library.scan(text).tokens
        except library.PgQueryError as error:
            if not error.message.startswith("trailing junk") or (repairs := repairs + 1) > REPAIRS_MAX:
                raise syntax_error(error.message) from None
            text = f"{text[: error.cursorpos - 1]}_{text[error.cursorpos :]}"
        except UnicodeDecodeError:  # the library's message ends inside a character
            raise syntax_error("invalid escape in a string") from None


def scan(text: str) -> Iterator[Token]:
    """The tokens without comments. Raises SqlError if any comment, string or quoted name has no end."""
    data, kinds, depth = encode_statement(text), _load_scanner()[1], 0
    for token in _scan_leniently(text):
        if kind := kinds.get(token.token) if token.token in kinds else "word" if token.keyword_kind else "sign":
            start, end = token.start, token.end
            piece = data[start:end].decode()
            depth -= piece in CLOSING
            yield Token("quoted" if piece[:1] == '"' else kind, piece, start, end, depth)
            depth += piece in OPENING


class _ResultsByText[T](dict[str, T]):
    """A hit runs no Python code, which matters because each statement has several."""

    def __init__(self, function: Callable[[str], T]) -> None:
        self._function, self._chars = function, 0

    def __missing__(self, text: str) -> T:
        found = self._function(text)
        if self._chars > KEPT_CHARS:
            self.clear()
            self._chars = 0
        self[text], self._chars = found, self._chars + len(text)
        return found


def cached_by_text[T](function: Callable[[str], T]) -> Callable[[str], T]:
    """Caches a function's results, up to a total length of texts. A result can be a hundred times larger than its
    text."""
    return _ResultsByText(function).__getitem__


@cached_by_text
def tokens(text: str) -> Sequence[Token]:
    """Returns the cached result of `scan`."""
    return [*scan(text)]


def apply_edits(text: str, edits: Iterable[Edit]) -> str:
    """Applies edits to a text. An edit inside the bytes that another one replaces has no effect."""
    data, parts, at = text.encode(), list[bytes](), 0
    for start, end, replacement in sorted(edits, key=lambda edit: edit[:2]):
        if start >= at:
            parts += data[at:start], replacement.encode()
            at = end
    return b"".join([*parts, data[at:]]).decode()


def identifiers_in_text(text: str) -> frozenset[str]:
    """All words and quoted names in lower case. The names of the statement's tables are among them."""
    return frozenset(strip_quotes(one.text).lower() for one in tokens(text) if one.kind in ("word", "quoted"))


def strip_quotes(word: str) -> str:
    """A name or a string without its quotes."""
    if len(word) > 1 and word[0] == word[-1] and word[0] in "'\"":
        return word[1:-1].replace(word[0] * 2, word[0])
    return word


def token_name(token: Token) -> str:
    """The name that a token stands for: in lower case, unless it is quoted."""
    return strip_quotes(token.text) if token.kind == "quoted" else token.text.encode().lower().decode()


def quote_identifier(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def quote_literal(value: str | None) -> str:
    return "NULL" if value is None else "'" + value.replace("'", "''") + "'"
